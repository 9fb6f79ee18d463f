//! Delivers coalesced heartbeats to a replica. The replica's caller and the callers of its peers have agreed that the heartbeats
//! between them replace this group's heartbeats. Before any other input, the caller passes on what those heartbeats have shown.
//! The replica therefore learns the same facts as from individual heartbeats, only later.
//!
//! The caller must never pass on a heartbeat that does not cover this group.

use crate::progress::Mode;
use crate::raft::{NO_REPLICA, Raft, State};
use crate::types::{Instant, LogIndex, LogPosition, ReplicaId};

impl Raft {
    /// Reports that a coalesced heartbeat from this replica's leader was received at the past time `at`. A coalesced
    /// heartbeat is one message that replaces the individual heartbeats of many groups. The effect is the same as that of an
    /// individual heartbeat at that time. Has no effect if the replica has no leader.
    pub fn handle_leader_heard(&mut self, at: Instant) {
        if self.leader == NO_REPLICA || !matches!(self.state, State::Follower(_)) {
            return;
        }
        let before = self.deadline;
        self.renew_promise(at);
        if before != Instant::NEVER {
            // A message that was received after `at` may have set a later deadline.
            self.deadline = self.deadline.max(before);
        }
        self.repeat_requests();
    }

    /// Reports that `peer` has acknowledged the coalesced heartbeat that was sent at `sent`.
    /// Has no effect unless this replica is the leader.
    pub fn handle_heartbeat_acked(&mut self, peer: ReplicaId, sent: Instant, keeps_promises: bool) {
        // A read with the same timestamp may have started after the heartbeat was sent, so this heartbeat must not confirm it.
        let sent = Instant(sent.0.saturating_sub(1));
        self.handle_heartbeat_answer(peer, sent, keeps_promises);
    }

    /// Returns the members that are caught up with this leader, including the leader, as a bit mask by member index. Returns zero
    /// while the log has uncommitted entries, or while an operation that needs individual heartbeats is in progress.
    #[must_use]
    pub fn caught_up(&self) -> u32 {
        let State::Leader(leadership) = &self.state else { return 0 };
        let last = self.log.last_index();
        let configuration = &self.configuration;
        let changing = configuration.is_joint() || configuration.promoting != 0;
        let busy = self.rare.as_ref().is_some_and(|rare| rare.transfer.is_some() || !rare.pending_reads.is_empty());
        if self.commit < last || self.log.durable() < last || changing || busy {
            return 0;
        }
        let own = self.own_index.map_or(usize::MAX, usize::from);
        let mut settled = self.own_bit();
        for (position, peer) in leadership.peers.iter().enumerate() {
            if peer.matched == last && peer.mode != Mode::Snapshot && !peer.is_owed_request() {
                settled |= 1 << (position + usize::from(position >= own));
            }
        }
        settled
    }

    /// Reports that the leader's log ends at `last` and is fully committed. The leader must also have confirmed that this
    /// replica has acknowledged the whole log. Returns whether the commit index advanced.
    pub fn handle_all_committed(&mut self, last: LogIndex) -> bool {
        // A replica whose disk has lost entries may lack some that it had acknowledged.
        let able = matches!(self.state, State::Follower(_)) && self.leader != NO_REPLICA && !self.is_limited();
        let news = able && self.commit < last && last <= self.log.last_index();
        if news {
            self.commit_to(last);
        }
        news
    }

    /// Reports that the entry at `position` is committed. Has no effect unless this replica's log has that entry, in which case it
    /// also has all earlier committed entries (Raft paper, section 5.3). Returns whether the commit index advanced.
    pub fn handle_committed(&mut self, position: LogPosition) -> bool {
        self.commit < position.index && self.log.contains(position) && self.handle_all_committed(position.index)
    }

    /// Repeats this replica's pending requests to its leader and its disk, as every individual heartbeat does. Returns whether
    /// there were any.
    pub fn repeat_requests(&mut self) -> bool {
        // Not `||`: both have to run.
        self.resend_read_request() | self.fetch_again()
    }

    /// Returns whether this replica has unanswered requests to its leader or its disk, or has committed entries to apply. If
    /// so, call [`repeat_requests`](Raft::repeat_requests) once per heartbeat interval.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        let asks = self
            .rare
            .as_ref()
            .is_some_and(|rare| rare.read_requests.is_some_and(|asking| asking.open) || !rare.pages.is_empty());
        asks || self.applied < self.commit
    }
}
