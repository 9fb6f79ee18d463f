//! Background writes: how much the log zero-fills and rewrites, and that zeroes never reach a batch.

use raftyard_raft::{GroupId, LogIndex, LogPosition, ReplicaId, Term};
use raftyard_storage::io::{Disk, FileId, IoError, IoId, IoOp, IoOutput, WriteMode};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{StateChange, Wal, WalConfig};
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{config, entry, segment};
use std::ops::Range;

const GROUP: GroupId = GroupId(1);
const REPLICA: ReplicaId = ReplicaId(1);

/// A log with one group, and the writes that it has issued since it was opened.
struct Log {
    disk: SimDisk,
    wal: Wal,
    last: u64,
    /// The file and byte range of each write. The mode is `None` for zeroes.
    writes: Vec<(FileId, Range<u64>, Option<WriteMode>)>,
    /// The file of each separate fsync, and the number of writes before it.
    syncs: Vec<(FileId, usize)>,
}

impl Log {
    fn new(config: WalConfig) -> Log {
        let mut disk = SimDisk::new();
        let (mut wal, _) = Wal::open(&mut disk, config, 1).unwrap();
        wal.record_creation(GROUP, REPLICA, &fixture::configuration());
        Log { disk, wal, last: 0, writes: Vec::new(), syncs: Vec::new() }
    }

    /// A log that has just started its second segment, whose blocks are not written.
    fn in_blank_segment() -> Log {
        Log::in_blank_segment_with_depth(config(false).depth)
    }

    fn in_blank_segment_with_depth(depth: usize) -> Log {
        let mut log = Log::new(WalConfig { reserve_segments: 0, depth, ..config(false) });
        while log.wal.segment() == segment(1) {
            log.write(100);
        }
        log
    }

    fn record(&mut self, bytes: usize) {
        self.last += 1;
        self.wal.record_group(GROUP, REPLICA, None, (&[entry(1, self.last, &vec![7; bytes])], &[]));
    }

    fn write(&mut self, bytes: usize) {
        self.record(bytes);
        self.settle();
    }

    fn settle(&mut self) {
        while let Some((id, op)) = self.poll() {
            self.execute(id, op);
        }
    }

    fn poll(&mut self) -> Option<(IoId, IoOp)> {
        self.wal.submit();
        self.wal.poll_io()
    }

    fn execute(&mut self, id: IoId, op: IoOp) {
        match &op {
            IoOp::Write { file, offset, buffer, mode } => {
                self.writes.push((*file, *offset..offset + buffer.len() as u64, Some(*mode)));
            }
            IoOp::Zero { file, offset, len } => self.writes.push((*file, *offset..offset + len, None)),
            IoOp::Sync(file) => self.syncs.push((*file, self.writes.len())),
            _ => {}
        }
        let result = self.disk.execute(op);
        self.wal.handle_io(id, result);
    }

    /// Writes small batches until the log zero-fills a chunk. Returns that operation without executing it.
    fn hold_chunk(&mut self) -> (IoId, IoOp) {
        for _ in 0..20 {
            self.record(100);
            while let Some((id, op)) = self.poll() {
                if matches!(op, IoOp::Zero { .. }) {
                    return (id, op);
                }
                self.execute(id, op);
            }
        }
        panic!("the log does not zero-fill");
    }

    /// Writes small batches until the log fsyncs a chunk. Returns that operation without executing it.
    fn hold_sync(&mut self) -> IoId {
        (0..12).for_each(|_| self.write(100));
        let (id, chunk) = self.hold_chunk();
        self.execute(id, chunk);
        let Some((id, IoOp::Sync(_))) = self.poll() else { panic!("the idle log does not fsync the chunk") };
        id
    }

    /// Writes small batches with gaps that end while a chunk is in flight.
    fn write_with_short_gaps(&mut self, entries: u64) {
        while self.last < entries {
            self.record(100);
            while let Some((id, op)) = self.poll() {
                if matches!(op, IoOp::Zero { .. }) {
                    self.record(100);
                }
                self.execute(id, op);
            }
        }
    }

    /// Writes batches without a gap: each entry is recorded while the previous batch is in flight.
    fn write_without_gaps(&mut self, batches: usize, bytes: usize) {
        self.record(bytes);
        for _ in 0..batches {
            let in_flight: Vec<_> = std::iter::from_fn(|| self.poll()).collect();
            self.record(bytes);
            in_flight.into_iter().for_each(|(id, op)| self.execute(id, op));
        }
        self.settle();
    }

