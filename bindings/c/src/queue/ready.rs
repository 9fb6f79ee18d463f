//! The tasks that a queue must poll, and the eventfd that announces them. Cores use only this part of a queue,
//! so it has no lock.

use crate::codes::RAFTYARD_HOST;
use crate::error::{Error, Result};
use crossbeam_queue::SegQueue;
use std::ffi::c_int;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::time::Duration;

pub(super) struct ReadyList {
    /// A key may be outdated, which only causes a needless poll.
    keys: SegQueue<usize>,
    /// The tasks that have become idle without a result. They wake no thread, and later requests reuse them.
    finished: SegQueue<usize>,
    /// Whether the eventfd has been written, or is about to be.
    is_signalled: AtomicBool,
    eventfd: File,
}

impl ReadyList {
    pub(super) fn new() -> Result<ReadyList> {
        // SAFETY: the call has no pointer arguments.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if fd < 0 {
            return Err(Error::new(RAFTYARD_HOST, format!("cannot create an eventfd: {}", io::Error::last_os_error())));
        }
        // SAFETY: the descriptor is new, so it has no other owner.
        let eventfd = unsafe { File::from_raw_fd(fd) };
        Ok(ReadyList {
            keys: SegQueue::new(),
            finished: SegQueue::new(),
            is_signalled: AtomicBool::new(false),
            eventfd,
        })
    }

    pub(super) fn push(&self, key: usize) {
        self.keys.push(key);

        // Either this thread sees the cleared flag, or `reset_signal` sees the key.
        fence(Ordering::SeqCst);
        if !self.is_signalled.load(Ordering::Relaxed) {
            self.signal();
        }
    }

    /// Moves the oldest keys to `taken`.
    pub(super) fn take(&self, count_max: usize, taken: &mut Vec<usize>) {
        taken.extend(std::iter::from_fn(|| self.keys.pop()).take(count_max));
    }

    pub(super) fn push_finished(&self, key: usize) {
        self.finished.push(key);
    }

    pub(super) fn pop_finished(&self) -> Option<usize> {
        self.finished.pop()
    }

    /// Makes the eventfd unreadable until a task becomes ready. Returns true if that has already happened.
    pub(super) fn reset_signal(&self) -> bool {
        // The read fails if the counter is zero.
        let _ = (&self.eventfd).read(&mut [0; 8]);
        self.is_signalled.store(false, Ordering::Release);
        fence(Ordering::SeqCst);

        let is_ready = !self.keys.is_empty();
        if is_ready {
            self.signal();
        }
        is_ready
    }

    /// May return early, for example after a signal.
    pub(super) fn wait(&self, timeout: Option<Duration>) {
        let mut descriptor = libc::pollfd { fd: self.eventfd.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let timeout = timeout.map_or(-1, |timeout| timeout.as_micros().div_ceil(1000).try_into().unwrap_or(c_int::MAX));
        // SAFETY: the pointer refers to one initialised entry.
        unsafe { libc::poll(&raw mut descriptor, 1, timeout) };
    }

    fn signal(&self) {
        if self.is_signalled.swap(true, Ordering::AcqRel) {
            return;
        }

        // The write fails only if the counter is full, and the descriptor is then readable.
        let _ = (&self.eventfd).write(&1_u64.to_ne_bytes());
    }
}

impl AsRawFd for ReadyList {
    fn as_raw_fd(&self) -> RawFd {
        self.eventfd.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_poller_misses_no_key_of_concurrent_threads() {
        const THREADS: usize = 4;
        const KEYS: usize = 20_000;
        let list = &ReadyList::new().unwrap();
        let mut taken = Vec::new();

        std::thread::scope(|scope| {
            for first in 0..THREADS {
                scope.spawn(move || (first..KEYS).step_by(THREADS).for_each(|key| list.push(key)));
            }

            while taken.len() < KEYS {
                list.wait(None);
                list.take(7, &mut taken);
                list.reset_signal();
            }
        });

        taken.sort_unstable();
        assert!(taken.into_iter().eq(0..KEYS));
    }
}
