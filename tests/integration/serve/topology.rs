//! Adding and removing nodes, lost disks, lost majorities, and backups.

mod backups;
mod founding;
mod repairs;

use crate::cluster::{Cluster, ask, eventually};
use serde_json::Value;
use std::io::Read;
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

/// Enough for each of the 16 groups to have some.
const KEYS: usize = 100;

impl Cluster {
    /// Runs a command of the program in the cluster's folder.
    fn run(&self, line: &str) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
        command.args(line.split(' ')).current_dir(self.home.path()).stdin(Stdio::null()).output().expect("it starts")
    }

    /// Runs `raftyard cluster` against a node, and expects an exit code. Returns all that it printed.
    fn operate(&self, place: usize, line: &str, code: i32) -> String {
        let ended = self.run(&format!("cluster {line} --timeout 60 --target {}", self.addresses[place]));
        let said = String::from_utf8([ended.stdout, ended.stderr].concat()).expect("text");
        assert_eq!(ended.status.code(), Some(code), "{line}: {said}\n{}", self.log(place));
        said
    }

    /// The id of each node, and how many groups it holds.
    fn held(&self, place: usize) -> Vec<(u64, u64)> {
        let ended = self.run(&format!("cluster status --json --target {}", self.addresses[place]));
        let status: Value = serde_json::from_slice(&ended.stdout).expect("JSON");
        let held = |node: &Value| node["id"].as_u64().zip(node["groups"].as_u64());
        status["nodes"].as_array().expect("nodes").iter().filter_map(held).collect()
    }

    /// Sends a command for each key concurrently, and retries until each gets a reply. A client library would wait for
    /// an fsync after each write, and would spend all its retries on a dead node.
    fn for_each_key(&self, place: usize, command: impl Fn(usize) -> String + Sync, check: impl Fn(usize, &str) + Sync) {
        let send = |to: &str, key| Some(ask(TcpStream::connect(to).ok()?, command(key).as_bytes()));
        let answer = |key| match send(&self.addresses[place].to_string(), key)? {
            said if said.starts_with("-MOVED") => send(said.split_whitespace().last()?, key),
            said => Some(said),
        };
        let is_done =
            |key| answer(key).filter(|said| said.starts_with(['+', '$'])).map(|said| check(key, &said)).is_some();
        let mut left: Vec<usize> = (0..KEYS).collect();
        eventually("all keys are served", || {
            std::thread::scope(|scope| {
                let asked: Vec<_> =
                    left.drain(..).map(|key| scope.spawn(move || (!is_done(key)).then_some(key))).collect();
                left.extend(asked.into_iter().filter_map(|thread| thread.join().expect("the right answer")));
            });
            std::thread::sleep(Duration::from_millis(100));
            left.is_empty()
        });
    }

    fn fill(&self) {
        self.for_each_key(0, |key| format!("SET {key} {key}\r\n"), |_, said| assert_eq!(said, "+OK\r\n"));
    }

    fn assert_full(&self, place: usize) {
        let check = |key, said: &str| assert!(said.ends_with(&format!("\n{key}\r\n")), "{key}: {said}");
        self.for_each_key(place, |key| format!("GET {key}\r\n"), check);
    }

    fn empty(&mut self, place: usize) {
        self.kill(place);
        std::fs::remove_dir_all(self.home.path().join(format!("raftyard-{}", place + 1)))
            .expect("the directory is not in use");
    }

    fn refuses(&self, place: usize, words: &str) {
        eventually(words, || {
            let said = TcpStream::connect(self.addresses[place]).map(|socket| ask(socket, b"GET 1\r\n"));
            said.is_ok_and(|said| said.starts_with("-CLUSTERDOWN") && said.contains(words))
        });
    }
}

#[test]
fn nodes_are_added_drained_replaced_and_removed() {
    let mut cluster = Cluster::start();
    cluster.fill();
    assert!(cluster.operate(0, "remove 3", 1).contains("--replicas 2"));
    let fourth = cluster.spawn_joining();
    cluster.refuses(3, "raftyard cluster add");
    cluster.operate(1, &format!("add {fourth}"), 0);
    cluster.operate(3, &format!("add {fourth}"), 0);
    assert_eq!(cluster.held(3), [(1, 12), (2, 12), (3, 12), (4, 12)]);
    assert!(!cluster.log(3).contains("refuses this node"), "it dialled too early: {}", cluster.log(3));
    cluster.operate(0, "drain 1", 0);
    assert_eq!(cluster.held(0), [(1, 0), (2, 16), (3, 16), (4, 16)]);
    cluster.assert_full(0);
    cluster.operate(0, "drain 1 --undo", 0);
    cluster.kill(1);
    let fifth = cluster.spawn_joining();
    cluster.operate(0, &format!("replace 2 --with {fifth}"), 0);
    cluster.operate(0, "remove 1", 0);
    assert_eq!(cluster.exit_code(0), Some(0));
    assert_eq!(cluster.held(4), [(3, 16), (4, 16), (5, 16)]);
    // The dead node learns of its removal when it restarts, and remembers it on the next start.
    for code in [0, 1] {
        cluster.spawn(1);
        assert_eq!(cluster.exit_code(1), Some(code));
    }
    assert!(cluster.log(1).contains("node 2 was removed"));
    // The two new nodes hold all data, and find each other without the node through which they joined.
    (2..5).for_each(|place| cluster.kill(place));
    (3..5).for_each(|place| cluster.spawn(place));
    cluster.assert_full(3);
    assert!(cluster.operate(3, "status", 3).contains("down"));
}

