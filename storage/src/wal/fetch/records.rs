//! One fetch: locates its records, plans the reads, and decodes the entries or the snapshot chunk.

use super::{FetchError, FetchId, FetchedData};
use crate::aligned::AlignedBuf;
use crate::format::record::{Chunk, GroupRecord, Record, decode_any};
use crate::io::IoError;
use crate::wal::files::Span;
use crate::wal::index::{Index, Location, Run};
use raftyard_raft::{Entry, GroupId, LogIndex, ReplicaId};

/// The maximum number of reads per fetch. The remaining entries need another fetch.
const READS_MAX: usize = 16;
/// The maximum number of records per fetch.
const RECORDS_MAX: usize = 1024;
/// Records that are at most this far apart share one read.
const GAP_BYTES_MAX: u64 = 16 << 10;
/// Nearby records are merged into a read only up to this length.
const READ_BYTES_MAX: u64 = 1 << 20;

/// A caller's request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Query {
    pub(super) id: FetchId,
    pub(super) group: GroupId,
    pub(super) target: Target,
    /// Whether this is the second attempt, which reads only the first record. The first attempt failed or returned
    /// wrong data, possibly because of a bad sector in a nearby record or a misdirected read.
    pub(super) is_retry: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    Entries { first: LogIndex, last: LogIndex, bytes_max: usize },
    Chunk { offset: u64 },
}

impl Query {
    /// Returns the replica and the runs to read, or `None` if the log does not have the requested data.
    pub(super) fn find(&self, index: &Index) -> Option<(ReplicaId, Vec<Run>)> {
        let tracked = index.at(index.row(self.group)?);
        let runs: Vec<Run> = match self.target {
            Target::Entries { first, last, bytes_max } => {
                let mut bytes = 0;
                let runs = tracked.runs.between(first, last).take(RECORDS_MAX).take_while(|run| {
                    let taken = bytes == 0 || bytes + run.location.len as usize <= bytes_max;
                    bytes += run.location.len as usize;
                    taken
                });
                runs.copied().collect()
            }
            Target::Chunk { offset } => {
                let chunk = tracked.snapshot()?.chunks.iter().find(|(at, _)| *at == offset);
                chunk
                    .map(|(_, location)| Run { first: LogIndex(0), count: 0, location: *location })
                    .into_iter()
                    .collect()
            }
        };
        let begins = match self.target {
            Target::Entries { first, .. } => runs.first().is_some_and(|run| run.first <= first),
            Target::Chunk { .. } => !runs.is_empty(),
        };
        begins.then_some((tracked.replica, runs))
    }
}

/// A fetch in flight.
#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) query: Query,
    replica: ReplicaId,
    runs: Vec<Run>,
    reads: Vec<Read>,
    failed: Option<IoError>,
}

#[derive(Debug)]
struct Read {
    span: Span,
    bytes: Option<AlignedBuf>,
}

impl Fetch {
    /// Plans the reads for as many of the runs as `READS_MAX` reads can cover.
    pub(super) fn new(query: Query, replica: ReplicaId, mut runs: Vec<Run>) -> Fetch {
        let mut reads: Vec<Read> = Vec::new();
        let mut kept = 0;
        for run in &runs {
            let segment = run.location.segment;
            let (offset, len) = run.location.blocks();
            let count = reads.len();
            match reads.last_mut() {
                Some(Read { span, .. }) if span.segment == segment && can_extend(span, offset, len) => {
                    span.len = span.len.max(offset + len - span.offset);
                }
                _ if count == READS_MAX => break,
                _ => reads.push(Read { span: Span { segment, offset, len }, bytes: None }),
            }
            kept += 1;
        }
        runs.truncate(kept);
        Fetch { query, replica, runs, reads, failed: None }
    }

    /// Returns the byte ranges to read.
    pub(super) fn spans(&self) -> Vec<Span> {
        self.reads.iter().map(|read| read.span).collect()
    }

    /// The location of its first record.
    pub(super) fn location(&self) -> Option<Location> {
        self.runs.first().map(|run| run.location)
    }

