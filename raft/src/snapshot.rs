//! Log compaction, and snapshots for peers that need compacted entries (Raft paper, section 7). The state is transferred
//! separately. This module updates only the log and the configuration.
//!
//! It must never compact an entry that is not both applied and durable, and never let a snapshot discard matching entries that
//! follow the snapshot's position.

use crate::configuration::Configuration;
use crate::flags::Flag;
use crate::limit::DiskLoss;
use crate::raft::Raft;
use crate::restore::Base;
use crate::types::{Instant, LogIndex, LogPosition, ReplicaId};
use alloc::sync::Arc;

/// The reason why the log cannot be compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompactError {
    /// Only applied entries can be compacted.
    #[error("index {index} is above the applied index {applied}")]
    NotApplied {
        /// The index asked for.
        index: LogIndex,
        /// The applied index.
        applied: LogIndex,
    },
    /// The log has already been compacted past this index.
    #[error("index {index} is below the log's compaction point, index {base}")]
    Compacted {
        /// The index asked for.
        index: LogIndex,
        /// The log's base (its compaction point).
        base: LogIndex,
    },
    /// The configuration at this index is unknown, so a snapshot could not record it. This happens on a replica that joined
    /// an existing group and received the log from the start. No entry contains the initial configuration, so such a replica
    /// never learns it.
    #[error(
        "the membership at index {index} is not known on this node; pass an index that is at least the index of \
         the group's first membership change"
    )]
    MembersUnknown {
        /// The index asked for.
        index: LogIndex,
    },
}

impl Raft {
    /// Compacts the log up to `index`. The state machine must have made those entries durable. Peers that lack them will get a
    /// snapshot.
    ///
    /// # Errors
    ///
    /// Returns an error if `index` is not applied yet, is below the log's base (its compaction point), or has no known
    /// configuration.
    pub fn compact(&mut self, index: LogIndex) -> Result<(), CompactError> {
        let (applied, base) = (self.applied, self.log.base().index);
        if index > applied {
            return Err(CompactError::NotApplied { index, applied });
        }
        if index < base {
            return Err(CompactError::Compacted { index, base });
        }
        if index > base && self.configuration_at(index).0.is_empty() {
            return Err(CompactError::MembersUnknown { index });
        }
        self.log.compact(index);
        self.forget_former();
        Ok(())
    }

    /// Returns the base of a log that starts after `index`. Returns `None` if the term or the configuration at that index is
    /// unknown.
    #[must_use]
    pub fn base_at(&self, index: LogIndex) -> Option<Base> {
        let position = LogPosition { index, term: self.log.term(index)? };
        let (configuration, configuration_index) = self.configuration_at(index);
        let known = !configuration.is_empty() && configuration_index <= index;
        known.then(|| Base { position, configuration: Arc::clone(configuration), configuration_index })
    }

    /// Reports that a snapshot did not reach `replica`. Also call this if the replica lost the snapshot because it crashed
    /// before the write from `poll_persist` was durable. The leader tries again. Has no effect unless this replica is the
    /// leader.
    pub fn handle_snapshot_failed(&mut self, replica: ReplicaId) {
        if let Some(peer) = self.peer(replica) {
            peer.snapshot_failed();
        }
    }

    /// Starts a joining replica from an imported state instead of an empty state. An operator gives the same state to every
    /// member of a new group. The state must already be complete and durable on this node. Returns false, and changes
    /// nothing, if this replica has a log, knows any members, or has lost data.
    pub fn start_from(&mut self, now: Instant, base: Base) -> bool {
        let is_new = self.configuration.is_empty() && self.log.last() == LogPosition::default();
        if !is_new || self.limit() != DiskLoss::None {
            return false;
        }
        if base.position.term > self.term {
            self.enter_term(base.position.term);
            self.become_follower(now);
        }
        self.reset_to(base);
        self.reset_deadline(now);
        true
    }

    /// Handles a snapshot up to `last`, which is complete and durable here. The snapshot replaces the log, unless the log
    /// contains `last`. In that case, only the commit index advances.
    pub(crate) fn handle_snapshot(
        &mut self,
        now: Instant,
        last: LogPosition,
        configuration: &Configuration,
        configuration_index: LogIndex,
    ) {
        if last.index <= self.commit {
            self.lift_by_base(now, last);
            return self.queue_acceptance(self.commit);
        }
        if self.log.contains(last) {
            self.commit_to(last.index);
            self.lift_by_base(now, last);
            return self.queue_acceptance(last.index);
        }
        let configuration = Arc::new(configuration.clone());
        self.reset_to(Base { position: last, configuration, configuration_index });
        self.lift_by_base(now, last);
        self.reset_deadline(now);
        self.queue_acceptance(last.index);
    }

    /// Discards the whole log and continues after a state that includes everything up to `base`.
    pub(crate) fn reset_to(&mut self, base: Base) {
        self.log.reset(base.position);
        self.flags.set(Flag::Reset);
        (self.commit, self.applied) = (base.position.index, base.position.index);
        if let Some(rare) = &mut self.rare {
            rare.former.clear();
        }
        self.set_configuration(base.configuration_index, base.configuration);
        self.free_rare_if_empty();
    }
}
