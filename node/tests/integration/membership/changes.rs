//! Adding, promoting and removing members while the group serves.

use crate::support::single_group::{GROUP, MembershipChanges, counters, create_group, recording_counters};
use raftyard::errors::{ChangeError, ConfigurationError, NotProposed, ProposeError};
use raftyard::requests::MemberChange;
use raftyard::status::RoleName;
use raftyard::{Member, NodeId, ReplicaId};
use raftyard_testkit::cluster::member;
use raftyard_testkit::eventually;

#[test]
fn group_keeps_serving_during_membership_changes() {
    let recorded = MembershipChanges::default();
    let cluster = recording_counters(4, recorded.clone()).with_stable_leaders().started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let group = cluster.group(leader, GROUP);
    cluster.node(4).join_group(GROUP, ReplicaId(4)).wait().expect("created");
    let change = |changes: Vec<MemberChange>| group.change_membership(changes, "why").wait();
    let used = change(vec![MemberChange::AddVoter(Member { replica: ReplicaId(2), node: NodeId(4) })]);
    let (replica, highest) = (ReplicaId(2), ReplicaId(3));
    let error = ChangeError::Configuration(ConfigurationError::ReplicaIdUsed { replica, highest });
    assert_eq!(used, Err(error));
    let unknown_node = change(vec![MemberChange::AddVoter(member(5))]);
    assert_eq!(unknown_node, Err(ChangeError::UnknownNode(NodeId(5))));

    change(vec![MemberChange::AddLearner(member(4))]).expect("a learner");
    let newcomer = cluster.group(4, GROUP);
    let caught_up = eventually("the new member to catch up", || {
        let (ours, theirs) = (group.status().wait().ok()?, newcomer.status().wait().ok()?);
        (theirs.applied_index == ours.commit_index).then_some(theirs)
    });
    assert!(caught_up.configuration.is_learner(ReplicaId(4)));
    // Replace a follower in one change, concurrently with a writer.
    let replaced = if leader == 3 { 2 } else { 3 };
    let writer = {
        let group = group.clone();
        std::thread::spawn(move || (0..200).filter(|_| group.propose("x").wait().is_ok()).count())
    };
    change(vec![MemberChange::Promote(ReplicaId(4)), MemberChange::Remove(ReplicaId(replaced))])
        .expect("a replacement");
    assert_eq!(writer.join().expect("the writer does not panic"), 200, "the change rejects no write");
    let members = group.status().wait().expect("the group exists").configuration;
    assert!(
        !members.is_joint() && members.is_voter(ReplicaId(4)) && members.member_index(ReplicaId(replaced)).is_none()
    );
    assert!(
        recorded
            .lock()
            .expect("the lock is not poisoned")
            .iter()
            .any(|(_, learners, why)| (*learners, &**why) == (1, "why"))
    );

    // The leader removes itself and steps down. The remaining members keep serving.
    change(vec![MemberChange::Remove(ReplicaId(leader))]).expect("the leader commits its own removal");
    let rejected = group.propose("x").wait().expect_err("the node is no longer the leader");
    assert!(matches!(rejected, ProposeError::NotProposed(NotProposed::NotLeader { .. })), "{rejected}");
    let next = cluster.leader(GROUP);
    assert!(next != leader && next != replaced, "{next} is not a member");
    // The removed replicas must not disrupt the new leader.
    std::thread::sleep(cluster.config(next).election_timeout_max * 2);
    let status = cluster.group(next, GROUP).status().wait().expect("the group exists");
    assert_eq!((status.role, cluster.leader(GROUP)), (RoleName::Leader, next));
}

#[test]
fn add_voter_when_caught_up_promotes_the_learner_automatically() {
    let cluster = counters(4).with_stable_leaders().started();
    create_group(&cluster, 3);
    let group = cluster.group(cluster.leader(GROUP), GROUP);
    for _ in 0..200 {
        group.propose("x").wait().expect("applied");
    }
    cluster.node(4).join_group(GROUP, ReplicaId(4)).wait().expect("created");
    group.change_membership(vec![MemberChange::AddVoterWhenCaughtUp(member(4))], "more").wait().expect("a learner");
    eventually("a fourth voter", || {
        let members = group.status().wait().ok()?.configuration;
        members.is_voter(ReplicaId(4)).then_some(())
    });
}
