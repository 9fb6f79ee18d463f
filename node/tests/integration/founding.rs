//! `Node::create_or_join_group`.
#![allow(clippy::unwrap_used, reason = "a test may panic")]

use crate::support::probe::{Probe, write};
use raftyard::errors::{Cause, CreateOrJoinError};
use raftyard::requests::MemberChange;
use raftyard::testing::TestCluster;
use raftyard::{Commands, GroupId, Member, Node, NodeId, ReplicaId, Responses, StateMachine};
use raftyard_testkit::{eventually, wait_until};

const GROUP: GroupId = GroupId(1);

struct Nothing;

impl StateMachine for Nothing {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
}

fn open<const N: usize>(cluster: &TestCluster, nodes: [u64; N]) -> [Node; N] {
    nodes.map(|node| cluster.open(NodeId(node), |_| Nothing))
}

fn ids(nodes: &[u64]) -> Vec<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

/// Repeats the call until it has a final result, and returns the id of the replica.
fn host(node: &Node, group: GroupId, nodes: &[u64]) -> Result<u64, CreateOrJoinError> {
    let call = || node.create_or_join_group(group, ids(nodes), None).wait();
    eventually("a decision", || Some(call()).filter(|result| !result.is_err_and(|error| error.is_retryable())))?;
    Ok(node.group(group).status().wait().unwrap().replica.0)
}

/// Waits until the node's configuration has the change, which need not be committed.
fn change(leader: &Node, change: MemberChange) {
    let group = leader.group(GROUP);
    let index = || group.status().wait().unwrap().configuration_index;
    let before = index();
    wait_until("the change", || {
        drop(group.change_membership(vec![change], ""));
        index() > before
    });
}

fn member(replica: u64, node: u64) -> Member {
    Member { replica: ReplicaId(replica), node: NodeId(node) }
}

/// Waits until `node` applies a new command, and returns the id of its replica.
fn catch_up(writer: &Node, node: &Node) -> u64 {
    let index = write(writer, GROUP);
    let status = || node.group(GROUP).status().wait().ok().filter(|status| status.applied_index >= index);
    eventually("the command", status).replica.0
}

#[test]
fn a_group_is_created_only_when_all_founders_respond() {
    let cluster = TestCluster::new(5);
    let [five, two] = open(&cluster, [5, 2]);
    wait_until("the connection", || five.create_or_join_group(GroupId(2), ids(&[5, 2]), None).wait().is_ok());

    let error = five.create_or_join_group(GROUP, ids(&[5, 2, 4]), None).wait().unwrap_err();
    assert_eq!(error, CreateOrJoinError::Undecided { group: GROUP, node: NodeId(4) });
    assert_eq!((error.root_cause(), error.is_retryable()), (Cause::Unreachable, true));
    assert!(five.group(GROUP).status().wait().is_err());

    // The last founder must run, but need not have made the call.
    let [four] = open(&cluster, [4]);
    assert_eq!([host(&five, GROUP, &[5, 2, 4]), host(&two, GROUP, &[4, 5, 2])], [Ok(3), Ok(1)]);
    write(&two, GROUP);

    assert_eq!(host(&four, GROUP, &[2, 4, 5]), Ok(2));
    assert_eq!(catch_up(&two, &four), 2);
    assert_eq!(four.group(GROUP).status().wait().unwrap().configuration.voters().count(), 3);
}

#[test]
fn a_newcomer_gets_the_id_under_which_it_is_added_even_if_the_change_needs_its_vote() {
    for calls_first in [false, true] {
        let [one, two] = open(&TestCluster::new(2), [1, 2]);
        host(&one, GROUP, &[1]).unwrap();
        if calls_first {
            assert_eq!(host(&two, GROUP, &[1, 2]), Ok(2));
        }
        change(&one, MemberChange::AddVoter(member(9, 2)));
        if !calls_first {
            wait_until("the loss of the quorum", || one.group(GROUP).status().wait().unwrap().leader.is_none());
            assert_eq!(host(&two, GROUP, &[1, 2]), Ok(9));
        }
        assert_eq!(catch_up(&one, &two), 9);
    }
}

#[test]
fn a_removed_node_returns_with_a_new_id() {
    let [one, two] = open(&TestCluster::new(2), [1, 2]);
    host(&one, GROUP, &[1]).unwrap();
    for replica in [2, 3] {
        assert_eq!(host(&two, GROUP, &[1, 2]), Ok(replica));
        change(&one, MemberChange::AddLearner(member(replica, 2)));
        assert_eq!(catch_up(&one, &two), replica);
        change(&one, MemberChange::Remove(ReplicaId(replica)));
        two.remove_group_anyway(GROUP).wait().unwrap();
    }
}

#[test]
fn a_group_is_created_again_only_if_all_nodes_have_removed_it() {
    let [one, two, three] = open(&TestCluster::new(3), [1, 2, 3]);
    for expected in [[Ok(1), Ok(2)], [Ok(3), Ok(4)]] {
        assert_eq!([&one, &two].map(|node| host(node, GROUP, &[1, 2])), expected);
        catch_up(&one, &two);
        [&one, &two].iter().for_each(|node| node.remove_group_anyway(GROUP).wait().unwrap());
        assert_eq!(host(&three, GROUP, &[1, 2, 3]), Err(CreateOrJoinError::Moved { group: GROUP, node: NodeId(2) }));
    }
}

