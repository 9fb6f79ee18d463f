//! Tests the real device, and a log on top of it, on the filesystem of the target directory.

use raftyard_raft::GroupId;
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::device::{IoDriver, UringDisk, probe};
use raftyard_storage::io::{
    BLOCK_BYTES, Directory, Disk, FileName, FilePath, IoId, IoOp, IoOutput, IoResult, SegmentNumber, WalId, WriteMode,
};
use raftyard_storage::manifest::{ClusterId, Manifest};
use raftyard_storage::wal::{StoreId, Wal, WalConfig};
use raftyard_testkit::Rng;
use raftyard_testkit::wal as fixture;
use raftyard_testkit::wal::{Model, config};
use std::collections::BTreeMap;
use std::io::Read as _;
use std::os::fd::{AsFd as _, FromRawFd as _};

/// Avoids /tmp, which may be on a filesystem without direct I/O.
fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn device(directory: &tempfile::TempDir) -> UringDisk {
    UringDisk::open_with(directory.path().to_owned(), 16, IoDriver::for_this_host()).unwrap()
}

fn file(output: IoOutput) -> raftyard_storage::io::FileId {
    match output {
        IoOutput::File { file, .. } => file,
        other => panic!("{other:?}"),
    }
}

#[test]
fn io_uring_probe_succeeds() {
    // The check for io_uring uses the probe. It fails this test in CI if the probe rejects a suitable host.
    if !raftyard_testkit::skip_without_io_uring() {
        probe().unwrap();
    }
}

#[test]
fn real_and_simulated_disks_return_the_same_results() {
    let directory = directory();
    let mut disks: [Box<dyn Disk>; 2] = [Box::new(device(&directory)), Box::new(raftyard_storage::sim::SimDisk::new())];
    let answers: Vec<Vec<String>> = disks.iter_mut().map(|disk| script(disk.as_mut())).collect();
    for (real, simulated) in answers[0].iter().zip(&answers[1]) {
        assert_eq!(real, simulated);
    }
    assert_eq!(answers[0].len(), answers[1].len());
}

#[test]
fn device_reports_its_free_space() {
    let directory = directory();
    let free = device(&directory).free_bytes().expect("a disk filesystem reports its free space");
    assert!(free > 1 << 20 && free < 1 << 50, "{free}");
}

#[test]
fn the_free_space_of_the_root_directory_does_not_count_for_a_log_on_another_filesystem() {
    let directory = directory();
    // This filesystem reports no free space, so any number would come from the root directory.
    std::os::unix::fs::symlink("/proc", directory.path().join("wal-0")).unwrap();
    let mut disk = device(&directory);
    // The operation opens the directory, whether or not the filesystem supports fsync.
    let _ = disk.execute(IoOp::SyncDirectory(Directory::Wal(WalId(0))));
    assert_eq!(disk.free_bytes(), None);
}

/// The log relies on this to learn of a full disk before it needs the space.
#[test]
fn zeroing_beyond_the_end_of_a_file_allocates_the_blocks_before_the_zeroes() {
    let directory = directory();
    let mut disk = device(&directory);
    let path = FilePath { directory: Directory::Root, name: FileName::Spare(SegmentNumber(1)) };
    let file = file(disk.execute(IoOp::Create(path)).unwrap());
    disk.execute(IoOp::Zero { file, offset: 1 << 20, len: BLOCK_BYTES as u64 }).unwrap();
    disk.execute(IoOp::Sync(file)).unwrap();
    let path = directory.path().join(path.to_string());
    assert!(std::fs::read(&path).unwrap() == vec![0; (1 << 20) + BLOCK_BYTES]);
    assert!(std::os::unix::fs::MetadataExt::blocks(&path.metadata().unwrap()) * 512 > 1 << 20);
}

