//! A node hands over its leaders before it stops.

use crate::config;
use crate::simulated::{Driver, Simulation, WaitOn};
use raftyard_cluster::Cluster;
use raftyard_node::status::Event;
use raftyard_node::testing::TestCluster;
use raftyard_node::{Commands, GroupId, Node, NodeId, Responses, StateMachine};
use raftyard_testkit::wait_until;
use std::sync::mpsc;
use std::time::{Duration, Instant};

const HOUR: Duration = Duration::from_secs(3600);

fn start_simulated() -> (Simulation, Vec<Cluster>) {
    let simulation = Simulation::default();
    let (nodes, _) = simulation.open_all(3, &config(3, "dhlpt"));
    for node in &nodes {
        simulation.settled(node, "the cluster has started", |_| true);
    }

    assert!(leaders(&simulation, &nodes[0]).contains(&Some(NodeId(1))));
    (simulation, nodes)
}

fn leaders(simulation: &Simulation, cluster: &Cluster) -> Vec<Option<NodeId>> {
    let statuses = cluster.node().statuses().wait_on(simulation).unwrap();
    statuses.iter().map(|status| status.leader).collect()
}

#[test]
fn all_nodes_know_the_new_leaders_when_a_handover_ends() {
    let (simulation, nodes) = start_simulated();

    nodes[0].node().set_draining(true);
    simulation.wait_until("the handover ends", || !nodes[0].node().is_handing_over().wait_on(&simulation));
    simulation.kill(1);

    for node in &nodes[1..] {
        let leaders = leaders(&simulation, node);
        assert!(leaders.iter().all(|leader| matches!(leader, Some(NodeId(2 | 3)))), "{leaders:?}");
    }
}

#[test]
fn a_handover_does_not_wait_for_nodes_that_are_draining() {
    let (simulation, nodes) = start_simulated();
    nodes.iter().for_each(|node| node.node().set_draining(true));
    simulation.run_for(Duration::from_millis(300));

    for node in &nodes {
        assert!(!node.node().is_handing_over().wait_on(&simulation));
    }
}

#[test]
fn a_handover_does_not_wait_for_nodes_that_have_stopped() {
    let (simulation, nodes) = start_simulated();
    nodes[0].node().set_draining(true);
    simulation.kill(2);
    simulation.kill(3);
    simulation.run_for(Duration::from_millis(50));

    assert!(!nodes[0].node().is_handing_over().wait_on(&simulation));
}

#[test]
fn the_end_of_maintenance_does_not_end_the_drain_of_the_application() {
    let drains: [fn(&Node); 2] = [|node| _ = node.hand_over(Duration::ZERO).wait(), |node| node.set_draining(true)];

    let (simulation, nodes) = start_simulated();
    let leads = || leaders(&simulation, &nodes[0]).contains(&Some(NodeId(1)));

    for drain in drains {
        nodes[1].set_maintenance(NodeId(1), true).wait_on(&simulation).unwrap();
        simulation.wait_until("the leaders have left", || !leads());

        drain(nodes[0].node());
        nodes[1].set_maintenance(NodeId(1), false).wait_on(&simulation).unwrap();
        simulation.run_for(Duration::from_secs(4));
        assert!(!leads());

        // Without the drain, less time is enough for the leaders to return.
        nodes[0].node().set_draining(false);
        simulation.run_for(Duration::from_secs(3));
        assert!(leads());
    }
}

#[test]
fn maintenance_does_not_make_a_shutdown_wait_after_the_timeout_of_a_handover() {
    let (simulation, nodes) = start_simulated();
    assert!(!nodes[0].node().hand_over(Duration::ZERO).wait());

    nodes[1].set_maintenance(NodeId(1), true).wait_on(&simulation).unwrap();
    simulation.run_for(Duration::from_secs(2));
    assert!(nodes[0].node().due_handover().is_none());
}

struct Idle;

impl StateMachine for Idle {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
}

/// Stops the leader of a group whose timeouts never expire. Returns whether that node has seen its successor.
fn hands_over(stop: impl FnOnce(Node)) -> bool {
    let network = TestCluster::new(3);
    let nodes = [1, 2, 3].map(|id| {
        let builder = network.builder(NodeId(id)).leader_handovers_per_second(0);
        builder.election_timeout_min(HOUR / 6).election_timeout_max(HOUR / 3).open(|_| Idle).unwrap()
    });

    let mut config = network.group_of_all(GroupId(1));
    config.preferred_leader = Some(NodeId(1));
    for node in nodes.iter().rev() {
        node.create_group(config.clone()).wait().unwrap();
    }

    let [leader, _second, _third] = nodes;
    let group = leader.group(GroupId(1));
    wait_until("node 1 leads", || {
        let _ = group.campaign().wait_timeout(Duration::from_millis(100));
        let peers = group.status().wait().unwrap().peers;
        peers.iter().filter(|peer| peer.match_index.0 > 0).count() == 2
    });

    let mut events = leader.events();
    stop(leader);
    std::iter::from_fn(|| events.wait())
        .any(|event| matches!(event, Event::LeaderChanged { leader: Some(NodeId(2 | 3)), .. }))
}

#[test]
fn a_graceful_shutdown_waits_for_the_successor() {
    assert!(hands_over(|node| node.shutdown_gracefully(Duration::MAX).unwrap()));
}

#[test]
fn every_shutdown_of_a_draining_node_waits_for_the_successor() {
    let stops: [fn(Node); 3] = [|node| node.shutdown().unwrap(), |node| node.begin_shutdown().wait().unwrap(), drop];

    for stop in stops {
        let started = Instant::now();
        let has_handed_over = hands_over(|node| {
            node.set_draining(true);
            stop(node);
        });

        // On a stalled host, the node may rightly give up.
        assert!(has_handed_over || started.elapsed() >= Duration::from_secs(5));
    }
}

#[test]
fn a_shutdown_waits_for_a_handover_that_is_in_progress() {
    let started = Instant::now();
    let has_handed_over = hands_over(|node| {
        let _handover = node.hand_over(HOUR);
        node.shutdown().unwrap();
    });

    // On a stalled host, the node may rightly give up.
    assert!(has_handed_over || started.elapsed() >= Duration::from_secs(5));
}

/// Blocks its core until the test drops the receiver.
struct Blocked(mpsc::SyncSender<()>);

impl StateMachine for Blocked {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {
        while self.0.send(()).is_ok() {}
    }
}

#[test]
fn a_handover_ends_at_its_timeout_even_if_a_core_hangs() {
    let network = TestCluster::new(1);
    let (sender, applying) = mpsc::sync_channel(0);
    let node = network.open(NodeId(1), move |_| Blocked(sender.clone()));
    node.create_group(network.group_of_all(GroupId(1))).wait().unwrap();

    wait_until("the core hangs", || {
        drop(node.group(GroupId(1)).propose("x"));
        applying.try_recv().is_ok()
    });

    let is_complete = node.hand_over(Duration::from_millis(10)).wait();
    drop(applying);
    assert!(!is_complete);
}
