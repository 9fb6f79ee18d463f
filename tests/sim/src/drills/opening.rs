//! Replicas that open without a term, with a wrong term, closed, or without a leader.

use super::drill::{TIMEOUT, configuration, member};
use super::{Drill, GROUP, NODES, SPARE, Scenario, ensure, others};
use crate::callers::shutdowns::Shutdown;
use crate::shape::Shape;
use bytes::Bytes;
use raftyard_raft::{LogIndex, LogPosition, MemberChange, Raft, Term};
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::time::Duration;

/// State machines never report a term. Nodes lose power just after they have adopted the group, and just after a state machine has
/// installed a snapshot. Every replica must open again.
pub(super) const NO_TERM: Scenario = Scenario {
    name: "no term",
    prepare: |shape, rng| {
        use_own_storage(shape, rng);
        (shape.reported_term, shape.retained) = (Some(Term(0)), Some((100, 1)));
    },
    run: no_term,
};

/// All state machines restart with a wrong term. Their replicas must fail, and must have every write once the term is right.
pub(super) const GUESSED_TERM: Scenario =
    Scenario { name: "guessed term", prepare: use_own_storage, run: guessed_term };

/// A replica is cut off and stopped, and may start closed. Without a leader, it must replay what `replay_on_open` promises.
pub(super) const REPLAY: Scenario = Scenario {
    name: "replay on open",
    prepare: |shape, _| (shape.replay_on_open, shape.spares) = (true, 1),
    run: replay,
};

fn use_own_storage(shape: &mut Shape, rng: &mut Rng) {
    shape.machines.durable = true;
    shape.machines.share_store = shape.machines.engines && rng.chance(50);
    shape.replay_on_open = rng.chance(30);
}

fn stored_position(drill: &Drill, node: usize) -> LogPosition {
    drill.world.nodes[node].machines.lock().stored_position(GROUP)
}

fn applied_index(drill: &Drill, node: usize) -> LogIndex {
    drill.replica(node, GROUP).map(Raft::applied).unwrap_or_default()
}

/// Advances in steps that are shorter than a disk write, until `holds`.
fn stop_when(drill: &mut Drill, goal: &str, holds: impl Fn(&Drill) -> bool) -> Result<(), String> {
    let deadline = drill.world.now.after(TIMEOUT);
    while !holds(drill) {
        ensure(drill.world.now < deadline, || format!("not within {TIMEOUT:?}: {goal}"))?;
        drill.advance(Duration::from_micros(40))?;
    }
    Ok(())
}

fn restart_group(drill: &mut Drill, node: usize) -> Result<(), String> {
    let result = drill.call(node, |reply| Request::Restart { group: GROUP, reply })?;
    ensure(result == Some(Ok(())), || format!("the restart on node {} returned {result:?}", node + 1))
}

fn power_cycle(drill: &mut Drill, node: usize) -> Result<(), String> {
    drill.world.crash(node, true);
    drill.revive(node)?;
    ensure(drill.replica(node, GROUP).is_some(), || format!("the replica of node {} does not open", node + 1))
}

fn no_term(drill: &mut Drill) -> Result<(), String> {
    let position = LogPosition { index: LogIndex(1 + drill.rng.below(50)), term: Term(1 + drill.rng.below(5)) };
    for node in NODES {
        drill.world.nodes[node].machines.lock().preload(GROUP, position);
        let config =
            Box::new(GroupConfig { group: GROUP, configuration: configuration(&NODES, 1), preferred_leader: None });
        let adopted = drill.send(node, |reply| Request::AdoptGroup { config, position, reply });
        stop_when(drill, "the group is adopted", |_| adopted.has_message())?;
        power_cycle(drill, node)?;
    }
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;

    let node = drill.rng.index(3);
    let last = drill.replica(node, GROUP).map(Raft::last).unwrap_or_default().index;
    drill.kill(node);
    drill.retry("the peers have compacted their logs", TIMEOUT, |drill| {
        drill.write(GROUP, 4)?;
        let has_compacted = |peer| drill.replica(peer, GROUP).is_some_and(|raft| raft.base().position.index > last);
        Ok(others(node).into_iter().all(has_compacted).then_some(()))
    })?;
    drill.revive(node)?;
    stop_when(drill, "the snapshot is installed", |drill| stored_position(drill, node).index > last)?;
    power_cycle(drill, node)?;
    if drill.replica(node, GROUP).is_some_and(Raft::has_to_persist) {
        drill.world.coverage.record("term taken from a snapshot");
    }
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &NODES)
}

