//! Edge cases of group identities, restarts, removed replicas and witnesses.

use crate::counter::{Counter, add, count_on, eventually, exported, members};
use raftyard::health::GroupProblem;
use raftyard::testing::TestCluster;
use raftyard::{ApplyThreads, Base, Bytes, Checksum, Commands, Configuration, Engine, EngineSink, GroupConfig};
use raftyard::{GroupId, GroupOptions, GroupStatus, LogPosition, Member, MemberChange, Node, NodeId};
use raftyard::{ReadMode, ReplicaId, Responses, RoleName, SnapshotSource, StateMachineFactory};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const GROUP: GroupId = GroupId(1);

/// An engine that stores the sum of the lengths of its commands, and its position.
#[derive(Clone, Default)]
struct Disk(Arc<Mutex<(u64, LogPosition)>>);

impl Disk {
    fn get(&self) -> (u64, LogPosition) {
        *self.0.lock().expect("no panic")
    }

    fn set(&self, state: (u64, LogPosition)) {
        *self.0.lock().expect("no panic") = state;
    }

    fn factory(&self, witness: bool) -> impl StateMachineFactory + 'static {
        let (disk, mut options) = (self.clone(), GroupOptions::default());
        options.witness = witness;
        ApplyThreads::new(1, move |_| Ok(disk.clone())).with_options(move |_| options)
    }
}

