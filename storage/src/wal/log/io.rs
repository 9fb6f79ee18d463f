//! Drives the I/O of a running log: submits batches, passes each completion to the part that issued the operation, and
//! shuts the log down.

use super::{Closing, Wal};
use crate::aligned::AlignedBuf;
use crate::format::BatchSeq;
use crate::format::segment::BatchPlace;
use crate::io::{FilePath, IoId, IoOp, IoOutput, IoResult, Volume};
use crate::wal::batch::{Recorder, Share, padded};
use crate::wal::checkpoint;
use crate::wal::error::WalFailure;
use crate::wal::fetch::{FetchId, Fetched, Fetches, Source, Target};
use crate::wal::files::{ReadFor, Span};
use crate::wal::gc::{self, Next};
use crate::wal::operations::Purpose;
use crate::wal::segments::LogState;
use raftyard_raft::{GroupId, LogIndex};

/// Writing batches.
impl Wal {
    /// Submits the active batch if possible. [`Wal::poll_io`] then returns the write. The batch must have a record, and a
    /// segment must have space for it. In addition, fewer than [`depth`](crate::wal::WalConfig::depth) writes may be in flight.
    /// If a condition is not met, the batch stays open for more records, and the caller should try again after the next
    /// completion.
    pub fn submit(&mut self) {
        // While the batch is waiting for its place on the disk, the log adds no internal records to it.
        let waits = self.writes.are_out_of_space() || self.segments.blocks(padded(self.batch.len()));
        if self.failure.is_some() || self.writes.count() >= self.config.depth || waits {
            return self.close_if_out_of_space();
        }
        if self.space(&self.config).internal_bytes_left(&self.batch) == 0 {
            self.checkpoints.abandon();
        }
        self.advance_closing();
        if self.checkpoints.has_work(self.is_closing(), &self.config) {
            self.advance_checkpoint();
        }
        self.advance_gc();
        if !self.batch.is_empty() {
            self.write(false);
        }
        self.close_if_out_of_space();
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

    /// Retries the operations that failed for lack of disk space. Call it periodically while [`Wal::is_full`] is true.
    pub fn retry(&mut self) {
        self.gc.retry();
        if self.segments.retry() {
            self.prepare_next_segment();
        }
        self.writes.write_again(&self.config, &mut self.io);
    }

    /// Adapts the log to a measurement of its volume. Call it periodically, and then call [`Wal::submit`].
    pub fn handle_volume(&mut self, volume: Volume) {
        self.volume = self.volume.after(volume, &self.config);
        if self.failure.is_some() || self.is_closing() {
            return;
        }

        self.remove_surplus_files();
        if self.volume.needs_reserve_now(volume, &self.config) {
            self.segments.hasten_reserve(&self.config);
        }
    }

    /// Returns the oldest operation in flight that writes, allocates or removes data. While [`Wal::awaits_room`] is true, this
    /// distinguishes a full disk, which completes each retry with an error, from a disk that hangs.
    #[must_use]
    pub fn oldest_change_in_flight(&self) -> Option<IoId> {
        self.io.oldest_change()
    }

    /// Issues the write of the active batch. Returns false if no segment has space for it yet.
    fn write(&mut self, clean: bool) -> bool {
        if !clean {
            Recorder::new(&mut self.batch, &mut self.index, self.failure.is_some()).repeat_peers(&self.config);
        }
        let bytes = padded(self.batch.len());
        if self.segments.is_zeroing_within(bytes) {
            return false;
        }
        if bytes > self.segments.active().bytes_left()
            && !self.segments.roll_over(self.log_state(), &self.config, &mut self.files, &mut self.io)
        {
            return false;
        }
        let header = self.batch.header(clean, self.writes.durable_upto(), self.files.first());
        let (sequence, extent) = (header.sequence, self.segments.allocate(header.sequence, bytes, &self.config));
        let at = (extent.start.0, extent.start.1, extent.checksum_seed);
        let buffer = self.batch.finish(header, &mut self.index, at, self.writes.buffer());
        self.writes.submit(sequence, buffer, extent, &self.config, &mut self.io);
        let place = BatchPlace { segment: extent.segment(), offset: extent.offset(), sequence };
        self.checkpoints.handle_submitted(place, bytes);
        self.gc.handle_written(bytes, u64::from(header.records_len));
        true
    }

    fn log_state(&self) -> LogState {
        LogState {
            batch_bytes: padded(self.batch.len()),
            durable_upto: self.writes.durable_upto(),
            checkpoints: self.checkpoints.complete(),
            oldest_write: self.writes.first_start().map(|(segment, _)| segment),
        }
    }

    pub(super) fn prepare_next_segment(&mut self) {
        self.segments.prepare_next(self.log_state(), &self.config, &mut self.files);
    }

    /// Continues preparing the rest of the active segment, the next segment and the reserve.
    fn advance_preparations(&mut self) {
        // Batches that ran out of space have priority.
        if self.failure.is_some() || self.writes.are_out_of_space() {
            return;
        }
        let (batch_bytes, is_closing) = (padded(self.batch.len()), self.is_closing());
        if self.segments.should_prepare_again(batch_bytes, &self.config, &self.files) {
            self.prepare_next_segment();
        }
        self.segments.advance_preparations(is_closing, &self.config, &self.files, &mut self.io);
        if !is_closing {
            self.segments.advance_zeroing(batch_bytes, self.is_idle(), &self.config, &mut self.io);
        }
    }
}

/// Exchanging operations with the device.
impl Wal {
    /// Returns the next operation to pass to the device. Report its result with [`Wal::handle_io`]. Operations may
    /// complete in any order.
    pub fn poll_io(&mut self) -> Option<(IoId, IoOp)> {
        if self.io.are_taken() {
            self.advance_preparations();
        }
        self.io.take()
    }

