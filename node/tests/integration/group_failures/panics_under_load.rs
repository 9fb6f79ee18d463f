//! Runs a thousand groups under load on three nodes, while one group after another panics and is restarted. No acknowledged
//! write may be lost, and the other groups must keep serving. The printed latencies are informational and are not asserted.

#[path = "../../tools/bench/src/ports.rs"]
mod ports;

use raftyard::{
    Bytes, Commands, Configuration, GroupConfig, GroupHandle, GroupId, Member, Node, NodeConfig, NodeId, ReadMode,
    ReplicaId, Responses, RoleName, StateMachine,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const GROUPS: u64 = 1_000;
const WRITERS: u64 = 16;
/// Number of group failures. Periods with and without a failure alternate, because the cluster slows down as it accumulates
/// writes, which would otherwise bias the comparison.
const FAILURES: u64 = 4;
const PART: Duration = Duration::from_secs(1);

/// The replicas whose state machine panics on its next command.
type Armed = Arc<Mutex<BTreeSet<(NodeId, GroupId)>>>;

/// Stores the commands in order. A read returns all of them.
struct Keep {
    place: (NodeId, GroupId),
    armed: Armed,
    kept: Vec<u8>,
}

impl StateMachine for Keep {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        for command in commands {
            let armed = self.armed.lock().expect("no panic while it is held").remove(&self.place);
            assert!(!armed, "the machine was told to panic");
            self.kept.extend_from_slice(command.data);
        }
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        Bytes::copy_from_slice(&self.kept)
    }
}

fn open(dir: &std::path::Path, ports: Vec<SocketAddr>, armed: &Armed) -> Vec<Node> {
    let addresses: BTreeMap<NodeId, SocketAddr> = (1..).map(NodeId).zip(ports).collect();
    let open = |(&node, &listen): (&NodeId, &SocketAddr)| {
        let data_dir = dir.join(format!("node-{node}"));
        let config =
            NodeConfig { node, data_dir, listen, peers: addresses.clone(), pin: false, ..NodeConfig::default() };
        let armed = Arc::clone(armed);
        let machine = move |group| Keep { place: (node, group), armed: Arc::clone(&armed), kept: Vec::new() };
        Node::open(config.with_segment_bytes(16 << 20), machine).expect("the node starts")
    };
    addresses.iter().map(open).collect()
}

fn found(nodes: &[Node]) {
    let voters = (1..=3).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) }).collect();
    let configuration = Configuration::new(voters).expect("three nodes");
    let config = |group| GroupConfig { group, configuration: configuration.clone(), preferred_leader: None };
    let created: Vec<_> =
        nodes.iter().map(|node| node.create_groups((1..=GROUPS).map(GroupId).map(config).collect())).collect();
    created.into_iter().for_each(|created| created.wait().expect("created"));
}

/// One writer's results: each acknowledged command with its group, and the start time and latency of each write.
type Written = (Vec<(GroupId, [u8; 8])>, Vec<(Instant, Duration)>);

/// Writes commands sequentially to this writer's share of the groups, following their leaders.
fn write(handles: &[Vec<GroupHandle>], writer: u64, stop: &AtomicBool) -> Written {
    let (mut acknowledged, mut times) = (Vec::new(), Vec::new());
    let mut believed = BTreeMap::new();
    for number in (writer..).step_by(WRITERS as usize) {
        let group = number * 7 % GROUPS;
        let (command, began) = (number.to_le_bytes(), Instant::now());
        let believed = believed.entry(group).or_insert(0);
        loop {
            if stop.load(Ordering::Relaxed) {
                return (acknowledged, times);
            }
            match handles[*believed][group as usize].propose(command.to_vec()).wait() {
                Ok(_) => break,
                // Try the next node. A command with an unknown outcome may be applied twice, which this test tolerates.
                Err(_) => *believed = (*believed + 1) % handles.len(),
            }
        }
        acknowledged.push((GroupId(group + 1), command));
        times.push((began, began.elapsed()));
    }
    unreachable!("numbers don't end")
}

