//! Keeps a node from connecting to the nodes of another cluster, or to nodes whose version the cluster has left behind.
//!
//! The setting `cluster` is fixed when a data directory is created. The credentials in this module can change while the node runs, so
//! that a cluster can choose its identity by consensus. The partition layer uses them. This is not part of the supported API.

use crate::sync::lock;
use crate::wire::Refusal;
use raftyard_raft::NodeId;
use raftyard_storage::wal::StoreId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

/// Maximum number of nodes whose last handshake is remembered.
const HANDSHAKES_MAX: usize = 1024;

/// The ids under which a node dials an address whose node it does not know. The rejection names the real id.
/// A node that waits for an id runs under one of them, which is its [ticket](crate::ticket).
pub const PLACEHOLDER_IDS: Range<u64> = 1 << 62..(1 << 62) + (1 << 48);

/// What a node presents in its handshakes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The identity of the node's cluster, or zero if the node knows none.
    pub identity: u64,
    /// The version of the node's application.
    pub version: u64,
    /// The lowest version that the node's cluster accepts.
    pub version_min: u64,
}

/// Why two nodes must not connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The peer belongs to the cluster with this identity.
    Identity(u64),
    /// The peer's wire version is too old, or this node's cluster has an identity and the peer presents no credentials.
    OlderRelease,
    /// The peer's application has this version, which is too low.
    PeerVersion(u64),
    /// The peer's cluster requires this version, which this node's application lacks.
    OwnVersion(u64),
    /// The peer has rejected this node for another reason.
    RejectedByPeer(Refusal),
    /// This node has rejected the peer for another reason.
    RejectedHere(Refusal),
}

/// A node's credentials, and the conflicts that its cores have found. All cores of the node share it.
#[derive(Debug, Default)]
pub struct Affiliation {
    state: Mutex<State>,
    /// A copy of the identity in the credentials, which every forwarded request reads.
    identity: AtomicU64,
    is_greeting: OnceLock<fn(&[u8]) -> bool>,
    store: OnceLock<StoreId>,
    offered_id: OnceLock<NodeId>,
}

#[derive(Debug, Default)]
struct State {
    own: Credentials,
    is_unlisted: bool,
    /// The nodes that have presented this node's identity.
    members_met: BTreeSet<NodeId>,
    banned: BTreeSet<NodeId>,
    conflicts: BTreeMap<NodeId, Conflict>,
}

impl Credentials {
    pub(crate) const BYTES: usize = 24;

    /// Returns why a peer with these credentials must be rejected. A peer without a catalog has none.
    #[must_use]
    pub fn conflict_with(self, peer: Option<Credentials>) -> Option<Conflict> {
        let Some(peer) = peer else { return (self.identity != 0).then_some(Conflict::OlderRelease) };
        if self.identity != 0 && peer.identity != 0 && self.identity != peer.identity {
            Some(Conflict::Identity(peer.identity))
        } else if peer.version < self.version_min {
            Some(Conflict::PeerVersion(peer.version))
        } else {
            (self.version < peer.version_min).then_some(Conflict::OwnVersion(peer.version_min))
        }
    }

