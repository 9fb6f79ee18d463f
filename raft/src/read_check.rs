//! Obtains a read index by asking the members for their terms. Unlike a heartbeat, such a *read check* changes no
//! replica, so the caller can combine the checks of many groups. A follower needs only one round trip.
//!
//! A check may fail for any reason, and the caller then uses [`Raft::read_index`]. docs/internals/reads.md has the
//! safety argument.

use crate::raft::{Raft, State};
use crate::reads::ReadState;
use crate::types::{LogIndex, LogPosition, Term};

/// The answers to one read check so far. The sets of members are bit masks by member index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadCheck {
    term: Term,
    configuration_index: LogIndex,
    /// The leader's commit index, once the leader has agreed.
    index: LogIndex,
    leader: u32,
    agreed: u32,
    awaited: u32,
}

impl ReadCheck {
    /// Returns whether the check needs an answer from the member at this index.
    #[must_use]
    pub const fn awaits(&self, member_index: usize) -> bool {
        self.awaited & 1 << member_index != 0
    }

    /// Records a member's result of [`Raft::answer_read_check`], which it must have computed after the check began.
    /// Pass `None` for a member that cannot be asked.
    pub fn handle_answer(&mut self, member_index: usize, answer: Option<LogIndex>) {
        let member = self.awaited & 1 << member_index;
        self.awaited &= !member;

        let Some(index) = answer else { return };
        if member != self.leader {
            self.agreed |= member;
        } else if index > LogIndex(0) {
            self.agreed |= member;
            self.index = index;
        }
    }
}

impl Raft {
    /// Begins a check that covers every entry committed before this call. Send this replica's term and configuration
    /// index to each member that the check [awaits](ReadCheck::awaits).
    ///
    /// Returns `None` unless this replica knows its leader, and is a member of a committed configuration.
    #[must_use]
    pub fn begin_read_check(&self) -> Option<ReadCheck> {
        let own = 1 << self.own_index?;
        let leader = 1 << self.configuration.member_index(self.leader)?;
        if !self.takes_part_in_checks() || self.configuration_index > self.commit || self.may_read_index().is_err() {
            return None;
        }

        let voters = self.configuration.voters | self.configuration.outgoing;
        let needed = if self.configuration.is_quorum(own | leader) { leader } else { leader | voters };
        Some(ReadCheck {
            term: self.term,
            configuration_index: self.configuration_index,
            index: self.commit,
            leader,
            agreed: own,
            awaited: needed & !own,
        })
    }

    /// Answers another member's check. A replica that agrees returns its commit index if it leads, and otherwise zero.
    #[must_use]
    pub fn answer_read_check(&self, term: Term, configuration_index: LogIndex) -> Option<LogIndex> {
        if term != self.term || !self.takes_part_in_checks() {
            return None;
        }
        if !matches!(self.state, State::Leader(_)) {
            return Some(LogIndex(0));
        }

        (self.knows_commit() && configuration_index == self.configuration_index).then_some(self.commit)
    }

    /// Returns the state of a check that this replica has begun. The entry at a ready index has the current term, and a
    /// follower must pass its position to [`handle_committed`](Raft::handle_committed).
    #[must_use]
    pub fn read_check_state(&self, check: &ReadCheck) -> ReadState {
        let suffices = |members: u32| members & check.leader != 0 && self.configuration.is_quorum(members);
        let is_current = check.term == self.term && check.configuration_index == self.configuration_index;
        if !is_current || !self.has_leader() || !self.takes_part_in_checks() {
            return ReadState::Lost;
        }

        if !suffices(check.agreed) {
            return if suffices(check.agreed | check.awaited) { ReadState::Waiting } else { ReadState::Lost };
        }

        // Only the leader knows whether a follower that lacks the entry will receive it soon.
        let position = LogPosition { index: check.index, term: check.term };
        let has_entry = check.index <= self.commit || self.log.contains(position);
        if has_entry { ReadState::Ready(check.index) } else { ReadState::Lost }
    }

    /// A limited replica may have forgotten a later term, and no index identifies a forced configuration.
    fn takes_part_in_checks(&self) -> bool {
        !self.is_limited() && self.rare.as_ref().is_none_or(|rare| rare.forced.is_none())
    }
}
