//! The metrics of a cluster. The number of series does not depend on the number of partitions.

use super::{ClusterProblem, ClusterStatus, NodeStatus, ProblemKind};
use crate::scheduler::OperationState;
use crate::vitals::NodeCondition;
use raftyard_node::metrics::{Family, Value::Gauge};

const PARTITION_PROBLEMS: [ProblemKind; 9] = [
    ProblemKind::NoMajority,
    ProblemKind::NoLeader,
    ProblemKind::Differs,
    ProblemKind::LacksCopy,
    ProblemKind::NoSoundCopy,
    ProblemKind::TooLarge,
    ProblemKind::DividesUnit,
    ProblemKind::Stopped,
    ProblemKind::Unchecked,
];

impl ClusterStatus {
    /// Returns the cluster's metrics. Pass them to [`encode`](raftyard_node::metrics::encode) together with those of
    /// the node.
    ///
    /// A [last known state](crate::Cluster::last_known_status) has only the metrics whose names start with
    /// `partition_status`. Alerts combine the other metrics of all nodes, and an isolated node would mislead them.
    #[must_use]
    pub fn metrics(&self) -> Vec<Family> {
        let mut families = self.problem_families();

        if self.catalog.is_reachable {
            families.extend(self.cluster_families());
            families.extend(self.node_families());
        }
        families
    }

    fn problem_families(&self) -> Vec<Family> {
        let problems = ProblemKind::ALL.iter().map(|kind| {
            let severity = if kind.is_critical() { "critical" } else { "warning" };
            let labels = vec![("kind", kind.name().to_owned()), ("severity", severity.to_owned())];
            (labels, Gauge(self.problem_count(*kind)))
        });
        let age = self.catalog.age.map(|age| (Vec::new(), Gauge(age.as_secs())));

        vec![
            Family::single("partition_status_healthy", "1 if there is no problem.", Gauge(self.is_healthy().into())),
            Family::new("partition_status_problems", "The counts of the status's problems, by kind.", problems),
            Family::new("partition_status_age_seconds", "The age of this node's last known state.", age),
        ]
    }

    fn problem_count(&self, kind: ProblemKind) -> u64 {
        let problems = self.problems.iter().filter(|problem| problem.kind == kind);
        problems.map(|problem| problem.count as u64).fold(0, u64::saturating_add)
    }

    fn cluster_families(&self) -> Vec<Family> {
        let problems =
            PARTITION_PROBLEMS.map(|kind| (vec![("problem", kind.name().to_owned())], Gauge(self.problem_count(kind))));
        let operations = OperationState::ALL
            .map(|state| (vec![("state", state.name().to_owned())], Gauge(self.operation_count(state) as u64)));

        vec![
            Family::single("partitions", "Partitions in the catalog.", Gauge(self.partitions.len() as u64)),
            Family::single(
                "partitions_settled",
                "1 if every replica is in place and has its data.",
                Gauge(self.is_settled.into()),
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

    fn node_families(&self) -> Vec<Family> {
        let per_node = |name, help, value: &dyn Fn(&NodeStatus) -> usize| {
            let series = |node: &NodeStatus| (vec![("node", node.spec.id.to_string())], Gauge(value(node) as u64));
            Family::new(name, help, self.nodes.iter().map(series))
        };
        let differing = |node: &NodeStatus| {
            self.partitions.iter().filter(|partition| partition.differing.contains(&node.spec.id)).count()
        };

        vec![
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
            per_node("partition_node_slow", "1 if the node is slow, and should not lead.", &|node| {
                (node.condition == NodeCondition::Slow).into()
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
            per_node("partition_node_low_space", "1 if the status warns that the store is filling up.", &|node| {
                let is_warning =
                    |own: &ClusterProblem| own.kind == ProblemKind::LowSpace && own.node == Some(node.spec.id);
                self.problems.iter().any(is_warning).into()
            }),
            per_node("partition_node_replicas", "Partitions with a voter on the node.", &|node| node.replicas),
            per_node("partition_node_leaders", "Partitions that the node leads.", &|node| node.leaders),
            per_node("partition_node_bytes", "The size of the node's voters.", &|node| node.usage.bytes as usize),
            per_node("partition_node_load", "Requests per second at the node's leaders.", &|node| {
                node.usage.load as usize
            }),
            per_node("partition_node_catalog_voter", "1 if the node has a voter of the catalog.", &|node| {
                self.catalog.voters.contains(&node.spec.id).into()
            }),
        ]
    }
}
