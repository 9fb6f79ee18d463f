//! A steady load with one client per group, which measures how long each group was unavailable.

use super::load::{Client, History};
use raftyard::GroupId;
use raftyard_bench::verify::Outcome;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Load that runs until it is stopped.
pub(crate) struct SteadyLoad {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<[AtomicU64]>,
    clients: Vec<JoinHandle<Vec<Span>>>,
}

/// The interval from a request to its acknowledgement.
#[derive(Clone, Copy, Debug)]
struct Span {
    started: Instant,
    completed: Instant,
}

/// The intervals of all acknowledged operations, by group.
pub(crate) struct Timings(Vec<Vec<Span>>);

impl SteadyLoad {
    /// Starts the clients. Each client sleeps for `pause` after every operation.
    pub(crate) fn start(history: &Arc<History>, pause: Duration) -> SteadyLoad {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged: Arc<[AtomicU64]> = (0..history.groups).map(|_| AtomicU64::new(0)).collect();
        let client = |group: u64| {
            let (history, stop, acknowledged) = (Arc::clone(history), Arc::clone(&stop), Arc::clone(&acknowledged));
            std::thread::spawn(move || {
                let (mut client, mut spans) = (Client::new(&history), Vec::new());
                while !stop.load(Ordering::Relaxed) {
                    let started = Instant::now();
                    let outcome = client.run_operation(GroupId(group), &|| stop.load(Ordering::Relaxed));
                    if let Outcome::Acknowledged(_) = outcome {
                        spans.push(Span { started, completed: Instant::now() });
                        acknowledged[group as usize - 1].fetch_add(1, Ordering::Relaxed);
                    }
                    std::thread::sleep(pause);
                }
                spans
            })
        };
        SteadyLoad { clients: (1..=history.groups).map(client).collect(), stop, acknowledged }
    }

    /// How many operations of each group were acknowledged.
    pub(crate) fn acknowledged(&self) -> Vec<u64> {
        self.acknowledged.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Stops the load and waits for the operations in flight.
    pub(crate) fn stop(self) -> Timings {
        self.stop.store(true, Ordering::Relaxed);
        Timings(self.clients.into_iter().map(|client| client.join().expect("a client doesn't panic")).collect())
    }
}

impl Timings {
    /// Returns each group's longest gap between acknowledgements that overlaps the interval, in ascending order.
    pub(crate) fn gaps(&self, groups: &[GroupId], (from, to): (Instant, Instant)) -> Vec<Duration> {
        let longest = |group: &GroupId| {
            let pairs = self.0[group.0 as usize - 1].windows(2).map(|pair| (pair[0].completed, pair[1].completed));
            pairs.filter(|(last, next)| *next > from && *last < to).map(|(last, next)| next - last).max()
        };
        sorted(groups.iter().filter_map(longest))
    }

    /// Returns the latencies of the groups' operations that started within the interval, in ascending order.
    pub(crate) fn latencies(&self, groups: &[GroupId], (from, to): (Instant, Instant)) -> Vec<Duration> {
        let spans = groups.iter().flat_map(|group| &self.0[group.0 as usize - 1]);
        sorted(spans.filter(|span| (from..to).contains(&span.started)).map(|span| span.completed - span.started))
    }
}

fn sorted(times: impl Iterator<Item = Duration>) -> Vec<Duration> {
    let mut times = times.collect::<Vec<_>>();
    times.sort_unstable();
    times
}
