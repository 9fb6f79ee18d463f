//! How a state machine is notified that its group has failed.

use crate::support::text::write;
use raftyard::machine::{ApplyThreads, Engine, SnapshotSource};
use raftyard::testing::TestCluster;
use raftyard::{Bytes, Commands, GroupId, NodeId, Responses, StateMachine};
use std::io;
use std::sync::mpsc::{Sender, channel};

/// Panics on the command "fail", and returns snapshots that cannot be read.
struct Failing(Sender<String>);

impl StateMachine for Failing {
    fn apply(&mut self, mut commands: Commands<'_>, _: &mut Responses) {
        assert!(commands.all(|command| command.data != "fail"), "a bad command");
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Unreadable))
    }

    fn on_fatal(&mut self, reason: &str) {
        self.0.send(reason.to_owned()).expect("the test holds the receiver");
        panic!("a second panic must not affect other groups");
    }
}

impl Engine for Failing {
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
        let (cluster, (sender, reasons)) = (TestCluster::new(1), channel());
        let node = match engines {
            true => cluster.open(NodeId(1), ApplyThreads::new(1, move |_| Ok(Failing(sender.clone())))),
            false => cluster.open(NodeId(1), move |_| Failing(sender.clone())),
        };
        for group in [1, 2].map(GroupId) {
            node.create_group(cluster.group_of_all(group)).wait().expect("created");
            write(std::slice::from_ref(&node), group, "x");
        }
        node.group(GroupId(1)).propose("fail").wait().expect_err("the state machine panics");
        let dir = tempfile::tempdir().expect("a directory");
        node.group(GroupId(2)).export(dir.path().join("group")).wait().expect_err("the snapshot is unreadable");
        node.shutdown().expect("the shutdown is clean");
        let reasons: Vec<String> = reasons.try_iter().collect();
        assert!(
            reasons.len() == 2 && reasons[0].contains("a bad command") && reasons[1].contains("a bad sector"),
            "{reasons:?}"
        );
    }
}

#[test]
fn engine_factory_error_is_not_reported_as_a_panic() {
    let cluster = TestCluster::new(1);
    let node = cluster.open(NodeId(1), ApplyThreads::new(1, |_| Err::<Failing, _>(io::Error::other("no space left"))));
    let rejected = node.create_group(cluster.group_of_all(GroupId(1))).wait().expect_err("the factory fails");
    assert!(rejected.to_string().contains("returned an error"), "{rejected}");
}
