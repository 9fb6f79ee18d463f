//! A store that needs seconds to measure a partition.

use crate::corruptible::CorruptibleStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, join_config, spec};
use raftyard_node::NodeId;
use std::time::Duration;

#[test]
fn an_unsplittable_partition_moves_although_each_measurement_outlasts_a_comparison() {
    let mut config = config(3, "");
    config.split_bytes = 20_000;
    config.merge_bytes = 0;

    let simulation = Simulation::default();
    let stores: [CorruptibleStore; 4] = Default::default();
    let mut nodes = Vec::from_iter((1..=3).zip(&stores).map(|(id, store)| simulation.open(id, &config, store)));
    nodes[0].propose(vec![0], vec![1; 60_000]).wait_on(&simulation).unwrap();
    simulation.run_for(Duration::from_secs(1));

    stores.iter().for_each(|store| store.faults().measuring_time = Duration::from_secs(2));
    nodes.push(simulation.open(4, &join_config(&[1]), &stores[3]));
    nodes[0].add_node(spec(4)).wait_on(&simulation).unwrap();
    nodes[0].drain_node(NodeId(3)).wait_on(&simulation).unwrap();

    simulation.wait_until("the move", || stores[2].inner.pairs().is_empty());
}
