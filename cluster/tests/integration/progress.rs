//! Followers that advance are never replaced, and slow down the writers only if no majority keeps up.

use crate::config;
use crate::simulated::{Driver, Simulation, WaitOn};
use futures_util::FutureExt;
use raftyard_cluster::simulation::stored_partitions;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, NodeCondition, PartitionStore, Rejection};
use raftyard_node::NodeId;
use std::time::Duration;

/// Node 3 follows, and its store needs this time for each command.
fn start(command_time: Duration) -> (Simulation, Vec<Cluster>, Vec<MemoryStore>) {
    let mut simulation = Simulation::default();
    simulation.applies_one_entry_per_job = true;

    let mut config = config(3, "");
    config.down_after = Duration::from_secs(2);
    let (nodes, stores) = simulation.open_all(3, &config);
    nodes[2].node().set_draining(true);
    simulation.settled(&nodes[0], "the start", |status| status.partitions[0].leader != Some(NodeId(3)));

    simulation.slow_down_batches(3, command_time);
    (simulation, nodes, stores)
}

/// Appends single bytes, at up to 40 per second.
fn write(simulation: &Simulation, node: &Cluster, count: usize) {
    for _ in 0..count {
        simulation.interrupt(node.propose("a", "x"), Duration::from_millis(25), || ()).unwrap();
    }
}

fn applied(store: &MemoryStore) -> usize {
    store.pairs().values().map(|value| value.len()).sum()
}

#[test]
fn a_majority_that_advances_bounds_its_lag() {
    let (simulation, nodes, stores) = start(Duration::from_millis(75));
    assert_eq!(nodes[0].status().wait_on(&simulation).unwrap().partitions[0].leader, Some(NodeId(1)));
    simulation.slow_down_batches(2, Duration::from_millis(75));
    let lag = || applied(&stores[0]) - applied(&stores[2]);

    write(&simulation, &nodes[0], 600);
    let earlier = lag();
    write(&simulation, &nodes[0], 100);
    assert!(lag() <= earlier, "the lag has grown from {earlier} to {}", lag());

    let status = nodes[0].status().wait_on(&simulation).unwrap();
    for node in &status.nodes[1..] {
        assert_eq!((node.condition, node.is_down, &node.problem), (NodeCondition::CatchingUp, false, &None));
    }
}

#[test]
fn a_follower_that_falls_behind_blocks_a_stop() {
    let (simulation, nodes, _) = start(Duration::from_millis(75));
    write(&simulation, &nodes[0], 400);

    let status = nodes[0].status().wait_on(&simulation).unwrap();
    assert_eq!((status.nodes[2].condition, status.nodes[2].is_down), (NodeCondition::Slow, false));
    assert_eq!(status.partitions[0].catching_up, [NodeId(3)]);
    assert!(matches!(status.may_stop(NodeId(2)), Err(Rejection::NodeNeeded { .. })));
    assert!(status.may_stop(NodeId(3)).is_ok() && !status.is_settled);

    simulation.slow_down_batches(3, Duration::ZERO);
    let status = simulation.settled(&nodes[0], "the end of the backlog", |_| true);
    assert_eq!(status.may_stop(NodeId(2)), Ok(()));
}

#[test]
fn a_degraded_or_hung_follower_does_not_slow_down_the_writers() {
    for seconds in [1, 3600] {
        let (simulation, nodes, _) = start(Duration::from_secs(seconds));
        let started = simulation.now();

        write(&simulation, &nodes[0], 600);
        assert!(simulation.now() < started + Duration::from_secs(16));
    }
}

#[test]
fn a_node_that_completes_a_merge_long_before_the_others_is_not_lagging() {
    let simulation = Simulation::default();
    let (nodes, stores) = simulation.open_all(3, &config(3, "h"));
    simulation.settled(&nodes[0], "the start", |status| status.partitions[0].leader == Some(NodeId(1)));

    let has_frozen_source = |store: &MemoryStore| {
        stored_partitions(store.records().unwrap()).unwrap().iter().any(|partition| partition.is_frozen)
    };
    let [target, source] = [b"a", b"h"].map(|key| nodes[0].route(key).unwrap());
    let mut merge = nodes[0].merge(&target, &source);
    simulation
        .wait_until("the freeze", || (&mut merge).now_or_never().is_none() && stores.iter().all(has_frozen_source));

    (2..=3).for_each(|id| simulation.slow_down_batches(id, Duration::from_secs(60)));
    simulation.run_for(Duration::from_secs(5));
    assert_eq!(Vec::from_iter(stores.iter().map(has_frozen_source)), [false, true, true]);

    let status = nodes[0].status().wait_on(&simulation).unwrap();
    assert_eq!(status.nodes[0].condition, NodeCondition::Healthy);
}
