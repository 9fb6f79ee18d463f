//! Splits the latency of a write into stages, from the timestamps of all nodes.
//!
//! The stages follow the critical path, so they add up to the latency exactly. That path leads through the follower whose
//! acknowledgement completed the majority. The leader writes its own log meanwhile, and only the time by which that write
//! outlasts the replication is a stage.
//!
//! Separate hosts have separate clocks, whose offsets are only estimates. An offset therefore decides only how a round
//! trip is divided between its two directions. It changes neither their sum nor any other stage.

use super::histogram::{Latency, Recorder};
use super::options::{BenchArgs, NODES_MAX};
use raftyard_node::entries::LogIndex;
use raftyard_node::status::{Trace, TraceEvent, TracePoint};
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The stages in order, as the JSON names them.
pub(super) const STAGES: [&str; 9] =
    ["client", "mailbox", "turn", "network_out", "follower_write", "network_back", "log_write", "apply", "answer"];

/// Twice the maximum number of writes in flight. Only writes that were never acknowledged can accumulate to this limit.
const TIMELINES_MAX: usize = 1 << 17;
/// To compute the tail means, writes are bucketed by latency, with this many buckets per doubling.
const CLASSES_PER_OCTAVE: usize = 32;

type StageNanos = [u64; STAGES.len()];

/// The timestamps of the writes in flight.
pub(super) struct Timelines {
    trace: Trace,
    /// Followers that make a majority with the leader.
    followers_needed: u32,
    open: FxHashMap<(GroupId, LogIndex), Timeline>,
    /// The acknowledged writes whose events are still on other hosts. None if the nodes run in this process.
    waiting: Option<VecDeque<WaitingWrite>>,
}

struct WaitingWrite {
    entry: (GroupId, LogIndex),
    client: ClientTimes,
    is_measured: bool,
}

/// Trace events from other hosts, each on the clock of its host. No event precedes the proposal of its entry.
pub(super) struct TraceBatch {
    pub(super) events: Vec<TraceEvent>,
    /// A write that was acknowledged before this time on the client's clock has no stage in a later batch.
    pub(super) complete_until: u64,
    /// By node: the nanoseconds to add to its clock to get the client's.
    pub(super) offsets: Vec<i64>,
}

/// The client's timestamps of a write.
#[derive(Clone, Copy)]
pub(super) struct ClientTimes {
    pub(super) due: u64,
    pub(super) submitted: u64,
    pub(super) answered: u64,
}

/// When an entry first passed each point; 0 if it has not.
#[derive(Default)]
struct Timeline {
    leader: usize,
    proposed: u64,
    turn_ended: u64,
    received: [u64; NODES_MAX],
    durable: [u64; NODES_MAX],
    /// One bit per node.
    acknowledged_by: u16,
    /// The follower that completed the majority.
    follower: usize,
    acknowledged: u64,
    applied: u64,
}

impl Timelines {
    pub(super) fn new(trace: Trace, args: &BenchArgs) -> Timelines {
        // Discard the events of the preloaded records.
        while trace.poll_event().is_some() {}

        let waiting = (!args.is_in_process()).then(VecDeque::new);
        Timelines { trace, followers_needed: u32::from(args.nodes / 2), open: FxHashMap::default(), waiting }
    }

    /// Handles an acknowledged write. Records its stages if the write was traced and falls within the measurement.
    pub(super) fn finish(
        &mut self,
        group: GroupId,
        index: LogIndex,
        client: ClientTimes,
        into: Option<&mut StageRecorders>,
    ) {
        if !self.trace.samples(group, index) {
            return;
        }
        if let Some(waiting) = &mut self.waiting {
            waiting.push_back(WaitingWrite { entry: (group, index), client, is_measured: into.is_some() });
            return;
        }

        while let Some(event) = self.trace.poll_event() {
            self.handle_event(event);
        }

        let timeline = self.open.remove(&(group, index));
        if let Some(into) = into {
            self.record(timeline, client, into);
        }
    }

    /// Records the stages of the writes that a batch completes.
    pub(super) fn handle_batch(&mut self, batch: TraceBatch, into: &mut StageRecorders) {
        batch.events.into_iter().for_each(|event| self.handle_event(event));

        while let Some(waiting) = &mut self.waiting
            && let Some(write) = waiting.pop_front_if(|write| write.client.answered <= batch.complete_until)
        {
            let timeline = self.open.remove(&write.entry);
            if write.is_measured {
                let aligned = timeline.map(|timeline| timeline.align(write.client, &batch.offsets));
                self.record(aligned, write.client, into);
            }
        }
    }

    fn record(&self, timeline: Option<Timeline>, client: ClientTimes, into: &mut StageRecorders) {
        match timeline.and_then(|timeline| timeline.cut(client, self.followers_needed > 0)) {
            Some((stages, leader_write)) => into.record(stages, client.answered - client.due, leader_write),
            None => into.incomplete += 1,
        }
    }

