//! A steady request takes no lock that the cores of a node share.
//!
//! One thread sends requests to the groups of core 0, and another thread then sends requests to the groups of core 1.
//! No mutex may be busy in both phases. The counts cover a whole process, so the nodes run in a child process.

use crate::observed::ObservedStore;
use crate::{identity, settled};
use futures_util::future::try_join_all;
use raftyard_cluster::{Cluster, ClusterConfig, NodeSpec, PartitionStore, Request};
use raftyard_lsm::{LsmStore, Transaction};
use raftyard_node::entries::LogPosition;
use raftyard_node::service::block_on;
use raftyard_node::settings::Durability;
use raftyard_node::store::{GroupBatch, Offer, Snapshot, Store};
use raftyard_node::testing::TestCluster;
use raftyard_node::{Bytes, Commands, GroupId, Node, NodeBuilder, NodeId, ReadMode, Responses, StateMachine};
use raftyard_runtime::sync::counting::count_during;
use raftyard_testkit::layers::read_sources;
use raftyard_testkit::{TIMEOUT, free_port_ranges};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tempfile::TempDir;

/// Each round sends a request for each group of a core through each node, so half of the requests are forwarded.
const ROUNDS: usize = 40;
/// A mutex is busy if it is taken this often. Periodic work, and work that is done once for many batches, stay below.
const BUSY_MIN: usize = ROUNDS * 3 / 4;
/// Each mutex in the runtime's files belongs to one request, so its address is soon reused. The last file is the store.
const EXEMPT_FILES: [&str; 4] = [
    "runtime/src/relay.rs",
    "runtime/src/core/machine/shared_reply.rs",
    "runtime/src/core/machine/claim.rs",
    "cluster/src/testing/memory.rs",
];

/// The texts that indicate an uncounted lock, each with the modules that may contain it. No steady request reaches
/// these locks. A channel has a lock inside.
const UNCOUNTED: &[(&str, &[&str])] = &[
    (".lock()", &["runtime::sync*"]),
    ("Mutex::lock", &[]),
    // The last three modules lock files.
    (".try_lock()", &["runtime::sync", "node::store::files", "cluster::backup::partial", "lsm::directory"]),
    ("RwLock", &["cluster::addresses"]),
    ("parking_lot", &[]),
    ("dashmap", &[]),
    (
        "mpsc",
        &[
            "runtime::driver",
            "runtime::driver::baseline::probe",
            "runtime::driver::memory",
            "runtime::driver::thread",
            "runtime::driver::watchdog",
            "runtime::off_core",
            "node::addresses::names",
            "node::node::shutdown",
        ],
    ),
    (
        "flume",
        &[
            "runtime::call::inbox",
            "cluster::admin::server",
            "cluster::backup*",
            "cluster::conformance*",
            "cluster::context",
            "cluster::controller*",
            "cluster::environment",
            "cluster::local::activity",
            "cluster::local::catalog_replica",
            "cluster::local::command_rules",
            "cluster::local::integrity",
            "cluster::local::trails",
            "cluster::router::membership",
            "cluster::router::pause",
            "cluster::router::retries",
            "cluster::service",
            "cluster::tasks",
        ],
    ),
];

#[test]
fn the_paths_of_requests_use_only_counted_locks() {
    let mut violations = Vec::new();

    for package in ["runtime", "node", "cluster", "lsm"] {
        for source in read_sources(&format!("{}/../{package}", env!("CARGO_MANIFEST_DIR")), "crate") {
            let module = format!("{package}::{}", source.name());
            let covers = |pattern: &&str| {
                pattern.strip_suffix('*').map_or(module == *pattern, |start| module.starts_with(start))
            };

            for (text, allowed) in UNCOUNTED {
                if source.code.contains(text) && !allowed.iter().any(covers) {
                    violations.push(format!("{module} uses {text}"));
                }
            }
        }
    }
    assert!(violations.is_empty(), "use a mutex with `sync::lock`, or list the module: {violations:#?}");
}

