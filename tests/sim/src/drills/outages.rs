//! Every outage must appear in the health report, a healthy majority must keep serving, and the report must clear afterwards.

use super::drill::{TIMEOUT, node_id};
use super::{Drill, GROUP, NODES, Scenario, ensure, others};
use raftyard_runtime::health::GroupProblem;
use raftyard_runtime::request::Request;
use raftyard_storage::sim::FaultTarget;
use std::time::Duration;

/// One node crashes or is cut off, or two nodes crash.
pub(super) const NODES_DOWN: Scenario = Scenario {
    name: "nodes down",
    prepare: |_, _| {},
    run: |drill| with_outage(drill, &[node_down, node_cut_off, majority_down]),
};

/// The state machine or the disk of one node fails.
pub(super) const LOCAL_FAILURE: Scenario = Scenario {
    name: "local failure",
    prepare: |_, _| {},
    run: |drill| with_outage(drill, &[replica_failed, disk_stalled, log_failed]),
};

/// How long an outage may go unreported. This allows for several rounds of elections.
const DETECTION: Duration = Duration::from_secs(5);
const EIO: i32 = 5;

/// Causes an outage of a node, checks the report, and repairs the node. Returns the fault class.
type Outage = fn(&mut Drill, usize) -> Result<&'static str, String>;

fn with_outage(drill: &mut Drill, outages: &[Outage]) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;
    drill.expect_healthy(&NODES)?;
    if drill.rng.chance(50) {
        // The heartbeats of an idle group are coalesced, and its failures are detected by other code.
        drill.advance(Duration::from_millis(400))?;
    }
    let (outage, victim) = (drill.rng.pick(outages).expect("there is an outage"), drill.rng.index(3));
    let class = outage(drill, victim)?;
    drill.world.coverage.record(class);
    drill.write(GROUP, 1)?;
    drill.check_converged(GROUP, &NODES)?;
    drill.expect_healthy(&NODES)
}

/// The other nodes report the victim's replica as down and the victim as disconnected, and they continue to serve.
fn expect_missed(drill: &mut Drill, victim: usize) -> Result<(), String> {
    drill.expect_problem(&others(victim), GroupProblem::ReplicaDown(node_id(victim)), DETECTION)?;
    for node in others(victim) {
        drill.retry("health reports the peer as disconnected", DETECTION, |drill| {
            let health = drill.health(node)?;
            let mut peers = health.iter().flat_map(|core| &core.peers).filter(|peer| peer.node == node_id(victim));
            Ok(peers.all(|peer| !peer.connected).then_some(()))
        })?;
    }
    drill.write(GROUP, 3)
}

fn node_down(drill: &mut Drill, victim: usize) -> Result<&'static str, String> {
    drill.kill(victim);
    expect_missed(drill, victim)?;
    drill.revive(victim)?;
    Ok("health: node down")
}

fn node_cut_off(drill: &mut Drill, victim: usize) -> Result<&'static str, String> {
    drill.isolate(victim);
    drill.expect_problem(&[victim], GroupProblem::Leaderless, DETECTION)?;
    expect_missed(drill, victim)?;
    drill.world.heal_network();
    Ok("health: node cut off")
}

fn majority_down(drill: &mut Drill, survivor: usize) -> Result<&'static str, String> {
    others(survivor).into_iter().for_each(|node| drill.kill(node));
    drill.expect_problem(&[survivor], GroupProblem::Leaderless, DETECTION)?;
    drill.revive(others(survivor)[0])?;
    drill.write(GROUP, 1)?;
    drill.revive(others(survivor)[1])?;
    Ok("health: majority down")
}

fn replica_failed(drill: &mut Drill, victim: usize) -> Result<&'static str, String> {
    drill.world.nodes[victim].machines.lock().panics_on_apply.insert(GROUP);
    drill.retry("the state machine panics", TIMEOUT, |drill| {
        drill.write(GROUP, 1)?;
        Ok(drill.world.nodes[victim].failed_groups.contains(&GROUP).then_some(()))
    })?;
    drill.expect_problem(&[victim], GroupProblem::Failed, Duration::ZERO)?;
    drill.expect_problem(&others(victim), GroupProblem::ReplicaDown(node_id(victim)), DETECTION)?;
    drill.write(GROUP, 3)?;
    let restarted = drill.call(victim, |reply| Request::Restart { group: GROUP, reply })?;
    ensure(restarted == Some(Ok(())), || format!("restart() returned {restarted:?}"))?;
    Ok("health: replica failed")
}

fn disk_stalled(drill: &mut Drill, victim: usize) -> Result<&'static str, String> {
    let end = drill.world.now.after(Duration::from_secs(6));
    drill.world.nodes[victim].stalled_until = end;
    drill.write(GROUP, 3)?;
    drill.retry("health reports the pending write", DETECTION, |drill| {
        let is_reported = drill.health(victim)?.iter().any(|core| core.disk.pending_for >= Duration::from_millis(500));
        Ok(is_reported.then_some(()))
    })?;
    ensure(drill.world.now < end, || "the group made no progress until the stalled disk recovered".to_owned())?;
    // The operator restarts the host.
    drill.world.nodes[victim].stalled_until = drill.world.now;
    drill.world.crash(victim, true);
    Ok("health: disk stalled")
}

fn log_failed(drill: &mut Drill, victim: usize) -> Result<&'static str, String> {
    drill.world.nodes[victim].disk.inject_fault(FaultTarget::Write, 0, EIO);
    drill.retry("the log fails", TIMEOUT, |drill| {
        drill.write(GROUP, 1)?;
        Ok((drill.world.coverage.count("log latched") > 0).then_some(()))
    })?;
    let is_reported = drill.health(victim)?.iter().any(|core| core.disk.failure.is_some());
    ensure(is_reported, || "the log failed, but health does not report it".to_owned())?;
    drill.write(GROUP, 3)?;
    drill.world.crash(victim, false);
    Ok("health: log failed")
}