fn script(disk: &mut dyn Disk) -> Vec<String> {
    let wal = Directory::Wal(fixture::WAL);
    let spare = FilePath { directory: wal, name: FileName::Spare(SegmentNumber(1)) };
    let mut answers = Vec::new();
    let mut run = |op: IoOp| {
        let name = op.name();
        let result = disk.execute(op);
        answers.push(match &result {
            Ok(IoOutput::Buffer(buffer)) => format!("{name}: {} {:x}", buffer.len(), crc32c::crc32c(buffer)),
            Ok(IoOutput::File { len, .. }) => format!("{name}: file of {len}"),
            other => format!("{name}: {other:?}"),
        });
        result
    };
    run(IoOp::List(wal)).unwrap_err();
    run(IoOp::Open(spare)).unwrap_err();
    for _ in 0..2 {
        run(IoOp::MakeDirectory(wal)).unwrap();
    }
    run(IoOp::SyncDirectory(Directory::Root)).unwrap();
    let id = file(run(IoOp::Create(spare)).unwrap());
    run(IoOp::Create(spare)).unwrap_err();
    run(IoOp::Zero { file: id, offset: 0, len: 700 << 10 }).unwrap();
    run(IoOp::Sync(id)).unwrap();
    for (block, mode) in [(1, WriteMode::Dsync), (7, WriteMode::LinkedSync), (9, WriteMode::Volatile)] {
        let mut buffer = AlignedBuf::zeroed(2 * BLOCK_BYTES);
        buffer.fill(block);
        run(IoOp::Write { file: id, offset: u64::from(block) * BLOCK_BYTES as u64, buffer, mode }).unwrap();
    }
    for offset in [0, 172 * BLOCK_BYTES as u64, 1 << 20] {
        run(IoOp::Read { file: id, offset, buffer: AlignedBuf::zeroed(16 * BLOCK_BYTES) }).unwrap();
    }
    run(IoOp::Rename { from: spare, to: fixture::segment(1) }).unwrap();
    run(IoOp::Rename { from: spare, to: fixture::segment(1) }).unwrap_err();
    run(IoOp::SyncDirectory(wal)).unwrap();
    run(IoOp::List(wal)).unwrap();
    run(IoOp::Close(id)).unwrap();
    run(IoOp::Close(id)).unwrap_err();
    run(IoOp::Sync(id)).unwrap_err();
    run(IoOp::Open(fixture::segment(1))).unwrap();
    run(IoOp::Remove(fixture::segment(1))).unwrap();
    run(IoOp::Remove(fixture::segment(1))).unwrap_err();
    run(IoOp::List(wal)).unwrap();
    answers
}

#[test]
fn log_is_recovered_in_every_write_mode() {
    for (mode, depth) in [(WriteMode::Dsync, 1), (WriteMode::LinkedSync, 2), (WriteMode::Volatile, 4)] {
        let directory = directory();
        let config = |initialised| WalConfig { mode, depth, ..config(initialised) };
        let mut model = Model::default();
        let mut random = Rng::new(5);
        let mut disk = device(&directory);
        let (mut wal, _) = Wal::open(&mut disk, config(false), 7).unwrap();
        for _ in 0..200 {
            let step = model.next_step(&mut random, 5000);
            while !wal.has_room() {
                run(&mut wal, &mut disk, false);
            }
            model.record(&mut wal, step);
            run(&mut wal, &mut disk, false);
        }
        run(&mut wal, &mut disk, true);
        let stable = wal.last_stable();
        drop(disk);
        let mut disk = device(&directory);
        let (_, recovered) = Wal::open(&mut disk, config(true), 8).unwrap();
        model.check(&mut disk, stable);

        // Recovery starts at the last checkpoint, whose position depends on the speed of the disk.
        let stats = recovered.stats;
        let skipped = stats.checkpoint.map_or(0, |checkpoint| checkpoint.segment.0 - stats.first_segment.0);
        assert!(skipped + stats.segments as u64 > 2, "the log must span several segments: {stats:?}");
    }
}

/// Runs one turn as a core does: submits the batch, issues the operations and handles completions. With `to_the_end`,
/// repeats until all batches are stable.
fn run(wal: &mut Wal, disk: &mut UringDisk, to_the_end: bool) {
    loop {
        wal.submit();
        while let Some((id, op)) = wal.poll_io() {
            disk.submit(id, op);
        }
        disk.flush().unwrap();
        disk.completions(|id, result| wal.handle_io(id, result)).unwrap();
        assert!(wal.failure().is_none(), "{:?}", wal.failure());
        if !to_the_end || (wal.is_idle() && disk.in_flight() == 0) {
            return;
        }
    }
}

