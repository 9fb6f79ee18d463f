//! The status of a cluster.

use crate::cluster::{RAFTYARD_NODE_ACTIVE, RAFTYARD_NODE_DRAINED, RAFTYARD_NODE_LEAVING};
use crate::jobs::JobInfo;
use crate::membership::GroupMembership;
use crate::operations::{OperationCount, OperationStatus};
use crate::outcome::Outcome;
use crate::problems::{CatalogStatus, ClusterEvent, ClusterProblem};
use crate::values::{Arena, Range, Text, id_or_zero, microseconds, unix_microseconds};
use raftyard_cluster::{
    ClusterId, Descriptor, NodeCondition, NodeState, PartitionProblem, ProblemKind, QuarantineReason,
};
use raftyard_node::entries::LogIndex;
use std::ptr;

/// Nothing is known to be wrong.
pub const RAFTYARD_CONDITION_HEALTHY: u32 = 1;
/// The store advances, but its load or a copy makes other work wait. This is not a fault.
pub const RAFTYARD_CONDITION_BUSY: u32 = 2;
/// Some of the node's voters are behind their leaders, and advance. This is not a fault.
pub const RAFTYARD_CONDITION_CATCHING_UP: u32 = 3;
/// The store is slow, and its load does not explain that.
pub const RAFTYARD_CONDITION_SLOW: u32 = 4;
/// The store has rejected the latest snapshots.
pub const RAFTYARD_CONDITION_FULL: u32 = 5;
/// The node does not contact the catalog's leader.
pub const RAFTYARD_CONDITION_SILENT: u32 = 6;
/// Most other nodes cannot connect to the node.
pub const RAFTYARD_CONDITION_UNREACHABLE: u32 = 7;
/// Most of the node's replicas do not keep up, and the node makes no progress.
pub const RAFTYARD_CONDITION_LAGGING: u32 = 8;
/// The store or the log fails to write.
pub const RAFTYARD_CONDITION_FAILING: u32 = 9;
/// A call to the store does not return.
pub const RAFTYARD_CONDITION_HUNG: u32 = 10;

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
    /// Whether at least half of the nodes with data have recently failed. The cluster then moves no data.
    is_waiting_for_nodes: bool,
    /// The format of Raftyard's commands and records. It rises when an upgrade is complete.
    format: u32,
    /// The highest `application_version` that every node supports.
    application_version: u64,
    settings: *const SharedSettings,
    /// The most urgent operations, at most 100 in each state.
    operations: *const *const OperationStatus,
    operation_count: usize,
    /// The number of all operations in each state. A state without operations may be missing.
    operation_counts: *const OperationCount,
    operation_state_count: usize,
    /// Everything that needs attention, the most serious problem first. The cluster is healthy if the list is empty.
    problems: *const *const ClusterProblem,
    problem_count: usize,
    catalog: *const CatalogStatus,
    /// The latest changes that the reporting node has seen since its start, the newest first.
    events: *const *const ClusterEvent,
    event_count: usize,
    /// The node that reports this status.
    node: u64,
    /// When this status was created, as a Unix time in microseconds.
    time_us: u64,
    /// Whether `partitions` has only the partitions of the reporting node, which has restarted without the catalog.
    is_partial: bool,
}

