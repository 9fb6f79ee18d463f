//! Remembers the members of groups that were removed from this core, so that callers can be redirected.

use crate::core::host::Host;
use crate::mail::GroupLocation;
use raftyard_raft::{Configuration, GroupId, ReplicaId};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of removed groups whose members are remembered. For older removals only the log has a record, without members.
const REMEMBERED_MAX: usize = 1 << 14;

/// The groups that were removed since the node started.
#[derive(Debug, Default)]
pub(in crate::core) struct Removed {
    known: FxHashMap<GroupId, (ReplicaId, Arc<Configuration>)>,
    /// The same groups, oldest first.
    order: VecDeque<GroupId>,
}

impl Removed {
    /// Remembers the members of a group whose replica is being removed.
    pub(in crate::core) fn remember(&mut self, group: GroupId, replica: ReplicaId, members: Arc<Configuration>) {
        if self.known.insert(group, (replica, members)).is_some() {
            return;
        }
        self.order.push_back(group);
        if self.order.len() > REMEMBERED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
    }
}

impl Host {
    /// The location of a group, as far as this core knows it.
    pub(in crate::core) fn locate(&self, group: GroupId) -> GroupLocation {
        let here = self.cx.config.node;
        if self.groups.index.contains_key(&group) {
            return GroupLocation::Here { core: self.cx.config.core };
        }
        if let Some((replica, members)) = self.groups.removed.known.get(&group) {
            let nodes = members.members().iter().map(|member| member.node).filter(|node| *node != here);
            return GroupLocation::Removed { replica: *replica, nodes: nodes.collect() };
        }
        match self.log.wal.removed_replica(group) {
            Some(replica) => GroupLocation::Removed { replica, nodes: Vec::new() },
            None => GroupLocation::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_removed_groups_are_forgotten_at_the_limit() {
        let mut removed = Removed::default();
        let (groups, members) = (1..=REMEMBERED_MAX as u64 + 2, Arc::new(Configuration::joining()));
        for group in groups.clone().map(GroupId) {
            // A group may be created and removed more than once.
            for replica in [1, 2].map(ReplicaId) {
                removed.remember(group, replica, Arc::clone(&members));
            }
        }
        assert_eq!((removed.known.len(), removed.order.len()), (REMEMBERED_MAX, REMEMBERED_MAX));
        let forgotten = groups.filter(|group| !removed.known.contains_key(&GroupId(*group)));
        assert!(forgotten.eq([1, 2]));
    }
}
