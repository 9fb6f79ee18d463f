//! Nodes 2 and 3 create a removed group again, while node 1 joins the group's last replica.

use crate::harness::{ServingCluster, SimCluster, group_on_core};
use asyncband::oneshot;
use raftyard_raft::{Configuration, NodeId};
use raftyard_runtime::core::port::{CoreId, Input};
use raftyard_runtime::founding::create_or_join;
use raftyard_runtime::request::Request;
use std::sync::Arc;
use std::time::Duration;

struct Race {
    cluster: ServingCluster,
    /// The members with which the nodes have decided to create the group. No node sees another node's creation.
    decisions: Vec<Configuration>,
}

impl Race {
    /// Only node 3 still has the group.
    fn new() -> Race {
        let mut sim = SimCluster::new(3);
        sim.create_group(group_on_core(0));

        let mut race = Race { cluster: ServingCluster::new(sim), decisions: Vec::new() };
        race.remove(1);
        race.remove(2);
        race.cluster.sim.advance(Duration::from_secs(1));
        race
    }

    fn remove(&mut self, node: u64) {
        let group = group_on_core(0);
        let removed = self.cluster.sim.request((NodeId(node), CoreId(0)), |reply| Request::RemoveGroup {
            group,
            anyway: true,
            reply,
        });

        self.cluster.sim.advance(Duration::from_millis(20));
        assert_eq!(removed.try_recv(), Ok(Ok(())));
    }

    fn call(&mut self, node: u64, holds: fn(NodeId, &Request) -> bool) -> Vec<Request> {
        let cores = Arc::clone(&self.cluster.cores[&NodeId(node)]);
        let nodes = self.cluster.sim.nodes().collect();

        create_or_join(cores, NodeId(node), group_on_core(0), nodes, None, oneshot::channel().0);
        self.serve(holds)
    }

    fn release(&mut self, node: u64, mut held: Vec<Request>) {
        assert_eq!(held.len(), 1);
        self.cluster.sim.input((NodeId(node), CoreId(0)), Input::Mail(held.remove(0)));
        self.serve(|_, _| false);
    }

    fn serve(&mut self, holds: fn(NodeId, &Request) -> bool) -> Vec<Request> {
        let mut held = Vec::new();
        for request in
            self.cluster.serve(|node, request| holds(node, request) || matches!(request, Request::CreateGroup { .. }))
        {
            match request {
                Request::CreateGroup { config, .. } => self.decisions.push(config.configuration),
                request => held.push(request),
            }
        }

        held
    }

    fn assert_agreement(mut self) {
        self.call(2, |_, _| false);
        self.call(3, |_, _| false);
        assert!(self.decisions.len() >= 2);

        self.decisions.dedup();
        assert_eq!(self.decisions.len(), 1, "{:?}", self.decisions);
    }
}

#[test]
fn nodes_choose_the_same_ids_although_a_join_is_delayed() {
    let mut race = Race::new();
    let join = race.call(1, |_, request| matches!(request, Request::JoinGroup { .. }));

    race.remove(3);
    race.call(3, |_, _| false);
    race.release(1, join);
    race.assert_agreement();
}

#[test]
fn nodes_choose_the_same_ids_although_a_report_of_the_last_replica_is_delayed() {
    let mut race = Race::new();
    let report = race.call(1, |node, request| node == NodeId(3) && !matches!(request, Request::Presence { .. }));

    race.remove(3);
    race.call(2, |_, _| false);
    race.release(3, report);
    race.assert_agreement();
}

#[test]
fn nodes_choose_the_same_ids_although_a_node_joins_after_its_report() {
    let mut race = Race::new();
    let question = race.call(2, |node, _| node == NodeId(3));

    race.call(1, |_, _| false);
    race.remove(3);
    race.release(3, question);
    race.assert_agreement();
}
