//! Two members with data, and node 3 as their witness.

use crate::support::counter::{count_on, exported, members};
use crate::support::durable_sum::{
    DurableSum, create_on, group_with, open_nodes, status, write_and_compact, write_command,
};
use crate::support::text::{Text, read, write};
use raftyard::errors::{ChangeError, ConfigurationError, NotProposed, ProposeError, ReadError};
use raftyard::machine::{ApplyThreads, StateMachineFactory};
use raftyard::requests::MemberChange;
use raftyard::settings::GroupOptions;
use raftyard::testing::TestCluster;
use raftyard::{GroupConfig, GroupId, Node, NodeId, ReadMode, ReplicaId};
use raftyard_testkit::{eventually, wait_until};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);

fn open(cluster: &TestCluster, id: u64, witness: bool, engines: bool) -> Node {
    let mut options = GroupOptions::default();
    options.witness = witness;
    let machine = move |_: GroupId| {
        assert!(!witness, "a witness opens no state machine");
        Text::default()
    };
    match engines {
        true => cluster
            .open(NodeId(id), ApplyThreads::new(1, move |group| Ok(machine(group))).with_options(move |_| options)),
        false => cluster.open(NodeId(id), machine.with_options(move |_| options)),
    }
}

fn start(preferred: u64, engines: bool) -> (TestCluster, Vec<Node>) {
    let cluster = TestCluster::new(3);
    let nodes: Vec<Node> = (1..=3).map(|id| open(&cluster, id, id == 3, engines)).collect();
    for node in &nodes {
        let config = GroupConfig { preferred_leader: Some(NodeId(preferred)), ..cluster.group_of_all(GROUP) };
        node.create_group(config).wait().expect("created");
    }
    write(&nodes[..2], GROUP, "a");
    (cluster, nodes)
}

#[test]
fn entries_held_only_by_the_witness_reach_the_surviving_member() {
    for engines in [false, true] {
        let (cluster, mut nodes) = start(1, engines);
        cluster.lose_power(nodes.remove(1));
        write(&nodes, GROUP, "b");
        nodes.drain(..).for_each(|node| cluster.lose_power(node));
        let nodes = [2, 3].map(|id| open(&cluster, id, id == 3, engines));
        write(&nodes[..1], GROUP, "c");
        assert_eq!(read(&nodes[0], GROUP), "abc");
    }
}

#[test]
fn witness_rejects_client_requests_even_as_the_preferred_leader() {
    let (_cluster, nodes) = start(3, false);
    let witness = nodes[2].group(GROUP);
    let proposed = witness.propose("x").wait();
    assert!(matches!(proposed, Err(ProposeError::NotProposed(NotProposed::NotLeader { .. }))), "{proposed:?}");
    for read in [witness.read(ReadMode::Follower, ""), witness.read_stale(std::time::Duration::MAX, "")] {
        let read = read.wait();
        assert!(matches!(read, Err(ReadError::NotLeader { .. })), "{read:?}");
    }
}

#[test]
fn witness_catches_up_without_data_and_receives_it_as_a_full_member() {
    for engines in [false, true] {
        let (cluster, mut nodes) = start(1, engines);
        cluster.lose_power(nodes.remove(2));
        write(&nodes, GROUP, "b");
        let applied = |node: &Node| node.group(GROUP).status().wait().expect("the group exists").applied_index;
        for node in &nodes {
            read(node, GROUP);
            node.group(GROUP).compact(applied(node)).wait().expect("the index is applied");
        }
        let witness = open(&cluster, 3, true, engines);
        wait_until("the witness to catch up", || applied(&witness) >= applied(&nodes[0]));
        witness.shutdown().expect("the shutdown is clean");

        let third = open(&cluster, 3, false, engines);
        let failure =
            third.group(GROUP).status().wait().expect("the group exists").failure.expect("the replica lacks the data");
        assert!(failure.reason.contains("restart the group"), "{}", failure.reason);
        third.group(GROUP).restart().wait().expect("the other members have the data");
        assert_eq!(read(&third, GROUP), "ab");
    }
}

#[test]
fn a_change_that_leaves_only_witnesses_is_rejected() {
    let (_cluster, nodes) = start(1, false);
    let remove = |replica| nodes[0].group(GROUP).change_membership(vec![MemberChange::Remove(ReplicaId(replica))], "");
    eventually("the removal of replica 2", || remove(2).wait().ok());
    // This write needs the witness's acknowledgement, so afterwards the leader knows that it is a witness.
    write(&nodes[..1], GROUP, "b");
    let rejected = ChangeError::Configuration(ConfigurationError::Empty);
    let is_leading = |error: &ChangeError| !matches!(error, ChangeError::NotProposed(_));
    assert_eq!(
        eventually("a response from the leader", || Some(remove(1).wait())
            .filter(|result| result.as_ref().err().is_none_or(is_leading))),
        Err(rejected)
    );
}

