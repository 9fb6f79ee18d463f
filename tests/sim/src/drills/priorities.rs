//! Election priorities.

use super::{Drill, GROUP, NODES, Scenario, ensure, others};
use crate::shape::{ELECTION_TIMEOUT_MIN, Shape};
use raftyard_raft::{Raft, Role};
use raftyard_testkit::Rng;
use std::time::Duration;

/// The leader crashes, and the two survivors have equal logs. The survivor with the higher priority rejects the other's
/// pre-vote, so the other can become a candidate only after the first pre-vote of the preferred one has timed out.
pub(super) const ELECTION: Scenario = Scenario { name: "election priorities", prepare, run: election };

/// Shorter than any exchange of messages, so that no change of role is missed.
const SAMPLE_INTERVAL: Duration = Duration::from_micros(50);

fn prepare(shape: &mut Shape, rng: &mut Rng) {
    shape.rebalances_leaders = false;
    shape.priorities = vec![0, 1 + rng.below(100) as u8, 254];
    shape.priorities.rotate_left(rng.index(3));
}

fn election(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write(GROUP, 3)?;
    let leader = drill.settle(GROUP, &NODES)?;
    let mut survivors = others(leader);
    survivors.sort_by_key(|node| drill.world.shape.priorities[*node]);
    let [low, high] = survivors;
    drill.kill(leader);

    let (mut resumes_at, mut followed_at) = (drill.world.now, drill.world.now);
    if drill.world.rng.chance(50) {
        // Both election timeouts expire during the pause, so both survivors start a pre-vote at the same moment.
        resumes_at = resumes_at.after(Duration::from_secs(1));
        survivors.into_iter().for_each(|node| drill.world.nodes[node].paused_until = resumes_at);
    }

    let deadline = resumes_at.after(Duration::from_secs(2));
    let role = |drill: &Drill, node| drill.replica(node, GROUP).map(Raft::role);
    loop {
        match role(drill, high) {
            Some(Role::Follower) => followed_at = drill.world.now,
            Some(Role::PreCandidate) if drill.world.now < followed_at.after(ELECTION_TIMEOUT_MIN) => {}
            _ => break,
        }
        ensure(matches!(role(drill, low), Some(Role::Follower | Role::PreCandidate)), || {
            format!("node {} got the pre-vote of node {}, which has a higher priority", low + 1, high + 1)
        })?;
        ensure(drill.world.now < deadline, || "the replica with the highest priority does not campaign".to_owned())?;
        drill.advance(SAMPLE_INTERVAL)?;
    }
    if drill.leader(GROUP)? == high {
        drill.world.coverage.record("higher priority elected");
    }
    drill.revive(leader)?;
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &NODES)
}
