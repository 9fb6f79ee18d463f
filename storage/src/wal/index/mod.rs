//! The index of a log: the state of each group and the locations of its records. Recovery builds the index from the
//! records, and a running log applies each new record in the same way.
//!
//! The index also tracks the live bytes of each segment. It must never read from disk or decide what a group records.

mod description;
mod live;
mod members;
mod moved;
mod runs;
mod tracked;

use crate::format::StoreId;
use crate::format::checkpoint::GroupItem;
use crate::format::echo::{ECHO_BYTES, Echo, EchoState};
use crate::format::record::{EntryIn, RecordFault, State};
use crate::prefetch::{CACHED_GROUPS, prefetch};
pub use description::RecoveredGroup;
use live::{Amount, Live};
use members::Shared;
pub(crate) use moved::Away;
pub use moved::{MovedGroup, Whereabouts};
use raftyard_raft::{Configuration, DiskLoss, GroupId, LogIndex, LogPosition, NodeId, ReplicaId};
pub(crate) use runs::{IN_ACTIVE_BATCH, Location, Run};
use rustc_hash::FxHashMap;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
pub(crate) use tracked::Tracked;

/// A pass over the groups of a large batch prefetches the row that is this many groups ahead.
const PREFETCH_DISTANCE: usize = 8;

/// The position of a group in an index. Reused when the group is removed.
pub(crate) type Row = u32;

/// Remembers where a log keeps one group's state, which saves a hash table lookup for each record. The log verifies a hint
/// before it uses it, so a default or outdated hint only costs that lookup.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupHint(Row);

/// A group that the active batch has touched.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Touched {
    pub(crate) row: Row,
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    /// The first index in the record that touched the group first, or zero if that record has no entries.
    pub(crate) first: LogIndex,
}

/// The index.
#[derive(Debug, Default)]
pub(crate) struct Index {
    rows: Vec<Option<Tracked>>,
    free: Vec<Row>,
    by_group: FxHashMap<GroupId, Row>,
    /// The highest replica of each group that was removed and not created again.
    pub(crate) removed: BTreeMap<GroupId, ReplicaId>,
    /// Groups that moved from this log to another log of the node and have not moved back. Invariant: none of them has
    /// a row.
    pub(crate) away: BTreeMap<GroupId, Away>,
    pub(crate) peers: BTreeMap<NodeId, StoreId>,
    pub(crate) promise: Duration,
    members: Shared,
    live: Live,
}

impl Index {
    #[inline]
    pub(crate) fn row(&self, group: GroupId) -> Option<Row> {
        self.by_group.get(&group).copied()
    }

    /// Returns the state of a group, if the index has the group.
    pub(crate) fn group(&self, group: GroupId) -> Option<&Tracked> {
        self.row(group).map(|row| self.at(row))
    }

    /// Prefetches a group's row into the CPU cache.
    #[inline]
    pub(crate) fn prefetch(&self, group: GroupId) {
        if let Some(row) = self.row(group) {
            prefetch(&self.rows[row as usize]);
        }
    }

    /// Like [`prefetch`](Index::prefetch), but reads no memory to find the row.
    #[inline]
    pub(crate) fn prefetch_hinted(&self, hint: GroupHint) {
        if let Some(row) = self.rows.get(hint.0 as usize) {
            prefetch(row);
        }
    }

    /// Returns the row of a replica that the index has, and corrects `hint` if it refers to another row.
    #[inline(always)]
    pub(crate) fn resolve(&self, hint: &mut GroupHint, group: GroupId, replica: ReplicaId) -> Row {
        if !self.get(hint.0).is_some_and(|tracked| tracked.group == group && tracked.replica == replica) {
            hint.0 = self.replica(group, replica).expect("the replica must be in this log");
        }
        hint.0
    }

    /// The group in a row that is in use.
    #[inline]
    pub(crate) fn at(&self, row: Row) -> &Tracked {
        self.get(row).expect("a row in use")
    }

    #[inline]
    pub(crate) fn get(&self, row: Row) -> Option<&Tracked> {
        self.rows.get(row as usize)?.as_ref()
    }

