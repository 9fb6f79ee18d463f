//! A learner is promoted only when its engine has caught up.

use super::{ELECTION_MS, EngineCluster, HEARTBEAT_MS, ONE, STALL_MS, TWO, run_under_load};
use crate::harness::member;
use raftyard_raft::{MemberChange, ReplicaId};

#[test]
fn a_learner_is_promoted_only_after_it_has_applied_the_log() {
    let mut cluster = EngineCluster::without_group(2, |_| {});
    cluster.create_with_voters(1);
    cluster.join(TWO);
    cluster.hung.insert(TWO);
    cluster.change(MemberChange::AddVoterWhenCaughtUp(member(2)));
    cluster.run(3 * ELECTION_MS);
    assert_eq!(cluster.replica(TWO).last(), cluster.replica(ONE).last());
    assert!(!cluster.replica(ONE).configuration().is_voter(ReplicaId(2)));
    cluster.hung.clear();
    cluster.run(4 * HEARTBEAT_MS);
    assert!(cluster.replica(ONE).configuration().is_voter(ReplicaId(2)));
}

#[test]
fn a_learner_that_trails_by_less_than_the_stall_timeout_is_promoted_under_load() {
    let mut cluster = EngineCluster::without_group(2, |_| {});
    cluster.create_with_voters(1);
    cluster.join(TWO);
    cluster.slow.insert(TWO, 3 * ELECTION_MS / 5);
    cluster.change(MemberChange::AddVoterWhenCaughtUp(member(2)));
    run_under_load(&mut cluster, 10 * STALL_MS);
    assert!(cluster.replica(ONE).configuration().is_voter(ReplicaId(2)));
}
