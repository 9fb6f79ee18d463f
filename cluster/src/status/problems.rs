//! The list of a cluster's problems. The text, the JSON, the page, the metrics and the bindings only present this list.

use super::remedies::{self, Remedy};
use super::{ClusterStatus, NodeStatus, PartitionProblem, PartitionStatus, repairs};
use crate::catalog::{CATALOG, NodeState};
use crate::display::{counted, duration, ids, named_nodes, printable};
use crate::erased::{OrderBy, OrderedMap};
use crate::quarantine::Divergence;
use crate::scheduler::{OperationReason, OperationState};
use raftyard_node::notation::size;
use raftyard_node::{GroupId, NodeId};
use std::fmt;

/// Maximum number of partitions that a problem names.
const NAMED_MAX: usize = 10;
/// Maximum number of partitions that get a problem each, for each kind that needs details.
const DETAILED_MAX: usize = 5;

/// For each node, the labels of the causes with which its requests have failed, and the numbers of those requests.
pub(crate) type RequestFailures = OrderedMap<NodeId, Vec<(String, u64)>>;

/// Something that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterProblem {
    /// The kind of the problem. Programs should use this field, because the wording of the texts may change.
    pub kind: ProblemKind,
    /// The node, if the problem concerns a single node.
    pub node: Option<NodeId>,
    /// The first ten partitions that have the problem. Group 1 is the catalog.
    pub partitions: Vec<GroupId>,
    /// The number of the partitions, listed operations or requests that have the problem. It is 1 for other kinds.
    pub count: usize,
    /// What is wrong, without control characters.
    pub text: String,
    /// What to do. The words in backticks are commands of `raftyard partitions`.
    pub advice: String,
    /// The section of the manual that has the procedure, as a path in Raftyard's repository.
    pub runbook: &'static str,
    /// Where `text` starts to quote a store's error, which may contain stored keys and values.
    quote_start: Option<usize>,
}

/// The kinds of problems, from the most serious to the least serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ProblemKind {
    /// The reporting node has not entered a cluster, does not fit its cluster, was removed or has stopped.
    NotMember,
    /// The reporting node cannot reach the catalog's leader, so the status is its last known state.
    NoCatalog,
    /// A restore has not completed, so the cluster serves no requests.
    Restoring,
    /// See [`PartitionProblem::Stopped`].
    Stopped,
    /// See [`PartitionProblem::NoMajority`].
    NoMajority,
    /// See [`PartitionProblem::NoSoundCopy`].
    NoSoundCopy,
    /// See [`PartitionProblem::NoLeader`].
    NoLeader,
    /// Some partitions are [full](crate::Request::is_full), so they serve only reads and deletions.
    Full,
    /// Valid requests have failed on some node within the last 40 poll intervals. Each cause is one problem.
    RequestsFail,
    /// See [`ClusterStatus::is_waiting_for_nodes`].
    Outage,
    /// A node does not work, or has a [problem](NodeStatus::problem).
    NodeUnhealthy,
    /// A voter of the catalog is unavailable.
    CatalogLacksCopy,
    /// See [`PartitionProblem::Differs`].
    Differs,
    /// See [`PartitionProblem::LacksCopy`].
    LacksCopy,
    /// A replica on a working node has failed to apply an entry, but fewer than half of the voters have.
    ReplicaStopped,
    /// See [`PartitionProblem::Unchecked`].
    Unchecked,
    /// A repair or a drain cannot continue.
    OperationStuck,
    /// A node's store has reached `fill_percent_max`, or its space [is low](crate::Space::is_low).
    LowSpace,
    /// See [`PartitionProblem::TooLarge`].
    TooLarge,
    /// See [`PartitionProblem::DividesUnit`].
    DividesUnit,
}

impl ProblemKind {
    /// All kinds, in their order.
    pub const ALL: &[ProblemKind] = &[
        Self::NotMember,
        Self::NoCatalog,
        Self::Restoring,
        Self::Stopped,
        Self::NoMajority,
        Self::NoSoundCopy,
        Self::NoLeader,
        Self::Full,
        Self::RequestsFail,
        Self::Outage,
        Self::NodeUnhealthy,
        Self::CatalogLacksCopy,
        Self::Differs,
        Self::LacksCopy,
        Self::ReplicaStopped,
        Self::Unchecked,
        Self::OperationStuck,
        Self::LowSpace,
        Self::TooLarge,
        Self::DividesUnit,
    ];

