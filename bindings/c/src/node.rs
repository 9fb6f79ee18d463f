//! Starts and stops a node, and changes its settings while it runs.

use crate::addresses::Addresses;
use crate::calls::OpenCalls;
use crate::codes::{Code, RAFTYARD_ENGINE_TIMED_OUT, RAFTYARD_NOT_READY, RAFTYARD_TIMED_OUT, RAFTYARD_UNSUPPORTED};
use crate::error::{Error, Result, guard, required};
use crate::options::{GroupTable, Options};
use crate::outcome::Outcome;
use crate::queue::{Queue, complete_requests};
use crate::reply::{Reply, subscribe};
use crate::storage::engine::{EngineCallbacks, Engines};
use crate::storage::partitions::{ForeignPartitions, PartitionCallbacks};
use crate::storage::release::{self, Releaser};
use crate::storage::store::{ForeignStore, StoreCallbacks};
use crate::storage::{Callbacks, Foreign};
use crate::values::{Slice, Text, give};
use crate::{lock, logging};
use crossbeam_utils::sync::ShardedLock;
use futures_util::StreamExt;
use raftyard_cluster::admin::Admin;
use raftyard_cluster::{Buffers, Cluster, PendingCluster};
use raftyard_node::cores::CoreId;
use raftyard_node::requests::Handover;
use raftyard_node::settings::NodeTls;
use raftyard_node::settings::table::{Parsed, host_port, invalid_value};
use raftyard_node::{Bytes, NodeBuilder, NodeId};
use std::ffi::{c_int, c_void};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// A shutdown looks this often for requests that were sent concurrently with it.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A thread that waits for the node's id looks this often for that id and for a shutdown.
const ID_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running node. Any thread can use it.
pub struct Node {
    /// Sends requests without a lock, also after the shutdown.
    requests: raftyard_node::Node,
    /// Replaces `requests` on a node that has waited for its id.
    successor: OnceLock<raftyard_node::Node>,
    pub(crate) is_cluster: bool,
    pub(crate) request_timeout: Duration,
    pub(crate) admin: Admin,
    pub(crate) calls: Arc<OpenCalls>,
    pub(crate) group_options: Arc<Mutex<GroupTable>>,
    buffers: Buffers,
    /// Each request of a cluster reads this, and only the shutdown and a restart under a new id write it.
    running: ShardedLock<Option<Running>>,
    addresses: Arc<Addresses>,
    port: u16,
    tls: Option<NodeTls>,
    /// The shutdown takes these. The sender belongs to `stopped`.
    ending: Mutex<Option<(Releaser, flume::Sender<()>)>>,
    stopped: flume::Receiver<()>,
    /// Disconnects when the `release` callback has returned.
    released: flume::Receiver<()>,
    close_timeout: Duration,
    shutdown: OnceLock<Result<()>>,
}

enum Running {
    Groups(raftyard_node::Node),
    Cluster(Box<Cluster>),
    Waiting(Arc<Waiting>),
}

/// An empty node that waits for the cluster to choose its id.
struct Waiting {
    handle: Cluster,
    /// The thread that restarts the node under its id takes this, and holds the lock meanwhile.
    pending: Mutex<Option<PendingCluster>>,
}

/// Starts a node of a cluster that places, routes, splits and merges its partitions automatically. Set the option
/// `listen`, and either `join` or `initial_nodes`. Such a node accepts the `raftyard_cluster_` requests, and rejects
/// requests that change a group.
///
/// All three functions that start a node copy the table, and pass `state` to its callbacks. Unless the table is null or
/// has an invalid `size`, the library calls `release` exactly once, even if the start fails. A failed start calls
/// it before returning, except with `RAFTYARD_ENGINE_TIMED_OUT`. Callbacks can run before `*node` is set.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_open_cluster(
    options: Option<&Options>,
    callbacks: *const PartitionCallbacks,
    state: *mut c_void,
    node: Option<&mut MaybeUninit<*mut Node>>,
) -> Code {
    let start = |builder, options: &Options, _, foreign| {
        if !options.peers.is_empty() {
            return Err(Error::option("a cluster does not use peers; set join or initial_nodes instead"));
        }
        if options.has_group_options {
            return Err(Error::option("a cluster manages its groups; remove the options of groups"));
        }

        let pending = PendingCluster::open(builder, options.cluster.clone(), ForeignPartitions(foreign))?;
        if !pending.is_waiting() {
            return Ok(Running::Cluster(Box::new(pending.wait()?)));
        }

        let handle = pending.handle();
        Ok(Running::Waiting(Arc::new(Waiting { handle, pending: Mutex::new(Some(pending)) })))
    };
    // SAFETY: the caller passes null or a table.
    unsafe { open(options, callbacks, state, node, start) }
}

