//! Adding and removing nodes, lost disks, lost majorities, and backups.

mod backups;
mod bootstrap;
mod repairs;
mod resharding;
mod resharding_operations;
mod runbooks;
mod scans;

use crate::program::PROGRAM;
use crate::serve::harness::{Cluster, exchange, send_to};
use raftyard_testkit::processes::Signal;
use raftyard_testkit::wait_until;
use serde_json::Value;
use std::io::Read;
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Enough keys for each of the 16 groups to have some.
const KEYS: usize = 100;

/// The file in which node 1 saves its topology.
const RECORD: &str = "raftyard-1/cluster.json";

impl Cluster {
    /// Runs `raftyard cluster` against a node, and expects an exit code. Returns all that it printed.
    fn cluster_command(&self, index: usize, line: &str, code: i32) -> String {
        let output = self.run(&format!("cluster {line} --timeout 60 --target {}", self.addresses[index]));
        let response = String::from_utf8([output.stdout, output.stderr].concat()).expect("the text is UTF-8");
        assert_eq!(output.status.code(), Some(code), "{line}: {response}\n{}", self.log(index));
        response
    }

    /// Returns the cluster's status as a node reports it, or null if the command has printed no status.
    fn status_json(&self, index: usize) -> Value {
        let output = self.run(&format!("cluster status --json --target {}", self.addresses[index]));
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    fn record(&self) -> Value {
        let text = std::fs::read_to_string(self.dir().join(RECORD)).expect("the node has started");
        serde_json::from_str(text.lines().next().expect("a line")).expect("JSON")
    }

    /// Waits until node 1 has saved this epoch or a later epoch. A node saves its topology in the background.
    fn wait_for_saved_epoch(&self, epoch: u64) {
        wait_until("the node has saved the epoch", || self.record()["topology"]["epoch"].as_u64() >= Some(epoch));
    }

    /// Returns the id of each node, and the number of groups that the node hosts.
    fn groups_per_node(&self, index: usize) -> Vec<(u64, u64)> {
        let status = self.status_json(index);
        let entry = |node: &Value| node["id"].as_u64().zip(node["groups"].as_u64());
        status["nodes"].as_array().expect("nodes").iter().filter_map(entry).collect()
    }

    /// Sends a command for each key concurrently, and retries until each gets a reply. A client library would wait for
    /// an fsync after each write, and would spend all its retries on a dead node.
    fn for_each_key(&self, index: usize, command: impl Fn(usize) -> String + Sync, check: impl Fn(usize, &str) + Sync) {
        let send = |to: &str, key| Some(exchange(TcpStream::connect(to).ok()?, command(key).as_bytes()));
        let reply_for = |key| match send(&self.addresses[index].to_string(), key)? {
            response if response.starts_with("-MOVED") => send(response.split_whitespace().last()?, key),
            response => Some(response),
        };
        let is_done = |key| {
            reply_for(key)
                .filter(|response| response.starts_with(['+', '$']))
                .map(|response| check(key, &response))
                .is_some()
        };
        let mut left: Vec<usize> = (0..KEYS).collect();
        wait_until("all keys are served", || {
            std::thread::scope(|scope| {
                let threads: Vec<_> =
                    left.drain(..).map(|key| scope.spawn(move || (!is_done(key)).then_some(key))).collect();
                left.extend(threads.into_iter().filter_map(|thread| thread.join().expect("the reply is correct")));
            });
            if !left.is_empty() {
                std::thread::sleep(Duration::from_millis(100));
            }
            left.is_empty()
        });
    }

    fn write_keys(&self) {
        self.for_each_key(0, |key| format!("SET {key} {key}\r\n"), |_, response| assert_eq!(response, "+OK\r\n"));
    }

    fn assert_has_all_keys(&self, index: usize) {
        let check = |key, response: &str| assert!(response.ends_with(&format!("\n{key}\r\n")), "{key}: {response}");
        self.for_each_key(index, |key| format!("GET {key}\r\n"), check);
    }

    fn wipe(&mut self, index: usize) {
        self.kill(index);
        std::fs::remove_dir_all(self.dir().join(format!("raftyard-{}", index + 1)))
            .expect("the directory is not in use");
    }

    fn wait_for_clusterdown(&self, index: usize, expected: &str) {
        wait_until(expected, || {
            let response = send_to(self.addresses[index], "GET 1\r\n");
            response.starts_with("-CLUSTERDOWN") && response.contains(expected)
        });
    }
}

#[test]
fn nodes_are_added_drained_replaced_and_removed() {
    let mut cluster = Cluster::start();
    cluster.write_keys();
    assert!(cluster.cluster_command(0, "remove 3", 1).contains("--replicas 2"));
    let fourth = cluster.start_joining_node();
    cluster.wait_for_clusterdown(3, "raftyard cluster add");
    cluster.cluster_command(1, &format!("add {fourth}"), 0);
    cluster.cluster_command(3, &format!("add {fourth}"), 0);
    assert_eq!(cluster.groups_per_node(3), [(1, 12), (2, 12), (3, 12), (4, 12)]);
    assert!(!cluster.log(3).contains("refuses this node"), "the node connected too early: {}", cluster.log(3));
    cluster.cluster_command(0, "drain 1", 0);
    assert_eq!(cluster.groups_per_node(0), [(1, 0), (2, 16), (3, 16), (4, 16)]);
    cluster.assert_has_all_keys(0);
    cluster.cluster_command(0, "drain 1 --undo", 0);
    cluster.kill(1);
    let fifth = cluster.start_joining_node();
    cluster.cluster_command(0, &format!("replace 2 --with {fifth}"), 0);
    cluster.cluster_command(0, "remove 1", 0);
    assert_eq!(cluster.exit_code(0), Some(0));
    assert_eq!(cluster.groups_per_node(4), [(3, 16), (4, 16), (5, 16)]);
    // The dead node learns of its removal when it restarts, and remembers it on the next start.
    for code in [0, 1] {
        cluster.start_node(1);
        assert_eq!(cluster.exit_code(1), Some(code));
    }
    assert!(cluster.log(1).contains("node 2 was removed"));
    // The two new nodes hold all data, and find each other without the node through which they joined.
    (2..5).for_each(|index| cluster.kill(index));
    (3..5).for_each(|index| cluster.start_node(index));
    cluster.assert_has_all_keys(3);
    assert!(cluster.cluster_command(3, "status", 3).contains("down"));
}

#[test]
fn a_wiped_node_reports_its_old_id_and_rejoins_under_a_new_id() {
    let mut cluster = Cluster::start();
    cluster.write_keys();
    cluster.wipe(2);
    cluster.start_node(2);
    cluster.wait_for_clusterdown(2, "raftyard cluster replace 3");
    cluster.cluster_command(2, "replace 3", 0);
    assert_eq!(cluster.groups_per_node(0), [(1, 16), (2, 16), (4, 16)]);
    assert!(!cluster.log(2).contains("a peer address is wrong"), "{}", cluster.log(2));
    // The operator lists a fourth host without knowing that its id is already in use.
    let fourth = cluster.start_joining_node();
    cluster.peers += &cluster.flags[3][0].replace("--address", ",4");
    (0..4).for_each(|index| cluster.kill(index));
    cluster.flags[3] = vec!["--node=4".to_owned(), format!("--peers={}", cluster.peers)];
    [0, 2, 3].into_iter().for_each(|index| cluster.start_node(index));
    cluster.wait_for_clusterdown(3, &format!("raftyard cluster add {fourth}"));
    cluster.assert_has_all_keys(2);
}

#[test]
fn wiped_nodes_do_not_bootstrap_and_the_last_survivor_recovers() {
    let mut cluster = Cluster::start();
    cluster.write_keys();
    // To become the leader, the node must catch up with all writes.
    (1..3).for_each(|node| drop(cluster.cluster_command(0, &format!("drain {node}"), 0)));
    assert!(cluster.cluster_command(2, "recover --yes", 1).contains("every group still has a majority"));
    cluster.kill(2);
    (0..2).for_each(|index| cluster.wipe(index));
    (0..2).for_each(|index| cluster.start_node(index));
    cluster.wait_for_clusterdown(0, "bootstrapping the cluster requires all of nodes 1, 2, 3; waiting for node 3");
    cluster.start_node(2);
    cluster.wait_for_clusterdown(0, "this was node 1");
    let prompt = cluster.cluster_command(2, "recover", 1);
    assert!(
        ["removed permanently: 1, 2", "Slots: 0-16383", "nothing was changed"]
            .iter()
            .all(|expected| prompt.contains(expected)),
        "{prompt}"
    );
    cluster.cluster_command(2, "recover --yes", 0);
    assert!(cluster.cluster_command(2, "status", 3).contains("only 1 of its 3 replicas: add nodes"));
    (0..2).for_each(|index| drop(cluster.cluster_command(2, &format!("add {}", cluster.addresses[index]), 0)));
    assert_eq!(cluster.groups_per_node(0), [(3, 16), (4, 16), (5, 16)]);
    cluster.kill(2);
    cluster.assert_has_all_keys(0);
}

#[test]
fn a_backup_can_be_restored_to_a_different_topology() {
    let old = Cluster::start();
    let mut new = Cluster::new();
    let dir = new.dir().to_owned();
    let code = |new: &Cluster, line: &str| new.run(line).status.code();
    assert_eq!(code(&new, &format!("backup early --target {}", old.addresses[1])), Some(0));
    let mode = std::fs::metadata(dir.join("early/group-0.state")).expect("written").mode();
    assert_eq!(mode & 0o077, 0, "other users can't read the keys");
    old.write_keys();
    let tar = new.run(&format!("backup - --target {}", old.addresses[1])).stdout;
    std::fs::write(dir.join("late.tar"), &tar).expect("written");
    std::fs::write(dir.join("short.tar"), &tar[..tar.len() / 2]).expect("written");
    assert_eq!(code(&new, "restore short.tar --data-dir raftyard-1"), Some(4));
    assert_eq!(code(&new, "restore late.tar --data-dir raftyard-1 --data-dir raftyard-2"), Some(0));
    assert_eq!(code(&new, "restore early --data-dir raftyard-2"), Some(1));
    assert_eq!(code(&new, "restore early --data-dir raftyard-3"), Some(0));
    std::fs::write(dir.join("early/group-3.state"), "other").expect("written");
    assert_eq!(code(&new, "restore early --check"), Some(4));
    new.flags.fill(vec!["--replicas=2".to_owned()]);
    (0..3).for_each(|index| new.start_node(index));
    new.wait_for_clusterdown(0, "disagree on the backup");
    new.wipe(2);
    assert_eq!(code(&new, "restore late.tar --data-dir raftyard-3"), Some(0));
    new.start_node(2);
    new.assert_has_all_keys(2);
    assert_eq!(new.groups_per_node(0).iter().map(|(_, groups)| groups).sum::<u64>(), 32);
    new.cluster_command(0, "rebalance --replicas 3", 0);
    new.kill(0);
    new.assert_has_all_keys(2);
}

#[test]
fn status_names_a_reachable_node_that_is_isolated_from_its_groups() {
    let mut cluster = Cluster::new();
    assert!(cluster.run("certs --nodes 3").status.success());
    cluster.flags[2] = vec!["--tls-dir=certs/node-3".to_owned()];
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.write_keys();
    wait_until("the status names the isolated node", || {
        cluster.cluster_command(0, "status", 3).contains("node 3: not replicating any")
    });
}

#[test]
fn a_node_with_a_wrong_advertised_address_is_not_added() {
    let mut cluster = Cluster::start();
    let fourth = cluster.start_joining_node();
    cluster.kill(3);
    cluster.flags[3].push("--listen=127.0.0.2".to_owned());
    cluster.start_node(3);
    assert!(cluster.cluster_command(0, &format!("add 127.0.0.2:{}", fourth.port()), 1).contains("--address"));
}

#[test]
fn groups_without_a_replica_restart_empty_even_if_a_survivor_was_rolled_back() {
    let mut cluster = Cluster::start();
    for restore in [false, true] {
        cluster.kill(2);
        cluster.copy_directory(2, restore);
        let (logged, expected) =
            (cluster.log(2).len(), if restore { "replacing it with a new replica" } else { " ready " });
        cluster.start_node(2);
        wait_until(expected, || cluster.log(2)[logged..].contains(expected));
    }
    cluster.cluster_command(1, "rebalance --replicas 1", 0);
    cluster.kill(0);
    let mut response = String::new();
    wait_until("the recovery removes the lost node", || {
        let output = cluster.run(&format!("cluster recover --yes --target {}", cluster.addresses[1]));
        response += &String::from_utf8_lossy(&output.stdout);
        output.status.success()
    });
    assert!(response.contains("have no surviving replica"), "{response}");
    assert_eq!(cluster.groups_per_node(1), [(2, 8), (3, 8)]);
}

#[test]
fn the_port_stays_closed_during_replay_unless_replay_stalls() {
    let mut cluster = Cluster::start();
    cluster.write_keys();
    let stopped_waiting = |cluster: &Cluster| cluster.log(2).contains("log entries have not been applied");
    cluster.shut_down(2);
    cluster.start_node(2);
    cluster.wait_until_balanced();
    assert!(!stopped_waiting(&cluster));

    // Without its leaders it does not learn what is committed.
    assert!(cluster.run("certs --nodes 3").status.success());
    cluster.flags[2] = vec!["--tls-dir=certs/node-3".to_owned()];
    cluster.shut_down(2);
    let started = Instant::now();
    cluster.start_node(2);
    wait_until("the node opens its port", || TcpStream::connect(cluster.addresses[2]).is_ok());
    assert!(started.elapsed() >= Duration::from_secs(5));
    wait_until("the node logs the reason", || stopped_waiting(&cluster));
}

#[test]
fn nodes_that_shut_down_together_do_not_wait_for_each_other() {
    let mut cluster = Cluster::start();
    let all = |signal| (0..3).for_each(|index| cluster.signal(index, signal));
    // After resuming, each node is overdue for its signal check, so all nodes notice this signal at the same time.
    all(Signal::STOP);
    all(Signal::TERM);
    std::thread::sleep(Duration::from_millis(100));
    all(Signal::CONT);
    for index in 0..3 {
        assert_eq!(cluster.exit_code(index), Some(0));
        assert!(!cluster.log(index).contains("before all leadership transfers finished"), "{}", cluster.log(index));
    }
}

#[test]
fn a_backup_continues_when_a_node_stops_responding() {
    let mut cluster = Cluster::new();
    // The groups do not all fit into the pipe, so the backup blocks until this test reads.
    cluster.flags.fill(vec!["--groups=128".to_owned()]);
    (0..3).for_each(|index| cluster.start_node(index));
    cluster.wait_until_serving();
    let mut command = Command::new(PROGRAM);
    command.args(["backup", "-", "--target", &cluster.addresses[1].to_string()]).stdout(Stdio::piped());
    let mut backup = command.spawn().expect("the program starts");
    backup.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("the backup has started");
    cluster.signal(0, Signal::STOP);
    let waiter = std::thread::spawn(|| backup.wait_with_output());
    wait_until("the backup finishes", || waiter.is_finished());
    assert!(waiter.join().expect("no panic").expect("the process is a child").status.success());
}

#[test]
fn verify_compares_all_replicas_and_names_a_node_that_is_down() {
    let mut cluster = Cluster::start();
    cluster.write_keys();
    cluster.for_each_key(
        0,
        |key| format!("EVAL \"redis.call('HSET', KEYS[1], 'b', 1, 'a', 2) return 'x'\" 1 h{key}\r\n"),
        |_, _| (),
    );
    wait_until("all replicas are verified", || {
        let code = cluster.run(&format!("cluster verify --target {}", cluster.addresses[0])).status.code();
        assert_ne!(code, Some(4), "no replica differs");
        code == Some(0)
    });
    cluster.kill(2);
    wait_until("node 3 is reported", || {
        let output = cluster.run(&format!("cluster verify --target {}", cluster.addresses[0]));
        output.status.code() == Some(3) && String::from_utf8_lossy(&output.stdout).contains("not verified")
    });
}
