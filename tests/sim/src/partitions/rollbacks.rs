//! Upgrades the application of a settled cluster, and rolls nodes back just as the upgrade is about to complete.

use super::checks::CATALOG;
use super::settling::SETTLE_TIMEOUT;
use crate::world::World;
use raftyard_cluster::simulation::{ApplicationVersions, stored_application_versions};
use raftyard_cluster::{ClusterStatus, PartitionStore};
use raftyard_testkit::Rng;
use std::time::Duration;

/// These choices have their own random stream.
const ROLLBACK_STREAM: u64 = 31;
const ROLLBACK_PERCENT: u64 = 10;
const OLD_VERSION: u64 = 0;
pub(super) const NEW_VERSION: u64 = 1;
/// The time between two checks.
const STEP: Duration = Duration::from_millis(10);

impl World {
    /// Returns whether this schedule has had an upgrade. The cluster must then settle again.
    pub(super) fn check_rollback(&mut self, seed: u64, status: &ClusterStatus) -> Result<bool, String> {
        let mut rng = Rng::stream(seed, ROLLBACK_STREAM);
        if !rng.chance(ROLLBACK_PERCENT) {
            return Ok(false);
        }

        // The removal of a node may still be in flight.
        let leaving = self.partitions.shared.borrow().leaving;
        let staying = status.nodes.iter().map(|node| node.spec.id).filter(|node| Some(*node) != leaving);
        let members: Vec<usize> = staying.map(|node| node.0 as usize - 1).collect();

        self.partitions.has_mixed_applications = true;
        self.upgrade_applications(&mut rng);
        self.run_until_promised(members[rng.index(members.len())])?;

        for node in &members {
            self.run_with_mixed_versions(&members, rng.below(15))?;
            self.install_application(*node, OLD_VERSION, rng.chance(50));
        }

        self.run_until_decided(&members)?;
        if self.is_upgrade_complete(&members) {
            self.coverage.record("rollback came too late");
            self.run_with_mixed_versions(&members, 200)?;
            self.upgrade_applications(&mut rng);
        } else {
            self.coverage.record("upgrade rolled back");
        }
        Ok(true)
    }

    fn upgrade_applications(&mut self, rng: &mut Rng) {
        for node in 0..self.nodes.len() {
            self.install_application(node, NEW_VERSION, rng.chance(50));
        }
    }

    fn run_until_promised(&mut self, node: usize) -> Result<(), String> {
        let end = self.now.after(SETTLE_TIMEOUT);

        while self.stored_versions(node).promised < NEW_VERSION {
            if self.now >= end {
                return Err(format!("node {} does not promise the version that all nodes run", node + 1));
            }
            self.run(self.now.after(STEP))?;
        }
        Ok(())
    }

    /// Runs until the upgrade is complete, or all members have returned to the old version.
    fn run_until_decided(&mut self, members: &[usize]) -> Result<(), String> {
        let end = self.now.after(SETTLE_TIMEOUT);

        while self.now < end {
            self.run_with_mixed_versions(members, 100)?;

            let has_returned = |node: &usize| self.stored_versions(*node).promised == OLD_VERSION;
            if self.is_upgrade_complete(members) || members.iter().all(has_returned) {
                return Ok(());
            }
        }
        Err("the cluster has the old version, but not all nodes can return to it".to_owned())
    }

    /// Checks that no old node runs a partition once any node may propose new commands.
    fn run_with_mixed_versions(&mut self, members: &[usize], steps: u64) -> Result<(), String> {
        for _ in 0..steps {
            self.run(self.now.after(STEP))?;
            if !self.is_upgrade_complete(members) {
                continue;
            }

            for node in members.iter().map(|node| &self.nodes[*node]) {
                let mut replicas = node.core.iter().flat_map(|cores| cores.replicas());
                if node.application_version() == OLD_VERSION && replicas.any(|raft| raft.group() != CATALOG) {
                    return Err(format!("node {} runs a partition with a version that the cluster has left", node.id));
                }
            }
        }
        Ok(())
    }

    /// Asks only the nodes of this cluster, because a spare node may have created and upgraded another cluster.
    fn is_upgrade_complete(&self, members: &[usize]) -> bool {
        let leaving = self.partitions.shared.borrow().leaving.map(|node| node.0 as usize - 1);
        let nodes = members.iter().copied().chain(leaving);

        let mut processes = nodes.filter_map(|node| self.partitions.processes[node].as_ref());
        processes.any(|process| process.cluster.application_version() == NEW_VERSION)
    }

    fn stored_versions(&self, node: usize) -> ApplicationVersions {
        let records = self.nodes[node].machines.lock().store.records();
        records.and_then(stored_application_versions).expect("the store is in memory")
    }
}
