//! The status as plain text, and the wording that the page shares with that text.

use super::privacy::{self, HIDDEN};
use crate::catalog::NodeState;
use crate::display::{counted, ids, printable, quoted_key};
use crate::job_status::JobStatus;
use crate::quarantine::QuarantinedReplica;
use crate::scheduler::{OperationState, OperationStatus};
use crate::status::{ClusterProblem, ClusterStatus, NodeStatus, PartitionStatus, ProblemKind};
use crate::vitals::NodeCondition;
use raftyard_node::NodeId;
use raftyard_node::notation::{size, thousands};
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of rows in the tables of partitions and of operations.
const ROWS_MAX: usize = 50;

pub(super) const UNKNOWN: &str = "Unknown";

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

/// The output of the command `status`.
pub(super) fn status(status: &ClusterStatus) -> String {
    let mut text = headline(status) + "\n";

    for problem in &status.problems {
        text += &format!("- {}\n  {}\n  See {}\n", problem.text, problem.advice, problem.runbook);
    }
    for (title, table) in tables(status).into_iter().filter(|(_, table)| !table.rows.is_empty()) {
        text += &format!("\n{title}\n{table}");
    }
    text
}

/// The output of the command `list`.
pub(super) fn list(status: &ClusterStatus) -> String {
    let table = partition_table(status.partitions.iter());

    match status.problems.first().filter(|_| !status.catalog.is_reachable) {
        Some(problem) => format!("{}\n\n{table}", problem.text),
        None => table.to_string(),
    }
}

fn headline(status: &ClusterStatus) -> String {
    if status.nodes.is_empty() {
        return format!("Node {} needs attention.", status.node);
    }

    let state = match (status.is_healthy(), status.is_settled) {
        (false, _) => "needs attention",
        (true, true) => "is healthy and settled",
        (true, false) => "is healthy, but has not settled yet",
    };
    let nodes = status.nodes.len();
    let partitions = lower_bound(status.partitions.len() as u64, !status.is_partial, |count| count.to_string());
    let counts = format!("Nodes: {nodes}, partitions: {partitions}, replicas of each: {}.", replicas(status));

    let identity = status.identity.map(|identity| format!(" Identity: {identity}.")).unwrap_or_default();
    let paused = if status.is_balancing_paused { " Balancing is paused." } else { "" };
    let versions = format!("Format: {}, application version: {}.", status.format, status.application_version);
    format!("The cluster {state}. {counts}{identity}{paused} {versions}")
}

fn tables(status: &ClusterStatus) -> [(String, Table); 6] {
    let title = |name: &str, count: usize| match count > ROWS_MAX {
        true => format!("{name} (the first {ROWS_MAX} of {count})"),
        false => name.to_owned(),
    };
    let troubled = status.troubled_partitions();
    let quarantined = quarantined(status);
    let operations = status.operation_counts.iter().map(|(_, count)| count).sum();

    [
        ("Nodes".to_owned(), node_table(status)),
        ("Versions".to_owned(), version_table(status)),
        (title("Partitions with a problem", troubled.len()), partition_table(troubled.into_iter().take(ROWS_MAX))),
        (title("Quarantined replicas", quarantined.len()), quarantine_table(&quarantined)),
        (title("Operations", operations), operation_table(status)),
        ("Jobs".to_owned(), job_table(status)),
    ]
}

fn node_table(status: &ClusterStatus) -> Table {
    let row = |node: &NodeStatus| {
        [
            node.spec.id.to_string(),
            printable(&node.address()),
            printable(&node.spec.zone),
            special_state(node).unwrap_or("active").to_owned(),
            health(status, node),
            lower_bound(node.replicas as u64, !status.is_partial, |count| count.to_string()),
            lower_bound(node.leaders as u64, knows_leaders(status, node), |count| count.to_string()),
            stored_bytes(status, node),
            cell(node.space.map(|space| format!("{} of {}", size(space.free), size(space.capacity)))),
            cell(catalog_role(status, node.spec.id)),
        ]
    };

    let headings = ["Node", "Address", "Zone", "State", "Health", "Replicas", "Leaders", "Data", "Free", "Catalog"];
    Table::new(headings, status.nodes.iter().map(row))
}

/// Nodes with the same versions share a row, so an incomplete upgrade stands out.
fn version_table(status: &ClusterStatus) -> Table {
    let mut groups = BTreeMap::<[String; 4], Vec<NodeId>>::new();

    for node in &status.nodes {
        let release = printable(node.release.as_deref().unwrap_or("unknown"));
        let versions = [release, cell(node.format), cell(node.application_version), cell(node.io_driver)];
        groups.entry(versions).or_default().push(node.spec.id);
    }

    let rows = groups
        .into_iter()
        .map(|([release, format, application, driver], nodes)| [release, format, application, driver, ids(&nodes)]);
    Table::new(["Release", "Format", "Application", "I/O driver", "Nodes"], rows)
}

fn partition_table<'a>(partitions: impl Iterator<Item = &'a PartitionStatus>) -> Table {
    let row = |partition: &PartitionStatus| {
        let voters: Vec<NodeId> = partition.members.voters().map(|voter| voter.node).collect();
        [
            partition.descriptor.group.to_string(),
            first_key(partition) + if partition.is_kept { " (kept)" } else { "" },
            cell(partition.usage.map(|usage| size(usage.bytes))),
            cell(partition.leader),
            ids(&voters),
            ids(&partition.unavailable),
            cell(partition.problem),
        ]
    };

    Table::new(["Partition", "First key", "Size", "Leader", "Voters", "Unavailable", "Problem"], partitions.map(row))
}

