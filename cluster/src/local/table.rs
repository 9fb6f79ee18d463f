//! The records of the local partitions, as they were last committed to the store.
//!
//! Requests read an immutable snapshot of the rows. Only the applied index of a row changes in place, so a batch of
//! commands publishes no new snapshot unless it has the first command of a term.

use super::positions::BLOCK_GROUPS;
use crate::erased::OrderedMap;
use crate::lock::{GroupMap, Published, Snapshot, lock};
use crate::partition::{Phase, Record};
use crate::range::{Descriptor, KeyRange};
use bytes::Bytes;
use raftyard_node::GroupId;
use raftyard_node::entries::{LogIndex, LogPosition, Term};
use raftyard_node::service::prefetch;
use std::hint::black_box;
use std::ops::{Bound, Deref};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// A partition whose data is on this node.
#[derive(Clone, Debug)]
pub(crate) struct Hosted {
    pub(crate) record: Arc<Record>,
    pub(crate) position: LogPosition,
    /// Whether the replica was destroyed while its record had to stay.
    pub(crate) is_detached: bool,
}

/// A [`Hosted`] partition in the table. Only a transaction that holds the partition's scope changes or replaces it.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) record: Arc<Record>,
    pub(crate) is_detached: bool,
    term: Term,
    index: AtomicU64,
}

impl Row {
    fn new(Hosted { record, position, is_detached }: Hosted) -> Arc<Row> {
        Arc::new(Row { record, is_detached, term: position.term, index: AtomicU64::new(position.index.0) })
    }

    #[inline]
    pub(crate) fn position(&self) -> LogPosition {
        LogPosition { index: LogIndex(self.index.load(Ordering::Acquire)), term: self.term }
    }

    #[inline]
    pub(super) fn to_hosted(&self) -> Hosted {
        Hosted { record: Arc::clone(&self.record), position: self.position(), is_detached: self.is_detached }
    }
}

/// The partitions with the group ids of one [block](super::positions).
pub(super) type Block = [Option<Arc<Row>>; BLOCK_GROUPS as usize];

/// The part of the table that requests use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Partitions {
    rows: GroupMap<Arc<Row>>,
    /// The partitions that a write is taking out of service or is giving another generation. They stay here if the
    /// write fails.
    changing: Vec<GroupId>,
}

impl Partitions {
    #[inline]
    pub(crate) fn get(&self, group: GroupId) -> Option<&Row> {
        self.rows.get(group).map(|row| &**row)
    }

    /// Returns copies of several partitions, and loads the fields that a command needs into the cache.
    pub(super) fn get_many(&self, groups: impl Iterator<Item = GroupId>) -> Vec<Option<Hosted>> {
        let found: Vec<Option<&Row>> = groups.map(|group| self.get(group).inspect(|row| prefetch(*row))).collect();
        found.iter().flatten().for_each(|row| prefetch(&*row.record));

        // The cache misses overlap in this loop. The atomic increments of the clones would make each wait for the previous one.
        for Row { record, .. } in found.iter().flatten() {
            let KeyRange { start, end } = &record.descriptor.range;
            let bounds = [Some(start), end.as_ref()].map(|bound| bound?.first().copied());
            black_box((Arc::strong_count(record), record.is_serving(), record.descriptor.generation, bounds));
        }
        found.into_iter().map(|row| row.map(Row::to_hosted)).collect()
    }

    pub(super) fn block(&self, number: u64) -> Option<&Block> {
        self.rows.block(number)
    }

    /// Whether this version of a partition serves, and no write can have changed that yet. To validate a read, load the
    /// snapshot after that read.
    pub(super) fn still_serves(&self, partition: &Descriptor) -> bool {
        !self.changing.contains(&partition.group)
            && self.get(partition.group).is_some_and(|now| serves(&now.record, partition))
    }

    /// Changes a position in place. Returns false if that needs [`Table::set_position`], because the term differs.
    #[inline]
    pub(super) fn try_set_position(&self, group: GroupId, position: LogPosition) -> bool {
        let row = self.get(group).filter(|row| row.term == position.term);
        row.inspect(|row| row.index.store(position.index.0, Ordering::Release)).is_some()
    }
}

fn serves(record: &Record, partition: &Descriptor) -> bool {
    record.is_serving() && record.descriptor.generation == partition.generation
}

/// The table, and its latest snapshot.
pub(super) struct SharedTable {
    table: Mutex<Table>,
    partitions: Published<Partitions>,
}

impl SharedTable {
    pub(super) fn new(table: Table) -> SharedTable {
        SharedTable { partitions: Published::new(table.partitions.clone()), table: Mutex::new(table) }
    }

    #[inline]
    pub(super) fn partitions(&self) -> Snapshot<Partitions> {
        self.partitions.load()
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(super) fn locked(&self) -> impl Deref<Target = Table> {
        lock(&self.table)
    }

    /// Changes the table, and publishes all changes at once.
    pub(super) fn change(&self, change: impl FnOnce(&mut Table)) {
        let mut table = lock(&self.table);
        change(&mut table);
        self.partitions.store(table.partitions.clone());
    }
}

#[derive(Debug, Default)]
pub(crate) struct Table {
    partitions: Partitions,
    /// The partitions that own keys, by their first key.
    owners: OrderedMap<Bytes, GroupId>,
    /// The number of partitions that are full.
    full: usize,
}

impl Deref for Table {
    type Target = Partitions;

