//! Limits that apply to all cores of a node together.

use crate::{config, temp_dir, two_free_ports};
use raftyard::{
    ApplyThreads, Base, Bytes, Commands, Configuration, Engine, GroupConfig, GroupId, Member, Node, NodeConfig, NodeId,
    NodeOptions, ReplicaId, Responses, SnapshotSink, SnapshotSource, StateMachine,
};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(60);

/// The current and the peak number of snapshots that a node receives concurrently.
#[derive(Clone, Default)]
struct Gauge(Arc<(AtomicUsize, AtomicUsize)>);

impl StateMachine for Gauge {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Pieces(30)))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        self.0.1.fetch_max(self.0.0.fetch_add(1, SeqCst) + 1, SeqCst);
        Some(Box::new(Receiving(self.clone())))
    }
}

struct Pieces(usize);

impl SnapshotSource for Pieces {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        self.0 -= 1;
        Ok((self.0 > 0).then(|| vec![0; bytes_max].into()))
    }
}

struct Receiving(Gauge);

impl SnapshotSink for Receiving {
    fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(Box::new(self.0.clone()))
    }
}

impl Drop for Receiving {
    fn drop(&mut self) {
        self.0.0.0.fetch_sub(1, SeqCst);
    }
}

#[test]
fn snapshot_transfer_limit_spans_all_cores_of_the_sender_or_receiver() {
    for limited in [1, 2] {
        let (dir, gauge) = (temp_dir(), Gauge::default());
        let addresses = BTreeMap::from([1, 2].map(|id| (NodeId(id), two_free_ports())));
        let [sender, receiver] = [1, 2].map(|id| {
            let (mut options, gauge) = (NodeOptions::default(), gauge.clone());
            options.snapshot_transfers_max = if id == limited { 1 } else { 100 };
            let config = NodeConfig { cores: 2, ..config(NodeId(id), &addresses, &dir) };
            Node::open_with_options(config, options, move |_| gauge.clone()).expect("it starts")
        });
        let [voters, learners] = [1, 2].map(|id| vec![Member { replica: ReplicaId(id), node: NodeId(id) }]);
        let configuration = Configuration::with_learners(voters, learners).expect("valid members");
        let group =
            |id| GroupConfig { group: GroupId(id), configuration: configuration.clone(), preferred_leader: None };
        sender.create_groups((1..=4).map(group).collect()).wait().expect("created");
        for group in (1..=4).map(|id| sender.group(GroupId(id))) {
            group.wait_for_leader(PATIENCE).expect("it runs");
            group.compact(group.propose("x").wait().expect("applied").index).wait().expect("compacted");
        }
        sender.limit_snapshots(20 << 20);
        receiver.create_groups((1..=4).map(group).collect()).wait().expect("created");
        let began = Instant::now();
        while receiver.statuses().wait().expect("it runs").iter().any(|status| status.applied_index.0 < 2) {
            assert!(began.elapsed() < PATIENCE, "some never get their turn");
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(gauge.0.1.load(SeqCst), 1, "with the limit on node {limited}");
    }
}

/// Panics if it receives more than one command in a batch.
struct OneByOne;

impl Engine for OneByOne {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        assert!(commands.count() <= 1);
        Ok(())
    }
}

#[test]
fn minimal_limits_apply_commands_singly_even_during_replay() {
    let (dir, addresses, mut options) = (temp_dir(), crate::free_addresses(3), NodeOptions::default());
    (options.append_bytes_max, options.apply_bytes_max) = (1, 1);
    (options.inflight_appends_max, options.inflight_bytes_max) = (1, 1);
    let open = |id| {
        let engines = ApplyThreads::new(1, |_| Ok(OneByOne));
        let node = Node::open_with_options(config(NodeId(id), &addresses, &dir), options.clone(), engines);
        // Ignore the error, because the group already exists after a restart.
        node.inspect(|node| _ = node.create_group(crate::group_config(1, 3)).wait()).expect("it starts")
    };
    let nodes = [1, 2].map(open);
    (0..20).for_each(|_| drop(crate::propose(&nodes, 1, b"more than a byte")));
    drop(nodes);
    let (nodes, began) = ([1, 2, 3].map(open), Instant::now());
    while nodes.iter().any(|node| crate::applied(&node.group(GroupId(1))) <= 20) {
        assert!(began.elapsed() < PATIENCE, "some never get them");
        std::thread::sleep(Duration::from_millis(5));
    }
}
