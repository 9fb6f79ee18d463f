//! Runs the database as separate processes. `scripts/cluster/splits.sh` runs the crash test for much longer.

mod faults;

use raftyard_cluster::recovery::{RecoveryPlan, Survivor};
use raftyard_cluster::{ClusterConfig, NodeSpec};
use raftyard_node::NodeId;
use raftyard_ranges_example::protocol::Client;
use raftyard_ranges_example::store;
use raftyard_testkit::processes::ProcessCluster;
use raftyard_testkit::{Rng, eventually, free_addresses};
use std::collections::BTreeSet;
use std::io::Write;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ranges");
const NODES: usize = 4;
const KEYS: u64 = 64;
const WRITERS: u64 = 4;

/// The command that runs a node in the directory that is named after its id.
fn node(id: usize, listen: SocketAddr, clients: SocketAddr, initial: &[SocketAddr]) -> Command {
    let initial = initial.iter().map(SocketAddr::to_string).collect::<Vec<_>>().join(",");
    node_with(id, listen, clients, &format!("--initial {initial}"))
}

fn node_with(id: usize, listen: SocketAddr, clients: SocketAddr, members: &str) -> Command {
    let arguments = format!("node --id {id} --dir {id} --listen {listen} --clients {clients} {members}");
    // `bindings/campaign.sh` runs the crash test against the examples in other languages.
    let mut command = Command::new(std::env::var_os("RANGES_PROGRAM").unwrap_or(PROGRAM.into()));
    command.args(arguments.split(' ')).arg("--exit-with-parent");
    command
}

#[test]
fn the_demonstration_splits_and_spreads_over_a_fourth_node() {
    let output = Command::new(PROGRAM).current_dir(env!("CARGO_TARGET_TMPDIR")).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains("returned all 4000 keys in order"), "{text}");
}

