//! Lets one thread wait for both a socket and its futures.

use super::link::{self, WAIT_MAX};
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

/// A waker that makes at most one system call for each wait.
pub(super) struct Bell {
    fd: OwnedFd,
    has_rung: AtomicBool,
}

impl Bell {
    pub(super) fn new() -> io::Result<Arc<Bell>> {
        let fd = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Arc::new(Bell { fd, has_rung: AtomicBool::new(false) }))
    }

    /// Waits for the bell or the socket, and returns whether the socket is ready. The caller must poll its futures
    /// before the next wait.
    pub(super) fn wait(&self, socket: PollFd<'_>) -> bool {
        let mut fds = [PollFd::new(&self.fd, PollFlags::IN), socket];
        link::wait(&mut fds, WAIT_MAX);

        if !fds[0].revents().is_empty() {
            // In the opposite order, the read could consume the next ring and leave its flag set.
            let _ = rustix::io::read(&self.fd, &mut [0; 8]);
            self.has_rung.swap(false, Ordering::AcqRel);
        }

        !fds[1].revents().is_empty()
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.has_rung.swap(true, Ordering::AcqRel) {
            // The write can fail only if the counter overflows.
            let _ = rustix::io::write(&self.fd, &1_u64.to_ne_bytes());
        }
    }
}
