//! The recovered state that a replica is opened with. State from disk is validated before anything relies on it.

use crate::codec::ConfigurationEntry;
use crate::configuration::Configuration;
use crate::limit::DiskLoss;
use crate::settings::SettingsError;
use crate::types::{Entry, EntryKind, HardState, LogIndex, LogPosition, Term};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

/// The state that was recovered from a replica's disk.
#[derive(Clone, Debug)]
pub struct Restored {
    /// Term and vote.
    pub hard_state: HardState,
    /// The position and configuration that precede the log's first entry.
    pub base: Base,
    /// Describes the first part of the log, whose entries stay on disk until they are needed ("paged" entries). This part
    /// starts directly after `base`.
    pub paged: Paged,
    /// The remaining entries of the log, which follow the paged entries and are loaded into memory.
    pub entries: Vec<Entry>,
    /// The state machine's applied index. It must be at least the index of `base`. Ignored if `machine` is set.
    pub applied: LogIndex,
    /// The position of a state machine that has its own storage.
    ///
    /// The position may be ahead of the log, or at an entry that the log has lost. The log then continues from that
    /// position, and the first [`poll_persist`](crate::Raft::poll_persist) returns the new base. This happens if the node
    /// crashed while it installed a snapshot. In that case, the position's term may be higher than the term in the hard
    /// state.
    ///
    /// After a [`DiskLoss::Bound`], this field is required if the state machine has its own storage. An index alone is not
    /// enough, because the applied entry may differ from the log's entry at that index.
    pub machine: Option<Base>,
    /// The restriction that applies because the replica's disk lost data.
    pub limit: DiskLoss,
    /// How long from now the replica must refuse to elect a new leader. Before the restart, it may have promised this to a
    /// leader whose lease relies on the promise. Use
    /// [`Settings::promise_after_restart`](crate::Settings::promise_after_restart) of the replica's previous settings. Use
    /// zero if none of its responses can have counted for a lease.
    pub promised_for: Duration,
}

/// Entries that stay on disk until they are needed ([`Raft::poll_fetch`](crate::Raft::poll_fetch)). By default there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Paged {
    /// The index of the last paged entry. Ignored if there are no paged entries.
    pub last: LogIndex,
    /// The position of the first paged entry of each term, in ascending order. The list starts with the entry directly after
    /// the log's base. It is empty if there are no paged entries.
    pub terms: Vec<LogPosition>,
    /// The paged entries of kind [`Configuration`](EntryKind::Configuration), in ascending index order.
    pub configurations: Vec<(LogIndex, Configuration)>,
}

/// A log position together with the membership at that position. A base is the starting point of a log or a state
/// machine, like the metadata of a Raft snapshot.
#[derive(Clone, Debug)]
pub struct Base {
    /// The position of the last entry that the state includes, or zero for the initial state. The log continues with
    /// the next entry.
    pub position: LogPosition,
    /// The membership at that position.
    pub configuration: Arc<Configuration>,
    /// The index of the entry that contains `configuration`, or zero for the initial configuration.
    pub configuration_index: LogIndex,
}

impl Base {
    /// Returns the base of a new group with this configuration. Pass [`Configuration::joining`] for a replica that
    /// joins an existing group.
    #[must_use]
    pub fn initial(configuration: Arc<Configuration>) -> Base {
        Base { position: LogPosition::default(), configuration, configuration_index: LogIndex(0) }
    }

    /// Returns the base of a state machine that stores only its position, and leaves the membership to the log.
    #[must_use]
    pub fn at(position: LogPosition) -> Base {
        Base { position, ..Base::initial(Arc::new(Configuration::joining())) }
    }
}

impl Restored {
    /// Returns the state of a newly created replica.
    #[must_use]
    pub fn fresh(configuration: Arc<Configuration>) -> Restored {
        Restored {
            hard_state: HardState::default(),
            base: Base::initial(configuration),
            paged: Paged::default(),
            entries: Vec::new(),
            applied: LogIndex(0),
            machine: None,
            limit: DiskLoss::None,
            promised_for: Duration::ZERO,
        }
    }
}

/// The reason why a replica cannot be opened from its stored state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// A setting is invalid.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// The entries have a gap, or do not start directly after the log's base (its compaction point).
    #[error("found entry {found} where entry {expected} was expected")]
    NotContiguous {
        /// The expected index.
        expected: LogIndex,
        /// The index that was found.
        found: LogIndex,
    },
    /// An entry's term is zero, is lower than the previous entry's term, or is higher than the replica's current term.
    #[error(
        "entry {index} has term {term}, but the previous entry has term {before} and the replica's current term \
         is {current}"
    )]
    TermOutOfOrder {
        /// The entry's index.
        index: LogIndex,
        /// The entry's term.
        term: Term,
        /// The previous entry's term.
        before: Term,
        /// The replica's stored current term.
        current: Term,
    },
    /// A configuration entry cannot be decoded.
    #[error("entry {0} does not contain a configuration that this version can decode")]
    NoConfiguration(LogIndex),
    /// A configuration entry in the on-disk log is invalid or out of order, or its index is outside the log's range.
    #[error("the configuration at index {0} is empty, is out of order, or lies outside the on-disk log")]
    NoPagedConfiguration(LogIndex),
    /// The log's base (its compaction point) is invalid. For example, its index is nonzero but its term is zero, or its
    /// term is higher than the replica's current term. The base is also invalid if its configuration index is higher
    /// than its own index, or if the group's initial configuration is joint.
    #[error("the log's compaction point has an invalid index, term or configuration")]
    Base,
    /// The state machine reported an impossible applied position, such as a nonzero index with term zero. This error
    /// also occurs if the reported configuration index is higher than the applied index.
    #[error("the state machine reported an invalid applied index, term or configuration")]
    Machine,
    /// The replica lost data earlier, and stored a record of the loss. The log position in that record is impossible:
    /// its term is higher than the replica's current term, its index is above the maximum, or only one of its index and
    /// term is zero.
    #[error("this replica lost log data earlier, and its stored record of that loss has an invalid index or term")]
    Bound,
    /// The state machine reported its applied index but not the term of that entry. The term is required because the
    /// replica's log has lost data.
    #[error(
        "the log has lost data, so the state machine must report the term of its last applied entry (index \
         {applied})"
    )]
    AppliedUnknown {
        /// The state machine's applied index.
        applied: LogIndex,
    },
    /// The term is above [`Term::MAX`].
    #[error("term {0} is out of range")]
    TermOutOfRange(Term),
    /// The state machine's applied index is higher than the log's last index, or lower than the log's base (its
    /// compaction point).
    #[error("applied index {applied} is outside the log, which runs from index {base} to index {last}")]
    AppliedOutsideLog {
        /// The state machine's applied index.
        applied: LogIndex,
        /// The log's base.
        base: LogIndex,
        /// The log's last index.
        last: LogIndex,
    },
}

