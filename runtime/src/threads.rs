//! A thread pool for jobs that may block. The jobs of one lane run in order, one at a time, and lanes are served
//! round-robin.
//!
//! Some jobs can run together with the jobs of other lanes, as one batch. Only one batch runs at a time, so the next batch grows
//! while the store is busy.

use crate::core::jobs::Lane;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

/// No further job is added to a batch that has reached this size.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of jobs in a batch. If one batch took all writes in flight, the cores and the clients would be idle while
/// the store applies it, and the store would be idle while they produce the next batch.
const BATCH_JOBS_MAX: usize = 256;

/// A job of the pool. It must not panic.
pub(crate) trait Task: Send + Sized + 'static {
    fn run(self);

    /// The size of the job, if it can be part of a batch.
    fn batch_bytes(&self) -> Option<usize> {
        None
    }

    fn run_batch(batch: Vec<Self>) {
        batch.into_iter().for_each(Task::run);
    }
}

/// A fixed number of threads. After the pool is dropped, the threads finish the queued jobs and exit.
pub(crate) struct Threads<T> {
    queue: Arc<Queue<T>>,
    count: usize,
}

struct Queue<T> {
    state: Mutex<State<T>>,
    /// Signalled when a job is queued or the pool is dropped.
    news: Condvar,
    /// Signalled when no job is queued or running.
    idle: Condvar,
}

struct State<T> {
    /// The lanes whose first job is running, or is in `ready` or `batchable`. Each has the jobs that follow that job.
    lanes: FxHashMap<Lane, VecDeque<T>>,
    /// The jobs that wait for a thread. `None` stands for the next batch.
    ready: VecDeque<Option<(Lane, T)>>,
    /// The jobs that wait for the next batch.
    batchable: VecDeque<(Lane, T)>,
    /// Whether a batch is running, or is listed in `ready`.
    has_batch: bool,
    /// The number of threads that wait for `news` and have not been notified. A notification is a system call even if no thread
    /// waits. A spurious wake-up makes this number too high, which is harmless.
    sleeping: usize,
    /// Whether a caller may be waiting for `idle`.
    is_stopping: bool,
    ended: bool,
}

impl<T: Task> Threads<T> {
    /// Starts the threads. If no thread can be started, jobs run on the caller's thread, as they do when `count` is 0.
    pub(crate) fn new(count: usize) -> Threads<T> {
        let (lanes, ready, batchable) = Default::default();
        let state = State { lanes, ready, batchable, has_batch: false, sleeping: 0, is_stopping: false, ended: false };
        let queue = Arc::new(Queue { state: Mutex::new(state), news: Condvar::new(), idle: Condvar::new() });
        let started = (0..count).take_while(|number| {
            let queue = Arc::clone(&queue);
            let thread = std::thread::Builder::new().name(format!("raftyard-apply-{number}"));
            thread.spawn(move || queue.serve()).is_ok()
        });
        let started = started.count();
        if started < count {
            tracing::warn!(wanted = count, started, "the operating system could not start all apply threads");
        }
        Threads { queue, count: started }
    }

    /// Runs `task` after all earlier jobs of its lane.
    pub(crate) fn run(&self, lane: Lane, task: T) {
        if self.count == 0 {
            return task.run();
        }
        let mut state = self.queue.lock();
        match state.lanes.entry(lane) {
            Entry::Occupied(waiting) => return waiting.into_mut().push_back(task),
            Entry::Vacant(vacant) => _ = vacant.insert(VecDeque::new()),
        }
        let needs_thread = state.schedule(lane, task) && state.sleeping > 0;
        state.sleeping -= usize::from(needs_thread);
        drop(state);
        if needs_thread {
            self.queue.news.notify_one();
        }
    }

