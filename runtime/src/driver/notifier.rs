//! Wakes a sleeping core through an eventfd, called the bell. Other threads signal it. Several
//! signals before the core wakes count as a single signal.

use rustix::event::{EventfdFlags, eventfd};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

#[cfg(feature = "executor")]
thread_local! {
    /// The id of this thread, if it runs a core. Unlike `std::thread::current`, this also works while a thread exits.
    static CORE_THREAD: std::cell::Cell<Option<std::thread::ThreadId>> = const { std::cell::Cell::new(None) };
}

/// An eventfd.
#[derive(Debug)]
pub(super) struct Notifier(OwnedFd);

impl Notifier {
    /// Creates an eventfd that has not been signalled.
    pub(super) fn new() -> io::Result<Notifier> {
        Ok(Notifier(eventfd(0, EventfdFlags::CLOEXEC)?))
    }

    /// Returns a function that wakes the current thread's core. The function can be called from any thread.
    pub(super) fn waker(self) -> impl Fn() + Send + Sync + 'static {
        #[cfg(feature = "executor")]
        let thread = std::thread::current().id();
        #[cfg(feature = "executor")]
        CORE_THREAD.set(Some(thread));
        move || {
            #[cfg(feature = "executor")]
            if CORE_THREAD.get() == Some(thread) && super::tasks::wake_here() {
                return;
            }
            self.ring();
        }
    }

    /// Signals the eventfd, from any thread. This is one system call, which could only block after 2^64 unread signals.
    pub(super) fn ring(&self) {
        rustix::io::write(&self.0, &1u64.to_ne_bytes()).expect("writing to an eventfd cannot fail");
    }
}

impl AsFd for Notifier {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