/// Starts a node whose groups you manage, and which keeps all of them in one database.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_open_store(
    options: Option<&Options>,
    callbacks: *const StoreCallbacks,
    state: *mut c_void,
    node: Option<&mut MaybeUninit<*mut Node>>,
) -> Code {
    let start = |builder, options: &Options, addresses, foreign| {
        Ok(Running::Groups(for_groups(builder, options, addresses)?.open_store(Arc::new(ForeignStore(foreign)))?))
    };
    // SAFETY: the caller passes null or a table.
    unsafe { open(options, callbacks, state, node, start) }
}

/// Starts a node whose groups you manage, and which has a separate engine for each group.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_open_engines(
    options: Option<&Options>,
    callbacks: *const EngineCallbacks,
    state: *mut c_void,
    node: Option<&mut MaybeUninit<*mut Node>>,
) -> Code {
    let start = |builder, options: &Options, addresses, foreign| {
        Ok(Running::Groups(for_groups(builder, options, addresses)?.open_engines(Engines(foreign))?))
    };
    // SAFETY: the caller passes null or a table.
    unsafe { open(options, callbacks, state, node, start) }
}

/// Stops a node, and calls its `release` callback on this thread. Every request in flight gets a result, and later
/// requests fail with `RAFTYARD_STOPPED`. A repeated call returns the same code. Never call this from a callback.
///
/// After `RAFTYARD_ENGINE_TIMED_OUT`, a callback is still running, and `release` is called later. It is safe to exit
/// the process.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_shutdown(node: Option<&Node>) -> Code {
    guard(|| required("node", node)?.shut_down())
}

/// Like `raftyard_node_shutdown`, but fails the requests in flight at once, and does not wait for a handover. Use it if
/// the other nodes may have stopped first. A cluster shuts down as usual.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_shutdown_now(node: Option<&Node>) -> Code {
    guard(|| required("node", node)?.stop(true))
}

/// Calls `raftyard_node_hand_over`, waits for it, and then calls `raftyard_node_shutdown`. Use it when your process is
/// asked to terminate, but not in the signal handler itself. If the timeout expires, the node only logs a warning.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_shutdown_gracefully(node: Option<&Node>, timeout_us: u64) -> Code {
    guard(|| {
        let node = required("node", node)?;
        if let Ok(handover) = node.hand_over(timeout_us) {
            handover.wait();
        }

        node.shut_down()
    })
}

/// Starts draining, and completes when other nodes lead this node's groups. It does not wait for a group that no other
/// voter can lead, and fails with `RAFTYARD_TIMED_OUT` after `timeout_us`, where 0 means no wait. The node keeps
/// serving and draining, and a later shutdown does not wait beyond `timeout_us`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_hand_over(node: Option<&Node>, timeout_us: u64, reply: Reply) -> Code {
    let timed_out =
        || Error::new(RAFTYARD_TIMED_OUT, "the leadership transfers did not finish in time").retryable_if(true);

    reply.deliver(node, |node| {
        let handover = node.hand_over(timeout_us)?;
        Ok(async move { handover.await.then_some(()).ok_or_else(timed_out) })
    })
}

/// Shuts the node down if it is running, and frees the handle. No other thread may be using the handle, except for
/// callbacks.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_node_free(node: *mut Node) {
    // SAFETY: the caller passes null or a live handle.
    let Some(shared) = (unsafe { node.as_ref() }) else { return };
    raftyard_node_shutdown(Some(shared));
    // A callback that hangs may still use the handle, so it is leaked in that case.
    if shared.released.is_disconnected() {
        // SAFETY: `give` has boxed the handle, the caller no longer uses it, and the last callback has returned.
        crate::values::free(unsafe { Box::from_raw(node) });
    }
}

/// Returns the port that all cores of the node share, or 0 if `node` is null.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_port(node: Option<&Node>) -> u16 {
    node.map_or(0, |node| node.port)
}

/// Returns the number of the node's cores, or 0 if `node` is null.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_cores(node: Option<&Node>) -> u16 {
    node.map_or(0, |node| node.requests().cores())
}

