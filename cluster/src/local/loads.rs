//! Counts the requests of each partition, without a lock that the cores share.

use crate::local::pacing::Latencies;
use crate::lock::{Sharded, lock};
use raftyard_node::GroupId;
use rustc_hash::FxHashMap;
use std::sync::Mutex;
use std::time::Duration;

/// The pacer learns the latency of one in this many queries.
const QUERIES_PER_SAMPLE: u64 = 16;
/// Maximum length of [`Shard::recent`].
const RECENT_MAX: usize = 4096;

/// The number and the size of some requests to one group.
pub(super) type Load = (GroupId, u64, u64);

/// The requests that [`Activities`](super::Activities) has not collected yet.
#[derive(Default)]
pub(crate) struct Loads(Sharded<Mutex<Shard>>);

#[derive(Default)]
struct Shard {
    /// The requests that are not in `sums` yet. Adding many at once causes fewer cache misses.
    recent: Vec<Load>,
    sums: FxHashMap<GroupId, (u64, u64)>,
    queries: u64,
    sampled: Latencies,
}

impl Loads {
    pub(super) fn count(&self, loads: impl IntoIterator<Item = Load>) {
        lock(self.0.own()).count(loads);
    }

    /// Returns whether the caller should time the query.
    pub(super) fn count_query(&self, group: GroupId) -> bool {
        let mut shard = lock(self.0.own());
        shard.count([(group, 1, 0)]);
        shard.queries += 1;
        shard.queries.is_multiple_of(QUERIES_PER_SAMPLE)
    }

    pub(super) fn note_query_time(&self, time: Duration) {
        let sampled = &mut lock(self.0.own()).sampled;
        sampled.count += 1;
        sampled.sum += time;
    }

    /// The latencies of the timed queries since the start.
    pub(crate) fn query_latencies(&self) -> Latencies {
        self.0.iter().map(|shard| lock(shard).sampled).fold(Latencies::default(), |total, shard| Latencies {
            count: total.count + shard.count,
            sum: total.sum + shard.sum,
        })
    }

    /// Removes and returns all requests. A group may appear several times.
    pub(super) fn take(&self) -> Vec<Load> {
        let mut loads = Vec::new();

        for shard in self.0.iter() {
            let mut shard = lock(shard);
            loads.append(&mut shard.recent);

            let sums = std::mem::take(&mut shard.sums);
            loads.extend(sums.into_iter().map(|(group, (requests, bytes))| (group, requests, bytes)));
        }
        loads
    }
}

impl Shard {
    fn count(&mut self, loads: impl IntoIterator<Item = Load>) {
        self.recent.extend(loads);
        if self.recent.len() < RECENT_MAX {
            return;
        }

        for (group, requests, bytes) in self.recent.drain(..) {
            let sum = self.sums.entry(group).or_default();
            *sum = (sum.0 + requests, sum.1 + bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requests_of_all_threads_are_collected_once() {
        let loads = Loads::default();
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| (0..5000).for_each(|_| loads.count([(GroupId(2), 1, 3)])));
            }
        });

        let taken = loads.take();
        assert!(taken.len() < RECENT_MAX);
        assert_eq!(taken.iter().fold((0, 0), |sum, load| (sum.0 + load.1, sum.1 + load.2)), (10_000, 30_000));
        assert_eq!(loads.take(), []);
    }
}
