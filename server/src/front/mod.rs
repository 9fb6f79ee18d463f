//! The state that all client connections share.

pub(super) mod budget;
pub(super) mod clients;
pub(super) mod counters;

use super::commands::client::Store;
use super::credentials::Credentials;
use super::membership::{Phase, ServerMembership};
use super::options::{Limits, Options};
use super::reply::Reply;
use clients::Clients;
use counters::Counters;
use raftyard_node::settings::Durability;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Instant;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// The state that all client connections share. It lives as long as the process.
pub(super) struct Frontend {
    pub(super) membership: Arc<ServerMembership>,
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
    pub(super) fn new(options: &Options, membership: Arc<ServerMembership>) -> Frontend {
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

    /// Replaces the groups, and stops the background work of the previous groups.
    pub(super) fn set_groups(&self, groups: Option<Arc<Groups>>) {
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

    pub(super) fn set_credentials(&self, credentials: Credentials) {
        *self.credentials.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(credentials);
    }
}

impl Groups {
    /// Starts the store's background work on `runtime`.
    pub(super) fn start(store: Arc<Store>, runtime: &Handle) -> Groups {
        let maintenance = runtime.spawn(Arc::clone(&store).maintain());
        Groups { store, maintenance, detached: AtomicBool::new(false) }
    }

    /// Whether the store has been replaced, or the node is shutting down. New requests must not use it then.
    pub(super) fn is_detached(&self) -> bool {
        self.detached.load(Ordering::SeqCst)
    }
}
