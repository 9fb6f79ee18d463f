//! Checks the survivors, and rewrites a store so that it bootstraps the new cluster with the chosen copies.

use super::choice::{Choice, Condition, choose_copies};
use super::coverage::Unclaimed;
use super::generations::{generation_after, have_same_origin};
use super::survivor::{Details, Inventory, Survivor};
use super::{RecoveryError, checksum, seal, unseal};
use crate::addresses::names::{NameTexts, format_names};
use crate::catalog::{Origin, Versions, alternate_zones};
use crate::codec::encode;
use crate::config::{ClusterConfig, names_of};
use crate::erased::{OrderBy, OrderedMap};
use crate::local::{Loaded, Local, NodeMetadata, load_records};
use crate::quarantine::QuarantineReason;
use crate::range::KeyRange;
use crate::store::{PartitionStore, RecordChange};
use crate::testing::MemoryStore;
use bytes::Bytes;
use raftyard_node::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::{fmt, io};

const KIND: &str = "recovery plan";

/// The partitions of a recovered cluster, and the nodes that have their data. Print the plan to see what may be lost.
#[derive(Clone, Debug)]
pub struct RecoveryPlan(Plan, Replay, Additions);

/// What version 0.1.5 has added to a plan.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Additions {
    /// The indexes of the partitions that have a newer, quarantined copy.
    passed_over: BTreeSet<usize>,
    /// The host names of the new nodes, for which the plan lists only stand-ins.
    names: NameTexts,
}

/// What version 0.1.4 has added to a plan.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Replay {
    /// Whether the logs of all survivors were read.
    has_all_logs: bool,
    /// The highest `application_version` that a survivor has promised.
    application_version: u64,
    /// One for each partition.
    doubts: Vec<Doubts>,
}

/// See the fields of [`RecoveredRange`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Doubts {
    commands_skipped: u64,
    differs: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Plan {
    origin: Origin,
    /// The condition of each partition in `origin`.
    conditions: Vec<Condition>,
    sessions_max: u32,
    /// The checksum of each store's inventory, by the new id of its node.
    stores: OrderedMap<NodeId, u32>,
}

/// A partition of the recovered cluster.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RecoveredRange<'a> {
    /// The partition's keys.
    pub range: &'a KeyRange,
    /// The nodes that keep their copy of the keys, with any new ids. All other nodes delete their copies.
    pub nodes: &'a [NodeId],
    /// How much of the old partition has survived.
    pub condition: Condition,
    /// The number of commands that a survivor has after the chosen copy, and that cannot be replayed. They are or
    /// follow a split or a merge, the log was compacted beyond the store's position, or only a quarantined copy has
    /// them. They may include acknowledged writes. The commands after a merge count for both of its partitions.
    pub commands_skipped: u64,
    /// Whether every surviving copy was quarantined, because it was damaged or differed from the other replicas. The
    /// data may be wrong, and the recovered replicas stay quarantined.
    pub differs: bool,
    /// Whether the plan has preferred an older, sound copy to a quarantined copy, whose later writes are lost.
    pub has_newer_quarantined_copy: bool,
}

