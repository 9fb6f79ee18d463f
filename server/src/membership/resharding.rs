//! The changes of the topology that start, advance and finish a resharding. Pure.
//!
//! | Epoch | The nodes | The next epoch follows when |
//! |---|---|---|
//! | Creating | create the next groups | all voters have their replicas, or the operator cancels |
//! | Moving | move the slots | the next groups have received all slots, and all groups have a leader |
//! | Finished | delete the old groups | |

use super::cluster_state::ClusterState;
use super::placement;
use super::protocol::Failure;
use super::topology::{Id, NodeState, Topology};
use crate::slots::SLOTS;

/// Rejects a new resharding unless every node is up and has left epoch 0. A node at that epoch recognises its cluster by
/// the initial placement, which a resharding clears.
pub(super) fn check_nodes(cluster_state: &ClusterState) -> Result<(), Failure> {
    let mut members = cluster_state.own.topology.iter().flat_map(|topology| topology.nodes.keys());
    let is_up = |id: Id| cluster_state.report(id).is_some_and(|report| report.serves() && report.epoch() > 0);

    match members.find(|id| !is_up(**id)) {
        Some(id) => Err(Failure::Later(format!("node {id} is not up: start, replace or remove it first"))),
        None => Ok(()),
    }
}

/// Starts a resharding. Asking for the current number of groups cancels a resharding that has not moved any slot.
pub(super) fn start(topology: &mut Topology, groups: u16) -> Result<(), String> {
    if !(1..=SLOTS).contains(&groups) {
        return Err(format!("the number of groups must be between 1 and {SLOTS}"));
    }
    let layout = topology.layout();
    match layout.next {
        None if groups == layout.current.groups() => {}
        None => add_next_groups(topology, groups)?,
        Some(next) if groups == next.groups() => {}
        Some(_) if groups == layout.current.groups() && !topology.creating.is_empty() => {
            topology.placement.drain(usize::from(groups)..layout.groups());
            topology.creating.clear();
            topology.resharded = Some(layout.without_next());
        }
        Some(next) => {
            return Err(format!(
                "the cluster is already changing to {0} groups: wait for that with `raftyard cluster reshard --groups {0}`",
                next.groups()
            ));
        }
    }
    Ok(())
}

fn add_next_groups(topology: &mut Topology, groups: u16) -> Result<(), String> {
    let before = topology.layout();
    let layout = before.with_next(groups).ok_or("the cluster has been resharded too often: restore a backup of it")?;
    let mut nodes = topology.nodes.clone();
    nodes.retain(|_, node| node.state != NodeState::Leaving);
    let mut next = placement::initial(&nodes, layout.next.expect("it was just added"), topology.replicas);
    next.truncate(groups.into());
    topology.placement.splice(before.groups()..before.groups(), next);
    topology.resharded = Some(layout);
    topology.initial.clear();
    choose_creators(topology)
}

/// Determines the nodes that create the next groups. This must not be repeated once the epoch has been committed.
pub(super) fn choose_creators(topology: &mut Topology) -> Result<(), String> {
    let (layout, mut nodes) = (topology.layout(), topology.nodes.clone());
    let next = &topology.placement[layout.current.groups().into()..layout.groups()];
    nodes.retain(|_, node| node.state != NodeState::Leaving && !node.has_lost_records);
    if nodes.is_empty() {
        return Err(
            "every node has lost log records in the past, and such a node is not allowed to create groups: add or \
                    replace a node first"
                .to_owned(),
        );
    }
    // The leaders add the remaining nodes afterwards, as in any other move.
    let creators = |(wanted, fallback): (&Vec<Id>, &Id)| {
        let creators: Vec<Id> = wanted.iter().copied().filter(|id| nodes.contains_key(id)).collect();
        if creators.is_empty() { vec![*fallback] } else { creators }
    };
    topology.creating = next.iter().zip(nodes.keys().cycle()).map(creators).collect();
    Ok(())
}

/// Takes the next step of a resharding, if it is due.
pub(super) fn advance(cluster_state: &ClusterState, topology: &mut Topology) {
    let layout = topology.layout();
    if layout.next.is_none() || cluster_state.layout() != Some(layout) {
        return;
    }
    // `cluster recover` refers to the groups without a leader by their indexes, which must not change while it runs.
    let Some(leads) = cluster_state.leads().into_iter().collect::<Option<Vec<_>>>() else { return };
    let next_leads = &leads[usize::from(layout.current.groups())..layout.groups()];
    if topology.creating.is_empty() {
        if layout.moved_slots(&cluster_state.boundary) == SLOTS {
            finish(topology);
        }
    } else if next_leads.iter().all(|(_, lead)| lead.is_on(&topology.placement[lead.group_index]))
        && cluster_state.serving().all(|report| report.layout() == Some(layout) && report.lagging.is_empty())
    {
        // In later epochs, a node can create its replica only while the group has a leader. A voter that had no replica
        // yet could then not help to elect a leader.
        topology.creating.clear();
    }
}

