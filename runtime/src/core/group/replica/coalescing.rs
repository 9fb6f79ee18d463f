//! A replica's record of whether the heartbeats between cores replace its individual heartbeats. `liveness` decides on every
//! change to this record.

use super::Replica;
use crate::core::group::protocol::Protocol;
use raftyard_raft::{Configuration, DiskLoss, Instant, LogIndex, NodeId, Role, Term};
use std::sync::Arc;

/// Whether a group is on one of the lists that the core checks with its heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::core) enum HeartbeatListing {
    #[default]
    No,
    /// On the list of coalesced groups. The group is checked when it has not changed for one heartbeat interval.
    Later,
    /// On the list of active groups, which are checked with the next heartbeat.
    Next,
}

/// How the heartbeats of a group are coalesced. Some fields are for a leader, the others for a follower.
#[derive(Debug, Default)]
pub(in crate::core) struct Coalescing {
    /// The term in which the group was coalesced.
    pub(in crate::core) term: Term,
    /// Leader: the configuration that the bits below refer to, by member index.
    pub(in crate::core) members: Option<Arc<Configuration>>,
    /// Leader: the members that were asked to coalesce and may consider themselves coalesced (`asked`), and the members that have
    /// agreed (`agreed`).
    pub(in crate::core) asked: u32,
    pub(in crate::core) agreed: u32,
    /// Leader: the members that know that everything up to `last` is committed, or will learn it from a commit notice.
    pub(in crate::core) commit_known: u32,
    pub(in crate::core) last: LogIndex,
    /// Leader: only responses to heartbeats sent after this time count as acknowledgements.
    pub(in crate::core) since: Instant,
    /// Leader: only agreements to requests with a higher number than this count.
    pub(in crate::core) after: u64,
    /// Follower: the heartbeats of the leader's core count for this group.
    pub(in crate::core) follows: bool,
    /// Follower: the pairing with the leader's core, and the number of the request that was agreed to.
    pub(in crate::core) pairing: usize,
    pub(in crate::core) number: u64,
    /// The value of `Heartbeats::generation` when heartbeats were last applied to the replica.
    pub(in crate::core) synced_at: u64,
    pub(in crate::core) listed: HeartbeatListing,
    /// The low bits of `Heartbeats::intervals` when the group was last taken off a list.
    pub(in crate::core) checked_in: u16,
}

impl Replica {
    #[inline(always)]
    pub(in crate::core) const fn coalescing(&self) -> &Coalescing {
        &self.coalescing
    }

    /// Notes that the heartbeats up to `generation` are being applied. Returns the state that they need, or `None` if they were
    /// already applied.
    #[inline(always)]
    pub(in crate::core) fn start_sync(&mut self, generation: u64) -> Option<(&mut Protocol, &Coalescing)> {
        let is_new = std::mem::replace(&mut self.coalescing.synced_at, generation) != generation;
        is_new.then_some((&mut self.raft, &self.coalescing))
    }

    /// Notes that the group was put on one of the lists that the core checks with its heartbeats.
    #[inline(always)]
    pub(in crate::core) const fn join_heartbeat_list(&mut self, list: HeartbeatListing) {
        self.coalescing.listed = list;
    }

    /// Notes that the group was taken off its list in the heartbeat interval with this number.
    pub(in crate::core) const fn leave_heartbeat_list(&mut self, interval: u64) {
        (self.coalescing.listed, self.coalescing.checked_in) = (HeartbeatListing::No, interval as u16);
    }

    /// Notes that this follower has agreed to request `number` of a pairing.
    pub(in crate::core) fn follow_pairing(&mut self, pairing: usize, number: u64) {
        let coalescing = &mut self.coalescing;
        (coalescing.follows, coalescing.pairing, coalescing.number, coalescing.term) =
            (true, pairing, number, self.raft.term());
    }

    /// Ends this follower's agreement. The caller must schedule its election deadline.
    pub(in crate::core) const fn stop_following_pairing(&mut self) {
        self.coalescing.follows = false;
    }

    /// Notes that request `number` was sent to the member at `index`, which may consider itself coalesced from now on.
    pub(in crate::core) fn note_requested(&mut self, index: usize, number: u64) {
        let Replica { raft, coalescing, .. } = self;
        if coalescing.asked == 0 {
            coalescing.members = Some(Arc::clone(raft.configuration()));
            // If the group was on this core before, an agreement from that time may still be in flight.
            coalescing.after = coalescing.after.max(number.saturating_sub(1));
        }
        (coalescing.term, coalescing.asked) = (raft.term(), coalescing.asked | 1 << index);
    }

    /// Notes the agreement of the follower with this bit, whose request named `last`. Only heartbeats after `now` count from here on.
    pub(in crate::core) fn note_agreed(&mut self, now: Instant, bit: u32, last: LogIndex) {
        (self.coalescing.agreed, self.coalescing.since) = (self.coalescing.agreed | bit, now);
        self.note_commit_known(bit, last);
    }

    /// Drops the agreements of some followers, given as bits. From now on, only agreements to requests after `number` count.
    pub(in crate::core) const fn drop_agreements(&mut self, followers: u32, number: u64) {
        self.coalescing.agreed &= !followers;
        self.coalescing.commit_known &= !followers;
        self.coalescing.after = number;
    }

