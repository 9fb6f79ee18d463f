//! A cluster of `raftyard serve` processes on free ports. Index 0 is node 1.

use super::{Connection, IGNORE_HOST, cluster_client, send_to};
use crate::program::raftyard;
use raftyard_testkit::processes::{ProcessCluster, Signal};
use raftyard_testkit::{free_addresses, wait_until};
use redis::cluster::ClusterConnection;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::process::{Command, Output};

/// The settings of [`Cluster::new`]. They are variables, so that a test's flags override them. The short intervals only
/// speed up the tests.
const DEFAULT_VARIABLES: [(&str, &str); 7] = [
    ("RAFTYARD_GROUPS", "16"),
    ("RAFTYARD_HEARTBEAT_INTERVAL_MS", "30"),
    ("RAFTYARD_ELECTION_TIMEOUT_MIN_MS", "300"),
    ("RAFTYARD_ELECTION_TIMEOUT_MAX_MS", "600"),
    ("RAFTYARD_SEGMENT_BYTES", "1048576"),
    ("RAFTYARD_RETAIN_BYTES", "65536"),
    ("RAFTYARD_REQUEST_BYTES_MAX", "100000"),
];

/// The settings of [`Cluster::with_stable_leaders`]. With the short timeouts above, a disk that stalls for less than a
/// second makes the leaders step down, and their writes in flight have an unknown outcome.
const LONG_ELECTION_TIMEOUTS: [(&str, &str); 2] =
    [("RAFTYARD_ELECTION_TIMEOUT_MIN_MS", "5000"), ("RAFTYARD_ELECTION_TIMEOUT_MAX_MS", "6000")];

/// Dereferences to its [`ProcessCluster`], which provides signals, logs and the directory.
pub(crate) struct Cluster {
    /// The client address of each node.
    pub(crate) addresses: Vec<SocketAddr>,
    /// The `peers` setting of the initial nodes.
    pub(crate) peers: String,
    /// The flags of each node, for its next start.
    pub(crate) flags: Vec<Vec<String>>,
    /// The environment variables of each node, for its next start.
    pub(crate) variables: Vec<BTreeMap<&'static str, String>>,
    initial_nodes: usize,
    processes: ProcessCluster,
}

impl Cluster {
    /// Starts three nodes, and waits until the leaders of all groups are settled.
    pub(crate) fn start() -> Cluster {
        let mut cluster = Cluster::new();
        cluster.start_all();
        cluster
    }

    /// Prepares three nodes with 16 groups, short timeouts and small logs, but does not start them.
    pub(crate) fn new() -> Cluster {
        let mut cluster = Cluster::with_size(3);
        cluster.variables.fill(default_variables());
        cluster
    }

    /// Like [`Cluster::new`], for a test that needs no failover and expects every write to succeed.
    pub(crate) fn with_stable_leaders() -> Cluster {
        let mut cluster = Cluster::new();
        for variables in &mut cluster.variables {
            variables.extend(LONG_ELECTION_TIMEOUTS.map(|(name, value)| (name, value.to_owned())));
        }
        cluster
    }

    /// Prepares nodes that have the server's default settings, but does not start them.
    pub(crate) fn with_size(count: usize) -> Cluster {
        let addresses = free_addresses(count);
        let peers: Vec<_> = (1..)
            .zip(addresses.iter().zip(free_addresses(count)))
            .map(|(id, (clients, replication))| format!("{id}={clients}@{}", replication.port()))
            .collect();
        Cluster {
            addresses,
            peers: peers.join(","),
            flags: vec![Vec::new(); count],
            variables: vec![BTreeMap::new(); count],
            initial_nodes: count,
            processes: ProcessCluster::new(),
        }
    }

    pub(crate) fn start_all(&mut self) {
        (0..self.initial_nodes).for_each(|index| self.start_node(index));
        self.wait_until_serving();
        self.wait_until_balanced();
    }

    /// Starts a node with its current flags and variables. Does not wait for the node.
    pub(crate) fn start_node(&mut self, index: usize) {
        let mut command = raftyard(self.dir(), "serve");
        command.envs([("RAFTYARD_LOG", "info"), ("RAFTYARD_ADMIN", "off")]).envs(&self.variables[index]);
        if index < self.initial_nodes {
            command.env("RAFTYARD_NODE", (index + 1).to_string()).env("RAFTYARD_PEERS", &self.peers);
        }
        command.args(&self.flags[index]);
        self.processes.spawn(index, command);
    }

    /// Starts another node, which waits to be added. Returns its address.
    pub(crate) fn start_joining_node(&mut self) -> SocketAddr {
        let ports = free_addresses(2);
        let address = format!("--address={}@{}", ports[0], ports[1].port());
        self.flags.push(vec![address, format!("--join={}", self.addresses[0])]);
        self.variables.push(default_variables());
        self.addresses.push(ports[0]);
        self.start_node(self.addresses.len() - 1);
        ports[0]
    }

    /// Waits until every node knows the leader of every slot.
    pub(crate) fn wait_until_serving(&mut self) {
        for (index, address) in self.addresses.iter().enumerate() {
            wait_until("every slot has a leader", || {
                self.processes.assert_running(index);
                send_to(address, "CLUSTER INFO\r\n").contains("cluster_state:ok")
            });
            assert!(!self.processes.log(index).contains("panicked"), "process {index} has panicked");
        }
    }

    /// Waits until each node leads a third of the groups. After that, no automatic leadership transfers happen.
    pub(crate) fn wait_until_balanced(&self) {
        for (address, groups) in self.addresses.iter().zip([6, 5, 5]) {
            let expected = format!("groups_led:{groups}\r\n");
            wait_until("each node leads a third of the groups", || send_to(address, "INFO\r\n").contains(&expected));
        }
    }

    /// Waits for a node to exit.
    pub(crate) fn exit_code(&mut self, index: usize) -> Option<i32> {
        self.wait_for_exit(index).code()
    }

    /// Stops a node with SIGTERM, and returns its log.
    pub(crate) fn shut_down(&mut self, index: usize) -> String {
        self.signal(index, Signal::TERM);
        assert!(self.wait_for_exit(index).success());
        self.log(index)
    }

    /// Copies the data directory of a stopped node, or restores that copy if `restore` is set.
    pub(crate) fn copy_directory(&self, index: usize, restore: bool) {
        let (data, copy) = (self.dir().join(format!("raftyard-{}", index + 1)), self.dir().join("copy"));
        let (from, to) = if restore { (copy, data) } else { (data, copy) };
        if restore {
            std::fs::remove_dir_all(&to).expect("the directory is not in use");
        }
        assert!(Command::new("cp").arg("-r").args([from, to]).status().expect("cp is installed").success());
    }

    /// Runs a `raftyard` command in the cluster's directory.
    pub(crate) fn run(&self, line: &str) -> Output {
        let ignore = line.starts_with("cluster ").then_some(IGNORE_HOST);
        raftyard(self.dir(), line).args(ignore).output().expect("the program starts")
    }

    pub(crate) fn connect(&self, index: usize) -> Connection {
        Connection::open(self.addresses[index])
    }

    pub(crate) fn client(&self) -> ClusterConnection {
        cluster_client(&self.addresses).expect("the nodes know their leaders")
    }
}

impl Deref for Cluster {
    type Target = ProcessCluster;

    fn deref(&self) -> &ProcessCluster {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut ProcessCluster {
        &mut self.processes
    }
}

fn default_variables() -> BTreeMap<&'static str, String> {
    DEFAULT_VARIABLES.map(|(name, value)| (name, value.to_owned())).into()
}
