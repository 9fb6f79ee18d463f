//! The size of a replica's log on disk, and when that log is due for compaction.

use super::Replica;
use crate::core::config::CoreConfig;
use raftyard_raft::{LogIndex, LogPosition};
use raftyard_storage::wal::BatchSeq;

/// A log may always grow by this much while it is held for a snapshot, even if `retain_bytes` is smaller.
const HELD_BYTES_MIN: u64 = 1 << 20;

/// The state of a group in the on-disk log.
#[derive(Debug, Default)]
pub(in crate::core) struct StoredLog {
    /// The index that precedes the first entry of the log.
    base: LogIndex,
    /// Approximate bytes of its entries in the log.
    entry_bytes: u64,
    /// The last batch with a record of the group, and the bytes of its entries in that batch.
    last_batch: BatchSeq,
    batch_bytes: u32,
    /// The position and size of the snapshot. They are boxed, because a write does not read them.
    snapshot: Option<Box<(LogPosition, u64)>>,
    /// The state machine holds a snapshot that replaces the log, and this is not recorded yet. Until it is, the log
    /// must not be compacted.
    reset_due: bool,
    /// Whether the group is on the list of logs to compact.
    queued: bool,
    /// Whether the log is due for compaction because it has entries that the core's budget no longer covers.
    has_expired: bool,
    /// Whether compaction waits until the log is copied to another core, unless the disk is full.
    is_held_for_move: bool,
    /// The applied index at which the state machine last declined to produce a snapshot, or zero if it produced one. It is asked
    /// again once the log has grown by the number of entries that are retained for lagging peers.
    refused_at: LogIndex,
}

impl StoredLog {
    /// Starts from what the log has recovered. If the protocol's `base` differs from the `recorded` base, the state machine is ahead
    /// of the log, and the log is reset to continue from the state machine's position.
    pub(in crate::core) fn recover(
        &mut self,
        base: LogPosition,
        recorded: LogPosition,
        entry_bytes: u64,
        snapshot: Option<(LogPosition, u64)>,
    ) {
        (self.base, self.entry_bytes, self.reset_due) = (base.index, entry_bytes, base != recorded);
        self.set_snapshot(snapshot);
    }

    /// Forgets the state that refers to the log and the lists of the core that the replica has left.
    pub(super) const fn arrive(&mut self) {
        (self.last_batch, self.queued) = (BatchSeq(0), false);
    }

    /// The index that precedes the first entry of the log.
    pub(in crate::core) const fn base(&self) -> LogIndex {
        self.base
    }

    /// Approximate bytes of the group's entries in the log.
    pub(in crate::core) const fn entry_bytes(&self) -> u64 {
        self.entry_bytes
    }

    /// The last batch with a record of the group.
    #[inline(always)]
    pub(in crate::core) const fn last_batch(&self) -> BatchSeq {
        self.last_batch
    }

    /// Bytes of the group's entries in the batch that is being filled.
    #[inline(always)]
    pub(in crate::core) fn bytes_in(&self, filling: BatchSeq) -> usize {
        if self.last_batch == filling { self.batch_bytes as usize } else { 0 }
    }

    /// Notes that `batch` has a record of the group with this many bytes of entries.
    #[inline(always)]
    pub(in crate::core) fn note_recorded(&mut self, batch: BatchSeq, bytes: usize) {
        self.entry_bytes += bytes as u64;
        (self.batch_bytes, self.last_batch) = (u32::try_from(self.bytes_in(batch) + bytes).unwrap_or(u32::MAX), batch);
    }

    /// Whether a snapshot has replaced the log, and this is not recorded yet.
    pub(in crate::core) const fn is_reset_due(&self) -> bool {
        self.reset_due
    }

    /// Notes that the replacement of the log is being recorded. Returns the snapshot to which that record must refer.
    pub(in crate::core) fn record_reset(&mut self) -> Option<(LogPosition, u64)> {
        self.reset_due = false;
        self.snapshot()
    }

    /// Whether the group is on the list of logs to compact.
    pub(in crate::core) const fn is_queued(&self) -> bool {
        self.queued
    }

    pub(in crate::core) const fn join_compaction_list(&mut self) {
        self.queued = true;
    }

    pub(in crate::core) const fn leave_compaction_list(&mut self) {
        self.queued = false;
    }

    /// Whether the log has entries that the core's budget no longer covers.
    pub(in crate::core) const fn has_expired(&self) -> bool {
        self.has_expired
    }

    pub(in crate::core) const fn note_expired(&mut self) {
        self.has_expired = true;
    }

    /// Notes that a compaction covers all expired entries.
    pub(in crate::core) const fn forget_expired(&mut self) {
        self.has_expired = false;
    }

    pub(in crate::core) const fn is_held_for_move(&self) -> bool {
        self.is_held_for_move
    }

    /// Holds back compaction while the log is copied to another core, unless the disk is full.
    pub(in crate::core) const fn hold_for_move(&mut self) {
        self.is_held_for_move = true;
    }

    pub(in crate::core) const fn end_hold_for_move(&mut self) {
        self.is_held_for_move = false;
    }

    /// Notes that the state machine has declined to produce a snapshot at its index `applied`.
    pub(in crate::core) const fn note_refused(&mut self, applied: LogIndex) {
        self.refused_at = applied;
    }

    /// Notes that an installed snapshot replaces the log. The replacement is not recorded yet.
    pub(in crate::core) fn reset_to(&mut self, base: LogIndex, snapshot: Option<(LogPosition, u64)>) {
        let snapshot = snapshot.map(Box::new);
        let StoredLog { queued, last_batch, .. } = *self;
        *self = StoredLog { base, snapshot, reset_due: true, queued, last_batch, ..StoredLog::default() };
    }

