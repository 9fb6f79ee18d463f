//! Stores the addresses and the host names of nodes in the catalog.
//!
//! No connection depends on the IP address that the catalog lists for a name. Nodes only fall back on it if they start
//! while DNS is down. The catalog rejects duplicate addresses, so a node whose name no longer has its listed address
//! gets its stand-in back before another node takes that address.

mod relocation;
pub(crate) mod replacing;

pub(super) use relocation::Relocation;

use super::client::CatalogClient;
use crate::addresses::Addresses;
use crate::addresses::names::stand_in;
use crate::catalog::{CATALOG, Command, NodeChange};
use crate::config::NodeSpec;
use crate::context::NodeContext;
use crate::error::{OperationError, Rejection};
use crate::local::LocalGroups;
use crate::router::NodeViews;
use raftyard_node::NodeId;
use raftyard_node::service::{Lookup, NameCache};
use raftyard_node::settings::HostPort;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Maximum length of an invalid address in an error message.
const QUOTED_CHARS_MAX: usize = 260;
/// The number of poll intervals between two comparisons of the names with the catalog.
const ROUND_INTERVALS: u32 = 4;
/// Every name is resolved again after this many rounds, even if no connection has failed.
const LOOKUP_ROUNDS: usize = 30;

#[derive(Clone)]
pub(crate) struct Naming {
    context: NodeContext,
    local: LocalGroups,
    catalog: Arc<CatalogClient>,
    addresses: Arc<Addresses>,
}

impl Naming {
    pub(super) fn new(views: &NodeViews, catalog: &Arc<CatalogClient>, addresses: &Arc<Addresses>) -> Naming {
        Naming {
            context: views.context.clone(),
            local: views.local.clone(),
            catalog: Arc::clone(catalog),
            addresses: Arc::clone(addresses),
        }
    }

    /// Returns a node's name, even if the cluster has no manifest yet.
    pub(crate) fn name(&self, node: NodeId) -> Option<HostPort> {
        self.addresses.name(node)
    }

    /// Returns where this node listens, until it has read the catalog.
    #[cfg(feature = "metrics")]
    pub(crate) fn unchecked_listen(&self) -> Option<SocketAddr> {
        self.addresses.unchecked_listen()
    }

    /// Returns the name or the address that the catalog has for a node now.
    pub(crate) async fn host_port(&self, node: NodeId) -> Result<Option<HostPort>, OperationError> {
        self.catalog.with_current_view(|_, _| ()).await?;
        Ok(self.addresses.host_port(node))
    }

    pub(crate) async fn add_node(&self, spec: NodeSpec) -> Result<(), OperationError> {
        match spec.name.clone() {
            Some(name) => self.add_named(spec.without_name(), &name).await,
            None => {
                self.vacate(spec.address, spec.id).await?;
                self.add(spec).await
            }
        }
    }

    /// This takes two commands, and a repeated call completes an interrupted one.
    async fn add_named(&self, mut spec: NodeSpec, name: &HostPort) -> Result<(), OperationError> {
        let node = spec.id;
        check_usable(name, spec.address)?;

        let resolved = self.look_up(name, self.context.call_timeout()).await.current();
        self.catalog.current_manifest().await?;
        self.check_unique(node, name)?;

        // A dead node's address may have been given to the new node, but a live node's address is a mistake.
        if let [address] = resolved[..]
            && let Some(holder) = self.vacate(address, node).await?
            && self.catalog.view().alive.contains(&holder)
        {
            return Err(Rejection::AddressInUse(holder).into());
        }

        let is_repeated = |listed: &SocketAddr| self.addresses.leads_to(name, *listed, self.name(node).as_ref());
        let is_free = |address: &SocketAddr| !address.ip().is_unspecified() && self.holder(*address, node).is_none();
        let address = match self.listed(node) {
            Some(listed) => Some(listed).filter(is_repeated),
            None => resolved.first().copied().filter(is_free),
        };
        spec.address = address.unwrap_or(spec.address);

        let naming = Command::SetAddress(node, spec.address, Some(name.to_string()));
        self.add(spec).await?;
        self.catalog.command_and_wait(&naming).await
    }

    async fn add(&self, spec: NodeSpec) -> Result<(), OperationError> {
        self.catalog.checked_command(&Command::Node(NodeChange::Add(spec))).await.map(drop)
    }

    pub(crate) async fn set_address(&self, node: NodeId, text: &str) -> Result<(), OperationError> {
        let target: HostPort = text.parse().map_err(|error| unusable(&text.trim(), &error))?;

        // A mistyped name would cut a member off at its next restart.
        let lookup = self.look_up(&target, self.context.request_timeout()).await;
        let cause = lookup.error.clone().unwrap_or_else(|| "the lookup has timed out".to_owned());
        let address = *lookup.current().first().ok_or_else(|| unusable(&target, &cause))?;
        check_usable(&target, address)?;

        self.catalog.current_manifest().await?;
        self.check_unique(node, &target)?;
        self.vacate(address, node).await?;

        let name = target.socket_addr().is_none().then(|| target.to_string());
        self.catalog.command_and_wait(&Command::SetAddress(node, address, name)).await
    }

