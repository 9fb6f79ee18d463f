//! Tests the log tools. An intact log is reported as intact even while it is being written, and corruption is reported
//! together with the affected groups.

use raftyard_raft::DiskLoss;
use raftyard_raft::{GroupId, HardState, LogIndex, LogPosition, ReplicaId, Term};
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::format::batch::claimed_bytes;
use raftyard_storage::format::record::{Record, RecordFault};
use raftyard_storage::format::segment::{BATCHES_OFFSET, decode_header};
use raftyard_storage::io::{BLOCK_BYTES, Directory, Disk, FilePath, IoOp, IoOutput, IoResult, WriteMode};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::tools::{
    DumpFilter, Dumped, Fault, Finding, SegmentState, Verification, dump, inspect, verify,
};
use raftyard_storage::wal::{BatchSeq, StateChange, Wal, WalConfig, WalError, read};
use raftyard_testkit::Rng;
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{Model, WAL, entry, segment, settle};
use std::ops::ControlFlow;

const REPLICA: ReplicaId = ReplicaId(1);

fn verified(disk: &mut dyn Disk) -> Verification {
    verify(disk, WAL, &mut |step| assert!(step.done <= step.total, "{step:?}")).unwrap()
}

/// Verifies the log, and returns its only finding.
fn only(disk: &mut dyn Disk) -> Finding {
    let Verification { findings, .. } = verified(disk);
    let [finding] = <[Finding; 1]>::try_from(findings).unwrap_or_else(|findings| panic!("one: {findings:#?}"));
    finding
}

/// Returns the sequence number and offset of each batch in a segment, in order.
fn batches(disk: &SimDisk, path: FilePath) -> Vec<(BatchSeq, u64)> {
    let bytes = disk.content(path).unwrap();
    let seed = decode_header(&bytes[..2 * BLOCK_BYTES]).unwrap().checksum_seed();
    let mut found = Vec::new();
    let mut offset = BATCHES_OFFSET;
    while let Some(claimed) = bytes.get(offset as usize..).and_then(|bytes| claimed_bytes(bytes, seed, offset)) {
        let sequence = u64::from_le_bytes(*bytes[offset as usize + 8..].first_chunk().unwrap());
        found.push((BatchSeq(sequence), offset));
        offset += claimed;
    }
    found
}

fn flip(disk: &mut SimDisk, path: FilePath, at: u64) {
    disk.damage(path, |bytes| bytes[at as usize] ^= 1);
}

/// Builds a log with groups 1 to 3. After their creation, each batch has one entry of one group.
fn log(batches: u64) -> SimDisk {
    let mut disk = SimDisk::new();
    let (mut wal, _) = fixture::open(&mut disk, false).unwrap();
    for group in 1..=3 {
        wal.record_creation(GroupId(group), REPLICA, &fixture::configuration());
    }
    settle(&mut wal, &mut disk);
    for number in 0..batches {
        let index = number / 3 + 1;
        wal.record_group(GroupId(number % 3 + 1), REPLICA, None, (&[entry(1, index, &[7; 900])], &[]));
        settle(&mut wal, &mut disk);
    }
    disk
}

#[test]
fn corrupt_batch_is_reported_with_its_groups() {
    let intact = verified(&mut log(12));
    assert_eq!((intact.groups, intact.entries, intact.last), (3, 12, BatchSeq(14)));
    assert_eq!((intact.batches, intact.durable_upto, intact.findings), (14, BatchSeq(13), vec![]));
    // Skip the last batch, whose corruption is indistinguishable from a torn write.
    for place in 2..13 {
        let mut disk = log(12);
        let (sequence, offset) = batches(&disk, segment(1))[place];
        flip(&mut disk, segment(1), offset + 200);
        let group = GroupId((place as u64 - 2) % 3 + 1);
        let finding = only(&mut disk);
        assert_eq!((finding.file, finding.offset), (segment(1), offset));
        assert_eq!(finding.fault, Fault::Batches { first: sequence, last: sequence, explained: true });
        assert_eq!((finding.touched, finding.lost, finding.limited), (Some(vec![group]), vec![group], vec![group]));
        let inspected = inspect(&mut disk, WAL).unwrap();
        let limited: Vec<_> =
            inspected.groups.iter().filter(|g| g.group.limit != DiskLoss::None).map(|g| g.group.group).collect();
        assert_eq!(limited, [group], "recovery restricts the same group");
    }
    let mut disk = log(12);
    let (_, offset) = *batches(&disk, segment(1)).last().unwrap();
    flip(&mut disk, segment(1), offset + 200);
    let torn = verified(&mut disk);
    assert_eq!((torn.findings, torn.tear, torn.last), (vec![], Some((segment(1), offset)), BatchSeq(13)));
}

