//! Tests a running log on a failing or full disk. A failure is permanent, and no batch becomes stable after it. All
//! batches that were stable are recovered at the next startup. On a full disk, the log waits for space.

use raftyard_raft::{DiskLoss, GroupId, HardState, LogIndex, LogPosition, NodeId, ReplicaId, Term};
use raftyard_storage::io::{Directory, Disk, FileName, IoError, IoOp, WalId};
use raftyard_storage::sim::{FaultTarget, SimDisk};
use raftyard_storage::wal::{BatchSeq, StoreId, Wal, WalConfig, WalError, move_groups};
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{GroupState, Model, Step, config, entry, settle, state};
use std::collections::BTreeSet;

const EIO: i32 = 5;
const EMFILE: i32 = 24;
const ENOSPC: i32 = 28;

fn small(initialised: bool) -> WalConfig {
    WalConfig { checkpoint_bytes: 60 << 10, spare_segments: 1, reserve_segments: 1, ..config(initialised) }
}

/// A scenario with two startups. Each does some work with checkpoints and relocation, and then shuts down cleanly.
#[derive(Default)]
struct Run {
    disk: SimDisk,
    model: Model,
    stable: BatchSeq,
    initialised: bool,
    lost: BTreeSet<GroupId>,
    relocated: bool,
}

impl Run {
    /// Runs the scenario until it finishes or the log fails. Returns whether the log failed.
    fn simulate(&mut self) -> bool {
        for start in 0..2 {
            let Ok((mut wal, _)) = Wal::open(&mut self.disk, small(self.initialised), 3 + start) else { return true };
            self.initialised = true;
            self.stable = self.stable.max(wal.last_stable());
            let going = self.work(&mut wal, start) && self.close(&mut wal);
            self.stable = wal.last_stable();
            if !going {
                self.stays_failed(&mut wal);
                return true;
            }
        }
        false
    }

    fn work(&mut self, wal: &mut Wal, start: u64) -> bool {
        if start == 0 {
            let group = |group| Step::Create(GroupId(group));
            if !self.record(wal, [group(1), group(2), group(9)]) {
                return false;
            }
            let write = |group, index| write(group, 1, index, 300);
            if !self.record(wal, [write(1, 1), write(2, 1), write(1, 2)])
                || !self.record(wal, [Step::Snapshot(GroupId(2), LogIndex(1), vec![3; 1000])])
            {
                return false;
            }
        }
        for round in 0..100 {
            let last = self.model.now.groups.iter().find(|g| g.group == GroupId(9)).unwrap().last().index.0;
            let filler = write(9, 1 + start, last + 1, 16_000);
            if !self.record(wal, [filler, Step::Compact(GroupId(9), LogIndex(last + 1))]) {
                return false;
            }
            if round % 5 == 0 {
                let last = self.model.now.groups.iter().find(|g| g.group == GroupId(1)).unwrap().last().index.0;
                if !self.record(wal, [write(1, 2 + start, last + 1, 200)]) {
                    return false;
                }
            }
        }
        true
    }

    fn record<const N: usize>(&mut self, wal: &mut Wal, steps: [Step; N]) -> bool {
        for step in steps {
            while !wal.has_room() && wal.failure().is_none() {
                settle(wal, &mut self.disk);
            }
            if wal.failure().is_some() {
                return false;
            }
            self.model.record(wal, step);
        }
        settle(wal, &mut self.disk);
        while let Some((group, _)) = wal.poll_lost() {
            // Restrict the replica, as the core would.
            let bound = self.model.now.groups.iter().find(|held| held.group == group).unwrap().last();
            self.lost.insert(group);
            self.model.record(wal, Step::DiskLoss(group, DiskLoss::Bound(bound)));
            settle(wal, &mut self.disk);
        }
        self.stable = wal.last_stable();
        self.relocated |=
            wal.usage().segments > 0 && !self.disk.paths(Directory::Wal(fixture::WAL)).contains(&fixture::segment(1));
        wal.failure().is_none()
    }

    fn close(&mut self, wal: &mut Wal) -> bool {
        wal.close();
        settle(wal, &mut self.disk);
        assert!(wal.is_closed());
        wal.failure().is_none()
    }

