//! The running write-ahead log of one core.
//!
//! Records are added to the active batch, and each batch becomes one write. A batch is *released* once it and all
//! earlier batches are durable. Only released records may be acknowledged.
//!
//! The log owns the active batch, the writes in flight, the segments, and the index of live records. A running log
//! never blocks, reads a clock or decides what a group records. After a failed operation, it never releases another
//! batch.
//!
//! A core uses the log in four steps:
//!
//! 1. Call the `record_*` methods while polling the groups.
//! 2. Call [`Wal::submit`] at the end of the turn.
//! 3. Call [`Wal::poll_io`] until it returns `None`, and pass each operation to the device.
//! 4. Call [`Wal::handle_io`] for each completion.
//!
//! In the source, `recording` adds records, `write` submits and releases batches, `fetch` reads entries back,
//! `zeroing` prepares the blocks ahead of the batches, `checkpoint` and `gc` keep the log short, and `recovery` reads
//! the log at startup.

mod batch;
mod blocking;
mod checkpoint;
mod config;
mod copy;
mod error;
mod fetch;
mod files;
mod gc;
mod index;
mod load;
mod moves;
mod operations;
mod oversized;
mod reader;
mod recovery;
mod segments;
mod startup;
pub mod tools;
mod write;
mod writes;

pub use crate::format::{BatchSeq, StoreId};
pub use batch::StateChange;
pub use config::{WalConfig, WalConfigError};
pub use copy::carry;
pub(crate) use copy::copy;
pub use error::{Place, WalError, WalFailure};
pub use fetch::{FetchError, FetchId, Fetched, FetchedData};
pub use index::{MovedGroup, Whereabouts};
pub use load::Loaded;
pub use moves::{Places, Settled};
pub use recovery::{Damage, Reading, Recovered, RecoveredGroup, RecoveryStats, read};

use crate::io::{Disk, FilePath, IoId, IoOp, IoOutput, IoResult};
use batch::ActiveBatch;
use checkpoint::Checkpoints;
pub(crate) use error::is_no_room;
use fetch::Fetches;
use files::{Files, Pipeline, ReadFor};
use gc::GarbageCollection;
use index::Index;
use operations::{Operations, Purpose};
use raftyard_raft::DiskLoss;
use segments::ActiveSegment;
use segments::Zeroing;
use std::time::Duration;
use write::Closing;
use writes::Writes;

/// A running log.
#[derive(Debug)]
pub struct Wal {
    config: WalConfig,
    /// The state of each group, including records that are not durable yet.
    index: Index,
    batch: ActiveBatch,
    writes: Writes,
    segment: ActiveSegment,
    zeroing: Zeroing,
    files: Files,
    pipeline: Pipeline,
    checkpoints: Checkpoints,
    gc: GarbageCollection,
    fetches: Fetches,
    io: Operations,
    failure: Option<WalFailure>,
    closing: Closing,
    /// The total size of the submitted batches.
    batch_bytes: u64,
    /// How long replicas honor lease promises after a restart. The value is durable.
    promised: Duration,
    /// The number of logs that the node has, once it is known. The node may have had more logs in the past. A group
    /// that moved to one of the removed logs is no longer there.
    logs: u16,
}

impl Wal {
    /// Creates or recovers the log. This call blocks.
    ///
    /// When it returns, no operation is in flight. The recovered data and the first batch of this startup are durable, as
    /// are any restrictions that recovery placed on replicas. In production, `seed` must be unpredictable, because the
    /// segments' salts are derived from it.
    ///
    /// # Errors
    /// Returns a [`WalError`] if a setting is invalid, if the disk fails, or if the log is missing, invalid or of an
    /// unsupported version. The call can be retried after any failure or crash.
    pub fn open(disk: &mut dyn Disk, config: WalConfig, seed: u64) -> Result<(Wal, Recovered), WalError> {
        let startup::Opened { segment, batch, last, index, files, checkpoints, mut recovered, limited, short } =
            startup::open(disk, &config, seed)?;
        let mut wal = Wal {
            index,
            batch,
            writes: Writes::new(last, config.depth),
            segment,
            zeroing: Zeroing::new(),
            files,
            pipeline: Pipeline::new(&config, seed, short, disk.allocates_gaps()),
            checkpoints,
            gc: GarbageCollection::default(),
            fetches: Fetches::default(),
            io: Operations::new(),
            failure: None,
            closing: Closing::No,
            batch_bytes: 0,
            promised: Duration::ZERO,
            logs: u16::MAX,
            config,
        };
        wal.begin_next();
        for Damage { file, offset, first, last, .. } in &recovered.damage {
            tracing::warn!(
                %file, offset, first = first.0, last = last.0,
                "corrupt or missing batches were skipped; the other nodes will send the data of those batches to this \
                 node again"
            );
        }
        // Suspend checkpoints even for an explained loss, because the resulting restrictions are not durable yet.
        wal.checkpoints.hold(!recovered.damage.is_empty());
        // A lost segment file can restrict replicas even if no lost batch was detected.
        if limited || !recovered.damage.is_empty() {
            wal.record_limits(disk, &recovered)?;
        }
        wal.raise_promise(disk, recovered.promise)?;
        if !recovered.damage.is_empty() {
            // The lost batches may have contained a promise record.
            recovered.promise = wal.promised;
        }
        if recovered.damage.iter().all(|damage| damage.explained) {
            wal.note_loss();
        }
        Ok((wal, recovered))
    }

