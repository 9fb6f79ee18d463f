//! The tasks that a queue must poll, and the eventfd that announces them. Cores use only this part of a queue.

use crate::codes::RAFTYARD_HOST;
use crate::error::{Error, Result};
use crate::lock;
use std::collections::VecDeque;
use std::ffi::c_int;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::sync::Mutex;
use std::time::Duration;

pub(super) struct ReadyList {
    state: Mutex<State>,
    eventfd: File,
}

#[derive(Default)]
struct State {
    /// A key may be outdated, which only causes a needless poll.
    keys: VecDeque<usize>,
    /// Whether the eventfd has been written, or is about to be.
    is_signalled: bool,
}

impl ReadyList {
    pub(super) fn new() -> Result<ReadyList> {
        // SAFETY: the call has no pointer arguments.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if fd < 0 {
            return Err(Error::new(RAFTYARD_HOST, format!("cannot create an eventfd: {}", io::Error::last_os_error())));
        }
        // SAFETY: the descriptor is new, so it has no other owner.
        Ok(ReadyList { state: Mutex::default(), eventfd: unsafe { File::from_raw_fd(fd) } })
    }

    pub(super) fn push(&self, key: usize) {
        let mut state = lock(&self.state);
        state.keys.push_back(key);
        let was_signalled = std::mem::replace(&mut state.is_signalled, true);
        drop(state);
        if !was_signalled {
            self.signal();
        }
    }

    /// Moves the oldest keys to `taken`.
    pub(super) fn take(&self, count_max: usize, taken: &mut Vec<usize>) {
        let keys = &mut lock(&self.state).keys;
        taken.extend(keys.drain(..keys.len().min(count_max)));
    }

    /// Makes the eventfd unreadable until a task becomes ready. Returns true if that has already happened.
    pub(super) fn reset_signal(&self) -> bool {
        // The read fails if the counter is zero.
        let _ = (&self.eventfd).read(&mut [0; 8]);
        let mut state = lock(&self.state);
        let is_ready = !state.keys.is_empty();
        state.is_signalled = is_ready;
        drop(state);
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
        // The write fails only if the counter is full, and the descriptor is then readable.
        let _ = (&self.eventfd).write(&1_u64.to_ne_bytes());
    }
}

impl AsRawFd for ReadyList {
    fn as_raw_fd(&self) -> RawFd {
        self.eventfd.as_raw_fd()
    }
}
