//! The addresses of the other nodes. The node's transport accepts connections only from nodes that it can resolve.
//!
//! A node may have several candidates, which the transport tries in turn. A wrong candidate is harmless, because the
//! handshake decides who a peer is.

pub(crate) mod names;

use crate::addresses::names::{Names, is_stand_in, stand_in};
use crate::erased::OrderedMap;
use raftyard_node::NodeId;
use raftyard_node::cores::CoreId;
use raftyard_node::service::{NameCache, address_of_core, check_open_files};
use raftyard_node::settings::{HostPort, Resolver};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

type Map = OrderedMap<NodeId, SocketAddr>;

pub(crate) struct Addresses {
    /// The application's resolver, which takes precedence.
    preferred: Option<Arc<dyn Resolver>>,
    pub(crate) cache: NameCache,
    /// The addresses in the setting `initial_nodes`.
    pub(crate) configured: Names,
    /// The nodes in the settings that the stored cluster does not know. They may show that the store is a foreign one.
    pub(crate) unknown_seeds: Names,
    state: RwLock<State>,
}

#[derive(Default)]
struct State {
    listed: Map,
    names: Names,
    /// The new addresses of which nodes have notified this node, until the catalog has them.
    announced: Map,
    search: Search,
    /// The last addresses of the removed nodes. They are never dialled.
    removed: Names,
    /// The nodes in the settings whose replies this node awaits before it opens its replicas.
    awaited: Names,
    /// The placeholders under which this node asks for an id or offers one.
    asked: Names,
    /// The nodes that have contacted this node, until it knows the members of its cluster. Until then, it accepts every node.
    guests: Option<OrderedMap<NodeId, Vec<HostPort>>>,
    /// The address at which this node listens, until it has been compared with its listed address.
    unchecked_listen: Option<SocketAddr>,
    /// `None` on a node without sockets.
    open_files: Option<OpenFiles>,
}

/// The size of the cluster for which the limit of open files has been checked.
struct OpenFiles {
    cores: u16,
    peers: usize,
}

impl State {
    fn check_open_files(&mut self) {
        let peers = self.listed.len().saturating_sub(1);
        let Some(checked) = self.open_files.as_mut().filter(|checked| checked.peers < peers) else { return };

        checked.peers = peers;
        check_open_files(checked.cores, peers);
    }
}

/// How a node that no longer listens at its listed address looks for its cluster.
#[derive(Default)]
pub(crate) struct Search {
    /// The new address that this node announces in its greetings.
    pub(crate) own: Option<SocketAddr>,
    /// Any member may be at one of these addresses.
    pub(crate) seeds: Vec<SocketAddr>,
}