    /// Checks that a failed log writes nothing more, and that no further batch becomes stable.
    fn stays_failed(&mut self, wal: &mut Wal) {
        let stable = wal.last_stable();
        wal.record_peer(NodeId(1), StoreId(1));
        wal.submit();
        wal.seal();
        while let Some((id, op)) = wal.poll_io() {
            assert!(matches!(op, IoOp::Read { .. } | IoOp::Open(_)), "{} after the failure", op.name());
            let result = self.disk.execute(op);
            wal.handle_io(id, result);
        }
        assert!(!wal.has_room() && wal.is_closed() && wal.is_idle());
        assert_eq!(wal.last_stable(), stable, "stable after the failure");
    }

    /// The next start finds everything that was stable, and nothing that was not recorded.
    fn check_recovery(&mut self) {
        self.disk.clear_faults();
        let (wal, _) = Wal::open(&mut self.disk, small(self.initialised), 9).unwrap();
        drop(wal);
        let (found, recovered) = state(&mut self.disk).unwrap();
        let same = |found: &GroupState, held: &GroupState| {
            found == held || (self.lost.contains(&held.group) && found.limit != DiskLoss::None)
        };
        let is = |last: u64| {
            let expected = self.model.state(BatchSeq(last));
            let all = found.groups.len() == expected.groups.len() && found.peers == expected.peers;
            all && found.groups.iter().zip(&expected.groups).all(|(found, held)| same(found, held))
        };
        let ends = (self.stable.0..=recovered.stats.last.0).rev();
        let end = ends.into_iter().find(|last| is(*last));
        assert!(end.is_some(), "not the log from {} on: {found:?}", self.stable);
    }
}

fn write(group: u64, term: u64, index: u64, bytes: usize) -> Step {
    let entries = vec![entry(term, index, &vec![7; bytes])];
    Step::Write { group: GroupId(group), hard_state: None, entries }
}

#[test]
fn failed_operation_stops_the_log_and_stable_batches_survive() {
    let mut intact = Run::default();
    assert!(!intact.simulate());
    intact.check_recovery();
    let operations = intact.disk.executed();
    assert!(intact.relocated && operations >= 500, "{operations}");
    let (mut failed, mut lost) = (0, 0);
    let targets = [(FaultTarget::Any, operations), (FaultTarget::Sync, 60), (FaultTarget::SyncDirectory, 60)];
    for (target, operations) in targets {
        for after in (0..operations).step_by(if cfg!(debug_assertions) { 7 } else { 1 }) {
            let mut run = Run::default();
            run.disk.inject_fault(target, after, EIO);
            failed += u64::from(run.simulate());
            lost += u64::from(!run.lost.is_empty());
            run.check_recovery();
        }
    }
    println!("{operations} operations, {failed} failed the log, {lost} lost something of a group");
    assert!(failed > 0 && lost == 0, "a transient read error must not lose data");
}

/// An unreadable sector loses only its batch, and affects only the groups in that batch. Startup still succeeds.
#[test]
fn unreadable_sector_loses_only_its_batch() {
    let mut disk = SimDisk::new();
    let mut model = Model::default();
    let (mut wal, _) = Wal::open(&mut disk, small(false), 1).unwrap();
    for group in [1, 2, 3] {
        model.record(&mut wal, Step::Create(GroupId(group)));
    }
    settle(&mut wal, &mut disk);
    for group in [1, 2, 3, 1, 3] {
        let last = model.now.groups[group as usize - 1].last().index.0;
        model.record(&mut wal, write(group, 1, last + 1, 5000));
        settle(&mut wal, &mut disk);
    }
    drop(wal);
    // The sector is in the batch of group 2, after the opening batch, the creations and the entry of group 1.
    disk.make_unreadable(fixture::segment(1), 6 * 4096 + 1000, 1);
    let (_, recovered) = Wal::open(&mut disk, small(true), 2).unwrap();
    assert!(recovered.damage.len() == 1 && recovered.damage[0].explained, "{:?}", recovered.damage);
    let limits: Vec<DiskLoss> = recovered.groups.iter().map(|group| group.limit).collect();
    let bound = DiskLoss::Bound(model.now.groups[1].last());
    assert_eq!(limits, [DiskLoss::None, bound, DiskLoss::None]);
}

