//! Nodes that are configured only with the beacon's variables discover each other, and keep serving after one of them
//! changes its address.

use crate::cluster::{ask, client, eventually, free_ports, raftyard, try_client};
use redis::Commands;
use std::fs::OpenOptions;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command};
use tempfile::TempDir;

/// How far a node's other ports are above its beacon's.
const OFFSETS: [u16; 3] = [0, 1000, 11_000];

struct Nodes {
    home: TempDir,
    /// The beacons' ports.
    ports: Vec<u16>,
    children: Vec<Child>,
}

impl Nodes {
    fn start() -> Nodes {
        let is_free =
            |port: &u16| OFFSETS.iter().all(|more| TcpListener::bind((Ipv4Addr::LOCALHOST, port + more)).is_ok());
        // Use ports below the ephemeral range, and different ports in each process.
        let first = 15_000 + (std::process::id() % 500) as u16 * 10;
        let ports: Vec<_> = (first..21_000).filter(is_free).take(3).collect();
        let mut nodes = Nodes { home: tempfile::tempdir().expect("a directory"), ports, children: Vec::new() };
        nodes.children = (0..3).map(|place| nodes.command(place).spawn().expect("it starts")).collect();
        nodes
    }

    fn command(&self, place: usize) -> Command {
        let member = |(place, port): (usize, &u16)| format!("{}=127.0.0.1:{port}", place + 1);
        let log = self.home.path().join(format!("log-{place}"));
        let log = OpenOptions::new().create(true).append(true).open(log).expect("a log");
        let mut command = raftyard(&self.home);
        command
            .env("CLUSTER", self.ports.iter().enumerate().map(member).collect::<Vec<_>>().join(","))
            .env("BROKER_ID", (place + 1).to_string())
            .env("NODE_ADDRESS", format!("127.0.0.1:{}", self.ports[place]))
            .stdout(log.try_clone().expect("a log"))
            .stderr(log);
        command
    }

    fn clients(&self, place: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports[place] + OFFSETS[1]).into()
    }

    fn kill(&mut self, place: usize) {
        self.children[place].kill().expect("a child that was not waited for");
        self.children[place].wait().expect("a child");
    }

    /// Waits until a node's reply to `question` contains `words`.
    fn eventually_says(&self, place: usize, question: &str, words: &str) {
        eventually(words, || {
            let said = TcpStream::connect(self.clients(place)).map(|socket| ask(socket, question.as_bytes()));
            said.is_ok_and(|said| said.contains(words))
        });
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
fn nodes_find_each_other_through_the_beacon_even_after_an_address_change() {
    let mut nodes = Nodes::start();
    nodes.eventually_says(0, "CLUSTER INFO\r\n", "cluster_state:ok");
    let () = client(&[nodes.clients(0)]).set("k", 1).expect("written");
    // The third node restarts on different ports, like a pod that restarts with a new address.
    nodes.kill(2);
    let moved = free_ports(2);
    let address = format!("{}@{}", moved[0], moved[1].port());
    nodes.children[2] = nodes.command(2).env("RAFTYARD_ADDRESS", &address).spawn().expect("it starts");
    nodes.eventually_says(0, "CLUSTER NODES\r\n", &address);
    // Without the second node, the first node needs the third for every majority.
    nodes.kill(1);
    eventually("the other two lead", || {
        let client = try_client(&[nodes.clients(0), moved[0]]);
        client.and_then(|mut client| client.set::<_, _, ()>("k", 2).and_then(|()| client.get("k"))) == Ok(2)
    });
}

#[test]
fn cluster_status_warns_about_a_beacon_without_a_majority_and_still_succeeds() {
    let ports = free_ports(3).iter().map(SocketAddr::port).collect();
    let mut nodes = Nodes { home: tempfile::tempdir().expect("a directory"), ports, children: Vec::new() };
    let (clients, replication) = (free_ports(3), free_ports(3));
    let spawn = |nodes: &Nodes, place: usize| {
        let mut command = nodes.command(place);
        command.env("RAFTYARD_ADDRESS", format!("{}@{}", clients[place], replication[place].port()));
        command.env("RAFTYARD_DATA_DIR", format!("data-{place}"));
        command.envs([("RAFTYARD_ADMIN", "off"), ("RAFTYARD_GROUPS", "2"), ("RAFTYARD_SEGMENT_BYTES", "1048576")]);
        command.spawn().expect("it starts")
    };
    nodes.children = (0..3).map(|place| spawn(&nodes, place)).collect();
    let target = clients[0].to_string();
    let wait_for_status = |what, holds: fn(&str) -> bool| {
        eventually(what, || {
            let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
            let output = command.args(["cluster", "status", "--target", &target]).output().expect("it starts");
            output.status.success() && holds(&String::from_utf8_lossy(&output.stdout))
        });
    };
    wait_for_status("the beacon is healthy", |text| !text.contains("beacon"));
    // Two nodes keep their groups but lose their votes in the beacon.
    for place in [1, 2] {
        nodes.kill(place);
        let beacon = nodes.home.path().join(format!("data-{place}/beacon"));
        std::fs::remove_dir_all(beacon).expect("the node is stopped");
        nodes.children[place] = spawn(&nodes, place);
    }
    wait_for_status("both problems are shown", |text| {
        text.contains("warning: the beacon member on node 1: the beacon has no leader")
            && text.contains("warning: the beacon member on node 2: member 1 has recorded a different data directory")
    });
}
