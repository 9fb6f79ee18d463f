//! A leader keeps serving while it sends a copy. If its store advances, it finishes the copy before it hands over.

use crate::corruptible::CorruptibleStore;
use crate::observed::ObservedStore;
use crate::simulated::{Driver, Simulation, WaitOn};
use crate::{config, join_config, settled, spec};
use raftyard_cluster::{Cluster, NodeCondition};
use raftyard_node::testing::TestCluster;
use raftyard_node::{GroupId, NodeId};
use raftyard_testkit::wait_until;
use std::time::Duration;

/// Node 1 leads the only partition, and sends a very slow copy to node 4.
struct Copying {
    simulation: Simulation,
    nodes: Vec<Cluster>,
    stores: [CorruptibleStore; 4],
}

impl Copying {
    fn start() -> Copying {
        let mut simulation = Simulation::default();
        simulation.applies_one_entry_per_job = true;

        let mut config = config(3, "");
        config.slow_after = Duration::from_millis(2);
        let stores: [CorruptibleStore; 4] = Default::default();
        let mut nodes = Vec::from_iter((1..=3).zip(&stores).map(|(id, store)| simulation.open(id, &config, store)));
        simulation.settled(&nodes[0], "the start", |status| status.partitions[0].leader == Some(NodeId(1)));

        for key in 0..32 {
            nodes[0].propose(vec![key], vec![1; 60_000]).wait_on(&simulation).unwrap();
        }
        nodes[0].node().limit_snapshots(50_000);

        nodes.push(simulation.open(4, &join_config(&[1]), &stores[3]));
        nodes[0].add_node(spec(4)).wait_on(&simulation).unwrap();
        nodes[0].drain_node(NodeId(3)).wait_on(&simulation).unwrap();
        simulation.run_for(Duration::from_secs(3));

        Copying { simulation, nodes, stores }
    }

    /// Starts a write, and lets 50 ms pass. Returns whether node 1 still leads.
    fn leads_after_write(&self) -> bool {
        drop(self.nodes[0].propose("a", "x").start());
        self.simulation.run_for(Duration::from_millis(50));

        let status = self.nodes[0].node().group(GroupId(2)).status().wait_on(&self.simulation).unwrap();
        status.leader == Some(NodeId(1))
    }

    fn assert_hands_over_after_copy(&self) {
        self.nodes[0].node().limit_snapshots(1 << 30);

        assert!((0..1000).any(|_| !self.leads_after_write()));
        assert!(!self.stores[3].inner.pairs().is_empty());
    }
}

#[test]
fn a_leader_with_a_backlog_of_short_batches_finishes_its_copy() {
    let copying = Copying::start();
    copying.simulation.slow_down_batches(1, Duration::from_millis(200));
    (0..150).for_each(|_| drop(copying.nodes[0].propose("a", "x").start()));

    assert!((0..240).all(|_| copying.leads_after_write()));
    copying.assert_hands_over_after_copy();
}

#[test]
fn a_leader_that_is_judged_slow_finishes_its_copy() {
    let copying = Copying::start();
    copying.stores[0].faults().on_batch = Some(copying.simulation.host_stall(Duration::from_millis(3)));

    assert!((0..60).all(|_| copying.leads_after_write()));
    let status = copying.nodes[0].status().wait_on(&copying.simulation).unwrap();
    assert_eq!(status.nodes[0].condition, NodeCondition::Slow);

    copying.assert_hands_over_after_copy();
}

#[test]
fn a_partition_applies_writes_while_its_snapshot_is_being_read() {
    let network = TestCluster::new(2);
    let sender = ObservedStore { has_slow_snapshots: true, ..ObservedStore::default() };
    let receiver = ObservedStore::default();

    let cluster = sender.open(&network, 1, &crate::bootstrap(1, &config(1, ""), &sender));
    cluster.propose("a", "before").wait().unwrap();

    let _joiner = receiver.open(&network, 2, &join_config(&[1]));
    let gate = sender.gate.write().unwrap();
    cluster.add_node(spec(2)).wait().unwrap();
    wait_until("the sender to read its snapshot", || sender.calls().slow_chunks > 0);

    let write = cluster.propose_exactly_once("b", "during").wait();
    drop(gate);
    assert_eq!(write.unwrap(), "during");

    settled(&cluster, "the copy", |status| status.partitions[0].members.member_on(NodeId(2)).is_some());
    wait_until("the receiver to have both writes", || receiver.inner.pairs() == sender.inner.pairs());
}
