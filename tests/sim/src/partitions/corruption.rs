//! Schedules in which the store of one node, the *victim*, keeps corrupting its data during a storm.
//!
//! No detected flaw may be served or copied, and no other node may be blamed for a store's error. Afterwards, the cluster
//! must remove every flaw. The operator decides only where the sound replicas are not an independent majority.
//!
//! One case is beyond detection: all sound voters lag behind the victim's log, and catch up from its snapshots before
//! any comparison is possible. Such a flaw is *accepted*, and counts as the correct data from then on. The status then
//! reports the partition as unchecked, until the operator trusts it.

use super::KEYS;
use super::flaws::{Flaw, Flaws, keys_in, note_new_flaw, stored_quarantine};
use super::settling::SETTLE_TIMEOUT;
use super::store::StoreDisk;
use super::workload::{Shared, Task};
use crate::world::{Event, World};
use raftyard_cluster::simulation::StoredPartition;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{
    Backup, ClusterStatus, Descriptor, PartitionProblem, PartitionStatus, PartitionStore, QuarantineReason,
};
use raftyard_raft::{Configuration, GroupId, NodeId, Raft};
use std::collections::BTreeMap;
use std::time::Duration;

/// The storm starts on a cluster that already works, so it can be shorter than in the other schedules.
const STORM: Duration = Duration::from_secs(3);
/// The other seeds have a small cluster. They get as many flaws and faults, and need a fraction of the time.
pub(super) const SEEDS_PER_LARGE_CLUSTER: u64 = 16;
/// The share of the flaws after which a compaction of the victim also finds damage.
const COLD_DAMAGE_PERCENT: u64 = 30;

/// The classes that a long campaign of these schedules must hit.
pub const CORRUPTION_CLASSES: &[&str] = &[
    "key corrupted silently",
    "key reported as corrupt",
    "key became unreadable",
    "cold key damaged",
    "snapshots became short",
    "command failed only on its leader",
    "replica disputed",
    "replica outvoted",
    "replica found unreadable",
    "replica found corrupt",
    "flaw copied to a learner",
    "flaw copied to a voter",
    "flaw replaced all sound voters",
    "partition unchecked",
    "backup checked",
    "backup unchecked",
    "replica trusted",
];

impl World {
    pub(crate) fn run_corruption_phases(&mut self) -> Result<(), String> {
        self.wait_for_identity()?;

        self.start_callers();
        self.after(Duration::ZERO, Event::Fault);
        let end = self.now.after(STORM);
        while self.now < end {
            self.corrupt_victim();
            if self.rng.chance(COLD_DAMAGE_PERCENT) {
                self.damage_cold_key();
            }
            let pause = self.rng.micros(100_000, 2_000_000);
            self.run(end.min(self.now.after(pause)))?;
        }

        self.partitions.shared.borrow_mut().is_over = true;
        self.end_storm()?;
        self.may_lose_snapshot = false;
        (0..self.nodes.len()).for_each(|node| self.disk_of(node).with_flaws(Flaws::stop_spreading));

        self.check_flaws_disappear()?;
        let status = self.check_settles()?;
        if self.lose_store_after_storm(&status) {
            self.check_settles()?;
        }
        Ok(())
    }

    /// Whether a node may lose its log or its store. The victim's replicas cannot make up for the loss of another node.
    pub(crate) fn may_lose_beside_victim(&self, node: usize) -> bool {
        self.partitions.shared.borrow().victim.is_none_or(|victim| victim == node)
    }

