//! Tests of `TestCluster`, the in-memory cluster with which applications test their state machines.

use raftyard::testing::TestCluster;
use raftyard::{
    ApplyThreads, Bytes, Command, Commands, Engine, GroupId, Node, NodeId, ProposeError, ReadMode, Responses, Session,
    Sessions, StateMachine,
};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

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
    let began = Instant::now();
    loop {
        for node in nodes.iter().flatten() {
            match node.group(GROUP).propose(command.clone()).wait() {
                Ok(applied) => return applied.response,
                Err(ProposeError::NotProposed(_) | ProposeError::Unknown(_)) => {}
            }
        }
        assert!(began.elapsed() < Duration::from_secs(30), "no node applied the command");
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn read(node: &Node) -> Option<String> {
    let answer = node.group(GROUP).read(ReadMode::Follower, "").wait().ok()?;
    Some(String::from_utf8_lossy(&answer.response).into_owned())
}

/// Checks that each command is applied once while nodes repeatedly lose power or are partitioned.
fn survive(open: impl Fn(&TestCluster, NodeId) -> Node) {
    let cluster = TestCluster::new(3);
    let ids = [1, 2, 3].map(NodeId);
    let mut nodes = ids.map(|id| Some(open(&cluster, id)));
    for node in nodes.iter().flatten() {
        node.create_group(cluster.group_of_all(GROUP)).wait().expect("created");
    }
    let mut session = Session::opened(&write(&nodes, &Session::open())).expect("opened");
    for round in 1..=60usize {
        let (dies, deaf) = (round % 3, (round + 1) % 3);
        if round % 5 == 0 {
            cluster.lose_power(nodes[dies].take().expect("it runs"));
            nodes[dies] = Some(open(&cluster, ids[dies]));
        }
        cluster.cut_off(ids[deaf], round % 7 == 0);
        let answer = Session::response(&write(&nodes, &session.command("one more")));
        assert_eq!(answer.expect("it is remembered"), round.to_string());
        cluster.cut_off(ids[deaf], false);
    }
    for node in nodes.iter().flatten() {
        let began = Instant::now();
        while read(node).as_deref() != Some("60") {
            assert!(began.elapsed() < Duration::from_secs(30), "{:?} on node {}", read(node), node.id());
        }
    }
    nodes.into_iter().flatten().for_each(|node| node.shutdown().expect("it ends"));
}

#[test]
fn state_machine_survives_simulated_power_failures() {
    survive(|cluster, node| cluster.open(node, |_| Counter::new()));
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
    node.group(GROUP).wait_for_leader(Duration::from_secs(10)).expect("it is alone");
    for _ in 0..3 {
        drop(node.group(GROUP).propose("x"));
        // The engine starts applying the first command, and the later commands queue behind it.
        std::thread::sleep(Duration::from_millis(20));
    }
    cluster.lose_power(node);
    assert!(!lock.load(Ordering::Relaxed), "the next one could not open the files");
    let node = open();
    assert_eq!(node.group(GROUP).status().wait().expect("there").failure, None);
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
    let alone = nodes.remove(usize::from(leader == Some(NodeId(1))));
    let group = alone.group(GROUP);
    let hour = Duration::from_secs(3600);
    let began = Instant::now();
    while group.read_stale(hour, "").wait().is_err() {
        assert!(began.elapsed() < Duration::from_secs(30), "no stale read succeeded");
    }
    nodes.into_iter().for_each(|node| cluster.lose_power(node));
    while group.status().wait().expect("there").leader.is_some() {
        assert!(began.elapsed() < Duration::from_secs(60), "it still has a leader");
        std::thread::sleep(Duration::from_millis(5));
    }
    group.read_stale(hour, "").wait().expect("an hour has not passed");
}

#[test]
fn engine_survives_simulated_power_failures() {
    survive(|cluster, node| cluster.open(node, ApplyThreads::new(2, |_| Ok(Counter::new()))));
}
