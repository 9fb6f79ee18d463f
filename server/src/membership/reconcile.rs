//! Moves groups to the nodes that the topology assigns to them, one [step](steps) at a time.
//!
//! A new member sees itself in the leader's report and creates its replica. A removed member sees that it is gone and
//! deletes its replica. No node waits for a reply or remembers a step, because the next step follows from the group's
//! current state. Each step is safe by itself, so an outdated topology only causes extra work.

use super::Phase;
use super::cluster_state::ClusterState;
use super::protocol::Lead;
use super::topology::{Id, Topology, initial_config};
use raftyard_cluster::steps::{self, Group, Step};
use raftyard_node::entries::LogIndex;
use raftyard_node::requests::MemberChange;
use raftyard_node::{GroupConfig, GroupId, Member, Node, NodeId, ReplicaId};
use std::collections::BTreeMap;

const LOG_TARGET: &str = "raftyard::serve::membership::reconcile";

/// Maximum number of groups for which a node fills new replicas at a time, plus one for each `GROUPS_PER_FILL` groups
/// that it leads.
const FILLS_MAX: usize = 8;
const GROUPS_PER_FILL: usize = 32;

/// An operation on this node's replica of a group.
#[derive(Debug)]
pub(super) enum Action {
    /// Create a group of a resharding, as one of its initial members.
    Create(GroupConfig),
    Join(ReplicaId),
    Delete,
    Transfer(NodeId),
    /// Change the membership if the configuration is still the one at this index.
    Change(LogIndex, Vec<MemberChange>),
}

/// Starts the actions that are due. An action that fails is planned again in a later call.
pub(super) fn run(cluster_state: &ClusterState, node: &Node) {
    for (group, action) in plan(cluster_state) {
        tracing::debug!(target: LOG_TARGET, %group, "{action:?}");
        match action {
            Action::Create(config) => drop(node.create_group(config)),
            Action::Join(replica) => drop(node.join_group(group, replica)),
            Action::Delete => drop(node.remove_group_anyway(group)),
            Action::Transfer(to) => drop(node.group(group).transfer_leadership(to)),
            Action::Change(index, changes) => drop(node.group(group).change_membership_if(index, changes, "")),
        }
    }
}

pub(super) fn plan(cluster_state: &ClusterState) -> Vec<(GroupId, Action)> {
    let Some(topology) = &cluster_state.own.topology else { return Vec::new() };
    let mut actions = move_led_groups(cluster_state, topology);
    actions.extend(cluster_state.obsolete.iter().map(|group| (*group, Action::Delete)));
    actions.extend(create_next_groups(cluster_state, topology));
    for (_, lead) in cluster_state.leads().into_iter().flatten().filter(|(_, lead)| lead.committed) {
        let (own, group) = (cluster_state.own.node, topology.layout().group(lead.group_index));
        match (cluster_state.local.get(&lead.group_index), lead.replica_on(own)) {
            (None, Some(replica)) => actions.push((group, Action::Join(ReplicaId(replica)))),
            (Some(status), _) if is_removed(lead, own, status.replica.0, &topology.placement[lead.group_index]) => {
                actions.push((group, Action::Delete));
            }
            _ => {}
        }
    }
    actions
}

/// A node that misses this epoch joins the groups later, when their leaders list it as a member.
fn create_next_groups(cluster_state: &ClusterState, topology: &Topology) -> impl Iterator<Item = (GroupId, Action)> {
    let layout = topology.layout();
    let groups = (usize::from(layout.current.groups())..).zip(&topology.creating);
    let missing = groups.filter(|(group_index, nodes)| {
        nodes.contains(&cluster_state.own.node) && !cluster_state.local.contains_key(group_index)
    });
    let configs = missing.flat_map(move |(group_index, nodes)| initial_config(layout.group(group_index), nodes));
    configs.map(|config| (config.group, Action::Create(config)))
}

fn is_removed(lead: &Lead, node: Id, replica: u64, wanted: &[Id]) -> bool {
    let member = lead.replica_on(node).map(ReplicaId);
    steps::is_removed(ReplicaId(replica), member, ReplicaId(lead.highest), wanted.contains(&node))
}

fn move_led_groups(cluster_state: &ClusterState, topology: &Topology) -> Vec<(GroupId, Action)> {
    let agrees = |id: &Id| {
        cluster_state
            .report(*id)
            .is_some_and(|report| report.phase == Phase::Serving && report.epoch() == topology.epoch)
    };
    let agreeing: Vec<NodeId> = topology.nodes.keys().copied().filter(agrees).map(NodeId).collect();
    let leads = &cluster_state.own.leads;
    let wanted_of =
        |lead: &Lead| (lead.group_index, topology.placement[lead.group_index].iter().copied().map(NodeId).collect());
    let wanted: BTreeMap<usize, Vec<NodeId>> = leads.iter().map(wanted_of).collect();
    let group_of = |lead: &Lead| {
        let status = &cluster_state.local[&lead.group_index];
        Group {
            status,
            wanted: &wanted[&lead.group_index],
            agreeing: &agreeing,
            committed: cluster_state.recently_committed(status),
            may_share: !lead.has_one_voter() || cluster_state.marks.is_recorded(topology, cluster_state.own.node),
        }
    };
    let filling = leads.iter().filter(|lead| group_of(lead).has_learner_catching_up()).count();
    let mut room = (FILLS_MAX + leads.len() / GROUPS_PER_FILL).saturating_sub(filling);
    let mut actions = Vec::new();
    for lead in leads.iter().filter(|lead| lead.committed) {
        // A leader that has missed an epoch would undo the moves of the previous leader.
        if lead.voters().filter(|id| agreeing.contains(&NodeId(*id))).count() * 2 <= lead.voters().count() {
            continue;
        }
        let group = group_of(lead);
        let index = group.status.configuration_index;
        let action = match group.next_step(room > 0) {
            None => continue,
            Some(Step::Transfer(to)) => Action::Transfer(to),
            Some(Step::Change(changes)) => Action::Change(index, changes),
            Some(Step::Add(node)) => {
                room -= 1;
                let replica = ReplicaId(lead.highest.saturating_add(1).max(topology.first_replica()));
                Action::Change(index, vec![MemberChange::AddLearner(Member { replica, node })])
            }
        };
        actions.push((group.status.group, action));
    }
    actions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_report_does_not_delete_a_new_replica() {
        let lead =
            Lead { group_index: 0, term: 1, members: vec![(1, 1, true), (2, 5, false)], highest: 5, committed: true };
        assert!(is_removed(&lead, 3, 3, &[1, 2]) && is_removed(&lead, 2, 2, &[1, 2]));
        assert!(
            !is_removed(&lead, 3, 6, &[1, 2]) && !is_removed(&lead, 2, 6, &[1, 2]) && !is_removed(&lead, 2, 5, &[1])
        );
    }
}