impl Engine for Disk {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(Some(Base { position: self.get().1, ..Base::initial(Arc::new(Configuration::joining())) }))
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

struct Transfer(Disk, Vec<u8>);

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

fn member(id: u64) -> Member {
    Member { replica: ReplicaId(id), node: NodeId(id) }
}

fn config(voters: &[u64], learners: &[u64]) -> GroupConfig {
    let [voters, learners] = [voters, learners].map(|ids| ids.iter().copied().map(member).collect());
    let configuration = Configuration::with_learners(voters, learners).expect("distinct members");
    GroupConfig { group: GROUP, configuration, preferred_leader: None }
}

fn open<const N: usize>(cluster: &TestCluster, disks: &[Disk; N], witness: u64) -> [Node; N] {
    std::array::from_fn(|at| cluster.open(NodeId(at as u64 + 1), disks[at].factory(at as u64 + 1 == witness)))
}

fn create(nodes: &[Node], config: &GroupConfig) {
    nodes.iter().for_each(|node| node.create_group(config.clone()).wait().expect("it is new"));
}

fn status(node: &Node) -> GroupStatus {
    node.group(GROUP).status().wait().expect("it has the group")
}

fn write(nodes: &[Node], command: &'static str) -> LogPosition {
    let applied = eventually(|| nodes.iter().find_map(|node| node.group(GROUP).propose(command).wait().ok()));
    LogPosition { index: applied.index, term: applied.term }
}

fn change(nodes: &[Node], changes: &[MemberChange]) {
    eventually(|| nodes.iter().find_map(|node| node.group(GROUP).change_membership(changes.into(), "").wait().ok()));
}

/// Whether the condition is met within 25 election timeouts.
fn soon(mut condition: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    eventually(|| condition().then_some(true).or((began.elapsed() > Duration::from_secs(10)).then_some(false)))
}

fn is_removed(node: &Node) -> bool {
    node.health().wait().expect("it runs").unhealthy.iter().any(|found| found.problem == GroupProblem::Removed)
}

/// Asserts that a replica is stopped, or that all linearizable reads become equal.
#[track_caller]
fn assert_equal_or_stopped(nodes: &[Node]) {
    let mut reads = Vec::new();
    let settled = soon(|| {
        let read = |node: &Node| node.group(GROUP).read(ReadMode::Follower, "").wait().ok().map(|read| read.response);
        reads = nodes.iter().map(read).collect();
        let failed = |node: &Node| node.group(GROUP).status().wait().is_ok_and(|status| status.failure.is_some());
        nodes.iter().any(failed) || reads.iter().all(|read| read.is_some() && *read == reads[0])
    });
    let unhealthy: Vec<_> = nodes.iter().map(|node| node.health().wait().expect("it runs").unhealthy).collect();
    assert!(settled, "reads: {reads:?}, health: {unhealthy:?}");
}

/// Writes three commands and compacts the logs of the nodes. Returns the state after the first command.
fn compact(nodes: &[Node]) -> (u64, LogPosition) {
    let [first, _, last] = [(); 3].map(|()| write(nodes, "x"));
    nodes.iter().for_each(|node| eventually(|| node.group(GROUP).compact(last.index).wait().ok()));
    (1, first)
}

#[test]
fn members_that_disagree_about_the_initial_voters_do_not_mix() {
    let (cluster, disks) = (TestCluster::new(3), <[Disk; 3]>::default());
    let nodes = open(&cluster, &disks, 0);
    cluster.cut_off(NodeId(1), true);
    create(&nodes[..1], &config(&[1], &[2, 3]));
    create(&nodes[1..], &GroupConfig { preferred_leader: Some(NodeId(2)), ..config(&[1, 2, 3], &[]) });
    write(&nodes[..1], "a long command");
    write(&nodes[1..], "x");
    cluster.cut_off(NodeId(1), false);
    assert_equal_or_stopped(&nodes);
}

#[test]
fn campaigning_witness_does_not_allow_a_restart_to_discard_the_log() {
    let (cluster, disks) = (TestCluster::new(3), <[Disk; 3]>::default());
    let nodes = open(&cluster, &disks, 3);
    create(&nodes, &members([1, 2, 3]));
    compact(&nodes[..2]);
    eventually(|| nodes.iter().all(|node| status(node).applied_index == status(&nodes[0]).applied_index).then_some(()));
    drop(nodes);
    disks.iter().for_each(|disk| disk.set(Default::default()));
    let nodes = open(&cluster, &disks, 3);
    let restarts = [0, 1].map(|at| nodes[at].group(GROUP).restart()).map(|restart| restart.wait());
    assert!(restarts.iter().all(Result::is_err), "no member can provide the data: {restarts:?}");
}

#[test]
fn member_of_a_two_node_group_is_repaired_after_its_files_are_deleted() {
    let (cluster, disks) = (TestCluster::new(2), <[Disk; 2]>::default());
    let nodes = open(&cluster, &disks, 0);
    create(&nodes, &config(&[1, 2], &[]));
    let old = compact(&nodes);
    drop(nodes);
    disks[1].set(old);
    let nodes = open(&cluster, &disks, 0);
    assert!(nodes[1].group(GROUP).restart().wait().is_err());
    disks[1].set(Default::default());
    eventually(|| nodes[1].group(GROUP).restart().wait().ok());
    write(&nodes, "x");
    assert_eq!(count_on(&nodes[1]), count_on(&nodes[0]));
}

#[test]
fn a_lost_replica_that_was_removed_can_be_deleted() {
    let (cluster, disks) = (TestCluster::new(3), <[Disk; 3]>::default());
    let nodes = open(&cluster, &disks, 0);
    create(&nodes, &config(&[1, 2], &[3]));
    let old = compact(&nodes);
    drop(nodes);
    disks[2].set(old);
    let nodes = open(&cluster, &disks, 0);
    cluster.cut_off(NodeId(3), true);
    nodes[2].group(GROUP).restart().wait().expect("a learner's log is not needed");
    assert_eq!(status(&nodes[2]).role, RoleName::Lost);
    change(&nodes[..2], &[MemberChange::Remove(ReplicaId(3))]);
    cluster.cut_off(NodeId(3), false);
    assert!(soon(|| nodes[2].remove_group(GROUP).wait().is_ok()), "{:?}", status(&nodes[2]));
}

#[test]
fn replica_removed_while_its_node_was_down_learns_of_its_removal() {
    for (learner, witness, fails) in [(true, 0, false), (false, 3, false), (true, 0, true), (false, 0, true)] {
        let (cluster, disks) = (TestCluster::new(3), <[Disk; 3]>::default());
        let mut nodes = Vec::from(open(&cluster, &disks, witness));
        create(&nodes, &if learner { config(&[1, 2], &[3]) } else { config(&[1, 2, 3], &[]) });
        let old = compact(&nodes[..if fails { 3 } else { 2 }]);
        nodes.remove(2).shutdown().expect("it runs");
        change(&nodes, &[MemberChange::Remove(ReplicaId(3))]);
        if fails {
            disks[2].set(old);
        }
        let third = cluster.open(NodeId(3), disks[2].factory(witness == 3));
        let knows = soon(|| status(&third).configuration.node_of(ReplicaId(3)).is_none());
        assert!(knows, "{:?}", (learner, witness, fails, status(&third)));
        third.remove_group(GROUP).wait().expect("it is not a member");
    }
}

#[test]
fn a_replica_learns_of_its_removal_after_all_members_that_it_knows_have_left() {
    let (cluster, disks) = (TestCluster::new(4), <[Disk; 4]>::default());
    let nodes = open(&cluster, &disks, 0);
    create(&nodes[..3], &members([1, 2, 3]));
    write(&nodes[..3], "x");
    count_on(&nodes[2]);
    cluster.cut_off(NodeId(3), true);
    nodes[3].join_group(GROUP, ReplicaId(4)).wait().expect("it is new");
    change(&nodes, &[MemberChange::AddVoter(member(4))]);
    for replica in [3, 2, 1] {
        eventually(|| {
            let remove = vec![MemberChange::Remove(ReplicaId(replica))];
            nodes.iter().for_each(|node| _ = node.group(GROUP).change_membership(remove.clone(), "").wait());
            status(&nodes[3]).configuration.node_of(ReplicaId(replica)).is_none().then_some(())
        });
    }
    nodes[..2].iter().for_each(|node| eventually(|| node.remove_group(GROUP).wait().ok()));
    cluster.cut_off(NodeId(3), false);
    assert!(soon(|| is_removed(&nodes[2])), "{:?}", nodes[2].remove_group(GROUP).wait());
}

#[test]
fn learner_removed_before_it_caught_up_reports_its_removal() {
    let cluster = TestCluster::new(2);
    let nodes = [1, 2].map(|node| cluster.open(NodeId(node), |_| Counter::default()));
    create(&nodes[..1], &config(&[1], &[]));
    compact(&nodes[..1]);
    nodes[0].limit_snapshots(1);
    nodes[1].join_group(GROUP, ReplicaId(2)).wait().expect("it is new");
    change(&nodes[..1], &[MemberChange::AddLearner(member(2))]);
    eventually(|| status(&nodes[1]).leader);
    change(&nodes[..1], &[MemberChange::Remove(ReplicaId(2))]);
    assert!(soon(|| is_removed(&nodes[1])), "{:?}", nodes[1].health().wait().expect("it runs").unhealthy);
}

/// Proposes the changes on node 1, and asserts that the witness does not become the only voter.
#[track_caller]
fn assert_witness_is_not_left_alone(nodes: &[Node], changes: Vec<MemberChange>, then: impl FnOnce()) {
    let changed = nodes[0].group(GROUP).change_membership(changes, "");
    status(&nodes[0]);
    then();
    let changed = changed.wait();
    assert!(changed.is_err(), "{changed:?}");
}

#[test]
fn one_change_cannot_remove_or_demote_all_data_voters() {
    let (cluster, disks) = (TestCluster::new(3), <[Disk; 3]>::default());
    let nodes = open(&cluster, &disks, 3);
    create(&nodes, &GroupConfig { preferred_leader: Some(NodeId(1)), ..members([1, 2, 3]) });
    cluster.cut_off(NodeId(2), true);
    write(&nodes[..1], "x");
    write(&nodes[..1], "x");
    cluster.cut_off(NodeId(2), false);
    assert_witness_is_not_left_alone(&nodes, [1, 2].map(|id| MemberChange::Remove(ReplicaId(id))).into(), || ());
}

#[test]
fn witness_that_was_never_in_contact_cannot_become_the_only_voter() {
    let (cluster, disks) = (TestCluster::new(3), <[Disk; 3]>::default());
    let nodes = open(&cluster, &disks, 3);
    cluster.cut_off(NodeId(3), true);
    create(&nodes, &GroupConfig { preferred_leader: Some(NodeId(1)), ..members([1, 2, 3]) });
    write(&nodes[..1], "x");
    let changes = [1, 2].map(|id| MemberChange::Remove(ReplicaId(id))).into();
    assert_witness_is_not_left_alone(&nodes, changes, || cluster.cut_off(NodeId(3), false));
}

#[test]
fn witness_and_learner_can_create_a_group_that_the_data_voters_import() {
    let (cluster, disks, (_dir, file)) = (TestCluster::new(4), <[Disk; 4]>::default(), exported(100));
    let (nodes, config) = (open(&cluster, &disks, 3), config(&[1, 2, 3], &[4]));
    create(&nodes[2..], &config);
    nodes[..2].iter().for_each(|node| node.import_group(config.clone(), &file).wait().expect("it is new"));
    write(&nodes, "x");
    assert!(count_on(&nodes[3]) > 100);
    let verify = |node: &Node| node.group(GROUP).verify(Duration::from_secs(3)).wait().ok();
    eventually(|| nodes.iter().find_map(verify).filter(|report| report.is_consistent()));
}

#[test]
fn removing_and_reimporting_repairs_members_that_imported_different_files() {
    let cluster = TestCluster::new(2);
    let nodes = [1, 2].map(|node| cluster.open(NodeId(node), |_| Counter::default()));
    let files = [100, 200].map(exported);
    for (node, (_, file)) in nodes.iter().zip(&files) {
        node.import_group(config(&[1, 2], &[]), file).wait().expect("it cannot know yet");
    }
    let failure = eventually(|| nodes.iter().find_map(|node| status(node).failure));
    assert!(failure.reason.contains("remove the group on all nodes"), "{failure:?}");
    let again = [1, 2].map(|node| Member { replica: ReplicaId(10 + node), node: NodeId(node) });
    let again =
        GroupConfig { configuration: Configuration::new(again.into()).expect("two members"), ..members([1, 2, 3]) };
    for node in &nodes {
        node.remove_group_anyway(GROUP).wait().expect("it has the group");
        node.import_group(again.clone(), &files[0].1).wait().expect("it is new");
    }
    assert_eq!(nodes.each_ref().map(count_on), [100; 2]);
}

#[test]
fn a_leftover_learner_is_stopped() {
    let cluster = TestCluster::new(2);
    let nodes = [1, 2].map(|node| cluster.open(NodeId(node), |_| Counter::default()));
    create(&nodes, &config(&[1], &[2]));
    add(&nodes, 5);
    assert_eq!(count_on(&nodes[1]), 5);
    nodes[0].remove_group_anyway(GROUP).wait().expect("it has the group");
    let voter = Member { replica: ReplicaId(11), node: NodeId(1) };
    let configuration = Configuration::with_learners(vec![voter], vec![member(2)]).expect("distinct members");
    create(&nodes[..1], &GroupConfig { configuration, ..members([1, 2, 3]) });
    add(&nodes[..1], 7);
    assert!(soon(|| status(&nodes[1]).failure.is_some()), "{:?}", status(&nodes[1]));
}
