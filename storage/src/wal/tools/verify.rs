//! Verifies every byte of a log's segments, including the data before the last checkpoint, which startup does not read.

use super::finding::{Fault, Finding, Verification, VerifyStep};
use super::runs::{self, Counted, Unreadable};
use super::survey::{Surveyed, survey};
use crate::aligned::AlignedBuf;
use crate::format::BatchSeq;
use crate::format::segment::{BATCHES_OFFSET, SegmentHeader};
use crate::io::{BLOCK_BYTES, Directory, Disk, FilePath, IoOp, IoOutput, WalId};
use crate::marker;
use crate::wal::error::{Place, WalError};
use crate::wal::recovery::{Audit, Audited, Damage, Link, Reading, audit, read};
use raftyard_raft::DiskLoss;
use raftyard_raft::GroupId;

const ENOENT: i32 = 2;

/// Reads a whole log and reports any corruption. This call blocks and uses about as much memory as startup does. A
/// corrupt log is read twice.
///
/// # Errors
/// Fails if the directory cannot be read or the log has an unsupported version. Corruption is not an error.
pub fn verify(disk: &mut dyn Disk, wal: WalId, each: &mut dyn FnMut(VerifyStep)) -> Result<Verification, WalError> {
    super::read_until_stable(
        || verify_once(disk, wal, each),
        |found, before| {
            if let Some(before) = before {
                let known = |finding: &Finding| {
                    before
                        .findings
                        .iter()
                        .any(|old| (old.file, old.offset, &old.fault) == (finding.file, finding.offset, &finding.fault))
                };
                found.findings.retain(known);
            }
            !found.findings.is_empty()
        },
    )
}

fn verify_once(disk: &mut dyn Disk, wal: WalId, each: &mut dyn FnMut(VerifyStep)) -> Result<Verification, WalError> {
    let mut findings = Vec::new();
    each(VerifyStep { phase: "recovery", done: 0, total: 1 });
    let reading = match read(disk, wal).and_then(|reading| presence(wal, reading)) {
        Ok(reading) => Some(reading),
        Err(WalError::Io { place: Place::Directory(_), error }) if error.errno == ENOENT => return Ok(missing(wal)),
        Err(error) if super::is_not_corruption(&error) => return Err(error),
        Err(error) => {
            let (file, offset) = location_of(&error, wal);
            findings.push(Finding::new(file, offset, Fault::Refused(error)));
            None
        }
    };
    let first = reading.as_ref().map(|reading| reading.first);
    let end = reading.as_ref().and_then(|reading| reading.end).map(|end| end.segment);
    let surveyed = survey(disk, wal, first, end)?;
    let segments: Vec<(Link, u64)> =
        surveyed.iter().filter(|file| file.counts()).filter_map(|file| Some((file.link?, file.end()))).collect();
    let total = segments.iter().map(|(_, end)| end).sum();
    let mut done = 0;
    let audited = audit(disk, &segments, |bytes| {
        done += bytes;
        each(VerifyStep { phase: "batches", done, total });
    });
    headers(disk, &surveyed, &mut findings);
    batches(&audited, reading.as_ref(), &mut findings);
    let mut counted = Counted::default();
    if let Some(reading) = &reading {
        files_lost(reading, &mut findings);
        let (total, mut done) = (reading.index.live_bytes_total(), 0);
        let (read, unreadable) = runs::check(disk, wal, reading, |bytes| {
            done += bytes;
            each(VerifyStep { phase: "entries", done, total });
        });
        counted = read;
        unreadable.into_iter().for_each(|lost| attribute(lost, &audited.findings, &mut findings));
    }
    findings.sort_by_key(|finding| (finding.file, finding.offset));
    findings.iter_mut().for_each(Finding::tidy);
    let Audited { stats, .. } = audited;
    Ok(Verification {
        wal,
        segments: segments.len(),
        batches: stats.batches,
        records: stats.records,
        checked_bytes: stats.checked_bytes,
        groups: reading.map_or(0, |reading| reading.recovered.groups.len()),
        entries: counted.entries,
        pieces: counted.pieces,
        last: stats.last,
        durable_upto: stats.durable_upto,
        tear: stats.tear,
        findings,
    })
}

