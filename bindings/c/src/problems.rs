//! The parts of a cluster's status that explain its health: the problems, the catalog and the recent events.

use crate::values::{Arena, Text, id_or_zero, microseconds, unix_microseconds};

/// Something that needs an operator's attention. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct ClusterProblem {
    /// A stable name such as "no_majority", which the JSON and the metrics use too. docs/library/status.md lists them.
    kind: Text,
    /// Whether requests or changes to the cluster fail because of the problem.
    is_critical: bool,
    /// The node if the problem concerns a single node, or 0.
    node: u64,
    /// The groups of the first ten partitions that have the problem. Group 1 is the catalog.
    partitions: *const u64,
    partition_count: usize,
    /// The number of all partitions, operations or requests that have the problem. It is 1 for other kinds.
    count: usize,
    /// What is wrong.
    text: Text,
    /// What to do. The words in backticks are commands of `raftyard partitions`.
    advice: Text,
    /// The section of the manual that has the procedure, as a path in Raftyard's repository.
    runbook: Text,
}

/// The group that stores the lists of the nodes and the partitions. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct CatalogStatus {
    /// Whether the status is current. Otherwise it is the last known state.
    is_reachable: bool,
    /// False if the reporting node has not read the catalog since its start.
    is_age_known: bool,
    /// The age of the lists in microseconds. It is 0 if they are current.
    age_us: u64,
    /// The leader's node, or 0.
    leader: u64,
    /// The nodes that have a voter. The catalog needs a majority of them.
    voters: *const u64,
    voter_count: usize,
    /// These two lists have the same meaning as those of a partition.
    unavailable: *const u64,
    unavailable_count: usize,
    catching_up: *const u64,
    catching_up_count: usize,
}

/// A change of the cluster that the reporting node has seen. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct ClusterEvent {
    /// The Unix time in microseconds.
    time_us: u64,
    is_warning: bool,
    text: Text,
}

impl ClusterProblem {
    pub(crate) fn new(problem: &raftyard_cluster::ClusterProblem, arena: &mut Arena) -> ClusterProblem {
        let (partitions, partition_count) = arena.array(problem.partitions.iter().map(|group| group.0).collect());

        ClusterProblem {
            kind: arena.text(problem.kind.name()),
            is_critical: problem.kind.is_critical(),
            node: id_or_zero(problem.node),
            partitions,
            partition_count,
            count: problem.count,
            text: arena.text(&problem.text),
            advice: arena.text(&problem.advice),
            runbook: arena.text(problem.runbook),
        }
    }
}

impl CatalogStatus {
    pub(crate) fn lend(catalog: &raftyard_cluster::CatalogStatus, arena: &mut Arena) -> *const CatalogStatus {
        let (voters, voter_count) = arena.nodes(&catalog.voters);
        let (unavailable, unavailable_count) = arena.nodes(&catalog.unavailable);
        let (catching_up, catching_up_count) = arena.nodes(&catalog.catching_up);

        arena.one(CatalogStatus {
            is_reachable: catalog.is_reachable,
            is_age_known: catalog.age.is_some(),
            age_us: microseconds(catalog.age),
            leader: id_or_zero(catalog.leader),
            voters,
            voter_count,
            unavailable,
            unavailable_count,
            catching_up,
            catching_up_count,
        })
    }
}

impl ClusterEvent {
    pub(crate) fn new(event: &raftyard_cluster::ClusterEvent, arena: &mut Arena) -> ClusterEvent {
        ClusterEvent {
            time_us: unix_microseconds(event.time),
            is_warning: event.is_warning,
            text: arena.text(&event.text),
        }
    }
}