impl RecoveryPlan {
    /// Plans a recovery. `config` has the settings of the new cluster. Its `initial_nodes` must list exactly the new ids of the
    /// survivors, which may keep their addresses. Its `initial_splits` are ignored.
    ///
    /// All stores must come from the same cluster. Raftyard detects the stores of clusters with different identities, and those that
    /// an earlier recovery has separated. Leave out the store of a node that has lost its disk and was started again.
    ///
    /// # Errors
    /// Returns an error if the settings are invalid or do not match the survivors, if a new id has been used, if two stores belong to
    /// the same old node or to different clusters, or if no store has a partition.
    pub fn new(
        config: &ClusterConfig,
        survivors: impl IntoIterator<Item = Survivor>,
    ) -> Result<RecoveryPlan, RecoveryError> {
        config.validate().map_err(RecoveryError::Config)?;
        let mut survivors: Vec<Survivor> = survivors.into_iter().collect();
        survivors.order_by_key(|survivor| survivor.0.new_id);

        let ring = alternate_zones(&config.initial_nodes);
        let sessions_max = config.partitions.sessions_max;
        let (inventories, details): (Vec<_>, Vec<_>) =
            survivors.iter().map(|survivor| (&survivor.0, &survivor.1)).unzip();
        let removed = check_ids(config, &inventories)?;
        check_same_cluster(&inventories, &details)?;

        let choices = choose_copies(&survivors, &ring, config.replicas);
        let conditions = choices.iter().map(|choice| choice.condition).collect();
        let doubts_of = |&Choice { commands_skipped, differs, .. }: &Choice| Doubts { commands_skipped, differs };
        let doubts = choices.iter().map(doubts_of).collect();
        let passed_over = (0..choices.len()).filter(|index| choices[*index].has_newer_quarantined_copy).collect();
        let partitions = choices.into_iter().map(|choice| (choice.range, choice.nodes)).collect();

        let application_version = details.iter().map(|details| details.application_version).max().unwrap_or(0);
        let replay =
            Replay { has_all_logs: details.iter().all(|details| details.has_log), application_version, doubts };
        let stores = inventories.iter().map(|inventory| (inventory.new_id, inventory.checksum())).collect();
        let generation = first_generation(&inventories, &details);
        let checksum = checksum(KIND, &encode(&(&ring, config.replicas, sessions_max, &stores, generation)));
        let origin = Origin { ring, removed, replicas: config.replicas, checksum, generation, partitions };
        let additions = Additions { passed_over, names: format_names(&names_of(&config.initial_nodes)) };
        Ok(RecoveryPlan(Plan { origin, conditions, sessions_max, stores }, replay, additions))
    }

