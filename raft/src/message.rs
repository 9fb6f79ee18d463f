//! The messages between the replicas of a group. Messages borrow their entries, so entries go from the log to a socket, and from
//! a receive buffer to the log, without an intermediate copy.

use crate::configuration::Configuration;
use crate::types::{Entry, GroupId, Instant, LogIndex, LogPosition, NodeId, ReplicaId, Term};

/// A run of consecutive entries, as two slices because a log is a ring buffer.
pub type Entries<'a> = (&'a [Entry], &'a [Entry]);

/// One message from a replica to another of the same group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    /// The group both replicas belong to.
    pub group: GroupId,
    /// The sender.
    pub from: ReplicaId,
    /// The receiver.
    pub to: ReplicaId,
    /// The sender's term. In a [`Body::PreVote`], this is the term in which the sender would campaign.
    pub term: Term,
    /// The contents.
    pub body: Body<'a>,
}

impl<'a> Message<'a> {
    /// Returns a copy of an append that has these entries. Any other message is returned unchanged.
    #[must_use]
    #[inline]
    pub const fn with_entries(&self, entries: &'a [Entry]) -> Message<'a> {
        let mut message = *self;
        if let Body::Append { entries: carried, .. } = &mut message.body {
            *carried = (entries, &[]);
        }
        message
    }
}

/// The kinds of message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Body<'a> {
    /// Asks whether the receiver would vote for the sender. It does not change the receiver's term or vote (Raft thesis, section
    /// 9.6).
    PreVote {
        /// Where the sender's log ends.
        last: LogPosition,
        /// The sender's priority. If two replicas have equal logs, the replica with the higher priority should lead.
        priority: u8,
    },
    /// The response to [`Body::PreVote`]. If granted, the message's `term` is the requested term. Otherwise, it is the
    /// responder's own term.
    PreVoteAnswer {
        /// Whether the vote would be given.
        granted: bool,
    },
    /// Requests a vote (Raft paper, section 5.2).
    Vote {
        /// Where the sender's log ends.
        last: LogPosition,
        /// Whether the leader requested this election ([`Body::TimeoutNow`]). If so, the receiver may vote even though it
        /// has promised that leader not to.
        transfer: bool,
    },
    /// The response to [`Body::Vote`].
    VoteAnswer {
        /// Whether the vote is given.
        granted: bool,
    },
    /// Entries for the receiver's log. An empty append probes where the logs match (Raft paper, section 5.3).
    Append {
        /// The position before the first entry.
        previous: LogPosition,
        /// The leader's commit index.
        commit: LogIndex,
        /// The entries after `previous`.
        entries: Entries<'a>,
    },
    /// The follower's durable log matches the leader's log up to `matched`.
    AppendAccepted {
        /// The last index at which the two logs are known to match.
        matched: LogIndex,
    },
    /// The follower's log does not contain the `previous` position of an append.
    AppendRejected {
        /// The index of the `previous` position in the rejected append.
        rejected: LogIndex,
        /// The follower's last index, so that the leader does not probe beyond it.
        last: LogIndex,
        /// The next position at which the logs can match. The follower searches its log backwards from `rejected`, and
        /// returns the first position whose term is at most the term of `previous`.
        hint: LogPosition,
        /// The follower's disk lost entries ([`DiskLoss::Bound`](crate::DiskLoss::Bound)), so it may have fewer entries than it
        /// acknowledged.
        lost: bool,
    },
    /// Asserts the sender's leadership.
    Heartbeat {
        /// The leader's commit index, capped at the receiver's match index.
        commit: LogIndex,
        /// The send time on the leader's clock. Every round in a term has a distinct value.
        sent: Instant,
    },
    /// The response to [`Body::Heartbeat`]. The follower accepts the leader, and promises not to elect another leader for
    /// [`election_timeout_min`](crate::Settings::election_timeout_min).
    HeartbeatAnswer {
        /// The send time of the acknowledged heartbeat.
        sent: Instant,
        /// The follower's disk lost entries that the leader may still count on, so the leader should probe its log.
        lost: bool,
    },
    /// Asks the receiver to campaign immediately, in order to transfer the leadership to it (Raft thesis, section 3.10).
    TimeoutNow {
        /// The last index that the receiver must have. A receiver that lacks it does not campaign.
        last: LogIndex,
    },
    /// Notifies a replica that it was removed from the group. It accompanies the rejection of a pre-vote.
    NotMember {
        /// The index of a committed configuration that does not contain the receiver.
        index: LogIndex,
    },
    /// A follower's request to its leader for a read index (Raft thesis, section 6.4).
    ReadRequest {
        /// Identifies the request. An id is never reused, even after a restart.
        id: u64,
    },
    /// The response to [`Body::ReadRequest`].
    ReadAnswer {
        /// The id of the request.
        id: u64,
        /// The index that must be applied before the read is served, or `None` if the leader cannot provide one.
        index: Option<LogIndex>,
    },
    /// A snapshot for a receiver that needs entries which the leader has compacted. The state is transferred separately. The
    /// caller passes this message to the protocol once the state is complete and durable.
    Snapshot {
        /// The last entry that the snapshot includes.
        last: LogPosition,
        /// The members at that position.
        configuration: &'a Configuration,
        /// The index of the entry that contains `configuration`, or zero for the initial configuration.
        configuration_index: LogIndex,
    },
}

