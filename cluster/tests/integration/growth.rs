//! A partition that outgrows `split_bytes` during a move.

use crate::corruptible::CorruptibleStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, join_config, spec};
use raftyard_cluster::Cluster;
use raftyard_node::NodeId;
use std::ops::Range;
use std::time::Duration;

struct Fixture {
    simulation: Simulation,
    nodes: Vec<Cluster>,
    stores: [CorruptibleStore; 4],
}

impl Fixture {
    /// Starts three nodes with one partition.
    fn new(split_bytes: u64) -> Fixture {
        let mut config = config(3, "");
        config.split_bytes = split_bytes;
        config.merge_bytes = 0;

        let simulation = Simulation::default();
        let stores: [CorruptibleStore; 4] = Default::default();
        let nodes = (1..=3).zip(&stores).map(|(id, store)| simulation.open(id, &config, store)).collect();
        Fixture { simulation, nodes, stores }
    }

    fn oversized_during_copy() -> Fixture {
        let mut fixture = Fixture::new(2 << 20);
        fixture.write(0..32);
        fixture.limit_copies(50_000);
        fixture.start_move();
        fixture.simulation.run_for(Duration::from_secs(3));

        fixture.write(32..48);
        fixture.simulation.run_for(Duration::from_secs(2));
        fixture
    }

    /// Starts to move the replicas of node 3 to a new node.
    fn start_move(&mut self) {
        self.nodes.push(self.simulation.open(4, &join_config(&[1]), &self.stores[3]));
        self.nodes[0].add_node(spec(4)).wait_on(&self.simulation).unwrap();
        self.nodes[0].drain_node(NodeId(3)).wait_on(&self.simulation).unwrap();
    }

    fn write(&self, keys: Range<u8>) {
        for key in keys {
            self.nodes[0].propose(vec![key], vec![1; 60_000]).wait_on(&self.simulation).unwrap();
        }
    }

    fn limit_copies(&self, rate: u64) {
        self.nodes.iter().for_each(|node| node.node().limit_snapshots(rate));
    }

    fn partitions(&self) -> usize {
        self.nodes[0].status().wait_on(&self.simulation).unwrap().partitions.len()
    }
}

#[test]
fn a_split_waits_until_the_copy_ends_or_the_partition_has_doubled() {
    for ends_copy in [true, false] {
        let fixture = Fixture::oversized_during_copy();
        assert_eq!(fixture.partitions(), 1);

        match ends_copy {
            true => fixture.limit_copies(1 << 30),
            false => fixture.write(48..80),
        }
        fixture.simulation.run_for(Duration::from_secs(5));
        assert!(fixture.partitions() > 1);
    }
}

#[test]
fn a_waiting_split_does_not_keep_measuring_its_partition() {
    let fixture = Fixture::oversized_during_copy();
    fixture.stores.iter().for_each(|store| store.faults().measurements = 0);
    fixture.simulation.run_for(Duration::from_secs(1));

    // The sweep over all partitions may be due.
    let measurements: usize = fixture.stores.iter().map(|store| store.faults().measurements).sum();
    assert!(measurements <= 1, "{measurements}");
}

#[test]
fn an_unsplittable_partition_moves_although_each_measurement_outlasts_a_comparison() {
    let mut fixture = Fixture::new(20_000);
    fixture.write(0..1);
    fixture.simulation.run_for(Duration::from_secs(1));

    fixture.stores.iter().for_each(|store| store.faults().measuring_time = Duration::from_secs(2));
    fixture.start_move();
    fixture.simulation.wait_until("the move", || fixture.stores[2].inner.pairs().is_empty());
}
