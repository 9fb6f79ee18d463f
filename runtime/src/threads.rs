//! A thread pool for jobs that may block. The jobs of one lane run in order, one at a time, and lanes are served
//! round-robin.

use crate::core::jobs::Lane;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

type Work = Box<dyn FnOnce() + Send>;

/// A fixed number of threads. After the pool is dropped, the threads finish the queued jobs and exit.
pub(crate) struct Threads {
    queue: Arc<Queue>,
    count: usize,
}

#[derive(Default)]
struct Queue {
    state: Mutex<State>,
    /// Signalled when a job is queued or the pool is dropped.
    news: Condvar,
    /// Signalled when no job is queued or running.
    idle: Condvar,
}

#[derive(Default)]
struct State {
    /// The queued jobs of each lane. A lane has an entry while it waits for a thread or runs on a thread.
    lanes: FxHashMap<Lane, VecDeque<Work>>,
    /// The lanes that wait for a thread.
    ready: VecDeque<Lane>,
    ended: bool,
}

impl Threads {
    /// Starts the threads. If no thread can be started, jobs run on the caller's thread, as they do when `count` is 0.
    pub(crate) fn new(count: usize) -> Threads {
        let queue = Arc::new(Queue::default());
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

    /// Runs `work` after all earlier jobs of its lane.
    pub(crate) fn run(&self, lane: Lane, work: Work) {
        if self.count == 0 {
            return work();
        }
        let mut state = self.queue.lock();
        if let Some(waiting) = state.lanes.get_mut(&lane) {
            return waiting.push_back(work);
        }
        state.lanes.insert(lane, VecDeque::from([work]));
        state.ready.push_back(lane);
        drop(state);
        self.queue.news.notify_one();
    }

    /// Drops the jobs that have not started, and waits for the running jobs to finish.
    pub(crate) fn stop(&self) {
        let forgotten: Vec<_> = self.queue.lock().lanes.values_mut().map(std::mem::take).collect();
        // Drop the jobs outside the lock, because dropping a job may also drop the values that it owns, such as an
        // engine.
        drop(forgotten);
        let state = self.queue.idle.wait_while(self.queue.lock(), |state| !state.lanes.is_empty());
        drop(state.unwrap_or_else(PoisonError::into_inner));
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.queue.lock().ended = true;
        self.queue.news.notify_all();
    }
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The main loop of a worker thread.
    fn serve(&self) {
        let mut state = self.lock();
        loop {
            let Some(lane) = state.ready.pop_front() else {
                if state.ended {
                    return;
                }
                state = self.news.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let work = state.lanes.get_mut(&lane).and_then(VecDeque::pop_front);
            drop(state);
            if let Some(work) = work {
                work();
            }
            state = self.lock();
            if state.lanes.get(&lane).is_some_and(|waiting| !waiting.is_empty()) {
                // Requeue the lane after the other lanes. This thread continues immediately, so no other thread needs
                // to be woken.
                state.ready.push_back(lane);
            } else {
                state.lanes.remove(&lane);
                if state.lanes.is_empty() {
                    self.idle.notify_all();
                }
            }
        }
    }
}

impl fmt::Debug for Threads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Threads").field("count", &self.count).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftyard_raft::GroupId;
    use std::sync::mpsc;

    #[test]
    fn lanes_keep_their_order_and_do_not_block_each_other() {
        let threads = Threads::new(2);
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
        let threads = Threads::new(1);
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
            threads.run(Lane::of(GroupId(1)), Box::new(move || say.send(number).expect("somebody hears")));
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
    fn queued_jobs_complete_after_the_pool_is_dropped() {
        let threads = Threads::new(1);
        let (say, hear) = mpsc::channel();
        for number in 0..10 {
            let say = say.clone();
            threads.run(Lane::of(GroupId(1)), Box::new(move || say.send(number).expect("somebody hears")));
        }
        drop((threads, say));
        assert_eq!(hear.iter().collect::<Vec<_>>(), (0..10).collect::<Vec<_>>());
    }
}