#[test]
fn operations_beyond_the_ring_capacity_complete_once_and_signal_the_eventfd() {
    let directory = directory();
    let mut disk = device(&directory);
    // SAFETY: `eventfd` returns either -1 or a new descriptor that nothing else owns.
    let eventfd = unsafe { std::os::fd::OwnedFd::from_raw_fd(libc::eventfd(0, libc::EFD_CLOEXEC)) };
    disk.register_eventfd(eventfd.as_fd()).unwrap();
    let spare = FilePath { directory: Directory::Root, name: FileName::Spare(SegmentNumber(1)) };
    let id = file(disk.execute(IoOp::Create(spare)).unwrap());
    let mut seen = BTreeMap::new();
    for n in 0..100 {
        let mut buffer = AlignedBuf::zeroed(BLOCK_BYTES);
        buffer.fill(n);
        let offset = u64::from(n) * BLOCK_BYTES as u64;
        disk.submit(IoId(u64::from(n)), IoOp::Write { file: id, offset, buffer, mode: WriteMode::LinkedSync });
    }
    disk.flush().unwrap();
    let mut counter = std::fs::File::from(eventfd);
    while disk.in_flight() > 0 {
        // Blocks until a completion was counted.
        counter.read_exact(&mut [0; 8]).unwrap();
        disk.completions(|id, result| *seen.entry(id).or_insert(0) += i32::from(result.is_ok())).unwrap();
    }
    assert_eq!(seen.len(), 100);
    assert!(seen.values().all(|times| *times == 1));
    let buffer = AlignedBuf::zeroed(100 * BLOCK_BYTES);
    let IoOutput::Buffer(read) = disk.execute(IoOp::Read { file: id, offset: 0, buffer }).unwrap() else { panic!() };
    assert!(read.chunks(BLOCK_BYTES).enumerate().all(|(n, block)| block.iter().all(|b| usize::from(*b) == n)));
}

#[test]
fn dropping_the_device_waits_for_operations_in_flight() {
    let directory = directory();
    let spare = FilePath { directory: Directory::Root, name: FileName::Spare(SegmentNumber(1)) };
    let mut disk = device(&directory);
    let id = file(disk.execute(IoOp::Create(spare)).unwrap());
    for n in 0..6u64 {
        let mut buffer = AlignedBuf::zeroed(64 << 10);
        buffer.fill(1);
        disk.submit(IoId(n), IoOp::Write { file: id, offset: n * (64 << 10), buffer, mode: WriteMode::Dsync });
    }
    drop(disk);
    let bytes = std::fs::read(directory.path().join("spare-0000000000000001.wal")).unwrap();
    assert!(bytes.len() == 6 * (64 << 10) && bytes.iter().all(|b| *b == 1));
}

#[test]
fn manifest_round_trips() {
    let directory = directory();
    let manifest = Manifest {
        node: raftyard_raft::NodeId(1),
        cluster: ClusterId(2),
        store: StoreId(3),
        wals: vec![fixture::WAL],
        forgetful: false,
        unsettled: false,
    };
    let mut disk = device(&directory);
    assert_eq!(Manifest::load(&mut disk), Ok(None));
    manifest.create(&mut disk).unwrap();
    assert_eq!(Manifest::load(&mut device(&directory)), Ok(Some(manifest)));
}

#[test]
fn entry_of_the_maximum_size_is_recovered() {
    let directory = directory();
    let mut disk = device(&directory);
    let config = WalConfig::new(fixture::WAL);
    let (mut wal, _) = Wal::open(&mut disk, config.clone(), 7).unwrap();
    wal.record_creation(GroupId(1), raftyard_raft::ReplicaId(1), &fixture::configuration());
    let entries = [fixture::entry(1, 1, &vec![5; config.entry_bytes_max])];
    wal.record_group(GroupId(1), raftyard_raft::ReplicaId(1), None, (&entries, &[]));
    run(&mut wal, &mut disk, true);
    let config = WalConfig { initialised: true, ..config };
    let (wal, _) = Wal::open(&mut disk, config, 8).unwrap();
    assert_eq!(wal.load(&mut disk).unwrap()[&GroupId(1)], entries);
}

