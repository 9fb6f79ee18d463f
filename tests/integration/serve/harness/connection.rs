//! Nodes with independent wall clocks, and a client that returns raw replies.

use crate::cluster::{WITHIN, eventually, free_ports, raftyard};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// Killed when it is dropped.
pub(super) struct Process(Child);

impl Process {
    pub(super) fn start(command: &mut Command, address: SocketAddr) -> Process {
        let process = Process(command.stdout(Stdio::null()).spawn().expect("it starts"));
        eventually("it listens", || TcpStream::connect(address).is_ok());
        process
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub(super) struct Nodes {
    processes: Vec<Option<Process>>,
    home: TempDir,
    /// Two ports for each node. The first is the client port.
    ports: Vec<SocketAddr>,
    groups: usize,
    /// Seconds by which each node's wall clock is ahead, from its next start.
    pub(super) ahead: Vec<i64>,
}

impl Nodes {
    pub(super) fn start(ahead: &[i64], groups: usize) -> Nodes {
        let (home, ports) = (tempfile::tempdir().expect("a directory"), free_ports(2 * ahead.len() as u16));
        let processes = ahead.iter().map(|_| None).collect();
        let mut nodes = Nodes { processes, home, ports, groups, ahead: ahead.to_vec() };
        (0..ahead.len()).for_each(|place| nodes.spawn(place));
        for place in 0..ahead.len() {
            eventually("all commands are taken", || nodes.connect(place).ask("flushall") == "+OK");
        }
        nodes
    }

    pub(super) fn spawn(&mut self, place: usize) {
        let peer = |(ports, node): (&[SocketAddr], usize)| format!("{node}={}@{}", ports[0], ports[1].port());
        let peers = self.ports.chunks(2).zip(1..).map(peer).collect::<Vec<_>>().join(",");
        let flags = format!("--node {} --peers {peers} --groups {} --request-bytes-max 20000", place + 1, self.groups);
        let mut command = raftyard(&self.home);
        command.args(flags.split(' ')).envs([("RAFTYARD_ADMIN", "off"), ("RAFTYARD_LOG", "error")]);
        // Leaders change only when a test wants it, also on a loaded machine.
        command.args(["--leader-handovers-per-second", "0"]);
        command.args(["--election-timeout-min-ms", "1500", "--election-timeout-max-ms", "2500"]);
        if self.ahead[place] != 0 {
            let library = self.home.path().join(format!("clock-{place}.so"));
            let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/serve/commands/wall_clock.c");
            let flags = ["-shared", "-fPIC", &format!("-DSECONDS={}", self.ahead[place]), source, "-o"];
            assert!(Command::new("cc").args(flags).arg(&library).status().expect("Rust links with it").success());
            command.env("LD_PRELOAD", library);
        }
        self.processes[place] = Some(Process::start(&mut command, self.ports[2 * place]));
    }

    pub(super) fn kill(&mut self, place: usize) {
        self.processes[place] = None;
    }

    pub(super) fn connect(&self, place: usize) -> Client {
        Client::connect(self.ports[2 * place])
    }

    /// Waits for a node that takes writes in the slot of the key `k`.
    pub(super) fn leader(&self) -> (usize, Client) {
        let mut leader = None;
        eventually("a node leads", || {
            let mut running = (0..self.ahead.len()).filter(|place| self.processes[*place].is_some());
            leader = running.find(|place| self.connect(*place).ask("del {k}none") == ":0");
            leader.is_some()
        });
        leader.map(|place| (place, self.connect(place))).expect("it was found")
    }

    /// Reads from a node's local replica, as soon as that replica can serve reads.
    pub(super) fn read(&self, place: usize, request: &str) -> String {
        let mut reply = String::new();
        eventually("the replica answers", || {
            reply = self.connect(place).ask_all(&["readonly", request]).remove(1);
            !reply.starts_with('-')
        });
        reply
    }
}

pub(super) struct Client(BufReader<TcpStream>);

impl Client {
    pub(super) fn connect(address: SocketAddr) -> Client {
        let socket = TcpStream::connect(address).expect("it listens");
        socket.set_read_timeout(Some(WITHIN)).expect("a timeout");
        Client(BufReader::new(socket))
    }

    /// The reply to an inline request, with its lines joined by spaces.
    pub(super) fn ask(&mut self, request: &str) -> String {
        self.ask_all(&[request]).remove(0)
    }

    pub(super) fn ask_all(&mut self, requests: &[impl AsRef<str>]) -> Vec<String> {
        self.send(requests);
        requests.iter().map(|_| self.reply()).collect()
    }

    pub(super) fn send(&mut self, requests: &[impl AsRef<str>]) {
        let lines: String = requests.iter().flat_map(|request| [request.as_ref(), "\r\n"]).collect();
        self.0.get_mut().write_all(lines.as_bytes()).expect("it reads");
    }

    pub(super) fn reply(&mut self) -> String {
        let mut line = String::new();
        assert_ne!(self.0.read_line(&mut line).expect("a reply"), 0, "the connection was closed");
        let mut parts = vec![line.trim_end().to_owned()];
        match (&line[..1], line[1..].trim_end().parse::<usize>()) {
            ("$" | "=", Ok(length)) => {
                let mut value = vec![0; length + 2];
                self.0.read_exact(&mut value).expect("a value");
                parts.extend((length > 0).then(|| String::from_utf8_lossy(&value[..length]).replace('\0', "\\0")));
            }
            ("*" | "~", Ok(count)) => parts.extend((0..count).map(|_| self.reply())),
            ("%", Ok(count)) => parts.extend((0..2 * count).map(|_| self.reply())),
            _ => {}
        }
        parts.join(" ")
    }
}
