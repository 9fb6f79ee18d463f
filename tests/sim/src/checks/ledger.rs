//! The reference history of each replicated group, written by the first state machine that applies an entry.
//!
//! Every other state machine, every read and every export is compared with it. Replicas that diverge are therefore detected
//! at the first entry at which they differ.

use raftyard_raft::{Configuration, GroupId, Instant, LogIndex};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

/// A hash of a state machine's whole state. The empty state has the default value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fingerprint(pub(crate) u64);

/// A handle to the histories of all groups, shared by the world and its state machines.
#[derive(Clone, Default)]
pub(crate) struct Ledger(Arc<Mutex<Histories>>);

#[derive(Default)]
pub(crate) struct Histories {
    groups: BTreeMap<GroupId, History>,
    /// Groups that a drill gives more than one history on purpose.
    forked: BTreeSet<GroupId>,
}

#[derive(Default)]
struct History {
    /// The state after each command.
    states: BTreeMap<LogIndex, Fingerprint>,
    /// The applied configuration entries, and whether each is joint.
    configurations: BTreeMap<LogIndex, bool>,
    /// When each write was acknowledged to its client, in order of time.
    acknowledged: Vec<(Instant, LogIndex)>,
}

impl Ledger {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Histories> {
        self.0.lock().expect("no thread panics while it holds the lock")
    }
}

impl fmt::Debug for Ledger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ledger")
    }
}

impl Histories {
    /// Stops checking a group.
    pub(crate) fn allow_forks(&mut self, group: GroupId) {
        self.forked.insert(group);
    }

    /// Records the state of a replica after it applied the command at `index`.
    pub(crate) fn record_command(&mut self, group: GroupId, index: LogIndex, state: Fingerprint) -> Result<(), String> {
        self.groups.entry(group).or_default().states.entry(index).or_insert(state);
        self.check_state(group, index, state)
    }

    /// Records a change of members. `expected` is the configuration index on which its caller made it conditional.
    pub(crate) fn record_configuration(
        &mut self,
        group: GroupId,
        index: LogIndex,
        configuration: &Configuration,
        expected: Option<LogIndex>,
    ) -> Result<(), String> {
        let configurations = &mut self.groups.entry(group).or_default().configurations;
        configurations.insert(index, configuration.is_joint());
        match (expected, configurations.range(..index).next_back()) {
            // The entry that leaves a joint configuration belongs to the same change.
            (Some(expected), Some((&previous, false))) if previous != expected => Err(format!(
                "group {group}: the change at {index} expected the members of {expected}, but replaced those of {previous}"
            )),
            _ => Ok(()),
        }
    }

    /// Records that a client has learned that its write is applied.
    pub(crate) fn record_acknowledgement(&mut self, group: GroupId, now: Instant, index: LogIndex) {
        self.groups.entry(group).or_default().acknowledged.push((now, index));
    }

    /// Checks that `state` is the state of the group at `index`.
    pub(crate) fn check_state(&self, group: GroupId, index: LogIndex, state: Fingerprint) -> Result<(), String> {
        let last = self.groups.get(&group).and_then(|history| history.states.range(..=index).next_back());
        let expected = last.map(|(_, state)| *state).unwrap_or_default();
        if state == expected || self.forked.contains(&group) {
            return Ok(());
        }
        Err(format!("group {group}: replicas differ at index {index}: {state:x?} instead of {expected:x?}"))
    }

    /// The highest index that was acknowledged before `time`.
    pub(crate) fn acknowledged_before(&self, group: GroupId, time: Instant) -> LogIndex {
        let all = self.groups.get(&group).map(|history| &history.acknowledged[..]).unwrap_or_default();
        let earlier = all.iter().filter(|(at, _)| *at < time);
        earlier.map(|(_, index)| *index).max().unwrap_or_default()
    }
}
