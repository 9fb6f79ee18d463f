//! Membership changes. A change of one voter takes a single step. A larger change passes through a joint configuration, which
//! needs a majority of both voter sets (Raft paper, section 6; Raft thesis, chapter 4).
//!
//! A configuration takes effect as soon as its entry is in the log, and is reverted if that entry is truncated. A replica's
//! configuration is therefore always determined by its own log. A leader must never start a change before the previous change is
//! committed, or before it has committed an entry in its own term. Either mistake would allow two disjoint majorities.

use crate::codec::ConfigurationEntry;
use crate::configuration::{Configuration, ConfigurationError, MemberChange};
use crate::election::CampaignError;
use crate::flags::Flag;
use crate::limit::DiskLoss;
use crate::raft::{Ballot, NO_REPLICA, Raft, State, leader_hint, own_index_in};
use crate::types::{Entry, EntryKind, Instant, LogIndex, LogPosition, Member, ReplicaId, Term};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// The reason why a membership change was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Member>,
    },
    /// The previous change has not completed.
    #[error("a membership change is in progress at index {index}; wait until it completes")]
    Pending {
        /// The log index of that change.
        index: LogIndex,
    },
    /// The leader has not committed an entry in its term yet. Retry soon.
    #[error("the leader has not committed an entry in its term yet; try again soon")]
    NoCommitYet,
    /// A leadership transfer is in progress. Retry soon.
    #[error("the leadership is being transferred to replica {to}")]
    Transferring {
        /// The target of the transfer.
        to: ReplicaId,
    },
    /// The change would result in an invalid configuration.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
}

/// The reason why this replica rejected a forced membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForceError {
    /// The replica is the leader, so a majority is still available.
    #[error("this replica is the leader, so a majority is available; use an ordinary membership change")]
    Leads,
    /// A forced change requires that the replica can start an election, but it cannot. Either it has recently heard
    /// from a leader, or it has lost part of its log.
    #[error(transparent)]
    Campaign(#[from] CampaignError),
    /// The replica does not know any members of its group.
    #[error("this replica does not know any members of its group")]
    NotMember,
    /// The requested members are not a valid configuration.
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
}

impl Raft {
    /// Applies all `changes` as one membership change. If more than one voter changes, the group enters a joint configuration,
    /// and the leader leaves it automatically. The change is complete when [`poll_committed`](Raft::poll_committed) has returned
    /// an entry of kind [`Configuration`](EntryKind::Configuration) that is not joint.
    ///
    /// A leader that loses its vote keeps leading until the change is committed, and then steps down.
    ///
    /// # Errors
    ///
    /// Returns an error if this replica is not the leader, cannot start a change yet, or the resulting configuration would be
    /// invalid. Nothing is appended in that case.
    pub fn change_membership(&mut self, changes: &[MemberChange], context: Bytes) -> Result<LogPosition, ChangeError> {
        self.may_change_membership()?;
        let configuration = self.configuration.changed(changes)?;
        self.append_configuration(configuration, context, false);
        Ok(self.log.last())
    }

    /// Checks whether a membership change can start now. If so, this leader's [`configuration`](Raft::configuration) is
    /// committed. A change is based on that configuration if it starts before this replica handles another input.
    ///
    /// # Errors
    ///
    /// Returns an error if this replica is not the leader, has not committed an entry in its term, or has a membership change or
    /// a leadership transfer in progress.
    pub fn may_change_membership(&self) -> Result<(), ChangeError> {
        if !matches!(self.state, State::Leader(_)) {
            return Err(ChangeError::NotLeader { leader: self.leader() });
        }
        if let Some(to) = self.transferee() {
            return Err(ChangeError::Transferring { to });
        }
        if self.configuration_index > self.commit || self.configuration.is_joint() {
            return Err(ChangeError::Pending { index: self.configuration_index });
        }
        if !self.knows_commit() {
            return Err(ChangeError::NoCommitYet);
        }
        Ok(())
    }

    /// Recovers a group that has permanently lost its majority. In a new term, this replica becomes the only voter and `learners`
    /// become the learners. The configuration is recorded as forced.
    ///
    /// **Committed entries that this replica lacks are lost.** If the lost majority returns, the group splits in two. Choose the
    /// survivor with the highest last position, call this method only on that replica, and destroy all other replicas that are
    /// not listed.
    ///
    /// # Errors
    ///
    /// Returns an error if this replica is the leader, was recently in contact with a leader, is restricted by
    /// `DiskLoss::Amnesia`, or is not in its own configuration. Also returns an error if the requested members are invalid.
    pub fn force_membership(&mut self, now: Instant, learners: Vec<Member>) -> Result<(), ForceError> {
        if matches!(self.state, State::Leader(_)) {
            return Err(ForceError::Leads);
        }
        // With amnesia, even the term is unknown. After a bounded loss, the operator accepts the loss of the missing entries.
        if self.limit() == DiskLoss::Amnesia {
            return Err(CampaignError::Limited.into());
        }
        if now < self.promise {
            return Err(CampaignError::Promised { until: self.promise }.into());
        }
        if self.term == Term::MAX {
            return Err(CampaignError::LastTerm.into());
        }
        let node = self.configuration.node_of(self.replica).ok_or(ForceError::NotMember)?;
        let forced = self.configuration.forced(Member { replica: self.replica, node }, learners)?;
        // The replica's own vote is durable before it leads, so a second forced change cannot reuse the term.
        self.flags.clear(Flag::Quiet);
        self.become_candidate(now, false);
        self.state = State::Candidate(Ballot::default());
        self.rare().forced = Some(forced);
        if self.deadline == Instant::NEVER {
            self.deadline = now.after(self.settings.election_timeout_max);
        }
        Ok(())
    }