    pub(crate) fn encode(self) -> [[u8; 8]; 3] {
        [self.identity, self.version, self.version_min].map(u64::to_le_bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Credentials> {
        let [identity, version, version_min] = bytes.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some(Credentials { identity, version, version_min })
    }
}

impl Affiliation {
    /// Returns the credentials that this node presents.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        let state = self.state();
        if state.is_unlisted { Credentials { identity: 0, ..state.own } } else { state.own }
    }

    /// Sets whether this node is known to be a member of its cluster. Until then, it checks the identity of its peers
    /// but presents none, so a node that presents an identity proves that this cluster has added it.
    pub fn set_listed(&self, is_listed: bool) {
        self.state().is_unlisted = !is_listed;
    }

    /// Returns the nodes that have presented this node's identity, including those that were rejected as strangers.
    #[must_use]
    pub fn members_met(&self) -> BTreeSet<NodeId> {
        self.state().members_met.clone()
    }

    /// Changes this node's credentials. Established connections stay open.
    pub fn set_credentials(&self, own: Credentials) {
        let mut state = self.state();
        state.own = own;
        self.identity.store(own.identity, Ordering::Release);
    }

    /// Rejects the handshakes of these nodes as retired. Unlike a request, this works before the cores start.
    pub fn ban(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.state().banned.extend(nodes);
    }

    /// Lets a peer that this node cannot dial send the calls that `is_greeting` selects, because they name its address.
    /// All other frames of such a peer wait until this node has reached it.
    pub fn accept_greetings(&self, is_greeting: fn(&[u8]) -> bool) {
        self.is_greeting.get_or_init(|| is_greeting);
    }

    pub(crate) fn is_greeting(&self, call: &[u8]) -> bool {
        self.is_greeting.get().is_some_and(|is_greeting| is_greeting(call))
    }

    /// Returns the random id of this node's data directory, once a core has opened.
    #[must_use]
    pub fn directory(&self) -> Option<[u8; 16]> {
        self.store.get().map(|store| store.0.to_le_bytes())
    }

    pub(crate) fn set_directory(&self, store: StoreId) {
        self.store.get_or_init(|| store);
    }

    /// Returns the first id that was offered to this node, which runs under a [ticket](crate::ticket).
    #[must_use]
    pub fn offered_id(&self) -> Option<NodeId> {
        self.offered_id.get().copied()
    }

    /// Offers an id to this node.
    pub fn offer_id(&self, id: NodeId) {
        self.offered_id.get_or_init(|| id);
    }

    /// Returns the identity in this node's credentials, without taking a lock.
    #[inline]
    #[must_use]
    pub fn identity(&self) -> u64 {
        self.identity.load(Ordering::Acquire)
    }

    /// Returns the nodes with which a handshake has failed, and to which no connection has been established since.
    #[must_use]
    pub fn conflicts(&self) -> BTreeMap<NodeId, Conflict> {
        self.state().conflicts.clone()
    }

    /// Checks the credentials in a peer's handshake, and remembers a conflict.
    pub(crate) fn admit(&self, node: NodeId, peer: Option<Credentials>) -> Result<(), Refusal> {
        if self.state().banned.contains(&node) {
            return Err(Refusal::Retired);
        }

        let own = self.state().own;
        if own.identity != 0 && peer.is_some_and(|peer| peer.identity == own.identity) {
            self.note_member(node);
        }

        let Some(conflict) = own.conflict_with(peer) else { return Ok(()) };
        self.note_conflict(node, conflict);
        Err(if matches!(conflict, Conflict::Identity(_)) { Refusal::Cluster(own.identity) } else { Refusal::Format })
    }

    fn note_member(&self, node: NodeId) {
        let members = &mut self.state().members_met;
        if members.len() < HANDSHAKES_MAX {
            members.insert(node);
        }
    }

    pub(crate) fn note_conflict(&self, node: NodeId, conflict: Conflict) {
        let conflicts = &mut self.state().conflicts;
        // A refusal says less than the credentials that have caused it.
        let is_vague = matches!(
            conflict,
            Conflict::RejectedByPeer(Refusal::Format) | Conflict::RejectedHere(Refusal::Format | Refusal::Cluster(_))
        );
        if conflicts.len() == HANDSHAKES_MAX && !conflicts.contains_key(&node) {
            conflicts.pop_last();
        }
        if !is_vague || !conflicts.contains_key(&node) {
            conflicts.insert(node, conflict);
        }
    }

    pub(crate) fn note_connected(&self, node: NodeId) {
        self.state().conflicts.remove(&node);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listed_node_with_the_same_identity_counts_as_a_member() {
        let node = |identity, is_listed| {
            let affiliation = Affiliation::default();
            affiliation.set_credentials(Credentials { identity, ..Credentials::default() });
            affiliation.set_listed(is_listed);
            affiliation
        };

        let own = node(7, false);
        for (id, peer, is_admitted) in [(2, node(7, true), true), (3, node(7, false), true), (4, node(8, true), false)]
        {
            assert_eq!(own.admit(NodeId(id), Some(peer.credentials())).is_ok(), is_admitted, "node {id}");
        }
        assert_eq!(own.members_met(), BTreeSet::from([NodeId(2)]));
    }

    #[test]
    fn nodes_conflict_if_their_identities_differ_or_one_is_too_old_for_the_other() {
        let node = |identity, version, version_min| Credentials { identity, version, version_min };
        for (own, peer, conflict) in [
            (node(0, 0, 0), None, None),
            (node(7, 0, 0), None, Some(Conflict::OlderRelease)),
            (node(7, 2, 2), Some(node(0, 3, 0)), None),
            (node(7, 0, 0), Some(node(8, 0, 0)), Some(Conflict::Identity(8))),
            (node(7, 2, 2), Some(node(7, 1, 1)), Some(Conflict::PeerVersion(1))),
            (node(0, 1, 0), Some(node(7, 2, 2)), Some(Conflict::OwnVersion(2))),
        ] {
            let sent = peer.map(|peer| peer.encode().concat()).unwrap_or_default();
            assert_eq!(own.conflict_with(Credentials::decode(&sent)), conflict, "{own:?} and {peer:?}");
        }
    }
}
