//! Comparing replicas, and replacing a replica that differs.

use crate::{config, identity, open_all, route, settled};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{KeyRange, PartitionStore, Request};
use raftyard_node::NodeId;
use raftyard_node::testing::TestCluster;
use std::time::Duration;

fn corrupt(store: &MemoryStore, key: &'static str) {
    let mut batch = store.begin().unwrap();
    batch.apply(Request::new(&key.into(), &"corrupt".into(), &KeyRange::default())).unwrap();
    batch.commit(&[]).unwrap();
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
fn the_only_replica_is_not_discarded() {
    let (nodes, _) = open_all(&TestCluster::new(1), 1, &config(1, ""));
    let error = nodes[0].replace_replica(&route(&nodes[0], "a"), NodeId(1)).wait().unwrap_err();
    assert!(error.to_string().contains("no healthy majority"), "{error}");
}

#[test]
fn a_backup_does_not_copy_a_replica_that_differs() {
    let (nodes, stores) = open_all(&TestCluster::new(3), 3, &config(3, ""));
    identity(&nodes[0]);
    nodes[0].propose_exactly_once("a", "x").wait().unwrap();
    let leader = settled(&nodes[0], "all replicas are in place", |_| true).partitions[0].wanted[0];
    corrupt(&stores[leader.0 as usize - 1], "b");
    assert_eq!(nodes[0].verify(&route(&nodes[0], "a")).wait().unwrap().differing, [leader]);
    raftyard_testkit::wait_until("the leader has learned the result", || {
        nodes[0].backup_to(std::io::sink()).wait().is_err_and(|error| error.to_string().contains("replace_replica"))
    });
}
