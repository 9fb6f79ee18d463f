//! Submits and releases batches, and shuts the log down cleanly.

use crate::aligned::AlignedBuf;
use crate::format::BatchSeq;
use crate::io::{IoOp, WriteMode};
use crate::wal::Wal;
use crate::wal::operations::Purpose;
use crate::wal::segments::padded;
use raftyard_raft::planted::{Bug, planted};

/// The progress of a clean shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Closing {
    No,
    /// The final checkpoint is being written.
    Checkpoint,
    /// The shutdown is complete once this batch is released. It is normally the batch that marks the clean shutdown.
    Mark(BatchSeq),
}

impl Wal {
    /// Submits the active batch if possible. [`Wal::poll_io`] then returns the write. The batch must have a record, and a
    /// segment must have space for it. In addition, fewer than [`depth`](crate::wal::WalConfig::depth) writes may be in flight.
    /// If a condition is not met, the batch stays open for more records, and the caller should try again after the next
    /// completion.
    pub fn submit(&mut self) {
        // While the batch is waiting for its place on the disk, the log adds no internal records to it.
        let waits = self.writes.are_short_of_room()
            || (self.pipeline.is_awaited() && self.pipeline.ready().is_none())
            || self.zeroing.blocks(self.active_batch_end());
        if self.failure.is_some() || self.writes.count() >= self.config.depth || waits {
            return self.close_without_room();
        }
        if self.bytes_left_for_checkpoints() == 0 {
            self.checkpoints.abandon();
        }
        self.go_on_closing();
        self.advance_checkpoint();
        self.advance_gc();
        if !self.batch.is_empty() {
            self.write(false);
        }
        self.close_without_room();
    }

    /// Returns whether the log should write an empty batch. Recovery can prove that a batch was durable only if another
    /// batch follows it. If the result is true, call [`Wal::seal`] after the log has been idle for a while.
    #[must_use]
    pub fn wants_seal(&self) -> bool {
        let unproved = self.batch.has_repetitions() || self.gc.awaits_batch();
        self.failure.is_none() && unproved && self.is_idle()
    }

    /// Writes an empty batch if [`Wal::wants_seal`] is true. [`Wal::poll_io`] returns the write.
    pub fn seal(&mut self) {
        if self.wants_seal() {
            self.write(false);
        }
    }

    /// Starts a clean shutdown. Nothing may be recorded afterwards. Keep calling [`Wal::submit`] and [`Wal::poll_io`]
    /// until [`Wal::is_closed`] is true.
    pub fn close(&mut self) {
        if self.closing == Closing::No {
            self.closing = Closing::Checkpoint;
            self.begin_checkpoint_to_close();
        }
    }

    /// Returns whether the shutdown has finished, either cleanly or because the log failed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.failure.is_some() || matches!(self.closing, Closing::Mark(mark) if mark <= self.writes.released())
    }

    pub(super) fn is_closing(&self) -> bool {
        self.closing != Closing::No
    }

    fn go_on_closing(&mut self) {
        let checkpointed = self.closing == Closing::Checkpoint && !self.checkpoints.is_under_way();
        if checkpointed && self.is_idle() {
            let mark = self.batch.sequence();
            if self.write(true) {
                self.closing = Closing::Mark(mark);
            }
        }
    }

    /// Issues the write of the active batch. Returns false if no segment has space for it yet.
    fn write(&mut self, clean: bool) -> bool {
        if !clean {
            self.repeat_peers();
        }
        if self.zeroing.blocks(self.active_batch_end()) {
            return false;
        }
        let bytes = padded(self.batch.len());
        if bytes > self.segment.bytes_left() && !self.roll_over(bytes) {
            self.pipeline.set_awaited(true);
            return false;
        }
        let header = self.batch.header(clean, self.writes.durable_upto(), self.files.first());
        let sequence = header.sequence;
        self.checkpoints.handle_batch(self.segment.place(sequence));
        let (file, starts, seed) = (self.segment.file(), self.segment.end(), self.segment.checksum_seed());
        self.segment.extend(bytes);
        let buffer = self.batch.finish(header, &mut self.index, (starts.0, starts.1, seed), self.writes.buffer());
        let purpose = Purpose::Batch { sequence, segment: self.segment.number() };
        let offset = u64::from(starts.1);
        let needs_fsync = self.zeroing.handle_batch(offset..offset + bytes);
        let mode = if needs_fsync { WriteMode::LinkedSync } else { self.config.mode };
        let mode = if planted(Bug::NoSync) { WriteMode::Volatile } else { mode };
        self.io.issue(purpose, IoOp::Write { file, offset, buffer, mode });
        self.batch_bytes += bytes;
        self.pipeline.handle_written(bytes);
        self.checkpoints.handle_written(bytes);
        self.gc.handle_written(bytes, u64::from(header.records_len));
        self.writes.submit(sequence, file, starts);
        true
    }

    /// Handles a successful write. The batch is released once all earlier batches are released.
    pub(super) fn handle_written(&mut self, sequence: BatchSeq, buffer: AlignedBuf) {
        self.writes.complete(sequence, buffer);
        // After a failure, not even a durable batch is released, because an earlier batch may be missing.
        if self.failure.is_some() {
            return self.writes.handle_failure();
        }
        self.writes.release(&self.config);
        self.checkpoints.handle_released(self.writes.released());
        self.free_segments();
        let (fetches, mut source) = self.fetches();
        fetches.handle_released(&mut source);
    }

    /// Handles a write of a batch that ran out of disk space.
    pub(super) fn handle_unwritten(&mut self, sequence: BatchSeq, buffer: AlignedBuf) {
        if !self.writes.are_short_of_room() {
            let file = self.segment();
            tracing::warn!(%file, "the disk has no space for a write to the log, although the segment file is preallocated; free some space");
        }
        self.writes.handle_no_room(sequence, buffer);
        if self.failure.is_some() {
            return self.writes.handle_failure();
        }
        // Remove a reserve file to free space for the batch.
        if let Some(free) = self.files.take_newest_free() {
            self.io.issue(Purpose::Discard, IoOp::Remove(free));
        }
    }

    /// Retries the operations that failed for lack of disk space. Call it periodically while [`Wal::is_full`] is true.
    pub fn retry(&mut self) {
        self.pipeline.retry();
        self.gc.retry();
        if self.pipeline.is_over() {
            self.begin_next();
        }
        self.writes.write_again(&self.config, &mut self.io);
    }
}
