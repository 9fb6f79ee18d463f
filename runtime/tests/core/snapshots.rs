//! Log compaction, and snapshots from a leader that the test simulates.

use crate::house::House;
use crate::rig::{Rig, config};
use crate::standing::{a_group_in, lag};
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, LogPosition, Member, NodeId, ReplicaId, Term};
use raftyard_runtime::CoreConfig;
use raftyard_runtime::core::port::{CoreId, LinkId};
use raftyard_runtime::group::RoleName;
use raftyard_runtime::mail::CompactError;
use raftyard_runtime::wire::{
    FrameKind, Hello, Introduction, Purpose, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId, Welcome,
    finish_frame, format_descriptor, start_frame,
};
use raftyard_storage::io::{Directory, WalId};
use raftyard_storage::starts::Names;
use raftyard_storage::wal::StoreId;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

fn write(rig: &mut Rig, from: u32, to: u32) {
    for number in from..to {
        let answer = rig.propose(1, format!("command {number}").as_bytes());
        rig.settle();
        assert!(matches!(rig.answer(&answer), Some(Ok(_))), "{number}");
    }
}

fn base(rig: &Rig) -> LogIndex {
    rig.core().replica(GroupId(1)).expect("there").base().position.index
}

#[test]
fn a_log_is_compacted_automatically_and_a_restart_restores_the_full_state() {
    let mut rig = Rig::new(CoreConfig { retain_entries: 10, ..config() });
    rig.create_group(1, 1).expect("a new group");
    rig.settle();
    write(&mut rig, 0, 500);
    let begins = base(&rig);
    let last = rig.status(1).expect("there").last_index;
    assert!(
        begins.0 > last.0 - 25 && begins.0 <= last.0 - 10,
        "the log retains entries for lagging peers: {begins} of {last}"
    );
    let before = rig.applied(1);
    rig.restart();
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.applied(1), before);
    assert!(base(&rig) >= begins, "compacted entries stay compacted");
    write(&mut rig, 500, 600);
    rig.restart();
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.applied(1).len(), 600);
}

#[test]
fn a_manual_compaction_completes_when_it_is_durable() {
    let mut rig = Rig::new(config());
    rig.create_group(1, 1).expect("a new group");
    rig.settle();
    write(&mut rig, 0, 50);
    rig.hold_disk = true;
    let answer = rig.compact(1, 40);
    rig.settle();
    assert!(answer.try_recv().is_err(), "it is not durable yet");
    rig.hold_disk = false;
    rig.settle();
    assert_eq!(answer.try_recv(), Ok(Ok(())));
    assert_eq!(base(&rig), LogIndex(40));
    for (index, error) in [
        (39, CompactError::Compacted { index: LogIndex(39), base: LogIndex(40) }),
        (99, CompactError::NotApplied { index: LogIndex(99), applied: LogIndex(51) }),
    ] {
        let answer = rig.compact(1, index);
        rig.settle();
        assert_eq!(answer.try_recv(), Ok(Err(error)));
    }
    // The log now has a snapshot that covers this index.
    rig.hold_disk = true;
    let answer = rig.compact(1, 45);
    rig.settle();
    assert!(answer.try_recv().is_err(), "it is not durable yet");
    rig.hold_disk = false;
    rig.settle();
    assert_eq!(answer.try_recv(), Ok(Ok(())));
    rig.restart();
    rig.pass(Duration::from_secs(1));
    assert_eq!((rig.applied(1).len(), base(&rig)), (50, LogIndex(45)));
}

#[test]
fn a_log_is_not_compacted_beyond_the_durable_index_of_its_state_machine() {
    let mut rig = Rig::new(CoreConfig { retain_entries: 10, ..config() });
    rig.machines_on_disk();
    rig.create_group(1, 1).expect("a new group");
    rig.settle();
    write(&mut rig, 0, 100);
    assert_eq!(base(&rig), LogIndex(0));
    let answer = rig.compact(1, 40);
    rig.settle();
    let error = CompactError::NotDurable { index: LogIndex(40), durable: LogIndex(0) };
    assert_eq!(answer.try_recv(), Ok(Err(error)));
}

