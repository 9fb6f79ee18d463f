//! Splits and merges follow the workload.

use crate::faulty::open_faulty;
use crate::{config, identity, open, open_all, route, settled};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec, OperationError, Rejection, RequestError};
use raftyard_node::NodeId;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::{eventually, wait_until};
use std::time::Duration;

fn key(number: u32) -> String {
    format!("{number:06}")
}

fn load_sensitive() -> ClusterConfig {
    let mut config = config(1, "");
    (config.split_load, config.policy_interval) = (10, Duration::from_millis(400));
    config
}

#[test]
fn a_split_for_load_divides_the_accessed_keys_and_not_the_data() {
    // On a slow host, the writes that create the data would cause a split too.
    let mut config = load_sensitive();
    let split_load = std::mem::replace(&mut config.split_load, 1_000_000);
    let cluster = open(&TestCluster::new(1), 1, &config, &MemoryStore::default());
    identity(&cluster);
    let writes: Vec<_> = (0..200).map(|number| cluster.propose_exactly_once(key(number), "value").start()).collect();
    writes.into_iter().for_each(|write| drop(write.wait().unwrap()));
    cluster.change_settings(move |settings| settings.split_load = split_load).wait().unwrap();
    wait_until("the split", || {
        (0..50).for_each(|number| drop(cluster.read(key(10 + number % 2), "").wait()));
        route(&cluster, &key(10)) != route(&cluster, &key(11))
    });
    assert_eq!(route(&cluster, &key(11)), route(&cluster, &key(199)));
}

#[test]
fn ascending_keys_do_not_split_a_busy_partition() {
    let cluster = open(&TestCluster::new(1), 1, &load_sensitive(), &MemoryStore::default());
    let (mut numbers, mut loads) = (0.., Vec::new());
    wait_until("several busy periods", || {
        numbers.by_ref().take(20).for_each(|number| drop(cluster.propose_exactly_once(key(number), "value").wait()));
        let usage = cluster.status().wait().ok().and_then(|status| status.partitions[0].usage);
        loads.extend(usage.filter(|usage| usage.load > 10).map(|_| std::time::Instant::now()));
        loads.first().is_some_and(|first| first.elapsed() > Duration::from_secs(3))
    });
    assert_eq!(cluster.local_partitions().len(), 1);
}

#[test]
fn partitions_whose_data_expires_are_merged_except_at_kept_boundaries() {
    let (network, mut config) = (TestCluster::new(1), config(1, "bcd"));
    (config.split_bytes, config.merge_bytes, config.merge_after) = (1 << 20, 0, Duration::from_millis(200));
    let (nodes, stores) = open_faulty(&network, 1, &config);
    identity(&nodes[0]);
    ["a", "b", "c", "d"].into_iter().for_each(|key| drop(nodes[0].propose(key, vec![7; 50_000]).wait().unwrap()));
    settled(&nodes[0], "the sizes", |status| {
        status.partitions.iter().all(|own| own.usage.is_some_and(|usage| usage.bytes > 0))
    });
    nodes[0].keep_boundaries([&route(&nodes[0], "c")], true).wait().unwrap();
    nodes[0].change_settings(|settings| settings.merge_bytes = 1000).wait().unwrap();
    settled(&nodes[0], "the new setting", |status| status.partitions.len() == 4);
    stores.0[0].faults().has_expired = true;
    let status = settled(&nodes[0], "the merges", |status| status.partitions.len() == 2);
    assert!(status.partitions[1].is_kept && status.partitions[1].descriptor.range().start == "c");
    nodes[0].keep_boundaries([&status.partitions[1].descriptor], false).wait().unwrap();
    settled(&nodes[0], "the last merge", |status| status.partitions.len() == 1);
}

#[test]
fn a_merge_that_keeps_aborting_is_given_up() {
    let (network, mut config) = (TestCluster::new(3), config(3, "m"));
    (config.merge_bytes, config.partitions.merge_timeout) = (0, Duration::from_millis(200));
    let (nodes, stores) = open_faulty(&network, 3, &config);
    settled(&nodes[0], "the start", |status| status.identity.is_some());
    stores.0[2].faults().sync_time = Duration::from_millis(400);
    let result = nodes[0].merge(&route(&nodes[0], "a"), &route(&nodes[0], "z")).wait();
    assert!(
        matches!(&result, Err(OperationError::Request(RequestError::Unknown(problem))) if problem.to_string().contains("given up")),
        "{result:?}"
    );
    eventually("a split", || nodes[0].split(&route(&nodes[0], "a"), "c").wait().ok());
}

#[test]
fn a_paused_cluster_does_not_merge() {
    let (network, mut config) = (TestCluster::new(1), config(1, "m"));
    (config.merge_bytes, config.merge_after) = (0, Duration::from_millis(1));
    let (nodes, _stores) = open_all(&network, 1, &config);
    identity(&nodes[0]);
    nodes[0].pause_balancing(true).wait().unwrap();
    nodes[0].change_settings(|settings| settings.merge_bytes = 1000).wait().unwrap();
    // The scheduler has seen both changes when it has reviewed a later one.
    nodes[0].set_replicas(2).wait().unwrap();
    let status = settled(&nodes[0], "the review", |status| status.partitions.iter().all(|own| own.usage.is_some()));
    assert!(status.is_balancing_paused && status.partitions.len() == 2);
    nodes[0].pause_balancing(false).wait().unwrap();
    settled(&nodes[0], "the merge", |status| status.partitions.len() == 1);
}

#[test]
fn a_split_key_that_the_catalog_could_not_record_is_rejected() {
    let builder = TestCluster::new(1).builder(NodeId(1)).entry_bytes_max(8 << 10);
    let config = ClusterConfig::new([NodeSpec::new(NodeId(1), ([127, 0, 0, 1], 7001).into())]);
    let cluster = Cluster::open(builder, config, MemoryStore::default()).unwrap();
    let split = |byte, length| cluster.split(&route(&cluster, "x"), vec![byte; length]).wait();
    let Err(OperationError::Rejected(Rejection::KeyTooLong(length))) = split(b'b', 4096) else {
        panic!("the key is accepted")
    };
    let [_, (left, right), _] = b"bcd".map(|byte| split(byte, length).unwrap());
    cluster.merge(&left, &eventually("the route", || cluster.route(&right.range().start))).wait().unwrap();
    settled(&cluster, "the reports", |status| status.partitions.len() == 3);
}
