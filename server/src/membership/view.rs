//! What a node knows of its cluster at one moment.

use super::cluster_state::ClusterState;
use super::protocol::{Lead, Report};
use super::topology::{Id, replicas_expected};
use crate::address::Ports;
use crate::layout::Layout;
use raftyard_beacon::Address;
use raftyard_node::cores::default_core_of;
use raftyard_node::status::GroupStatus;
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeMap;
use std::time::Instant;

/// All nodes and groups.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// Increases with each change of the topology.
    pub(crate) epoch: u64,
    /// The nodes whose addresses are known, including this node.
    pub(crate) nodes: BTreeMap<NodeId, NodeView>,
    pub(crate) layout: Layout,
    /// Whether a resharding has reached the stage in which slots move.
    pub(crate) moves_slots: bool,
    /// Grows while a large slot moves.
    pub(crate) pieces: u32,
    /// The groups that hold slots, by their index. Empty until the node is a member.
    pub(crate) groups: Vec<GroupView>,
    /// The number of these groups that have fewer voters than they should have.
    pub(crate) under_replicated: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct NodeView {
    pub(crate) ports: Ports,
    pub(crate) cores: u16,
    /// The client port of the node's first core, if per-core ports are enabled.
    pub(crate) core_port: Option<u16>,
    /// Whether the node is serving, as far as this node knows.
    pub(crate) up: bool,
    /// Whether its process runs and is still reading its logs.
    pub(crate) starting: bool,
    /// Empty if the node has not reported its version.
    pub(crate) version: String,
    pub(crate) zone: String,
    pub(crate) memory: Option<std::sync::Arc<crate::memory::Report>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupView {
    pub(crate) leader: Option<NodeId>,
    /// The current leader. Falls back to the last known leader, and then to the preferred leader.
    pub(crate) last_leader: Option<NodeId>,
    pub(crate) preferred_leader: Option<NodeId>,
    /// The voters, each with the core that hosts the group there.
    pub(crate) members: Vec<(NodeId, u16)>,
}

impl View {
    pub(super) fn new(cluster_state: &ClusterState, before: &View, now: Instant) -> View {
        let Some(topology) = &cluster_state.own.topology else { return View::default() };
        let node = |(id, ports): (&Id, &Ports)| {
            let (record, identity) =
                (topology.nodes.get(id)?, cluster_state.report(*id).map(|report| &report.identity));
            let view = NodeView {
                ports: ports.clone(),
                cores: identity.map_or(record.cores, |identity| identity.cores).max(1),
                core_port: identity.and_then(|identity| identity.core_port),
                up: cluster_state.is_up(*id),
                starting: cluster_state.is_starting(*id, now),
                version: identity.map(|identity| identity.version.clone()).unwrap_or_default(),
                zone: record.zone.clone(),
                memory: cluster_state.report(*id).and_then(|report| report.memory.clone()),
            };
            Some((NodeId(*id), view))
        };
        let nodes: BTreeMap<_, _> = cluster_state.addresses.iter().filter_map(node).collect();
        let (leads, layout) = (cluster_state.leads(), topology.layout());
        let expected = replicas_expected(topology.replicas, topology.nodes.len(), &topology.removed);
        let mut under_replicated = 0;
        let group = |group_index: usize| {
            let wanted = &topology.placement[group_index];
            let (leader, voters) = newest(cluster_state.local.get(&group_index), leads[group_index])
                .unwrap_or_else(|| (None, wanted.clone()));
            under_replicated +=
                u64::from(voters.iter().filter(|id| topology.nodes.contains_key(id)).count() < expected);
            let (id, preferred_leader) = (layout.group(group_index), Some(NodeId(wanted[0])));
            let last = before.group(id).and_then(|group| group.last_leader).filter(|last| nodes.contains_key(last));
            let members = voters
                .into_iter()
                .map(NodeId)
                .filter_map(|node| Some((node, default_core_of(id, nodes.get(&node)?.cores).0)));
            GroupView {
                leader,
                last_leader: leader.or(last).or(preferred_leader),
                preferred_leader,
                members: members.collect(),
            }
        };
        let groups = (0..topology.topology_group_index()).map(group).collect();
        let moves_slots = layout.next.is_some() && topology.creating.is_empty();
        let pieces = cluster_state.boundary.pieces();
        View { epoch: topology.epoch, layout, moves_slots, pieces, groups, nodes, under_replicated }
    }

    pub(crate) fn group(&self, id: GroupId) -> Option<&GroupView> {
        self.groups.get(self.layout.index_of(id)?)
    }

    /// The address at which clients reach a group on a node. This is the port of the group's core if per-core ports are
    /// enabled.
    pub(crate) fn client_address(&self, node: NodeId, group_index: usize) -> Option<Address> {
        let NodeView { ports, core_port, .. } = self.nodes.get(&node)?;
        let own = core_port.and_then(|first| {
            let (_, core) = self.groups.get(group_index)?.members.iter().find(|(member, _)| *member == node)?;
            Address::new(ports.clients.host(), first.checked_add(*core)?).ok()
        });
        Some(own.unwrap_or_else(|| ports.clients.clone()))
    }
}

/// A group's leader and voters, from this node's replica or from the leader's report.
fn newest(local: Option<&GroupStatus>, reported: Option<(&Report, &Lead)>) -> Option<(Option<NodeId>, Vec<Id>)> {
    let local = local.filter(|status| !status.configuration.is_empty());
    match reported.filter(|(_, lead)| local.is_none_or(|status| lead.term >= status.term.0)) {
        Some((report, lead)) => Some((Some(NodeId(report.node)), lead.voters().collect())),
        None => local.map(|status| (status.leader, status.configuration.voters().map(|voter| voter.node.0).collect())),
    }
}