    /// Stores this node's new address, even if another node that has moved is still listed there.
    pub(super) async fn relocate(&self, target: &HostPort) -> Result<(), OperationError> {
        let own = self.context.node_id();
        self.catalog.manifest().ok_or(Rejection::UpgradeIncomplete)?;

        let command = match target.socket_addr().filter(|address| self.holder(*address, own).is_none()) {
            Some(address) => Command::SetAddress(own, address, None),
            // An IP address is a name that resolves to itself, so the leader lists it as soon as it is free.
            None => Command::SetAddress(own, stand_in(target), Some(target.to_string())),
        };
        self.catalog.command_and_wait(&command).await
    }

    /// Keeps the listed addresses of the names up to date while this node leads the catalog.
    pub(super) async fn run(&self) {
        for round in (0..LOOKUP_ROUNDS).cycle() {
            for (node, name) in self.addresses.names() {
                let has_failed = self.addresses.cache.get(&name).error.is_some();
                if round == 0 || has_failed {
                    self.addresses.cache.refresh(&name);
                }

                if self.local.activities().get(CATALOG).leads {
                    // The next round repeats a command that fails.
                    let _ = self.follow_name(node, &name).await;
                }
            }

            self.context.sleep(self.context.poll_interval() * ROUND_INTERVALS).await;
        }
    }

    async fn follow_name(&self, node: NodeId, name: &HostPort) -> Result<(), OperationError> {
        let resolved = self.addresses.cache.get(name).current();
        let is_outdated = self.listed(node).is_some_and(|listed| !resolved.contains(&listed));

        if let Some(&address) = resolved.first().filter(|_| is_outdated)
            && self.vacate(address, node).await?.is_none()
        {
            self.list(node, name, address).await?;
        }
        Ok(())
    }

    /// Frees an address for `heir` if its holder's name no longer resolves to it. Returns a holder that keeps it.
    async fn vacate(&self, address: SocketAddr, heir: NodeId) -> Result<Option<NodeId>, OperationError> {
        let Some(holder) = self.holder(address, heir) else { return Ok(None) };
        let Some(name) = self.name(holder) else { return Ok(Some(holder)) };

        if self.look_up(&name, self.context.call_timeout()).await.current().contains(&address) {
            return Ok(Some(holder));
        }

        self.list(holder, &name, stand_in(&name)).await?;
        Ok(None)
    }

    /// Changes a node's listed address, if the manifest has this name for the node.
    async fn list(&self, node: NodeId, name: &HostPort, address: SocketAddr) -> Result<(), OperationError> {
        let manifest = self.catalog.manifest();
        let stored = manifest.and_then(|manifest| manifest.controls.names.get(&node).cloned());

        match stored.filter(|text| text.parse::<HostPort>().is_ok_and(|stored| stored == *name)) {
            Some(text) => self.catalog.command_and_wait(&Command::Resolved(node, address, text)).await,
            None => Ok(()),
        }
    }

    fn check_unique(&self, node: NodeId, name: &HostPort) -> Result<(), Rejection> {
        let is_taken = |(other, taken): &(NodeId, HostPort)| *other != node && taken == name;
        let mut holders = self.addresses.names().into_iter().filter(is_taken).map(|(other, _)| other);

        holders.find(|other| self.listed(*other).is_some()).map_or(Ok(()), |other| Err(Rejection::AddressInUse(other)))
    }

    fn listed(&self, node: NodeId) -> Option<SocketAddr> {
        Some(self.catalog.view().head.as_ref()?.nodes.get(&node)?.spec.address)
    }

    fn holder(&self, address: SocketAddr, except: NodeId) -> Option<NodeId> {
        let view = self.catalog.view();
        view.head
            .as_ref()?
            .addresses()
            .find(|&(node, listed)| node != except && listed == address)
            .map(|(node, _)| node)
    }

    async fn look_up(&self, name: &HostPort, timeout: Duration) -> Lookup {
        look_up_all(&self.context, &self.addresses.cache, std::slice::from_ref(name), timeout).await;
        self.addresses.cache.get(name)
    }
}

/// Resolves names again, and waits at most `timeout` until the cache has the results.
pub(super) async fn look_up_all(context: &NodeContext, cache: &NameCache, names: &[HostPort], timeout: Duration) {
    let mut backoff = context.backoff(timeout);
    for name in names {
        cache.refresh(name);
    }

    for name in names {
        while cache.get(name).is_pending && backoff.pause().await {}
    }
}

fn check_usable(target: &HostPort, address: SocketAddr) -> Result<(), Rejection> {
    if address.port() == 0 || address.ip().is_unspecified() {
        return Err(unusable(target, &"other nodes cannot connect to it"));
    }
    Ok(())
}

fn unusable(address: &dyn Display, cause: &dyn Display) -> Rejection {
    let text: String = address.to_string().chars().take(QUOTED_CHARS_MAX).collect();
    Rejection::Invalid(format!("{text:?} is not a usable address ({cause}); write it as IP:PORT or NAME:PORT"))
}
