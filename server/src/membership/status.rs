//! The cluster status that operators see.

use super::cluster_state::Knowledge;
use super::protocol::{ClusterStatus, Failure, NodeStatus, Report};
use super::topology::{Id, METER_LEVEL, NodeRecord, NodeState, Topology};
use super::{Phase, View, compatibility};
use raftyard_node::NodeId;
use std::time::Instant;

pub(super) fn of_cluster(knowledge: &Knowledge, topology: &Topology, view: &View, now: Instant) -> ClusterStatus {
    let (leads, not_upgraded) = (knowledge.leads(), knowledge.not_upgraded());
    let is_active = |id: Id| topology.nodes.get(&id).is_some_and(|node| node.state == NodeState::Active);
    let moving = leads.iter().flatten();
    let moving =
        moving.filter(|(report, lead)| !lead.is_on(&topology.placement[lead.place]) || !is_active(report.node));
    // Nodes at feature level 1 do not create the topology group.
    let topology_is_down = leads[topology.own_place()].is_none() && not_upgraded.is_empty();
    // Without the leader's report, it is unknown whether a group has finished moving.
    let unreported = view.groups.iter().zip(&leads).filter(|(group, lead)| group.leader.is_some() && lead.is_none());
    ClusterStatus {
        epoch: topology.epoch,
        groups: topology.slots().groups(),
        replicas: topology.replicas,
        nodes: topology.nodes.iter().map(|(id, record)| of_node(knowledge, view, *id, record, now)).collect(),
        removed: topology.removed.clone(),
        next_id: topology.next_id(),
        without_leader: view.groups.iter().filter(|group| group.leader.is_none()).count()
            + usize::from(topology_is_down),
        moving: moving.count() + if not_upgraded.is_empty() { unreported.count() } else { 0 },
        not_upgraded,
        without_script_meter: knowledge.below(METER_LEVEL),
    }
}

fn of_node(knowledge: &Knowledge, view: &View, id: Id, record: &NodeRecord, now: Instant) -> NodeStatus {
    let (report, starting) = (knowledge.report(id), knowledge.is_starting(id, now));
    let trouble = match knowledge.answer(id) {
        _ if knowledge.is_superseded(id) => Some("being replaced".to_owned()),
        _ if starting => Some("starting, and still reading its logs".to_owned()),
        None => Some("no reply yet".to_owned()),
        _ if compatibility::is_too_old(knowledge, id) => Some(compatibility::TOO_OLD.to_owned()),
        Some(Err(Failure::Older)) => None,
        Some(Err(failure)) => Some(failure.to_string()),
        Some(Ok(Report { phase: Phase::Waiting(reason), .. })) => Some(reason.clone()),
        Some(Ok(_)) if report.is_none() => Some("its address is in use by another node".to_owned()),
        Some(Ok(_)) => {
            let mut reports = knowledge.addresses.keys().filter_map(|other| knowledge.report(*other));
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
        address: knowledge.addresses.get(&id).cloned(),
        zone: record.zone.clone(),
        state: record.state,
        up: knowledge.is_up(id),
        starting,
        trouble,
        beacon_trouble: report.and_then(|report| report.beacon_trouble.clone()),
        version: view.nodes.get(&NodeId(id)).map(|node| node.version.clone()).unwrap_or_default(),
        // The `recover` command, including that of earlier versions, removes every node that has no epoch.
        epoch: report.map(Report::epoch).or(knowledge.only_calls(id, now).then(|| knowledge.own.epoch())),
        groups: view.groups.iter().filter(|group| group.members.iter().any(|(node, _)| node.0 == id)).count(),
        leads: view.groups.iter().filter(|group| group.leader == Some(NodeId(id))).count(),
    }
}