impl Addresses {
    pub(crate) fn new(
        preferred: Option<Arc<dyn Resolver>>,
        cache: NameCache,
        configured: Names,
        listed: Map,
        is_member: bool,
    ) -> Addresses {
        let state = State { listed, guests: (!is_member).then(OrderedMap::new), ..State::default() };
        Addresses { preferred, cache, configured, unknown_seeds: Names::new(), state: RwLock::new(state) }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<SocketAddr> {
        self.read().listed.get(&node).copied()
    }

    /// Returns a node's name if it has one, and otherwise its listed address.
    pub(crate) fn host_port(&self, node: NodeId) -> Option<HostPort> {
        self.name(node).or_else(|| self.get(node).map(HostPort::from))
    }

    pub(crate) fn name(&self, node: NodeId) -> Option<HostPort> {
        self.read().names.get(&node).cloned()
    }

    pub(crate) fn names(&self) -> Names {
        self.read().names.clone()
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.read().listed.keys().copied().collect()
    }

    /// Returns the listed node to which an address in the settings leads.
    pub(crate) fn owner(&self, seed: &HostPort) -> Option<NodeId> {
        let state = self.read();
        let named = state.names.iter().find(|(_, name)| *name == seed).map(|(node, _)| *node);
        let is_owner = |node: &NodeId| self.leads_to(seed, state.listed[node], state.names.get(node));

        named.or_else(|| state.listed.keys().copied().find(is_owner))
    }

    /// Whether an address leads to a listed node. A replaced node shares its address with its successor.
    pub(crate) fn is_at(&self, node: NodeId, address: &HostPort) -> bool {
        self.get(node).is_some_and(|listed| self.leads_to(address, listed, self.name(node).as_ref()))
    }

    /// Returns the addresses that no listed node has, if `seed` is one name for several hosts, such as a headless
    /// service. A name with one IPv4 and one IPv6 address is the name of a single host.
    pub(crate) fn unlisted_hosts(&self, seed: &HostPort) -> Vec<HostPort> {
        let (v4, v6): (Vec<_>, Vec<_>) = self.cache.get(seed).current().into_iter().partition(SocketAddr::is_ipv4);
        let hosts = [v4, v6].into_iter().find(|hosts| hosts.len() > 1).unwrap_or_default();

        let is_node_name = self.read().names.values().any(|name| name == seed);
        hosts.into_iter().map(HostPort::from).filter(|host| !is_node_name && self.owner(host).is_none()).collect()
    }

    /// Whether an address in the settings leads to the node with this listed address and name.
    pub(crate) fn leads_to(&self, seed: &HostPort, listed: SocketAddr, name: Option<&HostPort>) -> bool {
        let resolved = name.map(|name| self.cache.get(name).current()).unwrap_or_default();
        let is_shared = |address: &SocketAddr| *address == listed || resolved.contains(address);

        name == Some(seed) || self.cache.get(seed).current().iter().any(is_shared)
    }

    /// Whether a node has a name that does not resolve. Its last address may then belong to any other program.
    pub(crate) fn has_vanished(&self, node: NodeId) -> bool {
        self.name(node).is_some_and(|name| self.cache.get(&name).current().is_empty())
    }

    pub(crate) fn extend(&self, nodes: impl IntoIterator<Item = (NodeId, SocketAddr)>) {
        let state = &mut *self.write();
        state.listed.extend(nodes);
        state.check_open_files();
    }

    pub(crate) fn remove(&self, node: NodeId) {
        let mut state = self.write();
        state.listed.remove(&node);
        state.names.remove(&node);
    }

    /// Remembers where removed nodes were, because the settings may list those addresses for a long time.
    pub(crate) fn note_removed(&self, nodes: Names) {
        self.write().removed.extend(nodes);
    }

    /// Whether an address in the settings leads to the last address of a removed node.
    pub(crate) fn was_removed(&self, seed: &HostPort) -> bool {
        let resolved = self.cache.get(seed).current();
        let is_shared = |last: &HostPort| self.cache.get(last).current().iter().any(|own| resolved.contains(own));

        self.read().removed.values().any(|last| last == seed || is_shared(last))
    }

    /// The names of the listed nodes and the last addresses of the removed nodes, which the node stores with its head.
    pub(crate) fn stored_names(&self) -> Names {
        let state = self.read();
        state.names.clone().into_iter().chain(state.removed.clone()).collect()
    }

    pub(crate) fn set_awaited(&self, awaited: Names) {
        self.write().awaited = awaited;
    }

    pub(crate) fn set_asked(&self, placeholder: NodeId, address: Option<HostPort>) {
        let asked = &mut self.write().asked;
        match address {
            Some(address) => asked.insert(placeholder, address),
            None => asked.remove(&placeholder),
        };
    }

    /// Replaces the addresses with those from the catalog, and rejects all other nodes from now on.
    pub(crate) fn set_members(&self, listed: Map) {
        let state = &mut *self.write();
        state.announced.retain(|node, _| listed.get(node) == state.listed.get(node));
        state.listed = listed;
        state.guests = None;
        state.check_open_files();
    }

    /// Checks the limit of open files now, and whenever the cluster has grown.
    pub(crate) fn watch_open_files(&self, cores: u16) {
        let state = &mut *self.write();
        state.open_files = Some(OpenFiles { cores, peers: 0 });
        state.check_open_files();
    }

    /// Accepts every node again, until the next call of [`set_members`](Addresses::set_members).
    pub(crate) fn accept_guests(&self) {
        self.write().guests.get_or_insert_default();
    }

    /// Adds names, and starts to resolve those that are new.
    pub(crate) fn extend_names(&self, names: Names) {
        for (node, name) in names {
            if self.name(node).as_ref() != Some(&name) {
                self.cache.refresh(&name);
                self.write().names.insert(node, name);
            }
        }
    }

    /// Replaces the names with those from the manifest. A name stays while its node is listed with its stand-in.
    pub(crate) fn set_names(&self, stored: &Names) {
        self.extend_names(stored.clone());

        let State { names, listed, .. } = &mut *self.write();
        names.retain(|node, name| stored.contains_key(node) || listed.get(node) == Some(&stand_in(name)));
    }

    /// Makes a node reachable without asking it for the catalog. This has no effect on a member.
    pub(crate) fn add_guest(&self, node: NodeId, address: SocketAddr, name: Option<&HostPort>) {
        if self.read().guests.is_none() {
            return;
        }
        if let Some(name) = name {
            self.cache.refresh(name);
        }

        if let Some(guests) = &mut self.write().guests {
            guests.insert(node, name.cloned().into_iter().chain([address.into()]).collect());
        }
    }

    pub(crate) fn handle_announcement(&self, node: NodeId, address: SocketAddr) {
        let mut state = self.write();
        if state.listed.contains_key(&node) {
            state.announced.insert(node, address);
        }
    }

    /// See [`Search::own`].
    pub(crate) fn announcement(&self) -> Option<SocketAddr> {
        self.read().search.own
    }

    pub(crate) fn set_search(&self, search: Search) {
        self.write().search = search;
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
        let Some(listed) = self.host_port(own) else { return };
        let Some(listen) = self.write().unchecked_listen.take() else { return };

        if self.misses(&listed, listen) {
            tracing::warn!(
                "node {own} listens on {listen}, but the other nodes connect to it at {listed}. Unless that address \
                 is forwarded or the cluster is being moved, restart the node on {listed}. To change the address, \
                 run `address {own} HOST:PORT`"
            );
        }
    }

    /// Whether a connection to `listed` is known to need address translation to reach `listen`.
    pub(crate) fn misses(&self, listed: &HostPort, listen: SocketAddr) -> bool {
        let resolved = self.cache.get(listed).current();
        let may_reach = |address: &SocketAddr| is_stand_in(*address) || is_same_address(listen, *address);

        !resolved.is_empty() && !resolved.iter().any(may_reach)
    }

    /// Returns the places at which a node may be, the most likely first. The list is empty for an unknown node.
    fn candidates(&self, node: NodeId) -> Vec<HostPort> {
        let state = self.read();
        let mut candidates = state.guests.as_ref().and_then(|guests| guests.get(&node).cloned()).unwrap_or_default();

        if let Some(listed) = state.listed.get(&node) {
            candidates.extend(state.announced.get(&node).copied().map(HostPort::from));
            candidates.extend(state.names.get(&node).cloned());
            candidates.push((*listed).into());
            candidates.extend(self.configured.get(&node).cloned());
            candidates.extend(state.search.seeds.iter().copied().map(HostPort::from));
        }

        candidates.extend(state.awaited.get(&node).cloned());
        candidates.extend(state.asked.get(&node).cloned());
        candidates.extend(self.unknown_seeds.get(&node).cloned());
        candidates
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
        let accepts_all = self.read().guests.is_some();
        if accepts_all || !self.candidates(node).is_empty() {
            return Some((Ipv4Addr::UNSPECIFIED, 0).into());
        }

        self.preferred.as_ref()?.addresses(node, core).first().copied()
    }

    fn addresses(&self, node: NodeId, core: CoreId) -> Vec<SocketAddr> {
        let preferred = self.preferred.as_ref().map(|resolver| resolver.addresses(node, core)).unwrap_or_default();
        if !preferred.is_empty() {
            return preferred;
        }

        let mut seen = BTreeSet::new();
        let resolved = self.candidates(node).into_iter().flat_map(|candidate| self.cache.refresh(&candidate));
        let usable = resolved.filter(|address| !is_stand_in(*address) && seen.insert(*address));
        usable.filter_map(|first| address_of_core(first, core)).collect()
    }
}

/// Whether a connection to `listed` reaches `listen` without address translation.
pub(crate) fn is_same_address(listen: SocketAddr, listed: SocketAddr) -> bool {
    listen.port() == listed.port() && (listen.ip() == listed.ip() || listen.ip().is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_several_hosts_has_unlisted_hosts_although_it_also_leads_to_a_listed_node() {
        let unlisted_hosts = |resolved: &'static [&'static str]| {
            let cache = NameCache::simulated(|_| Ok(resolved.iter().map(|host| host.parse().unwrap()).collect()));
            let seed: HostPort = "nodes.test:7000".parse().unwrap();
            cache.refresh(&seed);

            let listed = Map::from([(NodeId(1), "127.0.0.1:7000".parse().unwrap())]);
            let addresses = Addresses::new(None, cache, Names::new(), listed, true);
            addresses.unlisted_hosts(&seed).iter().map(ToString::to_string).collect::<Vec<_>>()
        };

        assert_eq!(unlisted_hosts(&["127.0.0.1:7000", "127.0.0.2:7000"]), ["127.0.0.2:7000"]);
        assert!(unlisted_hosts(&["127.0.0.1:7000", "[::1]:7000"]).is_empty());
    }
}
