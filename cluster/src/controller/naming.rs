//! Changes the address of a node, and resolves the addresses that are DNS names.

use super::client::CatalogClient;
use super::warnings::Warnings;
use crate::addresses::Addresses;
use crate::catalog::{CATALOG, Command};
use crate::error::{OperationError, Rejection};
use crate::router::Router;
use raftyard_node::NodeId;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

/// Maximum length of a DNS name with its port.
const NAME_BYTES_MAX: usize = 260;
/// The numbers of poll intervals between two lookups of a reachable node's name, and of an unreachable node's name.
const LOOKUP_INTERVALS: u32 = 120;
const RETRY_INTERVALS: u32 = 4;

pub(crate) async fn set_address(catalog: &CatalogClient, node: NodeId, address: &str) -> Result<(), OperationError> {
    let text = address.trim().to_owned();
    let invalid = |cause: &dyn std::fmt::Display| {
        let text: String = text.chars().take(NAME_BYTES_MAX).collect();
        Rejection::Invalid(format!("{text:?} is not a usable address ({cause}); write it as IP:PORT or NAME:PORT"))
    };

    let (address, name) = match text.parse::<SocketAddr>() {
        Ok(address) => (address, None),
        Err(_) if text.len() > NAME_BYTES_MAX => return Err(invalid(&"it is too long").into()),
        Err(_) => {
            (look_up(catalog.router(), text.clone()).await.map_err(|error| invalid(&error))?[0], Some(text.clone()))
        }
    };
    if address.port() == 0 || address.ip().is_unspecified() {
        return Err(invalid(&"other nodes cannot connect to it").into());
    }

    catalog.current_manifest().await?;
    catalog.command_and_wait(&Command::SetAddress(node, address, name)).await
}

/// A failed lookup keeps the earlier addresses.
pub(super) async fn resolve_names(catalog: &CatalogClient, addresses: &Addresses, warnings: &Warnings) {
    let router = catalog.router();
    let interval = router.poll_interval();
    let mut resolved = BTreeMap::<NodeId, (String, Duration)>::new();

    loop {
        let names = router.local().manifest().map(|manifest| manifest.controls.names.clone()).unwrap_or_default();
        for (node, _) in resolved.extract_if(.., |node, (name, _)| names.get(node) != Some(name)) {
            addresses.set_resolved(node, Vec::new());
        }

        for (node, name) in names {
            let pause = interval * if router.reach().is_unreachable(node) { RETRY_INTERVALS } else { LOOKUP_INTERVALS };
            if resolved.get(&node).is_none_or(|(_, at)| router.now() >= *at + pause) {
                match look_up(router, name.clone()).await {
                    Ok(found) => use_addresses(catalog, addresses, node, &name, found).await,
                    Err(error) => warnings.log(&format!("cannot resolve {name}, the address of node {node}: {error}")),
                }
                resolved.insert(node, (name, router.now()));
            }
        }

        router.sleep(interval * RETRY_INTERVALS).await;
    }
}

async fn use_addresses(
    catalog: &CatalogClient,
    addresses: &Addresses,
    node: NodeId,
    name: &str,
    found: Vec<SocketAddr>,
) {
    let router = catalog.router();
    let is_outdated = addresses.get(node).is_some_and(|listed| !found.contains(&listed));
    let command = Command::Resolved(node, found[0], name.to_owned());
    addresses.set_resolved(node, found);

    if is_outdated && router.local().activities().get(CATALOG).leads {
        // The next lookup repeats a command that fails.
        let _ = catalog.command(&command, router.call_timeout()).await;
    }
}

/// Returns at least one address, in a stable order.
async fn look_up(router: &Router, name: String) -> io::Result<Vec<SocketAddr>> {
    let mut addresses: Vec<SocketAddr> = router.unblock(move |_| Ok(name.to_socket_addrs()?.collect())).await?;
    addresses.sort_unstable();
    addresses.dedup();

    if addresses.is_empty() { Err(io::Error::other("the name has no address")) } else { Ok(addresses) }
}