/// Replaces the current groups with the next groups, if there are any.
pub(super) fn finish(topology: &mut Topology) {
    let layout = topology.layout();
    if layout.next.is_some() {
        topology.placement.drain(..usize::from(layout.current.groups()));
        topology.creating.clear();
        topology.resharded = Some(layout.finished());
    }
}

#[cfg(test)]
mod tests {
    use super::super::Phase;
    use super::super::data_dir::Record;
    use super::super::protocol::{Identity, Lead, Report};
    use super::super::reconcile::{self, Action};
    use super::super::topology::initial_config;
    use super::*;
    use crate::slots::Slots;
    use raftyard_node::ReplicaId;
    use raftyard_node::entries::{LogIndex, Term};
    use raftyard_node::status::{GroupStatus, RoleName};
    use std::sync::Arc;
    use std::time::Instant;

    fn three_nodes() -> Topology {
        Topology::bootstrap(1, (1..=3).map(|id| (id, Identity::of_test(id).record())).collect(), Slots::new(4), None)
    }

    /// The next epoch.
    fn changed(topology: &Topology, change: impl FnOnce(&mut Topology)) -> Topology {
        let mut next = Topology { epoch: topology.epoch + 1, ..topology.clone() };
        change(&mut next);
        next
    }

    fn creating(groups: u16) -> Topology {
        changed(&three_nodes(), |topology| start(topology, groups).expect("a valid number"))
    }

    /// A node that leads the groups with these indexes.
    fn member(id: Id, topology: &Topology, led: impl IntoIterator<Item = usize>) -> ClusterState {
        let record = Record { node: id, topology: Some(topology.clone().into()), ..Record::default() };
        let mut cluster_state = ClusterState::new(Identity::of_test(id), &record, Instant::now());
        let members = || (1..=3).map(|id| (id, id, true)).collect();
        let lead = |group_index| Lead { group_index, term: 1, members: members(), highest: 3, committed: true };
        cluster_state.addresses.extend((1..=3).map(|id| (id, Identity::of_test(id).address)));
        cluster_state.own.leads = Arc::new(led.into_iter().map(lead).collect());
        cluster_state.own.phase = Phase::Serving;
        cluster_state
    }

    fn receive(cluster_state: &mut ClusterState, report: Report) {
        cluster_state.handle_report(report.identity.address.clients.clone(), Ok(report));
    }

    #[test]
    fn a_resharding_can_be_repeated_and_cancelled_only_until_slots_may_move() {
        let mut topology = creating(7);
        assert_eq!((start(&mut topology, 7), &topology), (Ok(()), &creating(7)));
        for groups in [0, 5, SLOTS + 1] {
            start(&mut topology, groups).expect_err("not a valid request now");
        }
        let mut moving = Topology { creating: Vec::new(), ..topology.clone() };
        assert!(start(&mut moving, 4).expect_err("too late").ends_with("--groups 7`"));
        start(&mut topology, 4).expect("no slot has moved");
        assert_eq!(topology.placement, three_nodes().placement);
        start(&mut topology, 7).expect("a valid number");
        assert!(topology.layout().is_obsolete(moving.layout().group(4)), "the ids of cancelled groups are not reused");
    }

    #[test]
    fn slots_move_only_when_all_groups_are_complete_and_all_nodes_know_them() {
        let may_move = |led, theirs: &Topology, lagging: Option<Id>| {
            let (mut topology, mut coordinator) = (creating(2), member(1, &creating(2), led));
            receive(&mut coordinator, Report { lagging: lagging.into_iter().collect(), ..member(2, theirs, []).own });
            advance(&coordinator, &mut topology);
            topology.creating.is_empty()
        };
        assert!(may_move(0..7, &creating(2), None));
        assert!(!may_move(0..5, &creating(2), None) && !may_move(0..7, &three_nodes(), None));
        assert!(!may_move(0..7, &creating(2), Some(3)));
    }

