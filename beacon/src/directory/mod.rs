//! The addresses of a cluster's nodes, taken from a list or discovered through a beacon to which each node announces itself.
//! Host names are resolved in the background, and are resolved again whenever a core reconnects.

mod announcer;
mod node_address;

pub(super) use node_address::is_announcement;
pub use node_address::{NodeAddress, NodeAddressError};

use super::config::TlsFiles;
use super::handle::Beacon;
use announcer::Announcer;
use raftyard_node::NodeId;
use raftyard_node::cores::CoreId;
use raftyard_node::service::{NameCache, address_of_core};
use raftyard_node::settings::{HostPort, Resolver};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

const LOG_TARGET: &str = "raftyard::beacon::directory";

/// Interval at which the directory checks for changes.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// An address resolver for [`NodeBuilder::resolver`](raftyard_node::NodeBuilder::resolver).
///
/// It either takes node addresses from a fixed list, or discovers them through a beacon. Host names are resolved in the
/// background while the node runs.
#[derive(Debug)]
pub struct Directory {
    known: Arc<AddressTable>,
    /// Dropping this stops the thread.
    _stop: Sender<()>,
}

#[derive(Debug, Default)]
struct AddressTable {
    entries: RwLock<BTreeMap<NodeId, Entry>>,
    names: NameCache,
}

#[derive(Debug)]
struct Entry {
    place: NodeAddress,
    /// `None` if the host is neither a name nor a valid IP address.
    host: Option<HostPort>,
    /// Whether the entry comes from [`Directory::set_others`].
    is_other: bool,
}

impl Entry {
    /// Also starts to resolve the host.
    fn new(place: NodeAddress, names: &NameCache) -> Entry {
        let host = place.address.to_string().parse().ok();
        if let Some(host) = &host {
            names.refresh(host);
        }
        Entry { place, host, is_other: false }
    }
}

impl Directory {
    /// Creates a `Directory` from a fixed list of node addresses.
    ///
    /// # Errors
    /// This release never returns an error.
    pub fn fixed(node_addresses: BTreeMap<NodeId, NodeAddress>) -> io::Result<Directory> {
        Directory::start(node_addresses, None)
    }

    /// Creates a `Directory` that announces this node's [`NodeAddress`] through a beacon and discovers the other nodes in the
    /// same way.
    ///
    /// Only announcements from the nodes in `nodes` are accepted. `tls` must be the TLS files that the beacon was started with.
    ///
    /// Each node adds one line to the beacon's configuration and leaves the rest unchanged. The configuration can therefore
    /// also hold your own content. If your content is a YAML block mapping, the node's line is a top-level key such as
    /// `raftyard-1`. For any other content, the node's line starts with `#`. Your content must therefore be text, and
    /// its format must allow these extra lines, as YAML does. If the beacon stops, this `Directory` keeps the addresses
    /// that it has already discovered.
    ///
    /// # Errors
    /// Fails if the background thread cannot be started.
    pub fn join(
        beacon: &Arc<Beacon>,
        tls: Option<TlsFiles>,
        node: NodeId,
        place: NodeAddress,
        nodes: BTreeSet<NodeId>,
    ) -> io::Result<Directory> {
        beacon.require_text();
        let node_addresses = BTreeMap::from([(node, place.clone())]);
        Directory::start(node_addresses, Some(Announcer::new(beacon, tls, node, place, nodes)))
    }

    fn start(node_addresses: BTreeMap<NodeId, NodeAddress>, announcer: Option<Announcer>) -> io::Result<Directory> {
        let names = NameCache::default();
        let entries = node_addresses.into_iter().map(|(node, place)| (node, Entry::new(place, &names))).collect();
        let known = Arc::new(AddressTable { entries: RwLock::new(entries), names });

        let (stop, stopped) = channel();
        if let Some(announcer) = announcer {
            let kept = Arc::clone(&known);
            std::thread::Builder::new()
                .name("directory".to_owned())
                .spawn(move || run_directory(&kept, announcer, &stopped))?;
        }
        Ok(Directory { known, _stop: stop })
    }

