//! The driver for hosts without io_uring. It produces the completions that a ring would produce: the core's thread
//! performs the calls on sockets when epoll reports them ready, and workers perform the blocking calls on files.
//!
//! The driver never interprets a result. Retries, short writes and failed fsyncs are handled above it, by the same code
//! as for io_uring.

mod blocking;
mod sockets;
mod workers;

pub use blocking::write_durably;

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use rustix::thread::CpuSet;
use rustix::time::{Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec};
use sockets::Sockets;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::{Duration, Instant};
use workers::Workers;

/// Maximum number of events per system call.
const EVENTS_MAX: usize = 1024;
/// A longer sleep ends early, which keeps the arithmetic on times in range.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// All other tokens are the descriptors of sockets.
const WORKERS: Token = Token(usize::MAX - 1);
const TIMER: Token = Token(usize::MAX - 2);

pub(super) struct Epoll {
    pub(super) sockets: Sockets,
    pub(super) workers: Workers,
    poll: Poll,
    events: Events,
    /// The timeout of `epoll_wait` is in milliseconds, which is too coarse for a core's deadlines.
    timer: OwnedFd,
    /// The time at which the timer expires, if it is set.
    alarm: Option<Instant>,
}

// The public device has these traits. Only the handles of the threads lack them, and a panic cannot corrupt a handle.
impl UnwindSafe for Epoll {}
impl RefUnwindSafe for Epoll {}

impl Epoll {
    /// Creates a driver whose workers run on `cpus`.
    pub(super) fn new(cpus: Option<CpuSet>, is_buffered: bool) -> io::Result<Epoll> {
        let poll = Poll::new()?;
        let sockets = Sockets::new(poll.registry().try_clone()?);
        let workers = Workers::new(Waker::new(poll.registry(), WORKERS)?, cpus, is_buffered)?;

        let timer = rustix::time::timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        poll.registry().register(&mut SourceFd(&timer.as_raw_fd()), TIMER, Interest::READABLE)?;

        Ok(Epoll { sockets, workers, poll, events: Events::with_capacity(EVENTS_MAX), timer, alarm: None })
    }

    /// Starts the queued calls. As with a ring, a send that fits into its socket's buffer completes here.
    pub(super) fn flush(&mut self) {
        self.sockets.perform_ready_calls();
        self.workers.dispatch();
    }

    /// Flushes, and sleeps until a call completes, but no longer than `timeout`. It may return early.
    pub(super) fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        self.flush();

        let sleeps = !self.has_completions() && timeout != Some(Duration::ZERO);
        if let Some(timeout) = timeout.filter(|_| sleeps) {
            self.wake_within(timeout.min(SLEEP_MAX))?;
        }

        match self.poll.poll(&mut self.events, (!sleeps).then_some(Duration::ZERO)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(()),
            result => result?,
        }

        for event in &self.events {
            match event.token() {
                WORKERS => {}
                TIMER => self.alarm = None,
                _ => self.sockets.handle_event(event),
            }
        }

        self.sockets.perform_ready_calls();
        Ok(())
    }

    /// Setting a timer is expensive in a virtual machine, so a timer that expires too early is kept.
    fn wake_within(&mut self, timeout: Duration) -> io::Result<()> {
        let wake_by = Instant::now() + timeout;
        if self.alarm.is_some_and(|alarm| alarm <= wake_by) {
            return Ok(());
        }

        let it_value = Timespec::try_from(timeout).expect("the timeout is at most SLEEP_MAX");
        let once = Itimerspec { it_interval: Timespec::default(), it_value };
        rustix::time::timerfd_settime(&self.timer, TimerfdTimerFlags::empty(), &once)?;

        self.alarm = Some(wake_by);
        Ok(())
    }

    /// Returns whether a call is known to have completed. This makes no system call.
    pub(super) fn has_completions(&self) -> bool {
        self.sockets.has_completions() || self.workers.has_completions()
    }

    pub(super) fn poll_completion(&mut self) -> Option<(u64, i32)> {
        self.sockets.poll_completion().or_else(|| self.workers.poll_completion())
    }
}

/// Converts the return value of a C library function to the result of a completion.
fn result_of(returned: isize) -> i32 {
    if returned < 0 {
        return -io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO);
    }
    i32::try_from(returned).expect("Linux transfers less than 2 GiB per call")
}
