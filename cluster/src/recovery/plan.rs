//! Chooses the newest copy of every key, and rewrites a store so that it bootstraps the new cluster with those copies.

use super::coverage::Unclaimed;
use super::survivor::{Details, Inventory, LogEnd, StoredReplica, Survivor};
use super::{RecoveryError, checksum, seal, unseal};
use crate::catalog::{Origin, Versions, alternate_zones, round_robin};
use crate::codec::encode;
use crate::config::{ClusterConfig, NodeSpec, REPLICAS_MAX};
use crate::local::{Local, Standing, load_records};
use crate::range::KeyRange;
use crate::store::{PartitionStore, RecordChange};
use crate::testing::MemoryStore;
use bytes::Bytes;
use raftyard_node::NodeId;
use raftyard_raft::planted::{Bug, planted};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fmt, io};

const KIND: &str = "recovery plan";
/// The bits of a generation above this many identify the recovery that has created the cluster, and are zero in any other cluster.
/// The generations of two clusters cannot be compared.
const GENERATION_BITS: u32 = 32;

/// The partitions of a recovered cluster, and the nodes that have their data. Print the plan to see what may be lost.
#[derive(Clone, Debug)]
pub struct RecoveryPlan(Plan, Replay);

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
    stores: BTreeMap<NodeId, u32>,
}

/// A partition of the recovered cluster.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct RecoveredRange<'a> {
    /// The partition's keys.
    pub range: &'a KeyRange,
    /// The new ids of the nodes that keep their copy of the keys. All other nodes delete their copies.
    pub nodes: &'a [NodeId],
    /// How much of the old partition has survived.
    pub condition: Condition,
    /// The number of commands that a survivor's log has after the chosen copy, and that cannot be replayed. They are or follow a
    /// split or a merge, or the log was compacted beyond the store's position. They may include acknowledged writes.
    pub commands_skipped: u64,
    /// Whether the newest copy differed from the other replicas in the partition's last comparison. It may have wrong data.
    pub differs: bool,
}

/// How much of a partition has survived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Condition {
    /// A majority of the voters that the newest copy lists have survived. The copy has all acknowledged writes if their logs
    /// were read and no commands are skipped, or if the partition had a leader among them when they were shut down. Otherwise it may
    /// lack the latest writes.
    Majority,
    /// The newest copy may lack acknowledged writes.
    Minority,
    /// No copy has survived. The partition starts empty.
    Lost,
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
        survivors.sort_by_key(|survivor| survivor.0.new_id);
        let (inventories, details): (Vec<_>, Vec<_>) =
            survivors.into_iter().map(|survivor| (survivor.0, survivor.1)).unzip();
        let removed = check_ids(config, &inventories)?;
        check_same_cluster(&inventories, &details)?;
        let (ring, sessions_max) = (alternate_zones(&config.initial_nodes), config.partitions.sessions_max);
        let (partitions, (conditions, doubts)) =
            choose_copies(&inventories, &details, &ring, config.replicas).into_iter().unzip();
        let application_version = details.iter().map(|details| details.application_version).max().unwrap_or(0);
        let replay =
            Replay { has_all_logs: details.iter().all(|details| details.has_log), application_version, doubts };
        let stores = inventories.iter().map(|inventory| (inventory.new_id, inventory.checksum())).collect();
        let checksum = checksum(KIND, &encode(&(&ring, config.replicas, sessions_max, &stores)));
        let generation = u64::from(checksum >> 1 | 1) << GENERATION_BITS;
        let origin = Origin { ring, removed, replicas: config.replicas, checksum, generation, partitions };
        Ok(RecoveryPlan(Plan { origin, conditions, sessions_max, stores }, replay))
    }

    /// Returns the partitions of the recovered cluster, in the order of their keys. They cover all keys.
    pub fn ranges(&self) -> impl Iterator<Item = RecoveredRange<'_>> {
        let partitions = self.0.origin.partitions.iter().zip(&self.0.conditions).enumerate();
        partitions.map(|(index, ((range, nodes), &condition))| {
            let Doubts { commands_skipped, differs } = self.1.doubts.get(index).copied().unwrap_or_default();
            RecoveredRange { range, nodes, condition, commands_skipped, differs }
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
        let (Survivor(inventory, _), tails) = Survivor::read(node, &store, Some(log_dir.as_ref()))?;
        if inventory.checksum() != inspected {
            return Err(RecoveryError::StoreChanged(node));
        }
        let (local, _) = Local::load_for_replay(inventory.old_id, Box::new(store))?;
        tails.iter().try_for_each(|(group, tail)| local.replay(*group, &tail.replayable))?;
        self.rewrite(node, &*local.store)
    }

    fn rewrite(&self, node: NodeId, store: &dyn PartitionStore) -> Result<(), RecoveryError> {
        let inspected = *self.0.stores.get(&node).ok_or(RecoveryError::UnknownNode(node))?;
        let records = store.records()?;
        let loaded = load_records(records.clone())?;
        if (loaded.owner, loaded.recovery) == (Some(node), Some(self.0.origin.checksum)) {
            return Ok(store.sync()?);
        }
        if Inventory::new(node, &loaded).is_none_or(|inventory| inventory.checksum() != inspected) {
            return Err(RecoveryError::StoreChanged(node));
        }
        let mut changes: BTreeMap<Bytes, Option<Bytes>> = records.into_iter().map(|(key, _)| (key, None)).collect();
        changes.extend(self.initial_records(node)?.into_iter().map(|(key, value)| (key, Some(value))));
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
        seal(KIND, &self.0, &self.1)
    }

    /// Decodes the result of [`to_bytes`](RecoveryPlan::to_bytes).
    ///
    /// # Errors
    /// Returns [`RecoveryError::Corrupt`] if the bytes have changed.
    pub fn from_bytes(bytes: &[u8]) -> Result<RecoveryPlan, RecoveryError> {
        unseal(KIND, bytes).map(|(plan, replay)| RecoveryPlan(plan, replay))
    }

    /// Returns the records that the node would write if it bootstrapped the new cluster with an empty store.
    fn initial_records(&self, node: NodeId) -> io::Result<Vec<(Bytes, Bytes)>> {
        let (local, _) = Local::load(node, true, Box::new(MemoryStore::default()))?;
        local.write(|transaction| {
            transaction.bootstrap(self.0.origin.catalog(), self.0.sessions_max);
            transaction.store_recovery(self.0.origin.checksum);
            if self.1.application_version > 0 {
                let promised = Versions { application: self.1.application_version, ..Versions::default() };
                transaction.store_standing(&Standing { promised, charter: None });
            }
            Ok(())
        })?;
        local.store.records()
    }
}