/// The leader that the test simulates: node 2, in term 5, with a snapshot up to index 70.
pub(crate) struct Leader {
    link: LinkId,
    /// The replica that the leader sends to. The leader's configuration has replica 1 on that node.
    pub(crate) to: ReplicaId,
}

const BYTES: &[u8] = b"one\ntwo\nthree";

pub(crate) fn frame(kind: FrameKind, payload: &[u8], write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let (mut out, mut body) = (Vec::new(), Vec::new());
    write(&mut body);
    let start = start_frame(&mut out);
    out.extend_from_slice(payload);
    finish_frame(&mut out, start, kind, &body);
    out
}

/// Accepts a connection from node 2 and completes its handshake.
pub(crate) fn introduced(rig: &mut Rig, purpose: Purpose) -> LinkId {
    let link = rig.accept();
    rig.bytes(link, &hello(purpose, CoreId(0)));
    link
}

/// The `Hello` frame that node 2 sends to a core.
pub(crate) fn hello(purpose: Purpose, to_core: CoreId) -> Vec<u8> {
    frame(FrameKind::Hello, &[], |body| Hello { to_core, ..introduction(purpose) }.write(body))
}

/// Like `hello`, but with a startup number. `before` contains the names of the earlier startups, oldest first.
pub(crate) fn hello_of_start(number: u64, before: &[u64], boot: u64) -> Vec<u8> {
    let names = before.iter().fold(Names::UNKNOWN, |names, boot| names.and(*boot)).and(boot);
    let payload = Introduction::new(number, names, Default::default()).encode();
    frame(FrameKind::Hello, &payload, |body| Hello { boot, ..introduction(Purpose::Messages) }.write(body))
}

pub(crate) fn introduction(purpose: Purpose) -> Hello {
    Hello {
        format: format_descriptor(),
        cluster: 1,
        node: NodeId(2),
        core: CoreId(0),
        cores: 1,
        store: StoreId(2),
        boot: 1,
        to_node: NodeId(1),
        to_core: CoreId(0),
        entry_bytes_max: 4096,
        frame_bytes_max: 1 << 20,
        promise_nanos: 0,
        purpose,
    }
}

const TRANSFER: TransferId = TransferId(9);

/// The frames of a snapshot up to index 70 that node 2 sends in term 5: its start, a chunk and its end.
pub(crate) fn begin(to: ReplicaId) -> Vec<u8> {
    begin_at(to, LogIndex(70))
}

fn begin_at(to: ReplicaId, index: LogIndex) -> Vec<u8> {
    let members = [1, 2].map(|n| Member { replica: ReplicaId(n), node: NodeId(n) });
    let base = Base {
        position: LogPosition { index, term: Term(4) },
        configuration: Arc::new(Configuration::new(members.to_vec()).expect("distinct")),
        configuration_index: LogIndex(0),
    };
    let begin = SnapshotBegin { transfer: TRANSFER, group: GroupId(1), from: ReplicaId(2), to, term: Term(5), base };
    frame(FrameKind::SnapshotBegin, &[], |body| begin.write(body))
}

pub(crate) fn piece(offset: u64, piece: &[u8]) -> Vec<u8> {
    let chunk = SnapshotChunk { transfer: TRANSFER, offset };
    frame(FrameKind::SnapshotChunk, piece, |body| chunk.write(body))
}

pub(crate) fn end(bytes: usize, checksum: u32) -> Vec<u8> {
    let end = SnapshotEnd { transfer: TRANSFER, bytes: bytes as u64, checksum };
    frame(FrameKind::SnapshotEnd, &[], |body| end.write(body))
}

impl Leader {
    pub(crate) fn new(rig: &mut Rig) -> Leader {
        Leader { link: introduced(rig, Purpose::Snapshots), to: ReplicaId(1) }
    }

    fn begin(&self, rig: &mut Rig) {
        rig.bytes(self.link, &begin(self.to));
    }

