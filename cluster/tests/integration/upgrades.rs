//! Nodes of different releases, and of different versions of an application.

use crate::{config, open};
use raftyard_cluster::testing::MemoryStore;
use raftyard_node::GroupId;
use raftyard_node::testing::TestCluster;
use raftyard_testkit::eventually;

#[test]
fn a_replica_stops_at_a_command_of_a_later_release() {
    let later_commands: [&[u8]; 2] = [&[2, 0, 0, 0, 0], &[1, 120, 0]];
    for (group, command) in [GroupId(1), GroupId(2)].into_iter().flat_map(|id| later_commands.map(|bytes| (id, bytes))) {
        let store = MemoryStore::default();
        let cluster = open(&TestCluster::new(1), 1, &config(1, ""), &store);
        cluster.propose("a", "x").wait().unwrap();
        cluster.status().wait().unwrap();
        let handle = cluster.node().group(group);
        handle.propose("no release writes text").wait().unwrap();
        assert!(handle.propose(command).wait().is_err());
        let failure = eventually("the replica has failed", || handle.status().wait().ok()?.failure);
        assert!(failure.to_string().contains("cannot decode; upgrade this node"), "{failure}");
        assert_eq!(store.pairs().into_values().collect::<Vec<_>>(), ["x"]);
    }
}
