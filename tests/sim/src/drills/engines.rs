//! Engines that hang, and engines that sync late.

use super::drill::{PATIENCE, node_id};
use super::{Drill, GROUP, NODES, Scenario, ensure, others};
use crate::node::Shape;
use crate::rng::Rng;
use raftyard_raft::Raft;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::health::GroupProblem;
use raftyard_runtime::mail::{Mail, NotProposed, ProposeError};
use std::time::Duration;

/// The engine of one replica hangs. The group must move to another leader and stay there, and health must name the replica.
pub(super) const ONE_STALLS: Scenario = Scenario { name: "one engine stalls", prepare, run: one_stalls };

/// All engines hang. Leadership must not circle.
pub(super) const ALL_STALL: Scenario = Scenario { name: "all engines stall", prepare, run: all_stall };

/// The log fills its disk because the engine has not synced. Writes must resume once it has.
pub(super) const LATE_SYNC: Scenario =
    Scenario { name: "late sync on a full disk", prepare: prepare_late_sync, run: late_sync };

const STALL_TIMEOUT: Duration = Duration::from_millis(700);
/// The stall timeout, and time for a few attempts to hand over.
const HANDOVER: Duration = Duration::from_secs(5);
/// How long a drill watches for a change of leader that must not happen.
const WATCHED: Duration = Duration::from_millis(1_500);

fn prepare(shape: &mut Shape, _: &mut Rng) {
    shape.machines.engines = true;
    shape.engine_stall_timeout = Some(STALL_TIMEOUT);
}

fn one_stalls(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    let leader = drill.settle(GROUP, &NODES)?;
    let victim = if drill.rng.chance(70) { leader } else { others(leader)[0] };
    drill.world.stall_engines(victim);
    let is_led_by_other = |drill: &Drill| drill.world.leader(GROUP).is_some_and(|(node, _)| node != victim);
    drill.retry("a healthy replica leads", HANDOVER, |drill| {
        drill.propose(leader, GROUP, 0);
        Ok(is_led_by_other(drill).then_some(()))
    })?;
    drill.write(GROUP, 3)?;
    drill.expect_problem(&[victim], GroupProblem::EngineStalled, HANDOVER)?;
    drill.expect_problem(&others(victim), GroupProblem::ReplicaStalled(node_id(victim)), HANDOVER)?;

    // Neither request can succeed, but both must be answered.
    let (current, to) = (drill.leader(GROUP)?, node_id(victim));
    let transfer = drill.send(current, |reply| Mail::TransferLeadership { group: GROUP, to, reply });
    let cores = drill.world.nodes[victim].core.as_ref().ok_or("the node is down")?;
    let to = CoreId(cores.core_of(GROUP).0 ^ 1);
    let moved = drill.send(victim, |reply| Mail::MoveGroup { group: GROUP, to, reply });
    let end = drill.world.now.after(WATCHED);
    drill.retry("the watch ends", PATIENCE, |drill| {
        let leads = drill.world.leader(GROUP).is_some_and(|(node, _)| node == victim);
        ensure(!leads, || format!("node {} got the leadership although its engine hangs", victim + 1))?;
        Ok((drill.world.now >= end).then_some(()))
    })?;
    let results = (drill.receive(&transfer)?, drill.receive(&moved)?);
    ensure(matches!(results, (Some(Err(_)), Some(Err(_)))), || format!("a transfer and a move returned {results:?}"))?;
    drill.write(GROUP, 1)?;
    drill.world.hits.hit(if victim == leader { "stalled leader handed over" } else { "health: engine stalled" });
    recover(drill)
}

fn all_stall(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write(GROUP, 3)?;
    let leader = drill.settle(GROUP, &NODES)?;
    NODES.into_iter().for_each(|node| drill.world.stall_engines(node));
    drill.propose(leader, GROUP, 0);
    for node in NODES {
        drill.expect_problem(&[node], GroupProblem::EngineStalled, HANDOVER)?;
    }
    let term = |drill: &Drill| drill.replica(leader, GROUP).map(Raft::term).unwrap_or_default();
    let before = term(drill);
    drill.pass(2 * WATCHED)?;
    // One election may have been in progress, or may be caused by a slow network.
    ensure(term(drill).0 <= before.0 + 1, || format!("leadership circles: from term {before} to {}", term(drill)))?;
    drill.world.hits.hit("all engines stalled");
    recover(drill)
}

fn recover(drill: &mut Drill) -> Result<(), String> {
    NODES.into_iter().for_each(|node| drill.world.resume_engines(node));
    drill.write(GROUP, 1)?;
    drill.check_converged(GROUP, &NODES)?;
    drill.expect_healthy(&NODES)
}

fn prepare_late_sync(shape: &mut Shape, rng: &mut Rng) {
    shape.nodes = 1;
    shape.options.cores = 1;
    shape.copies_on_write = false;
    shape.retained = None;
    shape.machines.engines = rng.chance(80);
    shape.machines.durable = true;
    shape.machines.syncs_late = true;
}

fn late_sync(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &[0])?;
    drill.write(GROUP, 1)?;
    let room = 4 * drill.world.shape.options.segment_bytes;
    drill.world.nodes[0].leave_room(Some(room));
    let (padding, mut is_full) = (4_000, false);
    for _ in 0..2 * room / padding as u64 {
        let proposal = drill.propose(0, GROUP, padding);
        is_full = drill.outcome(&proposal)? == Some(Err(ProposeError::NotProposed(NotProposed::DiskFull)));
        if is_full {
            break;
        }
    }
    ensure(is_full, || "the log took more than its disk can hold".to_owned())?;
    ensure(drill.health(0)?.iter().any(|core| core.disk.full), || "health does not report the full disk".to_owned())?;
    let pause = drill.rng.micros(0, 1_000_000);
    drill.pass(pause)?;

    drill.world.nodes[0].machines.look().sync();
    drill.retry("the disk has space again", PATIENCE, |drill| {
        Ok(drill.health(0)?.iter().all(|core| !core.disk.full).then_some(()))
    })?;
    drill.write(GROUP, 3)?;
    drill.world.hits.hit("late sync freed a full disk");
    drill.world.crash(0, true);
    drill.write(GROUP, 1)?;
    drill.check_converged(GROUP, &[0])
}