#[test]
fn cores_share_no_lock_unless_their_store_is_serial_and_the_node_warns() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--ignored", "--exact", "shared_locks::child_process"]).env(IS_CHILD, "1");

    let output = command.output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}{log}", String::from_utf8_lossy(&output.stdout));
    assert_eq!(log.matches("accepts_concurrent_batches").count(), 2, "two nodes have a serial store: {log}");
}

const IS_CHILD: &str = "RAFTYARD_COUNTS_LOCKS";

#[test]
#[ignore = "entry point of a child process"]
fn child_process() {
    if std::env::var_os(IS_CHILD).is_none() {
        return;
    }
    tracing_subscriber::fmt().with_writer(io::stderr).with_max_level(tracing::Level::WARN).init();

    let serial = shared_by_groups(|builder| builder.open_store(Arc::new(Nothing { is_serial: true })).unwrap());
    assert!(!serial.is_empty(), "the test must find the lock of a serial store");

    let open_aligned =
        |builder: NodeBuilder| builder.placement_cores(3).open_store(Arc::new(Nothing::default())).unwrap();
    let shared = [
        ("StateMachine", shared_by_groups(|builder| builder.open(|_| Nothing::default()).unwrap())),
        ("Store", shared_by_groups(|builder| builder.open_store(Arc::new(Nothing::default())).unwrap())),
        ("Store with placement_cores", shared_by_groups(open_aligned)),
        ("Cluster", shared_by_partitions(|_| ObservedStore { has_concurrent_batches: true, ..Default::default() })),
        ("Cluster on LsmStore", shared_by_partitions(open_lsm_store)),
    ];
    assert!(shared.iter().all(|(_, callers)| callers.is_empty()), "the cores share these locks: {shared:#?}");
}

fn shared_by_groups(open: fn(NodeBuilder) -> Node) -> BTreeSet<String> {
    let hosts = Hosts::new();
    let nodes = [(1, 2), (2, 1)].map(|(id, peer)| open(hosts.builder(id).peers([(NodeId(peer), hosts.address(peer))])));
    let groups = (1..=6).map(GroupId);

    for node in &nodes {
        let configs = groups.clone().map(|group| TestCluster::new(2).group_of_all(group));
        node.create_groups(configs.collect()).wait().unwrap();
    }

    let mut targets = [Vec::new(), Vec::new()];
    for node in &nodes {
        for group in groups.clone() {
            node.group(group).wait_for_leader(TIMEOUT).unwrap();
            targets[usize::from(node.core_of(group).0)].push(node.group(group));
        }
    }

    let mut shared = shared_locks(&targets, |group| group.propose_on_leader("command"));
    shared.extend(shared_locks(&targets, |group| group.read_on_leader(ReadMode::Index, "query")));
    shared.extend(shared_locks(&targets, |group| group.read(ReadMode::Follower, "query")));
    shared
}

fn open_lsm_store(directory: PathBuf) -> LsmStore {
    let append = |command: Request<'_>, transaction: &mut Transaction<'_>| {
        let old = transaction.get(command.key)?.unwrap_or_default();
        transaction.put(command.key, [&old[..], command.data].concat()).map(|()| Bytes::new())
    };

    LsmStore::open(directory, append, |query, view| Ok(view.get(query.key)?.unwrap_or_default())).unwrap()
}

