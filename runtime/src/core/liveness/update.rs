//! Every change to a replica goes through [`Host::update`]. Before the change, pending coalesced heartbeats are applied to the
//! replica. After the change, its coalescing is revalidated, the core's totals are updated, the replica is queued for polling and
//! for the next heartbeats, and its next timeout is scheduled.
//!
//! The other functions are for changes that need only some of these steps. Each one documents why.

use super::Idling;
use super::coalescing::members_at;
use crate::core::context::Context;
use crate::core::group::life::{Life, MoveStep};
use crate::core::group::replica::Replica;
use crate::core::group::replica::coalescing::Listed;
use crate::core::host::Host;
use crate::core::ids::Slot;
use crate::mail::{Unavailable, Unknown};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, Instant, NodeId, Receipt, Role};
use std::sync::Arc;

/// The result of an update. A replica that did not change does not need to be polled.
pub(in crate::core) trait Outcome {
    /// Whether the replica changed.
    fn changed(&self) -> bool;
}

impl Outcome for () {
    fn changed(&self) -> bool {
        true
    }
}

impl Outcome for bool {
    fn changed(&self) -> bool {
        *self
    }
}

impl<T, E> Outcome for Result<T, E> {
    fn changed(&self) -> bool {
        self.is_ok()
    }
}

impl Host {
    /// The replica of a group, if it runs and this core accepts new requests.
    pub(in crate::core) fn available(&self, group: GroupId) -> Result<Slot, Unavailable> {
        self.cx.check_running()?;
        let slot = *self.groups.index.get(&group).ok_or(Unavailable::NoSuchGroup)?;
        if self.groups[slot].runs() { Ok(slot) } else { Err(Unavailable::GroupFailed) }
    }

    /// Changes a replica.
    pub(in crate::core) fn update<T: Outcome>(
        &mut self,
        slot: Slot,
        change: impl FnOnce(&mut Replica, &mut Context) -> T,
    ) -> T {
        self.update_with(slot, |host| change(&mut host.groups[slot], &mut host.cx))
    }

    /// Changes a replica together with other state of its core.
    pub(in crate::core) fn update_with<T: Outcome>(&mut self, slot: Slot, change: impl FnOnce(&mut Host) -> T) -> T {
        let synced = self.groups[slot].coalescing.told != self.heartbeats.news && self.apply_heartbeats(slot);
        if synced {
            self.revalidate(slot);
        }
        let outcome = change(self);
        if synced || outcome.changed() {
            self.groups.count_log_bytes(slot);
            self.groups.count_waiting(slot);
            self.mark_dirty(slot);
            // Requests that wait for the replica may time out before it is polled.
            if let Some(at) = self.groups[slot].next_expiry() {
                self.groups.deadlines.schedule(slot, at);
            }
        }
        outcome
    }

    /// Handles an expired deadline. The replica was removed from the deadline queue, so its next deadline is scheduled here.
    pub(in crate::core) fn update_due(&mut self, slot: Slot, change: impl FnOnce(&mut Host)) {
        self.update_with(slot, |host| {
            change(host);
            host.schedule(slot);
        });
    }

    /// Reports that a replica's write is durable. Durability does not depend on peers, so heartbeats need not be synced first.
    /// Most receipts have no effect, because the rest of the quorum has already committed the entries or will commit them later.
    pub(in crate::core) fn update_durable(&mut self, slot: Slot, receipt: Receipt) {
        let replica = &mut self.groups[slot];
        replica.raft.handle_persisted(receipt);
        if replica.has_output() {
            self.mark_dirty(slot);
        }
    }

    /// Called when `node` is reachable again, so that a leader immediately sends its replicas the entries that they lack. This
    /// runs for every group. Heartbeats need not be synced, because the call gives a replica no information about its peers'
    /// progress.
    pub(in crate::core) fn update_reachable(&mut self, slot: Slot, node: NodeId) {
        let replica = &mut self.groups[slot];
        for peer in replica.replicas_on(node) {
            replica.raft.handle_reachable(peer);
        }
        if replica.raft.role() == Role::Leader {
            replica.forget_witness(node);
            self.mark_dirty(slot);
        }
    }

    /// Called when `node` becomes unreachable, so messages to its replicas may be lost. The sessions with the node have already
    /// ended, and their heartbeats were synced then.
    pub(in crate::core) fn update_unreachable(&mut self, node: NodeId) {
        for replica in self.groups.iter_mut() {
            for peer in replica.replicas_on(node) {
                replica.raft.handle_unreachable(peer);
            }
        }
    }

    /// Polls a replica again in the next turn, because it has more work than one poll may do.
    pub(in crate::core) fn poll_again(&mut self, slot: Slot) {
        self.mark_dirty(slot);
    }

    /// Updates the core's totals after a replica was polled, and schedules the replica's next deadline.
    pub(in crate::core) fn end_poll(&mut self, slot: Slot) {
        self.groups.count_log_bytes(slot);
        self.groups.count_waiting(slot);
        self.schedule(slot);
        let replica = &self.groups[slot];
        if replica.coalescing.follows && replica.raft.is_waiting() {
            self.enlist(slot);
        }
    }

