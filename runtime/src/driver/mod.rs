//! The driver of a core: a thread that moves bytes, completions and wake-ups between the kernel and the synchronous
//! [`Core`](crate::core::Core). All decisions are made by the core. One iteration of the driver's event loop is called
//! a turn.
//!
//! The driver owns the ring that the core sleeps on, its sockets and its log's device, all on the core's own thread.
//! The node starts and stops the driver.

mod addresses;
pub mod baseline;
mod batching;
pub mod clock;
mod error;
#[cfg(feature = "executor")]
pub(crate) mod fibers;
mod incoming;
mod link;
mod listener;
#[cfg(feature = "executor")]
pub(crate) mod local;
pub mod memory;
mod notifier;
mod opening;
mod outgoing;
mod pace;
mod polling;
mod ring;
mod socket;
mod state;
#[cfg(feature = "executor")]
mod tasks;
mod thread;
#[cfg(feature = "tls")]
pub mod tls;
mod turn;
#[cfg(feature = "executor")]
mod watchdog;
mod yielding;

pub use error::{CoreLost, StartError};

use crate::core::CoreConfig;
use crate::core::CoreLayout;
use crate::core::port::CoreId;
use crate::cores::Cores;
use crate::group::StateMachineFactory;
use crate::mailbox::Mailbox;
use crate::off_core::OpeningThread;
use crate::trace::Trace;
use opening::Opening;
use raftyard_raft::NodeId;
use raftyard_storage::device::{IoDriver, VolumeGauge};
use raftyard_storage::io::WalId;
use raftyard_storage::wal::{Places, Settled, WalConfig};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

/// The core that owns the node's port.
const FIRST_CORE: CoreId = CoreId(0);

/// Looks up the network addresses of other nodes.
pub trait Resolver: Send + Sync {
    /// Returns the address at which a core of another node listens, if known. This is called on a core's thread, so it
    /// must not block.
    ///
    /// All cores of a node are reachable at the address of its core 0. The node asks for another core only if the peer
    /// runs release 0.1.5.
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr>;

    /// Returns all addresses at which the core may listen, such as all addresses of a DNS name. The order must be
    /// stable. When a connection attempt fails, the node tries the next address. The default returns only
    /// [`address`](Resolver::address).
    fn addresses(&self, node: NodeId, core: CoreId) -> Vec<SocketAddr> {
        self.address(node, core).into_iter().collect()
    }
}

impl std::fmt::Debug for dyn Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

/// Maps each node to the address at which it listens.
impl Resolver for BTreeMap<NodeId, SocketAddr> {
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        address_of_core(*self.get(&node)?, core)
    }
}

/// Returns the address of a core in release 0.1.5, which has one consecutive port per core. `first` is the node's
/// address. Returns `None` if the port number would overflow.
#[must_use]
pub fn address_of_core(first: SocketAddr, core: CoreId) -> Option<SocketAddr> {
    let port = first.port().checked_add(core.0)?;
    Some(SocketAddr::new(first.ip(), port))
}

/// Everything that the driver needs to start a core on this host.
pub struct CoreStart {
    /// The configuration of the core itself.
    pub config: CoreConfig,
    /// The configuration of its log.
    pub wal: WalConfig,
    /// Measures the volume of its log. `None` means that the volume does not limit the log.
    pub volume: Option<VolumeGauge>,
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The address at which the node listens for peers. With port 0 the system chooses the port.
    pub listen: SocketAddr,
    /// Finds the addresses of peers.
    pub resolver: Arc<dyn Resolver>,
    /// The CPU to pin the thread to; `None` lets the system choose and move it.
    pub pin: Option<usize>,
    /// Creates the application's state machines.
    pub machines: Arc<dyn StateMachineFactory>,
    /// How long connecting to a peer may take.
    pub connect_timeout: Duration,
    /// A random number that seeds election time-outs and the log's salts.
    pub seed: u64,
    /// Receives timestamps of proposals.
    pub trace: Option<Trace>,
    /// Maximum time that [`opened`] waits for the engine of one group. `None` means no limit.
    pub engine_open_timeout: Option<Duration>,
    /// How long the core keeps polling after its last input before it sleeps. Zero disables busy-polling.
    pub busy_poll: Duration,
    /// Whether the node binds no port, and gets its connections through [`Accept`](crate::request::Request::Accept).
    pub external_listener: bool,
    /// The core's I/O driver. `Auto` falls back only if the core cannot create its ring.
    pub io_driver: IoDriver,
    /// The certificates for connections with other nodes.
    #[cfg(feature = "tls")]
    pub tls: Option<tls::NodeTls>,
}