    /// Replaces the current configuration with the equal one that `share` returns, so that many replicas can use one copy.
    ///
    /// # Panics
    /// Panics if the two configurations differ.
    pub fn share_configuration(&mut self, share: impl FnOnce(&Arc<Configuration>) -> Arc<Configuration>) {
        let shared = share(&self.configuration);
        assert_eq!(shared, self.configuration, "only an equal configuration can be shared");
        self.configuration = shared;
    }

    /// Returns the last configuration that is known to be committed, and its index.
    #[must_use]
    pub fn committed_configuration(&self) -> (&Arc<Configuration>, LogIndex) {
        self.configuration_at(self.commit)
    }

    /// The configuration in force at `at`, which is in the log or at its base, and its index.
    pub(crate) fn configuration_at(&self, at: LogIndex) -> (&Arc<Configuration>, LogIndex) {
        let current = (&self.configuration, self.configuration_index);
        if self.configuration_index <= at {
            return current;
        }
        let former = self.rare.iter().flat_map(|rare| &rare.former).rev().map(|(index, c)| (c, *index));
        former.into_iter().find(|(_, index)| *index <= at).unwrap_or(current)
    }

    /// Appends a configuration entry, which takes effect immediately.
    pub(crate) fn append_configuration(&mut self, configuration: Configuration, context: Bytes, forced: bool) {
        let index = self.log.last_index().next();
        let held = ConfigurationEntry { configuration, context, forced };
        let data = held.encode();
        self.append_as_leader(Entry { term: self.term, index, kind: EntryKind::Configuration, data });
        self.adopt(index, Arc::new(held.configuration));
        // The new majority may already have entries that the old majority lacked.
        self.advance_commit();
    }

    /// Adopts the configuration in an entry from the leader. `check` has ensured that the entry can be decoded.
    pub(crate) fn adopt_entry(&mut self, entry: &Entry) {
        let held = ConfigurationEntry::decode(&entry.data).expect("a checked entry");
        self.adopt(entry.index, Arc::new(held.configuration));
    }

    pub(crate) fn adopt(&mut self, index: LogIndex, configuration: Arc<Configuration>) {
        assert!(index > self.configuration_index, "configurations follow each other");
        let former = (self.configuration_index, Arc::clone(&self.configuration));
        self.rare().former.push(former);
        self.set_configuration(index, configuration);
    }

    /// Reverts the configurations at and after `first`, where the log was truncated.
    pub(crate) fn revert(&mut self, first: LogIndex) {
        while self.configuration_index >= first {
            let former = self.rare().former.pop();
            let (index, configuration) = former.expect("the configuration at the base is always known");
            self.set_configuration(index, configuration);
        }
        self.free_rare_if_empty();
    }

    /// Forgets configurations that were replaced at or before the log's base.
    pub(crate) fn forget_former(&mut self) {
        let (base, current) = (self.log.base().index, self.configuration_index);
        if let Some(rare) = &mut self.rare {
            let next_is_old = |former: &[(LogIndex, _)]| former.get(1).map_or(current, |(index, _)| *index) <= base;
            while !rare.former.is_empty() && next_is_old(&rare.former) {
                rare.former.remove(0);
            }
            if rare.former.is_empty() {
                rare.former = Vec::new();
            }
            self.free_rare_if_empty();
        }
    }

    /// The configuration in force at the log's base, and its index.
    pub(crate) fn base_configuration(&self) -> (&Arc<Configuration>, LogIndex) {
        self.configuration_at(self.log.base().index)
    }

    /// Continues a membership change once its latest entry is committed. The leader leaves a joint configuration, or steps down
    /// if it is no longer a voter (Raft paper, section 6).
    pub(crate) fn finish_change(&mut self) {
        if self.configuration_index > self.commit {
            return;
        }
        if self.configuration.is_joint() {
            return self.append_configuration(self.configuration.left(), Bytes::new(), false);
        }
        if self.configuration.voters & self.own_bit() == 0 {
            self.forget_leader();
            // The current time is not available here. For a non-voter, the deadline only triggers a membership query, so an early
            // deadline is harmless.
            self.become_follower(Instant(0));
        }
    }

    pub(crate) fn set_configuration(&mut self, index: LogIndex, mut configuration: Arc<Configuration>) {
        self.keep_bindings(&mut configuration);

        let old_index = self.own_index;
        let leading = self.leading();
        self.own_index = own_index_in(&configuration, self.replica);
        if let State::Leader(leadership) = &mut self.state {
            // A new member's first append carries the entry that adds it, so it does not have to wait for a heartbeat.
            let next = self.log.last_index();
            leadership.reassign_members((&self.configuration, old_index), (&configuration, self.own_index), next);
            // New members have had no time to acknowledge anything, so the next quorum check counts as the first.
            leadership.progress_at = Instant(0);
        }
        if let Some(rare) = self.rare.as_mut().filter(|_| configuration.promoting == 0) {
            rare.promotion_target = LogIndex(0);
        }
        self.configuration = configuration;
        self.configuration_index = index;
        if self.leader != NO_REPLICA && self.configuration.member_index(self.leader).is_none() {
            // A removed leader keeps leading until its removal is committed.
            self.rare().outsider = Some(leading);
        }
    }

    /// The previous configuration and its index, or `None` if it has been compacted away.
    pub(crate) fn former(&self) -> Option<&(LogIndex, Arc<Configuration>)> {
        self.rare.as_ref()?.former.last()
    }
}
