//! One operation in flight: what it hands to the ring, what it keeps alive meanwhile, and what its completions mean.

use super::Owner;
use super::queue::EntryNumber;
use crate::aligned::AlignedBuf;
use crate::io::{BLOCK_BYTES, IoError, WriteMode};
use io_uring::squeue::{self, Flags};
use io_uring::{opcode, types};
use raftyard_raft::planted::{Bug, planted};
use std::ffi::CString;
use std::fs::File;
use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::LazyLock;
use std::time::Instant;

/// Zeroes are written in pieces of at most this many bytes.
const ZERO_PIECE_BYTES: usize = 4 << 20;
/// They all come from here. It is only ever read, so that it takes no memory beside the kernel's page of zeroes.
static ZEROES: LazyLock<AlignedBuf> = LazyLock::new(|| AlignedBuf::zeroed(ZERO_PIECE_BYTES));
/// How often an operation that was interrupted is tried again.
const ATTEMPTS_MAX: u16 = 1000;
/// Marks the completion of a linked sync; the rest of the user data is the request's place.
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
    /// Its last entry in the ring.
    last: EntryNumber,
    /// Invariant: set from when the kernel took a write without the sync linked to it until another sync began after the write
    /// had ended. What the first one says of durability means nothing.
    parted: bool,
}

