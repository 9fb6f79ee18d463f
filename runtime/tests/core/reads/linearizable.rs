//! Linearizable reads.

use crate::harness::{SimCluster, groups_on_core};
use raftyard_raft::{LogIndex, NodeId};
use raftyard_runtime::request::ReadMode;
use std::time::Duration;

/// The same cores have both groups, and the same heartbeats confirm their reads.
#[test]
fn a_read_does_not_advance_the_indexes_of_another_group() {
    let mut cluster = SimCluster::new(3);
    let [long, short] = [0, 1].map(|nth| groups_on_core(0, 2)[nth]);
    [long, short].into_iter().for_each(|group| cluster.create_group(group));
    cluster.advance(Duration::from_millis(500));
    let (leader, _) = cluster.leader(long).expect("the group has a leader");
    let written: Vec<_> = (0..50).map(|_| cluster.propose(leader, long)).collect();
    cluster.advance(Duration::from_millis(200));
    assert!(written.iter().all(|response| response.try_recv().expect("the request has completed").is_ok()));

    let indexes = |cluster: &SimCluster, group| -> Vec<_> {
        let replicas = cluster.cores.values().filter_map(|core| core.replica(group));
        replicas.map(|raft| (raft.commit(), raft.applied())).collect()
    };
    assert_eq!(indexes(&cluster, short), [(LogIndex(1), LogIndex(1)); 3]);
    for node in [1, 2, 3].map(NodeId) {
        let reads = [long, short].map(|group| cluster.read(node, group, ReadMode::Follower));
        cluster.advance(Duration::from_millis(50));
        let seen =
            reads.map(|read| read.try_recv().expect("the request has completed").expect("the read succeeds").index);
        assert_eq!(seen, [LogIndex(51), LogIndex(1)], "on node {node}");
    }
    assert_eq!(indexes(&cluster, short), [(LogIndex(1), LogIndex(1)); 3]);
}