    /// Sets the addresses of additional nodes, such as nodes that were added to a running cluster. Each call replaces
    /// the addresses from the previous call. If the fixed list or the beacon also has an address for a node, that
    /// address takes precedence over the address in `node_addresses`.
    pub fn set_others(&self, node_addresses: BTreeMap<NodeId, NodeAddress>) {
        let mut known = self.known.entries.write().unwrap_or_else(PoisonError::into_inner);
        known.retain(|node, entry| !entry.is_other || node_addresses.get(node) == Some(&entry.place));
        for (node, place) in node_addresses {
            known.entry(node).or_insert_with(|| Entry { is_other: true, ..Entry::new(place, &self.known.names) });
        }
    }

    /// Returns a node's [`NodeAddress`], if known. Host names are returned as they were given, not as IP addresses.
    #[must_use]
    pub fn place(&self, node: NodeId) -> Option<NodeAddress> {
        self.known.entries.read().unwrap_or_else(PoisonError::into_inner).get(&node).map(|entry| entry.place.clone())
    }
}

impl Resolver for Directory {
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        self.addresses(node, core).first().copied()
    }

    fn addresses(&self, node: NodeId, core: CoreId) -> Vec<SocketAddr> {
        let known = self.known.entries.read().unwrap_or_else(PoisonError::into_inner);
        let Some(entry) = known.get(&node) else { return Vec::new() };
        let has_core = entry.place.cores.is_none_or(|cores| core.0 < cores);

        let resolved = entry.host.iter().filter(|_| has_core).flat_map(|host| self.known.names.refresh(host));
        resolved.filter_map(|first| address_of_core(first, core)).collect()
    }
}

/// The directory's thread.
fn run_directory(known: &AddressTable, mut announcer: Announcer, stopped: &Receiver<()>) {
    loop {
        if let Some(node_addresses) = announcer.poll() {
            known.replace(node_addresses);
        }
        if stopped.recv_timeout(LOOK_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

impl AddressTable {
    /// Stores the announced addresses. A node that is no longer listed keeps its entry, because its address may still be valid.
    fn replace(&self, node_addresses: BTreeMap<NodeId, NodeAddress>) {
        let mut known = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        for (node, place) in node_addresses {
            if known.get(&node).is_none_or(|entry| entry.is_other || entry.place != place) {
                tracing::info!(target: LOG_TARGET, %node, %place, "found");
                known.insert(node, Entry::new(place, &self.names));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_others_replaces_earlier_entries_but_not_the_fixed_list() {
        let at = |node, port| (NodeId(node), format!("127.0.0.1:{port}").parse::<NodeAddress>().expect("a place"));
        let directory = Directory::fixed([at(1, 10)].into()).expect("a thread");
        let ports = || [1, 2, 3].map(|node| directory.address(NodeId(node), CoreId(0)).map(|found| found.port()));
        directory.set_others([at(1, 11), at(2, 20), at(3, 30)].into());
        assert_eq!(ports(), [Some(10), Some(20), Some(30)]);
        directory.set_others([at(3, 31)].into());
        assert_eq!(ports(), [Some(10), None, Some(31)]);
    }

    #[test]
    fn cores_use_consecutive_ports_and_host_names_are_resolved() {
        let place = |text: &str| text.parse::<NodeAddress>().expect(text);
        let node_addresses = [(NodeId(1), place("10.0.0.1:100 cores=2")), (NodeId(2), place("localhost:200"))];
        let directory = Directory::fixed(node_addresses.into()).expect("a thread");
        assert_eq!(directory.address(NodeId(1), CoreId(1)), Some("10.0.0.1:101".parse().expect("an address")));
        assert_eq!(directory.address(NodeId(1), CoreId(2)), None, "it has two cores");
        assert_eq!(directory.address(NodeId(3), CoreId(0)), None);
        let found = std::iter::repeat_with(|| {
            std::thread::sleep(Duration::from_millis(5));
            directory.address(NodeId(2), CoreId(7))
        });
        let found = found.take(2000).flatten().next().expect("this machine knows itself");
        assert!(found.ip().is_loopback() && found.port() == 207, "{found}");
    }
}