/// What is to be done, and the memory the kernel works on until it is done.
pub(super) enum RequestStep {
    Open {
        directory: RawFd,
        name: CString,
        create: bool,
    },
    Close {
        fd: RawFd,
    },
    /// `place`: that of the buffer in the ring's table, if it has one. Another may have it when a second part begins.
    Write {
        fd: RawFd,
        offset: u64,
        buffer: AlignedBuf,
        done: usize,
        mode: WriteMode,
        place: Option<u16>,
        began: Instant,
    },
    Read {
        fd: RawFd,
        offset: u64,
        buffer: AlignedBuf,
        done: usize,
    },
    Zero {
        fd: RawFd,
        offset: u64,
        left: u64,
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

/// What a finished operation leaves.
pub(super) enum Outcome {
    Done,
    Buffer(AlignedBuf),
    NoRoom(AlignedBuf),
    File { file: File, len: u64 },
}

/// The request a completion belongs to, and whether it is that of a linked sync.
pub(super) fn place_and_part(user_data: u64) -> (usize, bool) {
    let place = usize::try_from(user_data & !PART_SYNC).expect("a place in a vector");
    (place, user_data & PART_SYNC != 0)
}

impl RequestStep {
    pub(super) fn open(directory: RawFd, name: CString, create: bool) -> RequestStep {
        RequestStep::Open { directory, name, create }
    }

    pub(super) fn close(file: File) -> RequestStep {
        RequestStep::Close { fd: file.into_raw_fd() }
    }

    pub(super) fn write(
        fd: RawFd,
        offset: u64,
        buffer: AlignedBuf,
        mode: WriteMode,
        place: Option<u16>,
    ) -> RequestStep {
        assert_aligned(offset, buffer.len() as u64);
        RequestStep::Write { fd, offset, buffer, done: 0, mode, place, began: Instant::now() }
    }

    pub(super) fn read(fd: RawFd, offset: u64, buffer: AlignedBuf) -> RequestStep {
        assert_aligned(offset, buffer.len() as u64);
        RequestStep::Read { fd, offset, buffer, done: 0 }
    }

    pub(super) fn zero(fd: RawFd, offset: u64, len: u64) -> RequestStep {
        assert_aligned(offset, len);
        RequestStep::Zero { fd, offset, left: len }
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
}

/// Bytes of the next piece where so many zeroes are left.
fn zero_piece(left: u64) -> usize {
    usize::try_from(left).unwrap_or(usize::MAX).min(ZERO_PIECE_BYTES)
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
            parted: false,
        }
    }

    /// The ring entries of the next part.
    pub(super) fn entries(&mut self, place: u64) -> [Option<squeue::Entry>; 2] {
        if let (true, RequestStep::Write { fd, .. }) = (self.parted, &self.step) {
            (self.parted, self.parts_left) = (false, 1);
            return [Some(sync_entry(*fd, true).user_data(place | PART_SYNC)), None];
        }
        (self.main, self.sync) = (0, 0);
        if let RequestStep::Write { fd, offset, buffer, done, mode, place: fixed, .. } = &mut self.step {
            let (mode, at) = (*mode, *offset + *done as u64);
            let write = write_entry(*fd, at, &buffer[*done..], mode, fixed.take()).user_data(place);
            if mode != WriteMode::LinkedSync {
                self.parts_left = 1;
                return [Some(write), None];
            }
            // Linked: the sync starts when the write ended, and is cancelled if that failed or fell short.
            let sync = sync_entry(*fd, true).user_data(place | PART_SYNC);
            self.parts_left = 2;
            return [Some(write.flags(Flags::IO_LINK)), Some(sync)];
        }
        let entry = match &mut self.step {
            RequestStep::Open { directory, name, create } => {
                let create = if *create { libc::O_CREAT | libc::O_EXCL } else { 0 };
                let flags = libc::O_RDWR | libc::O_DIRECT | libc::O_CLOEXEC | create;
                opcode::OpenAt::new(types::Fd(*directory), name.as_ptr()).flags(flags).mode(0o600).build()
            }
            RequestStep::Close { fd } => opcode::Close::new(types::Fd(*fd)).build(),
            RequestStep::Write { .. } => unreachable!("taken above"),
            RequestStep::Read { fd, offset, buffer, done } => {
                let (at, rest) = (*offset + *done as u64, &mut buffer[*done..]);
                opcode::Read::new(types::Fd(*fd), rest.as_mut_ptr(), io_len(rest.len())).offset(at).build()
            }
            RequestStep::Zero { fd, offset, left } => {
                opcode::Write::new(types::Fd(*fd), ZEROES.as_ptr(), io_len(zero_piece(*left))).offset(*offset).build()
            }
            RequestStep::Sync { fd, data_only } => sync_entry(*fd, *data_only),
            RequestStep::Rename { from_directory, from, to_directory, to } => {
                let (from_fd, to_fd) = (types::Fd(*from_directory), types::Fd(*to_directory));
                opcode::RenameAt::new(from_fd, from.as_ptr(), to_fd, to.as_ptr()).build()
            }
            RequestStep::Remove { directory, name } => {
                opcode::UnlinkAt::new(types::Fd(*directory), name.as_ptr()).build()
            }
        };
        self.parts_left = 1;
        [Some(entry.user_data(place)), None]
    }

    /// The next of its entries is in the ring.
    pub(super) fn pushed(&mut self, entry: EntryNumber) {
        self.last = entry;
    }

    /// A submission ended before this entry: if that is between a write and its sync, they are no pair.
    pub(super) fn part(&mut self, first_left: EntryNumber) {
        self.parted |= self.parts_left == 2 && self.last == first_left;
    }

    /// The open file that it works on. A close is the end of one, and works on none.
    pub(super) fn file(&self) -> Option<RawFd> {
        match &self.step {
            RequestStep::Write { fd, .. }
            | RequestStep::Read { fd, .. }
            | RequestStep::Zero { fd, .. }
            | RequestStep::Sync { fd, .. } => Some(*fd),
            _ => None,
        }
    }

    /// The file that it closes.
    pub(super) fn closes(&self) -> Option<RawFd> {
        match &self.step {
            RequestStep::Close { fd } => Some(*fd),
            _ => None,
        }
    }

    /// How it writes, and since when, if it does.
    pub(super) fn write(&self) -> Option<(WriteMode, Instant)> {
        match &self.step {
            RequestStep::Write { mode, began, .. } => Some((*mode, *began)),
            _ => None,
        }
    }

    /// Bytes the part in flight moves if it succeeds.
    fn expected(&self) -> usize {
        match &self.step {
            RequestStep::Write { buffer, done, .. } => buffer.len() - done,
            RequestStep::Zero { left, .. } => zero_piece(*left),
            _ => 0,
        }
    }

    /// Takes one completion. True when it was the last of this part.
    pub(super) fn handle(&mut self, sync_part: bool, result: i32) -> bool {
        if sync_part {
            self.sync = result;
        } else {
            self.main = result;
        }
        self.parts_left -= 1;
        self.parts_left == 0
    }

    /// The outcome, or `Err` with the request itself if it has to go on.
    #[expect(clippy::result_large_err, reason = "it is no error, and goes back to where it came from")]
    pub(super) fn finish(mut self) -> Result<(Owner, Result<Outcome, IoError>), Request> {
        let (owner, operation) = (self.owner, self.operation);
        // A sync that was parted from its write ran beside it, whatever became of that.
        let sync_failed = self.sync < 0 && self.sync != -libc::ECANCELED;
        let errno = match (self.main, self.sync) {
            (_, sync) if sync_failed => -sync,
            (main, _) if main < 0 => -main,
            (main, _) if self.is_stuck(main) => libc::EIO,
            // The next part has a sync of its own.
            (main, sync) if sync == -libc::ECANCELED && self.falls_short(main) => 0,
            (_, sync) if sync < 0 => -sync,
            _ => 0,
        };
        // A close that was interrupted has closed the file all the same; a second one could hit another. A sync is never
        // tried again, its own or the one linked to a write: the first may have dropped what it could not write.
        let repeatable =
            self.main < 0 && !sync_failed && !matches!(self.step, RequestStep::Close { .. } | RequestStep::Sync { .. });
        if matches!(errno, libc::EINTR | libc::EAGAIN) && repeatable && self.attempts < ATTEMPTS_MAX {
            self.attempts += 1;
            self.parted = false;
            return Err(self);
        }
        if errno != 0 {
            let error = IoError { operation, errno };
            let no_room = self.main < 0 && !sync_failed && matches!(errno, libc::ENOSPC | libc::EDQUOT);
            return Ok(match self.step {
                RequestStep::Write { buffer, .. } if no_room && matches!(owner, Owner::Caller(_)) => {
                    (owner, Ok(Outcome::NoRoom(buffer)))
                }
                _ => (owner, Err(error)),
            });
        }
        if self.goes_on() {
            self.parted = false;
            return Err(self);
        }
        if self.parted && !planted(Bug::PartedSyncCounts) {
            return Err(self);
        }
        let outcome = outcome(self.step, self.main).map_err(|errno| IoError { operation, errno });
        Ok((owner, outcome))
    }

    /// A short write is no error yet: on a disk that gets full it is the next one that says so.
    fn falls_short(&self, moved: i32) -> bool {
        matches!(self.step, RequestStep::Write { .. } | RequestStep::Zero { .. }) && (moved as usize) < self.expected()
    }

    /// It would begin again where it began.
    fn is_stuck(&self, moved: i32) -> bool {
        self.falls_short(moved) && moved < BLOCK_BYTES as i32
    }

    /// Notes what a part did. True if there is more to do.
    fn goes_on(&mut self) -> bool {
        let moved = usize::try_from(self.main).expect("errors were taken before");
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
                // A read ends at the file's end only when it says so, by nothing or by part of a block.
                *done < buffer.len() && moved > 0 && moved.is_multiple_of(BLOCK_BYTES)
            }
            _ => false,
        }
    }
}

