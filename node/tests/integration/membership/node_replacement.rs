//! Nodes that join and leave a running cluster.

use crate::support::echo::{Echo, echo_cluster};
use raftyard::cores::CoreId;
use raftyard::errors::ChangeError;
use raftyard::requests::MemberChange;
use raftyard::settings::Resolver;
use raftyard::{GroupId, Node, NodeBuilder, NodeId, ReplicaId};
use raftyard_testkit::cluster::{group_config, member};
use raftyard_testkit::eventually;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const DEADLINE: Duration = Duration::from_secs(20);

/// A resolver whose addresses the test changes at run time.
#[derive(Clone, Default)]
struct DynamicResolver(Arc<Mutex<BTreeMap<NodeId, SocketAddr>>>);

impl Resolver for DynamicResolver {
    fn address(&self, node: NodeId, _: CoreId) -> Option<SocketAddr> {
        self.0.lock().expect("the lock is not poisoned").get(&node).copied()
    }
}

#[test]
fn every_node_of_a_running_cluster_can_be_replaced() {
    let resolver = DynamicResolver::default();
    // No node has static peers. They find each other only through the resolver.
    let cluster = echo_cluster(6).with_config(|config| config.peers.clear());
    let open = |id: u64| {
        let config = cluster.config(id).clone();
        resolver.0.lock().expect("the lock is not poisoned").insert(NodeId(id), config.listen);
        let builder = NodeBuilder::from_settings(config, Default::default());
        builder.resolver(Arc::new(resolver.clone())).open(|_: GroupId| Echo::default()).expect("the node starts")
    };
    let mut nodes: BTreeMap<u64, Node> = (1..=3).map(|id| (id, open(id))).collect();
    for node in nodes.values() {
        node.create_group(group_config(GROUP, &[1, 2, 3], &[])).wait().expect("a new group");
    }
    let leader = |nodes: &BTreeMap<u64, Node>| {
        let any = nodes.values().next().expect("three nodes are running").group(GROUP);
        any.wait_for_leader(DEADLINE).expect("the node is running").expect("three can elect one").0
    };
    let propose = |nodes: &BTreeMap<u64, Node>| {
        eventually("a leader that applies a command", || {
            nodes.get(&leader(nodes))?.group(GROUP).propose("x").wait().ok()
        })
    };
    propose(&nodes);

    for new in 4..=6 {
        let changes = |old| vec![MemberChange::AddVoter(member(new)), MemberChange::Remove(ReplicaId(old))];
        let current = leader(&nodes);
        let rejected = nodes[&current]
            .group(GROUP)
            .change_membership(changes(new - 3), "")
            .wait()
            .expect_err("its address is unknown");
        assert!(rejected.to_string().contains(&ChangeError::UnknownNode(NodeId(new)).to_string()), "{rejected}");

        nodes.insert(new, open(new));
        nodes[&new].join_group(GROUP, ReplicaId(new)).wait().expect("a new replica");
        eventually("the replacement", || {
            nodes[&leader(&nodes)].group(GROUP).change_membership(changes(new - 3), "").wait().ok()
        });
        nodes.remove(&(new - 3)).expect("the node is running").shutdown().expect("the shutdown is clean");
        resolver.0.lock().expect("the lock is not poisoned").remove(&NodeId(new - 3));
        propose(&nodes);
    }
    assert_eq!(nodes.into_keys().collect::<Vec<_>>(), [4, 5, 6]);
}