    fn piece(&self, rig: &mut Rig, offset: u64, bytes: &[u8]) {
        rig.bytes(self.link, &piece(offset, bytes));
    }

    fn end(&self, rig: &mut Rig, checksum: u32) {
        rig.bytes(self.link, &end(BYTES.len(), checksum));
    }

    pub(crate) fn send(&self, rig: &mut Rig) {
        self.begin(rig);
        self.piece(rig, 0, &BYTES[..5]);
        self.piece(rig, 5, &BYTES[5..]);
        self.end(rig, crc32c::crc32c(BYTES));
    }
}

fn follower(on_disk: bool) -> Rig {
    let mut rig = Rig::new(config());
    if on_disk {
        rig.machines_on_disk();
    }
    rig.create_group_with(1, &[1, 2]).expect("a new group");
    rig.settle();
    rig
}

fn applied_index(rig: &mut Rig) -> LogIndex {
    rig.status(1).expect("there").applied_index
}

#[test]
fn a_complete_snapshot_replaces_the_state_machine_and_the_log() {
    for on_disk in [false, true] {
        let mut rig = follower(on_disk);
        let leader = Leader::new(&mut rig);
        leader.send(&mut rig);
        assert_eq!((applied_index(&mut rig), rig.applied(1).len()), (LogIndex(70), 3), "on disk: {on_disk}");
        rig.restart();
        let status = rig.status(1).expect("there");
        assert_eq!((status.applied_index, status.term), (LogIndex(70), Term(5)));
        assert_eq!((rig.applied(1).len(), base(&rig)), (3, LogIndex(70)));
    }
}

#[test]
fn an_incomplete_or_corrupt_snapshot_changes_nothing() {
    let mut rig = follower(false);
    let leader = Leader::new(&mut rig);
    leader.begin(&mut rig);
    leader.piece(&mut rig, 0, &BYTES[..5]);
    leader.piece(&mut rig, 5, &BYTES[5..]);
    leader.end(&mut rig, 1);
    assert_eq!((applied_index(&mut rig), rig.applied(1).len()), (LogIndex(0), 0), "a wrong checksum");
    leader.begin(&mut rig);
    leader.piece(&mut rig, 5, &BYTES[5..]);
    leader.end(&mut rig, crc32c::crc32c(BYTES));
    assert_eq!(applied_index(&mut rig), LogIndex(0), "a chunk is missing");
    leader.begin(&mut rig);
    leader.piece(&mut rig, 100, BYTES);
    leader.end(&mut rig, crc32c::crc32c(BYTES));
    assert_eq!(applied_index(&mut rig), LogIndex(0), "the first chunk has the wrong offset");
    leader.begin(&mut rig);
    leader.piece(&mut rig, 0, &BYTES[..5]);
    rig.restart();
    assert_eq!((applied_index(&mut rig), base(&rig)), (LogIndex(0), LogIndex(0)), "a restart during the transfer");
    let leader = Leader::new(&mut rig);
    leader.send(&mut rig);
    assert_eq!((applied_index(&mut rig), rig.applied(1).len()), (LogIndex(70), 3), "the transfer starts again");
}

/// The power fails after the state machine is durable, but before the record that resets the log is durable.
#[test]
fn a_state_machine_ahead_of_its_log_resumes_from_its_own_position() {
    let mut rig = follower(true);
    let leader = Leader::new(&mut rig);
    rig.hold_disk = true;
    leader.send(&mut rig);
    while rig.applied(1).is_empty() {
        assert!(rig.finish_io(), "the membership is recorded in the log first");
        rig.turn();
    }
    rig.restart();
    rig.hold_disk = false;
    rig.settle();
    assert_eq!((applied_index(&mut rig), base(&rig), rig.applied(1).len()), (LogIndex(70), LogIndex(70), 3));
    rig.restart();
    assert_eq!((applied_index(&mut rig), base(&rig)), (LogIndex(70), LogIndex(70)));
}

