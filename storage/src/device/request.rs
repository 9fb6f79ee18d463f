//! One operation in flight: its system calls, the memory that it keeps alive, and the meaning of its completions.

use super::Owner;
use super::queue::EntryNumber;
use super::syscall::{DiskCall, Submission};
use crate::aligned::AlignedBuf;
use crate::io::{BLOCK_BYTES, IoError, WriteMode};
use std::ffi::CString;
use std::fs::File;
use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::LazyLock;
use std::time::Instant;

/// The maximum number of bytes that one write zero-fills.
const ZERO_CHUNK_BYTES: usize = 4 << 20;
/// The source buffer for all zero-filling. It is never written, so it can be backed by the kernel's zero page.
static ZEROES: LazyLock<AlignedBuf> = LazyLock::new(|| AlignedBuf::zeroed(ZERO_CHUNK_BYTES));
/// The maximum number of retries of an interrupted operation.
const ATTEMPTS_MAX: u16 = 1000;
/// Marks the completion of a linked fsync. The rest of the user data is the request's row.
const PART_SYNC: u64 = 1 << 63;

/// An operation in flight.
pub(super) struct Request {
    owner: Owner,
    operation: &'static str,
    step: RequestStep,
    parts_left: u8,
    attempts: u16,
    main: i32,
    sync: i32,
    /// The last SQE that was pushed for this request.
    last: EntryNumber,
    /// Set if the kernel consumed a write without its linked fsync. That fsync proves nothing about durability, so the
    /// flag stays set until another fsync is started after the write has completed.
    fsync_separated: bool,
}

/// The operation to perform, and the memory that the kernel uses until the operation completes.
pub(super) enum RequestStep {
    Open {
        directory: RawFd,
        name: CString,
        create: bool,
    },
    Close {
        fd: RawFd,
    },
    /// `row` is the buffer's row in the ring's table, if it is registered. Only the first step uses the row,
    /// because it may be reassigned before a second step starts.
    Write {
        fd: RawFd,
        offset: u64,
        buffer: AlignedBuf,
        done: usize,
        mode: WriteMode,
        row: Option<u16>,
        began: Instant,
    },
    Read {
        fd: RawFd,
        offset: u64,
        buffer: AlignedBuf,
        done: usize,
    },
    /// The first step allocates the `gap` bytes before `offset`, if there are any.
    Zero {
        fd: RawFd,
        offset: u64,
        left: u64,
        gap: u64,
    },
    Sync {
        fd: RawFd,
        data_only: bool,
    },
    Rename {
        from_directory: RawFd,
        from: CString,
        to_directory: RawFd,
        to: CString,
    },
    Remove {
        directory: RawFd,
        name: CString,
    },
}

/// The output of a completed operation.
pub(super) enum Outcome {
    Done,
    Buffer(AlignedBuf),
    NoRoom(AlignedBuf),
    File { file: File, len: u64 },
}

/// Returns the row of the request that a completion belongs to, and whether the completion is for a linked fsync.
pub(super) fn row_and_part(user_data: u64) -> (usize, bool) {
    let row = usize::try_from(user_data & !PART_SYNC).expect("the user data is a vector index");
    (row, user_data & PART_SYNC != 0)
}

impl RequestStep {
    pub(super) fn open(directory: RawFd, name: CString, create: bool) -> RequestStep {
        RequestStep::Open { directory, name, create }
    }

    pub(super) fn close(file: File) -> RequestStep {
        RequestStep::Close { fd: file.into_raw_fd() }
    }

    pub(super) fn write(fd: RawFd, offset: u64, buffer: AlignedBuf, mode: WriteMode, row: Option<u16>) -> RequestStep {
        assert_aligned(offset, buffer.len() as u64);
        RequestStep::Write { fd, offset, buffer, done: 0, mode, row, began: Instant::now() }
    }

    pub(super) fn read(fd: RawFd, offset: u64, buffer: AlignedBuf) -> RequestStep {
        assert_aligned(offset, buffer.len() as u64);
        RequestStep::Read { fd, offset, buffer, done: 0 }
    }

