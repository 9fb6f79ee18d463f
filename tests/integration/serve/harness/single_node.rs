//! A single-node cluster with a configuration file, and helpers for requests to an admin port.

use crate::cluster::{ask, eventually, free_ports, raftyard};
use crate::ports::free_runs;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

pub(super) const PROGRAM: &str = env!("CARGO_BIN_EXE_raftyard");

pub(super) struct Single {
    pub(super) home: TempDir,
    pub(super) clients: SocketAddr,
    pub(super) replication: u16,
    pub(super) admin: SocketAddr,
    child: Option<Child>,
}

impl Single {
    /// Starts it with an admin port, and waits until it is ready.
    pub(super) fn start(settings: &str) -> Single {
        let mut node = Single::new();
        node.spawn(node.command(&node.with_admin(settings)));
        node.wait_for_line("INFO ready");
        node
    }

    pub(super) fn new() -> Single {
        let (home, ports) = (tempfile::tempdir().expect("a directory"), free_ports(2));
        let replication = free_runs(1, 2).expect("ports for two cores")[0].port();
        Single { home, clients: ports[0], replication, admin: ports[1], child: None }
    }

    pub(super) fn with_admin(&self, settings: &str) -> String {
        format!("admin = '{}'\n{settings}", self.admin)
    }

    pub(super) fn write_settings(&self, settings: &str) {
        let all = format!("address = '{}@{}'\nsegment_bytes = 1048576\n{settings}", self.clients, self.replication);
        fs::write(self.home.path().join("node.toml"), all).expect("a file");
    }

    pub(super) fn command(&self, settings: &str) -> Command {
        self.write_settings(settings);
        let mut command = raftyard(&self.home);
        command.arg("--config=node.toml");
        command
    }

    pub(super) fn spawn(&mut self, mut command: Command) {
        let log = File::create(self.home.path().join("log")).expect("a file");
        command.current_dir(self.home.path()).env_remove("RAFTYARD_LOG").stdin(Stdio::null());
        command.stdout(log.try_clone().expect("a file")).stderr(log);
        self.child = Some(command.spawn().expect("it starts"));
    }

    pub(super) fn ask(&self, requests: &str) -> String {
        send(self.clients, requests)
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(self.home.path().join("log")).expect("a log")
    }

    pub(super) fn wait_for_line(&self, text: &str) {
        eventually(text, || self.log().contains(text));
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(self.child.as_ref().expect("it was started"))
    }

    pub(super) fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).expect("it runs");
    }

    /// Waits for the process to exit.
    pub(super) fn exit_code(&mut self) -> Option<i32> {
        let child = self.child.as_mut().expect("it was started");
        eventually("it ends", || child.try_wait().expect("a child").is_some());
        child.wait().expect("a child").code()
    }
}

impl Drop for Single {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
            // Shown if the test fails.
            println!("{}", self.log());
        }
    }
}

/// Runs the program to completion. Returns its exit code, standard output and standard error.
pub(super) fn run(arguments: &[&str]) -> (Option<i32>, String, String) {
    let ended = Command::new(PROGRAM).args(arguments).output().expect("it starts");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (ended.status.code(), text(ended.stdout), text(ended.stderr))
}

/// Returns the status code and the body. The code is zero if there is no response.
pub(super) fn get(admin: SocketAddr, path: &str) -> (u16, String) {
    let answer = send(admin, &format!("GET {path} HTTP/1.1\r\nHost: {admin}\r\n\r\n"));
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    (head.split(' ').nth(1).map_or(0, |code| code.parse().expect("a number")), body.to_owned())
}

pub(super) fn status(admin: SocketAddr) -> Value {
    serde_json::from_str(&get(admin, "/status.json").1).unwrap_or_default()
}

pub(super) fn metric(admin: SocketAddr, series: &str) -> Option<f64> {
    get(admin, "/metrics").1.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok())
}

fn send(to: SocketAddr, text: &str) -> String {
    TcpStream::connect(to).map(|socket| ask(socket, text.as_bytes())).unwrap_or_default()
}
