//! Runs a thousand groups under load on three nodes, while one group after another panics and is restarted. No acknowledged
//! write may be lost, and the other groups must keep serving. The printed latencies are informational and are not asserted.

use crate::support::process::{heavy_load_lock, run_in_own_process};
use raftyard::status::RoleName;
use raftyard::{Bytes, Commands, GroupHandle, GroupId, Node, NodeId, ReadMode, Responses, StateMachine};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::eventually;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const GROUPS: u64 = 1_000;
const WRITERS: u64 = 16;
/// Number of group failures. Periods with and without a failure alternate, because the cluster slows down as it accumulates
/// writes, which would otherwise bias the comparison.
const FAILURES: u64 = 4;
const PERIOD: Duration = Duration::from_secs(1);

/// The replicas whose state machine panics on its next command.
type Armed = Arc<Mutex<BTreeSet<(NodeId, GroupId)>>>;

/// Stores the commands in order. A read returns all of them.
struct CommandList {
    replica: (NodeId, GroupId),
    armed: Armed,
    commands: Vec<u8>,
}

impl StateMachine for CommandList {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        for command in commands {
            let armed = self.armed.lock().expect("the lock is not poisoned").remove(&self.replica);
            assert!(!armed, "the test requested this panic");
            self.commands.extend_from_slice(command.data);
        }
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        Bytes::copy_from_slice(&self.commands)
    }
}

/// Returns three stopped nodes.
fn three_nodes(armed: &Armed) -> Cluster {
    let armed = Arc::clone(armed);
    let machines = move |node| {
        let armed = Arc::clone(&armed);
        move |group| CommandList { replica: (NodeId(node), group), armed: Arc::clone(&armed), commands: Vec::new() }
    };
    Cluster::new(3, machines)
        .with_default_timeouts()
        .with_config(|config| *config = config.clone().with_segment_bytes(16 << 20))
}

/// One writer's results: each acknowledged command with its group, and the start time and latency of each write.
type Written = (Vec<(GroupId, [u8; 8])>, Vec<(Instant, Duration)>);

/// Writes commands sequentially to this writer's share of the groups, following their leaders.
fn write(handles: &[Vec<GroupHandle>], writer: u64, stop: &AtomicBool) -> Written {
    let (mut acknowledged, mut times) = (Vec::new(), Vec::new());
    let mut presumed_leader = BTreeMap::new();
    for number in (writer..).step_by(WRITERS as usize) {
        let group = number * 7 % GROUPS;
        let (command, started) = (number.to_le_bytes(), Instant::now());
        let presumed_leader = presumed_leader.entry(group).or_insert(0);
        loop {
            if stop.load(Ordering::Relaxed) {
                return (acknowledged, times);
            }
            match handles[*presumed_leader][group as usize].propose(command.to_vec()).wait() {
                Ok(_) => break,
                // Try the next node. A command with an unknown outcome may be applied twice, which this test tolerates.
                Err(_) => *presumed_leader = (*presumed_leader + 1) % handles.len(),
            }
        }
        acknowledged.push((GroupId(group + 1), command));
        times.push((started, started.elapsed()));
    }
    unreachable!("the range is unbounded")
}

/// Makes the state machine of a group's leader panic, and then restarts the replica.
fn panic_and_restart(nodes: &[&Node], armed: &Armed, group: GroupId) {
    let leads = |node: &&Node| node.group(group).status().wait().is_ok_and(|s| s.role == RoleName::Leader);
    let node = eventually("a leader", || nodes.iter().copied().find(leads));
    armed.lock().expect("the lock is not poisoned").insert((node.id(), group));
    let failed = || {
        // The state machine panics only when it applies a command.
        for node in nodes {
            let _ = node.group(group).propose(u64::MAX.to_le_bytes().to_vec()).wait();
        }
        node.group(group).status().wait().expect("the group exists").failure
    };
    let failure = eventually("the failure of the group", failed);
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
    let _lock = heavy_load_lock();
    // Other tests would change the number of open descriptors.
    run_in_own_process("group_failures::panics_under_load::panicking_groups_do_not_affect_other_groups", || {
        let armed = Armed::default();
        // The port allocator keeps a socket open, so it runs first.
        let mut cluster = three_nodes(&armed);
        let descriptors = || std::fs::read_dir("/proc/self/fd").expect("this is Linux").count();
        let before = descriptors();
        cluster.start_all();
        fail_groups_under_load(&cluster, &armed);
        cluster.stop_all();
        assert_eq!(descriptors(), before, "stopped nodes must close all their descriptors");
    });
}

fn fail_groups_under_load(cluster: &Cluster, armed: &Armed) {
    cluster.create_groups(&Vec::from_iter((1..=GROUPS).map(|group| group_config(GroupId(group), &[1, 2, 3], &[]))));
    let nodes: Vec<&Node> = cluster.nodes().collect();
    let handles: Vec<Vec<GroupHandle>> =
        nodes.iter().map(|node| (1..=GROUPS).map(|group| node.group(GroupId(group))).collect()).collect();
    let (handles, stop) = (&handles, &AtomicBool::new(false));
    let (normal, failing, written) = std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(handles, writer, stop))).collect();
        // Allow time for the elections.
        std::thread::sleep(PERIOD * 2);
        let (mut normal, mut failing) = (Vec::new(), Vec::new());
        for number in 0..FAILURES {
            let started = Instant::now();
            std::thread::sleep(PERIOD);
            let fails = Instant::now();
            panic_and_restart(&nodes, armed, GroupId(1 + number * 37 % GROUPS));
            std::thread::sleep(PERIOD.saturating_sub(fails.elapsed()));
            normal.push(started..fails);
            failing.push(fails..Instant::now());
        }
        stop.store(true, Ordering::Relaxed);
        let written: Vec<Written> = writers.into_iter().map(|w| w.join().expect("the writer does not panic")).collect();
        (normal, failing, written)
    });
    let times = || written.iter().flat_map(|(_, times)| times);
    let during = |periods: &[Range<Instant>]| {
        p99(times()
            .filter(|(started, _)| periods.iter().any(|period| period.contains(started)))
            .map(|(_, latency)| *latency))
    };
    let (normal, failing) = (during(&normal), during(&failing));
    println!("{} writes, {FAILURES} failures; p99 without {normal:.2?}, with {failing:.2?}", times().count());

    let mut by_group: BTreeMap<GroupId, Vec<[u8; 8]>> = BTreeMap::new();
    for (group, command) in written.into_iter().flat_map(|(acknowledged, _)| acknowledged) {
        by_group.entry(group).or_default().push(command);
    }
    for (group, acknowledged) in by_group {
        for node in &nodes {
            let commands =
                eventually("a successful read", || node.group(group).read(ReadMode::Follower, "").wait().ok()).response;
            let commands: BTreeSet<&[u8]> = commands.chunks(8).collect();
            let lost = acknowledged.iter().find(|command| !commands.contains(&command[..]));
            assert_eq!(lost, None, "group {group} on node {}", node.id());
        }
    }
}
