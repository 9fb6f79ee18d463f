//! Gives all problems that follow from failed nodes consistent advice, and states when the cluster repairs them.

use super::remedies::{self, Remedy};
use super::{ClusterProblem, ClusterStatus, NodeStatus, PartitionProblem, ProblemKind};
use crate::catalog::NodeState;
use crate::display::duration;
use crate::health::MAINTENANCE_FACTOR;
use std::time::Duration;

pub(super) fn advise(status: &ClusterStatus, problems: &mut [ClusterProblem]) {
    if !status.catalog.is_reachable {
        return;
    }

    if is_outage(status) {
        // A partition without a majority needs a recovery, which also removes the lost nodes.
        let lacks_majority = problems.iter().any(|problem| problem.kind == ProblemKind::NoMajority);
        let Remedy { advice, runbook } =
            if lacks_majority { remedies::for_partition(PartitionProblem::NoMajority) } else { remedies::OUTAGE };

        for problem in problems.iter_mut().filter(|problem| is_part_of_outage(status, problem)) {
            advice.clone_into(&mut problem.advice);
            problem.runbook = runbook;
        }
    } else if let Some(forecast) = forecast(status) {
        for problem in problems.iter_mut().filter(|problem| lacks_copy(problem)) {
            problem.advice.clone_from(&forecast);
        }
    }
}

/// The catalog's leader declares an outage only after a while, but before it would replace any replica.
fn is_outage(status: &ClusterStatus) -> bool {
    let with_data = status.nodes.iter().filter(|node| node.state != NodeState::Leaving && node.replicas > 0);
    let silent = with_data.clone().filter(|node| !node.is_alive).count();

    status.is_waiting_for_nodes || silent > 1 && silent * 2 >= with_data.count()
}

fn is_part_of_outage(status: &ClusterStatus, problem: &ClusterProblem) -> bool {
    // Any other node has advice of its own.
    let is_only_silent = |node: &NodeStatus| {
        !node.is_alive && node.problem.is_none() && !node.is_in_maintenance && node.state != NodeState::Leaving
    };

    match problem.kind {
        ProblemKind::NodeUnhealthy => {
            status.nodes.iter().any(|node| Some(node.spec.id) == problem.node && is_only_silent(node))
        }
        ProblemKind::OperationStuck => problem.advice == remedies::OUTAGE.advice,
        kind => kind == ProblemKind::Outage || lacks_copy(problem),
    }
}

const fn lacks_copy(problem: &ClusterProblem) -> bool {
    matches!(problem.kind, ProblemKind::LacksCopy | ProblemKind::CatalogLacksCopy)
}

/// Returns `None` if no failed node has replicas.
fn forecast(status: &ClusterStatus) -> Option<String> {
    let has_replicas = |node: &NodeStatus| node.replicas > 0 || status.catalog.voters.contains(&node.spec.id);
    let failed = status.nodes.iter().filter(|node| !node.condition.is_working() && has_replicas(node));
    let (delay, node) = failed.map(|node| (time_until_repair(status, node), node.spec.id)).min()?;

    let usable = status.nodes.iter().filter(|node| node.state == NodeState::Active && node.condition.is_working());
    let has_spare = usable.count() >= status.replicas;

    Some(match (has_spare, delay.is_zero()) {
        (false, _) => {
            "Bring the unhealthy nodes back, or `add` a node. No other node can take their replicas.".to_owned()
        }
        (true, true) => format!("Bring the unhealthy nodes back, or wait. The repair of node {node} is due now."),
        (true, false) => format!(
            "Bring the unhealthy nodes back, or wait. The repair of node {node} starts in about {}, according to \
             down_after.",
            duration(delay)
        ),
    })
}

fn time_until_repair(status: &ClusterStatus, node: &NodeStatus) -> Duration {
    if node.is_down || node.state == NodeState::Leaving {
        return Duration::ZERO;
    }

    let factor = if node.is_in_maintenance { MAINTENANCE_FACTOR } else { 1 };
    (status.settings.down_after * factor).saturating_sub(node.unhealthy_for.unwrap_or_default())
}

#[cfg(test)]
#[cfg(feature = "metrics")]
mod tests {
    use crate::status::fixtures::Inputs;
    use std::collections::BTreeSet;

    fn advice(nodes: u16, silent: usize) -> BTreeSet<String> {
        let mut inputs = Inputs::new(nodes, ["b", "c", "d", "e"]);
        inputs.view.alive.truncate(usize::from(nodes) - silent);
        inputs.status().problems.into_iter().map(|problem| problem.advice).collect()
    }

    #[test]
    fn an_outage_has_one_piece_of_advice() {
        assert_eq!(advice(5, 3).len(), 1, "{:?}", advice(5, 3));
    }

    #[test]
    fn a_repair_is_announced_only_if_a_node_can_take_the_replicas() {
        assert!(advice(5, 1).iter().any(|text| text.contains("The repair of node 5 starts in about 5 min")));
        assert!(advice(3, 1).iter().all(|text| !text.contains("wait")));
    }
}