    /// Handles the result of an operation.
    ///
    /// # Panics
    /// Panics if no operation with that id is in flight.
    pub fn handle_io(&mut self, id: IoId, result: IoResult) {
        match (self.io.complete(id), result) {
            (Purpose::Batch { sequence, .. }, Ok(IoOutput::NoRoom(buffer))) => self.handle_unwritten(sequence, buffer),
            (Purpose::Batch { sequence, .. }, Ok(IoOutput::Buffer(buffer))) => self.handle_written(sequence, buffer),
            (Purpose::Batch { .. }, Ok(_)) => panic!("a write must return its buffer"),
            (Purpose::Batch { sequence, segment }, Err(error)) => {
                self.writes.drop_batch(sequence);
                self.fail(WalFailure { file: FilePath::segment(self.config.wal, segment), error });
            }
            (purpose @ (Purpose::Next | Purpose::Reserve), result) => {
                let first_written = self.unstable_from().0;
                let Wal { segments, config, files, io, .. } = self;
                segments
                    .handle_prepared(purpose, result, first_written, config, files, io)
                    .unwrap_or_else(|failure| self.fail(failure));
            }
            (Purpose::Zero, result) => {
                self.segments.handle_zeroed(result, &self.config).unwrap_or_else(|failure| self.fail(failure));
            }
            (Purpose::SyncZeroes, result) => {
                self.segments.handle_zeroes_synced(result, &self.config).unwrap_or_else(|failure| self.fail(failure));
                self.advance_stable();
            }
            (Purpose::Open { segment }, result) => self.handle_opened(segment, result),
            (Purpose::Read { read }, result) => self.handle_read(read, result),
            // The log no longer needs the file, so it does not matter whether this failed.
            (Purpose::Discard, _) => {
                self.files.open_awaited(self.unstable_from().0, &mut self.io);
                self.writes.write_again(&self.config, &mut self.io);
            }
        }
    }

    /// Handles a successful write. The batch is stable once all earlier batches are stable.
    fn handle_written(&mut self, sequence: BatchSeq, buffer: AlignedBuf) {
        self.writes.complete(sequence, buffer);
        self.advance_stable();
    }

    fn advance_stable(&mut self) {
        // After a failure, not even a durable batch becomes stable, because an earlier batch may be missing.
        if self.failure.is_some() {
            return self.writes.handle_failure();
        }
        // The kernel reports a failed writeback only once per open file, so a concurrent fsync may have received a batch's error.
        if self.segments.is_syncing_zeroes() {
            return;
        }
        self.writes.advance_stable(&self.config);
        self.segments.handle_stable(self.writes.last_stable());
        self.checkpoints.handle_stable(self.writes.last_stable());
        self.free_segments();
        let (fetches, mut source) = self.fetches();
        fetches.handle_stable(&mut source);
    }

