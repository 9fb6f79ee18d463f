//! The invariants of partitions, which are checked after every write to a store.

use super::Partitions;
use super::flaws::is_hidden;
use super::life::Story;
use super::lost_majority::Loss;
use super::parts::has_aimed_crashes;
use super::store::Unchecked;
use crate::world::{Event, World};
use bytes::Bytes;
use raftyard_cluster::simulation::{DedupTables, StoredPartition, stored_catalog_members, stored_partitions};
use raftyard_cluster::{Descriptor, KeyRange, PartitionStore};
use raftyard_raft::{Configuration, GroupId, LogIndex, NodeId, Raft, ReplicaId, Role, Term};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const CATALOG: GroupId = GroupId(1);
/// The shares of a node's splits and of its merges that a crash follows at once. Merges are much rarer.
const SPLIT_CRASH_PERCENT: u64 = 10;
const MERGE_CRASH_PERCENT: u64 = 60;

type Pairs = Vec<(Bytes, Bytes)>;

/// What has been observed of the partitions on all nodes.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// The most advanced state of each partition on any node.
    newest: BTreeMap<GroupId, StoredPartition>,
    ranges: BTreeMap<(GroupId, u64), KeyRange>,
    /// The data of each partition at each position, before and after the installation of an import.
    data: BTreeMap<(GroupId, LogIndex, bool), Pairs>,
    dedup: BTreeMap<(GroupId, LogIndex), DedupTables>,
    full: BTreeMap<(GroupId, LogIndex), bool>,
    leaders: BTreeMap<(GroupId, Term), ReplicaId>,
    /// The partitions in each node's store at the last check.
    hosted: BTreeMap<usize, BTreeMap<GroupId, StoredPartition>>,
    /// The nodes whose stores had the catalog at the last check, each with its replica according to that catalog.
    catalog_hosts: BTreeMap<usize, Option<ReplicaId>>,
    /// The nodes whose stores have named them as the only voter of the catalog, as after the other nodes were drained.
    lone_voters: BTreeSet<usize>,
    /// The groups that a node has deleted. Their replicas may outlive their data until the removal is durable. The value is
    /// the id of the replica at the last deletion, if the node had a replica.
    deleted: BTreeMap<(usize, GroupId), Option<ReplicaId>>,
    /// The replica that last ran over a node's data of a partition. The data does not name that replica if it is from a snapshot
    /// that is older than the replica's membership.
    last_replicas: BTreeMap<(usize, GroupId), ReplicaId>,
    /// The partitions that each node has ever stored.
    ever_hosted: BTreeSet<(usize, GroupId)>,
}

impl Ownership {
    /// Checks that a generation of a partition has only one range.
    pub(super) fn expect(&mut self, descriptor: &Descriptor) -> Result<(), String> {
        let known = self
            .ranges
            .entry((descriptor.group(), descriptor.generation()))
            .or_insert_with(|| descriptor.range().clone());
        if known == descriptor.range() { Ok(()) } else { Err(format!("{descriptor:?} has also had the range {known}")) }
    }

    /// Returns the latest partition that has started at a key.
    pub(super) fn group_at(&self, start: &[u8]) -> Option<GroupId> {
        let descriptors = self.newest.values().map(|partition| &partition.descriptor);
        descriptors.filter(|own| own.range().start == start).max_by_key(|own| own.generation()).map(Descriptor::group)
    }

    pub(super) fn newest(&self) -> impl Iterator<Item = &StoredPartition> {
        self.newest.values()
    }

    /// The partitions that owned keys on each node at its last check.
    pub(super) fn copies(&self) -> impl Iterator<Item = (usize, &StoredPartition)> {
        let all = self.hosted.iter().flat_map(|(node, hosted)| hosted.values().map(|partition| (*node, partition)));
        all.filter(|(_, partition)| partition.owns_keys)
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.newest.remove(&group);
    }

    pub(super) fn forget_data(&mut self) {
        self.data.clear();
        self.dedup.clear();
        self.full.clear();
    }