/// The batch that restricted a replica is lost, and the replica has no later record. It must not be treated as healthy.
#[test]
fn restriction_survives_the_loss_of_the_batch_that_recorded_it() {
    let mut disk = SimDisk::new();
    let mut model = Model::default();
    let (mut wal, _) = Wal::open(&mut disk, small(false), 1).unwrap();
    let bound = LogPosition { index: LogIndex(1), term: Term(1) };
    for step in [Step::Create(GroupId(1)), write(1, 1, 1, 100), Step::DiskLoss(GroupId(1), DiskLoss::Bound(bound))] {
        model.record(&mut wal, step);
        settle(&mut wal, &mut disk);
    }
    wal.record_peer(NodeId(1), StoreId(1));
    settle(&mut wal, &mut disk);
    drop(wal);
    // After the two header blocks, the opening batch, the creation, the entry and the restriction take one block each.
    disk.make_unreadable(fixture::segment(1), 5 * 4096, 1);
    let (_, recovered) = Wal::open(&mut disk, small(true), 2).unwrap();
    assert!(recovered.damage.len() == 1 && recovered.groups[0].limit == DiskLoss::Amnesia, "{recovered:?}");
}

/// The disk has space for only a few segments. The log frees garbage, copies live records into the reserve, and resumes
/// automatically.
#[test]
fn full_disk_is_garbage_collected_using_the_reserve() {
    for segments in 4..7 {
        let mut disk = SimDisk::new();
        let mut model = Model::default();
        let config = |initialised| WalConfig { reserve_segments: 2, spare_segments: 8, ..small(initialised) };
        let (mut wal, _) = Wal::open(&mut disk, config(false), 1).unwrap();
        for group in [1, 2] {
            model.record(&mut wal, Step::Create(GroupId(group)));
        }
        settle(&mut wal, &mut disk);
        // Allow one extra segment for the small file that is reserved for startup.
        let capacity = (segments + 1) * fixture::SEGMENT_BYTES;
        disk.set_capacity(capacity);
        let (mut full, mut again) = (0, 0);
        for index in 1..160 {
            // One group is never compacted, the other always.
            let bytes = if index % 8 == 0 { 2000 } else { 100 };
            for step in
                [write(1, 1, index, bytes), write(2, 1, index, 30_000), Step::Compact(GroupId(2), LogIndex(index))]
            {
                let mut waits = 0;
                while !wal.has_room() {
                    settle(&mut wal, &mut disk);
                    waits += 1;
                    assert!(waits < 100, "{segments} segments, entry {index}: out of space, {:?}", wal.usage());
                }
                model.record(&mut wal, step);
            }
            // The log may recover before it has settled.
            wal.submit();
            while let Some((id, op)) = wal.poll_io() {
                wal.handle_io(id, disk.execute(op));
                full += u64::from(wal.is_full());
                wal.submit();
            }
            assert_eq!(wal.failure(), None, "{segments} segments");
            assert!(disk.used() <= capacity);
            again += u64::from(full > 0 && !wal.is_full());
        }
        println!("{segments} segments: full {full} times, not full {again} times after that");
        assert!(full > 0 && again > 0 && wal.is_idle(), "{segments}: {full} {again}");
        model.check(&mut disk, wal.last_stable());
        let (_, recovered) = Wal::open(&mut disk, config(true), 2).unwrap();
        assert!(recovered.damage.is_empty());
    }
}

/// The disk fills up either when a segment's file is created or while it is zero-filled. The partial file is removed,
/// and the segment is created once space is available.
#[test]
fn retry_creates_the_segment_once_space_is_available() {
    for beyond in [0, 100 << 10] {
        let mut disk = SimDisk::new();
        let (mut wal, _) = Wal::open(&mut disk, small(false), 1).unwrap();
        wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
        disk.set_capacity(disk.used() + beyond);
        let mut index = 0;
        while wal.is_idle() || index < 2 {
            index += 1;
            let entries = [entry(1, index, &[1; 50_000])];
            wal.record_group(GroupId(1), ReplicaId(1), None, (&entries, &[]));
            settle(&mut wal, &mut disk);
            assert!(index < 100);
        }
        assert!(wal.is_full() && wal.failure().is_none());
        let spares = disk.paths(Directory::Wal(fixture::WAL)).into_iter();
        let spares = spares.filter(|path| matches!(path.name, FileName::Spare(_))).count();
        assert_eq!(spares, 0, "the partial file is removed");
        wal.retry();
        settle(&mut wal, &mut disk);
        assert!(wal.is_full() && !wal.is_idle(), "the disk is still full");
        disk.set_capacity(u64::MAX);
        wal.retry();
        settle(&mut wal, &mut disk);
        assert!(!wal.is_full() && wal.is_idle());
        assert_eq!(state(&mut disk).unwrap().0.groups[0].entries.len() as u64, index);
    }
}