#[test]
fn mistakes_are_rejected_or_can_be_undone() {
    let (mut processes, addresses) = (ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR")), free_addresses(3));
    let [peer, clients, unused] = addresses[..] else { panic!("three addresses") };
    processes.spawn(0, node_with(1, peer, clients, &format!("--join {peer}")));
    let mut client = eventually("the node starts", || Client::connect(clients).ok());
    client.call(&format!("create 1 {peer}")).unwrap();

    let (long_key, long_line) = (format!("scan {} 5", "b".repeat(4097)), "x".repeat(3 << 20));
    for request in [&long_key, &long_line, "put a=b c", "put a b\tc", "remove -1"] {
        assert!(client.send(request).unwrap().starts_with("error "), "{request:.20}");
    }

    let mut cut_off = TcpStream::connect(clients).unwrap();
    cut_off.write_all(b"put cut hel").and_then(|()| cut_off.shutdown(Shutdown::Write)).unwrap();
    assert!(std::io::read_to_string(cut_off).unwrap().starts_with("error "));
    client.call("put n\u{a0}b v").unwrap();
    assert_eq!(client.call("scan 9").unwrap(), "n\u{a0}b=v");

    // A node that never starts has no voters, so it can be removed although fewer nodes than replicas remain.
    client.call(&format!("add 2 {unused}")).unwrap();
    let is_degraded = |status: &String| status.starts_with("degraded 1 ") && status.ends_with("(node 2 is silent)");
    eventually("the status names node 2", || client.call("status").ok().filter(is_degraded));
    for request in ["remove 2", "split m", "merge a", "split m"] {
        client.call(request).unwrap_or_else(|error| panic!("{request}: {error}"));
    }
    eventually("node 2 is gone", || client.call("status").ok().filter(|status| status == "settled 2 1:2"));
}

#[test]
fn the_admin_address_serves_the_handler() {
    let (mut processes, addresses) = (ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR")), free_addresses(3));
    std::fs::write(processes.dir().join("token"), "0123456789abcdef\n").unwrap();
    let mut command = node(1, addresses[0], addresses[1], &addresses[..1]);
    command.args(["--admin", &addresses[2].to_string(), "--token-file", "token"]);
    processes.spawn(0, command);
    let post = |token: &str, body: &str| {
        let mut stream = TcpStream::connect(addresses[2]).ok()?;
        let headers = format!("Connection: close\r\nAuthorization: Bearer {token}\r\nContent-Length: {}", body.len());
        stream.write_all(format!("POST /command HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).ok()?;
        std::io::read_to_string(stream).ok()
    };
    eventually("the free space", || {
        post("", "status").filter(|reply| reply.contains("is healthy") && reply.contains("iB of "))
    });
    assert!(post("wrong", "balancing pause").unwrap().starts_with("HTTP/1.1 401"));
    assert!(post("0123456789abcdef", "balancing pause").unwrap().starts_with("HTTP/1.1 200"));
    assert!(post("", "status").unwrap().contains("Balancing is paused"));
}

#[test]
fn a_directory_that_is_in_use_is_rejected_with_a_remedy() {
    let (mut processes, addresses) = (ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR")), free_addresses(4));
    processes.spawn(0, node(1, addresses[0], addresses[1], &addresses[..1]));
    processes.wait_for_log(0, "serves clients");
    processes.spawn(1, node(1, addresses[2], addresses[3], &addresses[..1]));
    assert!(!processes.wait_for_exit(1).success());
    assert!(processes.log(1).contains("stop that process, or choose another directory"), "{}", processes.log(1));
}

#[test]
fn a_node_that_restarts_on_another_port_logs_a_warning() {
    let (mut processes, addresses) = (ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR")), free_addresses(3));
    let [listed, other, clients] = addresses[..] else { panic!("three addresses") };
    processes.spawn(0, node(1, listed, clients, &[listed]));
    processes.wait_for_log(0, "serves clients");
    processes.kill(0);
    assert!(!processes.log(0).contains("listens on"), "{}", processes.log(0));
    // The stored catalog takes precedence over the initial addresses.
    processes.spawn(0, node(1, other, clients, &[other]));
    processes.wait_for_log(0, &format!("listens on {other}, but the other nodes connect to it at {listed}"));
}

#[test]
fn a_node_whose_database_was_deleted_gets_its_replicas_back() {
    let (mut processes, addresses) = (ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR")), free_addresses(6));
    let (peers, clients) = addresses.split_at(3);
    (0..3).for_each(|index| processes.spawn(index, node(index + 1, peers[index], clients[index], peers)));
    let mut client = eventually("node 1 starts", || Client::connect(clients[0]).ok());
    eventually("a split", || client.call("split m").ok());
    let mut wait_for =
        |text: &str| eventually(text, || client.call("status").ok().filter(|status| status.contains(text)));
    wait_for("settled 2 ");
    // Without node 2, a write succeeds only if node 3 has the child's log.
    processes.kill(1);
    eventually("node 3 acknowledges a write", || Client::connect(clients[0]).ok()?.call("put z 1").ok());
    processes.restart(1);

    processes.kill(2);
    std::fs::remove_dir_all(processes.dir().join("3/data")).unwrap();
    processes.restart(2);
    // The node does not bootstrap again, so it lacks both partitions and the catalog.
    processes.wait_for_log(2, "so that the leader re-replicates the group");
    wait_for("settled 2 ");

    // Without node 1, both partitions need node 3.
    processes.kill(0);
    let call = |request| eventually(request, || Client::connect(clients[2]).ok()?.call(request).ok());
    call("put a 2");
    assert_eq!(call("scan 9"), "a=2\tz=1");
}

#[test]
fn the_database_of_one_survivor_is_recovered_and_its_old_log_is_rejected() {
    let (mut processes, addresses) = (ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR")), free_addresses(6));
    let (peers, clients) = addresses.split_at(3);
    (0..3).for_each(|index| processes.spawn(index, node(index + 1, peers[index], clients[index], peers)));
    let call = |request| eventually(request, || Client::connect(clients[0]).ok()?.call(request).ok());
    ["put a 1", "put z 2", "split m"].into_iter().for_each(|request| drop(call(request)));
    // Node 1 may be a follower that has not applied the split yet. Without node 2, a write to the new partition can commit only
    // after node 1 has applied the split.
    processes.kill(1);
    call("delete q");
    processes.kill_together(&[0, 2]);

    let (new_id, dir) = (NodeId(4), processes.dir().join("4"));
    std::fs::rename(processes.dir().join("1"), &dir).unwrap();
    let (store, config) =
        (store::open(&dir.join("data")).unwrap(), ClusterConfig::new([NodeSpec::new(new_id, peers[0])]));
    let plan = RecoveryPlan::new(&config, [Survivor::inspect(new_id, &store).unwrap()]).unwrap();
    plan.apply(new_id, &store).unwrap();
    drop(store);

    processes.spawn(0, node(4, peers[0], clients[0], peers));
    assert!(!processes.wait_for_exit(0).success());
    std::fs::remove_dir_all(dir.join("log")).unwrap();
    processes.restart(0);
    assert_eq!(call("scan 9"), "a=1\tz=2");
    eventually("the cluster settles", || Some(call("status")).filter(|status| status == "settled 2 4:2"));
}

/// The tokens that one writer has appended, by their outcome.
#[derive(Default)]
struct Outcomes {
    acknowledged: Vec<String>,
    rejected: Vec<String>,
}

/// Stops the threads even if the test panics.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn no_write_is_lost_or_repeated_while_partitions_split_and_merge_and_nodes_are_killed() {
    let (seed, operations) = (setting("RANGES_SEED", 1), setting("RANGES_OPERATIONS", 20));
    let (mut processes, addresses) = (ProcessCluster::new_in(env!("CARGO_TARGET_TMPDIR")), free_addresses(2 * NODES));
    let (peers, clients) = addresses.split_at(NODES);
    for index in 0..NODES {
        processes.spawn(index, node(index + 1, peers[index], clients[index], &peers[..3]));
    }
    eventually("node 4 is added", || Client::connect(clients[0]).ok()?.call(&format!("add 4 {}", peers[3])).ok());

    let (stop, splits, merges, mut kills) = (AtomicBool::new(false), AtomicU64::new(0), AtomicU64::new(0), 0);
    let done = || splits.load(Ordering::Relaxed) + merges.load(Ordering::Relaxed);
    let outcomes: Vec<Outcomes> = std::thread::scope(|scope| {
        let (stop, splits, merges, guard) = (&stop, &splits, &merges, Stop(&stop));
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| scope.spawn(move || write(Rng::stream(seed, writer), writer, clients, stop, Duration::ZERO)))
            .collect();
        for stream in [WRITERS, WRITERS + 1] {
            scope
                .spawn(move || restructure(Rng::stream(seed, stream), clients, stop, [splits, merges], Duration::ZERO));
        }
        let (mut rng, mut progress) = (Rng::new(seed), (0, Instant::now()));
        while done() < operations || kills < 2 {
            if done() < progress.0 + 5 + rng.below(10) {
                assert!(progress.1.elapsed() < Duration::from_secs(120), "no progress:\n{}", processes.log_tails());
                std::thread::sleep(rng.micros(0, 50_000));
                continue;
            }
            let victims: Vec<usize> = if rng.chance(10) { (0..NODES).collect() } else { vec![rng.index(NODES)] };
            processes.kill_together(&victims);
            std::thread::sleep(rng.micros(0, 500_000));
            victims.iter().for_each(|victim| processes.restart(*victim));
            (kills, progress) = (kills + victims.len(), (done(), Instant::now()));
            eprintln!("{} of {operations} splits and merges, {kills} kills", done());
        }
        drop(guard);
        writers.into_iter().map(|writer| writer.join().unwrap()).collect()
    });

    let acknowledged = check(clients[0], &outcomes);
    eprintln!(
        "{splits:?} splits, {merges:?} merges, {kills} kills, {acknowledged} acknowledged writes, none lost or repeated"
    );
}

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().expect("the variable is a number"))
}

/// Checks that the database has exactly the effects that the outcomes allow. Returns the number of acknowledged writes.
fn check(client: SocketAddr, outcomes: &[Outcomes]) -> usize {
    let pairs = eventually("a scan succeeds", || Client::connect(client).ok()?.call("scan key 1000").ok());
    let tokens: Vec<&str> = pairs
        .split('\t')
        .flat_map(|pair| pair.split_once('=').expect("a pair has a key and a value").1.split_terminator(','))
        .collect();
    let stored: BTreeSet<&str> = tokens.iter().copied().collect();
    assert_eq!(stored.len(), tokens.len(), "a write was applied twice");
    for Outcomes { acknowledged, rejected } in outcomes {
        assert!(!acknowledged.is_empty());
        assert_eq!(
            acknowledged.iter().find(|token| !stored.contains(token.as_str())),
            None,
            "an acknowledged write is lost"
        );
        assert_eq!(rejected.iter().find(|token| stored.contains(token.as_str())), None, "a rejected write is applied");
    }
    outcomes.iter().map(|outcomes| outcomes.acknowledged.len()).sum()
}

/// Calls `step` with connections to random nodes, until the test stops. `step` returns `None` if its connection fails.
fn repeat(
    mut rng: Rng,
    clients: &[SocketAddr],
    stop: &AtomicBool,
    mut step: impl FnMut(&mut Rng, &mut Client) -> Option<()>,
) {
    while !stop.load(Ordering::Relaxed) {
        if let Ok(mut client) = Client::connect(clients[rng.index(clients.len())]) {
            (0..50).take_while(|_| !stop.load(Ordering::Relaxed)).try_for_each(|_| step(&mut rng, &mut client));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn write(rng: Rng, writer: u64, clients: &[SocketAddr], stop: &AtomicBool, pause: Duration) -> Outcomes {
    let (mut outcomes, mut number) = (Outcomes::default(), 0);
    repeat(rng, clients, stop, |rng, client| {
        std::thread::sleep(pause);
        number += 1;
        let token = format!("{writer}-{number}");
        match client.send(&format!("append key{:02} {token},", rng.below(KEYS))).ok()?.split(' ').next() {
            Some("ok") => outcomes.acknowledged.push(token),
            Some("error") => outcomes.rejected.push(token),
            _ => {}
        }
        Some(())
    });
    outcomes
}

fn restructure(rng: Rng, clients: &[SocketAddr], stop: &AtomicBool, counts: [&AtomicU64; 2], pause: Duration) {
    repeat(rng, clients, stop, |rng, client| {
        std::thread::sleep(pause);
        let [splits, merges] = counts.map(|count| count.load(Ordering::Relaxed));
        let kind = usize::from(splits > merges + rng.below(12));
        let reply = client.send(&format!("{} key{:02}", ["split", "merge"][kind], rng.below(KEYS))).ok()?;
        counts[kind].fetch_add(u64::from(reply.starts_with("ok")), Ordering::Relaxed);
        Some(())
    });
}
