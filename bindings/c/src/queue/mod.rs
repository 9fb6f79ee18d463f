//! The completion queue. It is a small executor that runs on the thread that polls it, so a result needs no other
//! thread.
//!
//! A core only adds a task to the ready list, or ends a successful submission. It never waits for a task or for the
//! application.

mod ready;
mod results;
mod task;

pub(crate) use results::Results;
pub(crate) use task::Submission;

use crate::codes::Code;
use crate::error::{Error, Result, guard, required};
use crate::lock;
use crate::outcome::{Fields, Outcome};
use crate::values::{first_of, free, give};
use raftyard_storage::prefetch::prefetch;
use ready::ReadyList;
use slab::Slab;
use std::ffi::c_int;
use std::hint::black_box;
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::ptr;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};
use task::{Task, Work};

/// Maximum number of tasks that one poll runs, and of the results that it takes from one subscription. The tasks and
/// the results of a larger batch would leave the CPU's cache before they are used again.
const BATCH_MAX: usize = 256;
/// Maximum number of tasks that a queue keeps for later requests.
const IDLE_MAX: usize = 4096;

/// A node that shuts down finds its requests through this list.
static QUEUES: Mutex<Vec<Weak<Mutex<Tasks>>>> = Mutex::new(Vec::new());

/// Delivers the results of requests and subscriptions. One queue can serve many nodes, and any thread can send requests
/// with it.
pub struct Queue {
    tasks: Arc<Mutex<Tasks>>,
    ready: Arc<ReadyList>,
    batch: Mutex<Batch>,
}

#[derive(Default)]
struct Tasks {
    all: Slab<Arc<Task>>,
    idle: Vec<Arc<Task>>,
}

/// The results of the last poll, and the buffers of the next poll.
#[derive(Default)]
struct Batch {
    outcomes: Vec<Outcome>,
    pointers: Vec<*const Fields>,
    keys: Vec<usize>,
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
    queue.map_or(-1, |queue| queue.ready.as_raw_fd())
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
    guard(|| required("queue", queue).map(|queue| queue.start(0, token, Results::only(Ok(Outcome::default())))))
}

/// Completes all requests of a node that has stopped. They would otherwise keep its store open until their queues are
/// polled.
pub(crate) fn complete_requests(owner: usize) {
    let queues: Vec<_> = lock(&QUEUES).iter().filter_map(Weak::upgrade).collect();
    queues.iter().flat_map(|tasks| lock(tasks).all.clone()).for_each(|(_, task)| task.complete_for(owner));
}

impl Queue {
    fn new() -> Result<Queue> {
        let queue = Queue { tasks: Arc::default(), ready: Arc::new(ReadyList::new()?), batch: Mutex::default() };
        lock(&QUEUES).push(Arc::downgrade(&queue.tasks));
        Ok(queue)
    }

    /// Polls `results` once on this thread, so that a thread's requests are sent at once and in order.
    pub(crate) fn start(&self, owner: usize, token: u64, results: Results) {
        self.idle_task().start(Work { owner, token, results, submission: None });
    }

    /// Like `start`, for a proposal whose success neither has a result nor wakes the thread that polls.
    pub(crate) fn submit(&self, owner: usize, token: u64, results: Results, submission: Submission) {
        self.idle_task().start(Work { owner, token, results, submission: Some(submission) });
    }

    fn idle_task(&self) -> Arc<Task> {
        let Tasks { all, idle } = &mut *lock(&self.tasks);

        // A queue whose submissions all succeed is never polled.
        while let Some(key) = self.ready.pop_finished() {
            if idle.len() < IDLE_MAX {
                idle.push(Arc::clone(&all[key]));
            } else {
                all.remove(key);
            }
        }

        // The thread that polls was the last to use the tasks, so they are often in another CPU's cache.
        if let Some([later, _]) = idle.last_chunk() {
            prefetch(&**later);
        }

        idle.pop().unwrap_or_else(|| {
            let task = Task::new(Arc::clone(&self.ready), all.vacant_key());
            all.insert(Arc::clone(&task));
            task
        })
    }

