//! In-memory cores, for programs that test their state machines without io_uring, sockets or files. The core, its log
//! and its wire format are the production code. Only the driver that executes their outputs differs.

use super::{CoreRunning, clock};
use crate::core::port::{CoreId, Input, LinkId, Notice, Output};
use crate::core::{Core, CoreConfig, OpenError};
use crate::cores::Cores;
use crate::group::StateMachineFactory;
use crate::mailbox::Mailbox;
use crate::off_core::OpeningThread;
use crate::request::Answer;
use crate::sync::lock;
use crate::trace::Trace;
use raftyard_raft::NodeId;
use raftyard_storage::io::IoId;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{Wal, WalConfig};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

/// Maximum time that a core sleeps.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The simulated disks of in-memory nodes, and the network between the nodes. Each node has one core.
#[derive(Clone, Default)]
pub struct Network(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The disks of the nodes that are down.
    disks: BTreeMap<NodeId, SimDisk>,
    /// The nodes that are up.
    running: BTreeMap<NodeId, Arc<Inbox>>,
    /// The nodes that are partitioned from all other nodes.
    cut_off: BTreeSet<NodeId>,
    /// The pairs of nodes that cannot reach each other, with the lower id first.
    cut_links: BTreeSet<(NodeId, NodeId)>,
    /// The other end of each connection.
    ends: BTreeMap<(NodeId, LinkId), (NodeId, LinkId)>,
    accepted: u64,
}

/// The network events that a core receives from other nodes.
#[derive(Default)]
struct Inbox {
    events: Mutex<Events>,
    news: Condvar,
}

#[derive(Default)]
struct Events {
    waiting: VecDeque<Event>,
    /// Set when there is new input here or in the mailbox.
    awake: bool,
    /// Set when the node must stop immediately, as in a power failure.
    killed: bool,
}

enum Event {
    Up(LinkId),
    Down(LinkId),
    Bytes(LinkId, Vec<u8>),
}

impl Inbox {
    fn push(&self, event: Event) {
        lock(&self.events).waiting.push_back(event);
        self.wake();
    }

    fn wake(&self) {
        lock(&self.events).awake = true;
        self.news.notify_one();
    }

    /// Sleeps until input arrives or the timeout `most` expires.
    fn sleep(&self, most: Duration) {
        let events = lock(&self.events);
        let slept = self.news.wait_timeout_while(events, most, |events| !events.awake);
        slept.unwrap_or_else(PoisonError::into_inner).0.awake = false;
    }
}

impl Network {
    /// Starts a node's core from the contents of its disk. A new node's disk is empty.
    ///
    /// # Errors
    /// Fails if the groups in the log cannot be opened with these state machines.
    ///
    /// # Panics
    /// Panics if the node is already running, or if a thread cannot be started.
    pub fn start(
        &self,
        config: CoreConfig,
        trace: Option<Trace>,
        wal: impl FnOnce(bool) -> WalConfig + Send + 'static,
        machines: Arc<dyn StateMachineFactory>,
    ) -> Result<(CoreRunning, Arc<Cores>), OpenError> {
        let CoreConfig { node, mailbox_max, mailbox_bytes_max, .. } = config;
        let (inbox, network) = (Arc::new(Inbox::default()), self.clone());
        let disk = {
            let mut state = self.locked();
            assert!(!state.running.contains_key(&node), "node {node} runs already");
            state.running.insert(node, Arc::clone(&inbox));
            state.disks.remove(&node)
        };
        let (report, opened) = mpsc::sync_channel(1);
        let opening_thread = OpeningThread::start(&machines, 0).expect("cannot start the core's opening thread");
        let run = move || {
            let (initialised, mut disk) = (disk.is_some(), disk.unwrap_or_default());
            let seed = config.boot ^ config.node.0;
            let (log, recovered) = Wal::open(&mut disk, wal(initialised), seed).expect("a disk in memory can be read");
            let mut load = |wal: &Wal, group| wal.load_snapshot(&mut disk, group);
            let shared = Arc::clone(&machines);
            let mut core = match Core::open(config, log, recovered, shared, &mut load, clock::now(), seed) {
                Ok(core) => core,
                Err(error) => {
                    network.end(node, disk);
                    drop(report.send(Err(error)));
                    return Ok(());
                }
            };
            if let Some(trace) = trace {
                core.trace_with(trace, clock::now);
            }
            let notifier = Arc::clone(&inbox);
            let mailbox = Arc::new(Mailbox::new(mailbox_max, mailbox_bytes_max, move || notifier.wake()));
            let cores = Arc::new(Cores::new(vec![Arc::clone(&mailbox)]));
            drop(report.send(Ok((Arc::clone(&mailbox), Arc::clone(&cores)))));
            let mut runner = Runner { node, core, disk, inbox, mailbox, cores, network, machines, ends: Vec::new() };
            while runner.turn() {}
            runner.end();
            Ok(())
        };
        let thread =
            std::thread::Builder::new().name(format!("raftyard-{node}-memory")).spawn(|| opening_thread.serve(run));
        let thread = thread.expect("cannot start the core's thread");
        let (mailbox, cores) = opened.recv().expect("the core reports its result before it exits")?;
        Ok((CoreRunning { mailbox, address: SocketAddr::from(([0, 0, 0, 0], 0)), io_driver: None, thread }, cores))
    }

