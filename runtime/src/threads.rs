//! A thread pool for jobs that may block. The jobs of one lane run in order, one at a time, and lanes are served
//! round-robin.
//!
//! Some jobs can run together with the jobs of other lanes, as one batch. Each batch queue runs one batch at a time, so its next
//! batch grows while the store is busy.
//!
//! A wake-up costs more than a short job. A core therefore submits all jobs of a turn at once and wakes one thread. A thread that
//! leaves jobs in the queue wakes the next thread, and the cores are woken only once for a run of short jobs.
//!
//! A thread that takes a long job first starts another thread in its place. A core never starts a thread, because that
//! thread would inherit the core's CPU. If any job may block, a watcher thread starts the replacements instead.

mod capacity;
pub(crate) mod readers;
mod sleepers;

use crate::core::jobs::Lane;
use crate::sync::lock;
use capacity::Capacity;
use rustc_hash::{FxHashMap, FxHashSet};
use sleepers::{Sleepers, Wakeup};
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::{Duration, Instant};

/// No further job is added to a batch that has reached this size.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of jobs in a batch. If one batch took all writes in flight, the cores and the clients would be idle while
/// the store applies it, and the store would be idle while they produce the next batch.
const BATCH_JOBS_MAX: usize = 256;
/// During a run of short jobs, the cores are woken for their results at this interval.
const WAKE_INTERVAL: Duration = Duration::from_micros(500);
/// A thread prefetches for the ready jobs at these positions. Each step follows the pointers that the step before it has loaded.
const PREFETCHED_POSITIONS: [usize; 3] = [4, 2, 0];
/// A job counts as blocked if it runs during a whole interval of this length.
const WATCH_INTERVAL: Duration = Duration::from_millis(10);
/// Raftyard's own calls need part of a thread's stack.
const STACK_BYTES_MIN: usize = 256 << 10;

/// Configures a thread that runs the code of engines.
pub(crate) fn engine_thread(purpose: &str, number: usize, stack_bytes: Option<usize>) -> std::thread::Builder {
    let thread = std::thread::Builder::new().name(format!("raftyard-{purpose}-{number}"));
    match stack_bytes {
        Some(bytes) => thread.stack_size(bytes.max(STACK_BYTES_MIN)),
        None => thread,
    }
}

/// A job of the pool. It must not panic.
pub(crate) trait Task: Send + Sized + 'static {
    /// Returns the waker of the result's receiver. The pool calls it at the latest before it starts the last job that is ready.
    fn run(self) -> Option<Waker>;

    /// Prefetches the memory that is `depth` pointers away from the job. It must not block.
    fn prefetch(&self, _depth: usize) {}

    /// Whether the job is usually so short that the receivers of earlier results may wait for it.
    fn is_short(&self) -> bool {
        false
    }

    /// Whether the job may take so long that it must not count against the number of threads.
    fn is_long(&self) -> bool {
        false
    }

    /// The number of the job's batch queue and the size of the job, if it can be part of a batch.
    fn batch(&self) -> Option<(usize, usize)> {
        None
    }

    fn run_batch(batch: Vec<Self>) {
        batch.into_iter().filter_map(Task::run).for_each(Waker::wake);
    }
}

/// A fixed number of threads, and one more for each long job. After the pool is dropped, the threads finish the queued
/// jobs and exit.
pub(crate) struct Threads<T> {
    queue: Arc<Queue<T>>,
    count: usize,
    /// Whether the pool should have threads, but none could be started.
    has_failed: bool,
}

struct Queue<T> {
    purpose: &'static str,
    stack_bytes: Option<usize>,
    state: Mutex<State<T>>,
    /// Signalled when no job is queued or running.
    idle: Condvar,
}

