//! `/livez` and `/readyz`, on a simulated clock.

use crate::faulty::FaultyStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, join_config, spec};
use raftyard_cluster::admin::{Admin, HttpRequest};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, NodeCondition, Space};
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use std::time::Duration;

const WATCHED_FOR: Duration = Duration::from_secs(3);

/// Returns the reason if the request fails.
fn get(simulation: &Simulation, node: &Cluster, path: &str) -> Result<(), String> {
    let response = Admin::read_only().respond(node, HttpRequest::new("GET", path, b"")).wait_on(simulation);
    assert!([200, 503].contains(&response.status), "{response:?}");

    if response.status == 200 { Ok(()) } else { Err(response.body) }
}

#[track_caller]
fn wait_until_ready(simulation: &Simulation, node: &Cluster) {
    simulation.wait_until("readiness", || get(simulation, node, "/readyz").is_ok());
}

/// Checks that a node stays live and unready, and returns the last reason.
#[track_caller]
fn stays_unready(simulation: &Simulation, node: &Cluster) -> String {
    let end = simulation.now() + WATCHED_FOR;

    loop {
        let reason = get(simulation, node, "/readyz").expect_err("the node must not be ready");
        assert_eq!(get(simulation, node, "/livez"), Ok(()));

        if simulation.now() >= end {
            return reason;
        }
        simulation.run_for(Duration::from_millis(20));
    }
}

fn start(simulation: &Simulation, count: u64) -> (Vec<Cluster>, Vec<MemoryStore>) {
    let (nodes, stores) = simulation.open_all(count, &config(count, "m"));
    simulation.settled(&nodes[0], "a cluster", |_| true);
    nodes.iter().for_each(|node| wait_until_ready(simulation, node));
    (nodes, stores)
}

#[test]
fn a_new_node_is_ready_only_after_it_was_added() {
    let simulation = Simulation::default();
    let (nodes, _) = start(&simulation, 3);

    let new = simulation.open(4, &join_config(&[1]), &MemoryStore::default());
    assert!(stays_unready(&simulation, &new).contains("run `add`"));

    nodes[0].add_node(spec(4)).wait_on(&simulation).unwrap();
    wait_until_ready(&simulation, &new);
}

#[test]
fn a_removed_node_is_never_ready_and_explains_how_to_empty_it() {
    for is_down_meanwhile in [false, true] {
        let simulation = Simulation::default();
        let (nodes, stores) = start(&simulation, 4);

        if is_down_meanwhile {
            simulation.kill(4);
        }
        nodes[0].remove_node(NodeId(4)).wait_on(&simulation).unwrap();
        simulation.settled(&nodes[0], "the removal", |status| status.nodes.len() == 3);
        simulation.run_for(WATCHED_FOR);

        if !is_down_meanwhile {
            stays_unready(&simulation, &nodes[3]);
            simulation.kill(4);
        }

        let removed = simulation.open(4, &join_config(&[1]), &stores[3]);
        assert!(stays_unready(&simulation, &removed).contains("delete its store and its log directory"));
        assert!(get(&simulation, &removed, "/node").is_err());
    }
}

#[test]
fn a_node_that_reaches_only_another_cluster_is_not_ready() {
    let simulation = Simulation::default();
    let (_nodes, stores) = start(&simulation, 3);
    (1..=3).for_each(|id| simulation.kill(id));

    // One foreign voter of three does not stop a node.
    let mut other = config(1, "");
    other.initial_nodes = vec![spec(2)];
    simulation.erase_disk(2);
    let stranger = simulation.open(2, &other, &MemoryStore::default());
    simulation.settled(&stranger, "another cluster", |_| true);

    let misplaced = simulation.open(1, &config(3, "m"), &stores[0]);
    assert!(stays_unready(&simulation, &misplaced).contains("belongs to"));
}

#[test]
fn a_restarted_node_is_ready_only_when_it_has_the_writes_that_it_has_missed() {
    let mut simulation = Simulation::default();
    simulation.applies_one_entry_per_job = true;
    let (nodes, stores) = start(&simulation, 3);

    simulation.kill(3);
    for number in 0..60 {
        nodes[0].propose_exactly_once(format!("z{number}"), "value").wait_on(&simulation).unwrap();
    }

    let restarted = simulation.open(3, &config(3, "m"), &stores[2]);
    simulation.slow_down_batches(3, Duration::from_millis(100));
    assert!(stays_unready(&simulation, &restarted).contains("catching up"));

    wait_until_ready(&simulation, &restarted);
    assert!(stores[2].pairs().contains_key(&b"z59"[..]));
}

