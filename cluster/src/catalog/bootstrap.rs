//! The initial state of a cluster. Every initial node computes it separately, so the computation must never change.

use super::{CATALOG, Catalog, Entry, Head, Manifest, NodeRecord};
use crate::codec::encode;
use crate::config::{ClusterConfig, NodeSpec};
use crate::erased::{OrderBy, OrderedMap};
use crate::partition::{INITIAL_POSITION, Members};
use crate::range::{Descriptor, KeyRange};
use bytes::Bytes;
use raftyard_node::{Configuration, GroupId, Member, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Everything that determines the first catalog of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// The nodes, in an order that alternates between zones.
    pub(crate) ring: Vec<NodeSpec>,
    pub(crate) removed: BTreeSet<NodeId>,
    pub(crate) replicas: usize,
    /// Determines the replica ids, which are part of a group's identity. Nodes with different checksums therefore reject each
    /// other, instead of applying one log to different initial states.
    pub(crate) checksum: u32,
    pub(crate) generation: u64,
    /// The ranges in ascending order, each with its nodes. The first node is the preferred leader.
    pub(crate) partitions: Vec<(KeyRange, Vec<NodeId>)>,
}

/// A short description of the cluster that a node's settings create. Nodes compare their plans before they bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BootstrapPlan {
    /// See [`Origin::ring`].
    pub(crate) ring: Vec<NodeSpec>,
    replicas: usize,
    sessions_max: u32,
    /// See [`Origin::checksum`]. It also covers the initial splits.
    checksum: u32,
}

/// The random id of a node's log directory.
pub(crate) type DirectoryId = [u8; 16];

/// The decision to create a cluster, which one initial node makes for all. Each initial node stores it and passes it
/// on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Genesis {
    pub(crate) plan: BootstrapPlan,
    /// The manifest of the first catalog.
    pub(crate) manifest: Manifest,
    /// The directory with which each other initial node has agreed. No other directory may create that node's replicas.
    pub(crate) directories: Vec<(NodeId, DirectoryId)>,
}

impl Genesis {
    /// Returns the first catalog. Its replica ids depend on the identity, so that its groups reject those of any
    /// other cluster with the same plan.
    pub(crate) fn catalog(&self, splits: &[Bytes]) -> Catalog {
        let checksum = crc32c::crc32c_append(self.plan.checksum, &self.manifest.identity.get().to_le_bytes());
        let plan = BootstrapPlan { checksum, ..self.plan.clone() };

        plan.catalog(splits).with_manifest(Some(self.manifest.clone()))
    }
}

impl Entry {
    /// Whether a partition may never have had a leader, and needs the bootstrap of an absent node to elect one. A later
    /// generation comes from a split or a recovery instead.
    pub(crate) fn may_need_bootstrap(&self, head: &Head, is_present: impl Fn(NodeId) -> bool) -> bool {
        let configuration = &self.members.configuration;
        let is_settled = |node| !head.is_staying(node) || is_present(node);
        let may_be_new = self.usage.is_none() && self.descriptor.generation == 1;

        may_be_new && !configuration.has_quorum(|replica| configuration.node_of(replica).is_some_and(is_settled))
    }
}

/// Returns the first catalog of these settings, without a manifest.
#[cfg(any(test, feature = "simulation"))]
pub(crate) fn bootstrap(config: &ClusterConfig) -> Catalog {
    BootstrapPlan::new(config, &config.initial_nodes).catalog(&config.initial_splits)
}

impl BootstrapPlan {
    pub(crate) fn new(config: &ClusterConfig, nodes: &[NodeSpec]) -> BootstrapPlan {
        let (ring, replicas, sessions_max) = (alternate_zones(nodes), config.replicas, config.partitions.sessions_max);
        let checksum = crc32c::crc32c(&encode(&(&ring, &config.initial_splits, replicas, sessions_max)));
        BootstrapPlan { ring, replicas, sessions_max, checksum }
    }

    /// Places the groups round-robin. The placement review improves on this once the cluster runs.
    pub(crate) fn catalog(&self, splits: &[Bytes]) -> Catalog {
        let BootstrapPlan { ring, replicas, checksum, .. } = self.clone();
        let partition = |(index, start): (usize, &Bytes)| {
            (KeyRange { start: start.clone(), end: splits.get(index).cloned() }, round_robin(&ring, index, replicas))
        };
        let partitions = std::iter::once(&Bytes::new()).chain(splits).enumerate().map(partition).collect();
        Origin { ring, removed: BTreeSet::new(), replicas, checksum, generation: 1, partitions }.catalog()
    }

    pub(crate) fn lists(&self, node: NodeId) -> bool {
        self.ring.iter().any(|listed| listed.id == node)
    }

    /// Whether an earlier release has created a cluster from this plan.
    pub(crate) fn is_origin_of(&self, head: &Head) -> bool {
        head.descends_from(&self.catalog(&[]).head)
    }

