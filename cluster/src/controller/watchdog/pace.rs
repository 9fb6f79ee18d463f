//! Measures how well this node and the followers of its groups keep up. This module performs no I/O.

use crate::controller::lag::LagSample;
use crate::erased::{OrderBy, OrderedMap};
use crate::local::StoreTotals;
use crate::local::pacing::Latencies;
use crate::vitals::Pace;
use raftyard_node::NodeId;
use raftyard_node::status::GroupStatus;
use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// A measurement covers this many samples, because a store advances in steps.
const SAMPLES_MAX: usize = 3;
/// A saturated store or log is idle for at most one in this many parts of the time.
const IDLE_DIVISOR: u32 = 10;
/// Its batches take at least `slow_after` divided by this number. A store that commits continuously, but in short
/// batches, may still have much capacity, because larger batches cost less per command.
const BATCH_DIVISOR: u32 = 8;
/// Maximum number of sets of voters that one poll names.
const WAITING_MAX: usize = 16;

pub(super) struct PaceMeter {
    slow_after: Duration,
    /// The oldest sample only marks the start of the measurement.
    samples: VecDeque<Sample>,
}

struct Sample {
    at: Duration,
    store: StoreTotals,
    log: Latencies,
    behind: BTreeSet<NodeId>,
    lag_growth: OrderedMap<NodeId, i64>,
}

impl PaceMeter {
    pub(super) const fn new(slow_after: Duration) -> PaceMeter {
        PaceMeter { slow_after, samples: VecDeque::new() }
    }

    pub(super) fn add_sample(
        &mut self,
        at: Duration,
        store: StoreTotals,
        log: Latencies,
        lags: &LagSample,
        earlier: &LagSample,
    ) {
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }

        let advancing = lags.followers_behind(earlier).filter(|(_, has_advanced)| *has_advanced);
        let behind = advancing.map(|(node, _)| node).collect();
        self.samples.push_back(Sample { at, store, log, behind, lag_growth: lags.growth(earlier) });
    }

    pub(super) fn pace(&self, trailing: &[GroupStatus]) -> Pace {
        let Some((first, last)) = self.samples.front().zip(self.samples.back()) else { return Pace::default() };

        let elapsed = last.at.saturating_sub(first.at);
        let is_saturated = |time: Duration, batches: u64| {
            time + elapsed / IDLE_DIVISOR >= elapsed && mean(time, batches) >= Some(self.slow_after / BATCH_DIVISOR)
        };

        let store_time = last.store.batch_time.saturating_sub(first.store.batch_time);
        // A batch can take a third of the measurement, so the time of the completed batches alone would fluctuate.
        let busy_time = (store_time + last.store.running_time).saturating_sub(first.store.running_time);
        let store_batches = last.store.batches - first.store.batches;
        let log_time = last.log.sum.saturating_sub(first.log.sum);
        let log_batches = last.log.count.saturating_sub(first.log.count);

        let mut behind = BTreeSet::new();
        let mut lag_growth = OrderedMap::<NodeId, i64>::new();
        for sample in self.samples.iter().skip(1) {
            behind.extend(&sample.behind);
            for (node, entries) in &sample.lag_growth {
                *lag_growth.entry(*node).or_default() += entries;
            }
        }

        Pace {
            is_store_saturated: is_saturated(busy_time, store_batches),
            is_log_saturated: is_saturated(log_time, log_batches),
            was_blocked: last.store.blocked_at > first.at,
            command_time: mean(store_time, last.store.commands - first.store.commands),
            log_time: mean(log_time, log_batches),
            lag_growth: lag_growth.into_iter().filter(|(node, _)| behind.contains(node)).collect(),
            behind,
            waiting: waiting_entries(trailing),
            was_judged_slow: false,
        }
    }
}

fn mean(time: Duration, count: u64) -> Option<Duration> {
    (count > 0).then(|| time.div_f64(count as f64))
}

fn waiting_entries(trailing: &[GroupStatus]) -> Vec<(Vec<NodeId>, u64)> {
    let mut waiting = OrderedMap::<Vec<NodeId>, u64>::new();

    for status in trailing.iter().filter(|status| status.applied_index < status.commit_index) {
        let voters: BTreeSet<NodeId> = status.configuration.voters().map(|voter| voter.node).collect();
        *waiting.entry(voters.into_iter().collect()).or_default() += status.commit_index.0 - status.applied_index.0;
    }

    let mut waiting: Vec<_> = waiting.into_iter().collect();
    waiting.order_by_key(|(_, entries)| Reverse(*entries));
    waiting.truncate(WAITING_MAX);
    waiting
}
