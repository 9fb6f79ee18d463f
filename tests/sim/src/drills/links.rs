//! Connections that fail without any sign from TCP. The cores must replace them, must report the replicas that get no
//! data, and must leave working connections alone. No node restarts once a fault has started.

use super::drill::{TIMEOUT, node_id};
use super::{Drill, GROUP, NODES, Scenario, ensure, others};
use crate::network::half_dead::LargePackets;
use crate::shape::Shape;
use raftyard_runtime::health::GroupProblem;
use raftyard_testkit::Rng;
use std::time::Duration;

/// Some or all connections drop everything, while new connections work. Both ends must close each of them.
pub(super) const SILENT: Scenario = Scenario { name: "silent connections", prepare: prepare_snapshots, run: silent };

/// All connections drop everything, and each node sees its peers as nodes of the previous release.
pub(super) const SILENT_TO_PREVIOUS_RELEASE: Scenario =
    Scenario { name: "silent connections to the previous release", prepare, run: silent_to_previous_release };

/// A follower receives only small packets. It must be reported without interruption, and must catch up afterwards.
pub(super) const LARGE_PACKETS_DROPPED: Scenario =
    Scenario { name: "connections without large packets", prepare, run: large_packets_dropped };

/// One frame takes longer than a connection may be silent. No connection may be closed.
pub(super) const SLOW: Scenario = Scenario { name: "slow connections", prepare, run: slow };

/// An entry with this padding needs a large packet.
const LARGE_BYTES: usize = 3_500;
/// The time within which a silent connection must be closed.
const DETECTION: Duration = Duration::from_secs(9);

fn prepare(shape: &mut Shape, rng: &mut Rng) {
    shape.options.cores = 1 + rng.below(2) as u16;
    shape.rebalances_leaders = false;
    shape.retained = Some((1 << 20, 1_000));
    // With the smaller buffer, a large entry takes the bulk connection.
    shape.send_buffer_bytes_max = [64 << 10, 1 << 20][rng.index(2)];
}

fn prepare_snapshots(shape: &mut Shape, rng: &mut Rng) {
    prepare(shape, rng);
    shape.retained = Some((100, 1));
}

fn silent(drill: &mut Drill) -> Result<(), String> {
    start(drill)?;

    // A follower that returns gets a snapshot, which opens that kind of connection too.
    let follower = others(drill.leader(GROUP)?)[0];
    drill.kill(follower);
    drill.write(GROUP, 30)?;
    drill.revive(follower)?;
    drill.settle(GROUP, &NODES)?;

    // The repetitions would exhaust a limit on connections if any stayed open.
    for _ in 0..3 {
        drill.advance(Duration::from_secs(1))?;
        let percent = [30, 100][drill.rng.index(2)];
        let mut silenced = drill.world.net.in_use();
        silenced.retain(|_| drill.rng.chance(percent));
        silenced.iter().for_each(|connection| drill.world.net.silence(*connection));

        // An idle group sends nothing on most connections.
        if drill.rng.chance(50) {
            propose_large(drill)?;
        }
        drill.retry("both ends have closed each silent connection", DETECTION, |drill| {
            let is_closed = |connection: &usize| drill.world.net.connections[*connection].has_closed == [true; 2];
            Ok(silenced.iter().all(is_closed).then_some(()))
        })?;
        check_recovers(drill)?;
    }

    drill.world.coverage.record("silent connections replaced");
    Ok(())
}

fn silent_to_previous_release(drill: &mut Drill) -> Result<(), String> {
    drill.world.net.imitates_previous_release = true;
    start(drill)?;

    let working = drill.world.net.in_use();
    drill.advance(DETECTION)?;
    check_still_open(drill, &working)?;

    working.iter().for_each(|connection| drill.world.net.silence(*connection));
    drill.advance(DETECTION)?;
    check_recovers(drill)
}

fn large_packets_dropped(drill: &mut Drill) -> Result<(), String> {
    let leader = start(drill)?;
    let follower = others(leader)[0];
    let problem = GroupProblem::ReplicaDown(node_id(follower));

    drill.world.net.large_packets.extend(others(follower).map(|node| ((node, follower), LargePackets::Dropped)));
    propose_large(drill)?;
    // The replica is starved once the connection that replaces the first stalled connection has stalled too.
    drill.advance(DETECTION * 2)?;

    let end = drill.world.now.after(TIMEOUT);
    while drill.world.now < end {
        let problems = drill.problems(&[leader])?;
        ensure(problems.contains(&problem), || format!("a replica gets no data, but health lists {problems:?}"))?;
        drill.advance(Duration::from_millis(100))?;
    }
    drill.write(GROUP, 3)?;

    drill.world.coverage.record("health: replica without data");
    drill.world.heal_network();
    check_recovers(drill)
}

fn slow(drill: &mut Drill) -> Result<(), String> {
    let leader = start(drill)?;
    let follower = others(leader)[0];
    let working = drill.world.net.in_use();

    drill.world.net.large_packets.insert((leader, follower), LargePackets::Slow);
    propose_large(drill)?;
    drill.advance(Duration::from_millis(100))?;
    drill.world.heal_network();

    check_recovers(drill)?;
    check_still_open(drill, &working)
}

/// Creates the group and all its connections for appends. Returns the node of its leader.
fn start(drill: &mut Drill) -> Result<usize, String> {
    drill.world.net.is_steady = true;
    drill.create(GROUP, &NODES)?;
    drill.write(GROUP, 3)?;
    propose_large(drill)?;

    drill.advance(Duration::from_secs(2))?;
    drill.settle(GROUP, &NODES)
}

fn propose_large(drill: &mut Drill) -> Result<(), String> {
    let leader = drill.leader(GROUP)?;
    drill.propose(leader, GROUP, LARGE_BYTES);
    Ok(())
}

fn check_recovers(drill: &mut Drill) -> Result<(), String> {
    drill.write(GROUP, 1)?;
    drill.check_converged(GROUP, &NODES)?;
    drill.expect_healthy(&NODES)
}

fn check_still_open(drill: &Drill, working: &[usize]) -> Result<(), String> {
    let in_use = drill.world.net.in_use();
    let closed: Vec<_> = working.iter().filter(|connection| !in_use.contains(connection)).collect();
    ensure(closed.is_empty(), || format!("the connections {closed:?} were closed although they deliver"))
}
