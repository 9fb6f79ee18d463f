//! One cut link gets no node declared down, and stops no split, move, addition or removal.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, join_config, spec};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{ClusterConfig, ClusterStatus, PartitionConfig};
use raftyard_node::NodeId;
use std::time::Duration;

/// A key in the partition that each node leads at first.
const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
const DOWN_AFTER: Duration = Duration::from_secs(8);

/// Node 1 leads the catalog, whose other voters are nodes 2 and 3. Each node leads one partition.
fn settings() -> ClusterConfig {
    let mut config = config(5, "bcde");
    config.partitions.poll_interval = PartitionConfig::default().poll_interval;
    config.policy_interval = Duration::from_millis(500);
    config.split_bytes = 10_000;
    config.merge_bytes = 0;
    config.down_after = DOWN_AFTER;
    config
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cut {
    BeforeFirstPoll,
    WhenSettled,
}

/// Cuts a link, splits the partition of the node `leaving`, and removes that node.
fn split_and_remove(other: u64, leaving: u64, cut: Cut) {
    let mut simulation = Simulation::default();
    simulation.has_default_timeouts = true;
    let (nodes, _) = simulation.open_all(5, &settings());

    let bystander = nodes.iter().find(|node| ![other, leaving].contains(&node.node().id().0)).unwrap();
    if cut == Cut::WhenSettled {
        simulation.settled(bystander, "the start", |_| true);
    } else {
        simulation.wait_until("the bootstrap", || !nodes[leaving as usize - 1].local_partitions().is_empty());
    }

    let wait_for = |description: &str, holds: &dyn Fn(&ClusterStatus) -> bool| {
        simulation.wait_until(description, || {
            simulation.run_for(Duration::from_millis(500));
            bystander.status().wait_on(&simulation).is_ok_and(|status| {
                assert!(status.nodes.iter().all(|node| !node.is_down), "link {other}-{leaving}: {:?}", status.nodes);
                holds(&status)
            })
        });
    };

    simulation.cut_link(other, leaving);
    let overdue = simulation.now() + DOWN_AFTER * 3 / 2;
    wait_for("the time in which a silent node is declared down", &|_| simulation.now() >= overdue);

    for number in 0..15 {
        let key = format!("{}-{number}", KEYS[leaving as usize - 1]);
        bystander.propose_exactly_once(key, vec![b'x'; 1000]).wait_on(&simulation).unwrap();
    }
    wait_for("the split", &|status| status.partitions.len() > KEYS.len());

    bystander.remove_node(NodeId(leaving)).wait_on(&simulation).unwrap();
    wait_for("the removal", &|status| status.nodes.len() == 4);
}

#[test]
fn a_node_that_is_cut_from_the_catalogs_leader_before_its_first_poll_splits_and_leaves() {
    split_and_remove(1, 4, Cut::BeforeFirstPoll);
}

#[test]
fn a_voter_of_the_catalog_that_is_cut_from_its_leader_splits_and_leaves() {
    split_and_remove(1, 2, Cut::WhenSettled);
}

#[test]
fn the_catalogs_leader_leaves_although_it_is_cut_from_another_node() {
    split_and_remove(5, 1, Cut::WhenSettled);
}

#[test]
fn an_added_node_joins_although_it_is_cut_from_the_catalogs_leader() {
    for settings in [join_config(&[1]), config(3, "")] {
        let simulation = Simulation::default();
        (1..=4).for_each(|id| simulation.listen(id, spec(id).address));
        let (nodes, _) = simulation.open_all(3, &config(3, ""));
        let leader = simulation.settled(&nodes[0], "the start", |_| true).catalog.leader.unwrap();

        simulation.cut_link(4, leader.0);
        let added = simulation.open(4, &settings, &MemoryStore::default());
        nodes[0].add_node(spec(4)).wait_on(&simulation).unwrap();

        let has_joined =
            |status: &ClusterStatus| status.nodes.iter().any(|node| node.spec.id == NodeId(4) && node.is_alive);
        let status =
            simulation.eventually("the addition", || added.status().wait_on(&simulation).ok().filter(has_joined));
        assert_eq!(status.catalog.leader, Some(leader));
        added.propose_exactly_once("a", "x").wait_on(&simulation).unwrap();
    }
}
