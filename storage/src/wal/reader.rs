//! Reads one segment through a window, so that recovery needs a bounded amount of memory.
//!
//! Unreadable blocks are treated as zeroes, so their batches are lost just like batches with a wrong checksum. A
//! briefly unavailable disk must not be treated as corrupt, so failed reads are first retried after a pause.

use crate::aligned::AlignedBuf;
use crate::io::{BLOCK_BYTES, Disk, FileId, FilePath, IoError, IoOp, IoOutput};
use crate::wal::error::{Place, WalError};
use std::time::Duration;

pub(super) const EIO: i32 = 5;
/// The errors that indicate unreadable or lost data: ENOENT, EIO, ENXIO, ENODATA (medium error), EBADMSG and EILSEQ
/// (checksum errors), EUCLEAN (corrupt filesystem structure) and EREMOTEIO (target error).
const MEDIUM_ERRORS: [i32; 8] = [2, EIO, 6, 61, 74, 84, 117, 121];
/// The maximum number of unreadable blocks in one window.
const UNREADABLE_BLOCKS_MAX: usize = 16;
/// The number of retries for an unreadable block. `PAUSE` is the delay before each retry.
const RETRIES_MAX: u32 = 5;
const PAUSE: Duration = Duration::from_millis(200);
/// The maximum number of pauses per segment. A fault that affects many blocks is unlikely to be brief.
const PAUSES_MAX: u32 = 2 * RETRIES_MAX;

/// Returns whether an error concerns the data on disk. Other errors indicate, for example, a lack of memory or
/// descriptors.
pub(super) fn is_medium_error(error: &IoError) -> bool {
    MEDIUM_ERRORS.contains(&error.errno)
}

/// A segment that is open for reading.
pub(crate) struct SegmentReader {
    path: FilePath,
    file: FileId,
    len: u64,
    window_bytes: u64,
    window_offset: u64,
    window: AlignedBuf,
    pauses_left: u32,
}

impl SegmentReader {
    pub(crate) fn open(disk: &mut dyn Disk, path: FilePath, window_bytes: u64) -> Result<SegmentReader, WalError> {
        let (file, len) = open_file(disk, path)?;
        let (window, pauses_left) = (AlignedBuf::new(), PAUSES_MAX);
        Ok(SegmentReader { path, file, len, window_bytes, window_offset: 0, window, pauses_left })
    }

    /// Returns the file's path.
    pub(crate) fn path(&self) -> FilePath {
        self.path
    }

    /// Length of the file in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the file. The caller must limit `len` to the length of a
    /// segment.
    pub(crate) fn bytes(&mut self, disk: &mut dyn Disk, offset: u64, len: u64) -> Result<&[u8], WalError> {
        let block = BLOCK_BYTES as u64;
        assert!(offset.is_multiple_of(block), "reads start at blocks");
        let have = self.window_offset..self.window_offset + self.window.len() as u64;
        let wanted_end = (offset + len).min(self.len);
        if !have.contains(&offset) || wanted_end > have.end {
            // A corrupt record may claim bytes past the end of the file. Do not allocate memory for them.
            let rest = self.len.saturating_sub(offset);
            self.fill(disk, offset, len.max(self.window_bytes).min(rest).next_multiple_of(block))?;
        }
        let start = usize::try_from(offset - self.window_offset).expect("the window starts at or before the offset");
        let end = self.window.len().min(start + usize::try_from(len).expect("a segment fits the address space"));
        Ok(&self.window[start.min(end)..end])
    }

    /// Discards the window after it was found to hold wrong data, so that the next call reads from disk again.
    pub(crate) fn forget(&mut self) {
        self.window.clear();
    }

