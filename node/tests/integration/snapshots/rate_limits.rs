//! Snapshot transfers to a member that starts late.

use crate::support::text::{Text, read, write};
use raftyard::entries::LogIndex;
use raftyard::machine::StateMachineFactory;
use raftyard::settings::GroupOptions;
use raftyard::status::Event;
use raftyard::testing::TestCluster;
use raftyard::{GroupId, NodeId};
use raftyard_testkit::cluster::group_config;
use raftyard_testkit::eventually;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);

#[test]
fn snapshot_after_size_based_compaction_is_rate_limited_by_either_side() {
    for limited in [0, 1] {
        let (cluster, mut options) = (TestCluster::new(2), GroupOptions::default());
        options.retain_bytes = Some(100_000);
        let machines = || (|_: GroupId| Text::default()).with_options(move |_| options);
        let nodes = [1, 2].map(|id| cluster.open(NodeId(id), machines()));
        nodes[limited].limit_snapshots(1);
        nodes[0].create_group(group_config(GROUP, &[1], &[2])).wait().expect("created");
        (0..30).for_each(|_| write(&nodes, GROUP, &"x".repeat(50_000)));
        eventually("compaction", || nodes[0].group(GROUP).first_index().wait().ok().filter(|first| first.0 > 1));
        let mut events = nodes[0].events();
        nodes[1].create_group(group_config(GROUP, &[1], &[2])).wait().expect("created");
        std::thread::sleep(Duration::from_secs(1));
        assert_eq!(nodes[1].group(GROUP).status().wait().expect("the group exists").applied_index, LogIndex(0));
        nodes[limited].limit_snapshots(u64::MAX);
        assert_eq!(read(&nodes[1], GROUP).len(), 1_500_000);
        eventually("event", || {
            let event = events.poll_next(&mut Context::from_waker(Waker::noop()));
            matches!(event, Poll::Ready(Some(Event::SnapshotSent { group: GROUP, .. }))).then_some(())
        });
    }
}