    /// Writes one-block batches without gaps until a write has appended zeroes. Returns that write without executing it.
    fn hold_batch_with_zeroes(&mut self) -> (IoId, IoOp) {
        self.record(100);
        for _ in 0..100 {
            let (id, op) = self.poll().expect("the log has a batch to write");
            if matches!(&op, IoOp::Write { offset: 8192.., buffer, .. } if buffer.len() > 4096) {
                return (id, op);
            }
            if matches!(op, IoOp::Write { offset: 8192.., .. }) {
                self.record(100);
            }
            self.execute(id, op);
        }
        panic!("the log appends no zeroes");
    }

    fn zeroed_bytes(&self) -> u64 {
        self.writes.iter().filter(|(.., mode)| mode.is_none()).map(|(_, range, _)| range.end - range.start).sum()
    }

    fn assert_all_entries_survive_a_crash(&mut self) {
        self.disk.crash(&mut || 1);
        assert_eq!(fixture::state(&mut self.disk).unwrap().0.groups[0].entries.len() as u64, self.last);
    }
}

#[test]
fn small_batches_are_written_to_zero_filled_blocks_and_nothing_else_is_zero_filled() {
    let linked = count_linked_fsyncs(|log| log.write_with_short_gaps(1000));
    assert!((20..50).contains(&linked), "{linked} batches with a linked fsync");
}

#[test]
fn batches_do_not_flush_the_zeroes_if_the_gaps_are_long() {
    let linked = count_linked_fsyncs(|log| (0..1000).for_each(|_| log.write(100)));
    assert!(linked < 5, "{linked} batches with a linked fsync");
}

/// Checks that a load of 1,000 small batches is written to zeroes that are durable. Returns how many batches had to fsync them.
fn count_linked_fsyncs(load: impl FnOnce(&mut Log)) -> u32 {
    let mut log =
        Log::new(WalConfig { spare_segments: 100, ..WalConfig::new(fixture::WAL).with_segment_bytes(1 << 20) });
    load(&mut log);
    assert!(log.zeroed_bytes() <= log.wal.batch_bytes(), "{} bytes of zeroes", log.zeroed_bytes());
    let (mut on_zeroes, mut linked) = (0, 0);
    for (at, (file, batch, mode)) in log.writes.iter().enumerate() {
        let in_file = || log.writes[..at].iter().enumerate().filter(|(_, (other, ..))| other == file);
        let chunk = in_file().rfind(|(_, (_, chunk, mode))| mode.is_none() && chunk.contains(&batch.start));
        let Some((chunk_at, (_, chunk, _))) = chunk else { continue };
        assert!(chunk.end - chunk.start <= 32 << 10, "{chunk:?}");
        let is_linked = |mode: &Option<WriteMode>| *mode == Some(WriteMode::LinkedSync);
        let synced = is_linked(mode)
            || in_file().any(|(at, (.., mode))| at > chunk_at && is_linked(mode))
            || log.syncs.iter().any(|(synced, writes)| synced == file && (chunk_at + 1..=at).contains(writes));
        assert!(synced || chunk.end - chunk.start == 4096, "no fsync covers the chunk at {chunk:?}");
        (on_zeroes, linked) = (on_zeroes + 1, linked + u32::from(is_linked(mode)));
    }
    // The first segment, which takes a quarter of the batches, was zero-filled when the log was opened.
    assert!(on_zeroes > 720, "{on_zeroes} batches on zeroes");
    log.assert_all_entries_survive_a_crash();
    linked
}

#[test]
fn batch_that_is_written_during_the_fsync_of_zeroes_is_stable_only_if_that_fsync_succeeds() {
    for errno in [None, Some(libc::EIO), Some(libc::ENOSPC)] {
        let mut log = Log::in_blank_segment();
        let (sync, stable) = (log.hold_sync(), log.wal.last_stable());
        log.writes.clear();
        log.write(100);
        assert!(!log.writes.is_empty() && log.wal.last_stable() == stable);
        log.wal.handle_io(sync, errno.map_or(Ok(IoOutput::Done), |errno| Err(IoError { operation: "sync", errno })));
        assert_eq!((log.wal.last_stable() == stable, log.wal.failure().is_some()), (errno.is_some(), errno.is_some()));
    }
}