    /// Handles the completion of one read. Returns whether all reads have completed.
    pub(super) fn handle_read(&mut self, read: usize, result: Result<AlignedBuf, IoError>) -> bool {
        self.reads[read].bytes = Some(result.unwrap_or_else(|error| {
            self.failed = Some(error);
            AlignedBuf::new()
        }));
        self.reads.iter().all(|read| read.bytes.is_some())
    }

    /// Returns the result once all reads have completed. It has the entries that were readable and that are still in
    /// the log.
    pub(super) fn outcome(&self, index: &Index) -> Result<FetchedData, FetchError> {
        let row = index.row(self.query.group).ok_or(FetchError::Gone)?;
        let tracked = index.at(row);
        if tracked.replica != self.replica {
            return Err(FetchError::Gone);
        }
        let (first, last, bytes_max) = match self.query.target {
            Target::Entries { first, last, bytes_max } => (first, last, bytes_max),
            Target::Chunk { offset } => return self.chunk(offset),
        };
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        for run in &self.runs {
            let Some(record) = self.entries_of(run) else {
                if !entries.is_empty() {
                    break;
                }
                // The entries may have been relocated or dropped since the read started.
                if !tracked.runs.between(first, first).any(|now| now.location == run.location) {
                    return Err(FetchError::Gone);
                }
                return Err(self.unread(first));
            };
            for entry in record.entries.iter() {
                let expected = entries.last().map_or(first, |entry| entry.index.next());
                if entry.index != expected || entry.index > last || entry.index > run.last() {
                    continue;
                }
                // The entries may have been replaced in the meantime.
                if tracked.term(entry.index) != Some(entry.term) {
                    return if entries.is_empty() { Err(FetchError::Gone) } else { Ok(FetchedData::Entries(entries)) };
                }
                let entry = entry.to_entry();
                bytes += entry.cost();
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(FetchedData::Entries(entries));
                }
                entries.push(entry);
            }
        }
        if entries.is_empty() { Err(FetchError::Gone) } else { Ok(FetchedData::Entries(entries)) }
    }

    fn bytes(&self, location: Location) -> Option<&[u8]> {
        let (start, len) = (u64::from(location.offset), location.len as usize);
        let holds = |read: &&Read| {
            let Span { segment, offset, len } = read.span;
            segment == location.segment && offset <= start && start < offset + len
        };
        let read = self.reads.iter().find(holds)?;
        let at = usize::try_from(start - read.span.offset).ok()?;
        read.bytes.as_ref()?.get(at..at.checked_add(len)?)
    }

    /// Decodes the record of a run. Returns `None` unless the record matches the index.
    fn entries_of(&self, run: &Run) -> Option<GroupRecord<'_>> {
        match decode_any(self.bytes(run.location)?).ok()? {
            Record::Group(record) | Record::Relocated(record) => {
                let whose = (record.group, record.replica) == (self.query.group, self.replica);
                let held = !record.entries.is_empty()
                    && record.entries.first() <= run.first
                    && record.entries.last() >= run.last();
                (whose && held).then_some(record)
            }
            _ => None,
        }
    }

    /// Returns the error for unreadable entries starting at `first`: an I/O error if a read failed, and otherwise a
    /// loss.
    fn unread(&self, first: LogIndex) -> FetchError {
        self.failed.map_or(FetchError::Lost { first }, FetchError::Io)
    }

    fn chunk(&self, offset: u64) -> Result<FetchedData, FetchError> {
        let location = self.runs.first().expect("a chunk has one location").location;
        match self.bytes(location).map(decode_any) {
            Some(Ok(Record::Chunk(Chunk { group, replica, offset: at, data, .. })))
                if (group, replica, at) == (self.query.group, self.replica, offset) =>
            {
                Ok(FetchedData::Chunk(data.to_vec()))
            }
            _ => Err(self.unread(LogIndex(0))),
        }
    }
}

/// Returns whether `span` can be extended to cover the given blocks of its segment.
fn can_extend(span: &Span, offset: u64, len: u64) -> bool {
    let end = span.offset + span.len;
    offset >= span.offset && offset <= end + GAP_BYTES_MAX && offset + len - span.offset <= READ_BYTES_MAX
}