    /// `file_bytes` is the current length of the file.
    pub(super) fn zero(fd: RawFd, offset: u64, len: u64, file_bytes: u64) -> RequestStep {
        assert_aligned(offset, len);
        let gap = offset.saturating_sub(file_bytes.next_multiple_of(BLOCK_BYTES as u64));
        RequestStep::Zero { fd, offset, left: len, gap }
    }

    pub(super) fn sync(fd: RawFd, data_only: bool) -> RequestStep {
        RequestStep::Sync { fd, data_only }
    }

    pub(super) fn rename(from_directory: RawFd, from: CString, to_directory: RawFd, to: CString) -> RequestStep {
        RequestStep::Rename { from_directory, from, to_directory, to }
    }

    pub(super) fn remove(directory: RawFd, name: CString) -> RequestStep {
        RequestStep::Remove { directory, name }
    }

    /// Returns the call that continues the operation.
    fn call(&mut self) -> DiskCall {
        match *self {
            RequestStep::Open { directory, ref name, create } => {
                let create = if create { libc::O_CREAT | libc::O_EXCL } else { 0 };
                let flags = libc::O_RDWR | libc::O_DIRECT | libc::O_CLOEXEC | create;
                DiskCall::Open { directory, name: name.as_ptr(), flags }
            }
            RequestStep::Close { fd } => DiskCall::Close { fd },
            RequestStep::Write { fd, offset, ref buffer, done, mode, ref mut row, .. } => DiskCall::Write {
                fd,
                offset: offset + done as u64,
                bytes: &buffer[done..],
                is_durable: matches!(mode, WriteMode::Dsync | WriteMode::Adaptive),
                row: row.take(),
            },
            RequestStep::Read { fd, offset, ref mut buffer, done } => {
                DiskCall::Read { fd, offset: offset + done as u64, bytes: &mut buffer[done..] }
            }
            RequestStep::Zero { fd, offset, gap, .. } if gap > 0 => {
                DiskCall::Allocate { fd, offset: offset - gap, len: gap }
            }
            RequestStep::Zero { fd, offset, left, .. } => {
                DiskCall::Write { fd, offset, bytes: &ZEROES[..zero_chunk_len(left)], is_durable: false, row: None }
            }
            RequestStep::Sync { fd, data_only } => DiskCall::Sync { fd, data_only },
            RequestStep::Rename { from_directory, ref from, to_directory, ref to } => {
                DiskCall::Rename { from_directory, from: from.as_ptr(), to_directory, to: to.as_ptr() }
            }
            RequestStep::Remove { directory, ref name } => DiskCall::Remove { directory, name: name.as_ptr() },
        }
    }
}

/// Returns the length of the next chunk when `left` bytes remain to be zero-filled.
fn zero_chunk_len(left: u64) -> usize {
    usize::try_from(left).unwrap_or(usize::MAX).min(ZERO_CHUNK_BYTES)
}

fn assert_aligned(offset: u64, len: u64) {
    let block = BLOCK_BYTES as u64;
    assert!(offset.is_multiple_of(block) && len.is_multiple_of(block) && len > 0, "direct I/O works on whole blocks");
}

impl Request {
    pub(super) fn new(owner: Owner, operation: &'static str, step: RequestStep) -> Request {
        Request {
            owner,
            operation,
            step,
            parts_left: 0,
            attempts: 0,
            main: 0,
            sync: 0,
            last: EntryNumber::default(),
            fsync_separated: false,
        }
    }

    /// Returns the system calls of the next step.
    pub(super) fn next_step(&mut self, row: u64) -> Submission {
        self.parts_left = 1;
        if let (true, &RequestStep::Write { fd, .. }) = (self.fsync_separated, &self.step) {
            self.fsync_separated = false;
            let call = DiskCall::Sync { fd, data_only: true };
            return Submission { call, user_data: row | PART_SYNC, linked: None };
        }

        self.main = 0;
        self.sync = 0;

        let mut linked = None;
        if let RequestStep::Write { fd, mode: WriteMode::LinkedSync, .. } = self.step {
            self.parts_left = 2;
            linked = Some((DiskCall::Sync { fd, data_only: true }, row | PART_SYNC));
        }

        Submission { call: self.step.call(), user_data: row, linked }
    }

