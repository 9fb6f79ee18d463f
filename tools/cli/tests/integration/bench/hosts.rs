//! `raftyard bench --hosts`, with one process per node on loopback. `scripts/bench/bench_hosts.sh` adds separate
//! networks and clocks.

use super::{entries, error_line, number};
use crate::program::raftyard;
use raftyard_testkit::free_port_ranges;
use raftyard_testkit::processes::{ProcessCluster, Signal};
use serde_json::Value;
use std::io::Write;
use std::net::{SocketAddr, TcpListener};

const CLIENT: usize = 9;
const ENDLESS: &str = "--rate 20 --warmup 10m --duration 100ms";

struct Hosts {
    processes: ProcessCluster,
    addresses: Vec<SocketAddr>,
}

impl Hosts {
    fn start(count: usize) -> Hosts {
        let mut processes = ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR"));
        let addresses = free_port_ranges(count, 3);
        for (node, address) in addresses.iter().enumerate() {
            processes.spawn(node, raftyard(processes.dir(), &format!("bench node --listen {address}")));
        }

        (0..count).for_each(|node| processes.wait_for_log(node, "waiting for"));
        Hosts { processes, addresses }
    }

    fn start_client(&mut self, flags: &str) {
        let hosts = self.addresses.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
        let line = format!("bench --hosts {hosts} --groups 4 --json report.json {flags}");
        self.processes.spawn(CLIENT, raftyard(self.processes.dir(), &line));
    }

    /// Waits until a process exits with `code`, and returns its last line.
    fn last_line(&mut self, process: usize, code: i32) -> String {
        assert_eq!(self.processes.wait_for_exit(process).code(), Some(code), "{}", self.processes.log_tails());
        self.processes.log(process).lines().last().expect("a line").to_owned()
    }

    fn data_directories(&self) -> usize {
        entries(self.processes.dir()).iter().filter(|path| path.is_dir()).count()
    }

    fn verified_report(mut self, flags: &str) -> Value {
        self.start_client(&format!("--concurrency 8 --duration 1s --warmup 50ms --stages {flags}"));
        self.last_line(CLIENT, 0);
        (0..self.addresses.len()).for_each(|node| drop(self.last_line(node, 0)));
        assert_eq!(self.data_directories(), 0);

        let json = std::fs::read(self.processes.dir().join("report.json")).expect("written");
        let report: Value = serde_json::from_slice(&json).expect("JSON");
        assert_eq!(report["verified"]["replicas_equal"], true);
        assert_eq!(report["verified"]["acknowledged_applied_once"], true);
        assert_eq!(report["verified"]["stale_reads"], 0);

        let traced = number(&report, "/traced/total_us/count");
        assert!(traced > 0.0 && number(&report, "/stages/follower_write/mean") > 0.0);
        assert_eq!(traced + number(&report, "/traced/incomplete"), number(&report, "/write_latency_us/count"));
        report
    }
}

#[test]
fn the_report_covers_the_cpu_time_and_the_disks_of_all_hosts() {
    let report = Hosts::start(3).verified_report("--reads 30 --cores-per-node 2 --io-driver epoll");

    let hosts = report["hosts"].as_array().expect("hosts");
    assert_eq!(hosts.len(), 3);
    for host in hosts {
        assert!(number(host, "/cpu_us_per_op") > 0.0 && number(host, "/floor/durable_write_us/p50") > 0.0);
        assert_eq!(host["environment"]["io_driver"], "epoll");
    }

    assert!(number(&report, "/cpu_us_per_op") > hosts.iter().map(|host| number(host, "/cpu_us_per_op")).sum());
    assert!(number(&report, "/written/batch_bytes") > number(&report, "/write_latency_us/count") * 128.0 * 2.0);
}

#[cfg(feature = "lsm")]
#[test]
fn a_mix_on_the_ready_made_store_is_verified() {
    Hosts::start(3).verified_report("--mix a --records 300 --read-mode follower");
}

#[test]
fn a_killed_or_frozen_host_is_named_and_the_other_nodes_clean_up() {
    for (signal, flags) in [(Signal::KILL, ""), (Signal::STOP, "--host-timeout 3s")] {
        let mut hosts = Hosts::start(2);
        hosts.start_client(&format!("{ENDLESS} {flags}"));
        hosts.processes.wait_for_log(1, "the load has started");
        hosts.processes.signal(1, signal);

        let line = hosts.last_line(CLIENT, 1);
        assert!(line.contains(&format!("host {} was lost", hosts.addresses[1])) && line.contains("restart"), "{line}");
        assert!(hosts.last_line(0, 1).contains("the client was lost"));
        assert_eq!(hosts.data_directories(), 1, "only the lost host keeps its data");
    }
}

#[test]
fn the_client_reports_why_a_node_cannot_start() {
    let mut hosts = Hosts::start(1);
    let address = hosts.addresses[0];
    let _port_of_the_core = TcpListener::bind((address.ip(), address.port() + 1)).expect("the port is free");
    hosts.start_client(ENDLESS);

    let line = hosts.last_line(CLIENT, 1);
    assert!(line.contains(&format!("host {address}: node 1 failed to start")), "{line}");
}

#[test]
fn another_build_or_program_is_rejected_while_the_other_nodes_keep_waiting() {
    let mut hosts = Hosts::start(1);

    for (greeting, expected) in [("raftyard bench 0.0.1", "use the same build"), ("+OK", "like a waiting node")] {
        let other = free_port_ranges(1, 2)[0];
        let listener = TcpListener::bind(other).expect("the port is free");
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("the client connects");
            writeln!(stream, "{greeting}").expect("written");
            stream
        });

        let line = error_line(&format!("--hosts {},{other}", hosts.addresses[0]), 1);
        assert!(line.contains(&other.to_string()) && line.contains(expected), "{line}");
        server.join().expect("the server has greeted");
    }

    hosts.processes.signal(0, Signal::INT);
    hosts.last_line(0, 130);
    assert_eq!(hosts.data_directories(), 0);
}

#[test]
fn mistakes_in_the_hosts_are_reported_with_their_remedy() {
    let unused = free_port_ranges(1, 2)[0];

    for (flags, code, expected) in [
        (format!("{unused} --host-timeout 1ms"), 1, "run `raftyard bench node --listen"),
        (format!("{unused},{unused}"), 1, "list each node once"),
        (format!("{unused}x"), 2, "expected HOST or HOST:PORT"),
        (format!("{unused} --nodes 3"), 2, "--nodes"),
        (format!("{unused} --path forwarded"), 2, "list more --hosts"),
    ] {
        let line = error_line(&format!("--hosts {flags}"), code);
        assert!(line.contains(expected), "{line}");
    }
}
