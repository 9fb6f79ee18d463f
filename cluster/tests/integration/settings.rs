//! The settings that the catalog stores for all nodes.

use crate::observed::ObservedStore;
use crate::{config, identity, open, open_all, settled};
use raftyard_cluster::Cluster;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::wait_until;

#[test]
fn a_changed_setting_takes_effect_and_the_status_shows_the_nodes_that_differ() {
    let (nodes, _) = open_all(&TestCluster::new(2), 2, &config(2, ""));
    identity(&nodes[0]);
    ["a", "b"].into_iter().for_each(|key| drop(nodes[0].propose_exactly_once(key, "x".repeat(100)).wait().unwrap()));
    let error = nodes[1].change_settings(|settings| settings.split_bytes = 100).wait().unwrap_err();
    assert!(error.to_string().contains("merge_bytes must be at most half"), "{error}");
    nodes[1].change_settings(|settings| (settings.split_bytes, settings.merge_bytes) = (100, 0)).wait().unwrap();
    let status = settled(&nodes[0], "the partition is split", |status| status.partitions.len() == 2);
    assert!(status.nodes.iter().all(|node| node.differing_settings == ["split_bytes", "merge_bytes"]));
}

#[test]
fn a_setting_changes_when_all_nodes_have_been_restarted_with_it() {
    let (network, mut config) = (TestCluster::new(2), config(2, ""));
    let (nodes, stores) = open_all(&network, 2, &config);
    identity(&nodes[0]);
    nodes[0].change_settings(|settings| settings.split_load = 5_000).wait().unwrap();
    config.partitions.sessions_max = 7;
    let restart = |node: Cluster, id: usize| {
        node.shutdown().unwrap();
        open(&network, id as u64, &config, &stores[id - 1])
    };
    let [first, second] = nodes.try_into().unwrap();
    let first = restart(first, 1);
    let status =
        settled(&first, "node 1 differs", |status| status.nodes[0].differing_settings.contains(&"sessions_max"));
    assert_eq!((status.settings.sessions_max, &status.nodes[1].differing_settings[..]), (1024, &["split_load"][..]));
    let _second = restart(second, 2);
    wait_until("the setting has changed", || {
        first.status().wait().is_ok_and(|status| status.settings.sessions_max == 7)
    });
    assert_eq!(first.status().wait().unwrap().settings.split_load, 5_000);
}

#[test]
fn a_lower_limit_splits_an_idle_partition_whose_growth_was_too_small_to_report() {
    let store = ObservedStore::default();
    let cluster = store.open(&TestCluster::new(1), 1, &config(1, ""));
    settled(&cluster, "the empty partition is measured", |status| status.partitions[0].usage.is_some());
    identity(&cluster);
    ["a", "b"].into_iter().for_each(|key| drop(cluster.propose_exactly_once(key, "x".repeat(100)).wait().unwrap()));
    wait_until("both writes are measured", || store.calls().measured_bytes >= 200);
    cluster.change_settings(|settings| (settings.split_bytes, settings.merge_bytes) = (150, 0)).wait().unwrap();
    wait_until("the partition is split", || cluster.local_partitions().len() == 2);
}

#[test]
fn the_settings_that_control_how_groups_open_are_rejected() {
    let builder = || TestCluster::new(1).builder(raftyard_node::NodeId(1));
    for builder in [builder().start_closed(true), builder().replay_on_open(true)] {
        let store = raftyard_cluster::testing::MemoryStore::default();
        let error = raftyard_cluster::Cluster::open(builder, config(1, ""), store).unwrap_err();
        assert!(error.to_string().contains("cannot be used with partitions"), "{error}");
    }
}