    /// Checks that every key has an owner, by following the partitions' references to their right neighbours. An owner may be frozen.
    fn check_no_gaps(&self, loss: &Loss) -> Result<(), String> {
        if loss.is_unrecovered() {
            return Ok(());
        }

        let mut current = self.newest().filter(|partition| !loss.has_replaced(&partition.descriptor));
        let mut owner = current.find(|partition| partition.descriptor.range().start.is_empty());
        while let Some(left) = owner {
            owner = left.next.and_then(|next| self.newest.get(&next));
            // A child is observed only when one of its members has applied the split.
            let is_unobserved = left.next.is_some() && owner.is_none();
            let next_start = owner.map(|right| &right.descriptor.range().start);
            if !is_unobserved && left.descriptor.range().end.as_ref() != next_start {
                return Err(format!("the keys after {:?} have no owner; its neighbour is {owner:?}", left.descriptor));
            }
        }
        Ok(())
    }

    /// Checks that no key has two partitions that serve it.
    fn check_owners(&self, loss: &Loss) -> Result<(), String> {
        let mut serving: Vec<_> = self
            .newest
            .values()
            .filter(|partition| !partition.is_frozen && !loss.has_replaced(&partition.descriptor))
            .map(|partition| &partition.descriptor)
            .collect();
        serving.sort_by_key(|descriptor| &descriptor.range().start);
        match serving.windows(2).find(|pair| pair[0].range().overlaps(pair[1].range())) {
            Some(pair) => Err(format!("two partitions serve the same keys: {pair:?}")),
            None => Ok(()),
        }
    }

    fn observe(&mut self, partition: &StoredPartition, pairs: Pairs) -> Result<(), String> {
        let (group, index) = (partition.descriptor.group(), partition.position.index);
        self.expect(&partition.descriptor)?;
        if index == LogIndex(1) && partition.members.is_joint() {
            return Err(format!("partition {group} starts with a joint configuration"));
        }
        if *self.data.entry((group, index, partition.has_uncommitted_data)).or_insert_with(|| pairs.clone()) != pairs {
            return Err(format!("two replicas of partition {group} have different data at index {index}"));
        }
        if *self.full.entry((group, index)).or_insert(partition.is_full) != partition.is_full {
            return Err(format!("two replicas disagree whether partition {group} is full at index {index}"));
        }
        if self.newest.get(&group).is_none_or(|newest| newest.position.index < index) {
            self.newest.insert(group, partition.clone());
        }
        Ok(())
    }
}

impl Partitions {
    /// Checks that a group has at most one leader per term.
    pub(crate) fn observe_role(&mut self, raft: &Raft) -> Result<(), String> {
        let (group, term, replica) = (raft.group(), raft.term(), raft.replica());
        if raft.role() == Role::Leader && *self.ownership.leaders.entry((group, term)).or_insert(replica) != replica {
            return Err(format!("group {group} term {term} has two leaders"));
        }

        let observer = self.observer.as_mut().filter(|_| raft.role() == Role::Leader);
        observer.map_or(Ok(()), |observer| observer.observe_leader(raft))
    }
}

impl World {
    pub(super) fn stored_partitions(&self, node: usize) -> BTreeMap<GroupId, StoredPartition> {
        partitions_of(self.nodes[node].machines.lock().store.records().expect("the store is in memory"))
    }

