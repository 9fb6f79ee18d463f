//! Copies yield to a node's clients.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{join_config, spec};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{KeyRange, PartitionStore, Request};
use std::time::Duration;

const TICK: Duration = Duration::from_millis(20);

/// Returns the simulated time from adding a node until it has a partition of 12 MiB.
fn copy_time(has_clients: bool) -> Duration {
    let simulation = Simulation::default();
    let (nodes, stores) = simulation.open_all(1, &join_config(&[1]));
    nodes[0].create([spec(1)]).wait_on(&simulation).unwrap();
    simulation.settled(&nodes[0], "the cluster", |_| true);

    let mut batch = stores[0].begin().unwrap();
    batch.apply(Request::new(&"large".into(), &vec![1; 12 << 20].into(), &KeyRange::with_prefix(""))).unwrap();
    batch.commit(&[]).unwrap();

    let tick = || {
        let write = async {
            if has_clients {
                nodes[0].propose("small", "x").await.unwrap();
            }
        };
        simulation.interrupt(write, TICK, || ());
    };
    (0..50).for_each(|_| tick());

    let new_store = MemoryStore::default();
    let _new_node = simulation.open(2, &join_config(&[1]), &new_store);
    nodes[0].add_node(spec(2)).wait_on(&simulation).unwrap();

    let ticks = (1..1000).find(|_| {
        tick();
        !new_store.pairs().is_empty()
    });
    TICK * ticks.expect("the copy finishes")
}

#[test]
fn a_copy_starts_slowly_only_on_a_node_that_has_clients() {
    let idle = copy_time(false);
    let loaded = copy_time(true);

    assert!(loaded > idle + Duration::from_millis(400), "{loaded:?} with clients, and {idle:?} without");
}
