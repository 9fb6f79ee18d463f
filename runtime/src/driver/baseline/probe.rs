//! Measures the disk and network baselines for a given duration, on an idle host or with concurrent writers.

use super::{Rounds, WARM_UP, durable_writes, over_loopback, panicked, raw};
use raftyard_storage::device::IoDriver;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::mpsc;
use std::time::Duration;

/// Minimum number of samples in a measurement, however slow the disk is.
const SAMPLES_MIN: usize = 20;

/// Selects the code that makes the system calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Via {
    /// Uses the same code for disk I/O, sockets and wake-ups as a core.
    Runtime,
    /// Uses blocking calls: `pwritev2` with `RWF_DSYNC` on an `O_DIRECT` file, `send` and `recv`.
    SystemCalls,
    /// Like `Runtime`, with io_uring. It falls back to epoll only if other rings have used up the locked memory.
    IoUring,
    /// Like `Runtime`, with the epoll driver.
    Epoll,
    /// Like `Runtime`, with the epoll driver and buffered writes.
    EpollBuffered,
}

impl Via {
    /// Returns `None` for blocking system calls.
    pub(super) fn driver(self) -> Option<IoDriver> {
        match self {
            Via::Runtime => Some(IoDriver::for_this_host()),
            Via::SystemCalls => None,
            Via::IoUring => Some(IoDriver::Auto),
            Via::Epoll => Some(IoDriver::Epoll),
            Via::EpollBuffered => Some(IoDriver::EpollBuffered),
        }
    }
}

/// The duration of each measured operation.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Samples {
    /// Durable writes of 4 KiB.
    pub writes: Vec<Duration>,
    /// Round trips of 128 B over loopback TCP.
    pub round_trips: Vec<Duration>,
}

/// Measures durable writes to a file in `dir` for about `time`. It then measures loopback round trips for the same time.
/// This call blocks.
///
/// # Errors
/// Fails if a system call or the disk fails, or if a measuring thread panics.
pub fn alone(dir: &Path, via: Via, time: Duration) -> io::Result<Samples> {
    let (writes, ()) = beside_writers(dir, via, 1, time, || ())?;
    Ok(Samples { writes, round_trips: round_trips(via, time)? })
}

/// Like [`alone`], but with `writers` threads that each write a separate file. They keep writing during the round
/// trips.
///
/// # Errors
/// Returns the same errors as [`alone`].
pub fn contended(dir: &Path, via: Via, writers: u16, time: Duration) -> io::Result<Samples> {
    let (writes, round_trips) = beside_writers(dir, via, writers, time, || round_trips(via, time))?;
    Ok(Samples { writes, round_trips: round_trips? })
}

fn round_trips(via: Via, time: Duration) -> io::Result<Vec<Duration>> {
    let mut sampler = Sampler::new(time);
    over_loopback(via, &mut |round| sampler.take(round))?;
    Ok(sampler.samples)
}

/// Starts to take samples once all writers are writing. The writers stop only after each has collected its samples and
/// `then` has run.
fn beside_writers<T>(
    dir: &Path,
    via: Via,
    writers: u16,
    time: Duration,
    then: impl FnOnce() -> T,
) -> io::Result<(Vec<Duration>, T)> {
    let (writing, stop) = (AtomicU16::new(0), AtomicBool::new(false));
    let driver = via.driver();
    let write = |root, writer, should_continue: Rounds<'_>| match driver {
        Some(driver) => durable_writes(root, driver, writer, should_continue),
        None => raw::durable_writes(root, writer, should_continue),
    };
    let run = |writer, done: mpsc::Sender<Vec<Duration>>| {
        let _stop = StopOnDrop(&stop);
        let (mut sampler, mut done, mut first) = (Sampler::new(time), Some(done), true);
        write(dir.to_owned(), writer, &mut |round| {
            if std::mem::take(&mut first) {
                writing.fetch_add(1, Ordering::Relaxed);
            }
            if writing.load(Ordering::Relaxed) == writers
                && let Some(done) = done.take_if(|_| !sampler.take(round))
            {
                drop(done.send(std::mem::take(&mut sampler.samples)));
            }
            !stop.load(Ordering::Relaxed)
        })
    };
    std::thread::scope(|scope| {
        let stop = StopOnDrop(&stop);
        let (done, samples) = mpsc::channel();
        let threads = (0..writers).map(move |writer| {
            let done = done.clone();
            std::thread::Builder::new().name("raftyard-floor".to_owned()).spawn_scoped(scope, move || run(writer, done))
        });
        let threads = threads.collect::<Result<Vec<_>, _>>()?;
        let measured = (samples.iter().flatten().collect(), then());
        drop(stop);
        let ends = threads.into_iter().map(|thread| thread.join().unwrap_or_else(|_| Err(panicked())));
        ends.reduce(Result::and).transpose().map(|_| measured)
    })
}

/// Stops the writers when a thread fails. They would otherwise wait for that thread forever.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Records the rounds after a warm-up, until their total duration reaches the requested time.
struct Sampler {
    warm_up_rounds: usize,
    warm_up_left: Duration,
    left: Duration,
    samples: Vec<Duration>,
}

impl Sampler {
    fn new(time: Duration) -> Sampler {
        Sampler { warm_up_rounds: WARM_UP, warm_up_left: time / 4, left: time, samples: Vec::new() }
    }

    /// Records a round, and returns whether more samples are needed.
    fn take(&mut self, round: Duration) -> bool {
        if self.warm_up_rounds > 0 && !self.warm_up_left.is_zero() {
            self.warm_up_rounds -= 1;
            self.warm_up_left = self.warm_up_left.saturating_sub(round);
            return true;
        }
        self.samples.push(round);
        self.left = self.left.saturating_sub(round);
        !self.left.is_zero() || self.samples.len() < SAMPLES_MIN
    }
}
