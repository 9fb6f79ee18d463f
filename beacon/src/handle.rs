//! The handle of a running beacon: startup, the beacon's thread, and shutdown.

use super::accept::Port;
use super::config::{BeaconConfig, BeaconConfigError};
use super::configuration::{Configuration, Stamp};
use super::driver::{Driver, Publishes, addresses, build_status};
use super::environment::EnvironmentError;
use super::history::History;
use super::listening;
use super::mailbox::{INPUTS_MAX, Mailbox, Publish, Replace};
use super::member::{Address, MemberId};
use super::peers::Peers;
use super::protocol::{Guarded, Protocol, Role, StoreId};
use super::publishers::Publishers;
use super::renewal::{self, Server};
use super::service::{BeaconService, Services};
use super::status::BeaconStatus;
use super::store::{Disk, StoreError};
use super::subscription::{BACKLOG_MAX, Subscription};
use super::tls::{Tls, TlsError};
use bytes::Bytes;
use rustix::thread::{sched_getaffinity, sched_setaffinity};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::num::NonZeroU64;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::Instant;

const LOG_TARGET: &str = "raftyard::beacon::handle";

/// Maximum time that shutdown waits for calls in flight.
const SHUTDOWN_MAX: Duration = Duration::from_secs(1);

/// One member of a cluster that agrees on a leader and on one configuration.
///
/// Dropping a `Beacon` shuts the member down and waits for its thread to exit. The [module
/// documentation](crate) has an example.
#[derive(Debug)]
pub struct Beacon {
    id: MemberId,
    listen: Option<SocketAddr>,
    mailbox: Mailbox,
    taken: broadcast::WeakSender<Configuration>,
    /// Dropping this stops the thread.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<(), StoreError>>>,
}

/// The reason why a beacon failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartBeaconError {
    /// An environment variable is missing or invalid.
    #[error(transparent)]
    Environment(#[from] EnvironmentError),
    /// A setting is invalid.
    #[error(transparent)]
    Config(#[from] BeaconConfigError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A TLS file is unreadable or invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The TLS library rejected the contents of the TLS files.
    #[error(
        "TLS: the certificate, private key and CA certificate are invalid or do not match each other: {}",
        causes(error)
    )]
    TlsRefused {
        /// The error from the TLS library.
        error: io::Error,
    },
    /// The listen address could not be bound.
    #[error("listen = {listen}: {error}{}", match error.kind() {
        io::ErrorKind::AddrNotAvailable => "; set RAFTYARD_BEACON_LISTEN to an address of this host",
        _ => "",
    })]
    Listen {
        /// The listen address.
        listen: SocketAddr,
        /// The error from the operating system.
        error: io::Error,
    },
    /// The host name in the member's address has no IP address that the other members can reach.
    #[error("cannot listen on this member's address {address}: {error}; correct it, or set RAFTYARD_BEACON_LISTEN")]
    Resolve {
        /// The member's address.
        address: Address,
        /// The error of the lookup.
        error: io::Error,
    },
    /// The operating system could not provide a thread, an event loop or random numbers.
    #[error("cannot start the beacon's thread: {0}")]
    System(#[from] io::Error),
}

/// The beacon stopped because of a disk error. The beacon sends no messages after such an error, because its latest
/// state may not be durable.
#[derive(Debug, thiserror::Error)]
#[error("beacon member {id} stopped: {error}")]
pub struct BeaconLost {
    /// The member's id.
    pub id: MemberId,
    /// The disk error.
    pub error: StoreError,
}

impl Beacon {
    /// Starts a member with settings from the environment variables that `docs/beacon.md` lists.
    ///
    /// # Errors
    /// Fails if a variable is missing or invalid, or for the same reasons as [`start`](Beacon::start).
    pub fn from_env() -> Result<Beacon, StartBeaconError> {
        Beacon::start(BeaconConfig::from_env()?)
    }

