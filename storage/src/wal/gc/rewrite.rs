//! Rewrites one segment: reads its batches in order and appends their live records to the log again.
//!
//! Consecutive entries of a group are merged into one record, so long-lived entries need less space on disk and in the
//! index after each rewrite. Data must never be rewritten unless a checksum has verified it, and must never be treated
//! as lost after a single failed read.

use crate::aligned::AlignedBuf;
use crate::format::record::{
    CHUNK_OVERHEAD_BYTES, Chunk, EntriesIn, GroupRecord, RECORD_OVERHEAD_BYTES_MAX, Record, decode_all, decode_any,
    encode_chunk, encode_relocated,
};
use crate::format::segment::{BATCHES_OFFSET, ChecksumSeed, decode_header};
use crate::format::{BatchSeq, batch};
use crate::io::{BLOCK_BYTES, IoError};
use crate::wal::Wal;
use crate::wal::files::{ReadFor, Span};
use crate::wal::index::{IN_ACTIVE_BATCH, Location, Run, Slot};
use crate::wal::reader::tells_of_medium;
use raftyard_raft::LogIndex;
use raftyard_raft::planted::{Bug, planted};

/// The number of bytes of a segment that are held in memory. A larger window allows more records to be merged. A batch
/// that exceeds the window is held in full. The window is read in chunks, because one large read would delay the next
/// batch.
const WINDOW_BYTES: u64 = 4 << 20;
/// The maximum length of a record that is produced by merging.
const MERGED_BYTES_MAX: usize = 64 << 10;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// Unreadable data counts as lost after this many attempts. Between two attempts, a batch must have become durable,
/// which shows that the disk is working.
const REFUSALS_MAX: u32 = 8;

/// A segment that is being rewritten.
#[derive(Debug)]
pub(super) struct Rewrite {
    segment: u32,
    bytes: u64,
    seed: Option<ChecksumSeed>,
    /// Where the next batch starts.
    at: u64,
    window_offset: u64,
    /// The offset at which the window will end once it is read. `wanted` is the minimum number of bytes that it must
    /// have.
    window_end: u64,
    wanted: u64,
    /// The length of the chunk that is being read.
    asked: u64,
    window: AlignedBuf,
    /// Whether a read is in flight.
    reading: bool,
    /// A read failed somewhere before this offset. Up to this offset, only the necessary blocks are read, so that a bad
    /// sector does not affect other batches.
    careful_upto: u64,
    /// The number of records of the batch at `at` that have been processed.
    records_done: usize,
    /// The number of failed reads at `at`. `refused_at` is the last released batch at the time of the latest failure.
    refusals: u32,
    refused_at: Option<BatchSeq>,
    /// Whether this is the second pass, because the first pass did not find all live records.
    second: bool,
}

impl Rewrite {
    pub(super) fn new(segment: u32, bytes: u64) -> Rewrite {
        Rewrite {
            segment,
            bytes,
            seed: None,
            at: 0,
            window_offset: 0,
            window_end: 0,
            wanted: 0,
            asked: 0,
            window: AlignedBuf::new(),
            reading: false,
            careful_upto: 0,
            records_done: 0,
            refusals: 0,
            refused_at: None,
            second: false,
        }
    }

    /// Starts the second pass over the same segment.
    pub(super) fn second(&self) -> Rewrite {
        Rewrite { second: true, ..Rewrite::new(self.segment, self.bytes) }
    }

    pub(super) fn is_second(&self) -> bool {
        self.second
    }

    pub(super) fn segment(&self) -> u32 {
        self.segment
    }

    /// Returns whether more of the segment remains and no read is in flight.
    pub(super) fn can_go_on(&self) -> bool {
        !self.reading && self.at < self.bytes
    }

    /// Whether the segment was read to its end.
    pub(super) fn is_over(&self) -> bool {
        !self.reading && self.at >= self.bytes
    }

    /// Skips the rest of the segment, because it no longer has live records.
    pub(super) fn skip_rest(&mut self) {
        self.at = self.bytes;
    }

    /// Allows a failed read to be retried immediately.
    pub(super) fn retry(&mut self) {
        self.refused_at = None;
    }

    fn bytes_at(&self, offset: u64, len: u64) -> Option<&[u8]> {
        let at = usize::try_from(offset.checked_sub(self.window_offset)?).ok()?;
        self.window.get(at..at.checked_add(usize::try_from(len).ok()?)?)
    }

