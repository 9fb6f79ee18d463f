//! Stores that run out of space.
//!
//! In some storms, other files come and go, so the flags of full partitions change during crashes, splits, merges and
//! snapshots. After some storms, a client fills the stores, and then relieves them by deleting its key. After others,
//! it fills only one small store, whose replica then stops before that deletion.

use super::life::Story;
use super::settling::SETTLE_TIMEOUT;
use super::workload::Task;
use crate::world::World;
use raftyard_cluster::simulation::Environment;
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{ClusterStatus, KeyRange, ProblemKind, Space};
use raftyard_node::errors::Cause;
use raftyard_testkit::Rng;
use std::time::Duration;

/// These choices have their own random stream.
const FILLING_STREAM: u64 = 310;
/// The shares of the schedules with other files during the storm, and with a client that fills the stores.
const CROWDED_PERCENT: u64 = 20;
const FILLED_PERCENT: u64 = 10;
/// The share of the schedules in which a client overfills one small store.
const OVERFILLED_PERCENT: u64 = 10;
const CROWDED_CAPACITY: u64 = 1 << 30;

/// No other client uses this key.
const BALLAST_KEY: &[u8] = &[200];
const BALLAST_CAPACITY: usize = 4000;
/// A small store rejects commands and snapshots once it has this much ballast.
const SMALL_BYTES_MAX: usize = 3500;
/// This store is not full, but has no space for a copy.
const WITHOUT_SPARE_SPACE: Quota = Quota::Shared { capacity: 4000, free: 1200 };
const WRITE_BYTES: usize = 50;
/// The client would fill a store's reserve in 0.7 s, which must be enough for the reports and for the flag.
const WRITE_PAUSE: Duration = Duration::from_millis(40);
/// Maximum number of attempts of each step.
const ATTEMPTS_MAX: usize = 400;

/// The space that a store reports.
#[derive(Clone, Copy, Debug)]
pub(super) enum Quota {
    /// Other files fill the disk during the second half of each period of this many writes.
    Crowded { period: u64 },
    /// Only the value of the [`BALLAST_KEY`] takes space.
    Ballast,
    /// Like `Ballast`, but the store also fails when it is nearly full.
    Small,
    /// The store's view of a [shared volume](super::shared_volumes).
    Shared { capacity: u64, free: u64 },
}

impl Quota {
    pub(super) fn space(self, contents: &MemoryStore, writes: u64) -> Space {
        match self {
            Quota::Crowded { period } if writes % period >= period / 2 => Space::new(CROWDED_CAPACITY, 0),
            Quota::Crowded { .. } => Space::new(CROWDED_CAPACITY, CROWDED_CAPACITY),
            Quota::Shared { capacity, free } => Space::new(capacity, free),
            Quota::Ballast | Quota::Small => {
                Space::new(BALLAST_CAPACITY as u64, BALLAST_CAPACITY.saturating_sub(ballast_bytes(contents)) as u64)
            }
        }
    }

    /// Whether the store accepts only records and the deletion of ranges.
    pub(super) fn is_exhausted(self, contents: &MemoryStore) -> bool {
        matches!(self, Quota::Small) && ballast_bytes(contents) >= SMALL_BYTES_MAX
    }
}

fn ballast_bytes(contents: &MemoryStore) -> usize {
    contents.pairs().get(BALLAST_KEY).map_or(0, |value| value.len())
}

impl World {
    /// The operators of the other stories need space for their restores and replacements.
    pub(super) fn storm_quota(&self, node: usize) -> Option<Quota> {
        let shared = self.partitions.shared.borrow();
        let mut rng = Rng::stream(self.partitions.seed, FILLING_STREAM);

        let is_crowded = rng.chance(CROWDED_PERCENT)
            && matches!(shared.story, Story::Plain | Story::MixedReleases)
            && !shared.is_over
            && !self.shape.scripted;
        is_crowded.then(|| Quota::Crowded { period: 40 + rng.below(100) + 7 * node as u64 })
    }

    pub(super) fn set_quotas(&self, quota: Option<Quota>) {
        self.nodes.iter().for_each(|node| node.machines.lock().store.set_quota(quota));
    }

    /// Returns whether this schedule has filled its stores. The cluster must then settle again.
    pub(super) fn check_filling(&mut self, status: &ClusterStatus) -> Result<bool, String> {
        let mut rng = Rng::stream(self.partitions.seed, FILLING_STREAM + 1);
        if !rng.chance(FILLED_PERCENT) || status.format < 4 {
            return Ok(false);
        }

        // The removal of a node may still be in flight.
        let leaving = self.partitions.shared.borrow().leaving;
        let staying: Vec<_> = status.nodes.iter().map(|node| node.spec.id).filter(|id| Some(*id) != leaving).collect();
        let node = staying[rng.index(staying.len())].0 as usize - 1;

        self.set_quotas(Some(Quota::Ballast));
        let result = self.run_task(node, async |task: Task| task.fill_and_relieve().await)?;
        result.transpose()?.iter().for_each(|()| self.coverage.record("stores filled and relieved"));

        self.set_quotas(None);
        Ok(true)
    }

