//! The epochs of a partition, and its sessions of format 2. In format 3, new commands use [`Dedup`](super::Dedup).
//!
//! Each session has the key of its command, and follows that key through splits and merges. There are two kinds:
//!
//! - A *client* belongs to a node, and has one command in flight. Its session may be evicted at any time, because the partition then
//!   rejects all commands of that node up to the session's stamp.
//! - A *named* request has an id from the application, and may be repeated through any node. Nothing could recognise it after an
//!   eviction, so its session stays until it expires, and a full table rejects new requests.

use super::key_prefix;
use crate::range::KeyRange;
use bytes::Bytes;
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The bytes that a session counts in addition to its key and its response. Replicas must agree on this number.
const OVERHEAD_BYTES: u64 = 64;

/// A session stays for this many epochs after its own: two for `session_timeout`, and one for a call that starts at the
/// end of that time. Replicas must agree on this number.
pub(crate) const EPOCHS_KEPT: u64 = 3;

/// The minimum duration of an epoch.
pub(crate) fn epoch_length(session_timeout: Duration) -> Duration {
    session_timeout / 2
}

pub(crate) type SessionId = [u8; 16];

/// A period in which a partition forgets no request id. The generation is part of it, because a key could move to another
/// partition, lose its ids there, and return within one epoch. The default matches no partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fence {
    pub(crate) group: GroupId,
    pub(crate) generation: u64,
    pub(crate) epoch: u64,
}

/// Identifies the attempts of one command.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Ticket {
    pub(crate) id: SessionId,
    /// A client's node, and a number that is higher than those of the node's earlier commands. `None` for a named request.
    pub(crate) stamp: Option<(NodeId, u64)>,
    /// The limits travel with the command, so that all replicas apply the same limits while the settings change.
    pub(crate) sessions_max: u32,
    pub(crate) bytes_max: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    stamp: Option<(NodeId, u64)>,
    /// The start of the command's key. It is long enough to compare it with any split key.
    key: Bytes,
    response: Bytes,
    /// The epoch and the index at which the session came into this partition.
    arrival: (u64, LogIndex),
}

/// The state that belongs to no single session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Horizons {
    /// The number of times that the leader has expired sessions.
    pub(crate) epoch: u64,
    /// The highest stamp of each node whose session is gone.
    stamps: BTreeMap<NodeId, u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    New,
    Duplicate(Bytes),
    /// A command with at most this stamp may have been applied, but its response is gone.
    Expired(u64),
    /// The request id is known, but its response is gone.
    ResponseEvicted,
    /// The request id belongs to a different command.
    IdReused,
    /// There is no space for another named request.
    Full,
    /// The request may have been forgotten. This is the current fence.
    Fenced(Fence),
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    horizons: Horizons,
    by_id: BTreeMap<SessionId, Session>,
    /// The sessions of clients, the oldest first.
    clients: BTreeSet<((u64, LogIndex), SessionId)>,
    client_bytes: u64,
    named_bytes: u64,
    /// What has changed since the last call of [`take_changes`](Sessions::take_changes).
    changed: BTreeSet<SessionId>,
    have_horizons_changed: bool,
}

impl Session {
    fn bytes(&self) -> u64 {
        (self.key.len() + self.response.len()) as u64 + OVERHEAD_BYTES
    }
}

impl Sessions {
    pub(crate) const fn horizons(&self) -> &Horizons {
        &self.horizons
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SessionId, &Session)> {
        self.by_id.iter().map(|(id, session)| (*id, session))
    }

    /// Returns the verdict on a request id if it is known.
    pub(crate) fn find_id(&self, id: &SessionId) -> Option<Verdict> {
        self.by_id.get(id).map(|known| Verdict::Duplicate(known.response.clone()))
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.have_horizons_changed || !self.changed.is_empty()
    }

    pub(crate) fn check(&self, ticket: &Ticket) -> Verdict {
        let horizon = |node| self.horizons.stamps.get(&node).copied().unwrap_or(0);
        match (self.by_id.get(&ticket.id), ticket.stamp) {
            (Some(known), stamp) if known.stamp == stamp => Verdict::Duplicate(known.response.clone()),
            (Some(known), Some((_, stamp))) if known.stamp > ticket.stamp => Verdict::Expired(stamp),
            (_, Some((node, stamp))) if stamp <= horizon(node) => Verdict::Expired(horizon(node)),
            (_, None) if self.named_bytes >= ticket.bytes_max => Verdict::Full,
            _ => Verdict::New,
        }
    }

