//! Moves groups between the cores of real nodes under write load. No proposal may be rejected, lost or applied twice. The tests
//! print the pause that a move causes (`cargo test -p raftyard-node --release --test move_group -- --nocapture`).

#[path = "../../tools/bench/src/ports.rs"]
mod ports;

use raftyard::{
    Commands, Configuration, CoreId, GroupConfig, GroupHandle, GroupId, Member, MoveError, Node, NodeConfig, NodeId,
    NotProposed, ProposeError, ReplicaId, Responses, StateMachine,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const GROUP: GroupId = GroupId(1);

/// Responds to each command with the number of preceding commands.
#[derive(Default)]
struct Count(u64);

impl StateMachine for Count {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for _ in commands {
            responses.push(self.0.to_le_bytes().to_vec().into());
            self.0 += 1;
        }
    }
}

fn temp_dir() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem")
}

/// Returns an address for each node, with free ports for up to four cores.
fn addresses(count: u64) -> BTreeMap<NodeId, SocketAddr> {
    (1..).map(NodeId).zip(ports::free_runs(count as u16, 4).expect("free ports")).collect()
}

fn open(node: NodeId, addresses: &BTreeMap<NodeId, SocketAddr>, dir: &TempDir) -> Node {
    open_with(node, addresses, dir, 2)
}

fn open_with(node: NodeId, addresses: &BTreeMap<NodeId, SocketAddr>, dir: &TempDir, cores: u16) -> Node {
    let config = NodeConfig {
        node,
        cores,
        data_dir: dir.path().join(format!("node-{node}")),
        listen: addresses[&node],
        peers: addresses.clone(),
        pin: false,
        heartbeat_interval: Duration::from_millis(50),
        ..NodeConfig::default()
    };
    Node::open(config.with_segment_bytes(1 << 20), |_| Count::default()).expect("the node starts")
}

#[test]
fn statuses_list_a_moving_group_exactly_once() {
    let dir = temp_dir();
    let nodes = [open(NodeId(1), &addresses(1), &dir)];
    create(&nodes);
    let [node] = &nodes;
    std::thread::scope(|scope| {
        let mover = scope.spawn(|| {
            (0..100).for_each(|round| node.move_group(GROUP, CoreId(round % 2)).wait().expect("it moves"));
        });
        while !mover.is_finished() {
            assert_eq!(node.statuses().wait().expect("the node runs").len(), 1);
        }
    });
}

fn create(nodes: &[Node]) {
    let voters = nodes.iter().map(|node| Member { replica: ReplicaId(node.id().0), node: node.id() }).collect();
    let configuration = Configuration::new(voters).expect("valid members");
    for node in nodes {
        let config =
            GroupConfig { group: GROUP, configuration: configuration.clone(), preferred_leader: Some(NodeId(1)) };
        node.create_group(config).wait().expect("created");
    }
}

/// Proposes commands sequentially until `stop` is set. Records the time and value of each response.
fn load(handles: &[GroupHandle], stop: &AtomicBool, answers: &Mutex<Vec<(Instant, u64)>>) {
    let mut leader = 0;
    while !stop.load(Ordering::Relaxed) {
        match handles[leader].propose(vec![7; 100]).wait() {
            Ok(applied) => {
                let count = u64::from_le_bytes(applied.response[..].try_into().expect("eight bytes"));
                answers.lock().expect("no panic holds it").push((Instant::now(), count));
            }
            Err(ProposeError::NotProposed(NotProposed::NotLeader { .. })) => leader = (leader + 1) % handles.len(),
            Err(error) => panic!("{error}"),
        }
    }
}

/// Moves each node's replica back and forth between two cores. Returns the start and end time of each move.
fn moves(nodes: &[Node], rounds: usize) -> Vec<(Instant, Instant)> {
    let mut moved = Vec::new();
    for round in 0..rounds {
        let node = &nodes[round % nodes.len()];
        let to = CoreId(1 - node.core_of(GROUP).0);
        let begun = Instant::now();
        node.move_group(GROUP, to).wait().expect("moved");
        moved.push((begun, Instant::now()));
        assert_eq!(node.core_of(GROUP), to);
        std::thread::sleep(Duration::from_millis(5));
    }
    moved
}

