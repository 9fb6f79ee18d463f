//! Nodes of different releases, and of different versions of an application.

use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, explains, open, open_all, open_error, settled, spec};
use raftyard_cluster::simulation::stored_application_versions;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, PartitionStore};
use raftyard_node::errors::Cause;
use raftyard_node::testing::TestCluster;
use raftyard_node::{GroupId, NodeId};
use raftyard_testkit::{eventually, wait_until};

#[test]
fn a_replica_stops_at_a_command_of_a_later_release() {
    let later_commands: [&[u8]; 2] = [&[2, 0, 0, 0, 0], &[1, 120, 0]];
    for (group, command) in [GroupId(1), GroupId(2)].into_iter().flat_map(|id| later_commands.map(|bytes| (id, bytes)))
    {
        let store = MemoryStore::default();
        let cluster = open(&TestCluster::new(1), 1, &config(1, ""), &store);
        cluster.propose("a", "x").wait().unwrap();
        cluster.status().wait().unwrap();
        let handle = cluster.node().group(group);
        for stray in [&b"no release writes text"[..], &[0, 0, 0, 7], &[0x82, 1]] {
            handle.propose(stray).wait().unwrap();
        }
        assert!(handle.propose(command).wait().is_err());
        let failure = eventually("the replica has failed", || handle.status().wait().ok()?.failure);
        assert!(format!("{failure:?}").contains("cannot decode; upgrade this node"), "{failure:?}");
        assert_eq!(store.pairs().into_values().collect::<Vec<_>>(), ["x"]);
    }
}

/// Starts a node with a store that release 0.1.3 could have left, before the other nodes have run.
fn open_old(simulation: &Simulation, id: u64) -> Cluster {
    let store = MemoryStore::default();
    simulation.open(id, &crate::bootstrap(id, &config(3, ""), &store), &store)
}

#[test]
fn a_majority_raises_an_old_cluster_to_the_format_of_the_previous_release() {
    let mut simulation = Simulation::default();
    let nodes = [1, 2].map(|id| open_old(&simulation, id));

    nodes[0].propose_exactly_once("a", "x").wait_on(&simulation).unwrap();
    let status = nodes[0].status().wait_on(&simulation).unwrap();
    assert!(status.identity.is_some() && status.format == 3, "{status:?}");

    simulation.has_format_3 = true;
    let third = open_old(&simulation, 3);
    simulation.settled(&third, "the previous release has joined", |status| status.format == 3);
    assert_eq!(third.read("a", "").wait_on(&simulation).unwrap(), "x");
}

#[test]
fn an_old_cluster_serves_nothing_while_a_node_is_absent_and_another_runs_the_previous_release() {
    let mut simulation = Simulation::default();
    let first = open_old(&simulation, 1);
    simulation.has_format_3 = true;
    let _second = open_old(&simulation, 2);

    for request in [first.propose("a", "x"), first.propose_exactly_once("a", "x"), first.read("a", "")] {
        let error = request.wait_on(&simulation).unwrap_err();
        assert!(error.is_retryable() && error.root_cause() == Cause::NotReady, "{error}");
    }

    let _third = open_old(&simulation, 3);
    assert_eq!(first.propose("a", "x").wait_on(&simulation).unwrap(), "x");
}

#[test]
fn the_application_version_rises_when_all_nodes_have_it_and_then_excludes_older_nodes() {
    let (network, mut old) = (TestCluster::new(4), config(3, ""));
    old.application_version = 1;
    let (nodes, stores) = open_all(&network, 3, &old);
    wait_until("version 1", || nodes[0].application_version() == 1);
    let mut new = old.clone();
    new.application_version = 2;
    nodes.into_iter().for_each(|node| node.shutdown().unwrap());
    let upgraded = [1, 2].map(|id| open(&network, id, &new, &stores[id as usize - 1]));
    let has_announced =
        |id: usize| upgraded[0].status().wait().is_ok_and(|status| status.nodes[id].application_version == Some(2));
    wait_until("both nodes have announced version 2", || has_announced(0) && has_announced(1));
    let third = open(&network, 3, &old, &stores[2]);
    assert_eq!(settled(&third, "a node that was down may still be old", |_| true).application_version, 1);
    third.shutdown().unwrap();

    let third = open(&network, 3, &new, &stores[2]);
    wait_until("version 2", || upgraded.iter().chain([&third]).all(|node| node.application_version() == 2));
    wait_until("node 3 has stored it", || stored_application_versions(stores[2].records().unwrap()).unwrap().seen == 2);
    third.shutdown().unwrap();
    assert!(open_error(&network, 3, &old, &stores[2]).contains("have already run version 2; upgrade this node"));
    upgraded[0].add_node(spec(4)).wait().unwrap();
    if let Ok(fourth) = Cluster::open(network.builder(NodeId(4)), old, MemoryStore::default()) {
        explains(&fourth, "requires application_version 2");
    }
}
