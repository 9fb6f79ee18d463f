//! Responses to operator requests that are duplicated, premature or impossible.

use crate::cluster::{Cluster, GROUP, eventually, member};
use raftyard::{
    Configuration, CreateGroupError, GroupConfig, GroupId, LogIndex, Member, MemberChange, NodeId, ReplicaId,
};
use std::future::Future;
use std::pin::Pin;
use std::task::Poll;

fn config(group: GroupId, members: Vec<Member>) -> GroupConfig {
    let configuration = Configuration::new(members).expect("valid members");
    GroupConfig { group, configuration, preferred_leader: None }
}

/// The survivor's log may contain an earlier membership change that it applies only after it becomes leader again.
#[test]
fn forced_membership_returns_the_index_of_its_own_entry() {
    let mut cluster = Cluster::new(3, false);
    cluster.create(3);
    let demoted = eventually("a change of members", || {
        let group = cluster.group(cluster.leader());
        group.change_membership(vec![MemberChange::Demote(ReplicaId(3))], "").wait().ok()
    });
    // Each call waits for a leader and applies one more command.
    let mut leader = cluster.leader();
    for _ in 1..10 {
        leader = cluster.leader();
    }
    let last = cluster.group(leader).status().wait().expect("it is here").last_index;
    let last_of_survivor = || cluster.group(1).status().wait().map_or(LogIndex(0), |status| status.last_index);
    eventually("the same log", || (last_of_survivor() >= last).then_some(()));
    for node in [1, 2, 3].map(NodeId) {
        cluster.nodes.remove(&node).expect("it runs").shutdown().expect("no core was lost");
    }
    cluster.open(NodeId(1));
    let survivor = cluster.group(1);
    let forced = eventually("a forced membership", || survivor.force_membership(Vec::new()).wait().ok());
    let status = survivor.status().wait().expect("it is here");
    assert_eq!(status.configuration.members(), [member(1)]);
    assert_eq!(status.configuration_index, forced.index);
    assert!(forced.index > demoted.index);
}

#[test]
fn duplicate_leadership_transfers_both_succeed() {
    let cluster = Cluster::new(3, false);
    cluster.create(3);
    let leader = cluster.leader();
    let (group, to) = (cluster.group(leader), NodeId(leader % 3 + 1));
    let asked = [group.transfer_leadership(to), group.transfer_leadership(to)];
    assert_eq!(asked.map(|answer| answer.wait()), [Ok(()), Ok(())]);
}

#[test]
fn group_with_a_member_on_an_unknown_node_is_rejected() {
    let cluster = Cluster::new(1, false);
    let created = cluster.nodes[&NodeId(1)].create_group(config(GROUP, vec![member(1), member(8)])).wait();
    assert_eq!(created, Err(CreateGroupError::UnknownNode { group: GROUP, node: NodeId(8) }));
}

#[test]
fn many_concurrent_create_groups_calls_all_succeed() {
    let cluster = Cluster::new(1, false);
    let node = &cluster.nodes[&NodeId(1)];
    let groups = |call: u64| (1..=10).map(move |group| config(GroupId(call * 10 + group), vec![member(1)]));
    let calls: Vec<_> = (0..300).map(|call| node.create_groups(groups(call).collect())).collect();
    calls.into_iter().for_each(|call| call.wait().expect("created"));
    assert_eq!(node.statuses().wait().expect("the node runs").len(), 3_000);
}

#[test]
fn new_replica_is_not_mistaken_for_a_replica_being_removed() {
    let cluster = Cluster::new(1, false);
    cluster.create(1);
    let node = &cluster.nodes[&NodeId(1)];
    let removed = node.remove_group_anyway(GROUP);
    let next = || node.create_group(config(GROUP, vec![Member { replica: ReplicaId(2), node: NodeId(1) }]));
    // Both may be handled in the same turn, before the removal is recorded.
    let early = next().wait();
    assert!(matches!(early, Ok(()) | Err(CreateGroupError::Exists(GROUP))), "{early:?}");
    removed.wait().expect("removed");
    let later = next().wait();
    assert!(early.is_ok() || later.is_ok(), "{later:?}");
}

#[test]
fn node_can_be_reopened_after_an_awaited_shutdown() {
    let mut cluster = Cluster::new(1, false);
    for _ in 0..3 {
        let node = cluster.nodes.remove(&NodeId(1)).expect("it runs");
        let mut ended = node.begin_shutdown();
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let ended = eventually("end of the node", || match Pin::new(&mut ended).poll(&mut context) {
            Poll::Ready(ended) => Some(ended),
            Poll::Pending => None,
        });
        ended.expect("no core was lost");
        cluster.open(NodeId(1));
    }
}