    /// Notes the last SQE that was pushed for the request.
    pub(super) fn pushed(&mut self, entry: EntryNumber) {
        self.last = entry;
    }

    /// Notes that a partial submission ended before `first_left`. If that separates a write from its fsync, their link
    /// is broken.
    pub(super) fn part(&mut self, first_left: EntryNumber) {
        self.fsync_separated |= self.parts_left == 2 && self.last == first_left;
    }

    /// Returns the open file that the request uses. A close request does not count as using its file.
    pub(super) fn file(&self) -> Option<RawFd> {
        match &self.step {
            RequestStep::Write { fd, .. }
            | RequestStep::Read { fd, .. }
            | RequestStep::Zero { fd, .. }
            | RequestStep::Sync { fd, .. } => Some(*fd),
            _ => None,
        }
    }

    /// Returns the file that the request closes.
    pub(super) fn closes(&self) -> Option<RawFd> {
        match &self.step {
            RequestStep::Close { fd } => Some(*fd),
            _ => None,
        }
    }

    /// Returns the mode and the start time, if the request is a write.
    pub(super) fn write(&self) -> Option<(WriteMode, Instant)> {
        match &self.step {
            RequestStep::Write { mode, began, .. } => Some((*mode, *began)),
            _ => None,
        }
    }

    /// Returns whether a commit may be waiting for the request. A batch can also wait for the fsync of its segment.
    pub(super) fn is_urgent(&self) -> bool {
        matches!(self.step, RequestStep::Write { .. } | RequestStep::Sync { data_only: true, .. })
    }

    /// Returns the number of bytes that the current step should write.
    fn expected(&self) -> usize {
        match &self.step {
            RequestStep::Write { buffer, done, .. } => buffer.len() - done,
            RequestStep::Zero { left, gap: 0, .. } => zero_chunk_len(*left),
            _ => 0,
        }
    }

    /// Handles one completion. Returns true if it was the last completion of the current step.
    pub(super) fn handle(&mut self, sync_part: bool, result: i32) -> bool {
        if sync_part {
            self.sync = result;
        } else {
            self.main = result;
        }
        self.parts_left -= 1;
        self.parts_left == 0
    }

    /// Returns the outcome, or `Err` with the request itself if it needs another step.
    #[expect(clippy::result_large_err, reason = "`Err` returns the request for its next step")]
    pub(super) fn finish(mut self) -> Result<(Owner, Result<Outcome, IoError>), Request> {
        if self.finish_allocation() {
            return Err(self);
        }
        let (owner, operation) = (self.owner, self.operation);
        // An fsync that was separated from its write runs even if the write fails, so its error takes precedence.
        let sync_failed = self.sync < 0 && self.sync != -libc::ECANCELED;
        let errno = match (self.main, self.sync) {
            (_, sync) if sync_failed => -sync,
            (main, _) if main < 0 => -main,
            (main, _) if self.is_stuck(main) => libc::EIO,
            // The write was short, and the next step has a new fsync.
            (main, sync) if sync == -libc::ECANCELED && self.is_short(main) => 0,
            (_, sync) if sync < 0 => -sync,
            _ => 0,
        };
        // A close is never retried: an interrupted close has still closed the file, and a second close could hit
        // another file. An fsync, linked or not, is never retried either, because the first attempt may have dropped
        // the data that it could not write.
        let repeatable =
            self.main < 0 && !sync_failed && !matches!(self.step, RequestStep::Close { .. } | RequestStep::Sync { .. });
        if matches!(errno, libc::EINTR | libc::EAGAIN) && repeatable && self.attempts < ATTEMPTS_MAX {
            self.attempts += 1;
            self.fsync_separated = false;
            return Err(self);
        }
        if errno != 0 {
            let error = IoError { operation, errno };
            let no_space = self.main < 0 && !sync_failed && matches!(errno, libc::ENOSPC | libc::EDQUOT);
            return Ok(match self.step {
                RequestStep::Write { buffer, .. } if no_space && matches!(owner, Owner::Caller(_)) => {
                    (owner, Ok(Outcome::NoRoom(buffer)))
                }
                _ => (owner, Err(error)),
            });
        }
        if self.advance() {
            self.fsync_separated = false;
            return Err(self);
        }
        if self.fsync_separated {
            return Err(self);
        }
        let outcome = outcome(self.step, self.main).map_err(|errno| IoError { operation, errno });
        Ok((owner, outcome))
    }

