//! Operators who give one group id two histories. Replicas that serve reads must still be equal, and health must name the rest.

use super::backups::{Backup, check_imported};
use super::drill::{TIMEOUT, configuration, member};
use super::{Drill, GROUP, NODES, Scenario, ensure, others};
use crate::machine::state::State;
use raftyard_raft::{LogIndex, LogPosition, ReplicaId, Term};
use raftyard_runtime::health::GroupProblem;
use raftyard_runtime::request::Request;
use std::time::Duration;

/// Each member creates the group or imports one of two files, in random order.
pub(super) const MIXED_ORIGINS: Scenario =
    Scenario { name: "create and import mixed", prepare: |_, _| {}, run: mixed_origins };

/// A backup is restored node by node, while the remaining replicas of the old group keep running.
pub(super) const RESTORE_IN_PLACE: Scenario =
    Scenario { name: "restore in place", prepare: |_, _| {}, run: restore_in_place };

/// One state machine is not deterministic. The consistency check must name exactly that replica.
pub(super) const DIVERGED: Scenario = Scenario { name: "diverged state machine", prepare: |_, _| {}, run: diverged };

fn mixed_origins(drill: &mut Drill) -> Result<(), String> {
    drill.allow_forks(GROUP);
    let (files, members) = ([initial_state(1_000), initial_state(2_000)], configuration(&NODES, 1));
    // The index of the file that each node imports. Any other value means that the node creates the group.
    let origins = NODES.map(|_| drill.rng.index(3));
    let first = drill.rng.index(3);
    for (step, node) in NODES.map(|node| (node + first) % NODES.len()).into_iter().enumerate() {
        let [one, other] = others(node);
        if step == 2 && origins[one] == origins[other] && drill.rng.chance(60) {
            drill.write_under_faults(GROUP)?;
        }
        match files.get(origins[node]) {
            Some(file) => check_imported(file.import(drill, node, GROUP, &members)?)?,
            None => drill.create_on(node, GROUP, &members)?,
        }
    }
    drill.write_under_faults(GROUP)?;

    let serving = serving_replicas(drill)?;
    drill.check_converged(GROUP, &serving)?;
    for node in &serving {
        if let Some(file) = files.get(origins[*node]) {
            let has_file = drill.applied(*node, GROUP).starts_with(&file.operations()?);
            ensure(has_file, || format!("node {} imported a file, but serves other data", node + 1))?;
        }
    }
    if let Some(odd) = NODES.into_iter().find(|node| !serving.contains(node)) {
        drill.world.coverage.record("mismatched replica stopped");
        drill.remove(odd, GROUP)?;
        drill.replace(GROUP, ReplicaId(odd as u64 + 1), member(odd, 4))?;
        drill.check_converged(GROUP, &NODES)?;
    } else if origins.iter().any(|origin| *origin != origins[0]) {
        drill.world.coverage.record("empty replica adopted");
    }
    Ok(())
}

/// A file like those of `export_state`, which all have the same position.
fn initial_state(operation: u64) -> Backup {
    let mut state = State { applied: vec![operation], ..State::default() };
    state.store.set(0, operation);
    Backup { position: LogPosition { index: LogIndex(1), term: Term(1) }, bytes: state.encode(0).into() }
}

/// Waits until each replica either serves reads or is reported as failed. Returns the nodes that serve reads.
fn serving_replicas(drill: &mut Drill) -> Result<Vec<usize>, String> {
    drill.retry("each replica serves reads or is reported as failed", TIMEOUT, |drill| {
        let mut serving = Vec::new();
        for node in NODES {
            if drill.read(node, GROUP)?.is_some() {
                serving.push(node);
            } else if !drill.problems(&[node])?.contains(&GroupProblem::Failed) {
                return Ok(None);
            }
        }
        ensure(serving.len() >= 2, || format!("only the replicas on {serving:?} were left running"))?;
        Ok(Some(serving))
    })
}

fn restore_in_place(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    let source = drill.settle(GROUP, &NODES)?;
    let backup = Backup::export(drill, source, GROUP)?;
    drill.write(GROUP, 4)?;
    drill.settle(GROUP, &NODES)?;

    drill.allow_forks(GROUP);
    let (members, first) = (configuration(&NODES, 11), drill.rng.index(3));
    for node in NODES.map(|node| (node + first) % NODES.len()) {
        drill.remove(node, GROUP)?;
        check_imported(backup.import(drill, node, GROUP, &members)?)?;
        let longest = if drill.rng.chance(20) { 2_000_000 } else { 100_000 };
        let pause = drill.rng.micros(0, longest);
        drill.advance(pause)?;
    }
    drill.check_equal(GROUP, &NODES)?;
    let is_restored = drill.applied(first, GROUP) == backup.operations()?;
    ensure(is_restored, || "the restored group holds other data than the backup".to_owned())?;
    drill.write_under_faults(GROUP)?;
    drill.check_equal(GROUP, &NODES)?;
    drill.world.coverage.record("restored node by node");
    Ok(())
}

fn diverged(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;
    let differing = verify(drill)?;
    ensure(differing.is_empty(), || format!("verify reports the equal replicas {differing:?} as different"))?;

    drill.allow_forks(GROUP);
    let victim = drill.rng.index(3);
    drill.world.nodes[victim].machines.lock().diverging.insert(GROUP);
    drill.write(GROUP, 1)?;
    drill.settle(GROUP, &NODES)?;
    let differing = verify(drill)?;
    let expected = ReplicaId(victim as u64 + 1);
    ensure(differing == [expected], || format!("replica {expected} has diverged, but verify reports {differing:?}"))?;
    drill.world.coverage.record("divergence detected");
    Ok(())
}

/// Repeats the check, with a write in flight, until every replica reports a checksum. Returns the replicas that differ.
fn verify(drill: &mut Drill) -> Result<Vec<ReplicaId>, String> {
    drill.retry("every replica reports a checksum", TIMEOUT, |drill| {
        let (leader, timeout) = (drill.leader(GROUP)?, Duration::from_secs(1));
        drill.propose(leader, GROUP, 0);
        let report = drill.call(leader, |reply| Request::Verify { group: GROUP, timeout, reply })?.and_then(Result::ok);
        let complete = report.filter(|report| report.unverified().next().is_none());
        Ok(complete.map(|report| report.differing().map(|replica| replica.replica).collect()))
    })
}