    /// Like [`drop_agreements`](Replica::drop_agreements) for the followers on `node`, which no longer count as asked either.
    pub(in crate::core) fn drop_requests_to(&mut self, node: NodeId, number: u64) {
        let members = self.coalescing.members.iter().flat_map(|members| members.members()).enumerate();
        let followers: u32 = members.filter(|(_, member)| member.node == node).map(|(index, _)| 1 << index).sum();
        self.coalescing.asked &= !followers;
        self.drop_agreements(followers, number);
    }

    /// Drops all requests and agreements of a leader. From now on, only agreements to requests after `number` count.
    pub(in crate::core) fn drop_all_requests(&mut self, number: u64) {
        let coalescing = &mut self.coalescing;
        (coalescing.members, coalescing.asked, coalescing.last) = (None, 0, LogIndex(0));
        self.drop_agreements(u32::MAX, number);
    }

    /// Whether the replica is still in the state in which it was coalesced, or is not coalesced.
    #[inline]
    pub(in crate::core) fn is_coalescing_valid(&self) -> bool {
        let Replica { raft, coalescing, state, .. } = self;
        let same = state.runs() && raft.term() == coalescing.term;
        if coalescing.follows {
            return same && raft.role() == Role::Follower && raft.has_leader() && raft.limit() == DiskLoss::None;
        }
        let members = || coalescing.members.as_ref().is_some_and(|members| Arc::ptr_eq(members, raft.configuration()));
        coalescing.asked == 0 || (same && raft.role() == Role::Leader && members())
    }

    /// Whether the replica is a coalesced follower, or a leader whose followers are all coalesced.
    #[inline(always)]
    pub(in crate::core) fn is_fully_coalesced(&self) -> bool {
        let (agreed, members) = (self.coalescing.agreed, self.raft.configuration().members().len());
        // Counting bits takes a dozen instructions on the baseline of x86-64, so test for two bits directly.
        let has_two = agreed & agreed.wrapping_sub(1) != 0;
        self.coalescing.follows || (members <= 3 && has_two) || agreed.count_ones() as usize + 1 >= members
    }

    /// Whether a replica that has changed is on the list that its heartbeats need, or needs no list.
    #[inline(always)]
    pub(in crate::core) fn is_listed_as_needed(&self) -> bool {
        let needs_list = self.raft.role() == Role::Leader || self.coalescing.follows;
        match self.coalescing.listed {
            HeartbeatListing::Next => true,
            HeartbeatListing::Later => !needs_list || self.is_fully_coalesced(),
            HeartbeatListing::No => !needs_list,
        }
    }

    /// Whether a replica that has changed must be revoked, or is a leader that is not on the right list.
    #[inline(always)]
    pub(in crate::core) fn needs_list_update(&self) -> bool {
        (self.raft.role() == Role::Leader && !self.is_listed_as_needed()) || !self.is_coalescing_valid()
    }

    /// The next time at which the protocol or a request needs attention.
    #[inline(always)]
    pub(in crate::core) fn next_deadline(&self) -> Instant {
        if !self.runs() {
            // A replica that doesn't run has no deadlines, and no requests wait for it.
            return Instant::NEVER;
        }
        let deadline = if self.has_coalesced_deadline() { None } else { self.raft.deadline() };
        deadline.unwrap_or(Instant::NEVER).min(self.next_expiry().unwrap_or(Instant::NEVER))
    }

    /// Whether the pairing replaces the replica's own deadline. The pairing monitors the leader of a coalesced follower, and the
    /// followers of an idle leader.
    #[inline(always)]
    pub(in crate::core) fn has_coalesced_deadline(&self) -> bool {
        self.coalescing.follows || (self.raft.role() == Role::Leader && self.coalescing.listed == HeartbeatListing::No)
    }

    /// Whether this replica leads, and has replicated entries after `last` to all of its followers, which are coalesced. Those
    /// appends have told the followers that the leader is alive, and have carried the commit index.
    pub(in crate::core) fn is_replicating_since(&self, last: LogIndex) -> bool {
        let followers = self.raft.configuration().members().len().saturating_sub(1);
        let coalesced = self.coalescing.agreed.count_ones() as usize >= followers;
        self.leads() && coalesced && self.raft.needed_by_none() > last
    }

    /// The coalesced followers that know this leader's whole log to be committed, as bits by member index.
    pub(in crate::core) fn commit_known(&self) -> u32 {
        let current = self.coalescing.last == self.raft.last().index;
        if current { self.coalescing.agreed & self.coalescing.commit_known } else { 0 }
    }

    /// Notes that some followers, given as bits by member index, know all entries up to `last` to be committed.
    pub(in crate::core) fn note_commit_known(&mut self, followers: u32, last: LogIndex) {
        let before = if self.coalescing.last == last { self.coalescing.commit_known } else { 0 };
        // A response for a shorter log does not cover the entries appended since.
        if last >= self.coalescing.last {
            (self.coalescing.commit_known, self.coalescing.last) = (before | followers, last);
        }
    }
}
