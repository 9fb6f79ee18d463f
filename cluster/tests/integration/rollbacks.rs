//! Nodes return to their old version during an upgrade.

use crate::config;
use crate::simulated::{Driver, Simulation, WaitOn};
use raftyard_cluster::simulation::stored_application_versions;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterStatus, PartitionStore};
use std::time::Duration;

const ALL: [u64; 3] = [1, 2, 3];

/// Three nodes that start with application version 0.
struct Upgrade {
    simulation: Simulation,
    nodes: Vec<Cluster>,
    stores: Vec<MemoryStore>,
}

impl Upgrade {
    fn new(has_format_3: bool) -> Upgrade {
        let mut simulation = Simulation::default();
        simulation.has_format_3 = has_format_3;

        let (nodes, stores) = simulation.open_all(3, &config(3, ""));
        simulation.settled(&nodes[0], "the cluster has started", |_| true);
        Upgrade { simulation, nodes, stores }
    }

    fn start(&mut self, id: u64, version: u64) {
        let mut config = config(3, "");
        config.application_version = version;

        let index = id as usize - 1;
        self.nodes[index] = self.simulation.open(id, &config, &self.stores[index]);
    }

    fn restart(&mut self, ids: &[u64], version: u64) {
        for id in ids {
            self.simulation.kill(*id);
            self.start(*id, version);
        }
    }

    fn promises(&self) -> Vec<u64> {
        let promise = |store: &MemoryStore| stored_application_versions(store.records().unwrap()).unwrap().promised;
        self.stores.iter().map(promise).collect()
    }

    fn status_after_a_while(&self) -> ClusterStatus {
        self.simulation.run_for(Duration::from_secs(1));
        self.nodes[0].status().wait_on(&self.simulation).unwrap()
    }

    fn write_to_all(&self) {
        self.nodes[0].propose_exactly_once("a", "x").wait_on(&self.simulation).unwrap();
        self.simulation.wait_until("all nodes apply", || self.stores.iter().all(|store| store.pairs().len() == 1));
    }
}

#[test]
fn all_nodes_can_withdraw_their_promises_and_upgrade_later() {
    let mut upgrade = Upgrade::new(false);
    upgrade.restart(&ALL, 1);
    upgrade.simulation.wait_until("all nodes have promised", || upgrade.promises() == [1; 3]);

    upgrade.restart(&ALL, 0);
    upgrade.write_to_all();
    assert_eq!(upgrade.status_after_a_while().application_version, 0);
    assert_eq!(upgrade.promises(), [0; 3]);

    upgrade.restart(&ALL, 1);
    upgrade.simulation.wait_until("version 1", || upgrade.nodes[0].application_version() == 1);
}

#[test]
fn a_node_that_returns_too_late_applies_nothing() {
    let mut upgrade = Upgrade::new(false);
    upgrade.restart(&ALL, 1);
    upgrade.simulation.wait_until("all nodes have promised", || upgrade.promises() == [1; 3]);
    upgrade.simulation.run_for(Duration::from_millis(5));

    // The leader has the promise, and the node connects before any other node rejects its version.
    upgrade.restart(&[3], 0);
    upgrade.simulation.run_for(Duration::from_millis(2));
    upgrade.simulation.stall(3, Duration::from_millis(500));
    upgrade.simulation.wait_until("version 1", || upgrade.nodes[0].application_version() == 1);

    upgrade.nodes[0].propose_exactly_once("a", "x").wait_on(&upgrade.simulation).unwrap();
    assert!(!upgrade.status_after_a_while().is_settled);
    assert!(upgrade.stores[2].pairs().is_empty());

    upgrade.restart(&[3], 1);
    upgrade.write_to_all();
}

#[test]
fn the_previous_release_starts_whenever_the_status_shows_its_format() {
    for (rollbacks, delay) in (0..).step_by(40).map(Duration::from_millis).enumerate() {
        let mut upgrade = Upgrade::new(true);
        upgrade.simulation.has_format_3 = false;
        upgrade.restart(&[1, 2], 1);
        upgrade.status_after_a_while();

        upgrade.restart(&[3], 1);
        upgrade.simulation.run_for(delay);
        upgrade.simulation.kill(2);
        if upgrade.status_after_a_while().format == 4 {
            assert!(rollbacks > 0, "the nodes have never run the new release together");
            upgrade.start(2, 1);
            return upgrade.simulation.wait_until("version 1", || upgrade.nodes[0].application_version() == 1);
        }

        upgrade.simulation.has_format_3 = true;
        upgrade.start(2, 0);
        upgrade.restart(&[1, 3], 0);
        upgrade.write_to_all();
        assert!(delay < Duration::from_secs(2), "the format never rises");
    }
}