fn shared_by_partitions<S: PartitionStore>(open_store: fn(PathBuf) -> S) -> BTreeSet<String> {
    let hosts = Hosts::new();
    let keys = ["a", "b", "c", "d", "e", "f"];
    let mut config = ClusterConfig::new([1, 2].map(|id| NodeSpec::new(NodeId(id), hosts.address(id))));
    config.initial_splits = keys[1..].iter().copied().map(Bytes::from).collect();
    config.merge_bytes = 0;
    config.replicas = 2;
    config.partitions.poll_interval *= 2;

    let nodes = [(1, ReadMode::Index), (2, ReadMode::Follower)].map(|(id, read_mode)| {
        let store = open_store(hosts.directory.path().join(format!("store-{id}")));
        config.partitions.read_mode = read_mode;
        Cluster::open(hosts.builder(id), config.clone(), store).unwrap()
    });
    settled(&nodes[0], "the leaders", |_| true);

    let mut targets = [Vec::new(), Vec::new()];
    for node in &nodes {
        identity(node);
        for key in keys {
            let core = node.node().core_of(crate::route(node, key).group());
            targets[usize::from(core.0)].push((node, key));
        }
    }

    // A node reports every batch to its monitor until it knows the speed of its store.
    for _ in 0..ROUNDS {
        nodes[0].propose("a", "command").wait().unwrap();
    }

    let ids = AtomicU64::new(0);
    let next_id = || ids.fetch_add(1, Ordering::Relaxed).to_string();

    let mut shared = shared_locks(&targets, |(node, key)| node.propose(*key, "command"));
    shared.extend(shared_locks(&targets, |(node, key)| node.read(*key, "query")));
    shared.extend(shared_locks(&targets, |(node, key)| node.propose_exactly_once(*key, "command")));
    shared.extend(shared_locks(&targets, |(node, key)| node.propose_with_id(next_id(), *key, "command")));
    shared
}

/// Returns the callers of the mutexes that are busy for both cores. `targets` has the destinations on each core.
fn shared_locks<D: Sync, T, E: Debug, F: Future<Output = Result<T, E>>>(
    targets: &[Vec<D>; 2],
    send: impl Fn(&D) -> F + Sync,
) -> BTreeSet<String> {
    let [first, second] = targets.each_ref().map(|targets| {
        assert!(!targets.is_empty(), "each core has a group");
        let round = || drop(block_on(try_join_all(targets.iter().map(&send))).unwrap());
        std::thread::scope(|threads| threads.spawn(|| busy_locks(&round)).join().unwrap())
    });

    first.into_iter().filter(|(mutex, _)| second.contains_key(mutex)).flat_map(|(_, usage)| usage.callers).collect()
}

#[derive(Default)]
struct Usage {
    count: usize,
    callers: BTreeSet<String>,
}

fn busy_locks(round: &dyn Fn()) -> BTreeMap<usize, Usage> {
    // The first requests find their leaders.
    round();

    let mut mutexes = BTreeMap::<usize, Usage>::new();
    for (acquisition, count) in count_during(&mut || (0..ROUNDS).for_each(|_| round())) {
        let is_background =
            ["raftyard-cluster", "blocking", "lsm-"].iter().any(|name| acquisition.thread.starts_with(name));
        if !is_background && !EXEMPT_FILES.contains(&acquisition.caller.file()) {
            let usage = mutexes.entry(acquisition.mutex).or_default();
            usage.count += count;
            usage.callers.insert(acquisition.caller.to_string());
        }
    }

    mutexes.retain(|_, usage| usage.count >= BUSY_MIN);
    mutexes
}

/// The directories and the addresses of two nodes with two cores each.
struct Hosts {
    directory: TempDir,
    addresses: Vec<SocketAddr>,
}

impl Hosts {
    fn new() -> Hosts {
        Hosts {
            directory: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap(),
            addresses: free_port_ranges(2, 2),
        }
    }

    fn address(&self, id: u64) -> SocketAddr {
        self.addresses[id as usize - 1]
    }

    fn builder(&self, id: u64) -> NodeBuilder {
        Node::builder(NodeId(id), self.directory.path().join(id.to_string()))
            .listen(self.address(id))
            .cores(2)
            .segment_bytes(4 << 20)
            .durability(Durability::None)
    }
}

#[derive(Default)]
struct Nothing {
    is_serial: bool,
}

impl StateMachine for Nothing {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        commands.for_each(|_| responses.push(Bytes::new()));
    }
}

impl Store for Nothing {
    fn open(&self, _: GroupId) -> io::Result<LogPosition> {
        Ok(LogPosition::default())
    }

    fn apply(&self, _: &mut [GroupBatch<'_>]) -> io::Result<()> {
        Ok(())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        !self.is_serial
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self, _: GroupId) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }

    fn offer(&self, _: GroupId, _: &[u8]) -> io::Result<Offer> {
        Ok(Offer::Later)
    }

    fn destroy(&self, _: GroupId) -> io::Result<()> {
        Ok(())
    }
}
