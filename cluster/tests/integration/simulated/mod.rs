//! Nodes that run on the test's thread, with a simulated clock. Time passes only while the test waits, so the host's
//! speed cannot change a result.
//!
//! Nothing may block. Use [`WaitOn::wait_on`] instead of `wait`, and stores that neither sleep nor hang.

mod batches;
mod clock;
mod network;

pub(crate) use batches::BatchCost;

use batches::Batches;
use clock::Clock;
use futures_util::FutureExt;
use network::{Delivery, Network};
use raftyard_cluster::simulation::{BoxFuture, Environment, NodeSetup, PreparedCluster};
use raftyard_cluster::testing::MemoryStore;
use raftyard_cluster::{Cluster, ClusterConfig, ClusterStatus, PartitionStore};
use raftyard_node::label::{Label, Provenance};
use raftyard_node::service::NameCache;
use raftyard_node::settings::HostPort;
use raftyard_node::{Node, NodeId};
use raftyard_raft::Instant;
use raftyard_runtime::core::jobs::{Done, Job};
use raftyard_runtime::core::port::{CoreId, Input, Output};
use raftyard_runtime::cores::Cores;
use raftyard_runtime::engine::ApplyThreads;
use raftyard_runtime::mailbox::Mailbox;
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::io::WalId;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{StoreId, Wal, WalConfig};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

/// Each node has one turn in this time.
const STEP: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(120);
const NODES_MAX: u64 = 5;
const CORE: CoreId = CoreId(0);
const ENTRY_BYTES_MAX: usize = 64 << 10;
const SEGMENT_BYTES: u64 = 1 << 20;
const MAILBOX_MAX: usize = 8192;

thread_local! {
    static JOB_DELAY: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// How far the clock is set back, so that a batch that runs at its end appears to have taken time.
    static CLOCK_LAG: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// A store calls this in its commit if its [cost is measured](BatchCost::is_measured).
pub(crate) fn catch_up_clock() {
    CLOCK_LAG.take();
}

/// A store calls this to delay the result of the command, query or measurement that it is working on.
pub(crate) fn delay_job(delay: Duration) {
    JOB_DELAY.set(JOB_DELAY.get() + delay);
}

/// Runs a test's nodes while the test waits.
pub(crate) trait Driver {
    fn finish<F: Future>(&self, future: F) -> F::Output;

    #[track_caller]
    fn eventually<T>(&self, description: &str, poll: impl FnMut() -> Option<T>) -> T;

    #[track_caller]
    fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        self.eventually(description, || condition().then_some(()));
    }

    /// Waits until the cluster is settled and has an identity, and its status meets a condition.
    #[track_caller]
    fn settled(&self, node: &Cluster, description: &str, holds: impl Fn(&ClusterStatus) -> bool) -> ClusterStatus {
        let is_ready = |status: &ClusterStatus| status.is_settled && status.identity.is_some() && holds(status);
        self.eventually(description, || self.finish(node.status()).ok().filter(is_ready))
    }
}

pub(crate) trait WaitOn: Future + Sized {
    fn wait_on(self, driver: &impl Driver) -> Self::Output {
        driver.finish(self)
    }
}

impl<F: Future> WaitOn for F {}

/// The nodes have the timeouts and limits of a `TestCluster`.
#[derive(Default)]
pub(crate) struct Simulation {
    clock: Arc<Clock>,
    processes: RefCell<BTreeMap<u64, Process>>,
    /// The disks of the nodes that have stopped.
    disks: RefCell<BTreeMap<u64, Disk>>,
    network: RefCell<Network>,
    dns: Arc<Mutex<BTreeMap<HostPort, Option<SocketAddr>>>>,
    /// The nodes that open with a lower limit than [`ENTRY_BYTES_MAX`].
    pub(crate) entry_bytes_max: BTreeMap<u64, usize>,
    /// Whether the nodes that open from now on have the format of release 0.1.5.
    pub(crate) has_format_3: bool,
    pub(crate) applies_one_entry_per_job: bool,
    /// Whether the nodes have the election timeouts of a real node.
    pub(crate) has_default_timeouts: bool,
    pub(crate) retain_bytes_per_core: Option<u64>,
}