/// Returns the result for a log whose directory does not exist.
fn missing(wal: WalId) -> Verification {
    let error = WalError::Missing { wal };
    let (file, offset) = location_of(&error, wal);

    Verification { wal, findings: vec![Finding::new(file, offset, Fault::Refused(error))], ..Verification::default() }
}

/// Fails if the log has no batch. A log that has ever been opened has at least one batch.
fn presence(wal: WalId, reading: Reading) -> Result<Reading, WalError> {
    if reading.end.is_some() {
        return Ok(reading);
    }
    let segment = reading.files.iter().find_map(|(name, _)| name.segment());
    let file = segment.map(|number| FilePath::segment(wal, number));
    let damaged = |file| WalError::Damaged { file, offset: BATCHES_OFFSET, sequence: BatchSeq(1) };
    Err(file.map_or(WalError::Missing { wal }, damaged))
}

/// The file and offset of an error.
fn location_of(error: &WalError, wal: WalId) -> (FilePath, u64) {
    match error {
        WalError::Damaged { file, offset, .. }
        | WalError::Malformed { file, offset, .. }
        | WalError::Unreadable { file, offset, .. } => (*file, *offset),
        WalError::HeaderDamaged { file }
        | WalError::Length { file, .. }
        | WalError::SegmentMissing { file, .. }
        | WalError::NewestSegmentMissing { file }
        | WalError::Misplaced { file }
        | WalError::Io { place: Place::File(file), .. } => (*file, 0),
        WalError::MarkerMissing { .. } => (marker::path(wal, marker::NO_SEGMENT), 0),
        _ => (crate::wal::files::path(wal, 0), 0),
    }
}

/// Reports the segment headers of which one or both copies are unreadable.
fn headers(disk: &mut dyn Disk, surveyed: &[Surveyed], findings: &mut Vec<Finding>) {
    for file in surveyed {
        if let Some(trouble) = &file.trouble {
            report_file(file.file, 0, trouble.clone(), findings);
        }
        if file.link.is_none() || !file.counts() {
            continue;
        }
        let Some(blocks) = first_blocks(disk, file.file) else { continue };
        for (copy, block) in blocks.chunks(BLOCK_BYTES).enumerate() {
            if SegmentHeader::decode(block).ok() != file.link.map(|link| link.written_header()) {
                findings.push(Finding::new(file.file, (copy * BLOCK_BYTES) as u64, Fault::HeaderCopy));
            }
        }
    }
}

/// Reports a corrupt file, unless another finding already has the same error.
fn report_file(file: FilePath, offset: u64, error: WalError, findings: &mut Vec<Finding>) {
    let reported = |known: &Finding| matches!(&known.fault, Fault::Refused(reported) | Fault::File(reported) if *reported == error);
    if !findings.iter().any(reported) {
        findings.push(Finding::new(file, offset, Fault::File(error)));
    }
}

fn first_blocks(disk: &mut dyn Disk, path: FilePath) -> Option<AlignedBuf> {
    let Ok(IoOutput::File { file, .. }) = disk.execute(IoOp::Open(path)) else { return None };
    let buffer = AlignedBuf::zeroed(usize::try_from(BATCHES_OFFSET).ok()?);
    let read = disk.execute(IoOp::Read { file, offset: 0, buffer });
    drop(disk.execute(IoOp::Close(file)));
    match read {
        Ok(IoOutput::Buffer(buffer)) => Some(buffer),
        _ => None,
    }
}

