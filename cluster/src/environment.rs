//! Time and threads. All other code reaches them through [`Environment`], so that the simulator can run it deterministically.

use raftyard_node::Pending;
use raftyard_node::service::{block_on, block_until, clock};
use std::cell::Cell;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};

/// A future that any executor can run.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// The services of the host.
pub trait Environment: Send + Sync {
    /// The monotonic clock that the node's cores use.
    fn now(&self) -> Duration;

    /// The time of day in microseconds. Safety does not depend on it.
    fn timestamp(&self) -> u64;

    /// A number that no other process of the cluster has used.
    fn nonce(&self) -> u64;

    /// Resolves after `duration`.
    fn sleep(&self, duration: Duration) -> BoxFuture<()>;

    /// Runs work that may block. The future resolves when the work has finished.
    fn unblock(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()>;

    /// Receives the findings of each judgement that this node makes as the catalog's leader.
    #[cfg(feature = "simulation")]
    fn observe_judgement(&self, _findings: Vec<crate::vitals::Finding>) {}
}

/// The stack size of a Rust thread.
const DEFAULT_STACK_BYTES: usize = 2 << 20;

/// The environment of a real process.
pub(crate) struct Host {
    /// Each piece of blocking work holds a clone, so that a shutdown can wait until the store is no longer in use.
    in_use: flume::WeakSender<()>,
    /// The stack that the store needs, if that is more than the threads for blocking work have.
    stack_bytes: Option<usize>,
}

impl Host {
    pub(crate) fn new(in_use: &flume::Sender<()>, stack_bytes: Option<usize>) -> Host {
        let stack_bytes = stack_bytes.filter(|bytes| *bytes > DEFAULT_STACK_BYTES);
        Host { in_use: in_use.downgrade(), stack_bytes }
    }
}

/// See [`Environment::nonce`].
pub(crate) fn nonce() -> u64 {
    RandomState::new().hash_one(SystemTime::now())
}

impl Environment for Host {
    fn now(&self) -> Duration {
        Duration::from_nanos(clock::now().0)
    }

    fn timestamp(&self) -> u64 {
        SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as u64)
    }

    fn nonce(&self) -> u64 {
        nonce()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        Box::pin(futures_timer::Delay::new(duration))
    }

    fn unblock(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        let (in_use, stack_bytes) = (self.in_use.upgrade(), self.stack_bytes);
        Box::pin(blocking::unblock(move || {
            let mut work = Some(work);
            let mut run = || work.take().into_iter().for_each(|work| work());
            // The pool's stack size cannot be set. If no thread can be started, the work runs on the smaller stack.
            if let Some(bytes) = stack_bytes {
                let thread = std::thread::Builder::new().name("raftyard-store".to_owned()).stack_size(bytes);
                std::thread::scope(|scope| {
                    drop(
                        thread
                            .spawn_scoped(scope, &mut run)
                            .map(|thread| thread.join().map_err(std::panic::resume_unwind)),
                    )
                });
            }
            run();
            drop(in_use);
        }))
    }
}

thread_local! {
    static IS_STARTING: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread is in [`Operation::start`].
#[inline]
pub(crate) fn is_starting() -> bool {
    IS_STARTING.get()
}

/// A request or an operation. Await it on any executor, or call [`wait`](Operation::wait). It starts when it is first polled,
/// unless you call [`start`](Operation::start).
///
/// Dropping it cancels it: a request is no longer retried, and is withdrawn from its leader's queue. A command that was
/// already appended may still be applied.
#[must_use = "an operation does nothing until it is started, awaited or waited for"]
pub struct Operation<T>(BoxFuture<T>);

impl<T> Operation<T> {
    pub(crate) fn new(future: impl Future<Output = T> + Send + 'static) -> Operation<T> {
        Operation(Box::pin(future))
    }

    /// Makes the first attempt of a request now, so that one thread can have many requests in flight.
    ///
    /// Everything else happens only while you await the result or wait for it: retries, the later steps of a split or a backup, and even
    /// the first attempt if this node has not learned the partition or the cluster's identity yet. The `request_timeout` runs from this
    /// call, so start a limited number of requests and wait for them soon. Dropping the result withdraws that first
    /// attempt only if the request comes from [`Requests`](crate::Requests).
    ///
    /// Until its next blocking wait, the calling thread counts as an async executor's. Dropping a node on such a thread does not wait for
    /// the node to stop, so call `shutdown` instead.
    pub fn start(mut self) -> Operation<T>
    where
        T: Send + 'static,
    {
        IS_STARTING.set(true);
        let polled = self.0.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        IS_STARTING.set(false);

        match polled {
            Poll::Ready(result) => Operation::new(std::future::ready(result)),
            Poll::Pending => self,
        }
    }

    /// Blocks this thread until the result is available. Do not call this on an async executor.
    pub fn wait(self) -> T {
        let result = block_on(self.0);
        // The operation has awaited replies from the node, which marks this thread as an executor's. Dropping a node on such a thread
        // does not wait for it to stop. A blocking wait removes the mark.
        Pending::ready(result).wait()
    }

    /// Blocks this thread like [`wait`](Operation::wait), but for at most `timeout`. Use this to limit a backup or
    /// another long operation. For a command or a query, prefer [`Requests`](crate::Requests), whose deadline also
    /// reaches the leader.
    ///
    /// # Errors
    /// If the timeout expires, returns the operation. Wait again to continue it, or drop it to cancel it.
    pub fn wait_timeout(mut self, timeout: Duration) -> Result<T, Operation<T>> {
        let result = block_until(&mut self, std::time::Instant::now().checked_add(timeout));
        Pending::ready(result).wait().ok_or(self)
    }
}

impl<T> Future for Operation<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.0.as_mut().poll(context)
    }
}

impl<T> fmt::Debug for Operation<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Operation")
    }
}

/// Pauses that grow from a fraction of a write's latency, until a deadline.
pub(crate) struct Backoff<'a> {
    environment: &'a dyn Environment,
    pause: Duration,
    deadline: Duration,
}

impl<'a> Backoff<'a> {
    const PAUSE_MIN: Duration = Duration::from_micros(200);
    const PAUSE_MAX: Duration = Duration::from_millis(50);

    pub(crate) fn new(environment: &'a dyn Environment, timeout: Duration) -> Backoff<'a> {
        Backoff { environment, pause: Backoff::PAUSE_MIN, deadline: environment.now() + timeout }
    }

    pub(crate) fn remaining(&self) -> Duration {
        self.deadline.saturating_sub(self.environment.now())
    }

    /// Waits before the next attempt. Returns false if the deadline has passed.
    pub(crate) async fn pause(&mut self) -> bool {
        self.pause_at_least(Duration::ZERO).await
    }

    pub(crate) async fn pause_at_least(&mut self, minimum: Duration) -> bool {
        let remaining = self.remaining();
        if remaining.is_zero() {
            return false;
        }
        self.environment.sleep(self.pause.max(minimum).min(remaining)).await;
        self.pause = (self.pause * 5 / 4).min(Backoff::PAUSE_MAX);
        true
    }
}
