//! The completion queue. It is a small executor that runs on the thread that polls it, so a result needs no other
//! thread.
//!
//! A core only moves a task to the ready list and writes the eventfd. It never waits for a task or for the application.

use crate::codes::{Code, RAFTYARD_HOST};
use crate::error::{Error, Result, catch_panic, guard, required};
use crate::lock;
use crate::outcome::{Fields, Outcome};
use crate::values::{first_of, free, give};
use futures_util::stream::{self, BoxStream, StreamExt};
use slab::Slab;
use std::collections::VecDeque;
use std::ffi::c_int;
use std::fs::File;
use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd};
use std::ptr;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

/// Maximum number of tasks that one poll runs, and of the results that it takes from one subscription.
const BATCH_MAX: usize = 1024;

/// A node that shuts down finds its requests through this list.
static QUEUES: Mutex<Vec<Weak<Shared>>> = Mutex::new(Vec::new());

/// The results of one token. The first result without `has_more` is the last.
pub(crate) type Results = BoxStream<'static, Result<Outcome>>;

/// Delivers the results of requests and subscriptions. One queue can serve many nodes, and any thread can send requests
/// with it.
pub struct Queue {
    shared: Arc<Shared>,
    batch: Mutex<Batch>,
}

struct Shared {
    state: Mutex<State>,
    eventfd: File,
}

#[derive(Default)]
struct State {
    tasks: Slab<Arc<Task>>,
    /// The keys of the tasks to poll. A key may be outdated, which only causes a needless poll.
    ready: VecDeque<usize>,
    /// Whether the eventfd has been written, or is about to be.
    is_signalled: bool,
}

struct Task {
    queue: Arc<Shared>,
    key: usize,
    token: u64,
    /// The address of the node's handle, or 0.
    owner: usize,
    results: Mutex<Option<Results>>,
}

/// The results of the last poll, and the buffers of the next poll.
#[derive(Default)]
struct Batch {
    outcomes: Vec<Outcome>,
    pointers: Vec<*const Fields>,
    tasks: Vec<Arc<Task>>,
}

/// Creates a queue.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_queue_new(queue: Option<&mut MaybeUninit<*mut Queue>>) -> Code {
    guard(|| give("queue", queue, Queue::new))
}

/// Frees a queue, and ends its subscriptions. Its requests in flight get no result, and may still take effect.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_queue_free(queue: Option<Box<Queue>>) {
    free(queue);
}

/// Returns a non-blocking eventfd for your event loop, or -1 if `queue` is null. When it is readable, call
/// `raftyard_queue_poll` with a timeout of 0 until that returns no results. Do not read or close the descriptor.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_queue_fd(queue: Option<&Queue>) -> c_int {
    queue.map_or(-1, |queue| queue.shared.eventfd.as_raw_fd())
}

/// Stores an array of results in `*results`, and its length in `*count`. The results are valid until the next poll, so
/// only one thread at a time may poll. If there is no result, the call waits for up to `timeout_ms`, or without a limit
/// if that is negative.
///
/// Keep polling while requests are in flight, because this call also performs their retries and their later steps.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_queue_poll(
    queue: Option<&Queue>,
    timeout_ms: c_int,
    results: Option<&mut MaybeUninit<*const *const Fields>>,
    count: Option<&mut MaybeUninit<usize>>,
) -> Code {
    guard(|| {
        let count = required("count", count)?.write(0);
        let (results, queue) = (required("results", results)?.write(ptr::null()), required("queue", queue)?);
        let busy = |_| Error::argument("another thread is polling this queue; give each polling thread its own queue");
        let batch = &mut *queue.batch.try_lock().map_err(busy)?;
        queue.fill(batch, u64::try_from(timeout_ms).ok().map(Duration::from_millis));
        (*results, *count) = (first_of(&batch.pointers), batch.pointers.len());
        Ok(())
    })
}

/// Adds an empty result with `token`, for example to wake the thread that polls.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_queue_post(queue: Option<&Queue>, token: u64) -> Code {
    guard(|| required("queue", queue).map(|queue| queue.start(0, token, only(Ok(Outcome::default())))))
}