    fn handle_event(&mut self, TraceEvent { group, index, node, point, at_nanos }: TraceEvent) {
        let position = |node: NodeId| node.0 as usize - 1;
        if point == TracePoint::Proposed {
            if self.open.len() == TIMELINES_MAX {
                self.open.clear();
            }
            self.open
                .insert((group, index), Timeline { leader: position(node), proposed: at_nanos, ..Timeline::default() });
            return;
        }
        // The slowest follower often reports after the client has its reply.
        let Some(timeline) = self.open.get_mut(&(group, index)) else { return };
        let time = match point {
            TracePoint::Received => &mut timeline.received[position(node)],
            TracePoint::Durable => &mut timeline.durable[position(node)],
            _ if position(node) != timeline.leader => return,
            TracePoint::TurnEnded => &mut timeline.turn_ended,
            TracePoint::Applied => &mut timeline.applied,
            TracePoint::Acknowledged(follower) if timeline.acknowledged == 0 => {
                timeline.acknowledged_by |= 1 << position(follower);
                if timeline.acknowledged_by.count_ones() < self.followers_needed {
                    return;
                }
                timeline.follower = position(follower);
                &mut timeline.acknowledged
            }
            _ => return,
        };
        if *time == 0 {
            *time = at_nanos;
        }
    }
}

impl Timeline {
    /// Converts the timestamps of the critical path to the client's clock.
    fn align(mut self, client: ClientTimes, offsets: &[i64]) -> Timeline {
        let written = &mut self.durable[self.leader];
        let leader = [&mut self.proposed, &mut self.turn_ended, written, &mut self.acknowledged, &mut self.applied];
        shift_between(leader, offsets[self.leader], client.submitted, client.answered);

        if self.acknowledged != 0 {
            let follower = [&mut self.received[self.follower], &mut self.durable[self.follower]];
            shift_between(follower, offsets[self.follower], self.turn_ended, self.acknowledged);
        }

        self
    }

    /// Returns the stages and the total duration of the leader's write, or `None` if a timestamp is missing or out of
    /// order.
    fn cut(&self, client: ClientTimes, replicated: bool) -> Option<(StageNanos, u64)> {
        let [received, durable, acknowledged] = match replicated {
            true => [self.received[self.follower], self.durable[self.follower], self.acknowledged],
            false => [self.turn_ended; 3],
        };
        let (ClientTimes { due, submitted, answered }, Timeline { proposed, turn_ended, applied, .. }) = (client, self);
        let written = self.durable[self.leader];
        let both = acknowledged.max(written);
        let points =
            [due, submitted, *proposed, *turn_ended, received, durable, acknowledged, both, *applied, answered];
        let stages = points.is_sorted().then(|| std::array::from_fn(|stage| points[stage + 1] - points[stage]));
        stages.zip(written.checked_sub(self.turn_ended))
    }
}

/// Adds `offset` to the timestamps of one host. The offset is corrected if the first timestamp would precede its
/// `cause`, or if the last timestamp would follow its `effect`.
fn shift_between<const N: usize>(times: [&mut u64; N], offset: i64, cause: u64, effect: u64) {
    let lowest = cause.wrapping_sub(*times[0]).cast_signed();
    let highest = effect.wrapping_sub(*times[N - 1]).cast_signed();
    let offset = offset.max(lowest).min(highest);

    for time in times.into_iter().filter(|time| **time != 0) {
        *time = time.saturating_add_signed(offset);
    }
}

/// The stages of many writes.
pub(super) struct StageRecorders {
    stages: [Recorder; STAGES.len()],
    total: Recorder,
    leader_write: Recorder,
    /// By class of latency: the number of writes, and the sums of their stages.
    classes: Vec<(u64, StageNanos)>,
    incomplete: u64,
}

/// One stage in the report, in microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Stage {
    /// The stage's mean over the writes whose total latency is at least the p99. Unlike percentiles, these means add up
    /// to the total.
    pub(super) tail_mean: f64,
    #[serde(flatten)]
    pub(super) latency: Latency,
}

/// A summary of the writes that were traced.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Traced {
    pub(super) total_us: Stage,
    /// The leader's own write from the end of its turn, including what overlaps with replication.
    pub(super) leader_write_us: Latency,
    /// Sampled writes without stages: the leader changed, or events were dropped.
    pub(super) incomplete: u64,
}

impl StageRecorders {
    pub(super) fn new() -> StageRecorders {
        let (stages, total, leader_write) = Default::default();
        let classes = vec![Default::default(); 64 * CLASSES_PER_OCTAVE + 1];
        StageRecorders { stages, total, leader_write, classes, incomplete: 0 }
    }

    /// Whether no write was sampled.
    pub(super) fn is_empty(&self) -> bool {
        self.total.count() + self.incomplete == 0
    }

    fn record(&mut self, stages: StageNanos, total: u64, leader_write: u64) {
        self.total.record(total);
        self.leader_write.record(leader_write);
        let (count, sums) = &mut self.classes[class_of(total as f64)];
        *count += 1;
        for ((recorder, sum), nanos) in self.stages.iter_mut().zip(sums).zip(stages) {
            recorder.record(nanos);
            *sum = sum.saturating_add(nanos);
        }
    }

