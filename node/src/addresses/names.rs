//! Resolves host names in the background, and remembers the results.
//!
//! Each lookup has a separate thread, so a name whose server does not respond delays no other name and no shutdown.
//! A dispatcher starts these threads, because a thread that a core starts would inherit the core's CPU.

use super::HostPort;
use raftyard_runtime::sync::lock;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Weak, mpsc};
use std::time::{Duration, Instant};
use std::{fmt, io, thread};

/// Maximum number of names that are remembered, and therefore of lookups in flight.
const NAMES_MAX: usize = 4096;
/// Minimum time between two lookups of one name.
const LOOKUP_PAUSE: Duration = Duration::from_millis(250);
/// How long [`NameCache::prefetch`] waits.
const PREFETCH_TIMEOUT: Duration = Duration::from_secs(1);

type Source = Box<dyn Fn(&HostPort) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// The last known addresses of host names. It starts no thread until it is given a name.
#[derive(Clone)]
pub struct NameCache(Arc<Shared>);

// Public types that contain a cache have these traits. The source runs outside the lock, so its panic corrupts nothing.
impl UnwindSafe for NameCache {}
impl RefUnwindSafe for NameCache {}

/// What is known about an address.
#[derive(Clone, Debug, Default)]
pub struct Lookup {
    /// The result of the last successful lookup.
    pub addresses: Vec<SocketAddr>,
    /// Why the last lookup has failed.
    pub error: Option<String>,
    /// Whether a lookup is in flight.
    pub is_pending: bool,
}

struct Shared {
    source: Source,
    has_threads: bool,
    state: Mutex<State>,
    finished: Condvar,
}

#[derive(Default)]
struct State {
    entries: BTreeMap<HostPort, Entry>,
    dispatcher: Option<mpsc::Sender<HostPort>>,
}

#[derive(Default)]
struct Entry {
    lookup: Lookup,
    finished_at: Option<Instant>,
}

impl NameCache {
    /// Returns a cache for simulations, which calls `source` at once and on the caller's thread.
    pub fn simulated(source: impl Fn(&HostPort) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> NameCache {
        NameCache::new(Box::new(source), false)
    }

    pub(super) fn new(source: Source, has_threads: bool) -> NameCache {
        NameCache(Arc::new(Shared { source, has_threads, state: Mutex::default(), finished: Condvar::new() }))
    }

    /// Returns what is known, without starting a lookup.
    #[must_use]
    pub fn get(&self, address: &HostPort) -> Lookup {
        match address.socket_addr() {
            Some(address) => Lookup { addresses: vec![address], ..Lookup::default() },
            None => self.0.state().entries.get(address).map(|entry| entry.lookup.clone()).unwrap_or_default(),
        }
    }

    /// Starts a lookup unless one is in flight, and returns the last known addresses. It never blocks.
    pub fn refresh(&self, address: &HostPort) -> Vec<SocketAddr> {
        let known = self.get(address).addresses;
        if address.socket_addr().is_some() || !self.0.state().begin(address) {
            return known;
        }

        if !self.0.has_threads {
            self.0.finish(address, (self.0.source)(address));
        } else if let Err(error) = self.dispatch(address) {
            self.0.finish(address, Err(error));
        }
        known
    }

    /// Starts lookups, and blocks for at most a second until each name has been looked up once.
    pub fn prefetch(&self, addresses: &[HostPort]) {
        for address in addresses {
            self.refresh(address);
        }

        let is_waiting = |state: &mut State| {
            addresses.iter().filter_map(|address| state.entries.get(address)).any(|entry| entry.finished_at.is_none())
        };
        drop(self.0.finished.wait_timeout_while(self.0.state(), PREFETCH_TIMEOUT, is_waiting));
    }

    fn dispatch(&self, name: &HostPort) -> io::Result<()> {
        let mut state = self.0.state();
        let dispatcher = match state.dispatcher.take() {
            Some(dispatcher) => dispatcher,
            None => {
                let (sender, names) = mpsc::channel();
                let shared = Arc::downgrade(&self.0);
                spawn(move || run_dispatcher(&shared, &names))?;
                sender
            }
        };

        state.dispatcher.insert(dispatcher).send(name.clone()).map_err(io::Error::other)
    }
}

impl Default for NameCache {
    fn default() -> NameCache {
        NameCache::new(Box::new(HostPort::resolve), true)
    }
}

impl fmt::Debug for NameCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NameCache")
    }
}

impl Lookup {
    /// Returns the addresses, or none if the name no longer resolves.
    #[must_use]
    pub fn current(self) -> Vec<SocketAddr> {
        if self.error.is_none() { self.addresses } else { Vec::new() }
    }
}

impl State {
    /// Marks a lookup as in flight. Returns false if it already is, or if there is no space for it.
    fn begin(&mut self, name: &HostPort) -> bool {
        if self.entries.len() >= NAMES_MAX && !self.entries.contains_key(name) {
            let idle = self.entries.iter().filter(|(_, entry)| !entry.lookup.is_pending);
            let oldest = idle.min_by_key(|(_, entry)| entry.finished_at).map(|(name, _)| name.clone());
            let Some(oldest) = oldest else { return false };
            self.entries.remove(&oldest);
        }

        let entry = self.entries.entry(name.clone()).or_default();
        !std::mem::replace(&mut entry.lookup.is_pending, true)
    }
}

impl Shared {
    fn look_up(&self, name: &HostPort) {
        let finished_at = self.state().entries.get(name).and_then(|entry| entry.finished_at);
        if let Some(finished_at) = finished_at {
            thread::sleep(LOOKUP_PAUSE.saturating_sub(finished_at.elapsed()));
        }

        self.finish(name, (self.source)(name));
    }

    /// A failed lookup keeps the earlier addresses, so that an outage of DNS does not separate the nodes.
    fn finish(&self, name: &HostPort, result: io::Result<Vec<SocketAddr>>) {
        let mut state = self.state();
        let Some(entry) = state.entries.get_mut(name) else { return };

        let error = result.as_ref().err().map(io::Error::to_string);
        let new_error = error.clone().filter(|_| entry.lookup.error.is_none());
        let addresses = result.unwrap_or_else(|_| std::mem::take(&mut entry.lookup.addresses));
        *entry = Entry { lookup: Lookup { addresses, error, is_pending: false }, finished_at: Some(Instant::now()) };

        // The cores take this lock, and logging may block.
        drop(state);
        self.finished.notify_all();

        if let Some(error) = new_error {
            tracing::warn!("cannot resolve {name}, and will try again: {error}");
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// Runs until the cache is dropped.
fn run_dispatcher(shared: &Weak<Shared>, names: &mpsc::Receiver<HostPort>) {
    for name in names {
        let Some(shared) = shared.upgrade() else { return };
        let cache = Arc::clone(&shared);
        let wanted = name.clone();

        if let Err(error) = spawn(move || cache.look_up(&wanted)) {
            shared.finish(&name, Err(error));
        }
    }
}

fn spawn(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name("raftyard-dns".to_owned()).spawn(work).map(drop)
}
