//! A ring and its submission queue. All queued SQEs are submitted, using as many system calls as necessary.
//!
//! When the kernel is short of memory, it may consume only part of a submission. Links do not span submissions, so an
//! fsync that was left behind runs concurrently with its write instead of after it. The queue therefore notifies its
//! caller of where each partial submission ended.

use io_uring::types::{SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, squeue};
use std::io;
use std::time::Duration;

/// The maximum number of attempts to submit while the kernel is short of resources. They take a little over ten
/// seconds.
const SUBMIT_ATTEMPTS_MAX: usize = 10_000;
/// The number of attempts that are retried immediately. Later attempts pause, so that other processes can release
/// resources.
const IMMEDIATE_ATTEMPTS_MAX: usize = 100;
const PAUSE: Duration = Duration::from_millis(1);

/// Identifies an SQE by the number of SQEs that were pushed before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct EntryNumber(u64);

/// The ring, and the total number of SQEs that were pushed to it.
pub(super) struct Queue {
    pub(super) ring: IoUring,
    next: EntryNumber,
    /// The number that follows the device's last SQE. Later SQEs belong to the user of a shared ring.
    own_end: EntryNumber,
    /// Limits the number of SQEs that the next submission passes to the kernel.
    #[cfg(test)]
    pub(super) taken_max: Option<u32>,
}

impl Queue {
    pub(super) fn new(ring: IoUring) -> Queue {
        Queue {
            ring,
            next: EntryNumber::default(),
            own_end: EntryNumber::default(),
            #[cfg(test)]
            taken_max: None,
        }
    }

    /// Adds an SQE of the device to the next submission.
    ///
    /// # Panics
    /// Panics if the submission queue is full.
    ///
    /// # Safety
    /// The memory that the SQE points to and its descriptor must stay valid until its completion has been reaped.
    pub(super) unsafe fn push(&mut self, entry: &squeue::Entry) -> EntryNumber {
        let number = self.next;
        // SAFETY: the caller upholds this function's safety contract.
        unsafe { self.push_foreign(entry) };
        self.own_end = self.next;
        number
    }

    /// Like [`push`](Queue::push), for an SQE that does not belong to the device.
    ///
    /// # Safety
    /// The same as for `push`.
    pub(super) unsafe fn push_foreign(&mut self, entry: &squeue::Entry) {
        // SAFETY: the caller upholds this function's safety contract.
        let pushed = unsafe { self.ring.submission().push(entry) };
        assert!(pushed.is_ok(), "the caller keeps the SQEs in flight within the ring's capacity");
        self.next.0 += 1;
    }

    /// Returns whether an SQE of the device is waiting to be submitted.
    pub(super) fn has_own_queued(&mut self) -> bool {
        self.first_queued().is_some_and(|first| first.0 < self.own_end.0)
    }

    /// Returns the total number of SQEs that were pushed.
    #[cfg(test)]
    pub(super) const fn pushed(&self) -> u64 {
        self.next.0
    }

    fn first_queued(&mut self) -> Option<EntryNumber> {
        let queued = self.ring.submission().len() as u64;
        (queued > 0).then(|| EntryNumber(self.next.0 - queued))
    }

