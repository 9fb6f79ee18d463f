//! Limits the entries that all groups of a core retain together.
//!
//! Each group's retention is small, but a core may host many thousands of groups. Without a common budget, the log and
//! its index would grow with the number of groups, and segments would hardly ever be recycled.
//!
//! A *sweep* visits every group once while the log grows by half of the budget. If the log is above half of the budget,
//! the entries that a group had applied at its previous visit *expire*, and they are compacted. The groups of a core thus
//! retain history of about the same age, regardless of how busy they are, and old segments become garbage as a whole.
//!
//! The log's in-memory index has a separate limit, which works in the same way and also applies without a budget.
//!
//! The log's volume sets a further budget, above which lagging members are disregarded. That budget counts neither
//! snapshots nor the groups that have their own retention, because no sweep could discard them.
//!
//! This module only decides which entries are no longer worth retaining. Compaction still checks that the state machine
//! holds them durably, and that no snapshot transfer or witness needs them.

use crate::core::config::CoreConfig;
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::log::meter::Meter;
use crate::core::snapshot::views::CompactionView;
use raftyard_raft::{LogIndex, Role};
use raftyard_storage::wal::{FreeSpace, Wal};

/// Maximum number of groups that are visited per turn.
const VISITS_MAX: u32 = 256;
/// Expired entries are compacted only if they take at least this many bytes, or this fraction of a small budget. Less
/// is not worth a record.
const GAIN_BYTES_MIN: u64 = 8 << 10;
const GAIN_DIVISOR: u64 = 64;
/// Expired entries justify a new snapshot if they are this many times as large as the last snapshot.
const GAIN_PER_SNAPSHOT: u64 = 2;

/// The limits, and the progress of the sweep.
#[derive(Debug)]
pub(super) struct Expiry {
    /// `u64::MAX` means that there is no budget.
    budget_bytes: u64,
    /// Maximum size of the log's index. `u64::MAX` means that only the budget limits the index.
    index_bytes_max: u64,
    /// The budget that the log's volume allows. `u64::MAX` means that the volume sets no limit.
    volume_budget_bytes: u64,
    /// The sum of [`Mark::exempt_bytes`].
    exempt_bytes: u64,
    /// Whether the next visits are due although the log has not grown.
    is_forced: bool,
    /// The row to visit next.
    cursor: Row,
    /// The total size of the appended entries at which that visit is due.
    due_at: u64,
    /// Indexed by row. A core with few writes has no marks.
    marks: Vec<Mark>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    /// The applied index at the last visit.
    applied: LogIndex,
    /// The entries up to this index have expired.
    expired: LogIndex,
    /// The group's bytes in the log that do not count against the volume's budget.
    exempt_bytes: u64,
}

impl Expiry {
    pub(super) fn new(config: &CoreConfig) -> Expiry {
        let budget_bytes = config.retain_bytes_per_core.unwrap_or(u64::MAX);
        let index_bytes_max = config.wal_index_bytes_max.unwrap_or(u64::MAX);
        let due_at = budget_bytes.min(index_bytes_max) / 4;

        Expiry {
            budget_bytes,
            index_bytes_max,
            volume_budget_bytes: u64::MAX,
            exempt_bytes: 0,
            is_forced: false,
            cursor: 0,
            due_at,
            marks: Vec::new(),
        }
    }

    /// Adopts the budget of the log's volume.
    pub(super) fn follow_volume(&mut self, view: &CompactionView<'_>) {
        let limits = view.wal.volume_limits();
        let limit_before = self.lowest_limit();
        self.volume_budget_bytes = limits.entry_bytes_max();
        if self.lowest_limit() < limit_before {
            self.due_at = self.due_at.min(view.meter.appended_bytes() + self.lowest_limit() / 4);
        }

        // The budget has shrunk, and the log must follow even if it is idle. The regular sweeps stay below this size.
        let is_far_above = self.budgeted_bytes(view.wal) / 2 > self.volume_budget_bytes;
        self.is_forced = is_far_above && limits.free_space() != FreeSpace::Ample;
    }

    pub(super) fn exceeds_volume_budget(&self, wal: &Wal) -> bool {
        self.budgeted_bytes(wal) > self.volume_budget_bytes
    }

    /// Returns the live bytes that count against the volume's budget.
    fn budgeted_bytes(&self, wal: &Wal) -> u64 {
        wal.usage().live.saturating_sub(self.exempt_bytes)
    }

    /// An entry adds fewer bytes to the index than to the log, so the lowest limit can set the pace for all.
    fn lowest_limit(&self) -> u64 {
        self.budget_bytes.min(self.index_bytes_max).min(self.volume_budget_bytes)
    }

    /// Returns whether a visit is due.
    #[inline]
    pub(super) fn is_due(&self, meter: &Meter) -> bool {
        meter.appended_bytes() >= self.due_at || self.is_forced
    }

