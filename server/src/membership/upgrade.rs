//! Decides which features a cluster uses. Pure.
//!
//! New executables do not raise the cluster's feature level, and neither does any request of a client. The nodes write
//! only what the release of that level can read, until the operator finalises the upgrade. The level never decreases.

use super::cluster_state::ClusterState;
use super::compatibility::required_level;
use super::protocol::Failure;
use super::topology::{INCREMENTAL_LEVEL, Id, LEVEL, NodeState, RESHARD_LEVEL, TOPOLOGY_LEVEL, Topology};
use raftyard_terminal::numbers;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum size of a slot that moves in one piece, because the upgrade is not finalised. Importing it takes a fraction of
/// the default election timeout.
pub(crate) const WHOLE_SLOT_BYTES_MAX: u64 = 32 << 20;

/// The state of an upgrade, as operators see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Upgrade {
    pub(crate) feature_level: u32,
    /// The level of the reporting node's executable.
    pub(crate) supported_level: u32,
    pub(crate) can_downgrade: bool,
    /// The nodes that must be upgraded before the upgrade can be finalised.
    pub(crate) older_nodes: Vec<Id>,
}

pub(super) fn status(cluster_state: &ClusterState) -> Upgrade {
    let (feature_level, older_nodes) = (level(cluster_state), cluster_state.members_below_level(LEVEL));
    Upgrade { feature_level, supported_level: LEVEL, can_downgrade: feature_level < LEVEL, older_nodes }
}

/// The cluster's feature level. Nodes of earlier releases enable features without asking, which shows in the logs.
pub(super) fn level(cluster_state: &ClusterState) -> u32 {
    cluster_state.own.topology.as_deref().map_or(0, recorded_level).max(required_level(cluster_state))
}

/// The highest level whose commands this node may write to a log.
pub(super) fn usable_level(cluster_state: &ClusterState) -> u32 {
    (0..=level(cluster_state)).rfind(|level| cluster_state.members_below_level(*level).is_empty()).unwrap_or(0)
}

/// Earlier releases record only the level of each node, and use the features that all nodes have.
fn recorded_level(topology: &Topology) -> u32 {
    let staying = topology.nodes.values().filter(|node| node.state != NodeState::Leaving);
    // A topology that was derived from the peer list does not show which release wrote the logs.
    let known = staying.map(|node| node.level).filter(|level| *level >= TOPOLOGY_LEVEL);
    topology.feature_level.unwrap_or_else(|| known.fold(RESHARD_LEVEL, u32::min))
}

/// The level for the epoch after `current`, whose records of the nodes may no longer show the previous release.
pub(super) fn next_level(cluster_state: &ClusterState, current: &Topology) -> u32 {
    recorded_level(current).max(required_level(cluster_state))
}

/// Returns `topology` with at least the level of `other`. A later epoch can lack the level, because an earlier release
/// drops the field, and because a forced recovery can lose the epoch that raised it.
pub(super) fn with_level_of(topology: &Arc<Topology>, other: &Topology) -> Arc<Topology> {
    if topology.feature_level >= other.feature_level {
        return Arc::clone(topology);
    }
    Arc::new(Topology { feature_level: other.feature_level, ..Topology::clone(topology) })
}

/// Fails unless every node is known to have a level. A node that is down may have been downgraded. A node at epoch 0
/// recognizes its cluster by the initial placement, which a resharding clears.
pub(super) fn check_nodes(cluster_state: &ClusterState, level: u32) -> Result<(), Failure> {
    let older = cluster_state.members_below_level(level);
    if !older.is_empty() {
        return Err(Failure::not_upgraded(&older));
    }
    let mut members = cluster_state.own.topology.iter().flat_map(|topology| topology.nodes.keys());
    let is_up = |id: Id| cluster_state.report(id).is_some_and(|report| report.serves() && report.epoch() > 0);
    match members.find(|id| !is_up(**id)) {
        Some(id) => Err(Failure::Later(format!("node {id} is not up: start, replace or remove it first"))),
        None => Ok(()),
    }
}

/// Fails unless all nodes are up and the cluster uses the features of a level.
pub(super) fn check_enabled(cluster_state: &ClusterState, wanted: u32) -> Result<(), Failure> {
    check_nodes(cluster_state, wanted)?;
    if level(cluster_state) < wanted {
        return Err(Failure::refused(
            "this operation would prevent a downgrade: run `raftyard cluster finalise` first",
        ));
    }
    Ok(())
}