    /// Returns the name that the JSON and the metrics use.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NotMember => "not_member",
            Self::NoCatalog => "no_catalog",
            Self::Restoring => "restoring",
            Self::Stopped => "stopped",
            Self::NoMajority => "no_majority",
            Self::NoSoundCopy => "no_sound_copy",
            Self::NoLeader => "no_leader",
            Self::Full => "full",
            Self::RequestsFail => "requests_fail",
            Self::Outage => "outage",
            Self::NodeUnhealthy => "node_unhealthy",
            Self::CatalogLacksCopy => "catalog_lacks_copy",
            Self::Differs => "differs",
            Self::LacksCopy => "lacks_copy",
            Self::ReplicaStopped => "replica_stopped",
            Self::Unchecked => "unchecked",
            Self::OperationStuck => "operation_stuck",
            Self::LowSpace => "low_space",
            Self::TooLarge => "too_large",
            Self::DividesUnit => "divides_unit",
        }
    }

    /// Returns whether requests or changes to the cluster fail because of such a problem.
    #[must_use]
    pub fn is_critical(self) -> bool {
        self <= Self::RequestsFail
    }
}

impl From<PartitionProblem> for ProblemKind {
    fn from(problem: PartitionProblem) -> ProblemKind {
        match problem {
            PartitionProblem::NoMajority => Self::NoMajority,
            PartitionProblem::NoLeader => Self::NoLeader,
            PartitionProblem::Differs => Self::Differs,
            PartitionProblem::LacksCopy => Self::LacksCopy,
            PartitionProblem::NoSoundCopy => Self::NoSoundCopy,
            PartitionProblem::TooLarge => Self::TooLarge,
            PartitionProblem::DividesUnit => Self::DividesUnit,
            PartitionProblem::Stopped => Self::Stopped,
            PartitionProblem::Unchecked => Self::Unchecked,
        }
    }
}

impl ClusterProblem {
    fn new(kind: ProblemKind, text: &str, remedy: Remedy) -> ClusterProblem {
        ClusterProblem {
            kind,
            node: None,
            partitions: Vec::new(),
            count: 1,
            text: printable(text),
            advice: remedy.advice.to_owned(),
            runbook: remedy.runbook,
            quote_start: None,
        }
    }

    fn quoting(mut self, error: &str) -> ClusterProblem {
        self.text += " The error is: ";
        self.quote_start = Some(self.text.len());
        self.text += &printable(error);
        self
    }

    /// Replaces the store's error that the text quotes, if there is one.
    #[cfg(feature = "metrics")]
    pub(crate) fn replace_quote(&mut self, substitute: &str) {
        if let Some(start) = self.quote_start {
            self.text.replace_range(start.., substitute);
        }
    }

    fn with_groups(self, groups: impl ExactSizeIterator<Item = GroupId>) -> ClusterProblem {
        ClusterProblem { count: groups.len(), partitions: groups.take(NAMED_MAX).collect(), ..self }
    }
}

impl fmt::Display for ClusterProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} See {}", self.text, self.advice, self.runbook)
    }
}

pub(super) fn not_member(node: NodeId, reason: &str) -> ClusterProblem {
    let text = format!("Requests are not served here, because {reason}.");
    ClusterProblem { node: Some(node), ..ClusterProblem::new(ProblemKind::NotMember, &text, remedies::NOT_MEMBER) }
}

/// Returns the problems of a member's status, the most serious first.
pub(super) fn find(status: &ClusterStatus, failures: &RequestFailures) -> Vec<ClusterProblem> {
    let mut problems = Vec::from_iter(of_catalog(status));

    if status.is_restoring {
        let text = "The cluster is restoring a backup, and serves no requests until the restore ends.";
        problems.push(ClusterProblem::new(ProblemKind::Restoring, text, remedies::RESTORING));
    }
    if status.is_waiting_for_nodes {
        let text = "At least half of the nodes have failed, so no data is moved.";
        problems.push(ClusterProblem::new(ProblemKind::Outage, text, remedies::OUTAGE));
    }

    problems.extend(status.nodes.iter().filter_map(|node| of_node(status, node)));
    problems.extend(of_partitions(status));
    problems.extend(of_full_partitions(status));
    problems.extend(status.nodes.iter().filter_map(|node| of_space(status, node)));
    problems.extend(of_stopped_replicas(status));
    problems.extend(OperationState::ALL.into_iter().filter_map(|state| of_operations(status, state)));
    problems.extend(of_requests(failures));

    repairs::advise(status, &mut problems);
    problems.order_by_key(|problem| problem.kind);
    problems
}

