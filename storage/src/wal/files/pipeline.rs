//! The next segment and the files of the reserve, which are made ahead while the log runs.
//!
//! Zero-filling is paced by the bytes of the batches, without a clock. A disk without room, or a process without
//! descriptors, is no failure of the log: the file is removed, or waits.

use super::preparation::Preparation;
use super::{Files, OPENING_RESERVE, RESERVE_NUMBERS, lacks_descriptors, less_opening_reserve, opening_reserve_bytes};
use crate::format::segment::SegmentHeader;
use crate::io::{FileId, FileName, FilePath, IoError, IoOp, IoOutput, IoResult, SegmentNumber};
use crate::seed::salt;
use crate::wal::config::WalConfig;
use crate::wal::error::{WalFailure, is_no_room};
use crate::wal::operations::{Operations, Purpose};

/// Most zeroes that one operation writes while the log runs.
const ZERO_PIECE_BYTES_MAX: u64 = 4 << 20;

/// The files that are made ahead.
#[derive(Debug)]
pub(crate) struct Pipeline {
    /// The salts of segments come from it.
    seed: u64,
    /// The next segment, in the making or ready.
    next: Preparation,
    /// A file for the reserve in the making.
    reserve: Option<Preparation>,
    /// Whether a batch waits for the next segment: then it is made as fast as it can be.
    awaited: bool,
    /// Whether there was no room for the next segment when it was last tried, or for more of the active one when the
    /// log was opened. The log stays within the active segment until the next one is there.
    refused: bool,
    /// Whether an attempt to refill the reserve has found no room since the reserve was last complete.
    reserve_refused: bool,
    /// Whether the warning was logged that the disk is full: once, however often it is tried again.
    warned: bool,
    /// Bytes of zeroes that may be written now.
    zero_budget: u64,
    /// Length of the file that is kept for a start on a full disk, if it has to be made; 0: none is kept.
    opening_reserve_bytes: u64,
    /// How many files for the reserve were ever numbered.
    spares: u64,
}

impl Pipeline {
    /// Nothing is made yet. `refused`: the disk had no room for more of the active segment.
    pub(crate) fn new(config: &WalConfig, seed: u64, refused: bool) -> Pipeline {
        Pipeline {
            seed,
            next: Preparation::reserve(config.wal, SegmentNumber(0), config.segment_bytes, config.zero_chunk_bytes),
            reserve: None,
            awaited: false,
            refused,
            reserve_refused: false,
            warned: false,
            zero_budget: 0,
            opening_reserve_bytes: opening_reserve_bytes(config),
            spares: 0,
        }
    }

    /// The next segment, once it is ready.
    pub(crate) fn ready(&self) -> Option<(&SegmentHeader, FileId)> {
        self.next.ready()
    }

    /// Number and length of the next segment; the number is 0 before the first one is begun.
    pub(crate) fn next_segment(&self) -> (u64, u64) {
        self.next.segment()
    }

    /// The file of the next segment, for messages.
    pub(crate) fn next_path(&self) -> FilePath {
        self.next.path()
    }

    pub(crate) fn salt(&self, number: u64) -> [u8; 16] {
        salt(self.seed, number)
    }

    /// Whether the next segment found no room, and its file is removed.
    pub(crate) fn is_over(&self) -> bool {
        self.next.is_over()
    }

    /// Begins the next segment.
    pub(crate) fn begin(&mut self, next: Preparation) {
        self.next = next;
    }

    /// The next segment needs a new file. If the reserve found no room, this file probably finds none either, so the log
    /// stays within the active segment until the file exists. Otherwise it could fill that segment before it learns of
    /// the failure, and have no room left for the records that free space.
    pub(crate) fn handle_reserve_empty(&mut self) {
        self.refused |= self.reserve_refused;
    }

    /// The next segment has become the active one.
    pub(crate) fn handle_taken(&mut self) {
        (self.awaited, self.refused) = (false, false);
    }

    /// Whether a batch waits for the next segment.
    pub(crate) fn is_awaited(&self) -> bool {
        self.awaited
    }

    pub(crate) fn set_awaited(&mut self, awaited: bool) {
        self.awaited = awaited;
    }

    /// Whether there is no next segment, because the disk has no room for one.
    pub(crate) fn is_refused(&self) -> bool {
        self.refused && self.next.ready().is_none()
    }

    /// Whether the next segment or a file of the reserve found no room on the disk.
    pub(crate) fn found_no_room(&self, config: &WalConfig, files: &Files) -> bool {
        let no_reserve = self.lacks_reserve(config, files) && self.found_no_room_for_reserve();
        no_reserve || self.next.found_no_room()
    }

    fn found_no_room_for_reserve(&self) -> bool {
        self.reserve.as_ref().is_some_and(Preparation::found_no_room)
    }

    /// Tries again to make what found no room. A next segment that [is over](Self::is_over) has to be begun anew.
    pub(crate) fn retry(&mut self) {
        self.reserve.take_if(|reserve| reserve.is_over());
        self.reserve.iter_mut().for_each(|reserve| reserve.wait(false));
        self.next.wait(false);
    }

    /// A batch of so many bytes was written, so twice as many bytes of zeroes may be.
    pub(crate) fn handle_written(&mut self, bytes: u64) {
        self.zero_budget = (self.zero_budget + 2 * bytes).min(2 * ZERO_PIECE_BYTES_MAX);
    }

