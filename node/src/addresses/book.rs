//! A resolver for addresses that change at run time or have host names.

use super::{HostPort, NameCache};
use crate::NodeId;
use crate::cores::CoreId;
use raftyard_runtime::driver::{Resolver, address_of_core};
use raftyard_runtime::sync::lock;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Mutex, MutexGuard};

/// A [`Resolver`] whose addresses can have host names, and can change while the node runs.
///
/// Each connection attempt uses the last known addresses of a name, and starts another lookup in the background.
/// A node whose name does not resolve is treated like a node that is down.
#[derive(Debug, Default)]
pub struct AddressBook {
    peers: Mutex<BTreeMap<NodeId, HostPort>>,
    names: NameCache,
}

impl AddressBook {
    /// Creates a book with the address of each node's core 0. It waits at most a second for the names to resolve.
    pub fn new(peers: impl IntoIterator<Item = (NodeId, HostPort)>) -> AddressBook {
        AddressBook::with_cache(peers.into_iter().collect(), NameCache::default())
    }

    pub(super) fn with_cache(peers: BTreeMap<NodeId, HostPort>, names: NameCache) -> AddressBook {
        names.prefetch(&Vec::from_iter(peers.values().cloned()));

        AddressBook { peers: Mutex::new(peers), names }
    }

    /// Adds or changes a node's address, for all later connections. It waits at most a second for a new name to
    /// resolve.
    pub fn set(&self, node: NodeId, address: HostPort) {
        self.names.prefetch(std::slice::from_ref(&address));
        self.peers().insert(node, address);
    }

    fn peers(&self) -> MutexGuard<'_, BTreeMap<NodeId, HostPort>> {
        lock(&self.peers)
    }
}

impl Resolver for AddressBook {
    /// Returns the unspecified address while a name has not resolved, so that the node counts as known.
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        let address = self.peers().get(&node).cloned()?;
        let first = self.names.get(&address).addresses.first().copied();

        address_of_core(first.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into()), core)
    }

    fn addresses(&self, node: NodeId, core: CoreId) -> Vec<SocketAddr> {
        let Some(address) = self.peers().get(&node).cloned() else { return Vec::new() };
        self.names.refresh(&address).into_iter().filter_map(|first| address_of_core(first, core)).collect()
    }
}