    /// Starts a member on a dedicated thread. The thread does not inherit the calling thread's CPU affinity. One
    /// process can run several members.
    ///
    /// # Errors
    /// Fails if a setting is invalid, or if the data directory, the TLS files or the listen address cannot be used.
    /// Nothing is left running after an error.
    pub fn start(config: BeaconConfig) -> Result<Beacon, StartBeaconError> {
        config.validate()?;
        let tls = config.tls.as_ref().map(Tls::read).transpose()?;
        // Bind before opening the directory, so that a duplicate start of a member reports the port and creates no files.
        let listeners = listening::bind(&config)?;
        let listen = listeners.first().map(TcpListener::local_addr).transpose()?;
        let (disk, durable) = Disk::open(&config.data_dir, &config.id, StoreId(random()?))?;
        let runtime = OwnRuntime(Some(Builder::new_current_thread().enable_all().build()?));
        let (input, inbox) = mpsc::channel(INPUTS_MAX);
        let started_at = Instant::now();
        let addresses = addresses(&config);
        let protocol = Protocol::new(config.settings(), durable, random()?.get(), Duration::ZERO);
        let (status, watching) = watch::channel(build_status(&protocol, &addresses));
        let (taken, _) = broadcast::channel(BACKLOG_MAX);
        let history = History::new(protocol.durable().configuration.clone());
        let mailbox = Mailbox {
            input: input.clone(),
            status: watching,
            history: history.clone(),
            requires_text: Arc::default(),
            publishers: Arc::new(Publishers::new(&config)),
        };
        let service = BeaconService::new(&mailbox);
        let (renewed, renewals) = watch::channel(None);
        let (server, peers) = {
            // Sockets are bound to the runtime on which they are created.
            let _on_runtime = runtime.enter();
            let refused = |error| StartBeaconError::TlsRefused { error: io::Error::other(error) };
            let peers = Peers::new(&config, tls.as_ref(), input).map_err(refused)?;
            let server = || -> Result<Server, StartBeaconError> {
                let port = Port::new(&listeners, tls.clone())?;
                Ok(Server { port, listeners, service, renewals: renewals.clone() })
            };
            let server = listen.is_some().then(server).transpose()?;
            if let Some((files, tls)) = config.tls.clone().zip(tls) {
                runtime.spawn(renewal::poll_files(files, tls, renewed));
            }
            (server, peers)
        };
        let beacon_taken = taken.downgrade();
        let driver = Driver {
            member: Guarded::new(protocol, disk),
            started_at,
            addresses,
            peers,
            renewals,
            input: inbox,
            status,
            taken,
            history,
            publishes: Publishes::default(),
            logged_at: BTreeMap::new(),
            trouble: None,
        };
        let (stop, stopped) = oneshot::channel();
        let id = config.id.clone();
        let thread = std::thread::Builder::new()
            .name(format!("beacon-{id}"))
            .spawn(move || run(&runtime, driver, server, stopped))?;
        Ok(Beacon { id, listen, mailbox, taken: beacon_taken, stop: Some(stop), thread: Some(thread) })
    }

