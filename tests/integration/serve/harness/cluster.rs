//! Three node processes on free ports.

use crate::ports::free_runs;
use redis::RedisResult;
use redis::cluster::{ClusterClient, ClusterConnection};
use std::fs::OpenOptions;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The timeout for any expected condition. It is generous, because it only determines when a hanging test fails.
pub(crate) const WITHIN: Duration = Duration::from_secs(60);

/// Waits until something holds.
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < WITHIN, "waited too long: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Returns free ports. Each call returns different ports, because tests run concurrently.
pub(crate) fn free_ports(count: u16) -> Vec<SocketAddr> {
    free_runs(count, 1).expect("free ports")
}

/// Builds a `raftyard` command that does not inherit settings from this process.
pub(crate) fn raftyard(home: &TempDir) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
    command.arg("serve").current_dir(home.path()).stdin(Stdio::null());
    command
}

pub(crate) struct Cluster {
    pub(crate) home: TempDir,
    /// Where clients reach the nodes.
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) peers: String,
    /// Further flags of each node, for its next start.
    pub(crate) flags: Vec<Vec<String>>,
    children: Vec<Option<Child>>,
}

impl Cluster {
    /// Starts three nodes, and waits until all of them know the leader of every slot.
    pub(crate) fn start() -> Cluster {
        let mut cluster = Cluster::new();
        cluster.start_all();
        cluster
    }

    /// Three nodes that don't run yet.
    pub(crate) fn new() -> Cluster {
        let ports = free_ports(6);
        let (clients, replication) = ports.split_at(3);
        let entry = |(place, (clients, replication)): (usize, (&SocketAddr, &SocketAddr))| {
            format!("{}={clients}@{}", place + 1, replication.port())
        };
        let peers: Vec<_> = clients.iter().zip(replication).enumerate().map(entry).collect();
        let home = tempfile::tempdir().expect("a directory");
        let children = vec![None, None, None];
        Cluster { home, addresses: clients.to_vec(), peers: peers.join(","), flags: vec![Vec::new(); 3], children }
    }

    pub(crate) fn start_all(&mut self) {
        (0..3).for_each(|place| self.spawn(place));
        self.wait_until_served();
        self.wait_until_even();
    }

    /// Sends a signal, such as `HUP` or `STOP`.
    pub(crate) fn signal(&self, place: usize, signal: &str) {
        let id = self.children[place].as_ref().expect("it runs").id().to_string();
        assert!(Command::new("kill").args(["-s", signal, &id]).status().expect("every system has it").success());
    }

    /// Waits until each node leads a third of the groups. After that, no automatic leadership transfers happen.
    pub(crate) fn wait_until_even(&self) {
        for (address, led) in self.addresses.iter().zip([6, 5, 5]) {
            eventually("each leads its third", || {
                let said = TcpStream::connect(address).map(|socket| ask(socket, b"INFO\r\n"));
                said.is_ok_and(|said| said.contains(&format!("groups_led:{led}\r\n")))
            });
        }
    }

    pub(crate) fn spawn(&mut self, place: usize) {
        let log = self.home.path().join(format!("log-{place}"));
        let log = OpenOptions::new().create(true).append(true).open(log).expect("a log");
        let mut command = raftyard(&self.home);
        // Use variables, so that a test's flags override them. The short intervals only speed up the tests.
        for (name, value) in [
            ("LOG", "info"),
            ("ADMIN", "off"),
            ("GROUPS", "16"),
            ("HEARTBEAT_INTERVAL_MS", "30"),
            ("ELECTION_TIMEOUT_MIN_MS", "300"),
            ("ELECTION_TIMEOUT_MAX_MS", "600"),
            ("SEGMENT_BYTES", "1048576"),
            ("RETAIN_BYTES", "65536"),
            ("REQUEST_BYTES_MAX", "100000"),
        ] {
            command.env(format!("RAFTYARD_{name}"), value);
        }
        if place < 3 {
            command.env("RAFTYARD_NODE", (place + 1).to_string()).env("RAFTYARD_PEERS", &self.peers);
        }
        command.args(&self.flags[place]);
        command.stdout(log.try_clone().expect("a log")).stderr(log);
        self.children[place] = Some(command.spawn().expect("it starts"));
    }