    fn fill(&mut self, disk: &mut dyn Disk, offset: u64, len: u64) -> Result<(), WalError> {
        let mut buffer = std::mem::take(&mut self.window);
        buffer.resize(usize::try_from(len).expect("a segment fits the address space"));
        self.window = match self.read(disk, offset, buffer) {
            Err(error) if is_medium_error(&error) => self.salvage(disk, offset, len, error)?,
            read => read.map_err(|error| self.failed(error))?,
        };
        self.window_offset = offset;
        // A short read must not look like the end of the log.
        if (self.window.len() as u64) < len.min(self.len.saturating_sub(offset)) {
            return Err(self.failed(IoError { operation: "read", errno: EIO }));
        }
        Ok(())
    }

    fn failed(&self, error: IoError) -> WalError {
        WalError::Io { place: Place::File(self.path), error }
    }

    /// Pauses unless this segment has used up its pauses. Returns whether it paused.
    fn pause(&mut self, disk: &mut dyn Disk) -> bool {
        let pauses = self.pauses_left > 0;
        if pauses {
            self.pauses_left -= 1;
            disk.pause(PAUSE);
        }
        pauses
    }

    fn read(&mut self, disk: &mut dyn Disk, offset: u64, mut buffer: AlignedBuf) -> Result<AlignedBuf, IoError> {
        let len = buffer.len();
        loop {
            match disk.execute(IoOp::Read { file: self.file, offset, buffer }) {
                Ok(IoOutput::Buffer(buffer)) => return Ok(buffer),
                Ok(_) => panic!("a read must return its buffer"),
                Err(error) if is_medium_error(&error) || !self.pause(disk) => return Err(error),
                Err(_) => buffer = AlignedBuf::zeroed(len),
            }
        }
    }

    /// Reads a range block by block after reading it at once has failed. If many blocks are unreadable, the whole disk
    /// is faulty or unavailable. Recovery then fails, because continuing would discard data that may be intact.
    fn salvage(&mut self, disk: &mut dyn Disk, offset: u64, len: u64, error: IoError) -> Result<AlignedBuf, WalError> {
        let mut salvaged = AlignedBuf::new();
        let mut unreadable = Vec::new();
        for at in (offset..offset + len).step_by(BLOCK_BYTES) {
            match self.read(disk, at, AlignedBuf::zeroed(BLOCK_BYTES)) {
                Ok(block) => salvaged.extend_from_slice(&block),
                Err(_) if unreadable.len() < UNREADABLE_BLOCKS_MAX => {
                    unreadable.push((at, salvaged.len()));
                    salvaged.resize(salvaged.len() + BLOCK_BYTES);
                }
                Err(_) => return Err(self.failed(error)),
            }
        }
        for _ in 0..RETRIES_MAX {
            if unreadable.is_empty() || !self.pause(disk) {
                break;
            }
            unreadable.retain(|(at, place)| match self.read(disk, *at, AlignedBuf::zeroed(BLOCK_BYTES)) {
                Ok(block) => {
                    salvaged[*place..*place + block.len()].copy_from_slice(&block);
                    false
                }
                Err(_) => true,
            });
        }
        for (offset, _) in unreadable {
            tracing::error!(file = %self.path, offset, "cannot read a block of the log");
        }
        Ok(salvaged)
    }

    pub(crate) fn close(self, disk: &mut dyn Disk) -> Result<(), WalError> {
        execute(disk, Place::File(self.path), IoOp::Close(self.file)).map(drop)
    }
}

/// Opens an existing file, and returns it with its length in bytes.
pub(super) fn open_file(disk: &mut dyn Disk, path: FilePath) -> Result<(FileId, u64), WalError> {
    match execute(disk, Place::File(path), IoOp::Open(path))? {
        IoOutput::File { file, len } => Ok((file, len)),
        _ => panic!("an open must return a file"),
    }
}

/// Executes one operation. An error names its file or directory.
pub(crate) fn execute(disk: &mut dyn Disk, place: Place, op: IoOp) -> Result<IoOutput, WalError> {
    disk.execute(op).map_err(|error| WalError::Io { place, error })
}