/// Reports lost batches, records with a wrong checksum, and files that could not be read to their end.
fn batches(audited: &Audited, reading: Option<&Reading>, findings: &mut Vec<Finding>) {
    for (file, error) in &audited.failed {
        let (_, offset) = location_of(error, file_wal(*file));
        report_file(*file, offset, error.clone(), findings);
    }
    for (file, offset, sequence, fault) in &audited.findings.records {
        findings.push(Finding::new(*file, *offset, Fault::Record { sequence: *sequence, fault: *fault }));
    }
    let explained: Vec<GroupId> = audited.damage.iter().filter_map(|hole| touched(audited, hole)).flatten().collect();
    for hole in &audited.damage {
        let Damage { file, offset, first, last, explained: is_explained } = *hole;
        let touched = touched(audited, hole);
        // In a version 1 segment, the same loss also makes startup reject the log. Report the loss only once.
        findings.retain(
            |known| !matches!(known.fault, Fault::Refused(WalError::Damaged { sequence, .. }) if sequence == first),
        );
        let mut finding = Finding::new(file, offset, Fault::Batches { first, last, explained: is_explained });
        if let Some(reading) = reading.filter(|reading| startup_detects(reading, hole)) {
            for &group in &reading.limited {
                let counts = touched.as_ref().map_or(!explained.contains(&group), |touched| touched.contains(&group));
                if counts {
                    finding.limited.push(group);
                    finding.lost.extend(lost_entries(reading, group).then_some(group));
                }
            }
        }
        finding.touched = touched;
        findings.push(finding);
    }
}

/// Attributes to lost files the groups that startup would restrict although no lost batch accounts for them.
fn files_lost(reading: &Reading, findings: &mut [Finding]) {
    let counted: Vec<GroupId> = findings.iter().flat_map(|finding| finding.limited.clone()).collect();
    let rest: Vec<GroupId> = reading.limited.iter().copied().filter(|group| !counted.contains(group)).collect();
    for finding in findings.iter_mut().filter(|finding| matches!(finding.fault, Fault::File(_))) {
        finding.limited.extend(&rest);
        finding.lost.extend(rest.iter().filter(|group| lost_entries(reading, **group)));
    }
}

fn file_wal(file: FilePath) -> WalId {
    match file.directory {
        Directory::Wal(wal) => wal,
        Directory::Root => WalId(0),
    }
}

/// The groups that an explained hole touched.
fn touched(audited: &Audited, hole: &Damage) -> Option<Vec<GroupId>> {
    let after_gap =
        audited.findings.after_gap.iter().find(|after_gap| hole.explained && after_gap.sequence == hole.last.next());
    after_gap.map(|after_gap| after_gap.touched.clone())
}

/// Returns whether startup would detect these lost batches.
fn startup_detects(reading: &Reading, hole: &Damage) -> bool {
    reading.recovered.damage.iter().any(|seen| seen.first <= hole.last && seen.last >= hole.first)
}

/// Returns whether a group's log ends before the newest position that the replica may have acknowledged.
fn lost_entries(reading: &Reading, group: GroupId) -> bool {
    let Some(row) = reading.index.row(group) else { return false };
    let tracked = reading.index.at(row);
    match tracked.limit() {
        // With amnesia, it is unknown whether any entries were lost.
        DiskLoss::None | DiskLoss::Amnesia => false,
        DiskLoss::Bound(bound) => tracked.last.index < bound.index,
    }
}

/// Adds unreadable data to the finding that explains it, or creates a new finding.
fn attribute(lost: Unreadable, audit: &Audit, findings: &mut Vec<Finding>) {
    let Unreadable { file, offset, group, entries } = lost;
    let holds = |finding: &&mut Finding| match &finding.fault {
        Fault::Batches { last, .. } => {
            let after_gap = audit.after_gap.iter().find(|after_gap| after_gap.sequence == last.next());
            let end =
                after_gap.filter(|after_gap| after_gap.file == file).map_or(u64::MAX, |after_gap| after_gap.offset);
            finding.file == file && (finding.offset..end).contains(&offset)
        }
        Fault::Record { .. } => finding.file == file && finding.offset == offset,
        Fault::File(_) => finding.file == file,
        _ => false,
    };
    match findings.iter_mut().find(holds) {
        Some(finding) => finding.lost.push(group),
        None => {
            let fault =
                entries.map_or(Fault::Snapshot { group }, |(first, last)| Fault::Entries { group, first, last });
            findings.push(Finding { lost: vec![group], ..Finding::new(file, offset, fault) });
        }
    }
}
