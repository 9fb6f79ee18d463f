//! The errors that `NodeBuilder::open` returns when a node cannot start.

use super::{config, dev_shm_is_tmpfs, open};
use raftyard::NodeId;
use raftyard::errors::{Cause, OpenError};
use raftyard::settings::NodeConfig;
use raftyard_testkit::cluster::temp_dir;
use raftyard_testkit::{free_address, skip};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;

#[test]
fn directory_in_use_is_rejected() {
    let dir = temp_dir();
    let _first = open(config(dir.path())).expect("the first starts");
    let error = open(config(dir.path())).expect_err("the second node is rejected");
    assert!(matches!(error, OpenError::InUse { .. }), "{error}");
    assert!(error.to_string().contains("in use"), "{error}");
}

#[test]
fn a_directory_is_free_again_after_a_shutdown() {
    let dir = temp_dir();
    for _ in 0..3 {
        open(config(dir.path())).expect("startup succeeds").shutdown().expect("the shutdown is clean");
    }
}

#[test]
fn directory_of_another_node_or_cluster_is_rejected() {
    let dir = temp_dir();
    drop(open(config(dir.path())).expect("startup succeeds"));
    let other = NodeConfig { node: NodeId(2), ..config(dir.path()) };
    let error = open(other).expect_err("another node");
    assert!(matches!(error, OpenError::OtherNode { found: NodeId(1), expected: NodeId(2), .. }), "{error}");
    let other = NodeConfig { cluster: 7, ..config(dir.path()) };
    let error = open(other).expect_err("another cluster");
    assert!(matches!(error, OpenError::OtherCluster { expected: 7, .. }), "{error}");
}

#[test]
fn a_node_without_durability_runs_on_tmpfs_and_locks_its_directory() {
    if !dev_shm_is_tmpfs() {
        return skip("/dev/shm is not a tmpfs");
    }

    let dir = tempfile::tempdir_in("/dev/shm").unwrap();
    let durability = raftyard::settings::Durability::None;
    let node = open(NodeConfig { durability, ..config(dir.path()) }).unwrap();
    assert!(matches!(raftyard::files::lock_data_dir(dir.path()), Err(OpenError::InUse { .. })));

    node.shutdown().unwrap();
    assert_rejected_as_tmpfs(&open(config(dir.path())).expect_err("nothing is durable there"));
}

#[test]
fn directory_on_tmpfs_is_rejected() {
    // This test never writes to the directory, because the node rejects it before creating the lock file.
    let shm = Path::new("/dev/shm");
    if !dev_shm_is_tmpfs() {
        return skip("/dev/shm is not a tmpfs");
    }
    let error = open(config(shm)).expect_err("nothing is durable there");
    assert_rejected_as_tmpfs(&error);
}

fn assert_rejected_as_tmpfs(error: &OpenError) {
    assert_eq!(error.root_cause(), Cause::Host, "{error}");
    assert!(error.to_string().contains("the directory is in memory (tmpfs)"), "{error}");
}

#[test]
fn port_in_use_is_reported() {
    let dir = temp_dir();
    let address = free_address();
    let listener = TcpListener::bind(address).expect("the port is free");
    let error = open(NodeConfig { listen: address, ..config(dir.path()) }).expect_err("the port is taken");
    assert_eq!(error.root_cause(), Cause::InUse, "{error}");
    assert!(error.to_string().contains(&address.to_string()), "{error}");
    drop(listener);
    // The failed startup must leave nothing behind that blocks the next startup.
    open(NodeConfig { listen: address, ..config(dir.path()) }).expect("starts when the port is free");
}

#[test]
fn a_missing_cpu_is_rejected_before_the_directory_is_touched() {
    let dir = temp_dir();
    let data_dir = dir.path().join("node");

    let builder = raftyard::Node::builder(NodeId(1), &data_dir).cpus([1023]);
    let error = builder.open(|_| crate::support::echo::Echo::default()).expect_err("the host has fewer CPUs");

    assert!(error.to_string().contains("can't be pinned to CPU 1023"), "{error}");
    assert!(!data_dir.exists());
}

#[test]
fn more_pinned_cores_than_cpus_are_rejected() {
    let dir = temp_dir();
    let listen = (Ipv4Addr::LOCALHOST, 1024).into();
    let cpus = rustix::thread::sched_getaffinity(None).expect("the CPUs of this thread").count();
    let cores = u16::try_from(cpus + 1).expect("few CPUs");
    // Try one core too many, and a count that also exceeds the locked-memory limit. Both errors must name the CPU count.
    for cores in [cores, NodeConfig::CORES_MAX] {
        let error = open(NodeConfig { cores, pin: true, listen, ..config(dir.path()) }).expect_err("too many");
        let expected = format!("cores = {cores}: this process may use {cpus} CPUs");
        assert!(error.to_string().starts_with(&expected), "{error}");
        assert_eq!(error.root_cause(), Cause::Host, "{error}");
    }
}

#[test]
fn out_of_range_setting_is_rejected() {
    let dir = temp_dir();
    for value in [0, usize::MAX] {
        let error = open(NodeConfig { mailbox_max: value, ..config(dir.path()) }).expect_err("no such mailbox");
        let expected = format!("mailbox_max = {value}: must be from 1 to");
        assert!(matches!(&error, OpenError::Config(text) if text.starts_with(&expected)), "{error}");
    }
}
