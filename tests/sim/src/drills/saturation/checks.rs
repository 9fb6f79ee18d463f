//! The checks of the logs' size and of the load's results.

use super::SMALL_GROUP;
use super::plan::{Bottleneck, ENTRY_OVERHEAD_BYTES, Plan, RETAIN_BYTES};
use crate::drills::load::{CallResult, Load, SMALL_BYTES, WriteResults};
use crate::drills::{Drill, NODES, ensure};
use raftyard_raft::{GroupId, Instant, Raft, Role, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A compaction takes a few batches, and a log grows meanwhile. This is the time that it may take.
const COMPACTION_TIME: Duration = Duration::from_millis(500);
/// The documented minimum of the additional log that a snapshot transfer may hold.
const HELD_BYTES_MAX: u64 = 1 << 20;
/// An allowance for a replica's snapshots and state, and for the entries that its state machine has not synced.
const REPLICA_BYTES: u64 = 16 << 10;
/// The segments that a log has in addition to twice its live bytes and its spare segments: two in reserve, the current one, the
/// next one, the one that is being rewritten, and two that wait for a checkpoint.
const EXTRA_SEGMENTS: u64 = 7;
/// The latency that 90% of the small group's writes and of the small calls must stay within.
const SMALL_LATENCY_MAX: Duration = Duration::from_millis(500);
/// The smallest share of a busy group, as a fraction of the largest share on the same core.
const SHARE_MIN: f64 = 0.33;

/// Checks the size of all logs against the documented bounds.
#[derive(Default)]
pub(super) struct LogBounds {
    /// The groups in which a replica has needed a snapshot. Their leaders may hold their logs for the transfer.
    held: BTreeSet<GroupId>,
    /// The most live bytes that each node has had. Files shrink only some time after the live bytes.
    live_bytes_peak: [u64; NODES.len()],
    /// Whether the drill has created its additional group, for which a node may have installed one snapshot.
    has_new_group: bool,
}

impl LogBounds {
    pub(super) const fn note_new_group(&mut self) {
        self.has_new_group = true;
    }

    pub(super) fn check(&mut self, drill: &mut Drill, plan: &Plan) -> Result<(), String> {
        self.held.extend(plan.busy_groups().filter(|group| has_lagging_replica(drill, *group, self.has_new_group)));
        for node in NODES {
            let health = drill.health(node)?;
            let live_bytes: u64 = health.iter().map(|core| core.disk.live_bytes).sum();
            let file_bytes: u64 = health.iter().map(|core| core.disk.file_bytes).sum();
            let replicas = plan.groups().filter_map(|group| drill.replica(node, group));
            let live_bytes_max = replicas.map(|raft| self.replica_bytes_max(raft, plan)).sum::<u64>()
                + plan.capacity.bytes_in(COMPACTION_TIME);
            self.live_bytes_peak[node] = self.live_bytes_peak[node].max(live_bytes);
            let shape = &drill.world.shape;
            let segments = (shape.spare_segments as u64 + EXTRA_SEGMENTS) * health.len() as u64;
            let file_bytes_max = 2 * self.live_bytes_peak[node] + segments * shape.options.segment_bytes;
            let describe = || {
                let node = node + 1;
                format!(
                    "the log of node {node} has {live_bytes} live bytes (at most {live_bytes_max}) in files of \
                     {file_bytes} bytes (at most {file_bytes_max})"
                )
            };
            drill.world.log(|_| format!("drill: {}", describe()));
            ensure(live_bytes <= live_bytes_max && file_bytes <= file_bytes_max, describe)?;
        }
        Ok(())
    }

    /// Twice `retain_bytes`, the entries in flight, and the entries that are held for a snapshot.
    fn replica_bytes_max(&self, raft: &Raft, plan: &Plan) -> u64 {
        let in_flight = (raft.last().index.0 - raft.applied().0) * (plan.value_bytes + ENTRY_OVERHEAD_BYTES) as u64;
        let is_held = raft.role() == Role::Leader && self.held.contains(&raft.group());
        2 * RETAIN_BYTES + REPLICA_BYTES + in_flight + if is_held { HELD_BYTES_MAX } else { 0 }
    }
}

/// Whether a replica may need a snapshot, or may be catching up after one. A transfer can start and complete between two checks, so
/// a node's count of installed snapshots is used too. Before a restart, one of those may be for the group that was created during the load.
fn has_lagging_replica(drill: &Drill, group: GroupId, has_new_group: bool) -> bool {
    let Some((_, leader)) = drill.world.leader(group) else { return false };
    let base = leader.base().position.index;
    let installs = |node: usize| {
        let node = &drill.world.nodes[node];
        node.counted.snapshots_installed > u64::from(has_new_group && node.incarnation == 1)
    };
    base.0 > 0 && drill.world.replicas(group).any(|(node, raft)| raft.last().index <= base || installs(node))
}

/// The node and the term of each group's leader.
pub(super) fn leaders(drill: &Drill, plan: &Plan) -> Vec<Option<(usize, Term)>> {
    plan.groups().map(|group| drill.world.leader(group).map(|(node, raft)| (node, raft.term()))).collect()
}

/// Checks the results of a load that has met no fault. Rates are measured from `measured_from` on.
pub(super) fn check_results(drill: &mut Drill, plan: &Plan, measured_from: Instant) -> Result<(), String> {
    let load = drill.load.as_ref().expect("the load is running");
    let seconds = drill.world.now.since(measured_from).as_secs_f64();
    let rate_of = |group: GroupId| {
        load.writers[&group].results.succeeded.iter().filter(|(at, _)| *at > measured_from).count() as f64 / seconds
    };
    let mut rates: BTreeMap<_, Vec<f64>> = BTreeMap::new();
    for group in plan.busy_groups() {
        let node = plan.leader_of(group);
        let core = drill.world.nodes[node].core.as_ref().map(|cores| cores.core_of(group));
        rates.entry((node, core)).or_default().push(rate_of(group));
    }
    let summary = [
        check_accepted_writes(load, plan)?,
        check_small_group(&load.writers[&SMALL_GROUP].results)?,
        check_calls(&load.calls.results)?,
        check_throughput(plan, rates.values().flatten().sum())?,
    ];
    drill.world.log(|_| format!("drill: {}; writes per second: {rates:.0?}", summary.join("; ")));
    rates.values().try_for_each(|rates| check_shares(rates))
}

/// Returns `finding` as a summary for the trace if the check `holds`, and as a violation otherwise.
fn judge(holds: bool, finding: String) -> Result<String, String> {
    if holds { Ok(finding) } else { Err(finding) }
}

/// At least 99% of the writes that are not rejected with `Overloaded` must succeed.
fn check_accepted_writes(load: &Load, plan: &Plan) -> Result<String, String> {
    let all = || plan.busy_groups().map(|group| &load.writers[&group].results);
    let succeeded: usize = all().map(|results| results.succeeded.len()).sum();
    let overloaded: usize = all().map(|results| results.overloaded).sum();
    let failed: Vec<_> = all().flat_map(|results| &results.failed).collect();
    let (count, last) = (failed.len(), failed.last());
    judge(
        100 * count <= succeeded + count,
        format!(
            "{count} accepted writes failed (the last: {last:?}), {succeeded} succeeded, {overloaded} were rejected"
        ),
    )
}

fn check_small_group(results: &WriteResults) -> Result<String, String> {
    let latency = p90(results.succeeded.iter().map(|(_, latency)| *latency));
    let (succeeded, failed) = (results.succeeded.len(), results.overloaded + results.failed.len());
    judge(
        latency <= SMALL_LATENCY_MAX && 20 * failed <= succeeded,
        format!("the small group's writes have a p90 of {latency:?}; {succeeded} succeeded and {failed} did not"),
    )
}

/// Small calls must be fast and must succeed. A large call may fail if others are waiting, but most must succeed.
fn check_calls(results: &[CallResult]) -> Result<String, String> {
    let (small, large): (Vec<_>, Vec<_>) = results.iter().partition(|call| call.bytes == (SMALL_BYTES, SMALL_BYTES));
    let latency = p90(small.iter().map(|call| call.latency));
    let errors = |calls: &[&CallResult]| calls.iter().filter_map(|call| call.error).collect::<Vec<_>>();
    let (small_errors, large_errors) = (errors(&small), errors(&large));
    judge(
        latency <= SMALL_LATENCY_MAX && 10 * small_errors.len() <= small.len() && 2 * large_errors.len() <= large.len(),
        format!(
            "{} small calls have a p90 of {latency:?} and the errors {small_errors:?}; {} large calls have the errors \
             {large_errors:?}",
            small.len(),
            large.len()
        ),
    )
}

fn check_throughput(plan: &Plan, writes_per_second: f64) -> Result<String, String> {
    let fraction_min = match plan.bottleneck {
        // Garbage collection reads every segment back for the small group's records, which takes half of the disk's time. The
        // disk also writes padding, zeroes, snapshots and checkpoints. `check_disk_is_busy` shows that no capacity is left.
        Bottleneck::Disk => 0.25,
        // The link also carries frame headers, acknowledgements, heartbeats and calls.
        Bottleneck::Link => 0.6,
        Bottleneck::Engines => 0.8,
    };
    let fraction = writes_per_second / plan.writes_per_second_max();
    judge(fraction >= fraction_min, format!("the throughput is {:.0}% of the capacity", 100.0 * fraction))
}

/// The bytes that the busiest disk has transferred.
pub(super) fn disk_bytes(drill: &Drill) -> u64 {
    drill.world.nodes.iter().map(|node| node.disk_bytes).max().unwrap_or_default()
}

/// Checks that the leaders do not reject so many writes that the disks idle.
pub(super) fn check_disk_is_busy(drill: &Drill, since: Instant, bytes_before: u64) -> Result<(), String> {
    let Some(rate) = drill.world.shape.capacity.disk else { return Ok(()) };
    let percent = 100 * (disk_bytes(drill) - bytes_before) / rate.bytes_in(drill.world.now.since(since));
    ensure(percent >= 90, || format!("the disks are busy for only {percent}% of the time"))
}

/// Compares the busy groups that one core leads. Different cores compete as separate connections and logs.
fn check_shares(rates: &[f64]) -> Result<(), String> {
    let largest = rates.iter().copied().fold(0.0, f64::max);
    ensure(rates.iter().all(|rate| *rate > SHARE_MIN * largest), || {
        format!("the busy groups of one core have unequal shares: {rates:.0?} writes per second")
    })
}

fn p90(latencies: impl Iterator<Item = Duration>) -> Duration {
    let mut latencies: Vec<Duration> = latencies.collect();
    latencies.sort_unstable();
    latencies.get(latencies.len() * 9 / 10).copied().unwrap_or(Duration::MAX)
}