    /// Checks the flaws and the marks in a store that has changed.
    pub(super) fn check_flaws(
        &mut self,
        node: usize,
        hosted: &BTreeMap<GroupId, StoredPartition>,
        is_snapshot: bool,
    ) -> Result<(), String> {
        let victim = self.partitions.shared.borrow().victim;
        let id = self.nodes[node].id;
        let disk = self.disk_of(node);
        let store = disk.current();
        let mut convicted = disk.with_flaws(|flaws| std::mem::take(&mut flaws.convicted));
        convicted.retain(|key| self.partitions.shared.borrow().flaw_of(&store, *key).is_some());
        disk.with_flaws(|flaws| flaws.unnoticed.retain(|key| Flaw::of(&store, *key).is_some()));
        disk.with_flaws(|flaws| flaws.copied_as_voter.retain(|key, _| Flaw::of(&store, *key).is_some()));

        for (group, partition) in hosted.iter().filter(|(_, partition)| partition.owns_keys) {
            if let Some(reason) = partition.quarantine {
                if victim.is_none() || victim != Some(node) && reason > QuarantineReason::Differs {
                    return Err(format!("node {id} has an intact store, but its partition {group} is {reason}"));
                }
                self.record_once(class_of(reason));
            }

            for key in keys_in(partition.descriptor.range()).filter(|_| victim.is_some()) {
                let Some(flaw) = self.partitions.shared.borrow().flaw_of(&store, key) else { continue };
                if flaw == Flaw::Leaked {
                    return Err(format!("node {id} has copied key {key} from a quarantined replica"));
                }
                if victim != Some(node) {
                    self.check_flawed_copy(id, partition, key)?;
                    self.accept_flaw_if_undetectable(&partition.members, key, &[]);
                }

                let is_faulty = |reason| reason > Some(QuarantineReason::Disputed);
                if is_snapshot && partition.is_unchecked_copy {
                    // The flaw has returned from a replica in which it is still undetected.
                    convicted.remove(&key);
                } else if is_faulty(partition.quarantine) && is_faulty(stored_quarantine(&disk.synced(), key)) {
                    convicted.insert(key);
                }
            }
        }

        disk.with_flaws(|flaws| flaws.convicted = convicted);
        Ok(())
    }

    fn check_flawed_copy(&mut self, node: NodeId, partition: &StoredPartition, key: u8) -> Result<(), String> {
        if !partition.is_unchecked_copy && partition.quarantine.is_none() {
            return Err(format!("node {node} trusts its flawed copy of {:?}", partition.descriptor));
        }

        let is_voter = partition.members.voters().any(|voter| voter.node == node);
        self.record_once(if is_voter { "flaw copied to a voter" } else { "flaw copied to a learner" });
        self.disk_of(index_of(node)).with_flaws(|flaws| _ = flaws.copied_as_voter.entry(key).or_insert(is_voter));

        Ok(())
    }

    /// Accepts a flaw that a voter has received while catching up, if each other voter has the flaw too or is out of
    /// reach. Moves alone never justify that.
    fn accept_flaw_if_undetectable(&mut self, members: &Configuration, key: u8, out_of_reach: &[NodeId]) {
        let voters = members.voters().filter(|voter| !out_of_reach.contains(&voter.node));
        let disks: Vec<StoreDisk> = voters.map(|voter| self.disk_of(index_of(voter.node))).collect();

        let is_flawed = |disk: &StoreDisk| Flaw::of(&disk.current(), key).is_some();
        let has_caught_up = |disk: &StoreDisk| disk.with_flaws(|flaws| flaws.copied_as_voter.get(&key) == Some(&true));
        if disks.iter().all(is_flawed) && disks.iter().any(has_caught_up) {
            self.record_once("flaw replaced all sound voters");
            self.log(|_| format!("the flaw of key {key} is accepted"));
            self.partitions.shared.borrow_mut().history.accept_flaw(key);
        }
    }

    /// The nodes that cannot supply a partition's correct data: those that can only catch up through a snapshot, and
    /// the victim if it has lost its disk or has any flaw in the partition.
    fn nodes_out_of_reach(&self, partition: &Descriptor) -> Vec<NodeId> {
        let group = partition.group();
        let Some((_, leader)) = self.leader(group) else { return Vec::new() };
        let base = leader.base().position;
        let is_behind = |raft: &Raft| raft.commit() < base.index && raft.entry_term(base.index) != Some(base.term);
        let behind = self.replicas(group).filter(|(_, raft)| is_behind(raft));

        let victim = self.partitions.shared.borrow().victim;
        let victim = victim.filter(|victim| self.nodes[*victim].lost || self.has_flaw_in(*victim, partition));

        behind.map(|(node, _)| node).chain(victim).map(|node| self.nodes[node].id).collect()
    }

