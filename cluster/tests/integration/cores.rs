//! A node with several cores.

use crate::{config, route, settled};
use raftyard_cluster::Cluster;
use raftyard_cluster::testing::MemoryStore;
use raftyard_node::{CoreId, Node, NodeId};
use raftyard_testkit::{free_port_ranges, wait_until};

#[test]
fn two_busy_partitions_on_one_core_are_separated_while_they_serve() {
    let directory = tempfile::tempdir().unwrap();
    let address = free_port_ranges(1, 2)[0];
    let builder = Node::builder(NodeId(1), directory.path()).listen(address).cores(2);

    let mut config = config(1, "b");
    config.initial_nodes[0].address = address;
    config.split_load = 4;
    let cluster = Cluster::open(builder.segment_bytes(4 << 20), config, MemoryStore::default()).unwrap();
    settled(&cluster, "the start", |status| status.identity.is_some());

    let keys = ["a", "b"];
    let [left, right] = keys.map(|key| route(&cluster, key).group());
    for group in [left, right] {
        cluster.node().move_group(group, CoreId(0)).wait().unwrap();
    }

    let mut rounds = 0;
    wait_until("a partition has moved", || {
        for write in keys.map(|key| cluster.propose(key, "x").start()) {
            write.wait().unwrap();
        }

        rounds += 1;
        cluster.node().core_of(left) != cluster.node().core_of(right)
    });

    for key in keys {
        assert_eq!(cluster.read(key, "").wait().unwrap(), "x".repeat(rounds));
    }
}
