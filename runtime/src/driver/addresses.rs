//! Which address to dial when a peer has several.

use super::ring::ConnectionIndex;
use crate::core::port::CoreId;
use raftyard_raft::{Instant, NodeId};
use rustc_hash::FxHashMap;
use std::net::SocketAddr;
use std::time::Duration;

/// A connection that ends sooner counts as failed: something else may listen there, and refuse or ignore the handshake.
const PROVEN_AFTER: Duration = Duration::from_secs(10);

type Peer = (NodeId, CoreId);

#[derive(Debug, Default)]
pub(super) struct Addresses {
    dialled: FxHashMap<ConnectionIndex, (Peer, SocketAddr, Instant)>,
    /// The address of each peer that failed last.
    failed: FxHashMap<Peer, SocketAddr>,
}

impl Addresses {
    /// Begins a connection to the first address that allows it, counting from the one after the last failure.
    pub(super) fn dial(
        &mut self,
        now: Instant,
        peer: Peer,
        mut addresses: Vec<SocketAddr>,
        mut connect: impl FnMut(SocketAddr) -> Option<ConnectionIndex>,
    ) -> Option<ConnectionIndex> {
        if let Some(failed) = addresses.iter().position(|address| self.failed.get(&peer) == Some(address)) {
            addresses.rotate_left(failed + 1);
        }
        let (place, address) = addresses.into_iter().find_map(|address| Some((connect(address)?, address)))?;
        self.dialled.insert(place, (peer, address, now));
        Some(place)
    }

    pub(super) fn handle_ended(&mut self, now: Instant, place: ConnectionIndex) {
        if let Some((peer, address, began)) = self.dialled.remove(&place)
            && now.since(began) < PROVEN_AFTER
        {
            self.failed.insert(peer, address);
        }
    }
}
