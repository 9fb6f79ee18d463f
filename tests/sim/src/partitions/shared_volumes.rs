//! Gives each node one volume for its logs and its store.
//!
//! The store's real data is tiny, so its size on the volume is invented. During the storm, the store grows and shrinks,
//! and the logs must follow without losing anything. After the storm, stores take all free space, and report it, so
//! their partitions are marked as full. When they release the space, the cluster must recover without a restart.

use super::KEYS;
use super::filling::Quota;
use super::settling::SETTLE_TIMEOUT;
use super::store::Defect;
use super::workload::Task;
use crate::world::World;
use raftyard_cluster::ClusterStatus;
use raftyard_raft::Instant;
use raftyard_runtime::core::port::Input;
use raftyard_storage::io::Volume;
use raftyard_testkit::Rng;
use std::time::Duration;

/// These choices have their own random stream.
const SHARED_VOLUMES_STREAM: u64 = 305;
/// The share of the schedules in which the nodes have such volumes.
const SHARED_PERCENT: u64 = 20;
const VOLUME_BYTES: u64 = 128 << 20;
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);
/// The sizes of a store at which the free space is ample, scarce and critical.
const STORE_PERCENTS: [u64; 3] = [20, 60, 90];
/// A store of this size takes every byte that the logs release, and its writes fail.
const FULL_PERCENT: u64 = 100;

/// The volumes of all nodes.
pub(super) struct SharedVolumes {
    rng: Rng,
    /// The number of logs on each volume. Most of them are invented, so that small entries exceed a log's share.
    logs: u16,
    /// Indexed by node.
    volumes: Vec<SharedVolume>,
}

#[derive(Clone, Copy, Default)]
struct SharedVolume {
    store_percent: u64,
    measure_at: Instant,
}

impl SharedVolumes {
    pub(super) fn choose(seed: u64, nodes: usize) -> Option<SharedVolumes> {
        let mut rng = Rng::stream(seed, SHARED_VOLUMES_STREAM);
        let is_shared = rng.chance(SHARED_PERCENT);
        let logs = [4, 256, 1024][rng.index(3)];

        is_shared.then(|| SharedVolumes { rng, logs, volumes: vec![SharedVolume::default(); nodes] })
    }
}

impl World {
    /// Lets a running node's store grow or shrink, and tells the node's cores, if a measurement is due.
    pub(crate) fn measure_shared_volume(&mut self, node: usize) {
        let Some(SharedVolumes { rng, logs, volumes }) = &mut self.partitions.shared_volumes else { return };
        let Some(own) = volumes.get_mut(node).filter(|own| own.measure_at <= self.now) else { return };
        own.measure_at = self.now.after(MEASURE_INTERVAL);
        if self.in_storm && rng.chance(20) {
            own.store_percent = STORE_PERCENTS[rng.index(STORE_PERCENTS.len())];
        }

        let host = &mut self.nodes[node];
        if own.store_percent == FULL_PERCENT {
            host.limit_free_space(Some(0));
        }
        let used_bytes = VOLUME_BYTES / 100 * own.store_percent + host.disk.used();
        let free_bytes = if host.full { 0 } else { VOLUME_BYTES.saturating_sub(used_bytes) };
        let volume = Volume { bytes: VOLUME_BYTES, free_bytes, logs: *logs };

        let core_pause = host.core_pause;
        for core in 0..usize::from(host.options.cores) {
            if !core_pause.is_paused(core, self.now) {
                self.input(node, core, Input::Volume(volume));
            }
        }
    }

    /// Returns whether volumes have been full. The cluster must then settle again.
    pub(super) fn check_full_volumes(&mut self, status: &ClusterStatus) -> Result<bool, String> {
        let Some(SharedVolumes { rng, .. }) = &mut self.partitions.shared_volumes else { return Ok(false) };

        // The removal of a node may still be in flight.
        let leaving = self.partitions.shared.borrow().leaving;
        let ids = status.nodes.iter().map(|node| node.spec.id).filter(|id| Some(*id) != leaving);
        let members: Vec<usize> = ids.map(|id| id.0 as usize - 1).collect();

        let are_all_full = rng.chance(50);
        let full = if are_all_full { members.clone() } else { vec![members[rng.index(members.len())]] };
        let duration = rng.micros(500_000, 4_000_000);
        self.coverage.record(if are_all_full { "all shared volumes full" } else { "one shared volume full" });

        let incarnations = |world: &World| members.iter().map(|node| world.nodes[*node].incarnation).collect();
        let before: Vec<u64> = incarnations(self);

        for percent in [STORE_PERCENTS[1], STORE_PERCENTS[2]] {
            self.resize_stores(&full, percent);
            self.write_for(&members, Duration::from_millis(300))?;
        }
        self.resize_stores(&full, FULL_PERCENT);
        self.write_for(&members, duration)?;
        self.resize_stores(&full, STORE_PERCENTS[0]);

        self.check_writes_resume(&members)?;
        self.set_quotas(None);
        if incarnations(self) != before {
            return Err("a node has restarted to recover from a full volume".to_owned());
        }
        Ok(true)
    }

    fn resize_stores(&mut self, nodes: &[usize], percent: u64) {
        self.log(|_| format!("the stores at the positions {nodes:?} take {percent}% of their volumes"));

        for &node in nodes {
            let shared = self.partitions.shared_volumes.as_mut().expect("the nodes have shared volumes");
            shared.volumes[node].store_percent = percent;

            let is_full = percent == FULL_PERCENT;
            self.nodes[node].limit_free_space(is_full.then_some(0));

            let store = self.nodes[node].machines.lock().store.clone();
            let free = VOLUME_BYTES / 100 * (FULL_PERCENT - percent);
            store.set_quota(Some(Quota::Shared { capacity: VOLUME_BYTES, free }));
            store.set_defect(is_full.then_some(Defect::RejectsWrites));
        }
    }

    /// Keeps sending writes, which may fail.
    fn write_for(&mut self, nodes: &[usize], duration: Duration) -> Result<(), String> {
        let end = self.now.after(duration);
        while self.now < end {
            let node = nodes[self.rng.index(nodes.len())];
            self.spawn_task(node, async |mut task: Task| {
                let key = task.any_key();
                task.request(key, true).await
            });
            self.run(self.now.after(Duration::from_millis(50)))?;
        }
        Ok(())
    }

    fn check_writes_resume(&mut self, nodes: &[usize]) -> Result<(), String> {
        let end = self.now.after(SETTLE_TIMEOUT);

        for (key, &node) in (1..=KEYS).zip(nodes.iter().cycle()) {
            while self.run_task(node, async move |mut task: Task| task.request(key, true).await)? != Some(true) {
                if self.now >= end {
                    return Err(format!("node {} cannot write key {key} although all volumes have space", node + 1));
                }
                self.run(self.now.after(Duration::from_millis(20)))?;
            }
        }
        Ok(())
    }
}
