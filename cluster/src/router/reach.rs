//! Finds out which nodes this node cannot reach, and sends calls to those nodes through a peer.
//!
//! A failed request only casts *doubt* on a node, because an overloaded node fails requests too. The controller then pings the node,
//! and it is *unreachable* from its first failed ping until it replies again.

use super::Router;
use crate::lock::lock;
use bytes::Bytes;
use raftyard_node::NodeId;
use raftyard_node::errors::{CallError, NoReply, NotHandled};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Default)]
pub(crate) struct Reach {
    /// Whether any node is unreachable. Every request checks this.
    has_unreachable: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    doubted: BTreeSet<NodeId>,
    unreachable: BTreeSet<NodeId>,
    /// The nodes of the cluster, which can pass on requests and calls.
    peers: Vec<NodeId>,
    /// Selects the peer. It advances when a peer has failed.
    turn: usize,
}

impl Reach {
    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        self.has_unreachable.load(Ordering::Relaxed) && lock(&self.state).unreachable.contains(&node)
    }

    pub(crate) fn unreachable(&self) -> Vec<NodeId> {
        lock(&self.state).unreachable.iter().copied().collect()
    }

    pub(crate) fn doubt(&self, nodes: impl IntoIterator<Item = NodeId>) {
        lock(&self.state).doubted.extend(nodes);
    }

    /// Returns the nodes that should be pinged now.
    pub(crate) fn take_due(&self) -> BTreeSet<NodeId> {
        let state = &mut *lock(&self.state);
        std::mem::take(&mut state.doubted).into_iter().chain(state.unreachable.iter().copied()).collect()
    }

    pub(crate) fn note_ping(&self, node: NodeId, result: &Result<Bytes, CallError>) {
        let mut state = lock(&self.state);
        match result {
            Err(error) if may_be_unreachable(error) => _ = state.unreachable.insert(node),
            // This node is too busy to send the ping.
            Err(CallError::NotHandled(NotHandled::QueueFull { .. } | NotHandled::Unavailable(_))) => {}
            _ => _ = state.unreachable.remove(&node),
        }
        self.has_unreachable.store(!state.unreachable.is_empty(), Ordering::Relaxed);
    }

    pub(crate) fn set_peers(&self, peers: Vec<NodeId>) {
        lock(&self.state).peers = peers;
    }

    /// Returns a reachable peer other than `target`.
    pub(crate) fn choose_peer(&self, target: NodeId) -> Option<NodeId> {
        let State { peers, unreachable, turn, .. } = &*lock(&self.state);
        let reachable: Vec<&NodeId> =
            peers.iter().filter(|peer| **peer != target && !unreachable.contains(peer)).collect();
        reachable.get(turn % reachable.len().max(1)).map(|peer| **peer)
    }

    pub(crate) fn try_another_peer(&self) {
        let mut state = lock(&self.state);
        state.turn = state.turn.wrapping_add(1);
    }
}

impl Router {
    /// Whether all nodes understand the messages that pass through a peer.
    pub(crate) fn may_relay(&self) -> bool {
        self.local.manifest().is_some()
    }
}

pub(crate) const fn may_be_unreachable(error: &CallError) -> bool {
    matches!(
        error,
        CallError::NotHandled(NotHandled::Unreachable(_))
            | CallError::NoReply(NoReply::TimedOut(_) | NoReply::ConnectionLost(_))
    )
}
