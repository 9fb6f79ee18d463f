//! Checks that a cluster settles after the storm, and that it has then kept every write and no leftovers.

use super::checks::CATALOG;
use super::life::Story;
use super::ranges::DELETABLE_KEYS;
use super::workload::Task;
use super::{KEYS, node_spec};
use crate::world::World;
use raftyard_cluster::{ClusterStatus, NodeState};
use raftyard_raft::{GroupId, NodeId, Raft};
use raftyard_testkit::Rng;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// The time limit for the cluster to settle.
pub(super) const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// A new child must have a leader sooner than this, which is just below the election timeout.
const SPLIT_PAUSE_MAX: Duration = Duration::from_millis(280);

impl World {
    pub(super) fn check_cluster_recovers(&mut self) -> Result<(), String> {
        // The operations that the storm has started end within their timeouts.
        self.run(self.now.after(Duration::from_secs(1)))?;
        let mut status = self.check_settles()?;
        if self.check_lasting_fault(self.partitions.seed, &status)? {
            status = self.check_settles()?;
        }
        if self.check_full_volumes(&status)? {
            status = self.check_settles()?;
        }
        if self.check_filling(&status)? {
            status = self.check_settles()?;
        }
        if self.check_small_store(&status)? {
            status = self.check_settles()?;
        }
        if self.check_rollback(self.partitions.seed, &status)? {
            status = self.check_settles()?;
        }
        if self.check_wrong_volumes(&status)? {
            status = self.check_settles()?;
        }
        if self.lose_store_after_storm(&status) {
            status = self.check_settles()?;
        }
        self.check_split_pause(status.partitions[0].wanted[0].0 as usize - 1)?;

        let status = self.check_settles()?;
        self.check_settled_backup(&status)?;
        self.check_probes(&status)
    }

    pub(super) fn check_settles(&mut self) -> Result<ClusterStatus, String> {
        let (end, mut last) = (self.now.after(SETTLE_TIMEOUT), Err("the catalog has not responded".to_owned()));
        while last.is_err() && self.now < end {
            self.run(self.now.after(Duration::from_millis(300)))?;
            if let Some(status) = self.repair_nodes()? {
                last = self.check_settled(&status).map(|()| status);
            }
        }
        let status = last.map_err(|reason| format!("did not settle within {SETTLE_TIMEOUT:?}: {reason}"))?;

        self.check_restored_generations(&status)?;

        // The first byte of a key names its unit.
        if let Some(partition) = status.partitions.iter().find(|own| own.descriptor.range().start.len() > 1) {
            return Err(format!("the partition {} starts inside a unit", partition.descriptor.range()));
        }

        for key in (1..=KEYS).chain(DELETABLE_KEYS) {
            let partition = status.partitions.iter().find(|partition| partition.descriptor.range().contains(&[key]));
            let node = partition.expect("the partitions cover all keys").wanted[0].0 as usize - 1;
            let value = self.nodes[node].machines.lock().store.current().pairs().remove(&[key][..]).unwrap_or_default();

            let mut shared = self.partitions.shared.borrow_mut();
            shared.history.check(key, &value)?;
            if DELETABLE_KEYS.contains(&key) {
                let now = shared.deletions.tick();
                shared.deletions.observe(key, now, &value)?;
            }
        }
        Ok(status)
    }

