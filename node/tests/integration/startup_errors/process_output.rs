//! Startup errors as an operator sees them: the process prints one line to stderr and exits with a non-zero code. The tests of
//! the `raftyard` binary cover kernel restrictions and invalid flags.
//!
//! The node process is this test binary, re-executed with [`ENVIRONMENT`] set.

use super::{config, dev_shm_is_tmpfs, open};
use crate::support::process::{output_of, test_command};
use raftyard::NodeId;
use raftyard::settings::NodeConfig;
use raftyard_testkit::cluster::temp_dir;
use raftyard_testkit::skip;
use std::fs::OpenOptions;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Output};

/// The variable that configures a node process: `NODE;CLUSTER;CORES;PIN;LISTEN;DIRECTORY`.
const ENVIRONMENT: &str = "RAFTYARD_STARTUP_NODE";

/// The entry point of the node processes that the tests spawn. It does nothing unless [`ENVIRONMENT`] is set.
#[test]
#[ignore = "entry point of child processes"]
fn node_process() {
    let Ok(text) = std::env::var(ENVIRONMENT) else { return };
    let mut parts = text.splitn(6, ';');
    let mut part = || parts.next().expect("six parts");
    let config = NodeConfig {
        node: NodeId(part().parse().expect("a node id")),
        cluster: part().parse().expect("a cluster id"),
        cores: part().parse().expect("a number"),
        pin: part().parse().expect("true or false"),
        listen: part().parse().expect("an address"),
        data_dir: part().into(),
        ..NodeConfig::default()
    };
    // Log warnings to stderr, as the `raftyard` binary does, so that the tests count them as extra lines.
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_max_level(tracing::Level::WARN).init();
    match open(config) {
        Ok(node) => node.shutdown().expect("the shutdown is clean"),
        Err(error) => {
            eprintln!("raftyard: {error}");
            std::process::exit(1)
        }
    }
}

/// Returns a command that runs a node with `config`.
pub(super) fn node_command(config: &NodeConfig) -> Command {
    let NodeConfig { node, cluster, cores, pin, listen, data_dir, .. } = config;
    let mut command = test_command("startup_errors::process_output::node_process");
    command.env(ENVIRONMENT, format!("{node};{cluster};{cores};{pin};{listen};{}", data_dir.display()));
    command
}

/// Runs a node process. Returns `Ok` if the node started, and otherwise its one-line error.
fn start(config: &NodeConfig) -> Result<(), String> {
    outcome(&output_of(&mut node_command(config)).expect("the test binary starts"))
}

/// Checks the output of a node process. Returns `Ok` if the node started, and otherwise its one-line error.
pub(super) fn outcome(output: &Output) -> Result<(), String> {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    if output.status.success() {
        let is_expected = |line: &str| line.contains("falling back to the epoll I/O driver");
        assert!(stderr.lines().all(is_expected), "the node started, but printed a warning: {stderr}");
        assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed;"), "the entry point did not run");
        return Ok(());
    }
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "one line: {stderr}");
    assert!(!stderr.contains("panicked"), "{stderr}");
    Err(stderr)
}

fn startup_error(config: &NodeConfig) -> String {
    start(config).expect_err("startup must fail")
}

#[track_caller]
pub(super) fn assert_mentions(line: &str, words: &[&str]) {
    for word in words {
        assert!(line.contains(word), "{line:?} should name {word:?}");
    }
}

#[test]
fn directory_in_use_by_another_process_is_rejected() {
    let dir = temp_dir();
    let ours = open(config(dir.path())).expect("startup succeeds");
    let line = startup_error(&config(dir.path()));
    assert_mentions(&line, &["in use by another node", &dir.path().display().to_string()]);
    ours.shutdown().expect("the shutdown is clean");
    start(&config(dir.path())).expect("free again");
}

#[test]
fn file_instead_of_a_directory_is_rejected() {
    let dir = temp_dir();
    let file = dir.path().join("notes");
    std::fs::write(&file, "mine").expect("a file");
    assert_mentions(&startup_error(&config(&file)), &["notes", "not a directory"]);
    assert_eq!(std::fs::read(&file).expect("still there"), b"mine");
}

#[test]
fn directory_of_another_node_or_cluster_is_rejected() {
    let dir = temp_dir();
    start(&config(dir.path())).expect("startup succeeds");
    let line = startup_error(&NodeConfig { node: NodeId(2), ..config(dir.path()) });
    assert_mentions(&line, &["belongs to node 1", "this is node 2"]);
    let line = startup_error(&NodeConfig { cluster: 7, ..config(dir.path()) });
    assert_mentions(&line, &["belongs to cluster 1", "this is cluster 7"]);
    start(&config(dir.path())).expect("the failed startups changed nothing");
}

#[test]
fn directory_on_tmpfs_is_rejected() {
    if !dev_shm_is_tmpfs() {
        return skip("/dev/shm is not a tmpfs");
    }
    assert_mentions(&startup_error(&config(Path::new("/dev/shm"))), &["/dev/shm", "in memory (tmpfs)"]);
}

#[test]
fn port_in_use_is_reported() {
    let dir = temp_dir();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let listen = listener.local_addr().expect("bound");
    let line = startup_error(&NodeConfig { listen, ..config(dir.path()) });
    assert_mentions(&line, &["in use", &listen.to_string()]);
}

#[test]
fn more_pinned_cores_than_cpus_are_rejected() {
    let dir = temp_dir();
    let cpus = rustix::thread::sched_getaffinity(None).expect("the CPUs of this thread").count();
    let cores = u16::try_from(cpus + 1).expect("few CPUs");
    let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 1024));
    let line = startup_error(&NodeConfig { cores, pin: true, listen, ..config(dir.path()) });
    assert_mentions(&line, &[&format!("cores = {cores}"), &format!("{cpus} CPUs")]);
    assert_eq!(std::fs::read_dir(dir.path()).expect("it exists").count(), 0, "no file was created");
}

/// Without either copy of its header, a segment's contents cannot be distinguished from garbage.
#[test]
fn segment_with_both_headers_corrupt_is_rejected() {
    let dir = temp_dir();
    start(&config(dir.path())).expect("a first start");
    let file = dir.path().join("wal-0/segment-0000000000000001.wal");
    let segment = OpenOptions::new().read(true).write(true).open(&file).expect("a segment");
    let mut header = [0; 8192];
    segment.read_exact_at(&mut header, 0).expect("read");
    segment.write_all_at(&[0xff; 8192], 0).expect("written");
    let line = startup_error(&config(dir.path()));
    assert_mentions(&line, &["segment-0000000000000001.wal", "both copies of the segment header"]);
    segment.write_all_at(&header, 0).expect("written");
    start(&config(dir.path())).expect("the node starts after the header is restored");
}