    fn has_flaw_in(&self, node: usize, partition: &Descriptor) -> bool {
        let store = self.disk_of(node).current();
        keys_in(partition.range()).any(|key| self.partitions.shared.borrow().flaw_of(&store, key).is_some())
    }

    /// Quarantines and recoveries need the format that comes with the identity.
    pub(super) fn wait_for_identity(&mut self) -> Result<(), String> {
        let end = self.now.after(SETTLE_TIMEOUT);
        let has_identity = |disk: StoreDisk| disk.label().read().is_ok_and(|label| label.identity.is_some());

        while !(0..3).all(|node| has_identity(self.disk_of(node))) {
            if self.now >= end {
                return Err("the cluster has not got its identity".to_owned());
            }
            self.run(self.now.after(Duration::from_millis(50)))?;
        }
        Ok(())
    }

    fn corrupt_victim(&mut self) {
        let victim = self.partitions.shared.borrow().victim.expect("the schedule has a victim");
        let disk = self.disk_of(victim);
        let key = 1 + self.rng.below(KEYS.into()) as u8;

        let (class, flaw) = match self.rng.below(100) {
            0..45 => ("key corrupted silently", Some(Flaw::Silent)),
            45..65 => ("key reported as corrupt", Some(Flaw::Reported)),
            65..80 => ("key became unreadable", Some(Flaw::Unreadable)),
            _ => ("snapshots became short", None),
        };

        if flaw.is_some() {
            note_new_flaw(&disk, key);
        }
        disk.with_flaws(|flaws| flaws.rejects_commands = true);

        // An emptied store has nothing to corrupt.
        let has_records = |version: &MemoryStore| version.records().is_ok_and(|records| !records.is_empty());
        match flaw {
            Some(flaw) => {
                disk.versions().into_iter().filter(has_records).for_each(|version| flaw.add_to(&version, key))
            }
            None => disk.with_flaws(|flaws| flaws.omitted_key = Some(key)),
        }

        self.coverage.record(class);
        self.log(|_| format!("node {}: {class}: {key}", victim + 1));
        self.threaten_store(victim);
    }

    /// Damages a key of the victim in a way that only `known_damage` reveals.
    fn damage_cold_key(&mut self) {
        let victim = self.partitions.shared.borrow().victim.expect("the schedule has a victim");
        let hosted = self.stored_partitions(victim);
        let owners = hosted.values().filter(|partition| partition.owns_keys);
        let keys: Vec<u8> = owners.flat_map(|partition| keys_in(partition.descriptor.range())).collect();
        if keys.is_empty() {
            return;
        }

        let key = keys[self.rng.index(keys.len())];
        self.disk_of(victim).with_flaws(|flaws| flaws.cold.insert(key));
        self.coverage.record("cold key damaged");
        self.log(|_| format!("node {}: cold key damaged: {key}", victim + 1));
    }

    fn check_flaws_disappear(&mut self) -> Result<(), String> {
        let end = self.now.after(SETTLE_TIMEOUT);
        let mut last: Option<ClusterStatus> = None;

        while self.now < end {
            self.run(self.now.after(Duration::from_millis(300)))?;
            let Some(status) = self.repair_nodes()? else { continue };

            let mut is_clean = status.is_settled;
            for partition in &status.partitions {
                is_clean &= self.look_after(partition)?;
            }
            if is_clean {
                return Ok(());
            }
            last = Some(status);
        }
        Err(format!("flaws or quarantines remain after {SETTLE_TIMEOUT:?}: {last:?}"))
    }

