//! The follower's side of replication: appends the leader's entries and queues the replies.
//!
//! A follower must never acknowledge more than the current leader's appends have verified, and never remove an entry that does
//! not conflict with the leader's log.

use crate::flags::Flag;
use crate::message::Body;
use crate::output::QueuedReply;
use crate::raft::{Raft, State};
use crate::types::{Entry, EntryKind, Instant, LogIndex, LogPosition, Member};
use alloc::sync::Arc;

impl Raft {
    /// Appends the entries if the log contains `previous`. Otherwise, rejects them with a hint of where the logs may match (Raft
    /// paper, section 5.3). `check` has ensured that the entries do not conflict with a committed entry.
    pub(crate) fn handle_append(
        &mut self,
        now: Instant,
        peer: Member,
        previous: LogPosition,
        commit: LogIndex,
        entries: impl Iterator<Item = Entry>,
    ) {
        if self.log.is_below_base(previous.index) {
            // Entries below the base are committed, so the leader has them too (Raft paper, section 5.4.3).
            return self.queue_acceptance(self.commit);
        }
        if !self.log.contains(previous) {
            let answer = self.rejection(peer, previous);
            return self.queue_reply(answer);
        }
        let (mut matched, mut members) = (previous.index, None);
        for entry in entries {
            matched = entry.index;
            if entry.index > self.log.last_index() && entry.kind != EntryKind::Configuration {
                self.log.push(entry);
            } else {
                members.get_or_insert_with(|| Arc::clone(&self.configuration));
                self.reconcile(entry);
            }
        }
        if members.is_some_and(|before| !Arc::ptr_eq(&before, &self.configuration)) {
            // This replica may have gained or lost its vote.
            self.reset_deadline(now);
        }
        self.lift_by_append(now, matched);
        self.queue_acceptance(matched);
        // After the range that this append verified, the log may still differ from the leader's log (Raft paper, figure 2).
        self.commit_to(commit.min(matched));
    }

    /// Handles a heartbeat. The leader has capped `commit` at this replica's match index.
    pub(crate) fn handle_heartbeat(&mut self, commit: LogIndex, sent: Instant) {
        // Reply only to the latest heartbeat, because that reply covers the earlier heartbeats.
        if let State::Follower(following) = &mut self.state {
            let before = if self.flags.has(Flag::HeartbeatReplyDue) { following.heartbeat } else { sent };
            following.heartbeat = sent.max(before);
            self.flags.set(Flag::HeartbeatReplyDue);
        }
        // The heartbeat's commit index relies on this replica's earlier acknowledgements, and its disk may have lost those
        // entries.
        if !self.is_limited() {
            self.commit_to(commit);
        }
        self.resend_read_request();
        self.fetch_again();
    }

    /// Replies to a message from an earlier term, so that a stale leader or candidate learns the current term. Without this
    /// reply, a replica that reached a higher term during a partition could never rejoin: it rejects the leader, and the other
    /// replicas reject its pre-votes.
    pub(crate) fn reply_to_stale(&mut self, peer: Member, body: &Body<'_>) {
        match *body {
            Body::Vote { .. } => self.queue_reply(QueuedReply::Vote { to: peer, granted: false }),
            Body::Append { previous, .. } => {
                let answer = self.rejection(peer, previous);
                self.queue_reply(answer);
            }
            Body::Snapshot { last, .. } => {
                let answer = self.rejection(peer, last);
                self.queue_reply(answer);
            }
            // Do not echo the timestamp. If the sender has become the leader of the current term by now, it would mistake the
            // reply for an acknowledgement in this term.
            Body::Heartbeat { .. } => self.queue_reply(QueuedReply::Heartbeat { to: peer, sent: Instant(0) }),
            // The other stale messages need no reply.
            _ => {}
        }
    }

    #[inline(always)]
    pub(crate) fn commit_to(&mut self, index: LogIndex) {
        assert!(index <= self.log.last_index(), "the commit index is within the log");
        self.commit = self.commit.max(index);
    }

    /// Handles an entry that overlaps the log or changes the configuration. The log is truncated only at the first conflicting
    /// entry. A delayed append may end before the log does, and truncating there would lose acknowledged entries (Raft paper,
    /// figure 2).
    #[cold]
    fn reconcile(&mut self, entry: Entry) {
        if self.log.contains(entry.position()) {
            return;
        }
        if entry.index <= self.log.last_index() {
            assert!(entry.index > self.commit, "committed entries are never truncated");
            self.log.truncate(entry.index);
            self.revert(entry.index);
        }
        self.log.push(entry.clone());
        if entry.kind == EntryKind::Configuration {
            self.adopt_entry(&entry);
        }
    }

    fn rejection(&self, to: Member, previous: LogPosition) -> QueuedReply {
        let last = self.log.last_index();
        let from = previous.index.min(last);
        let agree = self.log.highest_at_most(from, previous.term);
        // Terms below the base are unknown, so the base is the lowest position that can serve as a hint.
        let hint = if agree < self.log.base().index { LogPosition::default() } else { self.log.position(agree) };
        QueuedReply::Rejected { to, rejected: previous.index, last, hint }
    }
}