impl Simulation {
    pub(crate) fn open(&self, id: u64, config: &ClusterConfig, store: &(impl PartitionStore + Clone)) -> Cluster {
        let boot = self.clock.nonce();
        let mut disk = self.disks.borrow_mut().remove(&id).unwrap_or_else(|| Disk::new(boot));

        let dns = Arc::clone(&self.dns);
        let look_up = move |name: &HostPort| {
            let address = dns.lock().unwrap().get(name).copied().flatten();
            Ok(vec![address.ok_or(ErrorKind::NotFound)?])
        };

        let entry_bytes_max = self.entry_bytes_max.get(&id).copied().unwrap_or(ENTRY_BYTES_MAX);
        let setup = NodeSetup {
            id: NodeId(id),
            entry_bytes_max,
            proposal_timeout: CoreConfig::default().proposal_timeout,
            label: Label::Memory(Arc::clone(&disk.label)),
            resolver: None,
            listen: self.network.borrow().addresses.get(&id).copied(),
            names: NameCache::simulated(look_up),
            nonce: boot,
        };
        let mut prepared = PreparedCluster::new(setup, config.clone(), store.clone()).unwrap();
        if self.has_format_3 {
            assert!(prepared.imitate_previous_release(), "the previous release rejects the store");
        }

        let mut limits = CoreConfig { entry_bytes_max, ..CoreConfig::default() };
        limits.retain_bytes_per_core = self.retain_bytes_per_core;
        if self.applies_one_entry_per_job {
            limits.apply_bytes_max = 1;
        }
        if !self.has_default_timeouts {
            limits.heartbeat_interval = Duration::from_millis(40);
            limits.raft.election_timeout_min = Duration::from_millis(200);
            limits.raft.election_timeout_max = Duration::from_millis(400);
        }
        let core = disk.open_core(id, boot, limits, &prepared, self.clock.instant());
        self.network.borrow_mut().resolvers.insert(id, prepared.resolver());

        let mailboxes = Arc::new(Cores::new(vec![Arc::new(Mailbox::new(MAILBOX_MAX, usize::MAX, || ()))]));
        disk.startups += 1;
        let node = Node::from_mailboxes(NodeId(id), Arc::clone(&mailboxes)).with_startup_rank(disk.startups);
        let (cluster, controller) = prepared.start(node, self.clock.clone());

        let process = Process {
            id,
            core,
            disk,
            mailboxes,
            jobs: VecDeque::new(),
            batch_time: Duration::ZERO,
            last_batch: Instant(0),
            io_time: Duration::ZERO,
            io_results: VecDeque::new(),
            results: VecDeque::new(),
            delayed: Vec::new(),
            batches: Batches::default(),
            controller,
            is_woken: Arc::new(Flag(true.into())),
            stalled_until: Instant(0),
        };
        assert!(self.processes.borrow_mut().insert(id, process).is_none(), "node {id} is already running");
        self.network.borrow_mut().inboxes.insert(id, Vec::new());
        cluster
    }

    pub(crate) fn open_all(&self, nodes: u64, config: &ClusterConfig) -> (Vec<Cluster>, Vec<MemoryStore>) {
        let stores: Vec<_> = (0..nodes).map(|_| MemoryStore::default()).collect();
        let nodes = (1..).zip(&stores).map(|(id, store)| self.open(id, config, store)).collect();
        (nodes, stores)
    }

    /// Gives a node an address. From the first call on, connections go to addresses instead of node ids.
    pub(crate) fn listen(&self, id: u64, address: SocketAddr) {
        let addresses = &mut self.network.borrow_mut().addresses;
        addresses.retain(|_, taken| *taken != address);
        addresses.insert(id, address);
    }

    pub(crate) fn publish(&self, name: HostPort, address: Option<SocketAddr>) {
        self.dns.lock().unwrap().insert(name, address);
    }

    pub(crate) fn kill(&self, id: u64) {
        let process = self.processes.borrow_mut().remove(&id).expect("the node runs");
        self.disks.borrow_mut().insert(id, process.disk);

        let mut network = self.network.borrow_mut();
        network.disconnect(id);
        network.inboxes.remove(&id);
    }

    pub(crate) fn copy_log(&self, id: u64) -> SimDisk {
        self.processes.borrow()[&id].disk.files.copy()
    }

    pub(crate) fn replace_log(&self, id: u64, files: SimDisk) {
        self.disks.borrow_mut().get_mut(&id).expect("the node has stopped").files = files;
    }

    pub(crate) fn erase_disk(&self, id: u64) {
        self.disks.borrow_mut().remove(&id).expect("the node has stopped");
    }