    fn fill(&self, batch: &mut Batch, timeout: Option<Duration>) {
        let started = Instant::now();
        batch.outcomes.clear();
        while batch.outcomes.is_empty() {
            if self.run_ready(batch) || self.ready.reset_signal() {
                continue;
            }
            match timeout.map(|timeout| timeout.saturating_sub(started.elapsed())) {
                Some(Duration::ZERO) => break,
                remaining => self.ready.wait(remaining),
            }
        }
        batch.pointers.clear();
        batch.pointers.extend(batch.outcomes.iter().map(|outcome| ptr::from_ref(&outcome.fields)));
    }

    /// Returns false if no task was ready.
    fn run_ready(&self, Batch { outcomes, keys, tasks, .. }: &mut Batch) -> bool {
        self.ready.take(BATCH_MAX, keys);
        if keys.is_empty() {
            return false;
        }
        {
            let all = &lock(&self.tasks).all;
            // The cache misses overlap in this loop. The atomic increments of the clones would serialise them.
            keys.iter().for_each(|key| _ = black_box(all.get(*key).map(Arc::strong_count)));
            tasks.extend(keys.drain(..).filter_map(|key| all.get(key).cloned()));
        }
        tasks.retain(|task| task.run(BATCH_MAX, outcomes));
        let Tasks { all, idle } = &mut *lock(&self.tasks);
        let kept = tasks.len().min(IDLE_MAX - idle.len());
        tasks.drain(kept..).for_each(|task| drop(all.remove(task.key())));
        idle.append(tasks);
        true
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // A task's results own a waker, which owns the task.
        let tasks = std::mem::take(&mut *lock(&self.tasks));
        tasks.all.iter().for_each(|(_, task)| task.cancel());
        lock(&QUEUES).retain(|queue| queue.as_ptr() != Arc::as_ptr(&self.tasks));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codes::{RAFTYARD_OK, RAFTYARD_PANICKED, RAFTYARD_STOPPED};
    use futures_util::stream::{self, StreamExt};
    use futures_util::task::AtomicWaker;
    use raftyard_node::Bytes;
    use std::task::{Poll, Waker};

    fn poll(queue: &Queue) -> Vec<(u64, Code)> {
        let mut batch = Batch::default();
        queue.fill(&mut batch, Some(Duration::ZERO));
        batch.outcomes.iter().map(|outcome| (outcome.fields.token, outcome.fields.code)).collect()
    }

    /// Returns a function that completes the submission as a core does.
    fn submit(queue: &Queue, owner: usize, token: u64) -> impl FnOnce(Result<Outcome>) + use<> {
        let (sender, receiver) = flume::unbounded();
        let waker = Arc::new(AtomicWaker::new());

        let registered = Arc::clone(&waker);
        let results = stream::poll_fn(move |context| {
            registered.register(context.waker());
            receiver.try_recv().map_or(Poll::Pending, |result| Poll::Ready(Some(result)))
        });
        let submission = Submission { group: 7, command: Bytes::from_static(b"command") };
        queue.submit(owner, token, Results::of(results), submission);

        move |result| {
            sender.send(result).unwrap();
            waker.wake();
        }
    }

    #[test]
    fn successful_submissions_wake_no_thread_and_free_their_tasks_without_a_poll() {
        let queue = Queue::new().unwrap();
        let burst: Vec<_> = (0..2 * IDLE_MAX).map(|_| submit(&queue, 0, 1)).collect();

        burst.into_iter().for_each(|complete| complete(Ok(Outcome::default())));
        for _ in 0..10 {
            submit(&queue, 0, 1)(Ok(Outcome::default()));
        }

        assert!(!queue.ready.reset_signal());
        assert_eq!(lock(&queue.tasks).all.len(), IDLE_MAX);
    }

    #[test]
    fn only_failed_submissions_have_results() {
        let queue = Queue::new().unwrap();
        let known_at_once = Submission { group: 7, command: Bytes::new() };

        queue.submit(74, 1, Results::only(Ok(Outcome::default())), known_at_once);
        submit(&queue, 74, 2)(Ok(Outcome::default()));
        submit(&queue, 74, 3)(Err(Error::new(RAFTYARD_PANICKED, "a failure")));
        let _pending = submit(&queue, 74, 4);
        complete_requests(74);

        assert_eq!(poll(&queue), [(3, RAFTYARD_PANICKED), (4, RAFTYARD_STOPPED)]);
        assert_eq!(poll(&queue), []);
    }

    #[test]
    fn a_panic_fails_only_its_request() {
        let (queue, (sender, receiver)) = (Queue::new().unwrap(), flume::unbounded());
        queue.start(0, 1, Results::of(receiver.into_stream().map(|()| panic!("in a later step"))));
        sender.send(()).unwrap();
        raftyard_queue_post(Some(&queue), 2);
        assert_eq!(poll(&queue), [(1, RAFTYARD_PANICKED), (2, RAFTYARD_OK)]);
        assert_eq!(poll(&queue), []);
    }

    #[test]
    fn a_core_completes_a_request_while_other_threads_hold_the_locks_of_its_queue() {
        let queue = Queue::new().unwrap();
        let (result, results) = flume::unbounded();
        queue.start(0, 1, Results::of(results.into_stream()));

        let locks = (lock(&queue.tasks), lock(&queue.batch));
        let (report, finished) = flume::unbounded();
        std::thread::spawn(move || report.send(result.send(Ok(Outcome::default())).is_ok()));
        assert_eq!(finished.recv_timeout(Duration::from_secs(30)), Ok(true));

        drop(locks);
        assert_eq!(poll(&queue), [(1, RAFTYARD_OK)]);
    }

    #[test]
    fn a_shutdown_completes_only_the_requests_of_its_node() {
        let queue = Queue::new().unwrap();
        queue.start(71, 1, Results::of(stream::pending()));
        queue.start(72, 2, Results::of(stream::pending()));
        queue.start(71, 3, Results::only(Ok(Outcome::default())));
        complete_requests(71);
        assert_eq!(poll(&queue), [(3, RAFTYARD_OK), (1, RAFTYARD_STOPPED)]);
    }

    #[test]
    fn late_wake_ups_of_a_finished_request_affect_no_later_request() {
        let (queue, (sender, wakers)) = (Queue::new().unwrap(), flume::unbounded());
        let keeps_its_waker = stream::poll_fn(move |context| {
            sender.send(context.waker().clone()).unwrap();
            Poll::Ready(Some(Ok(Outcome::default())))
        });
        queue.start(0, 1, Results::of(keeps_its_waker));
        let waker: Waker = wakers.recv().unwrap();
        waker.wake_by_ref();
        assert_eq!(poll(&queue), [(1, RAFTYARD_OK)]);
        waker.wake_by_ref();
        assert_eq!(poll(&queue), []);

        queue.start(73, 2, Results::of(stream::pending()));
        raftyard_queue_post(Some(&queue), 3);
        waker.wake();
        assert_eq!(poll(&queue), [(3, RAFTYARD_OK)]);
        assert_eq!(lock(&queue.tasks).all.len(), 2, "the first task is reused");
        complete_requests(73);
        assert_eq!(poll(&queue), [(2, RAFTYARD_STOPPED)]);
    }

    #[test]
    fn a_queue_frees_most_tasks_after_a_burst() {
        let (queue, burst) = (Queue::new().unwrap(), 2 * IDLE_MAX as u64);
        for _ in 0..2 {
            (0..burst).for_each(|token| _ = raftyard_queue_post(Some(&queue), token));
            let results = std::iter::repeat_with(|| poll(&queue)).take_while(|results| !results.is_empty());
            assert!(results.flatten().map(|(token, _)| token).eq(0..burst));
            assert_eq!(lock(&queue.tasks).all.len(), IDLE_MAX);
        }
    }

    #[test]
    fn an_endless_subscription_does_not_starve_requests() {
        let queue = Queue::new().unwrap();
        crate::reply::subscribe(Some(&queue), 1, || Ok(stream::repeat_with(Outcome::default)));
        raftyard_queue_post(Some(&queue), 2);
        assert!(poll(&queue).contains(&(2, RAFTYARD_OK)));
    }
}