    #[inline]
    pub(crate) fn at_mut(&mut self, row: Row) -> &mut Tracked {
        self.with_live(row).0
    }

    /// The group in a row that is in use, and the live bytes of the segments.
    #[inline]
    fn with_live(&mut self, row: Row) -> (&mut Tracked, &mut Live) {
        (self.rows[row as usize].as_mut().expect("a row in use"), &mut self.live)
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &Tracked> {
        self.rows.iter().flatten()
    }

    /// Returns the exclusive upper bound of all rows, including unused rows.
    pub(crate) fn rows_end(&self) -> Row {
        Row::try_from(self.rows.len()).expect("a core hosts fewer than 2^32 groups")
    }

    /// Bytes of live records in `segment`.
    pub(crate) fn live_bytes(&self, segment: u32) -> u64 {
        self.live.bytes(segment)
    }

    /// Bytes of all live records.
    pub(crate) fn live_bytes_total(&self) -> u64 {
        self.live.total_bytes()
    }

    /// Returns the approximate memory that the locations of the live records take.
    pub(crate) fn location_bytes(&self) -> u64 {
        // The lists grow by doubling, so they are about three quarters full.
        self.live.total_records() * (size_of::<Run>() as u64 * 4 / 3)
    }

    pub(crate) fn forget_segment(&mut self, segment: u32) {
        self.live.forget(segment);
    }

    /// Returns whether the index has neither a replica of the group nor a removal of this or a higher replica id.
    pub(crate) fn may_create(&self, group: GroupId, replica: ReplicaId) -> bool {
        let used = self.removed.get(&group).is_some_and(|gone| replica <= *gone);
        // If the group moved away, only the log that it moved to knows which ids were used.
        !used && self.row(group).is_none() && !self.away.contains_key(&group)
    }

    pub(crate) fn create(
        &mut self,
        group: GroupId,
        replica: ReplicaId,
        configuration: Arc<Configuration>,
    ) -> Result<Row, RecordFault> {
        match self.row(group) {
            // This is a copy that never moved in, and the record that discarded it is lost.
            Some(row) if self.at(row).arriving.is_some() => self.forget(row),
            Some(_) => return Err(RecordFault::CreatedTwice(group)),
            None => {}
        }
        if self.removed.get(&group).is_some_and(|gone| replica <= *gone) {
            return Err(RecordFault::NoSuchReplica { group, replica });
        }
        self.removed.remove(&group);
        Ok(self.insert(Tracked::new(group, replica, configuration)))
    }

    pub(super) fn insert(&mut self, mut tracked: Tracked) -> Row {
        // Any record that inserts the group shows that it is back in this log, even if its arrival record is lost.
        self.away.remove(&tracked.group);
        tracked.configuration = self.members.get(&tracked.configuration);
        let row = self.free.pop().unwrap_or_else(|| {
            self.rows.push(None);
            self.rows_end() - 1
        });
        self.by_group.insert(tracked.group, row);
        self.rows[row as usize] = Some(tracked);
        row
    }

    /// Returns the row of a replica, or an error if the index does not have that replica.
    #[inline]
    pub(crate) fn replica(&self, group: GroupId, replica: ReplicaId) -> Result<Row, RecordFault> {
        let row = self.row(group).filter(|row| self.at(*row).replica == replica);
        row.ok_or(RecordFault::NoSuchReplica { group, replica })
    }

    /// The echo of a replica that a batch touched.
    pub(crate) fn echo(&self, group: GroupId, replica: ReplicaId) -> Echo {
        let gone = |state| Echo { group, replica, state, arriving: false };
        match (self.replica(group, replica), self.away.get(&group)) {
            (Ok(row), _) => self.at(row).echo(),
            (Err(_), Some(away)) if away.replica == replica => {
                gone(EchoState::Moved { epoch: away.epoch, to: away.to })
            }
            (Err(_), _) => gone(EchoState::Removed),
        }
    }

    /// Encodes the echo of each group that the active batch has touched, and [locates](Index::locate) the group's first
    /// record with entries. One pass does both, because the state of a group may no longer be in the CPU's cache.
    pub(crate) fn locate_and_echo(
        &mut self,
        touched: &[Touched],
        segment: u32,
        batch_offset: u32,
        echoes: &mut [[u8; ECHO_BYTES]],
    ) {
        assert_eq!(touched.len(), echoes.len(), "each group has one echo");
        let mut located = Amount::default();
        let prefetches = touched.len() > CACHED_GROUPS;
        for (position, (&Touched { row, group, replica, first }, bytes)) in touched.iter().zip(echoes).enumerate() {
            if prefetches && let Some(later) = touched.get(position + PREFETCH_DISTANCE) {
                self.prefetch_hinted(GroupHint(later.row));
            }
            let mut echo = None;
            // In the meantime, the group may have been removed, its row reused, or the entries replaced.
            if let Some(Some(tracked)) = self.rows.get_mut(row as usize) {
                if first != LogIndex(0)
                    && let Some(location) = tracked.runs.locate(first, segment, batch_offset)
                {
                    located += Amount::of(location);
                }
                echo = tracked.usual_echo().filter(|echo| (echo.group, echo.replica) == (group, replica));
            }
            match echo {
                Some(echo) => *bytes = echo.encode(),
                None => *bytes = self.encoded_echo_by_id(group, replica),
            }
        }
        self.live.add_amount(segment, located);
    }

    #[cold]
    fn encoded_echo_by_id(&self, group: GroupId, replica: ReplicaId) -> [u8; ECHO_BYTES] {
        self.echo(group, replica).encode()
    }

    /// Borrows the group in a row that is in use, to append to it.
    #[inline(always)]
    pub(crate) fn group_mut(&mut self, row: Row) -> GroupMut<'_> {
        let (tracked, live) = self.with_live(row);
        GroupMut { tracked, live }
    }

