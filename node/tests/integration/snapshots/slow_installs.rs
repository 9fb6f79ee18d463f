//! Snapshots that a replica takes long to install.

use raftyard::entries::LogIndex;
use raftyard::machine::{Base, SnapshotSink, SnapshotSource};
use raftyard::settings::NodeConfig;
use raftyard::{Bytes, Commands, GroupId, Responses, StateMachine};
use raftyard_testkit::cluster::{Cluster, group_config};
use raftyard_testkit::eventually;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const GROUP: GroupId = GroupId(1);
const SNAPSHOT_BYTES: u64 = 20_000_000;
const SNAPSHOT_TIMEOUT: Duration = Duration::from_millis(500);

/// A stateless state machine with a large snapshot. It counts the snapshot bytes that it receives.
struct Slow(Arc<AtomicU64>);

impl StateMachine for Slow {
    fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
        commands.for_each(drop);
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Zeroes(SNAPSHOT_BYTES)))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Slow(Arc::clone(&self.0))))
    }
}

struct Zeroes(u64);

impl SnapshotSource for Zeroes {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let bytes = self.0.min(bytes_max as u64);
        self.0 -= bytes;
        Ok((bytes > 0).then(|| vec![0; bytes as usize].into()))
    }
}

impl SnapshotSink for Slow {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.0.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        std::thread::sleep(SNAPSHOT_TIMEOUT * 4);
        Ok(self)
    }
}

#[test]
fn a_snapshot_that_takes_long_to_install_is_not_sent_twice() {
    let received = Arc::new(AtomicU64::new(0));
    let shared = Arc::clone(&received);
    let machines = move |_| Slow(Arc::clone(&shared));
    let settings = |config: &mut NodeConfig| {
        config.snapshot_timeout = SNAPSHOT_TIMEOUT;
        // Retain little, so that entries written during the transfer would normally be compacted.
        (config.retain_entries, config.retain_bytes) = (10, 1_000);
    };
    let cluster = Cluster::new(2, move |_| machines.clone()).with_default_timeouts().with_config(settings).started();
    let (leader, other) = (cluster.node(1), cluster.node(2));
    let config = group_config(GROUP, &[1], &[2]);
    leader.create_group(config.clone()).wait().expect("created");
    let group = leader.group(GROUP);
    eventually("a leader", || group.propose("x").wait().ok());
    (0..100).for_each(|_| drop(group.propose("x").wait().expect("applied")));
    group.compact(LogIndex(100)).wait().expect("compacted");
    received.store(0, Ordering::Relaxed);

    other.create_group(config).wait().expect("created");
    let replica = other.group(GROUP);
    eventually("the replica to catch up", || {
        let last = group.propose("x").wait().expect("applied").index;
        (replica.status().wait().ok()?.applied_index.0 + 5 > last.0).then_some(())
    });
    // If a second transfer had started, its data would arrive during this wait.
    std::thread::sleep(SNAPSHOT_TIMEOUT * 2);
    let received = received.load(Ordering::Relaxed);
    assert!((SNAPSHOT_BYTES..SNAPSHOT_BYTES * 3 / 2).contains(&received), "{received} bytes were received");
}
