//! The cluster status that operators see.

use super::cluster_state::ClusterState;
use super::protocol::{ClusterStatus, NodeStatus, Report, Resharding};
use super::topology::{Id, NodeRecord, NodeState, Topology};
use super::{Phase, ServerMembership, View};
use raftyard_node::NodeId;
use std::time::Instant;

impl ServerMembership {
    /// The progress of a resharding that operators see. A restarted node cannot learn the boundary from groups that have no
    /// leader, so it shows the progress from before its restart.
    pub(crate) fn shown_moved_slots(&self, view: &View) -> u16 {
        let lacks_leader = view.groups.iter().any(|group| group.leader.is_none());
        let earlier = if lacks_leader { view.layout.moved_slots(&self.earlier_boundary) } else { 0 };
        view.layout.moved_slots(&self.boundary).max(earlier)
    }
}

pub(super) fn of_cluster(
    cluster_state: &ClusterState,
    topology: &Topology,
    view: &View,
    now: Instant,
) -> ClusterStatus {
    let leads = cluster_state.leads();
    let is_active = |id: Id| topology.nodes.get(&id).is_some_and(|node| node.state == NodeState::Active);
    let moving = leads.iter().flatten();
    let moving =
        moving.filter(|(report, lead)| !lead.is_on(&topology.placement[lead.group_index]) || !is_active(report.node));
    let topology_is_down = leads[topology.topology_group_index()].is_none();
    // Without the leader's report, it is unknown whether a group has finished moving.
    let unreported = view.groups.iter().zip(&leads).filter(|(group, lead)| group.leader.is_some() && lead.is_none());
    let (layout, moved_slots) = (topology.layout(), topology.layout().moved_slots(&cluster_state.boundary));
    ClusterStatus {
        epoch: topology.epoch,
        groups: layout.current.groups(),
        replicas: topology.replicas,
        nodes: topology.nodes.iter().map(|(id, record)| of_node(cluster_state, view, *id, record, now)).collect(),
        removed: topology.removed.clone(),
        next_id: topology.next_id(),
        without_leader: view.groups.iter().filter(|group| group.leader.is_none()).count()
            + usize::from(topology_is_down),
        moving: moving.count() + unreported.count(),
        previous_release: Default::default(),
        generation: layout.current.generation(),
        resharding: layout.next.map(|next| Resharding {
            groups: next.groups(),
            moved_slots,
            pieces: cluster_state.boundary.pieces(),
        }),
    }
}

fn of_node(cluster_state: &ClusterState, view: &View, id: Id, record: &NodeRecord, now: Instant) -> NodeStatus {
    let (report, starting) = (cluster_state.report(id), cluster_state.is_starting(id, now));
    let trouble = match cluster_state.answer(id) {
        _ if cluster_state.is_superseded(id) => Some("being replaced".to_owned()),
        _ if starting => Some("starting, and still reading its logs".to_owned()),
        None => Some("no reply yet".to_owned()),
        Some(Err(failure)) => Some(failure.to_string()),
        Some(Ok(Report { phase: Phase::Waiting(reason), .. })) => Some(reason.clone()),
        Some(Ok(_)) if report.is_none() => Some("its address is in use by another node".to_owned()),
        Some(Ok(Report { phase: Phase::Leaving, .. })) => Some("shutting down".to_owned()),
        Some(Ok(_)) => {
            let mut reports = cluster_state.addresses.keys().filter_map(|other| cluster_state.report(*other));
            let leader = reports.find(|leader| leader.silent.contains(&id));
            leader.map(|leader| {
                format!(
                    "not replicating any of the groups that node {} leads; check the logs of both nodes",
                    leader.node
                )
            })
        }
    };
    NodeStatus {
        id,
        address: cluster_state.addresses.get(&id).cloned(),
        zone: record.zone.clone(),
        state: record.state,
        up: cluster_state.is_up(id),
        starting,
        trouble,
        beacon_trouble: report.and_then(|report| report.beacon_trouble.clone()),
        version: view.nodes.get(&NodeId(id)).map(|node| node.version.clone()).unwrap_or_default(),
        // The `recover` command removes every node that has no epoch.
        epoch: report
            .map(Report::epoch)
            .or(cluster_state.is_running_without_report(id, now).then(|| cluster_state.own.epoch())),
        groups: view.groups.iter().filter(|group| group.members.iter().any(|(node, _)| node.0 == id)).count(),
        leads: view.groups.iter().filter(|group| group.leader == Some(NodeId(id))).count(),
    }
}
