//! A model of the keys' memory, which compares each node's replicas with the coordinator's forecast.

use super::group::Group;
use crate::membership::capacity::{self, Census, Forecast};
use crate::membership::changes::Edit;
use crate::membership::cluster_state::ClusterState;
use crate::membership::protocol::Change;
use crate::membership::topology::{Id, Topology};
use crate::memory::Sizes;
use crate::slots::Slots;
use raftyard_node::GroupId;
use std::collections::{BTreeMap, BTreeSet};

const MB: u64 = 1_000_000;
const SLOT_BYTES: [(u16, u64); 4] = [(7, 50 * MB), (6000, 10 * MB), (9000, 20 * MB), (16000, 20 * MB)];

pub(super) struct Memory {
    /// The last limit also applies to a node that is added.
    limits: BTreeMap<Id, u64>,
    /// The forecast of the last accepted change.
    forecast: Option<Forecast>,
}

impl Memory {
    pub(super) fn new(limits_mb: &[u64]) -> Memory {
        Memory { limits: (1..).zip(limits_mb.iter().map(|limit| limit * MB)).collect(), forecast: None }
    }

    pub(super) fn census(&self, cluster_state: &ClusterState, topology: &Topology, serving: &BTreeSet<Id>) -> Census {
        let sizes = Sizes::of_test(topology.layout(), SLOT_BYTES.into_iter(), self.limits.clone());
        let mut census = Census::new(cluster_state, topology, &serving.iter().map(|id| (*id, sizes.clone())).collect());
        census.joining_limit = self.limits.values().next_back().copied();
        census
    }

    pub(super) fn plan(
        &mut self,
        next: &mut Topology,
        change: &Change,
        edit: Edit,
        census: &Census,
    ) -> Result<(), String> {
        let forecast = capacity::plan(next, change, edit, census)?;
        forecast.rejection().map_or(Ok(()), Err)?;
        self.forecast = Some(forecast);
        Ok(())
    }

    /// `received` is the number of slots that each generation has received.
    pub(super) fn check(&self, groups: &BTreeMap<GroupId, Group>, received: &BTreeMap<u16, u16>) {
        let holds = |group: &Group, slot: u16| {
            let slots = Slots::from_group_id(group.id).expect("a group of the server");
            let newest = received.iter().rfind(|(_, end)| slot < **end).map(|(generation, _)| *generation);
            newest == Some(slots.generation()) && slots.group(slots.index_of_slot(slot)) == group.id
        };
        for (id, predicted) in self.forecast.iter().flat_map(|forecast| &forecast.nodes) {
            let is_there =
                |slot: u16| groups.values().any(|group| group.replicas.contains_key(id) && holds(group, slot));
            let used: u64 = SLOT_BYTES.iter().filter(|(slot, _)| is_there(*slot)).map(|(_, bytes)| bytes).sum();
            assert!(used <= predicted.peak.min(self.limits[id]), "node {id} uses {used} bytes: {predicted:?}");
        }
    }
}