    /// Overfills the store of one voter, which no other node can replace, and then deletes the data. That store must
    /// get its space back without an operator. Returns whether this has happened. The cluster must then settle again.
    pub(super) fn check_small_store(&mut self, status: &ClusterStatus) -> Result<bool, String> {
        let mut rng = Rng::stream(self.partitions.seed, FILLING_STREAM + 2);
        let partition = status.partitions.iter().find(|own| own.descriptor.range().contains(BALLAST_KEY));
        let voters = &partition.expect("the partitions cover all keys").wanted;

        // The removal of a node may still be in flight.
        let leaving = self.partitions.shared.borrow().leaving;
        if !rng.chance(OVERFILLED_PERCENT) || status.format < 4 || leaving.is_some_and(|id| voters.contains(&id)) {
            return Ok(false);
        }

        let small = voters[rng.index(voters.len())];
        for node in &self.nodes {
            let quota = match voters.contains(&node.id) {
                true => (node.id == small).then_some(Quota::Small),
                false => Some(WITHOUT_SPARE_SPACE),
            };
            node.machines.lock().store.set_quota(quota);
        }

        let client = voters.iter().find(|id| **id != small).expect("a settled partition has three voters");
        let result = self.run_task(client.0 as usize - 1, async |task: Task| task.overfill_and_delete().await)?;

        if result.transpose()?.is_some() {
            self.check_ballast_is_freed(small.0 as usize - 1)?;
        }
        self.set_quotas(None);
        Ok(true)
    }

    fn check_ballast_is_freed(&mut self, node: usize) -> Result<(), String> {
        let contents = |world: &World| world.nodes[node].machines.lock().store.current();
        let end = self.now.after(SETTLE_TIMEOUT);

        if Quota::Small.is_exhausted(&contents(self)) {
            self.coverage.record("small store stopped before a deletion");
        }
        while ballast_bytes(&contents(self)) > 0 {
            if self.now >= end {
                return Err(format!("node {} stays full although its data was deleted", node + 1));
            }
            self.run(self.now.after(Duration::from_millis(100)))?;
        }
        Ok(())
    }
}

impl Task {
    async fn overfill_and_delete(&self) -> Result<(), String> {
        let write = async || self.cluster.propose(BALLAST_KEY, vec![0; WRITE_BYTES]).await.ok();

        for _ in 0..BALLAST_CAPACITY / WRITE_BYTES {
            self.repeat("accept a write while a minority is full", write).await?;
            self.clock.sleep(WRITE_PAUSE).await;
        }
        self.repeat("accept a deletion", async || self.delete_ballast().await).await
    }

    async fn delete_ballast(&self) -> Option<()> {
        let range = KeyRange { start: BALLAST_KEY.into(), end: None };
        self.cluster.delete_range(range).await.ok()
    }

    async fn fill_and_relieve(&self) -> Result<(), String> {
        let cluster = &self.cluster;
        let write = async || cluster.propose(BALLAST_KEY, vec![0; WRITE_BYTES]).await;
        let delete = async || self.delete_ballast().await;

        // A flag from the storm may still be set.
        self.repeat("accept a write", async || write().await.ok()).await?;
        let is_rejected = async || write().await.err().filter(|error| error.root_cause() == Cause::DiskFull);
        self.repeat("become full", is_rejected).await?;

        let value = self.repeat("serve a read", async || cluster.read(BALLAST_KEY, "").await.ok()).await?;
        if !(BALLAST_CAPACITY / 2..BALLAST_CAPACITY).contains(&value.len()) {
            return Err(format!("the partition is full with {} of {BALLAST_CAPACITY} bytes", value.len()));
        }

        let shows_full = |status: &ClusterStatus| status.problems.iter().any(|own| own.kind == ProblemKind::Full);
        self.repeat("appear in the status", async || cluster.status().await.ok().filter(shows_full)).await?;

        self.repeat("accept a deletion", delete).await?;
        self.repeat("resume", async || write().await.ok()).await?;
        self.repeat("accept the last deletion", delete).await
    }

    async fn repeat<T>(&self, goal: &str, attempt: impl AsyncFn() -> Option<T>) -> Result<T, String> {
        for _ in 0..ATTEMPTS_MAX {
            if let Some(result) = attempt().await {
                return Ok(result);
            }
            self.clock.sleep(WRITE_PAUSE).await;
        }
        Err(format!("the partition that a client fills does not {goal}"))
    }
}
