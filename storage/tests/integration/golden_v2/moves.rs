//! Golden tests for the records of groups that move between the logs of a node.

use super::field_offsets::{batches, number, records};
use super::{SEGMENT_WRITER_AT, config, content, entry, log_of, settle, stop, with_current_writer};
use raftyard_raft::{GroupId, ReplicaId};
use raftyard_storage::io::WalId;
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{MovedGroup, Wal, Whereabouts};
use raftyard_testkit::wal as fixture;

const MOVES: &[u8] = include_bytes!("../../golden/v2-moves.bin");

const LEFT: (GroupId, ReplicaId) = (GroupId(0xa), ReplicaId(1));
const MOVED_IN: (GroupId, ReplicaId) = (GroupId(0xb), ReplicaId(2));
const ARRIVING: (GroupId, ReplicaId) = (GroupId(0xc), ReplicaId(3));

fn written() -> Vec<u8> {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, config(false, 0), 42).unwrap();
    wal.record_creation(LEFT.0, LEFT.1, &fixture::configuration());
    wal.record_arrival(MOVED_IN.0, MOVED_IN.1, 4, WalId(0x102));
    wal.record_group(MOVED_IN.0, MOVED_IN.1, None, (&[entry(4, 1, b"came")], &[]));
    settle(&mut wal, &mut disk);
    wal.record_moved_in(MOVED_IN.0, MOVED_IN.1);
    wal.record_moved_out(LEFT.0, LEFT.1, 0x10, WalId(0x103));
    wal.record_arrival(ARRIVING.0, ARRIVING.1, 6, WalId(0x104));
    settle(&mut wal, &mut disk);
    stop(wal, &mut disk);
    content(&disk, 1)
}

#[test]
fn move_records_match_the_golden_file() {
    assert!(written() == with_current_writer(MOVES, SEGMENT_WRITER_AT));
}

#[test]
fn golden_move_records_are_recovered() {
    let (held, recovered) = fixture::state(&mut log_of(&[(1, MOVES)])).unwrap();
    assert_eq!(held.groups.iter().map(|held| held.group).collect::<Vec<_>>(), [MOVED_IN.0]);
    assert_eq!(held.groups[0].entries, [entry(4, 1, b"came")]);
    let known = |(group, replica), epoch, whereabouts| MovedGroup { group, replica, epoch, whereabouts };
    let away = known(LEFT, 0x10, Whereabouts::Away(WalId(0x103)));
    let expected = [away, known(MOVED_IN, 5, Whereabouts::Here), known(ARRIVING, 7, Whereabouts::Arriving)];
    assert_eq!(recovered.moves, expected);
}

#[test]
fn move_records_match_the_documented_offsets() {
    let n = |at: usize, len: usize| number(MOVES, at, len);
    let all: Vec<_> = batches(MOVES).iter().flat_map(|batch| records(MOVES, batch.at)).collect();
    let moves: Vec<_> = all.iter().filter(|(kind, _)| *kind >= 10).collect();
    let fields = |at: usize| [n(at, 4), n(at + 16, 8), n(at + 24, 8), n(at + 32, 4), n(at + 36, 2), n(at + 38, 2)];
    let found: Vec<_> = moves.iter().map(|(kind, at)| (*kind, fields(*at))).collect();
    let expected = [
        (10, [40, 0xb, 2, 5, 0x102, 0]),
        (11, [40, 0xb, 2, 5, 0x102, 0]),
        (12, [40, 0xa, 1, 0x10, 0x103, 0]),
        (10, [40, 0xc, 3, 7, 0x104, 0]),
    ];
    assert_eq!(found, expected);
    // The echoes are in the order in which the groups were touched: moved in, moved away, and arriving.
    let echo = |batch: usize, place: usize| batches(MOVES)[batch].at + 64 + 48 * place;
    let fields = |at: usize| [0, 8, 16, 24, 32, 40].map(|place| n(at + place, 8));
    assert_eq!(fields(echo(2, 1)), [0xb, 2, 0, 0, 1 << 63 | 4, 1], "not here yet");
    assert_eq!(fields(echo(3, 0)), [0xb, 2, 0, 0, 4, 1]);
    assert_eq!(fields(echo(3, 1)), [0xa, 1, u64::MAX - 2, 0, 0, 0x103 << 32 | 0x10]);
    assert_eq!(fields(echo(3, 2)), [0xc, 3, 0, 0, 1 << 63, 0]);
    // The checkpoint has items for the group that moved in, the arriving group, and the group that moved away.
    let parts = all.iter().filter(|(kind, _)| *kind == 9);
    let items: Vec<u8> = parts.flat_map(|(_, at)| MOVES[at + 24..at + n(*at, 4) as usize].to_vec()).collect();
    let (mut found, mut at) = (Vec::new(), 0);
    while at < items.len() {
        found.push((number(&items, at + 4, 4), at));
        at += number(&items, at, 4) as usize;
    }
    assert_eq!(found.iter().map(|(tag, _)| *tag).collect::<Vec<_>>(), [1, 1, 6, 4, 5]);
    let item = |place: usize, at: usize, len: usize| number(&items, found[place].1 + at, len);
    let moved = |place: usize| [item(place, 32, 8), item(place, 24, 2), item(place, 26, 2), item(place, 28, 4)];
    let mut groups = [moved(0), moved(1)];
    groups.sort_unstable();
    assert_eq!(groups, [[0xb, 0, 0, 5], [0xc, 4, 0x104, 7]]);
    assert_eq!(
        [item(2, 8, 8), item(2, 16, 8), item(2, 24, 4), item(2, 28, 2), item(2, 30, 2)],
        [0xa, 1, 0x10, 0x103, 0]
    );
}

/// Regenerates the golden file. Never do this for a format version that has been released.
#[test]
#[ignore = "writes a file of the repository"]
fn write_the_golden_file() {
    std::fs::write(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/v2-moves.bin"), written()).unwrap();
}