    #[test]
    fn only_the_preferred_leader_of_a_new_group_repeats_an_unanswered_pre_vote() {
        let topology = creating(1);
        let (group, nodes) = (topology.layout().group(4), &topology.creating[0]);
        let campaigns = |id: Id, role| {
            let config = initial_config(group, nodes).expect("three nodes");
            let status = GroupStatus {
                group,
                replica: ReplicaId(id),
                role,
                term: Term(0),
                leader: None,
                preferred_leader: config.preferred_leader,
                peers: Vec::new(),
                configuration: config.configuration.into(),
                configuration_index: LogIndex(0),
                last_index: LogIndex(0),
                durable_index: LogIndex(0),
                commit_index: LogIndex(0),
                applied_index: LogIndex(0),
                failure: None,
            };
            let mut node = member(id, &topology, []);
            node.observe(vec![status], Instant::now());
            matches!(reconcile::plan(&mut node)[..], [(planned, Action::Campaign)] if planned == group)
        };
        assert!(campaigns(nodes[0], RoleName::PreCandidate));
        assert!(!campaigns(nodes[1], RoleName::PreCandidate) && !campaigns(nodes[0], RoleName::Candidate));
    }

    #[test]
    fn nodes_that_have_lost_records_are_added_to_the_new_groups_before_slots_move() {
        let with_losses = |ids: &[Id]| {
            let mut topology = three_nodes();
            topology.nodes.iter_mut().for_each(|(id, node)| node.has_lost_records = ids.contains(id));
            start(&mut topology, 2).map(|()| topology)
        };
        assert!(with_losses(&[1, 2, 3]).expect_err("no node may create a group").ends_with("replace a node first"));
        let mut topology = with_losses(&[1, 2]).expect("node 3 may create groups");
        assert_eq!(topology.creating, [[3], [3]]);
        let mut coordinator = member(3, &topology, 0..7);
        Arc::make_mut(&mut coordinator.own.leads)[5].members.drain(..2);
        advance(&coordinator, &mut topology);
        assert!(!topology.creating.is_empty());
    }

    #[test]
    fn the_old_groups_are_dropped_only_when_the_last_slot_has_moved_and_no_group_needs_a_recovery() {
        let moving = Topology { creating: Vec::new(), ..creating(2) };
        for (moved, led, groups) in [(SLOTS - 1, 0..7, 6), (SLOTS, 1..7, 6), (SLOTS, 0..7, 2)] {
            let (mut topology, mut coordinator, other) =
                (moving.clone(), member(1, &moving, led), member(2, &moving, []));
            other.boundary.advance(moving.layout().next.expect("a resharding"), moved);
            receive(&mut coordinator, Report { boundary: other.boundary.encode(), ..other.own });
            advance(&coordinator, &mut topology);
            assert_eq!((topology.layout().groups(), topology.placement.len()), (groups, groups + 1));
        }
    }

    #[test]
    fn reports_from_another_layout_are_not_attributed_to_other_groups() {
        let (during, mut cluster_state) = (creating(2), member(1, &three_nodes(), [1]));
        let leaders = |cluster_state: &ClusterState| {
            Vec::from_iter(cluster_state.leads().iter().map(|lead| lead.map_or(0, |(report, _)| report.node)))
        };
        receive(&mut cluster_state, member(2, &three_nodes(), [0, 4]).own);
        receive(&mut cluster_state, member(3, &during, [5]).own);
        assert_eq!(leaders(&cluster_state), [2, 1, 0, 0, 0, 3, 2]);
        cluster_state.adopt(&changed(&during, finish).into());
        assert_eq!(leaders(&cluster_state), [0, 3, 2]);
        receive(&mut cluster_state, member(2, &during, [0, 4, 6]).own);
        assert_eq!(leaders(&cluster_state), [2, 3, 2]);
    }

    #[test]
    fn a_resharding_needs_all_nodes_to_be_up() {
        let mut coordinator = member(1, &three_nodes(), []);
        receive(&mut coordinator, member(2, &three_nodes(), []).own);
        assert!(check_nodes(&coordinator).expect_err("no report").to_string().starts_with("node 3 is not up"));

        receive(&mut coordinator, member(3, &three_nodes(), []).own);
        assert_eq!(check_nodes(&coordinator), Ok(()));
    }

    #[test]
    fn a_resharding_waits_for_a_node_that_would_no_longer_recognize_its_cluster() {
        let implied = Topology::implied(&[1, 2].into(), Slots::new(4));
        let first = changed(&implied, |topology| topology.uid = 1);
        assert!(!implied.is_related(&changed(&first, |topology| start(topology, 2).expect("a valid number"))));
        for (theirs, is_allowed) in [(&implied, false), (&first, true)] {
            let mut coordinator = member(1, &first, []);
            receive(&mut coordinator, member(2, theirs, []).own);
            assert_eq!(check_nodes(&coordinator).is_ok(), is_allowed);
        }
    }
}
