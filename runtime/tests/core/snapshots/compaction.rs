//! Automatic and requested compaction, and the entries that a log retains for its peers.

use crate::harness::{
    SimCluster, SingleCore, Traffic, config, make_follower_lag, three_replicas_in, try_response, with_lagging_follower,
    write_commands,
};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, LogIndex};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::group::{Commands, GroupOptions, Responses, SnapshotSource, StateMachine, StateMachineFactory};
use raftyard_runtime::request::{CompactError, NotProposed, ProposeError};
use std::time::Duration;

fn write(sim: &mut SingleCore, from: u32, to: u32) {
    for number in from..to {
        let response = sim.propose(1, format!("command {number}").as_bytes());
        sim.settle();
        assert!(matches!(try_response(&response), Some(Ok(_))), "{number}");
    }
}

#[test]
fn a_log_is_compacted_automatically_and_a_restart_restores_the_full_state() {
    let mut sim = SingleCore::new(CoreConfig { retain_entries: 10, ..config() });
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    write(&mut sim, 0, 500);
    let first_base = sim.base_index(1);
    let last = sim.status(1).expect("the group exists").last_index;
    assert!(
        first_base.0 > last.0 - 25 && first_base.0 <= last.0 - 10,
        "the log retains entries for lagging peers: {first_base} of {last}"
    );
    let before = sim.applied(1);
    sim.restart();
    sim.advance(Duration::from_secs(1));
    assert_eq!(sim.applied(1), before);
    assert!(sim.base_index(1) >= first_base, "compacted entries stay compacted");
    write(&mut sim, 500, 600);
    sim.restart();
    sim.advance(Duration::from_secs(1));
    assert_eq!(sim.applied(1).len(), 600);
}

#[test]
fn a_manual_compaction_completes_when_it_is_durable() {
    let mut sim = SingleCore::new(config());
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    write(&mut sim, 0, 50);
    sim.hold_disk = true;
    let response = sim.compact(1, 40);
    sim.settle();
    assert!(response.try_recv().is_err(), "the request is not durable yet");
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(response.try_recv(), Ok(Ok(())));
    assert_eq!(sim.base_index(1), LogIndex(40));
    for (index, error) in [
        (39, CompactError::Compacted { index: LogIndex(39), base: LogIndex(40) }),
        (99, CompactError::NotApplied { index: LogIndex(99), applied: LogIndex(51) }),
    ] {
        let response = sim.compact(1, index);
        sim.settle();
        assert_eq!(response.try_recv(), Ok(Err(error)));
    }
    // The log now has a snapshot that covers this index.
    sim.hold_disk = true;
    let response = sim.compact(1, 45);
    sim.settle();
    assert!(response.try_recv().is_err(), "the request is not durable yet");
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(response.try_recv(), Ok(Ok(())));
    sim.restart();
    sim.advance(Duration::from_secs(1));
    assert_eq!((sim.applied(1).len(), sim.base_index(1)), (50, LogIndex(45)));
}

/// A state machine whose snapshots are no substitute for its entries.
struct Blank;

impl StateMachine for Blank {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(Blank))
    }
}

impl SnapshotSource for Blank {
    fn next(&mut self, _: usize) -> std::io::Result<Option<Bytes>> {
        Ok(None)
    }
}

#[test]
fn a_full_disk_rejects_writes_until_the_application_compacts_its_log() {
    let machines = (|_: GroupId| Blank).with_options(|_| {
        let mut options = GroupOptions::default();
        options.compact_by_hand = true;
        options
    });
    let mut sim = SingleCore::with_machines(config(), machines, Instant(0));
    sim.create_group(1, 1).expect("a new group");
    sim.settle();

    let capacity = sim.disk().used() + (4 << 20);
    sim.disk().set_capacity(capacity);
    let rejection = (0..3_000).find_map(|_| {
        let response = sim.propose(1, &[0; 4_000]);
        sim.advance(Duration::from_millis(10));
        try_response(&response)?.err()
    });
    sim.advance(Duration::from_secs(2));
    assert_eq!(sim.base_index(1), LogIndex(0));
    assert_eq!(rejection, Some(ProposeError::NotProposed(NotProposed::DiskFull)));

    let applied = sim.status(1).expect("the group exists").applied_index;
    for index in [2, applied.0] {
        let response = sim.compact(1, index);
        sim.advance(Duration::from_secs(2));
        assert_eq!(response.try_recv(), Ok(Ok(())));
        assert_eq!(sim.base_index(1), LogIndex(index));
    }
    write(&mut sim, 0, 1);
}

