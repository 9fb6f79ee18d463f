//! The replicas that this node should have, and that do not work. The visits find them, and the polls report them.

use crate::lock::lock;
use raftyard_node::GroupId;
use std::collections::BTreeSet;
use std::sync::Mutex;

#[derive(Default)]
pub(super) struct ReplicaFaults {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The groups whose replica has failed, and those that have a voter here whose replica or data is absent.
    missing: BTreeSet<GroupId>,
    /// The groups whose replica has kept failing for `down_after`.
    broken: BTreeSet<GroupId>,
}

impl ReplicaFaults {
    pub(super) fn set_missing(&self, group: GroupId, is_missing: bool) {
        let mut state = lock(&self.state);
        if is_missing {
            state.missing.insert(group);
        } else {
            state.missing.remove(&group);
        }
    }

    pub(super) fn note_visit(&self, group: GroupId, keeps_failing: bool) {
        let mut state = lock(&self.state);

        // A restart takes a moment, during which the replica stays broken.
        if keeps_failing {
            state.broken.insert(group);
        } else if !state.missing.contains(&group) {
            state.broken.remove(&group);
        }
    }

    pub(super) fn missing_count(&self) -> usize {
        lock(&self.state).missing.len()
    }

    pub(super) fn broken(&self, count_max: usize) -> Vec<GroupId> {
        lock(&self.state).broken.iter().copied().take(count_max).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_keeps_failing_is_broken_until_it_runs() {
        let faults = ReplicaFaults::default();
        let visits = [
            ("first failure", true, false, 0),
            ("keeps failing", true, true, 1),
            ("restarting", true, false, 1),
            ("running", false, false, 0),
        ];

        for (name, is_missing, keeps_failing, broken) in visits {
            faults.set_missing(GroupId(2), is_missing);
            faults.note_visit(GroupId(2), keeps_failing);
            assert_eq!(faults.broken(8).len(), broken, "{name}");
        }
    }
}