#[test]
fn a_group_is_created_again_although_some_nodes_call_before_the_last_removal() {
    let cluster = TestCluster::new(3);
    let [one, three] = open(&cluster, [1, 3]);
    let nodes = [one, Probe::default().start(cluster.builder(NodeId(2)), false), three];
    for node in &nodes {
        host(node, GROUP, &[1, 2, 3]).unwrap();
    }

    // A leader of the old group would accept the new replicas as members, so that group must lose its quorum first.
    let [early @ .., last] = &nodes;
    catch_up(last, last);
    for node in early {
        node.remove_group_anyway(GROUP).wait().unwrap();
    }
    wait_until("the loss of the quorum", || last.group(GROUP).status().wait().unwrap().leader.is_none());

    for node in early {
        assert_eq!(host(node, GROUP, &[1, 2, 3]), Ok(4));
    }

    last.remove_group_anyway(GROUP).wait().unwrap();
    host(last, GROUP, &[1, 2, 3]).unwrap();

    for (node, replica) in nodes.iter().zip(5..) {
        assert_eq!(catch_up(&nodes[2], node), replica);
        assert_eq!(node.group(GROUP).status().wait().unwrap().configuration.voters().count(), 3);
    }
}

#[test]
fn a_node_that_calls_after_its_removal_rejoins_a_group_that_still_has_a_quorum() {
    let nodes = open(&TestCluster::new(3), [1, 2, 3]);
    for node in &nodes {
        host(node, GROUP, &[1, 2, 3]).unwrap();
    }

    nodes[0].remove_group_anyway(GROUP).wait().unwrap();
    host(&nodes[0], GROUP, &[1, 2, 3]).unwrap();

    assert_eq!(catch_up(&nodes[2], &nodes[0]), 4);
}

#[test]
fn a_waiting_newcomer_does_not_create_a_group_that_has_left_its_nodes() {
    let [one, two, three] = open(&TestCluster::new(3), [1, 2, 3]);
    host(&one, GROUP, &[1]).unwrap();
    host(&two, GROUP, &[1, 2]).unwrap();
    one.remove_group_anyway(GROUP).wait().unwrap();

    assert_eq!(host(&two, GROUP, &[1, 2]), Ok(2));
    assert!(three.create_or_join_group(GROUP, ids(&[1, 2, 3]), None).wait().is_err());
    assert!(two.group(GROUP).status().wait().unwrap().configuration.is_empty());
}

#[test]
fn a_former_member_and_a_waiting_newcomer_do_not_create_a_second_group() {
    let [one, two, three] = open(&TestCluster::new(3), [1, 2, 3]);
    host(&one, GROUP, &[1]).unwrap();
    host(&two, GROUP, &[1, 2]).unwrap();

    // The group grows to node 3 instead of node 2, and node 1 deletes its replica.
    let replica = host(&three, GROUP, &[1, 3]).unwrap();
    change(&one, MemberChange::AddVoter(member(replica, 3)));
    catch_up(&one, &three);
    one.remove_group_anyway(GROUP).wait().unwrap();

    assert!(one.create_or_join_group(GROUP, ids(&[1, 2]), None).wait().is_err());
}

#[test]
fn invalid_arguments_are_rejected() {
    let [node] = open(&TestCluster::new(2), [1]);
    for (group, nodes) in [(0, &[1][..]), (1, &[]), (1, &[2]), (1, &[1, 1]), (1, &[0, 1])] {
        assert_eq!(host(&node, GroupId(group), nodes).unwrap_err().root_cause(), Cause::InvalidRequest, "{nodes:?}");
    }
    assert_eq!(host(&node, GROUP, &[1, 7]).unwrap_err().root_cause(), Cause::UnknownNode);
}

#[test]
fn a_thousand_concurrent_calls_on_each_node_agree() {
    let nodes = open(&TestCluster::with_settings(3, |builder| builder.segment_bytes(4 << 20)), [1, 2, 3]);
    let all = || (1..=1000).flat_map(|group| nodes.iter().map(move |node| (node, GroupId(group))));
    wait_until("all replicas", || {
        let calls: Vec<_> =
            all().map(|(node, group)| node.create_or_join_group(group, ids(&[3, 1, 2]), Some(NodeId(2)))).collect();
        calls
            .into_iter()
            .filter_map(|call| call.wait().err())
            .inspect(|error| assert!(error.is_retryable(), "{error}"))
            .count()
            == 0
    });
    for node in &nodes {
        let statuses = node.statuses().wait().unwrap();
        assert_eq!(statuses.len(), 1000);
        assert!(
            statuses.iter().all(|status| (status.replica.0, status.preferred_leader) == (node.id().0, Some(NodeId(2))))
        );
    }
}