    /// Handles a write of a batch that ran out of disk space.
    fn handle_unwritten(&mut self, sequence: BatchSeq, buffer: AlignedBuf) {
        if !self.writes.are_out_of_space() {
            let file = self.segment();
            tracing::warn!(%file, "the disk has no space for a write to the log, although the segment file is preallocated; free some space");
        }
        self.writes.handle_out_of_space(sequence, buffer);
        self.segments.handle_out_of_space();
        if self.failure.is_some() {
            return self.writes.handle_failure();
        }
        // Remove a reserve file to free space for the batch.
        self.files.remove_newest_free(&mut self.io);
    }

    /// Handles the result of opening a segment for reading.
    fn handle_opened(&mut self, segment: u32, result: IoResult) {
        let failed = self.files.handle_opened(segment, result, self.unstable_from().0, &mut self.io);
        if let Some((error, reads)) = failed {
            reads.into_iter().for_each(|read| self.handle_read(read, Err(error)));
        }
    }

    fn handle_read(&mut self, read: u64, result: IoResult) {
        let result = result.map(|output| match output {
            IoOutput::Buffer(buffer) => buffer,
            _ => panic!("a read must return its buffer"),
        });
        let purpose = self.files.handle_read(read);
        let (fetches, mut source) = self.fetches();
        match purpose {
            ReadFor::Fetch { fetch, read } => fetches.handle_read(fetch, read, result, &mut source),
            ReadFor::Window { number } => fetches.handle_window(number, result, &mut source),
            ReadFor::Rewrite => {
                if let Some(span) = self.gc.handle_read(result, self.writes.last_stable(), &self.config) {
                    self.read_for_gc(span);
                }
                self.advance_gc();
            }
        }
        self.files.open_awaited(self.unstable_from().0, &mut self.io);
        self.free_segments();
    }

    /// Returns the segment and byte offset at which the first unstable batch starts or will start.
    fn unstable_from(&self) -> (u32, u32) {
        self.writes.first_start().unwrap_or_else(|| self.segments.active().end())
    }

    /// Latches a failure: no further batch is written or becomes stable. Nothing is retried, because a failed fsync may have
    /// dropped dirty pages, and a second fsync would not report that.
    fn fail(&mut self, failure: WalFailure) {
        if self.failure.is_none() {
            self.failure = Some(failure);
            self.batch.clear();
        }
        // Reads continue. Writes that have not been passed to the device are cancelled.
        self.io.cancel_writes(|sequence| self.writes.drop_batch(sequence));
        self.writes.handle_failure();
    }
}

/// Reading entries and snapshots back.
impl Wal {
    /// Requests a group's entries from `first` to at most `last`. The result has at least one entry and is limited to
    /// about `bytes_max` bytes. [`Wal::poll_fetched`] returns it.
    pub fn fetch(&mut self, group: GroupId, first: LogIndex, last: LogIndex, bytes_max: usize) -> FetchId {
        let (fetches, mut source) = self.fetches();
        fetches.start(group, Target::Entries { first, last, bytes_max }, &mut source)
    }

    /// Requests the chunk of a group's snapshot at byte `offset`.
    pub fn fetch_chunk(&mut self, group: GroupId, offset: u64) -> FetchId {
        let (fetches, mut source) = self.fetches();
        fetches.start(group, Target::Chunk { offset }, &mut source)
    }

    /// Returns the next completed fetch. Call it after every I/O completion, because it also starts queued fetches.
    pub fn poll_fetched(&mut self) -> Option<Fetched> {
        let (fetches, mut source) = self.fetches();
        fetches.poll(&mut source)
    }

    /// Borrows the fetches together with the parts of the log that they read from.
    fn fetches(&mut self) -> (&mut Fetches, Source<'_>) {
        let unstable_from = self.unstable_from();
        let Wal { index, files, io, fetches, .. } = self;
        (fetches, Source { index, files, io, unstable_from })
    }
}

/// Checkpoints and garbage collection.
impl Wal {
    /// Returns the next group that has lost a live entry, and the index of the first lost entry. The core must stop the
    /// group's replica and record a restriction for it.
    pub fn poll_lost(&mut self) -> Option<(GroupId, LogIndex)> {
        self.gc.poll_lost()
    }

