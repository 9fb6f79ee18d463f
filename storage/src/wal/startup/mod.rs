//! Opens a log, and makes the decisions of recovery durable before any replica responds to a message. This code blocks,
//! and runs before the core starts.
//!
//! After a crash at any step, the log can be opened again. Recovered data may have come from a cache that a power
//! failure would lose, so it is fsynced before it is used. A new segment is then created. Its header records where the
//! log was truncated, so the data after that point never comes back. Finally, `tail` rewrites the last batches, which
//! an earlier failed fsync may have left only in a cache.
//!
//! A process writes new data only to files that it created. If an earlier process was killed with a
//! write in flight, the kernel may complete that write at any later time, regardless of the file's contents by then.
//! Removing the file is safe: the write keeps the file alive, so its blocks are not reused before the write completes.
//! The rule also applies after a clean shutdown, because a later process may have been killed with its first write in
//! flight and left no trace.

mod tail;

use crate::aligned::AlignedBuf;
use crate::format::batch::{self, BATCH_HEADER_BYTES, BatchHeader};
use crate::format::echo::{ECHO_BYTES, Echo};
use crate::format::segment::{BATCHES_OFFSET, PreviousSegment, SegmentHeader};
use crate::format::{BatchSeq, FORMAT_VERSION, Writer};
use crate::io::{
    BLOCK_BYTES, Directory, Disk, FileId, FileName, FilePath, IoError, IoOp, IoOutput, SegmentNumber, WalId, WriteMode,
};
use crate::marker;
use crate::seed::salt;
use crate::wal::batch::ActiveBatch;
use crate::wal::checkpoint::Checkpoints;
use crate::wal::config::WalConfig;
use crate::wal::error::{Place, WalError, is_out_of_space};
use crate::wal::files::{Files, Handle, OPENING_RESERVE, Preparation, opening_reserve_bytes};
use crate::wal::index::Index;
use crate::wal::reader::{execute, open_file};
use crate::wal::recovery::{LogEnd, Reading, Recovered, list, read};
use crate::wal::segments::ActiveSegment;
use tail::Tail;

const ENOENT: i32 = 2;
/// Nothing else runs while a log is being opened, so its first segment is zero-filled in large chunks.
const OPENING_ZERO_CHUNK_BYTES: u64 = 1 << 20;
/// The length of the segment that startup creates, unless space is scarce or the configured length is smaller.
const OPENING_BYTES_MAX: u64 = 4 << 20;
/// The minimum space after the opening batch. It holds the votes and promises of replicas until disk space is freed.
const OPENING_SPACE_BYTES: u64 = 32 << 10;

/// A freshly opened log.
pub(crate) struct Opened {
    pub(super) segment: ActiveSegment,
    /// The batch after the opening batch.
    pub(super) batch: ActiveBatch,
    /// The opening batch.
    pub(super) last: BatchSeq,
    pub(super) index: Index,
    pub(super) files: Files,
    pub(super) checkpoints: Checkpoints,
    pub(super) recovered: Recovered,
    /// Whether recovery added or tightened the restriction of any replica.
    pub(super) limited: bool,
    /// Whether the segment was shortened for lack of disk space.
    pub(super) short: bool,
}

pub(crate) fn open(disk: &mut dyn Disk, config: &WalConfig, seed: u64) -> Result<Opened, WalError> {
    config.check()?;
    ensure_directory(disk, config)?;
    let reading = read(disk, config.wal)?;
    check_presence(config, &reading)?;
    for number in &reading.read {
        sync_segment(disk, FilePath::segment(config.wal, *number))?;
    }
    let first = reading.first.max(SegmentNumber(1));
    let echoes = echoes(&reading);
    let tail = Tail::read(disk, config, &reading)?;
    let (header, file) = begin(disk, config, &reading, seed, echoes.len())?;
    tail.rewrite(disk)?;
    let opening = Opening { header, file, end: reading.end, first, echoes };
    let (offset, checksum) = write_opening(disk, &opening)?;
    let files = sort_files(disk, config, &reading, &opening)?;
    let last = opening.sequence();
    Ok(Opened {
        segment: ActiveSegment::new(&header, file, offset),
        batch: ActiveBatch::after(last, checksum),
        last,
        files,
        checkpoints: Checkpoints::new(reading.checkpoints(), reading.recovered.stats.bytes),
        limited: !reading.limited.is_empty(),
        short: opening.is_short(config),
        index: reading.index,
        recovered: reading.recovered,
    })
}

