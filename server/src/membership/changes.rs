//! The coordinator's decisions: whether an operator's change is allowed, and which topology results from it. Pure.

use super::capacity::Forecast;
use super::cluster_state::ClusterState;
use super::protocol::{Change, Failure, Lead, NodePreview, Preview, Report};
use super::topology::{Id, NodeRecord, NodeState, Topology};
use super::{Phase, contradiction, migrate, resharding};
use raftyard_node::GroupId;
use std::time::Instant;

/// Changes a topology, or returns the reason why it cannot.
pub(super) type Edit = Box<dyn FnOnce(&mut Topology) -> Result<(), String> + Send>;

/// Rejects a change that could not be completed, or that would treat a returning node as lost.
pub(super) fn check(cluster_state: &ClusterState, change: &Change, now: Instant) -> Result<(), Failure> {
    let going = match change {
        Change::Replace { node, .. } | Change::Remove { node, .. } => std::slice::from_ref(node),
        Change::Abandon { nodes } => nodes,
        _ => &[],
    };
    cluster_state.check_not_starting(going.iter().copied(), now)?;
    let is_resharding = cluster_state.layout().is_some_and(|layout| layout.next.is_some());
    if matches!(change, Change::Reshard { .. }) && !is_resharding {
        resharding::check_nodes(cluster_state)?;
    }
    match change {
        Change::Abandon { .. } => {
            match going
                .iter()
                .find(|id| cluster_state.is_up(**id) || cluster_state.is_running_without_report(**id, now))
            {
                Some(id) => Err(Failure::Later(format!("node {id} is not lost: it is still serving"))),
                None => Ok(()),
            }
        }
        Change::CancelRemoval { node, .. } if cluster_state.is_superseded(*node) => Err(Failure::Refused(format!(
            "cannot cancel the removal of node {node}: its replacement already uses its address"
        ))),
        Change::CancelRemoval { .. } | Change::Finalise => Ok(()),
        Change::Reshard { .. } if is_resharding => Ok(()),
        _ => match cluster_state.leads().iter().filter(|lead| lead.is_none()).count() {
            0 => Ok(()),
            groups => Err(Failure::Later(format!(
                "{groups} groups have no leader; if they have permanently lost their majority, run `raftyard cluster \
                 recover`"
            ))),
        },
    }
}

/// Returns the edit that makes a change. `joining` is the report of the node that the change adds, if it adds one.
pub(super) fn edit(
    cluster_state: &ClusterState,
    next: &Topology,
    change: Change,
    joining: Option<Report>,
) -> Result<Edit, String> {
    let add = |replaces| add(cluster_state, next, joining.ok_or("the new node has not replied")?, replaces);
    Ok(match change {
        Change::Finalise => Box::new(|_| Ok(())),
        Change::Add { .. } => add(None)?,
        Change::Replace { node, .. } => add(Some(node))?,
        Change::Remove { node, replicas } => Box::new(move |next| next.remove(node, replicas)),
        Change::CancelRemoval { node, replicas } => {
            from_current_voters(cluster_state, move |next| next.cancel_removal(node, replicas))
        }
        Change::Drain { node, undo: true } => from_current_voters(cluster_state, move |next| next.drain(node, true)),
        Change::Drain { node, undo: false } => Box::new(move |next| next.drain(node, false)),
        Change::Rebalance { replicas } => Box::new(move |next| next.rebalance(replicas)),
        Change::Abandon { nodes } => Box::new(move |next| next.abandon(&nodes)),
        Change::Reshard { groups } => Box::new(move |next| resharding::start(next, groups)),
    })
}

/// Makes an edit that cancels a change start from where the replicas are, and not from where that change was moving them.
/// Otherwise the groups would get a third placement, which they cannot reach while a node is down.
fn from_current_voters(
    cluster_state: &ClusterState,
    edit: impl FnOnce(&mut Topology) -> Result<(), String> + Send + 'static,
) -> Edit {
    let (leads, layout) = (cluster_state.leads().into_iter().flatten(), cluster_state.layout().unwrap_or_default());
    let held: Vec<(GroupId, Vec<Id>)> =
        leads.map(|(_, lead)| (layout.group(lead.group_index), lead.voters().collect())).collect();
    Box::new(move |next| {
        held.into_iter().for_each(|(group, voters)| next.pin(group, voters));
        edit(next)
    })
}

fn add(cluster_state: &ClusterState, next: &Topology, joining: Report, replaces: Option<Id>) -> Result<Edit, String> {
    let Report { identity, phase, topology, .. } = joining;
    let address = &identity.address.clients;
    let stays = |id: &Id| next.nodes.get(id).is_some_and(|node| node.state != NodeState::Leaving);
    if next.id_of_disk(identity.disk).is_some() && !replaces.as_ref().is_some_and(stays) {
        return Ok(Box::new(|_| Ok(())));
    }
    if topology.is_some() || !matches!(phase, Phase::Waiting(_)) || identity.founding.backup.is_some() {
        return Err(format!(
            "the node at {address} already has data: start a new node with an empty data directory and --join"
        ));
    }
    identity.check_groups(next)?;
    let mut there = cluster_state.addresses.iter().filter(|(_, ports)| ports.clients == *address);
    if let Some((id, _)) = there.find(|(id, _)| stays(id) && Some(**id) != replaces) {
        return Err(format!("{address} is the address of node {id}: run `raftyard cluster replace {id}`"));
    }

    // The repair of a failed node must not depend on the restart of another node, which would cost the majority.
    let is_repair = replaces.is_some_and(|id| cluster_state.report(id).is_none());
    if !is_repair {
        contradiction::check_growth(cluster_state, next, &identity)?;
    }
    Ok(Box::new(move |next| next.add(identity.asked, identity.record(), replaces)))
}

