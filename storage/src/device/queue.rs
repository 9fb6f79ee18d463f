//! A ring and its submission queue. All queued SQEs are submitted, using as many system calls as necessary.
//!
//! When the kernel is short of memory, it may consume only part of a submission. Links do not span submissions, so an
//! fsync that was left behind runs concurrently with its write instead of after it. The queue therefore notifies its
//! caller of where each partial submission ended.

use io_uring::{IoUring, squeue};
use std::io;
use std::time::Duration;

/// The maximum number of attempts to submit while the kernel is short of resources. They take a little over ten
/// seconds.
const SUBMIT_ATTEMPTS_MAX: usize = 10_000;
/// The number of attempts that are retried immediately. Later attempts pause, so that other processes can release
/// resources.
const HASTY_ATTEMPTS_MAX: usize = 100;
const PAUSE: Duration = Duration::from_millis(1);

/// Identifies an SQE by the number of SQEs that were pushed before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EntryNumber(u64);

/// The ring, and the total number of SQEs that were pushed to it.
pub(super) struct Queue {
    pub(super) ring: IoUring,
    next: EntryNumber,
    /// Limits the number of SQEs that the next submission passes to the kernel.
    #[cfg(test)]
    pub(super) taken_max: Option<u32>,
}

impl Queue {
    pub(super) fn new(ring: IoUring) -> Queue {
        Queue {
            ring,
            next: EntryNumber::default(),
            #[cfg(test)]
            taken_max: None,
        }
    }

    /// Adds an SQE to the next submission.
    ///
    /// # Panics
    /// Panics if the submission queue is full.
    ///
    /// # Safety
    /// The memory that the SQE points to and its descriptor must stay valid until its completion has been reaped.
    pub(super) unsafe fn push(&mut self, entry: &squeue::Entry) -> EntryNumber {
        // SAFETY: the caller upholds this function's safety contract.
        let pushed = unsafe { self.ring.submission().push(entry) };
        assert!(pushed.is_ok(), "the caller keeps the SQEs in flight within the ring's capacity");
        let number = self.next;
        self.next.0 += 1;
        number
    }

    /// Submits all SQEs and waits until `want` completions are available. After each partial submission, calls
    /// `left_behind` with the first SQE that the kernel did not consume.
    pub(super) fn enter(&mut self, want: usize, mut left_behind: impl FnMut(EntryNumber)) -> io::Result<()> {
        for attempt in 0..SUBMIT_ATTEMPTS_MAX {
            let submitted = self.submit(want);
            let left = self.ring.submission().len() as u64;
            if left > 0 {
                left_behind(EntryNumber(self.next.0 - left));
            }
            match submitted {
                Ok(_) if left == 0 => return Ok(()),
                Ok(_) => {}
                Err(error) if is_transient(&error) && attempt < HASTY_ATTEMPTS_MAX => std::thread::yield_now(),
                Err(error) if is_transient(&error) => std::thread::sleep(PAUSE),
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::from_raw_os_error(libc::EAGAIN))
    }

    fn submit(&mut self, want: usize) -> io::Result<usize> {
        #[cfg(test)]
        if let Some(most) = self.taken_max.take() {
            // SAFETY: the call passes no extra argument to the kernel.
            return unsafe { self.ring.submitter().enter::<libc::sigset_t>(most, 0, 0, None) };
        }
        self.ring.submit_and_wait(want)
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY))
}

#[cfg(test)]
mod tests {
    use crate::aligned::AlignedBuf;
    use crate::device::UringDisk;
    use crate::io::{BLOCK_BYTES, Directory, Disk, FileName, FilePath, IoId, IoOp, IoOutput, WriteMode};

    /// Returns the total number of SQEs that two writes with a linked fsync need, if the kernel consumes only `taken`
    /// SQEs in the first submission.
    fn entries_of_two_writes(taken: Option<u32>) -> u64 {
        let program = std::env::current_exe().unwrap();
        let dir = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let mut disk = UringDisk::open(dir.path().to_owned(), 8).unwrap();
        let path = FilePath { directory: Directory::Root, name: FileName::Manifest };
        let Ok(IoOutput::File { file, .. }) = disk.execute(IoOp::Create(path)) else {
            panic!("cannot create the file")
        };
        let before = disk.queue.next.0;
        for block in 0..2 {
            let buffer = AlignedBuf::zeroed(BLOCK_BYTES);
            let (offset, mode) = (block * BLOCK_BYTES as u64, WriteMode::LinkedSync);
            disk.submit(IoId(block), IoOp::Write { file, offset, buffer, mode });
        }
        disk.queue.taken_max = taken;
        let mut written = 0;
        while written < 2 {
            disk.wait().unwrap();
            disk.completions(|_, result| written += u32::from(result.is_ok())).unwrap();
        }
        disk.queue.next.0 - before
    }

    /// If a write and its fsync end up in different submissions, the fsync may complete before the write does.
    #[test]
    fn a_sync_that_was_left_behind_is_repeated_after_its_write() {
        let taken = [None, Some(1), Some(2), Some(3), Some(4)];
        assert_eq!(taken.map(entries_of_two_writes), [4, 5, 4, 5, 4]);
        #[cfg(raftyard_planted)]
        {
            use raftyard_raft::planted::{Bug, plant};
            plant(Some(Bug::PartedSyncCounts));
            assert_eq!(entries_of_two_writes(Some(1)), 4, "the planted bug skips the second fsync");
            plant(None);
        }
    }
}