    /// Runs a task on a node until it ends. Returns `None` if the node stops first.
    pub(super) fn run_task<T: 'static>(
        &mut self,
        node: usize,
        task: impl AsyncFnOnce(Task) -> T + 'static,
    ) -> Result<Option<T>, String> {
        let result = self.spawn_task(node, task);
        while Rc::strong_count(&result) > 1 {
            self.run(self.now.after(Duration::from_millis(10)))?;
        }
        Ok(result.take())
    }

    /// Starts a task if the node runs. The task shares the cell for its result until it ends.
    pub(super) fn spawn_task<T: 'static>(
        &mut self,
        node: usize,
        task: impl AsyncFnOnce(Task) -> T + 'static,
    ) -> Rc<RefCell<Option<T>>> {
        let rng = Rng::new(self.rng.next_u64());
        let result = Rc::new(RefCell::new(None));
        let Some(process) = &mut self.partitions.processes[node] else { return result };

        let shared = Rc::clone(&self.partitions.shared);
        let context = Task { cluster: Rc::clone(&process.cluster), shared, clock: process.executor.environment(), rng };
        let cell = Rc::clone(&result);
        process.executor.spawn(async move { drop(cell.replace(Some(task(context).await))) });

        result
    }

    /// Acts as the operator: adds the spare nodes, and removes a node whose disk is lost. Returns the status.
    pub(super) fn repair_nodes(&mut self) -> Result<Option<ClusterStatus>, String> {
        let lost = self.nodes.iter().find(|node| node.lost).map(|node| node.id);
        let (node, spares) = (self.rng.index(self.nodes.len()), 4..=self.nodes.len() as u64);
        if self.nodes[node].lost || Some(self.nodes[node].id) == self.partitions.shared.borrow().leaving {
            return Ok(None);
        }
        let repair = async move |mut task: Task| {
            let cluster = Rc::clone(&task.cluster);
            if matches!(task.shared.borrow().story, Story::Created | Story::Adopted) {
                task.set_up().await;
            }
            let status = cluster.status().await.ok()?;
            if status.replicas != 3 {
                let _ = cluster.set_replicas(3).await;
            } else if status.identity.is_some() && task.shared.borrow().backup.is_some() {
                task.set_up().await;
            }
            if status.is_balancing_paused {
                let _ = cluster.pause_balancing(false).await;
            }
            for node in status.nodes.iter().filter(|node| node.is_in_maintenance) {
                let _ = cluster.set_maintenance(node.spec.id, false).await;
            }
            let state = |id| status.nodes.iter().find(|node| node.spec.id == id).map(|node| node.state);
            for spare in spares.map(NodeId).filter(|spare| state(*spare).is_none() && Some(*spare) != lost) {
                // This is rejected if the node was removed.
                let _ = cluster.add_node(node_spec(spare)).await;
            }
            if let Some(lost) = lost.filter(|lost| state(*lost).is_some_and(|state| state != NodeState::Leaving)) {
                for node in status.nodes.iter().filter(|node| node.state == NodeState::Drained) {
                    let _ = cluster.activate_node(node.spec.id).await;
                }
                let _ = cluster.remove_node(lost).await;
            }
            Some(status)
        };
        Ok(self.run_task(node, repair)?.flatten())
    }

    /// Checks that the nodes have exactly the replicas and the data that the catalog lists, and that all replicas have caught up.
    fn check_settled(&self, status: &ClusterStatus) -> Result<(), String> {
        let is_steered = status.is_balancing_paused || status.nodes.iter().any(|node| node.is_in_maintenance);
        let is_set_up = !is_steered && status.identity.is_some() && self.partitions.shared.borrow().backup.is_none();
        if !status.is_settled || !is_set_up || status.partitions.iter().any(|partition| partition.wanted.len() != 3) {
            return Err(format!("the catalog is not settled: {status:?}"));
        }
        // The clients have stopped. A leader reports only changes above a sixteenth of `split_load`.
        let load_max = self.shape.cluster.as_ref().map_or(0, |config| config.split_load / 16);
        let mut partitions = status.partitions.iter();
        if let Some(outdated) = partitions.find(|partition| partition.usage.is_none_or(|usage| usage.load > load_max)) {
            return Err(format!("the catalog has an outdated usage: {outdated:?}"));
        }
        for listed in &status.nodes {
            let (id, node) = (listed.spec.id, listed.spec.id.0 as usize - 1);
            let Some(cores) =
                self.nodes[node].core.as_ref().filter(|_| listed.state != NodeState::Leaving && !self.nodes[node].lost)
            else {
                return Err(format!("node {id} is down, or has not been removed"));
            };
            let expected = status.partitions.iter().filter(|partition| partition.wanted.contains(&id));
            let expected: Vec<_> = expected.map(|partition| &partition.descriptor).collect();
            let stored = self.stored_partitions(node);
            let is_expected =
                stored.values().all(|partition| partition.is_idle && expected.contains(&&partition.descriptor));
            if !is_expected || stored.len() != expected.len() {
                return Err(format!("node {id} stores {stored:?} instead of {expected:?}"));
            }
            let replicas: BTreeSet<GroupId> =
                cores.replicas().map(Raft::group).filter(|group| *group != CATALOG).collect();
            if !replicas.iter().eq(stored.keys()) || !self.failures(node).is_empty() {
                return Err(format!(
                    "node {id} runs {replicas:?} for {expected:?}, and has the failures {:?}",
                    self.failures(node)
                ));
            }
            cores.replicas().try_for_each(|raft| self.check_caught_up(node, raft))?;
            let leader_position =
                |group: &GroupId| Some(self.stored_partitions(self.leader(*group)?.0).remove(group)?.position.index);
            let is_applying = self.nodes[node].jobs.is_busy();
            if is_applying && stored.iter().any(|(group, own)| leader_position(group) != Some(own.position.index)) {
                return Err(format!("the store of node {id} lags"));
            }
        }
        Ok(())
    }

    fn check_caught_up(&self, node: usize, raft: &Raft) -> Result<(), String> {
        let group = raft.group();
        let Some((_, leader)) = self.leader(group) else { return Err(format!("group {group} has no leader")) };
        let is_member = leader.configuration().node_of(raft.replica()) == Some(self.nodes[node].id);
        if !is_member || raft.applied() != leader.last().index || self.nodes[node].jobs.slow_until >= self.now {
            return Err(format!(
                "group {group}: replica {} on node {} lags or is not a member",
                raft.replica(),
                node + 1
            ));
        }
        Ok(())
    }

    /// Splits the first partition of a healthy cluster, and checks that the child serves without an election timeout.
    fn check_split_pause(&mut self, node: usize) -> Result<(), String> {
        // Two latency spikes in a row would take as long as an election timeout. The pause lets the earlier spikes pass.
        self.net.is_steady = true;
        self.run(self.now.after(Duration::from_millis(200)))?;
        let split = async |mut task: Task| {
            let (left, right) = (task.cluster.route(&[0])?, task.cluster.route(&[1])?);
            (left == right && task.request(1, true).await).then_some(())?;
            task.cluster.split(&left, vec![1]).await.ok().map(|(_, child)| child.group())
        };
        let Some(child) = self.run_task(node, split)?.flatten() else { return Ok(()) };
        // The partition may be moving away from the node that has split it, so the leader is looked up on all nodes.
        let end = self.now.after(SPLIT_PAUSE_MAX);
        while self.leader(child).is_none() && self.now < end {
            self.run(self.now.after(Duration::from_millis(1)))?;
        }
        let policy = self.shape.cluster.as_ref().expect("the nodes run a cluster");
        let is_quiet = policy.merge_bytes == 0 && self.nodes.iter().all(|node| !node.corrupted);
        if is_quiet && self.leader(child).is_none() {
            return Err(format!("the child of a split has no leader after {SPLIT_PAUSE_MAX:?}"));
        }
        self.run_task(node, async |mut task: Task| task.request(1, true).await).map(drop)
    }
}