/// The device registers reused buffers with the kernel. A write must use a buffer's current contents even if the buffer
/// was grown, replaced, evicted from the table or passed to another device.
#[test]
fn reused_buffer_is_written_with_its_current_contents() {
    let directories = [directory(), directory()];
    let mut disks = directories.each_ref().map(device);
    let path = FilePath { directory: Directory::Root, name: FileName::Spare(SegmentNumber(1)) };
    let files = disks.each_mut().map(|disk| file(disk.execute(IoOp::Create(path)).unwrap()));
    let mut random = Rng::new(5);
    let mut buffers: Vec<AlignedBuf> = (0..12).map(|_| AlignedBuf::zeroed(BLOCK_BYTES)).collect();
    for round in 0..2000_u32 {
        let (at, disk) = (random.below(12) as usize, usize::from(random.below(8) == 0));
        let mut buffer = std::mem::take(&mut buffers[at]);
        if random.below(20) == 0 {
            buffer = AlignedBuf::new();
        }
        buffer.clear();
        let blocks = if random.below(10) == 0 { 1 + random.below(40) } else { 1 };
        buffer.resize(blocks as usize * BLOCK_BYTES);
        buffer.chunks_mut(4).for_each(|bytes| bytes.copy_from_slice(&round.to_le_bytes()));
        let written = crc32c::crc32c(&buffer);
        let (file, offset, len) = (files[disk], random.below(4) * BLOCK_BYTES as u64, buffer.len());
        let write = IoOp::Write { file, offset, buffer, mode: WriteMode::Adaptive };
        let Ok(IoOutput::Buffer(buffer)) = disks[disk].execute(write) else { panic!("a write gives back its buffer") };
        buffers[at] = buffer;
        let read = IoOp::Read { file, offset, buffer: AlignedBuf::zeroed(len) };
        let Ok(IoOutput::Buffer(read)) = disks[disk].execute(read) else { panic!("a read gives back its buffer") };
        assert_eq!(crc32c::crc32c(&read), written, "round {round}");
    }
}

/// Submits the operations together, and returns their results in the same order.
fn run_together(disk: &mut UringDisk, ops: Vec<IoOp>) -> Vec<IoResult> {
    let mut ended = BTreeMap::new();
    for (number, op) in ops.into_iter().enumerate() {
        disk.submit(IoId(number as u64), op);
    }
    while disk.in_flight() > 0 {
        disk.wait().unwrap();
        disk.completions(|id, result| drop(ended.insert(id, result))).unwrap();
    }
    ended.into_values().collect()
}

/// Only a few buffers can be registered. Registering a buffer evicts another buffer, which a queued write in the same
/// submission may still refer to.
#[test]
fn registered_buffer_is_not_evicted_while_its_write_is_queued() {
    let directory = directory();
    let mut disk = device(&directory);
    let path = FilePath { directory: Directory::Root, name: FileName::Spare(SegmentNumber(1)) };
    let id = file(disk.execute(IoOp::Create(path)).unwrap());
    let write = |(number, buffer)| {
        let offset = number as u64 * BLOCK_BYTES as u64;
        IoOp::Write { file: id, offset, buffer, mode: WriteMode::Dsync }
    };
    let mut buffers: Vec<AlignedBuf> = (0..6).map(|_| AlignedBuf::zeroed(BLOCK_BYTES)).collect();
    for known in [5, 6, 6, 6, 6] {
        let rest = buffers.split_off(known);
        let ended = run_together(&mut disk, buffers.into_iter().enumerate().map(write).collect());
        let written = ended.into_iter().map(|result| match result {
            Ok(IoOutput::Buffer(buffer)) => buffer,
            other => panic!("{other:?}"),
        });
        buffers = written.chain(rest).collect();
    }
}

/// The kernel reuses a descriptor as soon as it is closed, but a multi-step operation uses its descriptor in every
/// step. After an early close, the remaining writes and the fsync would go to another file.
#[test]
fn close_waits_for_operations_in_flight_on_the_file() {
    let directory = directory();
    let mut disk = device(&directory);
    let path = |n| FilePath { directory: Directory::Root, name: FileName::Spare(SegmentNumber(n)) };
    let id = file(disk.execute(IoOp::Create(path(1))).unwrap());
    let buffer = AlignedBuf::zeroed(BLOCK_BYTES);
    let ops = vec![
        IoOp::Write { file: id, offset: 0, buffer, mode: WriteMode::LinkedSync },
        IoOp::Zero { file: id, offset: 0, len: 12 << 20 },
        IoOp::Close(id),
        IoOp::Create(path(2)),
    ];
    let ended = run_together(&mut disk, ops);
    assert!(ended.iter().all(Result::is_ok), "{ended:?}");
    let len = |n| std::fs::metadata(directory.path().join(path(n).to_string())).unwrap().len();
    assert_eq!((len(1), len(2)), (12 << 20, 0));
    assert_eq!(disk.execute(IoOp::Sync(id)).unwrap_err().errno, libc::EBADF);
}