/// The shared settings that are in effect. docs/configuration.md describes them. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct SharedSettings {
    split_bytes: u64,
    split_load: u64,
    merge_bytes: u64,
    merge_after_us: u64,
    down_after_us: u64,
    sessions_max: u64,
    session_bytes_max: u64,
    session_timeout_us: u64,
    verify_interval_us: u64,
    verify_bytes_per_second: u64,
    fill_percent_max: u64,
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
    /// A `RAFTYARD_CONDITION_` constant.
    condition: u32,
    /// The number of the node's replicas that have failed or lack their data. It is 0 unless the node is alive.
    replicas_missing: usize,
    /// The node's `application_version`. It is unknown and 0 if `release` is empty.
    application_version: u64,
    /// The shared settings for which the node was started with another value than the one in effect, with commas.
    differing_settings: Text,
    /// The size and the free space of the node's store. Both are 0 if they are unknown.
    capacity_bytes: u64,
    free_bytes: u64,
    /// The node's `NAME:PORT` if it was given a host name, or an empty string.
    name: Text,
    /// The newest format that the node supports. This field, `io_driver` and `jobs` are 0 or empty unless the node is
    /// alive.
    format: u32,
    io_driver: Text,
    /// The backups and restores that run on the node.
    jobs: *const *const JobInfo,
    job_count: usize,
    /// How long the node has not worked in microseconds, or 0.
    unhealthy_for_us: u64,
    /// The number of partitions that have a voter on the node, and their size.
    replicas: usize,
    bytes: u64,
    /// The number of partitions that the node leads, and their commands and queries per second.
    leaders: usize,
    load: u64,
    /// Whether the size of the node's replicas is incomplete, because some replica has not been measured.
    has_unmeasured_replica: bool,
}

/// The state of a partition. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct PartitionStatus {
    partition: *const Partition,
    /// The members. The `index` is not set.
    membership: *const GroupMembership,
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
    /// The nodes that the partition is on or is moving to, its preferred leader first.
    wanted: *const u64,
    wanted_count: usize,
    /// The nodes whose voters do not work, do not respond to the leader, or need a snapshot.
    unavailable: *const u64,
    unavailable_count: usize,
    /// The nodes whose voters work, but are behind.
    catching_up: *const u64,
    catching_up_count: usize,
    /// The partition's operation if it is among the cluster's `operations`, or null.
    operation: *const OperationStatus,
    /// Whether automatic merges keep the boundary at the partition's start.
    is_kept: bool,
    /// The stable name of `problem`, as in the `kind` of a `raftyard_problem`, or an empty string.
    problem_kind: Text,
    /// The commands and queries per second that the leader has just reported. `load` ignores small changes.
    current_load: u64,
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

impl From<raftyard_cluster::ClusterStatus> for Outcome {
    fn from(status: raftyard_cluster::ClusterStatus) -> Outcome {
        Outcome::new(|fields, arena| fields.cluster = ClusterStatus::lend(&status, arena))
    }
}

impl ClusterStatus {
    fn lend(status: &raftyard_cluster::ClusterStatus, arena: &mut Arena) -> *const ClusterStatus {
        let (nodes, node_count) = arena.list(&status.nodes, NodeStatus::new);
        let (partitions, partition_count) = arena.list(&status.partitions, PartitionStatus::new);
        let (operations, operation_count) = arena.list(&status.operations, OperationStatus::new);
        let counts = status.operation_counts.iter().map(OperationCount::new).collect();
        let (operation_counts, operation_state_count) = arena.array(counts);
        let settings = arena.one(SharedSettings::new(&status.settings));

        let (problems, problem_count) = arena.list(&status.problems, ClusterProblem::new);
        let catalog = CatalogStatus::lend(&status.catalog, arena);
        let (events, event_count) = arena.list(&status.events, ClusterEvent::new);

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
            is_waiting_for_nodes: status.is_waiting_for_nodes,
            format: status.format,
            application_version: status.application_version,
            settings,
            operations,
            operation_count,
            operation_counts,
            operation_state_count,
            problems,
            problem_count,
            catalog,
            events,
            event_count,
            node: status.node.0,
            time_us: unix_microseconds(status.time),
            is_partial: status.is_partial,
        })
    }
}

impl SharedSettings {
    fn new(settings: &raftyard_cluster::SharedSettings) -> SharedSettings {
        SharedSettings {
            split_bytes: settings.split_bytes,
            split_load: settings.split_load,
            merge_bytes: settings.merge_bytes,
            merge_after_us: microseconds(Some(settings.merge_after)),
            down_after_us: microseconds(Some(settings.down_after)),
            sessions_max: settings.sessions_max.into(),
            session_bytes_max: settings.session_bytes_max,
            session_timeout_us: microseconds(Some(settings.session_timeout)),
            verify_interval_us: microseconds(Some(settings.verify_interval)),
            verify_bytes_per_second: settings.verify_bytes_per_second,
            fill_percent_max: settings.fill_percent_max,
        }
    }
}

