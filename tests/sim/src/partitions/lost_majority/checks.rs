//! Checks which keys a recovery takes over, and with which values. The evidence comes from the stores and the cores.

use super::{NODES, Pair, will_keep_majority};
use crate::partitions::KEYS;
use crate::world::World;
use bytes::Bytes;
use raftyard_cluster::Descriptor;
use raftyard_cluster::recovery::PartialRecovery;
use raftyard_cluster::simulation::StoredPartition;
use raftyard_raft::{GroupId, LogIndex, Role};
use std::collections::BTreeMap;

/// Only a recovery raises the generation of a key by this much.
const GENERATION_JUMP: u64 = 1 << 15;

#[derive(Debug, Default)]
pub(crate) struct Loss {
    /// The lost nodes, until they may start again.
    absent: Vec<usize>,
    /// Whether some keys may have no owner.
    is_unrecovered: bool,
    /// The keys whose partitions have certainly kept their majority.
    untouched: Vec<u8>,
    /// The partitions that a recovery has created, each with its node.
    successors: Vec<(usize, Descriptor)>,
}

impl Loss {
    pub(crate) const fn is_unrecovered(&self) -> bool {
        self.is_unrecovered
    }

    /// Whether a recovery has taken keys from this version of a partition.
    pub(crate) fn has_replaced(&self, old: &Descriptor) -> bool {
        self.successors.iter().any(|(_, new)| new.generation() > old.generation() && new.range().overlaps(old.range()))
    }

    pub(super) const fn end_recovery(&mut self) {
        self.is_unrecovered = false;
    }

    pub(super) const fn successor_count(&self) -> usize {
        self.successors.len()
    }

    pub(super) fn untouched_keys(&self) -> &[u8] {
        &self.untouched
    }

    /// Checks that a dry run has listed exactly the keys of the successors after the first `earlier` successors.
    pub(super) fn check_plan(&self, plan: &PartialRecovery, earlier: usize) -> Result<(), String> {
        let is_listed = |key: u8| plan.ranges().any(|listed| listed.range.contains(&[key]));
        let is_recovered = |key: u8| self.successors[earlier..].iter().any(|(_, new)| new.range().contains(&[key]));

        match (0..=KEYS).find(|key| is_listed(*key) != is_recovered(*key)) {
            Some(key) => Err(format!("the dry run was wrong about key {key}: {plan:?}")),
            None => Ok(()),
        }
    }
}

impl World {
    pub(crate) fn is_absent(&self, node: usize) -> bool {
        self.partitions.loss.absent.contains(&node)
    }

    pub(super) fn lose_nodes(&mut self, lost: Pair) {
        let untouched: Vec<u8> = (1..=KEYS).filter(|key| self.is_untouched(*key, lost)).collect();
        self.log(|_| format!("the nodes {lost:?} are lost, and the keys {untouched:?} are untouched"));

        let absent = lost.map(|id| id.0 as usize - 1).to_vec();
        for &node in &absent {
            self.crash(node, true);
            self.nodes[node].lost = true;
        }

        // A recovery may replay entries that the lost nodes have overwritten.
        self.partitions.ownership.forget_data();
        self.partitions.loss = Loss { absent, is_unrecovered: true, untouched, successors: Vec::new() };
    }

    /// Whether all voters have the same version of the key's partition, and none of its configurations is at risk.
    fn is_untouched(&self, key: u8, lost: Pair) -> bool {
        let copies = || self.partitions.ownership.copies().filter(|(_, own)| own.descriptor.range().contains(&[key]));

        copies().all(|(_, copy)| {
            let equals = copies().filter(|(_, other)| other.descriptor == copy.descriptor);
            let mut replicas = self.replicas(copy.descriptor.group());

            equals.count() == copy.members.voters().count()
                && will_keep_majority(&copy.members, lost)
                && replicas.all(|(_, raft)| will_keep_majority(raft.configuration(), lost))
        })
    }

    pub(super) fn start_lost_nodes(&mut self) -> Result<(), String> {
        std::mem::take(&mut self.partitions.loss.absent).into_iter().try_for_each(|node| self.start(node))
    }

