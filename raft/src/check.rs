//! Validates incoming messages. A peer's message is untrusted until it has passed these checks. This module changes no state and
//! must never panic. The protocol rules rely on its guarantees.

use crate::codec::ConfigurationEntry;
use crate::message::{Body, Message, Sender};
use crate::raft::{NO_REPLICA, Raft, State};
use crate::types::{Entry, EntryKind, GroupId, LogIndex, LogPosition, NodeId, ReplicaId, Term};

/// The reason why a message was rejected. A correct replica of the group never sends such a message to this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message is addressed to another group.
    #[error("the message is addressed to group {0}, but this replica belongs to another group")]
    WrongGroup(GroupId),
    /// The message is addressed to another replica.
    #[error("the message is addressed to replica {0}, not to this replica")]
    WrongReplica(ReplicaId),
    /// The sender is invalid: it is this replica itself, or its replica id or node id is zero.
    #[error("the message is from replica {0}, which is not a peer of this replica")]
    NoPeer(ReplicaId),
    /// The message came from a node that does not host its sender.
    #[error("a message from replica {replica} came from node {node}, which does not host that replica")]
    WrongNode {
        /// The sender.
        replica: ReplicaId,
        /// The node that the message came from.
        node: NodeId,
    },
    /// A term or an index is out of range, or is zero where zero is not allowed.
    #[error("a term or an index of the message is out of range")]
    OutOfRange,
    /// The entries of an append have a gap, or do not directly follow the append's previous position.
    #[error("an append message has entry {found} where entry {expected} was expected")]
    NotContiguous {
        /// The expected index.
        expected: LogIndex,
        /// The index that was found.
        found: LogIndex,
    },
    /// An entry's term is zero, is lower than the previous entry's term, or is higher than the message's term.
    #[error(
        "entry {index} of an append message has the invalid term {term}: terms must be at least 1, must not decrease, \
         and must not exceed the message's term"
    )]
    TermOutOfOrder {
        /// The entry's index.
        index: LogIndex,
        /// The entry's term.
        term: Term,
    },
    /// A configuration entry cannot be decoded.
    #[error("entry {0} of an append message does not contain a configuration that this version can decode")]
    NoConfiguration(LogIndex),
    /// The message conflicts with an entry that this replica has committed.
    #[error("an append message conflicts with the committed entry at index {index} (the commit index is {commit})")]
    ContradictsCommitted {
        /// The index of the conflict.
        index: LogIndex,
        /// The commit index.
        commit: LogIndex,
    },
    /// The sender claims to lead a term that already has another leader.
    #[error("replica {from} claims to lead term {term}, but another replica leads that term")]
    SecondLeader {
        /// The sender.
        from: ReplicaId,
        /// The term.
        term: Term,
    },
    /// The message assumes that this replica has entries beyond the end of its log.
    #[error("a message refers to index {index}, but this replica's log ends at index {last}")]
    BeyondLog {
        /// The index in the message.
        index: LogIndex,
        /// The last index of this replica's log.
        last: LogIndex,
    },
}

impl Raft {
    /// Validates a message. If it passes, the following holds:
    ///
    /// - Additions to its terms and indexes cannot overflow.
    /// - An append is contiguous, its terms are in order, and its configurations can be decoded.
    /// - A reply to this leader refers only to entries and heartbeats that the leader can have sent.
    /// - A leader's message whose term is not stale comes from the only leader of that term, and does not conflict with committed
    ///   entries.
    ///
    /// An unknown sender is allowed, because it may have been added or removed without this replica's knowledge.
    #[inline(always)]
    pub(crate) fn check(&self, from: Sender, message: &Message<'_>) -> Result<(), MessageError> {
        if message.group != self.group {
            return Err(MessageError::WrongGroup(message.group));
        }
        if message.to != self.replica {
            return Err(MessageError::WrongReplica(message.to));
        }
        if message.from == self.replica || message.from.0 == 0 || from.node.0 == 0 {
            return Err(MessageError::NoPeer(message.from));
        }
        if self.configuration.node_of(message.from).is_some_and(|node| node != from.node) {
            return Err(MessageError::WrongNode { replica: message.from, node: from.node });
        }
        if message.term == Term(0) || message.term > Term::MAX {
            // A replica that is still in term zero can reject a pre-vote.
            if !matches!(message.body, Body::PreVoteAnswer { granted: false }) || message.term > Term::MAX {
                return Err(MessageError::OutOfRange);
            }
        }
        self.check_body(message)
    }

