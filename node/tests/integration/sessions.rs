//! Client sessions: commands that are retried after an unknown outcome are applied once.

use crate::support::text::Text;
use raftyard::backup::export_state;
use raftyard::entries::{LogIndex, Term};
use raftyard::errors::{Cause, NotProposed, SessionProposeError};
use raftyard::machine::{Base, Command, SnapshotSink};
use raftyard::sessions::{Session, SessionClient, Sessions};
use raftyard::testing::TestCluster;
use raftyard::{
    Bytes, Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReadMode, ReplicaId, Responses,
    StateMachine,
};
use raftyard_testkit::eventually;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const LONG: Duration = Duration::from_secs(30);
const SESSIONS_MAX: usize = 2;

/// Counts the commands that take effect.
struct Counter {
    count: u64,
    sessions: Sessions,
    /// A test locks this to stall the core in `apply`.
    gate: Arc<Mutex<()>>,
}

impl Counter {
    fn new(gate: Arc<Mutex<()>>) -> Counter {
        Counter { count: 0, sessions: Sessions::new(SESSIONS_MAX), gate }
    }
}

impl StateMachine for Counter {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        drop(self.gate.lock());
        for command in commands {
            responses.push(self.sessions.apply(command, |_| {
                self.count += 1;
                self.count.to_string().into()
            }));
        }
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.count.to_string().into()
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(TableSink(Vec::new())))
    }
}

struct TableSink(Vec<u8>);

impl SnapshotSink for TableSink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        let sessions = Sessions::decode(SESSIONS_MAX, &self.0).ok_or(io::ErrorKind::InvalidData)?;
        Ok(Box::new(Counter { sessions, ..Counter::new(Arc::default()) }))
    }
}

struct Fixture {
    cluster: TestCluster,
    nodes: Vec<Node>,
    gates: Vec<Arc<Mutex<()>>>,
}

impl Fixture {
    fn new(size: u64) -> Fixture {
        let cluster = TestCluster::new(size);
        let gates: Vec<Arc<Mutex<()>>> = (0..size).map(|_| Arc::default()).collect();
        let open = |(id, gate): (u64, Arc<Mutex<()>>)| {
            let node = cluster.open(NodeId(id), move |_| Counter::new(Arc::clone(&gate)));
            node.create_group(cluster.group_of_all(GROUP)).wait().expect("the group is created");
            node
        };
        let nodes = (1..).zip(gates.clone()).map(open).collect();
        Fixture { cluster, nodes, gates }
    }

    fn client(&self) -> SessionClient {
        SessionClient::new(self.nodes.iter().map(|node| node.group(GROUP)))
    }

    /// Returns the leader's position and a client that knows only the leader, after one command.
    fn client_of_leader(&self) -> (usize, SessionClient) {
        let session = Session::open();
        let leader = eventually("a leader", || {
            self.nodes.iter().position(|node| node.group(GROUP).propose(session.clone()).wait().is_ok())
        });
        let mut client = SessionClient::new([self.nodes[leader].group(GROUP)]);
        assert_eq!(increment(&mut client), "1");
        (leader, client)
    }

    fn count(&self, node: usize) -> Bytes {
        eventually("read", || self.nodes[node].group(GROUP).read(ReadMode::Follower, "").wait().ok()).response
    }
}

fn increment(client: &mut SessionClient) -> Bytes {
    client.propose(LONG, "increment").wait().expect("the command is applied").response
}

fn unknown_command(error: SessionProposeError) -> Bytes {
    match error {
        SessionProposeError::Unknown { command, .. } => command,
        other => panic!("expected an unknown outcome, got {other:?}"),
    }
}

#[test]
fn each_command_is_applied_once_while_nodes_are_cut_off() {
    let fixture = Fixture::new(3);
    let mut client = fixture.client();
    for count in 1..=6u64 {
        let node = NodeId(count % 3 + 1);
        fixture.cluster.cut_off(node, true);
        assert_eq!(increment(&mut client), count.to_string());
        fixture.cluster.cut_off(node, false);
    }
    assert_eq!(fixture.count(0), "6");
}

#[test]
fn a_rejection_after_an_unknown_outcome_is_reported_as_unknown() {
    let fixture = Fixture::new(3);
    let (leader, mut client) = fixture.client_of_leader();
    // The leader accepts the command, steps down because it has no majority, and then rejects every retry.
    fixture.cluster.cut_off(fixture.nodes[leader].id(), true);
    let command = unknown_command(client.propose(Duration::from_secs(2), "increment").wait().expect_err("no majority"));
    let again = client.resume(Duration::from_millis(50), command.clone()).wait().expect_err("no majority");
    assert_eq!(unknown_command(again), command);

    for _ in 0..2 {
        assert_eq!(fixture.client().resume(LONG, command.clone()).wait().expect("a new leader").response, "2");
    }
    assert_eq!(fixture.count((leader + 1) % 3), "2");
}

#[test]
fn the_deadline_holds_while_the_core_is_stalled() {
    let fixture = Fixture::new(1);
    let (_, mut client) = fixture.client_of_leader();
    let stalled = fixture.gates[0].lock();
    let error = client.propose(Duration::from_millis(50), "increment").wait().expect_err("stalled");
    drop(stalled);
    assert_eq!(error.root_cause(), Cause::TimedOut);
    assert_eq!(client.resume(LONG, unknown_command(error)).wait().expect("the core runs again").response, "2");
    assert_eq!(increment(&mut client), "3");
}