    /// Remembers the response to a new command, and evicts the clients beyond the limits.
    ///
    /// This replaces the session of the client's previous command without raising a horizon. That is safe because a node never uses
    /// a client again if an attempt of its command may still be in flight.
    pub(crate) fn record(&mut self, ticket: &Ticket, key: &[u8], response: Bytes, index: LogIndex) {
        let key = Bytes::copy_from_slice(key_prefix(key));
        self.insert(ticket.id, Session { stamp: ticket.stamp, key, response, arrival: (self.horizons.epoch, index) });
        while (self.clients.len() > ticket.sessions_max as usize || self.client_bytes > ticket.bytes_max)
            && let Some(&(_, oldest)) = self.clients.first()
        {
            self.evict(oldest);
        }
    }

    /// Ends `epoch`, and keeps only the sessions of the last `kept` epochs. Returns false if that epoch has already ended.
    pub(crate) fn expire(&mut self, epoch: u64, kept: u64) -> bool {
        if epoch != self.horizons.epoch {
            return false;
        }
        let old: Vec<SessionId> =
            self.iter().filter(|(_, session)| session.arrival.0 + kept <= epoch).map(|(id, _)| id).collect();
        old.into_iter().for_each(|id| self.evict(id));
        self.set_horizons(Horizons { epoch: epoch + 1, ..self.horizons.clone() });
        true
    }

    /// Removes the sessions whose keys are in `range`, and returns them as the table of a new partition.
    pub(crate) fn split_off(&mut self, range: &KeyRange) -> Sessions {
        let mut child = Sessions::default();
        child.set_horizons(self.horizons.clone());
        let moved: Vec<SessionId> =
            self.iter().filter(|(_, session)| range.contains(&session.key)).map(|(id, _)| id).collect();
        for (id, session) in moved.into_iter().filter_map(|id| Some((id, self.remove(id)?))) {
            // The child's log starts at the beginning.
            child.insert(id, Session { arrival: (session.arrival.0, LogIndex(0)), ..session });
        }
        child
    }