#[test]
fn consecutive_lost_batches_are_reported_as_unexplained() {
    let mut disk = log(12);
    let places = batches(&disk, segment(1));
    for (_, offset) in &places[11..13] {
        flip(&mut disk, segment(1), offset + 200);
    }
    let finding = only(&mut disk);
    assert_eq!(finding.fault, Fault::Batches { first: places[11].0, last: places[12].0, explained: false });
    // The lost batches belonged to groups 1 and 2. The last batch belongs to group 3, and its echo gives the state of
    // group 2. Its entry does not prove that the earlier entries of group 3 were not replaced.
    assert_eq!(
        (finding.touched, finding.lost, finding.limited),
        (None, vec![GroupId(2), GroupId(3)], vec![GroupId(1), GroupId(2), GroupId(3)])
    );
    assert_eq!(read(&mut disk, WAL).unwrap().recovered.groups[0].limit, DiskLoss::Amnesia);
}

/// Startup does not read the data before the last checkpoint, so only verification or a later read detects corruption
/// there.
#[test]
fn corruption_before_the_last_checkpoint_is_found() {
    let mut disk = log(30);
    let (mut wal, _) = fixture::open(&mut disk, true).unwrap();
    wal.close();
    settle(&mut wal, &mut disk);
    assert!(read(&mut disk, WAL).unwrap().recovered.stats.checkpoint.is_some());
    let intact = verified(&mut disk);
    assert_eq!((intact.entries, intact.findings), (30, vec![]));
    let (sequence, offset) = batches(&disk, segment(1))[7];
    // Corrupting the entry's data loses the record. Corrupting the padding only invalidates the batch.
    for (at, lost) in [(300, vec![GroupId(3)]), (4000, vec![])] {
        flip(&mut disk, segment(1), offset + at);
        let finding = only(&mut disk);
        assert_eq!(finding.fault, Fault::Batches { first: sequence, last: sequence, explained: true });
        assert_eq!((finding.touched, finding.lost), (Some(vec![GroupId(3)]), lost));
        assert!(finding.limited.is_empty() && read(&mut disk, WAL).unwrap().recovered.damage.is_empty());
        flip(&mut disk, segment(1), offset + at);
    }
}

/// Recomputes the checksum of the one-block batch at `at`.
fn seal(disk: &mut SimDisk, path: FilePath, at: usize) {
    disk.damage(path, |bytes| {
        let start = crc32c::crc32c(&[&bytes[32..48], &(at as u64).to_le_bytes()[..]].concat());
        let batch = &mut bytes[at..at + BLOCK_BYTES];
        batch[28..32].fill(0);
        let checksum = crc32c::crc32c_append(start, batch);
        batch[28..32].copy_from_slice(&checksum.to_le_bytes());
    });
}

/// The batch's checksum covers a record that was already corrupt, as after a memory error before the write.
#[test]
fn corrupt_record_in_an_intact_batch_is_found() {
    let mut disk = log(12);
    let (sequence, offset) = *batches(&disk, segment(1)).last().unwrap();
    // Flip a bit in the entry's data, after the batch header, one echo and the record header.
    flip(&mut disk, segment(1), offset + 64 + 48 + 200);
    seal(&mut disk, segment(1), offset as usize);
    let finding = only(&mut disk);
    assert_eq!(finding.fault, Fault::Record { sequence, fault: RecordFault::Checksum });
    assert_eq!((finding.offset, finding.lost), (offset + 64 + 48, vec![GroupId(3)]));
}

