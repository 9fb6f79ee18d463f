//! Leadership transfer (Raft thesis, section 3.10). The leader rejects proposals, waits for the target voter to catch up, and
//! then asks it to campaign immediately. The transfer is aborted after `election_timeout_max`, but no earlier than
//! `election_timeout_min` after that request. If the leader appended entries while the target's vote was being written, the target
//! would depose it and then lose the election.
//!
//! Once the target has been asked, no lease is valid for the rest of the term, because the target's election ignores the promises
//! that leases rely on. If the transfer then fails, a leader that uses leases starts a new term (see `authority`).

use crate::message::{Body, Durability, Outgoing};
use crate::progress::Mode;
use crate::raft::{Raft, State, leader_hint};
use crate::types::{Instant, Member, ReplicaId};
use alloc::sync::Arc;

/// A leadership transfer in progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) to: ReplicaId,
    /// The time at which the transfer is aborted.
    pub(crate) deadline: Instant,
    /// Whether the target has been asked to campaign.
    asked: bool,
}

/// The reason why a leadership transfer cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This replica is not the leader.
    #[error("not the leader{}", leader_hint(.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<Member>,
    },
    /// The target is this replica, which is already the leader.
    #[error("this replica is already the leader")]
    AlreadyLeads,
    /// The target is not a voter, or is about to lose its vote.
    #[error("replica {0} is not a voter in this group")]
    NotVoter(ReplicaId),
    /// A transfer to another replica is in progress.
    #[error("the leadership is being transferred to replica {to}")]
    InProgress {
        /// The target of that transfer.
        to: ReplicaId,
    },
}

impl Raft {
    /// Starts a leadership transfer to `to`. The transfer has ended when [`role`](Raft::role) reports that this replica is no
    /// longer the leader. It has failed if [`transferee`](Raft::transferee) returns `None` again while this replica still leads.
    ///
    /// # Errors
    ///
    /// Returns an error, and changes nothing, if this replica is not the leader, `to` is not an eligible target, or a transfer to
    /// another replica is in progress.
    pub fn transfer_leadership(&mut self, now: Instant, to: ReplicaId) -> Result<(), TransferError> {
        if !matches!(self.state, State::Leader(_)) {
            return Err(TransferError::NotLeader { leader: self.leader() });
        }
        if to == self.replica {
            return Err(TransferError::AlreadyLeads);
        }
        if !self.configuration.keeps_vote(to) {
            return Err(TransferError::NotVoter(to));
        }
        match self.transferee() {
            Some(in_flight) if in_flight == to => return Ok(()),
            Some(to) => return Err(TransferError::InProgress { to }),
            None => {}
        }
        let deadline = now.after(self.settings.election_timeout_max);
        self.rare().transfer = Some(Transfer { to, deadline, asked: false });
        self.advance_deadline_for_transfer();
        self.push_transfer(now);
        Ok(())
    }

    /// Steps down immediately. Use this when the state machine has failed and this replica can no longer apply entries.
    ///
    /// The returned message asks the voter with the longest log to take over. This is safe even if that voter lacks some
    /// entries, because only a replica with all committed entries can win an election (Raft paper, section 5.4.1). If the
    /// message is lost, the followers campaign after an election timeout. Returns `None` if this replica was not the leader
    /// or there is no other voter.
    pub fn resign(&mut self, now: Instant) -> Option<Outgoing<'static>> {
        self.resign_preferring(now, |_| true)
    }

    /// Like [`resign`](Raft::resign). Among voters with equally long logs, it asks one for which `prefers` returns true.
    pub fn resign_preferring(
        &mut self,
        now: Instant,
        prefers: impl Fn(ReplicaId) -> bool,
    ) -> Option<Outgoing<'static>> {
        let (term, configuration) = (self.term, Arc::clone(&self.configuration));
        let others = configuration.members().iter().filter(|member| configuration.keeps_vote(member.replica));
        let reached = others.filter_map(|member| {
            let peer = self.peer(member.replica)?;
            Some(((peer.mode == Mode::Replicate, peer.matched, prefers(member.replica)), *member))
        });
        let successor = reached.max_by_key(|(reached, _)| *reached);
        self.step_down(now);
        let ((_, last, _), to) = successor?;
        Some(self.outgoing(to, Durability::Now, term, Body::TimeoutNow { last }))
    }

    /// Returns the target of the leadership transfer in progress.
    #[must_use]
    pub fn transferee(&self) -> Option<ReplicaId> {
        self.rare.as_ref()?.transfer.as_ref().map(|transfer| transfer.to)
    }

    /// Asks the target to campaign once it has the whole log.
    #[inline]
    pub(crate) fn push_transfer(&mut self, now: Instant) {
        let Some(Transfer { to, asked: false, .. }) = self.rare.as_ref().and_then(|rare| rare.transfer) else { return };
        let last = self.log.last_index();
        let Some(peer) = self.peer(to) else { return };
        if peer.matched < last {
            return;
        }
        peer.set_timeout_now(true);
        if let State::Leader(leadership) = &mut self.state {
            leadership.lease_ended = true;
        }
        let election_ends = now.after(self.settings.election_timeout_min);
        if let Some(transfer) = &mut self.rare().transfer {
            (transfer.asked, transfer.deadline) = (true, transfer.deadline.max(election_ends));
        }
    }

    /// Aborts a transfer that has timed out or whose target is no longer a voter, and returns whether it did. This replica
    /// remains the leader.
    pub(crate) fn check_transfer(&mut self, now: Instant) -> bool {
        let Some(transfer) = self.rare.as_ref().and_then(|rare| rare.transfer) else { return false };
        let given_up = now >= transfer.deadline || !self.configuration.keeps_vote(transfer.to);
        if given_up {
            self.rare().transfer = None;
            self.free_rare_if_empty();
            if let Some(peer) = self.peer(transfer.to) {
                peer.set_timeout_now(false);
            }
        }
        given_up
    }
}