#[test]
fn a_log_is_not_compacted_if_its_options_are_unknown() {
    let machines = (|_: GroupId| Blank).with_options(|_| panic!("the options cannot be read"));
    let mut sim = SingleCore::with_machines(CoreConfig { retain_entries: 10, ..config() }, machines, Instant(0));
    sim.create_group(1, 1).expect("a new group");
    sim.settle();

    write(&mut sim, 0, 100);
    assert_eq!(sim.base_index(1), LogIndex(0));
}

#[test]
fn a_log_is_not_compacted_beyond_the_durable_index_of_its_state_machine() {
    let mut sim = SingleCore::new(CoreConfig { retain_entries: 10, ..config() });
    sim.machines.enable_storage();
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    write(&mut sim, 0, 100);
    assert_eq!(sim.base_index(1), LogIndex(0));
    let response = sim.compact(1, 40);
    sim.settle();
    let error = CompactError::NotDurable { index: LogIndex(40), durable: LogIndex(0) };
    assert_eq!(response.try_recv(), Ok(Err(error)));
}

/// A peer permanently receives only a third of the writes, so its snapshot does not let it catch up. Retaining the log
/// for that peer would eventually fill the disk.
#[test]
fn a_log_is_not_kept_for_a_peer_that_falls_further_behind() {
    let cluster = SimCluster::with_config(3, |config| {
        (config.retain_entries, config.snapshot_timeout) = (100, Duration::from_secs(1));
        (config.raft.append_bytes_max, config.raft.inflight_appends_max) = (1, 1);
    });
    let (mut cluster, group, [leader, absent, _]) = make_follower_lag(three_replicas_in(cluster, 0), 0);
    cluster.echo.settings().durable = true;
    cluster.start(absent);
    let (from, to) = ((leader, CoreId(0)), (absent, CoreId(0)));
    for _ in 0..2_000 {
        cluster.delays.start(from, to, Traffic::Messages);
        for _ in 0..3 {
            drop(cluster.propose(leader, group));
            cluster.advance(Duration::from_millis(1));
        }
        cluster.deliver_delayed(from, to, Traffic::Messages);
        let raft = cluster.cores[&from].replica(group).expect("the node is the leader");
        let retained = raft.last().index.0 - raft.base().position.index.0;
        assert!(retained < 3_500, "the log holds {retained} entries");
    }
}

/// During a snapshot transfer, the group writes ten times as many entries as its log retains.
#[test]
pub(crate) fn a_log_retains_the_entries_after_a_snapshot_in_transfer() {
    let (mut cluster, group, [leader, absent, _]) = with_lagging_follower(1_000);
    // The log is compacted immediately if the state machine is durable.
    cluster.echo.settings().durable = true;
    cluster.start(absent);
    assert!(write_commands(&mut cluster, group, 2_500) > 2_490);
    let (leader_last, follower_last) = (cluster.last_index(leader, group), cluster.last_index(absent, group));
    assert!(follower_last + 20 > leader_last, "the follower has {follower_last} of {leader_last} entries");
    let sent = cluster.cores[&(leader, core_of(group, 2))].counters().snapshots_sent;
    assert_eq!(sent, 1, "one snapshot is sufficient");
    cluster.advance(Duration::from_secs(11));
    write_commands(&mut cluster, group, 10);
    let base = cluster.raft(leader, group).expect("the node is the leader").base().position.index.0;
    assert!(
        base + 300 > leader_last,
        "the log is compacted once no peer needs it: it starts at {base} of {leader_last}"
    );
}