pub(crate) fn only(result: Result<Outcome>) -> Results {
    stream::iter([result]).boxed()
}

/// Completes all requests of a node that has stopped. They would otherwise keep its store open until their queues are
/// polled.
pub(crate) fn complete_requests(owner: usize) {
    let queues: Vec<_> = lock(&QUEUES).iter().filter_map(Weak::upgrade).collect();
    for task in queues.iter().flat_map(|queue| queue.tasks()).filter(|task| task.owner == owner) {
        if let Some(results) = &mut *lock(&task.results) {
            *results = only(task.poll(results).unwrap_or_else(|| Err(Error::stopped().unknown_if(true))));
            task.wake_by_ref();
        }
    }
}

impl Queue {
    fn new() -> Result<Queue> {
        // SAFETY: the call has no pointer arguments.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if fd < 0 {
            return Err(Error::new(RAFTYARD_HOST, format!("cannot create an eventfd: {}", io::Error::last_os_error())));
        }
        // SAFETY: the descriptor is new, so it has no other owner.
        let shared = Arc::new(Shared { state: Mutex::default(), eventfd: unsafe { File::from_raw_fd(fd) } });
        lock(&QUEUES).push(Arc::downgrade(&shared));
        Ok(Queue { shared, batch: Mutex::default() })
    }

    /// Polls `results` once on this thread, so that a thread's requests are sent at once and in order.
    pub(crate) fn start(&self, owner: usize, token: u64, results: Results) {
        let task = {
            let tasks = &mut lock(&self.shared.state).tasks;
            let (queue, key, results) = (Arc::clone(&self.shared), tasks.vacant_key(), Mutex::new(Some(results)));
            Arc::clone(tasks.vacant_entry().insert(Arc::new(Task { queue, key, token, owner, results })))
        };
        let slot = &mut *lock(&task.results);
        if let Some(first) = slot.as_mut().and_then(|results| task.poll(results)) {
            let has_more = first.as_ref().is_ok_and(|outcome| outcome.fields.has_more);
            let rest = stream::iter(slot.take().filter(|_| has_more)).flatten();
            *slot = Some(only(first).chain(rest).boxed());
            task.wake_by_ref();
        }
    }

    fn fill(&self, batch: &mut Batch, timeout: Option<Duration>) {
        let started = Instant::now();
        batch.outcomes.clear();
        while batch.outcomes.is_empty() {
            if self.shared.run_ready(batch) || self.shared.reset_signal() {
                continue;
            }
            match timeout.map(|timeout| timeout.saturating_sub(started.elapsed())) {
                Some(Duration::ZERO) => break,
                remaining => self.shared.wait(remaining),
            }
        }
        batch.pointers.clear();
        batch.pointers.extend(batch.outcomes.iter().map(|outcome| ptr::from_ref(&outcome.fields)));
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // A task's results own a waker, which owns the task.
        self.shared.tasks().iter().for_each(|task| *lock(&task.results) = None);
        lock(&self.shared.state).tasks.clear();
        lock(&QUEUES).retain(|queue| queue.as_ptr() != Arc::as_ptr(&self.shared));
    }
}

impl Shared {
    fn tasks(&self) -> Vec<Arc<Task>> {
        lock(&self.state).tasks.iter().map(|(_, task)| Arc::clone(task)).collect()
    }

    /// Returns false if no task was ready.
    fn run_ready(&self, Batch { outcomes, tasks: taken, .. }: &mut Batch) -> bool {
        {
            let State { tasks, ready, .. } = &mut *lock(&self.state);
            if ready.is_empty() {
                return false;
            }
            taken.extend(ready.drain(..ready.len().min(BATCH_MAX)).filter_map(|key| tasks.get(key).cloned()));
        }
        taken.retain(|task| task.run(outcomes));
        let mut state = lock(&self.state);
        taken.iter().for_each(|completed| drop(state.tasks.remove(completed.key)));
        drop(state);
        taken.clear();
        true
    }