    /// Returns this member's current role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.mailbox.status.borrow().role
    }

    /// Returns the leader's address, or `None` if no leader is currently known. If this member is the leader, the
    /// result is its own address.
    #[must_use]
    pub fn leader_url(&self) -> Option<String> {
        self.mailbox.status.borrow().leader_url.clone()
    }

    /// Returns this member's current status.
    #[must_use]
    pub fn status(&self) -> BeaconStatus {
        self.mailbox.status.borrow().clone()
    }

    /// Publishes a configuration. Only the leader can publish.
    ///
    /// The returned future completes once a majority has stored the configuration on disk. It yields the new stamp
    /// (term and version).
    pub fn publish(&self, configuration: impl Into<Bytes>) -> Publish {
        self.mailbox.publish(configuration.into())
    }

    /// Publishes a configuration only if `replaces` is still the stamp (term and version) of the current configuration.
    /// Only the leader can publish.
    ///
    /// Use this compare-and-swap instead of [`publish`](Beacon::publish) to avoid overwriting a concurrent change.
    pub fn replace(&self, replaces: Stamp, configuration: impl Into<Bytes>) -> Replace {
        self.mailbox.replace(replaces, configuration.into())
    }

    /// Subscribes to configurations. The subscription yields the current configuration first, then each later one.
    #[must_use]
    pub fn subscribe(&self) -> Subscription {
        // A stopped beacon has no sender. Use a closed channel, so that the subscription ends without waiting.
        let newer = match self.taken.upgrade() {
            Some(taken) => taken.subscribe(),
            None => broadcast::channel(1).1,
        };
        // Read the current configuration after subscribing, so that no configuration is missed in between.
        Subscription::new(self.mailbox.status.borrow().configuration.clone(), newer)
    }

    /// Records that nodes announce their addresses in the configuration. Remote clients may then publish only UTF-8 text.
    pub(super) fn require_text(&self) {
        self.mailbox.requires_text.store(true, Ordering::Relaxed);
    }

    /// Returns the beacon's gRPC services, so that you can add them to your own server.
    #[must_use]
    pub fn services(&self) -> Services {
        BeaconService::new(&self.mailbox).into()
    }

    /// Returns the address on which the beacon listens for the other members, or `None` if it has no port of its own.
    #[must_use]
    pub fn listen_address(&self) -> Option<SocketAddr> {
        self.listen
    }

    /// Returns whether the beacon has stopped because of a disk error. [`shutdown`](Beacon::shutdown) returns that
    /// error.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Shuts the member down and waits for its thread to exit. Pending publications resolve with an error.
    ///
    /// # Errors
    /// Fails if the beacon had already stopped because of a disk error.
    pub fn shutdown(mut self) -> Result<(), BeaconLost> {
        self.stop_and_join()
    }

    fn stop_and_join(&mut self) -> Result<(), BeaconLost> {
        drop(self.stop.take());
        let Some(thread) = self.thread.take() else { return Ok(()) };
        let ended = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        ended.map_err(|error| BeaconLost { id: self.id.clone(), error })
    }
}

impl Drop for Beacon {
    fn drop(&mut self) {
        if std::thread::panicking() {
            return drop(self.stop.take());
        }
        if let Err(lost) = self.stop_and_join() {
            tracing::error!(target: LOG_TARGET, "{lost}");
        }
    }
}

/// A runtime whose drop does not block. A blocking drop panics inside another runtime, where a failed startup may drop it.
/// Elsewhere, it could wait a long time for a DNS lookup.
struct OwnRuntime(Option<Runtime>);

impl Deref for OwnRuntime {
    type Target = Runtime;

    fn deref(&self) -> &Runtime {
        self.0.as_ref().expect("it is there until it is dropped")
    }
}

impl Drop for OwnRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The beacon's thread.
fn run(
    runtime: &OwnRuntime,
    driver: Driver,
    server: Option<Server>,
    stopped: oneshot::Receiver<()>,
) -> Result<(), StoreError> {
    reset_affinity();
    let _span = tracing::error_span!("beacon", member = %driver.member.protocol().id()).entered();
    runtime.block_on(async {
        let (ended, end) = oneshot::channel::<()>();
        let served = server.map(|server| tokio::spawn(server.run(end)));
        let result = driver.run(stopped).await;
        drop(ended);
        if let Some(served) = served {
            // Calls that are still in flight after the timeout are cancelled when the runtime is dropped.
            let _ = tokio::time::timeout(SHUTDOWN_MAX, served).await;
        }
        result
    })
}

/// Resets the thread's CPU affinity to that of the process's main thread. A thread inherits the affinity of its creator, which
/// may be pinned to a core's CPU. The beacon would then have to compete with that core.
fn reset_affinity() {
    let process = rustix::process::getpid();
    if let Err(error) = sched_getaffinity(Some(process)).and_then(|cpus| sched_setaffinity(None, &cpus)) {
        tracing::debug!(target: LOG_TARGET, "cannot reset the CPU affinity of the beacon's thread: {error}");
    }
}

fn random() -> io::Result<NonZeroU64> {
    let mut bytes = [0; 8];
    let got = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    // `getrandom` never returns a partial result for up to 256 bytes.
    assert_eq!(got, bytes.len(), "getrandom gives small requests whole");
    // Zero is reserved, so map it to another value.
    Ok(NonZeroU64::new(u64::from_le_bytes(bytes)).unwrap_or(NonZeroU64::MAX))
}

/// Formats an error and its sources as one line, because tonic's top-level errors have little detail.
pub(super) fn causes(error: &(dyn Error + 'static)) -> String {
    chain(error).map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Iterates over an error and its chain of sources.
pub(super) fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}
