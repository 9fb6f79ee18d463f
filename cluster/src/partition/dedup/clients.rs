//! The sessions of the nodes' own clients. A *client* has one command in flight, and its *session* has the response.
//!
//! A session may be removed at any time, because its stamp then becomes its node's *horizon*, and the partition rejects
//! all unknown commands of that node up to the horizon.

use crate::codec::ByteString;
use crate::partition::Verdict;
use crate::range::KeyRange;
use bytes::Bytes;
use raftyard_node::NodeId;
use rustc_hash::FxHashMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

/// The bytes that a session counts in addition to its key and its response.
const OVERHEAD_BYTES: u64 = 64;
/// An eviction sorts the table, so it frees this fraction of a limit at once.
const EVICTED_FRACTION: u64 = 8;

/// The nonce of the client's process, and the client's number in that process.
type Client = ([u8; 8], u32);

/// Identifies a client's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) node: NodeId,
    pub(crate) client: Client,
    /// It is higher than the numbers of the node's earlier commands.
    #[serde(with = "postcard::fixint::le")]
    pub(crate) number: u64,
    /// The node no longer waits for any command below `number - window`. Safety does not depend on this.
    pub(crate) window: u64,
    pub(crate) sessions_max: u32,
    pub(crate) bytes_max: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClientTable {
    /// Sorted by the nodes' ids.
    origins: Vec<Origin>,
    usage: Usage,
    arrivals: u64,
}

/// The sessions of one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Origin {
    node: NodeId,
    horizon: u64,
    finished_below: u64,
    /// The order of iteration differs between replicas, so no result may depend on it.
    sessions: FxHashMap<Client, Session>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Session {
    number: u64,
    epoch: u64,
    /// Orders the sessions of all nodes by their age.
    arrival: u64,
    contents: Contents,
}

/// A key, followed by a response. Short contents need no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Contents {
    bytes: SmallVec<u8, 32>,
    key_length: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Usage {
    sessions: u64,
    bytes: u64,
}

impl ClientTable {
    pub(super) const fn is_empty(&self) -> bool {
        self.usage.sessions == 0
    }

    pub(super) const fn is_unused(&self) -> bool {
        self.origins.is_empty()
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.usage.bytes
    }

    pub(super) fn check(&self, stamp: &Stamp) -> Verdict {
        let Ok(index) = self.search(stamp.node) else { return Verdict::New };
        let origin = &self.origins[index];

        match origin.sessions.get(&stamp.client) {
            Some(known) if known.number == stamp.number => {
                Verdict::Duplicate(Bytes::copy_from_slice(known.contents.response()))
            }
            Some(known) if known.number > stamp.number => Verdict::Expired(stamp.number),
            _ if stamp.number <= origin.horizon => Verdict::Expired(origin.horizon),
            _ => Verdict::New,
        }
    }

    /// Adds a session, drops the finished sessions of its node, and enforces the limits.
    pub(super) fn record(&mut self, stamp: &Stamp, key: &[u8], response: &[u8], epoch: u64) {
        let index = self.add_origin(stamp.node);
        let origin = &mut self.origins[index];

        let finished_below = stamp.number.saturating_sub(stamp.window);
        if finished_below > origin.finished_below {
            origin.finished_below = finished_below;
            origin.evict(&mut self.usage, |session| session.number < finished_below);
        }

        self.insert(index, stamp.client, stamp.number, Contents::new(key, response), epoch);

        let limit = Usage { sessions: stamp.sessions_max.into(), bytes: stamp.bytes_max };
        if self.usage.exceeds(limit) {
            self.evict_oldest(limit);
        }
    }

    pub(super) fn expire(&mut self, first_kept: u64) {
        for origin in &mut self.origins {
            origin.evict(&mut self.usage, |session| session.epoch < first_kept);
            origin.sessions.shrink_to_fit();
        }
    }

    /// Both halves keep the horizons.
    pub(super) fn split_off(&mut self, range: &KeyRange) -> ClientTable {
        let mut child = ClientTable { arrivals: self.arrivals, ..ClientTable::default() };

        for origin in &mut self.origins {
            let moved = origin.sessions.extract_if(|_, session| range.contains(session.contents.key()));
            let sessions: FxHashMap<_, _> = moved.collect();
            for session in sessions.values() {
                self.usage.subtract(session);
                child.usage.add(session);
            }
            child.origins.push(Origin { sessions, ..*origin });
        }
        child
    }

