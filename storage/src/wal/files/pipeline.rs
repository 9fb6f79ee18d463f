//! Prepares the next segment and the reserve files ahead of time while the log is running.
//!
//! The reserve grows with the number of bytes written in batches, so that a log with few writes uses little space. Running out of disk space or file
//! descriptors does not fail the log. Without space, the partial file is removed. Without a descriptor, the step waits.

use super::preparation::Preparation;
use super::{
    Files, OPENING_RESERVE, RESERVE_NUMBERS, lacks_descriptors, opening_reserve_bytes, smaller_opening_reserve,
};
use crate::format::segment::SegmentHeader;
use crate::io::{FileId, FileName, FilePath, IoError, IoOp, IoOutput, IoResult, SegmentNumber};
use crate::seed::salt;
use crate::wal::config::WalConfig;
use crate::wal::error::{WalFailure, is_out_of_space};
use crate::wal::operations::{Operations, Purpose};

/// The files that are being prepared ahead of time.
#[derive(Debug)]
pub(crate) struct Pipeline {
    /// The seed from which segment salts are derived.
    seed: u64,
    /// If the device cannot allocate blocks without writing them, files are zero-filled in chunks of this size.
    zero_chunk_bytes: Option<u64>,
    /// The next segment, which is being prepared or is ready.
    next: Preparation,
    /// The reserve file that is being prepared.
    reserve: Option<Preparation>,
    /// Whether a batch is waiting for the next segment.
    awaited: bool,
    /// Whether the last attempt to create the next segment ran out of space, or startup had to shorten the active
    /// segment for lack of space. The log then stays within the active segment until the next segment is ready.
    next_unavailable: bool,
    /// Whether an attempt to replenish the reserve has run out of space since the reserve was last complete.
    reserve_failed: bool,
    /// Whether the disk-full warning has been logged. Retries do not repeat the warning.
    warned: bool,
    /// The number of bytes written in batches since the last attempt to create a segment-sized reserve file.
    written: u64,
    /// The length with which to create the opening reserve if it is missing, or 0 if no reserve is kept.
    opening_reserve_bytes: u64,
    /// The number of reserve file numbers that have been assigned.
    spares: u64,
}

impl Pipeline {
    /// Creates an idle pipeline. `next_unavailable` means that the active segment was shortened for lack of space.
    pub(crate) fn new(config: &WalConfig, seed: u64, next_unavailable: bool, allocates_gaps: bool) -> Pipeline {
        Pipeline {
            seed,
            zero_chunk_bytes: (!allocates_gaps).then_some(config.zero_chunk_bytes),
            next: Preparation::reserve(config.wal, SegmentNumber(0), config.segment_bytes, config.segment_bytes),
            reserve: None,
            awaited: false,
            next_unavailable,
            reserve_failed: false,
            warned: false,
            written: 0,
            opening_reserve_bytes: opening_reserve_bytes(config),
            spares: 0,
        }
    }

    /// The next segment, once it is ready.
    pub(crate) fn ready(&self) -> Option<(&SegmentHeader, FileId)> {
        self.next.ready()
    }

    /// Returns the number and length of the next segment. The number is 0 until the first preparation starts.
    pub(crate) fn next_segment(&self) -> (u64, u64) {
        self.next.segment()
    }

    /// Returns whether the next segment's blocks have never been written.
    pub(crate) fn is_next_blank(&self) -> bool {
        self.next.is_blank()
    }

    /// The file of the next segment, for messages.
    pub(crate) fn next_path(&self) -> FilePath {
        self.next.path()
    }

    pub(crate) fn salt(&self, number: u64) -> [u8; 16] {
        salt(self.seed, number)
    }

    /// Returns whether the next segment ran out of space and its file has been removed.
    pub(crate) fn is_finished(&self) -> bool {
        self.next.is_finished()
    }

    /// Starts preparing the next segment.
    pub(crate) fn begin(&mut self, next: Preparation) {
        self.next = next.zero_filled(self.zero_chunk_bytes);
    }

