//! Membership changes that are conditional on the current configuration.

use crate::support::single_group::{GROUP, counters, create_group};
use raftyard::ReplicaId;
use raftyard::entries::LogIndex;
use raftyard::errors::{ChangeError, NotProposed};
use raftyard::requests::MemberChange;
use raftyard_testkit::cluster::member;
use raftyard_testkit::eventually;

/// Two operators see the same three members, and each removes a different one. Without the condition, only one member would
/// remain.
#[test]
fn only_one_of_two_changes_based_on_the_same_configuration_succeeds() {
    let cluster = counters(3).started();
    create_group(&cluster, 3);
    let leader = cluster.leader(GROUP);
    let group = cluster.group(leader, GROUP);
    let seen = group.status().wait().expect("the group exists").configuration_index;
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    let remove = |node: u64| group.change_membership_if(seen, vec![MemberChange::Remove(ReplicaId(node))], "").wait();

    // Only the leader can evaluate the condition.
    let elsewhere = cluster.group(others[0], GROUP).change_membership_if(LogIndex(9), Vec::new(), "").wait();
    let elsewhere = elsewhere.expect_err("the node is not the leader");
    assert!(matches!(elsewhere, ChangeError::NotProposed(NotProposed::NotLeader { .. })));

    let changed = remove(others[0]).expect("the first");
    assert_eq!(remove(others[1]), Err(ChangeError::Outdated { expected: seen, index: changed.index }));
    let left = eventually("committed members", || {
        let status = group.status().wait().ok()?;
        (status.commit_index >= changed.index).then_some(status.configuration)
    });
    assert_eq!(left.members().len(), 2);
    assert!(left.members().contains(&member(others[1])));
    // The index that the first change returned is a valid condition for the next change.
    let back = vec![MemberChange::Demote(ReplicaId(others[1]))];
    group.change_membership_if(changed.index, back, "").wait().expect("the members are unchanged");
}
