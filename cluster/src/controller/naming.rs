//! Changes the address of a node, and resolves the addresses that are DNS names.

use super::view::ClusterLink;
use crate::catalog::{CATALOG, Command};
use crate::error::{OperationError, Rejection};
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

impl ClusterLink {
    pub(crate) async fn set_address(&self, node: NodeId, address: &str) -> Result<(), OperationError> {
        let text = address.trim().to_owned();
        let invalid = |cause: &dyn std::fmt::Display| {
            let text: String = text.chars().take(NAME_BYTES_MAX).collect();
            Rejection::Invalid(format!("{text:?} is not a usable address ({cause}); write it as IP:PORT or NAME:PORT"))
        };
        let (address, name) = match text.parse::<SocketAddr>() {
            Ok(address) => (address, None),
            Err(_) if text.len() > NAME_BYTES_MAX => return Err(invalid(&"it is too long").into()),
            Err(_) => (self.look_up(text.clone()).await.map_err(|error| invalid(&error))?[0], Some(text.clone())),
        };
        if address.port() == 0 || address.ip().is_unspecified() {
            return Err(invalid(&"other nodes cannot connect to it").into());
        }
        self.current_manifest().await?;
        self.command_and_wait(&Command::SetAddress(node, address, name)).await
    }

    /// A failed lookup keeps the earlier addresses.
    pub(super) async fn resolve_names(&self) {
        let (router, interval) = (&self.router, self.router.poll_interval());
        let mut resolved = BTreeMap::<NodeId, (String, Duration)>::new();
        loop {
            let names = router.local().manifest().map(|manifest| manifest.controls.names.clone()).unwrap_or_default();
            for (node, _) in resolved.extract_if(.., |node, (name, _)| names.get(node) != Some(name)) {
                self.addresses.set_resolved(node, Vec::new());
            }
            for (node, name) in names {
                let pause =
                    interval * if router.reach().is_unreachable(node) { RETRY_INTERVALS } else { LOOKUP_INTERVALS };
                if resolved.get(&node).is_none_or(|(_, at)| router.now() >= *at + pause) {
                    match self.look_up(name.clone()).await {
                        Ok(addresses) => self.use_addresses(node, &name, addresses).await,
                        Err(error) => {
                            self.warn_once(&format!("cannot resolve {name}, the address of node {node}: {error}"))
                        }
                    }
                    resolved.insert(node, (name, router.now()));
                }
            }
            router.sleep(interval * RETRY_INTERVALS).await;
        }
    }

    async fn use_addresses(&self, node: NodeId, name: &str, addresses: Vec<SocketAddr>) {
        let is_outdated = self.addresses.get(node).is_some_and(|listed| !addresses.contains(&listed));
        let command = Command::Resolved(node, addresses[0], name.to_owned());
        self.addresses.set_resolved(node, addresses);
        if is_outdated && self.router.local().activities().get(CATALOG).leads {
            // The next lookup repeats a command that fails.
            let _ = self.command(&command, self.router.call_timeout()).await;
        }
    }

    /// Returns at least one address, in a stable order.
    async fn look_up(&self, name: String) -> io::Result<Vec<SocketAddr>> {
        let mut addresses: Vec<SocketAddr> =
            self.router.unblock(move |_| Ok(name.to_socket_addrs()?.collect())).await?;
        addresses.sort_unstable();
        addresses.dedup();
        if addresses.is_empty() { Err(io::Error::other("the name has no address")) } else { Ok(addresses) }
    }
}
