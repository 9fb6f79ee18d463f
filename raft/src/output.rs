//! A replica's outputs: state to persist, messages to send, and entries to apply.
//!
//! This module enforces the durability order. A reply that depends on this replica's disk is returned only after the state that
//! it depends on has been handed out to be persisted. It is also marked, so that the caller sends it only when that state is
//! durable.

use crate::flags::Flag;
use crate::leader::Next;
use crate::limit::DiskLoss;
use crate::message::{Body, Durability, Entries, Message, Outgoing};
use crate::pacing::{Channel, Offer, Pace};
use crate::raft::{Raft, State};
use crate::restore::Base;
use crate::types::{HardState, Instant, LogIndex, LogPosition, Member, Term};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Maximum number of queued replies. A correct group needs at most one reply of each kind per member. Further replies, for
/// example to a peer that invents replica ids, are dropped as if the network had lost them.
const QUEUED_REPLIES_MAX: usize = 128;

/// Identifies a write from [`Raft::poll_persist`]. Pass it to [`Raft::handle_persisted`] when the write is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    pub(crate) generation: u32,
    pub(crate) index: LogIndex,
    pub(crate) term: Term,
    /// Whether the replica had voted for itself in `term`.
    pub(crate) has_own_vote: bool,
}

impl Receipt {
    /// Returns the replica's term at the time of the write, and the last index that was handed out to be persisted.
    #[must_use]
    #[inline]
    pub const fn covers(&self) -> (Term, LogIndex) {
        (self.term, self.index)
    }
}

/// The state to make durable in one write. A crash may preserve all of the write or none of it. It may also preserve only a
/// prefix of the entries, provided that it preserves all other fields.
#[derive(Clone, Debug)]
pub struct Persist<'a> {
    /// The log's new starting point (its base), if a snapshot has replaced the whole log.
    pub base: Option<Base>,
    /// Term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// Set to [`DiskLoss::None`] when the replica has been repaired, so that its stored restriction is cleared. If a crash loses
    /// this update, the replica is restricted again, which is harmless.
    pub limit: Option<DiskLoss>,
    /// The entries to append. They replace any stored entries at or after the first entry's index.
    pub entries: Entries<'a>,
    /// Identifies this write.
    pub receipt: Receipt,
}

/// A queued reply, other than the frequent acknowledgements to the current leader. Only the latest reply of each kind is kept for
/// each peer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum QueuedReply {
    PreVote {
        to: Member,
        granted: bool,
        term: Term,
    },
    Vote {
        to: Member,
        granted: bool,
    },
    Rejected {
        to: Member,
        rejected: LogIndex,
        last: LogIndex,
        hint: LogPosition,
    },
    /// A reply to a stale leader from an earlier term.
    Heartbeat {
        to: Member,
        sent: Instant,
    },
    NotMember {
        to: Member,
        index: LogIndex,
    },
    Read {
        to: Member,
        id: u64,
        index: Option<LogIndex>,
    },
}

