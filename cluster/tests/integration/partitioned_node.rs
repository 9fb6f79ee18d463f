//! Splits and merges without a catalog.

use crate::corruptible::{CorruptibleStore, KEY};
use raftyard_cluster::testing::{Journal, MemoryStore};
use raftyard_cluster::{OperationError, PartitionConfig, PartitionedNode, Rejection, RequestError};
use raftyard_node::errors::Cause;
use raftyard_node::requests::MemberChange;
use raftyard_node::testing::TestCluster;
use raftyard_node::{
    Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReplicaId, Responses, StateMachine,
};
use raftyard_testkit::{eventually, wait_until};
use std::time::Duration;

#[test]
fn partitions_split_and_merge_and_an_aborted_merge_leaves_both_serving() {
    let (network, mut config) = (TestCluster::new(3), PartitionConfig::default());
    config.merge_timeout = Duration::from_millis(500);
    let first = network.group_of_all(GroupId(2));
    let nodes = [1, 2, 3].map(|id| {
        Node::open_partitions(network.builder(NodeId(id)), config.clone(), &first, MemoryStore::default()).unwrap()
    });
    nodes[0].propose_exactly_once("z", "1").wait().unwrap();
    let all = nodes[1].route(b"z").unwrap();
    for id in [0, 1, 2].map(GroupId) {
        assert_eq!(nodes[1].split(&all, "m", id).wait(), Err(Rejection::GroupExists(id).into()));
    }
    let (left, right) = nodes[1].split(&all, "m", GroupId(3)).wait().unwrap();
    wait_until("all nodes have the child", || nodes.iter().all(|node| node.group(GroupId(3)).status().wait().is_ok()));

    network.cut_off(NodeId(3), true);
    assert_eq!(nodes[0].merge(&left, &right).wait(), Err(Rejection::Aborted.into()));
    assert_eq!(nodes[0].propose_exactly_once("z", "2").wait().unwrap(), "12");
    network.cut_off(NodeId(3), false);
    let merged = eventually("a merge", || nodes[0].merge(&nodes[0].route(b"a")?, &nodes[0].route(b"z")?).wait().ok());
    assert_eq!(merged.range(), all.range());
    assert_eq!(nodes[2].read("z", "").wait().unwrap(), "12");
    wait_until("the source is removed", || nodes.iter().all(|node| node.group(GroupId(3)).status().wait().is_err()));
    assert_eq!(nodes[0].split(&merged, "m", GroupId(3)).wait(), Err(Rejection::GroupExists(GroupId(3)).into()));
}

#[test]
fn an_empty_store_gets_the_first_partition_only_if_the_node_may_bootstrap() {
    for may_bootstrap in [true, false] {
        let (network, mut config) = (TestCluster::new(1), PartitionConfig::default());
        config.may_bootstrap = may_bootstrap;
        let first = network.group_of_all(GroupId(2));
        let node = Node::open_partitions(network.builder(NodeId(1)), config, &first, MemoryStore::default()).unwrap();
        assert_eq!(node.route(b"a").is_some(), may_bootstrap);
    }
}

#[test]
fn the_node_of_a_cluster_and_a_node_without_partitions_reject_splits_and_merges() {
    let cluster = crate::open(&TestCluster::new(1), 1, &crate::config(1, "m"), &MemoryStore::default());
    // This handle has the same cores, but no partitions.
    let plain = cluster.node().detached();
    let [left, right] = ["a", "z"].map(|key| crate::route(&cluster, key));
    for (node, remedy) in [(cluster.node(), "Cluster::split"), (&plain, "Node::open_partitions")] {
        for error in [node.split(&left, "f", GroupId(99)).wait().err(), node.merge(&left, &right).wait().err()] {
            assert!(
                matches!(error, Some(OperationError::Request(RequestError::Failed(problem))) if problem.to_string().contains(remedy))
            );
        }
    }
    assert_eq!(cluster.local_partitions(), [left, right]);
    assert_eq!((plain.route(b"a"), plain.local_partitions()), (None, Vec::new()));
}

#[test]
fn every_way_to_stop_a_node_syncs_its_store_except_a_power_failure() {
    let unsynced_after = |stop: fn(&TestCluster, Node)| {
        let (network, journal) = (TestCluster::new(1), Journal::default());
        let (first, store) = (network.group_of_all(GroupId(2)), journal.recover(MemoryStore::default()).unwrap());
        let node =
            Node::open_partitions(network.builder(NodeId(1)), PartitionConfig::default(), &first, store).unwrap();
        node.propose("a", "1").wait().unwrap();
        stop(&network, node);
        journal.unsynced()
    };
    assert_eq!(unsynced_after(|_, node| node.shutdown().unwrap()), 0);
    assert_eq!(unsynced_after(|_, node| node.begin_shutdown().wait().unwrap()), 0);
    assert_eq!(unsynced_after(|_, node| drop(node)), 0);
    assert!(unsynced_after(TestCluster::lose_power) > 0);
}