    /// Visits the groups that are due. Returns those whose expired entries should be compacted.
    pub(super) fn sweep(&mut self, view: &CompactionView<'_>) -> Vec<Row> {
        let groups = view.replicas.count();
        let period = self.lowest_limit() / 2;
        let is_tight = view.wal.usage().live > self.budget_bytes / 2
            || self.budgeted_bytes(view.wal) > self.volume_budget_bytes / 2
            || view.wal.index_bytes() > self.budget_bytes.min(self.index_bytes_max / 2);
        // A sweep that has fallen behind must not visit a group twice in quick succession.
        self.due_at = self.due_at.max(view.meter.appended_bytes().saturating_sub(period / 4));
        let mut found = Vec::new();
        for _ in 0..groups.min(VISITS_MAX) {
            if !self.is_due(view.meter) {
                break;
            }
            if !self.is_forced {
                self.due_at = self.due_at.saturating_add((period / u64::from(groups)).max(1));
            }
            let row = self.cursor % groups;
            self.cursor = row + 1;
            if self.visit(view, row, is_tight) {
                found.push(row);
            }
        }
        self.is_forced = false;
        found
    }

    fn visit(&mut self, view: &CompactionView<'_>, row: Row, is_tight: bool) -> bool {
        let replica = &view.replicas[row];
        if self.marks.len() <= row as usize {
            self.marks.resize(row as usize + 1, Mark::default());
        }
        let mark = &mut self.marks[row as usize];

        let exempt_bytes = exempt_bytes(replica);
        self.exempt_bytes = self.exempt_bytes - mark.exempt_bytes + exempt_bytes;
        mark.exempt_bytes = exempt_bytes;
        if !replica.runs() || replica.has_own_retention() {
            return false;
        }

        mark.expired = if is_tight { mark.applied } else { LogIndex(0) };
        mark.applied = replica.raft.applied();
        let (upto, stored) = (self.discardable(view, row), &replica.stored);
        let entries = (replica.raft.last().index.0.saturating_sub(stored.base().0)).max(1);
        let gain = (stored.entry_bytes() / entries).saturating_mul(upto.0.saturating_sub(stored.base().0));
        let snapshot_bytes =
            stored.snapshot().filter(|(position, _)| position.index < upto).map_or(0, |(_, bytes)| bytes);
        let gain_min =
            if self.is_index_full(view.wal) { 0 } else { GAIN_BYTES_MIN.min(self.lowest_limit() / GAIN_DIVISOR) };
        gain > gain_min.max(snapshot_bytes.saturating_mul(GAIN_PER_SNAPSHOT))
    }

    /// Returns the index up to which a group's entries have expired and no member is known to need them. If the log has
    /// outgrown the limit of its index or of its volume, lagging members are disregarded, and they will get a snapshot.
    pub(super) fn discardable(&self, view: &CompactionView<'_>, row: Row) -> LogIndex {
        let expired = self.marks.get(row as usize).map_or(LogIndex(0), |mark| mark.expired);
        let raft = &view.replicas[row].raft;
        if expired == LogIndex(0) || self.is_index_full(view.wal) || self.exceeds_volume_budget(view.wal) {
            return expired.min(raft.applied());
        }
        // A follower does not know the positions of the other members, but it may become their leader.
        let is_reachable = |node| view.links.is_connected(node) && view.links.reaches(node, raft.group());
        let is_away = |node| node != view.cx.config.node && !is_reachable(node);
        if raft.role() != Role::Leader && raft.configuration().members().iter().any(|member| is_away(member.node)) {
            return LogIndex(0);
        }
        expired.min(raft.needed_by_none())
    }

    fn is_index_full(&self, wal: &Wal) -> bool {
        wal.index_bytes() > self.lowest_limit()
    }

    /// Forgets a replica that leaves its row.
    pub(super) fn forget(&mut self, row: Row) {
        if let Some(mark) = self.marks.get_mut(row as usize) {
            self.exempt_bytes -= mark.exempt_bytes;
            *mark = Mark::default();
        }
    }
}

/// Returns the bytes of a replica's log that no sweep can discard.
fn exempt_bytes(replica: &Replica) -> u64 {
    let snapshot_bytes = replica.stored.snapshot().map_or(0, |(_, bytes)| bytes);
    let entry_bytes = if replica.has_own_retention() { replica.stored.entry_bytes() } else { 0 };

    snapshot_bytes + entry_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::ids::CoreId;
    use crate::core::placement::core_of;
    use crate::core::testing::TestHost;
    use bytes::Bytes;
    use raftyard_raft::{Body, Entry, EntryKind, GroupId, LogPosition, NodeId, Term};

    #[test]
    fn follower_keeps_entries_for_a_node_whose_core_it_has_never_dialled() {
        let group = (1..).find(|group| core_of(GroupId(*group), 2) == CoreId(1)).expect("a group on the second core");
        let mut host = TestHost::new();
        let row = host.add_group(group, &[1, 2, 3], &[]);
        let entry = Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Empty, data: Bytes::new() };
        let append = Body::Append { previous: LogPosition::default(), commit: LogIndex(1), entries: (&[entry], &[]) };
        host.receive_message(row, 2, 1, append);
        host.settle(row);
        host.connect(2);
        host.links.set_cores(NodeId(3), 2);
        let mut expiry = Expiry::new(&CoreConfig { retain_bytes_per_core: Some(1 << 30), ..CoreConfig::default() });
        expiry.marks.push(Mark { applied: LogIndex(1), expired: LogIndex(1), exempt_bytes: 0 });
        assert_eq!(expiry.discardable(&host.compaction_view(), row), LogIndex(0));
        host.connect(3);
        assert_eq!(expiry.discardable(&host.compaction_view(), row), LogIndex(1));
    }
}
