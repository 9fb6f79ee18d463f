//! Reads the log of a stopped node, and never changes it.

use crate::codes::{
    Code, RAFTYARD_CORRUPT, RAFTYARD_DATA_LOST, RAFTYARD_IN_PROGRESS, RAFTYARD_IN_USE, RAFTYARD_NO_SUCH_GROUP,
    RAFTYARD_STORAGE,
};
use crate::error::{Error, Result, guard, required};
use crate::outcome::{Fields, Outcome};
use crate::requests::Entry;
use crate::values::{Position, Text, free, give};
use raftyard_node::entries::{EntryContent, LogEntry};
use raftyard_raft::{ConfigurationEntry, DiskLoss, EntryKind, GroupId, LogIndex};
use raftyard_storage::device::ReadOnlyDisk;
use raftyard_storage::io::WalId;
use raftyard_storage::manifest::Manifest;
use raftyard_storage::wal::{self, Reading, RecoveredGroup};
use std::fmt::Display;
use std::fs::{File, TryLockError};
use std::mem::MaybeUninit;
use std::path::{Path, PathBuf};
use std::ptr;

/// The approximate size of the entries in one result.
const RESULT_BYTES: u64 = 1 << 20;

/// The log of a stopped node. No node can start on the directory until you free this handle.
pub struct StoredLog {
    directory: PathBuf,
    readings: Vec<(WalId, Reading)>,
    lock: File,
}

/// The state of a replica in the log of a stopped node.
#[derive(Debug)]
#[repr(C)]
pub struct StoredGroup {
    /// The position before the first entry.
    base: Position,
    last_index: u64,
    /// Later entries may be committed too.
    commit_index: u64,
    term: u64,
}

/// Reads the data directory of a stopped node without changing it. Fails with `RAFTYARD_IN_USE` while the node runs.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_stored_log_open(directory: Text, log: Option<&mut MaybeUninit<*mut StoredLog>>) -> Code {
    guard(|| give("log", log, || StoredLog::open(directory.path("directory")?)))
}

/// Stores the state of a group's replica. Fails with `RAFTYARD_DATA_LOST` if the replica may have lost records.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_stored_log_group(
    log: Option<&StoredLog>,
    group: u64,
    state: Option<&mut MaybeUninit<StoredGroup>>,
) -> Code {
    guard(|| {
        let (_, _, found) = required("log", log)?.find(GroupId(group))?;
        let commit = found.commit.unwrap_or_default().index.max(found.base.index);

        required("state", state)?.write(StoredGroup {
            base: found.base.into(),
            last_index: found.last.index.0,
            commit_index: commit.0,
            term: found.hard_state.term.0,
        });
        Ok(())
    })
}

/// Sets `entries` and `count` to about 1 MiB of a group's entries from `first` onwards, including uncommitted entries.
/// Free the result with `raftyard_result_free`. It is null after an error.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_stored_log_entries(
    log: Option<&StoredLog>,
    group: u64,
    first: u64,
    result: Option<&mut MaybeUninit<*mut Fields>>,
) -> Code {
    guard(|| {
        let result = required("result", result)?.write(ptr::null_mut());
        let entries = required("log", log)?.entries(GroupId(group), LogIndex(first))?;

        let outcome = Outcome::new(|fields, arena| (fields.entries, fields.count) = arena.list(entries, Entry::new));
        *result = Box::into_raw(Box::new(outcome)).cast();
        Ok(())
    })
}

/// Frees the handle, and unlocks the directory.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_stored_log_free(log: Option<Box<StoredLog>>) {
    free(log);
}

impl StoredLog {
    fn open(directory: PathBuf) -> Result<StoredLog> {
        let lock = File::open(directory.join("lock")).map_err(|error| unreadable(&directory, error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::Error(error) => unreadable(&directory, error),
            TryLockError::WouldBlock => {
                Error::new(RAFTYARD_IN_USE, format!("{} is in use; stop its node first", directory.display()))
            }
        })?;

        let mut disk = ReadOnlyDisk::new(directory.clone());
        let manifest = Manifest::read(&mut disk).map_err(|error| unreadable(&directory, error))?;
        let manifest = manifest.ok_or_else(|| unreadable(&directory, "it has no manifest"))?;

        let mut readings = Vec::new();
        for &id in &manifest.wals {
            let reading = wal::read(&mut disk, id).map_err(|error| unreadable(&directory, error))?;
            readings.push((id, reading));
        }
        Ok(StoredLog { directory, readings, lock })
    }

    fn find(&self, group: GroupId) -> Result<(WalId, &Reading, &RecoveredGroup)> {
        let copies = self.readings.iter().filter_map(|(id, reading)| {
            let groups = &reading.recovered.groups;
            let position = groups.binary_search_by_key(&group, |found| found.group).ok()?;
            Some((*id, reading, &groups[position]))
        });
        let is_intact = self.readings.iter().all(|(_, reading)| reading.recovered.damage.is_empty());

        let (code, problem) = match copies.collect::<Vec<_>>()[..] {
            [copy @ (_, _, found)] if found.limit == DiskLoss::None => return Ok(copy),
            [] if is_intact => (RAFTYARD_NO_SUCH_GROUP, "is not in this log"),
            [] | [_] => (RAFTYARD_DATA_LOST, "may have lost records; run the node until its peers have repaired it"),
            _ => (RAFTYARD_IN_PROGRESS, "was moving between cores; start the node, and stop it again"),
        };
        Err(Error::new(code, format!("group {group} {problem}")))
    }

    fn entries(&self, group: GroupId, first: LogIndex) -> Result<Vec<LogEntry>> {
        let (id, reading, _) = self.find(group)?;
        let mut disk = ReadOnlyDisk::new(self.directory.clone());

        let entries = reading.load_entries(&mut disk, id, group, first, RESULT_BYTES);
        entries.map_err(|error| unreadable(&self.directory, error))?.into_iter().map(decode).collect()
    }
}

impl Drop for StoredLog {
    fn drop(&mut self) {
        // A child process holds a copy of the descriptor between `fork` and `exec`, so closing it is not enough.
        let _ = self.lock.unlock();
    }
}

fn decode(entry: raftyard_raft::Entry) -> Result<LogEntry> {
    let content = match entry.kind {
        EntryKind::Command => EntryContent::Command(entry.data),
        EntryKind::Empty => EntryContent::Empty,
        EntryKind::Configuration => {
            let held = ConfigurationEntry::decode(&entry.data).map_err(|error| Error::new(RAFTYARD_CORRUPT, error))?;
            EntryContent::Membership { configuration: held.configuration, context: held.context }
        }
    };
    Ok(LogEntry { index: entry.index, term: entry.term, content })
}

fn unreadable(directory: &Path, cause: impl Display) -> Error {
    Error::new(RAFTYARD_STORAGE, format!("cannot read the log in {}: {cause}", directory.display()))
}
