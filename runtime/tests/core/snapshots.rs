//! Log compaction, and snapshots from a leader that the test simulates.

use crate::harness::{
    DialResponse, ScriptedLeader, SimCluster, SingleCore, Traffic, config, frames, make_follower_lag,
    three_replicas_in, try_response,
};
use raftyard_raft::{GroupId, LogIndex, NodeId, Term};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::CoreId;
use raftyard_runtime::group::RoleName;
use raftyard_runtime::mail::CompactError;
use raftyard_runtime::wire::{FrameKind, Welcome};
use raftyard_storage::io::{Directory, WalId};
use raftyard_storage::wal::StoreId;
use std::time::Duration;

fn write(sim: &mut SingleCore, from: u32, to: u32) {
    for number in from..to {
        let response = sim.propose(1, format!("command {number}").as_bytes());
        sim.settle();
        assert!(matches!(try_response(&response), Some(Ok(_))), "{number}");
    }
}

fn base(sim: &SingleCore) -> LogIndex {
    sim.core().replica(GroupId(1)).expect("the group exists").base().position.index
}

#[test]
fn a_log_is_compacted_automatically_and_a_restart_restores_the_full_state() {
    let mut sim = SingleCore::new(CoreConfig { retain_entries: 10, ..config() });
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    write(&mut sim, 0, 500);
    let first_base = base(&sim);
    let last = sim.status(1).expect("the group exists").last_index;
    assert!(
        first_base.0 > last.0 - 25 && first_base.0 <= last.0 - 10,
        "the log retains entries for lagging peers: {first_base} of {last}"
    );
    let before = sim.applied(1);
    sim.restart();
    sim.advance(Duration::from_secs(1));
    assert_eq!(sim.applied(1), before);
    assert!(base(&sim) >= first_base, "compacted entries stay compacted");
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
    assert!(response.try_recv().is_err(), "it is not durable yet");
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(response.try_recv(), Ok(Ok(())));
    assert_eq!(base(&sim), LogIndex(40));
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
    assert!(response.try_recv().is_err(), "it is not durable yet");
    sim.hold_disk = false;
    sim.settle();
    assert_eq!(response.try_recv(), Ok(Ok(())));
    sim.restart();
    sim.advance(Duration::from_secs(1));
    assert_eq!((sim.applied(1).len(), base(&sim)), (50, LogIndex(45)));
}

#[test]
fn a_log_is_not_compacted_beyond_the_durable_index_of_its_state_machine() {
    let mut sim = SingleCore::new(CoreConfig { retain_entries: 10, ..config() });
    sim.machines.enable_storage();
    sim.create_group(1, 1).expect("a new group");
    sim.settle();
    write(&mut sim, 0, 100);
    assert_eq!(base(&sim), LogIndex(0));
    let response = sim.compact(1, 40);
    sim.settle();
    let error = CompactError::NotDurable { index: LogIndex(40), durable: LogIndex(0) };
    assert_eq!(response.try_recv(), Ok(Err(error)));
}

const SNAPSHOT: &[u8] = ScriptedLeader::SNAPSHOT;

fn follower(on_disk: bool) -> SingleCore {
    let mut sim = SingleCore::new(config());
    if on_disk {
        sim.machines.enable_storage();
    }
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    sim.settle();
    sim
}

fn applied_index(sim: &mut SingleCore) -> LogIndex {
    sim.status(1).expect("the group exists").applied_index
}

#[test]
fn a_complete_snapshot_replaces_the_state_machine_and_the_log() {
    for on_disk in [false, true] {
        let mut sim = follower(on_disk);
        let leader = ScriptedLeader::connect(&mut sim);
        leader.send_snapshot(&mut sim);
        assert_eq!((applied_index(&mut sim), sim.applied(1).len()), (LogIndex(70), 3), "on disk: {on_disk}");
        sim.restart();
        let status = sim.status(1).expect("the group exists");
        assert_eq!((status.applied_index, status.term), (LogIndex(70), Term(5)));
        assert_eq!((sim.applied(1).len(), base(&sim)), (3, LogIndex(70)));
    }
}

