//! The threads that run the concurrent reads of one core.
//!
//! Most queries cost less than a wake-up, so one *worker* runs all queued queries, and delivers their results together.
//! Any query may block, however. While queries or results wait, a second thread therefore *watches* the queue. If the
//! worker falls behind, the watcher delivers the results and becomes a worker too. After a slow query, each query gets
//! its own thread at once.
//!
//! The last free thread starts another thread before it runs a query. A core never starts a thread.

use super::sleepers::{Sleepers, Wakeup};
use super::{PREFETCHED_POSITIONS, engine_thread};
use crate::sync::lock;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A query that takes longer than this is worth a wake-up.
const SLOW_QUERY: Duration = Duration::from_micros(50);
/// The interval at which the watcher checks the queue.
const WATCH_INTERVAL: Duration = Duration::from_micros(500);
/// Maximum number of results that wait for further results.
const RESULTS_MAX: usize = 256;

/// A job of the pool. No method may panic.
pub(crate) trait Query: Send + 'static {
    type Result: Send;

    fn run(self) -> Self::Result;

    /// Prefetches the memory that is `depth` pointers away from the query. It must not block.
    fn prefetch(&self, _depth: usize) {}

    /// Must leave `results` empty.
    fn deliver(results: &mut Vec<Self::Result>);
}

/// The threads exit after the pool is dropped.
pub(crate) struct Readers<Q: Query>(Arc<Shared<Q>>);

struct Shared<Q: Query> {
    stack_bytes: Option<usize>,
    state: Mutex<State<Q>>,
    /// Signalled when the last thread falls asleep.
    idle: Condvar,
}

struct State<Q: Query> {
    /// The core limits the number of its reads.
    queue: VecDeque<Q>,
    results: Vec<Q::Result>,
    /// The number of queries that have left the queue.
    started: u64,
    threads: usize,
    threads_max: usize,
    workers: usize,
    sleepers: Sleepers,
    needs_worker: bool,
    has_watcher: bool,
    /// Whether the last query was slow, or the watcher has since seen the workers fall behind.
    is_slow: bool,
    /// Whether a caller may be waiting for `idle`.
    is_stopping: bool,
    has_ended: bool,
}

type Guard<'a, Q> = MutexGuard<'a, State<Q>>;

impl<Q: Query> Readers<Q> {
    /// Starts the first thread, which inherits the caller's CPUs.
    pub(crate) fn start(threads_max: usize, stack_bytes: Option<usize>) -> io::Result<Readers<Q>> {
        let state = Mutex::new(State {
            queue: VecDeque::new(),
            results: Vec::new(),
            started: 0,
            threads: 1,
            threads_max,
            workers: 0,
            sleepers: Sleepers::default(),
            needs_worker: false,
            has_watcher: false,
            is_slow: false,
            is_stopping: false,
            has_ended: false,
        });
        let shared = Arc::new(Shared { stack_bytes, state, idle: Condvar::new() });

        shared.start_thread(0)?;
        Ok(Readers(shared))
    }

    pub(crate) fn run_all(&self, queries: impl Iterator<Item = Q>) {
        let mut state = lock(&self.0.state);
        state.needs_worker |= state.queue.is_empty();
        state.queue.extend(queries);
        self.0.unlock(state);
    }

    /// Drops the queries that have not started, and waits until the others have delivered their results.
    pub(crate) fn stop(&self) {
        let mut state = lock(&self.0.state);
        state.queue.clear();

        while state.sleepers.count() < state.threads {
            state.is_stopping = true;
            state = self.0.idle.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl<Q: Query> Drop for Readers<Q> {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.has_ended = true;
        state.sleepers.wake_all();
    }
}

impl<Q: Query> Shared<Q> {
    fn start_thread(self: &Arc<Self>, number: usize) -> io::Result<()> {
        let shared = Arc::clone(self);
        engine_thread("read", number, self.stack_bytes).spawn(move || shared.serve()).map(drop)
    }

    /// The main loop of a thread.
    fn serve(self: &Arc<Self>) {
        let wakeup = Wakeup::default();
        let mut spare = Vec::new();
        let mut state = lock(&self.state);

        while !state.has_ended {
            if std::mem::take(&mut state.needs_worker) {
                state = self.work(state, &mut spare);
            } else if state.needs_watcher() {
                state = self.watch(state);
            } else {
                state = self.sleep(state, &wakeup);
                continue;
            }
            state = self.deliver(state, &mut spare);
        }
    }

    /// Runs queries until the queue is empty.
    fn work<'a>(self: &'a Arc<Self>, mut state: Guard<'a, Q>, spare: &mut Vec<Q::Result>) -> Guard<'a, Q> {
        state.workers += 1;
        if state.workers == state.threads && state.threads < state.threads_max {
            state = self.grow(state);
        }

        let mut last_end = None;
        while let Some(query) = state.queue.pop_front() {
            state.prefetch();
            state.started += 1;
            state.needs_worker = state.is_slow && !state.queue.is_empty();
            if state.is_slow || state.workers == state.threads || state.results.len() >= RESULTS_MAX {
                state = self.deliver(state, spare);
                last_end = None;
            }
            let has_notified = self.unlock(state);

            // The time of a wake-up must not make the query look slow, or each wake-up would cause the next.
            let start = last_end.filter(|_| !has_notified).unwrap_or_else(Instant::now);
            let result = query.run();
            let end = *last_end.insert(Instant::now());

            state = lock(&self.state);
            state.results.push(result);
            state.is_slow = end.duration_since(start) > SLOW_QUERY;
        }

        state.workers -= 1;
        state
    }

    fn grow<'a>(self: &'a Arc<Self>, mut state: Guard<'a, Q>) -> Guard<'a, Q> {
        let number = state.threads;
        state.threads += 1;
        drop(state);

        let started = self.start_thread(number);
        let mut state = lock(&self.state);
        if let Err(error) = started {
            state.threads -= 1;
            state.threads_max = state.threads;
            tracing::warn!(%error, threads = state.threads, "the operating system could not start another read thread");
        }
        state
    }

    /// Waits for one interval, and asks for a worker if a query has been queued during all of it.
    fn watch<'a>(&'a self, mut state: Guard<'a, Q>) -> Guard<'a, Q> {
        let expected = state.started + state.queue.len() as u64;
        state.has_watcher = true;
        drop(state);

        std::thread::sleep(WATCH_INTERVAL);

        let mut state = lock(&self.state);
        state.has_watcher = false;
        if state.started < expected {
            state.needs_worker = true;
            state.is_slow = true;
        }
        state
    }

    fn sleep<'a>(&self, mut state: Guard<'a, Q>, wakeup: &Wakeup) -> Guard<'a, Q> {
        state.sleepers.add(wakeup);
        if state.sleepers.count() == state.threads && std::mem::take(&mut state.is_stopping) {
            self.idle.notify_all();
        }

        state = wakeup.wait(state).unwrap_or_else(PoisonError::into_inner);
        state.sleepers.remove(wakeup);
        state
    }

