//! The in-process cluster as a backend of the load.

use super::cluster::Cluster;
use super::load::{Answer, Backend};
use super::options::BenchArgs;
use super::read_check::ReadCheck;
use super::requests::{Request, Requests};
use super::routes::Routes;
use super::slots::Slots;
use raftyard_node::GroupId;
use std::time::Duration;

/// Sends requests to the nodes in this process. Only the thread that created it may use it.
pub(super) struct Local<'a> {
    cluster: &'a Cluster,
    requests: Requests<'a>,
    routes: Routes,
    slots: Slots<Request>,
    pub(super) check: ReadCheck,
}

impl<'a> Local<'a> {
    pub(super) fn new(args: &BenchArgs, cluster: &'a Cluster, routes: Routes) -> Local<'a> {
        Local {
            cluster,
            requests: Requests::new(args, cluster),
            routes,
            slots: Slots::new(args.slots()),
            check: ReadCheck::new(args),
        }
    }
}

impl Backend for Local<'_> {
    fn nodes(&self) -> u16 {
        self.routes.nodes()
    }

    fn submit(&mut self, slot: usize, node: u16, key: u32, value: Option<Vec<u8>>) {
        let node = self.routes.node_for(key, node, value.is_none());
        self.check.start(slot, key);
        self.slots.put(slot, self.requests.start(node, key, value));

        if let Some(partition) = self.routes.poll_lookup(key)
            && let Some(leader) = self.cluster.leader_of(node, partition)
        {
            self.routes.set_leader(partition, leader);
        }
    }

    fn poll_reply(&mut self) -> Option<(usize, Answer)> {
        let (slot, answer) = self.slots.poll_completed()?;
        self.check.end(slot, answer);
        Some((slot, answer))
    }

    fn wait(&mut self, at_most: Duration) {
        if !at_most.is_zero() {
            self.slots.sleep(at_most);
        }
    }

    fn group_id(&self, group: u32) -> GroupId {
        self.routes.group_id(group)
    }
}
