//! Checks that the cluster recovers after the storm, and that its final state is correct.

use crate::faults::CALM;
use crate::world::World;
use raftyard_raft::{Instant, LogIndex, Raft};
use raftyard_runtime::core::preferred_leaders;
use std::time::Duration;

impl World {
    pub(crate) fn wait_until_right(&mut self, end: Instant) -> Result<(), String> {
        let mut last = Err("not looked at yet".to_owned());
        while last.is_err() && self.now < end {
            let until = self.now.after(Duration::from_millis(100));
            self.run(until)?;
            last = self.came_right();
        }
        last.map_err(|why| format!("did not come right in {CALM:?} of calm: {why}"))
    }

    /// Checks that the cluster has recovered: no request is pending, and every member of every group has applied its leader's
    /// whole log.
    pub(crate) fn came_right(&self) -> Result<(), String> {
        if let Some(waiting) = self.clients.waiting().or_else(|| self.callers.waiting()) {
            return Err(format!("{waiting} has no answer"));
        }
        if self.operator.waits() {
            return Err("the operator waits for an answer".to_owned());
        }
        if let Some(node) = self.nodes.iter().find(|node| node.core.is_none() || !node.ailing.is_empty()) {
            return Err(format!("node {} is down, or a group of it", node.id));
        }
        for group in self.operator.groups() {
            let Some((_, leader)) = self.leader(group) else { return Err(format!("group {group} has no leader")) };
            let configuration = leader.configuration();
            let leads = configuration.node_of(leader.replica());
            if leads.is_some_and(|node| self.shape.is_witness(node, group)) {
                return Err(format!("group {group} is led by a witness"));
            }
            let preferred = preferred_leaders(group, configuration).find(|node| !self.shape.is_witness(*node, group));
            if self.shape.hands_back && preferred != leads {
                return Err(format!("group {group} is led by replica {}, not on node {preferred:?}", leader.replica()));
            }
            if configuration.is_joint() || leader.configuration_index() > leader.commit() {
                return Err(format!("group {group} is amid a change of members"));
            }
            if let Some(member) = configuration.promoting().next() {
                return Err(format!("group {group}: replica {} waits for its vote", member.replica));
            }
            for member in configuration.members() {
                let node = member.node.0 as usize - 1;
                if self.nodes[node].lost {
                    return Err(format!("group {group} has a member on node {}, whose disk is lost", member.node));
                }
                // Another node may have a replica with the same id that never became a member.
                let is_it = |(place, raft): &(usize, &Raft)| *place == node && raft.replica() == member.replica;
                let found = self.replicas(group).find(is_it);
                let (_, raft) = found.ok_or_else(|| format!("group {group} lacks replica {}", member.replica))?;
                let same = raft.last() == leader.last() && raft.leader() == leader.leader();
                if !same || raft.applied() != leader.last().index {
                    return Err(format!("group {group}: replica {} lags", member.replica));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn judge(&mut self) -> Result<(), String> {
        self.count_struck();
        if self.nodes.iter().any(|node| node.lost) {
            self.hits.hit("lost node replaced");
        }
        for group in self.operator.groups() {
            let (_, leader) = self.leader(group).expect("it was there a moment ago");
            let nodes = leader.configuration().members().iter().map(|member| member.node);
            let nodes = nodes.filter(|node| !self.shape.is_witness(*node, group));
            let nodes: Vec<usize> = nodes.map(|node| node.0 as usize - 1).collect();
            assert!(leader.applied() > LogIndex(0), "a leader has committed in its term");
            let applied: Vec<Vec<u64>> = nodes
                .into_iter()
                .map(|node| self.nodes[node].machines.look().applied.get(&group).cloned().unwrap_or_default())
                .collect();
            self.checks.converged(group, &applied)?;
        }
        let end = self.now.after(CALM);
        while self.lone_group_replays() && self.now < end {
            self.run(self.now.after(Duration::from_millis(100)))?;
        }
        self.judge_lone()?;
        self.clients.history.check().map_err(|violation| violation.to_string())
    }
}