    /// Checks a node's store if it has changed.
    pub(crate) fn check_store(&mut self, node: usize) -> Result<(), String> {
        if self.shape.cluster.is_none() {
            return Ok(());
        }
        self.check_copies()?;
        let store = self.nodes[node].machines.lock().store.clone();
        self.coverage.record_many("read outlived its range", store.take_outdated_reads());
        if let Some(fault) = store.take_fault() {
            self.handle_store_fault(node, fault);
        }
        let Some(unchecked) = store.take_unchecked() else { return Ok(()) };
        let records = store.records().expect("the store is in memory");
        let (hosted, mut pairs) = (partitions_of(records.clone()), store.current().pairs());
        pairs.retain(|key, _| !is_hidden(key));
        self.check_successors(node, &hosted)?;
        self.check_deletions(node, &hosted)?;
        let is_snapshot = unchecked.is_snapshot;
        self.record_changes(node, &hosted, unchecked);
        self.check_flaws(node, &hosted, is_snapshot)?;
        self.record_catalog(node, &records);
        // A node with a new disk bootstraps again, and its peers ignore it.
        let owners: Vec<_> =
            hosted.values().filter(|partition| partition.owns_keys && !self.nodes[node].lost).collect();
        for (index, partition) in owners.iter().enumerate() {
            let range = partition.descriptor.range();
            if let Some(other) = owners[..index].iter().find(|other| other.descriptor.range().overlaps(range)) {
                return Err(format!("node {}: {:?} overlaps {:?}", node + 1, partition.descriptor, other.descriptor));
            }
            self.check_merge_was_confirmed(node, partition)?;
            self.check_dedup(partition)?;
            self.coverage.record_many("partition marked as full", partition.is_full.into());
            self.partitions
                .ownership
                .observe(partition, pairs.extract_if(.., |key, _| range.contains(key)).collect())?;
        }
        if let Some((key, _)) = pairs.pop_first().filter(|_| !self.nodes[node].lost) {
            return Err(format!("node {}: key {key:?} belongs to none of its partitions", node + 1));
        }
        self.record_hosted(node, hosted);
        self.partitions.ownership.check_owners(&self.partitions.loss)?;
        self.partitions.ownership.check_no_gaps(&self.partitions.loss)?;
        self.check_releases(node, &records)?;

        // A rehearsal expects the newest copy of each key, which may be quarantined.
        let has_victim = self.partitions.shared.borrow().victim.is_some();
        if has_victim { Ok(()) } else { self.maybe_rehearse_recovery(node) }
    }

    /// Checks that the records of all replicas yield the same exactly-once commands at one position.
    fn check_dedup(&mut self, partition: &StoredPartition) -> Result<(), String> {
        // A flawed store returns other responses.
        if self.partitions.shared.borrow().victim.is_some() {
            return Ok(());
        }
        self.coverage.record_many("sessions read from the journal", partition.uses_journal.into());

        let group = partition.descriptor.group();
        let index = partition.position.index;
        let known = self.partitions.ownership.dedup.entry((group, index)).or_insert_with(|| partition.dedup.clone());
        if *known != partition.dedup {
            return Err(format!("two replicas of partition {group} remember different commands at index {index}"));
        }
        Ok(())
    }

    /// If `node` is the first to commit a merge, checks that the target's other members have the source.
    fn check_merge_was_confirmed(&self, node: usize, target: &StoredPartition) -> Result<(), String> {
        let (Ownership { newest, hosted, .. }, group) = (&self.partitions.ownership, target.descriptor.group());
        let Some(before) = newest.get(&group).filter(|before| before.position.index < target.position.index) else {
            return Ok(());
        };
        let has_grown =
            before.descriptor.range().end.as_ref().is_some_and(|end| target.descriptor.range().contains(end));
        let Some(source) = before.next.filter(|_| has_grown) else { return Ok(()) };
        for member in before.members.members().iter().filter(|member| target.members.members().contains(member)) {
            let other = member.node.0 as usize - 1;
            let is_excused = other == node || self.nodes[other].corrupted || self.nodes[other].lost;
            if !is_excused && hosted.get(&other).is_none_or(|stored| !stored.contains_key(&source)) {
                return Err(format!("partition {group} absorbs partition {source}, which node {} lacks", member.node));
            }
        }
        Ok(())
    }