    fn deliver<'a>(&'a self, mut state: Guard<'a, Q>, spare: &mut Vec<Q::Result>) -> Guard<'a, Q> {
        if state.results.is_empty() {
            return state;
        }

        std::mem::swap(&mut state.results, spare);
        drop(state);
        Q::deliver(spare);
        lock(&self.state)
    }

    /// Releases the lock, and wakes a thread if the pool needs a worker or a watcher. Returns whether it has done that.
    fn unlock(&self, mut state: Guard<'_, Q>) -> bool {
        let needs_thread = state.needs_worker || state.needs_watcher();
        let thread = if needs_thread { state.sleepers.take_last() } else { None };
        drop(state);

        if let Some(thread) = &thread {
            thread.notify_one();
        }
        thread.is_some()
    }
}

impl<Q: Query> State<Q> {
    /// The core has written the queries, so they are not in this CPU's cache.
    fn prefetch(&self) {
        for (depth, position) in PREFETCHED_POSITIONS.into_iter().enumerate() {
            if let Some(query) = self.queue.get(position) {
                query.prefetch(depth);
            }
        }
    }

    fn needs_watcher(&self) -> bool {
        !self.has_watcher && (!self.queue.is_empty() || !self.results.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reports the size of its delivery. With a second channel, it blocks until that channel is closed.
    struct Reporting(flume::Sender<usize>, Option<flume::Receiver<()>>);

    impl Query for Reporting {
        type Result = flume::Sender<usize>;

        fn run(self) -> Self::Result {
            self.1.into_iter().for_each(|blocks| _ = blocks.recv());
            self.0
        }

        fn deliver(results: &mut Vec<Self::Result>) {
            let results = std::mem::take(results);
            let _ = results[0].send(results.len());
        }
    }

    /// Waits for `results` results, and returns the number of deliveries.
    fn receive(delivered: &flume::Receiver<usize>, mut results: usize) -> usize {
        let mut deliveries = 0;
        while results > 0 {
            results -= delivered.recv_timeout(Duration::from_secs(30)).expect("a result arrives");
            deliveries += 1;
        }
        deliveries
    }

    #[test]
    fn blocked_queries_hold_back_neither_earlier_results_nor_later_queries() {
        for (threads_max, pattern) in [(1, "..B"), (2, "..B"), (2, ".B.B"), (4, ".B.BB..")] {
            let (sender, delivered) = flume::unbounded();
            let readers = Readers::start(threads_max, None).unwrap();
            let (release, blocks) = flume::unbounded();

            readers
                .run_all(pattern.chars().map(|kind| Reporting(sender.clone(), (kind == 'B').then(|| blocks.clone()))));
            receive(&delivered, pattern.matches('.').count());
            assert!(lock(&readers.0.state).threads <= threads_max);

            drop(release);
            receive(&delivered, pattern.matches('B').count());
        }
    }

    #[test]
    fn stop_waits_for_the_running_query_and_drops_queued_queries() {
        let readers = Readers::start(1, None).unwrap();
        let (sender, delivered) = flume::unbounded();
        let (queued, dropped) = flume::unbounded();
        let (release, blocks) = flume::unbounded();

        let queries = [Reporting(sender.clone(), None), Reporting(sender, Some(blocks)), Reporting(queued, None)];
        readers.run_all(queries.into_iter());
        receive(&delivered, 1);

        std::thread::scope(|scope| {
            scope.spawn(|| {
                readers.stop();
                assert_eq!(delivered.try_recv(), Ok(1));
            });
            assert!(dropped.recv().is_err());
            drop(release);
        });
    }

    #[test]
    fn the_results_of_short_queries_are_delivered_together() {
        let (sender, delivered) = flume::unbounded();
        let readers = Readers::start(1000, None).unwrap();

        readers.run_all((0..1000).map(|_| Reporting(sender.clone(), None)));
        assert!(receive(&delivered, 1000) < 500);
    }
}
