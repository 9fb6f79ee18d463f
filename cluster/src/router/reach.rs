//! Finds out which nodes this node cannot reach, and sends calls to those nodes through a peer.
//!
//! A failed request only casts *doubt* on a node, because an overloaded node fails requests too. The controller then pings the node,
//! and it is *unreachable* from its first failed ping until it replies again. Meanwhile, it is also pinged through
//! peers. A peer that gets a reply is the node's *bridge*. A dead node has no bridge.

use crate::erased::OrderedMap;
use crate::lock::{Published, lock};
use bytes::Bytes;
use raftyard_node::NodeId;
use raftyard_node::errors::{CallError, NoReply, NotHandled};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum number of peers through which a node is pinged at a time.
const CANDIDATES_MAX: usize = 4;

#[derive(Default)]
pub(crate) struct Reach {
    /// Whether any node is unreachable or disconnected. Every request checks this.
    has_avoided: AtomicBool,
    avoided: Published<Avoided>,
    is_behind: AtomicBool,
    state: Mutex<State>,
}

/// The part of the state that requests read. A node may stay down for long, so they must not take the lock meanwhile.
#[derive(Default)]
struct Avoided {
    disconnected: BTreeSet<NodeId>,
    unreachable: BTreeSet<NodeId>,
}

#[derive(Default)]
struct State {
    doubted: BTreeSet<NodeId>,
    /// The doubted nodes that may be affected only by large packets.
    doubted_links: BTreeSet<NodeId>,
    /// The nodes whose connection has closed since their last ping.
    disconnected: BTreeSet<NodeId>,
    /// The unreachable nodes, each with its bridge.
    unreachable: OrderedMap<NodeId, Option<NodeId>>,
    /// The nodes of the cluster, which can pass on requests and calls.
    peers: Vec<NodeId>,
    /// Selects the peer. It advances when a peer has failed.
    turn: usize,
}

impl Reach {
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        self.has_avoided.load(Ordering::Relaxed) && self.avoided.load().unreachable.contains(&node)
    }

    /// Whether a request for this node would probably have to wait for a connection.
    pub(crate) fn is_avoided(&self, node: NodeId) -> bool {
        if !self.has_avoided.load(Ordering::Relaxed) {
            return false;
        }

        let avoided = self.avoided.load();
        avoided.disconnected.contains(&node) || avoided.unreachable.contains(&node)
    }

    /// Whether a query would have to wait for this node's store to apply a backlog. The leader then serves it sooner.
    pub(crate) fn is_behind(&self) -> bool {
        self.is_behind.load(Ordering::Relaxed)
    }

    pub(crate) fn set_behind(&self, is_behind: bool) {
        self.is_behind.store(is_behind, Ordering::Relaxed);
    }

    pub(crate) fn unreachable(&self) -> Vec<NodeId> {
        lock(&self.state).unreachable.keys().copied().collect()
    }

    pub(crate) fn doubt(&self, nodes: impl IntoIterator<Item = NodeId>) {
        lock(&self.state).doubted.extend(nodes);
    }

    /// Doubts nodes whose replicas appear to be down. They may reply to a small ping although their heartbeats are lost.
    pub(crate) fn doubt_links(&self, nodes: impl IntoIterator<Item = NodeId>) {
        lock(&self.state).doubted_links.extend(nodes);
    }

    pub(crate) fn note_disconnection(&self, node: NodeId) {
        let mut state = lock(&self.state);

        // The pings of a node that has left the cluster would never end.
        if state.peers.contains(&node) {
            state.disconnected.insert(node);
            state.doubted.insert(node);
            self.publish(&state);
        }
    }

    /// Returns the nodes that should be pinged now, each with whether its ping must be large.
    ///
    /// A link that drops only large packets must become and stay avoided. Other pings are small, so that they pass
    /// under load.
    pub(crate) fn take_due(&self) -> Vec<(NodeId, bool)> {
        let state = &mut *lock(&self.state);

        let mut large = std::mem::take(&mut state.doubted_links);
        large.extend(state.unreachable.keys().chain(&state.disconnected));

        let doubted = std::mem::take(&mut state.doubted);
        doubted.union(&large).map(|node| (*node, large.contains(node))).collect()
    }

    pub(crate) fn note_ping(&self, node: NodeId, result: &Result<Bytes, CallError>) {
        let mut state = lock(&self.state);
        match result {
            Err(error) if may_be_unreachable(error) => _ = state.unreachable.entry(node).or_default(),
            // This node is too busy to send the ping.
            Err(CallError::NotHandled(NotHandled::QueueFull { .. } | NotHandled::Unavailable(_))) => {}
            _ => _ = state.unreachable.remove(&node),
        }

        state.disconnected.remove(&node);
        self.publish(&state);
    }

    fn publish(&self, state: &State) {
        let unreachable = state.unreachable.keys().copied().collect();
        self.avoided.store(Avoided { disconnected: state.disconnected.clone(), unreachable });
        self.has_avoided.store(!state.unreachable.is_empty() || !state.disconnected.is_empty(), Ordering::Relaxed);
    }

    pub(crate) fn set_peers(&self, peers: Vec<NodeId>) {
        lock(&self.state).peers = peers;
    }

    pub(super) fn bridge(&self, node: NodeId) -> Option<NodeId> {
        let unreachable = &lock(&self.state).unreachable;
        unreachable.get(&node)?.filter(|bridge| !unreachable.contains_key(bridge))
    }

    pub(super) fn set_bridge(&self, node: NodeId, bridge: Option<NodeId>) {
        lock(&self.state).unreachable.entry(node).and_modify(|known| *known = bridge);
    }

    /// The peers through which an unreachable node is pinged in this round: its bridge, or all peers in turn.
    pub(super) fn bridge_candidates(&self, node: NodeId, round: usize) -> Vec<NodeId> {
        if let Some(bridge) = self.bridge(node) {
            return vec![bridge];
        }

        let peers = lock(&self.state).reachable_peers(node);
        let rounds = peers.len().div_ceil(CANDIDATES_MAX).max(1);
        peers.chunks(CANDIDATES_MAX).nth(round % rounds).unwrap_or_default().to_vec()
    }

    /// Returns the bridge of `target`, or else any other reachable peer.
    pub(crate) fn choose_peer(&self, target: NodeId) -> Option<NodeId> {
        self.bridge(target).or_else(|| {
            let state = lock(&self.state);
            let peers = state.reachable_peers(target);
            peers.get(state.turn % peers.len().max(1)).copied()
        })
    }

    pub(crate) fn try_another_peer(&self) {
        let mut state = lock(&self.state);
        state.turn = state.turn.wrapping_add(1);
    }
}

impl State {
    fn reachable_peers(&self, except: NodeId) -> Vec<NodeId> {
        self.peers.iter().copied().filter(|peer| *peer != except && !self.unreachable.contains_key(peer)).collect()
    }
}

pub(crate) const fn may_be_unreachable(error: &CallError) -> bool {
    matches!(
        error,
        CallError::NotHandled(NotHandled::Unreachable(_))
            | CallError::NoReply(NoReply::TimedOut(_) | NoReply::ConnectionLost(_))
    )
}
