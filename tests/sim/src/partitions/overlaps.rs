//! Checks the writes of a store that overlap in time, and builds the states in which a crash has lost the earlier one.

use bytes::Bytes;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{KeyRange, PartitionStore, RecordChange};
use std::io;

/// The writes that have been committed since an open write began.
#[derive(Debug, Default)]
pub(super) struct Overlaps {
    ranges: Vec<KeyRange>,
    records: Vec<Bytes>,
    /// The state before the first of those writes, and its number of writes.
    before: Option<(MemoryStore, u64)>,
}

impl Overlaps {
    /// Notes a write that is about to change `current`, which has had `writes` writes.
    pub(super) fn add(&mut self, current: &MemoryStore, writes: u64, ranges: &[KeyRange], records: &[RecordChange]) {
        self.before.get_or_insert_with(|| (current.copy(), writes));
        self.ranges.extend_from_slice(ranges);
        self.records.extend(records.iter().map(|record| record.key.clone()));
    }

    pub(super) fn earlier_state(&self) -> Option<&MemoryStore> {
        self.before.as_ref().map(|(state, _)| state)
    }

    pub(super) fn assert_disjoint(&self, ranges: &[KeyRange], records: &[RecordChange]) {
        let record = records.iter().find(|record| self.records.contains(&record.key));
        assert!(record.is_none(), "two concurrent writes change the same record: {record:?}");

        let range = ranges.iter().find(|range| self.ranges.iter().any(|other| other.overlaps(range)));
        assert!(range.is_none(), "two concurrent writes change the same keys: {range:?}");
    }

    /// Returns a state that has the write which was just committed to `current`, but none of the overlapping writes.
    /// Also returns the number of the first write that it lacks.
    pub(super) fn reorder(
        self,
        current: &MemoryStore,
        ranges: &[KeyRange],
        records: &[RecordChange],
    ) -> io::Result<Option<(MemoryStore, u64)>> {
        let Some((state, writes)) = self.before else { return Ok(None) };

        for range in ranges {
            let mut source = current.snapshot(range)?;
            let mut sink = state.restore(range)?;
            while let Some(chunk) = source.next(usize::MAX)? {
                sink.write(&chunk)?;
            }
            sink.finish(range, &[])?;
        }

        state.begin()?.commit(records)?;
        Ok(Some((state, writes + 1)))
    }
}
