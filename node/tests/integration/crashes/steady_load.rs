//! A steady load with one client per group, which measures how long each group was unavailable.

use crate::load::{Client, Record};
use crate::verify::Outcome;
use raftyard::GroupId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Load that runs until it is stopped.
pub(crate) struct Steady {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<[AtomicU64]>,
    clients: Vec<JoinHandle<Vec<Span>>>,
}

/// The interval from a request to its acknowledgement.
#[derive(Clone, Copy, Debug)]
struct Span {
    asked: Instant,
    answered: Instant,
}

/// The intervals of all acknowledged operations, by group.
pub(crate) struct Times(Vec<Vec<Span>>);

impl Steady {
    /// Starts the clients. Each client sleeps for `pause` after every operation.
    pub(crate) fn start(record: &Arc<Record>, pause: Duration) -> Steady {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged: Arc<[AtomicU64]> = (0..record.groups).map(|_| AtomicU64::new(0)).collect();
        let client = |group: u64| {
            let (record, stop, acknowledged) = (Arc::clone(record), Arc::clone(&stop), Arc::clone(&acknowledged));
            std::thread::spawn(move || {
                let (mut client, mut spans) = (Client::new(&record), Vec::new());
                while !stop.load(Ordering::Relaxed) {
                    let asked = Instant::now();
                    let outcome = client.operate(GroupId(group), &|| stop.load(Ordering::Relaxed));
                    if let Outcome::Acknowledged(_) = outcome {
                        spans.push(Span { asked, answered: Instant::now() });
                        acknowledged[group as usize - 1].fetch_add(1, Ordering::Relaxed);
                    }
                    std::thread::sleep(pause);
                }
                spans
            })
        };
        Steady { clients: (1..=record.groups).map(client).collect(), stop, acknowledged }
    }

    /// How many operations of each group were acknowledged.
    pub(crate) fn acknowledged(&self) -> Vec<u64> {
        self.acknowledged.iter().map(|count| count.load(Ordering::Relaxed)).collect()
    }

    /// Stops the load and waits for the operations in flight.
    pub(crate) fn stop(self) -> Times {
        self.stop.store(true, Ordering::Relaxed);
        Times(self.clients.into_iter().map(|client| client.join().expect("a client doesn't panic")).collect())
    }
}

impl Times {
    /// Returns each group's longest gap between acknowledgements that overlaps the interval, in ascending order.
    pub(crate) fn gaps(&self, groups: &[GroupId], (from, to): (Instant, Instant)) -> Vec<Duration> {
        let longest = |group: &GroupId| {
            let pairs = self.0[group.0 as usize - 1].windows(2).map(|pair| (pair[0].answered, pair[1].answered));
            pairs.filter(|(last, next)| *next > from && *last < to).map(|(last, next)| next - last).max()
        };
        sorted(groups.iter().filter_map(longest))
    }

    /// Returns the latencies of the groups' operations that started within the interval, in ascending order.
    pub(crate) fn took(&self, groups: &[GroupId], (from, to): (Instant, Instant)) -> Vec<Duration> {
        let spans = groups.iter().flat_map(|group| &self.0[group.0 as usize - 1]);
        sorted(spans.filter(|span| (from..to).contains(&span.asked)).map(|span| span.answered - span.asked))
    }
}

fn sorted(times: impl Iterator<Item = Duration>) -> Vec<Duration> {
    let mut times = times.collect::<Vec<_>>();
    times.sort_unstable();
    times
}
