//! Which nodes the cluster has, and which of them hold and lead each group.

mod view;

pub(super) use view::{GroupView, NodeView, View};

use super::nodes::{Nodes, Ports};
use super::reply::Reply;
use super::slots::Slots;
use bytes::Bytes;
use raftyard::beacon::Address;
use raftyard::{Node, NodeId};
use std::sync::{Arc, Mutex, PoisonError};

/// How far a node is in its life.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// It belongs to no cluster yet, for this reason.
    Waiting(String),
    /// It reads its logs.
    Loading,
    Serving,
    /// It hands its leaderships over, and will end.
    Leaving,
}

/// This node's knowledge of its cluster, for all threads.
#[derive(Debug)]
pub(super) struct Membership {
    own: NodeId,
    view: Mutex<Arc<View>>,
}

impl Membership {
    pub(super) fn new(own: NodeId) -> Membership {
        Membership { own, view: Mutex::default() }
    }

    /// This node. Zero, or the id that it asks for, while it waits.
    pub(super) fn own(&self) -> NodeId {
        self.own
    }

    pub(super) fn phase(&self) -> Phase {
        if self.view().groups.is_empty() { Phase::Loading } else { Phase::Serving }
    }

    /// The cluster as of a moment ago.
    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The cluster as of now.
    pub(super) async fn fresh_view(&self) -> Arc<View> {
        self.view()
    }

    pub(super) fn client_address(&self, node: NodeId, place: usize) -> Option<Address> {
        self.view().client_address(node, place)
    }

    pub(super) fn is_ready(&self) -> bool {
        self.phase() == Phase::Serving && self.view().groups.iter().all(|group| group.leader.is_some())
    }

    pub(super) fn all_upgraded(&self) -> bool {
        true
    }

    /// Answers `RAFTYARD`, given the arguments after that word.
    pub(super) async fn answer(&self, _arguments: Vec<Bytes>) -> Reply {
        Reply::error("ERR unknown command 'RAFTYARD'")
    }

    pub(super) fn refresh(&self, node: &Node, nodes: &Nodes, slots: Slots, core_port: Option<u16>) {
        let mut view = View::default();
        for id in nodes.all() {
            let Some(place) = nodes.place(id) else { continue };
            let Some(clients) = place.clients else { continue };
            let ports = Ports { clients, replication: place.address.port() };
            let (version, zone, core_port) = (String::new(), String::new(), core_port.filter(|_| id == self.own));
            view.nodes.insert(id, NodeView { ports, cores: node.cores(), core_port, up: true, version, zone });
        }
        for place in 0..usize::from(slots.groups()) {
            let group = slots.group(place);
            let leader = node.group(group).status().wait().ok().and_then(|status| status.leader);
            let preferred_leader = Some(nodes.chosen_leader(slots, place));
            let members = nodes.all().map(|id| (id, node.core_of(group).0)).collect();
            view.groups.push(GroupView { leader, last_leader: leader.or(preferred_leader), preferred_leader, members });
        }
        *self.view.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(view);
    }
}