#[test]
fn an_incomplete_or_corrupt_snapshot_changes_nothing() {
    let mut sim = follower(false);
    let leader = ScriptedLeader::connect(&mut sim);
    leader.send_begin(&mut sim);
    leader.send_chunk(&mut sim, 0, &SNAPSHOT[..5]);
    leader.send_chunk(&mut sim, 5, &SNAPSHOT[5..]);
    leader.send_end(&mut sim, 1);
    assert_eq!((applied_index(&mut sim), sim.applied(1).len()), (LogIndex(0), 0), "a wrong checksum");
    leader.send_begin(&mut sim);
    leader.send_chunk(&mut sim, 5, &SNAPSHOT[5..]);
    leader.send_end(&mut sim, crc32c::crc32c(SNAPSHOT));
    assert_eq!(applied_index(&mut sim), LogIndex(0), "a chunk is missing");
    leader.send_begin(&mut sim);
    leader.send_chunk(&mut sim, 100, SNAPSHOT);
    leader.send_end(&mut sim, crc32c::crc32c(SNAPSHOT));
    assert_eq!(applied_index(&mut sim), LogIndex(0), "the first chunk has the wrong offset");
    leader.send_begin(&mut sim);
    leader.send_chunk(&mut sim, 0, &SNAPSHOT[..5]);
    sim.restart();
    assert_eq!((applied_index(&mut sim), base(&sim)), (LogIndex(0), LogIndex(0)), "a restart during the transfer");
    let leader = ScriptedLeader::connect(&mut sim);
    leader.send_snapshot(&mut sim);
    assert_eq!((applied_index(&mut sim), sim.applied(1).len()), (LogIndex(70), 3), "the transfer starts again");
}

/// The power fails after the state machine is durable, but before the record that resets the log is durable.
#[test]
fn a_state_machine_ahead_of_its_log_resumes_from_its_own_position() {
    let mut sim = follower(true);
    let leader = ScriptedLeader::connect(&mut sim);
    sim.hold_disk = true;
    leader.send_snapshot(&mut sim);
    while sim.applied(1).is_empty() {
        assert!(sim.complete_io(), "the membership is recorded in the log first");
        sim.turn();
    }
    sim.restart();
    sim.hold_disk = false;
    sim.settle();
    assert_eq!((applied_index(&mut sim), base(&sim), sim.applied(1).len()), (LogIndex(70), LogIndex(70), 3));
    sim.restart();
    assert_eq!((applied_index(&mut sim), base(&sim)), (LogIndex(70), LogIndex(70)));
}

/// The same failure with an in-memory state machine. The snapshot is discarded, because the record that refers to it is
/// lost.
#[test]
fn an_in_memory_state_machine_is_rebuilt_only_from_its_log() {
    let mut sim = follower(false);
    let leader = ScriptedLeader::connect(&mut sim);
    sim.hold_disk = true;
    leader.send_snapshot(&mut sim);
    sim.restart();
    sim.hold_disk = false;
    sim.settle();
    assert_eq!((applied_index(&mut sim), base(&sim), sim.applied(1).len()), (LogIndex(0), LogIndex(0), 0));
}

#[test]
fn a_state_machine_that_fails_to_restore_a_snapshot_stops_its_group() {
    let mut sim = follower(false);
    let leader = ScriptedLeader::connect(&mut sim);
    leader.send_begin(&mut sim);
    leader.send_chunk(&mut sim, 0, b"broken");
    assert_eq!(sim.status(1).expect("the group exists").role, RoleName::Failed);
}

/// Makes node 2 accept the core's connections.
fn welcome(sim: &mut SingleCore) {
    sim.peer().dial_response = DialResponse::Accept;
    sim.advance(Duration::from_secs(1));
    let welcome = Welcome { node: NodeId(2), core: CoreId(0), cores: 1, store: StoreId(2), boot: 1 };
    for link in std::mem::take(&mut sim.peer().dialled) {
        sim.receive(link, &frames::encode(FrameKind::Welcome, &[], |body| welcome.write(body)));
    }
}

/// The final report on a snapshot is repeated once its sender is reachable. In the meantime, the disk has lost that
/// snapshot.
#[test]
fn a_lost_snapshot_is_not_reported_as_installed() {
    let mut sim = follower(false);
    let leader = ScriptedLeader::connect(&mut sim);
    leader.send_snapshot(&mut sim);
    assert_eq!((applied_index(&mut sim), sim.applied(1).len()), (LogIndex(70), 3));
    let (last, mut corrupted) = (&SNAPSHOT[5..], 0);
    for file in sim.disk().paths(Directory::Wal(WalId(0))) {
        sim.disk().damage(file, |bytes| {
            while let Some(at) = bytes.windows(last.len()).position(|chunk| chunk == last) {
                bytes[at] = 0;
                corrupted += 1;
            }
        });
    }
    assert!(corrupted > 0);
    sim.receive(leader.link, &frames::snapshot_begin_at(leader.to, LogIndex(80)));
    leader.send_chunk(&mut sim, 0, b"broken");
    sim.restart_group(1).expect("the request has completed").expect("the group reopens with the remaining data");
    assert_eq!((applied_index(&mut sim), sim.applied(1).len()), (LogIndex(0), 0), "nothing is left");
    welcome(&mut sim);
    assert_eq!((applied_index(&mut sim), sim.applied(1).len()), (LogIndex(0), 0), "nothing came since");
    leader.send_snapshot(&mut sim);
    assert_eq!((applied_index(&mut sim), sim.applied(1).len()), (LogIndex(70), 3), "it is sent again");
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