    /// Notes that entries were rewritten at `location`. Returns false and changes nothing unless the index has all of
    /// them.
    pub(crate) fn relocate(&mut self, row: Row, moved: RangeInclusive<LogIndex>, location: Location) -> bool {
        let (tracked, live) = self.with_live(row);
        let moved = (*moved.start()).max(tracked.base.index.next())..=*moved.end();
        if moved.is_empty() {
            return false;
        }
        let Some((before, now)) = tracked.runs.relocate(moved, location) else { return false };
        before.iter().for_each(|run| live.kill(run.location));
        now.iter().for_each(|run| live.add(run.location));
        true
    }

    /// Applies a state record: everything of a group except its entries.
    pub(crate) fn set_state(&mut self, row: Row, state: &State) {
        let configuration = self.members.get(&state.configuration);
        let (tracked, live) = self.with_live(row);
        // The base moves backwards if recovery had to drop the group's whole log.
        let reset = state.reset || state.base.index < tracked.base.index;
        if reset {
            tracked.cut(live, tracked.base.index.next());
        }
        tracked.hard_state = state.hard_state;
        tracked.configuration = configuration;
        tracked.configuration_index = state.configuration_index;
        tracked.identity = state.identity;
        tracked.compact(live, state.base);
        if reset {
            (tracked.base, tracked.last) = (state.base, state.base);
        }
        // Entries that an earlier recovery dropped must not come back.
        tracked.cut(live, state.last.index.next());
        tracked.set_limit(state.limit);
        tracked.set_snapshot(live, state.snapshot);
    }

    /// Adds a chunk to the snapshot that is being recorded. An empty chunk starts a new snapshot.
    pub(crate) fn chunk(&mut self, row: Row, position: LogPosition, offset: u64, bytes: u64, location: Location) {
        let (tracked, live) = self.with_live(row);
        tracked.chunk(live, position, offset, bytes, location);
    }

    /// Drops the snapshot that is being recorded.
    pub(crate) fn abandon_snapshot(&mut self, row: Row) {
        let (tracked, live) = self.with_live(row);
        tracked.abandon_snapshot(live);
    }

