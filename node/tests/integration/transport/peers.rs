//! Peers that have several addresses or different limits.

use crate::support::echo::{echo_cluster, group_on, propose};
use raftyard::cores::CoreId;
use raftyard::settings::{NodeConfig, Resolver};
use raftyard::{GroupId, NodeId};
use raftyard_testkit::eventually;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Returns all addresses for every node. The first address has no listener, and another belongs to the wrong node.
struct AllAddresses(BTreeMap<NodeId, SocketAddr>);

impl Resolver for AllAddresses {
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        self.addresses(node, core).first().copied()
    }

    fn addresses(&self, _: NodeId, _: CoreId) -> Vec<SocketAddr> {
        self.0.values().rev().copied().collect()
    }
}

#[test]
fn all_addresses_of_a_peer_are_tried() {
    let mut cluster = echo_cluster(3).with_config(|config| config.peers.clear());
    for node in [1, 2] {
        cluster.options_mut(node).resolver = Some(Arc::new(AllAddresses(cluster.addresses())));
        cluster.start(node);
    }
    cluster.create_group(&group_on(1, 2));
    assert!(
        cluster
            .node(1)
            .group(GroupId(1))
            .wait_for_leader(Duration::from_secs(60))
            .expect("the node is running")
            .is_some()
    );
}

#[test]
fn node_with_low_limits_stores_and_replicates_a_command_larger_than_its_segments() {
    let group = GroupId(3);
    let mut cluster = echo_cluster(3).with_config(|config| match config.node.0 {
        1 => (config.segment_bytes, config.entry_bytes_max) = (4 << 20, 1 << 20),
        _ => *config = NodeConfig { send_buffer_bytes_max: 128 << 10, ..config.clone().with_segment_bytes(256 << 10) },
    });
    cluster.start(1);
    cluster.start(2);
    cluster.create_group(&group_on(group.0, 3));
    cluster.node(2).set_draining(true);
    let propose_large = || cluster.group(1, group).propose(vec![7; 1 << 20]).wait().ok();
    let large = eventually("node 1 to apply the large command", propose_large).index;
    cluster.stop_all();
    cluster.start(2);
    cluster.start(3);
    cluster.node(3).create_group(group_on(group.0, 3)).wait().expect("created");
    propose(&cluster, group.0, b"small");
    assert!(cluster.node(3).group(group).last_position().wait().expect("the node is running").index > large);
}
