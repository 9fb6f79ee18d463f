//! Creating, removing and locating groups.

use crate::support::echo::{echo_cluster, group_on, propose};
use crate::support::single_group::{GROUP, counters, create_group};
use raftyard::cores::CoreId;
use raftyard::errors::{CreateGroupError, Unavailable};
use raftyard::requests::{GroupLocation, MemberChange};
use raftyard::{Configuration, GroupConfig, GroupId, Member, NodeId, ReplicaId};
use raftyard_testkit::cluster::{group_config, member};
use raftyard_testkit::eventually;

#[test]
fn locate_names_the_remaining_nodes_of_a_removed_group() {
    let mut cluster = counters(3).with_config(|config| config.cores = 2).started();
    create_group(&cluster, 3);
    let node = cluster.node(3);
    let group = node.group(GROUP);
    let to = CoreId((node.core_of(GROUP).0 + 1) % node.cores());
    node.move_group(GROUP, to).wait().expect("the group moves");
    let here = group.locate().wait();
    assert!(matches!(here, Ok(GroupLocation::Here { core, .. }) if core == to), "{here:?}");
    let change = || {
        cluster
            .group(cluster.leader(GROUP), GROUP)
            .change_membership(vec![MemberChange::Remove(ReplicaId(3))], "")
            .wait()
    };
    eventually("a change of members", || change().ok());
    eventually("removal", || node.remove_group(GROUP).wait().ok());
    assert_eq!(group.status().wait(), Err(Unavailable::NoSuchGroup));
    let gone = group.locate().wait();
    let others = |nodes: &[NodeId]| nodes == [NodeId(1), NodeId(2)];
    assert!(
        matches!(&gone, Ok(GroupLocation::Removed { replica: ReplicaId(3), nodes, .. }) if others(nodes)),
        "{gone:?}"
    );
    assert_eq!(node.group(GroupId(99)).locate().wait(), Ok(GroupLocation::Unknown));

    cluster.stop(3);
    cluster.start(3);
    let later = cluster.group(3, GROUP).locate().wait();
    assert!(matches!(&later, Ok(GroupLocation::Removed { nodes, .. }) if nodes.is_empty()), "{later:?}");
}

#[test]
fn group_with_a_member_on_an_unknown_node_is_rejected() {
    let cluster = counters(1).started();
    let created = cluster.node(1).create_group(config(GROUP, vec![member(1), member(8)])).wait();
    assert_eq!(created, Err(CreateGroupError::UnknownNode { group: GROUP, node: NodeId(8) }));
}

#[test]
fn many_concurrent_create_groups_calls_all_succeed() {
    let cluster = counters(1).started();
    let node = cluster.node(1);
    let groups = |call: u64| (1..=10).map(move |group| config(GroupId(call * 10 + group), vec![member(1)]));
    let calls: Vec<_> = (0..300).map(|call| node.create_groups(groups(call).collect())).collect();
    calls.into_iter().for_each(|call| call.wait().expect("created"));
    assert_eq!(node.statuses().wait().expect("the node is running").len(), 3_000);
}

#[test]
fn new_replica_is_not_mistaken_for_a_replica_being_removed() {
    let cluster = counters(1).started();
    create_group(&cluster, 1);
    let node = cluster.node(1);
    let removed = node.remove_group_anyway(GROUP);
    let next = || node.create_group(config(GROUP, vec![Member { replica: ReplicaId(2), node: NodeId(1) }]));
    // Both may be handled in the same turn, before the removal is recorded.
    let early = next().wait();
    assert!(matches!(early, Ok(()) | Err(CreateGroupError::Exists(GROUP))), "{early:?}");
    removed.wait().expect("removed");
    let later = next().wait();
    assert!(early.is_ok() || later.is_ok(), "{later:?}");
}

fn config(group: GroupId, members: Vec<Member>) -> GroupConfig {
    let configuration = Configuration::new(members).expect("valid members");
    GroupConfig { group, configuration, preferred_leader: None }
}

#[test]
fn many_groups_are_created_at_once_and_serve() {
    const GROUPS: u64 = 300;
    let cluster = echo_cluster(3).with_default_timeouts().started();
    cluster.create_groups(&Vec::from_iter((1..=GROUPS).map(|group| group_config(GroupId(group), &[1, 2, 3], &[]))));
    for group in 1..=GROUPS {
        propose(&cluster, group, b"x");
    }

    let again = cluster.node(1).create_groups(vec![group_on(7, 3), group_on(GROUPS + 1, 3)]).wait();
    let rejected = again.expect_err("one of them exists").refused;
    assert_eq!(rejected, [(GroupId(7), CreateGroupError::Exists(GroupId(7)))]);
    assert!(cluster.node(1).group(GroupId(GROUPS + 1)).status().wait().is_ok());
}