    /// Acts as the periodic comparison and as the operator. Returns whether the partition needs neither.
    fn look_after(&mut self, partition: &PartitionStatus) -> Result<bool, String> {
        let descriptor = partition.descriptor.clone();
        let Some(leader) = partition.leader.map(index_of) else { return Ok(false) };

        let out_of_reach = self.nodes_out_of_reach(&descriptor);
        for key in keys_in(descriptor.range()) {
            self.accept_flaw_if_undetectable(&partition.members, key, &out_of_reach);
        }

        let is_flawed = |node: NodeId| self.has_flaw_in(index_of(node), &descriptor);
        let voters = || partition.members.voters().map(|voter| voter.node);
        let is_serving = |node: &NodeId| !partition.differing.contains(node) && !partition.unavailable.contains(node);
        if voters().filter(is_serving).any(is_flawed) {
            self.run_task(leader, async move |task: Task| task.cluster.verify(&descriptor).await)?;
            return Ok(false);
        }

        let stored = |node: NodeId| Some((node, self.stored_partitions(index_of(node)).remove(&descriptor.group())?));
        let sound: Vec<_> = voters().filter(|node| !is_flawed(*node)).filter_map(stored).collect();

        // After a split, a replica may be quarantined for a failure in the other half.
        let has_failed = |stored: &StoredPartition| stored.quarantine > Some(QuarantineReason::Differs);
        let independent = sound.iter().filter(|(_, stored)| !stored.is_unchecked_copy && !has_failed(stored)).count();
        let is_accepted = |key| self.partitions.shared.borrow().history.is_flaw_accepted(key);
        let has_no_majority = independent * 2 <= voters().count() || keys_in(descriptor.range()).any(is_accepted);
        let is_unchecked = partition.problem == Some(PartitionProblem::Unchecked);
        let lacks_copy = partition.problem == Some(PartitionProblem::NoSoundCopy);
        let needs_decision = is_unchecked || lacks_copy && (has_no_majority || !partition.unavailable.is_empty());

        let choice = sound.iter().map(|(node, _)| *node).find(|node| !partition.unavailable.contains(node));
        if let Some(node) = choice.filter(|_| needs_decision) {
            self.disk_of(index_of(node)).with_flaws(|flaws| flaws.forget_cold_damage(descriptor.range()));

            let trust = async move |task: Task| task.cluster.trust_replica(&descriptor, node).await;
            if self.run_task(leader, trust)? == Some(Ok(())) {
                self.record_once(if is_unchecked { "partition unchecked" } else { "replica trusted" });
            }
        }

        let has_cold_damage = |node: NodeId| {
            let mut keys = keys_in(partition.descriptor.range());
            self.disk_of(index_of(node)).with_flaws(|flaws| keys.any(|key| flaws.cold.contains(&key)))
        };
        Ok(partition.quarantined.is_empty() && !is_unchecked && !voters().any(has_cold_damage))
    }

    fn disk_of(&self, node: usize) -> StoreDisk {
        self.nodes[node].machines.lock().store.clone()
    }

    /// Records a lasting state, so that its count is a number of schedules.
    fn record_once(&mut self, class: &'static str) {
        if self.coverage.count(class) == 0 {
            self.coverage.record(class);
        }
    }
}

impl Shared {
    /// Returns a key's flaw, unless that flaw was accepted.
    fn flaw_of(&self, store: &MemoryStore, key: u8) -> Option<Flaw> {
        Flaw::of(store, key).filter(|flaw| *flaw != Flaw::Silent || !self.history.is_flaw_accepted(key))
    }
}

impl Task {
    /// A backup may have a flaw only if that flaw was undetected, and if the backup reports that it is unchecked.
    pub(super) fn check_backup_for_flaws(&self, backup: &Backup, restored: &MemoryStore) {
        self.record(if backup.is_checked() { "backup checked" } else { "backup unchecked" }, String::new());

        for key in 1..=KEYS {
            let flaw = self.shared.borrow().flaw_of(restored, key);
            if let Some(flaw) = flaw.filter(|flaw| backup.is_checked() || *flaw == Flaw::Leaked) {
                self.check(Err(format!("key {key} has the flaw {flaw:?} in {backup:?}")));
            }
        }
    }
}

const fn index_of(node: NodeId) -> usize {
    node.0 as usize - 1
}

const fn class_of(reason: QuarantineReason) -> &'static str {
    match reason {
        QuarantineReason::Disputed => "replica disputed",
        QuarantineReason::Differs => "replica outvoted",
        QuarantineReason::Unreadable => "replica found unreadable",
        _ => "replica found corrupt",
    }
}