    pub(crate) fn cut_off(&self, id: u64, is_cut_off: bool) {
        let mut network = self.network.borrow_mut();
        if is_cut_off {
            network.cut_off.insert(id);
            network.disconnect(id);
        } else {
            network.cut_off.remove(&id);
        }
    }

    /// Keeps two nodes from reaching each other. The first node also has to reconnect to its other peers.
    pub(crate) fn cut_link(&self, one: u64, other: u64) {
        let mut network = self.network.borrow_mut();
        network.cut_links.extend([(one, other), (other, one)]);
        network.disconnect(one);
    }

    pub(crate) fn restore_links(&self) {
        self.network.borrow_mut().cut_links.clear();
    }

    /// Suspends a node, starting now. Its connections stay open.
    pub(crate) fn stall(&self, id: u64, duration: Duration) {
        self.processes.borrow_mut().get_mut(&id).unwrap().stalled_until = self.clock.instant().after(duration);
    }

    pub(crate) fn slow_down_batches(&self, id: u64, batch_time: Duration) {
        self.processes.borrow_mut().get_mut(&id).unwrap().batch_time = batch_time;
    }

    pub(crate) fn slow_down_log(&self, id: u64, io_time: Duration) {
        self.processes.borrow_mut().get_mut(&id).unwrap().io_time = io_time;
    }

    pub(crate) fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Sets the time of day of all nodes. The monotonic clock does not change.
    pub(crate) fn set_time_of_day(&self, time: Duration) {
        self.clock.set_time_of_day(time);
    }

    /// Makes the batches of a node's store take time. Each batch has all jobs that were waiting when it started.
    pub(crate) fn set_batch_cost(&self, id: u64, cost: BatchCost) {
        self.processes.borrow_mut().get_mut(&id).unwrap().batches.cost = cost;
    }

    /// Lets time pass in which nothing runs.
    pub(crate) fn stall_host(&self, duration: Duration) {
        self.clock.advance(duration);
    }

    /// Returns a function with which a store's call can [stall the host](Simulation::stall_host).
    pub(crate) fn host_stall(&self, duration: Duration) -> Box<dyn Fn() + Send> {
        let clock = Arc::clone(&self.clock);
        Box::new(move || clock.advance(duration))
    }

    pub(crate) fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.clock.sleep(duration)
    }

    pub(crate) fn run_for(&self, duration: Duration) {
        self.finish(self.clock.sleep(duration));
    }

    /// Waits for a future, and calls `event` after `delay`. The call also happens if the future has resolved by then.
    pub(crate) fn interrupt<F: Future>(&self, future: F, delay: Duration, event: impl FnOnce()) -> F::Output {
        let event = self.clock.sleep(delay).map(|()| event());
        self.finish(futures_util::future::join(future, event)).0
    }

    fn step(&self) {
        self.clock.advance(STEP);
        let now = self.clock.instant();
        let mut network = self.network.borrow_mut();

        for process in self.processes.borrow_mut().values_mut().filter(|process| now >= process.stalled_until) {
            process.poll_controller();
            process.handle_inputs(now, &mut network);
            process.execute_outputs(now, &mut network);
            process.run_jobs(now);
            process.results.extend(process.delayed.extract_if(.., |(due, _)| *due <= now).map(|(_, done)| done));
            process.results.extend(process.batches.poll_results(now));
        }
    }
}

impl Driver for Simulation {
    fn finish<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        self.eventually("a result", || future.as_mut().now_or_never())
    }

    fn eventually<T>(&self, description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
        let deadline = self.clock.now() + TIMEOUT;

        loop {
            if let Some(value) = poll() {
                return value;
            }
            assert!(self.clock.now() < deadline, "timed out while waiting for: {description}");
            self.step();
        }
    }
}

struct Disk {
    files: SimDisk,
    id: StoreId,
    label: Arc<Mutex<Provenance>>,
    startups: u16,
}

impl Disk {
    fn new(id: u64) -> Disk {
        Disk { files: SimDisk::new(), id: StoreId(id.into()), label: Arc::default(), startups: 0 }
    }