    /// Adds the sessions of a merge's source. Their time starts again, because the epochs of two partitions cannot be compared.
    pub(crate) fn absorb(&mut self, source: &Sessions, index: LogIndex) {
        source.horizons.stamps.iter().for_each(|(node, stamp)| self.raise_horizon(*node, *stamp));
        for (id, session) in source.iter() {
            if self.by_id.get(&id).is_none_or(|known| known.stamp < session.stamp) {
                self.insert(id, Session { arrival: (self.horizons.epoch, index), ..session.clone() });
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        let changed = self.changed.iter().chain(self.by_id.keys()).copied().collect();
        self.set_horizons(Horizons::default());
        *self = Sessions { changed, have_horizons_changed: self.have_horizons_changed, ..Sessions::default() };
    }

    pub(crate) fn set_horizons(&mut self, horizons: Horizons) {
        self.have_horizons_changed |= self.horizons != horizons;
        self.horizons = horizons;
    }

    pub(crate) fn insert(&mut self, id: SessionId, session: Session) {
        self.remove(id);
        *self.bytes_of(&session) += session.bytes();
        self.clients.extend(session.stamp.map(|_| (session.arrival, id)));
        self.by_id.insert(id, session);
        self.changed.insert(id);
    }

    /// Returns the horizons if they have changed, and the sessions that have changed or are gone.
    pub(crate) fn take_changes(&mut self) -> (Option<&Horizons>, impl Iterator<Item = (SessionId, Option<&Session>)>) {
        let (changed, have_horizons_changed) =
            (std::mem::take(&mut self.changed), std::mem::take(&mut self.have_horizons_changed));
        (have_horizons_changed.then_some(&self.horizons), changed.into_iter().map(|id| (id, self.by_id.get(&id))))
    }

    fn evict(&mut self, id: SessionId) {
        if let Some((node, stamp)) = self.remove(id).and_then(|session| session.stamp) {
            self.raise_horizon(node, stamp);
        }
    }

    fn raise_horizon(&mut self, node: NodeId, stamp: u64) {
        let horizon = self.horizons.stamps.entry(node).or_default();
        self.have_horizons_changed |= stamp > *horizon;
        *horizon = stamp.max(*horizon);
    }

    fn remove(&mut self, id: SessionId) -> Option<Session> {
        let session = self.by_id.remove(&id)?;
        *self.bytes_of(&session) -= session.bytes();
        self.clients.remove(&(session.arrival, id));
        self.changed.insert(id);
        Some(session)
    }

    const fn bytes_of(&mut self, session: &Session) -> &mut u64 {
        if session.stamp.is_some() { &mut self.client_bytes } else { &mut self.named_bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(id: u8, node: u64, stamp: u64) -> Ticket {
        Ticket { id: [id; 16], stamp: Some((NodeId(node), stamp)), sessions_max: 2, bytes_max: 1000 }
    }

    fn named(id: u8) -> Ticket {
        Ticket { stamp: None, ..client(id, 0, 0) }
    }

    fn with(commands: &[(Ticket, &str, usize)]) -> Sessions {
        let mut sessions = Sessions::default();
        for (index, (ticket, key, bytes)) in (2..).zip(commands) {
            assert_eq!(sessions.check(ticket), Verdict::New);
            sessions.record(ticket, key.as_bytes(), vec![7; *bytes].into(), LogIndex(index));
        }
        sessions
    }

    fn remembers(sessions: &Sessions, ticket: Ticket) -> bool {
        matches!(sessions.check(&ticket), Verdict::Duplicate(_))
    }

    #[test]
    fn the_stamps_of_one_node_do_not_affect_the_commands_of_another_node() {
        let sessions = with(&[(client(1, 1, 900), "a", 1), (client(2, 1, 901), "a", 1), (client(3, 2, 5), "a", 1)]);
        assert_eq!(sessions.check(&client(1, 1, 900)), Verdict::Expired(900));
        assert_eq!(sessions.check(&client(4, 2, 6)), Verdict::New);
        assert!(remembers(&sessions, client(3, 2, 5)), "the oldest session is evicted, and not the lowest stamp");
    }

    #[test]
    fn large_responses_evict_clients_and_block_named_requests() {
        let mut sessions = with(&[(client(1, 1, 1), "a", 600), (client(2, 1, 2), "a", 600), (named(3), "a", 1000)]);
        assert_eq!(
            [client(1, 1, 1), named(4)].map(|ticket| sessions.check(&ticket)),
            [Verdict::Expired(1), Verdict::Full]
        );
        assert!(sessions.expire(0, 1) && !sessions.expire(0, 1) && remembers(&sessions, named(3)));
        assert!(sessions.expire(1, 1) && sessions.is_empty());
        assert_eq!(
            [client(2, 1, 2), named(4)].map(|ticket| sessions.check(&ticket)),
            [Verdict::Expired(2), Verdict::New]
        );
    }

    #[test]
    fn an_id_outlasts_a_call_that_starts_at_the_end_of_the_session_timeout() {
        let timeout = Duration::from_secs(60);
        let mut sessions = with(&[(named(1), "a", 1)]);

        // The id's own epoch may end at once.
        let epochs = (0..10).take_while(|epoch| sessions.expire(*epoch, EPOCHS_KEPT) && !sessions.is_empty()).count();
        assert_eq!(epoch_length(timeout) * epochs as u32, timeout + epoch_length(timeout));
    }

    #[test]
    fn sessions_follow_their_keys_through_a_split_and_a_merge() {
        let mut left = with(&[
            (client(1, 1, 1), "z", 1),
            (client(2, 1, 2), "a", 1),
            (client(3, 1, 3), "z", 1),
            (named(4), "m", 1),
        ]);
        let mut right = left.split_off(&KeyRange { start: "m".into(), end: None });
        assert_eq!((left.iter().count(), right.iter().count()), (1, 2));
        assert_eq!(right.check(&client(1, 1, 1)), Verdict::Expired(1));
        right.record(&client(5, 2, 9), b"z", Bytes::new(), LogIndex(2));
        left.expire(0, 1);
        left.absorb(&right, LogIndex(9));
        left.expire(1, 1);
        assert!([client(3, 1, 3), named(4), client(5, 2, 9)].into_iter().all(|ticket| remembers(&left, ticket)));
    }
}
