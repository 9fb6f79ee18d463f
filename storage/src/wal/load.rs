//! Blocking reads of all entries of a log, for tools, for tests, and for a startup that loads the entries into memory.

use crate::format::record::{Record, decode_any};
use crate::io::{BLOCK_BYTES, Disk, WalId};
use crate::wal::error::WalError;
use crate::wal::files::path;
use crate::wal::index::{Index, Location, Run};
use crate::wal::reader::SegmentReader;
use crate::wal::recovery::Reading;
use raftyard_raft::{Entry, GroupId, LogIndex, ReplicaId};
use std::collections::BTreeMap;

/// The entries of every group, from the start of the group's log.
pub type Loaded = BTreeMap<GroupId, Vec<Entry>>;

impl Reading {
    /// Reads all entries into memory. This call blocks.
    ///
    /// # Errors
    /// Fails if the disk fails, or if a record has changed since recovery read it.
    pub fn load(&self, disk: &mut dyn Disk, wal: WalId) -> Result<Loaded, WalError> {
        load(&self.index, disk, wal)
    }

    /// Reads a group's entries from `first` onwards, until their records have at least `bytes` bytes. The result is
    /// empty if the log has no such entry. This call blocks.
    ///
    /// # Errors
    /// The same as for [`Reading::load`].
    pub fn load_entries(
        &self,
        disk: &mut dyn Disk,
        wal: WalId,
        group: GroupId,
        first: LogIndex,
        bytes: u64,
    ) -> Result<Vec<Entry>, WalError> {
        let mut entries = Vec::new();
        let Some(tracked) = self.index.row(group).map(|row| self.index.at(row)) else { return Ok(entries) };
        let mut loaded_bytes = 0;

        for run in tracked.runs.between(first, tracked.last.index) {
            // Reading ahead would mostly read the records of other groups.
            let mut reader = SegmentReader::open(disk, path(wal, run.location.segment), BLOCK_BYTES as u64)?;
            let read = record(&mut reader, disk, (run, group), &mut entries);
            reader.close(disk)?;
            read?;

            loaded_bytes += u64::from(run.location.len);
            if loaded_bytes >= bytes {
                break;
            }
        }

        entries.retain(|entry| entry.index >= first);
        Ok(entries)
    }

    /// Reads the state machine snapshot that the log stores for a group. The result is empty if there is no snapshot.
    /// This call blocks.
    ///
    /// # Errors
    /// The same as for [`Reading::load`].
    pub fn load_snapshot(&self, disk: &mut dyn Disk, wal: WalId, group: GroupId) -> Result<Vec<u8>, WalError> {
        load_snapshot(&self.index, disk, wal, group)
    }
}

pub(super) fn load_snapshot(
    index: &Index,
    disk: &mut dyn Disk,
    wal: WalId,
    group: GroupId,
) -> Result<Vec<u8>, WalError> {
    let mut bytes = Vec::new();
    let Some(tracked) = index.row(group).map(|row| index.at(row)) else { return Ok(bytes) };
    for (offset, location) in tracked.snapshot().into_iter().flat_map(|snapshot| &snapshot.chunks) {
        let whose = (group, tracked.replica, *offset);
        // The read may have been misdirected, so a chunk that does not match is read a second time.
        if !load_chunk(disk, wal, *location, whose, &mut bytes)?
            && !load_chunk(disk, wal, *location, whose, &mut bytes)?
        {
            let (file, offset) = (path(wal, location.segment), u64::from(location.offset));
            return Err(WalError::Unreadable { file, offset, index: LogIndex(0) });
        }
    }
    Ok(bytes)
}

/// Appends a snapshot chunk to `bytes`. Returns false if the record is not the expected chunk.
fn load_chunk(
    disk: &mut dyn Disk,
    wal: WalId,
    location: Location,
    whose: (GroupId, ReplicaId, u64),
    bytes: &mut Vec<u8>,
) -> Result<bool, WalError> {
    let mut reader = SegmentReader::open(disk, path(wal, location.segment), BLOCK_BYTES as u64)?;
    let read = read_record(&mut reader, disk, location).map(|record| match decode_any(record) {
        Ok(Record::Chunk(chunk)) if (chunk.group, chunk.replica, chunk.offset) == whose => {
            bytes.extend_from_slice(chunk.data);
            true
        }
        _ => false,
    });
    reader.close(disk)?;
    read
}

pub(super) fn load(index: &Index, disk: &mut dyn Disk, wal: WalId) -> Result<Loaded, WalError> {
    let mut loaded: Loaded = index.groups().map(|tracked| (tracked.group, Vec::new())).collect();
    let runs = index.groups().flat_map(|tracked| tracked.runs.iter().map(|run| (*run, tracked.group)));
    load_runs(disk, wal, runs.collect(), &mut loaded)?;
    Ok(loaded)
}

/// Reads the entries of the given runs, and adds them to their groups in `loaded`.
pub(super) fn load_runs(
    disk: &mut dyn Disk,
    wal: WalId,
    mut runs: Vec<(Run, GroupId)>,
    loaded: &mut Loaded,
) -> Result<(), WalError> {
    // Read in disk order, so that each segment is read only once.
    runs.sort_unstable_by_key(|(run, _)| (run.location.segment, run.location.offset));
    let mut reader: Option<(u32, SegmentReader)> = None;
    for (run, group) in runs {
        let location = run.location;
        let mut open = match reader.take() {
            Some((segment, open)) if segment == location.segment => open,
            other => {
                if let Some((_, open)) = other {
                    open.close(disk)?;
                }
                SegmentReader::open(disk, path(wal, location.segment), 1 << 20)?
            }
        };
        let entries = loaded.entry(group).or_default();
        let mut read = record(&mut open, disk, (&run, group), entries);
        if matches!(read, Err(WalError::Unreadable { .. })) {
            open.forget();
            read = record(&mut open, disk, (&run, group), entries);
        }
        reader = Some((location.segment, open));
        read?;
    }
    if let Some((_, open)) = reader {
        open.close(disk)?;
    }
    for entries in loaded.values_mut() {
        entries.sort_by_key(|entry| entry.index);
    }
    Ok(())
}

fn record(
    reader: &mut SegmentReader,
    disk: &mut dyn Disk,
    (run, group): (&Run, GroupId),
    entries: &mut Vec<Entry>,
) -> Result<(), WalError> {
    let file = reader.path();
    let bytes = read_record(reader, disk, run.location)?;
    let lost = WalError::Unreadable { file, offset: u64::from(run.location.offset), index: run.first };
    let (Ok(Record::Group(record)) | Ok(Record::Relocated(record))) = decode_any(bytes) else { return Err(lost) };
    let wanted = |index: &LogIndex| record.group == group && run.indexes().contains(index);
    let before = entries.len();
    entries.extend(record.entries.iter().filter(|entry| wanted(&entry.index)).map(|entry| entry.to_entry()));
    if (entries.len() - before) as u64 == u64::from(run.count) {
        return Ok(());
    }
    entries.truncate(before);
    Err(lost)
}

/// Returns the bytes of the record at `location`. The result is shorter if the file ends within the record.
pub(super) fn read_record<'a>(
    reader: &'a mut SegmentReader,
    disk: &mut dyn Disk,
    location: Location,
) -> Result<&'a [u8], WalError> {
    let (offset, len) = (u64::from(location.offset), u64::from(location.len));
    let (start, _) = location.blocks();
    let bytes = reader.bytes(disk, start, offset + len - start)?;
    Ok(usize::try_from(offset - start).ok().and_then(|at| bytes.get(at..)).unwrap_or_default())
}