    /// Returns the entries of a run, if their record is in the window and matches the index.
    fn entries_of(&self, run: &Run, whose: &GroupRecord<'_>) -> Option<EntriesIn<'_>> {
        let Location { segment, offset, len } = run.location;
        let bytes = (segment == self.segment).then(|| self.bytes_at(offset.into(), len.into())).flatten()?;
        let (Record::Group(record) | Record::Relocated(record)) = decode_any(bytes).ok()? else { return None };
        let is = (record.group, record.replica) == (whose.group, whose.replica) && !record.entries.is_empty();
        let holds = is && record.entries.first() <= run.first && record.entries.last() >= run.last();
        holds.then_some(record.entries)
    }
}

impl Wal {
    /// Rewrites the next batch of the segment, or some of its records. Returns false if the rewrite has to wait.
    pub(super) fn rewrite_batch(&mut self, rewrite: &mut Rewrite) -> bool {
        if rewrite.refused_at.is_some_and(|refused| self.writes.released() <= refused) {
            return false;
        }
        let Some(header) = rewrite.bytes_at(rewrite.at, BLOCK) else {
            self.read_window(rewrite, BLOCK);
            return false;
        };
        let Some(seed) = rewrite.seed else {
            // Either copy of the header is sufficient. If both are corrupt, no batch can be verified, and all live
            // records in the segment are lost.
            let blocks = [header, &[0; BLOCK_BYTES]].concat();
            let known = decode_header(&blocks).ok().filter(|known| known.number.0 == u64::from(rewrite.segment));
            rewrite.seed = known.map(|known| known.checksum_seed());
            rewrite.at = match rewrite.seed {
                Some(_) => BATCHES_OFFSET,
                None if rewrite.at == 0 => BLOCK,
                None => rewrite.bytes,
            };
            return true;
        };
        let claimed =
            batch::claimed_bytes(header, seed, rewrite.at).filter(|bytes| *bytes <= rewrite.bytes - rewrite.at);
        let Some(claimed) = claimed else {
            self.pass(rewrite, BLOCK);
            return true;
        };
        let Some(bytes) = rewrite.bytes_at(rewrite.at, claimed) else {
            self.read_window(rewrite, claimed);
            return false;
        };
        let Ok(found) = batch::decode(bytes, seed, rewrite.at) else {
            self.pass(rewrite, BLOCK);
            return true;
        };
        let records_at = rewrite.at + found.records_at as u64;
        let (mut seen, mut done) = (0, rewrite.records_done);
        let read = decode_all(seed.version(), found.records, found.header.record_count, |record, at, len| {
            if seen == done && self.has_room_for(0) {
                let short = |value: u64| u32::try_from(value).expect("a segment fits 32 bits");
                let location = Location {
                    segment: rewrite.segment,
                    offset: short(records_at + at as u64),
                    len: short(len as u64),
                };
                done += usize::from(self.rewrite_record(rewrite, location, &record));
            }
            seen += 1;
            Ok(())
        });
        rewrite.records_done = done;
        if read.is_ok() && done < seen {
            return false;
        }
        self.pass(rewrite, claimed);
        true
    }

    fn pass(&mut self, rewrite: &mut Rewrite, bytes: u64) {
        rewrite.at += bytes;
        (rewrite.records_done, rewrite.refusals) = (0, 0);
        self.gc.budget = self.gc.budget.saturating_sub(bytes);
    }

    fn read_window(&mut self, rewrite: &mut Rewrite, bytes: u64) {
        let len = if rewrite.at < rewrite.careful_upto { bytes } else { bytes.max(WINDOW_BYTES) }
            .min(rewrite.bytes - rewrite.at);
        rewrite.window.clear();
        (rewrite.window_offset, rewrite.window_end, rewrite.wanted) = (rewrite.at, rewrite.at + len, bytes);
        self.read_on(rewrite);
    }

    fn read_on(&mut self, rewrite: &mut Rewrite) {
        let at = rewrite.window_offset + rewrite.window.len() as u64;
        rewrite.asked = self.config.zero_chunk_bytes.min(rewrite.window_end - at);
        let span = Span { segment: rewrite.segment, offset: at, len: rewrite.asked };
        rewrite.reading = self.files.read(ReadFor::Rewrite, span, self.unreleased_from().0, &mut self.io).is_ok();
    }

    pub(in crate::wal) fn handle_rewrite_read(&mut self, result: Result<AlignedBuf, IoError>) {
        let Some(mut rewrite) = self.gc.rewrite.take() else { return };
        rewrite.reading = false;
        self.handle_piece(&mut rewrite, result);
        self.gc.rewrite = Some(rewrite);
        self.advance_gc();
    }

