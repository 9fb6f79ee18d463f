//! The nodes in the catalog, and the rules for changing them.

use super::{Entry, Head};
use crate::addresses::names::is_stand_in;
use crate::config::{NODES_MAX, NodeSpec, check_replicas, check_zone};
use crate::error::Rejection;
use crate::partition::Members;
use crate::range::map::RangeMap;
use raftyard_node::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// A catalog does not gain more members than this while a node is away.
const CATALOG_CHANGES_MAX: u64 = 10_000;
/// The replica ids that a group may skip when it replaces lost replicas. The first ids of two clusters differ by at least 100.
const SKIPPED_IDS_MAX: u64 = 50;

/// What the operator has decided about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum NodeState {
    /// The node gets its share of the replicas and the leaders.
    Active,
    /// The node leads no partitions, and hosts only the replicas that no other node can take.
    Drained,
    /// The node is removed as soon as it hosts no replica.
    Leaving,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeRecord {
    pub(crate) spec: NodeSpec,
    pub(crate) state: NodeState,
    /// Whether the node has not worked for `down_after`. Its replicas are then replaced.
    pub(crate) is_down: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum NodeChange {
    Add(NodeSpec),
    SetState(NodeId, NodeState),
    SetDown(NodeId, bool),
    /// Completes the removal of a leaving node, if it hosts nothing.
    Retire(NodeId),
    SetReplicas(usize),
    /// Bans lost nodes at once. They stay listed as leaving until they host nothing. This needs format 3.
    Expel(BTreeSet<NodeId>),
}

impl NodeRecord {
    pub(super) const fn new(spec: NodeSpec) -> NodeRecord {
        NodeRecord { spec, state: NodeState::Active, is_down: false }
    }
}

impl Head {
    pub(crate) fn is_staying(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.state != NodeState::Leaving)
    }

    /// Whether a node is marked as down, or is no longer listed. A node that is only leaving may still restart.
    pub(crate) fn is_given_up(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_none_or(|node| node.is_down)
    }

    pub(crate) fn share_zone(&self, left: NodeId, right: NodeId) -> bool {
        let zone = |node| self.nodes.get(&node).map(|node| &node.spec.zone).filter(|zone| !zone.is_empty());
        zone(left).is_some() && zone(left) == zone(right)
    }

    pub(crate) fn addresses(&self) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        self.nodes.values().map(|node| (node.spec.id, node.spec.address))
    }

    /// Whether a node is or was part of the cluster.
    pub(crate) fn knows(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node) || self.removed.contains(&node)
    }

    pub(super) fn has_only(&self, nodes: &BTreeSet<NodeId>) -> bool {
        self.nodes.keys().all(|node| nodes.contains(node))
    }

    /// Whether this head can be a later state of `earlier`. This tells clusters apart while they have no identity.
    ///
    /// The first replica ids of a catalog follow from a checksum of the cluster's initial settings, and each later id needs a log entry.
    pub(crate) fn descends_from(&self, earlier: &Head) -> bool {
        let has_stayed = |old: &NodeRecord| {
            let node = self.nodes.get(&old.spec.id);
            node.map_or(self.removed.contains(&old.spec.id), |node| node.spec.zone == old.spec.zone)
        };
        // The operator may have changed some addresses.
        let pairs = || earlier.nodes.iter().filter_map(|(id, old)| Some((old, self.nodes.get(id)?)));
        let has_address =
            |old: &NodeRecord, new: &NodeRecord| old.spec.address == new.spec.address || is_stand_in(old.spec.address);
        let highest = |head: &Head| head.members.configuration.highest_replica().0;
        let entries = self.members.index.0.checked_sub(earlier.members.index.0);
        let ids_max = entries.map(|entries| entries.min(CATALOG_CHANGES_MAX) + SKIPPED_IDS_MAX);
        earlier.removed.is_subset(&self.removed)
            && earlier.nodes.values().all(has_stayed)
            && (pairs().next().is_none() || pairs().any(|(old, new)| has_address(old, new)))
            && highest(self).checked_sub(highest(earlier)).zip(ids_max).is_some_and(|(ids, ids_max)| ids <= ids_max)
    }

    /// Whether no group has a member on this node. A gap between the entries is a partition that has not been reported yet.
    pub(crate) fn is_unused(&self, node: NodeId, entries: &RangeMap<Entry>) -> bool {
        let uses = |members: &Members, wanted: &[NodeId]| {
            members.configuration.member_on(node).is_some() || wanted.contains(&node)
        };
        !uses(&self.members, &self.wanted)
            && entries.values().all(|entry| !uses(&entry.members, &entry.wanted))
            && entries.is_complete()
    }

    fn has_voter(&self, node: NodeId, entries: &RangeMap<Entry>) -> bool {
        let mut groups = std::iter::once(&self.members).chain(entries.values().map(|entry| &entry.members));
        groups.any(|members| members.configuration.voters().any(|voter| voter.node == node))
    }

    pub(super) fn change_nodes(&mut self, change: NodeChange, entries: &RangeMap<Entry>) -> Result<(), Rejection> {
        match change {
            NodeChange::Add(spec) => self.add(spec)?,
            NodeChange::SetState(node, NodeState::Leaving) if self.removed.contains(&node) => {}
            NodeChange::SetState(node, _) if self.removed.contains(&node) => return Err(Rejection::UnknownNode(node)),
            NodeChange::SetDown(node, _) if self.removed.contains(&node) => {}
            // A leaving node is already being drained.
            NodeChange::SetState(node, NodeState::Drained)
                if self.nodes.get(&node).is_some_and(|node| node.state == NodeState::Leaving) => {}
            NodeChange::SetState(node, state) => {
                let others = || self.nodes.values().filter(|other| other.spec.id != node);
                let nodes = others().filter(|other| other.state != NodeState::Leaving).count();
                if !self.nodes.contains_key(&node) {
                    return Err(Rejection::UnknownNode(node));
                } else if state == NodeState::Leaving && nodes < self.replicas && self.has_voter(node, entries) {
                    return Err(Rejection::TooFewNodes { nodes, replicas: self.replicas });
                } else if state != NodeState::Active && others().all(|other| other.state != NodeState::Active) {
                    return Err(Rejection::NoActiveNode);
                }
                self.nodes.entry(node).and_modify(|node| node.state = state);
            }
            NodeChange::SetDown(node, is_down) => {
                self.nodes.entry(node).and_modify(|node| node.is_down = is_down);
            }
            NodeChange::Retire(node) => {
                if !self.is_staying(node) && self.is_unused(node, entries) && self.nodes.remove(&node).is_some() {
                    self.removed.insert(node);
                }
            }
            NodeChange::Expel(lost) => self.expel(lost)?,
            NodeChange::SetReplicas(replicas) => {
                check_replicas(replicas).map_err(Rejection::Invalid)?;
                self.replicas = replicas;
            }
        }
        Ok(())
    }

    /// The listed nodes that are neither `lost` nor were expelled earlier.
    pub(crate) fn survivors(&self, lost: &BTreeSet<NodeId>) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied().filter(|node| !lost.contains(node) && !self.removed.contains(node))
    }

    pub(crate) fn check_expulsion(&self, lost: &BTreeSet<NodeId>) -> Result<(), Rejection> {
        if let Some(unknown) = lost.iter().find(|node| !self.knows(**node)) {
            return Err(Rejection::UnknownNode(*unknown));
        }

        let members = &self.members.configuration;
        if !members.has_quorum(|voter| self.survivors(lost).any(|node| members.node_of(voter) == Some(node))) {
            let remedy = "bring one of them back, or rebuild the cluster (docs/runbooks/recovery.md)";
            return Err(Rejection::Invalid(format!("the catalog has no majority without these nodes; {remedy}")));
        }
        Ok(())
    }

    fn expel(&mut self, lost: BTreeSet<NodeId>) -> Result<(), Rejection> {
        self.check_expulsion(&lost)?;

        for node in self.nodes.values_mut().filter(|node| lost.contains(&node.spec.id)) {
            node.state = NodeState::Leaving;
            node.is_down = true;
        }
        self.removed.extend(lost);
        Ok(())
    }

    /// The nodes whose addresses no other node may have. An expelled node has given up its address.
    fn address_holders(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values().filter(|node| !self.removed.contains(&node.spec.id))
    }

    pub(super) fn set_address(&mut self, node: NodeId, address: SocketAddr) -> Result<(), Rejection> {
        if let Some(other) = self.address_holders().find(|other| other.spec.id != node && other.spec.address == address)
        {
            return Err(Rejection::AddressInUse(other.spec.id));
        }
        self.nodes.get_mut(&node).ok_or(Rejection::UnknownNode(node))?.spec.address = address;
        Ok(())
    }

    fn add(&mut self, spec: NodeSpec) -> Result<(), Rejection> {
        check_zone(&spec.zone).map_err(Rejection::Invalid)?;
        if self.nodes.get(&spec.id).is_some_and(|node| node.spec == spec && node.state != NodeState::Leaving) {
            return Ok(());
        } else if spec.id.0 == 0 || self.nodes.contains_key(&spec.id) || self.removed.contains(&spec.id) {
            return Err(Rejection::NodeExists(spec.id));
        } else if let Some(other) = self.address_holders().find(|other| other.spec.address == spec.address) {
            return Err(Rejection::AddressInUse(other.spec.id));
        } else if self.nodes.len() >= NODES_MAX {
            return Err(Rejection::Invalid(format!("a cluster can have at most {NODES_MAX} nodes")));
        }
        self.nodes.insert(spec.id, NodeRecord::new(spec));
        Ok(())
    }
}
