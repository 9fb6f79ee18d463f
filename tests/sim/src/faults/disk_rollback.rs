//! Restores nodes from an older copy of their disk, as when a virtual machine is rolled back.

use crate::machine::Machines;
use crate::node::SimNode;
use crate::node::startup::Options;
use crate::world::World;
use raftyard_raft::Instant;
use raftyard_storage::incarnations::Incarnations;
use raftyard_storage::sim::SimDisk;
use std::collections::BTreeMap;
use std::time::Duration;

/// A copy of a node's persistent state.
pub(crate) struct DiskCopy {
    disk: SimDisk,
    machines: Machines,
    options: Options,
    running_cores: Option<u16>,
    core_change_interrupted: bool,
    /// The node's incarnation when the copy was made.
    incarnation: u64,
    /// Whether the node was the only voter of a group that other nodes may join. If it is cut off after a rollback, it cannot tell the
    /// rollback from a restart, and commits alone. docs/operations.md states this limit.
    is_only_voter: bool,
}

/// How long after a handshake a peer has durably recorded the node's incarnation.
const RECORDED_WITHIN: Duration = Duration::from_millis(100);
/// Enough for more batches than a crash can leave in doubt.
const WRITES_AFTER_COPY: usize = 12;

impl World {
    /// Sometimes copies the disk of a node that is down.
    pub(crate) fn copy_disk(&mut self, node: usize, is_only_voter: bool) {
        let SimNode { copy, lost, corrupted, full, .. } = &self.nodes[node];
        if copy.is_none() && !lost && !corrupted && !full && self.rng.chance(10) {
            self.nodes[node].copy = Some(DiskCopy { is_only_voter, ..self.nodes[node].copied() });
            self.log(|_| format!("the disk of node {} is copied", node + 1));
        }
    }

    /// Whether a running node is a majority of any of the operator's groups.
    pub(crate) fn is_only_voter(&self, node: usize) -> bool {
        let SimNode { id, core, .. } = &self.nodes[node];
        let mut replicas = self.operator.groups().into_iter().filter_map(|group| core.as_ref()?.replica(group));
        replicas.any(|raft| raft.configuration().voters().map(|voter| voter.node).eq([*id]))
    }

    /// Tries to restore a random node from its disk copy.
    pub(crate) fn roll_back_any_disk(&mut self) {
        let copied: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].copy.is_some()).collect();
        if let Some(node) = self.rng.pick(&copied) {
            self.try_roll_back(node);
        }
    }

    /// Restores a node from its disk copy, if its groups can survive the loss of everything that it wrote since.
    fn try_roll_back(&mut self, node: usize) {
        let all_intact = self.nodes.iter().all(|node| !node.lost && !node.corrupted);
        let older = self.nodes[node].copy.as_ref().is_some_and(|copy| copy.incarnation < self.nodes[node].incarnation);
        let needs_peers = self.nodes[node].copy.as_ref().is_some_and(|copy| !copy.is_only_voter);
        if all_intact && older && needs_peers && self.is_seen_by_all(node) && self.can_lose(node) {
            self.restore(node);
        }
    }

    /// Copies a running node, writes more entries, restores the copy, and checks that the rollback is detected. The peers
    /// remember the node's progress only until they restart, so this runs after the storm.
    pub(crate) fn check_live_copy(&mut self, node: usize) -> Result<(), String> {
        self.nodes[node].copy = Some(self.nodes[node].copied());
        (0..WRITES_AFTER_COPY).try_for_each(|_| self.write_to_all(self.nodes.len()))?;
        self.run(self.now.after(Duration::from_millis(500)))?;
        let before = self.coverage.count("disk rollback detected");
        self.restore(node);
        self.coverage.record("live disk copy restored");
        self.wait_for("the rollback to a copy of a running node is detected", |world| {
            world.coverage.count("disk rollback detected") > before
        })
    }

    /// Copies a node's disk to a new host, whose index it returns. The copy has the node's id, but the other nodes keep
    /// dialling the original. It is not started.
    pub(crate) fn clone_node(&mut self, node: usize) -> usize {
        let mut clone = SimNode::new(self.nodes[node].id, &self.shape, &mut self.rng);
        (clone.copy, clone.store) = (Some(self.nodes[node].copied()), self.nodes[node].store);
        clone.roll_back_disk();

        self.nodes.push(clone);
        self.log(|world| format!("node {} is a copy of node {}", world.nodes.len(), node + 1));
        self.nodes.len() - 1
    }

    fn restore(&mut self, node: usize) {
        self.crash(node, true);
        self.coverage.record("disk rolled back");
        self.nodes[node].roll_back_disk();
        self.checks.rolled_back(node);
        // No other node has a replica of these groups, so their history is rolled back too.
        self.single_groups_of(node).into_iter().for_each(|group| self.checks.reset_group(group));
        self.log(|_| format!("node {} is restored from an older copy of its disk", node + 1));
    }

    /// Whether all other nodes have seen this incarnation of the node, so that each of them would detect an older one.
    fn is_seen_by_all(&self, node: usize) -> bool {
        if self.nodes[node].incarnation_unrecorded {
            return false;
        }
        let seen_by = &self.nodes[node].seen_by;
        let knows = |other: usize| seen_by.get(&other).is_some_and(|at| at.after(RECORDED_WITHIN) < self.now);
        (0..self.nodes.len()).all(|other| other == node || knows(other))
    }

    /// Handles a node that has learned that its disk is an older copy. The node records that and exits.
    pub(crate) fn handle_outdated_disk(&mut self, node: usize, seen_incarnation: u64) {
        self.coverage.record("disk rollback detected");
        // If this write fails, the peers notify the node again after its restart.
        let _ = Incarnations::mark_outdated(&mut self.nodes[node].disk, seen_incarnation);
        self.crash(node, false);
    }
}

impl SimNode {
    fn copied(&self) -> DiskCopy {
        DiskCopy {
            disk: self.disk.copy(),
            machines: self.machines.copy(),
            options: self.options,
            running_cores: self.running_cores,
            core_change_interrupted: self.core_change_interrupted,
            incarnation: self.incarnation,
            is_only_voter: false,
        }
    }

    fn roll_back_disk(&mut self) {
        let DiskCopy { disk, machines, options, running_cores, core_change_interrupted, .. } =
            self.copy.take().expect("the node has a copy");
        (self.disk, self.machines, self.options) = (disk, machines, options);
        (self.running_cores, self.core_change_interrupted) = (running_cores, core_change_interrupted);
        // The missing data is equivalent to corruption.
        (self.corrupted, self.rolled_back) = (true, true);
    }
}

/// The peers that have seen an incarnation, and when each first saw it.
pub(crate) type SeenBy = BTreeMap<usize, Instant>;