fn of_catalog(status: &ClusterStatus) -> Option<ClusterProblem> {
    let catalog = &status.catalog;
    if !catalog.is_reachable {
        return Some(no_catalog(status));
    }
    if catalog.unavailable.is_empty() {
        return None;
    }

    let unavailable = named_nodes(&catalog.unavailable);
    let text = format!("The catalog lacks a working copy on {unavailable}. Its voters are {}.", ids(&catalog.voters));
    Some(ClusterProblem::new(ProblemKind::CatalogLacksCopy, &text, remedies::LACKS_COPY))
}

fn no_catalog(status: &ClusterStatus) -> ClusterProblem {
    let catalog = &status.catalog;
    let mut text = format!("Node {} cannot reach the catalog's leader", status.node);

    if status.nodes.is_empty() {
        text += ", and has never read the catalog.";
        return ClusterProblem::new(ProblemKind::NoCatalog, &text, remedies::CUT_OFF);
    }

    text += &match catalog.age {
        Some(age) => format!(", and reports its last known state, which is {} old.", duration(age)),
        None => ", and reports the state from before its restart, which may lack partitions.".to_owned(),
    };
    text += &format!(" The catalog's voters are {}.", ids(&catalog.voters));
    if !catalog.unavailable.is_empty() {
        text += &format!(" Unavailable voters: {}.", ids(&catalog.unavailable));
    }

    let has_majority = catalog.unavailable.len() * 2 < catalog.voters.len();
    let remedy = if has_majority { remedies::CUT_OFF } else { remedies::NO_CATALOG };
    ClusterProblem::new(ProblemKind::NoCatalog, &text, remedy)
}

fn of_node(status: &ClusterStatus, node: &NodeStatus) -> Option<ClusterProblem> {
    // Its replacement may have its address, and then causes conflicts that are no fault.
    let has_left = node.state == NodeState::Leaving && !node.is_alive && status.catalog.is_reachable;

    let cause = match &node.problem {
        _ if has_left => "it is silent, and is being removed".to_owned(),
        Some(problem) => problem.clone(),
        None if node.is_alive && (status.catalog.is_reachable || node.condition.is_working()) => return None,
        None if node.is_alive => format!("its storage is {}", node.condition),
        None if status.catalog.is_reachable => "it does not contact the catalog's leader".to_owned(),
        None => format!("node {} cannot reach it at {}", status.node, node.address()),
    };

    let id = node.spec.id;
    let remedy = if has_left { remedies::LEAVING } else { remedies::for_node(node, status.catalog.is_reachable) };
    let mut problem = ClusterProblem::new(ProblemKind::NodeUnhealthy, &format!("Node {id}: {cause}."), remedy);

    problem.node = Some(id);
    problem.advice = problem.advice.replace("NODE", &id.to_string());
    Some(problem)
}

fn of_space(status: &ClusterStatus, node: &NodeStatus) -> Option<ClusterProblem> {
    let space = node.space?;
    let percent = space.used_percent();
    if !space.is_low() && (percent as u64) < status.settings.fill_percent_max {
        return None;
    }

    let text = format!("The store of node {} is {percent}% full, and has {} left.", node.spec.id, size(space.free));
    Some(ClusterProblem {
        node: Some(node.spec.id),
        ..ClusterProblem::new(ProblemKind::LowSpace, &text, remedies::SPACE)
    })
}

fn of_full_partitions(status: &ClusterStatus) -> Option<ClusterProblem> {
    let text = match status.full[..] {
        [] => return None,
        [group] => format!("Partition {group} is full, and serves only reads and deletions."),
        _ => format!("{} are full, and serve only reads and deletions.", counted(status.full.len(), "partition")),
    };

    let problem = ClusterProblem::new(ProblemKind::Full, &text, remedies::SPACE);
    Some(problem.with_groups(status.full.iter().copied()))
}

