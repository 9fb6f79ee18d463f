//! Empties a node's store or replaces it with an older copy, while the node keeps its log.
//!
//! The node must get its data from the other nodes. A replay over the wrong data fails the check that all replicas
//! have the same data at the same index.

use super::life::Story;
use crate::world::World;
use raftyard_cluster::ClusterStatus;
use raftyard_cluster::simulation::PreparedCluster;
use raftyard_cluster::testing::MemoryStore;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;

/// These choices have their own random stream.
const STORE_LOSS_STREAM: u64 = 21;
/// The share of the schedules that lose a store, in addition to those that start from adopted data.
const STORE_LOSS_PERCENT: u64 = 20;

/// The loss that a schedule still has to suffer.
pub(super) struct StoreLoss {
    rng: Rng,
    /// An earlier state of some nodes' stores.
    copies: BTreeMap<usize, MemoryStore>,
}

impl StoreLoss {
    pub(super) fn choose(seed: u64, story: Story) -> Option<StoreLoss> {
        let mut rng = Rng::stream(seed, STORE_LOSS_STREAM);
        let is_planned = rng.chance(STORE_LOSS_PERCENT) || story == Story::Adopted;

        is_planned.then(|| StoreLoss { rng, copies: BTreeMap::new() })
    }
}

impl World {
    /// Called with each fault of the storm. Copies the node's store, or loses it if all groups can survive that.
    pub(crate) fn threaten_store(&mut self, node: usize) {
        let Some(loss) = &mut self.partitions.store_loss else { return };
        let store = self.nodes[node].machines.lock().store.clone();

        // A node rejects a store from before the cluster's identity as foreign.
        if store.label().read().is_ok_and(|label| label.identity.is_some()) {
            loss.copies.entry(node).or_insert_with(|| store.copy().current());
        }

        let all_intact = self.nodes.iter().all(|node| !node.lost && !node.corrupted);
        if loss.rng.chance(30) && all_intact && self.can_lose(node) {
            self.coverage.record("store lost during a storm");
            self.lose_store(node);
        }
    }

    /// Loses the store of the oldest node if the storm has not lost a store. Returns whether it did.
    pub(super) fn lose_store_after_storm(&mut self, status: &ClusterStatus) -> bool {
        let node = status.nodes[0].spec.id.0 as usize - 1;
        let all_intact = self.nodes.iter().all(|node| !node.lost && !node.corrupted);
        if self.partitions.store_loss.is_none() || !all_intact {
            return false;
        }

        if node == 0 && self.partitions.shared.borrow().story == Story::Adopted {
            // Only its used log now keeps this node from creating another cluster.
            self.nodes[node].cluster_config().initial_nodes.truncate(1);
            self.coverage.record("founder lost its adopted data");
        }
        self.lose_store(node);
        true
    }

    fn lose_store(&mut self, node: usize) {
        let Some(mut loss) = self.partitions.store_loss.take() else { return };
        let older = loss.copies.remove(&node).filter(|_| loss.rng.chance(50));
        let class = if older.is_some() { "store rolled back" } else { "store emptied" };

        self.crash(node, loss.rng.chance(50));
        self.nodes[node].machines.lock().store.replace(older.unwrap_or_default());
        self.nodes[node].corrupted = true;

        self.coverage.record(class);
        self.log(|_| format!("node {}: {class}", node + 1));
    }

    /// Tells a starting cluster about its log, as `Cluster::open` does. The cores do not expose the members of their
    /// failed replicas, so all nodes of the cluster count as members.
    pub(super) fn report_log(&self, node: usize, prepared: &mut PreparedCluster) -> Result<(), String> {
        let has_running = self.nodes[node].core.iter().any(|cores| cores.replicas().next().is_some());
        let has_replicas = has_running || !self.failures(node).is_empty();
        let members = self.nodes.iter().filter(|node| !node.is_foreign()).map(|node| node.id);

        let checked = prepared.check_log(has_replicas.then(|| members.collect()));
        checked.map_err(|error| format!("node {} does not start: {error}", node + 1))
    }
}