    /// Describes the first setting in which the plans of two nodes differ.
    pub(crate) fn difference(&self, own: NodeId, other: &BootstrapPlan, node: NodeId) -> Option<String> {
        let values = |name: &str, here: usize, there: usize| {
            (here != there).then(|| format!("{name} is {here} on node {own} and {there} on node {node}"))
        };
        let lists =
            |name: &str, differs: bool| differs.then(|| format!("{name} differs between nodes {own} and {node}"));
        lists("initial_nodes", self.ring != other.ring)
            .or_else(|| values("replicas", self.replicas, other.replicas))
            .or_else(|| values("sessions_max", self.sessions_max as usize, other.sessions_max as usize))
            .or_else(|| lists("initial_splits", self.checksum != other.checksum))
    }
}

impl Origin {
    pub(crate) fn catalog(&self) -> Catalog {
        let group = |index: usize| GroupId(CATALOG.0 + 1 + index as u64);
        let entry = |(index, (range, nodes)): (usize, &(KeyRange, Vec<NodeId>))| {
            let next = range.end.is_some().then(|| group(index + 1));
            let descriptor =
                Descriptor { group: group(index), range: range.clone(), generation: self.generation, next };
            Entry { version: index as u64 + 1, ..Entry::new(descriptor, self.members(nodes)) }
        };
        let entries: Vec<Entry> = self.partitions.iter().enumerate().map(entry).collect();
        let members = self.members(&round_robin(&self.ring, 0, Head::catalog_replicas(self.replicas)));
        let head = Head {
            version: entries.len() as u64,
            unreviewed: Some(0),
            next_group: group(entries.len()).0,
            replicas: self.replicas,
            nodes: self.ring.iter().map(|spec| (spec.id, NodeRecord::new(spec.clone()))).collect(),
            removed: self.removed.clone(),
            wanted: members.configuration.members().iter().map(|member| member.node).collect(),
            members,
        };
        Catalog::new(INITIAL_POSITION, head, entries)
    }

    fn members(&self, nodes: &[NodeId]) -> Members {
        let ids = (u64::from(self.checksum % 1_000_000) * 100 + 1..).map(ReplicaId);
        let voters = nodes.iter().zip(ids).map(|(node, replica)| Member { replica, node: *node }).collect();
        Members::initial(Configuration::new(voters).expect("the nodes are valid").preferring(nodes[0]))
    }
}

/// Returns `count` consecutive nodes of the ring, or all of its nodes if it has fewer.
pub(crate) fn round_robin(ring: &[NodeSpec], first: usize, count: usize) -> Vec<NodeId> {
    ring.iter().cycle().skip(first % ring.len()).take(count.min(ring.len())).map(|node| node.id).collect()
}

impl Head {
    /// The catalog has at least three replicas, even if the partitions have fewer.
    pub(crate) fn catalog_replicas(replicas: usize) -> usize {
        replicas.max(3)
    }
}

/// Orders the nodes so that neighbours are in different zones where possible, whatever order the settings list them in.
pub(crate) fn alternate_zones(nodes: &[NodeSpec]) -> Vec<NodeSpec> {
    let mut ring: Vec<&NodeSpec> = nodes.iter().collect();
    ring.order_by_key(|node| node.id);
    let mut counts: OrderedMap<&str, usize> = OrderedMap::new();
    let mut ranked: Vec<_> = ring
        .into_iter()
        .map(|node| (*counts.entry(&node.zone).and_modify(|count| *count += 1).or_default(), node))
        .collect();
    ranked.order_by_key(|(rank, node)| (*rank, &node.zone));
    ranked.into_iter().map(|(_, node)| node.clone().without_name()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_with_the_same_settings_start_with_the_same_members() {
        let node = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], id).into());
        let members = |config: &ClusterConfig| bootstrap(config).entries.get(GroupId(2)).unwrap().members.clone();
        let config = ClusterConfig::new([1, 2, 3].map(node));
        assert_eq!(members(&config), members(&ClusterConfig::new([3, 1, 2].map(node))));
        assert_ne!(members(&config), members(&ClusterConfig { initial_splits: vec!["m".into()], ..config.clone() }));
    }

    #[test]
    fn a_head_descends_only_from_the_plan_that_has_created_it() {
        let node = |id: u16| NodeSpec::new(NodeId(id.into()), ([127, 0, 0, 1], id).into());
        let config = ClusterConfig::new([1, 2, 3].map(node));
        let (plan, mut head) = (BootstrapPlan::new(&config, &config.initial_nodes), bootstrap(&config).head);
        head.nodes.insert(NodeId(4), NodeRecord::new(node(4)));
        head.members.index.0 = 1_000_000;
        assert!(plan.is_origin_of(&head));
        assert!(!BootstrapPlan::new(&config, &[node(4)]).is_origin_of(&head));
        assert!(!BootstrapPlan::new(&config, &[1, 2, 3, 4].map(node)).is_origin_of(&head));
        assert!(
            !BootstrapPlan::new(&ClusterConfig { replicas: 2, ..config.clone() }, &config.initial_nodes)
                .is_origin_of(&head)
        );
    }
}