/// A core that is opening its log.
#[derive(Debug)]
pub struct CoreStarting {
    report: mpsc::Receiver<Result<Stage, StartError>>,
    go: mpsc::SyncSender<StartupCommand>,
    /// Accepts requests as soon as the core is open. The core processes them when it serves.
    mailbox: Option<Arc<Mailbox>>,
    opening: Arc<Opening>,
    layout: CoreLayout,
    thread: JoinHandle<Result<(), CoreLost>>,
}

/// A core that is serving.
#[derive(Debug)]
pub struct CoreRunning {
    /// Accepts requests from any thread.
    pub mailbox: Arc<Mailbox>,
    /// The address at which the node listens. Only the first core knows a port that the system has chosen.
    pub address: SocketAddr,
    /// The driver that the core uses, or `None` if the core runs in memory.
    pub io_driver: Option<IoDriver>,
    thread: JoinHandle<Result<(), CoreLost>>,
}

/// The stages of a starting core, as it reports them.
#[derive(Debug)]
enum Stage {
    /// Its log is open. The logs of all cores must be compared to find out which core has which group.
    Read(Places),
    /// Its groups are open, and it waits for [`StartupCommand::Serve`].
    Opened { may_have_lost_replicas: bool, mailbox: Arc<Mailbox> },
    /// It is serving.
    Serves(Ready),
}

/// Instructions to a core that is starting.
enum StartupCommand {
    /// The assignment of groups to cores.
    Settled(Arc<Settled>),
    /// Start serving as one of `cores`.
    Serve { may_have_lost_replicas: bool, cores: Arc<Cores> },
}

/// Reported by a core when it is serving.
#[derive(Debug)]
struct Ready {
    mailbox: Arc<Mailbox>,
    address: SocketAddr,
    io_driver: IoDriver,
}

/// Opens a core on a dedicated thread. The core does not serve yet. Some data, such as the manifest of a new node, must be
/// durable before any core of the node contacts a peer. Write that data between [`opened`] and [`CoreStarting::serve`]. If
/// the result is dropped, the core stops.
///
/// # Errors
/// Fails if the thread cannot be started. [`opened`] reports all other errors.
pub fn start(start: CoreStart) -> Result<CoreStarting, StartError> {
    let (reporter, report) = mpsc::sync_channel(2);
    let (go, gone) = mpsc::sync_channel(1);
    let name = format!("raftyard-{}-{}", start.config.node, start.config.core.0);
    let opening = Arc::new(Opening::new(start.machines.apply_threads().and(start.engine_open_timeout)));
    let shared = Arc::clone(&opening);
    let layout = start.config.layout();
    let opening_thread = OpeningThread::start(&start.machines, start.config.core.0).map_err(StartError::Thread)?;
    let thread = std::thread::Builder::new()
        .name(name)
        .spawn(move || opening_thread.serve(|| thread::run(start, shared, &reporter, &gone)))
        .map_err(StartError::Thread)?;
    Ok(CoreStarting { report, go, mailbox: None, opening, layout, thread })
}