    /// Submits all SQEs and waits until `want` completions are available. After each partial submission, calls
    /// `left_behind` with the first SQE that the kernel did not consume.
    pub(super) fn enter(&mut self, want: usize, mut left_behind: impl FnMut(EntryNumber)) -> io::Result<()> {
        for attempt in 0..SUBMIT_ATTEMPTS_MAX {
            let submitted = self.submit(want);
            let left = self.first_queued().inspect(|first| left_behind(*first));
            match submitted {
                Ok(_) if left.is_none() => return Ok(()),
                Ok(_) => {}
                Err(error) if is_transient(&error) && attempt < IMMEDIATE_ATTEMPTS_MAX => std::thread::yield_now(),
                Err(error) if is_transient(&error) => std::thread::sleep(PAUSE),
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::from_raw_os_error(libc::EAGAIN))
    }

    /// Like [`enter`](Queue::enter), but waits for one completion and for at most `timeout`. After a partial submission,
    /// it submits the rest and does not wait.
    pub(super) fn wait(&mut self, timeout: Duration, mut left_behind: impl FnMut(EntryNumber)) -> io::Result<()> {
        let submitted = self.submit_and_sleep(timeout);
        let left = self.first_queued().inspect(|first| left_behind(*first));
        match submitted {
            Err(error) if !is_transient(&error) && error.raw_os_error() != Some(libc::ETIME) => Err(error),
            _ if left.is_some() => self.enter(0, left_behind),
            _ => Ok(()),
        }
    }

    fn submit(&mut self, want: usize) -> io::Result<usize> {
        #[cfg(test)]
        if let Some(most) = self.taken_max.take() {
            return self.submit_some(most);
        }
        self.ring.submit_and_wait(want)
    }

    fn submit_and_sleep(&mut self, timeout: Duration) -> io::Result<usize> {
        #[cfg(test)]
        if let Some(most) = self.taken_max.take() {
            return self.submit_some(most);
        }
        if timeout.is_zero() {
            // A timeout of zero would set a hardware timer, which takes microseconds in a virtual machine.
            let queued = self.ring.submission().len() as u32;
            return self.submit_some(queued);
        }
        self.ring.submitter().submit_with_args(1, &SubmitArgs::new().timespec(&Timespec::from(timeout)))
    }

    /// Submits `count` SQEs and lets the kernel post pending completions, without waiting.
    fn submit_some(&mut self, count: u32) -> io::Result<usize> {
        // SAFETY: the call passes no extra argument to the kernel, and the callers of `push` keep the SQEs valid.
        unsafe { self.ring.submitter().enter::<libc::sigset_t>(count, 0, EnterFlags::GETEVENTS.bits(), None) }
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY))
}

#[cfg(test)]
pub(super) mod tests {
    use crate::aligned::AlignedBuf;
    use crate::device::UringDisk;
    use crate::io::{BLOCK_BYTES, Directory, Disk, FileId, FileName, FilePath, IoId, IoOp, IoOutput, WriteMode};
    use raftyard_testkit::skip_without_io_uring;

    /// Opens a disk in a temporary directory, and creates an empty file on it.
    pub(in crate::device) fn disk_with_file() -> (UringDisk, FileId, tempfile::TempDir) {
        let program = std::env::current_exe().unwrap();
        let dir = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
        let mut disk = UringDisk::open(dir.path().to_owned(), 8).unwrap();
        let path = FilePath { directory: Directory::Root, name: FileName::Manifest };
        let Ok(IoOutput::File { file, .. }) = disk.execute(IoOp::Create(path)) else {
            panic!("cannot create the file")
        };
        (disk, file, dir)
    }

    /// Returns the total number of SQEs that two writes with a linked fsync need, if the kernel consumes only `taken`
    /// SQEs in the first submission.
    fn entries_of_two_writes(taken: Option<u32>) -> u64 {
        let (mut disk, file, _dir) = disk_with_file();
        let before = disk.backend.queue().next.0;
        for block in 0..2 {
            let buffer = AlignedBuf::zeroed(BLOCK_BYTES);
            let (offset, mode) = (block * BLOCK_BYTES as u64, WriteMode::LinkedSync);
            disk.submit(IoId(block), IoOp::Write { file, offset, buffer, mode });
        }
        disk.backend.queue().taken_max = taken;
        let mut written = 0;
        while written < 2 {
            disk.wait().unwrap();
            disk.completions(|_, result| written += u32::from(result.is_ok())).unwrap();
        }
        disk.backend.queue().next.0 - before
    }

    /// If a write and its fsync end up in different submissions, the fsync may complete before the write does.
    #[test]
    fn fsync_separated_from_its_write_is_repeated() {
        if skip_without_io_uring() {
            return;
        }

        let taken = [None, Some(1), Some(2), Some(3), Some(4)];
        assert_eq!(taken.map(entries_of_two_writes), [4, 5, 4, 5, 4]);
    }
}