    /// Partitions a node from all other nodes in both directions, or heals the partition.
    pub fn cut_off(&self, node: NodeId, cut_off: bool) {
        let mut state = self.locked();
        if cut_off {
            state.cut_off.insert(node);
            state.disconnect(|one, _| one == node);
        } else {
            state.cut_off.remove(&node);
        }
    }

    /// Partitions two nodes from each other in both directions, or heals the partition.
    pub fn cut_link(&self, one: NodeId, other: NodeId, is_cut: bool) {
        let mut state = self.locked();
        let link = (one.min(other), one.max(other));
        if is_cut {
            state.cut_links.insert(link);
            state.disconnect(|one, other| (one, other) == link);
        } else {
            state.cut_links.remove(&link);
        }
    }

    /// Replaces a node's disk with an empty disk.
    ///
    /// # Panics
    /// Panics if the node is running.
    pub fn erase_disk(&self, node: NodeId) {
        let mut state = self.locked();
        assert!(!state.running.contains_key(&node), "stop node {node} before you erase its disk");
        state.disks.remove(&node);
    }

    /// Stops a node immediately, as in a power failure. Its disk keeps only the data that was fsynced.
    pub fn lose_power(&self, node: NodeId) {
        if let Some(inbox) = self.locked().running.get(&node) {
            lock(&inbox.events).killed = true;
            inbox.wake();
        }
    }

    fn locked(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    fn end(&self, node: NodeId, disk: SimDisk) {
        let mut state = self.locked();
        state.running.remove(&node);
        state.disconnect(|one, _| one == node);
        state.disks.insert(node, disk);
    }
}

impl State {
    fn connects(&self, from: NodeId, to: NodeId) -> bool {
        let is_cut = self.cut_off.contains(&from) || self.cut_off.contains(&to);
        self.running.contains_key(&to) && !is_cut && !self.cut_links.contains(&(from.min(to), from.max(to)))
    }

    /// Closes the connections whose two nodes match `selects` in either order.
    fn disconnect(&mut self, selects: impl Fn(NodeId, NodeId) -> bool) {
        let ends: Vec<_> =
            self.ends.extract_if(.., |&(from, _), &mut (to, _)| selects(from, to) || selects(to, from)).collect();
        for ((of, link), _) in ends {
            self.notify(of, Event::Down(link));
        }
    }

