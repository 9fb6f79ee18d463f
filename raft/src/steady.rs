//! Shortcuts for the inputs and outputs of a group whose leader and members are not changing.
//!
//! Each method handles one common case of a general method, and must have exactly the same effect. In any other case it changes
//! nothing and reports that, and the caller uses the general method. A shortcut must never be the only place of a rule.

use crate::flags::Flag;
use crate::message::{Body, Entries, Message, Sender};
use crate::output::Receipt;
use crate::pacing::{Channel, Offer};
use crate::progress::Mode;
use crate::raft::{NO_REPLICA, Raft, State};
use crate::types::{Entry, EntryKind, Instant, LogIndex, LogPosition, Member, NodeId};
use bytes::Bytes;
use core::slice;

/// A replica in a steady state: it is a member, it leads or follows a known leader, and it has applied its latest configuration.
/// It has nothing to persist but entries, and no reply to send but an acknowledgement of entries.
#[derive(Debug)]
pub struct Steady<'a>(&'a mut Raft);

impl Raft {
    /// Handles an append that extends the log of a follower with commands of the current term. `message` is the append without
    /// its entries, and `commands` is their data. The effect equals that of [`handle_message`](Raft::handle_message).
    ///
    /// Returns false and changes nothing if the message is anything else, or if the replica is in an unusual state.
    #[must_use]
    #[inline(always)]
    pub fn try_handle_commands(
        &mut self,
        now: Instant,
        from: Sender,
        message: &Message<'_>,
        commands: impl ExactSizeIterator<Item = Bytes>,
    ) -> bool {
        let Body::Append { previous, commit, .. } = message.body else { return false };
        let matched = LogIndex(previous.index.0.saturating_add(commands.len() as u64));
        let follows = matches!(self.state, State::Follower(_)) && self.leader == message.from;
        // Terms never decrease, so the floor usually shows the term of the last entry without reading that entry.
        let is_current = self.log.floor().term == self.term || self.log.last().term == self.term;
        let extends = is_current && previous == LogPosition { index: self.log.last_index(), term: self.term };
        if !(follows && extends && matched.max(commit) <= LogIndex::MAX) || self.sender_index(from, message).is_none() {
            return false;
        }
        self.note_leader_contact(now, Member { replica: message.from, node: from.node });
        for data in commands {
            let index = self.log.last_index().next();
            self.log.push_unchecked(Entry { term: self.term, index, kind: EntryKind::Command, data });
        }
        self.queue_acceptance(matched);
        self.commit_to(commit.min(matched));
        true
    }

    /// Handles a follower's acknowledgement of entries on its leader. The effect equals that of
    /// [`handle_message`](Raft::handle_message).
    ///
    /// Returns false and changes nothing if the message is anything else, or if the replica is in an unusual state.
    #[must_use]
    #[inline(always)]
    pub fn try_handle_acceptance(&mut self, from: Sender, message: &Message<'_>) -> bool {
        let Body::AppendAccepted { matched } = message.body else { return false };
        let Some(member_index) = self.sender_index(from, message).filter(|_| matched <= self.log.last_index()) else {
            return false;
        };
        let State::Leader(leadership) = &mut self.state else { return false };
        let Some(peer) = leadership.at_mut(self.own_index.map(usize::from), member_index) else { return false };
        if peer.accepted(matched) && matched > self.commit {
            self.advance_commit();
        }
        true
    }

    /// Returns cheaper ways to poll this replica, if it is in a steady state.
    #[inline(always)]
    pub fn steady(&mut self) -> Option<Steady<'_>> {
        let is_member = self.own_index.is_some() && self.configuration_index <= self.applied;
        // A candidate has no leader.
        let is_steady = self.is_ordinary() && self.leader != NO_REPLICA && self.flags.has_only(Flag::AcceptanceDue);
        (is_member && is_steady).then_some(Steady(self))
    }

    /// Whether the replica has no rare state that affects its inputs or outputs.
    #[inline(always)]
    fn is_ordinary(&self) -> bool {
        self.rare.as_ref().is_none_or(|rare| rare.has_only_history())
    }

    /// Returns the member index of the sender, if a member has sent the message to this replica in the current term, and this
    /// replica is [ordinary](Raft::is_ordinary).
    #[inline(always)]
    fn sender_index(&self, from: Sender, message: &Message<'_>) -> Option<usize> {
        let is_current = message.term == self.term && message.group == self.group && message.to == self.replica;
        if !is_current || !self.is_ordinary() {
            return None;
        }
        let (member_index, member) = self.configuration.find(message.from)?;
        (member.node == from.node).then_some(member_index)
    }
}

