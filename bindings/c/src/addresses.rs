//! The table of the peers' addresses. The cores read it, so they never call a foreign resolver.

use crate::lock;
use raftyard_node::NodeId;
use raftyard_node::cores::CoreId;
use raftyard_node::settings::{AddressBook, HostPort, Resolver};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// A node is reported at most once in this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of reports that wait for the subscriber.
const REPORTS_MAX: usize = 1024;

pub(crate) struct Addresses {
    book: AddressBook,
    /// The nodes in the option `peers`, which are never reported.
    configured: BTreeSet<NodeId>,
    reports: Mutex<Reports>,
}

struct Reports {
    subscriber: Option<flume::Sender<NodeId>>,
    reported: BTreeSet<NodeId>,
    reported_since: Instant,
}

impl Addresses {
    pub(crate) fn new(peers: BTreeMap<NodeId, HostPort>) -> Addresses {
        let reports = Reports { subscriber: None, reported: BTreeSet::new(), reported_since: Instant::now() };
        let configured = peers.keys().copied().collect();

        Addresses { book: AddressBook::new(peers), configured, reports: Mutex::new(reports) }
    }

    pub(crate) fn set(&self, node: NodeId, address: HostPort) {
        self.book.set(node, address);
    }

    /// Returns the nodes whose addresses are missing or may be outdated from now on, and ends the previous
    /// subscription.
    pub(crate) fn subscribe(&self) -> flume::Receiver<NodeId> {
        let (sender, receiver) = flume::bounded(REPORTS_MAX);
        lock(&self.reports).subscriber = Some(sender);
        receiver
    }

    pub(crate) fn end_subscription(&self) {
        lock(&self.reports).subscriber = None;
    }

    fn report(&self, node: NodeId) {
        let Reports { subscriber, reported, reported_since } = &mut *lock(&self.reports);
        let Some(subscriber) = subscriber.as_ref().filter(|_| !self.configured.contains(&node)) else { return };

        if reported_since.elapsed() >= REPORT_INTERVAL {
            reported.clear();
            *reported_since = Instant::now();
        }
        if reported.insert(node) {
            // A later lookup repeats a report that is dropped.
            let _ = subscriber.try_send(node);
        }
    }
}

impl Resolver for Addresses {
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        let address = self.book.address(node, core);
        if address.is_none() && !node.is_placeholder() {
            self.report(node);
        }
        address
    }

    /// A core calls this for each connection attempt.
    fn addresses(&self, node: NodeId, core: CoreId) -> Vec<SocketAddr> {
        self.report(node);
        self.book.addresses(node, core)
    }
}
