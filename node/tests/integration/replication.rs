//! Tests of complete nodes with real sockets and disks, in one process.

#[cfg(feature = "executor")]
mod awaiting;
mod dropped;
mod joining;
mod limits;
mod peers;
#[path = "../../../tools/bench/src/ports.rs"]
mod ports;
#[cfg(feature = "executor")]
mod tasks;
#[cfg(feature = "tls")]
mod tls;

use raftyard::{
    Commands, Configuration, CoreLost, CreateGroupError, GroupConfig, GroupHandle, GroupId, Limit, Member, Node,
    NodeConfig, NodeId, NotCreated, NotProposed, OpenError, ProposeError, ReplicaId, Responses, RoleName, StartError,
    StateMachine, Unavailable,
};
use std::collections::BTreeMap;
use std::future::Future;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Barrier};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Responds to each command with the number of preceding commands, followed by the command itself.
#[derive(Default)]
struct Echo {
    applied: u64,
}

impl StateMachine for Echo {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for command in commands {
            let mut response = self.applied.to_le_bytes().to_vec();
            response.extend_from_slice(command.data);
            responses.push(response.into());
            self.applied += 1;
        }
    }
}

fn echo(_: GroupId) -> Echo {
    Echo::default()
}

fn temp_dir() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem")
}

/// Returns free addresses for `count` nodes.
fn free_addresses(count: u64) -> BTreeMap<NodeId, SocketAddr> {
    (1..).map(NodeId).zip(ports::free_runs(count as u16, 2).expect("free ports")).collect()
}

/// Returns an address whose port and the next port are free.
fn two_free_ports() -> SocketAddr {
    ports::free_runs(1, 2).expect("free ports")[0]
}

fn config(node: NodeId, addresses: &BTreeMap<NodeId, SocketAddr>, dir: &TempDir) -> NodeConfig {
    NodeConfig {
        node,
        data_dir: dir.path().join(format!("node-{node}")),
        listen: addresses[&node],
        peers: addresses.clone(),
        pin: false,
        election_timeout_min: Duration::from_millis(300),
        election_timeout_max: Duration::from_millis(600),
        heartbeat_interval: Duration::from_millis(50),
        ..NodeConfig::default()
    }
    .with_segment_bytes(1 << 20)
}

fn open_all(addresses: &BTreeMap<NodeId, SocketAddr>, dir: &TempDir) -> Vec<Node> {
    addresses.keys().map(|&node| Node::open(config(node, addresses, dir), echo).expect("the node starts")).collect()
}

fn group_config(group: u64, nodes: u64) -> GroupConfig {
    let voters = (1..=nodes).map(|n| Member { replica: ReplicaId(n), node: NodeId(n) }).collect();
    GroupConfig {
        group: GroupId(group),
        configuration: Configuration::new(voters).expect("valid members"),
        preferred_leader: Some(NodeId(group % nodes + 1)),
    }
}

/// Proposes the command to each node in turn until it is applied.
fn propose(nodes: &[Node], group: u64, command: &[u8]) -> Vec<u8> {
    for round in 0.. {
        let handle = nodes[round % nodes.len()].group(GroupId(group));
        match handle.propose(command.to_vec()).wait() {
            Ok(applied) => return applied.response.to_vec(),
            // On a busy host, the leader may step down during the proposal. The tests here tolerate a duplicate command.
            Err(ProposeError::NotProposed(NotProposed::NotLeader { .. }) | ProposeError::Unknown(_)) => {
                std::thread::yield_now();
            }
            Err(error) => panic!("group {group}: {error}"),
        }
    }
    unreachable!("the rounds don't end")
}

fn applied(handle: &GroupHandle) -> u64 {
    handle.status().wait().expect("the group is here").applied_index.0
}

#[test]
fn three_nodes_replicate_and_recover_after_a_restart() {
    let dir = temp_dir();
    let addresses = free_addresses(3);
    let nodes = open_all(&addresses, &dir);
    for group in 1..=5 {
        for node in &nodes {
            node.create_group(group_config(group, 3)).wait().expect("created");
        }
    }
    for round in 0..20u64 {
        for group in 1..=5 {
            let response = propose(&nodes, group, b"hello");
            assert_eq!(response[..8], round.to_le_bytes());
            assert_eq!(&response[8..], b"hello");
        }
    }
    // Every replica applies the commands, not only the leader.
    for node in &nodes {
        let handle = node.group(GroupId(1));
        while applied(&handle) < 20 {
            std::thread::yield_now();
        }
    }
    let handle = nodes[0].group(GroupId(1));
    for node in nodes {
        node.shutdown().expect("no core was lost");
    }
    assert_eq!(
        handle.propose("late").wait().expect_err("the node is gone"),
        ProposeError::NotProposed(NotProposed::ShuttingDown)
    );

    let nodes = open_all(&addresses, &dir);
    for group in 1..=5 {
        let response = propose(&nodes, group, b"again");
        assert_eq!(response[..8], 20u64.to_le_bytes(), "all 20 commands were found in the log");
    }
}