/// Blocks until the node runs under its id, and sets `*id`. Call this after `raftyard_open_cluster` with the id 0. A
/// node that has run before finds its id in its directories. An empty node needs the option `join`, and waits until the
/// command "add HOST:PORT" runs on a member, or until `raftyard_cluster_create` lists it. This call then restarts it.
///
/// Until this call returns, use the node only for `raftyard_node_http`, `raftyard_cluster_create` and a shutdown, which
/// ends the wait with `RAFTYARD_STOPPED`. If the restart fails, the node has stopped. Never call this from a callback.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_wait_for_id(node: Option<&Node>, id: Option<&mut MaybeUninit<u64>>) -> Code {
    guard(|| {
        let node = required("node", node)?;
        let id = required("id", id)?;

        id.write(node.wait_for_id()?.0);
        Ok(())
    })
}

/// Adds or changes the `HOST:PORT` of another node, for all later connections. This call waits at most a second for a
/// new name, which need not resolve yet.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_set_peer(node: Option<&Node>, peer: u64, address: Text) -> Code {
    guard(|| {
        let node = required("node", node)?;
        node.groups()?;
        node.addresses.set(NodeId(peer), parse("address", address, host_port)?);
        Ok(())
    })
}

/// Subscribes to the nodes whose addresses are needed but missing, so that you can call `raftyard_node_set_peer`. Each
/// item sets `node`, and is repeated at most once per second. A new subscription ends the previous one. A node that is
/// not in the option `peers` is reported again whenever this node tries to connect to it, because it may have moved.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_subscribe_missing_peers(
    node: Option<&Node>,
    queue: Option<&Queue>,
    token: u64,
) -> Code {
    subscribe(queue, token, || {
        let node = required("node", node)?;
        let missing = node.if_running(|| node.addresses.subscribe())?;
        Ok(missing.into_stream().map(|peer| Outcome::new(|fields, _| fields.node = peer.0)))
    })
}

/// Permanently bans a node that was removed from all groups. Blocks until the ban is durable, so do not call this
/// from a callback.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_retire_peer(node: Option<&Node>, peer: u64) -> Code {
    guard(|| Ok(required("node", node)?.groups()?.retire_node(NodeId(peer))?))
}

/// Passes a peer's TCP connection to a core of a node with the option `external_listener`. You may have peeked at the
/// connection, but must not have read from it. The node duplicates the descriptor, so close yours afterwards.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_node_accept(node: Option<&Node>, core: u16, descriptor: c_int) -> Code {
    guard(|| {
        let node = required("node", node)?.groups()?;
        if descriptor < 0 {
            return Err(Error::argument(format!("descriptor is {descriptor}; pass an accepted socket")));
        }

        // SAFETY: the descriptor is not -1, and the caller keeps it open during this call.
        let connection = unsafe { BorrowedFd::borrow_raw(descriptor) }.try_clone_to_owned();
        let connection =
            connection.map_err(|error| Error::argument(format!("descriptor cannot be duplicated: {error}")))?;

        node.accept(CoreId(core), connection.into());
        Ok(())
    })
}

/// Starts or stops handing all of this node's leaderships to other voters. The shutdown of a draining node waits up
/// to five seconds for that.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_set_draining(node: Option<&Node>, is_draining: bool) -> Code {
    guard(|| required("node", node).map(|node| node.requests().set_draining(is_draining)))
}

/// Limits the bandwidth of the snapshots that this node sends, and separately of those that it receives. The limit
/// must be above 0.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_limit_snapshots(node: Option<&Node>, bytes_per_second: u64) -> Code {
    guard(|| {
        let node = required("node", node)?;
        if bytes_per_second == 0 {
            return Err(Error::argument("bytes_per_second is 0, which would stop all snapshots; pass a higher limit"));
        }
        node.requests().limit_snapshots(bytes_per_second);
        Ok(())
    })
}

/// Replaces the certificates of `raftyard_options_set_tls` without a restart. After an error, the node keeps the old
/// certificates.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_replace_tls(
    node: Option<&Node>,
    authorities: Slice,
    certificate: Slice,
    key: Slice,
) -> Code {
    guard(|| {
        let without = || Error::option("the node was started without TLS; restart it with certificates");
        let tls = required("node", node)?.tls.as_ref().ok_or_else(without)?;
        tls.replace(authorities.read("authorities")?, certificate.read("certificate")?, key.read("key")?)
            .map_err(Error::certificate)
    })
}

/// Parses an argument. The error of `parser` describes the values that are allowed.
pub(crate) fn parse<T>(name: &str, text: Text, parser: impl FnOnce(&str) -> Parsed<T>) -> Result<T> {
    let text = text.read(name)?;
    parser(text).map_err(|allowed| Error::argument(invalid_value(name, text, &allowed)))
}