    /// Checks that a node whose disk is intact does not delete a voter of a partition that still serves. The cluster would replace that
    /// voter, so the checks after the storm cannot see the deletion.
    fn check_deletions(&self, node: usize, remaining: &BTreeMap<GroupId, StoredPartition>) -> Result<(), String> {
        let (Ownership { newest, hosted, .. }, host) = (&self.partitions.ownership, &self.nodes[node]);
        let before = hosted.get(&node).filter(|_| !host.corrupted && !host.lost).into_iter().flatten();
        for (group, deleted) in before.filter(|(group, _)| !remaining.contains_key(group)) {
            let is_overtaken =
                |newest: &StoredPartition| newest.descriptor.generation() > deleted.descriptor.generation();
            let has_missed_import =
                deleted.is_importing && !deleted.has_uncommitted_data && newest.get(group).is_some_and(is_overtaken);

            if let Some(member) = deleted.members.member_on(host.id)
                && !has_missed_import
                && !self.partitions.loss.has_replaced(&deleted.descriptor)
                && newest.get(group).is_some_and(|newest| !newest.is_frozen && newest.members.is_voter(member.replica))
            {
                return Err(format!("node {} deletes a voter of partition {group}", host.id));
            }
        }
        Ok(())
    }

    fn record_hosted(&mut self, node: usize, hosted: BTreeMap<GroupId, StoredPartition>) {
        let running = hosted.keys().filter_map(|group| self.nodes[node].core.as_ref()?.replica(*group));
        self.partitions.ownership.last_replicas.extend(running.map(|raft| ((node, raft.group()), raft.replica())));
        self.partitions.ownership.ever_hosted.extend(hosted.keys().map(|group| (node, *group)));
        self.partitions.ownership.hosted.insert(node, hosted);
    }

    /// Checks a replica of a settled status. The node may have lost or removed it since the catalog's leader replied.
    pub(super) fn check_has_had(&self, node: NodeId, group: GroupId) -> Result<(), String> {
        let has_had = self.partitions.ownership.ever_hosted.contains(&(node.0 as usize - 1, group));
        has_had
            .then_some(())
            .ok_or_else(|| format!("the status is settled, but node {node} has never had partition {group}"))
    }

    fn record_changes(&mut self, node: usize, hosted: &BTreeMap<GroupId, StoredPartition>, unchecked: Unchecked) {
        let before = self.partitions.ownership.hosted.remove(&node).unwrap_or_default();
        let Unchecked { writes, is_snapshot } = unchecked;
        let has_advanced = |(group, new): &(&GroupId, &StoredPartition)| {
            before.get(group).is_some_and(|old| old.position.index < new.position.index)
        };
        // A write that advances three or more neighbouring partitions stores their positions in one packed record.
        if writes == 1 && hosted.iter().filter(has_advanced).count() >= 3 {
            self.coverage.record("several partitions in one write");
        }
        for (group, partition) in before.iter().filter(|(group, _)| !hosted.contains_key(group)) {
            self.coverage.record("partition left a node");
            let member = partition.members.member_on(NodeId(node as u64 + 1)).map(|member| member.replica);
            self.record_deletion(node, *group, member);
        }
        let summary = |partition: &StoredPartition| {
            let StoredPartition { descriptor, members, owns_keys, is_frozen, is_idle, .. } = partition;
            (
                descriptor.clone(),
                members.clone(),
                [*owns_keys, *is_frozen, *is_idle, partition.has_uncommitted_data],
                (partition.quarantine, partition.is_unchecked_copy),
            )
        };
        for (group, new) in hosted.iter().filter(|(group, new)| before.get(group).map(summary) != Some(summary(new))) {
            self.log(|_| format!("node {} stores{}: {new:?}", node + 1, if is_snapshot { " a snapshot" } else { "" }));
            let (range, old) = (new.descriptor.range(), before.get(group));
            let has_shrunk =
                old.is_some_and(|old| range.end.as_ref().is_some_and(|end| old.descriptor.range().contains(end)));
            let is_resized = old.is_some_and(|old| old.descriptor.range() != range);
            if is_resized && !is_snapshot {
                match has_shrunk {
                    true => self.maybe_crash_soon(node, SPLIT_CRASH_PERCENT, "crash during a split"),
                    false => self.maybe_crash_soon(node, MERGE_CRASH_PERCENT, "crash during a merge"),
                }
            }

            match old {
                None if !is_snapshot => self.coverage.record("partition created"),
                Some(_) if !new.owns_keys => {
                    self.coverage.record(if is_snapshot { "merge skipped by a snapshot" } else { "partition absorbed" })
                }
                Some(old) if old.is_frozen && !new.is_frozen => self.coverage.record("merge aborted"),
                Some(_) if has_shrunk && is_snapshot => self.coverage.record("split skipped by a snapshot"),
                Some(old) if old.is_idle && !new.is_idle && !self.shape.scripted && self.rng.chance(4) => {
                    let mut shared = self.partitions.shared.borrow_mut();
                    let due = (!shared.is_over).then_some(*group);
                    shared.learners_due.extend(due);
                }
                _ => {}
            }
        }
    }

