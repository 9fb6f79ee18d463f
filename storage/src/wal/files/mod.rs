//! The files of a log: its segments, their open handles and reads in flight, and the free files.
//!
//! A file must never be freed while it is being read or while a batch may still refer to it.

mod pipeline;
mod preparation;
mod reading;

use crate::io::{BLOCK_BYTES, FileId, FilePath, IoOp, SegmentNumber, WalId};
use crate::wal::config::WalConfig;
use crate::wal::operations::{Operations, Purpose};
pub(crate) use pipeline::Pipeline;
pub(crate) use preparation::Preparation;
use reading::Awaiting;
pub(crate) use reading::{ReadFor, Span, lacks_descriptors};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, VecDeque};

/// Whether a segment's file is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handle {
    Closed,
    Opening,
    Open(FileId),
}

/// One segment's file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentFile {
    pub(crate) handle: Handle,
    /// Its length in bytes.
    pub(crate) bytes: u64,
    /// The number of reads that are in flight or are waiting for the file to be opened.
    pub(crate) reads: u32,
}

/// Reserve files are numbered from this value upwards, above all segment numbers.
pub(crate) const RESERVE_NUMBERS: u64 = 1_000_000_000_000_000;
/// The opening reserve: the file that holds space for a startup on a full disk. It is never reused, only removed.
pub(crate) const OPENING_RESERVE: SegmentNumber = SegmentNumber(RESERVE_NUMBERS);
/// The range of lengths of the opening reserve. A startup that needs the reserve uses as little space as possible.
const OPENING_RESERVE_BYTES: std::ops::RangeInclusive<u64> = 64 << 10..=1 << 20;

/// Returns the length of the opening reserve if the disk has enough space, or 0 if no reserve is kept.
pub(crate) fn opening_reserve_bytes(config: &WalConfig) -> u64 {
    if config.reserve_segments == 0 { 0 } else { config.segment_bytes.min(*OPENING_RESERVE_BYTES.end()) }
}

/// Returns the length to try next after the disk had no space for `bytes` bytes.
pub(crate) fn smaller_opening_reserve(bytes: u64) -> u64 {
    (bytes / 2).next_multiple_of(BLOCK_BYTES as u64).max(*OPENING_RESERVE_BYTES.start())
}

/// All of a log's segments, and its free files.
#[derive(Debug)]
pub(crate) struct Files {
    wal: WalId,
    segments: BTreeMap<u32, SegmentFile>,
    /// The first segment of the log; older ones wait to be freed.
    first: SegmentNumber,
    /// The first segment that this process created. Invariant: the files of older segments are never written again.
    own_from: SegmentNumber,
    /// The total size of all segments. It is cached because every batch needs it.
    bytes: u64,
    /// Segments whose files are open or being opened, the most recently used last.
    open: Vec<u32>,
    /// Reads whose segment is being opened.
    opening: Vec<Awaiting>,
    /// The purpose and the segment of each incomplete read, keyed by the read's number.
    in_flight: FxHashMap<u64, (ReadFor, u32)>,
    last_read: u64,
    /// Files that can be recycled as segments, in the order of use: former segments come before reserve files, whose
    /// blocks have never been written. They all have the configured length. Invariant: this process created them.
    free: VecDeque<FilePath>,
    /// Whether the opening reserve exists.
    opening_reserve: bool,
}

impl Files {
    /// Creates an empty set for a log whose first segment is `first`. This process creates the segments from `own_from`
    /// on.
    pub(crate) fn new(wal: WalId, first: SegmentNumber, own_from: SegmentNumber) -> Files {
        Files {
            wal,
            segments: BTreeMap::new(),
            first,
            own_from,
            bytes: 0,
            open: Vec::new(),
            opening: Vec::new(),
            in_flight: FxHashMap::default(),
            last_read: 0,
            free: VecDeque::new(),
            opening_reserve: false,
        }
    }

    /// The first segment of the log.
    pub(crate) fn first(&self) -> SegmentNumber {
        self.first
    }

    /// Makes `segment` the first segment of the log.
    pub(crate) fn set_first(&mut self, segment: u32) {
        self.first = SegmentNumber(u64::from(segment));
    }

    /// How many files wait to become segments.
    pub(crate) fn free_count(&self) -> usize {
        self.free.len()
    }

