//! Checks that the cluster recovers after the storm, and that its final state is correct.

use crate::faults::CALM;
use crate::world::World;
use raftyard_raft::{Instant, LogIndex, Raft};
use raftyard_runtime::core::preferred_leaders;
use std::time::Duration;

impl World {
    pub(crate) fn wait_for_recovery(&mut self, end: Instant) -> Result<(), String> {
        let mut last = Err("recovery was not checked".to_owned());
        while last.is_err() && self.now < end {
            let until = self.now.after(Duration::from_millis(100));
            self.run(until)?;
            last = self.check_recovered();
        }
        last.map_err(|reason| format!("did not recover within {CALM:?}: {reason}"))
    }

    /// Checks that the cluster has recovered: no request is pending, and every member of every group has applied its leader's
    /// whole log.
    pub(crate) fn check_recovered(&self) -> Result<(), String> {
        if let Some(waiting) = self.clients.waiting().or_else(|| self.callers.waiting()) {
            return Err(format!("{waiting} has no response"));
        }
        if self.operator.has_pending_request() {
            return Err("the operator waits for a response".to_owned());
        }
        if let Some(node) = self.nodes.iter().find(|node| node.core.is_none() || !node.failed_groups.is_empty()) {
            return Err(format!("node {} is down or has a failed group", node.id));
        }
        if let Some(node) = self.nodes.iter().find(|node| node.jobs.slow_until >= self.now) {
            return Err(format!("an engine of node {} is still running a slow job", node.id));
        }
        for group in self.operator.groups() {
            let Some((_, leader)) = self.leader(group) else { return Err(format!("group {group} has no leader")) };
            let configuration = leader.configuration();
            let leads = configuration.node_of(leader.replica());
            if leads.is_some_and(|node| self.shape.is_witness(node, group)) {
                return Err(format!("group {group} is led by a witness"));
            }
            let preferred = preferred_leaders(group, configuration).find(|node| !self.shape.is_witness(*node, group));
            if self.shape.rebalances_leaders && preferred != leads {
                return Err(format!("group {group} is led by replica {}, not on node {preferred:?}", leader.replica()));
            }
            if configuration.is_joint() || leader.configuration_index() > leader.commit() {
                return Err(format!("group {group} is in a membership change"));
            }
            if let Some(member) = configuration.promoting().next() {
                return Err(format!("group {group}: replica {} waits for its promotion", member.replica));
            }
            for member in configuration.members() {
                let node = member.node.0 as usize - 1;
                if self.nodes[node].lost {
                    return Err(format!("group {group} has a member on node {}, whose disk is lost", member.node));
                }
                // Another node may have a replica with the same id that never became a member.
                let is_member =
                    |(position, raft): &(usize, &Raft)| *position == node && raft.replica() == member.replica;
                let found = self.replicas(group).find(is_member);
                let (_, raft) = found.ok_or_else(|| format!("group {group} lacks replica {}", member.replica))?;
                let same = raft.last() == leader.last() && raft.leader() == leader.leader();
                if !same || raft.applied() != leader.last().index {
                    return Err(format!("group {group}: replica {} lags", member.replica));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn check_final_state(&mut self) -> Result<(), String> {
        self.record_disk_faults();
        if self.nodes.iter().any(|node| node.lost) {
            self.coverage.record("lost node replaced");
        }
        for group in self.operator.groups() {
            let (_, leader) = self.leader(group).expect("the cluster has recovered");
            let nodes = leader.configuration().members().iter().map(|member| member.node);
            let nodes = nodes.filter(|node| !self.shape.is_witness(*node, group));
            let nodes: Vec<usize> = nodes.map(|node| node.0 as usize - 1).collect();
            assert!(leader.applied() > LogIndex(0), "a leader has committed in its term");
            let applied: Vec<Vec<u64>> = nodes
                .into_iter()
                .map(|node| self.nodes[node].machines.lock().applied.get(&group).cloned().unwrap_or_default())
                .collect();
            self.checks.converged(group, &applied)?;
        }
        let end = self.now.after(CALM);
        while self.single_group_replays() && self.now < end {
            self.run(self.now.after(Duration::from_millis(100)))?;
        }
        self.check_single_groups()?;
        self.clients.history.check().map_err(|violation| violation.to_string())
    }
}
