//! A minimal model of a log's contents: the last recorded state of each group. It has no batches, segments or disk.

use raftyard_raft::{Configuration, DiskLoss, Entry, GroupId, HardState, LogIndex, LogPosition, NodeId, ReplicaId};
use raftyard_storage::wal::StoreId;
use raftyard_testkit::wal::{GroupState, State};
use std::collections::BTreeMap;
use std::rc::Rc;

/// All groups of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Model {
    pub groups: BTreeMap<GroupId, Rc<GroupState>>,
    /// The last replica of each group that was removed.
    pub gone: BTreeMap<GroupId, ReplicaId>,
    pub peers: BTreeMap<NodeId, StoreId>,
}

impl Model {
    pub(super) fn state(&self) -> State {
        let groups = self.groups.values().map(|held| (**held).clone()).collect();
        State { groups, peers: self.peers.iter().map(|(node, store)| (*node, *store)).collect() }
    }

    /// The id that a new replica of a group gets.
    pub(super) fn next_replica(&self, group: GroupId) -> ReplicaId {
        ReplicaId(self.gone.get(&group).map_or(0, |gone| gone.0) + 1)
    }

    fn held(&mut self, group: GroupId) -> &mut GroupState {
        Rc::make_mut(self.groups.get_mut(&group).unwrap())
    }

    pub(super) fn create(&mut self, group: GroupId, configuration: Configuration) {
        let held = GroupState {
            group,
            replica: self.next_replica(group),
            configuration,
            hard_state: HardState::default(),
            limit: DiskLoss::None,
            base: LogPosition::default(),
            entries: Vec::new(),
            snapshot: None,
        };
        self.groups.insert(group, Rc::new(held));
    }

    pub(super) fn remove(&mut self, group: GroupId) {
        let held = self.groups.remove(&group).unwrap();
        self.gone.insert(group, held.replica);
    }

    /// Replaces the group's entries starting at the first new entry's index.
    pub(super) fn write(&mut self, group: GroupId, hard_state: Option<HardState>, entries: &[Entry]) {
        let held = self.held(group);
        held.hard_state = hard_state.unwrap_or(held.hard_state);
        if let Some(first) = entries.first() {
            held.entries.retain(|entry| entry.index < first.index);
            held.entries.extend_from_slice(entries);
        }
    }

    /// Sets the log's base and the members as of that base.
    pub(super) fn begin(&mut self, group: GroupId, base: LogPosition, configuration: Configuration, reset: bool) {
        let held = self.held(group);
        held.entries.retain(|entry| entry.index > base.index && !reset);
        (held.base, held.configuration) = (base, configuration);
    }

    pub(super) fn keep_snapshot(&mut self, group: GroupId, position: LogPosition, bytes: Vec<u8>) {
        self.held(group).snapshot = Some((position, bytes));
    }

    pub(super) fn limit(&mut self, group: GroupId, limit: DiskLoss) {
        self.held(group).limit = limit;
    }

    /// Drops the entries from `first` on, and restricts the replica with its newest position as the bound.
    pub(super) fn lose(&mut self, group: GroupId, first: LogIndex) {
        let held = self.held(group);
        let last = held.last();
        held.limit = match held.limit {
            DiskLoss::Bound(bound) if !bound.at_least_as_new_as(last) => DiskLoss::Bound(last),
            DiskLoss::None => DiskLoss::Bound(last),
            limit => limit,
        };
        if first <= held.base.index {
            // The whole log is dropped, except for its initial members. This test has no configuration entries.
            (held.base, held.snapshot) = (LogPosition::default(), None);
            held.entries.clear();
        }
        held.entries.retain(|entry| entry.index < first);
    }
}