    fn open_core(&mut self, id: u64, boot: u64, limits: CoreConfig, prepared: &PreparedCluster, now: Instant) -> Core {
        let wal_config = WalConfig {
            initialised: std::mem::replace(&mut self.label.lock().unwrap().is_used, true),
            segment_bytes: SEGMENT_BYTES,
            entry_bytes_max: limits.entry_bytes_max,
            batch_bytes_max: ENTRY_BYTES_MAX,
            batch_groups_max: WalConfig::batch_groups_max_in(SEGMENT_BYTES),
            zero_chunk_bytes: SEGMENT_BYTES,
            ..WalConfig::new(WalId(0))
        };
        let (wal, recovered) = Wal::open(&mut self.files, wal_config, boot).unwrap();

        let config = CoreConfig {
            node: NodeId(id),
            store: self.id,
            boot,
            peers: (1..=NODES_MAX).filter(|peer| *peer != id).map(NodeId).collect(),
            ..limits
        };

        let machines = Arc::new(ApplyThreads::with_store(0, prepared.store()));
        let mut load = |wal: &Wal, group| wal.load_snapshot(&mut self.files, group);
        Core::open(config, wal, recovered, machines, &mut load, now, boot).unwrap()
    }
}

/// A running node.
struct Process {
    id: u64,
    core: Core,
    disk: Disk,
    mailboxes: Arc<Cores>,
    jobs: VecDeque<Job>,
    /// The minimum time between two batches of the store.
    batch_time: Duration,
    last_batch: Instant,
    /// The time of each operation on the log's disk, and the results that are not due yet.
    io_time: Duration,
    io_results: VecDeque<(Instant, Input<'static>)>,
    results: VecDeque<Done>,
    delayed: Vec<(Instant, Done)>,
    batches: Batches,
    controller: BoxFuture<()>,
    is_woken: Arc<Flag>,
    stalled_until: Instant,
}

impl Process {
    fn poll_controller(&mut self) {
        if self.is_woken.0.swap(false, Ordering::Relaxed) {
            let waker = Waker::from(Arc::clone(&self.is_woken));
            assert!(self.controller.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        }
    }

    fn handle_inputs(&mut self, now: Instant, network: &mut Network) {
        for delivery in network.inboxes.get_mut(&self.id).unwrap().drain(..) {
            match delivery {
                Delivery::Input(input) => self.core.handle(now, *input),
                Delivery::Bytes(link, bytes) => self.core.handle(now, Input::Bytes { link, bytes: &bytes }),
            }
        }
        if !self.results.is_empty() {
            self.core.handle_results(now, &mut self.results);
        }

        while let Some(call) = self.core.poll_call() {
            self.mailboxes.serve(CORE, call);
        }
        while let Some(request) = self.mailboxes.mailbox(CORE).receive() {
            self.core.handle(now, Input::Mail(request));
        }

        if self.core.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.core.handle(now, Input::Deadline);
        }
        self.core.end_turn();
    }

    fn run_jobs(&mut self, now: Instant) {
        while let Some(job) = self.jobs.pop_front() {
            if job.batch_bytes().is_some() {
                if now.since(self.last_batch) < self.batch_time {
                    return self.jobs.push_front(job);
                }
                self.last_batch = now;
            }

            JOB_DELAY.take();
            let done = job.run();
            self.delayed.push((now.after(JOB_DELAY.take()), done));
        }
    }

    fn execute_outputs(&mut self, now: Instant, network: &mut Network) {
        while let Some((_, result)) = self.io_results.pop_front_if(|(due, _)| *due <= now) {
            network.notify(self.id, result);
        }

        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Io { id, op } => {
                    self.disk.files.submit(id, op);
                    let result = Input::IoDone { id, result: self.disk.files.complete(id) };

                    if self.io_time.is_zero() {
                        network.notify(self.id, result);
                    } else {
                        self.io_results.push_back((now.after(self.io_time), result));
                    }
                }
                Output::Dial { link, node, .. } => network.dial(self.id, link, node.0),
                Output::Send { link, buffer } => network.send(self.id, link, buffer),
                Output::Close(link) => network.close(self.id, link),
                Output::Aggregate { aggregate, .. } => network.notify(self.id, Input::Aggregate(aggregate)),
                Output::ToCore { mail, .. } => network.notify(self.id, Input::Mail(mail)),
                Output::Job(job) if self.batches.take_time() => self.batches.push(job),
                Output::Job(job) => self.jobs.push_back(job),
                Output::Answer(response) => response.deliver(),
                Output::Event(event) => self.mailboxes.events().publish(event),
                Output::Placed(_) | Output::Notice(_) => {}
            }
        }
    }
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}
