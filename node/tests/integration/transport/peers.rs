//! Peers that have several addresses or different limits.

use crate::{config, echo, free_addresses, group_config, propose, temp_dir};
use raftyard::{CoreId, GroupId, Node, NodeConfig, NodeId, Resolver};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Returns all addresses for every node. The first address has no listener, and another belongs to the wrong node.
struct Everywhere(BTreeMap<NodeId, SocketAddr>);

impl Resolver for Everywhere {
    fn address(&self, node: NodeId, core: CoreId) -> Option<SocketAddr> {
        self.addresses(node, core).first().copied()
    }

    fn addresses(&self, _: NodeId, _: CoreId) -> Vec<SocketAddr> {
        self.0.values().rev().copied().collect()
    }
}

#[test]
fn all_addresses_of_a_peer_are_tried() {
    let (addresses, dir) = (free_addresses(3), temp_dir());
    let nodes = [1, 2].map(|node| {
        let config = NodeConfig { peers: BTreeMap::new(), ..config(NodeId(node), &addresses, &dir) };
        let node = Node::open_with(config, Arc::new(Everywhere(addresses.clone())), echo).expect("it starts");
        node.create_group(group_config(1, 2)).wait().expect("a new group");
        node
    });
    assert!(nodes[0].group(GroupId(1)).wait_for_leader(Duration::from_secs(60)).expect("it runs").is_some());
}

#[test]
fn node_with_low_limits_stores_and_replicates_a_command_larger_than_its_segments() {
    let (addresses, dir, group) = (free_addresses(3), temp_dir(), GroupId(3));
    let open = |node| {
        let config = config(NodeId(node), &addresses, &dir);
        let config = match node {
            1 => NodeConfig { segment_bytes: 4 << 20, entry_bytes_max: 1 << 20, ..config },
            _ => NodeConfig { send_buffer_bytes_max: 128 << 10, ..config.with_segment_bytes(256 << 10) },
        };
        let node = Node::open(config, echo).expect("it starts");
        // Ignore the error, because the group already exists after a restart.
        let _ = node.create_group(group_config(group.0, 3)).wait();
        node
    };
    let (nodes, began) = ([1, 2].map(open), Instant::now());
    nodes[1].set_draining(true);
    let large = loop {
        assert!(began.elapsed() < Duration::from_secs(60));
        match nodes[0].group(group).propose(vec![7; 1 << 20]).wait() {
            Ok(applied) => break applied.index,
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    };
    drop(nodes);
    let nodes = [2, 3].map(open);
    propose(&nodes, group.0, b"small");
    assert!(nodes[1].group(group).last_position().wait().expect("it runs").index > large);
}
