//! Tests of membership changes, leadership and reads on complete nodes.

mod ailing;
mod answers;
mod cluster;
mod conditional;
mod engines;
mod entries;
mod events;
mod hung_engines;
mod locations;
mod lost;
#[path = "../../../tools/bench/src/ports.rs"]
mod ports;
mod stale;
mod storage;
mod transfers;
#[path = "../library/waiting.rs"]
mod waiting;

use cluster::{Cluster, GROUP, eventually, member, read};
use raftyard::{
    ChangeError, CompactError, ConfigurationError, GroupId, LogIndex, Member, MemberChange, NodeId, NotChanged,
    NotProposed, ProposeError, ReadError, ReadMode, ReplicaId, RoleName, TransferError, Unavailable,
};
use std::time::{Duration, Instant};

#[test]
fn reads_see_all_previously_acknowledged_writes() {
    let cluster = Cluster::new(3, true);
    cluster.create(3);
    let leader = cluster.leader();
    let follower = if leader == 1 { 2 } else { 1 };
    let mut written = read(&cluster.group(leader), ReadMode::Index);
    for _ in 0..50 {
        cluster.group(leader).propose("x").wait().expect("applied");
        written += 1;
        for mode in [ReadMode::Index, ReadMode::Lease, ReadMode::Follower] {
            assert_eq!(read(&cluster.group(leader), mode), written, "{mode:?} on the leader");
        }
        assert_eq!(read(&cluster.group(follower), ReadMode::Follower), written, "on a follower");
    }
    for mode in [ReadMode::Index, ReadMode::Lease] {
        let refused = cluster.group(follower).read(mode, "").wait().expect_err("only the leader serves this read");
        assert_eq!(refused, ReadError::NotLeader { leader: Some(NodeId(leader)) });
    }
    let unknown = cluster.nodes[&NodeId(1)].group(GroupId(99)).read(ReadMode::Index, "").wait();
    assert_eq!(unknown, Err(Unavailable::NoSuchGroup.into()));
}

#[test]
fn voters_honour_a_lease_across_a_restart() {
    let mut cluster = Cluster::new(3, true);
    cluster.create(3);
    let leader = cluster.leader();
    read(&cluster.group(leader), ReadMode::Lease);
    for node in [1, 2, 3].map(NodeId) {
        cluster.nodes.remove(&node).expect("it runs").shutdown().expect("no core was lost");
    }
    let down = Instant::now();
    for node in [1, 2, 3].map(NodeId) {
        cluster.open(node);
    }
    cluster.leader();
    assert!(down.elapsed() >= Duration::from_millis(400), "a leader was elected while the lease was valid");
}

#[test]
fn lease_reads_fail_unless_leases_are_enabled() {
    let cluster = Cluster::new(1, false);
    cluster.create(1);
    let leader = cluster.leader();
    assert_eq!(cluster.group(leader).read(ReadMode::Lease, "").wait(), Err(ReadError::LeasesOff));
}

#[test]
fn leadership_transfers_to_the_requested_node() {
    let cluster = Cluster::new(3, false);
    cluster.create(3);
    for round in 0..6 {
        let leader = cluster.leader();
        let to = leader % 3 + 1;
        assert_eq!(cluster.group(leader).transfer_leadership(NodeId(leader)).wait(), Err(TransferError::AlreadyLeads));
        assert_eq!(
            cluster.group(leader).transfer_leadership(NodeId(9)).wait(),
            Err(TransferError::NotVoter(NodeId(9)))
        );
        cluster.group(leader).transfer_leadership(NodeId(to)).wait().unwrap_or_else(|e| panic!("round {round}: {e}"));
        assert_eq!(cluster.leader(), to);
        let error =
            cluster.group(leader).transfer_leadership(NodeId(to)).wait().expect_err("it is no longer the leader");
        assert_eq!(error, TransferError::NotLeader { leader: Some(NodeId(to)) });
    }
}

