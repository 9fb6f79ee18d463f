//! Lease reads on a leader that has been replaced without noticing it.

use super::{Drill, GROUP, NODES, Scenario, ensure, others};
use crate::machine::query;
use crate::shape::Shape;
use raftyard_raft::{Raft, Role};
use raftyard_runtime::request::{ReadMode, Request};
use raftyard_testkit::Rng;
use std::time::Duration;

/// The leader stops receiving messages, and another replica takes over as early as the protocol allows. Once that
/// replica has committed an entry, the old leader must no longer serve lease reads.
pub(super) const DEPOSED_LEADER: Scenario =
    Scenario { name: "lease of a deposed leader", prepare, run: deposed_leader };

/// Much shorter than a lease.
const STEP: Duration = Duration::from_millis(5);

fn prepare(shape: &mut Shape, _: &mut Rng) {
    shape.leases = true;
    shape.rebalances_leaders = false;
}

fn deposed_leader(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write(GROUP, 3)?;
    let leader = drill.settle(GROUP, &NODES)?;
    let [rival, voter] = others(leader);
    let commit = |drill: &Drill, node| drill.replica(node, GROUP).map(Raft::commit);

    let class = match drill.rng.below(3) {
        // The rival's promise has expired. The voter's promise has not, and it must survive the voter's restart.
        0 => {
            drill.world.net.blocked.extend([(leader, rival), (rival, leader)]);
            drill.advance(Duration::from_millis(400))?;
            drill.write(GROUP, 1)?;
            drill.isolate(leader);
            drill.kill(voter);
            drill.revive(voter)?;
            "lease: voter restarted"
        }
        // A transfer overrides the promises, so the leader must end its lease first.
        1 => {
            let to = drill.world.nodes[rival].id;
            drill.world.net.blocked.extend([(rival, leader), (voter, leader)]);
            drop(drill.send(leader, |reply| Request::TransferLeadership { group: GROUP, to, reply }));
            "lease: leadership transferred"
        }
        // The leader has not checked its quorum yet, so only the expiry of the lease stops it.
        _ => {
            drill.isolate(leader);
            "lease: leader cut off"
        }
    };

    let deadline = drill.world.now.after(Duration::from_secs(20));
    while commit(drill, rival).max(commit(drill, voter)) <= commit(drill, leader) {
        ensure(drill.world.now < deadline, || "no replica replaces the leader".to_owned())?;
        // A pre-vote is lost while the restarted node has no connections, so the drill repeats it.
        let node = if drill.rng.chance(50) { rival } else { voter };
        if drill.replica(node, GROUP).is_some_and(|raft| matches!(raft.role(), Role::Follower | Role::PreCandidate)) {
            drop(drill.send(node, |reply| Request::Campaign { group: GROUP, reply }));
        }
        drill.advance(STEP)?;
    }
    let read =
        drill.send(leader, |reply| Request::Read { group: GROUP, mode: ReadMode::Lease, query: query(0), reply });
    ensure(!matches!(drill.receive(&read)?, Some(Ok(_))), || {
        format!("node {} serves a lease read after another leader has committed an entry", leader + 1)
    })?;
    drill.world.coverage.record(class);

    drill.world.heal_network();
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &NODES)
}