fn of_partitions(status: &ClusterStatus) -> Vec<ClusterProblem> {
    let mut problems = Vec::<ClusterProblem>::new();
    let mut groups = OrderedMap::<PartitionProblem, Vec<GroupId>>::new();

    for partition in &status.partitions {
        let Some(problem) = partition.problem else { continue };
        let has_space = problems.iter().filter(|other| other.kind == problem.into()).count() < DETAILED_MAX;

        match problem {
            PartitionProblem::Stopped if has_space => problems.push(stop(ProblemKind::Stopped, partition)),
            PartitionProblem::NoSoundCopy if has_space && status.catalog.is_reachable => {
                problems.push(decision(partition));
            }
            PartitionProblem::Differs if has_space && partition.divergence.is_some() => {
                problems.push(divergent(partition));
            }
            PartitionProblem::Unchecked if has_space => problems.push(unchecked(partition)),
            _ => groups.entry(problem).or_default().push(partition.descriptor.group),
        }
    }

    for (problem, groups) in groups {
        let text = describe_partitions(problem, &groups);
        // A node that is cut off finds no majority anywhere, and must not suggest a recovery.
        let remedy =
            if status.catalog.is_reachable { remedies::for_partition(problem) } else { remedies::CATALOG_FIRST };

        problems.push(ClusterProblem::new(problem.into(), &text, remedy).with_groups(groups.into_iter()));
    }
    problems
}

fn describe_partitions(problem: PartitionProblem, groups: &[GroupId]) -> String {
    let subject = match groups {
        [group] => format!("Partition {group} has"),
        _ => format!("{} have", counted(groups.len(), "partition")),
    };
    let object = match problem {
        PartitionProblem::NoMajority => "no majority",
        PartitionProblem::NoLeader => "no leader",
        PartitionProblem::NoSoundCopy => "no sound copy",
        PartitionProblem::Differs => "a quarantined replica",
        PartitionProblem::LacksCopy => "too few working copies",
        PartitionProblem::TooLarge => "exceeded split_bytes, and cannot be split",
        PartitionProblem::DividesUnit => "a first key inside a unit",
        PartitionProblem::Stopped => "stopped on an entry",
        PartitionProblem::Unchecked => "unchecked data",
    };
    format!("{subject} {object}.")
}

/// Describes what the operator must decide about a partition without a sound copy.
fn decision(partition: &PartitionStatus) -> ClusterProblem {
    let group = partition.descriptor.group;

    let mut text = format!("Partition {group} has no sound copy. Quarantined: {}.", named_nodes(&partition.differing));
    if !partition.unavailable.is_empty() {
        text += &format!(" Unavailable: {}.", named_nodes(&partition.unavailable));
    }
    text += &describe_divergence(partition);

    let remedy = remedies::for_partition(PartitionProblem::NoSoundCopy);
    let mut problem = ClusterProblem::new(ProblemKind::NoSoundCopy, &text, remedy);
    problem.advice = problem.advice.replace("PARTITION", &group.to_string());
    problem.with_groups([group].into_iter())
}

/// Describes a partition whose quarantine has followed an entry with different effects.
fn divergent(partition: &PartitionStatus) -> ClusterProblem {
    let groups = [partition.descriptor.group];
    let text = describe_partitions(PartitionProblem::Differs, &groups) + &describe_divergence(partition);

    let remedy = remedies::for_partition(PartitionProblem::Differs);
    ClusterProblem::new(ProblemKind::Differs, &text, remedy).with_groups(groups.into_iter())
}

/// Returns an additional sentence, or nothing.
fn describe_divergence(partition: &PartitionStatus) -> String {
    let Some((node, Divergence { index, other, .. })) = partition.divergence else { return String::new() };
    format!(" The first entry that differs is entry {index}, on {}.", named_nodes(&[node, other]))
}

fn unchecked(partition: &PartitionStatus) -> ClusterProblem {
    let group = partition.descriptor.group;
    let cause = match partition.divergence.filter(|(_, divergence)| divergence.is_unconfirmed) {
        Some(_) => format!("no checksum can decide between its replicas.{}", describe_divergence(partition)),
        None => format!(
            "snapshots have replaced the data on {} before their source could be compared with another voter.",
            named_nodes(&partition.unchecked)
        ),
    };
    let text = format!("Partition {group} is unchecked, because {cause}");

    let remedy = remedies::for_partition(PartitionProblem::Unchecked);
    let mut problem = ClusterProblem::new(ProblemKind::Unchecked, &text, remedy);
    problem.advice = problem.advice.replace("PARTITION", &group.to_string());
    problem.with_groups([group].into_iter())
}

/// The problem of an unhealthy node already explains why its replicas have stopped.
fn of_stopped_replicas(status: &ClusterStatus) -> Option<ClusterProblem> {
    let works = |id: NodeId| status.nodes.iter().any(|node| node.spec.id == id && node.condition.is_working());
    let has_stopped_replica = |partition: &&PartitionStatus| {
        partition.problem != Some(PartitionProblem::Stopped) && partition.stopped.iter().any(|(node, _)| works(*node))
    };
    let partitions: Vec<_> = status.partitions.iter().filter(has_stopped_replica).collect();

    let problem = stop(ProblemKind::ReplicaStopped, partitions.first()?);
    Some(problem.with_groups(partitions.iter().map(|partition| partition.descriptor.group)))
}

