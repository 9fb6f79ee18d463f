//! Learners that get their vote by themselves, as soon as they have caught up (Raft thesis, section 4.2.1).
//!
//! That somebody waits for a vote stands in the configuration, so whoever leads gives it. It must never do so where an
//! operator's change would be refused: before the last change is committed, or in ignorance of what is. Nor before the
//! learner has the log: that would break no promise, but a group may commit nothing until its new voter has all it lacks.

use crate::configuration::MemberChange;
use crate::planted::{Bug, planted};
use crate::raft::{Raft, State};
use crate::types::{LogIndex, ReplicaId};
use bytes::Bytes;

impl Raft {
    /// Prevents the automatic promotion of a learner until [`release_promotion`](Raft::release_promotion) is called, for
    /// example because its state machine has not applied the log yet. Only a leader holds promotions, and only for its
    /// current term.
    pub fn hold_promotion(&mut self, replica: ReplicaId) {
        if let Some(peer) = self.peer(replica) {
            peer.set_promotion_held(true);
        }
    }

    /// Ends a [hold](Raft::hold_promotion) and promotes the learner immediately if it has the log. Call this only for a
    /// learner that is known to be alive.
    pub fn release_promotion(&mut self, replica: ReplicaId) {
        if let Some(peer) = self.peer(replica) {
            peer.set_promotion_held(false);
            self.raise_if_ready(replica);
        }
    }

    /// A member has just acknowledged a heartbeat, so it lives. If it waits for its vote and has caught up, it gets it;
    /// what is in the way of that now is not there at some later beat.
    #[inline]
    pub(crate) fn raise_if_ready(&mut self, replica: ReplicaId) {
        if self.configuration.rising != 0 && self.configuration.is_promoting(replica) {
            self.raise(replica);
        }
    }

    #[cold]
    fn raise(&mut self, replica: ReplicaId) {
        let enough = match self.rare.as_ref().map_or(LogIndex(0), |rare| rare.enough) {
            LogIndex(0) => self.commit,
            enough => enough,
        };
        let settled = self.configuration_index <= self.commit && self.knows_commit();
        let may_change = !self.configuration.is_joint() && self.transferee().is_none();
        let has_enough = self.peer(replica).is_some_and(|peer| peer.matched >= enough && !peer.is_promotion_held());
        if has_enough && may_change && (settled || planted(Bug::RaisedTooEarly)) {
            let raised = self.configuration.changed(&[MemberChange::Promote(replica)]);
            let raised = raised.expect("a learner of this configuration can be promoted");
            self.append_configuration(raised, Bytes::new(), false);
        }
    }

    /// A leader looks at its group once an election time-out. What is committed now is enough from now on: under load a
    /// distant learner never has all that is committed at one moment, but it is never further behind than that.
    pub(crate) fn note_enough(&mut self) {
        if self.configuration.rising != 0 && matches!(self.state, State::Leader(_)) {
            self.rare().enough = self.commit;
        }
    }
}