#[test]
fn single_node_commits_on_several_cores() {
    let dir = temp_dir();
    let addresses = BTreeMap::from([(NodeId(1), two_free_ports())]);
    let config = NodeConfig { cores: 2, ..config(NodeId(1), &addresses, &dir) };
    let node = Node::open(config, echo).expect("the node starts");
    for group in 1..=4 {
        node.create_group(group_config(group, 1)).wait().expect("created");
    }
    let nodes = [node];
    for group in 1..=4 {
        assert_eq!(propose(&nodes, group, b"x")[..8], 0u64.to_le_bytes());
        let status = nodes[0].group(GroupId(group)).status().wait().expect("the group is here");
        assert_eq!(status.role, RoleName::Leader);
    }
    let unknown = nodes[0].group(GroupId(99)).propose("x").wait();
    assert_eq!(unknown.expect_err("no such group"), ProposeError::NotProposed(NotProposed::NoSuchGroup));
}

#[test]
fn wait_for_leader_returns_the_leader_or_none_on_timeout() {
    let dir = temp_dir();
    let addresses = free_addresses(3);
    let node = Node::open(config(NodeId(1), &addresses, &dir), echo).expect("the node starts");
    node.create_group(group_config(1, 1)).wait().expect("created");
    node.create_group(group_config(2, 3)).wait().expect("created");
    let wait = |group, within| node.group(GroupId(group)).wait_for_leader(Duration::from_millis(within));
    assert_eq!(wait(1, 60_000), Ok(Some(NodeId(1))));
    assert_eq!(wait(2, 100), Ok(None), "two of its three members are missing");
    assert_eq!(wait(3, 60_000), Err(Unavailable::NoSuchGroup));
}

#[test]
fn many_groups_are_created_at_once_and_serve() {
    const GROUPS: u64 = 300;
    let dir = temp_dir();
    let addresses = free_addresses(3);
    let nodes = open_all(&addresses, &dir);
    let configs =
        || (1..=GROUPS).map(|group| GroupConfig { preferred_leader: None, ..group_config(group, 3) }).collect();
    let created: Vec<_> = nodes.iter().map(|node| node.create_groups(configs())).collect();
    created.into_iter().for_each(|created| created.wait().expect("created"));
    for group in 1..=GROUPS {
        propose(&nodes, group, b"x");
    }

    let again = nodes[0].create_groups(vec![group_config(7, 3), group_config(GROUPS + 1, 3)]).wait();
    let refused = again.expect_err("one of them exists").refused;
    assert_eq!(refused, [NotCreated { group: GroupId(7), error: CreateGroupError::Exists(GroupId(7)) }]);
    assert!(nodes[0].group(GroupId(GROUPS + 1)).status().wait().is_ok());
}

/// The core is blocked in a state machine, so it does not drain its mailbox.
#[test]
fn full_mailbox_rejects_immediately_and_resolves_all_accepted_requests() {
    struct Gate(Arc<Barrier>);
    impl StateMachine for Gate {
        fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
            for _ in commands.filter(|command| &command.data[..] == b"stand") {
                self.0.wait();
                self.0.wait();
            }
        }
    }
    let (dir, gate) = (temp_dir(), Arc::new(Barrier::new(2)));
    let machines = {
        let gate = Arc::clone(&gate);
        move |_: GroupId| Gate(Arc::clone(&gate))
    };
    let config = NodeConfig { mailbox_max: 8, ..config(NodeId(1), &free_addresses(1), &dir) };
    let node = Node::open(config, machines).expect("the node starts");
    node.create_group(group_config(1, 1)).wait().expect("created");
    let group = node.group(GroupId(1));
    group.wait_for_leader(Duration::from_secs(60)).expect("it is here").expect("a single voter leads");
    let mut waiting = vec![group.propose("stand")];
    gate.wait();
    let mut context = Context::from_waker(Waker::noop());
    let refused = loop {
        let mut answer = group.propose("x");
        match Pin::new(&mut answer).poll(&mut context) {
            Poll::Ready(answer) => break answer.expect_err("the mailbox is full"),
            Poll::Pending => waiting.push(answer),
        }
    };
    gate.wait();
    let ProposeError::NotProposed(NotProposed::Overloaded(overload)) = refused else { panic!("{refused}") };
    assert_eq!((overload.limit, waiting.len()), (Limit::Mailbox, 9));
    waiting.into_iter().for_each(|answer| drop(answer.wait()));
}