/// # Safety
/// See [`Foreign::new`].
unsafe fn open<T: Callbacks>(
    options: Option<&Options>,
    callbacks: *const T,
    state: *mut c_void,
    node: Option<&mut MaybeUninit<*mut Node>>,
    start: impl FnOnce(NodeBuilder, &Options, Arc<Addresses>, Arc<Foreign<T>>) -> Result<Running>,
) -> Code {
    guard(|| {
        logging::install();
        let (in_use, releaser, released) = release::channel();
        let mut releaser = Some(releaser);
        let close_timeout = options.map_or(Duration::ZERO, |options| options.builder.options().engine_close_timeout);
        // SAFETY: the caller guarantees this.
        let foreign = unsafe { Foreign::new(callbacks, state, in_use) };
        let opened = give("node", node, || {
            let (foreign, options) = (foreign?, required("options", options)?);
            let addresses =
                Arc::new(Addresses::new(options.peers.iter().map(|peer| (peer.id, peer.host_port())).collect()));
            let (tls, group_options) = (options.tls()?, Arc::new(Mutex::new(options.groups.clone())));
            let table = Arc::clone(&group_options);
            let builder = options
                .builder
                .clone()
                .tls(tls.clone())
                .group_options(move |group, own| *own = lock(&table).get(group));
            let running = start(builder, options, Arc::clone(&addresses), foreign).inspect_err(|_| logging::flush())?;
            let (started, is_cluster) = match &running {
                Running::Groups(node) => (node, false),
                Running::Cluster(cluster) => (cluster.node(), true),
                Running::Waiting(waiting) => (waiting.handle.node(), true),
            };
            let port = match &running {
                Running::Groups(_) | Running::Cluster(_) => started.address().port(),
                // The handle of a waiting node owns no core, and so has no address.
                Running::Waiting(_) => options.builder.config().listen.port(),
            };

            let (unstopped, stopped) = flume::bounded(0);
            Ok(Node {
                requests: started.detached(),
                successor: OnceLock::new(),
                port,
                is_cluster,
                request_timeout: options.cluster.partitions.request_timeout,
                admin: options.admin.clone(),
                calls: Arc::default(),
                group_options,
                buffers: Buffers::default(),
                running: ShardedLock::new(Some(running)),
                addresses,
                tls,
                ending: Mutex::new(releaser.take().zip(Some(unstopped))),
                stopped,
                released,
                close_timeout,
                shutdown: OnceLock::new(),
            })
        });
        opened.map_err(|error| {
            let timeout = if error.code == RAFTYARD_ENGINE_TIMED_OUT { Duration::ZERO } else { close_timeout };
            let is_released = releaser.is_some_and(|releaser| releaser.release_within(timeout));
            if is_released { error } else { Error { code: RAFTYARD_ENGINE_TIMED_OUT, ..error } }
        })
    })
}

fn for_groups(builder: NodeBuilder, options: &Options, addresses: Arc<Addresses>) -> Result<NodeBuilder> {
    if let Some(name) = &options.cluster_option {
        return Err(Error::option(format!("{name} applies only to a cluster; remove the option, or open a cluster")));
    }
    // The builder validates the peers, and the resolver serves them.
    let own = builder.config().node;
    Ok(builder
        .peers(options.peers.iter().filter(|peer| peer.id != own).map(|peer| (peer.id, peer.address)))
        .resolver(addresses))
}

impl Node {
    pub(crate) fn requests(&self) -> &raftyard_node::Node {
        self.successor.get().unwrap_or(&self.requests)
    }

    /// Returns the node, if the application manages its groups.
    pub(crate) fn groups(&self) -> Result<&raftyard_node::Node> {
        if self.is_cluster {
            let problem = "the cluster manages this node's groups and peers; use the raftyard_cluster_ functions";
            return Err(Error::new(RAFTYARD_UNSUPPORTED, problem));
        }
        Ok(&self.requests)
    }

    /// Copies an argument of a frequent request.
    pub(crate) fn copy(&self, name: &str, argument: Slice) -> Result<Bytes> {
        Ok(self.buffers.copy(argument.read(name)?))
    }

    /// `read` must not block, because a shutdown waits for it.
    pub(crate) fn with_cluster<T>(&self, read: impl FnOnce(&Cluster) -> Result<T>) -> Result<T> {
        self.while_running(|running| match running {
            Running::Cluster(cluster) => read(cluster),
            Running::Groups(_) => {
                Err(Error::new(RAFTYARD_UNSUPPORTED, "this node has no cluster; start it with raftyard_open_cluster"))
            }
            Running::Waiting(_) => {
                Err(Error::new(RAFTYARD_NOT_READY, "this node has no id yet; wait for its id first").retryable_if(true))
            }
        })
    }