    /// Returns true if the completed step was an allocation, and zero-filling follows. If the filesystem cannot allocate
    /// blocks without writing them, the gap is zero-filled too.
    fn finish_allocation(&mut self) -> bool {
        let RequestStep::Zero { offset, left, gap: gap @ 1.., .. } = &mut self.step else { return false };
        match -self.main {
            0 => {}
            libc::EOPNOTSUPP | libc::ENOSYS | libc::EINVAL => (*offset, *left) = (*offset - *gap, *left + *gap),
            _ => return false,
        }
        *gap = 0;
        true
    }

    /// Returns whether a write was short. That is not an error yet. If the disk is full, the next write reports it.
    fn is_short(&self, moved: i32) -> bool {
        matches!(self.step, RequestStep::Write { .. } | RequestStep::Zero { .. }) && (moved as usize) < self.expected()
    }

    /// Returns whether a short write completed no whole block, so that retrying would make no progress.
    fn is_stuck(&self, moved: i32) -> bool {
        self.is_short(moved) && moved < BLOCK_BYTES as i32
    }

    /// Records the progress of the completed step. Returns true if another step is needed.
    fn advance(&mut self) -> bool {
        let moved = usize::try_from(self.main).expect("errors were handled earlier");
        let whole_blocks = moved - moved % BLOCK_BYTES;
        match &mut self.step {
            RequestStep::Write { buffer, done, .. } => {
                *done += whole_blocks;
                *done < buffer.len()
            }
            RequestStep::Zero { offset, left, .. } => {
                let moved = whole_blocks;
                *offset += moved as u64;
                *left -= moved as u64;
                *left > 0
            }
            RequestStep::Read { buffer, done, .. } => {
                *done += moved;
                // A short read means the end of the file only if it returns no bytes or a partial block.
                *done < buffer.len() && moved > 0 && moved.is_multiple_of(BLOCK_BYTES)
            }
            _ => false,
        }
    }
}