    /// Makes the preparation that has just begun remove `unused` first, which was prepared but has no batch.
    pub(crate) fn replace_segment(&mut self, unused: SegmentNumber) {
        self.next.replace_segment(unused);
    }

    /// Notes that the next segment needs a new file. If the reserve ran out of space, this file probably will too, so
    /// the log stays within the active segment until the file exists. Otherwise, the log could fill the active segment
    /// before it learns of the failure, and have no space left for the records that free space.
    pub(crate) fn handle_reserve_empty(&mut self) {
        self.next_unavailable |= self.reserve_failed;
    }

    /// Notes that the next segment has become the active segment.
    pub(crate) fn handle_taken(&mut self) {
        (self.awaited, self.next_unavailable) = (false, false);
    }

    /// Whether a batch waits for the next segment.
    pub(crate) fn is_awaited(&self) -> bool {
        self.awaited
    }

    pub(crate) fn set_awaited(&mut self, awaited: bool) {
        self.awaited = awaited;
    }

    /// Returns whether the next segment is unavailable for lack of disk space.
    #[inline]
    pub(crate) fn is_next_unavailable(&self) -> bool {
        self.next_unavailable && self.next.ready().is_none()
    }

    /// Returns whether the next segment or a reserve file ran out of disk space.
    #[inline]
    pub(crate) fn ran_out_of_space(&self, config: &WalConfig, files: &Files) -> bool {
        let no_reserve = self.reserve_ran_out_of_space() && self.lacks_reserve(config, files);
        no_reserve || self.next.ran_out_of_space()
    }

    #[inline]
    fn reserve_ran_out_of_space(&self) -> bool {
        self.reserve.as_ref().is_some_and(Preparation::ran_out_of_space)
    }

    /// Retries the files that ran out of space. If the next segment [is over](Self::is_over), the caller must start it
    /// again.
    pub(crate) fn retry(&mut self) {
        self.reserve.take_if(|reserve| reserve.is_finished());
        self.reserve.iter_mut().for_each(|reserve| reserve.wait(false));
        self.next.wait(false);
    }

    /// Notes that a batch of `bytes` bytes was written.
    pub(crate) fn handle_written(&mut self, bytes: u64) {
        self.written += bytes;
    }

    /// Issues the next step for each file that has no operation in flight.
    pub(crate) fn advance(&mut self, config: &WalConfig, files: &Files, closing: bool, io: &mut Operations) {
        self.reserve_failed &= self.lacks_reserve(config, files);
        // The opening reserve has priority for the last free space, because without it the next startup would find no
        // space.
        self.next_unavailable |=
            self.lacks_opening_reserve(files) && self.reserve_ran_out_of_space() && self.next.is_opening();
        // The opening reserve is small, and is created before other files use up the space.
        let small = self.lacks_opening_reserve(files);
        let wanted = self.lacks_reserve(config, files) && !closing;
        if wanted && (small || self.next.ready().is_some()) && self.reserve.is_none() {
            self.start_reserve(config, files);
        }
        let yields = small && self.reserve.is_some();
        // A closing log must not take space that it will not use. Its node may still have to write a manifest.
        let is_needless = closing && !self.awaited;
        if !(self.next.is_opening() && (yields || is_needless)) {
            issue_step(&self.next, Purpose::Next, io);
        }
        // The other reserve files grow at most twice as fast as the log. While the disk has no space for them, the log
        // therefore reports a full disk again after a few writes, and proposals do not use up the remaining reserve.
        if let Some(reserve) = &self.reserve
            && (small || reserve.next_length().is_none_or(|length| length <= 2 * self.written))
        {
            issue_step(reserve, Purpose::Reserve, io);
        }
    }

    fn lacks_opening_reserve(&self, files: &Files) -> bool {
        !files.has_opening_reserve() && self.opening_reserve_bytes > 0
    }

    fn lacks_reserve(&self, config: &WalConfig, files: &Files) -> bool {
        // Free segments also count towards the reserve.
        self.lacks_opening_reserve(files) || files.free_count() < config.reserve_segments
    }

