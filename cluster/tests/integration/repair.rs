//! A cluster repairs itself when nodes fail halfway, and its status shows why.

use crate::faulty::{Faults, Faulty, FaultyStore, open_faulty};
use crate::{bootstrap, config, join_config, open, open_all, open_bootstrapped, replicas_on, settled, spec};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Cluster, ClusterConfig, ClusterStatus, NodeCondition, NodeSpec, OperationState, PartitionProblem, Rejection, Space,
};
use raftyard_node::testing::TestCluster;
use raftyard_node::{Node, NodeId};
use raftyard_testkit::{eventually, free_addresses, holds_within, wait_until};
use std::time::Duration;

const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

fn impatient(nodes: u64) -> ClusterConfig {
    let mut config = config(nodes, "bcdefgh");
    config.down_after = Duration::from_secs(2);
    config
}

fn write_all(cluster: &Cluster) {
    KEYS.into_iter().for_each(|key| drop(cluster.propose_exactly_once(key, "value").wait().unwrap()));
}

#[track_caller]
fn status_with(cluster: &Cluster, description: &str, holds: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
    eventually(description, || cluster.status().wait().ok().filter(&holds))
}

fn leaders_on(status: &ClusterStatus, node: u64) -> usize {
    status.partitions.iter().filter(|partition| partition.leader == Some(NodeId(node))).count()
}

/// Node 1 leads the catalog.
fn check_replacement(fault: fn(&mut Faults), condition: NodeCondition) {
    let network = TestCluster::new(4);
    let (nodes, stores) = open_faulty(&network, 4, &impatient(4));
    // A store that fails before it has stored its promise prevents the identity, and the status then has no diagnoses.
    nodes.iter().for_each(|node| _ = crate::identity(node));
    settled(&nodes[1], "the start", |_| true);
    fault(&mut stores.0[0].faults());
    // These writes may fail until the leaders have moved.
    let _writes = KEYS.map(|key| nodes[1].propose(key, "first").start());
    let status = status_with(&nodes[1], "the diagnosis", |status| status.nodes[0].condition == condition);
    assert!(!status.is_settled && status.nodes[0].is_alive && status.nodes[0].problem.is_some());
    settled(&nodes[1], "the repair", |status| status.nodes[0].is_down && replicas_on(status, 1) == 0);
    write_all(&nodes[1]);

    *stores.0[0].faults() = Faults::default();
    settled(&nodes[1], "the return", |status| !status.nodes[0].is_down && replicas_on(status, 1) >= 4);
}

#[test]
fn a_node_whose_store_is_read_only_is_replaced_and_returns_after_its_repair() {
    check_replacement(|faults| faults.is_read_only = true, NodeCondition::Failing);
}

#[test]
fn a_node_whose_store_hangs_is_replaced_and_returns_after_its_repair() {
    check_replacement(|faults| faults.hangs = true, NodeCondition::Hung);
}

/// Node 1 leads the catalog, and cannot reopen that replica after it has failed. It serves no polls, so it sees all nodes as silent.
#[test]
fn a_former_leader_of_the_catalog_whose_disk_is_gone_marks_no_other_node_as_down() {
    let (network, config) = (TestCluster::new(4), impatient(4));
    let (nodes, stores) = open_faulty(&network, 4, &config);
    nodes.iter().for_each(|node| _ = crate::identity(node));
    settled(&nodes[1], "the start", |_| true);
    let partition = crate::route(&nodes[1], "a");
    *stores.0[0].faults() = Faults { is_read_only: true, is_unreadable: true, ..Faults::default() };
    // The allocation of an id fails the catalog's replica before node 1 starts to drain.
    let _split = nodes[1].split(&partition, "aa").start();
    let others_are_down =
        || nodes[1].status().wait().is_ok_and(|status| status.nodes[1..].iter().all(|node| node.is_down));
    assert!(!holds_within(config.down_after * 3, others_are_down));
    settled(&nodes[1], "the repair", |status| status.nodes[0].is_down && replicas_on(status, 1) == 0);
}

