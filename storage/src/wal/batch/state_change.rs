//! A change to a replica's state other than its entries.

use crate::format::record::State;
use crate::wal::index::RecoveredGroup;
use raftyard_raft::{Configuration, DiskLoss, HardState, LogIndex, LogPosition};

/// A change to a group's state other than its entries. `None` leaves a field unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateChange {
    /// The new starting point (base) of the group's log. The tuple contains the position before the first entry, the
    /// configuration at that position, and the index of the entry that contains this configuration.
    pub base: Option<(LogPosition, Configuration, LogIndex)>,
    /// Whether a snapshot replaces the whole log. If so, entries after the base are discarded too.
    pub reset: bool,
    /// The new term and vote.
    pub hard_state: Option<HardState>,
    /// The restriction that applies to the replica because it lost data on disk.
    pub limit: Option<DiskLoss>,
    /// The position and length of the group's new snapshot. Its chunks must already have been recorded with
    /// [`Wal::record_chunk`](crate::wal::Wal::record_chunk). The previous snapshot is discarded.
    pub snapshot: Option<(LogPosition, u64)>,
    /// The group's new identity, or zero if it is unknown. The identity distinguishes unrelated groups that have the same
    /// id.
    pub identity: Option<u64>,
}

impl StateChange {
    /// Returns a change that sets all of a replica's state. Use it to copy the replica to another log. The replica's entries
    /// and snapshot chunks must be recorded separately.
    #[must_use]
    pub fn full(known: &RecoveredGroup) -> StateChange {
        StateChange {
            base: Some((known.base, (*known.configuration).clone(), known.configuration_index)),
            reset: true,
            hard_state: Some(known.hard_state),
            limit: Some(known.limit),
            snapshot: known.snapshot,
            identity: Some(known.identity),
        }
    }

    pub(super) fn apply(self, state: &mut State) {
        if let Some((base, configuration, configuration_index)) = self.base {
            assert!(self.reset || base.index <= state.last.index, "only a reset goes beyond the log");
            (state.base, state.configuration, state.configuration_index) = (base, configuration, configuration_index);
            if self.reset || base.index == state.last.index {
                state.last = base;
            }
        }
        state.hard_state = self.hard_state.unwrap_or(state.hard_state);
        state.limit = self.limit.unwrap_or(state.limit);
        state.snapshot = self.snapshot.or(state.snapshot);
        state.identity = self.identity.unwrap_or(state.identity);
    }
}