    /// Starts a further node that waits to be added. Returns its address.
    pub(crate) fn spawn_joining(&mut self) -> SocketAddr {
        let ports = free_ports(2);
        self.flags
            .push(vec![format!("--address={}@{}", ports[0], ports[1].port()), format!("--join={}", self.addresses[0])]);
        self.addresses.push(ports[0]);
        self.children.push(None);
        self.spawn(self.children.len() - 1);
        ports[0]
    }

    /// Waits until a node exits without being signalled.
    pub(crate) fn exit_code(&mut self, place: usize) -> Option<i32> {
        let child = self.children[place].as_mut().expect("it was started");
        eventually("it ends", || child.try_wait().expect("a child").is_some());
        self.children[place].take()?.wait().expect("a child").code()
    }

    /// SIGKILL.
    pub(crate) fn kill(&mut self, place: usize) {
        let mut child = self.children[place].take().expect("it runs");
        assert_eq!(child.try_wait().expect("a child"), None, "it ended by itself: {}", self.log(place));
        child.kill().expect("a child that was not waited for");
        child.wait().expect("a child");
    }

    /// SIGTERM. Returns what the node logged.
    pub(crate) fn end(&mut self, place: usize) -> String {
        self.signal(place, "TERM");
        let mut child = self.children[place].take().expect("it runs");
        assert!(child.wait().expect("a child").success());
        self.log(place)
    }

    /// Copies the data directory of a stopped node, or restores the copy if `back` is set.
    pub(crate) fn copy_directory(&self, place: usize, back: bool) {
        let own = self.home.path().join(format!("raftyard-{}", place + 1));
        let copy = self.home.path().join("copy");
        let (from, to) = if back { (copy, own) } else { (own, copy) };
        if back {
            std::fs::remove_dir_all(&to).expect("the directory is not in use");
        }
        let copied = Command::new("cp").arg("-r").args([from, to]).status().expect("every system has it");
        assert!(copied.success());
    }

    pub(crate) fn log(&self, place: usize) -> String {
        std::fs::read_to_string(self.home.path().join(format!("log-{place}"))).expect("a log")
    }

    pub(crate) fn wait_until_served(&mut self) {
        for (place, address) in self.addresses.clone().iter().enumerate() {
            eventually("every slot has a leader", || {
                let child = self.children[place].as_mut().expect("all run");
                assert_eq!(child.try_wait().expect("a child"), None, "it ended: {}", self.log(place));
                let said = TcpStream::connect(address).map(|socket| ask(socket, b"CLUSTER INFO\r\n"));
                said.is_ok_and(|said| said.contains("cluster_state:ok"))
            });
            assert!(!self.log(place).contains("panicked"), "{}", self.log(place));
        }
    }

    pub(crate) fn client(&self) -> ClusterConnection {
        client(&self.addresses)
    }
}

/// A cluster client that follows redirects automatically.
pub(crate) fn client(nodes: &[SocketAddr]) -> ClusterConnection {
    try_client(nodes).expect("the nodes run, and know who leads")
}

/// Like `client`, but returns errors. The client does not notice that a leader is permanently gone, so the caller must
/// then create a new client.
pub(crate) fn try_client(nodes: &[SocketAddr]) -> RedisResult<ClusterConnection> {
    let urls = nodes.iter().map(|address| format!("redis://{address}"));
    // The client's retries are limited. Allow enough of them to outlast an election.
    let client = ClusterClient::builder(urls).retries(60).min_retry_wait(20).max_retry_wait(200).build();
    client.expect("valid addresses").get_connection()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for child in self.children.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Sends `bytes` and closes the write side. Then reads until the node closes the connection.
pub(crate) fn ask(mut socket: TcpStream, bytes: &[u8]) -> String {
    socket.set_read_timeout(Some(WITHIN)).expect("a timeout");
    // A node that rejects the request may close the connection during this write.
    let _ = socket.write_all(bytes);
    let _ = socket.shutdown(std::net::Shutdown::Write);
    let mut said = Vec::new();
    let _ = socket.read_to_end(&mut said);
    String::from_utf8(said).expect("text")
}
