//! Tracks the open connections and enforces their limits.
//!
//! Other nodes and `raftyard cluster` also use the client port, and must be able to connect when clients have used up
//! `connections_max`. A connection beyond the limit is therefore rejected only when its first command shows that it is
//! a client.

use super::counters::Counters;
use crate::reply::{Reply, Version};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Instant;

/// Maximum number of connections from nodes and operators, in addition to client connections.
const CONTROL_MAX: usize = 128;
/// Maximum number of connections beyond the limit that are waiting for their first command. A further connection closes
/// the oldest.
const EXCESS_MAX: usize = 64;
/// Maximum number of connections beyond `connections_max`.
pub(crate) const RESERVE: usize = CONTROL_MAX + EXCESS_MAX;

/// Which limit a connection counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    Client,
    /// The connection has sent only `AUTH` and `RAFTYARD`.
    Control,
    /// The connection arrived when the client limit had been reached.
    Excess,
}

/// All open connections.
#[derive(Debug)]
pub(crate) struct Clients {
    connections_max: usize,
    counters: Arc<Counters>,
    open: Mutex<Open>,
}

#[derive(Debug, Default)]
struct Open {
    all: BTreeMap<u64, Arc<Client>>,
    control: BTreeSet<u64>,
    excess: BTreeSet<u64>,
}

/// The state of a connection that other threads can see.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) address: SocketAddr,
    pub(crate) local_address: SocketAddr,
    /// The core whose port accepted the connection.
    pub(crate) core: Option<u16>,
    pub(crate) connected: Instant,
    /// The connection's age in seconds when it last sent or received data.
    pub(crate) active_age: AtomicU64,
    /// Whether a reply is pending.
    pub(crate) busy: AtomicBool,
    killed: AtomicBool,
    details: Mutex<Details>,
}

/// The properties of a connection that rarely change.
#[derive(Debug, Default)]
pub(crate) struct Details {
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) version: Version,
    pub(crate) reads_anywhere: bool,
    /// The number of commands in its open transaction.
    pub(crate) queued: Option<usize>,
    pub(crate) last_command: Option<&'static str>,
    /// Wakes the connection's task.
    pub(crate) waker: Option<Waker>,
}

/// A connection's entry among the open ones, removed when this is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    clients: Arc<Clients>,
    pub(crate) client: Arc<Client>,
    class: Class,
}

impl Clients {
    pub(super) fn new(connections_max: usize, counters: Arc<Counters>) -> Clients {
        Clients { connections_max, counters, open: Mutex::default() }
    }

    pub(crate) fn admit(
        self: &Arc<Clients>,
        address: SocketAddr,
        local_address: SocketAddr,
        core: Option<u16>,
    ) -> Permit {
        let client = Arc::new(Client {
            id: self.counters.accepted.fetch_add(1, Relaxed) + 1,
            address,
            local_address,
            core,
            connected: Instant::now(),
            active_age: AtomicU64::new(0),
            busy: AtomicBool::new(false),
            killed: AtomicBool::new(false),
            details: Mutex::default(),
        });
        let mut open = self.open();
        open.all.insert(client.id, Arc::clone(&client));
        let class = [Class::Client, Class::Excess].into_iter().find(|class| self.enter(&mut open, client.id, *class));
        Permit { clients: Arc::clone(self), client, class: class.expect("an excess connection makes room") }
    }

    /// The connections of clients, oldest first.
    pub(crate) fn list(&self) -> Vec<Arc<Client>> {
        let open = self.open();
        let is_client = |id| !open.control.contains(&id) && !open.excess.contains(&id);
        open.all.values().filter(|client| is_client(client.id) && !client.is_killed()).cloned().collect()
    }

    /// Counts a client that exceeds the connection limit, and returns the error for it.
    pub(crate) fn reject(&self) -> Reply {
        self.counters.rejected.fetch_add(1, Relaxed);
        Reply::error(format!("ERR max number of clients reached: {} (connections_max)", self.connections_max))
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(&self, open: &mut Open, id: u64, class: Class) -> bool {
        match class {
            Class::Client => {
                let add = |count| (count < self.connections_max).then_some(count + 1);
                self.counters.connections.try_update(Relaxed, Relaxed, add).is_ok()
            }
            Class::Control => open.control.len() < CONTROL_MAX && open.control.insert(id),
            Class::Excess => {
                if open.excess.len() >= EXCESS_MAX
                    && let Some(oldest) = open.excess.pop_first()
                {
                    open.all[&oldest].kill();
                }
                open.excess.insert(id)
            }
        }
    }

    fn leave(&self, open: &mut Open, id: u64, class: Class) {
        match class {
            Class::Client => _ = self.counters.connections.fetch_sub(1, Relaxed),
            Class::Control => _ = open.control.remove(&id),
            Class::Excess => _ = open.excess.remove(&id),
        }
    }
}

impl Client {
    pub(crate) fn details(&self) -> MutexGuard<'_, Details> {
        self.details.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the connection without waiting for its requests.
    pub(crate) fn kill(&self) {
        self.killed.store(true, SeqCst);
        let waker = self.details().waker.take();
        waker.into_iter().for_each(Waker::wake);
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.killed.load(SeqCst)
    }
}

impl Permit {
    pub(crate) fn class(&self) -> Class {
        self.class
    }

    /// Moves the connection to a class. Returns false if that class is full.
    pub(crate) fn move_to(&mut self, class: Class) -> bool {
        if class != self.class {
            let mut open = self.clients.open();
            if self.clients.enter(&mut open, self.client.id, class) {
                self.clients.leave(&mut open, self.client.id, std::mem::replace(&mut self.class, class));
            }
        }
        class == self.class
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.client.busy.store(false, SeqCst);
        self.client.details().waker = None;
        let mut open = self.clients.open();
        self.clients.leave(&mut open, self.client.id, self.class);
        open.all.remove(&self.client.id);
    }
}
