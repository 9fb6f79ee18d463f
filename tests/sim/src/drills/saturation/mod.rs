//! A load that exceeds the capacity of the disks, the links or the engines by 2 to 10 times throughout the drill. Writes may be
//! rejected, but nothing else may suffer. All checks apply while the load runs.
//!
//! The rates are a thousand times lower than those of real hardware, and the buffers are scaled to match, so that a drill moves only
//! a few megabytes.

mod checks;
mod operations;
mod plan;

pub(crate) use plan::Plan;

use super::drill::{TIMEOUT, configuration, node_id};
use super::load::{LARGE_BYTES, Load, SMALL_BYTES};
use super::{Drill, NODES, Scenario, ensure, others};
use crate::shape::capacity::{LinkCapacity, Rate};
use crate::shape::{PROPOSAL_TIMEOUT, Shape};
use checks::LogBounds;
use plan::Bottleneck;
use raftyard_raft::{GroupId, Instant};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::time::Duration;

pub(super) const DISK: Scenario =
    Scenario { name: "saturated disk", prepare: |shape, rng| plan::prepare(Bottleneck::Disk, shape, rng), run };

pub(super) const LINK: Scenario =
    Scenario { name: "saturated link", prepare: |shape, rng| plan::prepare(Bottleneck::Link, shape, rng), run };

pub(super) const ENGINES: Scenario =
    Scenario { name: "saturated engines", prepare: |shape, rng| plan::prepare(Bottleneck::Engines, shape, rng), run };

/// The replies to a burst of calls need several times `proposal_timeout` to cross a link. Each call must get a result.
pub(super) const REPLIES: Scenario =
    Scenario { name: "saturated link with replies", prepare: prepare_replies, run: replies };

/// A group with a few tiny writes. Its log is never due for compaction, so it leaves a live record in every segment.
const SMALL_GROUP: GroupId = GroupId(1);
const SMALL_WRITES_PER_SECOND: f64 = 10.0;
/// The minimum duration of the load before the first fault. An unbounded queue exceeds `proposal_timeout` within this time.
const STEADY: Duration = Duration::from_secs(8);
/// The interval at which the size of the logs is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A drill under overload.
struct Saturated<'a> {
    drill: &'a mut Drill,
    plan: Plan,
    bounds: LogBounds,
}

fn run(drill: &mut Drill) -> Result<(), String> {
    let plan = drill.world.shape.saturation.expect("the scenario has made a plan");
    drill.world.net.is_steady = true;
    for group in plan.groups() {
        create_with_leader(drill, group, plan.leader_of(group))?;
    }
    let mut load = Load::new(drill.world.now, Rng::new(drill.rng.next_u64()));
    load.add_writer(SMALL_GROUP, SMALL_WRITES_PER_SECOND, SMALL_BYTES);
    plan.busy_groups().for_each(|group| load.add_writer(group, plan.offered_per_group(), plan.value_bytes));
    load.calls.percent = 5;
    drill.load = Some(load);

    let mut saturated = Saturated { drill, plan, bounds: LogBounds::default() };
    saturated.run_without_faults()?;
    saturated.operate_on_busy_group()?;
    saturated.run_with_faults()?;

    finish_load(drill)?;
    for group in plan.groups() {
        drill.check_equal(group, &NODES)?;
        drill.world.checks.check_rejected_writes(group)?;
    }
    drill.world.coverage.record(match plan.bottleneck {
        Bottleneck::Disk => "disk saturated",
        Bottleneck::Link => "link saturated",
        Bottleneck::Engines => "engines saturated",
    });
    Ok(())
}