#[test]
fn a_node_whose_store_hangs_hands_its_idle_partitions_to_draining_nodes() {
    let network = TestCluster::new(3);
    let (nodes, stores) = open_faulty(&network, 3, &impatient(3));
    nodes.iter().for_each(|node| _ = crate::identity(node));
    settled(&nodes[0], "leaders on node 3", |status| leaders_on(status, 3) > 1);
    nodes[..2].iter().for_each(|node| node.node().set_draining(true));
    let led = |node: &Cluster| node.node().health().wait().unwrap().groups.led;
    wait_until("all leaders on node 3", || led(&nodes[2]) == KEYS.len() as u64 + 1);
    stores.0[2].faults().hangs = true;
    let _write = nodes[0].propose("a", "first").start();
    wait_until("the handover", || led(&nodes[2]) == 0);
    status_with(&nodes[0], "the new leaders", |status| leaders_on(status, 1) + leaders_on(status, 2) == KEYS.len());
}

#[test]
fn a_slow_node_hands_over_its_leaders_and_keeps_its_replicas() {
    let (network, mut config) = (TestCluster::new(3), impatient(3));
    config.slow_after = Duration::from_millis(100);
    let (nodes, stores) = open_faulty(&network, 3, &config);
    settled(&nodes[0], "leaders on node 3", |status| leaders_on(status, 3) > 0);
    stores.0[2].faults().write_time = Duration::from_millis(120);
    let status = eventually("the handover", || {
        write_all(&nodes[0]);
        nodes[0]
            .status()
            .wait()
            .ok()
            .filter(|status| status.nodes[2].condition == NodeCondition::Slow && leaders_on(status, 3) == 0)
    });
    assert_eq!((replicas_on(&status, 3), status.nodes[2].is_down), (KEYS.len(), false));
    stores.0[2].faults().write_time = Duration::ZERO;
    settled(&nodes[0], "the return of the leaders", |status| leaders_on(status, 3) > 0);
}

#[test]
fn full_nodes_do_not_hold_up_the_repair() {
    let network = TestCluster::new(6);
    let (mut nodes, _stores) = open_all(&network, 4, &impatient(4));
    write_all(&nodes[0]);
    let [rejecting, reporting] = [(); 2].map(|()| FaultyStore::default());
    (rejecting.faults().rejects_snapshots, reporting.faults().space) = (true, Some(Space::new(1000, 100)));
    let _full = [(5, &rejecting), (6, &reporting)].map(|(id, store)| store.open(&network, id, &join_config(&[1])));
    (5..=6).for_each(|id| nodes[0].add_node(spec(id)).wait().unwrap());
    status_with(&nodes[0], "the diagnosis", |status| status.nodes[4].condition == NodeCondition::Full);
    network.lose_power(nodes.remove(3).into_node());
    let status = status_with(&nodes[0], "the repair", |status| {
        (4..=6).all(|id| replicas_on(status, id) == 0)
            && status.partitions.iter().all(|partition| partition.problem.is_none())
            && status.nodes[5].space.is_some()
    });
    assert_eq!(status.nodes[5].space, Some(Space::new(1000, 100)));
    assert!(reporting.inner.pairs().is_empty());
}

#[test]
fn the_status_shows_why_a_repair_is_stuck_and_which_nodes_are_needed() {
    let network = TestCluster::new(3);
    let (mut nodes, _stores) = open_all(&network, 3, &impatient(3));
    assert_eq!(settled(&nodes[0], "the start", |status| status.identity.is_some()).may_stop(NodeId(2)), Ok(()));
    network.lose_power(nodes.remove(2).into_node());
    let is_stuck = |status: &ClusterStatus| {
        status.partitions.iter().all(|partition| {
            partition.operation.as_ref().is_some_and(|operation| operation.state == OperationState::NoTarget)
                && (partition.problem, &partition.unavailable[..]) == (Some(PartitionProblem::LacksCopy), &[NodeId(3)])
        })
    };
    let status = status_with(&nodes[0], "the stuck repair", is_stuck);
    assert!(!status.is_settled && status.may_stop(NodeId(3)).is_ok());
    assert!(matches!(status.may_stop(NodeId(2)), Err(Rejection::NodeNeeded { count: 9, .. })));
    assert_eq!(status.may_stop(NodeId(9)), Err(Rejection::UnknownNode(NodeId(9))));
    // A silent node may still be part of a majority.
    nodes[0].set_maintenance(NodeId(2), true).wait().unwrap();
    assert!(nodes[0].status().wait().unwrap().may_stop(NodeId(3)).is_err());
}