fn quarantine_table(replicas: &[(&PartitionStatus, &QuarantinedReplica)]) -> Table {
    let rows = replicas.iter().take(ROWS_MAX).map(|(partition, replica)| {
        let group = partition.descriptor.group.to_string();
        [group, replica.node.to_string(), replica.reason.to_string(), printable(&replica.error)]
    });

    Table::new(["Partition", "Node", "Reason", "Error"], rows)
}

fn operation_table(status: &ClusterStatus) -> Table {
    let mut operations: Vec<_> = status.operations.iter().collect();
    operations.sort_by_key(|operation| (operation.reason, operation.state == OperationState::Queued));

    let rows = operations.into_iter().take(ROWS_MAX).map(|operation| {
        [
            operation.group.to_string(),
            status.purpose(operation),
            ids(&operation.targets),
            cell(progress(operation)),
            cell(operation.remaining.map(|time| format!("{} s", time.as_secs()))),
            operation.failures.to_string(),
            operation.state.to_string(),
        ]
    });
    Table::new(["Group", "Operation", "To", "Progress", "Deadline", "Failures", "State"], rows)
}

fn job_table(status: &ClusterStatus) -> Table {
    let rows = jobs(status).map(|(node, job)| {
        [node.to_string(), job.id.to_string(), format!("{:?}", job.kind).to_lowercase(), job_progress(job)]
    });

    Table::new(["Node", "Job", "Kind", "Progress"], rows)
}

fn cell(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Formats a sum that may lack some of its terms. An unknown value must never look like zero.
pub(super) fn lower_bound(sum: u64, is_complete: bool, format: fn(u64) -> String) -> String {
    match sum {
        _ if is_complete => format(sum),
        0 => UNKNOWN.to_owned(),
        _ => format!("≥ {}", format(sum)),
    }
}

pub(super) fn stored_bytes(status: &ClusterStatus, node: &NodeStatus) -> String {
    lower_bound(node.usage.bytes, !status.is_partial && !node.has_unmeasured_replica, size)
}

/// Whether the node's leaders and their load are known. Without the catalog, an unreachable node may still serve.
pub(super) const fn knows_leaders(status: &ClusterStatus, node: &NodeStatus) -> bool {
    !status.is_partial && (node.is_alive || status.catalog.is_reachable)
}

pub(super) fn first_key(partition: &PartitionStatus) -> String {
    privacy::first_key(partition).map_or(HIDDEN.to_owned(), quoted_key)
}

pub(super) fn replicas(status: &ClusterStatus) -> String {
    match status.nodes.len() {
        nodes if nodes < status.replicas => format!("{nodes} of {}, until nodes are added", status.replicas),
        _ => status.replicas.to_string(),
    }
}

pub(super) fn health(status: &ClusterStatus, node: &NodeStatus) -> String {
    let is_unreached = !status.catalog.is_reachable && !node.is_alive;
    let lacks_space = |own: &ClusterProblem| own.kind == ProblemKind::LowSpace && own.node == Some(node.spec.id);

    let condition = match node.condition {
        _ if is_unreached => "unreachable".to_owned(),
        NodeCondition::Healthy if status.problems.iter().any(lacks_space) => "low on space".to_owned(),
        condition => condition.to_string(),
    };

    condition + if node.is_down { ", down" } else { "" }
}

/// Returns `None` for a node that is simply active.
pub(super) const fn special_state(node: &NodeStatus) -> Option<&'static str> {
    Some(match node.state {
        NodeState::Active if node.is_in_maintenance => "maintenance",
        NodeState::Active => return None,
        NodeState::Drained if node.replicas > 0 => "draining",
        NodeState::Drained => "drained",
        NodeState::Leaving => "leaving",
    })
}

pub(super) fn catalog_role(status: &ClusterStatus, node: NodeId) -> Option<&'static str> {
    let role = if status.catalog.leader == Some(node) { "leader" } else { "voter" };
    status.catalog.voters.contains(&node).then_some(role)
}

/// The quarantined replicas, starting with the partitions that have the most serious problems.
pub(super) fn quarantined(status: &ClusterStatus) -> Vec<(&PartitionStatus, &QuarantinedReplica)> {
    let partitions = status.troubled_partitions().into_iter();
    partitions.flat_map(|partition| partition.quarantined.iter().map(move |replica| (partition, replica))).collect()
}

pub(super) fn jobs(status: &ClusterStatus) -> impl Iterator<Item = (NodeId, &JobStatus)> {
    status.nodes.iter().flat_map(|node| node.jobs.iter().map(|job| (node.spec.id, job)))
}

pub(super) fn job_progress(job: &JobStatus) -> String {
    if job.partitions == 0 {
        return "preparing".to_owned();
    }

    let done = thousands(job.partitions_done as u64);
    format!("{done} of {}, {} of {}", counted(job.partitions, "partition"), size(job.bytes_done), size(job.bytes))
}

pub(super) fn progress(operation: &OperationStatus) -> Option<String> {
    (operation.bytes > 0).then(|| format!("{} of {}", size(operation.bytes_done), size(operation.bytes)))
}