    /// Takes the free file that is next in line to become a segment.
    pub(crate) fn take_free(&mut self) -> Option<FilePath> {
        self.free.pop_front()
    }

    /// Removes the free file that is last in line, to free disk space.
    pub(crate) fn remove_newest_free(&mut self, io: &mut Operations) {
        if let Some(free) = self.free.pop_back() {
            io.issue(Purpose::Discard, IoOp::Remove(free));
        }
    }

    fn add_free(&mut self, file: FilePath) {
        let is_segment = |file: &FilePath| file.name.segment().is_some();
        let at = if is_segment(&file) { self.free.partition_point(is_segment) } else { self.free.len() };
        self.free.insert(at, file);
    }

    /// Returns whether the opening reserve exists.
    pub(crate) fn has_opening_reserve(&self) -> bool {
        self.opening_reserve
    }

    pub(crate) fn add_opening_reserve(&mut self) {
        self.opening_reserve = true;
    }

    pub(crate) fn add(&mut self, number: SegmentNumber, handle: Handle, bytes: u64) {
        let before = self.segments.insert(short(number), SegmentFile { handle: Handle::Closed, bytes, reads: 0 });
        self.bytes = self.bytes + bytes - before.map_or(0, |file| file.bytes);
        self.set_handle(short(number), handle);
    }

    fn set_handle(&mut self, segment: u32, handle: Handle) {
        let Some(file) = self.segments.get_mut(&segment) else { return };
        file.handle = handle;
        self.open.retain(|open| *open != segment);
        if handle != Handle::Closed {
            self.open.push(segment);
        }
    }

    pub(crate) fn get(&self, segment: u32) -> Option<SegmentFile> {
        self.segments.get(&segment).copied()
    }

    /// The segment with the lowest number.
    pub(crate) fn oldest(&self) -> Option<u32> {
        self.segments.keys().next().copied()
    }

    /// Returns the segment that follows `segment`.
    pub(crate) fn after(&self, segment: u32) -> Option<u32> {
        self.segments.range(segment + 1..).next().map(|(number, _)| *number)
    }

    /// Frees a segment that has become garbage. Its file is kept for recycling if few files are free, or if the log's files are
    /// smaller than `bytes_wanted` plus one segment. Otherwise, it is removed.
    pub(crate) fn free_segment(&mut self, segment: u32, bytes_wanted: u64, config: &WalConfig, io: &mut Operations) {
        let Some(file) = self.segments.remove(&segment) else { return };
        self.open.retain(|open| *open != segment);
        self.bytes -= file.bytes;
        if let Handle::Open(file) = file.handle {
            io.issue(Purpose::Discard, IoOp::Close(file));
        }
        let path = path(self.wal, segment);
        // Several segments become free at once after each checkpoint, and the log needs all of them again before the
        // next checkpoint. With little live data, these are the spare segments. The reserve must not take their place, or
        // the log would remove written files and then use new ones, which it has to zero-fill.
        let free_max = config.reserve_segments + config.spare_segments.max(2);
        let used = self.bytes + self.free.len() as u64 * config.segment_bytes;
        let is_wanted = self.free.len() < free_max || used < bytes_wanted + config.segment_bytes;
        let is_own = SegmentNumber(u64::from(segment)) >= self.own_from;
        if is_wanted && is_own && file.bytes == config.segment_bytes {
            self.add_free(path);
        } else {
            io.issue(Purpose::Discard, IoOp::Remove(path));
        }
    }

    /// Returns the total size of all segments.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the total size of `segment` and all later segments.
    pub(crate) fn bytes_from(&self, segment: u32) -> u64 {
        self.bytes - self.segments.range(..segment).map(|(_, file)| file.bytes).sum::<u64>()
    }
}

/// Converts a segment number to 32 bits. No log reaches 2^32 segments, which at 64 MiB each would be 256 PiB. The
/// number is checked when the log is opened.
pub(crate) fn short(number: SegmentNumber) -> u32 {
    u32::try_from(number.0).expect("the number was below 2^31 when the log was opened")
}

pub(crate) fn path(wal: WalId, segment: u32) -> FilePath {
    FilePath::segment(wal, SegmentNumber(u64::from(segment)))
}
