//! The status as JSON. Scripts depend on the keys and the names of the values, so only add to them.

use super::{CatalogStatus, ClusterProblem, ClusterStatus, NodeStatus, PartitionStatus, ProblemKind};
use crate::controller::ClusterEvent;
use crate::job_status::JobStatus;
use crate::quarantine::QuarantinedReplica;
use crate::scheduler::{OperationState, OperationStatus};
use raftyard_node::{Member, NodeId};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::SystemTime;

/// Maximum number of partitions in a summary.
const SUMMARY_PARTITIONS_MAX: usize = 100;

#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    cluster: Value,
    #[serde(serialize_with = "serialize_partitions")]
    partitions: Vec<&'a PartitionStatus>,
}

impl ClusterStatus {
    /// Returns the whole status as a JSON object. The keys are the names of the fields, and the values of enums are in
    /// snake case. The key of a duration or a time ends in `_seconds`.
    #[must_use]
    pub fn to_json(&self) -> String {
        self.json_with(self.partitions.iter().collect())
    }

    /// Like [`to_json`](ClusterStatus::to_json), but lists only the 100 partitions with the most serious problems.
    #[must_use]
    pub fn summary_json(&self) -> String {
        let mut partitions = self.troubled_partitions();
        partitions.truncate(SUMMARY_PARTITIONS_MAX);
        self.json_with(partitions)
    }

    fn json_with(&self, partitions: Vec<&PartitionStatus>) -> String {
        serde_json::to_string(&Document { cluster: cluster(self), partitions }).expect("all keys are strings")
    }
}

/// Converts one partition at a time, because a `Value` is several times larger than its text.
fn serialize_partitions<S: Serializer>(partitions: &[&PartitionStatus], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(partitions.iter().copied().map(partition))
}

fn cluster(status: &ClusterStatus) -> Value {
    let counts = OperationState::ALL.map(|state| (state.name(), status.operation_count(state)));

    json!({
        "node": status.node,
        "time_unix_seconds": unix_seconds(status.time),
        "is_healthy": status.is_healthy(),
        "is_settled": status.is_settled,
        "is_partial": status.is_partial,
        "is_restoring": status.is_restoring,
        "is_balancing_paused": status.is_balancing_paused,
        "is_waiting_for_nodes": status.is_waiting_for_nodes,
        "identity": status.identity.map(|identity| identity.to_string()),
        "replicas": status.replicas,
        "format": status.format,
        "application_version": status.application_version,
        "settings": status.settings.to_json(),
        "catalog": catalog(&status.catalog),
        "problems": Value::from_iter(status.problems.iter().map(problem)),
        "nodes": Value::from_iter(status.nodes.iter().map(node)),
        "operations": Value::from_iter(status.operations.iter().map(operation)),
        "operation_counts": BTreeMap::from(counts),
        "events": Value::from_iter(status.events.iter().map(event)),
        "partition_count": status.partitions.len(),
    })
}

fn catalog(catalog: &CatalogStatus) -> Value {
    json!({
        "is_reachable": catalog.is_reachable,
        "age_seconds": catalog.age.map(|age| age.as_secs_f64()),
        "leader": catalog.leader,
        "voters": catalog.voters,
        "unavailable": catalog.unavailable,
        "catching_up": catalog.catching_up,
    })
}

fn problem(problem: &ClusterProblem) -> Value {
    json!({
        "kind": problem.kind.name(),
        "is_critical": problem.kind.is_critical(),
        "node": problem.node,
        "partitions": problem.partitions,
        "count": problem.count,
        "text": problem.text,
        "advice": problem.advice,
        "runbook": problem.runbook,
    })
}

fn node(node: &NodeStatus) -> Value {
    json!({
        "id": node.spec.id,
        "address": node.spec.address,
        "name": node.name,
        "zone": node.spec.zone,
        "state": variant_name(node.state),
        "condition": variant_name(node.condition),
        "problem": node.problem,
        "unhealthy_for_seconds": node.unhealthy_for.map(|time| time.as_secs_f64()),
        "is_alive": node.is_alive,
        "is_down": node.is_down,
        "is_in_maintenance": node.is_in_maintenance,
        "release": node.release,
        "format": node.format,
        "application_version": node.application_version,
        "io_driver": node.io_driver.map(|driver| driver.name()),
        "differing_settings": node.differing_settings,
        "replicas": node.replicas,
        "replicas_missing": node.replicas_missing,
        "leaders": node.leaders,
        "usage": node.usage,
        "has_unmeasured_replica": node.has_unmeasured_replica,
        "space": node.space,
        "jobs": Value::from_iter(node.jobs.iter().map(job)),
    })
}

fn job(job: &JobStatus) -> Value {
    json!({
        "id": job.id,
        "kind": variant_name(job.kind),
        "partitions_done": job.partitions_done,
        "partitions": job.partitions,
        "bytes_done": job.bytes_done,
        "bytes": job.bytes,
    })
}

fn operation(operation: &OperationStatus) -> Value {
    json!({
        "group": operation.group,
        "reason": variant_name(operation.reason),
        "state": operation.state.name(),
        "targets": operation.targets,
        "remaining_seconds": operation.remaining.map(|time| time.as_secs_f64()),
        "failures": operation.failures,
        "bytes_done": operation.bytes_done,
        "bytes": operation.bytes,
    })
}

fn event(event: &ClusterEvent) -> Value {
    json!({ "time_unix_seconds": unix_seconds(event.time), "is_warning": event.is_warning, "text": event.text })
}

fn partition(partition: &PartitionStatus) -> Value {
    // The admin handler hides the keys of a partition by emptying its range.
    let range = Some(&partition.descriptor.range).filter(|range| !range.is_empty());
    let start = range.map(|range| &range.start);
    let end = range.and_then(|range| range.end.as_ref());

    json!({
        "group": partition.descriptor.group,
        "generation": partition.descriptor.generation,
        "start": start.map(|start| start.escape_ascii().to_string()),
        "end": end.map(|end| end.escape_ascii().to_string()),
        "start_hex": start.map(|start| format!("{start:x}")),
        "end_hex": end.map(|end| format!("{end:x}")),
        "voters": nodes_of(partition.members.voters()),
        "learners": nodes_of(partition.members.learners()),
        "outgoing": nodes_of(partition.members.outgoing()),
        "wanted": partition.wanted,
        "leader": partition.leader,
        "unavailable": partition.unavailable,
        "catching_up": partition.catching_up,
        "differing": partition.differing,
        "quarantined": Value::from_iter(partition.quarantined.iter().map(quarantined)),
        "usage": partition.usage,
        "current_load": partition.current_load,
        "problem": partition.problem.map(|problem| ProblemKind::from(problem).name()),
        "operation": partition.operation.as_ref().map(operation),
        "is_merging": partition.is_merging,
        "is_kept": partition.is_kept,
    })
}

fn quarantined(replica: &QuarantinedReplica) -> Value {
    json!({ "node": replica.node, "reason": variant_name(replica.reason), "error": replica.error })
}

fn nodes_of(members: impl Iterator<Item = Member>) -> Vec<NodeId> {
    members.map(|member| member.node).collect()
}

fn unix_seconds(time: SystemTime) -> f64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// Returns the name of a variant in snake case. The released enums serialize their names in camel case.
fn variant_name(variant: impl Serialize) -> String {
    let mut name = String::new();

    for letter in json!(variant).as_str().unwrap_or_default().chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}