/// Returns the echoes of the last kept batch. Returns none if later batches are lost, because the next recovery would
/// mistake them for echoes of a lost batch.
fn echoes(reading: &Reading) -> Vec<Echo> {
    if reading.end.is_none_or(|end| end.lost) {
        return Vec::new();
    }
    let mut touched = reading.touched.clone();
    touched.sort_unstable();
    touched.dedup();
    touched.iter().map(|(group, replica)| reading.index.echo(*group, *replica)).collect()
}

/// Creates the directory of a log that no manifest lists yet, and fsyncs its parent. The fsync is needed even if the
/// directory exists, because an earlier startup may have been killed between the two steps.
fn ensure_directory(disk: &mut dyn Disk, config: &WalConfig) -> Result<(), WalError> {
    let directory = Directory::Wal(config.wal);
    if config.initialised {
        return match disk.execute(IoOp::List(directory)) {
            Ok(_) => Ok(()),
            Err(error) if error.errno == ENOENT => Err(WalError::Missing { wal: config.wal }),
            Err(error) => Err(WalError::Io { place: Place::Directory(directory), error }),
        };
    }
    execute(disk, Place::Directory(directory), IoOp::MakeDirectory(directory))?;
    execute(disk, Place::Directory(Directory::Root), IoOp::SyncDirectory(Directory::Root)).map(drop)
}

/// Checks the log against the manifest. A log that the manifest does not list must have no records. A listed log must
/// have a batch, because its first opening batch was durable before the manifest was written.
fn check_presence(config: &WalConfig, reading: &Reading) -> Result<(), WalError> {
    if config.initialised && reading.end.is_none() {
        let segment = reading.files.iter().find_map(|(name, _)| name.segment());
        let number = segment.ok_or(WalError::Missing { wal: config.wal })?;
        let file = FilePath::segment(config.wal, number);
        return Err(WalError::Damaged { file, offset: BATCHES_OFFSET, sequence: BatchSeq(1) });
    }
    if !config.initialised && reading.holds_records {
        return Err(WalError::ManifestLost { wal: config.wal });
    }
    Ok(())
}

fn sync_segment(disk: &mut dyn Disk, path: FilePath) -> Result<(), WalError> {
    let place = Place::File(path);
    let (file, _) = open_file(disk, path)?;
    execute(disk, place, IoOp::Sync(file))?;
    execute(disk, place, IoOp::Close(file)).map(drop)
}

/// Creates a segment in a new file that continues the log from its end. The segment is short, so that startup does not
/// wait long for zero-filling. The next segment is prepared while the log runs. On a full disk, the segment is as short
/// as possible, and expendable files are removed to free space for it.
fn begin(
    disk: &mut dyn Disk,
    config: &WalConfig,
    reading: &Reading,
    seed: u64,
    echoes: usize,
) -> Result<(SegmentHeader, FileId), WalError> {
    let header = opening_header(config, reading, seed)?;
    let opening_batch = (BATCH_HEADER_BYTES + echoes * ECHO_BYTES).next_multiple_of(BLOCK_BYTES) as u64;
    let least = BATCHES_OFFSET + opening_batch + OPENING_SPACE_BYTES;
    let reserve = reading.files.iter().find(|(name, _)| *name == FileName::Spare(OPENING_RESERVE));
    // After a power failure the file may have any length.
    let reserve = reserve.map_or(0, |(_, bytes)| bytes.next_multiple_of(2 * BLOCK_BYTES as u64));
    let mut marked = marker::find(&reading.files);
    let mut no_space = None;
    for stage in [Removable::Always, Removable::Reserve, Removable::AfterTheEnd] {
        if stage == Removable::AfterTheEnd {
            retract_marker(disk, config, reading, &mut marked)?;
        }
        stage.remove(disk, config, reading)?;
        // Leave space for the next startup, both on an almost full disk and when using the reserve. Half of the reserve
        // is enough to rewrite a few records and free segments.
        let scarce = disk.free_bytes().filter(|free| *free < OPENING_BYTES_MAX + opening_reserve_bytes(config));
        let wanted = match (stage, scarce) {
            (Removable::Always, Some(free)) => (reserve.min(free) / 2).next_multiple_of(BLOCK_BYTES as u64),
            (Removable::Always, None) => OPENING_BYTES_MAX,
            (Removable::Reserve | Removable::AfterTheEnd, _) => reserve / 2,
        };
        // The last kept batch may have touched more groups than the current settings allow.
        let usual = config.segment_bytes.max(least);
        let mut segment_bytes = usual.min(wanted.max(least.next_power_of_two()));
        while segment_bytes >= least {
            match make_segment(disk, SegmentHeader { segment_bytes, ..header }, &mut marked)? {
                Ok(made) => return Ok(made),
                Err(error) => no_space = Some(error),
            }
            segment_bytes = (segment_bytes / 4).next_multiple_of(BLOCK_BYTES as u64);
        }
    }
    let place = Place::File(FilePath::segment(config.wal, header.number));
    Err(WalError::Io { place, error: no_space.expect("a segment is longer than a batch, so one was tried") })
}