    pub(super) fn summary(&self) -> (BTreeMap<String, Stage>, Traced) {
        let latency = self.total.summary();
        // A percentile is the upper end of its bucket, up to a thousandth above its samples.
        let tail = &self.classes[class_of(latency.p99 * 999.0)..];
        let count = tail.iter().map(|(count, _)| count).sum::<u64>().max(1) as f64;
        let stages = STAGES.iter().enumerate().map(|(stage, name)| {
            let tail_mean = tail.iter().map(|(_, sums)| sums[stage] as f64).sum::<f64>() / count / 1e3;
            ((*name).to_owned(), Stage { tail_mean, latency: self.stages[stage].summary() })
        });
        let stages = stages.collect::<BTreeMap<_, _>>();
        let total_us = Stage { tail_mean: stages.values().map(|stage| stage.tail_mean).sum(), latency };
        (stages, Traced { total_us, leader_write_us: self.leader_write.summary(), incomplete: self.incomplete })
    }
}

fn class_of(nanos: f64) -> usize {
    (nanos.log2() * CLASSES_PER_OCTAVE as f64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use TracePoint::{Acknowledged, Applied, Durable, Proposed, Received, TurnEnded};

    /// The stages of a write that node 1 leads, given events by node and microsecond.
    fn stages(nodes: u16, events: &[(u64, TracePoint, u64)]) -> Option<[u64; 9]> {
        let mut timelines =
            Timelines::new(Trace::new(std::num::NonZeroU32::MIN), &BenchArgs { nodes, ..BenchArgs::default() });
        let (group, index, mut recorders) = (GroupId(1), LogIndex(2), StageRecorders::new());
        for &(node, point, at) in [(1, Proposed, 4), (1, TurnEnded, 7), (1, Applied, 90)].iter().chain(events) {
            timelines.handle_event(TraceEvent { group, index, node: NodeId(node), point, at_nanos: at * 1000 });
        }
        let client = ClientTimes { due: 1000, submitted: 2000, answered: 99_000 };
        timelines.finish(group, index, client, Some(&mut recorders));
        let (stages, traced) = recorders.summary();
        assert!(stages.values().all(|stage| stage.tail_mean == stage.latency.mean));
        (traced.incomplete == 0).then(|| STAGES.map(|name| stages[name].latency.mean as u64))
    }

    #[test]
    fn the_critical_path_uses_the_follower_that_completed_the_majority() {
        let events = [
            (2, Received, 10),
            (3, Received, 12),
            (3, Received, 20),
            (3, Durable, 30),
            (1, Acknowledged(NodeId(3)), 36),
            (1, Acknowledged(NodeId(3)), 38),
            (1, Durable, 50),
            (2, Durable, 60),
            (1, Acknowledged(NodeId(2)), 70),
        ];
        assert_eq!(stages(3, &events), Some([1, 2, 3, 5, 18, 6, 14, 40, 9]));
        assert_eq!(stages(5, &events), Some([1, 2, 3, 3, 50, 10, 0, 20, 9]));
    }

    #[test]
    fn a_wrong_clock_offset_only_moves_time_between_the_directions_of_a_round_trip() {
        let args = BenchArgs { hosts: vec![String::new(); 3], ..BenchArgs::default() };
        let group = GroupId(1);
        let index = LogIndex(2);
        let events = [
            (1, Proposed, 5004),
            (1, TurnEnded, 5007),
            (2, Received, 9012),
            (2, Durable, 9030),
            (1, Acknowledged(NodeId(2)), 5036),
            (1, Durable, 5050),
            (1, Applied, 5090),
        ];
        let events =
            events.map(|(node, point, at)| TraceEvent { group, index, node: NodeId(node), point, at_nanos: at * 1000 });

        for (offsets, expected) in [
            ([-5_000_000, -9_000_000], [1, 2, 3, 5, 18, 6, 14, 40, 9]),
            ([-6_000_000, 0], [1, 0, 3, 11, 18, 0, 14, 40, 11]),
        ] {
            let mut timelines = Timelines::new(Trace::new(std::num::NonZeroU32::MIN), &args);
            let mut recorders = StageRecorders::new();
            let client = ClientTimes { due: 1000, submitted: 2000, answered: 99_000 };
            timelines.finish(group, index, client, Some(&mut recorders));

            for (events, complete_until) in [(&events[..2], 50_000), (&events[2..], 100_000)] {
                let batch = TraceBatch { events: events.to_vec(), complete_until, offsets: offsets.to_vec() };
                timelines.handle_batch(batch, &mut recorders);
            }

            let (stages, _) = recorders.summary();
            assert_eq!(STAGES.map(|name| stages[name].latency.mean as u64), expected);
        }
    }

    #[test]
    fn follower_timestamps_are_optional_only_on_a_single_node() {
        assert_eq!(stages(1, &[(1, Durable, 50)]), Some([1, 2, 3, 0, 0, 0, 43, 40, 9]));
        assert_eq!(stages(3, &[(1, Durable, 50)]), None);
    }
}