/// Once the oldest segments are freed, sequence numbers do not show how many batches are missing at the start of the
/// log. The gap at the start of the first segment still shows that batches were lost.
#[test]
fn lost_first_batch_is_found_after_old_segments_were_freed() {
    let mut disk = SimDisk::new();
    disk.execute(IoOp::MakeDirectory(Directory::Wal(WAL))).unwrap();
    let golden = include_bytes!("../golden/v2-segment.bin");
    let mut buffer = AlignedBuf::zeroed(fixture::SEGMENT_BYTES as usize);
    buffer[..golden.len()].copy_from_slice(golden);
    let Ok(IoOutput::File { file, .. }) = disk.execute(IoOp::Create(segment(2))) else { panic!("a file") };
    disk.execute(IoOp::Write { file, offset: 0, buffer, mode: WriteMode::Dsync }).unwrap();
    assert_eq!(verified(&mut disk).findings, []);
    flip(&mut disk, segment(2), BATCHES_OFFSET + 100);
    let finding = only(&mut disk);
    let last = BatchSeq(10);
    assert_eq!(
        (finding.offset, finding.fault),
        (BATCHES_OFFSET, Fault::Batches { first: last, last, explained: false })
    );
    assert_eq!((finding.touched, finding.limited), (None, vec![]), "recovery starts after the loss");
}

/// Two batches of one group are corrupt, on either side of the checkpoint. Only the later batch makes startup restrict
/// the group.
#[test]
fn restriction_is_attributed_only_to_corruption_that_startup_reads() {
    let mut disk = log(30);
    let (mut wal, _) = fixture::open(&mut disk, true).unwrap();
    wal.close();
    settle(&mut wal, &mut disk);
    let (mut wal, recovered) = fixture::open(&mut disk, true).unwrap();
    let last = recovered.stats.last;
    for index in 11..=13 {
        wal.record_group(GroupId(3), REPLICA, None, (&[entry(1, index, &[7; 900])], &[]));
        settle(&mut wal, &mut disk);
    }
    let file = wal.segment();
    drop(wal);
    let (_, early) = batches(&disk, segment(1))[7];
    // This is the batch after the opening batch.
    let second = BatchSeq(last.0 + 2);
    let late = batches(&disk, file).iter().find(|(sequence, _)| *sequence == second).unwrap().1;
    flip(&mut disk, segment(1), early + 300);
    flip(&mut disk, file, late + 300);
    let found = verified(&mut disk).findings;
    let found: Vec<_> = found.iter().map(|f| (f.file, f.offset, &f.lost[..], &f.limited[..])).collect();
    let group = &[GroupId(3)][..];
    assert_eq!(found, [(segment(1), early, group, &[][..]), (file, late, group, group)]);
}

#[test]
fn corrupt_headers_and_missing_files_are_reported() {
    let mut disk = log(45);
    for copy in [0, 1] {
        let at = copy * BLOCK_BYTES as u64;
        flip(&mut disk, segment(1), at + 300);
        let finding = only(&mut disk);
        assert_eq!((finding.file, finding.offset, finding.fault), (segment(1), at, Fault::HeaderCopy));
        flip(&mut disk, segment(1), at + 300);
    }
    for at in [300, 300 + BLOCK_BYTES as u64] {
        flip(&mut disk, segment(1), at);
    }
    // Segment 2 was prepared in advance and refers to this segment, so startup fails.
    let refused = WalError::HeaderDamaged { file: segment(1) };
    assert_eq!(only(&mut disk).fault, Fault::Refused(refused.clone()));
    assert_eq!(inspect(&mut disk, WAL).unwrap_err(), refused);
    disk.execute(IoOp::Remove(segment(1))).unwrap();
    let missing = WalError::SegmentMissing { file: segment(1), named_by: segment(2) };
    assert_eq!(only(&mut disk).fault, Fault::Refused(missing));
    disk.execute(IoOp::Remove(segment(2))).unwrap();
    assert_eq!(only(&mut disk).fault, Fault::Refused(WalError::Missing { wal: WAL }));
}