    fn notify(&self, node: NodeId, event: Event) {
        if let Some(inbox) = self.running.get(&node) {
            inbox.push(event);
        }
    }
}

struct Runner {
    node: NodeId,
    core: Core,
    disk: SimDisk,
    inbox: Arc<Inbox>,
    mailbox: Arc<Mailbox>,
    cores: Arc<Cores>,
    network: Network,
    machines: Arc<dyn StateMachineFactory>,
    /// The replies to shutdown requests, which are delivered once the core has stopped.
    ends: Vec<Answer>,
}

impl Runner {
    /// Runs one turn, and sleeps until the next turn. Returns false if the core has stopped.
    fn turn(&mut self) -> bool {
        let (events, killed) = {
            let mut events = lock(&self.inbox.events);
            (std::mem::take(&mut events.waiting), events.killed)
        };
        if killed {
            self.disk.crash(&mut || 0);
            return false;
        }
        for event in events {
            let now = clock::now();
            match event {
                Event::Up(link) => self.core.handle(now, Input::LinkUp(link)),
                Event::Down(link) => self.core.handle(now, Input::LinkDown(link)),
                Event::Bytes(link, bytes) => self.core.handle(now, Input::Bytes { link, bytes: &bytes }),
            }
        }
        if self.core.next_deadline().is_some_and(|deadline| deadline <= clock::now()) {
            self.core.handle(clock::now(), Input::Deadline);
        }
        self.mailbox.stay_awake();
        while let Some(call) = self.core.poll_call() {
            self.cores.serve(CoreId(0), call);
        }
        while let Some(aggregate) = self.mailbox.aggregate() {
            self.core.handle(clock::now(), Input::Aggregate(aggregate));
        }
        while let Some(request) = self.mailbox.receive() {
            self.core.handle(clock::now(), Input::Mail(request));
        }
        self.core.end_turn();
        let mut written = Vec::new();
        while let Some(output) = self.core.poll_output() {
            self.execute_outputs(output, &mut written);
        }
        if !self.ends.is_empty() {
            // The next start uses the same disk and the same ids, so no operation may stay in flight.
            written.into_iter().for_each(|id| drop(self.disk.complete(id)));
            return false;
        }
        let busy = !written.is_empty() || self.core.has_work();
        for id in written {
            let result = self.disk.complete(id);
            self.core.handle(clock::now(), Input::IoDone { id, result });
        }
        if !busy && self.mailbox.may_sleep() {
            let next = self.core.next_deadline().map_or(SLEEP_MAX, |next| next.since(clock::now()));
            self.inbox.sleep(next.min(SLEEP_MAX));
        }
        true
    }

    fn execute_outputs(&mut self, output: Output, written: &mut Vec<IoId>) {
        match output {
            Output::Io { id, op } => {
                self.disk.submit(id, op);
                written.push(id);
            }
            Output::Dial { link, node, .. } => self.dial(link, node),
            Output::Send { link, buffer } => {
                let state = self.network.locked();
                if let Some(&(node, other)) = state.ends.get(&(self.node, link)) {
                    state.notify(node, Event::Bytes(other, buffer.clone()));
                }
                drop(state);
                self.core.handle(clock::now(), Input::Sent { link, buffer });
            }
            Output::Close(link) => {
                let mut state = self.network.locked();
                if let Some((node, other)) = state.ends.remove(&(self.node, link)) {
                    state.ends.remove(&(node, other));
                    state.notify(node, Event::Down(other));
                }
            }
            Output::Answer(answer @ Answer::Shutdown(_)) => self.ends.push(answer),
            Output::Answer(answer) => answer.deliver(),
            Output::Job(job) => {
                let threads = self.machines.apply_threads().expect("only engines create jobs");
                threads.run(&mut vec![job], &self.mailbox);
            }
            Output::Notice(notice) => {
                tracing::error!("{notice}");
                debug_assert!(!matches!(notice, Notice::Outdated { .. }), "starts are not numbered");
            }
            Output::Placed(group) => self.cores.place(group, CoreId(0)),
            Output::Event(event) => self.cores.events().publish(event),
            Output::ToCore { .. } | Output::Aggregate { .. } => unreachable!("the node has one core"),
        }
    }

    fn dial(&mut self, link: LinkId, node: NodeId) {
        let mut state = self.network.locked();
        if !state.connects(self.node, node) {
            drop(state);
            return self.core.handle(clock::now(), Input::LinkDown(link));
        }
        state.accepted += 1;
        let (here, there) = ((self.node, link), (node, LinkId::accepted(state.accepted)));
        state.ends.insert(here, there);
        state.ends.insert(there, here);
        state.notify(node, Event::Up(there.1));
        state.notify(self.node, Event::Up(link));
    }

    fn end(self) {
        let Runner { node, core, disk, mailbox, network, machines, ends, .. } = self;
        mailbox.close();
        // Drop the state machines before a restart can open them again.
        drop(core);
        if let Some(threads) = machines.apply_threads() {
            threads.stop();
        }
        network.end(node, disk);
        ends.into_iter().for_each(Answer::deliver);
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.locked();
        f.debug_struct("Network").field("running", &state.running.keys()).field("cut_off", &state.cut_off).finish()
    }
}
