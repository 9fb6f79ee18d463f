//! The active batch, which collects records until it is written. A record is added either completely or not at all.
//!
//! [`Space`] decides whether the batch accepts a record, and `shares` guarantees each kind of work a part of the batch.
//! [`Recorder`] adds the record and applies it to the index.

mod recorder;
mod shares;
mod space;
mod state_change;

use crate::aligned::AlignedBuf;
use crate::format::BatchSeq;
use crate::format::batch::{BATCH_HEADER_BYTES, BatchHeader, seal_with_records};
use crate::format::echo::ECHO_BYTES;
use crate::format::segment::ChecksumSeed;
use crate::io::{BLOCK_BYTES, SegmentNumber};
use crate::wal::config::WalConfig;
use crate::wal::index::{IN_ACTIVE_BATCH, Index, Location, Row, Touched, Tracked};
use raftyard_raft::{GroupId, LogIndex, NodeId, ReplicaId};
pub(super) use recorder::Recorder;
pub use shares::Share;
use shares::{Amount, Shares};
pub(super) use space::Space;
pub use state_change::StateChange;
use std::ops::Range;

/// From this length on, it is cheaper to derive a record's share of the batch's checksum from the record's own checksum
/// than to read the record again.
const LONG_RECORD_BYTES: usize = 32 << 10;

/// The active batch, and the bookkeeping that is needed when it is written.
#[derive(Debug)]
pub(super) struct ActiveBatch {
    sequence: BatchSeq,
    /// The checksum of the previous batch.
    previous_checksum: u32,
    content: Content,
    shares: Shares,
    /// The groups that this batch touches, without duplicates. The next batch starts with their echoes.
    touched: Vec<Touched>,
    /// The row and first index of each record with entries, except for the records that `touched` lists. The index
    /// learns their locations when the batch is written.
    entries: Vec<(Row, LogIndex)>,
    /// The groups with snapshot chunks in this batch. These chunks also get their locations when the batch is written.
    chunks: Vec<Row>,
    /// Peers that are recorded in only one batch so far, each with that batch. A later batch records them again.
    peers: Vec<(NodeId, BatchSeq)>,
}

impl ActiveBatch {
    /// Creates the batch that follows the batch `last`, whose checksum is `checksum`.
    pub(super) fn after(last: BatchSeq, checksum: u32) -> ActiveBatch {
        ActiveBatch {
            sequence: last.next(),
            previous_checksum: checksum,
            content: Content::empty(),
            shares: Shares::default(),
            touched: Vec::new(),
            entries: Vec::new(),
            chunks: Vec::new(),
            peers: Vec::new(),
        }
    }

    pub(super) const fn sequence(&self) -> BatchSeq {
        self.sequence
    }

    /// Returns the current size in bytes, without padding.
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.content.buffer.len()
    }

    /// Returns whether the batch has no records.
    pub(super) fn is_empty(&self) -> bool {
        self.content.record_count == 0
    }

    #[inline]
    fn record_count(&self) -> u32 {
        self.content.record_count
    }

    /// Returns whether the batch has reached its limit on bytes or records.
    #[inline]
    pub(super) fn is_full(&self, config: &WalConfig) -> bool {
        self.records_len() >= config.batch_bytes_max || self.record_count() as usize >= config.batch_groups_max
    }

    /// Charges later records to `share`, and returns the previous selection.
    #[inline]
    pub(super) fn select_share(&mut self, share: Share) -> Share {
        self.shares.select(share, self.amount())
    }

    /// Returns the size of the records that were charged to `share`.
    pub(super) fn bytes_of(&self, share: Share) -> usize {
        self.shares.used_by(share, self.amount()).bytes
    }

    /// Returns the unused bytes of the guaranteed part of `share`, or of the selected share.
    fn share_bytes_left(&self, share: Option<Share>, config: &WalConfig) -> usize {
        self.shares.bytes_left(share.unwrap_or(self.shares.selected()), self.amount(), config)
    }

    #[inline]
    fn amount(&self) -> Amount {
        Amount { bytes: self.records_len(), records: self.record_count() as usize }
    }

    /// Returns the total size of the records in bytes.
    #[inline]
    pub(super) fn records_len(&self) -> usize {
        self.content.records_len()
    }

    /// Returns whether the batch has echoes or peers to repeat. Repeating them makes the loss of the earlier batch
    /// recoverable.
    pub(super) fn has_repetitions(&self) -> bool {
        self.content.echo_len > 0 || !self.peers.is_empty()
    }

    /// Calls `encode` to add a record, and returns the record's location.
    #[inline(always)]
    fn record(&mut self, encode: impl FnOnce(&mut AlignedBuf)) -> Location {
        let (at, len) = self.content.record(encode);
        let short = |bytes: usize| u32::try_from(bytes).expect("a batch is smaller than 4 GiB");
        Location { segment: IN_ACTIVE_BATCH, offset: short(at), len: short(len) }
    }

    /// Notes that a record with entries starting at `first` was added, and schedules an echo of its group.
    #[inline(always)]
    fn note_entries(&mut self, tracked: &mut Tracked, row: Row, first: LogIndex) {
        if tracked.touched_in == self.sequence {
            self.entries.push((row, first));
        } else {
            tracked.touched_in = self.sequence;
            self.touched.push(Touched { row, group: tracked.group, replica: tracked.replica, first });
        }
    }

    /// Notes that a snapshot chunk was added.
    fn note_chunk(&mut self, row: Row) {
        self.chunks.push(row);
    }

    /// Schedules an echo of this group in the next batch.
    fn touch(&mut self, tracked: &mut Tracked, row: Row) {
        if tracked.touched_in != self.sequence {
            tracked.touched_in = self.sequence;
            self.touched.push(Touched { row, group: tracked.group, replica: tracked.replica, first: LogIndex(0) });
        }
    }

    /// Schedules an echo of a group that this log no longer holds.
    fn touch_absent(&mut self, group: GroupId, replica: ReplicaId) {
        self.touched.push(Touched { row: Row::MAX, group, replica, first: LogIndex(0) });
    }

    /// Schedules a peer to be recorded again. Called when it is first recorded, and when the repetition did not fit.
    fn note_peer(&mut self, node: NodeId) {
        self.peers.push((node, self.sequence));
    }

    /// Takes the peers that are recorded only in an earlier batch. The caller must record them again.
    fn take_peers(&mut self) -> Vec<NodeId> {
        let earlier = self.peers.extract_if(.., |(_, sequence)| *sequence < self.sequence);
        earlier.map(|(node, _)| node).collect()
    }

    /// The header of this batch, without its checksum.
    pub(super) fn header(&self, clean: bool, durable_upto: BatchSeq, first_segment: SegmentNumber) -> BatchHeader {
        let count = |len: usize| u32::try_from(len).expect("a batch fits a segment, a segment fits 32 bits");
        BatchHeader {
            opening: false,
            clean,
            after_loss: false,
            sequence: self.sequence,
            durable_upto,
            previous_checksum: self.previous_checksum,
            checksum: 0,
            echo_len: count(self.content.echo_len),
            records_len: count(self.records_len()),
            record_count: self.record_count(),
            first_segment,
        }
    }

    /// Finishes the batch, which will be written at `offset` of `segment`, and returns its bytes. The index learns the
    /// locations of its records. The next batch becomes active. It uses `buffer` and starts with the echoes of the
    /// finished batch.
    pub(super) fn finish(
        &mut self,
        header: BatchHeader,
        index: &mut Index,
        (segment, offset, seed): (u32, u32, ChecksumSeed),
        buffer: AlignedBuf,
    ) -> AlignedBuf {
        index.locate(&self.entries, segment, offset);
        self.entries.clear();
        for row in self.chunks.drain(..) {
            index.locate_chunks(row, segment, offset);
        }
        let Content { buffer: mut finished, long, .. } =
            std::mem::replace(&mut self.content, Content::new(buffer, self.touched.len()));
        index.locate_and_echo(&self.touched, segment, offset, self.content.echoes_mut());
        self.touched.clear();
        self.shares.reset();
        finished.pad_to_block();
        self.previous_checksum = seal_with_records(&mut finished, header, seed, offset.into(), &long);
        self.sequence = self.sequence.next();
        finished
    }

    /// Discards the records after the log has failed.
    pub(super) fn clear(&mut self) {
        self.content = Content::empty();
        self.shares.reset();
    }
}

