//! The addresses of the other nodes. The node's transport accepts connections only from nodes that it can resolve.

use raftyard_node::NodeId;
use raftyard_node::cores::CoreId;
use raftyard_node::settings::Resolver;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

type Map = BTreeMap<NodeId, SocketAddr>;

pub(crate) struct Addresses {
    /// The application's resolver, which takes precedence.
    preferred: Option<Arc<dyn Resolver>>,
    /// The nodes in the settings that the stored cluster does not know. They may show that the store is a foreign one.
    pub(crate) unknown_seeds: Map,
    state: RwLock<State>,
}

struct State {
    listed: Map,
    /// The current addresses of the nodes that have DNS names.
    resolved: BTreeMap<NodeId, Vec<SocketAddr>>,
    /// The nodes that have contacted this node, until it knows the members of its cluster. Until then, it accepts every node.
    guests: Option<Map>,
    /// The address at which this node listens, until it has been compared with its listed address.
    unchecked_listen: Option<SocketAddr>,
}

impl Addresses {
    pub(crate) fn new(
        preferred: Option<Arc<dyn Resolver>>,
        listed: Map,
        unknown_seeds: Map,
        is_member: bool,
    ) -> Addresses {
        Addresses {
            preferred,
            unknown_seeds,
            state: RwLock::new(State {
                listed,
                resolved: BTreeMap::new(),
                guests: (!is_member).then(Map::new),
                unchecked_listen: None,
            }),
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<SocketAddr> {
        self.read().listed.get(&node).copied()
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.read().listed.keys().copied().collect()
    }

    pub(crate) fn extend(&self, nodes: impl IntoIterator<Item = (NodeId, SocketAddr)>) {
        self.write().listed.extend(nodes);
    }

    pub(crate) fn remove(&self, node: NodeId) {
        self.write().listed.remove(&node);
    }

    /// Replaces the addresses with those from the catalog, and rejects all other nodes from now on.
    pub(crate) fn set_members(&self, listed: Map) {
        let mut state = self.write();
        (state.listed, state.guests) = (listed, None);
    }

    /// Accepts every node again, until the next call of [`set_members`](Addresses::set_members).
    pub(crate) fn accept_guests(&self) {
        self.write().guests.get_or_insert_default();
    }

    /// Makes a node's name take precedence over its listed address, unless `addresses` is empty.
    pub(crate) fn set_resolved(&self, node: NodeId, addresses: Vec<SocketAddr>) {
        let resolved = &mut self.write().resolved;
        _ = if addresses.is_empty() { resolved.remove(&node) } else { resolved.insert(node, addresses) };
    }

    /// Makes a node reachable without asking it for the catalog. This has no effect on a member.
    pub(crate) fn add_guest(&self, node: NodeId, address: SocketAddr) {
        self.write().guests.iter_mut().for_each(|guests| _ = guests.insert(node, address));
    }

    /// Notes where this node listens. A new node can check that only when it has read the catalog.
    pub(crate) fn set_listen(&self, own: NodeId, listen: SocketAddr) {
        self.write().unchecked_listen = Some(listen);
        self.check_listen(own);
    }

    pub(crate) fn unchecked_listen(&self) -> Option<SocketAddr> {
        self.read().unchecked_listen
    }

    /// Warns once if the other nodes have another address for this node. That is not an error, because address
    /// translation may forward one address to the other.
    pub(crate) fn check_listen(&self, own: NodeId) {
        let Some(listed) = self.get(own) else { return };
        let Some(listen) = self.write().unchecked_listen.take() else { return };

        if !is_same_address(listen, listed) {
            tracing::warn!(
                "node {own} listens on {listen}, but the other nodes connect to it at {listed}. Unless that address \
                 is forwarded, restart the node on {listed}. To change the address, call set_node_address"
            );
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Resolver for Addresses {
    /// The transport uses this method only to decide whether to accept a node, so it never dials the placeholder.
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        let placeholder = || self.read().guests.is_some().then_some((Ipv4Addr::UNSPECIFIED, 0).into());
        self.addresses(node, core).first().copied().or_else(placeholder)
    }

    fn addresses(&self, node: NodeId, core: CoreId) -> Vec<SocketAddr> {
        let preferred =
            self.preferred.as_ref().map(|resolver| resolver.addresses(node, core)).filter(|found| !found.is_empty());
        preferred.unwrap_or_else(|| {
            let state = self.read();
            if let Some(resolved) = state.resolved.get(&node).filter(|_| state.listed.contains_key(&node)) {
                return resolved
                    .iter()
                    .filter_map(|address| Map::from([(node, *address)]).address(node, core))
                    .collect();
            }
            let mut maps = state.guests.iter().chain([&state.listed, &self.unknown_seeds]);
            maps.find_map(|map| map.address(node, core)).into_iter().collect()
        })
    }
}

/// Whether a connection to `listed` reaches `listen` without address translation.
pub(crate) fn is_same_address(listen: SocketAddr, listed: SocketAddr) -> bool {
    listen.port() == listed.port() && (listen.ip() == listed.ip() || listen.ip().is_unspecified())
}