/// Returns the header of the new segment. Its number is higher than that of every segment file, including files that
/// are not part of the log.
fn opening_header(config: &WalConfig, reading: &Reading, seed: u64) -> Result<SegmentHeader, WalError> {
    let highest = reading.files.iter().filter_map(|(name, _)| name.segment()).max();
    let exhausted = WalError::Exhausted { wal: config.wal };
    let number = highest.map_or(0, |number| number.0).checked_add(1);
    let number = number.filter(|n| *n < u64::from(u32::MAX / 2)).ok_or(exhausted)?;
    Ok(SegmentHeader {
        version: FORMAT_VERSION,
        wal: config.wal,
        number: SegmentNumber(number),
        segment_bytes: config.segment_bytes,
        salt: salt(seed, number),
        previous: reading.end.map(|end| PreviousSegment { number: end.segment, end: end.offset }),
        // All kept batches have already been fsynced.
        durable_upto: reading.end.map_or(BatchSeq(0), |end| end.sequence),
        first: if reading.end.is_some() { reading.first.max(SegmentNumber(1)) } else { SegmentNumber(number) },
        checkpoints: reading.checkpoints(),
        writer: Writer::this(),
    })
}

/// The files that startup may remove to free space for its new segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Removable {
    /// Files that are not part of the log: spare files, and segments before the log's first one.
    Always,
    /// The file that holds space for a startup on a full disk.
    Reserve,
    /// Segments after the end of the log, which contain none of its batches. Their headers may be the only evidence of
    /// which batches were durable. They are therefore removed only as a last resort, and never if batches were lost at
    /// the end of the log.
    AfterTheEnd,
}

impl Removable {
    fn remove(self, disk: &mut dyn Disk, config: &WalConfig, reading: &Reading) -> Result<(), WalError> {
        for (name, _) in &reading.files {
            let is_removable = match (self, name) {
                (Removable::Always, FileName::Spare(number)) => *number != OPENING_RESERVE,
                (Removable::Always, FileName::Segment(number)) => *number < reading.first,
                (Removable::Reserve, FileName::Spare(number)) => *number == OPENING_RESERVE,
                (Removable::AfterTheEnd, FileName::Segment(number)) => {
                    reading.end.is_some_and(|end| !end.lost && *number > end.segment)
                }
                _ => false,
            };
            if is_removable {
                let path = FilePath::in_wal(config.wal, *name);
                execute(disk, Place::File(path), IoOp::Remove(path))?;
            }
        }
        Ok(())
    }
}

/// Durably moves the marker back to the segment with the last batch, so that the later segments can be removed.
fn retract_marker(
    disk: &mut dyn Disk,
    config: &WalConfig,
    reading: &Reading,
    marked: &mut Option<SegmentNumber>,
) -> Result<(), WalError> {
    let (Some(from), Some(end)) = (*marked, reading.end.filter(|end| !end.lost)) else { return Ok(()) };
    let directory = Directory::Wal(config.wal);

    if from > end.segment {
        execute(disk, Place::Directory(directory), marker::rename(config.wal, from, end.segment))?;
        *marked = Some(end.segment);
    }
    // An earlier startup may have been killed between the rename and this fsync.
    execute(disk, Place::Directory(directory), IoOp::SyncDirectory(directory)).map(drop)
}

/// Creates the segment with the given header and moves the marker to it. `marked` is the number in the marker, which
/// is created if it does not exist. If the disk is full, removes the partial file and returns the inner error.
fn make_segment(
    disk: &mut dyn Disk,
    header: SegmentHeader,
    marked: &mut Option<SegmentNumber>,
) -> Result<Result<(SegmentHeader, FileId), IoError>, WalError> {
    if marked.is_none() {
        match create_marker(disk, header.wal) {
            Err(WalError::Io { error, .. }) if is_out_of_space(error) => return Ok(Err(error)),
            created => created?,
        }
    }

    let marked = *marked.get_or_insert(marker::NO_SEGMENT);
    let mut preparation = Preparation::fresh(header, OPENING_ZERO_CHUNK_BYTES, marked);
    let place = Place::File(preparation.path());
    let mut no_space = None;
    while let Some(op) = preparation.op() {
        match disk.execute(op) {
            Ok(output) => preparation.handle(&output),
            Err(error) if is_out_of_space(error) && preparation.handle_out_of_space() => no_space = Some(error),
            Err(error) => return Err(WalError::Io { place, error }),
        }
    }
    match (preparation.ready(), no_space) {
        (Some((_, file)), _) => Ok(Ok((header, file))),
        (None, error) => Ok(Err(error.expect("a preparation either succeeds or runs out of space"))),
    }
}