    /// Makes the eventfd unreadable until a task becomes ready. Returns true if that has already happened.
    fn reset_signal(&self) -> bool {
        // The read fails if the counter is zero.
        let _ = (&self.eventfd).read(&mut [0; 8]);
        let mut state = lock(&self.state);
        let is_ready = !state.ready.is_empty();
        state.is_signalled = is_ready;
        drop(state);
        if is_ready {
            self.signal();
        }
        is_ready
    }

    fn signal(&self) {
        // The write fails only if the counter is full, and the descriptor is then readable.
        let _ = (&self.eventfd).write(&1_u64.to_ne_bytes());
    }

    /// May return early, for example after a signal.
    fn wait(&self, timeout: Option<Duration>) {
        let mut descriptor = libc::pollfd { fd: self.eventfd.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        let timeout = timeout.map_or(-1, |timeout| timeout.as_micros().div_ceil(1000).try_into().unwrap_or(c_int::MAX));
        // SAFETY: the pointer refers to one initialised entry.
        unsafe { libc::poll(&raw mut descriptor, 1, timeout) };
    }
}

impl Task {
    /// Adds the results that are ready. Returns true if it has added the last one.
    fn run(self: &Arc<Task>, outcomes: &mut Vec<Outcome>) -> bool {
        let slot = &mut *lock(&self.results);
        for _ in 0..BATCH_MAX {
            let Some(result) = slot.as_mut().and_then(|results| self.poll(results)) else { return false };
            let mut outcome = result.unwrap_or_else(|error| Outcome::from(&error));
            outcome.fields.token = self.token;
            let has_more = outcome.fields.has_more;
            outcomes.push(outcome);
            if !has_more {
                *slot = None;
                return true;
            }
        }
        self.wake_by_ref();
        false
    }

    fn poll(self: &Arc<Task>, results: &mut Results) -> Option<Result<Outcome>> {
        let waker = Waker::from(Arc::clone(self));
        catch_panic(|| match results.poll_next_unpin(&mut Context::from_waker(&waker)) {
            Poll::Ready(None) => Err(Error::new(crate::codes::RAFTYARD_STOPPED, "the subscription has ended")),
            Poll::Ready(result) => result.transpose(),
            Poll::Pending => Ok(None),
        })
        .transpose()
    }
}

impl Wake for Task {
    fn wake(self: Arc<Task>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Task>) {
        let mut state = lock(&self.queue.state);
        state.ready.push_back(self.key);
        let was_signalled = std::mem::replace(&mut state.is_signalled, true);
        drop(state);
        if !was_signalled {
            self.queue.signal();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::{RAFTYARD_OK, RAFTYARD_PANICKED, RAFTYARD_STOPPED};

    fn poll(queue: &Queue) -> Vec<(u64, Code)> {
        let mut batch = Batch::default();
        queue.fill(&mut batch, Some(Duration::ZERO));
        batch.outcomes.iter().map(|outcome| (outcome.fields.token, outcome.fields.code)).collect()
    }

    #[test]
    fn a_panic_fails_only_its_request() {
        let (queue, (sender, receiver)) = (Queue::new().unwrap(), flume::unbounded());
        queue.start(0, 1, receiver.into_stream().map(|()| panic!("in a later step")).boxed());
        sender.send(()).unwrap();
        raftyard_queue_post(Some(&queue), 2);
        assert_eq!(poll(&queue), [(1, RAFTYARD_PANICKED), (2, RAFTYARD_OK)]);
        assert_eq!(poll(&queue), []);
    }

    #[test]
    fn a_shutdown_completes_only_the_requests_of_its_node() {
        let queue = Queue::new().unwrap();
        queue.start(71, 1, stream::pending().boxed());
        queue.start(72, 2, stream::pending().boxed());
        queue.start(71, 3, only(Ok(Outcome::default())));
        complete_requests(71);
        assert_eq!(poll(&queue), [(3, RAFTYARD_OK), (1, RAFTYARD_STOPPED)]);
    }

    #[test]
    fn an_endless_subscription_does_not_starve_requests() {
        let queue = Queue::new().unwrap();
        crate::reply::subscribe(Some(&queue), 1, || Ok(stream::repeat_with(Outcome::default)));
        raftyard_queue_post(Some(&queue), 2);
        assert!(poll(&queue).contains(&(2, RAFTYARD_OK)));
    }
}
