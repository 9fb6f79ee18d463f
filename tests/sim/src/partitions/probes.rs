//! Checks `/livez` and `/readyz` of the nodes that have been through a schedule's faults.
//!
//! A probe makes its node send messages, which would change the rest of the schedule. These checks therefore come last.

use super::KEYS;
use super::settling::SETTLE_TIMEOUT;
use super::store::Defect;
use super::workload::Task;
use crate::world::World;
use raftyard_cluster::ClusterStatus;
use raftyard_cluster::admin::{Admin, HttpRequest};
use raftyard_raft::NodeId;
use std::time::Duration;

/// One schedule in this many also probes a node whose store fails.
const SEEDS_PER_FAILED_STORE: u64 = 8;
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Every node is unready just after its first probe, so a removed node is probed this many times.
const REMOVED_PROBES: usize = 3;

impl World {
    /// `status` is that of the settled cluster.
    pub(super) fn check_probes(&mut self, status: &ClusterStatus) -> Result<(), String> {
        // The removal of this node may still be in flight.
        let leaving = self.partitions.shared.borrow().leaving;
        let members: Vec<NodeId> = status.nodes.iter().map(|node| node.spec.id).collect();

        for member in members.iter().filter(|member| Some(**member) != leaving) {
            self.check_becomes_ready(member.0 as usize - 1)?;
        }
        if let Some(removed) = leaving.filter(|leaving| !members.contains(leaving)) {
            self.check_removed_is_unready(removed.0 as usize - 1)?;
        }

        let victim = status.partitions[0].wanted[0];
        if self.partitions.seed.is_multiple_of(SEEDS_PER_FAILED_STORE) && Some(victim) != leaving {
            self.check_failed_is_unready(victim.0 as usize - 1)?;
        }
        Ok(())
    }

    fn check_becomes_ready(&mut self, node: usize) -> Result<(), String> {
        let end = self.now.after(SETTLE_TIMEOUT);

        while let Err(reason) = self.probe(node, "/readyz")?.and(self.probe(node, "/livez")?) {
            if self.now >= end {
                return Err(format!("node {} fails a probe {SETTLE_TIMEOUT:?} after the faults: {reason}", node + 1));
            }
            self.run(self.now.after(PROBE_INTERVAL))?;
        }
        Ok(())
    }

    fn check_removed_is_unready(&mut self, node: usize) -> Result<(), String> {
        // A node with a lost or foreign disk may be the only member of another cluster.
        if self.nodes[node].lost {
            return Ok(());
        }

        self.coverage.record("removed node probed");
        for _ in 0..REMOVED_PROBES {
            if self.probe(node, "/readyz")?.is_ok() {
                return Err(format!("node {} is ready, although it was removed", node + 1));
            }
            self.run(self.now.after(PROBE_INTERVAL))?;
        }
        Ok(())
    }

    fn check_failed_is_unready(&mut self, node: usize) -> Result<(), String> {
        self.coverage.record("node with a failed store probed");
        self.log(|_| format!("the store of node {} rejects writes", node + 1));
        self.nodes[node].machines.lock().store.set_defect(Some(Defect::RejectsWrites));

        let end = self.now.after(SETTLE_TIMEOUT);
        let mut key = 0;
        while self.probe(node, "/readyz")?.is_ok() {
            if self.now >= end {
                return Err(format!("node {} stays ready, although its store rejects writes", node + 1));
            }

            // A store fails only while it is used.
            key = key % KEYS + 1;
            self.run_task(node, async move |mut task: Task| task.request(key, true).await)?;
            self.run(self.now.after(PROBE_INTERVAL))?;
        }

        self.nodes[node].machines.lock().store.set_defect(None);
        self.check_becomes_ready(node)
    }

    /// The inner error is the reason why the probe has failed.
    fn probe(&mut self, node: usize, path: &'static str) -> Result<Result<(), String>, String> {
        let get = async move |task: Task| {
            let response = Admin::read_only().respond(&task.cluster, HttpRequest::new("GET", path, b""));
            response.await
        };

        Ok(match self.run_task(node, get)? {
            Some(response) if response.status == 200 => Ok(()),
            Some(response) => Err(response.body),
            None => Err("the node does not run".to_owned()),
        })
    }
}