/// Fails if a slot is too large to move at a feature level.
pub(crate) fn check_slot(level: u32, slot: u16, bytes: u64) -> Result<(), String> {
    if level >= INCREMENTAL_LEVEL || bytes <= WHOLE_SLOT_BYTES_MAX {
        return Ok(());
    }
    let (size, mebibytes_max) = (numbers::bytes(bytes), WHOLE_SLOT_BYTES_MAX >> 20);
    Err(format!(
        "slot {slot} holds {size}, and a slot of more than {mebibytes_max} MiB cannot move until you run `raftyard cluster \
         finalise`"
    ))
}

pub(super) fn check_finalise(cluster_state: &ClusterState) -> Result<(), Failure> {
    if level(cluster_state) >= LEVEL { Ok(()) } else { check_nodes(cluster_state, LEVEL) }
}

pub(super) fn finalise(topology: &mut Topology) -> Result<(), String> {
    topology.feature_level = topology.feature_level.max(Some(LEVEL));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::data_dir::Record;
    use super::super::protocol::Identity;
    use super::super::topology::METER_LEVEL;
    use super::super::{Phase, changes, compatibility};
    use super::*;
    use crate::slots::Slots;
    use std::time::Instant;

    fn identity(id: Id, level: u32) -> Identity {
        Identity { level, ..Identity::of_test(id) }
    }

    fn bootstrapped(levels: [u32; 2]) -> Topology {
        let nodes = (1..).zip(levels).map(|(id, level)| (id, identity(id, level).record()));
        Topology::bootstrap(1, nodes.collect(), Slots::new(1), None)
    }

    /// A topology as an earlier release writes it.
    fn inherited(levels: [u32; 2]) -> Topology {
        Topology { feature_level: None, ..bootstrapped(levels) }
    }

    /// Node 1, which has a report of node 2 if that node runs at some level.
    fn coordinator(topology: &Topology, peer_level: Option<u32>) -> ClusterState {
        let member = |id, level| {
            let record = Record { node: id, topology: Some(topology.clone().into()), ..Record::default() };
            let mut member = ClusterState::new(identity(id, level), &record, Instant::now());
            member.addresses.extend([1, 2].map(|id| (id, Identity::of_test(id).address)));
            member.own.phase = Phase::Serving;
            member
        };
        let mut own = member(1, LEVEL);
        if let Some(level) = peer_level {
            own.handle_report(Identity::of_test(2).address.clients, Ok(member(2, level).own));
        }
        own
    }

    #[test]
    fn new_executables_keep_the_level_until_the_upgrade_is_finalised() {
        for (recorded, kept) in [(METER_LEVEL, METER_LEVEL), (RESHARD_LEVEL, RESHARD_LEVEL), (LEVEL, RESHARD_LEVEL)] {
            let mut topology = inherited([LEVEL, recorded]);
            for _ in 0..3 {
                let node = coordinator(&topology, Some(LEVEL));
                assert_eq!((usable_level(&node), status(&node).can_downgrade), (kept, true));
                assert_eq!(check_enabled(&node, RESHARD_LEVEL).is_ok(), kept == RESHARD_LEVEL);
                compatibility::check_joining(&node, &identity(3, kept)).expect("the previous release may join");
                topology = changes::updated(&node, &topology);
            }
            finalise(&mut topology).unwrap();
            let node = coordinator(&topology, Some(LEVEL));
            assert_eq!((usable_level(&node), status(&node).can_downgrade), (LEVEL, false));
            compatibility::check_joining(&node, &identity(3, kept)).expect_err("the node is too old");
        }
    }

    #[test]
    fn a_new_cluster_has_the_level_of_its_oldest_node() {
        for oldest in [RESHARD_LEVEL, LEVEL] {
            assert_eq!(level(&coordinator(&bootstrapped([LEVEL, oldest]), Some(LEVEL))), oldest);
        }
    }

    #[test]
    fn finalising_needs_all_nodes_to_be_up_and_upgraded() {
        let check = |peer_level| check_finalise(&coordinator(&inherited([LEVEL; 2]), peer_level));
        assert!(check(None).unwrap_err().to_string().starts_with("node 2 is not up"));
        assert_eq!([check(Some(RESHARD_LEVEL)), check(Some(LEVEL))], [Err(Failure::not_upgraded(&[2])), Ok(())]);
    }

    #[test]
    fn a_later_epoch_without_the_level_does_not_undo_the_finalisation() {
        let (finalised, later) = (bootstrapped([LEVEL; 2]), Topology { epoch: 2, ..inherited([LEVEL; 2]) });
        for (own, other) in [(&finalised, &later), (&later, &finalised)] {
            let mut node = coordinator(own, None);
            node.adopt(&other.clone().into());
            assert_eq!((node.own.epoch(), level(&node), next_level(&node, &later)), (2, LEVEL, LEVEL));
        }
    }
}
