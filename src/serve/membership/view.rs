//! What a node knows of its cluster at one moment.

use crate::serve::nodes::Ports;
use raftyard::NodeId;
use raftyard::beacon::Address;
use std::collections::BTreeMap;

/// All nodes and groups.
#[derive(Clone, Debug, Default)]
pub(in crate::serve) struct View {
    /// Rises with each change of the topology.
    pub(in crate::serve) epoch: u64,
    /// The nodes whose addresses are known, this one too.
    pub(in crate::serve) nodes: BTreeMap<NodeId, NodeView>,
    /// The groups that hold slots, by their index. Empty until the node serves.
    pub(in crate::serve) groups: Vec<GroupView>,
}

#[derive(Clone, Debug)]
pub(in crate::serve) struct NodeView {
    pub(in crate::serve) ports: Ports,
    pub(in crate::serve) cores: u16,
    /// Its first core's own port for clients, if the cores have some.
    pub(in crate::serve) core_port: Option<u16>,
    /// Whether it serves, as far as this node can tell.
    pub(in crate::serve) up: bool,
    /// Empty if it has not said.
    pub(in crate::serve) version: String,
    pub(in crate::serve) zone: String,
}

#[derive(Clone, Debug, Default)]
pub(in crate::serve) struct GroupView {
    pub(in crate::serve) leader: Option<NodeId>,
    /// The leader, or else the last one, or else the preferred one.
    pub(in crate::serve) last_leader: Option<NodeId>,
    pub(in crate::serve) preferred_leader: Option<NodeId>,
    /// The voters, each with the core that hosts the group there.
    pub(in crate::serve) members: Vec<(NodeId, u16)>,
}

impl View {
    /// Where clients reach a group on a node: the port of its core, if that has one.
    pub(in crate::serve) fn client_address(&self, node: NodeId, place: usize) -> Option<Address> {
        let NodeView { ports, core_port, .. } = self.nodes.get(&node)?;
        let own = core_port.and_then(|first| {
            let (_, core) = self.groups.get(place)?.members.iter().find(|(member, _)| *member == node)?;
            Address::new(ports.clients.host(), first.checked_add(*core)?).ok()
        });
        Some(own.unwrap_or_else(|| ports.clients.clone()))
    }
}