impl Steady<'_> {
    /// Returns the entries that [`Raft::poll_persist`] has not handed out yet, if there are any.
    #[must_use]
    #[inline(always)]
    pub fn entries_to_persist(&self) -> Option<Entries<'_>> {
        let log = &self.0.log;
        match log.last_index().0 - log.handed().0 {
            0 => None,
            1 => log.newest().map(|only| (slice::from_ref(only), &[][..])),
            _ => Some(log.slice(log.handed().next(), log.last_index())),
        }
    }

    /// Marks all [`entries_to_persist`](Steady::entries_to_persist) as handed out, and returns the receipt for their write.
    #[inline(always)]
    pub fn hand_out_entries(&mut self) -> Receipt {
        self.0.log.hand_out_all();
        self.0.receipt(self.0.log.last_index())
    }

    /// Returns the acknowledgement that a follower owes, and the leader's node. Like the result of [`Raft::poll_message`], it
    /// must be sent only when everything that was handed out to be persisted is durable.
    #[inline(always)]
    pub fn poll_acceptance(&mut self) -> Option<(NodeId, Message<'static>)> {
        let raft = &mut *self.0;
        let State::Follower(following) = &raft.state else { return None };
        if following.accepted > raft.log.handed() || !raft.flags.take(Flag::AcceptanceDue) {
            return None;
        }
        let (leader, body) = (raft.leading(), Body::AppendAccepted { matched: following.accepted });
        Some((
            leader.node,
            Message { group: raft.group, from: raft.replica, to: leader.replica, term: raft.term, body },
        ))
    }

    /// Passes a leader's appends to `send`, in the order of [`Raft::poll_message`]. If `send` returns false, the peer counts as
    /// [unreachable](Raft::handle_unreachable). If this method returns false, the replica may have further messages,
    /// and the caller must continue with [`Raft::poll_message`].
    #[must_use]
    #[inline(always)]
    pub fn send_appends(&mut self, mut send: impl FnMut(NodeId, &Message<'_>) -> bool) -> bool {
        self.offer_appends(|offer, message| Some(send(offer.to.node, message)))
    }

    /// Like [`send_appends`](Steady::send_appends), over the [express channel](Channel::Express). If `send` returns `None`, the
    /// append counts as not sent, this method returns false, and the caller must continue with [`Raft::poll_message_paced`].
    #[must_use]
    #[inline(always)]
    pub fn offer_appends(&mut self, mut send: impl FnMut(&Offer, &Message<'_>) -> Option<bool>) -> bool {
        let Raft { state, log, settings, configuration, own_index, group, replica, term, commit, flags, .. } =
            &mut *self.0;
        let State::Leader(leadership) = state else { return !flags.has_reply_for_leader() };
        let (end, own) = (log.last_index(), own_index.map_or(usize::MAX, usize::from));
        for (position, peer) in leadership.peers.iter_mut().enumerate() {
            if peer.is_owed_request() {
                return false;
            }
            if peer.next > end || !peer.may_send(settings) {
                continue;
            }
            if peer.mode != Mode::Replicate || peer.next <= log.floor().index {
                return false;
            }
            let to = configuration.members()[position + usize::from(position >= own)];
            let (first, previous) = (peer.next, log.position(peer.next.previous()));
            let append = |entries| {
                let body = Body::Append { previous, commit: *commit, entries };
                Message { group: *group, from: *replica, to: to.replica, term: *term, body }
            };
            // The separate call for a single entry lets the compiler remove the loops from `send`.
            let (last, bytes, is_sent) = if let Some(only) = log.newest().filter(|_| first == end) {
                (end, only.cost(), send(&peer.offer(to, only.cost()), &append((slice::from_ref(only), &[]))))
            } else if peer.uses_bulk() {
                // This append probably needs the bulk channel too, so the general code would measure it again.
                return false;
            } else {
                let (last, bytes) = log.prefix(first, end, settings.append_bytes_max);
                (last, bytes, send(&peer.offer(to, bytes), &append(log.slice(first, last))))
            };
            let Some(is_sent) = is_sent else { return false };
            peer.set_channel(Channel::Express);
            peer.sent(last, bytes);
            if !is_sent {
                peer.handle_disconnected();
            }
            if !is_sent || last < end {
                return false;
            }
        }
        true
    }
}
