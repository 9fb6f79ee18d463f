//! A replica's identity, and the changes of its state: it starts, stops, moves to another core, or is removed from its group.

use super::Replica;
use crate::core::group::state::{MoveStep, ReplicaState};
use crate::group::GroupOptions;
use crate::identity::GroupIdentity;
use crate::request::{Answer, Unknown};
use raftyard_raft::{DiskLoss, Message, Term};

/// The kind of request that has created a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Ordinary,
    Import,
    /// The application has left the choice of the replica's id to the group. This is not stored.
    WithoutId,
}

impl Replica {
    /// The history that the replica belongs to.
    #[inline(always)]
    pub(in crate::core) const fn identity(&self) -> GroupIdentity {
        self.identity
    }

    /// Whether the replica was created for an import.
    pub(in crate::core) const fn imports(&self) -> bool {
        matches!(self.origin, Origin::Import)
    }

    /// Lets the group choose another id for the replica, until the replica has taken part in the group.
    pub(in crate::core) const fn mark_id_as_provisional(&mut self) {
        if !self.imports() {
            self.origin = Origin::WithoutId;
        }
    }

    pub(in crate::core) fn has_provisional_id(&self) -> bool {
        let raft = &self.raft;
        let is_unused = raft.term() == Term(0) && raft.configuration().is_empty() && raft.limit() == DiskLoss::None;
        self.origin == Origin::WithoutId && is_unused
    }

    /// Makes the replica part of a history. The log must have that identity, or must record it before anything else.
    pub(in crate::core) const fn adopt_identity(&mut self, identity: GroupIdentity, imports: bool) {
        (self.identity, self.origin) = (identity, if imports { Origin::Import } else { Origin::Ordinary });
    }

    /// Applies the group's options to a replica that is being opened.
    pub(in crate::core) fn configure(&mut self, options: Option<Box<GroupOptions>>) {
        self.options = options;
        self.raft.set_priority(self.election_priority());
    }

    pub(in crate::core) const fn state(&self) -> &ReplicaState {
        &self.state
    }

    /// Whether the replica takes part in its group.
    #[inline(always)]
    pub(in crate::core) const fn runs(&self) -> bool {
        self.state.runs()
    }

    /// Stops the replica, and fails all requests that wait for it.
    pub(in crate::core) fn stop(&mut self, state: ReplicaState, why: Unknown, answers: &mut impl Extend<Answer>) {
        self.state = state;
        self.fail_pending(why, answers);
    }

    /// Notes why a replica that has already stopped cannot run again.
    pub(in crate::core) fn stay_stopped(&mut self, reason: String) {
        self.state = ReplicaState::Failed(Box::new(reason));
    }

    /// Marks a new replica as a mere placeholder for a group that has left the core.
    pub(in crate::core) fn vacate(&mut self) {
        self.state = ReplicaState::Vacant;
    }

    /// Whether the group is being moved to another core. It may be paused for that or still running.
    pub(in crate::core) const fn is_departing(&self) -> bool {
        self.is_departing
    }

    pub(in crate::core) const fn start_departure(&mut self) {
        self.is_departing = true;
    }

    /// Pauses a departing replica at this step of its move.
    pub(in crate::core) fn reach_move_step(&mut self, step: MoveStep) {
        self.state = ReplicaState::Moving(step);
    }

    /// Notes that the replica stays on this core. If it was paused, it still has to [`resume`](Replica::resume).
    pub(in crate::core) const fn cancel_departure(&mut self) {
        self.is_departing = false;
        self.stored.end_hold_for_move();
    }

    /// Lets a paused replica run again.
    pub(in crate::core) fn resume(&mut self) {
        self.state = ReplicaState::Running;
    }

    /// Prepares a replica that moved here from another core. Resets the state that refers to the old core's log and lists.
    pub(in crate::core) fn arrive(&mut self) {
        self.state = ReplicaState::Running;
        self.is_departing = false;
        // The consistency checks that set a limit stay on the other core.
        self.raft.limit_apply(None);
        self.stored.arrive();
        self.resume_engine();
    }

    /// Handles a message which reports that this replica is not a member. Only the replica's own leader is trusted.
    pub(in crate::core) fn note_not_member(&mut self, message: &Message<'_>) {
        self.removed_by_leader |= message.to == self.raft.replica() && self.raft.is_led_by(message.from);
    }

    /// Returns true only the first time, so that subscribers are notified of the replica's removal once.
    pub(in crate::core) const fn claim_removal_report(&mut self) -> bool {
        !std::mem::replace(&mut self.removal_reported, true)
    }
}