/// A segment before the checkpoint is missing. Verification reports its groups, although startup finds no lost batches.
#[test]
fn missing_segment_is_reported_with_its_groups() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = fixture::open(&mut disk, false).unwrap();
    wal.record_creation(GroupId(1), REPLICA, &fixture::configuration());
    wal.record_creation(GroupId(2), REPLICA, &fixture::configuration());
    wal.record_group(GroupId(2), REPLICA, None, (&[entry(1, 1, b"early")], &[]));
    for index in 1..=12 {
        wal.record_group(GroupId(1), REPLICA, None, (&[entry(1, index, &[7; 50_000])], &[]));
        settle(&mut wal, &mut disk);
    }
    wal.close();
    settle(&mut wal, &mut disk);
    let states: Vec<_> = inspect(&mut disk, WAL).unwrap().segments.iter().map(|s| (s.state, s.batches > 0)).collect();
    assert_eq!(states[..3], [(SegmentState::InUse, true); 3]);
    assert_eq!(verified(&mut disk).findings, []);
    disk.execute(IoOp::Remove(segment(1))).unwrap();
    let Verification { findings, .. } = verified(&mut disk);
    let gone = findings.iter().find(|finding| matches!(finding.fault, Fault::File(WalError::SegmentMissing { .. })));
    assert_eq!(gone.map(|finding| &finding.lost[..]), Some(&[GroupId(1), GroupId(2)][..]), "{findings:#?}");

    // Startup succeeds, and its restrictions are durable before it returns.
    let (_, recovered) = fixture::open(&mut disk, true).unwrap();
    assert!(recovered.damage.is_empty() && recovered.groups.iter().all(|group| group.limit != DiskLoss::None));
    let mut limited = Vec::new();
    let mut each = |what: Dumped<'_>| {
        if let Dumped::Record { record: Record::State(state), .. } = what
            && state.limit != DiskLoss::None
        {
            limited.push(state.group);
        }
        ControlFlow::Continue(())
    };
    dump(&mut disk, WAL, DumpFilter::default(), &mut each).unwrap();
    assert_eq!(limited, [GroupId(1), GroupId(2)]);
}

/// The log is written between any two operations of the tool. The tool must not report corruption.
#[test]
fn concurrent_writes_are_not_reported_as_corruption() {
    struct WrittenConcurrently {
        disk: SimDisk,
        wal: Wal,
        model: Model,
        random: Rng,
        busy: bool,
    }
    impl Disk for WrittenConcurrently {
        fn execute(&mut self, op: IoOp) -> IoResult {
            for _ in 0..if self.busy { 1 + self.random.below(3) } else { 0 } {
                let step = self.model.next_step(&mut self.random, 4000);
                self.model.record(&mut self.wal, step);
                settle(&mut self.wal, &mut self.disk);
            }
            self.disk.execute(op)
        }
    }
    let (mut recycled, mut complained) = (0, 0);
    for seed in 0..12 {
        let mut disk = SimDisk::new();
        let config = WalConfig { checkpoint_bytes: 64 << 10, spare_segments: 1, ..fixture::config(false) };
        let (wal, _) = Wal::open(&mut disk, config, seed).unwrap();
        let model = Model { churns: true, ..Model::default() };
        let mut live = WrittenConcurrently { disk, wal, model, random: Rng::new(seed), busy: true };
        for _ in 0..200 {
            live.execute(IoOp::List(Directory::Wal(WAL))).unwrap();
        }
        let found = verified(&mut live);
        assert_eq!(found.findings, [], "seed {seed}");
        let inspected = inspect(&mut live, WAL).unwrap();
        complained += inspected.recovered.damage.len();
        recycled += u64::from(inspected.recovered.stats.first_segment.0 > 1);
        live.busy = false;
        let now = verified(&mut live);
        assert_eq!((now.findings, now.last), (vec![], live.wal.last_stable()), "seed {seed}");
    }
    assert!(recycled > 0, "segments were freed during the test");
    assert_eq!(complained, 0);
}