#[test]
fn zeroes_are_not_fsynced_if_a_record_arrives_in_the_turn_in_which_they_complete() {
    let mut log = Log::in_blank_segment();
    (0..12).for_each(|_| log.write(100));
    let (id, chunk) = log.hold_chunk();
    log.execute(id, chunk);
    log.record(100);
    assert!(!std::iter::from_fn(|| log.poll()).any(|(_, op)| matches!(op, IoOp::Sync(_))));
}

#[test]
fn next_segment_and_shutdown_wait_for_the_fsync_of_zeroes() {
    for (depth, bytes) in [(1, 100), (1, 230_000), (2, 100), (2, 230_000)] {
        let mut log = Log::in_blank_segment_with_depth(depth);
        let sync = log.hold_sync();
        log.write(bytes);
        log.wal.close();
        log.settle();
        assert!(!log.wal.is_closed() && log.wal.segment() == segment(2));
        log.wal.handle_io(sync, Ok(IoOutput::Done));
        log.settle();
        assert!(log.wal.is_closed());
        log.assert_all_entries_survive_a_crash();
    }
}

#[test]
fn saturated_log_appends_zeroes_to_its_batches_and_needs_no_other_write() {
    let mut log =
        Log::new(WalConfig { reserve_segments: 0, ..WalConfig::new(fixture::WAL).with_segment_bytes(4 << 20) });
    while log.wal.segment() == segment(1) {
        log.write(100);
    }
    log.writes.clear();
    log.write_without_gaps(400, 100);
    // The log has noticed that it is saturated, and has used up the chunks that it wrote in the gaps.
    let later = &log.writes[log.writes.len() - 340..];
    assert!(later.iter().all(|(.., mode)| mode.is_some_and(|mode| mode != WriteMode::LinkedSync)), "{later:?}");
    let sizes = later.iter().map(|(_, range, _)| range.end - range.start);
    let long: Vec<u64> = sizes.filter(|bytes| *bytes > 4096).collect();
    assert!((19..=22).contains(&long.len()) && long.iter().all(|bytes| *bytes <= 68 << 10), "{long:?}");
    log.writes.clear();
    (0..150).for_each(|_| log.write(100));
    assert!(log.zeroed_bytes() >= 100 * 4096, "the log uses the gaps again");
    log.assert_all_entries_survive_a_crash();
}

#[test]
fn batch_waits_for_the_zeroes_that_are_appended_to_an_earlier_batch() {
    let mut log = Log::in_blank_segment_with_depth(2);
    let (id, first) = log.hold_batch_with_zeroes();
    log.write(100);
    log.execute(id, first);
    log.settle();
    assert!(log.wal.is_idle());
    log.assert_all_entries_survive_a_crash();
}

#[test]
fn batch_that_ran_out_of_space_is_written_again_without_its_zeroes() {
    let mut log = Log::in_blank_segment();
    let (id, IoOp::Write { offset, buffer, .. }) = log.hold_batch_with_zeroes() else { unreachable!() };
    log.wal.handle_io(id, Ok(IoOutput::NoRoom(buffer)));
    log.writes.clear();
    log.wal.retry();
    log.settle();
    assert_eq!(log.writes.first().map(|(_, range, _)| range.clone()), Some(offset..offset + 4096));
    log.write_without_gaps(20, 100);
    log.assert_all_entries_survive_a_crash();
}

#[test]
fn batches_above_32_kib_are_written_only_once_with_the_default_settings() {
    let mut log = Log::new(WalConfig::new(fixture::WAL).with_segment_bytes(1 << 20));
    (0..60).for_each(|_| log.write(40_000));
    let before = (log.zeroed_bytes(), log.wal.batch_bytes());
    (0..100).for_each(|_| log.write(40_000));
    let (zeroed, written) = (log.zeroed_bytes() - before.0, log.wal.batch_bytes() - before.1);
    assert!(zeroed < written / 20, "{zeroed} bytes of zeroes for {written} bytes of batches");
}

