//! Remembers the members of groups that were removed from this core, so that callers can be redirected.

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
    /// The removed replica of a group, and the members that it knew.
    pub(in crate::core) fn get(&self, group: GroupId) -> Option<&(ReplicaId, Arc<Configuration>)> {
        self.known.get(&group)
    }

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
