//! Promotes learners automatically once they have caught up (Raft thesis, section 4.2.1).
//!
//! A pending promotion is stored in the configuration, so any leader can complete it. The leader must never promote when it would
//! reject an operator's change: before the previous change is committed, or before it has committed an entry in its term. It must
//! also wait until the learner has the log. Promoting earlier would be safe, but the group might be unable to commit until the
//! new voter has caught up.

use crate::configuration::MemberChange;
use crate::raft::{Raft, State};
use crate::types::{LogIndex, ReplicaId};
use bytes::Bytes;

impl Raft {
    /// Prevents the automatic promotion of a learner until [`release_promotion`](Raft::release_promotion) is called. Use it,
    /// for example, while the learner's state machine is still applying the log. Has no effect unless this replica is the
    /// leader. The hold ends with the leader's current term.
    pub fn hold_promotion(&mut self, replica: ReplicaId) {
        if let Some(peer) = self.peer(replica) {
            peer.set_promotion_held(true);
        }
    }

    /// Ends a [hold](Raft::hold_promotion) on a learner's promotion. If the learner's log has caught up, the leader promotes
    /// it immediately. Therefore, call this only for a learner that is known to be alive.
    pub fn release_promotion(&mut self, replica: ReplicaId) {
        if let Some(peer) = self.peer(replica) {
            peer.set_promotion_held(false);
            self.promote_if_ready(replica);
        }
    }

    /// Promotes `replica` if it awaits promotion and has caught up. It has just acknowledged a heartbeat, so it is alive. If the
    /// promotion is blocked now, a later heartbeat retries it.
    #[inline]
    pub(crate) fn promote_if_ready(&mut self, replica: ReplicaId) {
        if self.configuration.promoting != 0 && self.configuration.is_promoting(replica) {
            self.promote(replica);
        }
    }

    #[cold]
    fn promote(&mut self, replica: ReplicaId) {
        let promotion_target = match self.rare.as_ref().map_or(LogIndex(0), |rare| rare.promotion_target) {
            LogIndex(0) => self.commit,
            promotion_target => promotion_target,
        };
        let settled = self.configuration_index <= self.commit && self.knows_commit();
        let may_change = !self.configuration.is_joint() && self.transferee().is_none();
        let has_caught_up =
            self.peer(replica).is_some_and(|peer| peer.matched >= promotion_target && !peer.is_promotion_held());
        if has_caught_up && may_change && settled {
            let raised = self.configuration.changed(&[MemberChange::Promote(replica)]);
            let raised = raised.expect("a learner of this configuration can be promoted");
            self.append_configuration(raised, Bytes::new(), false);
        }
    }

    /// Records the current commit index as the target that a learner must reach. The leader calls this once per election timeout.
    /// Under load, a distant learner never has every committed entry at any one moment, but it does reach a target that is up to
    /// one timeout old.
    pub(crate) fn set_promotion_target(&mut self) {
        if self.configuration.promoting != 0 && matches!(self.state, State::Leader(_)) {
            self.rare().promotion_target = self.commit;
        }
    }
}
