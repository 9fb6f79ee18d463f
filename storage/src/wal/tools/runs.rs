//! Checks that every live record can be read at its location.

use crate::format::record::{CHUNK_OVERHEAD_BYTES, Record, decode_one};
use crate::io::{Disk, FilePath, WalId};
use crate::wal::files::path;
use crate::wal::index::{Location, Run, Tracked};
use crate::wal::load::read_record;
use crate::wal::reader::SegmentReader;
use crate::wal::recovery::{Reading, WINDOW_BYTES};
use raftyard_raft::{GroupId, LogIndex};

/// The expected contents of a record.
#[derive(Clone, Copy, Debug)]
enum Named {
    Entries(Run),
    /// The snapshot chunk at this offset in the snapshot.
    Piece(u64),
}

/// A live record that can't be read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unreadable {
    pub(super) file: FilePath,
    /// Where its record should start, in bytes.
    pub(super) offset: u64,
    pub(super) group: GroupId,
    /// The first and last entry, or `None` for a snapshot chunk.
    pub(super) entries: Option<(LogIndex, LogIndex)>,
}

/// The number of entries and snapshot chunks that were readable.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counted {
    pub(super) entries: u64,
    pub(super) pieces: u64,
}

/// Reads every run of entries and every snapshot chunk in the index, in disk order.
pub(super) fn check(
    disk: &mut dyn Disk,
    wal: WalId,
    reading: &Reading,
    mut each: impl FnMut(u64),
) -> (Counted, Vec<Unreadable>) {
    let mut named: Vec<(Location, Named, &Tracked)> = Vec::new();
    for tracked in reading.index.groups() {
        named.extend(tracked.runs.iter().map(|run| (run.location, Named::Entries(*run), tracked)));
        let chunks = tracked.snapshot().into_iter().flat_map(|snapshot| &snapshot.chunks);
        named.extend(chunks.map(|(at, location)| (*location, Named::Piece(*at), tracked)));
    }
    named.sort_unstable_by_key(|(location, ..)| (location.segment, location.offset));
    let mut counted = Counted::default();
    let mut unreadable = Vec::new();
    let mut open: Option<(u32, SegmentReader)> = None;
    for (location, what, tracked) in named {
        if open.as_ref().is_none_or(|(segment, _)| *segment != location.segment) {
            if let Some((_, reader)) = open.take() {
                // The file was only read, so an error from closing it does not matter.
                drop(reader.close(disk));
            }
            open = SegmentReader::open(disk, path(wal, location.segment), WINDOW_BYTES)
                .ok()
                .map(|reader| (location.segment, reader));
        }
        let bytes = open.as_mut().and_then(|(_, reader)| read_record(reader, disk, location).ok());
        if bytes.is_some_and(|bytes| holds(bytes, what, tracked)) {
            match what {
                Named::Entries(run) => counted.entries += u64::from(run.count),
                Named::Piece(_) => counted.pieces += 1,
            }
        } else {
            let entries = match what {
                Named::Entries(run) => Some((run.first, run.last())),
                Named::Piece(_) => None,
            };
            let (file, offset) = (path(wal, location.segment), u64::from(location.offset));
            unreadable.push(Unreadable { file, offset, group: tracked.group, entries });
        }
        each(u64::from(location.len));
    }
    if let Some((_, reader)) = open {
        drop(reader.close(disk));
    }
    (counted, unreadable)
}

/// Whether these bytes are the record that the index expects, with all of its entries.
fn holds(bytes: &[u8], what: Named, tracked: &Tracked) -> bool {
    let whose = (tracked.group, tracked.replica);
    let Ok(record) = decode_one(2, bytes).or_else(|_| decode_one(1, bytes)) else { return false };
    match (what, record) {
        (Named::Entries(run), Record::Group(record) | Record::Relocated(record)) => {
            let wanted = record.entries.iter().filter(|entry| run.indexes().contains(&entry.index));
            let right = wanted.filter(|entry| tracked.term(entry.index) == Some(entry.term)).count();
            (record.group, record.replica) == whose && right as u64 == u64::from(run.count)
        }
        (Named::Piece(at), Record::Chunk(chunk)) => {
            (chunk.group, chunk.replica) == whose
                && chunk.offset == at
                && chunk.data.len() + CHUNK_OVERHEAD_BYTES == bytes.len()
                && tracked.snapshot().is_some_and(|snapshot| snapshot.position == chunk.snapshot)
        }
        _ => false,
    }
}