    fn advance_checkpoint(&mut self) {
        let conditions = checkpoint::Conditions {
            space: self.space(&self.config),
            stable: self.writes.last_stable(),
            is_closing: self.is_closing(),
            is_urgent: self.is_full() || self.must_shrink(),
        };
        let mut recorder = Recorder::new(&mut self.batch, &mut self.index, self.failure.is_some());
        self.gc.add_internal_bytes(self.checkpoints.advance(&mut recorder, conditions));
    }

    /// Continues rewriting the oldest segments, if that is due.
    fn advance_gc(&mut self) {
        let selected = self.batch.select_share(Share::Rewrites);
        self.rewrite_segments();
        self.batch.select_share(selected);
    }

    fn rewrite_segments(&mut self) {
        while !self.is_closing() && self.failure.is_none() {
            let conditions = gc::Conditions {
                space: self.space(&self.config),
                files: &self.files,
                checkpoints: &self.checkpoints,
                active_segment: self.segments.active().end().0,
                next_segment_bytes: self.segments.pipeline().ready().map_or(0, |(header, _)| header.segment_bytes),
                stable: self.writes.last_stable(),
                spare_bytes: self.volume.spare_bytes(&self.config),
                is_disk_full: self.is_full(),
                must_shrink: self.must_shrink(),
            };
            let progress = self.gc.advance(&mut Recorder::new(&mut self.batch, &mut self.index, false), &conditions);
            if let Some(bytes) = progress.extra_segment_bytes {
                self.segments.request_extra_bytes(bytes);
            }
            match progress.next {
                Next::Wait => return,
                Next::Checkpoint => return self.checkpoints.want(),
                Next::Read(span) => return self.read_for_gc(span),
                Next::Rescan => {}
                Next::Free => self.free_segments(),
            }
        }
    }

    fn read_for_gc(&mut self, span: Span) {
        if self.files.read(ReadFor::Rewrite, span, self.unstable_from().0, &mut self.io).is_err() {
            self.gc.cancel_read();
        }
    }

    /// Frees the segments that may be freed now.
    fn free_segments(&mut self) {
        let stable = self.writes.last_stable();
        if let Some(first) = self.gc.advance_first_segment(&self.files, self.batch.sequence(), stable) {
            self.files.set_first(first);
        }
        while let Some(segment) = self.gc.poll_garbage(&self.files, stable) {
            self.index.forget_segment(segment);
            self.fetches.forget_segment(segment);
            let bytes_wanted = gc::log_bytes_wanted(&self.index, self.volume.spare_bytes(&self.config));
            self.files.free_segment(segment, bytes_wanted, &self.config, &mut self.io);
            self.remove_surplus_files();
        }
    }

    /// Removes free files while the log exceeds its share of the volume.
    fn remove_surplus_files(&mut self) {
        while self.files.free_count() > self.config.reserve_segments && self.exceeds_volume_limit() {
            self.files.remove_newest_free(&mut self.io);
        }
    }
}

/// Shutdown.
impl Wal {
    /// Starts a clean shutdown. Nothing may be recorded afterwards. Keep calling [`Wal::submit`] and [`Wal::poll_io`]
    /// until [`Wal::is_closed`] is true.
    pub fn close(&mut self) {
        if self.closing == Closing::No {
            self.closing = Closing::Checkpoint;
            self.checkpoints.handle_close(&self.config);
        }
    }

    fn is_closing(&self) -> bool {
        self.closing != Closing::No
    }

    fn advance_closing(&mut self) {
        let checkpointed = self.closing == Closing::Checkpoint && !self.checkpoints.is_pending();
        if checkpointed && self.is_idle() {
            let mark = self.batch.sequence();
            if self.write(true) {
                self.closing = Closing::Mark(mark);
            }
        }
    }

    /// Finishes a shutdown that would otherwise wait for disk space. The next startup then recovers as after a crash.
    /// This is safe because the unwritten records were never acknowledged.
    fn close_if_out_of_space(&mut self) {
        if self.is_closing() && self.awaits_room() {
            self.closing = Closing::Mark(self.writes.last_stable());
        }
    }
}