/// The length in bytes, rounded up to whole blocks.
pub(super) fn padded(bytes: usize) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES) as u64
}

/// A buffer that holds space for a batch header, then the echoes of the previous batch, then the records.
#[derive(Debug)]
struct Content {
    buffer: AlignedBuf,
    echo_len: usize,
    record_count: u32,
    /// The records of at least [`LONG_RECORD_BYTES`].
    long: Vec<Range<usize>>,
}

impl Content {
    /// Creates the content with space for `echoes` echoes, which the caller must [fill in](Content::echoes_mut).
    fn new(mut buffer: AlignedBuf, echoes: usize) -> Content {
        buffer.clear();
        buffer.resize(BATCH_HEADER_BYTES);
        let echo_len = buffer.append(echoes * ECHO_BYTES).len();
        Content { echo_len, buffer, record_count: 0, long: Vec::new() }
    }

    fn empty() -> Content {
        Content::new(AlignedBuf::new(), 0)
    }

    fn echoes_mut(&mut self) -> &mut [[u8; ECHO_BYTES]] {
        self.buffer[BATCH_HEADER_BYTES..][..self.echo_len].as_chunks_mut().0
    }

    #[inline]
    fn records_len(&self) -> usize {
        self.buffer.len() - BATCH_HEADER_BYTES - self.echo_len
    }

    /// Calls `write` to append one record, and returns the record's byte offset in the batch and its length. If `write`
    /// panics, its output is removed, so that a partial record is never written to disk.
    #[inline(always)]
    fn record(&mut self, write: impl FnOnce(&mut AlignedBuf)) -> (usize, usize) {
        let mark = self.buffer.len();
        let mut reservation = Reservation { mark, committed: false, content: self };
        write(&mut reservation.content.buffer);
        reservation.committed = true;
        drop(reservation);
        self.record_count += 1;
        let len = self.buffer.len() - mark;
        if len >= LONG_RECORD_BYTES {
            self.long.push(mark..mark + len);
        }
        (mark, len)
    }
}

struct Reservation<'a> {
    content: &'a mut Content,
    mark: usize,
    committed: bool,
}

impl Drop for Reservation<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.committed {
            self.content.buffer.truncate(self.mark);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    #[test]
    fn panic_while_encoding_leaves_no_partial_record() {
        let mut content = Content::empty();
        content.record(|out| out.extend_from_slice(b"whole"));
        let unwound = catch_unwind(AssertUnwindSafe(|| {
            content.record(|out| {
                out.extend_from_slice(b"ha");
                panic!("in the middle of a record");
            });
        }));
        assert!(unwound.is_err());
        content.record(|out| out.extend_from_slice(b"next"));
        assert_eq!(content.record_count, 2);
        assert_eq!(&content.buffer[BATCH_HEADER_BYTES..], b"wholenext");
    }
}