    pub(crate) fn remove(&mut self, row: Row) {
        let (group, replica) = (self.at(row).group, self.at(row).replica);
        self.forget(row);
        self.note_removed(group, replica);
    }

    /// Frees a group's row. All of the group's records become garbage.
    pub(super) fn forget(&mut self, row: Row) {
        let tracked = self.rows[row as usize].take().expect("a row in use");
        self.by_group.remove(&tracked.group);
        self.free.push(row);
        tracked.kill_all(&mut self.live);
    }

    pub(crate) fn note_removed(&mut self, group: GroupId, replica: ReplicaId) {
        let highest = self.removed.entry(group).or_insert(replica);
        *highest = replica.max(*highest);
    }

    /// Replaces a group's state with a checkpoint item. `started_in` is the segment and byte offset of the batch in which
    /// the item starts. The item may refer to records of that batch by their offsets within the batch.
    pub(crate) fn replace(&mut self, item: GroupItem, started_in: (u32, u32)) -> Row {
        let tracked = Tracked::of_item(item, started_in, &mut self.live);
        match self.row(tracked.group) {
            Some(row) => {
                let before = self.rows[row as usize].replace(tracked).expect("a row in use");
                before.kill_all(&mut self.live);
                row
            }
            None => self.insert(tracked),
        }
    }

    /// Adds a placeholder for a group whose creation record is lost but that has other records.
    pub(crate) fn stub(&mut self, group: GroupId, replica: ReplicaId) -> Row {
        if let Some(row) = self.row(group) {
            if self.at(row).replica == replica {
                return row;
            }
            self.remove(row);
        }
        self.insert(Tracked::new(group, replica, Arc::new(Configuration::joining())))
    }

    /// Truncates a group's log after `last`. All entries up to `last` must be intact.
    pub(crate) fn truncate(&mut self, row: Row, last: LogIndex) {
        let (tracked, live) = self.with_live(row);
        tracked.cut(live, last.next());
        let term = tracked.term(last).unwrap_or_default();
        tracked.last = LogPosition { index: last, term };
    }

    /// Handles the loss of the entries from `first` on. The log is truncated before them, and the replica is restricted
    /// ([`DiskLoss::Bound`]).
    pub(crate) fn lose(&mut self, row: Row, first: LogIndex) {
        let (claim, before) = (self.at(row).claim(), self.at(row).limit());
        if first <= self.at(row).base.index {
            self.forget_log(row);
        } else {
            self.truncate(row, first.previous());
        }
        self.at_mut(row).set_limit(limited(before, claim));
    }

    /// Forgets the locations of the entries up to `last`, which are lost.
    pub(crate) fn forget_entries(&mut self, row: Row, last: LogIndex) {
        let (tracked, live) = self.with_live(row);
        tracked.runs.drop_to(last, |location| live.kill(location));
    }

    /// Drops a group's whole log, because the data that it starts from is lost.
    ///
    /// The initial members are kept: they are not stored in any entry, so replication would not restore them. Members
    /// from a configuration entry are dropped, because that entry or a snapshot restores them.
    pub(crate) fn forget_log(&mut self, row: Row) {
        let (tracked, live) = self.with_live(row);
        tracked.cut(live, tracked.base.index.next());
        (tracked.base, tracked.last) = (LogPosition::default(), LogPosition::default());
        if tracked.configuration_index > LogIndex(0) {
            tracked.configuration_index = LogIndex(0);
            tracked.configuration = Arc::new(Configuration::joining());
        }
        tracked.set_snapshot(live, None);
    }

    /// Sets the final locations of the active batch's records with entries. Each record is given by its row and its
    /// first index. The batch will be written at `batch_offset` of `segment`.
    pub(crate) fn locate(&mut self, records: &[(Row, LogIndex)], segment: u32, batch_offset: u32) {
        let mut located = Amount::default();
        for &(row, first) in records {
            // In the meantime, the group may have been removed, its row reused, or the entries replaced.
            if let Some(Some(tracked)) = self.rows.get_mut(row as usize)
                && let Some(location) = tracked.runs.locate(first, segment, batch_offset)
            {
                located += Amount::of(location);
            }
        }
        self.live.add_amount(segment, located);
    }