    /// Like `with_cluster`, for the admin handler and `create`, which also work while the node waits for its id.
    pub(crate) fn with_admin_handle<T>(&self, read: impl FnOnce(&Cluster) -> Result<T>) -> Result<T> {
        match self.waiting()? {
            Some(waiting) => read(&waiting.handle),
            None => self.with_cluster(read),
        }
    }

    /// Waits until the node has stopped, and returns the error of the requests that are still in flight.
    pub(crate) async fn stopped(&self) -> Error {
        let _ = self.stopped.recv_async().await;
        Error::stopped().unknown_if(true)
    }

    /// Calls `start`, and delays a shutdown meanwhile. A subscription to a stopped node would never end.
    pub(crate) fn if_running<T>(&self, start: impl FnOnce() -> T) -> Result<T> {
        self.while_running(|_| Ok(start()))
    }

    fn while_running<T>(&self, read: impl FnOnce(&Running) -> Result<T>) -> Result<T> {
        read(self.running.read().unwrap_or_else(PoisonError::into_inner).as_ref().ok_or_else(Error::stopped)?)
    }

    fn waiting(&self) -> Result<Option<Arc<Waiting>>> {
        self.while_running(|running| match running {
            Running::Waiting(waiting) => Ok(Some(Arc::clone(waiting))),
            Running::Groups(_) | Running::Cluster(_) => Ok(None),
        })
    }

    fn wait_for_id(&self) -> Result<NodeId> {
        while let Some(waiting) = self.waiting()? {
            let mut pending = lock(&waiting.pending);

            if let Some(offered) = pending.take_if(|pending| !pending.is_waiting()) {
                self.restart(offered).inspect_err(|_| logging::flush())?;
            } else {
                drop(pending);
                std::thread::sleep(ID_POLL_INTERVAL);
            }
        }
        Ok(self.requests().id())
    }

    /// Replaces the waiting node with the node under its id, unless a shutdown has started meanwhile.
    fn restart(&self, offered: PendingCluster) -> Result<()> {
        let opened = offered.wait();

        let mut running = self.running.write().unwrap_or_else(PoisonError::into_inner);
        let was_running = running.take().is_some();
        let cluster = opened?;
        if !was_running {
            drop(running);
            return cluster.shutdown().map_err(Error::from);
        }

        self.successor.get_or_init(|| cluster.node().detached());
        *running = Some(Running::Cluster(Box::new(cluster)));
        Ok(())
    }

    fn hand_over(&self, timeout_us: u64) -> Result<Handover> {
        self.if_running(|| self.requests().hand_over(Duration::from_micros(timeout_us)))
    }

    fn shut_down(&self) -> Result<()> {
        self.stop(false)
    }

    fn stop(&self, is_hurried: bool) -> Result<()> {
        let stop = || {
            // The node still serves during the handover, whose time does not count towards `engine_close_timeout`.
            if (self.is_cluster || !is_hurried)
                && let Some(handover) = self.requests().due_handover()
            {
                handover.wait();
            }

            let started = Instant::now();
            let running = self.running.write().unwrap_or_else(PoisonError::into_inner).take();
            let stopped = running.map_or(Ok(()), |running| match running {
                Running::Groups(node) if is_hurried => node.shutdown_now(),
                Running::Groups(node) => node.shutdown(),
                Running::Cluster(cluster) => cluster.shutdown(),
                Running::Waiting(waiting) => {
                    drop(lock(&waiting.pending).take());
                    Ok(())
                }
            });
            self.addresses.end_subscription();
            logging::flush();
            self.wait_for_release(started).and(stopped.map_err(Error::from))
        };
        self.shutdown.get_or_init(stop).clone()
    }

    fn wait_for_release(&self, started: Instant) -> Result<()> {
        let Some((releaser, unstopped)) = lock(&self.ending).take() else { return Ok(()) };
        drop(unstopped);
        loop {
            complete_requests(std::ptr::from_ref(self).addr());
            if releaser.release_within(RELEASE_POLL_INTERVAL) {
                return Ok(());
            }
            if started.elapsed() >= self.close_timeout {
                let problem =
                    format!("the storage is still in use after {:?} (engine_close_timeout)", self.close_timeout);
                return Err(Error::new(RAFTYARD_ENGINE_TIMED_OUT, problem + "; a callback has probably not returned"));
            }
        }
    }
}