impl NodeStatus {
    fn new(node: &raftyard_cluster::NodeStatus, arena: &mut Arena) -> NodeStatus {
        let has_problem = node.condition != NodeCondition::Healthy && !node.condition.is_busy();
        let condition = has_problem.then(|| node.condition.to_string());
        let (jobs, job_count) = arena.list(&node.jobs, JobInfo::new);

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
            condition: condition_constant(node.condition),
            replicas_missing: node.replicas_missing,
            application_version: node.application_version.unwrap_or(0),
            differing_settings: arena.text(node.differing_settings.join(",")),
            capacity_bytes: node.space.map_or(0, |space| space.capacity),
            free_bytes: node.space.map_or(0, |space| space.free),
            name: arena.text(node.name.as_deref().unwrap_or_default()),
            format: node.format.unwrap_or(0),
            io_driver: node.io_driver.map(|driver| arena.text(driver.name())).unwrap_or_default(),
            jobs,
            job_count,
            unhealthy_for_us: microseconds(node.unhealthy_for),
            replicas: node.replicas,
            bytes: node.usage.bytes,
            leaders: node.leaders,
            load: node.usage.load,
            has_unmeasured_replica: node.has_unmeasured_replica,
        }
    }
}

impl PartitionStatus {
    fn new(status: &raftyard_cluster::PartitionStatus, arena: &mut Arena) -> PartitionStatus {
        let usage = status.usage.unwrap_or_default();
        let kind = status.problem.map(ProblemKind::from);
        let (quarantined, quarantined_count) = arena.list(&status.quarantined, QuarantinedReplica::new);
        let (wanted, wanted_count) = arena.nodes(&status.wanted);
        let (unavailable, unavailable_count) = arena.nodes(&status.unavailable);
        let (catching_up, catching_up_count) = arena.nodes(&status.catching_up);
        let operation = status.operation.as_ref().map(|operation| OperationStatus::new(operation, arena));

        PartitionStatus {
            partition: Partition::lend(&status.descriptor, arena),
            membership: GroupMembership::lend(&status.members, LogIndex(0), None, arena),
            leader: id_or_zero(status.leader),
            bytes: usage.bytes,
            load: usage.load,
            problem: status.problem.map(|problem| arena.text(problem.to_string())).unwrap_or_default(),
            is_measured: status.usage.is_some(),
            is_merging: status.is_merging,
            has_no_sound_copy: status.problem == Some(PartitionProblem::NoSoundCopy),
            quarantined,
            quarantined_count,
            wanted,
            wanted_count,
            unavailable,
            unavailable_count,
            catching_up,
            catching_up_count,
            operation: operation.map_or(ptr::null(), |operation| arena.one(operation)),
            is_kept: status.is_kept,
            problem_kind: kind.map(|kind| arena.text(kind.name())).unwrap_or_default(),
            current_load: status.current_load,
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

const fn condition_constant(condition: NodeCondition) -> u32 {
    match condition {
        NodeCondition::Healthy => RAFTYARD_CONDITION_HEALTHY,
        NodeCondition::Busy => RAFTYARD_CONDITION_BUSY,
        NodeCondition::CatchingUp => RAFTYARD_CONDITION_CATCHING_UP,
        NodeCondition::Slow => RAFTYARD_CONDITION_SLOW,
        NodeCondition::Full => RAFTYARD_CONDITION_FULL,
        NodeCondition::Silent => RAFTYARD_CONDITION_SILENT,
        NodeCondition::Unreachable => RAFTYARD_CONDITION_UNREACHABLE,
        NodeCondition::Lagging => RAFTYARD_CONDITION_LAGGING,
        NodeCondition::Failing => RAFTYARD_CONDITION_FAILING,
        NodeCondition::Hung => RAFTYARD_CONDITION_HUNG,
        _ => 0,
    }
}
