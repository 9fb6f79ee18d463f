//! Decides from the reports of a group's nodes whether this node creates the group or joins it.

use super::{CreateOrJoinError, KnownMembers, Presence};
use crate::call::{CallError, NotHandled};
use crate::cause::Cause;
use crate::request::CreateGroupError;
use raftyard_raft::{Configuration, ConfigurationError, GroupId, Member, NodeId, ReplicaId};
use std::collections::BTreeMap;

/// The report of each node, including this node.
pub(super) type Reports = BTreeMap<NodeId, Result<Presence, CallError>>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// Create the group with the caller's nodes.
    Found(Configuration),
    /// Create the group exactly as another founder has created it.
    Follow(Configuration),
    Join(ReplicaId),
}

/// Gives the nodes, which must be sorted, consecutive replica ids after `highest`.
pub(super) fn founders<'a>(
    nodes: impl Iterator<Item = &'a NodeId>,
    highest: ReplicaId,
) -> Result<Configuration, ConfigurationError> {
    let member = |(&node, number)| Member { replica: ReplicaId(highest.0.saturating_add(number)), node };
    Configuration::new(nodes.zip(1..).map(member).collect())
}

/// `reports` must either be complete, or include the report of a leader.
pub(super) fn decide(group: GroupId, this: NodeId, reports: &Reports) -> Result<Decision, CreateOrJoinError> {
    let known = reports.values().filter_map(|report| match report {
        Ok(Presence::Hosted(known)) if !known.configuration.is_empty() => Some(known),
        _ => None,
    });
    let own_removed = reports.get(&this).and_then(last_replica);

    match known.max_by_key(|known| (known.index, known.leads)) {
        Some(known) => Ok(enter(this, own_removed.unwrap_or_default(), known)),
        None => Ok(Decision::Found(founders(reports.keys(), check_absent(group, reports)?)?)),
    }
}

/// Chooses this node's replica of an existing group. `removed` is the highest id that this node has used.
fn enter(this: NodeId, removed: ReplicaId, known: &KnownMembers) -> Decision {
    let members = &known.configuration;
    match members.members().iter().rfind(|member| member.node == this && member.replica > removed) {
        // No entry contains the first configuration, so a replica that joined would not learn it.
        Some(_) if known.are_founders => Decision::Follow((**members).clone()),
        Some(member) => Decision::Join(member.replica),
        None => Decision::Join(ReplicaId(members.highest_replica().max(removed).0.saturating_add(1))),
    }
}

/// Checks that the group is either new or deleted from all nodes. Returns the highest replica id that it has had on them.
fn check_absent(group: GroupId, reports: &Reports) -> Result<ReplicaId, CreateOrJoinError> {
    // The calling node has no replica, so it has removed the group. An unused replica has joined before that removal,
    // and becomes an initial member when the new group contacts it.
    let last_replicas: Option<Vec<ReplicaId>> = reports.values().map(last_replica).collect();
    if let Some(highest) = last_replicas.into_iter().flatten().max() {
        return Ok(highest);
    }

    let mut silent = Vec::new();
    for (&node, report) in reports {
        match report {
            Ok(Presence::Never | Presence::Removed(_)) => {}
            Ok(Presence::Hosted(_) | Presence::Unused(_) | Presence::Changing) => {
                return Err(CreateOrJoinError::NotReady { group, node });
            }
            Err(CallError::NotHandled(NotHandled::UnknownNode(_))) => {
                return Err(CreateGroupError::UnknownNode { group, node }.into());
            }
            Err(CallError::NotHandled(NotHandled::Unavailable(reason))) => return Err((*reason).into()),
            Err(error) if error.root_cause() == Cause::Overloaded => {
                return Err(CreateOrJoinError::NotReady { group, node });
            }
            Ok(Presence::Forgotten) | Err(_) => silent.push(node),
        }
    }

    // A majority is not enough. Nodes that have lost their disks, or that are new, would create a second group.
    if let Some(&node) = silent.first() {
        return Err(CreateOrJoinError::Undecided { group, node });
    }

    let last_removed = reports.iter().filter_map(|(&node, report)| Some((last_replica(report)?, node))).max();
    last_removed.map_or(Ok(ReplicaId(0)), |(_, node)| Err(CreateOrJoinError::Moved { group, node }))
}

/// The highest id that a node has used, if the node has none of the group's state.
const fn last_replica(report: &Result<Presence, CallError>) -> Option<ReplicaId> {
    match report {
        Ok(Presence::Removed(replica) | Presence::Unused(replica)) => Some(*replica),
        _ => None,
    }
}
