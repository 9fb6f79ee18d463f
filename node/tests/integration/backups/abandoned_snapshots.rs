//! An export must not reuse an older snapshot that the engine took for a peer.

use crate::support::text::{Text, write};
use raftyard::machine::{ApplyThreads, Engine, SnapshotSource};
use raftyard::testing::TestCluster;
use raftyard::{Commands, GroupId, NodeId, Responses};
use raftyard_testkit::cluster::group_config;
use raftyard_testkit::eventually;
use std::io;
use std::sync::{Arc, Barrier};

/// An engine whose second snapshot blocks until the test releases it.
struct Slow(u32, Arc<Barrier>);

impl Engine for Slow {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        self.0 += 1;
        if self.0 == 2 {
            self.1.wait();
            self.1.wait();
        }
        Ok(Some(Box::new(Text::default())))
    }
}

#[test]
fn export_includes_all_acknowledged_writes_despite_an_abandoned_snapshot() {
    let (cluster, gate) = (TestCluster::new(2), Arc::new(Barrier::new(2)));
    let shared = Arc::clone(&gate);
    let node = [cluster.open(NodeId(1), ApplyThreads::new(1, move |_| Ok(Slow(0, Arc::clone(&shared)))))];
    let group = node[0].group(GroupId(1));
    let config = group_config(group.id(), &[1], &[2]);
    node[0].create_group(config.clone()).wait().expect("created");
    write(&node, group.id(), "a");
    group.compact(group.propose("b").wait().expect("applied").index).wait().expect("compacted");
    let peer = cluster.open(NodeId(2), |_| Text::default());
    peer.create_group(config).wait().expect("created");
    gate.wait();
    cluster.lose_power(peer);
    eventually("loss of the peer", || group.status().wait().ok()?.unreachable().next().map(drop));
    gate.wait();
    let acknowledged = group.propose("c").wait().expect("applied").index;
    let dir = tempfile::tempdir().expect("a directory");
    assert_eq!(group.export(dir.path().join("group")).wait().expect("written").index, acknowledged);
}
