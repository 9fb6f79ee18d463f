//! How a state machine is notified that its group has failed.

use crate::text::write;
use raftyard::testing::TestCluster;
use raftyard::{ApplyThreads, Bytes, Commands, Engine, GroupId, NodeId, Responses, SnapshotSource, StateMachine};
use std::io;
use std::sync::mpsc::{Sender, channel};

/// Panics on the command "fail", and returns snapshots that cannot be read.
struct Frail(Sender<String>);

impl StateMachine for Frail {
    fn apply(&mut self, mut commands: Commands<'_>, _: &mut Responses) {
        assert!(commands.all(|command| command.data != "fail"), "a bad command");
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Unreadable))
    }

    fn on_fatal(&mut self, reason: &str) {
        self.0.send(reason.to_owned()).expect("the test listens");
        panic!("this takes nobody along either");
    }
}

impl Engine for Frail {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        StateMachine::apply(self, commands, responses);
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(Unreadable)))
    }

    fn on_fatal(&mut self, reason: &str) {
        StateMachine::on_fatal(self, reason);
    }
}

struct Unreadable;

impl SnapshotSource for Unreadable {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Err(io::Error::other("a bad sector"))
    }
}

#[test]
fn on_fatal_is_called_once_with_the_reason() {
    for engines in [false, true] {
        let (cluster, (tell, told)) = (TestCluster::new(1), channel());
        let node = match engines {
            true => cluster.open(NodeId(1), ApplyThreads::new(1, move |_| Ok(Frail(tell.clone())))),
            false => cluster.open(NodeId(1), move |_| Frail(tell.clone())),
        };
        for group in [1, 2].map(GroupId) {
            node.create_group(cluster.group_of_all(group)).wait().expect("created");
            write(std::slice::from_ref(&node), group, "x");
        }
        node.group(GroupId(1)).propose("fail").wait().expect_err("it panics");
        let dir = tempfile::tempdir().expect("a directory");
        node.group(GroupId(2)).export(dir.path().join("group")).wait().expect_err("it can't be read");
        node.shutdown().expect("no core was lost");
        let told: Vec<String> = told.try_iter().collect();
        assert!(told.len() == 2 && told[0].contains("a bad command") && told[1].contains("a bad sector"), "{told:?}");
    }
}

#[test]
fn engine_factory_error_is_not_reported_as_a_panic() {
    let cluster = TestCluster::new(1);
    let node = cluster.open(NodeId(1), ApplyThreads::new(1, |_| Err::<Frail, _>(io::Error::other("no room"))));
    let refused = node.create_group(cluster.group_of_all(GroupId(1))).wait().expect_err("it has no engine");
    assert!(refused.to_string().contains("returned an error"), "{refused}");
}