fn outcome(step: RequestStep, result: i32) -> Result<Outcome, i32> {
    match step {
        RequestStep::Open { .. } => {
            // SAFETY: the kernel has just made this descriptor for us; nobody else knows it.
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

fn write_entry(fd: RawFd, offset: u64, buffer: &[u8], mode: WriteMode, place: Option<u16>) -> squeue::Entry {
    let flags = if matches!(mode, WriteMode::Dsync | WriteMode::Adaptive) { libc::RWF_DSYNC } else { 0 };
    let (fd, start, len) = (types::Fd(fd), buffer.as_ptr(), io_len(buffer.len()));
    match place {
        Some(place) => opcode::WriteFixed::new(fd, start, len, place).offset(offset).rw_flags(flags).build(),
        None => opcode::Write::new(fd, start, len).offset(offset).rw_flags(flags).build(),
    }
}

fn sync_entry(fd: RawFd, data_only: bool) -> squeue::Entry {
    let flags = if data_only { types::FsyncFlags::DATASYNC } else { types::FsyncFlags::empty() };
    opcode::Fsync::new(types::Fd(fd)).flags(flags).build()
}

fn io_len(len: usize) -> u32 {
    u32::try_from(len).expect("a buffer is smaller than 4 GiB")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::IoId;

    const BLOCKS: i32 = 4;
    const BLOCK: i32 = BLOCK_BYTES as i32;
    const OWNER: Owner = Owner::Caller(IoId(1));

    /// What becomes of an operation whose parts end so, each with the result of its write and that of the linked sync: the
    /// bytes at which its next part begins, or the error it ends with, 0 for none.
    fn ends(step: RequestStep, parts: &[(i32, i32)]) -> Result<i32, u64> {
        let mut request = Request::new(OWNER, "write", step);
        for (place, (main, sync)) in parts.iter().enumerate() {
            let linked = request.entries(0).into_iter().flatten().count() == 2;
            let mut last = request.handle(false, *main);
            if linked {
                last = request.handle(true, *sync);
            }
            assert!(last, "nothing is left in flight");
            request = match request.finish() {
                Ok((_, outcome)) => {
                    assert_eq!(place + 1, parts.len(), "it ended early");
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
            _ => panic!("only these were begun"),
        })
    }

    fn write(mode: WriteMode) -> RequestStep {
        RequestStep::write(-1, 0, AlignedBuf::zeroed((BLOCKS * BLOCK) as usize), mode, None)
    }

    #[test]
    fn a_linked_pair_is_judged_link_by_link() {
        let (all, linked) = (BLOCKS * BLOCK, || write(WriteMode::LinkedSync));
        assert_eq!(ends(linked(), &[(all, 0)]), Ok(0));
        assert_eq!(ends(linked(), &[(all, -libc::EIO)]), Ok(libc::EIO));
        assert_eq!(ends(linked(), &[(-libc::EIO, -libc::ECANCELED)]), Ok(libc::EIO));
        // A write that did not begin begins again with its sync; a sync is never tried again.
        assert_eq!(ends(linked(), &[(-libc::EAGAIN, -libc::ECANCELED), (all, 0)]), Ok(0));
        assert_eq!(ends(linked(), &[(all, -libc::EAGAIN)]), Ok(libc::EAGAIN));
        // What fell short cancelled its sync.
        assert_eq!(ends(linked(), &[(BLOCK, -libc::ECANCELED), (all - BLOCK, 0)]), Ok(0));
        assert_eq!(ends(linked(), &[(BLOCK, -libc::EIO)]), Ok(libc::EIO));
        // One that was parted from its write ran all the same, and says once only what the disk lost.
        assert_eq!(ends(linked(), &[(-libc::EAGAIN, -libc::EIO)]), Ok(libc::EIO));
    }

    /// Where a disk gets full a write may come back short, and only the next one says why.
    #[test]
    fn what_falls_short_goes_on_and_finds_out_why() {
        for step in [
            || write(WriteMode::Dsync),
            || write(WriteMode::LinkedSync),
            || RequestStep::zero(-1, 0, (BLOCKS * BLOCK) as u64),
        ] {
            let cancelled = -libc::ECANCELED;
            assert_eq!(ends(step(), &[(BLOCK + 512, cancelled)]), Err(BLOCK as u64), "by whole blocks");
            assert_eq!(ends(step(), &[(BLOCK, cancelled), (-libc::ENOSPC, cancelled)]), Ok(libc::ENOSPC));
            assert_eq!(ends(step(), &[(BLOCK, cancelled), (2 * BLOCK, cancelled), (BLOCK, 0)]), Ok(0));
            assert_eq!(ends(step(), &[(512, cancelled)]), Ok(libc::EIO), "it would never end");
        }
    }
}
