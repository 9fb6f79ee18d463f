//! Lets the caller decide when a leader sends each append, and over which of two channels.
//!
//! The protocol is correct if messages are reordered, but a follower rejects an append that overtakes an earlier one, and the leader
//! then sends both again. A replica therefore remembers which channel carries the appends that are in flight to each peer. Nothing
//! here affects safety, because the caller can only delay messages.

use crate::raft::Raft;
use crate::types::{Member, ReplicaId};

/// One of two channels to a peer. Each channel should keep the order of its own messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Channel {
    /// The channel for small appends, and for all other messages.
    Express,
    /// The channel for appends that would delay other messages.
    Bulk,
}

/// An append that a leader is ready to send. See [`Raft::poll_message_paced`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Offer {
    /// The receiver.
    pub to: Member,
    /// The size of the entries in bytes ([`Entry::cost`](crate::Entry::cost)).
    pub bytes: usize,
    /// The approximate size in bytes of the earlier appends that the receiver has not acknowledged.
    pub in_flight_bytes: usize,
    /// The channel of those appends, if there are any.
    pub in_flight_on: Option<Channel>,
}

/// The caller's decision about an [`Offer`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Pace {
    /// The caller sends the append over this channel.
    Send(Channel),
    /// The replica offers the entries again at its next poll.
    Later,
    /// The replica offers no entries for this peer until the caller calls [`Raft::resume_appends`].
    Pause,
}

impl Raft {
    /// Ends a [pause](Pace::Pause) of the appends to `replica`. Returns whether they were paused.
    pub fn resume_appends(&mut self, replica: ReplicaId) -> bool {
        self.peer(replica).is_some_and(|peer| peer.set_paused(false))
    }
}