/// The same failure with an in-memory state machine. The snapshot is discarded, because the record that refers to it is
/// lost.
#[test]
fn an_in_memory_state_machine_is_rebuilt_only_from_its_log() {
    let mut rig = follower(false);
    let leader = Leader::new(&mut rig);
    rig.hold_disk = true;
    leader.send(&mut rig);
    rig.restart();
    rig.hold_disk = false;
    rig.settle();
    assert_eq!((applied_index(&mut rig), base(&rig), rig.applied(1).len()), (LogIndex(0), LogIndex(0), 0));
}

#[test]
fn a_state_machine_that_fails_to_restore_a_snapshot_stops_its_group() {
    let mut rig = follower(false);
    let leader = Leader::new(&mut rig);
    leader.begin(&mut rig);
    leader.piece(&mut rig, 0, b"broken");
    assert_eq!(rig.status(1).expect("there").role, RoleName::Failed);
}

/// Makes node 2 accept the core's connections.
fn welcome(rig: &mut Rig) {
    rig.takes_dials = true;
    rig.pass(Duration::from_secs(1));
    let welcome = Welcome { node: NodeId(2), core: CoreId(0), cores: 1, store: StoreId(2), boot: 1 };
    for link in std::mem::take(&mut rig.dialled) {
        rig.bytes(link, &frame(FrameKind::Welcome, &[], |body| welcome.write(body)));
    }
}

/// The final report on a snapshot is repeated once its sender is reachable. In the meantime, the disk has lost that
/// snapshot.
#[test]
fn a_lost_snapshot_is_not_reported_as_installed() {
    let mut rig = follower(false);
    let leader = Leader::new(&mut rig);
    leader.send(&mut rig);
    assert_eq!((applied_index(&mut rig), rig.applied(1).len()), (LogIndex(70), 3));
    let (last, mut damaged) = (&BYTES[5..], 0);
    for file in rig.disk.paths(Directory::Wal(WalId(0))) {
        rig.disk.damage(file, |bytes| {
            while let Some(at) = bytes.windows(last.len()).position(|piece| piece == last) {
                bytes[at] = 0;
                damaged += 1;
            }
        });
    }
    assert!(damaged > 0);
    rig.bytes(leader.link, &begin_at(leader.to, LogIndex(80)));
    leader.piece(&mut rig, 0, b"broken");
    rig.restart_group(1).expect("answered").expect("the group reopens with the remaining data");
    assert_eq!((applied_index(&mut rig), rig.applied(1).len()), (LogIndex(0), 0), "nothing is left");
    welcome(&mut rig);
    assert_eq!((applied_index(&mut rig), rig.applied(1).len()), (LogIndex(0), 0), "nothing came since");
    leader.send(&mut rig);
    assert_eq!((applied_index(&mut rig), rig.applied(1).len()), (LogIndex(70), 3), "it is sent again");
}

/// A peer permanently receives only a third of the writes, so its snapshot does not let it catch up. Retaining the log
/// for that peer would eventually fill the disk.
#[test]
fn a_log_is_not_kept_for_a_peer_that_falls_further_behind() {
    let house = House::configured(3, 0, (Duration::from_millis(20), Duration::from_millis(100)), |config| {
        (config.retain_entries, config.snapshot_timeout) = (100, Duration::from_secs(1));
        (config.raft.append_bytes_max, config.raft.inflight_appends_max) = (1, 1);
    });
    let (mut house, group, [leader, away, _]) = lag(a_group_in(house, 0), 0);
    house.pictures.durable.store(true, Ordering::Relaxed);
    house.start(away);
    let (from, to) = ((leader, CoreId(0)), (away, CoreId(0)));
    for _ in 0..2_000 {
        house.delays.begin(from, to, false);
        for _ in 0..3 {
            drop(house.propose(leader, group));
            house.pass(Duration::from_millis(1));
        }
        house.catch_up(from, to, false);
        let raft = house.cores[&from].0.replica(group).expect("it leads");
        let held = raft.last().index.0 - raft.base().position.index.0;
        assert!(held < 3_500, "the log holds {held} entries");
    }
}
