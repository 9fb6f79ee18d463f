//! Stores, logs and nodes that belong to another cluster.

use crate::{
    config, identity, join_config, open, open_all, open_bootstrapped, open_error, refusal, route, settled, spec,
};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, ClusterId};
use raftyard_node::testing::TestCluster;
use raftyard_node::{NodeId, ReplicaId};
use raftyard_testkit::{eventually, wait_until};
use std::time::Duration;

/// Runs node `id` as a cluster of its own, whose partitions have high generations.
fn trial(network: &TestCluster, id: u64) -> (ClusterId, MemoryStore) {
    let (mut config, store) = (config(0, ""), MemoryStore::default());
    config.initial_nodes.push(spec(id));
    let cluster = open(network, id, &config, &store);
    let identity = identity(&cluster);
    for key in ["y", "x", "w", "b"] {
        cluster.split(&route(&cluster, key), key).wait().unwrap();
    }
    cluster.propose("c", "trial").wait().unwrap();
    cluster.shutdown().unwrap();
    (identity, store)
}

#[test]
fn a_node_starts_only_if_its_store_its_log_and_its_settings_belong_to_one_cluster() {
    let (networks, mut config) = ([(); 3].map(|()| TestCluster::new(1)), config(1, ""));
    let [(first, store), (second, _)] = [0, 1].map(|index| trial(&networks[index], 1));
    let records = raftyard_cluster::PartitionStore::records(&store).unwrap();
    let names_both = |error: String| error.contains(&first.to_string()) && error.contains(&second.to_string());
    assert!(names_both(open_error(&networks[1], 1, &config, &store)));
    assert!(open_error(&networks[2], 1, &config, &store).contains("the log directory is new"));
    config.identity = Some(second);
    assert!(names_both(open_error(&networks[0], 1, &config, &store)));
    assert_eq!(raftyard_cluster::PartitionStore::records(&store).unwrap(), records);

    config.identity = Some(first.to_string().parse().unwrap());
    assert_eq!(open(&networks[0], 1, &config, &store).read("c", "").wait().unwrap(), "trial");
}

#[test]
fn an_added_node_of_another_cluster_gets_no_replicas_and_causes_no_deletions() {
    let (network, config) = (TestCluster::new(4), config(3, "dhm"));
    let (foreign, leftover) = trial(&network, 4);
    let (nodes, stores) = open_all(&network, 3, &config);
    ('a'..='z').for_each(|key| drop(nodes[0].propose_exactly_once(key.to_string(), "x").wait().unwrap()));
    let own = identity(&nodes[0]);
    nodes.iter().for_each(|node| assert_eq!(identity(node), own));
    nodes[0].add_node(spec(4)).wait().unwrap();
    let names_both = |text: &str| text.contains(&own.to_string()) && text.contains(&foreign.to_string());
    assert!(names_both(&refusal(|| Cluster::open(network.builder(NodeId(4)), config.clone(), leftover.clone()))));

    // With its old settings, the node is a healthy cluster of its own, which the wrong address must not disturb.
    let fourth: Cluster = open(&network, 4, &ClusterConfig::new([spec(4)]), &leftover);
    let status =
        eventually("a problem", || nodes[0].status().wait().ok().filter(|status| status.nodes[3].problem.is_some()));
    assert!(status.nodes[3].problem.as_deref().is_some_and(names_both) && !status.nodes[3].is_alive);
    assert_eq!(fourth.read("c", "").wait().unwrap(), "trial");
    nodes[0].remove_node(NodeId(4)).wait().unwrap();
    settled(&nodes[0], "node 4 is removed", |status| status.nodes.len() == 3);
    wait_until("all copies are intact", || stores.iter().all(|store| store.pairs().len() == 26));
}

