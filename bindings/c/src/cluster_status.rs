//! The status of a cluster.

use crate::cluster::{RAFTYARD_NODE_ACTIVE, RAFTYARD_NODE_DRAINED, RAFTYARD_NODE_LEAVING};
use crate::membership::Membership;
use crate::values::{Arena, Range, Text, id_or_zero};
use raftyard_cluster::{ClusterId, Descriptor, NodeCondition, NodeState, PartitionProblem, QuarantineReason};
use raftyard_node::entries::LogIndex;

/// The checksums of the replicas disagree, and no checksum has a majority.
pub const RAFTYARD_QUARANTINE_DISPUTED: u32 = 1;
/// The replica's checksum differs from that of the majority.
pub const RAFTYARD_QUARANTINE_DIFFERS: u32 = 2;
/// The replica's store fails to read data that another replica can read.
pub const RAFTYARD_QUARANTINE_UNREADABLE: u32 = 3;
/// The replica's store has reported `RAFTYARD_STORE_CORRUPT`.
pub const RAFTYARD_QUARANTINE_CORRUPT: u32 = 4;

/// One version of a partition. Its first key never changes. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct Partition {
    pub(crate) group: u64,
    /// Of two partitions whose ranges overlap, the one with the higher generation is newer.
    pub(crate) generation: u64,
    pub(crate) range: Range,
}

/// The state of a cluster. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct ClusterStatus {
    /// The cluster's identity, or 0 while it has none.
    identity: u64,
    /// The number of replicas that each partition should have.
    replicas: usize,
    nodes: *const *const NodeStatus,
    node_count: usize,
    /// All partitions, in the order of their keys.
    partitions: *const *const PartitionStatus,
    partition_count: usize,
    /// Whether every partition has its replicas, and no replica needs to move.
    is_settled: bool,
    is_restoring: bool,
    is_balancing_paused: bool,
}

/// The state of a node of a cluster. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct NodeStatus {
    id: u64,
    address: Text,
    zone: Text,
    /// The node's release, or an empty string if that is unknown.
    release: Text,
    /// A description of what is wrong with the node, or an empty string.
    problem: Text,
    /// A `RAFTYARD_NODE_` constant.
    state: u32,
    /// Whether the node has been in contact recently.
    is_alive: bool,
    /// Whether the node has not worked for `down_after`, so that its replicas are replaced.
    is_down: bool,
    is_in_maintenance: bool,
    /// Whether the store advances, but its load or a copy makes other work wait. This is not a problem.
    is_busy: bool,
    /// Whether some voters of the node are behind their leaders, and advance. The node is then not reported as busy.
    is_catching_up: bool,
}

/// The state of a partition. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct PartitionStatus {
    partition: *const Partition,
    /// The members. The `index` is not set.
    membership: *const Membership,
    /// The leader's node, or 0.
    leader: u64,
    /// The size that the store has measured.
    bytes: u64,
    /// The number of commands and queries per second.
    load: u64,
    /// A description of what is wrong with the partition, or an empty string.
    problem: Text,
    /// Whether `bytes` and `load` are known.
    is_measured: bool,
    is_merging: bool,
    /// Whether the cluster cannot repair the partition until you call `raftyard_cluster_trust_replica`.
    has_no_sound_copy: bool,
    quarantined: *const *const QuarantinedReplica,
    quarantined_count: usize,
}

/// A replica that serves no read, snapshot, backup or response, because its data may be wrong. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct QuarantinedReplica {
    node: u64,
    /// A `RAFTYARD_QUARANTINE_` constant, or 0 for any other reason.
    reason: u32,
    /// The store's error, or an empty string.
    error: Text,
}

impl Partition {
    pub(crate) fn new(descriptor: &Descriptor, arena: &mut Arena) -> Partition {
        Partition {
            group: descriptor.group().0,
            generation: descriptor.generation(),
            range: arena.range(descriptor.range()),
        }
    }

    pub(crate) fn lend(descriptor: &Descriptor, arena: &mut Arena) -> *const Partition {
        let partition = Partition::new(descriptor, arena);
        arena.one(partition)
    }
}

impl ClusterStatus {
    pub(crate) fn lend(status: &raftyard_cluster::ClusterStatus, arena: &mut Arena) -> *const ClusterStatus {
        let (nodes, node_count) = arena.list(&status.nodes, NodeStatus::new);
        let (partitions, partition_count) = arena.list(&status.partitions, PartitionStatus::new);
        arena.one(ClusterStatus {
            identity: status.identity.map_or(0, ClusterId::get),
            replicas: status.replicas,
            nodes,
            node_count,
            partitions,
            partition_count,
            is_settled: status.is_settled,
            is_restoring: status.is_restoring,
            is_balancing_paused: status.is_balancing_paused,
        })
    }
}

impl NodeStatus {
    fn new(node: &raftyard_cluster::NodeStatus, arena: &mut Arena) -> NodeStatus {
        let has_problem = node.condition != NodeCondition::Healthy && !node.condition.is_busy();
        let condition = has_problem.then(|| node.condition.to_string());
        NodeStatus {
            id: node.spec.id.0,
            address: arena.text(node.spec.host_port().to_string()),
            zone: arena.text(&node.spec.zone),
            release: arena.text(node.release.as_deref().unwrap_or_default()),
            problem: arena.text(node.problem.clone().or(condition).unwrap_or_default()),
            state: match node.state {
                NodeState::Active => RAFTYARD_NODE_ACTIVE,
                NodeState::Leaving => RAFTYARD_NODE_LEAVING,
                _ => RAFTYARD_NODE_DRAINED,
            },
            is_alive: node.is_alive,
            is_down: node.is_down,
            is_in_maintenance: node.is_in_maintenance,
            is_busy: node.condition == NodeCondition::Busy,
            is_catching_up: node.condition == NodeCondition::CatchingUp,
        }
    }
}

impl PartitionStatus {
    fn new(status: &raftyard_cluster::PartitionStatus, arena: &mut Arena) -> PartitionStatus {
        let usage = status.usage.unwrap_or_default();
        let (quarantined, quarantined_count) = arena.list(&status.quarantined, QuarantinedReplica::new);

        PartitionStatus {
            partition: Partition::lend(&status.descriptor, arena),
            membership: Membership::lend(&status.members, LogIndex(0), None, arena),
            leader: id_or_zero(status.leader),
            bytes: usage.bytes,
            load: usage.load,
            problem: status.problem.map(|problem| arena.text(problem.to_string())).unwrap_or_default(),
            is_measured: status.usage.is_some(),
            is_merging: status.is_merging,
            has_no_sound_copy: status.problem == Some(PartitionProblem::NoSoundCopy),
            quarantined,
            quarantined_count,
        }
    }
}

impl QuarantinedReplica {
    fn new(replica: &raftyard_cluster::QuarantinedReplica, arena: &mut Arena) -> QuarantinedReplica {
        let reason = match replica.reason {
            QuarantineReason::Disputed => RAFTYARD_QUARANTINE_DISPUTED,
            QuarantineReason::Differs => RAFTYARD_QUARANTINE_DIFFERS,
            QuarantineReason::Unreadable => RAFTYARD_QUARANTINE_UNREADABLE,
            QuarantineReason::Corrupt => RAFTYARD_QUARANTINE_CORRUPT,
            _ => 0,
        };

        QuarantinedReplica { node: replica.node.0, reason, error: arena.text(&replica.error) }
    }
}