    /// Crashes a node that has just written a split or a merge, probably before it has synced that write.
    fn maybe_crash_soon(&mut self, node: usize, percent: u64, class: &'static str) {
        let may_crash = has_aimed_crashes(self.partitions.seed) && self.in_storm && !self.shape.scripted;
        if may_crash && self.rng.chance(percent) {
            self.coverage.record(class);
            let delay = self.rng.micros(1, 100);
            self.after(delay, Event::QuickRestart { node });
        }
    }

    fn record_catalog(&mut self, node: usize, records: &[(Bytes, Bytes)]) {
        let hosts = &mut self.partitions.ownership.catalog_hosts;
        if let Some(members) = stored_catalog_members(records).expect("the records are valid") {
            let id = NodeId(node as u64 + 1);
            if members.voters().all(|voter| voter.node == id) {
                self.partitions.ownership.lone_voters.insert(node);
            }

            let member = members.member_on(id).map(|member| member.replica);
            // The replica may have applied its own removal.
            let known = hosts.entry(node).or_default();
            *known = member.or(*known);
        } else if let Some(member) = hosts.remove(&node) {
            self.record_deletion(node, CATALOG, member);
        }
    }

    /// `member` is the node's replica according to the deleted data.
    fn record_deletion(&mut self, node: usize, group: GroupId, member: Option<ReplicaId>) {
        self.log(|_| format!("node {} deletes group {group}", node + 1));
        let running = self.nodes[node].core.as_ref().and_then(|cores| cores.replica(group)).map(Raft::replica);
        let last = self.partitions.ownership.last_replicas.remove(&(node, group));
        self.partitions.ownership.deleted.insert((node, group), running.or(member).or(last));
    }

    /// Checks that a node whose disks are intact has the data of all its replicas after a restart.
    pub(super) fn check_started(&mut self, node: usize) -> Result<(), String> {
        let hosted = self.stored_partitions(node);
        self.record_hosted(node, hosted);
        let deleted = &self.partitions.ownership.deleted;
        let is_excused = |group: GroupId| deleted.contains_key(&(node, group)) || self.nodes[node].corrupted;

        // A node that was rolled back keeps its partitions closed until it has withdrawn its promise.
        // The only voter of a catalog does so until the nodes in its settings have replied.
        let may_be_only_voter =
            node == 0 || self.nodes[node].is_foreign() || self.partitions.ownership.lone_voters.contains(&node);
        let is_closed = |reason: &str| {
            self.partitions.has_mixed_applications && reason.contains("application_version")
                || may_be_only_voter && reason.contains("the nodes in the settings")
        };

        // The only voter of a partition stays closed until its node has read the catalog. Either the store or the log
        // may be the first to have that configuration.
        let stored = self.stored_partitions(node);
        let awaits_catalog = |group: GroupId, reason: &str| {
            let is_alone = |members: &Configuration| members.voters().map(|voter| voter.node).eq([self.nodes[node].id]);
            let mut cores = self.nodes[node].core.iter().flat_map(|cores| &cores.cores);

            let is_only_voter = stored.get(&group).is_some_and(|own| is_alone(&own.members))
                || cores.any(|core| core.logged_members(group).is_some_and(is_alone));
            is_only_voter && reason.contains("until the catalog has confirmed")
        };

        let is_expected = |group, reason: &str| is_excused(group) || is_closed(reason) || awaits_catalog(group, reason);
        match self.failures(node).into_iter().find(|(group, reason)| !is_expected(*group, reason)) {
            Some((group, reason)) => Err(format!("node {}: partition {group} fails at startup: {reason}", node + 1)),
            None => Ok(()),
        }
    }

