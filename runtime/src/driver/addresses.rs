//! Chooses which address to dial when a peer has several.

use super::ring::ConnectionIndex;
use crate::core::port::CoreId;
use raftyard_raft::{Instant, NodeId};
use rustc_hash::FxHashMap;
use std::net::SocketAddr;
use std::time::Duration;

/// A connection that closes sooner than this counts as failed. Another program may be listening at that address, and
/// may reject or ignore the handshake.
const PROVEN_AFTER: Duration = Duration::from_secs(10);

type Peer = (NodeId, CoreId);

#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The peer and address of each outgoing connection, and the time at which the connection was established.
    dialled: FxHashMap<ConnectionIndex, (Peer, SocketAddr, Option<Instant>)>,
    /// The address of each peer that failed last.
    failed: FxHashMap<Peer, SocketAddr>,
}

impl Addresses {
    /// Starts to connect to the first address for which `connect` succeeds. The search starts after the address that
    /// failed last.
    pub(super) fn dial(
        &mut self,
        peer: Peer,
        mut addresses: Vec<SocketAddr>,
        mut connect: impl FnMut(SocketAddr) -> Option<ConnectionIndex>,
    ) -> Option<ConnectionIndex> {
        if let Some(failed) = addresses.iter().position(|address| self.failed.get(&peer) == Some(address)) {
            addresses.rotate_left(failed + 1);
        }
        let (index, address) = addresses.into_iter().find_map(|address| Some((connect(address)?, address)))?;
        self.dialled.insert(index, (peer, address, None));
        Some(index)
    }

    pub(super) fn handle_connected(&mut self, now: Instant, index: ConnectionIndex) {
        if let Some((.., began)) = self.dialled.get_mut(&index) {
            *began = Some(now);
        }
    }

    pub(super) fn handle_ended(&mut self, now: Instant, index: ConnectionIndex) {
        if let Some((peer, address, began)) = self.dialled.remove(&index)
            && began.is_none_or(|began| now.since(began) < PROVEN_AFTER)
        {
            self.failed.insert(peer, address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dialling_skips_an_address_that_failed_however_long_the_attempt_took() {
        let (mut addresses, index) = (Addresses::default(), ConnectionIndex::default());
        let all = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let ports = [false, true, true].map(|answers| {
            addresses.dial((NodeId(2), CoreId(0)), all.into(), |_| Some(index));
            let port = addresses.dialled[&index].1.port();
            if answers {
                addresses.handle_connected(Instant(0), index);
            }
            addresses.handle_ended(Instant(0).after(PROVEN_AFTER), index);
            port
        });
        assert_eq!(ports, [1, 2, 2]);
    }
}