    /// Goes on with everything that no operation is in flight for. `segment_bytes`: length of the active segment.
    pub(crate) fn advance(
        &mut self,
        config: &WalConfig,
        files: &Files,
        segment_bytes: u64,
        closing: bool,
        io: &mut Operations,
    ) {
        let piece = self.zero_piece(config);
        self.reserve_refused &= self.lacks_reserve(config, files);
        // The last room on the disk is for the file that is kept for a start: without that, no start would find any.
        let yields = self.lacks_opening_reserve(files) && self.found_no_room_for_reserve() && self.next.is_opening();
        self.refused |= yields;
        if !io.is_in_flight(Purpose::Next) && !yields {
            let op = self.next.next_op(match piece {
                _ if self.awaited || self.refused => Some(ZERO_PIECE_BYTES_MAX),
                // The first segment of a start is short: at the usual pace the next one would not be ready in time.
                None if self.next.is_longer_than(segment_bytes) => Some(config.zero_chunk_bytes),
                piece => piece,
            });
            self.issue(Purpose::Next, op, io);
        }
        // The file that is kept for a start is small, and is made before anything else takes the room.
        let small = self.lacks_opening_reserve(files);
        let wanted = self.lacks_reserve(config, files) && !closing;
        if wanted && (small || self.next.ready().is_some()) && self.reserve.is_none() {
            self.begin_reserve(config, files);
        }
        if !io.is_in_flight(Purpose::Reserve) {
            let piece = if small { Some(config.zero_chunk_bytes) } else { piece };
            let op = self.reserve.as_mut().and_then(|reserve| reserve.next_op(piece));
            self.issue(Purpose::Reserve, op, io);
        }
    }

    fn lacks_opening_reserve(&self, files: &Files) -> bool {
        !files.has_opening_reserve() && self.opening_reserve_bytes > 0
    }

    fn lacks_reserve(&self, config: &WalConfig, files: &Files) -> bool {
        // Free segments are a reserve, too.
        self.lacks_opening_reserve(files) || files.free_count() < config.reserve_segments
    }

    /// Begins the next file of the reserve; first the one that is kept for a start.
    fn begin_reserve(&mut self, config: &WalConfig, files: &Files) {
        let WalConfig { wal, segment_bytes, zero_chunk_bytes, .. } = *config;
        let (number, bytes) = if self.lacks_opening_reserve(files) {
            (OPENING_RESERVE, self.opening_reserve_bytes)
        } else {
            self.spares += 1;
            (SegmentNumber(RESERVE_NUMBERS + self.spares), segment_bytes)
        };
        self.reserve = Some(Preparation::reserve(wal, number, bytes, zero_chunk_bytes));
    }

    /// How many bytes of zeroes may be written now; `None` if none. Where a turn writes much, one small piece a turn
    /// would fall behind, and then every batch would wait for the rest of the segment.
    fn zero_piece(&self, config: &WalConfig) -> Option<u64> {
        let chunk = config.zero_chunk_bytes;
        let chunks = (self.zero_budget / chunk).min((ZERO_PIECE_BYTES_MAX / chunk).max(1));
        (chunks > 0).then_some(chunks * chunk)
    }

    fn issue(&mut self, purpose: Purpose, op: Option<IoOp>, io: &mut Operations) {
        let Some(op) = op else { return };
        if let IoOp::Zero { len, .. } = op {
            self.zero_budget = self.zero_budget.saturating_sub(len);
        }
        io.issue(purpose, op);
    }

    fn made_for(&mut self, purpose: Purpose) -> &mut Preparation {
        match (purpose, &mut self.reserve) {
            (Purpose::Reserve, Some(reserve)) => reserve,
            _ => &mut self.next,
        }
    }

    /// Whether a step failed only because the process may open no more files. It is tried again, after
    /// [`wait`](Self::wait) if no other file can be closed for it.
    pub(crate) fn lacks_descriptor(&mut self, purpose: Purpose, error: &IoError) -> bool {
        lacks_descriptors(error) && self.made_for(purpose).is_opening()
    }

    /// Takes the outcome of a step. Returns an error that the log can't go on after.
    pub(crate) fn handle(
        &mut self,
        purpose: Purpose,
        result: IoResult,
        config: &WalConfig,
        files: &mut Files,
        io: &mut Operations,
    ) -> Result<(), WalFailure> {
        let result = match result {
            Ok(IoOutput::NoRoom(_)) => Err(WalFailure::no_room(self.next.path()).error),
            result => result,
        };
        let reserve = purpose == Purpose::Reserve;
        let made = self.made_for(purpose);
        match result {
            Ok(output) => made.handle(&output),
            Err(error) => {
                let file = made.path();
                let no_room = is_no_room(error) || made.found_no_room();
                if !(no_room && made.handle_no_room()) {
                    return Err(WalFailure { file, error });
                }
                if !std::mem::replace(&mut self.warned, true) {
                    tracing::warn!(%file, %error, "the disk has no space for another segment; free some space");
                }
                self.reserve_refused |= reserve;
                if !reserve {
                    self.refused = true;
                } else if !files.has_opening_reserve() {
                    self.opening_reserve_bytes = less_opening_reserve(self.opening_reserve_bytes);
                }
            }
        }
        if reserve {
            self.keep_reserve(config, files, io);
        }
        self.warned &= self.next.ready().is_none() || self.lacks_reserve(config, files);
        Ok(())
    }

    /// Adds the file that is made for the reserve, once it is ready.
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

    /// The present step waits for [`retry`](Self::retry): no descriptor was left for its file, and no other file could
    /// be closed.
    pub(crate) fn wait(&mut self, purpose: Purpose, error: IoError) {
        let made = self.made_for(purpose);
        tracing::warn!(file = %made.path(), %error, "no file descriptor is available for another segment; raise the open file limit (ulimit -n)");
        made.wait(true);
        // Until then the log does as on a full disk.
        self.refused |= purpose != Purpose::Reserve;
    }
}