    /// Sets the final locations of a group's snapshot chunks in the active batch.
    pub(crate) fn locate_chunks(&mut self, row: Row, segment: u32, batch_offset: u32) {
        let Some(tracked) = self.rows.get_mut(row as usize).and_then(Option::as_mut) else { return };
        tracked.locate_chunks(&mut self.live, segment, batch_offset);
    }
}

/// One group of an index, borrowed together with the live bytes of the segments.
pub(crate) struct GroupMut<'a> {
    pub(crate) tracked: &'a mut Tracked,
    live: &'a mut Live,
}

impl GroupMut<'_> {
    /// Appends entries, which replace the group's log from the first one's index on.
    #[inline(always)]
    pub(crate) fn append<'a>(&mut self, location: Location, mut entries: impl Iterator<Item = EntryIn<'a>>) {
        let Some(first) = entries.next() else { return };
        if first.index <= self.tracked.last.index {
            self.tracked.cut(self.live, first.index);
        }
        self.tracked.note(&first);
        let mut count = 1;
        for entry in entries {
            self.tracked.note(&entry);
            count += 1;
        }
        self.tracked.runs.push(Run { first: first.index, count, location });
        self.live.add(location);
    }
}

/// Returns the restriction of a replica that lost entries and whose log once reached `claim`.
pub(crate) fn limited(before: DiskLoss, claim: LogPosition) -> DiskLoss {
    match before {
        DiskLoss::Amnesia => DiskLoss::Amnesia,
        DiskLoss::Bound(bound) if bound.at_least_as_new_as(claim) => before,
        DiskLoss::None | DiskLoss::Bound(_) => DiskLoss::Bound(claim),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::{EntryKind, Term};

    fn entries(indexes: RangeInclusive<u64>) -> impl Iterator<Item = EntryIn<'static>> {
        indexes.map(|index| EntryIn { term: Term(1), index: LogIndex(index), kind: EntryKind::Command, data: b"" })
    }

    #[test]
    fn hint_is_corrected_when_another_group_has_taken_its_row() {
        let (mut index, mut hint) = (Index::default(), GroupHint(7));
        let create = |index: &mut Index, group, replica| {
            index.create(GroupId(group), ReplicaId(replica), Arc::new(Configuration::joining())).expect("it is new")
        };
        let first = create(&mut index, 1, 1);
        assert_eq!(index.resolve(&mut hint, GroupId(1), ReplicaId(1)), first);
        index.remove(first);
        assert_eq!(create(&mut index, 2, 2), first);
        let second = create(&mut index, 1, 2);
        assert_eq!((index.resolve(&mut hint, GroupId(1), ReplicaId(2)), hint.0), (second, second));
    }

    #[test]
    fn splitting_a_record_does_not_affect_the_live_bytes_of_other_groups() {
        let mut index = Index::default();
        let joining = Arc::new(Configuration::joining());
        let split = index.create(GroupId(1), ReplicaId(1), Arc::clone(&joining)).expect("it is new");
        let other = index.create(GroupId(2), ReplicaId(1), joining).expect("it is new");
        let location = |segment, offset| Location { segment, offset, len: 100 };
        index.group_mut(split).append(location(1, 0), entries(1..=10));
        index.group_mut(other).append(location(1, 100), entries(1..=10));
        // Replay does this if the batches that dropped the other entries are lost.
        assert!(index.relocate(split, LogIndex(4)..=LogIndex(6), location(2, 0)));
        index.forget_entries(split, LogIndex(3));
        assert!(index.live_bytes(1) >= 200, "entries 7 to 10 and the other group's entries are live");
        index.truncate(split, LogIndex(6));
        assert_eq!((index.live_bytes(1), index.live_bytes(2)), (100, 100), "the other group's");
        index.remove(other);
        assert_eq!((index.live_bytes(1), index.live_bytes_total()), (0, 100));
    }
}
