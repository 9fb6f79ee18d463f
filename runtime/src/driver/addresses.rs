//! Chooses which address to dial when a peer has several.
//!
//! The address at which a peer has responded is dialled for as long as it works. Another address may lead to a copy of
//! that peer, which must not be reached while its original responds.

use super::ring::ConnectionIndex;
use crate::core::port::CoreId;
use raftyard_raft::NodeId;
use rustc_hash::FxHashMap;
use std::net::SocketAddr;

type Peer = (NodeId, CoreId);

#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The peer and address of each outgoing connection that has not been welcomed yet. Another program may be
    /// listening at that address, and may reject or ignore the handshake.
    dialled: FxHashMap<ConnectionIndex, (Peer, SocketAddr)>,
    /// The address of each peer that failed last.
    failed: FxHashMap<Peer, SocketAddr>,
    /// The address of each node's first core, according to the last welcome from any of its cores.
    reached: FxHashMap<NodeId, SocketAddr>,
}

impl Addresses {
    /// Starts to connect to the first address for which `connect` succeeds. The search starts at the address where the
    /// node was reached, or else after the address that failed last.
    pub(super) fn dial(
        &mut self,
        peer @ (node, core): Peer,
        mut addresses: Vec<SocketAddr>,
        mut connect: impl FnMut(SocketAddr) -> Option<ConnectionIndex>,
    ) -> Option<ConnectionIndex> {
        let reached = addresses.iter().position(|address| self.reached.get(&node) == Some(&first_core(*address, core)));
        let failed = addresses.iter().position(|address| self.failed.get(&peer) == Some(address));
        addresses.rotate_left(reached.or(failed.map(|failed| failed + 1)).unwrap_or(0));

        let (index, address) = addresses.into_iter().find_map(|address| Some((connect(address)?, address)))?;
        self.dialled.insert(index, (peer, address));
        Some(index)
    }

    pub(super) fn handle_reached(&mut self, index: ConnectionIndex) {
        if let Some(((node, core), address)) = self.dialled.remove(&index) {
            self.reached.insert(node, first_core(address, core));
        }
    }

    pub(super) fn handle_ended(&mut self, index: ConnectionIndex) {
        let Some((peer @ (node, core), address)) = self.dialled.remove(&index) else { return };

        self.failed.insert(peer, address);
        if self.reached.get(&node) == Some(&first_core(address, core)) {
            self.reached.remove(&node);
        }
    }
}

/// The inverse of [`address_of_core`](super::address_of_core).
fn first_core(address: SocketAddr, core: CoreId) -> SocketAddr {
    SocketAddr::new(address.ip(), address.port().wrapping_sub(core.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Dials a core of node 2, ends the connection, and returns the chosen port.
    fn dial(addresses: &mut Addresses, core: u16, ports: &[u16], is_welcomed: bool) -> u16 {
        let index = ConnectionIndex::default();
        let candidates = ports.iter().map(|port| SocketAddr::from(([127, 0, 0, 1], *port))).collect();
        addresses.dial((NodeId(2), CoreId(core)), candidates, |_| Some(index));

        let port = addresses.dialled[&index].1.port();
        if is_welcomed {
            addresses.handle_reached(index);
        }
        addresses.handle_ended(index);
        port
    }

    #[test]
    fn dialling_skips_an_address_that_failed() {
        let mut addresses = Addresses::default();

        let ports = [false, true, true, false, true].map(|is_welcomed| dial(&mut addresses, 0, &[10, 20], is_welcomed));
        assert_eq!(ports, [10, 20, 20, 20, 10]);
    }

    #[test]
    fn a_new_address_is_not_dialled_while_the_old_address_responds() {
        let mut addresses = Addresses::default();
        dial(&mut addresses, 0, &[10], true);

        assert_eq!(dial(&mut addresses, 0, &[20, 10], true), 10);
        assert_eq!(dial(&mut addresses, 1, &[21, 11], true), 11);
    }
}
