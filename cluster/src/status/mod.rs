//! The state of a cluster, as its operator sees it.

mod assembly;
#[cfg(all(test, feature = "metrics"))]
pub(crate) mod fixtures;
mod gathering;
mod json;
#[cfg(feature = "metrics")]
mod metrics;
mod operations;
mod problems;
mod remedies;
mod repairs;

pub(crate) use gathering::Gatherer;
pub use problems::{ClusterProblem, ProblemKind};

use crate::catalog::{CATALOG, NodeState, Usage};
use crate::config::NodeSpec;
use crate::controller::ClusterEvent;
use crate::erased::OrderBy;
use crate::error::Rejection;
use crate::identity::ClusterId;
use crate::job_status::JobStatus;
use crate::quarantine::{Divergence, QuarantinedReplica, Stop};
use crate::range::Descriptor;
use crate::scheduler::{OperationState, OperationStatus};
use crate::settings::SharedSettings;
use crate::vitals::{NodeCondition, Space};
use raftyard_node::settings::IoDriver;
use raftyard_node::{Configuration, GroupId, Member, NodeId};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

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
    /// Whether all copies are in place, and no copy or merge is running or can start. Every group has a leader, all of its replicas have
    /// their data and keep up with that leader, and their nodes work.
    pub is_settled: bool,
    /// The cluster's identity. It is `None` until the responding node has seen a catalog that stores the identity.
    pub identity: Option<ClusterId>,
    /// The settings that are in effect. They are those of the responding node while the cluster has no identity.
    pub settings: SharedSettings,
    /// See [`Cluster::application_version`](crate::Cluster::application_version).
    pub application_version: u64,
    /// The format of Raftyard's commands and records. It is 3 while nodes can return to release 0.1.5, and 4 from then
    /// on. With a lower format, this node serves no requests.
    pub format: u32,
    /// Whether a [restore](crate::Cluster::restore) has started and not completed. The cluster serves no requests meanwhile.
    /// If no node lists its [job](crate::Cluster::jobs), call `restore` again, or call `cancel_restore`.
    pub is_restoring: bool,
    /// The most urgent operations that run or wait. The list has at most 100 in each state.
    pub operations: Vec<OperationStatus>,
    /// The number of all operations in each state.
    pub operation_counts: Vec<(OperationState, usize)>,
    /// Whether the operator has [paused](crate::Cluster::pause_balancing) the balancing.
    pub is_balancing_paused: bool,
    /// Whether at least half of the nodes with data have been silent or unreachable for a while, now or within
    /// `down_after`. The cluster then moves no data.
    pub is_waiting_for_nodes: bool,
    /// Everything that needs attention, the most serious problem first.
    pub problems: Vec<ClusterProblem>,
    /// The catalog's voters, and whether this status is current.
    pub catalog: CatalogStatus,
    /// The latest changes that the reporting node has seen since its start, the newest first.
    pub events: Vec<ClusterEvent>,
    /// The node that reports this status.
    pub node: NodeId,
    /// When this status was created, according to the clock of the reporting node.
    pub time: SystemTime,
    /// Whether `partitions` has only the partitions of the reporting node, which has restarted without the catalog. The
    /// figures of the nodes then count only those partitions.
    pub is_partial: bool,
    /// Whether the catalog's leader has replied with its diagnoses.
    has_diagnoses: bool,
    /// The partitions that are full, in ascending order.
    full: Vec<GroupId>,
}

/// The group that stores the lists of the nodes and the partitions. Without it, the partitions keep serving, but the
/// cluster repairs nothing and accepts no changes.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CatalogStatus {
    /// Whether the status is current. Otherwise it is the [last known state](crate::Cluster::last_known_status).
    pub is_reachable: bool,
    /// The age of the lists. It is zero if they are current, and `None` if the reporting node has not read the catalog
    /// since its start. A node without a replica of the catalog then lists only its own partitions.
    pub age: Option<Duration>,
    /// The node that leads the catalog, if it is reachable.
    pub leader: Option<NodeId>,
    /// The nodes that have a voter, in the order of their ids. The catalog needs a majority of them.
    pub voters: Vec<NodeId>,
    /// See [`PartitionStatus::unavailable`].
    pub unavailable: Vec<NodeId>,
    /// See [`PartitionStatus::catching_up`].
    pub catching_up: Vec<NodeId>,
    members: Arc<Configuration>,
}

