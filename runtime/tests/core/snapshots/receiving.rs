//! Receiving and installing a snapshot. The test acts as the leader.

use crate::harness::{DialResponse, ScriptedLeader, SingleCore, config, frames, member};
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, LogPosition, NodeId, ReplicaId, Term};
use raftyard_runtime::core::port::{CoreId, LinkId};
use raftyard_runtime::group::RoleName;
use raftyard_runtime::wire::{FrameKind, Purpose, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId, Welcome};
use raftyard_storage::io::{Directory, WalId};
use raftyard_storage::wal::StoreId;
use std::sync::Arc;
use std::time::Duration;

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
        assert_eq!((sim.applied(1).len(), sim.base_index(1)), (3, LogIndex(70)));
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
    assert_eq!(
        (applied_index(&mut sim), sim.base_index(1)),
        (LogIndex(0), LogIndex(0)),
        "a restart during the transfer"
    );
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
    assert_eq!((applied_index(&mut sim), sim.base_index(1), sim.applied(1).len()), (LogIndex(70), LogIndex(70), 3));
    sim.restart();
    assert_eq!((applied_index(&mut sim), sim.base_index(1)), (LogIndex(70), LogIndex(70)));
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
    assert_eq!((applied_index(&mut sim), sim.base_index(1), sim.applied(1).len()), (LogIndex(0), LogIndex(0), 0));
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
        sim.receive(link, &frames::encode(FrameKind::Welcome, &frames::introduction(), |body| welcome.write(body)));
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
    assert_eq!((applied_index(&mut sim), sim.applied(1).len()), (LogIndex(0), 0), "no snapshot has arrived since");
    leader.send_snapshot(&mut sim);
    assert_eq!((applied_index(&mut sim), sim.applied(1).len()), (LogIndex(70), 3), "the snapshot is sent again");
}

/// Sends the start of a snapshot from node 2, which leads in the given term.
fn send_begin(sim: &mut SingleCore, link: LinkId, transfer: TransferId, at: (u64, u64), members: &[u64]) {
    let configuration = Configuration::new(members.iter().copied().map(member).collect()).expect("distinct nodes");
    let position = LogPosition { index: LogIndex(at.0), term: Term(at.1) };
    let base = Base { position, configuration: Arc::new(configuration), configuration_index: LogIndex(60) };
    let (group, from, to) = (GroupId(1), ReplicaId(2), ReplicaId(1));
    let begin = SnapshotBegin { transfer, group, from, to, term: Term(at.1), base };
    sim.receive(link, &frames::encode(FrameKind::SnapshotBegin, &[], |body| begin.write(body)));
}

fn send_chunk(sim: &mut SingleCore, link: LinkId, transfer: TransferId, offset: u64, data: &[u8]) {
    let chunk = SnapshotChunk { transfer, offset };
    sim.receive(link, &frames::encode(FrameKind::SnapshotChunk, data, |body| chunk.write(body)));
}

fn send_end(sim: &mut SingleCore, link: LinkId, transfer: TransferId, snapshot: &[u8]) {
    let end = SnapshotEnd { transfer, bytes: snapshot.len() as u64, checksum: crc32c::crc32c(snapshot) };
    sim.receive(link, &frames::encode(FrameKind::SnapshotEnd, &[], |body| end.write(body)));
}

/// The leader of term 4 does not know that it was deposed, and starts to send a snapshot while the leader of term 5 is
/// sending one.
#[test]
pub(crate) fn a_deposed_leader_does_not_abort_the_current_leaders_snapshot() {
    let mut sim = SingleCore::new(config());
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    let link = sim.connect_peer(Purpose::Snapshots);
    let (transfer, stale) = (TransferId(11), TransferId(12));
    for (index, knows_term) in [(90, false), (120, true)] {
        send_begin(&mut sim, link, transfer, (index, 5), &[1, 2]);
        send_chunk(&mut sim, link, transfer, 0, b"one\n");
        send_begin(&mut sim, link, stale, (index - 10, 4), &[1, 2]);
        send_chunk(&mut sim, link, transfer, 4, b"two");
        send_end(&mut sim, link, transfer, b"one\ntwo");
        let applied = sim.status(1).expect("the group exists").applied_index;
        assert_eq!(applied, LogIndex(index), "the replica is in term 5: {knows_term}");
    }
}

/// The power fails after a state machine has installed a snapshot, but before the log records that. The snapshot
/// contains new members, and the state machine reports only its position.
#[test]
pub(crate) fn a_replica_uses_the_membership_of_its_snapshot_after_a_crash() {
    let mut sim = SingleCore::new(config());
    sim.machines.enable_storage();
    sim.machines.omit_membership();
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    sim.settle();
    let link = sim.connect_peer(Purpose::Snapshots);
    let transfer = TransferId(11);
    send_begin(&mut sim, link, transfer, (70, 5), &[1, 2, 3, 4]);
    send_chunk(&mut sim, link, transfer, 0, b"one");
    sim.hold_disk = true;
    send_end(&mut sim, link, transfer, b"one");
    while sim.applied(1).is_empty() {
        assert!(sim.complete_io(), "the disk has nothing more to do");
        sim.turn();
    }
    sim.restart();
    sim.hold_disk = false;
    for _ in 0..2 {
        let status = sim.status(1).expect("the group exists");
        assert_eq!(status.applied_index, LogIndex(70));
        let members = status.configuration.members();
        assert_eq!((members.len(), status.configuration_index), (4, LogIndex(60)), "{members:?}");
        sim.restart();
    }
}

/// A state machine stores the position of its last command and the latest membership. That membership comes from a
/// change after the last command.
#[test]
fn a_node_starts_when_its_last_entry_is_a_membership_change() {
    let mut sim = SingleCore::new(config());
    sim.machines.enable_storage();
    sim.create_group_with(1, &[1, 2]).expect("a new group");
    sim.settle();
    let leader = ScriptedLeader::connect(&mut sim);
    leader.send_snapshot(&mut sim);
    sim.machines.set_configuration_index(GroupId(1), LogIndex(71));
    sim.restart();
    assert_eq!(sim.status(1).expect("the group exists").applied_index, LogIndex(70));
}
