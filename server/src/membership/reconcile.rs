//! Moves groups to the nodes that the topology assigns to them, one [step](Step) at a time.
//!
//! A new member sees itself in the leader's report and creates its replica. A removed member sees that it is gone and
//! deletes its replica. No node waits for a reply or remembers a step, because the next step follows from the group's
//! current state. Each step is safe by itself, so an outdated topology only causes extra work.
//!
//! A node that can neither create nor delete its replica puts a [`Mismatch`] into its report, and the leader resolves it.

use super::Phase;
use super::cluster_state::ClusterState;
use super::protocol::Lead;
use super::topology::{Id, Topology, initial_config};
use futures_lite::future::{block_on, poll_once};
use raftyard_cluster::reconcile::{Listing, Mismatch, Standing};
use raftyard_cluster::steps::{Group, Step};
use raftyard_node::entries::LogIndex;
use raftyard_node::errors::CreateGroupError;
use raftyard_node::requests::{CreateGroup, MemberChange};
use raftyard_node::status::RoleName;
use raftyard_node::{GroupConfig, GroupId, Member, Node, NodeId, ReplicaId};
use std::collections::BTreeMap;

const LOG_TARGET: &str = "raftyard::serve::membership::reconcile";

/// Maximum number of groups for which a node fills new replicas at a time, plus one for each `GROUPS_PER_FILL` groups
/// that it leads.
const FILLS_MAX: usize = 8;
const GROUPS_PER_FILL: usize = 32;
/// Maximum number of mismatches in a report. The node reports the others when these have been resolved.
const MISMATCHES_MAX: usize = 256;
/// Maximum number of pre-votes that a node repeats at a time.
const CAMPAIGNS_MAX: usize = 256;

/// An operation on this node's replica of a group.
#[derive(Debug)]
pub(super) enum Action {
    /// Create a group of a resharding, as one of its initial members.
    Create(GroupConfig),
    Campaign,
    Join(ReplicaId),
    Delete,
    Transfer(NodeId),
    /// Change the membership if the configuration is still the one at this index.
    Change(LogIndex, Vec<MemberChange>),
}

/// Performs the planned actions on a node.
#[derive(Default)]
pub(super) struct Reconciler {
    /// The joins that are in flight.
    joins: BTreeMap<(GroupId, ReplicaId), CreateGroup>,
}

impl Reconciler {
    /// Starts the actions that are due, without waiting for them. An action that fails is planned again in a later call.
    pub(super) fn run(&mut self, cluster_state: &mut ClusterState, node: &Node) {
        self.joins.retain(|&(group, replica), join| {
            let result = block_on(poll_once(join));
            if matches!(result, Some(Err(CreateGroupError::Removed { .. }))) {
                cluster_state.tombstones.insert(group, replica);
            }
            result.is_none()
        });
        for (group, action) in plan(cluster_state) {
            tracing::debug!(target: LOG_TARGET, %group, "{action:?}");
            match action {
                Action::Create(config) => drop(node.create_group(config)),
                Action::Campaign => drop(node.group(group).campaign()),
                Action::Join(replica) => {
                    self.joins.entry((group, replica)).or_insert_with(|| node.join_group(group, replica));
                }
                Action::Delete => drop(node.remove_group_anyway(group)),
                Action::Transfer(to) => drop(node.group(group).transfer_leadership(to)),
                Action::Change(index, changes) => drop(node.group(group).change_membership_if(index, changes, "")),
            }
        }
    }
}

/// Returns the actions that are due, and updates the mismatches in this node's report.
pub(super) fn plan(cluster_state: &mut ClusterState) -> Vec<(GroupId, Action)> {
    let Some(topology) = cluster_state.own.topology.clone() else { return Vec::new() };
    let resolutions = resolve_mismatches(cluster_state, &topology);
    let mut leads = cluster_state.own.leads.iter();
    if leads.any(|lead| resolutions.contains_key(&lead.group_index) && lead.has_one_voter()) {
        cluster_state.marks.issue();
    }
    let mut actions = move_led_groups(cluster_state, &topology, resolutions);
    actions.extend(cluster_state.obsolete.iter().map(|group| (*group, Action::Delete)));
    actions.extend(create_next_groups(cluster_state, &topology));
    actions.extend(repeat_pre_votes(cluster_state, &topology));
    cluster_state.own.mismatches = follow_leaders(cluster_state, &topology, &mut actions);
    actions
}