/// A node of a cluster.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeStatus {
    /// The node's id, address and zone.
    pub spec: NodeSpec,
    /// What the operator has decided about the node.
    pub state: NodeState,
    /// Whether the node has contacted the catalog's leader recently. In a last known state, whether it replies to the
    /// reporting node.
    pub is_alive: bool,
    /// Whether the node has not worked for `down_after`, so that its replicas are being replaced.
    pub is_down: bool,
    /// The number of the node's replicas, including the catalog's, that have failed, or that are voters and lack their data. The node
    /// reports this number itself, so it is zero unless the node is alive. The child of a split may count for a moment.
    pub replicas_missing: usize,
    /// The version of Raftyard on the node. It is `None` unless the node is alive.
    /// A last known state also has the last known release of an unreachable node.
    pub release: Option<String>,
    /// The node's [`application_version`](crate::ClusterConfig::application_version), under the same conditions.
    pub application_version: Option<u64>,
    /// The [shared settings](SharedSettings) for which the node was started with another value than the one in effect.
    pub differing_settings: Vec<&'static str>,
    /// What is wrong with the node, for example that its store fails or that it belongs to another cluster.
    pub problem: Option<String>,
    /// The node's health. It is only `Healthy` or `Silent` until the cluster has an identity.
    pub condition: NodeCondition,
    /// The space of the node's store, if the store reports it and the node is alive.
    pub space: Option<Space>,
    /// Whether the node is in [maintenance](crate::Cluster::set_maintenance).
    pub is_in_maintenance: bool,
    /// The node's address, if it was given as a host name.
    pub name: Option<String>,
    /// The newest [format](ClusterStatus::format) that the node supports, if it is alive and runs 0.1.5 or later.
    pub format: Option<u32>,
    /// The node's I/O driver, under the same conditions. The nodes of a `TestCluster` have none.
    pub io_driver: Option<IoDriver>,
    /// The backups and restores that run on the node, under the same conditions.
    pub jobs: Vec<JobStatus>,
    /// How long the node has not worked, apart from short moments, according to the catalog's leader.
    pub unhealthy_for: Option<Duration>,
    /// The number of partitions that have a voter on the node.
    pub replicas: usize,
    /// The number of partitions that the node leads.
    pub leaders: usize,
    /// The size of the node's `replicas`, and the current load of its `leaders`. Unknown values count as zero.
    pub usage: Usage,
    /// Whether `usage` lacks the size of some replica.
    pub has_unmeasured_replica: bool,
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
    /// The requests per second at the leader in the last `policy_interval`. Unlike `usage`, it includes small changes.
    pub current_load: u64,
    /// Whether the partition is about to absorb its right neighbour.
    pub is_merging: bool,
    /// The nodes of the [`quarantined`](PartitionStatus::quarantined) replicas.
    pub differing: Vec<NodeId>,
    /// The replicas whose data is not trusted. The cluster replaces them when the sound replicas agree.
    pub quarantined: Vec<QuarantinedReplica>,
    /// The node that leads the partition. It is `None` until the cluster has an identity.
    pub leader: Option<NodeId>,
    /// The nodes whose voters do not work, or do not respond to the leader, or need a snapshot.
    pub unavailable: Vec<NodeId>,
    /// The nodes whose voters work, but are behind in their logs or in applying them, or have received a snapshot that
    /// waits for its comparison. [`ClusterStatus::may_stop`] does not count on these voters.
    pub catching_up: Vec<NodeId>,
    /// The most serious problem of the partition.
    pub problem: Option<PartitionProblem>,
    /// The partition's operation, if it is among the [`operations`](ClusterStatus::operations). Its state shows why a move is stuck.
    pub operation: Option<OperationStatus>,
    /// Whether automatic merges [keep](crate::Cluster::keep_boundaries) the boundary at the partition's start.
    pub is_kept: bool,
    /// Whether its leader has listed it as full.
    pub(crate) is_full: bool,
    /// The voters that have failed on an entry, and have not applied it since.
    stopped: Vec<(NodeId, Stop)>,
    /// The voters whose data has come from a snapshot, and has not passed a comparison.
    unchecked: Vec<NodeId>,
    /// The first entry with different effects, and the node that has noticed it.
    divergence: Option<(NodeId, Divergence)>,
}

/// What is wrong with a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PartitionProblem {
    /// Too few voters work, so the partition serves no requests.
    NoMajority,
    /// No node that is alive leads the partition. That is normal for a moment after a failure or a split.
    NoLeader,
    /// A replica is [quarantined](PartitionStatus::quarantined), and the other replicas serve.
    Differs,
    /// The partition serves, but has fewer working voters than it should have.
    LacksCopy,
    /// Every voter is quarantined or unavailable, so the partition serves no requests. Bring the unavailable replicas
    /// back, or [choose a replica](crate::Cluster::trust_replica).
    NoSoundCopy,
    /// The partition serves, but exceeds `split_bytes` and has no key at which it may be split. Usually a single
    /// [unit](crate::PartitionStore::unit_length) has all of its data.
    TooLarge,
    /// The partition starts inside a [unit](crate::PartitionStore::unit_length), because the store did not name that
    /// unit when the boundary was created. [Merge](crate::Cluster::merge) the partition with its left neighbour.
    DividesUnit,
    /// At least half of the voters have failed to apply an entry, so the partition serves no requests. The
    /// [problems](ClusterStatus::problems) name the entry, and quote the error.
    Stopped,
    /// The partition serves, but may have wrong data that no comparison can find. Either snapshots have replaced the
    /// data of all other voters with that of one replica, or an entry has had different effects and the store has no
    /// checksums. Check the data, and [trust](crate::Cluster::trust_replica) a replica.
    Unchecked,
}