/// A message without entries, before it is addressed.
type Draft = (Member, Durability, Term, Body<'static>);

impl Raft {
    /// Returns the next state to make durable, or `None` if earlier calls have returned all of it. The state may include a
    /// new base, a changed hard state and new entries. It may also clear a data loss restriction, but only once the entries
    /// that repaired the replica are durable. The entries total at most `bytes_max` bytes
    /// ([`Entry::cost`](crate::Entry::cost)), but a single entry may exceed that limit.
    #[inline]
    pub fn poll_persist(&mut self, bytes_max: usize) -> Option<Persist<'_>> {
        let limit = self.take_lifted();
        if limit.is_none() && self.all_handed_out() {
            return None;
        }
        let (handed, last) = (self.log.handed(), self.log.last_index());
        let end = if handed < last { self.log.prefix(handed.next(), last, bytes_max).0 } else { handed };
        self.log.hand_out(end);
        if end < last && self.flags.has(Flag::AcceptanceDue) {
            self.flags.set(Flag::PartialAcceptanceDue);
        }
        let base = self.flags.take(Flag::Reset).then(|| self.base());
        let hard_state = self.flags.take(Flag::HardChanged).then(|| self.hard_state());
        Some(Persist {
            base,
            hard_state,
            limit,
            entries: self.log.slice(handed.next(), end),
            receipt: self.receipt(end),
        })
    }

    /// Returns the receipt for a write of the current hard state, and of the log up to `index`.
    #[inline]
    pub(crate) fn receipt(&self, index: LogIndex) -> Receipt {
        Receipt { generation: self.log.generation(), index, term: self.term, has_own_vote: self.vote == self.replica }
    }

    /// Returns the next message to send. A leader's appends are built here, one at a time, and borrow their entries from the log.
    /// A message that waits for durability is returned only after [`poll_persist`](Raft::poll_persist) has handed out the state
    /// that it depends on.
    #[inline(always)]
    pub fn poll_message(&mut self) -> Option<Outgoing<'_>> {
        self.poll_message_paced(|_| Pace::Send(Channel::Express)).map(|(outgoing, _)| outgoing)
    }

    /// Like [`poll_message`](Raft::poll_message), but asks `pace` before each append that has entries, and also returns the
    /// channel that the message must use.
    #[inline(always)]
    pub fn poll_message_paced(&mut self, pace: impl FnMut(&Offer) -> Pace) -> Option<(Outgoing<'_>, Channel)> {
        if self.may_send() { self.next_message(pace) } else { None }
    }

    /// Returns whether [`poll_message`](Raft::poll_message) may return something. There can be false positives.
    #[must_use]
    #[inline]
    pub fn may_send(&self) -> bool {
        self.rare.is_some()
            || match &self.state {
                State::Follower(_) => self.flags.has_reply_for_leader(),
                State::PreCandidate(ballot) | State::Candidate(ballot) => ballot.requests != 0,
                State::Leader(leadership) => leadership.has_message_due(self.log.last_index(), &self.settings),
            }
    }

    /// Returns whether [`poll_persist`](Raft::poll_persist) may return something. There can be false positives.
    #[must_use]
    #[inline]
    pub fn may_persist(&self) -> bool {
        !self.all_handed_out() || self.rare.as_ref().is_some_and(|rare| rare.lifted.is_some())
    }

    #[inline(always)]
    fn next_message(&mut self, pace: impl FnMut(&Offer) -> Pace) -> Option<(Outgoing<'_>, Channel)> {
        if let State::Leader(leadership) = &mut self.state
            && let Some(next) = leadership.next(
                (self.own_index, &self.configuration),
                (&self.log, self.rare.as_deref()),
                self.commit,
                &self.settings,
                pace,
            )
        {
            let channel = if let Next::Append { channel, .. } = next { channel } else { Channel::Express };
            return Some((self.form(next), channel));
        }
        let only_acknowledges = self.rare.is_none() && matches!(self.state, State::Follower(_));
        let (to, durability, term, body) =
            if only_acknowledges { self.next_reply_to_leader() } else { self.next_draft() }?;
        Some((self.outgoing(to, durability, term, body), Channel::Express))
    }

    #[inline(never)]
    fn next_draft(&mut self) -> Option<Draft> {
        let draft = self.next_request().or_else(|| self.next_reply_to_leader()).or_else(|| self.next_reply());
        draft.or_else(|| self.next_membership_query())
    }

    /// Returns the next entries to apply. They are committed and also locally durable, so that a state machine is never ahead of
    /// its log. They total at most `bytes_max` bytes, but a single entry may exceed that. Returned entries count as applied.
    /// Entries that are only on disk are returned once they have been fetched ([`poll_fetch`](Raft::poll_fetch)).
    #[inline(always)]
    pub fn poll_committed(&mut self, bytes_max: usize) -> Option<Entries<'_>> {
        let last = self.commit.min(self.log.durable());
        let last = self.rare.as_ref().and_then(|rare| rare.apply_limit).map_or(last, |limit| last.min(limit));
        if last <= self.applied {
            return None;
        }
        let first = self.applied.next();
        if self.log.single(first, last).is_some() {
            self.applied = last;
            return self.log.single(first, last).map(|only| (core::slice::from_ref(only), &[][..]));
        }
        if first <= self.log.floor().index {
            return self.poll_fetched(last, bytes_max);
        }
        self.applied = self.log.prefix(first, last, bytes_max).0;
        Some(self.log.slice(first, self.applied))
    }

    /// Makes [`poll_committed`](Raft::poll_committed) stop after this index, so that the caller can inspect its state
    /// machine there. `None` removes the limit.
    pub fn limit_apply(&mut self, limit: Option<LogIndex>) {
        if limit.is_some() || self.rare.is_some() {
            self.rare().apply_limit = limit;
            self.free_rare_if_empty();
        }
    }

    /// Calls `look` with the entries that [`poll_committed`](Raft::poll_committed) would return, without marking them as applied.
    pub fn peek_committed<T>(&mut self, bytes_max: usize, look: impl FnOnce(Entries<'_>) -> T) -> Option<T> {
        let applied = self.applied;
        let seen = self.poll_committed(bytes_max).map(look);
        self.applied = applied;
        seen
    }

    /// Returns whether [`poll_persist`](Raft::poll_persist) would return something.
    #[must_use]
    pub fn has_to_persist(&self) -> bool {
        !self.all_handed_out()
    }

    /// Returns the size in bytes of the next entry to persist, or 0 if there is none. [`poll_persist`](Raft::poll_persist)
    /// returns this entry even if it exceeds the byte limit.
    #[must_use]
    pub fn next_to_persist(&self) -> usize {
        self.bytes_to_persist(0)
    }

    /// Returns the size in bytes of the entries that [`poll_persist`](Raft::poll_persist) would return for this limit.
    #[must_use]
    pub fn bytes_to_persist(&self, bytes_max: usize) -> usize {
        let (handed, last) = (self.log.handed(), self.log.last_index());
        if handed < last { self.log.prefix(handed.next(), last, bytes_max).1 } else { 0 }
    }

    /// Returns whether any poll may return something. There can be false positives, but no false negatives. A caller with
    /// many replicas can use this to skip the polls after an input that produced no output. Most acknowledgements produce
    /// none.
    #[must_use]
    #[inline(always)]
    pub fn has_output(&self) -> bool {
        let replies = self.flags.has(Flag::AcceptanceDue) || self.flags.has(Flag::HeartbeatReplyDue);
        let applies = self.commit.min(self.log.durable()) > self.applied;
        if replies || applies || self.rare.is_some() || !self.all_handed_out() {
            return true;
        }
        match &self.state {
            State::Follower(_) => false,
            State::PreCandidate(ballot) | State::Candidate(ballot) => ballot.requests != 0,
            State::Leader(leadership) => leadership.has_message_due(self.log.last_index(), &self.settings),
        }
    }

    /// Returns the log's base, which consists of the position before its first entry and the configuration at that position.
    #[must_use]
    pub fn base(&self) -> Base {
        let (configuration, configuration_index) = self.base_configuration();
        Base { position: self.log.base(), configuration: Arc::clone(configuration), configuration_index }
    }

    /// Queues a reply. It replaces an earlier reply of the same kind to the same peer.
    pub(crate) fn queue_reply(&mut self, answer: QueuedReply) {
        let replies = &mut self.rare().replies;
        match replies.iter().position(|other| other.replaced_by(&answer)) {
            Some(place) => replies[place] = answer,
            None if replies.len() < QUEUED_REPLIES_MAX => replies.push(answer),
            None => {}
        }
    }

    /// Queues an acknowledgement for the current leader, and drops any queued rejection that it makes obsolete.
    #[inline(always)]
    pub(crate) fn queue_acceptance(&mut self, matched: LogIndex) {
        let State::Follower(following) = &mut self.state else { return };
        following.accepted = following.accepted.max(matched);
        self.flags.set(Flag::AcceptanceDue);
        if self.rare.is_some() {
            self.drop_rejections(matched);
        }
    }

    #[cold]
    fn drop_rejections(&mut self, matched: LogIndex) {
        let leader = self.leader;
        if let Some(rare) = &mut self.rare {
            let outdated = |rejected, to: Member| rejected <= matched && to.replica == leader;
            rare.replies
                .retain(|a| !matches!(*a, QueuedReply::Rejected { rejected, to, .. } if outdated(rejected, to)));
            self.free_rare_if_empty();
        }
    }

    /// Whether all state that replies depend on has been handed out to be persisted.
    #[inline]
    fn all_handed_out(&self) -> bool {
        self.is_state_handed_out() && self.log.handed() == self.log.last_index()
    }

    /// Whether the hard state and the log's base have been handed out to be persisted.
    fn is_state_handed_out(&self) -> bool {
        !self.flags.has(Flag::HardChanged) && !self.flags.has(Flag::Reset)
    }

    fn next_request(&mut self) -> Option<Draft> {
        if let Some(id) = self.next_read_request() {
            return Some((self.leading(), Durability::Now, self.term, Body::ReadRequest { id }));
        }
        let all = self.all_handed_out();
        let (ballot, durability, term, body) = match &mut self.state {
            State::PreCandidate(ballot) => {
                let body = Body::PreVote { last: self.log.last(), priority: self.priority };
                (ballot, Durability::Now, self.term.next(), body)
            }
            // A vote request implies a vote for oneself. That vote must be durable first, or the replica could vote again in this
            // term after a crash.
            State::Candidate(ballot) if all => {
                let body = Body::Vote { last: self.log.last(), transfer: self.flags.has(Flag::Transfer) };
                (ballot, Durability::AfterPersist, self.term, body)
            }
            State::Candidate(_) | State::Follower(_) | State::Leader(_) => return None,
        };
        if ballot.requests == 0 {
            return None;
        }
        let to = self.configuration.members()[ballot.requests.trailing_zeros() as usize];
        ballot.requests &= ballot.requests - 1;
        Some((to, durability, term, body))
    }

    /// Returns the next query about whether this replica is still a member ([`Raft::query_membership`]).
    fn next_membership_query(&mut self) -> Option<Draft> {
        let membership_queries = &mut self.rare.as_mut()?.membership_queries;
        if *membership_queries == 0 {
            return None;
        }
        let to = self.configuration.members()[membership_queries.trailing_zeros() as usize];
        *membership_queries &= *membership_queries - 1;
        self.free_rare_if_empty();
        Some((to, Durability::Now, self.term.next(), Body::PreVote { last: LogPosition::default(), priority: u8::MAX }))
    }

    /// Returns the next reply to the current leader. Every reply waits for the term to be handed out. An acknowledgement also
    /// waits for the entries that it covers, but not for later entries, which may keep arriving.
    #[inline]
    fn next_reply_to_leader(&mut self) -> Option<Draft> {
        let State::Follower(following) = &self.state else { return None };
        if !self.is_state_handed_out() {
            return None;
        }
        let handed = self.log.handed();
        let body = if self.flags.has(Flag::AcceptanceDue) && following.accepted <= handed {
            self.flags.clear(Flag::AcceptanceDue);
            self.flags.clear(Flag::PartialAcceptanceDue);
            Body::AppendAccepted { matched: following.accepted }
        } else if self.flags.take(Flag::PartialAcceptanceDue) {
            Body::AppendAccepted { matched: handed }
        } else if self.flags.take(Flag::HeartbeatReplyDue) {
            Body::HeartbeatAnswer { sent: following.heartbeat, lost: self.is_limited() }
        } else {
            return None;
        };
        Some((self.leading(), Durability::AfterPersist, self.term, body))
    }

    fn next_reply(&mut self) -> Option<Draft> {
        let (all, lost) = (self.all_handed_out(), self.is_limited());
        let replies = &mut self.rare.as_mut()?.replies;
        let place = replies.iter().position(|answer| all || !answer.needs_disk())?;
        let answer = replies.remove(place);
        if replies.is_empty() {
            *replies = Vec::new();
            self.free_rare_if_empty();
        }
        let (to, term, body) = match answer {
            QueuedReply::PreVote { to, granted, term } => (to, term, Body::PreVoteAnswer { granted }),
            QueuedReply::Vote { to, granted } => (to, self.term, Body::VoteAnswer { granted }),
            QueuedReply::Rejected { to, rejected, last, hint } => {
                (to, self.term, Body::AppendRejected { rejected, last, hint, lost })
            }
            QueuedReply::Heartbeat { to, sent } => (to, self.term, Body::HeartbeatAnswer { sent, lost: false }),
            QueuedReply::NotMember { to, index } => (to, self.term, Body::NotMember { index }),
            QueuedReply::Read { to, id, index } => (to, self.term, Body::ReadAnswer { id, index }),
        };
        let durability = if answer.needs_disk() { Durability::AfterPersist } else { Durability::Now };
        Some((to, durability, term, body))
    }

    #[inline(always)]
    fn form(&self, next: Next) -> Outgoing<'_> {
        let (member_index, body) = match next {
            Next::Heartbeat { member_index, commit, sent } => (member_index, Body::Heartbeat { commit, sent }),
            Next::Append { member_index, previous, last, .. } => {
                let paged = last > previous && last <= self.log.floor().index;
                let entries = match paged {
                    true => self.fetched(self.configuration.members()[member_index].replica, previous, last),
                    false => self.log.slice(previous.next(), last),
                };
                (member_index, Body::Append { previous: self.log.position(previous), commit: self.commit, entries })
            }
            Next::TimeoutNow { member_index } => (member_index, Body::TimeoutNow { last: self.log.last_index() }),
            Next::Snapshot { member_index } => {
                let (configuration, configuration_index) = self.base_configuration();
                (member_index, Body::Snapshot { last: self.log.base(), configuration, configuration_index })
            }
        };
        self.outgoing(self.configuration.members()[member_index], Durability::Now, self.term, body)
    }

    pub(crate) fn outgoing<'a>(&self, to: Member, durability: Durability, term: Term, body: Body<'a>) -> Outgoing<'a> {
        let message = Message { group: self.group, from: self.replica, to: to.replica, term, body };
        Outgoing { message, node: to.node, durability }
    }
}

impl QueuedReply {
    /// Whether the reply reports state that a crash could undo: this replica's term, vote or log.
    const fn needs_disk(&self) -> bool {
        matches!(self, QueuedReply::Vote { .. } | QueuedReply::Rejected { .. } | QueuedReply::Heartbeat { .. })
    }

    const fn to(&self) -> Member {
        match *self {
            QueuedReply::PreVote { to, .. }
            | QueuedReply::Vote { to, .. }
            | QueuedReply::Rejected { to, .. }
            | QueuedReply::Heartbeat { to, .. }
            | QueuedReply::NotMember { to, .. }
            | QueuedReply::Read { to, .. } => to,
        }
    }

    fn replaced_by(&self, other: &QueuedReply) -> bool {
        core::mem::discriminant(self) == core::mem::discriminant(other) && self.to() == other.to()
    }
}
