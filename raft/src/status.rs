//! What can be asked of a replica: nothing here changes anything.

use crate::configuration::Configuration;
use crate::flags::Flag;
use crate::message::Entries;
use crate::progress::Mode;
use crate::raft::{NOBODY, Raft, State};
use crate::types::{GroupId, Instant, LogIndex, LogPosition, Member, ReplicaId, Term};
use alloc::sync::Arc;

/// What a replica is in its group (Raft paper, section 5.1; the pre-candidate: Raft thesis, section 9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks whether it could win an election.
    PreCandidate,
    /// Runs for leader.
    Candidate,
    /// Leads.
    Leader,
}

/// Another member, as far as the leader knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Who.
    pub member: Member,
    /// It has everything up to here, durably.
    pub matched: LogIndex,
    /// When the last heartbeat that it acknowledged was sent; zero: none since this replica leads.
    pub acked: Instant,
    /// It lacks entries that the log no longer has, and gets a snapshot.
    pub needs_snapshot: bool,
}

impl Raft {
    /// How the other members fare, by seat; nobody unless this replica leads.
    pub fn peers(&self) -> impl Iterator<Item = Peer> + '_ {
        let leadership = match &self.state {
            State::Leader(leadership) => Some(leadership),
            _ => None,
        };
        let own = self.seat.map(usize::from);
        let members = self.configuration.members().iter().enumerate();
        members.filter_map(move |(seat, &member)| {
            let known = leadership?.at(own, seat)?;
            let needs_snapshot = known.mode == Mode::Snapshot;
            Some(Peer { member, matched: known.matched, acked: known.acked, needs_snapshot })
        })
    }

    /// Which group.
    #[must_use]
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// Which replica of it.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// What it is now.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.state {
            State::Follower(_) => Role::Follower,
            State::PreCandidate(_) => Role::PreCandidate,
            State::Candidate(_) => Role::Candidate,
            State::Leader(_) => Role::Leader,
        }
    }

    /// Its term; perhaps not durable yet.
    #[must_use]
    pub fn term(&self) -> Term {
        self.term
    }

    /// Whom it voted for in its term; perhaps not durable yet.
    #[must_use]
    pub fn vote(&self) -> Option<ReplicaId> {
        self.hard_state().vote
    }

    /// Who leads its term, if it knows.
    #[must_use]
    pub fn leader(&self) -> Option<Member> {
        (self.leader != NOBODY).then(|| self.leading())
    }

    /// Whether `replica` is the leader of this replica's term, as far as this replica knows.
    #[must_use]
    #[inline]
    pub fn is_led_by(&self, replica: ReplicaId) -> bool {
        self.leader == replica
    }

    /// Highest index known to be committed.
    #[must_use]
    pub fn commit(&self) -> LogIndex {
        self.commit
    }

    /// Highest index handed out to be applied.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Where its log ends; perhaps not durable yet.
    #[must_use]
    pub fn last(&self) -> LogPosition {
        self.log.last()
    }

    /// Highest index that is durable here.
    #[must_use]
    pub fn durable(&self) -> LogIndex {
        self.log.durable()
    }

    /// When it wants [`handle_deadline`](Raft::handle_deadline).
    #[must_use]
    pub fn deadline(&self) -> Option<Instant> {
        (self.deadline != Instant::NEVER).then_some(self.deadline)
    }

    /// Whether a member has told it that it is none any more: its removal is committed. A leader that speaks to it would end that, and
    /// none does. Asked for again after a restart.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.flags.has(Flag::Quiet)
    }

    /// Whether this replica knows that it was a member and that its removal is committed. Unlike
    /// [`is_removed`](Raft::is_removed), this is false for a new replica that has not received the entry that adds it.
    #[must_use]
    #[inline]
    pub fn is_former_member(&self) -> bool {
        let is_outside = self.is_removed() || self.seat.is_none() && self.configuration_index <= self.commit;
        is_outside && self.replica <= self.configuration.highest_replica()
    }

    /// Until when it promised, or may have promised before its start, to elect nobody but the leader it heard.
    #[must_use]
    pub fn promise(&self) -> Instant {
        self.promise
    }

    /// The members of the group, by the last entry that says so, committed or not.
    #[must_use]
    pub fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// Index of that entry; zero for the initial members.
    #[must_use]
    pub fn configuration_index(&self) -> LogIndex {
        self.configuration_index
    }

    /// Bytes of all entries in memory ([`Entry::cost`](crate::Entry::cost)), those fetched from disk too.
    #[must_use]
    pub fn log_bytes(&self) -> usize {
        self.log.bytes() + self.fetched_bytes()
    }

    /// Term of the entry at `index`; `None` if there is none, or the log no longer knows it.
    #[must_use]
    pub fn entry_term(&self, index: LogIndex) -> Option<Term> {
        self.log.term(index).filter(|_| index > LogIndex(0))
    }

    /// The entries from `first` to `last`, both included, as far as the log has them in memory
    /// ([`first_in_memory`](Raft::first_in_memory)).
    #[must_use]
    pub fn entries(&self, first: LogIndex, last: LogIndex) -> Entries<'_> {
        self.log.slice(first, last)
    }

    /// Bytes of the entries above the commit index, as far as they are in memory. Free for a leader; others count.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        match &self.state {
            State::Leader(leadership) => leadership.uncommitted_bytes,
            _ => self.log.bytes_between(self.commit, self.log.last_index()),
        }
    }
}