    /// Called with a node's new partitions, before any other check has seen them.
    pub(in crate::partitions) fn check_successors(
        &mut self,
        node: usize,
        hosted: &BTreeMap<GroupId, StoredPartition>,
    ) -> Result<(), String> {
        if !self.partitions.loss.is_unrecovered {
            return Ok(());
        }

        for new in hosted.values().map(|partition| &partition.descriptor) {
            let is_ancestor = |StoredPartition { descriptor: old, .. }: &StoredPartition| {
                let is_related = old.range().overlaps(new.range()) || old.group() == new.group();
                is_related && old.generation() + GENERATION_JUMP > new.generation()
            };

            if new.generation() > GENERATION_JUMP && !self.partitions.ownership.newest().any(is_ancestor) {
                self.check_successor(node, new)?;
            }
        }
        Ok(())
    }

    fn check_successor(&mut self, node: usize, new: &Descriptor) -> Result<(), String> {
        self.log(|_| format!("node {} recovers {new:?}", node + 1));
        let is_source =
            |(host, old): &(usize, &StoredPartition)| *host == node && old.descriptor.range().overlaps(new.range());

        self.coverage.record(match self.partitions.ownership.copies().find(is_source) {
            Some((_, source)) if source.descriptor.range() == new.range() => "range recovered",
            Some(_) => "range recovered from a part",
            None => "range recovered without a copy",
        });

        if self.partitions.loss.successors.iter().any(|(_, earlier)| earlier.range().overlaps(new.range())) {
            return Err(format!("the keys of {new:?} were recovered twice"));
        }
        self.partitions.loss.successors.push((node, new.clone()));

        (1..=KEYS).filter(|key| new.range().contains(&[*key])).try_for_each(|key| self.check_recovered_key(node, key))
    }

    fn check_recovered_key(&mut self, node: usize, key: u8) -> Result<(), String> {
        if self.partitions.loss.untouched.contains(&key) {
            return Err(format!("a recovery has taken key {key}, whose partition has a majority"));
        }

        let value = self.stored_value(node, key);
        let mut survivors = (0..NODES).filter(|other| !self.nodes[*other].lost);
        if let Some(other) = survivors.find(|other| !value.starts_with(&self.stored_value(*other, key))) {
            return Err(format!("a recovery has dropped writes to key {key} that node {} has", other + 1));
        }

        let has_lost_writes = self.partitions.shared.borrow_mut().history.restart(key, value);
        self.coverage.record_many("recovery lost writes", has_lost_writes.into());
        Ok(())
    }

    fn stored_value(&self, node: usize, key: u8) -> Bytes {
        self.nodes[node].machines.lock().store.current().pairs().remove(&[key][..]).unwrap_or_default()
    }

    /// A power failure may undo a successor that has never run.
    pub(in crate::partitions) fn forget_undone_successors(&mut self, node: usize) {
        for (host, successor) in std::mem::take(&mut self.partitions.loss.successors) {
            let is_unused = |own: &StoredPartition| own.descriptor == successor && own.position.index == LogIndex(1);
            let is_gone = host == node && !self.stored_partitions(node).contains_key(&successor.group());

            if is_gone && self.partitions.ownership.newest().any(is_unused) {
                self.partitions.ownership.forget(successor.group());
            } else {
                self.partitions.loss.successors.push((host, successor));
            }
        }
    }

    /// Checks that no survivor leads a group that would serve recovered keys.
    pub(super) fn check_replaced_groups_have_ended(&self) -> Result<(), String> {
        let serving = self.partitions.ownership.newest().filter(|partition| !partition.is_frozen);

        for old in serving.map(|old| &old.descriptor).filter(|old| self.partitions.loss.has_replaced(old)) {
            if self.replicas(old.group()).any(|(node, raft)| !self.nodes[node].lost && raft.role() == Role::Leader) {
                return Err(format!("{old:?} has a leader, although a recovery has replaced it"));
            }
        }
        Ok(())
    }
}