    #[inline(always)]
    fn check_body(&self, message: &Message<'_>) -> Result<(), MessageError> {
        match message.body {
            Body::PreVote { last, .. } | Body::Vote { last, .. } => check_position(last, message.term),
            Body::PreVoteAnswer { .. } | Body::VoteAnswer { .. } | Body::ReadRequest { .. } => Ok(()),
            Body::NotMember { index } => check_index(index),
            Body::Append { .. } => self.check_append(message),
            Body::Heartbeat { commit, .. } => {
                self.check_leader(message)?;
                // A leader caps the commit index at the follower's match index, but it cannot know about entries that the
                // follower's disk has lost.
                let exact = message.term >= self.term && !self.is_limited();
                if exact { self.check_in_log(commit) } else { check_index(commit) }
            }
            Body::TimeoutNow { last } => {
                self.check_leader(message)?;
                check_index(last)
            }
            Body::Snapshot { .. } => self.check_snapshot(message),
            Body::AppendAccepted { matched } => {
                if self.is_answered_by(message) {
                    self.check_in_log(matched)
                } else {
                    check_index(matched)
                }
            }
            Body::AppendRejected { rejected, last, hint, .. } => {
                check_index(rejected)?;
                check_index(last)?;
                check_position(hint, message.term)?;
                if hint.index > rejected || hint.index > last { Err(MessageError::OutOfRange) } else { Ok(()) }
            }
            Body::HeartbeatAnswer { sent, .. } => match &self.state {
                // A peer cannot acknowledge a heartbeat that has not been sent yet.
                State::Leader(leadership) if self.is_answered_by(message) && sent > leadership.round => {
                    Err(MessageError::OutOfRange)
                }
                _ => Ok(()),
            },
            Body::ReadAnswer { index, .. } => index.map_or(Ok(()), check_index),
        }
    }

    #[inline(always)]
    fn check_append(&self, message: &Message<'_>) -> Result<(), MessageError> {
        let Body::Append { previous, commit, entries } = message.body else { return Ok(()) };
        check_position(previous, message.term)?;
        check_index(commit)?;
        self.check_leader(message)?;
        let stale = message.term < self.term;
        if !stale {
            self.check_committed(previous)?;
        }
        let mut before = previous;
        for entry in entries.0.iter().chain(entries.1) {
            check_entry(entry, before, message.term)?;
            if !stale {
                self.check_committed(entry.position())?;
            }
            before = entry.position();
        }
        Ok(())
    }

    fn check_snapshot(&self, message: &Message<'_>) -> Result<(), MessageError> {
        let Body::Snapshot { last, configuration, configuration_index } = message.body else { return Ok(()) };
        check_position(last, message.term)?;
        self.check_leader(message)?;
        if last.index == LogIndex(0) || configuration_index > last.index || configuration.is_empty() {
            return Err(MessageError::OutOfRange);
        }
        if message.term < self.term { Ok(()) } else { self.check_committed(last) }
    }

    /// Every leader has all committed entries (Raft paper, section 5.4.3), so it never conflicts with them. Compacted entries can
    /// no longer be compared.
    #[inline(always)]
    fn check_committed(&self, position: LogPosition) -> Result<(), MessageError> {
        let comparable = position.index <= self.commit && !self.log.is_below_base(position.index);
        if !comparable || self.log.contains(position) {
            return Ok(());
        }
        Err(MessageError::ContradictsCommitted { index: position.index, commit: self.commit })
    }

    /// A term has at most one leader (Raft paper, section 5.2, election safety).
    #[inline]
    fn check_leader(&self, message: &Message<'_>) -> Result<(), MessageError> {
        let (from, term) = (message.from, message.term);
        let follows_another = self.leader != NO_REPLICA && self.leader != from;
        let another = matches!(self.state, State::Leader(_)) || follows_another;
        if term == self.term && another { Err(MessageError::SecondLeader { from, term }) } else { Ok(()) }
    }

    #[inline]
    fn is_answered_by(&self, message: &Message<'_>) -> bool {
        message.term == self.term && matches!(self.state, State::Leader(_))
    }

    #[inline]
    fn check_in_log(&self, index: LogIndex) -> Result<(), MessageError> {
        let last = self.log.last_index();
        if index > last { Err(MessageError::BeyondLog { index, last }) } else { Ok(()) }
    }
}

#[inline(always)]
fn check_entry(entry: &Entry, before: LogPosition, term: Term) -> Result<(), MessageError> {
    let expected = before.index.next();
    if entry.index != expected {
        return Err(MessageError::NotContiguous { expected, found: entry.index });
    }
    check_index(entry.index)?;
    if entry.term == Term(0) || entry.term < before.term || entry.term > term {
        return Err(MessageError::TermOutOfOrder { index: entry.index, term: entry.term });
    }
    if entry.kind == EntryKind::Configuration && ConfigurationEntry::decode(&entry.data).is_err() {
        return Err(MessageError::NoConfiguration(entry.index));
    }
    Ok(())
}

fn check_index(index: LogIndex) -> Result<(), MessageError> {
    if index > LogIndex::MAX { Err(MessageError::OutOfRange) } else { Ok(()) }
}

/// Checks that only index zero has term zero, and that the position's term is not higher than the sender's term.
fn check_position(position: LogPosition, term: Term) -> Result<(), MessageError> {
    check_index(position.index)?;
    let begins = position.index == LogIndex(0);
    if begins != (position.term == Term(0)) || position.term > term {
        return Err(MessageError::OutOfRange);
    }
    Ok(())
}