#[test]
fn a_wiped_node_reports_its_old_id_and_rejoins_under_a_new_id() {
    let mut cluster = Cluster::start();
    cluster.fill();
    cluster.empty(2);
    cluster.spawn(2);
    cluster.refuses(2, "raftyard cluster replace 3");
    cluster.operate(2, "replace 3", 0);
    assert_eq!(cluster.held(0), [(1, 16), (2, 16), (4, 16)]);
    assert!(!cluster.log(2).contains("a peer address is wrong"), "{}", cluster.log(2));
    // The operator lists a fourth host without knowing that its id is already in use.
    let fourth = cluster.spawn_joining();
    cluster.peers += &cluster.flags[3][0].replace("--address", ",4");
    (0..4).for_each(|place| cluster.kill(place));
    cluster.flags[3] = vec!["--node=4".to_owned(), format!("--peers={}", cluster.peers)];
    [0, 2, 3].into_iter().for_each(|place| cluster.spawn(place));
    cluster.refuses(3, &format!("raftyard cluster add {fourth}"));
    cluster.assert_full(2);
}

#[test]
fn wiped_nodes_do_not_bootstrap_and_the_last_survivor_recovers() {
    let mut cluster = Cluster::start();
    cluster.fill();
    // To become the leader, the node must catch up with all writes.
    (1..3).for_each(|node| drop(cluster.operate(0, &format!("drain {node}"), 0)));
    assert!(cluster.operate(2, "recover --yes", 1).contains("every group still has a majority"));
    cluster.kill(2);
    (0..2).for_each(|place| cluster.empty(place));
    (0..2).for_each(|place| cluster.spawn(place));
    cluster.refuses(0, "bootstrapping the cluster requires all of nodes 1, 2, 3; waiting for node 3");
    cluster.spawn(2);
    cluster.refuses(0, "this was node 1");
    let asked = cluster.operate(2, "recover", 1);
    assert!(
        ["removed permanently: 1, 2", "Slots: 0-16383", "nothing was changed"]
            .iter()
            .all(|words| asked.contains(words)),
        "{asked}"
    );
    cluster.operate(2, "recover --yes", 0);
    assert!(cluster.operate(2, "status", 3).contains("only 1 of its 3 replicas: add nodes"));
    (0..2).for_each(|place| drop(cluster.operate(2, &format!("add {}", cluster.addresses[place]), 0)));
    assert_eq!(cluster.held(0), [(3, 16), (4, 16), (5, 16)]);
    cluster.kill(2);
    cluster.assert_full(0);
}

#[test]
fn a_backup_can_be_restored_to_a_different_topology() {
    let old = Cluster::start();
    let mut new = Cluster::new();
    let home = new.home.path().to_owned();
    let code = |new: &Cluster, line: &str| new.run(line).status.code();
    assert_eq!(code(&new, &format!("backup early --target {}", old.addresses[1])), Some(0));
    let mode = std::fs::metadata(home.join("early/group-0.state")).expect("written").mode();
    assert_eq!(mode & 0o077, 0, "other users can't read the keys");
    old.fill();
    let tar = new.run(&format!("backup - --target {}", old.addresses[1])).stdout;
    std::fs::write(home.join("late.tar"), &tar).expect("written");
    std::fs::write(home.join("short.tar"), &tar[..tar.len() / 2]).expect("written");
    assert_eq!(code(&new, "restore short.tar --data-dir raftyard-1"), Some(4));
    assert_eq!(code(&new, "restore late.tar --data-dir raftyard-1 --data-dir raftyard-2"), Some(0));
    assert_eq!(code(&new, "restore early --data-dir raftyard-2"), Some(1));
    assert_eq!(code(&new, "restore early --data-dir raftyard-3"), Some(0));
    std::fs::write(home.join("early/group-3.state"), "other").expect("written");
    assert_eq!(code(&new, "restore early --check"), Some(4));
    new.flags.fill(vec!["--replicas=2".to_owned()]);
    (0..3).for_each(|place| new.spawn(place));
    new.refuses(0, "disagree on the backup");
    new.empty(2);
    assert_eq!(code(&new, "restore late.tar --data-dir raftyard-3"), Some(0));
    new.spawn(2);
    new.assert_full(2);
    assert_eq!(new.held(0).iter().map(|(_, groups)| groups).sum::<u64>(), 32);
    new.operate(0, "rebalance --replicas 3", 0);
    new.kill(0);
    new.assert_full(2);
}