#[test]
fn a_stale_split_refreshes_the_route() {
    let network = TestCluster::new(2);
    let first = network.group_of_all(GroupId(2));
    let nodes = [1, 2].map(|id| {
        Node::open_partitions(network.builder(NodeId(id)), PartitionConfig::default(), &first, MemoryStore::default())
            .unwrap()
    });
    let all = nodes[1].route(b"f").unwrap();
    wait_until("node 2 has its replica", || nodes[1].group(first.group).status().wait().is_ok());
    wait_until("node 2 has left", || {
        for node in &nodes {
            let _ = node.group(first.group).change_membership(vec![MemberChange::Remove(ReplicaId(2))], "").wait();
        }
        let status = nodes[0].group(first.group).status().wait();
        status.is_ok_and(|status| status.leader == Some(NodeId(1)) && status.configuration.members().len() == 1)
    });
    let _ = nodes[1].remove_group_anyway(first.group).wait();
    let (left, _) = nodes[0].split(&all, "m", GroupId(3)).wait().unwrap();
    assert_eq!(nodes[1].split(&all, "f", GroupId(4)).wait(), Err(Rejection::Stale(first.group).into()));
    assert_eq!(nodes[1].route(b"f"), Some(left));
}

#[test]
fn a_split_that_meets_a_full_mailbox_is_retryable() {
    let network = TestCluster::new(1);
    let (builder, first) = (network.builder(NodeId(1)).mailbox_max(1), network.group_of_all(GroupId(2)));
    let node = Node::open_partitions(builder, PartitionConfig::default(), &first, MemoryStore::default()).unwrap();
    let all = node.route(b"").unwrap();
    let error = eventually("a full mailbox", || {
        // If the mailbox has room, the split is rejected for its id.
        let split = node.split(&all, "m", first.group);
        (0..8).for_each(|_| drop(node.group(first.group).status()));
        split.wait().err().filter(|error| !matches!(error, OperationError::Rejected(_)))
    });
    assert!(error.is_retryable(), "{error}");
}

const FIRST: GroupId = GroupId(2);
const BAD: &str = "ten";

fn first_on(nodes: [u64; 3]) -> GroupConfig {
    let members = nodes.map(|id| Member { replica: ReplicaId(id), node: NodeId(id) });
    GroupConfig { group: FIRST, configuration: Configuration::new(members.into()).unwrap(), preferred_leader: None }
}

fn start(network: &TestCluster, id: u64, first: &GroupConfig, store: &CorruptibleStore) -> Node {
    Node::open_partitions(network.builder(NodeId(id)), PartitionConfig::default(), first, store.clone()).unwrap()
}

/// Like release 0.1.5, this node reports whether it has a group, but does not reply to the question about commands.
fn start_without_partitions(network: &TestCluster, id: u64) -> Node {
    struct Unused;

    impl StateMachine for Unused {
        fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
    }

    network.open(NodeId(id), |_| Unused)
}

/// Starts nodes 1 to 3, and writes "x" to [`KEY`] on all of them.
fn start_three(network: &TestCluster) -> ([Node; 3], [CorruptibleStore; 3]) {
    let stores = [(); 3].map(|()| CorruptibleStore::default());
    let nodes = [1, 2, 3].map(|id| start(network, id, &first_on([1, 2, 3]), &stores[id as usize - 1]));

    nodes[0].propose_exactly_once(KEY, "x").wait().unwrap();
    wait_until("all nodes have the write", || stores.iter().all(|store| !store.inner.pairs().is_empty()));
    (nodes, stores)
}

#[track_caller]
fn assert_no_second_partition(empty: &[Node]) {
    let result = empty[0].with_timeout(Duration::from_secs(3)).propose(KEY, "lost").wait();

    assert!(matches!(result, Err(RequestError::Unavailable(_))), "{result:?}");
    assert!(empty.iter().all(|node| node.local_partitions().is_empty()));
}

#[track_caller]
fn assert_fails_alone(node: &Node) {
    let error = node.propose_exactly_once(KEY, BAD).wait().unwrap_err();
    assert_eq!(error.root_cause(), Cause::CommandFailed, "{error}");
}

#[test]
fn an_emptied_majority_creates_no_second_partition() {
    let network = TestCluster::new(3);
    let first = first_on([1, 2, 3]);
    let (nodes, stores) = start_three(&network);
    drop(nodes);

    let emptied = [2, 3].map(|id| {
        network.erase_disk(NodeId(id));
        start(&network, id, &first, &CorruptibleStore::default())
    });
    assert_no_second_partition(&emptied);

    let survivor = start(&network, 1, &first, &stores[0]);
    assert_no_second_partition(&emptied);

    // Now only the store shows that the partition exists.
    drop((survivor, emptied));
    (1..=3).for_each(|id| network.erase_disk(NodeId(id)));
    let _survivor = start(&network, 1, &first, &stores[0]);
    assert_no_second_partition(&[2, 3].map(|id| start(&network, id, &first, &CorruptibleStore::default())));
}

