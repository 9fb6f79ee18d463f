//! A stall of a node or of the whole host delays a result, but does not change it.

use crate::config;
use crate::simulated::{Driver, Simulation, WaitOn};
use raftyard_cluster::{Cluster, NodeCondition, PartitionStore, Rejection};
use raftyard_node::errors::Cause;
use raftyard_node::{GroupId, NodeId};
use std::time::Duration;

const STALL: Duration = Duration::from_secs(2);

/// Returns a settled cluster whose catalog is led by node 1.
fn start(count: u64) -> (Simulation, Vec<Cluster>) {
    let simulation = Simulation::default();
    let (nodes, _) = simulation.open_all(count, &config(count, "hp"));
    for node in &nodes {
        simulation.settled(node, "the cluster has started", |_| true);
    }

    let catalog = nodes[0].node().group(GroupId(1));
    simulation.wait_until("node 1 leads", || catalog.status().wait_on(&simulation).unwrap().leader == Some(NodeId(1)));
    (simulation, nodes)
}

#[test]
fn the_status_reports_no_working_node_as_silent_after_an_election() {
    for delay in (0..30).step_by(3).map(Duration::from_millis) {
        let (simulation, nodes) = start(4);
        let status = simulation.interrupt(nodes[1].status(), delay, || simulation.stall(1, STALL)).unwrap();

        for node in &status.nodes[1..] {
            assert_eq!(node.condition, NodeCondition::Healthy, "node {} after {delay:?}", node.spec.id);
        }
    }
}

#[test]
fn the_status_reports_no_node_as_silent_after_a_stall_of_the_host() {
    for delay in (0..30).step_by(3).map(Duration::from_millis) {
        let (simulation, nodes) = start(4);
        let status = simulation.interrupt(nodes[0].status(), delay, || simulation.stall_host(STALL)).unwrap();

        for node in &status.nodes {
            assert_eq!(node.condition, NodeCondition::Healthy, "node {} after {delay:?}", node.spec.id);
        }
    }
}

#[test]
fn a_node_that_is_banned_during_a_stall_learns_of_its_removal() {
    let (simulation, nodes) = start(4);
    nodes[0].drain_node(NodeId(4)).wait_on(&simulation).unwrap();
    simulation.wait_until("node 4 is drained", || nodes[3].local_partitions().is_empty());

    simulation.stall(4, STALL);
    nodes[0].remove_node(NodeId(4)).wait_on(&simulation).unwrap();
    simulation.run_for(STALL);

    let error = nodes[3].read("a", "").wait_on(&simulation).unwrap_err();
    assert_eq!(error.root_cause(), Cause::NodeRemoved, "{error}");
}

#[test]
fn a_rejection_stays_exact_if_the_leader_of_the_catalog_fails() {
    let (simulation, nodes) = start(3);
    simulation.stall(1, STALL);

    let result = simulation.interrupt(nodes[1].remove_node(NodeId(3)), STALL / 2, || simulation.kill(1));
    assert_eq!(result, Err(Rejection::TooFewNodes { nodes: 2, replicas: 3 }.into()));
}

#[test]
fn an_outdated_copy_of_the_catalog_rejects_no_command() {
    let (simulation, nodes) = start(3);
    simulation.stall(2, STALL);
    nodes[0].set_replicas(2).wait_on(&simulation).unwrap();

    assert_eq!(nodes[1].remove_node(NodeId(3)).wait_on(&simulation), Ok(()));
}

#[test]
fn a_majority_with_erased_disks_does_not_bootstrap_while_a_member_rejects_it() {
    for stall in [Duration::ZERO, STALL] {
        let (simulation, _nodes) = start(3);
        for id in [1, 2] {
            simulation.kill(id);
            simulation.erase_disk(id);
        }

        // The host stalls after the erased nodes have found each other, and before the member has rejected them.
        let head_start = Duration::from_millis(350);
        simulation.stall(3, head_start + stall + Duration::from_millis(50));
        let (erased, stores) = simulation.open_all(2, &config(3, "hp"));
        simulation.run_for(head_start);
        simulation.stall_host(stall);

        let error = erased[0].with_timeout(STALL).propose("a", "x").wait_on(&simulation).unwrap_err().to_string();
        assert!(error.contains("node 3 rejects node 1"), "{error}");
        assert!(stores.iter().all(|store| store.records().unwrap().is_empty()));
    }
}

#[test]
fn a_new_cluster_that_starts_slowly_does_not_ask_for_an_upgrade() {
    for delay in (0..400).step_by(40).map(Duration::from_millis) {
        let simulation = Simulation::default();
        let (nodes, _) = simulation.open_all(3, &config(3, ""));

        let result = simulation.interrupt(nodes[1].pause_balancing(true), delay, || simulation.stall_host(STALL));
        assert_eq!(result, Ok(()), "after {delay:?}");
    }
}
