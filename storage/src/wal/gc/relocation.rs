//! Appends the live records of an old segment to the active batch.
//!
//! Consecutive entries of a group are merged into one record, so long-lived entries need less space on disk and in the
//! index after each rewrite.

use super::Conditions;
use super::rewrite::Rewrite;
use crate::format::record::{
    CHUNK_OVERHEAD_BYTES, Chunk, EntriesIn, GroupRecord, RECORD_OVERHEAD_BYTES_MAX, Record, encode_relocated,
};
use crate::format::segment::BATCHES_OFFSET;
use crate::wal::batch::{Recorder, Space, padded};
use crate::wal::index::{Location, Row, Run};
use raftyard_raft::LogIndex;

/// The maximum length of a record that is produced by merging.
const MERGED_BYTES_MAX: usize = 64 << 10;

/// Relocates records during one call of [`advance`](super::GarbageCollection::advance).
pub(super) struct Relocation<'a, 'r> {
    recorder: &'a mut Recorder<'r>,
    space: Space<'a>,
    next_segment_bytes: u64,
    is_disk_full: bool,
    /// The total size of the records that were added.
    pub(super) bytes: u64,
    /// The extra length that a future segment needs for a record that did not fit.
    pub(super) extra_segment_bytes: Option<u64>,
}

impl<'a, 'r> Relocation<'a, 'r> {
    pub(super) fn new(recorder: &'a mut Recorder<'r>, conditions: &Conditions<'a>) -> Relocation<'a, 'r> {
        let Conditions { space, next_segment_bytes, is_disk_full, .. } = *conditions;
        Relocation { recorder, space, next_segment_bytes, is_disk_full, bytes: 0, extra_segment_bytes: None }
    }

    pub(super) fn recorder(&self) -> &Recorder<'r> {
        self.recorder
    }

    /// Returns whether the active batch accepts another record.
    pub(super) fn has_space(&self) -> bool {
        self.space.accepts(self.recorder.batch(), 0)
    }

    /// Rewrites the live parts of a record. Returns false if the rewrite has to wait for space.
    pub(super) fn relocate(&mut self, rewrite: &Rewrite, location: Location, record: &Record<'_>) -> bool {
        match record {
            Record::Group(record) | Record::Relocated(record) => self.relocate_entries(rewrite, location, record),
            Record::Chunk(chunk) => self.relocate_chunk(location, chunk),
            // Checkpoints hold the content of all other records.
            _ => true,
        }
    }

    fn relocate_entries(&mut self, rewrite: &Rewrite, location: Location, record: &GroupRecord<'_>) -> bool {
        if record.entries.is_empty() {
            return true;
        }
        let Ok(row) = self.recorder.index().replica(record.group, record.replica) else { return true };
        let (first, last) = (record.entries.first(), record.entries.last());
        // If the index places a run in this record but the record does not contain it, the run is skipped and later
        // reported as lost.
        let held = |run: &&Run| run.location == location && first <= run.first && run.last() <= last;
        let here = self.recorder.index().at(row).runs.between(first, last).filter(held);
        for run in here.copied().collect::<Vec<Run>>() {
            let (parts, bytes) = self.mergeable(rewrite, row, run, record);
            let moved = run.first..=parts.last().map_or(run.last(), |(part, _)| part.last());
            let head = self.recorder.index().at(row).head();
            let entries = parts.iter().flat_map(|(part, entries)| {
                let indexes = part.indexes();
                entries.iter().filter(move |entry| indexes.contains(&entry.index))
            });
            let bytes_max = RECORD_OVERHEAD_BYTES_MAX + bytes;
            if !self.may_relocate(bytes_max) {
                return false;
            }
            let encode = |out: &mut _| encode_relocated(out, head, moved.clone(), entries);
            let Some(added) = self.recorder.relocate_entries(row, moved.clone(), bytes_max, encode) else {
                return true;
            };
            self.bytes += u64::from(added);
        }
        true
    }

    /// Returns `run` and the runs to merge with it, which follow it in the group's log and are also in the window. Also
    /// returns the total size of their records.
    fn mergeable<'w>(
        &self,
        rewrite: &'w Rewrite,
        row: Row,
        run: Run,
        record: &GroupRecord<'w>,
    ) -> (Vec<(Run, EntriesIn<'w>)>, usize) {
        let mut parts = vec![(run, record.entries)];
        let mut bytes = run.location.len as usize;
        let bytes_max = self.space.config.entry_bytes_max.min(MERGED_BYTES_MAX);
        let mut last = run.last();
        for next in self.recorder.index().at(row).runs.between(last.next(), LogIndex::MAX) {
            let more = next.location.len as usize;
            if next.first != last.next() || bytes + more > bytes_max {
                break;
            }
            let Some(entries) = rewrite.entries_of(next, record) else { break };
            bytes += more;
            parts.push((*next, entries));
            last = next.last();
        }
        (parts, bytes)
    }

    fn relocate_chunk(&mut self, location: Location, chunk: &Chunk<'_>) -> bool {
        let Ok(row) = self.recorder.index().replica(chunk.group, chunk.replica) else { return true };
        let tracked = self.recorder.index().at(row);
        let snapshots = tracked.snapshot().into_iter().chain(tracked.incoming());
        let counts = snapshots.flat_map(|snapshot| &snapshot.chunks).any(|(_, known)| *known == location);
        if !counts {
            return true;
        }
        if !self.may_relocate(CHUNK_OVERHEAD_BYTES + chunk.data.len()) {
            return false;
        }
        self.bytes += u64::from(self.recorder.relocate_chunk(row, chunk).unwrap_or(0));
        true
    }

    /// Returns whether a live record of `bytes` bytes may be rewritten into the active batch. On a full disk, space is
    /// left for votes. If the record fits in neither the active nor the next segment, the segment after them is made
    /// long enough.
    fn may_relocate(&mut self, bytes: usize) -> bool {
        let batch = self.recorder.batch();
        if bytes > self.space.internal_bytes_left(batch) {
            return false;
        }
        let fits_next = BATCHES_OFFSET + padded(batch.len() + bytes) <= self.next_segment_bytes;
        if self.space.fits_segment(batch, bytes) || fits_next {
            return true;
        }
        if !self.is_disk_full {
            self.extra_segment_bytes = Some(padded(bytes));
        }
        false
    }
}
