//! Comparing replicas, and replacing a replica that differs.

use crate::corruptible::corrupt;
use crate::{config, identity, open, open_all, replicas_on, route, settled, spec};
use raftyard_cluster::recovery::{RecoveryPlan, Survivor};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, Rejection};
use raftyard_node::testing::TestCluster;
use raftyard_node::{NodeId, ReadMode};
use raftyard_testkit::wait_until;
use std::time::Duration;

/// Returns three nodes with one partition, whose leader is node 1 and is known to differ in the key "z". Node 1
/// is then in maintenance, so its replica is not replaced automatically.
fn with_differing_leader(network: &TestCluster) -> (Vec<Cluster>, Vec<MemoryStore>) {
    let (nodes, stores) = open_all(network, 3, &config(3, ""));
    nodes.iter().for_each(|node| _ = identity(node));
    nodes[0].propose_exactly_once("a", "x").wait().unwrap();
    assert_eq!(settled(&nodes[0], "all replicas are in place", |_| true).partitions[0].wanted[0], NodeId(1));
    corrupt(&stores[0], "z");
    assert_eq!(nodes[0].verify(&route(&nodes[0], "a")).wait().unwrap().differing, [NodeId(1)]);
    nodes[0].set_maintenance(NodeId(1), true).wait().unwrap();
    nodes.iter().for_each(|node| drop(node.status().wait().unwrap()));
    (nodes, stores)
}

fn differing(cluster: &Cluster) -> Vec<Vec<NodeId>> {
    cluster.status().wait().unwrap().partitions.into_iter().map(|partition| partition.differing).collect()
}

#[test]
fn a_differing_follower_or_leader_is_found_and_replaced() {
    let (nodes, stores) = open_all(&TestCluster::new(3), 3, &config(3, "m"));
    identity(&nodes[0]);
    ["a", "z"].into_iter().for_each(|key| drop(nodes[0].propose_exactly_once(key, "x").wait().unwrap()));
    let partition = route(&nodes[0], "a");
    for position in [1, 0] {
        let status =
            settled(&nodes[2], "all replicas are in place", |status| status.partitions[0].differing.is_empty());
        assert!(nodes[2].verify(&partition).wait().unwrap().is_consistent());
        let node = status.partitions[0].wanted[position];
        corrupt(&stores[node.0 as usize - 1], "b");
        assert_eq!(nodes[2].verify(&partition).wait().unwrap().differing, [node]);
        assert!(nodes[2].verify(&route(&nodes[0], "z")).wait().unwrap().is_consistent());
        assert_eq!(nodes[1].status().wait().unwrap().partitions[0].differing, [node]);
        nodes[1].replace_replica(&partition, node).wait().unwrap();
    }
    settled(&nodes[2], "the replica is replaced", |status| status.partitions[0].differing.is_empty());
    assert!(stores.iter().all(|store| store.pairs().len() == 2));
}

#[test]
fn the_background_comparison_reports_a_differing_replica() {
    let mut config = config(3, "m");
    config.verify_interval = Duration::from_millis(100);
    let (nodes, stores) = open_all(&TestCluster::new(3), 3, &config);
    identity(&nodes[0]);
    corrupt(&stores[0], "z");
    let status = settled(&nodes[1], "node 1 differs", |status| status.partitions[1].differing == [NodeId(1)]);
    assert!(status.partitions[0].differing.is_empty());
    #[cfg(feature = "metrics")]
    assert!(
        raftyard_node::metrics::encode(status.metrics())
            .contains("raftyard_partition_replicas_differing{node=\"1\"} 1")
    );
}

#[test]
fn a_follower_that_is_known_to_differ_serves_no_reads() {
    let mut config = config(3, "");
    config.partitions.read_mode = ReadMode::Follower;
    let (nodes, stores) = open_all(&TestCluster::new(3), 3, &config);
    nodes.iter().for_each(|node| _ = identity(node));
    nodes[0].propose_exactly_once("a", "x").wait().unwrap();
    settled(&nodes[0], "all replicas are in place", |_| true);
    corrupt(&stores[2], "z");
    assert_eq!(nodes[0].verify(&route(&nodes[0], "a")).wait().unwrap().differing, [NodeId(3)]);
    wait_until("a read from another replica", || nodes[2].read("z", "").wait().is_ok_and(|value| value.is_empty()));
}

#[test]
fn the_only_replica_is_not_discarded() {
    let (nodes, _) = open_all(&TestCluster::new(1), 1, &config(1, ""));
    let error = nodes[0].replace_replica(&route(&nodes[0], "a"), NodeId(1)).wait().unwrap_err();
    assert!(error.to_string().contains("no healthy majority"), "{error}");
}

