//! Nodes that start with their old log, and with a store that was emptied or rolled back.

use crate::creation::store_with_data;
use crate::{
    bootstrap, config, config_without_redundancy, identity, join_config, open, open_all, open_bootstrapped, open_error,
    replicas_on, settled, spec,
};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, NodeSpec, PartitionConfig, PartitionStore, PartitionedNode, Rejection};
use raftyard_node::testing::TestCluster;
use raftyard_node::{Commands, GroupId, Node, NodeId, Responses, StateMachine};
use raftyard_testkit::wait_until;

#[test]
fn the_bootstrapping_node_copies_its_adopted_data_back_from_the_nodes_that_it_has_added() {
    let network = TestCluster::new(3);
    let mut founding = config(1, "");
    founding.adopt_data = true;

    let store = store_with_data();
    let first = open(&network, 1, &bootstrap(1, &founding, &store), &store);
    let others = [2, 3].map(|id| {
        first.add_node(spec(id)).wait().unwrap();
        open(&network, id, &join_config(&[1]), &MemoryStore::default())
    });
    settled(&first, "three copies", |status| replicas_on(status, 2) + replicas_on(status, 3) == 2);
    let before = identity(&first);
    others[0].propose_exactly_once("pear", "ish").wait().unwrap();
    first.shutdown().unwrap();

    let emptied = MemoryStore::default();
    let first = open(&network, 1, &founding, &emptied);
    wait_until("the store has the key", || !emptied.pairs().is_empty());
    assert!(emptied.pairs()[&b"pear"[..]].starts_with(b"green"));
    assert_eq!(identity(&first), before);
    first.shutdown().unwrap();

    let error = open_error(&network, 1, &founding, &store_with_data());
    assert!(error.contains("no known position"), "{error}");
}

#[test]
fn an_emptied_initial_node_copies_its_replicas_even_if_it_restarts_first() {
    let network = TestCluster::new(3);
    let config = config(3, "m");
    let (mut nodes, _) = open_all(&network, 3, &config);
    let before = identity(&nodes[0]);
    nodes[0].propose_exactly_once("a", "x").wait().unwrap();
    nodes.remove(0).shutdown().unwrap();

    let store = MemoryStore::default();
    open(&network, 1, &config, &store).shutdown().unwrap();
    let emptied = open(&network, 1, &config, &store);
    wait_until("the store has the data", || store.pairs().len() == 1);
    assert_eq!(identity(&emptied), before);
}

#[test]
fn the_only_node_does_not_start_without_its_store() {
    let network = TestCluster::new(1);
    let config = config(1, "");
    let (mut nodes, stores) = open_all(&network, 1, &config);
    nodes[0].propose_exactly_once("a", "x").wait().unwrap();
    nodes.remove(0).shutdown().unwrap();

    let emptied = MemoryStore::default();
    let error = open_error(&network, 1, &config, &emptied);
    assert!(error.contains("no other node has a copy"), "{error}");
    assert!(emptied.records().unwrap().is_empty());

    assert_eq!(open(&network, 1, &config, &stores[0]).read("a", "").wait().unwrap(), "x");
}

#[test]
fn a_used_log_without_an_identity_prevents_create() {
    let network = TestCluster::new(3);

    let (nodes, _) = open_bootstrapped(&network, 2, &config_without_redundancy());
    assert_eq!(nodes[0].status().wait().unwrap().identity, None);
    nodes.into_iter().for_each(|node| node.shutdown().unwrap());

    let emptied = open(&network, 1, &join_config(&[1]), &MemoryStore::default());
    assert_eq!(emptied.create([spec(1)]).wait(), Err(Rejection::ClusterExists(NodeId(1)).into()));
}

#[test]
fn a_node_that_has_only_waited_for_a_cluster_can_still_create_one() {
    let network = TestCluster::new(2);
    let store = MemoryStore::default();
    open(&network, 1, &join_config(&[2]), &store).shutdown().unwrap();

    let node = open(&network, 1, &config(1, ""), &store);
    assert_eq!(node.propose_exactly_once("a", "x").wait().unwrap(), "x");
}

