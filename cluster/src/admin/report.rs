//! The contents of the status, which the command line and the page share.

use crate::catalog::NodeState;
use crate::scheduler::{OperationReason, OperationState};
use crate::status::{ClusterStatus, NodeStatus, PartitionProblem, PartitionStatus};
use raftyard_node::NodeId;
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of rows in the tables of partitions and of operations.
const ROWS_MAX: usize = 50;
/// Maximum number of partitions whose decision is spelled out.
const DECISIONS_MAX: usize = 5;
/// Maximum number of a key's bytes that are shown.
const KEY_BYTES_SHOWN: usize = 40;

const RESTORE_ADVICE: &str = " It serves no requests until the restore ends. If the call was interrupted, call restore \
    again with the same backup on any node, or call cancel_restore.";

/// A table of plain text.
pub(super) struct Table {
    pub(super) headings: Vec<&'static str>,
    pub(super) rows: Vec<Vec<String>>,
}

impl Table {
    pub(super) fn new<const N: usize>(
        headings: [&'static str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Table {
        Table { headings: headings.into(), rows: rows.into_iter().map(Vec::from).collect() }
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let headings: Vec<String> = self.headings.iter().map(|heading| (*heading).to_owned()).collect();
        let lines = || [&headings].into_iter().chain(&self.rows);
        let width = |column: usize| lines().map(|cells| cells[column].chars().count()).max().unwrap_or(0);
        let widths: Vec<usize> = (0..headings.len()).map(width).collect();
        lines().try_for_each(|cells| {
            let line: String = cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}  ")).collect();
            writeln!(f, "{}", line.trim_end())
        })
    }
}

pub(super) fn headline(status: &ClusterStatus) -> String {
    let state = match (problems(status).is_empty(), status.is_settled) {
        (false, _) => "needs attention",
        (true, _) if status.is_restoring => "is restoring a backup",
        (true, true) => "is healthy and settled",
        (true, false) => "is healthy, but has not settled yet",
    };
    let restore = if status.is_restoring { RESTORE_ADVICE } else { "" };
    let paused = if status.is_balancing_paused { " Balancing is paused." } else { "" };
    let (nodes, partitions) = (status.nodes.len(), status.partitions.len());
    let replicas = match status.replicas {
        wanted if nodes < wanted => format!("{nodes} of {wanted}, until nodes are added"),
        wanted => wanted.to_string(),
    };
    let identity = status.identity.map(|identity| format!(" Identity: {identity}.")).unwrap_or_default();
    let counts = format!("Nodes: {nodes}, partitions: {partitions}, replicas of each: {replicas}.");
    let versions = format!("Format: {}, application version: {}.", status.format, status.application_version);
    format!("The cluster {state}.{restore} {counts}{identity}{paused} {versions}")
}

/// One sentence for each problem.
pub(super) fn problems(status: &ClusterStatus) -> Vec<String> {
    let mut problems = Vec::new();
    if status.is_waiting_for_nodes {
        problems.push("At least half of the nodes have failed, so no data is moved.".to_owned());
    }
    for node in &status.nodes {
        let silent = (!node.is_alive).then_some("it does not contact the catalog's leader");
        problems.extend(
            node.problem.as_deref().or(silent).map(|text| format!("Node {}: {}.", node.spec.id, printable(text))),
        );
    }
    let mut counts = BTreeMap::new();
    status
        .partitions
        .iter()
        .filter_map(|partition| partition.problem)
        .for_each(|problem| *counts.entry(problem).or_insert(0) += 1);
    problems.extend(
        counts.into_iter().map(|(problem, count)| format!("Partitions with the problem \"{problem}\": {count}.")),
    );
    problems.extend(status.partitions.iter().filter_map(decision).take(DECISIONS_MAX));

    let stuck = status
        .operations
        .iter()
        .find(|own| own.reason <= OperationReason::Drain && own.state > OperationState::BackingOff);
    problems
        .extend(stuck.map(|own| format!("The operation \"{}\" of group {} is {}.", own.reason, own.group, own.state)));
    problems
}

/// Describes what the operator must decide about a partition.
fn decision(partition: &PartitionStatus) -> Option<String> {
    partition.problem.filter(|problem| *problem == PartitionProblem::NoSoundCopy)?;
    let group = partition.descriptor.group;

    let first_choice = match partition.unavailable.is_empty() {
        true => "Decide".to_owned(),
        false => format!("Bring back the unavailable nodes ({}), or decide", ids(&partition.unavailable)),
    };
    Some(format!(
        "Partition {group} has no sound copy. {first_choice} which quarantined replica (nodes {}) has the right data, \
         and run: trust {group} NODE",
        ids(&partition.differing)
    ))
}