#[test]
fn new_nodes_that_replace_a_majority_in_the_first_members_create_no_second_partition() {
    let network = TestCluster::new(5);
    let _old = start_three(&network);

    let first = first_on([1, 4, 5]);
    assert_no_second_partition(&[4, 5].map(|id| start(&network, id, &first, &CorruptibleStore::default())));
}

#[test]
fn a_bad_command_fails_alone_from_the_start_and_after_a_split_and_a_restart_without_one_member() {
    let network = TestCluster::new(3);
    let first = first_on([1, 2, 3]);
    let stores = [(); 3].map(|()| CorruptibleStore::default());
    stores.iter().for_each(|store| store.faults().bad_command = Some(BAD));
    let open = |id: u64| start(&network, id, &first, &stores[id as usize - 1]);

    let nodes = [1, 2, 3].map(open);
    let error = nodes[2].propose(KEY, BAD).wait().unwrap_err();
    assert!(matches!(error, RequestError::Failed(_)) && error.root_cause() == Cause::CommandFailed, "{error}");

    nodes[0].split(&nodes[0].route(b"").unwrap(), "m", GroupId(3)).wait().unwrap();
    wait_until("all nodes have the child", || nodes.iter().all(|node| node.local_partitions().len() == 2));
    drop(nodes);

    let nodes = [1, 2].map(open);
    nodes.iter().for_each(assert_fails_alone);
    assert_eq!(nodes[0].propose_exactly_once(KEY, "x").wait().unwrap(), "x");
}

#[test]
fn a_replica_that_is_alone_in_failing_a_command_is_quarantined() {
    let (nodes, stores) = start_three(&TestCluster::new(3));
    stores[1].faults().bad_command = Some(BAD);

    // The result depends on which node leads.
    let _ = nodes[0].propose_exactly_once(KEY, BAD).wait();

    wait_until("node 2 is quarantined", || !nodes[1].quarantined_partitions().is_empty());
    assert!(nodes[0].quarantined_partitions().is_empty() && nodes[2].quarantined_partitions().is_empty());
    assert_eq!(nodes[1].read(KEY, "").wait().unwrap(), "xten");
}

#[test]
fn commands_are_checked_only_after_every_member_has_confirmed_its_release() {
    let network = TestCluster::new(3);
    let old = start_without_partitions(&network, 3);

    let first = first_on([1, 2, 3]);
    let stores = [(); 3].map(|()| CorruptibleStore::default());
    let nodes = [1, 2].map(|id| start(&network, id, &first, &stores[id as usize - 1]));
    for node in &nodes {
        node.propose_exactly_once(KEY, "x").wait().unwrap();
        node.propose(KEY, "x").wait().unwrap();
    }
    assert!(stores.iter().all(|store| store.faults().checked_commands == 0));

    drop(old);
    let upgraded = start(&network, 3, &first, &stores[2]);
    wait_until("the commands are checked", || {
        nodes[0].propose_exactly_once(KEY, "x").wait().unwrap();
        stores[2].faults().checked_commands > 0
    });

    stores.iter().for_each(|store| store.faults().bad_command = Some(BAD));
    nodes.iter().chain([&upgraded]).for_each(assert_fails_alone);
}

#[test]
fn a_first_member_that_starts_after_a_membership_change_joins() {
    let network = TestCluster::new(3);
    let late = start_without_partitions(&network, 3);

    let first = first_on([1, 2, 3]);
    let nodes = [1, 2].map(|id| start(&network, id, &first, &CorruptibleStore::default()));
    nodes[0].propose_exactly_once(KEY, "x").wait().unwrap();
    change_members(&nodes, MemberChange::PreferLeader(ReplicaId(2)));

    drop(late);
    let store = CorruptibleStore::default();
    let _late = start(&network, 3, &first, &store);
    wait_until("node 3 has the data", || !store.inner.pairs().is_empty());
}

#[test]
fn a_dispute_ends_when_the_program_removes_one_side() {
    let network = TestCluster::new(2);
    let first = network.group_of_all(FIRST);
    let stores = [(); 2].map(|()| CorruptibleStore::default());
    stores[1].faults().bad_command = Some(BAD);

    let nodes = [1, 2].map(|id| start(&network, id, &first, &stores[id as usize - 1]));
    let _ = nodes[0].propose_exactly_once(KEY, BAD).wait();
    wait_until("both are disputed", || nodes.iter().all(|node| !node.quarantined_partitions().is_empty()));

    change_members(&nodes, MemberChange::Remove(ReplicaId(2)));
    wait_until("node 1 is released", || nodes[0].quarantined_partitions().is_empty());
    assert_eq!(nodes[0].read(KEY, "").wait().unwrap(), BAD);
}

fn change_members(nodes: &[Node], change: MemberChange) {
    let succeeds = |node: &Node| node.group(FIRST).change_membership(vec![change], "").wait().is_ok();
    wait_until("the change", || nodes.iter().any(succeeds));
}