    fn handle_piece(&mut self, rewrite: &mut Rewrite, result: Result<AlignedBuf, IoError>) {
        let error = match result {
            Ok(piece) => {
                rewrite.window.extend_from_slice(&piece);
                let have = rewrite.window.len() as u64;
                if piece.len() as u64 == rewrite.asked && rewrite.window_offset + have < rewrite.window_end {
                    self.read_on(rewrite);
                } else if have < rewrite.wanted {
                    // The file ends in the middle of the data that looked like a batch.
                    rewrite.at += BLOCK;
                }
                return;
            }
            Err(error) => error,
        };
        if rewrite.window.len() as u64 >= rewrite.wanted {
            // The bytes that were already read are sufficient. The rest is read again when it is needed.
            return;
        }
        if rewrite.at >= rewrite.careful_upto {
            rewrite.careful_upto = rewrite.window_end;
            return;
        }
        rewrite.refusals += u32::from(tells_of_medium(&error));
        if rewrite.refusals < REFUSALS_MAX && !planted(Bug::RefusedIsLost) {
            rewrite.refused_at = Some(self.writes.released());
            return;
        }
        // The live records of this batch are lost. Their replicas will be restricted, and will get the entries back
        // from their leaders.
        tracing::error!(segment = rewrite.segment, offset = rewrite.at, %error, "cannot read part of an old segment; if that part held records that were still needed, this node has lost them");
        (rewrite.at, rewrite.refusals) = (rewrite.at + BLOCK, 0);
    }

    /// Rewrites the live parts of a record. Returns false if the rewrite has to wait for space.
    fn rewrite_record(&mut self, rewrite: &Rewrite, location: Location, record: &Record<'_>) -> bool {
        match record {
            Record::Group(record) | Record::Relocated(record) => self.rewrite_entries(rewrite, location, record),
            Record::Chunk(chunk) => self.rewrite_chunk(location, chunk),
            // Checkpoints hold the content of all other records.
            _ => true,
        }
    }

    fn rewrite_entries(&mut self, rewrite: &Rewrite, location: Location, record: &GroupRecord<'_>) -> bool {
        if record.entries.is_empty() {
            return true;
        }
        let Ok(slot) = self.index.replica(record.group, record.replica) else { return true };
        let (first, last) = (record.entries.first(), record.entries.last());
        // If the index places a run in this record but the record does not contain it, the run is skipped and later
        // reported as lost.
        let held = |run: &&Run| run.location == location && first <= run.first && run.last() <= last;
        let here = self.index.at(slot).runs.between(first, last).filter(held);
        for run in here.copied().collect::<Vec<Run>>() {
            let (parts, bytes) = self.mergeable(rewrite, slot, run, record);
            let moved = run.first..=parts.last().map_or(run.last(), |(part, _)| part.last());
            let head = self.index.at(slot).head();
            let entries = parts.iter().flat_map(|(part, entries)| {
                let indexes = part.indexes();
                entries.iter().filter(move |entry| indexes.contains(&entry.index))
            });
            let bytes_max = RECORD_OVERHEAD_BYTES_MAX + bytes;
            if !self.may_rewrite(bytes_max) {
                return false;
            }
            let Some(now) = self.record(bytes_max, |out| encode_relocated(out, head, moved.clone(), entries)) else {
                return true;
            };
            self.gc.add_own(now.len);
            self.index.relocate(slot, moved, now);
            self.batch.note_entries(slot, run.first);
            self.touch(slot);
        }
        true
    }

    /// Returns `run` and the runs to merge with it, which follow it in the group's log and are also in the window. Also
    /// returns the total size of their records.
    fn mergeable<'a>(
        &self,
        rewrite: &'a Rewrite,
        slot: Slot,
        run: Run,
        record: &GroupRecord<'a>,
    ) -> (Vec<(Run, EntriesIn<'a>)>, usize) {
        let mut parts = vec![(run, record.entries)];
        let mut bytes = run.location.len as usize;
        let bytes_max = self.config.entry_bytes_max.min(MERGED_BYTES_MAX);
        let mut last = run.last();
        for next in self.index.at(slot).runs.between(last.next(), LogIndex::MAX) {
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

    fn rewrite_chunk(&mut self, location: Location, chunk: &Chunk<'_>) -> bool {
        let Ok(slot) = self.index.replica(chunk.group, chunk.replica) else { return true };
        let tracked = self.index.at(slot);
        let snapshots = tracked.snapshot().into_iter().chain(tracked.incoming());
        let counts = snapshots.flat_map(|snapshot| &snapshot.chunks).any(|(_, known)| *known == location);
        if !counts || planted(Bug::PiecesLeftBehind) {
            return true;
        }
        let bytes = CHUNK_OVERHEAD_BYTES + chunk.data.len();
        if !self.may_rewrite(bytes) {
            return false;
        }
        if let Some(now) = self.record(bytes, |out| encode_chunk(out, chunk)) {
            debug_assert_eq!(now.segment, IN_ACTIVE_BATCH);
            self.gc.add_own(now.len);
            self.index.chunk(slot, chunk.snapshot, chunk.offset, chunk.data.len() as u64, now);
            self.batch.note_chunk(slot);
            self.touch(slot);
        }
        true
    }
}