/// The tables that have rows, with their titles.
pub(super) fn tables(status: &ClusterStatus) -> Vec<(String, Table)> {
    let title = |name: &str, count: usize| match count > ROWS_MAX {
        true => format!("{name} (the first {ROWS_MAX} of {count})"),
        false => name.to_owned(),
    };
    let mut troubled: Vec<&PartitionStatus> = status.partitions.iter().filter(|own| own.problem.is_some()).collect();
    troubled.sort_by_key(|partition| (partition.problem != Some(PartitionProblem::NoSoundCopy), partition.problem));
    let quarantined = quarantined_rows(&troubled);

    let mut operations: Vec<_> = status.operations.iter().collect();
    operations.sort_by_key(|own| (own.reason, own.state == OperationState::Queued));
    let operations = operations.into_iter().take(ROWS_MAX).map(|own| {
        let remaining = own.remaining.map(|time| format!("{} s", time.as_secs())).unwrap_or_default();
        [
            own.group.to_string(),
            own.reason.to_string(),
            ids(&own.targets),
            remaining,
            own.failures.to_string(),
            own.state.to_string(),
        ]
    });
    let tables = [
        ("Nodes".to_owned(), nodes(status)),
        (title("Partitions with a problem", troubled.len()), partitions(troubled.into_iter().take(ROWS_MAX))),
        (
            title("Quarantined replicas", quarantined.len()),
            Table::new(["Partition", "Node", "Reason", "Error"], quarantined.into_iter().take(ROWS_MAX)),
        ),
        (
            title("Operations", status.operation_counts.iter().map(|(_, count)| count).sum()),
            Table::new(["Group", "Operation", "To", "Deadline", "Failures", "State"], operations),
        ),
    ];
    tables.into_iter().filter(|(_, table)| !table.rows.is_empty()).collect()
}

pub(super) fn partitions<'a>(partitions: impl Iterator<Item = &'a PartitionStatus>) -> Table {
    let row = |own: &PartitionStatus| {
        let (start, voters) = (&own.descriptor.range.start, own.members.voters().map(|voter| voter.node));
        let shown = &start[..start.len().min(KEY_BYTES_SHOWN)];
        let marks =
            [if shown.len() < start.len() { "..." } else { "" }, if own.is_kept { " (kept)" } else { "" }].concat();
        [
            own.descriptor.group.to_string(),
            format!("\"{}\"{marks}", shown.escape_ascii()),
            own.usage.map(|usage| size(usage.bytes)).unwrap_or_default(),
            own.leader.map(|leader| leader.to_string()).unwrap_or_default(),
            ids(&voters.collect::<Vec<_>>()),
            ids(&own.unavailable),
            own.problem.map(|problem| problem.to_string()).unwrap_or_default(),
        ]
    };
    Table::new(["Partition", "First key", "Size", "Leader", "Voters", "Unavailable", "Problem"], partitions.map(row))
}

fn quarantined_rows(partitions: &[&PartitionStatus]) -> Vec<[String; 4]> {
    let mut rows = Vec::new();

    for partition in partitions {
        for replica in &partition.quarantined {
            let group = partition.descriptor.group.to_string();
            rows.push([group, replica.node.to_string(), replica.reason.to_string(), printable(&replica.error)]);
        }
    }
    rows
}

fn nodes(status: &ClusterStatus) -> Table {
    let mut totals = BTreeMap::<NodeId, (u64, u64, u64)>::new();
    for partition in &status.partitions {
        for voter in partition.members.voters() {
            let (replicas, leaders, bytes) = totals.entry(voter.node).or_default();
            *replicas += 1;
            *leaders += u64::from(partition.leader == Some(voter.node));
            *bytes = bytes.saturating_add(partition.usage.unwrap_or_default().bytes);
        }
    }
    let row = |node: &NodeStatus| {
        let (replicas, leaders, bytes) = totals.get(&node.spec.id).copied().unwrap_or_default();
        let state = match node.state {
            NodeState::Active if node.is_in_maintenance => "maintenance",
            NodeState::Active => "active",
            NodeState::Drained if replicas > 0 => "draining",
            NodeState::Drained => "drained",
            NodeState::Leaving => "leaving",
        };
        [
            node.spec.id.to_string(),
            printable(&node.name.clone().unwrap_or(node.spec.address.to_string())),
            printable(&node.spec.zone),
            state.to_owned(),
            format!("{}{}", node.condition, if node.is_down { ", down" } else { "" }),
            replicas.to_string(),
            leaders.to_string(),
            size(bytes),
            node.space.map(|space| format!("{} of {}", size(space.free), size(space.capacity))).unwrap_or_default(),
        ]
    };
    Table::new(
        ["Node", "Address", "Zone", "State", "Health", "Replicas", "Leaders", "Data", "Free"],
        status.nodes.iter().map(row),
    )
}

fn ids(nodes: &[NodeId]) -> String {
    let mut nodes = nodes.to_vec();
    nodes.sort_unstable();
    nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
}

fn size(bytes: u64) -> String {
    match (bytes.max(1).ilog2() / 10).min(4) as usize {
        0 => format!("{bytes} B"),
        unit => format!("{:.1} {}iB", bytes as f64 / (1u64 << (10 * unit)) as f64, ["K", "M", "G", "T"][unit - 1]),
    }
}

/// A zone's name and a store's error must not control the terminal.
fn printable(text: &str) -> String {
    text.chars().map(|own| if own.is_control() { ' ' } else { own }).collect()
}