/// Shows the number of partitions, and one line for each partition without a majority.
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
        for RecoveredRange { range, .. } in self.ranges().filter(|partition| partition.differs) {
            write!(f, "\n{range} may have wrong data, because its newest copy differed from the other replicas")?;
        }
        self.ranges().try_for_each(|RecoveredRange { range, condition, commands_skipped, .. }| match condition {
            Condition::Majority | Condition::Minority if commands_skipped > 0 => {
                write!(f, "\n{range} may lose acknowledged writes, and skips {commands_skipped} commands that cannot be replayed")
            }
            Condition::Majority => Ok(()),
            Condition::Minority => write!(f, "\n{range} may lose acknowledged writes"),
            Condition::Lost => write!(f, "\n{range} loses all of its data"),
        })
    }
}

/// Checks the ids of the survivors, which are sorted. Returns the ids of the old cluster.
fn check_ids(config: &ClusterConfig, inventories: &[Inventory]) -> Result<BTreeSet<NodeId>, RecoveryError> {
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
fn check_same_cluster(inventories: &[Inventory], details: &[Details]) -> Result<(), RecoveryError> {
    let mut identities =
        inventories.iter().zip(details).filter_map(|(inventory, details)| Some((inventory.old_id, details.identity?)));
    if let Some((first, identity)) = identities.next()
        && let Some((node, _)) = identities.find(|(_, other)| *other != identity)
    {
        return Err(RecoveryError::DifferentClusters(first, node));
    }
    let cluster_of = |inventory: &Inventory| {
        Some((inventory.old_id, inventory.replicas.first()?.descriptor.generation >> GENERATION_BITS))
    };
    let mut clusters = inventories.iter().filter_map(cluster_of);
    let (first, cluster) = clusters.next().ok_or(RecoveryError::NoData)?;
    match clusters.find(|(_, other)| *other != cluster) {
        Some((node, _)) => Err(RecoveryError::DifferentClusters(first, node)),
        None => Ok(()),
    }
}

/// A range and its nodes.
type Placed = (KeyRange, Vec<NodeId>);

/// Returns ranges that cover all keys, in ascending order.
///
/// A key's partition gets a higher generation whenever the key changes its group, so the generation and the log position order all
/// copies of a key. The term comes before the index, as in an election, because replayed entries need not be committed. An outdated replica
/// therefore contributes only those keys of which no newer copy has survived. Among the copies at one position, those that are known to
/// differ come last.
fn choose_copies(
    inventories: &[Inventory],
    details: &[Details],
    ring: &[NodeSpec],
    replicas: usize,
) -> Vec<(Placed, (Condition, Doubts))> {
    let (mut copies, mut hosts, mut logs) = (BTreeMap::new(), BTreeSet::new(), BTreeMap::<_, Vec<LogEnd>>::new());
    let has_terms =
        inventories.iter().zip(details).all(|(inventory, details)| inventory.replicas.len() == details.ends.len());
    let differing: BTreeSet<_> = details.iter().flat_map(|details| &details.differing).collect();
    for (inventory, details) in inventories.iter().zip(details) {
        for (index, replica @ StoredReplica { descriptor, applied, members }) in inventory.replicas.iter().enumerate() {
            let end = if has_terms { details.ends[index].clone() } else { LogEnd::default() };
            let generation = if planted(Bug::RecoveryIgnoresGeneration) { 0 } else { descriptor.generation };
            let differs = members
                .configuration
                .member_on(inventory.old_id)
                .is_some_and(|own| differing.contains(&(descriptor.group, own.replica)));
            let version = Reverse((generation, end.term, *applied, descriptor.group, !differs));
            copies.entry(version).or_insert((replica, Vec::new())).1.push(inventory.new_id);
            logs.entry(descriptor.group).or_default().push(end);
            hosts.insert((descriptor.group, Some(inventory.old_id)));
        }
    }
    let (mut unclaimed, mut chosen) = (Unclaimed::all(), Vec::new());
    for (Reverse((_, term, applied, group, is_sound)), (StoredReplica { descriptor, members, .. }, mut nodes)) in copies
    {
        // The longest log need not belong to the chosen copy, and it may list members that no store has yet.
        let logs = logs[&group].iter().filter(|log| log.last >= (term, applied));
        let skipped = logs.clone().filter(|log| log.last > (term, applied)).map(|log| log.skipped).max().unwrap_or(0);
        let has_majority = logs.filter_map(|log| log.members.as_ref()).chain([members]).all(|members| {
            members.configuration.has_quorum(|id| hosts.contains(&(group, members.configuration.node_of(id))))
        });
        // This spreads the leaders.
        let first = chosen.len() % nodes.len();
        nodes.rotate_left(first);
        nodes.truncate(REPLICAS_MAX);
        for range in unclaimed.claim(&descriptor.range) {
            let is_current = has_majority && range == descriptor.range;
            let condition = if is_current { Condition::Majority } else { Condition::Minority };
            chosen
                .push(((range, nodes.clone()), (condition, Doubts { commands_skipped: skipped, differs: !is_sound })));
        }
    }
    let lost = unclaimed.into_ranges().enumerate();
    chosen.extend(
        lost.map(|(index, range)| ((range, round_robin(ring, index, replicas)), (Condition::Lost, Doubts::default()))),
    );
    chosen.sort_by(|((left, _), _), ((right, _), _)| left.start.cmp(&right.start));
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::Members;
    use crate::range::Descriptor;
    use raftyard_raft::{Configuration, GroupId, LogIndex, Member, ReplicaId, Term};

    fn members(nodes: [u64; 3]) -> Members {
        let voters = nodes.map(|node| Member { replica: ReplicaId(node), node: NodeId(node) });
        Members::initial(Configuration::new(voters.to_vec()).unwrap())
    }

    /// Chooses among the copies of nodes 2 and 3. Each has the index that its replay reaches, its last index and its log's members.
    fn choose(logs: [(u64, u64, Option<Members>); 2]) -> (Condition, u64) {
        let survivor = |(node, (applied, last, logged)): (u64, (u64, u64, _))| {
            let descriptor = Descriptor { group: GroupId(2), range: KeyRange::default(), generation: 1, next: None };
            let replicas = vec![StoredReplica { descriptor, members: members([1, 2, 3]), applied: LogIndex(applied) }];
            let end =
                LogEnd { term: Term(1), skipped: last - applied, last: (Term(1), LogIndex(last)), members: logged };
            (
                Inventory { new_id: NodeId(node + 10), old_id: NodeId(node), used_ids: BTreeSet::new(), replicas },
                Details { has_log: true, ends: vec![end], ..Details::default() },
            )
        };
        let (inventories, details): (Vec<_>, Vec<_>) = (2..).zip(logs).map(survivor).unzip();
        let (condition, doubts) = choose_copies(&inventories, &details, &[], 3)[0].1;
        (condition, doubts.commands_skipped)
    }

    #[test]
    fn skipped_commands_count_if_their_log_ends_after_the_chosen_copy() {
        assert_eq!(choose([(9, 30, None), (15, 15, None)]), (Condition::Majority, 21));
        assert_eq!(choose([(9, 15, None), (15, 15, None)]), (Condition::Majority, 0));
    }

    #[test]
    fn a_majority_must_also_hold_among_the_members_that_only_a_log_lists() {
        assert_eq!(choose([(20, 20, Some(members([1, 2, 4]))), (15, 15, None)]).0, Condition::Minority);
        assert_eq!(choose([(20, 20, Some(members([2, 3, 4]))), (15, 15, None)]).0, Condition::Majority);
    }
}