impl Saturated<'_> {
    fn run_without_faults(&mut self) -> Result<(), String> {
        let (start, leaders) = (self.drill.world.now, checks::leaders(self.drill, &self.plan));
        // The queues fill up in this time.
        self.watch_until(start.after(PROPOSAL_TIMEOUT))?;
        let (measured_from, disk_bytes) = (self.drill.world.now, checks::disk_bytes(self.drill));
        operations::group_lifecycle(self.drill)?;
        self.bounds.note_new_group();
        self.watch_until(start.after(STEADY))?;
        let now = checks::leaders(self.drill, &self.plan);
        ensure(now == leaders, || format!("leaders changed without a fault: {leaders:?} became {now:?}"))?;
        checks::check_results(self.drill, &self.plan, measured_from)?;
        checks::check_disk_is_busy(self.drill, measured_from, disk_bytes)
    }

    fn operate_on_busy_group(&mut self) -> Result<(), String> {
        let groups: Vec<GroupId> = self.plan.busy_groups().collect();
        let group = self.drill.rng.pick(&groups).expect("a plan has busy groups");
        operations::any_on_busy_group(self.drill, group)?;
        self.bounds.check(self.drill, &self.plan)
    }

    /// Injects transient faults. Afterwards every group must commit writes again.
    fn run_with_faults(&mut self) -> Result<(), String> {
        for _ in 0..self.drill.rng.below(3) {
            let (node, pause) = (self.drill.rng.index(NODES.len()), self.drill.rng.micros(5_000, 200_000));
            // Frames are not dropped, because no connection loses a call without closing.
            if self.drill.rng.chance(60) {
                self.drill.world.reset_any();
            } else {
                self.drill.world.nodes[node].stalled_until = self.drill.world.now.after(pause);
            }
            self.drill.advance(pause)?;
        }
        if self.drill.rng.chance(60) {
            operations::restart_peer(self.drill)?;
        }
        let repaired_at = self.drill.world.now;
        self.watch_until(repaired_at.after(2 * CHECK_INTERVAL))?;
        self.drill.retry("every group commits writes after the faults", 2 * PROPOSAL_TIMEOUT, |drill| {
            let mut latest = drill.load().writers.values().map(|writer| writer.results.succeeded.last());
            Ok(latest.all(|write| write.is_some_and(|(at, _)| *at > repaired_at)).then_some(()))
        })?;
        self.bounds.check(self.drill, &self.plan)
    }

    /// Lets the load run, and checks the size of the logs meanwhile.
    fn watch_until(&mut self, end: Instant) -> Result<(), String> {
        loop {
            self.bounds.check(self.drill, &self.plan)?;
            if self.drill.world.now >= end {
                return Ok(());
            }
            self.drill.advance(CHECK_INTERVAL)?;
        }
    }
}

fn create_with_leader(drill: &mut Drill, group: GroupId, leader: usize) -> Result<(), String> {
    let config =
        GroupConfig { group, configuration: configuration(&NODES, 1), preferred_leader: Some(node_id(leader)) };
    for node in others(leader).into_iter().chain([leader]) {
        drill.create_with(node, |reply| Request::CreateGroup { config: config.clone(), reply })?;
    }
    operations::transfer(drill, group, leader, TIMEOUT)
}

/// Stops the load, and waits until all its requests have results.
fn finish_load(drill: &mut Drill) -> Result<(), String> {
    drill.load().stop();
    let timeout = TIMEOUT.max(2 * drill.load().calls.deadline);
    drill.retry("all requests have results", timeout, |drill| Ok(drill.load().is_finished().then_some(())))?;
    drill.load = None;
    Ok(())
}

fn prepare_replies(shape: &mut Shape, rng: &mut Rng) {
    let rate = Rate::between(rng, 5, 8);
    shape.capacity.link = Some(LinkCapacity { rate, is_per_node: false, kernel_buffer_bytes: 4 << 10 });
    shape.discoverable = None;
}

fn replies(drill: &mut Drill) -> Result<(), String> {
    drill.advance(Duration::from_secs(1))?;
    let mut load = Load::new(drill.world.now, Rng::new(drill.rng.next_u64()));
    // The link needs up to 20 seconds for the content of all buffers.
    load.calls.deadline = Duration::from_secs(40);
    let caller = drill.rng.index(NODES.len());
    for _ in 0..30 + drill.rng.below(30) {
        let reply_bytes = if drill.rng.chance(80) { LARGE_BYTES } else { SMALL_BYTES };
        load.calls.start(&mut drill.world, (caller, others(caller)[0]), (SMALL_BYTES, reply_bytes));
    }
    drill.load = Some(load);
    finish_load(drill)?;
    drill.world.coverage.record("replies outran their link");
    Ok(())
}
