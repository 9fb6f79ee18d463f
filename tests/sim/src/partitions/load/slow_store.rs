//! Gives a settled cluster one store that manages only a part of its writes. The clients must keep their pace, and the
//! node must recover without a restart once its store is fast again.
//!
//! These clients write at a fixed rate. A client that waits for each response would hide that it is being slowed down.

use super::LoadPlan;
use crate::partitions::KEYS;
use crate::partitions::history::WRITE_BYTES;
use crate::partitions::workload::Task;
use crate::world::World;
use raftyard_cluster::simulation::Environment;
use raftyard_cluster::{ClusterStatus, NodeCondition};
use raftyard_raft::NodeId;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The time between two writes.
const INTERVAL: Duration = Duration::from_millis(100);
/// The time per command of the other stores.
const FAST: Duration = Duration::from_millis(2);
/// The time within which the slow node must have handed over its leaders, and the time for which the pace is checked.
const HANDOVER_TIME: Duration = Duration::from_secs(15);
const CHECKED_TIME: Duration = Duration::from_secs(15);
/// The latency of a write that waits for no backlog.
const PROMPT: Duration = Duration::from_millis(500);
/// A write may meet other work of a store, such as the measurement of its partition.
const PROMPT_PERCENT_MIN: usize = 90;

impl World {
    pub(super) fn check_slow_store(&mut self, plan: LoadPlan) -> Result<(), String> {
        // Each write stands for 512 KiB, so the splits and the copies would otherwise never end.
        self.repeat(plan, "a change of settings", async |task| {
            task.cluster.change_settings(|settings| settings.split_bytes = 1 << 40).await
        })?;
        self.repeat(plan, "a pause", async |task| task.cluster.pause_balancing(true).await)?;
        self.wait_for_status(plan, "the last moves", |status| status.is_settled)?;

        (0..self.nodes.len()).for_each(|node| self.set_command_time(node, FAST));
        self.wait_for_status(plan, "the end of earlier verdicts", |status| !has_slow_node(status))?;

        let status = self.operator_status(plan)?;
        let key = 1 + self.rng.below(KEYS.into()) as u8;
        let partition = status.partitions.iter().find(|own| own.descriptor.range().contains(&[key]));
        let partition = partition.expect("the partitions cover all keys");
        let id = partition.leader.unwrap_or(partition.wanted[0]);
        let victim = id.0 as usize - 1;

        // The clients write either one key or all keys of the slow node. Each core has its own batches.
        let is_hosted = |key: &u8| {
            let mut hosted = status.partitions.iter().filter(|own| own.members.member_on(id).is_some());
            hosted.any(|own| own.descriptor.range().contains(&[*key]))
        };
        let keys: Vec<u8> = if self.rng.chance(30) { vec![key] } else { (1..=KEYS).filter(is_hosted).collect() };
        let percent = 30 + self.rng.below(40) as u32;
        let client = if self.rng.chance(50) { victim } else { plan.operator };

        self.log(|_| format!("node {id} manages {percent}% of the writes to {keys:?} through node {}", client + 1));
        self.set_command_time(victim, INTERVAL * u32::from(self.shape.options.cores) * 100 / percent);
        self.check_pace(client, &keys)?;
        check_verdict(&self.operator_status(plan)?, id)?;

        self.log(|_| format!("the store of node {id} is fast again"));
        self.set_command_time(victim, FAST);
        self.wait_for_status(plan, "catching up", |status| status.is_settled && !has_slow_node(status))?;

        self.coverage.record("slow store left behind");
        self.coverage.record_many("slow store with clients", (client == victim).into());
        self.coverage
            .record_many("slow store under pressure", (self.nodes[victim].store_timing.write_factor > 0).into());
        Ok(())
    }

    fn set_command_time(&self, node: usize, time: Duration) {
        let nanos = time.as_nanos() as u64 / WRITE_BYTES as u64;
        self.nodes[node].store_timing.commit_nanos.store(nanos, Ordering::Relaxed);
    }

    fn operator_status(&mut self, plan: LoadPlan) -> Result<ClusterStatus, String> {
        let status = self.call(plan, "the status", async |task| task.cluster.status().await)?;
        status.map_err(|error| format!("no status beside a slow store: {error}"))
    }

    fn check_pace(&mut self, client: usize, keys: &[u8]) -> Result<(), String> {
        let checked_from = self.now.after(HANDOVER_TIME);
        let end = checked_from.after(CHECKED_TIME);
        let mut writes = Vec::new();

        for &key in keys.iter().cycle() {
            let is_prompt = self.spawn_task(client, async move |mut task: Task| {
                let started = task.clock.now();
                task.request(key, true).await && task.clock.now() < started + PROMPT
            });
            writes.extend((self.now >= checked_from).then_some(is_prompt));

            self.run(self.now.after(INTERVAL))?;
            if self.now >= end {
                break;
            }
        }
        self.run_until("the last writes", |_| writes.iter().all(|write| write.borrow().is_some()))?;

        let prompt = writes.iter().filter(|write| *write.borrow() == Some(true)).count();
        if prompt * 100 < writes.len() * PROMPT_PERCENT_MIN {
            return Err(format!("one slow store sets the pace: {prompt} of {} writes are prompt", writes.len()));
        }
        Ok(())
    }
}

fn has_slow_node(status: &ClusterStatus) -> bool {
    status.nodes.iter().any(|node| node.condition == NodeCondition::Slow)
}

fn check_verdict(status: &ClusterStatus, slow: NodeId) -> Result<(), String> {
    for node in &status.nodes {
        let is_slow = node.spec.id == slow;
        if is_slow != (node.condition == NodeCondition::Slow) || is_slow && node.leaders > 0 {
            return Err(format!("the status does not single out the slow store: node {slow} is slow, but {node:?}"));
        }
    }
    Ok(())
}