    /// Stops a replica, fails all requests that wait for it, and releases it from coalescing.
    pub(in crate::core) fn stop(&mut self, slot: Slot, life: Life, why: Unknown) {
        let replica = &mut self.groups[slot];
        replica.life = life;
        replica.give_up(why, &mut self.cx.outputs);
        let (group, id, members) = (replica.raft.group(), replica.raft.replica(), replica.raft.configuration());
        if why == Unknown::GroupRemoved {
            let members = Arc::clone(members);
            self.groups.removed.remember(group, id, members);
        }
        self.give_up_readers(group, why);
        self.groups.count_waiting(slot);
        self.revalidate(slot);
        self.report_failure(slot);
    }

    /// Pauses a replica while it moves to another core. Heartbeats are synced first, so that the replica keeps their
    /// confirmations.
    pub(in crate::core) fn pause(&mut self, slot: Slot, step: MoveStep) {
        self.sync_heartbeats(slot);
        self.groups[slot].life = Life::Moving(step);
        self.revalidate(slot);
    }

    /// Brings a replica up to date with the heartbeats since it was last synced. Must run before anything else happens
    /// to it.
    pub(super) fn sync_heartbeats(&mut self, slot: Slot) {
        if self.apply_heartbeats(slot) {
            self.mark_dirty(slot);
        }
    }

    /// Returns whether there was anything to sync.
    pub(super) fn apply_heartbeats(&mut self, slot: Slot) -> bool {
        let held = &mut self.groups[slot];
        if held.coalescing.told == self.heartbeats.news {
            return false;
        }
        held.coalescing.told = self.heartbeats.news;
        if held.coalescing.follows {
            held.raft.handle_leader_heard(self.heartbeats.sessions[held.coalescing.session].heard);
        } else if held.coalescing.seats != 0
            && let Some(members) = held.coalescing.members.clone()
        {
            for member in members_at(&members, held.coalescing.seats) {
                let Some(place) = self.session_with(member.node, slot) else { continue };
                let session = &self.heartbeats.sessions[place];
                let held = &mut self.groups[slot];
                if session.acked > held.coalescing.since || planted(Bug::AnswerBeforeCover) {
                    held.raft.handle_heartbeat_acked(member.replica, session.acked, session.keeps_promises);
                }
            }
            // The group may have been idle for a long time, so the period in which the leader must commit something starts now.
            self.groups[slot].raft.handle_deadline(self.cx.now);
        } else {
            return false;
        }
        true
    }

    /// Queues a replica that has changed for polling, and for the next heartbeats if it leads.
    pub(super) fn mark_dirty(&mut self, slot: Slot) {
        self.revalidate(slot);
        if self.groups[slot].raft.role() == Role::Leader {
            self.enlist(slot);
        }
        let group = &mut self.groups[slot];
        if !group.dirty {
            group.dirty = true;
            self.groups.dirty.push(slot);
        }
    }

    /// Queues a group that has changed for the next check by the heartbeats.
    pub(super) fn enlist(&mut self, slot: Slot) {
        let Replica { raft, coalescing, .. } = &mut self.groups[slot];
        let leads = raft.role() == Role::Leader;
        if coalescing.listed == Listed::Next || !(leads || coalescing.follows) {
            return;
        }
        if coalescing.follows || coalescing.seats.count_ones() as usize + 1 >= raft.configuration().members().len() {
            if coalescing.listed == Listed::No {
                coalescing.listed = Listed::Later;
                self.heartbeats.idling.push_back(Idling { since: self.cx.now, slot, last: raft.last().index });
            }
        } else {
            coalescing.listed = Listed::Next;
            self.heartbeats.active.push_back((self.cx.now, slot));
        }
    }

    /// Schedules a replica's next deadline, so that it is handled even while the replica waits to be polled.
    #[inline]
    pub(super) fn schedule(&mut self, slot: Slot) {
        let group = &self.groups[slot];
        if !group.runs() {
            // A replica that doesn't run has no deadlines, and no requests wait for it.
            return;
        }
        let deadline = if self.has_coalesced_deadline(slot) { None } else { group.raft.deadline() };
        let at = deadline.unwrap_or(Instant::NEVER).min(group.next_expiry().unwrap_or(Instant::NEVER));
        self.groups.deadlines.schedule(slot, at);
    }

    /// Whether the session replaces the replica's own deadline. The session monitors the leader of a coalesced follower, and the
    /// followers of an idle leader.
    fn has_coalesced_deadline(&self, slot: Slot) -> bool {
        let held = &self.groups[slot];
        held.coalescing.follows || (held.raft.role() == Role::Leader && held.coalescing.listed == Listed::No)
    }

    /// Whether a replica is idle and has no deadline that could expire.
    pub(in crate::core) fn is_at_rest(&self, slot: Slot) -> bool {
        let held = &self.groups[slot];
        held.coalescing.listed == Listed::No && held.next_expiry().is_none() && self.has_coalesced_deadline(slot)
    }
}