fn guessed_term(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.retry("all state machines have stored a position after the first term", TIMEOUT, |drill| {
        let leader = drill.leader(GROUP)?;
        power_cycle(drill, leader)?;
        drill.write_under_faults(GROUP)?;
        drill.settle(GROUP, &NODES)?;
        drill.world.nodes.iter().for_each(|node| node.machines.lock().sync());
        Ok(NODES.iter().all(|node| stored_position(drill, *node).term > Term(1)).then_some(()))
    })?;
    drill.write(GROUP, 2)?;
    NODES.into_iter().for_each(|node| drill.kill(node));
    for node in NODES {
        let Term(real) = stored_position(drill, node).term;
        drill.world.shape.reported_term = Some(Term([real - 1, real + 1, real + 100][drill.rng.index(3)]));
        drill.world.checks.failed(node, GROUP);
        drill.revive(node)?;
        ensure(drill.replica(node, GROUP).is_none(), || format!("node {} has accepted a wrong term", node + 1))?;
        drill.world.coverage.record("guessed term rejected");
    }
    drill.world.shape.reported_term = drill.rng.chance(50).then_some(Term(0));
    for node in NODES {
        drill.world.nodes[node].machines.lock().reported_term = drill.world.shape.reported_term;
        restart_group(drill, node)?;
    }
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &NODES)
}

fn replay(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    for replica in 4..7 {
        drill.write_under_faults(GROUP)?;
        let (leader, node) = (drill.settle(GROUP, &NODES)?, drill.rng.index(3));
        let learner = member(SPARE, replica);
        let changes = vec![MemberChange::AddLearner(learner)];
        let changed = drill.send(leader, |reply| Request::ChangeMembership {
            group: GROUP,
            changes,
            context: Bytes::new(),
            reply,
        });
        stop_when(drill, "the change has a result", |_| changed.has_message())?;
        let change = changed.try_recv().ok().and_then(Result::ok).map(|changed| changed.index).unwrap_or_default();
        stop_when(drill, "the change is applied", |drill| applied_index(drill, node) >= change)?;

        let promised = stop_replica(drill, node, change)?;
        reopen_replica(drill, node)?;
        let commit = drill.replica(node, GROUP).map(Raft::commit).unwrap_or_default();
        ensure(commit >= promised, || format!("node {} replays up to {commit}, but had applied {promised}", node + 1))?;
        drill.wait_until("the replay is complete", |drill| applied_index(drill, node) >= commit)?;
        drill.world.coverage.record("replayed without a leader");
        drill.world.heal_network();
        drill.write(GROUP, 1)?;
        drill.change(GROUP, MemberChange::Remove(learner.replica), |members| {
            members.node_of(learner.replica).is_none()
        })?;
    }
    drill.check_converged(GROUP, &NODES)
}

/// Cuts off and stops a replica that has just applied the membership change at `change`. Returns the index that it must replay.
fn stop_replica(drill: &mut Drill, node: usize, change: LogIndex) -> Result<LogIndex, String> {
    let way = drill.rng.below(5);
    if way > 1 {
        drill.write(GROUP, 3)?;
    }
    drill.isolate(node);
    // A snapshot counts as applied before it is durable.
    let in_log = drill.replica(node, GROUP).filter(|raft| raft.applied() > raft.base().position.index);
    let applied = in_log.map(Raft::applied).unwrap_or_default();
    match way {
        0 | 1 => {
            if way == 1 && drill.world.move_group(node, GROUP) {
                let delay = drill.rng.micros(100, 10_000);
                drill.advance(delay)?;
            }
            drill.kill(node);
            return Ok(change.min(applied));
        }
        2 => {
            drill.advance(Duration::from_millis(500))?;
            drill.kill(node);
        }
        3 => {
            let mut shutdown = Shutdown::start(&mut drill.world, node).ok_or("the node is down")?;
            drill
                .retry("the node has shut down", TIMEOUT, |drill| Ok(shutdown.poll(&mut drill.world)?.then_some(())))?;
        }
        _ => drop(drill.call(node, |reply| Request::CloseGroup { group: GROUP, reply })?),
    }
    Ok(applied)
}

/// Opens a stopped replica. If its node is down, it starts with any number of cores, and possibly with closed groups.
fn reopen_replica(drill: &mut Drill, node: usize) -> Result<(), String> {
    drill.world.checks.failed(node, GROUP);
    if drill.world.nodes[node].core.is_none() {
        drill.world.shape.start_closed = drill.rng.chance(50);
        drill.world.nodes[node].options.cores = 1 + drill.rng.below(3) as u16;
        drill.revive(node)?;
        if !std::mem::take(&mut drill.world.shape.start_closed) {
            return Ok(());
        }
        let pause = drill.rng.micros(100, 900_000);
        drill.advance(pause)?;
        ensure(!drill.world.nodes[node].machines.lock().any_open(), || {
            "a closed group has a state machine".to_owned()
        })?;
    }
    restart_group(drill, node)
}