/// The origin of a message, as reported by the transport.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The authenticated node that sent the message.
    pub node: NodeId,
    /// Whether that node keeps its promises across a restart. Each heartbeat response promises not to elect another leader
    /// for a while. If a restart can lose that promise, the node's responses do not count for leases.
    pub keeps_promises: bool,
}

/// When a message may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The message may be sent immediately, in parallel with this replica's own write (Raft thesis, section 10.2.1). This
    /// applies to appends, heartbeats, pre-vote requests and responses, and all other messages that do not depend on durable
    /// state.
    Now,
    /// The message must wait until all state that `poll_persist` has returned so far is durable. This applies to vote
    /// requests, and to every response to a vote request, an append or a heartbeat.
    AfterPersist,
}

/// A message to send, with its destination and the condition for sending it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outgoing<'a> {
    /// The message.
    pub message: Message<'a>,
    /// The node that hosts the receiver.
    pub node: NodeId,
    /// When the message may be sent.
    pub durability: Durability,
}

impl Body<'_> {
    /// Whether this is a message that only a member sends, and only to a leader or a candidate.
    pub(crate) const fn is_for_leaders(&self) -> bool {
        match self {
            Body::PreVoteAnswer { .. }
            | Body::VoteAnswer { .. }
            | Body::AppendAccepted { .. }
            | Body::AppendRejected { .. }
            | Body::HeartbeatAnswer { .. }
            | Body::ReadRequest { .. } => true,
            Body::PreVote { .. }
            | Body::Vote { .. }
            | Body::Append { .. }
            | Body::Heartbeat { .. }
            | Body::TimeoutNow { .. }
            | Body::NotMember { .. }
            | Body::ReadAnswer { .. }
            | Body::Snapshot { .. } => false,
        }
    }

    /// Returns a copy that borrows nothing and can be stored. Returns `None` for an append or a snapshot, which are built from
    /// the log and never stored.
    #[must_use]
    pub const fn detached(&self) -> Option<Body<'static>> {
        Some(match *self {
            Body::Append { .. } | Body::Snapshot { .. } => return None,
            Body::PreVote { last, priority } => Body::PreVote { last, priority },
            Body::PreVoteAnswer { granted } => Body::PreVoteAnswer { granted },
            Body::Vote { last, transfer } => Body::Vote { last, transfer },
            Body::VoteAnswer { granted } => Body::VoteAnswer { granted },
            Body::AppendAccepted { matched } => Body::AppendAccepted { matched },
            Body::AppendRejected { rejected, last, hint, lost } => Body::AppendRejected { rejected, last, hint, lost },
            Body::Heartbeat { commit, sent } => Body::Heartbeat { commit, sent },
            Body::HeartbeatAnswer { sent, lost } => Body::HeartbeatAnswer { sent, lost },
            Body::TimeoutNow { last } => Body::TimeoutNow { last },
            Body::NotMember { index } => Body::NotMember { index },
            Body::ReadRequest { id } => Body::ReadRequest { id },
            Body::ReadAnswer { id, index } => Body::ReadAnswer { id, index },
        })
    }
}
