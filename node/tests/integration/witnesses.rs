//! Two members with data, and node 3 as their witness.

use crate::text::{Text, eventually, read, write};
use raftyard::testing::TestCluster;
use raftyard::{
    ApplyThreads, GroupConfig, GroupId, GroupOptions, Node, NodeId, NotProposed, ProposeError, ReadError, ReadMode,
    StateMachineFactory,
};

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

fn begin(preferred: u64, engines: bool) -> (TestCluster, Vec<Node>) {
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
        let (cluster, mut nodes) = begin(1, engines);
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
    let (_cluster, nodes) = begin(3, false);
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
        let (cluster, mut nodes) = begin(1, engines);
        cluster.lose_power(nodes.remove(2));
        write(&nodes, GROUP, "b");
        let applied = |node: &Node| node.group(GROUP).status().wait().expect("it is here").applied_index;
        for node in &nodes {
            read(node, GROUP);
            node.group(GROUP).compact(applied(node)).wait().expect("it is applied");
        }
        let witness = open(&cluster, 3, true, engines);
        eventually("witness that has caught up", || (applied(&witness) >= applied(&nodes[0])).then_some(()));
        witness.shutdown().expect("it ends");

        let third = open(&cluster, 3, false, engines);
        let failure = third.group(GROUP).status().wait().expect("it is here").failure.expect("it lacks the data");
        assert!(failure.reason.contains("restart the group"), "{}", failure.reason);
        third.group(GROUP).restart().wait().expect("the others have them");
        assert_eq!(read(&third, GROUP), "ab");
    }
}

#[test]
fn a_change_that_leaves_only_witnesses_is_rejected() {
    use raftyard::{ChangeError, ConfigurationError, MemberChange, NotChanged, ReplicaId};
    let (_cluster, nodes) = begin(1, false);
    let remove = |replica| nodes[0].group(GROUP).change_membership(vec![MemberChange::Remove(ReplicaId(replica))], "");
    crate::counter::eventually(|| remove(2).wait().ok());
    // This write needs the witness's acknowledgement, so afterwards the leader knows that it is a witness.
    write(&nodes[..1], GROUP, "b");
    let rejected = ChangeError::NotChanged(NotChanged::Configuration(ConfigurationError::Empty));
    let is_leading = |error: &ChangeError| !matches!(error, ChangeError::NotChanged(NotChanged::NotProposed(_)));
    assert_eq!(
        crate::counter::eventually(
            || Some(remove(1).wait()).filter(|result| result.as_ref().err().is_none_or(is_leading))
        ),
        Err(rejected)
    );
}