#[test]
fn a_client_of_a_follower_names_the_leader() {
    let fixture = Fixture::new(3);
    let (leader, _) = fixture.client_of_leader();
    let mut client = SessionClient::new([fixture.nodes[(leader + 1) % 3].group(GROUP)]);
    let not_leader = NotProposed::NotLeader { leader: Some(fixture.nodes[leader].id()) };
    assert_eq!(client.propose(Duration::MAX, "increment").wait(), Err(SessionProposeError::NotProposed(not_leader)));
}

#[test]
fn permanent_rejections_are_not_retried() {
    let fixture = Fixture::new(1);
    let too_large = fixture.client().propose(Duration::MAX, vec![0; 1 << 20]).wait();
    assert!(matches!(too_large, Err(SessionProposeError::NotProposed(NotProposed::TooLarge { .. }))), "{too_large:?}");
    let missing = SessionClient::new([fixture.nodes[0].group(GroupId(9))]).propose(Duration::MAX, "x").wait();
    assert_eq!(missing, Err(SessionProposeError::NotProposed(NotProposed::NoSuchGroup)));
}

#[test]
fn an_expired_session_is_replaced_unless_the_outcome_is_unknown() {
    let fixture = Fixture::new(1);
    let (_, mut client) = fixture.client_of_leader();
    let stalled = fixture.gates[0].lock();
    let command = unknown_command(client.propose(Duration::from_millis(50), "increment").wait().expect_err("stalled"));
    drop(stalled);
    for _ in 0..SESSIONS_MAX {
        increment(&mut fixture.client());
    }
    assert_eq!(client.resume(LONG, command).wait(), Err(SessionProposeError::Expired));
    assert_eq!(increment(&mut client), "5");
}

#[test]
fn a_state_machine_without_sessions_is_reported() {
    let cluster = TestCluster::new(1);
    let node = cluster.open(NodeId(1), |_| Text::default());
    node.create_group(cluster.group_of_all(GROUP)).wait().expect("the group is created");
    assert_eq!(SessionClient::new([node.group(GROUP)]).propose(LONG, "x").wait(), Err(SessionProposeError::NoSession));
}

#[tokio::test]
async fn a_client_runs_in_a_spawned_task() {
    let fixture = Fixture::new(3);
    let mut client = fixture.client();
    let applied = tokio::spawn(async move { client.propose(LONG, "increment").await }).await;
    assert_eq!(applied.expect("the task completes").expect("the command is applied").response, "1");
}

#[test]
fn sessions_work_in_a_group_that_starts_from_exported_state() {
    let mut sessions = Sessions::new(SESSIONS_MAX);
    for index in 1_000_000..1_000_005 {
        sessions.apply(Command { index: LogIndex(index), term: Term(7), data: &Session::open() }, |_| Bytes::new());
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("state");
    export_state(&mut Text(sessions.encode()), &file).expect("the file is written");

    let cluster = TestCluster::new(1);
    let open = || cluster.open(NodeId(1), |_| Counter::new(Arc::default()));
    let node = open();
    node.import_group(cluster.group_of_all(GROUP), &file).wait().expect("the group is imported");
    let mut client = SessionClient::new([node.group(GROUP)]);
    assert_eq!([increment(&mut client), increment(&mut client)], ["1", "2"]);

    cluster.lose_power(node);
    let node = open();
    assert_eq!(increment(&mut SessionClient::new([node.group(GROUP)])), "3");
}

#[test]
fn clients_from_before_and_after_a_restore_never_get_the_responses_of_each_other() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("state");
    export_state(&mut Text::default(), &file).expect("the file is written");

    let cluster = TestCluster::new(1);
    let node = cluster.open(NodeId(1), |_| Counter::new(Arc::default()));
    let restore = |replica| {
        let members = vec![Member { replica: ReplicaId(replica), node: NodeId(1) }];
        let configuration = Configuration::new(members).expect("one voter");
        let config = GroupConfig { configuration, ..cluster.group_of_all(GROUP) };
        node.import_group(config, &file).wait().expect("the group is imported");
    };

    restore(1);
    let mut old = SessionClient::new([node.group(GROUP)]);
    assert_eq!(increment(&mut old), "1");

    // The new session is opened at the same index as the old session.
    node.remove_group_anyway(GROUP).wait().expect("the group exists");
    restore(2);
    let mut new = SessionClient::new([node.group(GROUP)]);
    let counts = [increment(&mut new), increment(&mut new), increment(&mut old), increment(&mut new)];
    assert_eq!(counts, ["1", "2", "3", "4"]);
}

#[test]
fn forwarding_client_applies_each_command_once_across_a_failover() {
    let cluster = TestCluster::new(3);
    let mut nodes: Vec<Node> = (1..=3).map(|id| cluster.open(NodeId(id), |_| Counter::new(Arc::default()))).collect();
    for node in &nodes {
        node.create_group(cluster.group_of_all(GROUP)).wait().expect("the group is created");
    }
    let leader = eventually("a leader", || {
        nodes.iter().position(|node| node.group(GROUP).read(ReadMode::Index, "").wait().is_ok())
    });
    let leader = nodes.remove(leader);
    let mut client = SessionClient::forwarding(nodes[0].group(GROUP));
    let mut increment = || client.propose(LONG, "increment").wait().expect("the command is applied").response;
    assert_eq!(increment(), "1");
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.lose_power(leader));
        (2..200).for_each(|count| assert_eq!(increment(), count.to_string()));
    });
    assert_eq!(increment(), "200");
}