    fn deref(&self) -> &Partitions {
        &self.partitions
    }
}

impl Table {
    /// All partitions, in no particular order.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Row> {
        self.rows.iter().map(|(_, row)| &**row)
    }

    /// The partitions that own keys, in the order of their keys.
    pub(crate) fn owners(&self) -> impl Iterator<Item = &Row> {
        self.owners.values().filter_map(|group| self.get(*group))
    }

    pub(crate) const fn has_full_partitions(&self) -> bool {
        self.full > 0
    }

    /// The partitions that own a key in `range`.
    pub(crate) fn overlapping<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = GroupId> + 'a {
        let before = self.owners.range::<[u8]>((Bound::Unbounded, Bound::Excluded(&range.start[..]))).next_back();
        let candidates = before.into_iter().chain(self.owners.range::<[u8]>(range.bounds())).map(|(_, group)| *group);
        candidates.filter(|group| self.get(*group).is_some_and(|hosted| hosted.record.descriptor.range.overlaps(range)))
    }

    /// Whether a partition is a frozen source that the local replica of its target may still absorb.
    pub(crate) fn is_pinned(&self, group: GroupId) -> bool {
        let Some(Phase::Frozen(attempt)) = self.get(group).map(|source| source.record.phase) else { return false };
        self.get(attempt.target).is_some_and(|target| target.record.phase == Phase::Merging(attempt))
    }

    /// The local partition that a target is about to absorb.
    pub(super) fn source_of(&self, target: GroupId) -> Option<&Descriptor> {
        let Phase::Merging(attempt) = self.get(target)?.record.phase else { return None };
        self.get(attempt.source).map(|source| &source.record.descriptor)
    }

    /// Announces a call of [`set`](Table::set), before the change is written to the store.
    pub(super) fn prepare(&mut self, group: GroupId, new: Option<&Hosted>) {
        if self.get(group).is_some_and(|old| !new.is_some_and(|new| serves(&new.record, &old.record.descriptor))) {
            self.partitions.changing.push(group);
        }
    }

    pub(super) fn set_position(&mut self, group: GroupId, position: LogPosition) {
        if !self.try_set_position(group, position)
            && let Some(old) = self.get(group).map(Row::to_hosted)
        {
            self.partitions.rows.insert(group, Row::new(Hosted { position, ..old }));
        }
    }

    /// Replaces or removes a partition. Returns whether anything but its position and its horizon has changed.
    pub(super) fn set(&mut self, group: GroupId, hosted: Option<Hosted>) -> bool {
        self.partitions.changing.retain(|other| *other != group);

        let new = hosted.map(Row::new);
        let old = match &new {
            Some(new) => self.partitions.rows.insert(group, Arc::clone(new)),
            None => self.partitions.rows.remove(group),
        };

        let count_full = |row: &Option<Arc<Row>>| usize::from(row.as_ref().is_some_and(|row| row.record.is_full));
        self.full = self.full + count_full(&new) - count_full(&old);

        if let (Some(old), Some(new)) = (&old, &new)
            && old.is_detached == new.is_detached
            && old.record.is_full == new.record.is_full
            && (&old.record.descriptor, &old.record.members, old.record.phase)
                == (&new.record.descriptor, &new.record.members, new.record.phase)
        {
            return false;
        }

        if let Some(old) = old.filter(|old| self.owners.get(&old.record.descriptor.range.start) == Some(&group)) {
            self.owners.remove(&old.record.descriptor.range.start);
        }
        if let Some(new) = new.filter(|new| new.record.phase != Phase::Merged) {
            self.owners.insert(new.record.descriptor.range.start.clone(), group);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Members;
    use raftyard_node::testing::TestCluster;

    #[test]
    fn a_read_is_invalid_as_soon_as_a_write_may_have_changed_the_range() {
        let (mut table, group) = (Table::default(), GroupId(2));
        let [old, new] = [1, 2].map(|generation| {
            let members = Members::initial(TestCluster::new(1).group_of_all(group).configuration);
            let record =
                Record::new(Descriptor { group, range: KeyRange::default(), generation, next: None }, members, 1);
            Hosted { record: Arc::new(record), position: LogPosition::default(), is_detached: false }
        });
        let serving = |table: &Table| [&old, &new].map(|hosted| table.still_serves(&hosted.record.descriptor));
        table.set(group, Some(old.clone()));
        table.prepare(group, Some(&old));
        assert_eq!(serving(&table), [true, false]);
        table.prepare(group, Some(&new));
        assert_eq!(serving(&table), [false, false]);
        table.set(group, Some(new.clone()));
        assert_eq!(serving(&table), [false, true]);
        table.prepare(group, None);
        assert_eq!(serving(&table), [false, false]);
    }
}
