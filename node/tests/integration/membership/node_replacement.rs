//! Nodes that join and leave a running cluster.

use crate::{Echo, config, free_addresses};
use raftyard::{
    Configuration, CoreId, GroupConfig, GroupId, Member, MemberChange, Node, NodeId, NotChanged, ReplicaId, Resolver,
};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const PATIENCE: Duration = Duration::from_secs(20);

/// A resolver whose addresses the test changes at run time.
#[derive(Clone, Default)]
struct Known(Arc<Mutex<BTreeMap<NodeId, SocketAddr>>>);

impl Resolver for Known {
    fn address(&self, node: NodeId, _: CoreId) -> Option<SocketAddr> {
        self.0.lock().expect("no panic while it is held").get(&node).copied()
    }
}

fn member(id: u64) -> Member {
    Member { replica: ReplicaId(id), node: NodeId(id) }
}

#[test]
fn every_node_of_a_running_cluster_can_be_replaced() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory on the target's filesystem");
    let (addresses, known) = (free_addresses(6), Known::default());
    // No node has static peers. They find each other only through the resolver.
    let open = |id: u64| {
        let config = raftyard::NodeConfig { peers: BTreeMap::new(), ..config(NodeId(id), &addresses, &dir) };
        known.0.lock().expect("no panic while it is held").insert(NodeId(id), addresses[&NodeId(id)]);
        Node::open_with(config, Arc::new(known.clone()), |_: GroupId| Echo::default()).expect("it starts")
    };
    let mut nodes: BTreeMap<u64, Node> = (1..=3).map(|id| (id, open(id))).collect();
    for node in nodes.values() {
        let configuration = Configuration::new((1..=3).map(member).collect()).expect("three members");
        let config = GroupConfig { group: GROUP, configuration, preferred_leader: None };
        node.create_group(config).wait().expect("a new group");
    }
    let leader = |nodes: &BTreeMap<u64, Node>| {
        let any = nodes.values().next().expect("there are three").group(GROUP);
        any.wait_for_leader(PATIENCE).expect("it runs").expect("three can elect one").0
    };
    let propose = |nodes: &BTreeMap<u64, Node>| loop {
        if let Some(node) = nodes.get(&leader(nodes))
            && let Ok(applied) = node.group(GROUP).propose("x").wait()
        {
            return applied.response;
        }
    };
    propose(&nodes);

    for new in 4..=6 {
        let changes = |old| vec![MemberChange::AddVoter(member(new)), MemberChange::Remove(ReplicaId(old))];
        let leads = leader(&nodes);
        let refused = nodes[&leads]
            .group(GROUP)
            .change_membership(changes(new - 3), "")
            .wait()
            .expect_err("its address is unknown");
        assert!(refused.to_string().contains(&NotChanged::UnknownNode(NodeId(new)).to_string()), "{refused}");

        nodes.insert(new, open(new));
        nodes[&new].join_group(GROUP, ReplicaId(new)).wait().expect("a new replica");
        while nodes[&leader(&nodes)].group(GROUP).change_membership(changes(new - 3), "").wait().is_err() {}
        nodes.remove(&(new - 3)).expect("it ran").shutdown().expect("no core was lost");
        known.0.lock().expect("no panic while it is held").remove(&NodeId(new - 3));
        propose(&nodes);
    }
    assert_eq!(nodes.into_keys().collect::<Vec<_>>(), [4, 5, 6]);
}