#[test]
fn added_nodes_of_other_clusters_do_not_stop_a_cluster_of_one_node() {
    let network = TestCluster::new(3);
    let leftovers = [2, 3].map(|id| (id, trial(&network, id).1));
    let first = open_bootstrapped(&network, 1, &config(1, "")).0.remove(0);
    identity(&first);
    [2, 3].into_iter().for_each(|id| first.add_node(spec(id)).wait().unwrap());
    let _foreign = leftovers.map(|(id, store)| open(&network, id, &ClusterConfig::new([spec(id)]), &store));
    wait_until("the status names both nodes", || {
        let is_foreign = |problem: &String| problem.contains("belongs to cluster");
        first.status().wait().unwrap().nodes[1..].iter().all(|node| node.problem.as_ref().is_some_and(is_foreign))
    });
    // The node checks its own part once per poll.
    std::thread::sleep(config(1, "").partitions.poll_interval * 3);
    assert_eq!(first.propose("a", "x").wait().unwrap(), "x");
}

#[test]
fn a_member_with_the_setting_identity_starts_although_another_cluster_has_its_join_address() {
    let network = TestCluster::new(2);
    let [(own, store), (_, other)] = [1, 2].map(|id| trial(&network, id));
    let _foreign = open(&network, 2, &ClusterConfig::new([spec(2)]), &other);
    let mut config = ClusterConfig::new([spec(2)]);
    let error = refusal(|| Cluster::open(network.builder(NodeId(1)), config.clone(), store.clone()));
    assert!(error.contains("set identity"), "{error}");
    config.identity = Some(own);
    assert_eq!(open(&network, 1, &config, &store).read("c", "").wait().unwrap(), "trial");
}

#[test]
fn requests_do_not_reach_an_initial_node_with_a_foreign_store() {
    let (network, mut config) = (TestCluster::new(3), config(3, ""));
    let (_, leftover) = trial(&network, 3);
    // A majority has bootstrapped without node 3. That node is a voter.
    let (nodes, stores) = open_bootstrapped(&network, 2, &config);
    nodes[0].propose_exactly_once("a", "1").wait().unwrap();
    nodes.into_iter().for_each(|node| node.shutdown().unwrap());

    // Node 3 starts while no node can show that it is misplaced.
    let _foreign = open(&network, 3, &join_config(&[3]), &leftover);
    config.partitions.request_timeout = Duration::from_secs(5);
    let first = open(&network, 1, &config, &stores[0]);
    assert!(first.propose("a", "2").wait().is_err(), "the partition has no majority");
    assert_eq!(leftover.pairs().len(), 1);

    let _second = open(&network, 2, &config, &stores[1]);
    assert_eq!(eventually("a read", || first.read("a", "").wait().ok()), "1");
}

#[test]
fn a_stray_replica_is_not_reported_to_an_initial_node_with_a_foreign_store() {
    let (network, config) = (TestCluster::new(4), config(3, ""));
    let (_, leftover) = trial(&network, 3);
    let (nodes, _) = open_bootstrapped(&network, 2, &config);
    nodes[0].propose_exactly_once("a", "1").wait().unwrap();
    // No node can show node 3 that it is misplaced. Its own cluster has a node 4 too.
    [1, 2].into_iter().for_each(|id| network.cut_link(NodeId(id), NodeId(3), true));
    let foreign = open(&network, 3, &join_config(&[3]), &leftover);
    foreign.add_node(spec(4)).wait().unwrap();
    foreign.drain_node(NodeId(4)).wait().unwrap();
    network.cut_link(NodeId(3), NodeId(4), true);
    nodes[0].add_node(spec(4)).wait().unwrap();
    nodes[0].drain_node(NodeId(4)).wait().unwrap();
    let fourth = open(&network, 4, &config, &MemoryStore::default());
    let group = route(&fourth, "a").group();
    fourth.read("a", "").wait().unwrap();

    let (stray, highest) = (ReplicaId(200_000_000), |node: &Cluster| {
        node.node().group(group).status().wait().unwrap().configuration.highest_replica()
    });
    network.cut_link(NodeId(3), NodeId(4), false);
    fourth.node().join_group(group, stray).wait().unwrap();
    wait_until("the leader to resolve the mismatch", || highest(&nodes[0]) == stray);
    wait_until("the stray replica to be removed", || fourth.node().group(group).status().wait().is_err());
    assert!(highest(&foreign) < stray);
}