struct State<T> {
    /// The lanes whose first job is running, or is in `ready`, in `deferred` or in a batch queue.
    lanes: FxHashSet<Lane>,
    /// The jobs that follow the first job of their lane. No list is empty.
    waiting: FxHashMap<Lane, VecDeque<T>>,
    ready: VecDeque<Ready<T>>,
    /// The long jobs that wait for the end of another long job.
    deferred: VecDeque<Ready<T>>,
    capacity: Capacity,
    batch_queues: Vec<BatchQueue<T>>,
    /// One waker for each receiver that has a result and has not been woken.
    wakers: Vec<Waker>,
    /// When receivers were last woken.
    woken_at: Instant,
    sleepers: Sleepers,
    /// Whether a caller may be waiting for `idle`.
    is_stopping: bool,
    ended: bool,
}

/// Work that waits for a thread.
enum Ready<T> {
    Job(Lane, T),
    /// The next batch of this batch queue.
    Batch(usize),
}

struct BatchQueue<T> {
    /// The jobs that wait for the next batch.
    jobs: VecDeque<(Lane, T)>,
    /// Whether a batch is running, or is listed in `ready`.
    has_batch: bool,
}

impl<T: Task> Threads<T> {
    /// Starts the threads. If no thread can be started, jobs run on the caller's thread, as they do when `count` is 0.
    pub(crate) fn new(purpose: &'static str, count: usize, stack_bytes: Option<usize>) -> Threads<T> {
        let state = Mutex::new(State::new(count));
        let queue = Arc::new(Queue { purpose, stack_bytes, state, idle: Condvar::new() });

        let started = (0..count).take_while(|number| queue.start_thread(*number)).count();
        if started < count {
            lock(&queue.state).capacity.remove_threads(count - started);
            tracing::warn!(wanted = count, started, "the operating system could not start all {purpose} threads");
        }
        Threads { queue, count: started, has_failed: count > 0 && started == 0 }
    }

    /// Gives this pool its share of the node's long jobs.
    pub(crate) fn one_of(self, pools: usize) -> Threads<T> {
        lock(&self.queue.state).capacity.share_long_jobs(pools);
        self
    }

    /// Replaces the threads whose jobs block, up to a total of `threads_max`. It does not watch batches.
    pub(crate) fn grow_to(&self, threads_max: usize) {
        if self.count == 0 || threads_max <= self.count {
            return;
        }

        let queue = Arc::clone(&self.queue);
        if let Err(error) = engine_thread("watch", 0, None).spawn(move || queue.watch(threads_max)) {
            tracing::warn!(%error, "apply_threads_max has no effect, because a thread could not be started");
        }
    }

    #[cfg(feature = "driver")]
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    #[cfg(feature = "driver")]
    pub(crate) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Runs each task after all earlier jobs of its lane.
    pub(crate) fn run_all(&self, tasks: impl Iterator<Item = (Lane, T)>) {
        if self.count == 0 {
            return tasks.filter_map(|(_, task)| task.run()).for_each(Waker::wake);
        }
        let mut state = lock(&self.queue.state);
        for (lane, task) in tasks {
            if state.lanes.insert(lane) {
                state.schedule(lane, task);
            } else {
                state.waiting.entry(lane).or_default().push_back(task);
            }
        }
        self.queue.unlock(state, Vec::new());
    }

