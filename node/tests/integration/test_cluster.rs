//! Tests of `TestCluster`, the in-memory cluster with which applications test their state machines.

use raftyard::errors::{CreateGroupError, Limit, NotHandled, NotProposed, ProposeError};
use raftyard::machine::{ApplyThreads, Command, Engine};
use raftyard::sessions::{Session, Sessions};
use raftyard::testing::TestCluster;
use raftyard::{Bytes, Commands, GroupId, Node, NodeId, ReadMode, Responses, StateMachine};
use raftyard_testkit::{eventually, wait_until};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);

/// Counts its commands, and deduplicates commands that belong to a session.
struct Counter(u64, Sessions);

impl Counter {
    fn new() -> Counter {
        Counter(0, Sessions::new(100))
    }

    fn count(&mut self, command: Command<'_>) -> Bytes {
        let Counter(count, sessions) = self;
        sessions.apply(command, |_| {
            *count += 1;
            count.to_string().into()
        })
    }
}

impl StateMachine for Counter {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        commands.for_each(|command| responses.push(self.count(command)));
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.0.to_string().into()
    }
}

impl Engine for Counter {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        commands.for_each(|command| responses.push(self.count(command)));
        Ok(())
    }

    fn read(&mut self, _: &Bytes) -> io::Result<Bytes> {
        Ok(self.0.to_string().into())
    }
}

/// Proposes the command until it is applied. It also retries after an unknown outcome.
fn write(nodes: &[Option<Node>], command: &Bytes) -> Bytes {
    let attempt = |node: &Node| node.group(GROUP).propose(command.clone()).wait().ok();
    eventually("a node that applies the command", || nodes.iter().flatten().find_map(attempt)).response
}

fn read(node: &Node) -> Option<String> {
    let result = node.group(GROUP).read(ReadMode::Follower, "").wait().ok()?;
    Some(String::from_utf8_lossy(&result.response).into_owned())
}

/// Checks that each command is applied once while nodes repeatedly lose power or are partitioned.
fn check_exactly_once(open: fn(&TestCluster, NodeId) -> Node) {
    let cluster = TestCluster::new(3);
    let ids = [1, 2, 3].map(NodeId);
    let mut nodes = ids.map(|id| Some(open(&cluster, id)));
    for node in nodes.iter().flatten() {
        node.create_group(cluster.group_of_all(GROUP)).wait().expect("created");
    }
    let mut session = Session::opened(&write(&nodes, &Session::open())).expect("opened");
    for round in 1..=60usize {
        let (crashed, isolated) = (round % 3, (round + 1) % 3);
        if round % 5 == 0 {
            cluster.lose_power(nodes[crashed].take().expect("the node is running"));
            nodes[crashed] = Some(open(&cluster, ids[crashed]));
        }
        cluster.cut_off(ids[isolated], round % 7 == 0);
        let result = Session::response(&write(&nodes, &session.command("one more")));
        assert_eq!(result.expect("the session has the response"), round.to_string());
        cluster.cut_off(ids[isolated], false);
    }
    for node in nodes.iter().flatten() {
        wait_until("the node to apply all commands", || read(node).as_deref() == Some("60"));
    }
    nodes.into_iter().flatten().for_each(|node| node.shutdown().expect("the shutdown is clean"));
}

#[test]
fn state_machine_survives_simulated_power_failures() {
    check_exactly_once(|cluster, node| cluster.open(node, |_| Counter::new()));
}

/// Models a database whose files only one instance can open at a time.
struct Locked(Arc<AtomicBool>, Counter);

impl Locked {
    fn open(lock: &Arc<AtomicBool>) -> io::Result<Locked> {
        if lock.swap(true, Ordering::Relaxed) {
            return Err(io::Error::other("the files are in use"));
        }
        Ok(Locked(Arc::clone(lock), Counter::new()))
    }
}

impl Drop for Locked {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

impl Engine for Locked {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        std::thread::sleep(Duration::from_millis(100));
        Engine::apply(&mut self.1, commands, responses)
    }
}

/// The node loses power while its engine is applying a command and has more commands queued.
#[test]
fn lose_power_closes_the_engines_before_it_returns() {
    let (cluster, lock) = (TestCluster::new(1), Arc::new(AtomicBool::new(false)));
    let open = || {
        let lock = Arc::clone(&lock);
        cluster.open(NodeId(1), ApplyThreads::new(1, move |_| Locked::open(&lock)))
    };
    let node = open();
    node.create_group(cluster.group_of_all(GROUP)).wait().expect("created");
    node.group(GROUP).wait_for_leader(Duration::from_secs(10)).expect("the group exists");
    for _ in 0..3 {
        drop(node.group(GROUP).propose("x"));
        // The engine starts applying the first command, and the later commands queue behind it.
        std::thread::sleep(Duration::from_millis(20));
    }
    cluster.lose_power(node);
    assert!(!lock.load(Ordering::Relaxed), "the next engine could not open the files");
    let node = open();
    assert_eq!(node.group(GROUP).status().wait().expect("the group exists").failure, None);
}

