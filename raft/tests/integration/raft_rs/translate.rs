//! Translates messages between the two implementations.
//!
//! Where the formats differ, the translation drops information and never invents it. A message that claimed more than its sender
//! knew could itself cause a violation.
//!
//! - Our heartbeats are identified by their send time, and theirs by the reads that wait for them. Our timestamp travels in their
//!   `context`, which their response echoes. Their heartbeats get their network sequence number as a timestamp.
//! - Their rejection has a hint but not the last index of the log, so the hint is used as the last index.
//! - Their `MsgTimeoutNow` does not specify the index that the receiver must have, so zero is used. Their receivers do not check
//!   it.
//! - Their reply to a message of an earlier term is an empty acceptance. It verifies index zero, which all logs share.
//! - The commit index in their vote messages has no equivalent here and is dropped. It is kept between two raft-rs replicas.

use crate::raft_rs::packet::Owned;
use crate::raft_rs::replica::GROUP;
use raft::eraftpb::{self, EntryType, MessageType};
use raftyard_raft::{Body, Entry, EntryKind, Instant, LogIndex, LogPosition, Message, ReplicaId, Term};

/// The context of a raft-rs vote request for an election that the leader requested.
const TRANSFER: &[u8] = b"CampaignTransfer";

pub(crate) fn to_ours(message: &eraftpb::Message, serial: u64) -> Option<Owned> {
    let entries: Vec<Entry> = message.entries.iter().map(entry_to_ours).collect();
    let position = LogPosition { index: LogIndex(message.index), term: Term(message.log_term) };
    let body = match message.get_msg_type() {
        MessageType::MsgRequestPreVote => Body::PreVote { last: position, priority: 0 },
        MessageType::MsgRequestPreVoteResponse => Body::PreVoteAnswer { granted: !message.reject },
        MessageType::MsgRequestVote => Body::Vote { last: position, transfer: *message.context == *TRANSFER },
        MessageType::MsgRequestVoteResponse => Body::VoteAnswer { granted: !message.reject },
        MessageType::MsgAppend => {
            Body::Append { previous: position, commit: LogIndex(message.commit), entries: (&entries, &[]) }
        }
        MessageType::MsgAppendResponse if message.reject => {
            let hint = LogPosition { index: LogIndex(message.reject_hint), term: Term(message.log_term) };
            Body::AppendRejected { rejected: LogIndex(message.index), last: hint.index, hint, lost: false }
        }
        MessageType::MsgAppendResponse => Body::AppendAccepted { matched: LogIndex(message.index) },
        MessageType::MsgHeartbeat => Body::Heartbeat { commit: LogIndex(message.commit), sent: Instant(serial) },
        MessageType::MsgHeartbeatResponse => {
            // Only a response to one of our heartbeats echoes a timestamp. Drop any other response.
            let sent = <[u8; 8]>::try_from(&*message.context).ok()?;
            Body::HeartbeatAnswer { sent: Instant(u64::from_le_bytes(sent)), lost: false }
        }
        MessageType::MsgTimeoutNow => Body::TimeoutNow { last: LogIndex(0) },
        other => panic!("unexpected raft-rs message {other:?}"),
    };
    let (from, to) = (ReplicaId(message.from), ReplicaId(message.to));
    Some(Owned::new(Message { group: GROUP, from, to, term: Term(message.term), body }))
}

pub(crate) fn to_theirs(message: &Message<'_>) -> Option<eraftpb::Message> {
    let mut out = eraftpb::Message::default();
    (out.from, out.to, out.term) = (message.from.0, message.to.0, message.term.0);
    let kind = match message.body {
        Body::PreVote { last, .. } => {
            (out.index, out.log_term) = (last.index.0, last.term.0);
            MessageType::MsgRequestPreVote
        }
        // raft-rs treats a message with term zero as a local message.
        Body::PreVoteAnswer { .. } if message.term == Term(0) => return None,
        Body::PreVoteAnswer { granted } => {
            out.reject = !granted;
            MessageType::MsgRequestPreVoteResponse
        }
        Body::Vote { last, transfer } => {
            (out.index, out.log_term) = (last.index.0, last.term.0);
            if transfer {
                out.context = TRANSFER.into();
            }
            MessageType::MsgRequestVote
        }
        Body::VoteAnswer { granted } => {
            out.reject = !granted;
            MessageType::MsgRequestVoteResponse
        }
        Body::Append { previous, commit, entries: (left, right) } => {
            (out.index, out.log_term, out.commit) = (previous.index.0, previous.term.0, commit.0);
            out.set_entries(left.iter().chain(right).map(entry_to_theirs).collect());
            MessageType::MsgAppend
        }
        Body::AppendAccepted { matched } => {
            out.index = matched.0;
            MessageType::MsgAppendResponse
        }
        Body::AppendRejected { rejected, hint, .. } => {
            (out.index, out.reject) = (rejected.0, true);
            (out.reject_hint, out.log_term) = (hint.index.0, hint.term.0);
            MessageType::MsgAppendResponse
        }
        Body::Heartbeat { commit, sent } => {
            out.commit = commit.0;
            out.context = sent.0.to_le_bytes().to_vec().into();
            MessageType::MsgHeartbeat
        }
        Body::HeartbeatAnswer { sent, .. } => {
            out.context = sent.0.to_le_bytes().to_vec().into();
            MessageType::MsgHeartbeatResponse
        }
        Body::TimeoutNow { .. } => MessageType::MsgTimeoutNow,
        Body::NotMember { .. } | Body::ReadRequest { .. } | Body::ReadAnswer { .. } | Body::Snapshot { .. } => {
            panic!("unexpected message in a mixed group: {:?}", message.body)
        }
    };
    out.set_msg_type(kind);
    Some(out)
}

/// Translates a command or a new leader's empty entry. Mixed groups have no configuration entries.
pub(crate) fn entry_to_ours(entry: &eraftpb::Entry) -> Entry {
    assert_eq!(entry.get_entry_type(), EntryType::EntryNormal, "members never change in a mixed group");
    let kind = if entry.data.is_empty() { EntryKind::Empty } else { EntryKind::Command };
    Entry { term: Term(entry.term), index: LogIndex(entry.index), kind, data: entry.data.clone() }
}

pub(crate) fn entry_to_theirs(entry: &Entry) -> eraftpb::Entry {
    assert!(entry.data.is_empty() == (entry.kind == EntryKind::Empty), "a command is never empty here");
    assert!(entry.kind != EntryKind::Configuration, "members never change in a mixed group");
    let mut out = eraftpb::Entry::default();
    (out.term, out.index, out.data) = (entry.term.0, entry.index.0, entry.data.clone());
    out
}
