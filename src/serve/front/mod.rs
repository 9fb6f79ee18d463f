//! The state that all client connections share: the groups, the nodes, and how much is under way.

pub(super) mod counters;

use super::nodes::Nodes;
use super::reply::Reply;
use super::slots::Slots;
use raftyard::{GroupHandle, NodeId};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Limits for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// Most connections. A further one gets an error and is closed.
    pub(super) connections_max: usize,
    /// Bytes of the largest request.
    pub(super) request_bytes_max: usize,
    /// Most requests of one connection that are under way. Further ones wait in the socket's buffer.
    pub(super) pipeline_max: usize,
    /// Most bytes of requests that are under way, over all connections. Further requests are refused.
    pub(super) in_flight_bytes_max: usize,
    /// A connection is closed if the client pauses for this long within a request or while replies wait for it.
    pub(super) client_timeout: Duration,
}

/// The state that all client connections share.
#[derive(Debug)]
pub(super) struct Front {
    pub(super) nodes: Nodes,
    pub(super) slots: Slots,
    /// The groups, by their index.
    pub(super) groups: Vec<GroupHandle>,
    pub(super) limits: Limits,
    pub(super) connections: AtomicUsize,
    /// The number of connections accepted since the start.
    pub(super) accepted: AtomicU64,
    pub(super) in_flight_bytes: AtomicUsize,
    pub(super) topology: super::cluster::Topology,
}

/// Bytes that count as under way until this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    front: Arc<Front>,
    bytes: usize,
}

impl Charge {
    pub(super) fn none(front: &Arc<Front>) -> Charge {
        Charge { front: Arc::clone(front), bytes: 0 }
    }

    /// Raises the count to at least `bytes`. An error means that too many bytes are under way.
    pub(super) fn grow_to(&mut self, bytes: usize) -> Result<(), Reply> {
        let Some(more) = bytes.checked_sub(self.bytes) else { return Ok(()) };
        let max = self.front.limits.in_flight_bytes_max;
        if self.front.in_flight_bytes.fetch_add(more, Ordering::Relaxed) + more > max {
            self.front.in_flight_bytes.fetch_sub(more, Ordering::Relaxed);
            return Err(Reply::error(format!(
                "TRYAGAIN overloaded: requests of more than {max} bytes are under way (in_flight_bytes_max)"
            )));
        }
        self.bytes = bytes;
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.front.in_flight_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Front {
    pub(super) fn group(&self, slot: u16) -> &GroupHandle {
        &self.groups[self.slots.place(slot)]
    }

    /// The reply that redirects a client to the leader of a slot's group.
    pub(super) fn moved(&self, slot: u16, leader: Option<NodeId>) -> Reply {
        let Some(leader) = leader else {
            return Reply::error(format!("CLUSTERDOWN slot {slot} has no leader at the moment: try again soon"));
        };
        if leader == self.nodes.own() {
            return Reply::error("TRYAGAIN this node is about to lead");
        }
        match self.nodes.clients(leader) {
            Some(place) => Reply::error(format!("MOVED {slot} {place}")),
            None => {
                Reply::error(format!("CLUSTERDOWN slot {slot} is led by node {leader}, whose address is not known yet"))
            }
        }
    }
}