impl ClusterStatus {
    /// Returns whether the cluster has no [problems](ClusterStatus::problems). It may still be moving data.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.problems.is_empty()
    }

    /// Checks whether a node may be stopped now. Nodes in maintenance count as stopped, so start the node's
    /// [maintenance](crate::Cluster::set_maintenance) first if other operators may be stopping nodes too.
    ///
    /// # Errors
    /// Returns [`Rejection::NodeNeeded`] if a partition or the catalog might have no caught-up majority without the
    /// node, and [`Rejection::UnknownNode`] if the node is not part of the cluster. A last known state rejects every
    /// node with [`Rejection::Invalid`].
    pub fn may_stop(&self, node: NodeId) -> Result<(), Rejection> {
        if !self.catalog.is_reachable {
            let reason = "this node cannot reach the catalog; stop no node until the status is current again";
            return Err(Rejection::Invalid(reason.to_owned()));
        }

        self.nodes.iter().find(|listed| listed.spec.id == node).ok_or(Rejection::UnknownNode(node))?;
        // Without a diagnosis, a node that reports any missing replica may be missing all of them.
        let is_stopped = |own: &&NodeStatus| own.is_in_maintenance || !self.has_diagnoses && own.replicas_missing > 0;
        let stopped: Vec<NodeId> = self.nodes.iter().filter(is_stopped).map(|own| own.spec.id).chain([node]).collect();
        // Nothing is known about the replicas of a group whose leader has not replied. A node that seems not to work may still be part
        // of a majority, so it is no exception.
        let needs_node = |members: &Configuration, unavailable: &[NodeId], is_known: bool| {
            let is_left =
                |voter: &&Member| is_known && !unavailable.contains(&voter.node) && !stopped.contains(&voter.node);
            // A joint configuration needs a majority of both sets of voters.
            [members.voters().collect::<Vec<_>>(), members.outgoing().collect()].iter().any(|voters| {
                voters.iter().any(|voter| voter.node == node)
                    && voters.iter().filter(is_left).count() * 2 <= voters.len()
            })
        };
        let has_survey = self.identity.is_some();
        let unready = [&self.catalog.unavailable[..], &self.catalog.catching_up].concat();
        let catalog = needs_node(&self.catalog.members, &unready, self.has_diagnoses || !has_survey).then_some(CATALOG);
        let partitions = self.partitions.iter().filter(|own| {
            // A quarantined replica votes, but it cannot serve, and it is about to be removed.
            let mut unusable = [&own.unavailable[..], &own.catching_up, &own.differing].concat();

            // A replica that keeps retrying an entry seems healthy to its leader after each restart.
            unusable.extend(own.stopped.iter().map(|(node, _)| *node));
            needs_node(&own.members, &unusable, own.leader.is_some() || !has_survey)
        });
        let mut needing = catalog.into_iter().chain(partitions.map(|own| own.descriptor.group));
        needing.next().map_or(Ok(()), |group| Err(Rejection::NodeNeeded { node, group, count: 1 + needing.count() }))
    }

    /// The partitions that have a problem, the most serious first.
    pub(crate) fn troubled_partitions(&self) -> Vec<&PartitionStatus> {
        let mut troubled: Vec<_> = self.partitions.iter().filter(|own| own.problem.is_some()).collect();
        troubled.order_by_key(|partition| partition.problem.map(ProblemKind::from));
        troubled
    }

    pub(crate) fn operation_count(&self, state: OperationState) -> usize {
        self.operation_counts.iter().find(|(counted, _)| *counted == state).map_or(0, |(_, count)| *count)
    }
}

impl NodeStatus {
    /// The node's host name if it has one, and otherwise its IP address, with the port.
    pub(crate) fn address(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.spec.address.to_string())
    }
}

impl fmt::Display for PartitionProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NoMajority => "no majority",
            Self::NoLeader => "no leader",
            Self::Differs => "a replica differs",
            Self::LacksCopy => "lacks a copy",
            Self::NoSoundCopy => "no sound copy",
            Self::TooLarge => "too large, and cannot be split",
            Self::DividesUnit => "starts inside a unit",
            Self::Stopped => "stopped on an entry",
            Self::Unchecked => "unchecked",
        })
    }
}