#[test]
fn maintenance_moves_only_leaders() {
    let network = TestCluster::new(4);
    let (nodes, _stores) = open_all(&network, 4, &impatient(4));
    let before = settled(&nodes[0], "leaders on node 2", |status| leaders_on(status, 2) > 0);
    nodes[0].set_maintenance(NodeId(2), true).wait().unwrap();
    let status = settled(&nodes[0], "the handover", |status| leaders_on(status, 2) == 0);
    assert!(status.nodes[1].is_in_maintenance && replicas_on(&status, 2) == replicas_on(&before, 2));
    assert!(status.may_stop(NodeId(2)).is_ok() && status.may_stop(NodeId(3)).is_err());
    nodes[0].set_maintenance(NodeId(2), false).wait().unwrap();
    settled(&nodes[0], "the return of the leaders", |status| leaders_on(status, 2) > 0);
}

#[test]
fn requests_and_polls_go_around_a_cut_link() {
    let (network, mut config) = (TestCluster::new(3), impatient(3));
    // With one replica, no leader can move away from the cut.
    config.replicas = 1;
    let (nodes, _stores) = open_all(&network, 3, &config);
    nodes.iter().for_each(|node| drop(settled(node, "the start", |status| status.identity.is_some())));
    network.cut_link(NodeId(1), NodeId(3), true);
    for (writes, node) in (1..).zip(&nodes) {
        write_all(node);
        KEYS.into_iter().for_each(|key| assert_eq!(node.read(key, "").wait().unwrap(), "value".repeat(writes)));
    }
    assert!(KEYS.iter().all(|key| !nodes[2].propose(*key, vec![0; 200 << 10]).wait().unwrap_err().is_retryable()));
    status_with(&nodes[2], "the diagnosis, while all nodes poll", |status| {
        status.nodes[0].problem.is_some() && status.nodes.iter().all(|node| node.is_alive && !node.is_down)
    });
}

#[test]
fn a_node_that_restarts_on_another_address_is_unreachable_until_its_address_is_changed() {
    let (directory, addresses, store) = (tempfile::tempdir().unwrap(), free_addresses(5), MemoryStore::default());
    let mut config = impatient(3);
    config.initial_nodes =
        (1..=3).map(NodeId).zip(&addresses).map(|(id, address)| NodeSpec::new(id, *address)).collect();
    let open = |id: u64, address: usize, store: &MemoryStore| {
        let builder =
            Node::builder(NodeId(id), directory.path().join(id.to_string())).pin(false).segment_bytes(4 << 20);
        Cluster::open(builder.entry_bytes_max(256 << 10).listen(addresses[address]), config.clone(), store.clone())
            .unwrap()
    };
    let others = [(); 2].map(|()| MemoryStore::default());
    let (first, second, third) = (open(1, 0, &others[0]), open(2, 1, &others[1]), open(3, 2, &store));
    settled(&first, "the start", |status| status.identity.is_some());
    third.shutdown().unwrap();
    let third = open(3, 3, &store);
    write_all(&first);
    status_with(&first, "the diagnosis", |status| {
        status.nodes[2].is_down && status.nodes[2].problem.as_ref().is_some_and(|text| text.contains("cannot connect"))
    });

    for invalid in ["localhost".to_owned(), "0.0.0.0:1".to_owned(), addresses[0].to_string()] {
        assert!(first.set_node_address(NodeId(3), invalid).wait().is_err_and(|error| !error.is_retryable()));
    }
    let name = format!("localhost:{}", addresses[3].port());
    first.set_node_address(NodeId(3), format!(" {name}\n")).wait().unwrap();
    settled(&first, "the return", |status| !status.nodes[2].is_down && status.nodes[2].name.as_ref() == Some(&name));
    wait_until("the missed writes", || store.pairs().len() == KEYS.len());

    // Node 3 learns the addresses that change while it is down.
    third.shutdown().unwrap();
    eventually("the change", || first.set_node_address(NodeId(2), addresses[2].to_string()).wait().ok());
    second.shutdown().unwrap();
    let second = open(2, 2, &others[1]);
    eventually("the change", || second.set_node_address(NodeId(1), addresses[4].to_string()).wait().ok());
    first.shutdown().unwrap();
    let _first = open(1, 4, &others[0]);
    let _third = open(3, 3, &store);
    settled(&second, "the return", |status| status.nodes[2].is_alive);
}