/// A follower serves one stale read while it has a leader, and then loses contact with all other members.
#[test]
fn isolated_engine_serves_stale_reads() {
    let cluster = TestCluster::new(3);
    let open = |node| cluster.open(NodeId(node), ApplyThreads::new(1, |_| Ok(Counter::new())));
    let mut nodes: Vec<Node> = (1..=3).map(open).collect();
    for node in &nodes {
        node.create_group(cluster.group_of_all(GROUP)).wait().expect("created");
    }
    let leader = nodes[0].group(GROUP).wait_for_leader(Duration::from_secs(10)).expect("elected");
    let isolated = nodes.remove(usize::from(leader == Some(NodeId(1))));
    let group = isolated.group(GROUP);
    let hour = Duration::from_secs(3600);
    eventually("a stale read", || group.read_stale(hour, "").wait().ok());
    nodes.into_iter().for_each(|node| cluster.lose_power(node));
    wait_until("the loss of the leader", || group.status().wait().expect("the group exists").leader.is_none());
    group.read_stale(hour, "").wait().expect("an hour has not passed");
}

#[test]
fn engine_survives_simulated_power_failures() {
    check_exactly_once(|cluster, node| cluster.open(node, ApplyThreads::new(2, |_| Ok(Counter::new()))));
}

#[test]
fn cut_link_separates_only_its_two_nodes() {
    let cluster = TestCluster::new(3);
    let nodes = [1, 2, 3].map(|id| cluster.open(NodeId(id), |_| Counter::new()));
    // No application receives calls, so this error shows that a call has arrived.
    let reaches =
        |from: usize, to| nodes[from - 1].call(NodeId(to), "").wait() == Err(NotHandled::NoReceiver(NodeId(to)).into());
    wait_until("a connection", || reaches(1, 2));
    cluster.cut_link(NodeId(2), NodeId(1), true);
    wait_until("the other connections", || reaches(1, 3) && reaches(3, 2));
    assert!(!reaches(1, 2) && !reaches(2, 1));
    cluster.cut_link(NodeId(1), NodeId(2), false);
    wait_until("a new connection", || reaches(1, 2));
}

#[test]
fn node_with_an_erased_disk_has_no_groups_and_is_rejected_by_its_peers() {
    let cluster = TestCluster::new(2);
    let mut nodes = [1, 2].map(|id| Some(cluster.open(NodeId(id), |_| Counter::new())));
    for node in nodes.iter().flatten() {
        node.create_group(cluster.group_of_all(GROUP)).wait().expect("the group is created");
    }
    write(&nodes, &"x".into());
    cluster.lose_power(nodes[1].take().expect("the node is running"));
    cluster.erase_disk(NodeId(2));

    let erased = cluster.open(NodeId(2), |_| Counter::new());
    assert_eq!(erased.statuses().wait().map(|statuses| statuses.len()), Ok(0));
    let mut groups = (2..).map(GroupId);
    wait_until("a rejection by node 1", || {
        let config = cluster.group_of_all(groups.next().expect("there are enough ids"));
        matches!(erased.create_group(config).wait(), Err(CreateGroupError::Forgetful { .. }))
    });
}

#[test]
fn real_settings_allow_the_largest_command_and_limit_the_mailbox() {
    let cluster = TestCluster::with_settings(1, |builder| builder.cores(4).mailbox_max(1));
    let node = cluster.open(NodeId(1), |_| Counter::new());
    node.create_group(cluster.group_of_all(GROUP)).wait().expect("the group is created");
    let group = node.group(GROUP);
    eventually("a leader", || group.propose("x").wait().ok());
    assert_eq!(group.propose(vec![1; 8 << 20]).wait().map(|applied| applied.response), Ok("2".into()));
    let overload = eventually("a full mailbox", || {
        let burst: Vec<_> = (0..100).map(|_| group.propose("x")).collect();
        burst.into_iter().find_map(|proposal| match proposal.wait() {
            Err(ProposeError::NotProposed(NotProposed::Overloaded(overload))) => Some(overload),
            _ => None,
        })
    });
    assert_eq!(overload.limit, Limit::Mailbox);
}

/// A node that stops right after its start is still preparing a segment.
#[test]
fn a_restart_does_not_execute_the_disk_operations_of_the_previous_run() {
    for _ in 0..200 {
        let cluster = TestCluster::new(1);
        let open = || cluster.builder(NodeId(1)).open(|_| Counter::new()).unwrap();
        (0..3).for_each(|_| open().shutdown().unwrap());
        let node = open();
        node.create_group(cluster.group_of_all(GROUP)).wait().unwrap();
        node.shutdown().unwrap();
    }
}