/// Waits until all cores of a node are open. The logs are opened and compared first, so that each group is on exactly one
/// core. The groups are opened next. Returns whether a log has lost records without knowing which groups they belonged to.
/// If so, the node may have lost replicas without a trace. The caller must record this in the manifest before any core
/// serves.
///
/// # Errors
/// Fails if a core cannot be opened. The caller must then [abandon](CoreStarting::abandon) all cores.
pub fn opened(cores: &mut [CoreStarting]) -> Result<bool, StartError> {
    let mut logs = Vec::with_capacity(cores.len());
    // Wait for all cores, so that the error is always that of the first core that failed.
    let read: Vec<_> = cores.iter().map(CoreStarting::report).collect();
    for stage in read {
        if let Stage::Read(places) = stage? {
            logs.push(places);
        }
    }
    let home = |group| WalId(cores[0].layout.core_of(group).0);
    let settled = Arc::new(Settled::compare(&logs).with_displaced(&logs, &home));
    for core in cores.iter() {
        // If the thread has exited, it has reported the reason or panicked.
        let _ = core.go.send(StartupCommand::Settled(Arc::clone(&settled)));
    }
    let mut lost = false;
    let opened: Vec<_> = cores.iter().map(CoreStarting::report).collect();
    for (core, stage) in cores.iter_mut().zip(opened) {
        if let Stage::Opened { may_have_lost_replicas, mailbox } = stage? {
            lost |= may_have_lost_replicas;
            core.mailbox = Some(mailbox);
        }
    }
    Ok(lost)
}

/// Returns the mailboxes of a node's cores. All of the cores must be [`opened`].
///
/// # Panics
/// Panics if a core is not open.
#[must_use]
pub fn cores(starting: &[CoreStarting]) -> Arc<Cores> {
    let mailboxes = starting.iter().map(|core| Arc::clone(core.mailbox.as_ref().expect("all cores must be open")));
    Arc::new(Cores::new(mailboxes.collect()).with_layout(starting[0].layout))
}

impl CoreStarting {
    fn report(&self) -> Result<Stage, StartError> {
        loop {
            match self.report.recv_timeout(self.opening.time_left()?) {
                Ok(stage) => return stage,
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => return Err(StartError::Panicked),
            }
        }
    }

    /// Returns whether an engine has exceeded [`CoreStart::engine_open_timeout`] and still has not returned. In that case
    /// [`abandon`](CoreStarting::abandon) blocks until the engine returns.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.opening.time_left().is_err()
    }

    /// Tells an [`opened`] core to start serving as one of the node's [`cores`], and waits until it has started. If
    /// `may_have_lost_replicas` is set, the node creates no new groups and only joins existing ones.
    ///
    /// # Errors
    /// Fails if the core could not start serving.
    pub fn serve(self, may_have_lost_replicas: bool, cores: &Arc<Cores>) -> Result<CoreRunning, StartError> {
        // If the thread has exited, it has reported the reason or panicked.
        let _ = self.go.send(StartupCommand::Serve { may_have_lost_replicas, cores: Arc::clone(cores) });
        loop {
            if let Stage::Serves(Ready { mailbox, address, io_driver }) = self.report()? {
                return Ok(CoreRunning { mailbox, address, io_driver: Some(io_driver), thread: self.thread });
            }
        }
    }
}

impl CoreStarting {
    /// Stops the core before it serves, and waits until its files are closed.
    pub fn abandon(self) {
        drop(self.go);
        drop(self.thread.join());
    }
}

impl CoreRunning {
    /// Asks the core to complete its in-flight work and stop. To shut down several cores, call this for all of them
    /// before the first [`join`](Self::join).
    pub fn shut_down(&self) {
        // The reply is not needed, because `join` waits for the thread to exit.
        drop(self.mailbox.shut_down());
    }

    /// Returns whether the core's thread has exited, for any reason.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }

    /// Waits until the core's thread has exited.
    ///
    /// # Errors
    /// Fails if the core stopped without a shutdown request.
    pub fn join(self) -> Result<(), CoreLost> {
        self.thread.join().unwrap_or(Err(CoreLost::ThreadPanicked))
    }
}

/// Tries to pin a temporary thread to the CPU of each core. An isolated CPU works, although [`cpus`] lacks it.
///
/// # Errors
/// Fails with the error that the first such core would have at its start.
pub fn check_pins(cpus: &[usize]) -> Result<(), StartError> {
    let pin_all = || (0..).zip(cpus).try_for_each(|(core, cpu)| thread::pin(CoreId(core), Some(*cpu)));

    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, pin_all).map_err(StartError::Thread)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns the CPUs that this process may use, in the order in which cores are pinned to them.
#[must_use]
pub fn cpus() -> Vec<usize> {
    core_affinity::get_core_ids().unwrap_or_default().into_iter().map(|cpu| cpu.id).collect()
}
