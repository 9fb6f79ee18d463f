//! A summary of a log.

use super::survey::{SegmentState, Surveyed, survey};
use crate::format::segment::{BATCHES_OFFSET, BatchPlace};
use crate::format::{BatchSeq, Writer};
use crate::io::{BLOCK_BYTES, Disk, FileName, FilePath, WalId};
use crate::wal::error::WalError;
use crate::wal::index::RecoveredGroup;
use crate::wal::reader::SegmentReader;
use crate::wal::recovery::{Found, Reading, Recovered, WINDOW_BYTES, examine, read};

/// A summary of a log.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The id of the log.
    pub wal: WalId,
    /// The log's files: segments in ascending order, then spare files.
    pub segments: Vec<SegmentSummary>,
    /// The state that recovery would find, without the groups.
    pub recovered: Recovered,
    /// The groups, sorted.
    pub groups: Vec<GroupSummary>,
    /// The last two complete checkpoints, newest first.
    pub checkpoints: [Option<BatchPlace>; 2],
    /// The number of groups that were removed from this log and not created again.
    pub removed: usize,
}

/// A summary of one file of a log.
#[derive(Clone, Debug)]
pub struct SegmentSummary {
    /// The file's path.
    pub file: FilePath,
    /// The file's length in bytes.
    pub bytes: u64,
    /// The file's role in the log.
    pub state: SegmentState,
    /// The file's format version and the version of the program that wrote it, if the file's header was read.
    pub written: Option<(u16, Writer)>,
    /// The number of intact batches in the file that are part of the log.
    pub batches: u64,
    /// The number of records in those batches.
    pub records: u64,
    /// The total size of those batches in bytes, including padding.
    pub batch_bytes: u64,
    /// The sequence numbers of the first and last of those batches.
    pub sequences: Option<(BatchSeq, BatchSeq)>,
    /// Bytes of live records.
    pub live_bytes: u64,
    /// The error, if the file cannot be read.
    pub trouble: Option<WalError>,
}

/// A summary of one group in a log.
#[derive(Clone, Debug)]
pub struct GroupSummary {
    /// The state that recovery would find.
    pub group: RecoveredGroup,
    /// The number of records that hold the group's entries.
    pub runs: usize,
    /// The total size in bytes of those records and of the group's snapshot chunks.
    pub live_bytes: u64,
}

/// Summarizes a log as recovery would find it, and counts the contents of its segments. This call blocks and reads the
/// whole log. It uses about as much memory per group as startup does.
///
/// # Errors
/// Returns any error that would prevent startup from opening the log. [`super::verify`] can then give more detail.
pub fn inspect(disk: &mut dyn Disk, wal: WalId) -> Result<Inspection, WalError> {
    super::read_until_stable(
        || inspect_once(disk, wal),
        |found, _| !found.recovered.damage.is_empty() || found.segments.iter().any(|file| file.trouble.is_some()),
    )
}

fn inspect_once(disk: &mut dyn Disk, wal: WalId) -> Result<Inspection, WalError> {
    let mut reading = read(disk, wal)?;
    let end = reading.end.map(|end| end.segment);
    let surveyed = survey(disk, wal, Some(reading.first), end)?;
    let mut segments = Vec::with_capacity(surveyed.len());
    for file in &surveyed {
        segments.push(summary(disk, &reading, file));
    }
    let checkpoints = reading.complete.map_or([None, None], |complete| [Some(complete.begin), complete.previous]);
    let groups = std::mem::take(&mut reading.recovered.groups);
    let groups = groups.into_iter().map(|group| group_summary(&reading, group)).collect();
    let removed = reading.index.removed.len();
    Ok(Inspection { wal, segments, recovered: reading.recovered, groups, checkpoints, removed })
}

fn group_summary(reading: &Reading, group: RecoveredGroup) -> GroupSummary {
    let row = reading.index.row(group.group).expect("the recovered groups come from the index");
    let tracked = reading.index.at(row);
    let chunks = tracked.snapshot().into_iter().flat_map(|snapshot| &snapshot.chunks).map(|(_, location)| location);
    let locations = tracked.runs.iter().map(|run| &run.location).chain(chunks);
    let live_bytes = locations.map(|location| u64::from(location.len)).sum();
    GroupSummary { runs: tracked.runs.iter().count(), live_bytes, group }
}

fn summary(disk: &mut dyn Disk, reading: &Reading, surveyed: &Surveyed) -> SegmentSummary {
    let live_bytes = match surveyed.file.name {
        FileName::Segment(number) if surveyed.counts() => {
            u32::try_from(number.0).map_or(0, |number| reading.index.live_bytes(number))
        }
        _ => 0,
    };
    let mut summary = SegmentSummary {
        file: surveyed.file,
        bytes: surveyed.bytes,
        state: surveyed.state,
        written: surveyed.link.map(|link| (link.header.version, link.header.writer)),
        batches: 0,
        records: 0,
        batch_bytes: 0,
        sequences: None,
        live_bytes,
        trouble: surveyed.trouble.clone(),
    };
    if surveyed.counts()
        && let Err(error) = count(disk, surveyed, &mut summary)
    {
        summary.trouble = Some(error);
    }
    summary
}

/// Counts the intact batches of a segment.
fn count(disk: &mut dyn Disk, surveyed: &Surveyed, summary: &mut SegmentSummary) -> Result<(), WalError> {
    let Some(link) = surveyed.link else { return Ok(()) };
    let seed = link.header.checksum_seed();
    let mut reader = SegmentReader::open(disk, surveyed.file, WINDOW_BYTES)?;
    let (mut offset, end) = (BATCHES_OFFSET, surveyed.end());
    let mut counted = Ok(());
    while offset + BLOCK_BYTES as u64 <= end {
        match examine(disk, &mut reader, seed, offset, end) {
            Ok((Found::Intact(batch, bytes), _)) => {
                let sequence = batch.header.sequence;
                // There may be intact batches after the end of the log, if the writes of a crashed process completed
                // out of order.
                let first = summary.sequences.map_or(sequence, |(first, _)| first);
                summary.sequences = Some((first, sequence));
                summary.batches += 1;
                summary.records += u64::from(batch.header.record_count);
                summary.batch_bytes += bytes.len() as u64;
                offset += bytes.len() as u64;
            }
            Ok(_) => offset += BLOCK_BYTES as u64,
            Err(error) => {
                counted = Err(error);
                break;
            }
        }
    }
    reader.close(disk)?;
    counted
}