#[test]
fn a_node_without_a_catalog_copies_its_replicas_into_an_emptied_or_older_store() {
    let network = TestCluster::new(3);
    let first = network.group_of_all(GroupId(2));
    let start = |id: u64, store: &MemoryStore| {
        Node::open_partitions(network.builder(NodeId(id)), PartitionConfig::default(), &first, store.clone()).unwrap()
    };
    let has_value = |store: &MemoryStore| store.pairs().get(&b"pear"[..]).is_some_and(|value| value == "greenish");

    let store = store_with_data();
    let mut node = start(1, &store);
    let others = [2, 3].map(|id| start(id, &store_with_data()));
    wait_until("node 1 has the first partition", || !node.local_partitions().is_empty());
    let older = store.copy();
    others[0].split(&others[0].route(b"").unwrap(), "m", GroupId(3)).wait().unwrap();
    others[0].propose_exactly_once("pear", "ish").wait().unwrap();
    wait_until("node 1 has the write", || has_value(&store));

    // The first copy resets the logs, so they start after the older store.
    for replacement in [MemoryStore::default(), older] {
        node.shutdown().unwrap();
        node = start(1, &replacement);
        wait_until("the copy", || has_value(&replacement) && node.local_partitions().len() == 2);
    }
}

#[test]
fn a_log_whose_replicas_were_all_removed_is_not_bootstrapped_again() {
    struct Empty;

    impl StateMachine for Empty {
        fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
    }

    let network = TestCluster::new(1);
    let first = network.group_of_all(GroupId(2));
    let builder = || network.builder(NodeId(1));

    let node = builder().open(|_| Empty).unwrap();
    node.create_group(first.clone()).wait().unwrap();
    node.remove_group_anyway(first.group).wait().unwrap();
    node.shutdown().unwrap();

    let node = Node::open_partitions(builder(), PartitionConfig::default(), &first, MemoryStore::default()).unwrap();
    assert_eq!(node.route(b""), None);
    node.shutdown().unwrap();

    let node = open(&network, 1, &join_config(&[1]), &MemoryStore::default());
    assert_eq!(node.create([spec(1)]).wait(), Err(Rejection::ClusterExists(NodeId(1)).into()));
}

/// Only real nodes reject the nodes that they cannot resolve.
#[test]
fn a_store_from_before_the_other_nodes_were_added_catches_up() {
    let directory = tempfile::tempdir().unwrap();
    let addresses = raftyard_testkit::free_addresses(3);
    let spec = |id: usize| NodeSpec::new(NodeId(id as u64), addresses[id - 1]);
    let start = |id: usize, join: &[usize], store: &MemoryStore| {
        let builder = Node::builder(spec(id).id, directory.path().join(id.to_string())).listen(spec(id).address);
        let mut config = config(0, "");
        config.join = join.iter().map(|id| spec(*id).address).collect();

        Cluster::open(builder.pin(false).segment_bytes(1 << 20).entry_bytes_max(64 << 10), config, store.clone())
            .unwrap()
    };

    let store = MemoryStore::default();
    let first = start(1, &[1], &store);
    first.create([spec(1)]).wait().unwrap();
    identity(&first);
    let older = store.copy();

    let _others = [2, 3].map(|id| {
        first.add_node(spec(id)).wait().unwrap();
        start(id, &[1], &MemoryStore::default())
    });
    settled(&first, "three copies", |status| replicas_on(status, 2) + replicas_on(status, 3) == 2);
    first.propose_exactly_once("a", "x").wait().unwrap();
    first.shutdown().unwrap();

    for (join, store) in [(&[1][..], older.copy()), (&[1, 2, 3], older)] {
        let first = start(1, join, &store);
        wait_until("the store has the write", || store.pairs().len() == 1);

        identity(&first);
        first.shutdown().unwrap();
    }
}