/// Moving groups before the cores run blocks on every batch. Nothing can free space in the meantime.
#[test]
fn blocking_call_fails_on_a_full_disk() {
    let mut disk = SimDisk::new();
    let mut model = Model::default();
    let (mut from, _) = Wal::open(&mut disk, small(false), 1).unwrap();
    model.record(&mut from, Step::Create(GroupId(1)));
    for index in 1..=20 {
        model.record(&mut from, write(1, 1, index, 30_000));
        settle(&mut from, &mut disk);
    }
    let (mut to, _) = Wal::open(&mut disk, WalConfig { wal: WalId(1), ..small(false) }, 2).unwrap();
    disk.set_capacity(disk.used());
    let groups = BTreeSet::from([GroupId(1)]);
    let WalError::Failed(failure) = move_groups(&mut disk, &mut from, &mut to, &groups).unwrap_err() else { panic!() };
    assert_eq!((failure.error.errno, failure.file.directory), (ENOSPC, Directory::Wal(WalId(1))));
}

#[test]
fn enospc_while_creating_a_segment_does_not_fail_the_log() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, small(false), 1).unwrap();
    // The next operation is the creation of the next segment's file.
    disk.inject_fault(FaultTarget::Any, 0, 28);
    settle(&mut wal, &mut disk);
    assert!(wal.is_full() && wal.failure().is_none());
    wal.retry();
    settle(&mut wal, &mut disk);
    assert!(!wal.is_full());
}

#[test]
fn startup_after_a_clean_shutdown_reads_only_the_checkpoint() {
    let mut run = Run::default();
    assert!(!run.simulate());
    let (wal, recovered) = Wal::open(&mut run.disk, small(true), 5).unwrap();
    let stats = recovered.stats;
    assert!(stats.clean && stats.checkpoint.is_some(), "{stats:?}");
    assert!(stats.batches <= 8 && stats.segments <= 2, "only the checkpoint is read: {stats:?}");
    // This time, the log is not shut down cleanly.
    drop(wal);
    let (_, recovered) = Wal::open(&mut run.disk, small(true), 6).unwrap();
    assert!(!recovered.stats.clean);
    run.check_recovery();
}

/// Nothing follows the batch that marks a clean shutdown, but startup still must not append there. Another process may
/// have been killed in the meantime with its first batch in flight, and left no trace.
#[test]
fn startup_after_a_clean_shutdown_uses_a_new_file() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, small(false), 1).unwrap();
    wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
    wal.close();
    while !wal.is_closed() {
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            // Do not let the log prepare the next segment.
            if matches!(op, IoOp::Write { .. }) {
                let result = disk.execute(op);
                wal.handle_io(id, result);
            }
        }
    }
    let (segment, content) = (wal.segment(), disk.content(wal.segment()).unwrap().to_vec());
    let (wal, recovered) = Wal::open(&mut disk, small(true), 2).unwrap();
    assert!(recovered.stats.clean && wal.segment() != segment);
    assert_eq!(disk.content(segment).unwrap(), content);
    assert_eq!(state(&mut disk).unwrap().0.groups.len(), 1);
}

/// Submits batches and completes operations asynchronously until no operation remains.
fn resume(wal: &mut Wal, disk: &mut SimDisk) {
    loop {
        wal.submit();
        let Some((id, op)) = wal.poll_io() else { return };
        disk.submit(id, op);
        let result = disk.complete(id);
        wal.handle_io(id, result);
    }
}

/// Large entries are recorded until the disk is full. The log must still accept many votes and shut down. Nothing is
/// lost, and repeated startups on the same disk find enough space.
#[test]
fn full_log_can_record_votes_shut_down_and_restart() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, small(false), 1).unwrap();
    wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
    resume(&mut wal, &mut disk);
    disk.set_capacity(disk.used());
    let mut index = 0;
    while wal.has_room() {
        index += 1;
        wal.record_group(GroupId(1), ReplicaId(1), None, (&[entry(1, index, &[1; 60_000])], &[]));
        resume(&mut wal, &mut disk);
        assert!(wal.is_idle() && index < 100, "every accepted record is written");
    }
    assert!(wal.is_full() && wal.is_confined() && !wal.awaits_room() && wal.failure().is_none());
    let vote = |wal: &mut Wal, disk: &mut SimDisk, term| {
        let voted = HardState { term: Term(term), vote: Some(ReplicaId(2)) };
        assert!(wal.has_room_for(0), "term {term}");
        wal.record_group(GroupId(1), ReplicaId(1), Some(voted), (&[], &[]));
        resume(wal, disk);
        assert!(wal.is_idle(), "term {term}");
    };
    (2..10).for_each(|term| vote(&mut wal, &mut disk, term));
    for start in 1..4 {
        wal.close();
        resume(&mut wal, &mut disk);
        assert!(wal.is_closed() && wal.failure().is_none());
        wal = Wal::open(&mut disk, small(true), 1 + start).unwrap().0;
        resume(&mut wal, &mut disk);
        assert!(wal.is_full(), "the disk is still full");
        wal.retry();
        resume(&mut wal, &mut disk);
        vote(&mut wal, &mut disk, 10 * start);
        let (held, _) = state(&mut disk).unwrap();
        assert_eq!((held.groups[0].entries.len() as u64, held.groups[0].hard_state.term), (index, Term(10 * start)));
    }
    disk.set_capacity(u64::MAX);
    wal.retry();
    resume(&mut wal, &mut disk);
    assert!(!wal.is_full() && wal.has_room());
}

