//! Starts nodes with the wrong volumes: a majority with empty volumes, or the first node with an old copy.
//!
//! Such a node must serve nothing, whether its peers are down or running. The operator then mounts the right volumes,
//! and the cluster must have every acknowledged write.

use super::life::Story;
use super::workload::Task;
use super::{CATALOG, node_spec};
use crate::machine::Machines;
use crate::node::SimNode;
use crate::node::startup::Options;
use crate::world::World;
use raftyard_cluster::ClusterStatus;
use raftyard_raft::NodeId;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::StoreId;
use raftyard_testkit::Rng;
use std::mem::swap;
use std::rc::Rc;
use std::time::Duration;

/// These choices have their own random stream.
const VOLUMES_STREAM: u64 = 51;
/// The share of the schedules in which a majority starts with empty volumes.
const EMPTIED_PERCENT: u64 = 15;
/// The share of the schedules with a first node in which an old copy of that node returns.
const OLD_COPY_PERCENT: u64 = 60;
/// How long the first node serves before the cluster grows.
const ALONE_FOR: Duration = Duration::from_millis(700);
const STEP: Duration = Duration::from_millis(10);

/// A node's log directory and store.
pub(super) struct Volumes {
    disk: SimDisk,
    machines: Machines,
    store: StoreId,
    options: Options,
    running_cores: Option<u16>,
    core_change_interrupted: bool,
}

impl Volumes {
    fn copy_of(node: &SimNode) -> Volumes {
        Volumes {
            disk: node.disk.copy(),
            machines: node.machines.copy(),
            store: node.store,
            options: node.options,
            running_cores: node.running_cores,
            core_change_interrupted: node.core_change_interrupted,
        }
    }

    /// Exchanges these volumes with those of a stopped node.
    fn exchange(&mut self, node: &mut SimNode) {
        swap(&mut self.disk, &mut node.disk);
        swap(&mut self.machines, &mut node.machines);
        swap(&mut self.store, &mut node.store);
        swap(&mut self.options, &mut node.options);
        swap(&mut self.running_cores, &mut node.running_cores);
        swap(&mut self.core_change_interrupted, &mut node.core_change_interrupted);
    }
}

impl World {
    /// Lets a first node serve alone, copies its volumes, and restarts it with settings that allow it to grow. Returns
    /// the time that this has taken.
    pub(super) fn run_first_node_alone(&mut self) -> Result<Duration, String> {
        if self.partitions.shared.borrow().story != Story::Adopted {
            return Ok(Duration::ZERO);
        }
        self.run(self.now.after(ALONE_FOR))?;

        if self.replicas(CATALOG).any(|(node, _)| node > 0) {
            return Err("a node was added although the first node would create a second cluster".to_owned());
        }

        self.switch_off(0);
        self.partitions.old_copy = Some(Volumes::copy_of(&self.nodes[0]));

        let config = self.nodes[0].cluster_config();
        config.initial_nodes = (1..=3).map(NodeId).map(node_spec).collect();
        config.adopt_data = false;

        self.start(0)?;
        Ok(ALONE_FOR)
    }

    /// Returns whether nodes have run with the wrong volumes. The cluster must then settle again.
    pub(super) fn check_wrong_volumes(&mut self, status: &ClusterStatus) -> Result<bool, String> {
        let mut rng = Rng::stream(self.partitions.seed, VOLUMES_STREAM);
        let leaving = self.partitions.shared.borrow().leaving;

        let is_member = |id| Some(id) != leaving && status.nodes.iter().any(|node| node.spec.id == id);
        let all_intact = self.nodes.iter().all(|node| !node.lost && !node.corrupted);
        if !all_intact || !(1..=3).map(NodeId).all(is_member) {
            return Ok(false);
        }

        match self.partitions.old_copy.take() {
            Some(copy) if rng.chance(OLD_COPY_PERCENT) => self.return_old_copy(copy).map(|()| true),
            None if rng.chance(EMPTIED_PERCENT) => self.empty_majority(rng.index(3)),
            _ => Ok(false),
        }
    }

    fn return_old_copy(&mut self, copy: Volumes) -> Result<(), String> {
        self.coverage.record("old copy of the first node started");

        // The peers may record a start of the copy, and then treat the right volumes as the older ones.
        self.nodes[0].corrupted = true;
        self.run_with(vec![(0, copy)])
    }

    /// Empties the initial nodes other than `spared`. Returns false if a node could mistake them for new nodes.
    fn empty_majority(&mut self, spared: usize) -> Result<bool, String> {
        let majority: Vec<usize> = (0..3).filter(|node| *node != spared).collect();

        let is_known = |node: &usize| self.nodes[*node].known_by.len() + 1 == self.nodes.len();
        if !majority.iter().all(is_known) {
            return Ok(false);
        }
        self.coverage.record("majority started with empty volumes");

        let empty = |node: usize| Volumes {
            disk: self.shape.new_disk(),
            machines: Machines::default(),
            store: StoreId(self.rng.next_u64().into()),
            options: self.nodes[node].options,
            running_cores: None,
            core_change_interrupted: false,
        };
        let volumes = majority.iter().copied().zip(majority.iter().copied().map(empty)).collect();

        self.run_with(volumes).map(|()| true)
    }

    /// After an outage, starts some nodes with these volumes before the other nodes. Finally mounts the right volumes.
    fn run_with(&mut self, mut mounts: Vec<(usize, Volumes)>) -> Result<(), String> {
        let wrong: Vec<usize> = mounts.iter().map(|(node, _)| *node).collect();
        self.log(|_| format!("the nodes at the positions {wrong:?} start with the wrong volumes"));
        self.partitions.has_had_wrong_volumes = true;

        (0..self.nodes.len()).for_each(|node| self.switch_off(node));
        self.exchange_volumes(&mut mounts, true)?;
        self.check_nothing_is_served(&wrong)?;

        (0..self.nodes.len()).filter(|node| !wrong.contains(node)).try_for_each(|node| self.start(node))?;
        self.check_nothing_is_served(&wrong)?;

        self.exchange_volumes(&mut mounts, false)
    }

    fn exchange_volumes(&mut self, mounts: &mut [(usize, Volumes)], are_wrong: bool) -> Result<(), String> {
        for (node, volumes) in mounts {
            self.switch_off(*node);
            volumes.exchange(&mut self.nodes[*node]);

            // The checks of the stores skip a lost node.
            self.nodes[*node].lost = are_wrong;
            self.start(*node)?;
        }
        Ok(())
    }

    /// Sends a write and a read to each of these nodes, and waits until all requests have ended.
    fn check_nothing_is_served(&mut self, nodes: &[usize]) -> Result<(), String> {
        let mut results = Vec::new();
        for (&node, is_write) in nodes.iter().flat_map(|node| [(node, true), (node, false)]) {
            let request = async move |mut task: Task| {
                let key = task.any_key();
                task.request(key, is_write).await
            };
            results.push((node, self.spawn_task(node, request)));
        }

        for (node, result) in results {
            while Rc::strong_count(&result) > 1 {
                self.run(self.now.after(STEP))?;
            }
            if result.take() == Some(true) {
                return Err(format!("node {} serves a request with the wrong volumes", node + 1));
            }
        }
        Ok(())
    }

    /// Cuts a node's power. Unlike after a crash, the node stays down.
    fn switch_off(&mut self, node: usize) {
        if self.nodes[node].core.is_none() {
            return;
        }

        let connections = self.net.of_node(node);
        self.stop_process(node, true);
        connections.into_iter().for_each(|connection| self.reset(connection));
    }
}
