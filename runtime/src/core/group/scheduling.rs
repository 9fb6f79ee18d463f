//! Decides whether a replica needs a deadline, and schedules that deadline.

use super::ReplicaTable;
use super::replica::coalescing::HeartbeatListing;
use crate::core::ids::Slot;
use raftyard_raft::{Instant, Role};

impl ReplicaTable {
    /// Schedules a replica's next deadline, so that it is handled even while the replica waits to be polled.
    #[inline]
    pub(in crate::core) fn schedule(&mut self, slot: Slot) {
        let group = &self[slot];
        if !group.runs() {
            // A replica that doesn't run has no deadlines, and no requests wait for it.
            return;
        }
        let deadline = if self.has_coalesced_deadline(slot) { None } else { group.raft.deadline() };
        let at = deadline.unwrap_or(Instant::NEVER).min(group.next_expiry().unwrap_or(Instant::NEVER));
        self.deadlines.schedule(slot, at);
    }

    /// Whether the session replaces the replica's own deadline. The session monitors the leader of a coalesced follower, and the
    /// followers of an idle leader.
    fn has_coalesced_deadline(&self, slot: Slot) -> bool {
        let replica = &self[slot];
        replica.coalescing.follows
            || (replica.raft.role() == Role::Leader && replica.coalescing.listed == HeartbeatListing::No)
    }

    /// Whether a replica is idle and has no deadline that could expire.
    pub(in crate::core) fn is_idle(&self, slot: Slot) -> bool {
        let replica = &self[slot];
        replica.coalescing.listed == HeartbeatListing::No
            && replica.next_expiry().is_none()
            && self.has_coalesced_deadline(slot)
    }
}