#[test]
fn a_leader_that_differs_is_not_read_backed_up_or_copied() {
    let network = TestCluster::new(4);
    let (nodes, _) = with_differing_leader(&network);
    let store = MemoryStore::default();
    let _fourth = open(&network, 4, &config(3, ""), &store);
    nodes[0].add_node(spec(4)).wait().unwrap();
    nodes[0].remove_node(NodeId(2)).wait().unwrap();
    settled(&nodes[0], "node 4 has replaced node 2", |status| replicas_on(status, 4) == 1);
    assert_eq!(store.pairs().into_keys().collect::<Vec<_>>(), ["a"]);
    assert_eq!(nodes[0].read("z", "").wait().unwrap(), "");
    assert!(nodes[0].backup_to(std::io::sink()).wait().is_ok());
}

#[test]
fn a_tie_does_not_change_the_result_of_an_earlier_comparison() {
    let (mut nodes, _) = with_differing_leader(&TestCluster::new(3));
    nodes.remove(1).shutdown().unwrap();
    let verification = nodes[0].verify(&route(&nodes[0], "a")).wait().unwrap();
    assert_eq!((verification.differing, verification.unverified), (vec![NodeId(1)], vec![NodeId(2)]));
    assert_eq!(differing(&nodes[0]), [[NodeId(1)]]);
}

#[test]
fn a_replica_still_differs_after_a_split_and_a_merge() {
    let (nodes, _) = with_differing_leader(&TestCluster::new(3));
    let whole = route(&nodes[0], "a");
    let (left, right) = nodes[0].split(&whole, "m").wait().unwrap();
    settled(&nodes[0], "the split is listed", |status| status.partitions.len() == 2);
    wait_until("node 1 has applied the split", || differing(&nodes[0]) == [[NodeId(1)], [NodeId(1)]]);
    assert_eq!(nodes[0].replace_replica(&whole, NodeId(1)).wait(), Err(Rejection::Stale(whole.group()).into()));
    assert!(nodes[0].verify(&left).wait().unwrap().is_consistent());
    assert_eq!(differing(&nodes[0]), [vec![], vec![NodeId(1)]]);
    nodes[0].merge(&left, &right).wait().unwrap();
    settled(&nodes[0], "the merge is listed", |status| status.partitions.len() == 1);
    wait_until("node 1 has applied the merge", || differing(&nodes[0]) == [[NodeId(1)]]);
}

#[test]
fn a_replacement_shows_in_the_status_and_blocks_a_second_replacement() {
    let network = TestCluster::new(3);
    let (mut nodes, _) = with_differing_leader(&network);
    let partition = route(&nodes[1], "a");
    nodes.remove(0).shutdown().unwrap();
    nodes[0].replace_replica(&partition, NodeId(1)).wait().unwrap();
    assert_eq!(differing(&nodes[0]), [[]]);
    let error = nodes[0].replace_replica(&partition, NodeId(3)).wait().unwrap_err();
    assert!(error.to_string().contains("already lacks a replica"), "{error}");
}

#[test]
fn a_recovery_prefers_a_copy_that_does_not_differ_and_otherwise_warns() {
    let (nodes, stores) = with_differing_leader(&TestCluster::new(3));
    let index = |node: &Cluster| node.node().group(route(node, "a").group()).status().wait().unwrap().applied_index;
    wait_until("node 1 has handed over, and both survivors have applied that", || {
        nodes[0].read("z", "").wait().unwrap().is_empty() && index(&nodes[0]) == index(&nodes[1])
    });
    let (stores, mut config) = ([stores[0].copy(), stores[1].copy()], config(0, ""));
    let mut plan = |count: usize| {
        config.initial_nodes = (4..).map(spec).take(count).collect();
        let inspect = |(id, store)| Survivor::inspect(NodeId(id), store).unwrap();
        RecoveryPlan::new(&config, (4..).zip(&stores[..count]).map(inspect)).unwrap()
    };
    assert!(plan(1).to_string().contains("differed from the other replicas"), "{}", plan(1));
    assert_eq!(plan(2).ranges().next().unwrap().nodes, [NodeId(5)]);
}

#[test]
fn a_difference_is_recorded_although_the_leader_has_not_learned_the_identity_yet() {
    let mut config = config(3, "hp");
    config.partitions.poll_interval = Duration::from_secs(1);
    let (nodes, stores) = open_all(&TestCluster::new(3), 3, &config);
    ["a", "i", "q"].into_iter().for_each(|key| corrupt(&stores[2], key));
    // Only the node that is asked polls the catalog early.
    identity(&nodes[0]);
    let comparisons = ["a", "i", "q"].map(|key| nodes[0].verify(&route(&nodes[0], key)).start());
    comparisons.into_iter().for_each(|comparison| assert_eq!(comparison.wait().unwrap().differing, [NodeId(3)]));
    assert_eq!(differing(&nodes[0]), [[NodeId(3)]; 3]);
}
