//! The file `cluster.json` in the data directory, which holds the node's identity and the newest topology that it
//! knows. The node needs both before it can open its groups. The first line is the record, and the second line is its
//! CRC32C.
//!
//! The file `contradiction.json` exists only while the node must not serve its data. It is separate, so that the
//! operator can delete it.

use super::contradiction::Contradiction;
use super::migrate::{self, FORMAT, FORMAT_FIRST};
use super::random;
use super::topology::{Id, LEVEL, Topology};
use crate::address::Ports;
use crate::error::ServeError;
use crate::files;
use crate::layout::Layout;
use raftyard_node::errors::OpenError;
use raftyard_node::files::create_private_dir;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILE: &str = "cluster.json";
pub(super) const CONTRADICTION_FILE: &str = "contradiction.json";
const EARLIER_DISKS_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) format: u32,
    /// Identifies the directory to the cluster that admits it. Every start draws a new random value until the node is
    /// a member, so that copies of a waiting node's directory do not share one identity.
    pub(super) disk: u64,
    /// The values of `disk` in earlier starts, the latest first. A cluster may have been bootstrapped with one of them
    /// just before this node restarted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) earlier_disks: Vec<u64>,
    /// The node's id, or zero if it has no id yet.
    pub(super) node: Id,
    /// The id that the node's settings specified when the cluster assigned `node`.
    pub(super) asked: Option<Id>,
    pub(super) topology: Option<Arc<Topology>>,
    /// Whether the node has logs and has created the groups of which it is an initial member.
    pub(super) created: bool,
    /// See [`rollback_guard`](super::rollback_guard).
    #[serde(default)]
    pub(super) marks: Vec<u64>,
    /// Whether the node is known to be an initial member of a cluster that was not restored from a backup.
    #[serde(default)]
    pub(super) has_started_empty: bool,
    /// The last addresses of the removed nodes, the latest last. The node does not wait for them as
    /// [witnesses](super::contradiction).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) removed_addresses: Vec<Ports>,
}

/// A data directory, locked against other nodes.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(super) path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Whether a node was ever opened on a directory.
    pub(crate) fn has_logs(path: &Path) -> bool {
        !log_files(path).is_empty()
    }

    pub(crate) fn open(path: &Path) -> Result<DataDir, ServeError> {
        let is_own = |name: &str| name.starts_with("wal-") || name.ends_with(".tmp") || name == "beacon";
        let lock = create_private_dir(path, is_own).and_then(|()| File::open(path)).map_err(failed(path))?;
        match lock.try_lock() {
            Ok(()) => Ok(DataDir { path: path.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(OpenError::InUse { path: path.to_owned() }.into()),
            Err(TryLockError::Error(error)) => Err(failed(path)(error)),
        }
    }

    /// Returns the record, and whether the directory has logs that were written without a record. Creates a new record
    /// for an empty directory.
    pub(super) fn load(&self) -> Result<(Record, bool), ServeError> {
        let (found, has_logs) = (self.read()?, DataDir::has_logs(&self.path));
        // A member that has lost its logs has also lost its votes, so its record is discarded. So is the record of a
        // single node that never created logs, because that node has no obligations yet.
        let is_lone = |record: &Record| record.topology.as_ref().is_some_and(|topology| topology.nodes.len() == 1);
        let earlier_disks = match found.filter(|record| has_logs || !(record.created || is_lone(record))) {
            Some(record) if has_logs || record.topology.is_some() => return Ok((record, false)),
            Some(waiting) => [waiting.disk].into_iter().chain(waiting.earlier_disks).take(EARLIER_DISKS_MAX).collect(),
            None => Vec::new(),
        };
        let record = Record { format: FORMAT_FIRST, disk: random(), earlier_disks, ..Record::default() };
        if !has_logs {
            self.save(&record)?;
        }
        Ok((record, has_logs))
    }

    /// Returns the uid and the layout of the cluster, if the directory belongs to a member.
    pub(crate) fn cluster(&self) -> Result<Option<(u64, Layout)>, ServeError> {
        Ok(self.read()?.and_then(|record| record.topology).map(|topology| (topology.uid, topology.layout())))
    }

    fn read(&self) -> Result<Option<Record>, ServeError> {
        let path = self.path.join(FILE);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.and_then(|bytes| decode(&bytes)).map(Some).map_err(failed(&path)),
        }
    }

    pub(super) fn save(&self, record: &Record) -> Result<(), ServeError> {
        let format = migrate::format_of(record);
        let json = serde_json::to_string(&Record { format, ..record.clone() }).expect("plain data");
        let (path, text) = (self.path.join(FILE), format!("{json}\n{}\n", crc32c::crc32c(json.as_bytes())));
        files::replace(&path, text.as_bytes()).map_err(failed(&path))
    }

    pub(super) fn load_contradiction(&self) -> Result<Option<Contradiction>, ServeError> {
        let path = self.path.join(CONTRADICTION_FILE);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)).map(Some).map_err(failed(&path)),
        }
    }

    pub(super) fn save_contradiction(&self, contradiction: Option<&Contradiction>) -> Result<(), ServeError> {
        let path = self.path.join(CONTRADICTION_FILE);
        let saved = match contradiction {
            Some(contradiction) => files::replace(&path, &serde_json::to_vec(contradiction).expect("plain data")),
            None if path.exists() => files::remove(&path),
            None => Ok(()),
        };
        saved.map_err(failed(&path))
    }

    /// Deletes logs that were opened under an id that the cluster never accepted from this directory.
    pub(super) fn discard_logs(&self) -> Result<(), ServeError> {
        // A remaining marker would make the next log look incomplete.
        let is_marker =
            |path: &PathBuf| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"newest-"));
        let markers = files_of_logs(&self.path).filter(is_marker);

        log_files(&self.path)
            .into_iter()
            .chain(markers)
            .try_for_each(|path| files::remove(&path).map_err(failed(&path)))
    }
}

/// Lists the files that the library's node has written. A log directory may be a mount point, so an empty one is
/// ignored.
fn log_files(path: &Path) -> Vec<PathBuf> {
    let segments = files_of_logs(path).filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
    [path.join("manifest")].into_iter().filter(|manifest| manifest.exists()).chain(segments).collect()
}

fn files_of_logs(path: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let logs = entries(path).filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"wal-"));

    logs.flat_map(move |log| entries(&log.path())).map(|entry| entry.path())
}

fn decode(bytes: &[u8]) -> io::Result<Record> {
    let damaged = || {
        io::Error::other(
            "the file is corrupt: restore a copy of it, or empty the data directory and replace the node with \
             `raftyard cluster replace`",
        )
    };
    let (json, sum) = str::from_utf8(bytes).ok().and_then(|text| text.split_once('\n')).ok_or_else(damaged)?;
    if sum.trim().parse() != Ok(crc32c::crc32c(json.as_bytes())) {
        return Err(damaged());
    }
    let record = serde_json::from_str::<Record>(json).ok().filter(|record| {
        matches!(record.format, FORMAT_FIRST..=FORMAT)
            && record.topology.as_ref().is_none_or(|topology| topology.feature_level <= Some(LEVEL))
    });
    record.ok_or_else(|| io::Error::other("the file was written by a newer version of Raftyard: run that version"))
}

fn failed(path: &Path) -> impl Fn(io::Error) -> ServeError {
    move |error| OpenError::Disk { path: path.to_owned(), error }.into()
}
