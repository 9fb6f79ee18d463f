//! Passes a device's [system calls](super::syscall) to io_uring or to the [epoll driver](super::epoll).

use super::IoDriver;
use super::epoll::Epoll;
use super::fixed::FixedBuffers;
use super::queue::{EntryNumber, Queue};
use super::syscall::Submission;
use crate::aligned::AlignedBuf;
use io_uring::IoUring;
use io_uring::squeue::Flags;
use rustix::thread::CpuSet;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

#[expect(clippy::large_enum_variant, reason = "a device has one backend, and the ring is on the hot path")]
pub(super) enum Backend {
    Uring { queue: Queue, fixed: FixedBuffers },
    Epoll(Box<Epoll>),
}

impl Backend {
    /// Creates the backend for `driver`. If `Auto` has to fall back, the error of `build_ring` is returned too. Disk
    /// threads run on `cpus`.
    pub(super) fn new(
        driver: IoDriver,
        cpus: Option<CpuSet>,
        build_ring: impl FnOnce() -> io::Result<IoUring>,
    ) -> io::Result<(Backend, Option<io::Error>)> {
        let ring = matches!(driver, IoDriver::Auto | IoDriver::IoUring).then(build_ring);

        let ring_error = match ring {
            Some(Ok(ring)) => {
                let fixed = FixedBuffers::new(&ring);
                return Ok((Backend::Uring { queue: Queue::new(ring), fixed }, None));
            }
            Some(Err(error)) if driver == IoDriver::IoUring => return Err(error),
            Some(Err(error)) => Some(error),
            None => None,
        };

        let epoll = Epoll::new(cpus, driver == IoDriver::EpollBuffered)?;
        Ok((Backend::Epoll(Box::new(epoll)), ring_error))
    }

    pub(super) fn register_eventfd(&mut self, eventfd: BorrowedFd<'_>) -> io::Result<()> {
        match self {
            Backend::Uring { queue, .. } => queue.ring.submitter().register_eventfd(eventfd.as_raw_fd()),
            Backend::Epoll(epoll) => epoll.workers.register_eventfd(eventfd),
        }
    }

    /// Returns the buffer's row in the ring's table, if the buffer is registered.
    pub(super) fn buffer_row(&mut self, buffer: &mut AlignedBuf) -> Option<u16> {
        match self {
            Backend::Uring { queue, fixed } => fixed.row(queue, buffer),
            Backend::Epoll(_) => None,
        }
    }

    /// Queues a step of a disk operation, and returns the number of its last SQE. A step is urgent if a commit may be
    /// waiting for it.
    ///
    /// # Safety
    /// The memory and the descriptors of the calls must stay valid until their completions have been returned.
    pub(super) unsafe fn push(&mut self, submission: Submission, is_urgent: bool) -> EntryNumber {
        let queue = match self {
            Backend::Uring { queue, .. } => queue,
            Backend::Epoll(epoll) => {
                // SAFETY: the caller upholds this function's safety contract.
                unsafe { epoll.workers.push(submission, is_urgent) };
                return EntryNumber::default();
            }
        };

        let mut entry = submission.call.to_sqe().user_data(submission.user_data);
        if let Some((sync, user_data)) = submission.linked {
            // SAFETY: the caller upholds this function's safety contract.
            unsafe { queue.push(&entry.flags(Flags::IO_LINK)) };
            entry = sync.to_sqe().user_data(user_data);
        }

        // SAFETY: the caller upholds this function's safety contract.
        unsafe { queue.push(&entry) }
    }

    /// Starts the queued calls. If `waits` is set, it then sleeps until a completion is available. [`Queue::enter`]
    /// describes `left_behind`.
    pub(super) fn enter(&mut self, waits: bool, left_behind: impl FnMut(EntryNumber)) -> io::Result<()> {
        match self {
            Backend::Uring { queue, .. } => {
                if waits || !queue.ring.submission().is_empty() {
                    queue.enter(waits.into(), left_behind)?;
                }
            }
            Backend::Epoll(epoll) => {
                epoll.flush();
                while waits && !epoll.has_completions() {
                    epoll.wait(None)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the user data and the result of the next completed call.
    #[inline]
    pub(super) fn poll_completion(&mut self) -> Option<(u64, i32)> {
        match self {
            Backend::Uring { queue, .. } => {
                queue.ring.completion().next().map(|entry| (entry.user_data(), entry.result()))
            }
            Backend::Epoll(epoll) => epoll.poll_completion(),
        }
    }

    #[cfg(test)]
    pub(super) fn queue(&mut self) -> &mut Queue {
        let Backend::Uring { queue, .. } = self else { panic!("the test needs io_uring") };
        queue
    }
}
