//! Values that have grown beyond the size of a command.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, join_config, open, open_all, replicas_on, settled, spec};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, Direction, KeyRange};
use raftyard_node::Bytes;
use raftyard_node::testing::TestCluster;

fn pattern(bytes: usize) -> Bytes {
    (0..251).cycle().take(bytes).collect()
}

fn scan_lengths(node: &Cluster, driver: &impl Driver) -> Vec<usize> {
    let mut scan = node.scan(KeyRange::default(), Direction::Forward);
    std::iter::from_fn(|| scan.next_async().wait_on(driver)).map(|pair| pair.unwrap().1.len()).collect()
}

#[test]
fn a_large_value_is_returned_through_any_node_and_over_a_detour() {
    const STEP: usize = 50_000;

    let simulation = Simulation::default();
    let mut config = config(3, "hp");
    config.replicas = 1;
    let (nodes, _) = simulation.open_all(3, &config);
    simulation.settled(&nodes[0], "the cluster has started", |_| true);

    // The response to a command is the whole value.
    let value = pattern(9 * STEP);
    for (step, node) in (1..=9).zip(nodes.iter().cycle()) {
        let data = value.slice((step - 1) * STEP..step * STEP);
        let request = if step % 2 == 0 { node.propose("q", data) } else { node.propose_exactly_once("q", data) };
        assert!(request.wait_on(&simulation).unwrap() == value[..step * STEP]);
    }
    nodes[0].propose("r", "x").wait_on(&simulation).unwrap();

    for has_detour in [false, true] {
        if has_detour {
            simulation.cut_link(1, 3);
        }

        for node in &nodes {
            let reads = futures_util::future::join_all([(); 3].map(|()| node.read("q", "")));
            assert!(reads.wait_on(&simulation).into_iter().all(|read| read.unwrap() == value));
            assert_eq!(scan_lengths(node, &simulation), [value.len(), 1]);
        }
    }
}

#[test]
fn a_large_value_survives_a_snapshot_a_backup_and_a_restore() {
    const STEP: usize = 500_000;
    let network = |nodes| TestCluster::with_settings(nodes, |builder| builder.entry_bytes_max(512 << 10));

    let (old_network, store) = (network(2), MemoryStore::default());
    let first = open(&old_network, 1, &crate::bootstrap(1, &config(1, ""), &store), &store);
    let value = pattern(3 * STEP);
    for data in value.chunks(STEP) {
        first.propose_exactly_once("a", data.to_vec()).wait().unwrap();
    }

    let copy = MemoryStore::default();
    let second = open(&old_network, 2, &join_config(&[1]), &copy);
    first.add_node(spec(2)).wait().unwrap();
    settled(&first, "the new node has a replica", |status| replicas_on(status, 2) == 1);
    assert!(copy.pairs()[&b"a"[..]] == value);

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("backup");
    second.backup(&path).wait().unwrap();

    let (restored, _) = open_all(&network(2), 2, &config(2, ""));
    restored[0].restore(&path).wait().unwrap();
    assert!(restored.iter().all(|node| node.read("a", "").wait().unwrap() == value));
}
