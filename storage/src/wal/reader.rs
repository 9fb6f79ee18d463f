//! Reads one segment through a window, so that recovery holds a bounded part of it in memory. Blocks that the disk
//! can't read become zeroes, so that their batches are lost like those with a wrong checksum. But a disk that is away
//! for a moment is no damage: it is read again after a pause.

use super::error::{Place, WalError};
use crate::aligned::AlignedBuf;
use crate::io::{BLOCK_BYTES, Disk, FileId, FilePath, IoError, IoOp, IoOutput};
use std::time::Duration;

const EIO: i32 = 5;
/// The errors for what a disk can't read, or has lost: no such file, input/output error, no such device, critical
/// medium error, corrupted, checksum, target, structure.
const OF_MEDIUM: [i32; 8] = [2, EIO, 6, 61, 74, 84, 117, 121];
/// Blocks of one window that may be unreadable.
const UNREADABLE_BLOCKS_MAX: usize = 16;
/// How often an unreadable block is read again, and the pause before.
const AGAIN_MAX: u32 = 5;
const PAUSE: Duration = Duration::from_millis(200);
/// Pauses for one segment, at most: a fault of many blocks does not pass in a moment.
const PAUSES_MAX: u32 = 2 * AGAIN_MAX;

/// Whether an error tells something about the data on the disk. Others only tell that there was no memory, or no
/// descriptor.
pub(super) fn tells_of_medium(error: &IoError) -> bool {
    OF_MEDIUM.contains(&error.errno)
}

/// A segment that is open to be read.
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
        match execute(disk, Place::File(path), IoOp::Open(path))? {
            IoOutput::File { file, len } => {
                let (window, pauses_left) = (AlignedBuf::new(), PAUSES_MAX);
                Ok(SegmentReader { path, file, len, window_bytes, window_offset: 0, window, pauses_left })
            }
            _ => panic!("the device answers an open with a file"),
        }
    }

    /// Which file.
    pub(crate) fn path(&self) -> FilePath {
        self.path
    }

    /// Length of the file in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// The bytes at `offset`; fewer where the file ends. The caller has bounded `len` by a segment's length.
    pub(crate) fn bytes(&mut self, disk: &mut dyn Disk, offset: u64, len: u64) -> Result<&[u8], WalError> {
        let block = BLOCK_BYTES as u64;
        assert!(offset.is_multiple_of(block), "reads start at blocks");
        let have = self.window_offset..self.window_offset + self.window.len() as u64;
        let wanted_end = (offset + len).min(self.len);
        if !have.contains(&offset) || wanted_end > have.end {
            // A damaged record may claim bytes behind the end: they must take no memory.
            let rest = self.len.saturating_sub(offset);
            self.fill(disk, offset, len.max(self.window_bytes).min(rest).next_multiple_of(block))?;
        }
        let start = usize::try_from(offset - self.window_offset).expect("the window starts at or before the offset");
        let end = self.window.len().min(start + usize::try_from(len).expect("a segment fits the address space"));
        Ok(&self.window[start.min(end)..end])
    }

    /// Drops the window, because what it holds is not what was written: the next call reads again.
    pub(crate) fn forget(&mut self) {
        self.window.clear();
    }

    fn fill(&mut self, disk: &mut dyn Disk, offset: u64, len: u64) -> Result<(), WalError> {
        let mut buffer = std::mem::take(&mut self.window);
        buffer.resize(usize::try_from(len).expect("a segment fits the address space"));
        self.window = match self.read(disk, offset, buffer) {
            Err(error) if tells_of_medium(&error) => self.salvage(disk, offset, len, error)?,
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

    /// Pauses, unless this segment had all of its pauses. Returns whether it did.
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
                Ok(_) => panic!("the device answers a read with the buffer"),
                Err(error) if tells_of_medium(&error) || !self.pause(disk) => return Err(error),
                Err(_) => buffer = AlignedBuf::zeroed(len),
            }
        }
    }

    /// Reads block by block what can't be read at once. If many blocks are unreadable the whole disk is bad, or away
    /// for longer: then recovery fails, because to go on would give up data that may be intact.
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
        for _ in 0..AGAIN_MAX {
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

/// Executes one operation. An error names its file or directory.
pub(crate) fn execute(disk: &mut dyn Disk, place: Place, op: IoOp) -> Result<IoOutput, WalError> {
    disk.execute(op).map_err(|error| WalError::Io { place, error })
}