/// Like [`resume`], but also writes seals. Panics if the log does not become idle within a generous number of
/// operations.
fn run_until_idle(wal: &mut Wal, disk: &mut SimDisk) {
    for _ in 0..20_000 {
        wal.submit();
        wal.seal();
        let Some((id, op)) = wal.poll_io() else { return };
        let result = disk.execute(op);
        wal.handle_io(id, result);
    }
    panic!("the log never becomes idle, {:?}", wal.usage());
}

/// Fills a disk that has space for `segments` more segments with the entries of two groups. Nothing is compacted yet.
fn fill_disk(segments: u64, kept: usize) -> (SimDisk, Model, Wal, LogIndex) {
    let (mut disk, mut model) = (SimDisk::new(), Model::default());
    let (mut wal, _) = Wal::open(&mut disk, small(false), 1).unwrap();
    (1..3).for_each(|group| model.record(&mut wal, Step::Create(GroupId(group))));
    run_until_idle(&mut wal, &mut disk);
    disk.set_capacity(disk.used() + segments * fixture::SEGMENT_BYTES);
    let mut index = 0;
    while wal.has_room() {
        index += 1;
        model.record(&mut wal, write(1, 1, index, 30_000));
        model.record(&mut wal, write(2, 1, index, kept));
        run_until_idle(&mut wal, &mut disk);
    }
    assert!(wal.is_full() && wal.failure().is_none());
    (disk, model, wal, LogIndex(index))
}

/// Rewriting a log that has only live records frees no space, so the log must not try.
#[test]
fn full_log_without_garbage_becomes_idle() {
    for segments in 1..6 {
        let (mut disk, model, mut wal, _) = fill_disk(segments, 100);
        let before = disk.executed();
        for _ in 0..20 {
            wal.retry();
            run_until_idle(&mut wal, &mut disk);
        }
        let executed = disk.executed() - before;
        assert!(executed < 200, "{segments} segments: {executed} operations without anything to do");
        model.check(&mut disk, wal.last_stable());
    }
}

/// After a startup on a full disk, the active segment has very little space. Compaction must still free space, by
/// rewriting the remaining live records as far as they fit.
#[test]
fn compaction_frees_space_after_a_startup_on_a_full_disk() {
    let mut full = 0;
    for (segments, kept) in [(2, 100), (2, 3000), (3, 100), (3, 3000), (5, 100), (5, 3000)] {
        let (mut disk, mut model, _, index) = fill_disk(segments, kept);
        disk.kill(&mut || 0);
        let mut wal = Wal::open(&mut disk, small(true), 2).unwrap().0;
        run_until_idle(&mut wal, &mut disk);
        full += u64::from(wal.is_confined());
        model.record(&mut wal, Step::Compact(GroupId(1), index));
        let mut looked = 0;
        while wal.is_full() || !wal.has_room() {
            run_until_idle(&mut wal, &mut disk);
            wal.retry();
            looked += 1;
            assert!(looked < 50, "{segments} segments, {kept} bytes per entry: still full, {:?}", wal.usage());
        }
        model.check(&mut disk, wal.last_stable());
    }
    assert!(full > 0);
}

