//! A cluster that consists of one node.

use super::send_to;
use crate::program::raftyard;
use raftyard_testkit::processes::{ProcessCluster, Signal};
use raftyard_testkit::{TIMEOUT, free_address, free_port_ranges, wait_until};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

/// The client password of tests that set a password with [`SingleNode::start_with_flags`].
pub(crate) const PASSWORD: &str = "secret";

pub(crate) struct SingleNode {
    /// The client address.
    pub(crate) address: SocketAddr,
    /// The first of two replication ports.
    pub(crate) replication: u16,
    pub(crate) admin: SocketAddr,
    processes: ProcessCluster,
}

impl SingleNode {
    /// Allocates a directory and ports, but starts no process.
    pub(crate) fn new() -> SingleNode {
        let replication = free_port_ranges(1, 2)[0].port();
        SingleNode { address: free_address(), replication, admin: free_address(), processes: ProcessCluster::new() }
    }

    /// Starts a node with an admin port and a configuration file, and waits until the node is ready.
    pub(crate) fn start_with_settings(settings: &str) -> SingleNode {
        let mut node = SingleNode::new();
        node.spawn(node.command(&node.with_admin(settings)));
        node.wait_for_log("INFO ready");
        node
    }

    /// Starts a node with two groups and no admin port, and waits until the key `k` has been set to 1.
    pub(crate) fn start_with_flags(flags: &[&str]) -> SingleNode {
        let mut node = SingleNode::new();
        let line = format!("serve --address {}@{} --groups 2 --admin off", node.address, node.replication);
        let mut command = raftyard(node.dir(), &line);
        command.args(flags).env("RAFTYARD_LOG", "error");
        node.processes.spawn(0, command);
        let first_write = format!("AUTH {PASSWORD}\r\nSET k 1\r\n");
        wait_until("the node accepts writes", || node.request(&first_write) == "+OK\r\n+OK\r\n");
        node
    }

    /// Adds the admin port to `settings`.
    pub(crate) fn with_admin(&self, settings: &str) -> String {
        format!("admin = '{}'\n{settings}", self.admin)
    }

    /// Writes the configuration file `node.toml`.
    pub(crate) fn write_settings(&self, settings: &str) {
        let all = format!("address = '{}@{}'\nsegment_bytes = 1048576\n{settings}", self.address, self.replication);
        std::fs::write(self.dir().join("node.toml"), all).expect("written");
    }

    /// Writes the configuration file, and returns a command that starts the node with that file.
    pub(crate) fn command(&self, settings: &str) -> Command {
        self.write_settings(settings);
        raftyard(self.dir(), "serve --config=node.toml")
    }

    /// Starts `command` with an empty log, and without this process's log filter.
    pub(crate) fn spawn(&mut self, mut command: Command) {
        command.env_remove("RAFTYARD_LOG");
        self.processes.clear_log(0);
        self.processes.spawn(0, command);
    }

    pub(crate) fn kill(&mut self) {
        self.processes.kill(0);
    }

    pub(crate) fn restart(&mut self) {
        self.processes.restart(0);
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.processes.signal(0, signal);
    }

    /// Waits for the process to exit.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.processes.wait_for_exit(0).code()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.processes.pid(0)
    }

    pub(crate) fn dir(&self) -> &Path {
        self.processes.dir()
    }

    pub(crate) fn log(&self) -> String {
        self.processes.log(0)
    }

    #[track_caller]
    pub(crate) fn wait_for_log(&self, text: &str) {
        self.processes.wait_for_log(0, text);
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let socket = TcpStream::connect(self.address).expect("the port is open");
        socket.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        socket
    }

    /// Sends `requests` on a new connection. Returns all replies, or an empty string if the connection fails.
    pub(crate) fn request(&self, requests: &str) -> String {
        send_to(self.address, requests)
    }
}