    pub(super) fn absorb(&mut self, source: &ClientTable, epoch: u64) {
        for absorbed in &source.origins {
            let index = self.add_origin(absorbed.node);
            self.origins[index].horizon = self.origins[index].horizon.max(absorbed.horizon);
        }

        for (node, client, session) in source.oldest_first() {
            let index = self.add_origin(node);
            if self.origins[index].sessions.get(&client).is_none_or(|known| known.number < session.number) {
                self.insert(index, client, session.number, session.contents.clone(), epoch);
            }
        }
    }

    /// Replaces the session of the client's previous command without raising a horizon. That is safe because a node
    /// never uses a client again if an attempt of its command may still be in flight.
    #[inline]
    fn insert(&mut self, index: usize, client: Client, number: u64, contents: Contents, epoch: u64) {
        self.arrivals += 1;
        let session = Session { number, epoch, arrival: self.arrivals, contents };

        self.usage.add(&session);
        if let Some(previous) = self.origins[index].sessions.insert(client, session) {
            self.usage.subtract(&previous);
        }
    }

    #[cold]
    fn evict_oldest(&mut self, limit: Usage) {
        let reduce = |limit: u64| limit - limit / EVICTED_FRACTION;
        let target = Usage { sessions: reduce(limit.sessions), bytes: reduce(limit.bytes) };

        let mut remaining = self.usage;
        let mut last_evicted = 0;
        for (_, _, session) in self.oldest_first() {
            let is_newest = session.arrival == self.arrivals;
            if !remaining.exceeds(if is_newest { limit } else { target }) {
                break;
            }
            remaining.subtract(session);
            last_evicted = session.arrival;
        }

        for origin in &mut self.origins {
            origin.evict(&mut self.usage, |session| session.arrival <= last_evicted);
        }
    }

    fn oldest_first(&self) -> Vec<(NodeId, Client, &Session)> {
        let mut all = Vec::new();
        for origin in &self.origins {
            all.extend(origin.sessions.iter().map(|(client, session)| (origin.node, *client, session)));
        }

        all.sort_unstable_by_key(|(_, _, session)| session.arrival);
        all
    }

    /// Returns the index of a node's sessions.
    fn add_origin(&mut self, node: NodeId) -> usize {
        self.search(node).unwrap_or_else(|index| {
            self.origins.insert(index, Origin { node, horizon: 0, finished_below: 0, sessions: FxHashMap::default() });
            index
        })
    }

    fn search(&self, node: NodeId) -> Result<usize, usize> {
        self.origins.binary_search_by_key(&node, |origin| origin.node)
    }
}

impl Origin {
    fn evict(&mut self, usage: &mut Usage, is_evicted: impl Fn(&Session) -> bool) {
        for (_, session) in self.sessions.extract_if(|_, session| is_evicted(session)) {
            self.horizon = self.horizon.max(session.number);
            usage.subtract(&session);
        }
    }
}

impl Usage {
    fn add(&mut self, session: &Session) {
        self.sessions += 1;
        self.bytes += session.contents.bytes.len() as u64 + OVERHEAD_BYTES;
    }

    fn subtract(&mut self, session: &Session) {
        self.sessions -= 1;
        self.bytes -= session.contents.bytes.len() as u64 + OVERHEAD_BYTES;
    }

    const fn exceeds(self, limit: Usage) -> bool {
        self.sessions > limit.sessions || self.bytes > limit.bytes
    }
}

impl Contents {
    #[inline]
    fn new(key: &[u8], response: &[u8]) -> Contents {
        let mut bytes = SmallVec::with_capacity(key.len() + response.len());
        bytes.extend(key);
        bytes.extend(response);

        Contents { bytes, key_length: key.len() }
    }

    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_length]
    }

    fn response(&self) -> &[u8] {
        &self.bytes[self.key_length..]
    }
}

impl Serialize for Contents {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (ByteString(self.key()), ByteString(self.response())).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Contents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Contents, D::Error> {
        <(&[u8], &[u8])>::deserialize(deserializer).map(|(key, response)| Contents::new(key, response))
    }
}