#[test]
fn large_or_volatile_batches_need_no_zero_filling() {
    for (mode, bytes) in [(WriteMode::Dsync, 60_000), (WriteMode::Volatile, 10_000)] {
        let mut log = Log::new(WalConfig { mode, ..config(false) });
        (0..30).for_each(|_| log.write(bytes));
        log.writes.clear();
        (0..60).for_each(|_| log.write(bytes));
        // Each step that allocates space zero-fills the last block of that space.
        let is_last_block = |range: &Range<u64>| range.end.is_power_of_two() && range.end - range.start == 4096;
        assert!(log.writes.iter().all(|(_, range, mode)| mode.is_some() || is_last_block(range)), "{mode:?}");
    }
}

#[test]
fn batch_waits_for_zeroes_in_flight_that_could_overwrite_it() {
    // The last size skips the chunk and starts the next segment.
    for bytes in [100, 20_000, 230_000] {
        let mut log = Log::in_blank_segment();
        let (id, chunk) = log.hold_chunk();
        let IoOp::Zero { offset, .. } = chunk else { unreachable!() };
        for _ in 0..64 {
            log.write(bytes);
            if !log.wal.is_idle() {
                break;
            }
        }
        assert!(!log.wal.is_idle() && log.wal.segment() == segment(2), "{bytes} bytes");
        assert!(log.writes.last().is_some_and(|(_, batch, _)| batch.end <= offset));
        log.execute(id, chunk);
        log.settle();
        assert!(log.wal.is_idle());
        log.assert_all_entries_survive_a_crash();
    }
}

#[test]
fn failed_zero_filling_stops_the_log_unless_the_disk_is_only_full() {
    for errno in [libc::EIO, libc::ENOSPC] {
        let mut log = Log::in_blank_segment();
        let (id, _) = log.hold_chunk();
        log.wal.handle_io(id, Err(IoError { operation: "zero", errno }));
        assert_eq!(log.wal.failure().is_some(), errno == libc::EIO);
        if errno == libc::ENOSPC {
            (0..100).for_each(|_| log.write(100));
            log.assert_all_entries_survive_a_crash();
        }
    }
}

/// Each batch is two thirds live data, as it is when many groups write small entries.
#[test]
fn log_that_is_compacted_regularly_is_neither_rewritten_nor_zero_filled() {
    const RETAINED: u64 = 1500;
    let mut log = Log::new(WalConfig { spare_segments: 1, ..config(false) });
    let mut before = 0;
    for round in 0..3 * RETAINED {
        if round == 2 * RETAINED {
            log.writes.clear();
            before = log.wal.batch_bytes();
        }
        if log.last > RETAINED && log.last.is_multiple_of(20) {
            let base = LogPosition { index: LogIndex(log.last - RETAINED), term: Term(1) };
            let base = Some((base, fixture::configuration(), LogIndex(0)));
            log.wal.record_state(GROUP, REPLICA, StateChange { base, ..StateChange::default() });
        }
        log.write(2500);
    }
    let written = log.wal.batch_bytes() - before + log.zeroed_bytes();
    assert!(written <= RETAINED * 4096 * 12 / 10, "{written} bytes, {} of them zeroes", log.zeroed_bytes());
    let index_bytes = log.wal.index_bytes();
    assert!((24 * RETAINED..40 * RETAINED).contains(&index_bytes), "{index_bytes}");
}

#[test]
fn a_device_that_does_not_allocate_gaps_gets_files_without_holes() {
    /// Checks that no zero-filling starts beyond the end of its file.
    struct Plain(SimDisk, std::collections::HashMap<FileId, u64>);

    impl Disk for Plain {
        fn execute(&mut self, op: IoOp) -> raftyard_storage::io::IoResult {
            if let IoOp::Zero { file, offset, len } = op {
                let end = self.1.entry(file).or_default();
                assert_eq!(offset, *end);
                *end += len;
            }
            self.0.execute(op)
        }
    }

    let (mut disk, mut model) = (Plain(SimDisk::new(), Default::default()), fixture::Model::default());
    let (mut wal, _) = fixture::open(&mut disk, false).unwrap();
    let group = raftyard_raft::GroupId(1);
    model.record(&mut wal, fixture::Step::Create(group));
    for index in 1..=40 {
        let entries = vec![fixture::entry(1, index, &[7; 16_000])];
        model.record(&mut wal, fixture::Step::Write { group, hard_state: None, entries });
        fixture::settle(&mut wal, &mut disk);
    }
    assert!(disk.1.len() >= 4, "segments and reserve files were prepared while the log ran");
    assert_eq!(fixture::state(&mut disk).unwrap().0, model.now);
}
