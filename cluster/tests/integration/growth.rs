//! A partition that outgrows `split_bytes` during a move.

use crate::simulated::{Simulation, WaitOn};
use crate::{config, join_config, spec};
use raftyard_cluster::testing::MemoryStore;
use raftyard_node::NodeId;
use std::ops::Range;
use std::time::Duration;

#[test]
fn a_split_waits_until_the_copy_ends_or_the_partition_has_doubled() {
    for ends_copy in [true, false] {
        let simulation = Simulation::default();
        let mut config = config(3, "");
        config.split_bytes = 2 << 20;
        config.merge_bytes = 0;

        let (nodes, _stores) = simulation.open_all(3, &config);
        let write = |keys: Range<u8>| {
            keys.for_each(|key| drop(nodes[0].propose(vec![key], vec![1; 60_000]).wait_on(&simulation).unwrap()));
        };
        let limit_copies = |rate| nodes.iter().for_each(|node| node.node().limit_snapshots(rate));
        let partitions = || nodes[0].status().wait_on(&simulation).unwrap().partitions.len();

        write(0..32);
        limit_copies(50_000);
        let _added = simulation.open(4, &join_config(&[1]), &MemoryStore::default());
        nodes[0].add_node(spec(4)).wait_on(&simulation).unwrap();
        nodes[0].drain_node(NodeId(3)).wait_on(&simulation).unwrap();
        simulation.run_for(Duration::from_secs(3));

        write(32..48);
        simulation.run_for(Duration::from_secs(2));
        assert_eq!(partitions(), 1);

        match ends_copy {
            true => limit_copies(1 << 30),
            false => write(48..80),
        }
        simulation.run_for(Duration::from_secs(5));
        assert!(partitions() > 1);
    }
}