#[test]
fn group_keeps_serving_during_membership_changes() {
    let cluster = Cluster::new(4, false);
    cluster.create(3);
    let leader = cluster.leader();
    let group = cluster.group(leader);
    cluster.nodes[&NodeId(4)].join_group(GROUP, ReplicaId(4)).wait().expect("created");
    let change = |changes: Vec<MemberChange>| group.change_membership(changes, "why").wait();
    let used = change(vec![MemberChange::AddVoter(Member { replica: ReplicaId(2), node: NodeId(4) })]);
    let (replica, highest) = (ReplicaId(2), ReplicaId(3));
    let error = NotChanged::Configuration(ConfigurationError::ReplicaIdUsed { replica, highest });
    assert_eq!(used, Err(ChangeError::NotChanged(error)));
    let nowhere = change(vec![MemberChange::AddVoter(member(5))]);
    assert_eq!(nowhere, Err(ChangeError::NotChanged(NotChanged::UnknownNode(NodeId(5)))));

    change(vec![MemberChange::AddLearner(member(4))]).expect("a learner");
    let newcomer = cluster.group(4);
    let caught_up = eventually("newcomer", || {
        let (ours, theirs) = (group.status().wait().ok()?, newcomer.status().wait().ok()?);
        (theirs.applied_index == ours.commit_index).then_some(theirs)
    });
    assert!(caught_up.configuration.is_learner(ReplicaId(4)));
    // Replace a follower in one change, concurrently with a writer.
    let leaves = if leader == 3 { 2 } else { 3 };
    let writer = {
        let group = group.clone();
        std::thread::spawn(move || (0..200).filter(|_| group.propose("x").wait().is_ok()).count())
    };
    change(vec![MemberChange::Promote(ReplicaId(4)), MemberChange::Remove(ReplicaId(leaves))]).expect("a replacement");
    assert_eq!(writer.join().expect("the writer ends"), 200, "the change rejects no write");
    let members = group.status().wait().expect("it is here").configuration;
    assert!(!members.is_joint() && members.is_voter(ReplicaId(4)) && members.member_index(ReplicaId(leaves)).is_none());
    assert!(cluster.told.lock().expect("no panic").iter().any(|(_, learners, why)| (*learners, &**why) == (1, "why")));

    // The leader removes itself and steps down. The remaining members keep serving.
    change(vec![MemberChange::Remove(ReplicaId(leader))]).expect("it sees its own removal");
    let refused = group.propose("x").wait().expect_err("it is no longer the leader");
    assert!(matches!(refused, ProposeError::NotProposed(NotProposed::NotLeader { .. })), "{refused}");
    let next = cluster.leader();
    assert!(next != leader && next != leaves, "{next} is not a member");
    // The removed replicas must not disrupt the new leader.
    std::thread::sleep(Duration::from_millis(1_500));
    let status = cluster.group(next).status().wait().expect("it is here");
    assert_eq!((status.role, cluster.leader()), (RoleName::Leader, next));
}

#[test]
fn force_membership_recovers_from_a_lost_majority() {
    let mut cluster = Cluster::new(3, false);
    cluster.create(3);
    let leader = cluster.leader();
    let survivor = cluster.group(1);
    eventually("the same log everywhere", || {
        let last = cluster.group(leader).status().wait().ok()?.last_index;
        (survivor.status().wait().ok()?.last_index == last).then_some(())
    });
    let refused = cluster.group(leader).force_membership(Vec::new()).wait();
    assert!(refused.is_err(), "a majority is there");
    for node in [2, 3].map(NodeId) {
        cluster.nodes.remove(&node).expect("it runs").shutdown().expect("no core was lost");
    }
    eventually("forced membership", || survivor.force_membership(Vec::new()).wait().ok());
    assert_eq!(cluster.leader(), 1);
    let status = survivor.status().wait().expect("it is here");
    assert_eq!(status.configuration.voters().collect::<Vec<_>>(), [member(1)]);
}

#[test]
fn a_follower_that_lacks_compacted_entries_gets_a_snapshot() {
    let mut cluster = Cluster::retaining(3, false, 20);
    cluster.create(3);
    let leader = cluster.leader();
    let away = if leader == 1 { 2 } else { 1 };
    cluster.nodes.remove(&NodeId(away)).expect("it runs").shutdown().expect("no core was lost");
    let group = cluster.group(leader);
    let answers: Vec<_> = (0..2_000).map(|_| group.propose(vec![1; 2_000])).collect();
    let last = answers.into_iter().map(|answer| answer.wait().expect("applied").index).max().expect("2,000 of them");
    // Compact explicitly, so that the log lacks the follower's missing entries regardless of automatic compaction.
    group.compact(last).wait().expect("compacted");
    assert_eq!(group.compact(LogIndex(1)).wait(), Err(CompactError::Compacted { index: LogIndex(1), base: last }));
    let beyond = group.compact(LogIndex(last.0 + 1_000)).wait();
    assert!(matches!(beyond, Err(CompactError::NotApplied { .. })), "{beyond:?}");
    let written = read(&group, ReadMode::Index);

    cluster.open(NodeId(away));
    let back = cluster.group(away);
    eventually("follower that is up to date", || {
        let status = back.status().wait().ok()?;
        (status.applied_index >= last).then_some(())
    });
    assert_eq!(read(&back, ReadMode::Follower), written, "it holds what the others hold");
    for node in [1, 2, 3].map(NodeId) {
        cluster.nodes.remove(&node).expect("it runs").shutdown().expect("no core was lost");
    }
    for node in [1, 2, 3].map(NodeId) {
        cluster.open(node);
    }
    cluster.leader();
    for node in 1..=3 {
        let held = read(&cluster.group(node), ReadMode::Follower);
        assert!(held > written, "node {node} holds {held} of {written} after a restart");
    }
}