#[test]
fn a_detour_never_reaches_another_cluster() {
    let (network, mut ours, mut theirs) = (TestCluster::new(5), config(2, "bcd"), config(0, "bcd"));
    (ours.replicas, ours.partitions.request_timeout) = (1, Duration::from_secs(1));
    let (mut nodes, own_stores) = open_all(&network, 2, &ours);
    settled(&nodes[0], "the start", |status| status.identity.is_some());
    // Node 5 never starts, so the other cluster gets no identity.
    theirs.initial_nodes = (3..=5).map(spec).collect();
    let stores = [(); 2].map(|()| MemoryStore::default());
    let foreign: Vec<_> =
        (3..).zip(&stores).map(|(id, store)| open(&network, id, &bootstrap(id, &theirs, store), store)).collect();
    eventually("the other cluster", || foreign[0].status().wait().ok());
    eventually("the wrong node", || nodes[0].add_node(spec(3)).wait().ok());
    status_with(&nodes[0], "the new head", |status| status.nodes.len() == 3);
    // The node has stored the wrong address, and may use it for a detour after its restart.
    nodes.remove(0).shutdown().unwrap();
    network.cut_link(NodeId(1), NodeId(2), true);
    let first = open(&network, 1, &ours, &own_stores[0]);
    KEYS[..4].iter().for_each(|key| drop(first.propose_exactly_once(*key, "value").wait()));
    assert!(stores.iter().all(|store| store.pairs().is_empty()));
}

#[test]
fn a_node_whose_fsyncs_take_several_poll_intervals_can_join() {
    let (network, store) = (TestCluster::new(2), FaultyStore::default());
    let (nodes, _stores) = open_bootstrapped(&network, 1, &config(1, ""));
    settled(&nodes[0], "the start", |status| status.identity.is_some());
    store.faults().sync_time = Duration::from_millis(500);
    let _second = store.open(&network, 2, &join_config(&[1]));
    nodes[0].add_node(spec(2)).wait().unwrap();
    status_with(&nodes[0], "the new node", |status| status.nodes[1].is_alive);
}

#[test]
fn a_node_may_not_stop_while_another_has_failed_replicas_and_an_initial_node_has_never_run() {
    let network = TestCluster::new(4);
    let stores = Faulty(vec![FaultyStore::default(), FaultyStore::default(), FaultyStore::default()]);
    let open = |(id, store): (u64, &FaultyStore)| store.open(&network, id, &bootstrap(id, &config(4, ""), store));
    let nodes: Vec<_> = (1..).zip(&stores.0).map(open).collect();
    write_all(&nodes[0]);
    stores.0[2].faults().is_read_only = true;
    let _write = nodes[0].propose("a", "value").start();
    status_with(&nodes[0], "the failure", |status| status.nodes[2].replicas_missing > 0);

    // The survey of that status may have ended before the failure.
    let status = nodes[0].status().wait().unwrap();
    assert!(status.may_stop(NodeId(2)).is_err(), "{status:?}");
}

#[test]
fn a_new_leader_of_the_catalog_does_not_report_working_nodes_as_silent() {
    let (network, mut config) = (TestCluster::new(5), config(5, ""));
    config.partitions.poll_interval = Duration::from_millis(400);
    let (nodes, _stores) = open_all(&network, 5, &config);
    settled(&nodes[0], "the start", |status| status.identity.is_some());
    nodes[0].node().set_draining(true);
    let catalog = nodes[0].node().group(raftyard_node::GroupId(1));
    wait_until("the handover", || catalog.status().wait().unwrap().leader.is_some_and(|own| own != NodeId(1)));
    let status = nodes[0].status().wait().unwrap();
    assert!(status.nodes.iter().all(|node| node.is_alive), "{status:?}");
}

#[test]
fn a_failed_store_is_noticed_although_no_client_writes() {
    let network = TestCluster::new(4);
    let mut config = config(4, "");
    config.down_after = Duration::from_secs(4);
    // As with the defaults, the node looks for expired sessions more often than it probes its store.
    config.session_timeout = Duration::from_secs(1);
    let (nodes, stores) = open_faulty(&network, 4, &config);
    nodes.iter().for_each(|node| _ = crate::identity(node));
    settled(&nodes[0], "the start", |status| status.partitions[0].usage.is_some());
    stores.0[3].faults().is_read_only = true;
    status_with(&nodes[0], "the diagnosis", |status| status.nodes[3].condition == NodeCondition::Failing);
}