fn outcome(step: RequestStep, result: i32) -> Result<Outcome, i32> {
    match step {
        RequestStep::Open { .. } => {
            // SAFETY: the kernel has just created this descriptor for this request, and nothing else owns it.
            let file = File::from(unsafe { OwnedFd::from_raw_fd(result) });
            let len = file.metadata().map_err(|error| error.raw_os_error().unwrap_or(libc::EIO))?.len();
            Ok(Outcome::File { file, len })
        }
        RequestStep::Write { buffer, .. } => Ok(Outcome::Buffer(buffer)),
        RequestStep::Read { mut buffer, done, .. } => {
            buffer.truncate(done);
            Ok(Outcome::Buffer(buffer))
        }
        _ => Ok(Outcome::Done),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::IoId;

    const BLOCKS: i32 = 4;
    const BLOCK: i32 = BLOCK_BYTES as i32;
    const OWNER: Owner = Owner::Caller(IoId(1));

    /// Runs an operation whose steps complete with the given results, as pairs of write result and linked fsync result.
    /// Returns `Ok` with the final errno (0 for success), or `Err` with the byte offset at which the next step would
    /// start.
    fn ends(step: RequestStep, parts: &[(i32, i32)]) -> Result<i32, u64> {
        let mut request = Request::new(OWNER, "write", step);
        for (row, (main, sync)) in parts.iter().enumerate() {
            let linked = request.next_step(0).linked.is_some();
            let mut last = request.handle(false, *main);
            if linked {
                last = request.handle(true, *sync);
            }
            assert!(last, "nothing is left in flight");
            request = match request.finish() {
                Ok((_, outcome)) => {
                    assert_eq!(row + 1, parts.len(), "it ended early");
                    return Ok(match outcome {
                        Ok(Outcome::NoRoom(_)) => libc::ENOSPC,
                        Ok(_) => 0,
                        Err(error) => error.errno,
                    });
                }
                Err(request) => request,
            };
        }
        Err(match request.step {
            RequestStep::Write { done, .. } => done as u64,
            RequestStep::Zero { offset, .. } => offset,
            _ => panic!("only writes and zero-fills are tested"),
        })
    }

    fn write(mode: WriteMode) -> RequestStep {
        RequestStep::write(-1, 0, AlignedBuf::zeroed((BLOCKS * BLOCK) as usize), mode, None)
    }

    #[test]
    fn linked_write_and_fsync_results_are_both_checked() {
        let (all, linked) = (BLOCKS * BLOCK, || write(WriteMode::LinkedSync));
        assert_eq!(ends(linked(), &[(all, 0)]), Ok(0));
        assert_eq!(ends(linked(), &[(all, -libc::EIO)]), Ok(libc::EIO));
        assert_eq!(ends(linked(), &[(-libc::EIO, -libc::ECANCELED)]), Ok(libc::EIO));
        // An interrupted write is retried together with its fsync. An fsync is never retried.
        assert_eq!(ends(linked(), &[(-libc::EAGAIN, -libc::ECANCELED), (all, 0)]), Ok(0));
        assert_eq!(ends(linked(), &[(all, -libc::EAGAIN)]), Ok(libc::EAGAIN));
        // A short write cancels its fsync.
        assert_eq!(ends(linked(), &[(BLOCK, -libc::ECANCELED), (all - BLOCK, 0)]), Ok(0));
        assert_eq!(ends(linked(), &[(BLOCK, -libc::EIO)]), Ok(libc::EIO));
        // An fsync that was separated from its write still runs, and its error is reported only this once.
        assert_eq!(ends(linked(), &[(-libc::EAGAIN, -libc::EIO)]), Ok(libc::EIO));
    }

    #[test]
    fn gap_before_the_zeroes_is_allocated_or_else_zero_filled() {
        let step = || RequestStep::zero(-1, 3 * BLOCK as u64, BLOCK as u64, BLOCK as u64);
        assert_eq!(ends(step(), &[(0, 0)]), Err(3 * BLOCK as u64));
        assert_eq!(ends(step(), &[(-libc::EINTR, 0), (0, 0), (BLOCK, 0)]), Ok(0));
        assert_eq!(ends(step(), &[(-libc::ENOSPC, 0)]), Ok(libc::ENOSPC));
        assert_eq!(ends(step(), &[(-libc::EOPNOTSUPP, 0)]), Err(BLOCK as u64));
        assert_eq!(ends(step(), &[(-libc::EOPNOTSUPP, 0), (3 * BLOCK, 0)]), Ok(0));
    }

    /// When a disk fills up, a write may be short, and only the next write reports the error.
    #[test]
    fn short_write_is_continued_until_it_completes_or_fails() {
        for step in [
            || write(WriteMode::Dsync),
            || write(WriteMode::LinkedSync),
            || RequestStep::zero(-1, 0, (BLOCKS * BLOCK) as u64, 0),
        ] {
            let cancelled = -libc::ECANCELED;
            assert_eq!(ends(step(), &[(BLOCK + 512, cancelled)]), Err(BLOCK as u64), "by whole blocks");
            assert_eq!(ends(step(), &[(BLOCK, cancelled), (-libc::ENOSPC, cancelled)]), Ok(libc::ENOSPC));
            assert_eq!(ends(step(), &[(BLOCK, cancelled), (2 * BLOCK, cancelled), (BLOCK, 0)]), Ok(0));
            assert_eq!(ends(step(), &[(512, cancelled)]), Ok(libc::EIO), "a write without progress fails");
        }
    }
}