    /// Returns the partitions of the recovered cluster, in the order of their keys. They cover all keys.
    pub fn ranges(&self) -> impl Iterator<Item = RecoveredRange<'_>> {
        let partitions = self.0.origin.partitions.iter().zip(&self.0.conditions).enumerate();
        partitions.map(|(index, ((range, nodes), &condition))| {
            let Doubts { commands_skipped, differs } = self.1.doubts.get(index).copied().unwrap_or_default();
            let has_newer_quarantined_copy = self.2.passed_over.contains(&index);
            RecoveredRange { range, nodes, condition, commands_skipped, differs, has_newer_quarantined_copy }
        })
    }

    /// Rewrites the store of the stopped node that has the new id `node`, in one atomic and durable write. This **deletes the
    /// store's copies that the plan has not chosen**, and the store can no longer be used in the old cluster. Applying the same
    /// plan again has no effect.
    ///
    /// # Errors
    /// Returns an error if the plan does not list the node, if the store has changed since it was inspected, or if it fails.
    pub fn apply(&self, node: NodeId, store: &impl PartitionStore) -> Result<(), RecoveryError> {
        self.rewrite(node, store)
    }

    /// Replays the writes that [`Survivor::inspect_with_log`] has found, and then rewrites the store like
    /// [`apply`](RecoveryPlan::apply). The store is dropped afterwards, and the log is not changed. After a crash, repeat the call. The
    /// store cannot be used in any cluster until then.
    ///
    /// # Errors
    /// Returns the errors of `apply` and of `inspect_with_log`.
    pub fn apply_with_log(
        &self,
        node: NodeId,
        store: impl PartitionStore,
        log_dir: impl AsRef<Path>,
    ) -> Result<(), RecoveryError> {
        let inspected = *self.0.stores.get(&node).ok_or(RecoveryError::UnknownNode(node))?;
        if load_records(store.records()?)?.owner == Some(node) {
            return self.rewrite(node, &store);
        }
        let (Survivor(inventory, ..), mut tails) = Survivor::read(node, &store, Some(log_dir.as_ref()))?;
        if inventory.checksum() != inspected {
            return Err(RecoveryError::StoreChanged(node));
        }

        // A copy that is about to be deleted may be too damaged for its commands, so it is not replayed.
        let mut kept = Unclaimed::all();
        for other in self.ranges().filter(|other| !other.nodes.contains(&node)) {
            kept.claim(other.range);
        }
        for replica in inventory.replicas.iter().filter(|replica| kept.claim(&replica.descriptor.range).is_empty()) {
            tails.remove(&replica.descriptor.group);
        }

        let (local, _) = Local::load_for_replay(inventory.old_id, Box::new(store))?;
        tails.iter().try_for_each(|(group, tail)| local.replay(*group, &tail.replayable))?;
        self.replace_contents(node, local.store())
    }

    fn rewrite(&self, node: NodeId, store: &dyn PartitionStore) -> Result<(), RecoveryError> {
        let inspected = *self.0.stores.get(&node).ok_or(RecoveryError::UnknownNode(node))?;
        let loaded = load_records(store.records()?)?;
        if (loaded.owner, loaded.recovery) == (Some(node), Some(self.0.origin.checksum)) {
            return Ok(store.sync()?);
        }
        if Inventory::new(node, &loaded).is_none_or(|inventory| inventory.checksum() != inspected) {
            return Err(RecoveryError::StoreChanged(node));
        }

        self.replace_contents(node, store)
    }

    /// The caller must have checked that this is the store that was inspected.
    fn replace_contents(&self, node: NodeId, store: &dyn PartitionStore) -> Result<(), RecoveryError> {
        let records = store.records()?;
        let loaded = load_records(records.clone())?;

        let mut changes: OrderedMap<Bytes, Option<Bytes>> = records.into_iter().map(|(key, _)| (key, None)).collect();
        changes.extend(self.initial_records(node, &loaded)?.into_iter().map(|(key, value)| (key, Some(value))));
        let (mut batch, mut foreign) = (store.begin()?, Unclaimed::all());
        for own in self.ranges().filter(|own| own.nodes.contains(&node) && own.condition != Condition::Lost) {
            foreign.claim(own.range);
        }
        foreign.into_ranges().try_for_each(|range| batch.clear(&range))?;
        batch.commit(&changes.into_iter().map(|(key, value)| RecordChange { key, value }).collect::<Vec<_>>())?;
        Ok(store.sync()?)
    }

    /// Encodes the plan, so that you can copy it to each node.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        seal(KIND, &self.0, (&self.1, &self.2))
    }

    /// Decodes the result of [`to_bytes`](RecoveryPlan::to_bytes).
    ///
    /// # Errors
    /// Returns [`RecoveryError::Corrupt`] if the bytes have changed.
    pub fn from_bytes(bytes: &[u8]) -> Result<RecoveryPlan, RecoveryError> {
        unseal(KIND, bytes).map(|(plan, replay, additions)| RecoveryPlan(plan, replay, additions))
    }

    /// Returns the records that the node would write if it bootstrapped the new cluster with an empty store, and
    /// the marks of its quarantined copies.
    fn initial_records(&self, node: NodeId, old: &Loaded) -> io::Result<Vec<(Bytes, Bytes)>> {
        let (local, _) = Local::load(node, true, Box::new(MemoryStore::default()))?;

        // The version in an old mark means nothing in the new cluster. A dispute must not end merely because the other
        // side of it has not survived.
        for own in self.ranges().filter(|own| own.differs && own.nodes.contains(&node)) {
            let mark = old.marks.of(own.range);
            let reason = mark.reason.filter(|_| mark.is_faulty()).unwrap_or(QuarantineReason::Differs);
            local.quarantine(own.range, reason, &mark.error);
        }

        // The settings may still list the addresses of the old nodes, for which a single survivor would otherwise wait.
        let old_names = old.metadata.manifest.as_ref().map_or(&old.seen_names, |manifest| &manifest.controls.names);
        let mut names = old.seen_names.clone();
        for (node, address) in old.seen_head.iter().flat_map(|head| head.addresses()) {
            names.insert(node, old_names.get(&node).cloned().unwrap_or_else(|| address.to_string()));
        }
        names.retain(|node, _| self.0.origin.removed.contains(node));
        names.extend(self.2.names.clone());

        local.write(|transaction| {
            let catalog = self.0.origin.catalog();
            let head = catalog.head.clone();
            transaction.bootstrap(catalog, self.0.sessions_max);
            transaction.store_seen_head(&head, &names);

            transaction.store_recovery(self.0.origin.checksum);
            if self.1.application_version > 0 {
                let promised = Versions { application: self.1.application_version, ..Versions::default() };
                transaction.store_metadata(&NodeMetadata { promised, manifest: None });
            }
            Ok(())
        })?;
        local.store().records()
    }
}