    /// Drops the jobs that have not started, and waits for the running jobs to finish.
    pub(crate) fn stop(&self) {
        let forgotten = lock(&self.queue.state).take_queued();
        // Another caller may be waiting for a lane that no longer exists.
        self.queue.idle.notify_all();
        // Drop the jobs outside the lock, because dropping a job may also drop the values that it owns, such as an
        // engine.
        drop(forgotten);
        let mut state = lock(&self.queue.state);
        while !state.lanes.is_empty() {
            state.is_stopping = true;
            state = self.queue.idle.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl<T> Drop for Threads<T> {
    fn drop(&mut self) {
        let mut state = lock(&self.queue.state);
        state.ended = true;
        state.sleepers.wake_all();
    }
}

impl<T: Task> Queue<T> {
    /// Returns whether the thread has started.
    fn start_thread(self: &Arc<Self>, number: usize) -> bool {
        let queue = Arc::clone(self);
        engine_thread(self.purpose, number, self.stack_bytes).spawn(move || queue.serve()).is_ok()
    }

    /// The main loop of the watcher thread.
    fn watch(self: &Arc<Self>, threads_max: usize) {
        let wakeup = Wakeup::default();

        loop {
            std::thread::sleep(WATCH_INTERVAL);

            let mut state = lock(&self.state);
            if state.ended {
                return;
            }

            if state.lanes.is_empty() && !state.capacity.has_grown() {
                // The pool needs its watcher again only when a job finds no idle thread.
                state.sleepers.add_as_reserve(&wakeup);
                state = wakeup.wait(state).unwrap_or_else(PoisonError::into_inner);
                state.sleepers.remove(&wakeup);

                // A thread may have become idle meanwhile, and a new job has not woken that thread.
                self.unlock(state, Vec::new());
                continue;
            }

            let now = Instant::now();
            let waiting = state.ready.len();
            let added = state.capacity.end_interval(waiting, threads_max, now);
            if state.capacity.has_surplus(now)
                && let Some(thread) = state.sleepers.take_last()
            {
                thread.notify_one();
            }
            drop(state);

            let failed = added.filter(|number| !self.start_thread(*number)).count();
            if failed > 0 {
                lock(&self.state).capacity.remove_threads(failed);
            }
        }
    }

    /// The main loop of a worker thread.
    fn serve(self: &Arc<Self>) {
        let wakeup = Wakeup::default();
        let mut state = lock(&self.state);
        let mut now = Instant::now();
        loop {
            match state.ready.pop_front() {
                Some(Ready::Job(lane, task)) if task.is_long() => {
                    state = self.serve_long_job(state, lane, task, now);
                    now = Instant::now();
                }
                Some(Ready::Job(lane, task)) => {
                    state.prefetch();
                    let is_due = state.ready.is_empty()
                        || !task.is_short()
                        || now.duration_since(state.woken_at) >= WAKE_INTERVAL;
                    let wakers = if is_due { state.take_wakers(now) } else { Vec::new() };
                    let interval = state.capacity.start_job();
                    self.unlock(state, wakers);
                    let waker = task.run();
                    now = Instant::now();
                    state = lock(&self.state);
                    state.capacity.end_job(interval);
                    let new = waker.filter(|waker| !state.wakers.iter().any(|known| known.will_wake(waker)));
                    state.wakers.extend(new);
                    state.advance(lane);
                }
                Some(Ready::Batch(number)) => {
                    let ((lanes, batch), wakers) = (state.batch_queues[number].take_batch(), state.take_wakers(now));
                    self.unlock(state, wakers);
                    T::run_batch(batch);
                    now = Instant::now();
                    state = lock(&self.state);
                    lanes.into_iter().for_each(|lane| state.advance(lane));
                    state.batch_queues[number].has_batch = false;
                    state.schedule_batch(number);
                }
                None if !state.wakers.is_empty() => {
                    let wakers = state.take_wakers(now);
                    self.unlock(state, wakers);
                    state = lock(&self.state);
                }
                None if state.ended || state.capacity.has_surplus(now) => return state.capacity.remove_threads(1),
                None => {
                    state.sleepers.add(&wakeup);
                    state = wakeup.wait(state).unwrap_or_else(PoisonError::into_inner);
                    state.sleepers.remove(&wakeup);
                    now = Instant::now();
                }
            }
            if state.lanes.is_empty() && std::mem::take(&mut state.is_stopping) {
                self.idle.notify_all();
            }
        }
    }

    /// Runs a long job, or defers it if too many are running.
    fn serve_long_job<'a>(
        self: &'a Arc<Self>,
        mut state: MutexGuard<'a, State<T>>,
        lane: Lane,
        task: T,
        now: Instant,
    ) -> MutexGuard<'a, State<T>> {
        if !state.capacity.admits_long_job() {
            state.deferred.push_back(Ready::Job(lane, task));
            return state;
        }

        let added = state.capacity.start_long_job(now);
        let wakers = state.take_wakers(now);
        self.unlock(state, wakers);
        if added.is_some_and(|number| !self.start_thread(number)) {
            lock(&self.state).capacity.remove_threads(1);
        }

        task.run().into_iter().for_each(Waker::wake);

        let mut state = lock(&self.state);
        state.capacity.end_long_job();
        if let Some(next) = state.deferred.pop_front() {
            state.ready.push_front(next);
        }
        state.advance(lane);
        state
    }

    /// Releases the lock. Then wakes the receivers of results, and one thread if work is ready.
    fn unlock(&self, mut state: MutexGuard<'_, State<T>>, wakers: Vec<Waker>) {
        let thread = if state.ready.is_empty() { None } else { state.sleepers.take_last() };
        drop(state);

        if let Some(thread) = thread {
            thread.notify_one();
        }
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl<T: Task> State<T> {
    fn new(threads: usize) -> State<T> {
        let now = Instant::now();

        State {
            lanes: FxHashSet::default(),
            waiting: FxHashMap::default(),
            ready: VecDeque::new(),
            deferred: VecDeque::new(),
            capacity: Capacity::new(threads, now),
            batch_queues: Vec::new(),
            wakers: Vec::new(),
            woken_at: now,
            sleepers: Sleepers::default(),
            is_stopping: false,
            ended: false,
        }
    }

    /// Schedules the next job of a lane whose job has finished, or removes the lane.
    fn advance(&mut self, lane: Lane) {
        let Entry::Occupied(mut waiting) = self.waiting.entry(lane) else {
            self.lanes.remove(&lane);
            return;
        };
        let task = waiting.get_mut().pop_front().expect("no list is empty");
        if waiting.get().is_empty() {
            waiting.remove();
        }
        self.schedule(lane, task);
    }

    /// Queues the first job of a lane after the jobs of the other lanes.
    fn schedule(&mut self, lane: Lane, task: T) {
        let Some((number, _)) = task.batch() else { return self.ready.push_back(Ready::Job(lane, task)) };
        if number >= self.batch_queues.len() {
            self.batch_queues.resize_with(number + 1, || BatchQueue { jobs: VecDeque::new(), has_batch: false });
        }
        self.batch_queues[number].jobs.push_back((lane, task));
        self.schedule_batch(number);
    }

    fn schedule_batch(&mut self, number: usize) {
        let queue = &mut self.batch_queues[number];
        if !queue.has_batch && !queue.jobs.is_empty() {
            queue.has_batch = true;
            self.ready.push_back(Ready::Batch(number));
        }
    }

    /// The locks around each job would otherwise make its cache misses wait for those of the previous job.
    fn prefetch(&self) {
        for (depth, position) in PREFETCHED_POSITIONS.into_iter().enumerate() {
            if let Some(Ready::Job(_, task)) = self.ready.get(position) {
                task.prefetch(depth);
            }
        }
    }

    fn take_wakers(&mut self, now: Instant) -> Vec<Waker> {
        if !self.wakers.is_empty() {
            self.woken_at = now;
        }
        std::mem::take(&mut self.wakers)
    }

    /// Removes the jobs that have not started. Only the lanes of running jobs remain.
    fn take_queued(&mut self) -> Vec<T> {
        let mut first: Vec<_> = self.batch_queues.iter_mut().flat_map(|queue| queue.jobs.drain(..)).collect();
        for ready in self.ready.drain(..).chain(self.deferred.drain(..)) {
            match ready {
                Ready::Job(lane, task) => first.push((lane, task)),
                Ready::Batch(number) => self.batch_queues[number].has_batch = false,
            }
        }
        let mut queued: Vec<T> = self.waiting.drain().flat_map(|(_, tasks)| tasks).collect();
        for (lane, task) in first {
            self.lanes.remove(&lane);
            queued.push(task);
        }
        queued
    }
}

impl<T: Task> BatchQueue<T> {
    fn take_batch(&mut self) -> (Vec<Lane>, Vec<T>) {
        let mut bytes = 0;
        let fits = |(_, task): &&(Lane, T)| {
            let has_space = bytes < BATCH_BYTES_MAX;
            bytes += task.batch().map_or(0, |(_, bytes)| bytes);
            has_space
        };
        let count = self.jobs.iter().take(BATCH_JOBS_MAX).take_while(fits).count();
        self.jobs.drain(..count).unzip()
    }
}

impl<T> fmt::Debug for Threads<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Threads")
            .field("count", &self.count)
            .field("has_failed", &self.has_failed)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::GroupId;
    use std::sync::mpsc;

    type Work = Box<dyn FnOnce() + Send>;

    impl Task for Work {
        fn run(self) -> Option<Waker> {
            self();
            None
        }
    }

    impl<T: Task> Threads<T> {
        fn run(&self, lane: Lane, task: T) {
            self.run_all([(lane, task)].into_iter());
        }
    }

    /// Blocks until its channel is closed, and then has a result. The flag is whether it claims to be short.
    struct Waking(Option<flume::Receiver<()>>, Waker, bool);

    impl Task for Waking {
        fn is_short(&self) -> bool {
            self.2
        }

        fn run(self) -> Option<Waker> {
            self.0.into_iter().for_each(|blocks| _ = blocks.recv());
            Some(self.1)
        }
    }

    struct Notifier(flume::Sender<()>);

    impl std::task::Wake for Notifier {
        fn wake(self: Arc<Self>) {
            let _ = self.0.send(());
        }
    }

    #[test]
    fn a_result_is_announced_although_later_jobs_of_its_turn_block() {
        for (threads, blocking, is_short) in [(1, 1, true), (3, 2, true), (1, 2, false)] {
            let (threads, (_release, blocks)) = (Threads::new("apply", threads, None), flume::unbounded());
            lock(&threads.queue.state).woken_at += Duration::from_secs(3600);
            let (notifier, woken) = flume::unbounded();
            let waker = Waker::from(Arc::new(Notifier(notifier)));
            let task =
                |lane| (Lane::of(GroupId(lane)), Waking((lane > 0).then(|| blocks.clone()), waker.clone(), is_short));
            threads.run_all((0..=blocking).map(task));
            assert_eq!(woken.recv_timeout(Duration::from_secs(30)), Ok(()));
        }
    }

    /// Reports the batch that it has run in, and then waits for permission to finish.
    struct Part {
        number: u64,
        bytes: usize,
        batches: mpsc::Sender<Vec<u64>>,
        may_finish: flume::Receiver<()>,
    }

    impl Task for Part {
        fn run(self) -> Option<Waker> {
            unreachable!("every part belongs to a batch");
        }

        fn batch(&self) -> Option<(usize, usize)> {
            Some((0, self.bytes))
        }

        fn run_batch(batch: Vec<Part>) {
            batch[0].batches.send(batch.iter().map(|part| part.number).collect()).expect("the test is waiting");
            let _ = batch[0].may_finish.recv();
        }
    }

    #[test]
    fn jobs_that_arrive_during_a_batch_form_bounded_batches_with_one_job_per_lane() {
        let threads = Threads::new("apply", 3, None);
        let ((batches, started), (finish, may_finish)) = (mpsc::channel(), flume::unbounded());
        let submit = |lane, number, bytes| {
            let (batches, may_finish) = (batches.clone(), may_finish.clone());
            threads.run(Lane::of(GroupId(lane)), Part { number, bytes, batches, may_finish });
        };
        submit(1, 10, 1);
        assert_eq!(started.recv(), Ok(vec![10]));
        for (lane, number, bytes) in [(2, 20, 1), (2, 21, 1), (3, 30, BATCH_BYTES_MAX), (4, 40, 1), (1, 11, 1)] {
            submit(lane, number, bytes);
        }
        drop(finish);
        assert_eq!(started.iter().take(2).collect::<Vec<_>>(), [vec![20, 30], vec![40, 11, 21]]);
    }

    #[test]
    fn a_batch_has_a_bounded_number_of_jobs() {
        let threads = Threads::new("apply", 2, None);
        let ((batches, started), (finish, may_finish)) = (mpsc::channel(), flume::unbounded());
        let submit = |number| {
            let (batches, may_finish) = (batches.clone(), may_finish.clone());
            threads.run(Lane::of(GroupId(number)), Part { number, bytes: 1, batches, may_finish });
        };
        submit(0);
        assert_eq!(started.recv(), Ok(vec![0]));
        (1..=BATCH_JOBS_MAX as u64 + 3).for_each(submit);
        drop(finish);
        assert_eq!(started.recv().map(|batch| batch.len()), Ok(BATCH_JOBS_MAX));
        assert_eq!(started.recv().map(|batch| batch.len()), Ok(3));
    }

    #[test]
    fn lanes_keep_their_order_and_do_not_block_each_other() {
        let threads = Threads::<Work>::new("apply", 2, None);
        let (say, hear) = mpsc::channel();
        let (release, blocked) = mpsc::channel::<()>();
        threads.run(Lane::of(GroupId(1)), Box::new(move || blocked.recv().expect("it is released")));
        let after = say.clone();
        threads.run(Lane::of(GroupId(1)), Box::new(move || after.send((1, 0)).expect("somebody hears")));
        for number in 0..1000 {
            let say = say.clone();
            let lane = 2 + number % 3;
            let work = move || say.send((lane, number)).expect("somebody hears");
            threads.run(Lane::of(GroupId(lane)), Box::new(work));
        }
        let heard: Vec<(u64, u64)> = hear.iter().take(1000).collect();
        for lane in 2..5 {
            assert!(heard.iter().filter(|(of, _)| *of == lane).is_sorted());
        }
        release.send(()).expect("it waits");
        assert_eq!(hear.recv(), Ok((1, 0)));
    }

    /// Reports that it has started. A long job then blocks until its channel is closed.
    struct MaybeLong(flume::Sender<bool>, Option<flume::Receiver<()>>);

    impl Task for MaybeLong {
        fn is_long(&self) -> bool {
            self.1.is_some()
        }

        fn run(self) -> Option<Waker> {
            let _ = self.0.send(self.is_long());
            self.1.into_iter().for_each(|blocks| _ = blocks.recv());
            None
        }
    }

    #[test]
    fn a_bounded_number_of_long_jobs_run_without_blocking_other_jobs() {
        let threads = Threads::new("apply", 1, None);
        let (report, started) = flume::unbounded();
        let (release, blocks) = flume::unbounded();
        let next_is_long = || started.recv_timeout(Duration::from_secs(30)).unwrap();

        for lane in 1..=capacity::LONG_JOBS_MAX as u64 + 2 {
            threads.run(Lane::of(GroupId(lane)), MaybeLong(report.clone(), Some(blocks.clone())));
        }
        assert!((0..capacity::LONG_JOBS_MAX).all(|_| next_is_long()));

        threads.run(Lane::of(GroupId(0)), MaybeLong(report, None));
        assert!(!next_is_long());

        drop(release);
        assert!((0..2).all(|_| next_is_long()));
    }

    #[test]
    fn jobs_that_do_not_overlap_run_on_the_same_thread() {
        const THREADS: usize = 8;
        let threads = Threads::<Work>::new("apply", THREADS, None);
        let (report, finished) = flume::unbounded();

        let mut used = FxHashSet::default();
        for lane in 0..20 {
            while lock(&threads.queue.state).sleepers.count() < THREADS {
                std::thread::yield_now();
            }

            let report = report.clone();
            threads.run(Lane::of(GroupId(lane)), Box::new(move || _ = report.send(std::thread::current().id())));
            used.insert(finished.recv().unwrap());
        }

        assert_eq!(used.len(), 1);
    }

    #[test]
    fn a_growing_pool_runs_jobs_that_wait_for_each_other() {
        const JOBS: usize = 9;
        let threads = Threads::<Work>::new("apply", 1, None);
        threads.grow_to(JOBS);
        let barrier = Arc::new(std::sync::Barrier::new(JOBS));
        let (report, finished) = flume::unbounded();

        for lane in 0..JOBS as u64 {
            let barrier = Arc::clone(&barrier);
            let report = report.clone();
            threads.run(Lane::of(GroupId(lane)), Box::new(move || drop(report.send(barrier.wait()))));
        }

        assert!((0..JOBS).all(|_| finished.recv_timeout(Duration::from_secs(30)).is_ok()));
    }

    #[test]
    fn the_watcher_of_an_idle_pool_sleeps_until_a_job_finds_no_thread() {
        let threads = Threads::<Work>::new("apply", 1, None);
        threads.grow_to(2);
        while lock(&threads.queue.state).sleepers.count() < 2 {
            std::thread::yield_now();
        }

        let (_release, blocks) = flume::unbounded::<()>();
        let (report, finished) = flume::unbounded();
        threads.run(Lane::of(GroupId(1)), Box::new(move || _ = blocks.recv()));
        threads.run(Lane::of(GroupId(2)), Box::new(move || _ = report.send(())));

        assert_eq!(finished.recv_timeout(Duration::from_secs(30)), Ok(()));
    }

    #[test]
    fn stop_waits_for_running_jobs_and_drops_queued_jobs() {
        let threads = Threads::<Work>::new("apply", 1, None);
        let (say, hear) = mpsc::channel();
        let (begin, began) = mpsc::channel();
        let (release, blocked) = mpsc::channel::<()>();
        let first = move || {
            begin.send(()).expect("somebody hears");
            blocked.recv().expect("it is released");
        };
        threads.run(Lane::of(GroupId(1)), Box::new(first));
        for number in 0..10 {
            let say = say.clone();
            let lane = Lane::of(GroupId(1 + number % 2));
            threads.run(lane, Box::new(move || say.send(number).expect("somebody hears")));
        }
        drop(say);
        began.recv().expect("it begins");
        std::thread::scope(|scope| {
            let stopped = scope.spawn(|| threads.stop());
            assert_eq!(hear.recv(), Err(mpsc::RecvError), "the queued jobs are dropped");
            assert!(!stopped.is_finished());
            release.send(()).expect("it waits");
        });
    }

    #[test]
    fn stop_wakes_another_caller_that_waits_for_a_job_that_it_drops() {
        // The test takes the steps of the only worker thread.
        let mut threads = Threads::<Work>::new("apply", 0, None);
        threads.count = 1;
        let (threads, [running, queued]) = (Arc::new(threads), [1, 2].map(|group| Lane::of(GroupId(group))));
        threads.run(running, Box::new(|| ()));
        lock(&threads.queue.state).ready.clear();
        let (first, (stopped, has_stopped)) = (Arc::clone(&threads), mpsc::channel());
        std::thread::spawn(move || {
            first.stop();
            stopped.send(())
        });
        while !lock(&threads.queue.state).is_stopping {
            std::thread::yield_now();
        }
        threads.run(queued, Box::new(|| ()));
        lock(&threads.queue.state).advance(running);

        threads.stop();
        assert_eq!(has_stopped.recv_timeout(std::time::Duration::from_secs(30)), Ok(()));
    }

    #[test]
    fn queued_jobs_complete_after_the_pool_is_dropped() {
        let threads = Threads::<Work>::new("apply", 1, None);
        let (say, hear) = mpsc::channel();
        for number in 0..10 {
            let say = say.clone();
            threads.run(Lane::of(GroupId(1)), Box::new(move || say.send(number).expect("somebody hears")));
        }
        drop((threads, say));
        assert_eq!(hear.iter().collect::<Vec<_>>(), (0..10).collect::<Vec<_>>());
    }
}
