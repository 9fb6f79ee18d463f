//! Leadership, health and events while an engine is stalled or far behind.

use crate::support::counter::{Counter, add, count_on, exported, members};
use raftyard::errors::EntriesError;
use raftyard::health::GroupProblem;
use raftyard::machine::{ApplyThreads, Engine};
use raftyard::settings::NodeOptions;
use raftyard::status::ApplyState;
use raftyard::testing::TestCluster;
use raftyard::{Commands, GroupConfig, GroupId, NodeId, Responses};
use raftyard_testkit::eventually;
use std::io;
use std::sync::{Arc, RwLock};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);

/// Blocks in `apply` while the test holds the write lock.
struct Gated(Arc<RwLock<()>>);

impl Engine for Gated {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        drop(self.0.read());
        Ok(())
    }
}

#[test]
fn a_group_keeps_serving_while_its_first_leader_is_stalled_and_reports_the_stall() {
    let (cluster, gates) = (TestCluster::new(3), [(); 3].map(|()| Arc::new(RwLock::new(()))));
    let nodes = [0, 1, 2].map(|index| {
        let gate = Arc::clone(&gates[index]);
        cluster.open(NodeId(index as u64 + 1), ApplyThreads::new(1, move |_| Ok(Gated(Arc::clone(&gate)))))
    });
    let config = GroupConfig { preferred_leader: Some(NodeId(1)), ..cluster.group_of_all(GROUP) };
    nodes.iter().for_each(|node| node.create_group(config.clone()).wait().expect("the group is new"));
    let groups = nodes.each_ref().map(|node| node.group(GROUP));
    eventually("write on node 1", || groups[0].propose("first").wait().ok());

    let closed = gates[0].write().expect("the lock is not poisoned");
    drop(groups[0].propose("stuck"));
    let written = eventually("write elsewhere", || groups[1..].iter().find_map(|group| group.propose("x").wait().ok()));
    let stalled = eventually("report of the stall", || {
        let mut peers =
            groups[1..].iter().flat_map(|group| group.apply_status().wait().expect("the node is running").peers);
        peers.find(|peer| peer.state == Some(ApplyState::Stalled))
    });
    assert_eq!(stalled.node, NodeId(1));
    assert!(stalled.applied_index.is_some_and(|applied| applied < written.index) && stalled.lag_entries > Some(0));
    eventually("problem in the health", || {
        let health = nodes[0].health().wait().expect("the node is running");
        (health.apply.stalled == 1 && health.unhealthy[0].problem == GroupProblem::EngineStalled).then_some(())
    });

    drop(closed);
    eventually("return of the leadership", || groups[0].propose("last").wait().ok());
}

#[test]
fn a_stall_timeout_of_zero_is_rejected() {
    let mut options = NodeOptions::default();
    options.engine_stall_timeout = Some(Duration::ZERO);
    let error = options.validate().expect_err("every replica would be stalled");
    assert!(error.to_string().starts_with("engine_stall_timeout = 0ns"), "{error}");
}

#[test]
fn log_subscription_fails_instead_of_skipping_entries_after_a_restore() {
    let (cluster, (_dir, file)) = (TestCluster::new(3), exported(10));
    let nodes = [1, 2, 3].map(|node| cluster.open(NodeId(node), |_| Counter::default()));
    nodes.iter().for_each(|node| node.create_group(members([1, 2, 3])).wait().expect("the group is new"));
    add(&nodes, 40);
    assert_eq!(count_on(&nodes[0]), 40);
    let last = nodes[0].group(GROUP).last_position().wait().expect("the node is running").index;
    let mut live = nodes[0].group(GROUP).follow(last);
    live.wait().expect("the entry is committed");
    nodes.iter().for_each(|node| node.remove_group_anyway(GROUP).wait().expect("it exists"));
    nodes
        .iter()
        .for_each(|node| node.import_group(members([11, 12, 13]), &file).wait().expect("the old group was removed"));

    let mut resumed = nodes.each_ref().map(|node| node.group(GROUP).follow(live.position()));
    let first = nodes[0].group(GROUP).first_index().wait().expect("the node is running");
    resumed.iter_mut().for_each(|entries| assert_eq!(entries.wait(), Err(EntriesError::Compacted { first })));
    add(&nodes, 40);
    for entries in resumed.iter_mut().chain([&mut live]) {
        assert_eq!(entries.wait(), Err(EntriesError::Compacted { first }), "the new log has reached the position");
    }
    assert_eq!(nodes[0].group(GROUP).follow(first).wait().expect("the entry is committed").index, first);
}
