//! Opens the data directories of earlier releases.
//!
//! Release 0.1.0 stored no topology, so a node derives epoch 0 from its peer list and its logs. Later releases stored a
//! topology with a lower feature level, which the coordinator raises as soon as a majority runs.

use super::ServerMembership;
use super::data_dir::Record;
use super::startup::{Progress, check_slots};
use super::topology::{Id, LEVEL, NodeRecord, Topology};
use crate::error::ServeError;
use crate::options::Options;
use crate::slots::Slots;
use crate::text::list;
use raftyard_node::Node;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The format of `cluster.json` without a topology, or with a topology that has a lower feature level.
pub(super) const FORMAT_FIRST: u32 = 1;
/// The format with a resharded topology that has a lower feature level.
const FORMAT_RESHARDED: u32 = 2;
pub(super) const FORMAT: u32 = 3;

/// Returns the format in which a record is stored. It stays readable for its earlier release until a majority has
/// raised the level, in case the operator has upgraded only this node.
pub(super) fn format_of(record: &Record) -> u32 {
    match &record.topology {
        Some(topology) if topology.feature_level >= Some(LEVEL) => FORMAT,
        Some(topology) if topology.layout().was_resharded() => FORMAT_RESHARDED,
        _ => record.format,
    }
}

/// Gives the next epoch the feature level of this release.
pub(super) fn raise_level(next: &mut Topology) {
    next.feature_level = next.feature_level.max(Some(LEVEL));
}

impl Topology {
    /// The topology of a cluster that release 0.1.0 has bootstrapped, in which every node hosts every group.
    pub(super) fn implied(nodes: &BTreeSet<Id>, slots: Slots) -> Topology {
        let nodes = nodes.iter().map(|id| (*id, NodeRecord::default())).collect();
        Topology { epoch: 0, upgraded: true, feature_level: None, ..Topology::bootstrap(0, nodes, slots, None) }
    }
}

impl ServerMembership {
    /// Derives the topology for a node that was opened without one, because release 0.1.0 has written its logs.
    pub(crate) fn derive_topology(&self, node: &Node, options: &Options) -> Result<Progress, ServeError> {
        if self.topology().is_some() {
            return Ok(Progress::Done);
        }
        let slots = check_groups(node, options, &self.nodes.initial_members)?;
        if !self.inherited && slots.is_none() {
            self.may_have_groups.store(false, Ordering::Relaxed);
            return Ok(Progress::Again);
        }
        let topology = Topology::implied(&self.nodes.initial_members, slots.unwrap_or(options.slots_of_new()));
        self.cluster_state().set_topology(Arc::new(topology));
        Ok(self.reason_not_to_serve().map_or(Progress::Done, |_| Progress::Again))
    }
}

/// Compares the settings with the groups in the log. Returns how those groups divide the slots, or `None` if there are
/// no groups.
fn check_groups(node: &Node, options: &Options, listed: &BTreeSet<Id>) -> Result<Option<Slots>, ServeError> {
    let statuses = node.statuses().wait()?;
    let Some(first) = statuses.iter().map(|status| status.group).min() else {
        return Ok(None);
    };
    let slots =
        Slots::from_group_id(first).filter(|slots| slots.generation() == 0).ok_or(ServeError::Foreign(first))?;
    check_slots(options, slots)?;
    let members = statuses.iter().flat_map(|status| status.configuration.members());
    let found: BTreeSet<Id> = members.map(|member| member.node.0).collect();
    match found {
        // A replica whose data was lost has an empty member list.
        found if found.is_empty() || found == *listed => Ok(Some(slots)),
        found => Err(ServeError::Nodes { listed: list(listed), found: list(found) }),
    }
}
