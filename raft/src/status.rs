//! Read-only accessors for a replica's state.

use crate::configuration::Configuration;
use crate::flags::Flag;
use crate::message::Entries;
use crate::progress::Mode;
use crate::raft::{NO_REPLICA, Raft, State};
use crate::types::{GroupId, Instant, LogIndex, LogPosition, Member, ReplicaId, Term};
use alloc::sync::Arc;

/// A replica's role in its group (Raft paper, section 5.1; for the pre-candidate, Raft thesis, section 9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// The replica follows a leader, or waits for one.
    Follower,
    /// The replica is asking whether it could win an election.
    PreCandidate,
    /// The replica is requesting votes.
    Candidate,
    /// The replica is the leader.
    Leader,
}

/// The leader's view of another member's progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's replica and node.
    pub member: Member,
    /// The index up to which the peer's durable log matches the leader's log.
    pub matched: LogIndex,
    /// The send time of the last heartbeat that the peer acknowledged, or zero if it has acknowledged none from this leader.
    pub acked: Instant,
    /// Whether the peer needs compacted entries and is being sent a snapshot.
    pub needs_snapshot: bool,
}

impl Raft {
    /// Returns the progress of the other members, in member order. It is empty unless this replica is the leader.
    pub fn peers(&self) -> impl Iterator<Item = Peer> + '_ {
        let leadership = match &self.state {
            State::Leader(leadership) => Some(leadership),
            _ => None,
        };
        let own = self.own_index.map(usize::from);
        let members = self.configuration.members().iter().enumerate();
        members.filter_map(move |(member_index, &member)| {
            let known = leadership?.at(own, member_index)?;
            let needs_snapshot = known.mode == Mode::Snapshot;
            Some(Peer { member, matched: known.matched, acked: known.acked, needs_snapshot })
        })
    }

    /// Returns whether this leader is sending a snapshot to `replica`, and no snapshot has failed since that replica last made
    /// progress.
    #[must_use]
    pub fn is_sending_snapshot_to(&self, replica: ReplicaId) -> bool {
        let State::Leader(leadership) = &self.state else { return false };
        let member_index = self.configuration.member_index(replica);
        member_index
            .and_then(|member_index| leadership.at(self.own_index.map(usize::from), member_index))
            .is_some_and(|peer| peer.is_receiving_snapshot())
    }

    /// Returns the group id.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Returns the replica id.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Returns the current role.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.state {
            State::Follower(_) => Role::Follower,
            State::PreCandidate(_) => Role::PreCandidate,
            State::Candidate(_) => Role::Candidate,
            State::Leader(_) => Role::Leader,
        }
    }

    /// Returns the current term, which may not be durable yet.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Returns the vote in the current term, which may not be durable yet.
    #[must_use]
    pub fn vote(&self) -> Option<ReplicaId> {
        self.hard_state().vote
    }

    /// Returns whether the leader of the current term is known. This is cheaper than [`leader`](Raft::leader).
    #[must_use]
    #[inline]
    pub fn has_leader(&self) -> bool {
        self.leader != NO_REPLICA
    }

    /// Returns the leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<Member> {
        (self.leader != NO_REPLICA).then(|| self.leading())
    }

    /// Returns whether this replica knows `replica` as the leader of its current term.
    #[must_use]
    #[inline]
    pub fn is_led_by(&self, replica: ReplicaId) -> bool {
        self.leader == replica
    }

    /// Returns the highest index that is known to be committed.
    #[must_use]
    pub fn commit(&self) -> LogIndex {
        self.commit
    }

    /// Returns the highest index that has been passed to the caller to be applied.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Returns the log's last position, which may not be durable yet.
    #[inline]
    #[must_use]
    pub fn last(&self) -> LogPosition {
        self.log.last()
    }

    /// Returns the highest index that is durable on this replica.
    #[must_use]
    pub fn durable(&self) -> LogIndex {
        self.log.durable()
    }

    /// Returns whether the log has entries that are not durable on this replica yet.
    #[must_use]
    #[inline]
    pub fn has_entries_in_flight(&self) -> bool {
        self.log.durable() < self.log.last_index()
    }

    /// Returns the time at which to call [`handle_deadline`](Raft::handle_deadline).
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        (self.deadline != Instant::NEVER).then_some(self.deadline)
    }

    /// Returns whether a member has notified this replica that its removal is committed. Contact from a leader would clear this
    /// state, but no leader contacts a removed replica. The state is not persisted, so the replica asks again after a restart.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.flags.has(Flag::Quiet)
    }

    /// Returns whether this replica knows that it was a member and that its removal is committed. Unlike
    /// [`is_removed`](Raft::is_removed), this is false for a new replica that has not received the entry that adds it.
    #[must_use]
    #[inline]
    pub fn is_former_member(&self) -> bool {
        let is_outside = self.is_removed() || self.own_index.is_none() && self.configuration_index <= self.commit;
        is_outside && self.replica <= self.configuration.highest_replica()
    }

    /// Returns the time until which this replica has promised not to elect another leader. This includes a promise that it may
    /// have made before it restarted.
    #[must_use]
    pub fn promise(&self) -> Instant {
        self.promise
    }

    /// Returns the latest configuration in the log, whether or not it is committed.
    #[must_use]
    pub fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// Returns the index of the latest configuration entry, or zero for the initial configuration.
    #[must_use]
    pub fn configuration_index(&self) -> LogIndex {
        self.configuration_index
    }

    /// Returns the size in bytes ([`Entry::cost`](crate::Entry::cost)) of all entries in memory, including fetched entries.
    #[must_use]
    #[inline(always)]
    pub fn log_bytes(&self) -> usize {
        self.log.bytes() + self.fetched_bytes()
    }

    /// Returns the term of the entry at `index`. Returns `None` if there is no such entry, or if the log no longer knows its
    /// term.
    #[must_use]
    pub fn entry_term(&self, index: LogIndex) -> Option<Term> {
        self.log.term(index).filter(|_| index > LogIndex(0))
    }

    /// Returns the entries from `first` to `last`, inclusive. Entries that are not in memory are omitted
    /// ([`first_in_memory`](Raft::first_in_memory)).
    #[must_use]
    pub fn entries(&self, first: LogIndex, last: LogIndex) -> Entries<'_> {
        self.log.slice(first, last)
    }

    /// Returns the size in bytes of the uncommitted entries in memory. A leader keeps a running total, which also includes
    /// entries that it evicted before they committed. Other roles iterate over the entries.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        match &self.state {
            State::Leader(leadership) => leadership.uncommitted_bytes,
            _ => self.log.bytes_between(self.commit, self.log.last_index()),
        }
    }
}