/// No single message may exceed the send buffer. A follower that missed more than the smallest buffer holds must still catch
/// up, even with commands of the maximum size.
#[test]
fn lagging_follower_catches_up_through_the_smallest_send_buffer() {
    const ENTRY_BYTES_MAX: usize = 4096;
    let dir = temp_dir();
    let addresses = free_addresses(3);
    let open = |node| {
        let config = NodeConfig {
            entry_bytes_max: ENTRY_BYTES_MAX,
            send_buffer_bytes_max: ENTRY_BYTES_MAX + NodeConfig::SEND_OVERHEAD_BYTES,
            ..config(node, &addresses, &dir)
        };
        Node::open(config, echo).expect("the node starts")
    };
    let mut nodes: Vec<Node> = addresses.keys().rev().copied().map(open).collect();
    for node in &nodes {
        node.create_group(group_config(1, 3)).wait().expect("created");
    }
    let command = vec![7; ENTRY_BYTES_MAX];
    propose(&nodes, 1, &command);
    nodes.pop().expect("node 1, which doesn't lead").shutdown().expect("no core was lost");
    for _ in 0..300 {
        propose(&nodes, 1, &command);
    }
    nodes.push(open(NodeId(1)));
    let laggard = nodes[2].group(GroupId(1));
    while applied(&laggard) < 301 {
        std::thread::yield_now();
    }
}

/// Runs group 1 on three nodes, stops node 3, and rolls its directory back to an older copy, which lacks commands that the node
/// had acknowledged. Returns the two running nodes and the last applied index.
fn put_back(addresses: &BTreeMap<NodeId, SocketAddr>, dir: &TempDir) -> (Vec<Node>, u64) {
    let mut nodes = open_all(addresses, dir);
    for node in &nodes {
        node.create_group(group_config(1, 3)).wait().expect("created");
    }
    propose(&nodes, 1, b"old");
    let own = dir.path().join("node-3");
    let copy = dir.path().join("copy");
    nodes.pop().expect("node 3").shutdown().expect("no core was lost");
    copy_directory(&own, &copy);

    nodes.push(Node::open(config(NodeId(3), addresses, dir), echo).expect("the node starts"));
    for _ in 0..20 {
        propose(&nodes, 1, b"new");
    }
    let last = nodes.iter().map(|node| applied(&node.group(GroupId(1)))).max().expect("three nodes");
    while applied(&nodes[2].group(GroupId(1))) < last {
        std::thread::yield_now();
    }
    nodes.pop().expect("node 3").shutdown().expect("no core was lost");
    std::fs::remove_dir_all(&own).expect("the directory is unused");
    copy_directory(&copy, &own);
    (nodes, last)
}

/// Waits until the node stops because its peers reported that its directory is outdated.
fn is_found_out(outdated: Node) {
    let began = Instant::now();
    while !outdated.has_ended() {
        assert!(began.elapsed() < Duration::from_secs(20), "its peers did not detect the rollback");
        std::thread::yield_now();
    }
    let error = outdated.shutdown().expect_err("its peers know better");
    assert!(matches!(error, CoreLost::Outdated { .. }), "{error}");
}

/// Models a virtual machine that is restored from a snapshot. The peers detect the rollback, and re-replicate the node after
/// its next restart.
#[test]
fn node_with_a_rolled_back_directory_is_detected_and_repaired() {
    let dir = temp_dir();
    let addresses = free_addresses(3);
    let (mut nodes, last) = put_back(&addresses, &dir);
    is_found_out(Node::open(config(NodeId(3), &addresses, &dir), echo).expect("it knows nothing yet"));

    nodes.push(Node::open(config(NodeId(3), &addresses, &dir), echo).expect("the node starts"));
    // The group is briefly absent while the new replica replaces the old one.
    let refilled = || nodes[2].group(GroupId(1)).status().wait().ok().filter(|status| status.applied_index.0 >= last);
    let status = loop {
        if let Some(status) = refilled() {
            break status;
        }
        std::thread::yield_now();
    };
    assert!(status.replica > ReplicaId(3), "replica 3 lost its votes and must be replaced");
    propose(&nodes, 1, b"and on");
}

/// Every startup increments the incarnation number, even if it contacts no peer. After a failed startup, the rolled-back node
/// therefore has a higher number than its peers have seen.
#[test]
fn rolled_back_directory_is_detected_after_a_failed_startup() {
    let dir = temp_dir();
    let addresses = free_addresses(3);
    let (_others, _) = put_back(&addresses, &dir);
    let taken = TcpListener::bind(addresses[&NodeId(3)]).expect("the port is free");
    let error = Node::open(config(NodeId(3), &addresses, &dir), echo).expect_err("its port is in use");
    assert!(matches!(error, OpenError::Core(StartError::PortInUse { .. })), "{error}");
    drop(taken);
    is_found_out(Node::open(config(NodeId(3), &addresses, &dir), echo).expect("it knows nothing yet"));
}

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("a new directory");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let to = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_directory(&path, &to);
        } else {
            std::fs::copy(&path, &to).expect("copied");
        }
    }
}