/// Creates a marker that names no segment. The preparation of the next segment makes it durable.
fn create_marker(disk: &mut dyn Disk, wal: WalId) -> Result<(), WalError> {
    let path = marker::path(wal, marker::NO_SEGMENT);
    let IoOutput::File { file, .. } = execute(disk, Place::File(path), IoOp::Create(path))? else {
        panic!("a create must return a file")
    };

    // The file has no data that a failed close could lose.
    drop(disk.execute(IoOp::Close(file)));
    Ok(())
}

/// The inputs for the opening batch.
struct Opening {
    header: SegmentHeader,
    file: FileId,
    end: Option<LogEnd>,
    first: SegmentNumber,
    /// The echoes of the groups that the last kept batch touched.
    echoes: Vec<Echo>,
}

impl Opening {
    /// Returns whether the segment was shortened for lack of disk space.
    fn is_short(&self, config: &WalConfig) -> bool {
        self.header.segment_bytes < config.segment_bytes.min(OPENING_BYTES_MAX)
    }

    fn sequence(&self) -> BatchSeq {
        self.end.map_or(BatchSeq(1), |end| end.sequence.next())
    }
}

/// Durably writes the opening batch, which has no records. No message may leave the core before this. Returns the
/// offset of the next batch and the checksum of the opening batch.
fn write_opening(disk: &mut dyn Disk, opening: &Opening) -> Result<(u64, u32), WalError> {
    let mut buffer = AlignedBuf::zeroed(BATCH_HEADER_BYTES);
    opening.echoes.iter().for_each(|echo| buffer.extend_from_slice(&echo.encode()));
    let echo_len = u32::try_from(buffer.len() - BATCH_HEADER_BYTES).expect("a batch touches few groups");
    buffer.pad_to_block();
    let bytes = buffer.len() as u64;
    let segment = &opening.header;
    let header = BatchHeader {
        opening: true,
        clean: false,
        after_loss: opening.end.is_some_and(|end| end.lost),
        sequence: opening.sequence(),
        durable_upto: opening.sequence().previous(),
        previous_checksum: opening.end.map_or(0, |end| end.checksum),
        checksum: 0,
        echo_len,
        records_len: 0,
        record_count: 0,
        first_segment: opening.first,
    };
    let checksum = batch::seal(&mut buffer, header, segment.checksum_seed(), BATCHES_OFFSET);
    let place = Place::File(FilePath::segment(segment.wal, segment.number));
    let op = IoOp::Write { file: opening.file, offset: BATCHES_OFFSET, buffer, mode: WriteMode::Dsync };
    execute(disk, place, op)?;
    Ok((BATCHES_OFFSET + bytes, checksum))
}

/// Collects the segments of the log and removes the other files. Called once the opening batch is durable.
fn sort_files(
    disk: &mut dyn Disk,
    config: &WalConfig,
    reading: &Reading,
    opening: &Opening,
) -> Result<Files, WalError> {
    let mut files = Files::new(config.wal, opening.first, opening.header.number);
    let newest_kept = reading.end.map(|end| end.segment);
    for (name, bytes) in list(disk, config.wal)?.names {
        match name {
            FileName::Segment(number) if number == opening.header.number => {
                files.add(number, Handle::Open(opening.file), bytes);
            }
            FileName::Segment(number) if number >= opening.first && Some(number) <= newest_kept => {
                files.add(number, Handle::Closed, bytes);
            }
            // The opening reserve is never written again, only removed, so a file from an earlier process is safe to
            // keep. On a full disk, a short file is kept too.
            FileName::Spare(OPENING_RESERVE)
                if bytes > 0 && (bytes == opening_reserve_bytes(config) || opening.is_short(config)) =>
            {
                files.add_opening_reserve();
            }
            FileName::Marker(number) if number == opening.header.number => {}
            FileName::Marker(_) | FileName::Segment(_) | FileName::Spare(_) => {
                let path = FilePath::in_wal(config.wal, name);
                execute(disk, Place::File(path), IoOp::Remove(path))?;
            }
            FileName::Manifest | FileName::ManifestNew | FileName::Starts | FileName::StartsNew => {}
        }
    }
    Ok(files)
}