impl Restored {
    /// Checks that this crate could have persisted this state. Returns the configurations in `entries`.
    pub(crate) fn check(&self) -> Result<Vec<(LogIndex, Configuration)>, RestoreError> {
        let current = self.hard_state.term;
        if current > Term::MAX {
            return Err(RestoreError::TermOutOfRange(current));
        }
        let base = self.base.position;
        if !self.base.is_valid(current) {
            return Err(RestoreError::Base);
        }
        if self.machine.as_ref().is_some_and(|machine| !machine.is_valid(Term::MAX)) {
            return Err(RestoreError::Machine);
        }
        if let DiskLoss::Bound(bound) = self.limit
            && !is_valid(bound, current)
        {
            return Err(RestoreError::Bound);
        }
        let mut changes = Vec::new();
        let mut before = self.paged.check(base, current)?;
        for entry in &self.entries {
            let expected = before.index.next();
            if entry.index != expected {
                return Err(RestoreError::NotContiguous { expected, found: entry.index });
            }
            if entry.term == Term(0) || entry.term < before.term || entry.term > current {
                let (index, term, before) = (entry.index, entry.term, before.term);
                return Err(RestoreError::TermOutOfOrder { index, term, before, current });
            }
            if entry.kind == EntryKind::Configuration {
                let held = ConfigurationEntry::decode(&entry.data);
                let held = held.map_err(|_| RestoreError::NoConfiguration(entry.index))?;
                changes.push((entry.index, held.configuration));
            }
            before = entry.position();
        }
        self.check_applied(before.index)?;
        Ok(changes)
    }
}

impl Restored {
    /// Checks the state machine's applied index against a log that ends at `last`.
    fn check_applied(&self, last: LogIndex) -> Result<(), RestoreError> {
        let base = self.base.position.index;
        let (applied, most) = match &self.machine {
            Some(machine) => (machine.position.index, LogIndex::MAX),
            None => (self.applied, last),
        };
        if applied > most || applied < base {
            return Err(RestoreError::AppliedOutsideLog { applied, base, last });
        }
        let lost = matches!(self.limit, DiskLoss::Bound(_));
        if lost && self.machine.is_none() && applied > base {
            return Err(RestoreError::AppliedUnknown { applied });
        }
        Ok(())
    }
}

impl Base {
    /// Returns whether this is a valid base for a replica whose current term is `current`. The error
    /// `RestoreError::Base` describes what makes a base invalid.
    #[must_use]
    pub fn is_valid(&self, current: Term) -> bool {
        let begins_joint = self.position.index.0 == 0 && self.configuration.is_joint();
        is_valid(self.position, current) && self.configuration_index <= self.position.index && !begins_joint
    }
}

/// Checks that only index zero has term zero, and that the position's term is not higher than the replica's term.
fn is_valid(position: LogPosition, current: Term) -> bool {
    (position.index.0 == 0) == (position.term.0 == 0) && position.term <= current && position.index <= LogIndex::MAX
}

impl Paged {
    /// Validates the paged entries and returns their last position.
    fn check(&self, base: LogPosition, current: Term) -> Result<LogPosition, RestoreError> {
        let mut before = base;
        for (place, run) in self.terms.iter().enumerate() {
            let (first, expected) = (place == 0, before.index.next());
            if run.index < expected || (first && run.index != expected) || run.index > self.last {
                return Err(RestoreError::NotContiguous { expected, found: run.index });
            }
            let rises = run.term > before.term || (first && run.term == before.term && run.term > Term(0));
            if !rises || run.term > current {
                let (index, term, before) = (run.index, run.term, before.term);
                return Err(RestoreError::TermOutOfOrder { index, term, before, current });
            }
            before = *run;
        }
        let end = if self.terms.is_empty() { base.index } else { self.last };
        if end > LogIndex::MAX {
            return Err(RestoreError::NotContiguous { expected: LogIndex::MAX, found: end });
        }
        let mut after = base.index;
        for (index, configuration) in &self.configurations {
            if *index <= after || *index > end || configuration.is_empty() {
                return Err(RestoreError::NoPagedConfiguration(*index));
            }
            after = *index;
        }
        Ok(LogPosition { index: end, term: before.term })
    }
}