/// Adds the joins and deletions that the leaders' reports call for. Returns the mismatches that the leaders must resolve.
fn follow_leaders(
    cluster_state: &ClusterState,
    topology: &Topology,
    actions: &mut Vec<(GroupId, Action)>,
) -> Vec<(GroupId, Mismatch)> {
    let (own, mut mismatches) = (cluster_state.own.node, Vec::new());
    for (_, lead) in cluster_state.leads().into_iter().flatten().filter(|(_, lead)| lead.committed) {
        let group = topology.layout().group(lead.group_index);
        let listing = Listing {
            member: lead.replica_on(own).map(ReplicaId),
            highest: ReplicaId(lead.highest),
            is_wanted: topology.placement[lead.group_index].contains(&own),
        };
        match (cluster_state.local.get(&lead.group_index), listing.member) {
            (Some(status), _) => match listing.standing(status.replica) {
                Standing::Expected => {}
                Standing::Obsolete => actions.push((group, Action::Delete)),
                Standing::NotAdded => mismatches.push((group, Mismatch::NotAdded(status.replica))),
            },
            (None, Some(member)) if cluster_state.tombstones.get(&group) == Some(&member) => {
                mismatches.push((group, Mismatch::Removed(member)));
            }
            (None, Some(member)) => actions.push((group, Action::Join(member))),
            (None, None) => {}
        }
    }
    mismatches.truncate(MISMATCHES_MAX);
    mismatches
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

/// A preferred leader that creates its replica before the other nodes gets no reply to its pre-vote. Any node could then win
/// after an election timeout, and would hand the group over while slots move.
fn repeat_pre_votes(cluster_state: &ClusterState, topology: &Topology) -> impl Iterator<Item = (GroupId, Action)> {
    let groups = (usize::from(topology.layout().current.groups())..).zip(&topology.creating);
    let preferred = groups.filter(|(_, nodes)| nodes.first() == Some(&cluster_state.own.node));
    let statuses = preferred.filter_map(|(group_index, _)| cluster_state.local.get(&group_index));
    let unanswered = statuses.filter(|status| status.role == RoleName::PreCandidate);
    unanswered.take(CAMPAIGNS_MAX).map(|status| (status.group, Action::Campaign))
}

/// Returns one change for each local group that has a reported mismatch, by the group's index.
fn resolve_mismatches(cluster_state: &ClusterState, topology: &Topology) -> BTreeMap<usize, MemberChange> {
    let resolve = |node: Id, &(group, mismatch): &(GroupId, Mismatch)| {
        let (group_index, status) = cluster_state.local.get_key_value(&topology.layout().index_of(group)?)?;
        Some((*group_index, mismatch.resolution(NodeId(node), &status.configuration)?))
    };
    let reports = cluster_state.serving();
    reports.flat_map(|report| report.mismatches.iter().filter_map(|found| resolve(report.node, found))).collect()
}

fn move_led_groups(
    cluster_state: &ClusterState,
    topology: &Topology,
    mut resolutions: BTreeMap<usize, MemberChange>,
) -> Vec<(GroupId, Action)> {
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
        let (step, highest) = match resolutions.remove(&lead.group_index).filter(|_| group.may_share) {
            // The node's replica may hold entries that a recovery has discarded. A higher id makes the node delete it.
            Some(MemberChange::AddLearner(orphan)) if room > 0 => (Some(Step::Add(orphan.node)), orphan.replica.0),
            Some(MemberChange::AddLearner(_)) | None => (group.next_step(room > 0), lead.highest),
            Some(change) => (Some(Step::Change(vec![change])), lead.highest),
        };
        let action = match step {
            None => continue,
            Some(Step::Transfer(to)) => Action::Transfer(to),
            Some(Step::Change(changes)) => Action::Change(index, changes),
            Some(Step::Add(node)) => {
                room -= 1;
                let replica = ReplicaId(highest.saturating_add(1).max(topology.first_replica()));
                Action::Change(index, vec![MemberChange::AddLearner(Member { replica, node })])
            }
        };
        actions.push((group.status.group, action));
    }
    actions
}