/// Describes what would change between two topologies. The counts leave out the topology group.
pub(super) fn preview(cluster_state: &ClusterState, before: &Topology, after: &Topology, memory: Forecast) -> Preview {
    let [old, new] = [before, after].map(|topology| &topology.placement[..topology.topology_group_index()]);
    let node = |(&id, record): (&Id, &NodeRecord)| NodePreview {
        id,
        address: cluster_state.addresses.get(&id).or(record.address.as_ref()).cloned(),
        is_new: !before.nodes.contains_key(&id),
        state: record.state,
        groups: [old, new].map(|groups| groups.iter().filter(|nodes| nodes.contains(&id)).count()),
        leads: [old, new].map(|groups| groups.iter().filter(|nodes| nodes[0] == id).count()),
    };
    let missing = |from: &Topology, to: &Topology| {
        let of_group = |group_index: usize| {
            let held = from.layout().index_of(to.layout().group(group_index)).map(|index| &from.placement[index]);
            to.placement[group_index].iter().filter(|id| held.is_none_or(|held| !held.contains(id))).count()
        };
        (0..to.topology_group_index()).map(of_group).sum()
    };
    Preview {
        replicas: [before.replicas, after.replicas],
        nodes: after.nodes.iter().map(node).collect(),
        groups: [before, after].map(|topology| topology.layout().current.groups().into()),
        created: missing(before, after),
        deleted: missing(after, before),
        memory,
    }
}

/// Returns the topology, updated with the nodes' latest reports and without the nodes that have finished leaving.
pub(super) fn updated(cluster_state: &ClusterState, current: &Topology) -> Topology {
    let (mut next, leads) = (current.clone(), cluster_state.leads());
    migrate::raise_level(&mut next);
    for (id, node) in &mut next.nodes {
        if let Some(report) = cluster_state.report(*id) {
            let mark = report.mark.filter(|_| report.epoch() == current.epoch).or(node.mark);
            let has_lost_records = if report.serves() { report.has_lost_records } else { node.has_lost_records };
            *node =
                NodeRecord { disk: node.disk, mark, state: node.state, has_lost_records, ..report.identity.record() };
        }
        node.address = node.address.take().or_else(|| cluster_state.addresses.get(id).cloned());
    }
    for (id, _) in current.nodes.iter().filter(|(_, node)| node.state == NodeState::Leaving) {
        let is_without = |(report, lead): (&Report, &Lead)| {
            report.epoch() == current.epoch && lead.committed && lead.replica_on(*id).is_none()
        };
        if leads.iter().all(|lead| lead.is_some_and(is_without)) {
            next.retire(*id);
        }
    }
    next
}

#[cfg(test)]
mod tests {
    use super::super::data_dir::Record;
    use super::super::protocol::Identity;
    use super::*;
    use crate::slots::Slots;
    use std::collections::BTreeSet;
    use std::sync::Arc;

    fn holders(topology: &Topology) -> Vec<BTreeSet<Id>> {
        topology.placement.iter().map(|nodes| nodes.iter().copied().collect()).collect()
    }

    #[test]
    fn cancelling_a_change_that_has_moved_nothing_moves_nothing() {
        let nodes = (1..=4).map(|id| (id, NodeRecord::default())).collect();
        let before = Topology::bootstrap(1, nodes, Slots::new(16), Some(3));
        let record = Record { node: 1, topology: Some(before.clone().into()), ..Record::default() };
        let mut cluster_state = ClusterState::new(Identity::of_test(1), &record, Instant::now());
        cluster_state.addresses.insert(1, cluster_state.own.identity.address.clone());
        let lead = |(group_index, nodes): (usize, &Vec<Id>)| {
            let members = nodes.iter().map(|id| (*id, *id, true)).collect();
            Lead { group_index, term: 1, members, highest: 4, committed: true }
        };
        cluster_state.own.leads = Arc::new(before.placement.iter().enumerate().map(lead).collect());
        cluster_state.own.phase = Phase::Serving;
        for changes in [
            [Change::Remove { node: 3, replicas: None }, Change::CancelRemoval { node: 3, replicas: None }],
            [Change::Drain { node: 3, undo: false }, Change::Drain { node: 3, undo: true }],
        ] {
            let mut next = before.clone();
            for change in changes {
                edit(&cluster_state, &next, change, None).and_then(|edit| edit(&mut next)).expect("a valid change");
            }
            assert_eq!(holders(&next), holders(&before));
        }
    }
}