/// The power failed while the reserve file for startup was being written. The file may have any length, but a segment
/// must consist of whole blocks.
#[test]
fn startup_on_a_full_disk_uses_whole_blocks_of_the_reserve() {
    let (mut disk, model, wal, _) = fill_disk(3, 100);
    disk.kill(&mut || 0);
    let files = disk.paths(Directory::Wal(fixture::WAL)).into_iter();
    let reserve = files.filter(|path| matches!(path.name, FileName::Spare(_))).max_by_key(|path| path.name).unwrap();
    disk.damage(reserve, |bytes| bytes.truncate(bytes.len() - 1024));
    disk.set_capacity(disk.used());
    let (wal, stable) = (Wal::open(&mut disk, small(true), 2).unwrap().0, wal.last_stable());
    assert!(wal.is_confined());
    disk.kill(&mut || 0);
    model.check(&mut disk, stable);
    Wal::open(&mut disk, small(true), 3).unwrap();
}

/// On a copy-on-write filesystem, a batch can run out of space although its blocks are allocated. This does not fail
/// the log. The batch is written when space is available, and is not stable before then.
#[test]
fn batch_is_written_again_once_space_is_available() {
    for depth in [1, 3] {
        let mut disk = SimDisk::new();
        disk.copy_on_write();
        let config = WalConfig { depth, ..small(false) };
        let (mut wal, _) = Wal::open(&mut disk, config, 1).unwrap();
        wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
        resume(&mut wal, &mut disk);
        let mut others = 0;
        for index in 1..=40 {
            // Another program uses up all free space and later frees it.
            disk.set_capacity(disk.used() + 4096);
            wal.record_group(GroupId(1), ReplicaId(1), None, (&[entry(1, index, &[1; 20_000])], &[]));
            let filling = wal.active_batch();
            resume(&mut wal, &mut disk);
            if wal.awaits_room() {
                others += 1;
                assert!(wal.is_full() && wal.last_stable() < filling && wal.failure().is_none());
                wal.retry();
                resume(&mut wal, &mut disk);
                assert!(wal.last_stable() < filling, "the disk is still full");
            }
            disk.set_capacity(u64::MAX);
            wal.retry();
            resume(&mut wal, &mut disk);
            assert!(wal.is_idle() && wal.last_stable() >= filling && !wal.is_full());
        }
        assert!(others > 0 && disk.fault_counts().full_rewrites > 0);
        assert_eq!(state(&mut disk).unwrap().0.groups[0].entries.len(), 40);
    }
}

/// A startup that restricts many replicas must need only the space for their records, because a full disk has little
/// more.
#[test]
fn startup_on_a_full_disk_can_restrict_many_replicas() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, small(false), 1).unwrap();
    (1..=150).for_each(|group| _ = wal.record_creation(GroupId(group), ReplicaId(1), &fixture::configuration()));
    for node in 0..5 {
        settle(&mut wal, &mut disk);
        wal.record_peer(NodeId(node), StoreId(1));
    }
    drop(wal);
    disk.damage(fixture::segment(1), |bytes| {
        let batches: Vec<usize> =
            (0..bytes.len()).step_by(4096).filter(|at| bytes[*at..].starts_with(b"RYBT")).collect();
        bytes[batches[2]..batches[4]].fill(0);
    });
    disk.set_capacity(disk.used() + (64 << 10));
    let (_, recovered) = Wal::open(&mut disk, small(true), 2).unwrap();
    let limited = recovered.groups.iter().filter(|group| group.limit == DiskLoss::Amnesia).count();
    assert_eq!((recovered.damage.len(), limited), (1, 150));
}

/// Without a free file descriptor, the log cannot create another segment. A shutdown must not wait for that segment.
#[test]
fn shutdown_does_not_wait_for_a_file_descriptor() {
    let mut disk = SimDisk::new();
    let (mut wal, _) = Wal::open(&mut disk, small(false), 1).unwrap();
    wal.record_creation(GroupId(1), ReplicaId(1), &fixture::configuration());
    let resume = |wal: &mut Wal, disk: &mut SimDisk| loop {
        wal.submit();
        let Some((id, op)) = wal.poll_io() else { return };
        let refused = IoError { operation: "create", errno: EMFILE };
        let result = if matches!(op, IoOp::Create(_)) { Err(refused) } else { disk.execute(op) };
        wal.handle_io(id, result);
    };
    let mut index = 0;
    while wal.is_idle() || index < 1 {
        index += 1;
        wal.record_group(GroupId(1), ReplicaId(1), None, (&[entry(1, index, &[1; 50_000])], &[]));
        resume(&mut wal, &mut disk);
    }
    assert!(wal.is_full() && wal.failure().is_none());
    wal.close();
    resume(&mut wal, &mut disk);
    assert!(wal.is_closed());
}