    /// Reports that the caller has durably recorded the loss of batches ([`Recovered::damage`]) outside the log. Later
    /// startups then do not need to detect the loss again.
    ///
    /// Until this call, the log writes no checkpoint and frees no segment past the loss. The log therefore grows and takes
    /// longer to open. The call is unnecessary if every loss is [explained](Damage::explained).
    pub fn note_loss(&mut self) {
        self.checkpoints.hold(false);
    }

    /// Returns how long after the next restart the replicas will keep the promises not to vote that they give now. Leases
    /// depend on these promises. The value is durable.
    #[must_use]
    pub const fn promise(&self) -> Duration {
        self.promised
    }

    /// Makes all restrictions that recovery found durable. Until then, a replica that lost data must not respond to any
    /// message.
    fn record_limits(&mut self, disk: &mut dyn Disk, recovered: &Recovered) -> Result<(), WalError> {
        for group in recovered.groups.iter().filter(|group| group.limit != DiskLoss::None) {
            if !self.has_room_for(0) {
                self.flush(disk)?;
            }
            // If recovery dropped a group's entries, the next recovery must not bring them back.
            let change = StateChange { reset: group.last == group.base, ..StateChange::default() };
            self.record_state(group.group, group.replica, change);
        }
        self.flush(disk)
    }

    /// Makes the promise durable before any peer relies on it. The longest promise ever given is kept, because a leader
    /// may still rely on it.
    fn raise_promise(&mut self, disk: &mut dyn Disk, recorded: Duration) -> Result<(), WalError> {
        self.promised = self.config.promise.max(recorded);
        if self.promised <= recorded {
            return Ok(());
        }
        self.record_promise(self.promised);
        self.flush(disk)
    }

    /// Returns the sequence number of the active batch, which receives new records.
    #[must_use]
    pub const fn filling(&self) -> BatchSeq {
        self.batch.sequence()
    }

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
            (purpose @ (Purpose::Next | Purpose::Reserve), result) => self.handle_prepared(purpose, result),
            (Purpose::Zero, result) => self.handle_zeroed(result),
            (Purpose::Open { segment }, result) => self.handle_opened(segment, result),
            (Purpose::Read { read }, result) => self.handle_read(read, result),
            // The log no longer needs the file, so it does not matter whether this failed.
            (Purpose::Discard, _) => {
                self.files.open_awaited(self.unreleased_from().0, &mut self.io);
                self.writes.write_again(&self.config, &mut self.io);
            }
        }
    }

    /// Handles the result of opening a segment for reading.
    fn handle_opened(&mut self, segment: u32, result: IoResult) {
        let failed = self.files.handle_opened(segment, result, self.unreleased_from().0, &mut self.io);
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
            ReadFor::Rewrite => self.handle_rewrite_read(result),
        }
        self.files.open_awaited(self.unreleased_from().0, &mut self.io);
        self.free_segments();
    }

    /// Returns the segment and byte offset at which the first unreleased batch starts or will start.
    fn unreleased_from(&self) -> (u32, u32) {
        self.writes.first_start().unwrap_or_else(|| self.segment.end())
    }

    /// Handles the result of a step in preparing a file.
    fn handle_prepared(&mut self, purpose: Purpose, result: IoResult) {
        if let Err(error) = &result
            && self.pipeline.lacks_descriptor(purpose, error)
        {
            // The operation had no effect, so the log does not fail.
            if !self.files.close_idle(self.unreleased_from().0, &mut self.io) {
                self.pipeline.wait(purpose, *error);
            }
            return;
        }
        let handled = self.pipeline.handle(purpose, result, &self.config, &mut self.files, &mut self.io);
        if let Err(failure) = handled {
            self.fail(failure);
        }
    }

    /// Latches a failure: no further batch is released or written. Nothing is retried, because a failed fsync may have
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

    /// Returns the sequence number up to which all batches are durable. These batches are called *released*, and everything
    /// that they contain may be acknowledged.
    #[must_use]
    pub fn released(&self) -> BatchSeq {
        self.writes.released()
    }

    /// Returns the error that stopped the log, if it has failed.
    #[must_use]
    pub fn failure(&self) -> Option<&WalFailure> {
        self.failure.as_ref()
    }

    /// Returns whether the active batch is empty and no batch is in flight. The log may still be preparing the next segment,
    /// but that work can safely be abandoned at any point.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.batch.is_empty() && self.writes.count() == 0
    }

    /// Returns the file of the active segment.
    #[must_use]
    pub fn segment(&self) -> FilePath {
        FilePath::segment(self.config.wal, self.segment.number())
    }

    /// Returns the log's disk usage.
    #[must_use]
    pub fn usage(&self) -> Usage {
        let free = self.files.free_count() as u64 * self.config.segment_bytes;
        Usage { segments: self.files.bytes(), free, live: self.index.live_bytes_total() }
    }

    /// Returns the approximate memory in bytes that the index uses for the locations of live records.
    #[must_use]
    pub fn index_bytes(&self) -> u64 {
        self.index.location_bytes()
    }

    /// Returns the total size of the batches that were submitted since the log was opened. It includes their padding,
    /// checkpoints and rewritten records, but not zero-filling.
    #[must_use]
    pub fn batch_bytes(&self) -> u64 {
        self.batch_bytes
    }

    /// Returns the log's settings.
    #[must_use]
    pub fn config(&self) -> &WalConfig {
        &self.config
    }
}

/// The disk usage of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The total size of the segment files, in bytes.
    pub segments: u64,
    /// The total size of the files that are kept for future segments, in bytes.
    pub free: u64,
    /// The total size of the live records without padding, in bytes.
    pub live: u64,
}
