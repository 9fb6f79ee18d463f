//! The state of a cluster, as its operator sees it.

use crate::catalog::{Charter, Entry, Head, NodeRecord, NodeState, Usage};
use crate::config::NodeSpec;
use crate::controller::View;
use crate::identity::ClusterId;
use crate::range::Descriptor;
use crate::settings::SharedSettings;
use raftyard_node::{Configuration, NodeId};
use std::sync::Arc;

/// The nodes and the partitions of a cluster, according to its catalog.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ClusterStatus {
    /// The number of replicas that each partition should have.
    pub replicas: usize,
    /// The nodes, in the order of their ids.
    pub nodes: Vec<NodeStatus>,
    /// The partitions, in the order of their keys. The list may lag behind a split or a merge for a moment.
    pub partitions: Vec<PartitionStatus>,
    /// Whether the placement reflects the current nodes, the partitions cover all keys, every group is on its wanted nodes, and no
    /// merge is pending. Each of those nodes must also be alive and report that it has the data of all its replicas.
    pub is_settled: bool,
    /// The cluster's identity. It is `None` until every node has run this release at the same time.
    pub identity: Option<ClusterId>,
    /// The settings that are in effect. They are those of the responding node while the cluster has no identity.
    pub settings: SharedSettings,
    /// See [`Cluster::application_version`](crate::Cluster::application_version).
    pub application_version: u64,
    /// Whether a [restore](crate::Cluster::restore) has started and not completed. The cluster serves no requests meanwhile.
    pub is_restoring: bool,
}

/// A node of a cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's id, address and zone.
    pub spec: NodeSpec,
    /// What the operator has decided about the node.
    pub state: NodeState,
    /// Whether the node has contacted the catalog's leader recently.
    pub is_alive: bool,
    /// Whether the node has been silent for `down_after`, so that its replicas are being replaced.
    pub is_down: bool,
    /// The number of the node's replicas, including the catalog's, that have failed, or that are voters and lack their data. The node
    /// reports this number itself, so it is zero unless the node is alive. The child of a split may count for a moment.
    pub replicas_missing: usize,
    /// The version of Raftyard on the node. It is `None` unless the node is alive, and both it and the catalog's leader run version
    /// 0.1.4 or later.
    pub release: Option<String>,
    /// The node's [`application_version`](crate::ClusterConfig::application_version), under the same conditions.
    pub application_version: Option<u64>,
    /// The [shared settings](SharedSettings) for which the node was started with another value than the one in effect.
    pub differing_settings: Vec<&'static str>,
    /// Why the node cannot take part although it runs, for example because it belongs to another cluster.
    pub problem: Option<String>,
}

/// A partition of a cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PartitionStatus {
    /// The partition's group, range and generation.
    pub descriptor: Descriptor,
    /// The partition's members.
    pub members: Arc<Configuration>,
    /// The nodes that the partition is on or is moving to, its preferred leader first.
    pub wanted: Vec<NodeId>,
    /// The size and the load, or `None` if the current range has not been measured yet.
    pub usage: Option<Usage>,
    /// Whether the partition is about to absorb its right neighbour.
    pub is_merging: bool,
    /// The nodes whose data differed from that of the other replicas in the last [comparison](crate::Cluster::verify).
    pub differing: Vec<NodeId>,
}

impl ClusterStatus {
    pub(crate) fn new(view: &View, head: &Head, charter: Option<&Charter>, settings: SharedSettings) -> ClusterStatus {
        let has_data = |node: &NodeId| {
            view.alive.contains(node) && !view.replicas_missing.contains_key(node) && !view.notes.lagging.contains(node)
        };
        let is_placed = |members: &Configuration, wanted: &[NodeId]| {
            let voters = members.voters().filter(|voter| wanted.contains(&voter.node)).count();
            voters == wanted.len()
                && members.members().len() == voters
                && wanted.iter().all(|node| head.is_staying(*node) && has_data(node))
        };
        let is_settled = head.unreviewed.is_none()
            && view.entries.is_complete()
            && is_placed(&head.members.configuration, &head.wanted)
            && view
                .entries
                .values()
                .all(|entry| entry.absorbs.is_none() && is_placed(&entry.members.configuration, &entry.wanted));
        ClusterStatus {
            replicas: head.replicas,
            nodes: head.nodes.values().map(|node| NodeStatus::new(view, node)).collect(),
            partitions: view.entries.values().map(|entry| PartitionStatus::new(entry, charter)).collect(),
            is_settled,
            identity: charter.map(|charter| charter.identity),
            settings,
            application_version: charter.map_or(0, |charter| charter.versions.application),
            is_restoring: charter.is_some_and(Charter::is_restoring),
        }
    }

    /// Returns the cluster's metrics. Pass them to [`encode`](raftyard_node::metrics::encode) together with those of the node.
    #[cfg(feature = "metrics")]
    #[must_use]
    pub fn metrics(&self) -> Vec<raftyard_node::metrics::Family> {
        use raftyard_node::metrics::{Family, Value::Gauge};
        let per_node = |name, help, value: &dyn Fn(&NodeStatus) -> usize| {
            let series = |node: &NodeStatus| (vec![("node", node.spec.id.to_string())], Gauge(value(node) as u64));
            Family::new(name, help, self.nodes.iter().map(series))
        };
        let differing = |node: &NodeStatus| {
            self.partitions.iter().filter(|partition| partition.differing.contains(&node.spec.id)).count()
        };
        vec![
            Family::single("partitions", "Partitions in the catalog.", Gauge(self.partitions.len() as u64)),
            Family::single(
                "partitions_settled",
                "1 if every replica is in place and has its data.",
                Gauge(self.is_settled.into()),
            ),
            per_node("partition_node_alive", "1 if the node is in contact with the catalog.", &|node| {
                node.is_alive.into()
            }),
            per_node("partition_replicas_missing", "Replicas that have failed or lack their data.", &|node| {
                node.replicas_missing
            }),
            per_node(
                "partition_replicas_differing",
                "Replicas whose data differs from that of their peers.",
                &differing,
            ),
        ]
    }
}

impl NodeStatus {
    fn new(view: &View, node: &NodeRecord) -> NodeStatus {
        let (id, notes) = (node.spec.id, view.notes.nodes.get(&node.spec.id));
        NodeStatus {
            spec: node.spec.clone(),
            state: node.state,
            is_alive: view.alive.contains(&id),
            is_down: node.is_down,
            replicas_missing: view.replicas_missing.get(&id).copied().unwrap_or(0),
            release: notes.map(|notes| notes.release.clone()),
            application_version: notes.map(|notes| notes.application_version),
            differing_settings: SharedSettings::names(notes.map_or(0, |notes| notes.differing_settings)),
            problem: view.notes.problems.get(&id).cloned(),
        }
    }
}

impl PartitionStatus {
    fn new(entry: &Entry, charter: Option<&Charter>) -> PartitionStatus {
        let (group, members) = (entry.descriptor.group, &entry.members.configuration);
        PartitionStatus {
            descriptor: entry.descriptor.clone(),
            members: Arc::clone(members),
            wanted: entry.wanted.clone(),
            usage: entry.usage,
            is_merging: entry.absorbs.is_some(),
            differing: charter.map(|charter| charter.differing_nodes(group, members)).unwrap_or_default(),
        }
    }
}