/// Makes the state machine of a group's leader panic, and then restarts the replica.
fn sabotage(nodes: &[Node], armed: &Armed, group: GroupId) {
    let leads = |node: &&Node| node.group(group).status().wait().is_ok_and(|s| s.role == RoleName::Leader);
    let leader = std::iter::repeat_with(|| nodes.iter().find(leads)).flatten().next();
    let node = leader.expect("it retries until there is a leader");
    armed.lock().expect("no panic while it is held").insert((node.id(), group));
    let failed = || {
        // The state machine panics only when it applies a command.
        for node in nodes {
            let _ = node.group(group).propose(u64::MAX.to_le_bytes().to_vec()).wait();
        }
        node.group(group).status().wait().expect("the group is here").failure
    };
    let failure = std::iter::repeat_with(failed).flatten().next().expect("it retries until the group fails");
    assert_eq!(failure.times, 1);
    node.group(group).restart().wait().expect("restarted");
}

fn p99(times: impl Iterator<Item = Duration>) -> Duration {
    let mut times: Vec<Duration> = times.collect();
    times.sort_unstable();
    times.get(times.len() * 99 / 100).copied().unwrap_or_default()
}

#[test]
fn panicking_groups_do_not_affect_other_groups() {
    // The port allocator keeps a socket open, so it runs first. No other test runs in this process.
    let ports = ports::free_runs(3, 1).expect("free ports");
    let descriptors = || std::fs::read_dir("/proc/self/fd").expect("this is Linux").count();
    let before = descriptors();
    fail_groups_under_load(ports);
    assert_eq!(descriptors(), before, "nodes that ended leave nothing open");
}

fn fail_groups_under_load(ports: Vec<SocketAddr>) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    let armed = Armed::default();
    let nodes = open(dir.path(), ports, &armed);
    found(&nodes);
    let handles: Vec<Vec<GroupHandle>> =
        nodes.iter().map(|node| (1..=GROUPS).map(|group| node.group(GroupId(group))).collect()).collect();
    let (handles, stop) = (&handles, &AtomicBool::new(false));
    let (calm, troubled, written) = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(handles, writer, stop))).collect();
        // Allow time for the elections.
        std::thread::sleep(PART * 2);
        let (mut calm, mut troubled) = (Vec::new(), Vec::new());
        for number in 0..FAILURES {
            let begun = Instant::now();
            std::thread::sleep(PART);
            let fails = Instant::now();
            sabotage(&nodes, &armed, GroupId(1 + number * 37 % GROUPS));
            std::thread::sleep(PART.saturating_sub(fails.elapsed()));
            calm.push(begun..fails);
            troubled.push(fails..Instant::now());
        }
        stop.store(true, Ordering::Relaxed);
        let written: Vec<Written> = writers.into_iter().map(|w| w.join().expect("a writer ends")).collect();
        (calm, troubled, written)
    });
    let times = || written.iter().flat_map(|(_, times)| times);
    let during = |parts: &[Range<Instant>]| {
        p99(times().filter(|(began, _)| parts.iter().any(|part| part.contains(began))).map(|(_, took)| *took))
    };
    let (calm, troubled) = (during(&calm), during(&troubled));
    println!("{} writes, {FAILURES} failures; p99 without {calm:.2?}, with {troubled:.2?}", times().count());

    let mut by_group: BTreeMap<GroupId, Vec<[u8; 8]>> = BTreeMap::new();
    for (group, command) in written.into_iter().flat_map(|(acknowledged, _)| acknowledged) {
        by_group.entry(group).or_default().push(command);
    }
    for (group, acknowledged) in by_group {
        for node in &nodes {
            let kept = std::iter::repeat_with(|| node.group(group).read(ReadMode::Follower, "").wait().ok());
            let kept = kept.flatten().next().expect("it retries until the read succeeds").response;
            let kept: BTreeSet<&[u8]> = kept.chunks(8).collect();
            let lost = acknowledged.iter().find(|command| !kept.contains(&command[..]));
            assert_eq!(lost, None, "group {group} on node {}", node.id());
        }
    }
}
