//! Engines that hang, and engines that sync late.

use super::drill::{TIMEOUT, member, node_id};
use super::{Drill, GROUP, NODES, SPARE, Scenario, ensure, others};
use crate::shape::Shape;
use raftyard_raft::{Configuration, LogIndex, MemberChange, Raft};
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::health::GroupProblem;
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::time::Duration;

/// The engine of one replica hangs. The group must move to another leader and stay there, and health must name the replica.
pub(super) const ONE_STALLS: Scenario = Scenario { name: "one engine stalls", prepare, run: one_stalls };

/// All engines hang. The leadership must not keep rotating.
pub(super) const ALL_STALL: Scenario = Scenario { name: "all engines stall", prepare, run: all_stall };

/// The engine of a new learner hangs. The learner must not get a vote until it has recovered.
pub(super) const LEARNER_STALLS: Scenario =
    Scenario { name: "a learner's engine stalls", prepare: prepare_learner, run: learner_stalls };

/// The log fills its disk because the engine has not synced. Writes must resume once it has.
pub(super) const LATE_SYNC: Scenario =
    Scenario { name: "late sync on a full disk", prepare: prepare_late_sync, run: late_sync };

const STALL_TIMEOUT: Duration = Duration::from_millis(700);
/// The stall timeout, and time for a few attempts to hand over.
const HANDOVER: Duration = Duration::from_secs(5);
/// How long a drill watches for a change of leader that must not happen.
const OBSERVATION: Duration = Duration::from_millis(1_500);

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

    // Neither request can succeed, but both must get a response.
    let (current, to) = (drill.leader(GROUP)?, node_id(victim));
    let transfer = drill.send(current, |reply| Request::TransferLeadership { group: GROUP, to, reply });
    let cores = drill.world.nodes[victim].core.as_ref().ok_or("the node is down")?;
    let to = CoreId(cores.core_of(GROUP).0 ^ 1);
    let moved = drill.send(victim, |reply| Request::MoveGroup { group: GROUP, to, reply });
    let end = drill.world.now.after(OBSERVATION);
    drill.retry("the observation period ends", TIMEOUT, |drill| {
        let leads = drill.world.leader(GROUP).is_some_and(|(node, _)| node == victim);
        ensure(!leads, || format!("node {} got the leadership although its engine hangs", victim + 1))?;
        Ok((drill.world.now >= end).then_some(()))
    })?;
    let results = (drill.receive(&transfer)?, drill.receive(&moved)?);
    ensure(matches!(results, (Some(Err(_)), Some(Err(_)))), || format!("a transfer and a move returned {results:?}"))?;
    drill.write(GROUP, 1)?;
    drill.world.coverage.record(if victim == leader { "stalled leader handed over" } else { "health: engine stalled" });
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
    drill.advance(2 * OBSERVATION)?;
    // One election may have been in progress, or may be caused by a slow network.
    ensure(term(drill).0 <= before.0 + 1, || {
        format!("leadership keeps rotating: from term {before} to {}", term(drill))
    })?;
    drill.world.coverage.record("all engines stalled");
    recover(drill)
}

fn prepare_learner(shape: &mut Shape, rng: &mut Rng) {
    prepare(shape, rng);
    shape.spares = 1;
}

fn learner_stalls(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.revive(SPARE)?;
    let learner = member(SPARE, 4);
    drill.join(GROUP, learner)?;
    drill.world.stall_engines(SPARE);
    let is_member = |members: &Configuration| members.node_of(learner.replica).is_some();
    drill.change(GROUP, MemberChange::AddVoterWhenCaughtUp(learner), is_member)?;
    let pause = drill.rng.micros(100_000, 2_000_000);
    drill.advance(pause)?;
    drill.write(GROUP, 2)?;
    let votes =
        |drill: &Drill| drill.world.replicas(GROUP).any(|(_, raft)| raft.configuration().is_voter(learner.replica));
    ensure(!votes(drill), || "a learner was promoted although its engine has applied nothing".to_owned())?;

    drill.world.resume_engines(SPARE);
    drill.wait_until("the learner is promoted", votes)?;
    drill.world.coverage.record("stalled learner held back");
    drill.check_converged(GROUP, &[0, 1, 2, SPARE])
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
    shape.compacts_by_hand = rng.chance(50);
}

fn late_sync(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &[0])?;
    drill.write(GROUP, 1)?;
    let free_bytes = 4 * drill.world.shape.options.segment_bytes;
    drill.world.nodes[0].limit_free_space(Some(free_bytes));
    let padding = 4_000;
    while write_large(drill, padding)? {
        ensure(drill.acknowledged.len() * padding < 3 * free_bytes as usize, || "the disk never fills up".to_owned())?;
    }
    // The client keeps trying. Its writes must not use up the space that the compaction needs.
    let mut rejections = 0;
    drill.retry("health reports that the disk stays full", 10 * TIMEOUT, |drill| {
        while write_large(drill, padding)? {
            rejections = 0;
        }
        let pause = drill.rng.micros(100_000, 400_000);
        drill.advance(pause)?;
        rejections = if drill.health(0)?.iter().any(|core| core.disk.full) { rejections + 1 } else { 0 };
        Ok((rejections >= 3).then_some(()))
    })?;

    drill.world.nodes[0].machines.lock().sync();
    if drill.world.shape.compacts_by_hand {
        compact_by_hand(drill)?;
    }
    drill.retry("the log is compacted", TIMEOUT, |drill| {
        write_large(drill, padding)?;
        Ok(drill.replica(0, GROUP).is_some_and(|raft| raft.base().position.index.0 > 0).then_some(()))
    })?;
    drill.retry("the disk has space again", TIMEOUT, |drill| {
        Ok(drill.health(0)?.iter().all(|core| !core.disk.full).then_some(()))
    })?;
    drill.write(GROUP, 3)?;
    drill.world.coverage.record("late sync freed a full disk");
    drill.world.crash(0, true);
    drill.write(GROUP, 1)?;
    drill.check_converged(GROUP, &[0])
}

/// Checks that a full disk discards exactly the entries that the application names, although all of them are durable.
fn compact_by_hand(drill: &mut Drill) -> Result<(), String> {
    let applied = drill.replica(0, GROUP).ok_or("the replica has stopped")?.applied();

    for index in [LogIndex(0), LogIndex(2), applied] {
        drill.retry("the requested compaction succeeds", TIMEOUT, |drill| {
            Ok(drill.call(0, |reply| Request::Compact { group: GROUP, index, reply })?.and_then(Result::ok))
        })?;
        drill.advance(OBSERVATION)?;

        let base = drill.replica(0, GROUP).map(|raft| raft.base().position.index);
        ensure(base == Some(index), || {
            format!("the application has compacted up to {index}, but the base is {base:?}")
        })?;
    }

    drill.world.coverage.record("manual compaction freed a full disk");
    Ok(())
}

/// Returns whether the write was acknowledged.
fn write_large(drill: &mut Drill, padding: usize) -> Result<bool, String> {
    let proposal = drill.propose(0, GROUP, padding);
    Ok(matches!(drill.outcome(&proposal)?, Some(Ok(_))))
}