#[test]
fn status_names_a_node_that_answers_and_is_cut_off_from_its_groups() {
    let mut cluster = Cluster::new();
    assert!(cluster.run("certs --nodes 3").status.success());
    cluster.flags[2] = vec!["--tls-dir=certs/node-3".to_owned()];
    (0..3).for_each(|place| cluster.spawn(place));
    cluster.fill();
    eventually("it is named", || cluster.operate(0, "status", 3).contains("node 3: not replicating any"));
}

#[test]
fn a_node_with_a_wrong_advertised_address_is_not_added() {
    let mut cluster = Cluster::start();
    let fourth = cluster.spawn_joining();
    cluster.kill(3);
    cluster.flags[3].push("--listen=127.0.0.2".to_owned());
    cluster.spawn(3);
    assert!(cluster.operate(0, &format!("add 127.0.0.2:{}", fourth.port()), 1).contains("--address"));
}

#[test]
fn groups_without_a_replica_restart_empty_even_if_a_survivor_was_rolled_back() {
    let mut cluster = Cluster::start();
    for back in [false, true] {
        cluster.kill(2);
        cluster.copy_directory(2, back);
        let (logged, words) = (cluster.log(2).len(), if back { "replacing it with a new replica" } else { " ready " });
        cluster.spawn(2);
        eventually(words, || cluster.log(2)[logged..].contains(words));
    }
    cluster.operate(1, "rebalance --replicas 1", 0);
    cluster.kill(0);
    let mut said = String::new();
    eventually("the lost node is given up", || {
        let ended = cluster.run(&format!("cluster recover --yes --target {}", cluster.addresses[1]));
        said += &String::from_utf8_lossy(&ended.stdout);
        ended.status.success()
    });
    assert!(said.contains("have no surviving replica"), "{said}");
    assert_eq!(cluster.held(1), [(2, 8), (3, 8)]);
}

#[test]
fn the_port_stays_closed_during_replay_unless_replay_stalls() {
    let mut cluster = Cluster::start();
    cluster.fill();
    let gave_up = |cluster: &Cluster| cluster.log(2).contains("log entries have not been applied");
    cluster.end(2);
    cluster.spawn(2);
    cluster.wait_until_even();
    assert!(!gave_up(&cluster));

    // Without its leaders it does not learn what is committed.
    assert!(cluster.run("certs --nodes 3").status.success());
    cluster.flags[2] = vec!["--tls-dir=certs/node-3".to_owned()];
    cluster.end(2);
    let started = Instant::now();
    cluster.spawn(2);
    eventually("it opens its port", || TcpStream::connect(cluster.addresses[2]).is_ok());
    assert!(started.elapsed() >= Duration::from_secs(5));
    eventually("it says why", || gave_up(&cluster));
}

#[test]
fn nodes_that_shut_down_together_do_not_wait_for_each_other() {
    let mut cluster = Cluster::start();
    let all = |signal| (0..3).for_each(|place| cluster.signal(place, signal));
    // After resuming, each node is overdue for its signal check, so all nodes notice this signal at the same time.
    all("STOP");
    all("TERM");
    std::thread::sleep(Duration::from_millis(100));
    all("CONT");
    for place in 0..3 {
        assert_eq!(cluster.exit_code(place), Some(0));
        assert!(!cluster.log(place).contains("before all leadership transfers finished"), "{}", cluster.log(place));
    }
}

#[test]
fn a_backup_continues_when_a_node_stops_responding() {
    let mut cluster = Cluster::new();
    // The groups do not all fit into the pipe, so the backup blocks until this test reads.
    cluster.flags.fill(vec!["--groups=128".to_owned()]);
    (0..3).for_each(|place| cluster.spawn(place));
    cluster.wait_until_served();
    let mut command = Command::new(env!("CARGO_BIN_EXE_raftyard"));
    command.args(["backup", "-", "--target", &cluster.addresses[1].to_string()]).stdout(Stdio::piped());
    let mut backup = command.spawn().expect("it starts");
    backup.stdout.as_mut().expect("a pipe").read_exact(&mut [0]).expect("it has begun");
    cluster.signal(0, "STOP");
    let ended = std::thread::spawn(|| backup.wait_with_output());
    eventually("the backup ends", || ended.is_finished());
    assert!(ended.join().expect("no panic").expect("a child").status.success());
}

#[test]
fn verify_compares_all_replicas_and_names_a_node_that_is_down() {
    let mut cluster = Cluster::start();
    cluster.fill();
    cluster.for_each_key(
        0,
        |key| format!("EVAL \"redis.call('HSET', KEYS[1], 'b', 1, 'a', 2) return 'x'\" 1 h{key}\r\n"),
        |_, _| (),
    );
    eventually("all replicas are verified", || {
        let code = cluster.run(&format!("cluster verify --target {}", cluster.addresses[0])).status.code();
        assert_ne!(code, Some(4), "no replica differs");
        code == Some(0)
    });
    cluster.kill(2);
    eventually("node 3 is reported", || {
        let ended = cluster.run(&format!("cluster verify --target {}", cluster.addresses[0]));
        ended.status.code() == Some(3) && String::from_utf8_lossy(&ended.stdout).contains("not verified")
    });
}
