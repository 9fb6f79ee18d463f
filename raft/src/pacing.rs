//! Lets the caller decide when a leader sends each append, and over which of two channels.
//!
//! The protocol is correct if messages are reordered, but a follower rejects an append that overtakes an earlier one, and the leader
//! then sends both again. A replica therefore remembers which channel carries the appends that are in flight to each peer. Nothing
//! here affects safety, because the caller can only delay messages.

use crate::raft::{Raft, State};
use crate::types::{Member, NodeId, ReplicaId};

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

    /// Returns whether this replica leads, and its appends to some peer are paused or are in flight on the bulk channel.
    #[must_use]
    pub fn waits_for_bulk(&self) -> bool {
        matches!(&self.state, State::Leader(leadership) if leadership.has_peer(|peer| peer.waits_for_bulk()))
    }

    /// Tells a leader to which nodes the bulk channel has recently delivered data. Call this before [`Raft::handle_deadline`].
    ///
    /// A leader that commits nothing for a long time steps down, because its appends may be lost although its heartbeats arrive. It
    /// stays if a majority only waits for a channel that is slow.
    pub fn note_bulk_deliveries(&mut self, has_delivered: impl Fn(NodeId) -> bool) {
        let (own, commit) = (self.own_index.map(usize::from), self.commit);
        let State::Leader(leadership) = &mut self.state else { return };
        let (mut acknowledged, mut waiting) = (0, 0);
        for (member_index, member) in self.configuration.members().iter().enumerate() {
            let peer = leadership.at(own, member_index);
            acknowledged |= u32::from(peer.is_none_or(|peer| peer.matched > commit)) << member_index;
            waiting |=
                u32::from(peer.is_some_and(|peer| peer.waits_for_bulk() && has_delivered(member.node))) << member_index;
        }
        leadership.has_progressed |= waiting != 0 && self.configuration.is_quorum(acknowledged | waiting);
    }
}
