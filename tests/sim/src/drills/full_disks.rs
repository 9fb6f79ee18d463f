//! Nodes that cannot write, because their disk is full or hangs after it was full.

use super::drill::node_id;
use super::{Drill, GROUP, Scenario, ensure};
use crate::shape::Shape;
use raftyard_raft::GroupId;
use raftyard_runtime::group::GroupConfig;
use raftyard_runtime::request::Request;
use raftyard_testkit::Rng;
use std::time::Duration;

/// The leader's disk fills up while its peers lack a majority, and then a peer restarts. The leader must serve reads until then,
/// and the peers must commit afterwards.
pub(super) const PEER_RETURNS: Scenario =
    Scenario { name: "a peer returns to a full leader", prepare: prepare_peer_returns, run: peer_returns };

/// A write runs out of space, and its retry hangs. Health must report the hang, and the other nodes must commit.
pub(super) const RETRY_HANGS: Scenario = Scenario { name: "a retried write hangs", prepare, run: retry_hangs };

/// The first of the groups whose creation gives a log something to write, without adding entries to the drill's group.
const FIRST_FILLER: u64 = 100;
/// Time for reconnecting, a failed transfer and a few elections.
const TAKEOVER: Duration = Duration::from_secs(8);
/// Long enough for a leader to step down, if it does so by mistake.
const OBSERVATION: Duration = Duration::from_secs(2);
const HANG: Duration = Duration::from_secs(12);

fn prepare(shape: &mut Shape, _: &mut Rng) {
    shape.copies_on_write = true;
}

fn prepare_peer_returns(shape: &mut Shape, rng: &mut Rng) {
    prepare(shape, rng);
    shape.nodes = if rng.chance(30) { 5 } else { 3 };
    shape.witness = rng.chance(30).then(|| node_id(2));
    // A transfer to the preferred leader must not coincide with the outage.
    shape.rebalances_leaders = false;
}

fn peer_returns(drill: &mut Drill) -> Result<(), String> {
    let nodes: Vec<usize> = (0..drill.world.nodes.len()).collect();
    drill.create(GROUP, &nodes)?;
    drill.write_under_faults(GROUP)?;
    drill.advance(OBSERVATION)?;
    let leader = drill.settle(GROUP, &nodes)?;
    let first = 1 + drill.rng.index(nodes.len() - 1);
    let peers = (first..).map(|offset| (leader + offset) % nodes.len()).filter(|node| *node != leader);
    let down: Vec<usize> = peers.take(nodes.len() / 2).collect();
    down.iter().for_each(|node| drill.kill(*node));
    let missed = drill.rng.below(30);
    drill.write(GROUP, missed)?;
    // A leader that has not noticed a power loss yet would hand over, in the belief that its peers have a majority.
    drill.advance(OBSERVATION / 2)?;
    let up: Vec<usize> = nodes.iter().copied().filter(|node| !down.contains(node)).collect();
    let full = drill.settle(GROUP, &up)?;
    exhaust(drill, full)?;
    drill.advance(OBSERVATION)?;
    let read = drill.read(full, GROUP)?;
    ensure(read.is_some(), || "the full leader serves no reads, although no other replica can take over".to_owned())?;

    let returning = down[0];
    if drill.rng.chance(30) {
        drill.world.net.blocked.extend([(full, returning), (returning, full)]);
    }
    drill.revive(returning)?;
    expect_commit_without(drill, full)?;
    drill.world.coverage.record("full leader was replaced");
    drill.write(GROUP, 5)?;

    drill.world.free_disk(full);
    if drill.rng.chance(50) {
        // A node needs its reserve to start on a full disk, so it first gets time to restore the reserve.
        drill.advance(OBSERVATION / 2)?;
        drill.world.nodes[full].limit_free_space(Some(0));
        drill.kill(full);
        drill.revive(full)?;
        drill.write(GROUP, 5)?;
        drill.world.free_disk(full);
    }
    drill.world.heal_network();
    down.iter().try_for_each(|node| drill.revive(*node))?;
    drill.write_under_faults(GROUP)?;
    let witness = drill.world.shape.witness;
    let with_data: Vec<usize> = nodes.into_iter().filter(|node| witness != Some(node_id(*node))).collect();
    drill.check_converged(GROUP, &with_data)
}

fn retry_hangs(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &super::NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.advance(OBSERVATION)?;
    let victim = drill.settle(GROUP, &super::NODES)?;
    exhaust(drill, victim)?;
    drill.world.free_disk(victim);
    drill.world.nodes[victim].stalled_until = drill.world.now.after(HANG);
    drill.retry("health reports a pending write instead of a full disk", OBSERVATION, |drill| {
        let health = drill.health(victim)?;
        let is_pending = health.iter().any(|core| core.disk.pending_for >= Duration::from_millis(500));
        Ok((is_pending && health.iter().all(|core| !core.disk.full)).then_some(()))
    })?;
    expect_commit_without(drill, victim)?;
    drill.world.coverage.record("health: retried write hangs");
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &super::NODES)
}

/// Takes all free space from a node's disk, and waits until a write of each core has run out of space.
fn exhaust(drill: &mut Drill, node: usize) -> Result<(), String> {
    drill.world.nodes[node].limit_free_space(Some(0));
    // Unlike the limit above, this also takes the space that the log gains by deleting its reserve.
    drill.world.nodes[node].disk.set_capacity(0);
    let configuration = super::drill::configuration(&[node], 1);
    // These ids cover every core.
    for group in (FIRST_FILLER..FIRST_FILLER + 8).map(GroupId) {
        let config = GroupConfig { group, configuration: configuration.clone(), preferred_leader: None };
        drop(drill.send(node, |reply| Request::CreateGroup { config, reply }));
    }
    drill.retry("health reports the full disk", OBSERVATION, |drill| {
        Ok(drill.health(node)?.iter().all(|core| core.disk.full).then_some(()))
    })
}

/// Waits until a leader on another node than `unwritable` commits a write.
fn expect_commit_without(drill: &mut Drill, unwritable: usize) -> Result<(), String> {
    drill.retry("the nodes that can write commit an entry", TAKEOVER, |drill| {
        let Some((leader, _)) = drill.world.leader(GROUP).filter(|(node, _)| *node != unwritable) else {
            return Ok(None);
        };
        let proposal = drill.propose(leader, GROUP, 0);
        Ok(drill.outcome(&proposal)?.and_then(Result::ok).map(drop))
    })
}
