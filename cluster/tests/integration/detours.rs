//! Requests reach a leader on the other side of a partial partition, and avoid a node that has stopped.

use crate::config;
use crate::simulated::{Driver, Simulation, WaitOn};
use futures_util::future::try_join_all;
use raftyard_cluster::{Cluster, Direction, KeyRange};
use raftyard_node::ReadMode;
use std::time::Duration;

const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Only node 5 connects nodes 1 and 2 with nodes 3 and 4. Node 3 is a voter of the catalog, and has no leader.
fn start_with_two_sides(read_mode: ReadMode) -> (Simulation, Vec<Cluster>) {
    let mut config = config(5, "bcde");
    config.partitions.read_mode = read_mode;

    let simulation = Simulation::default();
    let (nodes, _) = simulation.open_all(5, &config);
    for node in &nodes {
        simulation.settled(node, "the cluster has started", |_| true);
    }

    for (one, other) in [(1, 3), (1, 4), (2, 3), (2, 4)] {
        simulation.cut_link(one, other);
    }
    simulation.run_for(Duration::from_secs(2));
    (simulation, nodes)
}

#[test]
fn reads_and_scans_pass_a_voter_without_a_leader() {
    for read_mode in [ReadMode::Index, ReadMode::Follower] {
        let (simulation, nodes) = start_with_two_sides(read_mode);
        for key in KEYS {
            nodes[4].propose_exactly_once(key, "x").wait_on(&simulation).unwrap();
        }

        for node in &nodes {
            let mut scan = node.scan(KeyRange::default(), Direction::Forward);
            for key in KEYS {
                assert_eq!(scan.next_async().wait_on(&simulation).unwrap().unwrap().0, key);
                assert_eq!(node.read(key, "").wait_on(&simulation).unwrap(), "x");
            }
        }
    }
}

#[test]
fn commands_pass_a_voter_without_a_leader_and_are_applied_once() {
    let (simulation, nodes) = start_with_two_sides(ReadMode::Index);

    for key in KEYS {
        for node in &nodes {
            node.propose(key, "x").wait_on(&simulation).unwrap();
            node.propose_exactly_once(key, "y").wait_on(&simulation).unwrap();
        }
        assert_eq!(nodes[0].read(key, "").wait_on(&simulation).unwrap(), "xy".repeat(nodes.len()));
    }

    for (node, key) in nodes.iter().zip(KEYS) {
        node.pause_balancing(true).wait_on(&simulation).unwrap();
        node.split(&node.route(key.as_bytes()).unwrap(), key.repeat(2)).wait_on(&simulation).unwrap();

        let status = node.status().wait_on(&simulation).unwrap();
        assert!(status.nodes.iter().all(|node| node.is_alive));
    }
}

#[test]
fn no_request_waits_for_a_leader_that_has_handed_over_and_stopped() {
    let simulation = Simulation::default();
    let (nodes, _) = simulation.open_all(5, &config(5, "bcde"));
    for node in &nodes {
        simulation.settled(node, "the cluster has started", |_| true);
    }

    let write_through_other_nodes = || {
        let writes = nodes[..4].iter().flat_map(|node| KEYS.map(|key| node.propose(key, "x")));
        try_join_all(writes).wait_on(&simulation).unwrap();
    };
    write_through_other_nodes();

    nodes[4].node().set_draining(true);
    simulation.run_for(Duration::from_millis(100));
    simulation.kill(5);
    simulation.run_for(Duration::from_millis(5));

    let started = simulation.now();
    write_through_other_nodes();
    assert!(simulation.now() - started < Duration::from_millis(50), "{:?}", simulation.now() - started);
}
