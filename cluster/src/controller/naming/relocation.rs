//! Brings a member back that is listed with an IP address, but has restarted on another address.
//!
//! The other members may have moved too, so the catalog cannot help. The node looks for them at the addresses in its
//! settings, and announces its own address to them. It stores that address in the catalog only if the settings confirm
//! the move, because a node behind address translation never listens on its listed address.

use super::Naming;
use crate::addresses::{Addresses, Search, is_same_address};
use crate::context::NodeContext;
use crate::controller::client::CatalogClient;
use crate::erased::OrderedMap;
use crate::router::NodeViews;
use raftyard_node::NodeId;
use raftyard_node::service::is_local;
use raftyard_node::settings::HostPort;
use std::net::SocketAddr;
use std::sync::Arc;

pub(in crate::controller) struct Relocation {
    context: NodeContext,
    catalog: Arc<CatalogClient>,
    addresses: Arc<Addresses>,
    seeds: Vec<HostPort>,
    listen: SocketAddr,
    /// This node's address at startup.
    old: SocketAddr,
    /// The listed addresses at startup.
    stored: OrderedMap<NodeId, SocketAddr>,
}

impl Relocation {
    /// Returns `None` unless this node is a member that does not listen on its listed IP address.
    pub(in crate::controller) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        addresses: &Arc<Addresses>,
        seeds: Vec<HostPort>,
        listen: SocketAddr,
    ) -> Option<Relocation> {
        let stored = catalog.view().head.as_ref()?.addresses().collect();
        let old = addresses.host_port(views.context.node_id())?.socket_addr()?;

        let relocation = Relocation {
            context: views.context.clone(),
            catalog: Arc::clone(catalog),
            addresses: Arc::clone(addresses),
            seeds,
            listen,
            old,
            stored,
        };
        (listen.port() != 0 && !relocation.is_own(old)).then_some(relocation)
    }

    /// Runs until the node's address in the catalog changes, so it never undoes a later decision of the operator.
    pub(in crate::controller) async fn run(&self, naming: &Naming) {
        let context = &self.context;
        let own = context.node_id();

        while self.addresses.host_port(own) == Some(self.old.into()) {
            let (search, confirmed) = match self.addresses.configured.get(&own) {
                Some(configured) => self.follow_initial_nodes(configured),
                None => self.follow_seeds(),
            };
            self.addresses.set_search(search);

            if let Some(target) = confirmed.filter(|_| self.catalog.is_current())
                && naming.relocate(&target).await.is_ok()
            {
                tracing::info!("node {own} has moved from {} to {target}, as its settings specify", self.old);
            }
            context.sleep(context.poll_interval()).await;
        }

        self.addresses.set_search(Search::default());
    }

    /// Returns the search, and the address that the catalog should have.
    fn follow_initial_nodes(&self, configured: &HostPort) -> (Search, Option<HostPort>) {
        let own = self.resolve(configured).into_iter().find(|address| self.can_announce(*address));
        (Search { own, seeds: Vec::new() }, own.map(|_| configured.clone()))
    }

    /// A name in `join` may stand for several nodes, so the catalog gets only the IP address.
    fn follow_seeds(&self) -> (Search, Option<HostPort>) {
        let mut seeds: Vec<SocketAddr> = self.seeds.iter().flat_map(|seed| self.resolve(seed)).collect();
        let own = seeds.iter().copied().chain([self.listen]).find(|address| self.can_announce(*address));
        let confirmed = own.filter(|own| seeds.contains(own) || self.has_peer_moved());

        // A current catalog shows who is at the addresses that it lists.
        let is_current = self.catalog.is_current();
        let is_taken = |seed: SocketAddr| is_current && self.addresses.owner(&seed.into()).is_some();
        seeds.retain(|seed| !self.is_own(*seed) && !is_taken(*seed));

        (Search { own, seeds }, confirmed.map(HostPort::from))
    }

    /// Whether another member has moved to an IP address in this node's settings since this node has last run.
    fn has_peer_moved(&self) -> bool {
        let settings = self.seeds.iter().chain(self.addresses.configured.values());
        let expected: Vec<SocketAddr> = settings.flat_map(|seed| self.addresses.cache.get(seed).current()).collect();

        self.stored.iter().any(|(node, old)| {
            let new = self.addresses.host_port(*node).and_then(|new| new.socket_addr());
            new.is_some_and(|new| new != *old && expected.contains(&new))
        })
    }

    fn resolve(&self, address: &HostPort) -> Vec<SocketAddr> {
        if !self.catalog.is_current() {
            self.addresses.cache.refresh(address);
        }
        self.addresses.cache.get(address).current()
    }

    fn can_announce(&self, address: SocketAddr) -> bool {
        let is_private = address.ip().is_loopback() && !self.old.ip().is_loopback();
        !is_private && !address.ip().is_unspecified() && self.is_own(address)
    }

    fn is_own(&self, address: SocketAddr) -> bool {
        is_same_address(self.listen, address) && (!self.listen.ip().is_unspecified() || is_local(address))
    }
}