#[test]
fn inspect_reports_the_state_of_each_file() {
    let mut disk = log(45);
    let states: Vec<_> = inspect(&mut disk, WAL).unwrap().segments.iter().map(|s| s.state).collect();
    assert_eq!(states[..2], [SegmentState::InUse, SegmentState::Ahead]);
    let (wal, _) = fixture::open(&mut disk, true).unwrap();
    drop(wal);
    let (mut wal, _) = fixture::open(&mut disk, true).unwrap();
    let limit = Some(DiskLoss::Bound(LogPosition { index: LogIndex(9), term: Term(2) }));
    wal.record_state(GroupId(2), REPLICA, StateChange { limit, ..StateChange::default() });
    let voted = HardState { term: Term(3), vote: Some(ReplicaId(2)) };
    wal.record_group(GroupId(3), REPLICA, Some(voted), (&[], &[]));
    settle(&mut wal, &mut disk);
    let found = inspect(&mut disk, WAL).unwrap();
    let SegmentState::Cut { end } = found.segments[0].state else { panic!("{:?}", found.segments[0]) };
    assert_eq!(end, BATCHES_OFFSET + found.segments[0].batch_bytes, "the first one ended there");
    let states: Vec<_> = found.segments.iter().skip(1).map(|s| s.state).collect();
    let second = SegmentState::Cut { end: found.segments[1].batch_bytes + BATCHES_OFFSET };
    assert_eq!(states, [second, SegmentState::InUse, SegmentState::Ahead, SegmentState::Spare, SegmentState::Spare]);
    assert_eq!(found.segments.iter().map(|s| s.batches).sum::<u64>(), found.recovered.stats.batches);
    assert_eq!(found.segments.iter().map(|s| s.live_bytes).sum::<u64>(), wal.usage().live);
    assert_eq!(found.groups[1].group.limit, DiskLoss::Bound(LogPosition { index: LogIndex(9), term: Term(2) }));
    assert_eq!((found.groups[2].group.hard_state, found.groups[2].runs), (voted, 15));
}

#[test]
fn dump_returns_the_records_in_order() {
    let mut disk = log(9);
    let mut seen = Vec::new();
    let filter = DumpFilter { from: BatchSeq(4), ..DumpFilter::default() };
    let mut each = |what: Dumped<'_>| {
        match what {
            Dumped::Segment { header, .. } => seen.push(format!("segment {}", header.number.0)),
            Dumped::Batch { place, .. } => seen.push(format!("batch {}", place.sequence)),
            Dumped::Echo(echo) => seen.push(format!("echo {}", echo.group)),
            Dumped::Record { record, .. } => seen.push(format!("{record:?}").split('(').next().unwrap().to_owned()),
            other => seen.push(format!("{other:?}")),
        }
        if seen.len() < 8 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    dump(&mut disk, WAL, filter, &mut each).unwrap();
    let expected =
        ["segment 1", "batch 4", "echo 1", "Group", "batch 5", "echo 2", "Group", "batch 6"].map(str::to_owned);
    assert_eq!(seen, expected);
    // A corrupt batch appears as a gap.
    let (_, offset) = batches(&disk, segment(1))[5];
    flip(&mut disk, segment(1), offset + 100);
    let mut gaps = Vec::new();
    let mut each = |what: Dumped<'_>| {
        if let Dumped::Gap { offset, bytes } = what {
            gaps.push((offset, bytes));
        }
        ControlFlow::Continue(())
    };
    dump(&mut disk, WAL, DumpFilter { segment: Some(raftyard_storage::io::SegmentNumber(1)), ..filter }, &mut each)
        .unwrap();
    assert_eq!(gaps, [(offset, BLOCK_BYTES as u64)]);
}