/// Describes the first entry on which a voter of the partition has stopped.
fn stop(kind: ProblemKind, partition: &PartitionStatus) -> ClusterProblem {
    let group = partition.descriptor.group;
    let first = partition.stopped.iter().map(|(_, stop)| stop).min().expect("a voter has stopped");
    let equals = partition.stopped.iter().filter(|(_, stop)| stop.index == first.index);
    let nodes: Vec<NodeId> = equals.map(|(node, _)| *node).collect();

    let text = format!("Partition {group} has stopped on entry {} on {}.", first.index, named_nodes(&nodes));
    let remedy = remedies::for_partition(PartitionProblem::Stopped);
    ClusterProblem::new(kind, &text, remedy).quoting(&first.error).with_groups([group].into_iter())
}

fn of_operations(status: &ClusterStatus, state: OperationState) -> Option<ClusterProblem> {
    let mut remedy = remedies::for_operation(state)?;
    let stuck = status.operations.iter().filter(|own| own.reason <= OperationReason::Drain && own.state == state);
    let stuck: Vec<_> = stuck.collect();

    let first = stuck.first()?;
    let group = if first.group == CATALOG { "the catalog".to_owned() } else { format!("partition {}", first.group) };
    let mut text = format!("The operation \"{}\" of {group} is {}.", status.purpose(first), state.description());

    if let Some(NodeStatus { spec, .. }) = status.node_held_by_its_zone(first) {
        text += &format!(" Node {} is the only usable node of the zone {:?}.", spec.id, spec.zone);
        remedy = remedies::ZONE;
    }

    let limit = status.settings.fill_percent_max;
    let is_filled = |node: &&NodeStatus| node.space.is_some_and(|space| space.used_percent() as u64 >= limit);
    let filled: Vec<NodeId> = status.nodes.iter().filter(is_filled).map(|node| node.spec.id).collect();
    if state == OperationState::NoTarget && !filled.is_empty() {
        text += &format!(" The used space has reached fill_percent_max ({limit}%) on {}.", named_nodes(&filled));
    }

    Some(ClusterProblem::new(ProblemKind::OperationStuck, &text, remedy).with_groups(stuck.iter().map(|own| own.group)))
}

fn of_requests(failures: &RequestFailures) -> Vec<ClusterProblem> {
    let mut by_cause = OrderedMap::<&str, (Vec<NodeId>, usize)>::new();
    for (node, causes) in failures {
        for (label, count) in causes {
            let (nodes, total) = by_cause.entry(label).or_default();
            nodes.push(*node);
            *total = total.saturating_add(*count as usize);
        }
    }

    let describe = |(label, (nodes, count)): (&str, (Vec<NodeId>, usize))| {
        let text = format!("{} failed recently on {}: {label}.", counted(count, "request"), named_nodes(&nodes));
        let problem = ClusterProblem::new(ProblemKind::RequestsFail, &text, remedies::for_requests(label));
        ClusterProblem { count, node: (nodes.len() == 1).then(|| nodes[0]), ..problem }
    };
    by_cause.into_iter().map(describe).collect()
}

#[cfg(test)]
#[cfg(feature = "metrics")]
mod tests {
    use super::*;
    use crate::status::fixtures::{Inputs, add_operations};
    use crate::vitals::Space;

    #[test]
    fn a_node_that_is_being_replaced_needs_no_correction() {
        let mut inputs = Inputs::new(3, ["m"]);
        inputs.view.alive.pop();
        inputs.view.notes.problems.insert(NodeId(3), "a peer address is wrong".to_owned());
        inputs.head.nodes.get_mut(&NodeId(3)).unwrap().state = NodeState::Leaving;

        let problem = inputs.status().problems[0].to_string();
        assert!(problem.starts_with("Node 3: it is silent, and is being removed. Wait until"), "{problem}");
    }

    #[test]
    fn an_operation_without_a_target_names_the_nodes_that_are_too_full() {
        let mut status = Inputs::new(3, ["m"]).status();
        status.nodes[0].space = Some(Space::new(100, 50));
        status.nodes[1].space = Some(Space::new(100, 1));
        add_operations(&mut status, OperationState::NoTarget, 2);

        let problem = find(&status, &RequestFailures::new()).remove(0);
        assert!(problem.text.contains("fill_percent_max") && problem.text.ends_with("on node 2."), "{problem}");
    }
}
