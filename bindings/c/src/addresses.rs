//! The table of the peers' addresses. The cores read it, so they never call a foreign resolver.

use crate::lock;
use raftyard_node::NodeId;
use raftyard_node::cores::CoreId;
use raftyard_node::settings::Resolver;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A missing address is reported at most once in this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of reports that wait for the subscriber.
const REPORTS_MAX: usize = 1024;

pub(crate) struct Addresses(Mutex<State>);

struct State {
    peers: BTreeMap<NodeId, SocketAddr>,
    subscriber: Option<flume::Sender<NodeId>>,
    reported: BTreeSet<NodeId>,
    reported_since: Instant,
}

impl Addresses {
    pub(crate) fn new(peers: BTreeMap<NodeId, SocketAddr>) -> Addresses {
        Addresses(Mutex::new(State {
            peers,
            subscriber: None,
            reported: BTreeSet::new(),
            reported_since: Instant::now(),
        }))
    }

    pub(crate) fn set(&self, node: NodeId, address: SocketAddr) {
        lock(&self.0).peers.insert(node, address);
    }

    /// Returns the nodes whose addresses are missing from now on, and ends the previous subscription.
    pub(crate) fn subscribe(&self) -> flume::Receiver<NodeId> {
        let (sender, receiver) = flume::bounded(REPORTS_MAX);
        lock(&self.0).subscriber = Some(sender);
        receiver
    }

    pub(crate) fn end_subscription(&self) {
        lock(&self.0).subscriber = None;
    }
}

impl Resolver for Addresses {
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        let State { peers, subscriber, reported, reported_since } = &mut *lock(&self.0);
        if let Some(subscriber) = subscriber.as_ref().filter(|_| !peers.contains_key(&node)) {
            if reported_since.elapsed() >= REPORT_INTERVAL {
                (*reported, *reported_since) = (BTreeSet::new(), Instant::now());
            }
            if reported.insert(node) {
                // A later lookup repeats a report that is dropped.
                let _ = subscriber.try_send(node);
            }
        }
        peers.address(node, core)
    }
}

/// Parses `HOST:PORT`, and may block to resolve a name. It prefers IPv4, so that all nodes choose the same address of a
/// name.
pub(crate) fn resolve(text: &str) -> Result<SocketAddr, String> {
    let found = raftyard_terminal::value::bare(text).to_socket_addrs().map_err(|error| error.to_string());
    let first = found.and_then(|addresses| addresses.min().ok_or_else(|| "the name has no address".to_owned()));
    first.map_err(|reason| format!("an address of the form HOST:PORT, such as 10.0.0.1:7000 ({reason})"))
}
