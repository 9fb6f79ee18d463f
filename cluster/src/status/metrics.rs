//! The metrics of a cluster. The number of series does not depend on the number of partitions.

use super::{ClusterStatus, NodeStatus, PartitionProblem};
use crate::scheduler::OperationState;
use raftyard_node::metrics::{Family, Value::Gauge};

const PROBLEMS: [(PartitionProblem, &str); 7] = [
    (PartitionProblem::NoMajority, "no_majority"),
    (PartitionProblem::NoLeader, "no_leader"),
    (PartitionProblem::Differs, "differs"),
    (PartitionProblem::LacksCopy, "lacks_copy"),
    (PartitionProblem::NoSoundCopy, "no_sound_copy"),
    (PartitionProblem::TooLarge, "too_large"),
    (PartitionProblem::DividesUnit, "divides_unit"),
];

impl ClusterStatus {
    /// Returns the cluster's metrics. Pass them to [`encode`](raftyard_node::metrics::encode) together with those of the node.
    #[must_use]
    pub fn metrics(&self) -> Vec<Family> {
        let per_node = |name, help, value: &dyn Fn(&NodeStatus) -> usize| {
            let series = |node: &NodeStatus| (vec![("node", node.spec.id.to_string())], Gauge(value(node) as u64));
            Family::new(name, help, self.nodes.iter().map(series))
        };
        let differing = |node: &NodeStatus| {
            self.partitions.iter().filter(|partition| partition.differing.contains(&node.spec.id)).count()
        };
        let problems = PROBLEMS.map(|(problem, name)| {
            let count = self.partitions.iter().filter(|partition| partition.problem == Some(problem)).count();
            (vec![("problem", name.to_owned())], Gauge(count as u64))
        });
        let operations = OperationState::ALL.map(|state| {
            let count =
                self.operation_counts.iter().find(|(counted, _)| *counted == state).map_or(0, |(_, count)| *count);
            (vec![("state", state.name().to_owned())], Gauge(count as u64))
        });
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
                "Replicas that are quarantined, because their data differs or is corrupt.",
                &differing,
            ),
            per_node("partition_node_working", "1 if the node's replicas count towards their majorities.", &|node| {
                node.condition.is_working().into()
            }),
            per_node("partition_node_busy", "1 if the node advances, but is busy or catching up.", &|node| {
                node.condition.is_busy().into()
            }),
            per_node("partition_replicas_catching_up", "Voters that work, but are behind their leaders.", &|node| {
                self.partitions.iter().filter(|partition| partition.catching_up.contains(&node.spec.id)).count()
            }),
            per_node("partition_node_problem", "1 if the status names a problem of the node.", &|node| {
                node.problem.is_some().into()
            }),
            per_node("partition_node_down", "1 if the node's replicas are being replaced.", &|node| {
                node.is_down.into()
            }),
            per_node("partition_node_maintenance", "1 if the node is in maintenance.", &|node| {
                node.is_in_maintenance.into()
            }),
            per_node(
                "partition_node_fill_percent",
                "The share of the store's capacity that is in use, or 0 if it is unknown.",
                &|node| node.space.map_or(0, |space| space.used_percent()),
            ),
            Family::new("partition_problems", "Partitions, by their most serious problem.", problems),
            Family::new("partition_operations", "Operations, by their state.", operations),
            Family::single(
                "partition_balancing_paused",
                "1 if the balancing is paused.",
                Gauge(self.is_balancing_paused.into()),
            ),
        ]
    }
}