/// Shows the number of partitions, and one line for each partition that may lose writes or have wrong data.
impl fmt::Display for RecoveryPlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |condition| self.ranges().filter(|partition| partition.condition == condition).count();
        let [majority, minority, lost] = [Condition::Majority, Condition::Minority, Condition::Lost].map(count);
        write!(
            f,
            "Partitions with a surviving majority: {majority}, with a minority: {minority}, without a copy: {lost}"
        )?;
        if majority > 0 && !self.1.has_all_logs {
            write!(
                f,
                "\nA majority has all acknowledged writes only if it had a leader and was then shut down cleanly"
            )?;
        }
        write_losses(f, &Vec::from_iter(self.ranges()))
    }
}

/// Starts a new line for each possible loss.
pub(super) fn write_losses(f: &mut fmt::Formatter<'_>, ranges: &[RecoveredRange<'_>]) -> fmt::Result {
    for RecoveredRange { range, .. } in ranges.iter().filter(|partition| partition.differs) {
        write!(
            f,
            "\n{range} may have wrong data, and stays quarantined, because all of its copies were damaged or \
             differed from the other replicas"
        )?;
    }
    for RecoveredRange { range, .. } in ranges.iter().filter(|partition| partition.has_newer_quarantined_copy) {
        write!(f, "\n{range} uses an older copy, because its newest copy is quarantined")?;
    }
    ranges.iter().try_for_each(|&RecoveredRange { range, condition, commands_skipped, .. }| match condition {
        Condition::Majority | Condition::Minority if commands_skipped > 0 => {
            write!(
                f,
                "\n{range} may lose acknowledged writes, and skips {commands_skipped} commands that cannot be replayed"
            )
        }
        Condition::Majority => Ok(()),
        Condition::Minority => write!(f, "\n{range} may lose acknowledged writes"),
        Condition::Lost => write!(f, "\n{range} loses all of its data"),
    })
}

/// Checks the ids of the survivors, which are sorted. Returns the ids of the old cluster.
fn check_ids(config: &ClusterConfig, inventories: &[&Inventory]) -> Result<BTreeSet<NodeId>, RecoveryError> {
    let listed: BTreeSet<u64> = config.initial_nodes.iter().map(|node| node.id.0).collect();
    let new_ids: Vec<u64> = inventories.iter().map(|inventory| inventory.new_id.0).collect();
    if !listed.iter().eq(&new_ids) {
        let listed = Vec::from_iter(listed);
        return Err(RecoveryError::Config(format!(
            "initial_nodes has the ids {listed:?}, but the survivors have the new ids {new_ids:?}; list each survivor once"
        )));
    }
    let used: BTreeSet<NodeId> = inventories.iter().flat_map(|inventory| &inventory.used_ids).copied().collect();
    if let Some(inventory) = inventories.iter().find(|inventory| used.contains(&inventory.new_id)) {
        return Err(RecoveryError::NodeIdUsed(inventory.new_id));
    }
    let mut seen = BTreeSet::new();
    match inventories.iter().map(|inventory| inventory.old_id).find(|id| !seen.insert(*id)) {
        Some(id) => Err(RecoveryError::DuplicateStore(id)),
        None => Ok(used),
    }
}

/// Checks that there is at least one replica, and that all replicas descend from the same bootstrap or recovery.
fn check_same_cluster(inventories: &[&Inventory], details: &[&Details]) -> Result<(), RecoveryError> {
    let stores = || inventories.iter().zip(details);
    let generation_of = |inventory: &Inventory| Some(inventory.replicas.first()?.descriptor.generation);
    inventories.iter().copied().find_map(generation_of).ok_or(RecoveryError::NoData)?;

    for (index, (first, first_details)) in stores().enumerate() {
        for (second, second_details) in stores().skip(index + 1) {
            let generations = generation_of(first).zip(generation_of(second));
            let is_same = match first_details.identity.zip(second_details.identity) {
                Some((first, second)) => first == second,
                None => generations.is_none_or(|(first, second)| have_same_origin(first, second)),
            };

            if !is_same {
                return Err(RecoveryError::DifferentClusters(first.old_id, second.old_id));
            }
        }
    }
    Ok(())
}

/// The time comes from the survivors, so that the same survivors always give the same plan.
fn first_generation(inventories: &[&Inventory], details: &[&Details]) -> u64 {
    let replicas = inventories.iter().flat_map(|inventory| &inventory.replicas);
    let known = replicas.map(|replica| replica.descriptor.generation).max();
    let micros = details.iter().map(|details| details.micros).max();

    generation_after(known.unwrap_or(0), micros.unwrap_or(0))
}
