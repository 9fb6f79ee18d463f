//! Decides what a node with an empty data directory may do.
//!
//! The node takes an id only if a topology assigns that id to this exact directory, so a wiped node never votes under
//! its former id. The listed node with the lowest id bootstraps the cluster, but only after all listed nodes have
//! reported that they are empty. No new cluster is created while any of them might still belong to an existing cluster.

use super::cluster_state::ClusterState;
use super::protocol::{BootstrapSettings, Identity};
use super::random;
use super::topology::{Id, NodeRecord, Topology};
use crate::slots::Slots;
use crate::text::list;
use raftyard_beacon::Address;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long the initial members wait before bootstrapping, in case a node that is not in their list contacts them.
const CALL_WAIT: Duration = Duration::from_millis(500);

pub(super) enum Admission {
    Member(Id, Arc<Topology>),
    Wait(String),
}

pub(super) fn decide(cluster_state: &ClusterState, seeds: &[Address]) -> Admission {
    let own = &cluster_state.own.identity;
    let topologies = || cluster_state.responses.values().flatten().filter_map(|report| report.topology.as_ref());
    if let Some((id, topology)) =
        topologies().find_map(|topology| Some((assigned_id(cluster_state, topology)?, topology)))
    {
        return own
            .check_groups(topology)
            .map_or_else(Admission::Wait, |()| Admission::Member(id, Arc::clone(topology)));
    }
    match topologies().max_by_key(|topology| topology.epoch) {
        Some(topology) if own.founding.backup.is_some() => Admission::Wait(not_member(own, topology)),
        Some(topology) => {
            Admission::Wait(own.check_groups(topology).err().unwrap_or_else(|| not_member(own, topology)))
        }
        None => bootstrap(cluster_state, seeds).unwrap_or_else(Admission::Wait),
    }
}

/// Returns the id that a topology gives to this process. An initial member may also take the id that it was given just
/// before it restarted, because a cluster in which most initial members missed their ids could not admit them again.
fn assigned_id(cluster_state: &ClusterState, topology: &Topology) -> Option<Id> {
    let own = &cluster_state.own.identity;
    let was_initial_member = |id: &Id| {
        let is_same = |node: &NodeRecord| {
            node.address.as_ref() == Some(&own.address)
                && node.disk.is_some_and(|disk| cluster_state.earlier_disks.contains(&disk))
        };
        own.founding.nodes.contains(id) && topology.nodes.get(id).is_some_and(is_same)
    };
    topology.id_of_disk(own.disk).or(own.asked.filter(was_initial_member))
}

fn not_member(own: &Identity, topology: &Topology) -> String {
    let by_id = own
        .asked
        .filter(|id| own.founding.nodes.contains(id) && topology.nodes.contains_key(id) && !topology.has_assigned(*id));
    match topology.id_at(&own.address).or(by_id) {
        _ if own.founding.backup.is_some() => {
            "this node holds a restored backup, but its peers already belong to a cluster: restore the backup on \
             every node"
                .to_owned()
        }
        Some(id) => format!(
            "this was node {id}, but its data directory is empty: restore the original directory, or run `raftyard \
             cluster replace {id}`"
        ),
        None => format!("this node is not a member of the cluster: run `raftyard cluster add {}`", own.address.clients),
    }
}

fn bootstrap(cluster_state: &ClusterState, seeds: &[Address]) -> Result<Admission, String> {
    let own = &cluster_state.own.identity;
    let seeds_answer = seeds.iter().filter(|seed| **seed != own.address.clients).try_for_each(|seed| {
        let answer = cluster_state.responses.get(seed).ok_or_else(|| format!("join = {seed}: no reply yet"))?;
        answer.as_ref().map(drop).map_err(|failure| format!("join = {seed}: {failure}"))
    });
    let Some(&first) = own.founding.nodes.first() else {
        return seeds_answer.and(Err("the nodes in the setting `join` have not formed a cluster yet".to_owned()));
    };
    let mut nodes = BTreeMap::new();
    for id in own.founding.nodes.iter().copied() {
        let absent = |why: &dyn std::fmt::Display| {
            format!(
                "bootstrapping the cluster requires all of nodes {}; waiting for node {id}: {why}",
                list(&own.founding.nodes)
            )
        };
        let answer = cluster_state.answer(id).ok_or_else(|| {
            absent(&if seeds.is_empty() {
                "not found yet (to join a running cluster, use --join)"
            } else {
                "not found yet"
            })
        })?;
        let report = answer.map_err(|failure| absent(failure))?;
        if report.node != id {
            return Err(absent(&format!("its address is in use by node {}", report.node)));
        }
        if let Some(setting) = difference(&own.founding, &report.identity.founding) {
            return Err(format!("node {id} and this node disagree on {setting}: it must be the same on all nodes"));
        }
        if let Some(member) = report.called_by.as_ref().filter(|_| first == cluster_state.own.node) {
            let member = &member.clients;
            return Err(format!(
                "the node at {member} belongs to an existing cluster and has contacted node {id}, so this node will \
                 not bootstrap a new cluster. If the existing cluster is permanently gone, restart node {id} so that \
                 it forgets that contact"
            ));
        }
        nodes.insert(id, report.identity.record());
    }
    seeds_answer?;
    if first != cluster_state.own.node || (nodes.len() > 1 && cluster_state.started.elapsed() < CALL_WAIT) {
        return Err(format!("all nodes are empty; waiting for node {first} to bootstrap the cluster"));
    }
    let topology = Topology::bootstrap(random(), nodes, Slots::new(own.founding.groups), own.founding.replicas);
    Ok(Admission::Member(first, Arc::new(topology)))
}

fn difference(own: &BootstrapSettings, other: &BootstrapSettings) -> Option<&'static str> {
    let same = [
        (own.nodes == other.nodes, "the list of peers"),
        (own.backup == other.backup, "the backup to restore"),
        (own.groups == other.groups, "the number of groups"),
        (own.replicas == other.replicas, "the number of replicas"),
    ];
    same.into_iter().find(|(same, _)| !same).map(|(_, setting)| setting)
}
