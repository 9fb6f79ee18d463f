//! Decides which nodes a recovery removes, and from which replicas the groups continue. Pure.

use super::cluster_state::ClusterState;
use super::protocol::{ClusterStatus, Failure, NodeStatus, Replica};
use super::topology::Id;
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{Configuration, Member, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The groups without a majority, each with the node of its best replica, if there is one.
pub(crate) type Plan = BTreeMap<usize, Option<Id>>;

/// Returns the nodes that show no sign of life. Fails while a node is starting, because its replicas are unknown.
pub(crate) fn lost(status: &ClusterStatus) -> Result<BTreeSet<Id>, Failure> {
    if let Some(node) = status.nodes.iter().find(|node| node.starting) {
        return Err(Failure::starting(node.id));
    }
    let is_lost = |node: &&NodeStatus| node.epoch.is_none() && !node.up;
    Ok(status.nodes.iter().filter(is_lost).map(|node| node.id).collect())
}

/// Returns whether a replica has data from which its group could continue.
pub(crate) fn has_state(status: &GroupStatus) -> bool {
    status.role != RoleName::Lost && status.configuration.node_of(status.replica).is_some()
}

/// Returns the other surviving members of a group that this node forces. They stay as learners, because a replica that
/// is not a member would be deleted, and the forced replica would be the only copy until the others were filled again.
pub(super) fn learners(cluster_state: &ClusterState, configuration: &Configuration) -> Vec<Member> {
    let others = cluster_state.serving().filter(|report| report.node != cluster_state.own.node);
    others.filter_map(|report| configuration.member_on(NodeId(report.node))).collect()
}

/// Plans the recovery from the survivors' replicas. `groups` does not count the topology group.
///
/// A restricted replica does not count towards a majority. It cannot campaign, and it votes only for a candidate that
/// has the entries that it lost. If such a candidate had survived, the replica would have a leader.
pub(crate) fn plan(replicas: Vec<(Id, Replica)>, groups: usize) -> Plan {
    let mut by_group: BTreeMap<usize, Vec<(Id, Replica)>> =
        (0..=groups).map(|group_index| (group_index, Vec::new())).collect();
    replicas.into_iter().for_each(|held| by_group.entry(held.1.group_index).or_default().push(held));
    let decide = |(group_index, held): (usize, Vec<(Id, Replica)>)| {
        let Some((node, best)) = held.iter().max_by_key(|(_, replica)| replica.last) else {
            return Some((group_index, None));
        };
        let survives = |id: &&u64| held.iter().any(|(_, replica)| replica.id == **id && !replica.restricted);
        let has_majority = best.voters.iter().all(|voters| voters.iter().filter(survives).count() * 2 > voters.len());
        (!has_majority).then_some((group_index, Some(*node)))
    };
    by_group.into_iter().filter_map(decide).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(group_index: usize, id: u64, last: (u64, u64), voters: u64) -> (Id, Replica) {
        (id, Replica { group_index, id, last, voters: vec![(1..=voters).collect()], restricted: false })
    }

    #[test]
    fn only_groups_without_a_majority_are_forced_from_their_newest_replica() {
        let replicas = vec![held(0, 1, (1, 1), 3), held(0, 2, (1, 1), 3), held(1, 1, (3, 5), 5), held(1, 2, (2, 9), 5)];
        assert_eq!(plan(replicas, 2), [(1, Some(1)), (2, None)].into());
    }

    #[test]
    fn a_restricted_replica_completes_no_majority_but_can_be_the_newest_replica() {
        let mut replicas = vec![held(0, 1, (1, 9), 3), held(0, 2, (1, 5), 3), held(0, 3, (1, 5), 3)];
        replicas[0].1.restricted = true;
        assert_eq!(plan(replicas.clone(), 0), Plan::new());
        replicas.pop();
        assert_eq!(plan(replicas, 0), [(0, Some(1))].into());
    }
}
