//! The topology of a cluster: its nodes, and which of them are to hold each group. Pure.

use super::placement;
use crate::address::Ports;
use crate::layout::Layout;
use crate::slots::Slots;
use crate::text::list;
use raftyard_node::errors::ConfigurationError;
use raftyard_node::{Configuration, GroupConfig, GroupId, Member, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A node's id.
pub(crate) type Id = u64;

/// The feature level of this release. It identifies the set of entries that a node can apply.
pub(super) const LEVEL: u32 = 6;
/// Maximum number of nodes in a cluster. There is a limit because every node polls every other node.
pub(super) const NODES_MAX: usize = 256;
const REPLICAS_DEFAULT: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Topology {
    /// Random, and the same for all epochs from 1 on.
    pub(super) uid: u64,
    /// Increases by one with each change. Epoch 0 is [derived](super::migrate) from the peer list of an old cluster.
    pub(super) epoch: u64,
    /// Whether the cluster started with epoch 0.
    pub(super) upgraded: bool,
    pub(super) replicas: usize,
    pub(super) nodes: BTreeMap<Id, NodeRecord>,
    /// Ids that are never used again.
    pub(super) removed: BTreeSet<Id>,
    /// The nodes of each group of the [layout](Topology::layout), its preferred leader first.
    pub(super) placement: Vec<Vec<Id>>,
    /// The placement with which the initial members create the groups. The first resharding clears it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) initial: Vec<Vec<Id>>,
    /// The layout from the first resharding on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) resharded: Option<Layout>,
    /// The placement with which the nodes create the next groups of a resharding. No slot moves until this is empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) creating: Vec<Vec<Id>>,
    /// The level that a node needs in order to apply the logs. An [old topology](super::migrate) may have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) feature_level: Option<u32>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeRecord {
    pub(super) address: Option<Ports>,
    pub(super) zone: String,
    pub(super) cores: u16,
    pub(super) level: u32,
    /// Identifies the only empty data directory that may take this id.
    pub(super) disk: Option<u64>,
    /// The id in the node's settings.
    pub(super) asked: Option<Id>,
    /// See [`rollback_guard`](super::rollback_guard).
    pub(super) mark: Option<u64>,
    pub(super) state: NodeState,
    /// Whether the node's disk has ever lost log records. Such a node is not allowed to create groups.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_lost_records: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeState {
    #[default]
    Active,
    /// The node leads no groups, and hosts only the replicas that no other node can take.
    Drained,
    /// The node is removed as soon as it is no longer a member of any group.
    Leaving,
}

/// Returns the number of copies below which a group is unhealthy. A cluster that is still growing towards its number
/// of replicas, such as a single node, has lost nothing. A cluster that has removed a node needs all its replicas.
pub(super) fn replicas_expected(replicas: usize, nodes: usize, removed: &BTreeSet<Id>) -> usize {
    if removed.is_empty() { replicas.min(nodes) } else { replicas }
}

/// The configuration with which each of `nodes` creates a group.
pub(super) fn initial_config(group: GroupId, nodes: &[Id]) -> Result<GroupConfig, ConfigurationError> {
    let members = nodes.iter().map(|id| Member { replica: ReplicaId(*id), node: NodeId(*id) }).collect();
    Ok(GroupConfig { group, configuration: Configuration::new(members)?, preferred_leader: Some(NodeId(nodes[0])) })
}

impl Topology {
    /// The first topology of a new cluster.
    pub(super) fn bootstrap(
        uid: u64,
        nodes: BTreeMap<Id, NodeRecord>,
        slots: Slots,
        replicas: Option<usize>,
    ) -> Topology {
        let replicas = replicas.unwrap_or(nodes.len().clamp(REPLICAS_DEFAULT, Configuration::MEMBERS_MAX));
        let placement = placement::initial(&nodes, slots, replicas);
        let (initial, removed, resharded, creating) = (placement.clone(), BTreeSet::new(), None, Vec::new());
        Topology {
            uid,
            epoch: 1,
            upgraded: false,
            replicas,
            nodes,
            removed,
            placement,
            initial,
            resharded,
            creating,
            feature_level: Some(LEVEL),
        }
    }

    pub(super) fn layout(&self) -> Layout {
        self.resharded.unwrap_or_else(|| Layout::new(Slots::new(self.topology_group_index() as u16)))
    }

    /// The index of the topology group, which equals the number of groups that hold slots.
    pub(super) fn topology_group_index(&self) -> usize {
        self.placement.len() - 1
    }

    /// Whether both topologies belong to the same cluster.
    pub(super) fn is_related(&self, other: &Topology) -> bool {
        match self.epoch.min(other.epoch) {
            0 => self.upgraded && other.upgraded && self.initial == other.initial,
            _ => self.uid == other.uid,
        }
    }

    /// Whether the cluster has never had a second node.
    pub(super) fn was_always_single_node(&self) -> bool {
        self.nodes.len() == 1 && self.removed.is_empty()
    }

    /// Whether the cluster chose a member's id. In a peer list, the same id then refers to a different node or to no
    /// node.
    pub(super) fn has_assigned(&self, id: Id) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.disk.is_some() && node.asked != Some(id))
    }

    /// The most recently added member at an address.
    pub(super) fn id_at(&self, address: &Ports) -> Option<Id> {
        self.nodes.iter().rfind(|(_, node)| node.address.as_ref() == Some(address)).map(|(id, _)| *id)
    }

    /// Whether a node has this id, or had it.
    pub(super) fn has_used(&self, id: Id) -> bool {
        self.nodes.contains_key(&id) || self.removed.contains(&id)
    }

    pub(super) fn highest_id(&self) -> Id {
        self.nodes.keys().chain(&self.removed).max().map_or(0, |highest| *highest)
    }

    pub(super) fn next_id(&self) -> Id {
        (self.highest_id().checked_add(1).unwrap_or(1)..=Id::MAX)
            .find(|id| !self.has_used(*id))
            .expect("there are fewer nodes than ids")
    }

    pub(super) fn id_of_disk(&self, disk: u64) -> Option<Id> {
        self.nodes.iter().find(|(_, node)| node.disk == Some(disk)).map(|(id, _)| *id)
    }

    /// The lowest id for a replica that is created in this epoch. After the loss of a majority, a group may no longer
    /// know the highest replica id that it has used.
    pub(super) fn first_replica(&self) -> u64 {
        self.epoch * 1000
    }

    pub(super) fn node(&mut self, id: Id) -> Result<&mut NodeRecord, String> {
        if self.removed.contains(&id) {
            return Err(format!(
                "node {id} was removed; use `raftyard cluster add` to add an empty node with a new id"
            ));
        }
        let all = list(self.nodes.keys());
        self.nodes.get_mut(&id).ok_or_else(|| format!("there is no node {id}; the nodes are {all}"))
    }

    /// Adds a node, under the id that it requests if that id has never been used. The node inherits the groups of the
    /// node that it replaces.
    pub(super) fn add(&mut self, asked: Option<Id>, node: NodeRecord, replaces: Option<Id>) -> Result<(), String> {
        if self.nodes.len() >= NODES_MAX && replaces.is_none() {
            return Err(format!("a cluster can have at most {NODES_MAX} nodes"));
        }
        let id = asked.filter(|id| !self.has_used(*id)).unwrap_or_else(|| self.next_id());
        if let Some(old) = replaces {
            self.node(old)?.state = NodeState::Leaving;
            self.placement.iter_mut().flatten().filter(|member| **member == old).for_each(|member| *member = id);
        }
        self.nodes.insert(id, node);
        self.rebalance(None)
    }

    /// Starts moving a node's groups to other nodes. Fails if that would lower the number of replicas, unless
    /// `replicas` specifies the lower number.
    pub(super) fn remove(&mut self, id: Id, replicas: Option<usize>) -> Result<(), String> {
        if self.removed.contains(&id) || (self.node(id)?.state == NodeState::Leaving && replicas.is_none()) {
            return Ok(());
        }
        self.node(id)?.state = NodeState::Leaving;
        self.rebalance(replicas)?;
        match self.nodes.values().filter(|node| node.state != NodeState::Leaving).count() {
            left if left < self.replicas => Err(format!(
                "{left} nodes cannot hold {} replicas of each group: add a node first, or reduce the number with \
                 --replicas {left}",
                self.replicas
            )),
            _ => Ok(()),
        }
    }

    /// Assigns a group to the nodes that hold it now. The preferred leader stays the same if it is one of them. The
    /// caller must rebalance afterwards.
    pub(super) fn pin(&mut self, group: GroupId, mut voters: Vec<Id>) {
        let Some(group_index) = self.layout().index_of(group) else { return };
        voters.sort_by_key(|id| self.placement[group_index].first() != Some(id));
        self.placement[group_index] = voters;
    }

    /// Keeps a node that is being removed, and gives it a share of the groups again.
    pub(super) fn cancel_removal(&mut self, id: Id, replicas: Option<usize>) -> Result<(), String> {
        let node = self.node(id)?;
        if node.state == NodeState::Leaving {
            node.state = NodeState::Active;
        }
        self.rebalance(replicas)
    }

    pub(super) fn drain(&mut self, id: Id, undo: bool) -> Result<(), String> {
        let node = self.node(id)?;
        if node.state == NodeState::Leaving {
            return Err(format!("node {id} is being removed; to keep it, run `raftyard cluster remove {id} --cancel`"));
        }
        node.state = if undo { NodeState::Active } else { NodeState::Drained };
        self.rebalance(None)
    }

    /// Removes nodes immediately, regardless of the replicas that they host.
    pub(super) fn abandon(&mut self, ids: &[Id]) -> Result<(), String> {
        ids.iter().for_each(|id| self.retire(*id));
        if self.nodes.values().all(|node| node.state != NodeState::Active) {
            self.nodes.values_mut().for_each(|node| node.state = NodeState::Active);
        }
        self.rebalance(None)
    }

    /// Discards a node's record and keeps only its id, so that the id is never reused.
    pub(super) fn retire(&mut self, id: Id) {
        if self.nodes.remove(&id).is_some() {
            self.removed.insert(id);
        }
    }

    pub(super) fn rebalance(&mut self, replicas: Option<usize>) -> Result<(), String> {
        if self.nodes.values().all(|node| node.state != NodeState::Active) {
            return Err("no active node would be left to hold the groups: add a node first".to_owned());
        }
        self.replicas = replicas.unwrap_or(self.replicas).clamp(1, Configuration::MEMBERS_MAX);
        let layout = self.layout();
        placement::rebalance(&mut self.placement, layout, &self.nodes, self.replicas);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_nodes() -> Topology {
        Topology::implied(&[1, 2, 3].into(), Slots::new(16))
    }

    #[test]
    fn a_replacement_gets_a_new_id_and_the_same_groups() {
        let mut topology = three_nodes();
        topology.add(Some(3), NodeRecord::default(), Some(3)).expect("node 3 exists");
        let renamed: Vec<_> =
            three_nodes().placement.concat().into_iter().map(|id| if id == 3 { 4 } else { id }).collect();
        assert_eq!(topology.placement.concat(), renamed);
        topology.abandon(&[3, 4]).expect("two are left");
        topology.add(Some(4), NodeRecord::default(), None).expect("room");
        assert_eq!(list(topology.nodes.keys()), "1, 2, 5");
    }

    #[test]
    fn a_repeated_removal_can_lower_the_number_of_replicas() {
        let mut topology = three_nodes();
        topology.remove(3, Some(2)).expect("two nodes are left");
        topology.remove(3, Some(1)).expect("two nodes are left");
        assert_eq!(topology.replicas, 1);
    }

    #[test]
    fn copies_are_given_up_only_on_request() {
        assert!(three_nodes().remove(3, None).expect_err("two copies").ends_with("--replicas 2"));
        assert!(three_nodes().remove(7, None).expect_err("unknown").ends_with("the nodes are 1, 2, 3"));
        let mut topology = three_nodes();
        topology.drain(3, false).expect("others can lead");
        assert!(topology.placement.iter().all(|nodes| nodes.len() == 3 && nodes[0] != 3));
        topology.remove(2, Some(2)).expect("asked for");
        assert!(topology.placement.iter().all(|nodes| nodes == &[1, 3]));
        topology.drain(1, false).expect_err("no node could lead");
    }
}
