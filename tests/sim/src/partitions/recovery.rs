//! Recoveries from the stores of an old cluster.
//!
//! During every storm, the simulator rehearses recoveries on copies of the stores, which it takes at different times and so in the
//! middle of splits, merges and moves. Some schedules also start from a recovery, so that a recovered cluster meets all faults.

use super::{KEYS, StoreDisk, Story, node_spec};
use crate::world::World;
use bytes::Bytes;
use raftyard_cluster::recovery::{Condition, RecoveryError, RecoveryPlan, Survivor};
use raftyard_cluster::simulation::stored_partitions;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{ClusterConfig, KeyRange, PartitionStore, Request};
use raftyard_raft::NodeId;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;

/// Recoveries have their own random stream, so that a rehearsal does not change the schedule.
const RECOVERIES_STREAM: u64 = 5;
/// The nodes of the other cluster in a recovery have ids above this number.
pub(super) const OTHER_IDS: u64 = 100;
/// On average, one in this many checks of a store also copies that store and rehearses a recovery.
const CHECKS_PER_REHEARSAL: u64 = 100;
/// The value of every key in an old cluster. No client writes it.
pub(super) const OLD_VALUE: Bytes = Bytes::from_static(&[0xff, 0xff]);

pub(super) struct Rehearsals {
    rng: Rng,
    /// A copy of each node's store from some earlier time.
    backups: BTreeMap<usize, MemoryStore>,
}

impl Default for Rehearsals {
    fn default() -> Rehearsals {
        Rehearsals { rng: Rng::new(0), backups: BTreeMap::new() }
    }
}

impl World {
    /// Seeds the rehearsals. In some schedules, also gives the initial nodes the recovered stores of an old cluster.
    pub(super) fn prepare_recoveries(&mut self, seed: u64, may_start_from_one: bool) {
        let mut rng = Rng::stream(seed, RECOVERIES_STREAM);
        if rng.chance(15) && may_start_from_one {
            self.start_from_recovery(&mut rng);
        }
        self.partitions.rehearsals.rng = rng;
    }

    fn start_from_recovery(&mut self, rng: &mut Rng) {
        let config = self.shape.cluster.clone().expect("the nodes run a cluster");
        let mut old = config.clone();
        // The fourth node is lost.
        old.initial_nodes = (1..=4).map(|id| node_spec(NodeId(OTHER_IDS + id))).collect();
        old.replicas = 1 + rng.index(3);
        let stores: Vec<_> = self.nodes[..3].iter().map(|node| node.machines.lock().store.clone()).collect();
        for (spec, store) in old.initial_nodes.iter().zip(&stores) {
            bootstrap_store(spec.id, &old, store);
            for (key, range) in owned_keys(store) {
                let mut batch = store.begin().expect("the store is in memory");
                let written = batch.apply(Request::new(&vec![key].into(), &OLD_VALUE, &range));
                written.and_then(|_| batch.commit(&[])).expect("the store is in memory");
                self.partitions.shared.borrow_mut().history.preload(key, OLD_VALUE);
            }
        }
        let plan = recover(&config, &stores).expect("the first node has a partition");
        self.log(|_| format!("the cluster starts from a recovery: {plan}"));
        self.coverage.record("started from a recovery");
    }

