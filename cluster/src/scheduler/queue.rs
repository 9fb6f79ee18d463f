//! The groups that need an operation, in the order of their urgency.

use super::needs::Need;
use super::overview::OperationState;
use raftyard_node::GroupId;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Only the groups in the state `Queued` are tried in each round. The others are *parked* until the situation changes.
#[derive(Debug, Default)]
pub(super) struct Queue {
    by_state: BTreeMap<OperationState, BTreeSet<(Need, GroupId)>>,
    by_group: FxHashMap<GroupId, (OperationState, Need)>,
}

impl Queue {
    pub(super) fn insert(&mut self, group: GroupId, need: Need, state: OperationState) {
        self.remove(group);
        self.by_group.insert(group, (state, need));
        self.by_state.entry(state).or_default().insert((need, group));
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        if let Some((state, need)) = self.by_group.remove(&group) {
            self.by_state.entry(state).or_default().remove(&(need, group));
        }
    }

    pub(super) fn len_of(&self, state: OperationState) -> usize {
        self.by_state.get(&state).map_or(0, BTreeSet::len)
    }

    /// The groups in one state, the most urgent first.
    pub(super) fn in_state(&self, state: OperationState) -> impl Iterator<Item = (Need, GroupId)> + '_ {
        self.by_state.get(&state).into_iter().flatten().copied()
    }

    /// The queued group that follows `previous`.
    pub(super) fn next_after(&self, previous: Option<(Need, GroupId)>) -> Option<(Need, GroupId)> {
        let after = previous.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_state.get(&OperationState::Queued)?.range((after, Bound::Unbounded)).next().copied()
    }

    /// Queues the parked groups again.
    pub(super) fn unpark(&mut self) {
        let parked = self.by_state.extract_if(.., |state, _| *state != OperationState::Queued);
        let parked: Vec<(Need, GroupId)> = parked.flat_map(|(_, groups)| groups).collect();
        parked.into_iter().for_each(|(need, group)| self.insert(group, need, OperationState::Queued));
    }
}
