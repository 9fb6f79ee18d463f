//! Nodes of different releases, and of different versions of an application.

use crate::{config, explains, identity, open, open_all, open_error, settled, spec};
use raftyard_cluster::simulation::stored_application_versions;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, PartitionStore, Rejection};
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

#[test]
fn a_cluster_gets_no_identity_while_an_initial_node_has_never_run() {
    let (network, config) = (TestCluster::new(3), config(3, ""));
    let (nodes, _) = crate::open_bootstrapped(&network, 2, &config);
    assert_eq!(
        nodes[0].change_settings(|settings| settings.split_load = 9).wait(),
        Err(Rejection::UpgradeIncomplete.into())
    );
    let status = nodes[0].status().wait().unwrap();
    assert_eq!((status.identity, &status.nodes[2].release), (None, &None));
    let _third = open(&network, 3, &config, &MemoryStore::default());
    identity(&nodes[0]);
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