fn under_load(nodes: &[Node], rounds: usize) {
    let handles: Vec<_> = nodes.iter().map(|node| node.group(GROUP)).collect();
    let (stop, answers) = (AtomicBool::new(false), Mutex::new(Vec::new()));
    let moved = std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| load(&handles, &stop, &answers));
        }
        // Wait until there is a leader and the load is running.
        while answers.lock().expect("no panic holds it").len() < 100 {
            std::thread::sleep(Duration::from_millis(1));
        }
        let moved = moves(nodes, rounds);
        stop.store(true, Ordering::Relaxed);
        moved
    });
    let mut answers = answers.into_inner().expect("no panic held it");
    answers.sort_unstable();
    let mut counts: Vec<u64> = answers.iter().map(|(_, count)| *count).collect();
    counts.sort_unstable();
    assert!(counts.iter().copied().eq(0..counts.len() as u64), "each command was applied once");
    // The pause of a move is the longest gap between responses that overlaps the move.
    let gaps: Vec<_> = answers.windows(2).map(|pair| (pair[0].0, pair[1].0)).collect();
    let pause = |(begun, ended): &(Instant, Instant)| {
        let touching = gaps.iter().filter(|(from, to)| from <= ended && to >= begun);
        touching.map(|(from, to)| to.duration_since(*from)).max().unwrap_or_default()
    };
    let mut pauses: Vec<Duration> = moved.iter().map(pause).collect();
    pauses.sort_unstable();
    let mut usual: Vec<Duration> = gaps.iter().map(|(from, to)| to.duration_since(*from)).collect();
    usual.sort_unstable();
    println!(
        "{} nodes, {} moves, {} answers: a pause of {:?} (p50), {:?} (max); between two answers otherwise {:?} (p50), {:?} (p99)",
        nodes.len(),
        moved.len(),
        answers.len(),
        pauses[pauses.len() / 2],
        pauses[pauses.len() - 1],
        usual[usual.len() / 2],
        usual[usual.len() * 99 / 100],
    );
}

#[test]
fn a_group_of_one_node_moves_under_load() {
    let dir = temp_dir();
    let addresses = addresses(1);
    let nodes = [open(NodeId(1), &addresses, &dir)];
    create(&nodes);
    under_load(&nodes, 60);
    let none = nodes[0].move_group(GROUP, CoreId(2)).wait();
    assert_eq!(none, Err(MoveError::NoSuchCore { core: CoreId(2), cores: 2 }));
}

#[test]
fn the_replicas_of_three_nodes_move_under_load() {
    let dir = temp_dir();
    let addresses = addresses(3);
    let nodes: Vec<Node> = addresses.keys().map(|node| open(*node, &addresses, &dir)).collect();
    create(&nodes);
    under_load(&nodes, 60);
}

#[test]
fn core_assignment_survives_a_restart() {
    let dir = temp_dir();
    let addresses = addresses(1);
    let node = open(NodeId(1), &addresses, &dir);
    create(std::slice::from_ref(&node));
    let to = CoreId(1 - node.core_of(GROUP).0);
    for count in 0..10u64 {
        assert_eq!(propose(&node)[..], count.to_le_bytes());
    }
    node.move_group(GROUP, to).wait().expect("moved");
    node.shutdown().expect("no core was lost");
    let node = open(NodeId(1), &addresses, &dir);
    assert_eq!(propose(&node)[..], 10u64.to_le_bytes());
    assert_eq!(node.core_of(GROUP), to);
}

/// After a restart with more or fewer cores, the groups are redistributed and keep their state.
#[test]
fn groups_are_redistributed_when_the_core_count_changes() {
    const GROUPS: u64 = 40;
    let dir = temp_dir();
    let addresses = addresses(1);
    let configuration = Configuration::new(vec![Member { replica: ReplicaId(1), node: NodeId(1) }]).expect("one voter");
    for (round, cores) in [2, 1, 2, 2].into_iter().enumerate() {
        let node = open_with(NodeId(1), &addresses, &dir, cores);
        if round == 0 {
            let config = |group| GroupConfig {
                group: GroupId(group),
                configuration: configuration.clone(),
                preferred_leader: None,
            };
            node.create_groups((1..=GROUPS).map(config).collect()).wait().expect("created");
        }
        for group in (1..=GROUPS).map(GroupId) {
            assert_eq!(propose_to(&node, group)[..], (round as u64).to_le_bytes(), "{group} in round {round}");
        }
        let places: BTreeSet<CoreId> = (1..=GROUPS).map(|group| node.core_of(GroupId(group))).collect();
        assert_eq!(places.len(), usize::from(cores));
        node.shutdown().expect("no core was lost");
    }
}

fn propose(node: &Node) -> Vec<u8> {
    propose_to(node, GROUP)
}

fn propose_to(node: &Node, group: GroupId) -> Vec<u8> {
    loop {
        match node.group(group).propose("x").wait() {
            Ok(applied) => return applied.response.to_vec(),
            Err(ProposeError::NotProposed(NotProposed::NotLeader { .. })) => std::thread::yield_now(),
            Err(error) => panic!("{error}"),
        }
    }
}