    /// Drops the jobs that have not started, and waits for the running jobs to finish.
    pub(crate) fn stop(&self) {
        let forgotten = self.queue.lock().take_queued();
        // Another caller may be waiting for a lane that no longer exists.
        self.queue.idle.notify_all();
        // Drop the jobs outside the lock, because dropping a job may also drop the values that it owns, such as an
        // engine.
        drop(forgotten);
        let mut state = self.queue.lock();
        while !state.lanes.is_empty() {
            state.is_stopping = true;
            state = self.queue.idle.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl<T> Drop for Threads<T> {
    fn drop(&mut self) {
        self.queue.lock().ended = true;
        self.queue.news.notify_all();
    }
}

impl<T> Queue<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Task> Queue<T> {
    /// The main loop of a worker thread.
    fn serve(&self) {
        let mut state = self.lock();
        loop {
            let Some(next) = state.ready.pop_front() else {
                if state.ended {
                    return;
                }
                state.sleeping += 1;
                state = self.news.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let mut scheduled = 0;
            if let Some((lane, task)) = next {
                drop(state);
                task.run();
                state = self.lock();
                scheduled += usize::from(state.advance(lane));
            } else {
                let (lanes, batch) = state.take_batch();
                drop(state);
                T::run_batch(batch);
                state = self.lock();
                scheduled += lanes.into_iter().filter(|lane| state.advance(*lane)).count();
                state.has_batch = false;
                scheduled += usize::from(state.schedule_batch());
            }
            // This thread continues immediately, so one of the scheduled jobs needs no other thread.
            if scheduled > 1 && std::mem::take(&mut state.sleeping) > 0 {
                self.news.notify_all();
            }
            if state.lanes.is_empty() && std::mem::take(&mut state.is_stopping) {
                self.idle.notify_all();
            }
        }
    }
}

impl<T: Task> State<T> {
    /// Schedules the next job of a lane whose job has finished, or removes the lane. Returns whether `ready` has grown.
    fn advance(&mut self, lane: Lane) -> bool {
        let Entry::Occupied(mut waiting) = self.lanes.entry(lane) else { return false };
        let Some(task) = waiting.get_mut().pop_front() else {
            waiting.remove();
            return false;
        };
        self.schedule(lane, task)
    }

    /// Queues the first job of a lane after the jobs of the other lanes. Returns whether `ready` has grown.
    fn schedule(&mut self, lane: Lane, task: T) -> bool {
        if task.batch_bytes().is_none() {
            self.ready.push_back(Some((lane, task)));
            return true;
        }
        self.batchable.push_back((lane, task));
        self.schedule_batch()
    }

    fn schedule_batch(&mut self) -> bool {
        let is_due = !self.has_batch && !self.batchable.is_empty();
        if is_due {
            self.has_batch = true;
            self.ready.push_back(None);
        }
        is_due
    }

    fn take_batch(&mut self) -> (Vec<Lane>, Vec<T>) {
        let mut bytes = 0;
        let fits = |(_, task): &&(Lane, T)| {
            let has_space = bytes < BATCH_BYTES_MAX;
            bytes += task.batch_bytes().unwrap_or(0);
            has_space
        };
        let count = self.batchable.iter().take(BATCH_JOBS_MAX).take_while(fits).count();
        self.batchable.drain(..count).unzip()
    }

    /// Removes the jobs that have not started. Only the lanes of running jobs remain.
    fn take_queued(&mut self) -> Vec<T> {
        let mut queued: Vec<T> = self.lanes.values_mut().flat_map(std::mem::take).collect();
        self.has_batch &= self.ready.iter().all(Option::is_some);
        for (lane, task) in self.ready.drain(..).flatten().chain(self.batchable.drain(..)) {
            self.lanes.remove(&lane);
            queued.push(task);
        }
        queued
    }
}

impl<T> fmt::Debug for Threads<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Threads").field("count", &self.count).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::GroupId;
    use std::sync::mpsc;

    type Work = Box<dyn FnOnce() + Send>;

    impl Task for Work {
        fn run(self) {
            self();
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
        fn run(self) {
            unreachable!("every part belongs to a batch");
        }

        fn batch_bytes(&self) -> Option<usize> {
            Some(self.bytes)
        }

        fn run_batch(batch: Vec<Part>) {
            batch[0].batches.send(batch.iter().map(|part| part.number).collect()).expect("the test is waiting");
            let _ = batch[0].may_finish.recv();
        }
    }

    #[test]
    fn jobs_that_arrive_during_a_batch_form_bounded_batches_with_one_job_per_lane() {
        let threads = Threads::new(3);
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
        let threads = Threads::new(2);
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
        let threads = Threads::<Work>::new(2);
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

    #[test]
    fn stop_waits_for_running_jobs_and_drops_queued_jobs() {
        let threads = Threads::<Work>::new(1);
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
        let mut threads = Threads::<Work>::new(0);
        threads.count = 1;
        let (threads, [running, queued]) = (Arc::new(threads), [1, 2].map(|group| Lane::of(GroupId(group))));
        threads.run(running, Box::new(|| ()));
        threads.queue.lock().ready.clear();
        let (first, (stopped, has_stopped)) = (Arc::clone(&threads), mpsc::channel());
        std::thread::spawn(move || {
            first.stop();
            stopped.send(())
        });
        while !threads.queue.lock().is_stopping {
            std::thread::yield_now();
        }
        threads.run(queued, Box::new(|| ()));
        threads.queue.lock().advance(running);

        threads.stop();
        assert_eq!(has_stopped.recv_timeout(std::time::Duration::from_secs(30)), Ok(()));
    }

    #[test]
    fn queued_jobs_complete_after_the_pool_is_dropped() {
        let threads = Threads::<Work>::new(1);
        let (say, hear) = mpsc::channel();
        for number in 0..10 {
            let say = say.clone();
            threads.run(Lane::of(GroupId(1)), Box::new(move || say.send(number).expect("somebody hears")));
        }
        drop((threads, say));
        assert_eq!(hear.iter().collect::<Vec<_>>(), (0..10).collect::<Vec<_>>());
    }
}
