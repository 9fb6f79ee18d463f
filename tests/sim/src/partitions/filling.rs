//! Stores that run out of space.
//!
//! In some storms, other files come and go, so the flags of full partitions change during crashes, splits, merges and
//! snapshots. After some storms, a client fills the stores, and then relieves them by deleting its key.

use super::life::Story;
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
const CROWDED_CAPACITY: u64 = 1 << 30;

/// No other client uses this key.
const BALLAST_KEY: &[u8] = &[200];
const BALLAST_CAPACITY: usize = 4000;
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
    /// The store's view of a [shared volume](super::shared_volumes).
    Shared { capacity: u64, free: u64 },
}

impl Quota {
    pub(super) fn space(self, contents: &MemoryStore, writes: u64) -> Space {
        match self {
            Quota::Crowded { period } if writes % period >= period / 2 => Space::new(CROWDED_CAPACITY, 0),
            Quota::Crowded { .. } => Space::new(CROWDED_CAPACITY, CROWDED_CAPACITY),
            Quota::Shared { capacity, free } => Space::new(capacity, free),
            Quota::Ballast => {
                let used = contents.pairs().get(BALLAST_KEY).map_or(0, |value| value.len());
                Space::new(BALLAST_CAPACITY as u64, BALLAST_CAPACITY.saturating_sub(used) as u64)
            }
        }
    }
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
}

impl Task {
    async fn fill_and_relieve(&self) -> Result<(), String> {
        let cluster = &self.cluster;
        let write = async || cluster.propose(BALLAST_KEY, vec![0; WRITE_BYTES]).await;
        let delete = async || {
            let range = KeyRange { start: BALLAST_KEY.into(), end: None };
            cluster.delete_range(range).await.ok()
        };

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