    /// Position and size in bytes of the current snapshot of the group's state machine. Only in-memory state machines have a
    /// snapshot in the log.
    pub(in crate::core) fn snapshot(&self) -> Option<(LogPosition, u64)> {
        self.snapshot.as_deref().copied()
    }

    pub(in crate::core) fn set_snapshot(&mut self, snapshot: Option<(LogPosition, u64)>) {
        self.snapshot = snapshot.map(Box::new);
    }

    fn snapshot_bytes(&self) -> u64 {
        self.snapshot().map_or(0, |(_, bytes)| bytes)
    }

    /// Advances the base of a log that ends at `last`, and scales `entry_bytes` accordingly.
    pub(in crate::core) fn begin(&mut self, base: LogIndex, last: LogIndex) {
        let (before, after) = (last.0 - self.base.0, last.0 - base.0);
        let bytes = u128::from(self.entry_bytes) * u128::from(after) / u128::from(before.max(1));
        self.entry_bytes = u64::try_from(bytes).expect("the log does not grow by compaction");
        self.base = base;
    }
}

/// How much of a log is retained for lagging peers.
struct Retention {
    bytes: u64,
    entries: u64,
}

impl Retention {
    /// The size above which a log is compacted, given the size of the snapshot that compaction has to write.
    fn threshold_bytes(&self, snapshot_bytes: u64) -> u64 {
        self.bytes.saturating_add(self.bytes.max(snapshot_bytes))
    }
}

impl Replica {
    /// Maximum size of the log while it is held for a peer whose snapshot transfer has earned `allowance` bytes.
    pub(in crate::core) fn held_bytes_max(&self, config: &CoreConfig, allowance: u64) -> u64 {
        let retention = self.retention(config);
        let threshold = retention.threshold_bytes(self.stored.snapshot_bytes());
        threshold.saturating_add(allowance.max(self.allowance_min(config)))
    }

    /// How far a held log may always exceed its compaction threshold.
    pub(in crate::core) fn allowance_min(&self, config: &CoreConfig) -> u64 {
        self.retention(config).bytes.max(HELD_BYTES_MIN)
    }

    fn retention(&self, config: &CoreConfig) -> Retention {
        let (bytes, entries) = (config.retain_bytes, config.retain_entries);
        let Some(own) = &self.options else { return Retention { bytes, entries } };
        Retention { bytes: own.retain_bytes.unwrap_or(bytes), entries: own.retain_entries.unwrap_or(entries) }
    }

    /// Whether the log is due for automatic compaction. On a full disk, any net gain is enough.
    #[inline(always)]
    pub(in crate::core) fn is_long(&self, config: &CoreConfig, full: bool) -> bool {
        let stored = &self.stored;
        let is_due = if full {
            stored.entry_bytes > stored.snapshot_bytes()
        } else {
            (stored.has_expired || self.exceeds_retention(config)) && !stored.is_held_for_move
        };
        is_due && !self.is_compacted_manually() && self.raft.applied() != stored.base && !self.is_refused(config)
    }

    /// Whether entries may have to be read from the disk, or the log may have to be compacted.
    #[inline(always)]
    pub(in crate::core) fn needs_log_maintenance(&self, config: &CoreConfig, full: bool) -> bool {
        self.raft.may_fetch() || self.stored.queued || self.is_long(config, full)
    }

    /// Whether only the application decides how far the log is compacted. That also holds on a full disk, because
    /// the application's snapshots may be no substitute for the entries.
    pub(in crate::core) fn is_compacted_manually(&self) -> bool {
        self.options.as_ref().is_some_and(|options| options.compact_by_hand)
    }

    /// Whether the log holds more than twice the amount retained for lagging peers, and the gain of a compaction exceeds the
    /// size of the snapshot that has to be written.
    #[inline]
    pub(in crate::core) fn exceeds_retention(&self, config: &CoreConfig) -> bool {
        let (stored, retention) = (&self.stored, self.retention(config));
        let entries = self.raft.applied().0 - stored.base.0;
        // A short log is recognised without reading the size of its snapshot, which is in a separate allocation.
        if stored.entry_bytes <= retention.bytes && entries <= retention.entries {
            return false;
        }
        stored.entry_bytes > retention.threshold_bytes(stored.snapshot_bytes())
            || (entries > retention.entries.saturating_mul(2) && stored.entry_bytes > stored.snapshot_bytes())
    }

    /// Whether the state machine recently declined to produce a snapshot.
    fn is_refused(&self, config: &CoreConfig) -> bool {
        if self.stored.refused_at == LogIndex(0) {
            return false;
        }
        let since = self.raft.applied().0.saturating_sub(self.stored.refused_at.0);
        since < self.retained(config, false).max(1)
    }

    /// Approximate size of the committed entries that are not applied yet. They cannot be compacted.
    pub(in crate::core) fn backlog_bytes(&self) -> u64 {
        let entries = self.raft.last().index.0.saturating_sub(self.stored.base.0);
        (self.stored.entry_bytes / entries.max(1)).saturating_mul(self.apply_lag())
    }

    /// How many entries are kept for lagging peers.
    pub(in crate::core) fn retained(&self, config: &CoreConfig, full: bool) -> u64 {
        if full {
            return 0;
        }
        let (retention, last) = (self.retention(config), self.raft.last().index);
        let average = self.stored.entry_bytes / (last.0 - self.stored.base.0).max(1);
        retention.entries.min(retention.bytes / average.max(1))
    }

    /// Whether the group's options determine when its log is compacted.
    pub(in crate::core) fn has_own_retention(&self) -> bool {
        let options = self.options.as_deref();
        options.is_some_and(|it| it.compact_by_hand || it.retain_bytes.is_some() || it.retain_entries.is_some())
    }
}
