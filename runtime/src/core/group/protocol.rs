//! Guards a replica's Raft state against changes that would overlook pending heartbeats.
//!
//! The heartbeats between two cores are applied to a coalesced replica only when the replica is next changed. A follower that
//! handled a vote request before those heartbeats would break its promise to its leader. [`Protocol`] therefore gives all code
//! read access to [`Raft`], but forwards only those changes whose result does not depend on heartbeats. Any other change needs
//! the [`ProtocolKey`], which only `liveness` holds.

use raftyard_raft::{
    Channel, CompactError, Entries, Entry, Fetch, Instant, LogIndex, Offer, Outgoing, Pace, Persist, Raft, Receipt,
    ReplicaId, Steady,
};
use std::ops::Deref;

/// The Raft state of one replica.
pub(in crate::core) struct Protocol(Raft);

/// Permits any change to a [`Protocol`]. The key is created together with the table of replicas.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct ProtocolKey(pub(super) ());

impl Protocol {
    pub(in crate::core) const fn new(raft: Raft) -> Protocol {
        Protocol(raft)
    }

    #[inline]
    pub(in crate::core) const fn unlock(&mut self, _: ProtocolKey) -> &mut Raft {
        &mut self.0
    }

    // Output.

    #[inline(always)]
    pub(in crate::core) fn steady(&mut self) -> Option<Steady<'_>> {
        self.0.steady()
    }

    #[inline]
    pub(in crate::core) fn poll_persist(&mut self, bytes_max: usize) -> Option<Persist<'_>> {
        self.0.poll_persist(bytes_max)
    }

    #[inline(always)]
    pub(in crate::core) fn poll_message_paced(
        &mut self,
        pace: impl FnMut(&Offer) -> Pace,
    ) -> Option<(Outgoing<'_>, Channel)> {
        self.0.poll_message_paced(pace)
    }

    #[inline]
    pub(in crate::core) fn resume_appends(&mut self, replica: ReplicaId) -> bool {
        self.0.resume_appends(replica)
    }

    #[inline(always)]
    pub(in crate::core) fn poll_committed(&mut self, bytes_max: usize) -> Option<Entries<'_>> {
        self.0.poll_committed(bytes_max)
    }

    #[inline]
    pub(in crate::core) fn peek_committed<T>(
        &mut self,
        bytes_max: usize,
        look: impl FnOnce(Entries<'_>) -> T,
    ) -> Option<T> {
        self.0.peek_committed(bytes_max, look)
    }

    #[inline]
    pub(in crate::core) fn poll_fetch(&mut self) -> Option<Fetch> {
        self.0.poll_fetch()
    }

    // Local storage and memory.

    #[inline]
    pub(in crate::core) fn handle_persisted(&mut self, receipt: Receipt) {
        self.0.handle_persisted(receipt);
    }

    #[inline]
    pub(in crate::core) fn handle_fetched(&mut self, fetch: Fetch, entries: Vec<Entry>) {
        self.0.handle_fetched(fetch, entries);
    }

    #[inline]
    pub(in crate::core) fn handle_fetch_failed(&mut self, fetch: Fetch) {
        self.0.handle_fetch_failed(fetch);
    }

    #[inline]
    pub(in crate::core) fn compact(&mut self, index: LogIndex) -> Result<(), CompactError> {
        self.0.compact(index)
    }

    #[inline]
    pub(in crate::core) fn evict(&mut self, upto: LogIndex) -> usize {
        self.0.evict(upto)
    }

    #[inline]
    pub(in crate::core) fn evict_into(&mut self, upto: LogIndex, evicted: impl FnMut(Entry)) -> usize {
        self.0.evict_into(upto, evicted)
    }

    #[inline]
    pub(in crate::core) fn evict_unapplied(&mut self) -> usize {
        self.0.evict_unapplied()
    }

    #[inline]
    pub(in crate::core) fn shrink_to_fit(&mut self) {
        self.0.shrink_to_fit();
    }

    // Settings.

    #[inline]
    pub(in crate::core) fn set_priority(&mut self, priority: u8) {
        self.0.set_priority(priority);
    }

    #[inline]
    pub(in crate::core) fn limit_apply(&mut self, limit: Option<LogIndex>) {
        self.0.limit_apply(limit);
    }

    #[inline]
    pub(in crate::core) fn hold_promotion(&mut self, replica: ReplicaId) {
        self.0.hold_promotion(replica);
    }

    // Failures. These calls only make the replica do less.

    #[inline]
    pub(in crate::core) fn handle_unreachable(&mut self, replica: ReplicaId) {
        self.0.handle_unreachable(replica);
    }

    #[inline]
    pub(in crate::core) fn handle_removal(&mut self, index: LogIndex) {
        self.0.handle_removal(index);
    }

    #[inline]
    pub(in crate::core) fn step_down(&mut self, now: Instant) {
        self.0.step_down(now);
    }

    #[inline]
    pub(in crate::core) fn resign_preferring(
        &mut self,
        now: Instant,
        prefers: impl Fn(ReplicaId) -> bool,
    ) -> Option<Outgoing<'static>> {
        self.0.resign_preferring(now, prefers)
    }
}

impl Deref for Protocol {
    type Target = Raft;

    #[inline]
    fn deref(&self) -> &Raft {
        &self.0
    }
}

/// Unit tests put a replica into any state directly.
#[cfg(test)]
impl std::ops::DerefMut for Protocol {
    fn deref_mut(&mut self) -> &mut Raft {
        &mut self.0
    }
}
