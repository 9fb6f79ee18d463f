//! The operator's less frequent work: creating and restoring the cluster, backups, comparisons and changes of settings.

use super::life::Story;
use super::workload::Task;
use super::{named_spec, node_spec};
use raftyard_cluster::OperationError;
use raftyard_raft::NodeId;

impl Task {
    pub(super) async fn run_upkeep(mut self) {
        while self.pause(10_000, 200_000).await && !self.set_up().await {}
        while self.pause(50_000, 900_000).await {
            match self.rng.below(100) {
                // A recovery may take back the writes of a backup, and five replicas would survive the loss.
                0..35 | 65..72 if self.shared.borrow().story == Story::LostMajority => {}
                0..35 => _ = self.back_up().await,
                35..55 => self.verify().await,
                55..65 => self.change_settings().await,
                65..72 => self.set_replicas().await,
                72..80 => self.steer().await,
                _ => self.check_status().await,
            }
        }
    }

    /// Creates or restores the cluster if the story needs that. The operators of several nodes may do so at once. Returns whether the
    /// work is done.
    pub(super) async fn set_up(&mut self) -> bool {
        let (story, backup) = (self.shared.borrow().story, self.shared.borrow().backup.clone());
        if story == Story::Created && self.cluster.node().id().0 <= 3 {
            let result = self.cluster.create((1..=3).map(NodeId).map(named_spec)).await;
            if let Ok(identity) = result {
                self.record("cluster created", format!("the identity is {identity}"));
            }
            return !result.is_err_and(|error| error.is_retryable());
        }
        if story == Story::Adopted {
            for node in [2, 3].map(NodeId) {
                if !matches!(self.cluster.add_node(node_spec(node)).await, Ok(()) | Err(OperationError::Rejected(_))) {
                    return false;
                }
            }
        }
        let Some(backup) = backup else { return true };
        self.restore(backup).await
    }

    async fn verify(&mut self) {
        let key = self.any_key();
        let Some(partition) = self.cluster.route(&[key]) else { return };
        let Ok(verification) = self.cluster.verify(&partition).await else { return };
        self.record("partition verified", format!("{verification:?}"));
        self.check_without_victim(
            verification.differing.first().map_or(Ok(()), |node| Err(format!("node {node} differs in {partition:?}"))),
        );
        let node = NodeId(1 + self.rng.below(4));
        let may_replace = self.shared.borrow().story == Story::Replacements;
        if may_replace && self.cluster.replace_replica(&partition, node).await.is_ok() {
            self.record("replica replaced on request", format!("node {node} in {partition:?}"));
        }
    }

    async fn change_settings(&mut self) {
        let sessions_max = [1, 2, 32][self.rng.index(3)];
        if self.cluster.change_settings(move |settings| settings.sessions_max = sessions_max).await.is_ok() {
            self.record("setting changed", format!("sessions_max is {sessions_max}"));
        }
    }

    /// Fewer than three replicas would not survive the storm.
    async fn set_replicas(&mut self) {
        let replicas = 3 + self.rng.index(3);
        if self.cluster.set_replicas(replicas).await.is_ok() {
            self.record("replica count changed", format!("there are {replicas} replicas"));
        }
    }

    async fn steer(&mut self) {
        let (node, is_on) = (NodeId(1 + self.rng.below(4)), self.rng.chance(50));
        let (class, result) = match self.rng.chance(60) {
            true => ("maintenance changed", self.cluster.set_maintenance(node, is_on).await),
            false => ("balancing paused or resumed", self.cluster.pause_balancing(is_on).await),
        };
        if result.is_ok() {
            self.record(class, format!("{class}: node {node}, {is_on}"));
        }
    }

    async fn check_status(&mut self) {
        let Ok(status) = self.cluster.status().await else { return };
        let differing = status.partitions.iter().find(|partition| !partition.differing.is_empty());
        self.check_without_victim(
            differing.map_or(Ok(()), |partition| Err(format!("the replicas of {partition:?} differ"))),
        );
        if status.is_settled && status.identity.is_some() {
            self.record("settled during a storm", String::new());
            let replicas = status
                .partitions
                .iter()
                .flat_map(|partition| partition.wanted.iter().map(|node| (*node, partition.descriptor.group())));
            self.shared.borrow_mut().settled.extend(replicas);
        }
    }

    fn check_without_victim(&self, result: Result<(), String>) {
        if self.shared.borrow().victim.is_none() {
            self.check(result);
        }
    }

    pub(super) fn check(&self, result: Result<(), String>) {
        let mut shared = self.shared.borrow_mut();
        shared.violation = shared.violation.take().or(result.err());
    }
}