    /// Starts preparing the next reserve file. The opening reserve comes first.
    fn start_reserve(&mut self, config: &WalConfig, files: &Files) {
        let WalConfig { wal, segment_bytes, .. } = *config;
        let (number, bytes, first_bytes) = if self.lacks_opening_reserve(files) {
            (OPENING_RESERVE, self.opening_reserve_bytes, self.opening_reserve_bytes)
        } else {
            (self.spares, self.written) = (self.spares + 1, 0);
            (SegmentNumber(RESERVE_NUMBERS + self.spares), segment_bytes, config.zero_chunk_bytes)
        };
        self.reserve = Some(Preparation::reserve(wal, number, bytes, first_bytes).zero_filled(self.zero_chunk_bytes));
    }

    fn preparation_for(&mut self, purpose: Purpose) -> &mut Preparation {
        match (purpose, &mut self.reserve) {
            (Purpose::Reserve, Some(reserve)) => reserve,
            _ => &mut self.next,
        }
    }

    /// Returns whether a step failed only because the process is out of file descriptors. Such a step is retried. If no
    /// other file can be closed to free a descriptor, the caller first calls [`wait`](Self::wait).
    pub(crate) fn lacks_descriptor(&mut self, purpose: Purpose, error: &IoError) -> bool {
        lacks_descriptors(error) && self.preparation_for(purpose).is_opening()
    }

    /// Handles the result of a step. A returned error is fatal for the log.
    pub(crate) fn handle(
        &mut self,
        purpose: Purpose,
        result: IoResult,
        config: &WalConfig,
        files: &mut Files,
        io: &mut Operations,
    ) -> Result<(), WalFailure> {
        let result = match result {
            Ok(IoOutput::NoRoom(_)) => Err(WalFailure::no_space(self.next.path()).error),
            result => result,
        };
        let reserve = purpose == Purpose::Reserve;
        let made = self.preparation_for(purpose);
        match result {
            Ok(output) => made.handle(&output),
            Err(error) => {
                let file = made.path();
                let no_space = is_out_of_space(error) || made.ran_out_of_space();
                if !(no_space && made.handle_out_of_space()) {
                    return Err(WalFailure { file, error });
                }
                if !std::mem::replace(&mut self.warned, true) {
                    tracing::warn!(%file, %error, "the disk has no space for another segment; free some space");
                }
                self.reserve_failed |= reserve;
                if !reserve {
                    self.next_unavailable = true;
                } else if !files.has_opening_reserve() {
                    self.opening_reserve_bytes = smaller_opening_reserve(self.opening_reserve_bytes);
                }
            }
        }
        if reserve {
            self.keep_reserve(config, files, io);
        }
        self.warned &= self.next.ready().is_none() || self.lacks_reserve(config, files);
        Ok(())
    }

    /// Adds the prepared file to the reserve once it is ready.
    fn keep_reserve(&mut self, config: &WalConfig, files: &mut Files, io: &mut Operations) {
        let Some((spare, file)) = self.reserve.as_ref().and_then(Preparation::filled) else { return };
        if spare == FilePath::in_wal(config.wal, FileName::Spare(OPENING_RESERVE)) {
            files.add_opening_reserve();
        } else {
            files.add_free(spare);
        }
        self.reserve = None;
        io.issue(Purpose::Discard, IoOp::Close(file));
    }

    /// Suspends the current step until [`retry`](Self::retry), because no descriptor is available and no other file
    /// could be closed.
    pub(crate) fn wait(&mut self, purpose: Purpose, error: IoError) {
        let made = self.preparation_for(purpose);
        tracing::warn!(file = %made.path(), %error, "no file descriptor is available for another segment; raise the open file limit (ulimit -n)");
        made.wait(true);
        // Until then, the log behaves as if the disk were full.
        self.next_unavailable |= purpose != Purpose::Reserve;
    }
}

/// Issues the current step of a file, unless it is in flight already.
fn issue_step(file: &Preparation, purpose: Purpose, io: &mut Operations) {
    if file.ready().is_none()
        && !io.is_in_flight(purpose)
        && let Some(op) = file.next_op()
    {
        io.issue(purpose, op);
    }
}