    /// Called after a write to a node's store. Recovers copies of some stores, and checks that no key loses its newest value.
    pub(super) fn maybe_rehearse_recovery(&mut self, node: usize) -> Result<(), String> {
        let Rehearsals { rng, backups } = &mut self.partitions.rehearsals;
        // A restore or an earlier recovery does not only append to the keys.
        let may_shrink = matches!(self.partitions.shared.borrow().story, Story::Restored | Story::LostMajority);
        if rng.below(CHECKS_PER_REHEARSAL) > 0 || may_shrink {
            return Ok(());
        }
        let mut stores = Vec::new();
        // A node with a new disk has bootstrapped another cluster.
        for (index, survivor) in self.nodes.iter().enumerate().filter(|(_, survivor)| !survivor.lost) {
            let current = survivor.machines.lock().store.current().copy();
            if rng.chance(60) {
                stores.push(backups.get(&index).filter(|_| rng.chance(50)).unwrap_or(&current).copy());
            }
            if index == node {
                backups.insert(index, current);
            }
        }
        stores.retain(|store| store.records().is_ok_and(|records| !records.is_empty()));
        if stores.is_empty() {
            return Ok(());
        }
        let contents = || -> (Vec<_>, Vec<_>) { stores.iter().map(|store| (store.pairs(), owned_keys(store))).unzip() };
        let (before, ranges) = contents();
        let highest = stores.iter().flat_map(generations).max();
        let config = ClusterConfig::new((1..=stores.len() as u64).map(|id| node_spec(NodeId(2 * OTHER_IDS + id))));
        let plan = match recover(&config, &stores) {
            Err(RecoveryError::NoData) if before.iter().all(BTreeMap::is_empty) => return Ok(()),
            result => result.map_err(|error| format!("a recovery has failed: {error}"))?,
        };
        self.coverage.record("recovery rehearsed");
        if let Some(lowest) = stores.iter().flat_map(generations).min().filter(|lowest| Some(*lowest) <= highest) {
            return Err(format!("a recovery has lowered the generation from {highest:?} to {lowest}"));
        }

        let (after, owned) = contents();
        for key in 1..=KEYS {
            // Writes only append, so the longest value is the newest.
            let newest = before.iter().filter_map(|pairs| pairs.get(&[key][..])).max_by_key(|value| value.len());
            let old_ranges: Vec<&KeyRange> = ranges.iter().filter_map(|ranges| ranges.get(&key)).collect();
            let [partition] =
                plan.ranges().filter(|partition| partition.range.contains(&[key])).collect::<Vec<_>>()[..]
            else {
                return Err(format!("after a recovery, key {key} does not have exactly one partition: {plan:?}"));
            };
            if (partition.condition == Condition::Lost) != old_ranges.is_empty() {
                return Err(format!(
                    "a recovery reports {partition:?}, but the copies of key {key} are {old_ranges:?}"
                ));
            } else if old_ranges.is_empty() {
                self.coverage.record("recovery found no copy");
            } else if !old_ranges.contains(&partition.range) {
                self.coverage.record("recovery used part of a copy");
            }
            for (spec, (pairs, owned)) in config.initial_nodes.iter().zip(after.iter().zip(&owned)) {
                let is_member = partition.nodes.contains(&spec.id);
                let (value, is_owner) = (pairs.get(&[key][..]), owned.contains_key(&key));
                if (value, is_owner) != (newest.filter(|_| is_member), is_member) {
                    return Err(format!(
                        "after a recovery, node {} has {value:?} for key {key} of {partition:?}, whose newest value was {newest:?}",
                        spec.id
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Stores a node's part of a new cluster, as release 0.1.3 did without asking the other nodes.
pub(super) fn bootstrap_store(id: NodeId, config: &ClusterConfig, store: &StoreDisk) {
    raftyard_cluster::simulation::bootstrap_store(id, config, store.clone()).expect("the store is new");
}

/// Recovers the stores, which are in the order of `initial_nodes`.
pub(super) fn recover(config: &ClusterConfig, stores: &[impl PartitionStore]) -> Result<RecoveryPlan, RecoveryError> {
    let survivors = || config.initial_nodes.iter().map(|node| node.id).zip(stores);
    let inspect = |(id, store)| Survivor::inspect(id, store).map(|survivor| survivor.inspected_at(0));
    let inspected = survivors().map(inspect).collect::<Result<Vec<_>, _>>()?;
    let plan = RecoveryPlan::new(config, inspected)?;
    survivors().try_for_each(|(id, store)| plan.apply(id, store))?;
    Ok(plan)
}

fn generations(store: &MemoryStore) -> Vec<u64> {
    let partitions = store.records().and_then(stored_partitions).expect("the records are valid");
    partitions.iter().filter(|own| own.owns_keys).map(|own| own.descriptor.generation()).collect()
}

/// The keys that belong to a store's partitions, each with its partition's range.
fn owned_keys(store: &impl PartitionStore) -> BTreeMap<u8, KeyRange> {
    let partitions = store.records().and_then(stored_partitions).expect("the records are valid");
    let ranges =
        partitions.iter().filter(|partition| partition.owns_keys).map(|partition| partition.descriptor.range());
    ranges.flat_map(|range| (1..=KEYS).filter(|key| range.contains(&[*key])).map(|key| (key, range.clone()))).collect()
}
