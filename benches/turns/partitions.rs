//! A `Cluster` on the simulated nodes. Its controllers and its requests are polled between the turns, when they have been woken.

use crate::Load;
use crate::nodes::{NODES, Nodes};
use crate::nothing::Nothing;
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_cluster::simulation::{BoxFuture, Environment, NodeSetup, PreparedCluster};
use raftyard_cluster::{Cluster, ClusterConfig, ClusterStatus, NodeSpec, RequestError};
use raftyard_node::Node;
use raftyard_node::label::Label;
use raftyard_raft::NodeId;
use raftyard_runtime::engine::ApplyThreads;
use raftyard_testkit::Rng;
use std::collections::BTreeMap;
use std::error::Error;
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// The simulated duration of a turn until the cluster has settled. Long turns make that cheap.
const SETTLE_TURN: Duration = Duration::from_millis(2);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
const ENTRY_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Partitions {
    clusters: Vec<Cluster>,
    controllers: Vec<Task<BoxFuture<()>>>,
    clock: Arc<Clock>,
    /// A key of each partition, and the index of the node that receives its writes.
    targets: Vec<(Bytes, usize)>,
}

impl Partitions {
    /// Creates a cluster, and runs it until every partition has its wanted leader.
    pub(crate) fn open(count: u64, turn: Duration, forwards: bool) -> Result<(Nodes, Partitions), Box<dyn Error>> {
        let keys: Vec<Bytes> = (0..count).map(|number| format!("{number:08}").into()).collect();
        let ids = || (1..=NODES).map(NodeId);
        let mut config =
            ClusterConfig::new(ids().map(|id| NodeSpec::new(id, (Ipv4Addr::LOCALHOST, id.0 as u16).into())));
        (config.initial_splits, config.merge_bytes) = (keys[1..].to_vec(), 0);
        let prepare = |id| {
            let label = Label::Memory(Arc::default());
            let setup = NodeSetup {
                id,
                entry_bytes_max: ENTRY_BYTES_MAX,
                proposal_timeout: Duration::from_secs(5),
                label,
                resolver: None,
                listen: None,
                names: Default::default(),
                nonce: 1,
            };
            PreparedCluster::new(setup, config.clone(), Nothing)
        };
        let prepared = ids().map(prepare).collect::<Result<Vec<_>, _>>()?;
        let mut nodes =
            Nodes::open(SETTLE_TURN, |id| Arc::new(ApplyThreads::with_store(0, prepared[id.0 as usize - 1].store())));
        let clock = Arc::new(Clock::default());
        let start = |(id, prepared): (NodeId, PreparedCluster)| {
            let (cluster, controller) = prepared.start(Node::from_mailboxes(id, nodes.mailboxes(id)), clock.clone());
            (cluster, Task::new(controller))
        };
        let (clusters, controllers) = ids().zip(prepared).map(start).unzip();
        let mut partitions = Partitions { clusters, controllers, clock, targets: Vec::new() };
        let status = partitions.settle(&mut nodes)?;
        let targets = status.partitions.iter().map(|listed| if forwards { 0 } else { listed.wanted[0].0 as usize - 1 });
        (partitions.targets, nodes.turn) = (keys.into_iter().zip(targets).collect(), turn);
        Ok((nodes, partitions))
    }

    pub(crate) fn run(
        &mut self,
        nodes: &mut Nodes,
        load: &Load,
        writes: u64,
        random: &mut Rng,
    ) -> Result<(), RequestError> {
        let mut propose = |partitions: &Partitions| {
            let (key, node) = &partitions.targets[random.below(load.groups) as usize];
            partitions.clusters[*node].propose(key.clone(), Bytes::copy_from_slice(&load.value))
        };
        let mut clients: Vec<_> = (0..load.concurrency.min(writes)).map(|_| Task::new(propose(self))).collect();
        let mut submitted = clients.len() as u64;
        while !clients.is_empty() {
            let mut index = 0;
            while let Some(client) = clients.get_mut(index) {
                if client.poll().transpose()?.is_none() {
                    index += 1;
                } else if submitted < writes {
                    client.restart(propose(self));
                    submitted += 1;
                } else {
                    clients.swap_remove(index);
                }
            }
            self.turn(nodes);
        }
        Ok(())
    }

    fn settle(&mut self, nodes: &mut Nodes) -> Result<ClusterStatus, Box<dyn Error>> {
        let is_ready = |status: &ClusterStatus| {
            status.is_settled
                && status.identity.is_some()
                && status.partitions.iter().all(|listed| listed.usage.is_some())
        };
        while self.clock.now() < SETTLE_TIMEOUT {
            self.finish(nodes, self.clock.sleep(STATUS_INTERVAL));
            if let Some(status) = self.finish(nodes, self.clusters[0].status()).ok().filter(is_ready) {
                return Ok(status);
            }
        }
        Err("the cluster did not settle".into())
    }

    fn finish<F: Future + Unpin>(&mut self, nodes: &mut Nodes, future: F) -> F::Output {
        let mut task = Task::new(future);
        loop {
            match task.poll() {
                Some(output) => return output,
                None => self.turn(nodes),
            }
        }
    }

    fn turn(&mut self, nodes: &mut Nodes) {
        nodes.turn();
        self.clock.advance(nodes.now().0);
        self.controllers.retain_mut(|controller| controller.poll().is_none());
    }
}

struct Task<F> {
    future: F,
    is_woken: Arc<Flag>,
    waker: Waker,
}

impl<F: Future + Unpin> Task<F> {
    fn new(future: F) -> Task<F> {
        let is_woken = Arc::new(Flag(true.into()));
        Task { future, waker: Arc::clone(&is_woken).into(), is_woken }
    }

    fn restart(&mut self, future: F) {
        self.future = future;
        self.is_woken.0.store(true, Ordering::Relaxed);
    }

    fn poll(&mut self) -> Option<F::Output> {
        if !self.is_woken.0.swap(false, Ordering::Relaxed) {
            return None;
        }
        match Pin::new(&mut self.future).poll(&mut Context::from_waker(&self.waker)) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }
}

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The simulated time of all nodes.
#[derive(Default)]
struct Clock {
    now_nanos: AtomicU64,
    nonces: AtomicU64,
    /// Dropping a sender ends its sleep.
    sleeping: Mutex<BTreeMap<Duration, Vec<oneshot::Sender<()>>>>,
}

impl Clock {
    fn advance(&self, now_nanos: u64) {
        self.now_nanos.store(now_nanos, Ordering::Relaxed);
        let mut sleeping = self.sleeping();
        while sleeping.first_key_value().is_some_and(|(until, _)| *until <= self.now()) {
            sleeping.pop_first();
        }
    }

    fn sleeping(&self) -> MutexGuard<'_, BTreeMap<Duration, Vec<oneshot::Sender<()>>>> {
        self.sleeping.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Environment for Clock {
    fn now(&self) -> Duration {
        Duration::from_nanos(self.now_nanos.load(Ordering::Relaxed))
    }

    fn timestamp(&self) -> u64 {
        self.now().as_micros() as u64
    }

    fn nonce(&self) -> u64 {
        Rng::new(self.nonces.fetch_add(1, Ordering::Relaxed)).next_u64()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        let (sender, receiver) = oneshot::channel();
        self.sleeping().entry(self.now() + duration).or_default().push(sender);
        Box::pin(async move { receiver.await.unwrap_or_default() })
    }

    fn unblock(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<()> {
        Box::pin(async move { work() })
    }
}