#[test]
fn campaigning_witness_does_not_allow_a_restart_to_discard_the_log() {
    let (cluster, disks) = (TestCluster::new(3), <[DurableSum; 3]>::default());
    let nodes = open_nodes(&cluster, &disks, 3);
    create_on(&nodes, &members([1, 2, 3]));
    write_and_compact(&nodes[..2]);
    wait_until("all replicas to catch up", || {
        nodes.iter().all(|node| status(node).applied_index == status(&nodes[0]).applied_index)
    });
    drop(nodes);
    disks.iter().for_each(|disk| disk.set(Default::default()));
    let nodes = open_nodes(&cluster, &disks, 3);
    let restarts = [0, 1].map(|at| nodes[at].group(GROUP).restart()).map(|restart| restart.wait());
    assert!(restarts.iter().all(Result::is_err), "no member can provide the data: {restarts:?}");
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
    let (cluster, disks) = (TestCluster::new(3), <[DurableSum; 3]>::default());
    let nodes = open_nodes(&cluster, &disks, 3);
    create_on(&nodes, &GroupConfig { preferred_leader: Some(NodeId(1)), ..members([1, 2, 3]) });
    cluster.cut_off(NodeId(2), true);
    write_command(&nodes[..1], "x");
    write_command(&nodes[..1], "x");
    cluster.cut_off(NodeId(2), false);
    assert_witness_is_not_left_alone(&nodes, [1, 2].map(|id| MemberChange::Remove(ReplicaId(id))).into(), || ());
}

#[test]
fn witness_that_was_never_in_contact_cannot_become_the_only_voter() {
    let (cluster, disks) = (TestCluster::new(3), <[DurableSum; 3]>::default());
    let nodes = open_nodes(&cluster, &disks, 3);
    cluster.cut_off(NodeId(3), true);
    create_on(&nodes, &GroupConfig { preferred_leader: Some(NodeId(1)), ..members([1, 2, 3]) });
    write_command(&nodes[..1], "x");
    let changes = [1, 2].map(|id| MemberChange::Remove(ReplicaId(id))).into();
    assert_witness_is_not_left_alone(&nodes, changes, || cluster.cut_off(NodeId(3), false));
}

#[test]
fn witness_and_learner_can_create_a_group_that_the_data_voters_import() {
    let (cluster, disks, (_dir, file)) = (TestCluster::new(4), <[DurableSum; 4]>::default(), exported(100));
    let (nodes, config) = (open_nodes(&cluster, &disks, 3), group_with(&[1, 2, 3], &[4]));
    create_on(&nodes[2..], &config);
    nodes[..2].iter().for_each(|node| node.import_group(config.clone(), &file).wait().expect("the group is new"));
    write_command(&nodes, "x");
    assert!(count_on(&nodes[3]) > 100);
    let verify = |node: &Node| node.group(GROUP).verify(Duration::from_secs(3)).wait().ok();
    eventually("a consistency report", || nodes.iter().find_map(verify).filter(|report| report.is_consistent()));
}

#[test]
fn a_restarted_witness_still_keeps_the_entries_of_a_lagging_voter() {
    let cluster = TestCluster::new(3);
    let open = |id| {
        let mut options = GroupOptions::default();
        options.retain_entries = Some(5);
        options.witness = id == 3;
        cluster.open(NodeId(id), (|_| Text::default()).with_options(move |_| options))
    };
    let mut nodes = vec![open(1), open(3), open(2)];
    nodes.iter().for_each(|node| node.create_group(cluster.group_of_all(GROUP)).wait().expect("created"));
    write(&nodes, GROUP, "a");
    read(&nodes[2], GROUP);
    for _ in 0..2 {
        cluster.lose_power(nodes.pop().expect("a node"));
        if nodes.len() == 1 {
            nodes.push(open(3));
        }
        (0..50).for_each(|_| write(&nodes, GROUP, "b"));
    }
    cluster.lose_power(nodes.remove(0));
    let second = [open(2)];
    write(&second, GROUP, "c");
    assert!(read(&second[0], GROUP).len() >= 102);
}
