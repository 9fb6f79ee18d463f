//! The data directories and backups of `raftyard serve`, and the state of the beacon.

use crate::unpack;
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{eventually, free_addresses, wait_until};
use redis::cluster::{ClusterClient, cluster_pipe};
use redis::{FromRedisValue, ToRedisArgs};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_raftyard");
const PIPELINE_KEYS_MAX: usize = 500;

/// The running nodes of one cluster.
struct Nodes {
    processes: ProcessCluster,
    addresses: Vec<SocketAddr>,
}

impl Nodes {
    /// Starts one node on each directory, at new addresses.
    fn start(root: &Path, directories: &[&str]) -> Nodes {
        let addresses = free_addresses(directories.len());
        let ports = addresses.iter().zip(free_addresses(directories.len()));
        let peers: Vec<_> =
            (1..).zip(ports).map(|(id, (clients, peer))| format!("{id}={clients}@{}", peer.port())).collect();

        let mut processes = ProcessCluster::new();
        for (index, directory) in directories.iter().enumerate() {
            let mut command = Command::new(PROGRAM);
            command.args(["serve", "--admin=off", "--segment-bytes=1048576", "--request-bytes-max=131072"]);
            command.args([format!("--node={}", index + 1), format!("--peers={}", peers.join(","))]);
            command.arg("--data-dir").arg(root.join(directory));
            processes.spawn(index, command);
        }

        for (index, address) in addresses.iter().enumerate() {
            wait_until("the client port is open", || {
                processes.assert_running(index);
                TcpStream::connect(address).is_ok()
            });
        }
        Nodes { processes, addresses }
    }

    /// Sends a command for each list of arguments, and repeats all of them until the groups have leaders.
    fn request<T: FromRedisValue>(&mut self, name: &str, arguments: &[impl ToRedisArgs]) -> Vec<T> {
        let mut pipeline = cluster_pipe();
        for arguments in arguments {
            pipeline.cmd(name).arg(arguments);
        }

        eventually(&format!("the replies to {name}"), || {
            (0..self.addresses.len()).for_each(|index| self.processes.assert_running(index));

            let urls = self.addresses.iter().map(|address| format!("redis://{address}"));
            let mut connection = ClusterClient::new(urls).unwrap().get_connection().ok()?;
            pipeline.query(&mut connection).ok()
        })
    }

    fn check_keys(&mut self, root: &Path) {
        let expected = std::fs::read(root.join("expected.json")).unwrap();
        let expected: BTreeMap<String, Value> = serde_json::from_slice(&expected).unwrap();
        let (hashes, strings): (Vec<_>, Vec<_>) = expected.keys().partition(|key| expected[*key].is_object());
        assert!(!strings.is_empty());

        let mut found = BTreeMap::new();
        for keys in strings.chunks(PIPELINE_KEYS_MAX) {
            let values = self.request::<Option<String>>("GET", keys);
            found.extend(keys.iter().zip(values.into_iter().map(Value::from)));
        }
        for keys in hashes.chunks(PIPELINE_KEYS_MAX) {
            let values = self.request::<BTreeMap<String, String>>("HGETALL", keys);
            found.extend(keys.iter().zip(values.into_iter().map(Value::from_iter)));
        }
        for (key, value) in &expected {
            assert_eq!(found.get(&key), Some(value), "{key}");
        }

        self.request::<String>("SET", &[("a new key", "a new value")]);
        assert_eq!(self.request::<String>("GET", &["a new key"]), ["a new value"]);
    }
}

fn check_directories(root: &Path) {
    let mut nodes = Nodes::start(root, &["node-1", "node-2", "node-3"]);
    nodes.check_keys(root);

    // The cluster gets all features without a request of the operator.
    let copy = [("return redis.call('copy', KEYS[1], KEYS[2], 'replace')", 2, "a new key", "{a new key} copy")];
    assert_eq!(nodes.request::<u64>("EVAL", &copy), [1]);
    wait_until("the record has the current format", || {
        std::fs::read_to_string(root.join("node-1/cluster.json")).unwrap().starts_with(r#"{"format":3,"#)
    });

    let target = format!("--target={}", nodes.addresses[0]);
    let output = Command::new(PROGRAM).args(["cluster", "finalise", &target]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn check_directories_and_backup(release: &str) {
    let root = unpack(&format!("server-{release}"));
    check_directories(root.path());

    let output = Command::new(PROGRAM).args(["restore", "backup", "--data-dir=restored"]).current_dir(&root).output();
    assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    Nodes::start(root.path(), &["restored"]).check_keys(root.path());
}

#[test]
fn the_directories_of_0_1_0_open() {
    check_directories(unpack("server-0.1.0").path());
}

#[test]
fn the_compacted_logs_of_0_1_0_open() {
    check_directories(unpack("server-compacted-0.1.0").path());
}

#[test]
fn the_directories_and_the_backup_of_0_1_1_open() {
    check_directories_and_backup("0.1.1");
}

#[test]
fn the_directories_and_the_backup_of_0_1_3_open() {
    check_directories_and_backup("0.1.3");
}

#[test]
fn the_directories_and_the_backup_of_0_1_4_open() {
    check_directories_and_backup("0.1.4");
}

#[test]
fn the_directories_and_the_backup_of_0_1_5_open() {
    check_directories_and_backup("0.1.5");
}

#[test]
fn a_log_on_another_drive_opens_and_continues_its_stamp() {
    let root = unpack("server-drives-0.1.5");
    let stamp = || std::fs::read(root.path().join("node-1/wal-0/stamp")).unwrap()[8];
    assert_eq!(stamp(), 2);

    Nodes::start(root.path(), &["node-1"]).check_keys(root.path());
    assert_eq!(stamp(), 3);
}

#[test]
fn the_beacon_of_0_1_0_keeps_its_configuration() {
    let root = unpack("server-0.1.0");
    let addresses = free_addresses(3);
    let members: Vec<_> = (1..).zip(&addresses).map(|(id, address)| format!("{id}={address}")).collect();

    let mut processes = ProcessCluster::new();
    for (index, address) in addresses.iter().enumerate() {
        let id = index + 1;
        let mut command = Command::new(PROGRAM);
        command.arg("beacon").env("CLUSTER", members.join(",")).env("BROKER_ID", id.to_string());
        command
            .env("NODE_ADDRESS", address.to_string())
            .env("RAFTYARD_DATA_DIR", root.path().join(format!("beacon-{id}")));
        processes.spawn(index, command);
    }

    let published = format!("{} bytes", root.path().join("color.yaml").metadata().unwrap().len());
    wait_until("the status shows the configuration", || {
        let status = Command::new(PROGRAM).args(["beacon", "status", &format!("--url={}", addresses[0])]).output();
        String::from_utf8_lossy(&status.unwrap().stdout).contains(&published)
    });
}
