//! The state that all client connections share, and the server that owns it.

pub(super) mod budget;
pub(super) mod clients;
pub(super) mod counters;
mod server;

pub(super) use server::Server;

use super::commands::client::Store;
use super::credentials::Credentials;
use super::membership::{Membership, Phase};
use super::options::Options;
use super::reply::Reply;
use clients::Clients;
use counters::Counters;
use raftyard_node::settings::Durability;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Limits for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// Maximum number of connections. A further connection gets an error and is closed.
    pub(super) connections_max: usize,
    /// Maximum size of a request.
    pub(super) request_bytes_max: usize,
    /// Maximum number of in-flight requests per connection. Further requests wait in the socket's buffer.
    pub(super) pipeline_max: usize,
    /// Maximum total size of in-flight requests on all connections. Further large requests are rejected.
    pub(super) in_flight_bytes_max: usize,
    /// A connection is closed if the client pauses for this long within a request or while replies wait for it.
    pub(super) client_timeout: Duration,
}

/// The state that all client connections share. It lives as long as the process.
pub(super) struct Frontend {
    pub(super) membership: Arc<Membership>,
    pub(super) limits: Limits,
    pub(super) durability: Durability,
    pub(super) started: Instant,
    pub(super) clients: Arc<Clients>,
    pub(super) counters: Arc<Counters>,
    credentials: RwLock<Arc<Credentials>>,
    groups: RwLock<Option<Arc<Groups>>>,
}

/// The groups of a running node.
pub(super) struct Groups {
    pub(super) store: Arc<Store>,
    /// The store's background work.
    maintenance: JoinHandle<()>,
    detached: AtomicBool,
}

impl Frontend {
    fn new(options: &Options, membership: Arc<Membership>) -> Frontend {
        let counters = Arc::<Counters>::default();
        Frontend {
            membership,
            limits: options.limits,
            durability: options.node.durability,
            started: Instant::now(),
            clients: Arc::new(Clients::new(options.limits.connections_max, Arc::clone(&counters))),
            counters,
            credentials: RwLock::new(Arc::new(options.credentials.clone())),
            groups: RwLock::default(),
        }
    }

    /// The groups, if a node is attached.
    pub(super) fn groups(&self) -> Option<Arc<Groups>> {
        self.groups.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_groups(&self, groups: Option<Arc<Groups>>) {
        let old = std::mem::replace(&mut *self.groups.write().unwrap_or_else(PoisonError::into_inner), groups);
        if let Some(old) = old {
            old.maintenance.abort();
            old.detached.store(true, Ordering::SeqCst);
        }
    }

    /// The reply while no node is attached.
    pub(super) fn unavailable(&self) -> Reply {
        match self.membership.phase() {
            Phase::Waiting(reason) => Reply::error(format!("CLUSTERDOWN {reason}")),
            Phase::Loading | Phase::Serving => Reply::error("LOADING the node is reading its logs: try again soon"),
            Phase::Leaving => Reply::error("CLUSTERDOWN this node is shutting down: connect to another node"),
        }
    }

    pub(super) fn credentials(&self) -> Arc<Credentials> {
        Arc::clone(&self.credentials.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Groups {
    /// Whether the store has been replaced, or the node is shutting down. New requests must not use it then.
    pub(super) fn is_detached(&self) -> bool {
        self.detached.load(Ordering::SeqCst)
    }
}
