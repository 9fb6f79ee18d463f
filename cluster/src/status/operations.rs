//! Explains an operation with the nodes and the zones that it concerns.

use super::{ClusterStatus, NodeStatus};
use crate::catalog::{CATALOG, NodeState};
use crate::display::named_nodes;
use crate::scheduler::{OperationReason, OperationState, OperationStatus};
use raftyard_node::{GroupId, NodeId};

impl ClusterStatus {
    /// Returns the reason of an operation, such as "drain node 4".
    pub(crate) fn purpose(&self, operation: &OperationStatus) -> String {
        if operation.reason != OperationReason::Drain {
            return operation.reason.to_string();
        }

        let voters = self.voters_of(operation.group);
        let describe = |(state, verb): (NodeState, &str)| {
            let nodes: Vec<NodeId> =
                voters.iter().filter(|node| node.state == state).map(|node| node.spec.id).collect();
            (!nodes.is_empty()).then(|| format!("{verb} {}", named_nodes(&nodes)))
        };
        let parts: Vec<String> =
            [(NodeState::Drained, "drain"), (NodeState::Leaving, "remove")].into_iter().filter_map(describe).collect();

        if parts.is_empty() { operation.reason.to_string() } else { parts.join(" and ") }
    }

    /// Returns a drained node whose replica cannot move, because every usable node is in the zone of another replica.
    pub(super) fn node_held_by_its_zone(&self, operation: &OperationStatus) -> Option<&NodeStatus> {
        if operation.reason != OperationReason::Drain || operation.state != OperationState::NoTarget {
            return None;
        }

        let voters = self.voters_of(operation.group);
        let drained = *voters.iter().find(|node| node.state == NodeState::Drained && !node.spec.zone.is_empty())?;
        let has_other_replica = |zone: &str| {
            !zone.is_empty() && voters.iter().any(|voter| voter.spec.id != drained.spec.id && voter.spec.zone == zone)
        };

        let mut usable =
            self.nodes.iter().filter(|node| node.state == NodeState::Active && node.condition.is_working());
        let is_held = !has_other_replica(&drained.spec.zone) && usable.all(|node| has_other_replica(&node.spec.zone));
        is_held.then_some(drained)
    }

    fn voters_of(&self, group: GroupId) -> Vec<&NodeStatus> {
        let members = match self.partitions.iter().find(|partition| partition.descriptor.group == group) {
            Some(partition) => &partition.members,
            None if group == CATALOG => &self.catalog.members,
            None => return Vec::new(),
        };

        self.nodes.iter().filter(|node| members.voters().any(|voter| voter.node == node.spec.id)).collect()
    }
}
