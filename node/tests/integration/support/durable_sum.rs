//! An engine whose durable state a test can change, and helpers for group 1 on in-memory nodes that use it.

use raftyard::entries::LogPosition;
use raftyard::machine::{ApplyThreads, Base, Checksum, Engine, EngineSink, SnapshotSource, StateMachineFactory};
use raftyard::requests::MemberChange;
use raftyard::settings::GroupOptions;
use raftyard::status::GroupStatus;
use raftyard::testing::TestCluster;
use raftyard::{Bytes, Commands, GroupConfig, GroupId, Node, NodeId, Responses};
use raftyard_testkit::cluster::group_config;
use raftyard_testkit::{eventually, holds_within, wait_until};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);

/// An engine that stores the sum of the lengths of its commands, and its position.
#[derive(Clone, Default)]
pub(crate) struct DurableSum(Arc<Mutex<(u64, LogPosition)>>);

impl DurableSum {
    fn get(&self) -> (u64, LogPosition) {
        *self.0.lock().expect("the lock is not poisoned")
    }

    pub(crate) fn set(&self, state: (u64, LogPosition)) {
        *self.0.lock().expect("the lock is not poisoned") = state;
    }

    pub(crate) fn factory(&self, witness: bool) -> impl StateMachineFactory + 'static {
        let (disk, mut options) = (self.clone(), GroupOptions::default());
        options.witness = witness;
        ApplyThreads::new(1, move |_| Ok(disk.clone())).with_options(move |_| options)
    }
}

impl Engine for DurableSum {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(Some(Base::at(self.get().1)))
    }

    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        for command in commands {
            let position = LogPosition { index: command.index, term: command.term };
            self.set((self.get().0 + command.data.len() as u64, position));
        }
        Ok(())
    }

    fn read(&mut self, _: &Bytes) -> io::Result<Bytes> {
        Ok(self.get().0.to_string().into())
    }

    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        Ok(Some(Checksum::ready(self.get().0)))
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(Transfer(self.clone(), self.get().0.to_le_bytes().into()))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(Transfer(self.clone(), Vec::new()))))
    }
}

struct Transfer(DurableSum, Vec<u8>);

impl SnapshotSource for Transfer {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok((!self.1.is_empty()).then(|| std::mem::take(&mut self.1).into()))
    }
}

impl EngineSink for Transfer {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        io::Write::write_all(&mut self.1, chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        self.0.set((u64::from_le_bytes(*self.1.first_chunk().expect("a sum")), base.position));
        Ok(Box::new(self.0))
    }
}

pub(crate) fn group_with(voters: &[u64], learners: &[u64]) -> GroupConfig {
    group_config(GROUP, voters, learners)
}

/// Opens one node per disk, starting with node 1. `witness` is the id of the witness node, or 0 if there is none.
pub(crate) fn open_nodes(cluster: &TestCluster, disks: &[DurableSum], witness: u64) -> Vec<Node> {
    (1..).zip(disks).map(|(id, disk)| cluster.open(NodeId(id), disk.factory(id == witness))).collect()
}

pub(crate) fn create_on(nodes: &[Node], config: &GroupConfig) {
    nodes.iter().for_each(|node| node.create_group(config.clone()).wait().expect("the group is new"));
}

pub(crate) fn status(node: &Node) -> GroupStatus {
    node.group(GROUP).status().wait().expect("the group exists")
}

pub(crate) fn write_command(nodes: &[Node], command: &'static str) -> LogPosition {
    let applied = eventually("a leader that applies the command", || {
        nodes.iter().find_map(|node| node.group(GROUP).propose(command).wait().ok())
    });
    LogPosition { index: applied.index, term: applied.term }
}

/// An attempt with an unknown outcome may have been committed. Its repetition is rejected, so the members are checked too.
pub(crate) fn change_members(nodes: &[Node], changes: &[MemberChange]) {
    let is_applied = |node: &Node| {
        let Ok(status) = node.group(GROUP).status().wait() else { return false };
        let members = &status.configuration;
        let has_effect = |change: &MemberChange| match *change {
            MemberChange::AddVoter(member) => members.is_voter(member.replica),
            MemberChange::AddLearner(member) => members.node_of(member.replica).is_some(),
            MemberChange::Remove(replica) => members.node_of(replica).is_none(),
            _ => false,
        };
        let is_final = !members.is_empty() && !members.is_joint() && status.configuration_index <= status.applied_index;
        is_final && changes.iter().all(has_effect)
    };
    let change = |node: &Node| node.group(GROUP).change_membership(changes.into(), "").wait().is_ok();
    wait_until("the members have changed", || nodes.iter().any(|node| change(node) || is_applied(node)));
}

/// Returns whether the condition is met within 25 election timeouts.
pub(crate) fn holds_soon(condition: impl FnMut() -> bool) -> bool {
    holds_within(Duration::from_secs(10), condition)
}

/// Writes three commands and compacts the logs of the nodes. Returns the state after the first command.
pub(crate) fn write_and_compact(nodes: &[Node]) -> (u64, LogPosition) {
    let [first, _, last] = [(); 3].map(|()| write_command(nodes, "x"));
    nodes.iter().for_each(|node| crate::support::compact(&node.group(GROUP), last.index));
    (1, first)
}
