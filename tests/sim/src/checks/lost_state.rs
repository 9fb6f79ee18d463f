//! Checks that no replica keeps participating after it has forgotten its acknowledged entries or its group's members.

use raftyard_raft::{Configuration, DiskLoss, GroupId, LogIndex, Raft, ReplicaId, Role};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What the replicas are known to have had.
#[derive(Debug, Default)]
pub(crate) struct LostState {
    /// The replicas whose node got an empty disk or an older disk copy, each with the index up to which it had committed entries.
    emptied: BTreeMap<(usize, GroupId), (ReplicaId, LogIndex)>,
    /// The committed configurations of each group, by entry index.
    members: BTreeMap<GroupId, BTreeMap<LogIndex, Arc<Configuration>>>,
}

impl LostState {
    /// Records that a node restarted without its replica's data.
    pub(crate) fn record_loss(&mut self, node: usize, group: GroupId, replica: ReplicaId, durable_commit: LogIndex) {
        self.emptied.insert((node, group), (replica, durable_commit));
    }

    /// Forgets a group that was permanently removed from all its nodes and is created again.
    pub(crate) fn reset_group(&mut self, group: GroupId) {
        self.members.remove(&group);
    }

    /// Checks a replica after a step.
    pub(crate) fn observe(&mut self, node: usize, raft: &Raft) -> Result<(), String> {
        self.check_emptied_replica(node, raft)?;
        self.check_configuration(node, raft)
    }

    /// Checks that a replica which lost its data does not follow a leader without it. Entries may have been committed with its
    /// acknowledgement, and it would now vote for logs that lack them.
    fn check_emptied_replica(&self, node: usize, raft: &Raft) -> Result<(), String> {
        let (group, has) = (raft.group(), raft.durable());
        let Some(&(replica, durable_commit)) = self.emptied.get(&(node, group)) else { return Ok(()) };
        let counts = raft.role() != Role::Leader && raft.leader().is_some();
        if raft.replica() != replica || !counts || has >= durable_commit {
            return Ok(());
        }
        let node = node + 1;
        Err(format!(
            "node {node} group {group}: replica {replica} had its log up to {durable_commit}, and follows a leader with {has}"
        ))
    }

    /// Checks that a replica's configuration is at least as new as the last one committed in its log. With an older
    /// configuration, it would count the wrong votes.
    fn check_configuration(&mut self, node: usize, raft: &Raft) -> Result<(), String> {
        let (group, at, commit) = (raft.group(), raft.configuration_index(), raft.commit());
        if raft.limit() == DiskLoss::Amnesia || raft.configuration().is_empty() {
            return Ok(());
        }
        let known = self.members.entry(group).or_default();
        let last = known.range(..=commit).next_back().map_or(LogIndex(0), |(last, _)| *last);
        if last > at {
            let node = node + 1;
            return Err(format!(
                "node {node} group {group}: it has committed up to {commit}, but uses the configuration of {at}; {last} changed it"
            ));
        }
        if at <= commit && at > last {
            known.insert(at, Arc::clone(raft.configuration()));
        }
        match known.get(&at) {
            Some(known) if at <= commit && known != raft.configuration() => {
                Err(format!("node {} group {group}: entry {at} contains a different configuration", node + 1))
            }
            _ => Ok(()),
        }
    }
}