    /// Whether the node has deleted the data of this very replica. A later replica of the same partition has another id.
    pub(crate) fn has_deleted_data_of(&self, node: usize, raft: &Raft) -> bool {
        self.partitions.ownership.deleted.get(&(node, raft.group())) == Some(&Some(raft.replica()))
    }

    /// Checks why a replica has failed. A split must never reuse an id. The target of a merge may lack its source only after a loss of
    /// data, or on a node that was not a member during the merge. Such a node replays the merge if it has older data of the target.
    pub(crate) fn check_partition_failure(&self, node: usize, group: GroupId, reason: &str) -> Result<(), String> {
        let host = &self.nodes[node];
        let was_absent = || {
            self.stored_partitions(node).get(&group).is_some_and(|target| target.members.member_on(host.id).is_none())
        };
        let is_excused = || host.lost || self.nodes.iter().any(|node| node.corrupted) || was_absent();
        if reason.contains("has absorbed") && !is_excused() || reason.contains("reuses the id") {
            Err(format!("node {}: {reason}", node + 1))
        } else {
            Ok(())
        }
    }

    pub(super) fn failures(&self, node: usize) -> Vec<(GroupId, String)> {
        let cores = self.nodes[node].core.iter().flat_map(|cores| &cores.cores);
        cores.flat_map(|core| core.failures()).map(|(group, reason)| (group, reason.to_string())).collect()
    }

    /// Whether every group has its data and a replica on all of its members, so that the loss of one node loses nothing.
    pub(crate) fn are_partitions_redundant(&self) -> bool {
        let has_data =
            |raft: &Raft| raft.base().position.index > LogIndex(0) && raft.durable() >= raft.base().position.index;
        let is_redundant = |raft: &Raft| {
            let replica = |member: raftyard_raft::Member| {
                self.nodes[member.node.0 as usize - 1].core.as_ref()?.replica(raft.group())
            };
            raft.configuration().voters().count() >= 3
                && raft.configuration().voters().all(|voter| replica(voter).is_some_and(has_data))
        };
        let own = self.nodes.iter().filter(|node| !node.is_foreign());
        let mut replicas = own.flat_map(|node| &node.core).flat_map(|cores| cores.replicas());
        let is_created = |group: &GroupId| self.replicas(*group).next().is_some();
        let newest = &self.partitions.ownership.newest;
        // Every initial node must have its initial replicas first, and a requested replacement may be about to remove a voter.
        // An older disk of a node that has started alone would commit alone.
        let has_bootstrapped =
            (0..3).all(|node| self.partitions.ownership.ever_hosted.iter().any(|(host, _)| *host == node));
        has_bootstrapped
            && !matches!(
                self.partitions.shared.borrow().story,
                Story::Replacements | Story::Adopted | Story::LostMajority
            )
            && self.partitions.ownership.hosted.values().flatten().all(|(_, partition)| !partition.is_importing)
            && replicas.all(is_redundant)
            && newest.iter().all(|(group, partition)| partition.is_frozen || is_created(group))
    }
}

fn partitions_of(records: Vec<(Bytes, Bytes)>) -> BTreeMap<GroupId, StoredPartition> {
    let partitions = stored_partitions(records).expect("the records are valid");
    partitions.into_iter().map(|partition| (partition.descriptor.group(), partition)).collect()
}