#[test]
fn an_ordered_start_needs_no_leader_but_a_later_leader_counts() {
    let mut simulation = Simulation::default();
    simulation.applies_one_entry_per_job = true;
    let (nodes, stores) = start(&simulation, 3);

    simulation.kill(1);
    for number in 0..100 {
        nodes[1].propose_exactly_once(format!("z{number}"), "value").wait_on(&simulation).unwrap();
    }
    simulation.kill(2);
    simulation.kill(3);

    let first = simulation.open(1, &config(3, "m"), &stores[0]);
    wait_until_ready(&simulation, &first);

    simulation.slow_down_batches(1, Duration::from_millis(100));
    let _others = [2, 3].map(|id| simulation.open(id, &config(3, "m"), &stores[id as usize - 1]));
    simulation.wait_until("a backlog", || get(&simulation, &first, "/readyz").is_err());

    wait_until_ready(&simulation, &first);
    assert!(stores[0].pairs().contains_key(&b"z99"[..]));
}

#[test]
fn a_node_is_not_ready_while_its_running_peers_cannot_reach_it() {
    let simulation = Simulation::default();
    (1..=3).for_each(|id| simulation.listen(id, spec(id).address));
    let (_nodes, stores) = start(&simulation, 3);

    // The node dials its peers, but they dial its old address.
    simulation.kill(3);
    let restarted = simulation.open(3, &config(3, "m"), &stores[2]);
    simulation.listen(3, spec(5).address);
    assert!(stays_unready(&simulation, &restarted).contains("does not reply"));

    simulation.listen(3, spec(3).address);
    wait_until_ready(&simulation, &restarted);
}

#[test]
fn a_node_that_has_caught_up_stays_ready_without_a_majority() {
    let simulation = Simulation::default();
    let (nodes, _) = start(&simulation, 3);

    simulation.kill(2);
    simulation.kill(3);
    simulation.run_for(WATCHED_FOR);
    assert_eq!(get(&simulation, &nodes[0], "/readyz"), Ok(()));
}

#[test]
fn a_slow_node_stays_ready_while_it_falls_behind() {
    let mut simulation = Simulation::default();
    simulation.applies_one_entry_per_job = true;
    let (nodes, _) = simulation.open_all(3, &config(3, ""));

    nodes[2].node().set_draining(true);
    simulation.settled(&nodes[0], "a cluster", |status| status.partitions[0].leader != Some(NodeId(3)));
    wait_until_ready(&simulation, &nodes[2]);

    simulation.slow_down_batches(3, Duration::from_millis(75));
    for _ in 0..400 {
        simulation.interrupt(nodes[0].propose("a", "x"), Duration::from_millis(25), || ()).unwrap();
    }

    let status = nodes[0].status().wait_on(&simulation).unwrap();
    assert_eq!(status.nodes[2].condition, NodeCondition::Slow);
    assert_eq!(get(&simulation, &nodes[2], "/readyz"), Ok(()));
}

#[test]
fn nodes_that_reject_puts_for_lack_of_space_stay_ready() {
    let simulation = Simulation::default();
    let stores = [(); 3].map(|()| FaultyStore::default());
    let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| simulation.open(id, &config(3, ""), store)).collect();
    simulation.settled(&nodes[0], "a cluster", |_| true);
    nodes.iter().for_each(|node| wait_until_ready(&simulation, node));

    for store in &stores {
        store.faults().space = Some(Space::new(10 << 30, 500 << 20));
    }
    simulation.run_for(WATCHED_FOR);

    for node in &nodes {
        let error = node.propose("key", "value").wait_on(&simulation).unwrap_err();
        assert_eq!(error.root_cause(), Cause::DiskFull);
        assert_eq!(get(&simulation, node, "/readyz"), Ok(()));
    }
}

#[test]
fn a_node_is_not_ready_while_its_store_fails() {
    let simulation = Simulation::default();
    let stores = [(); 3].map(|()| FaultyStore::default());
    let nodes: Vec<_> = (1..).zip(&stores).map(|(id, store)| simulation.open(id, &config(3, ""), store)).collect();
    simulation.settled(&nodes[0], "a cluster", |_| true);
    wait_until_ready(&simulation, &nodes[2]);

    stores[2].faults().is_read_only = true;
    simulation.wait_until("the failure", || {
        let _ = nodes[0].propose("key", "value").wait_on(&simulation);
        get(&simulation, &nodes[2], "/readyz").is_err()
    });
    assert!(stays_unready(&simulation, &nodes[2]).contains("the store is failing"));

    stores[2].faults().is_read_only = false;
    wait_until_ready(&simulation, &nodes[2]);
}

#[test]
fn a_node_that_hangs_becomes_unready_and_later_needs_a_restart() {
    let simulation = Simulation::default();
    let (nodes, _) = start(&simulation, 1);
    let probes = || ["/readyz", "/livez"].map(|path| get(&simulation, &nodes[0], path).is_ok());

    simulation.stall(1, Duration::from_secs(70));
    assert_eq!(probes(), [true, true]);

    simulation.stall_host(Duration::from_secs(10));
    assert_eq!(probes(), [false, true]);

    simulation.stall_host(Duration::from_secs(50));
    assert_eq!(probes(), [false, false]);

    simulation.wait_until("the end of the stall", || probes() == [true, true]);
}
