//! The files of a backup: one for each group, and `backup.json` with their checksums, which is written last.

pub(super) mod state_file;

use super::files;
use super::slots::{SLOTS, Slots};
use serde::{Deserialize, Serialize};
use sha1_smol::Sha1;
use std::fmt;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

pub(super) const MANIFEST: &str = "backup.json";
const FORMAT: u32 = 1;
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BackupManifest {
    format: u32,
    /// Backups of earlier versions have no origin.
    #[serde(flatten)]
    pub(super) origin: Option<Origin>,
    /// By the index of the group.
    pub(super) groups: Vec<FileChecksum>,
}

/// When and where a backup was taken. A restore only shows these values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The start of the backup, in UTC and in the format of RFC 3339.
    pub(super) time: String,
    /// The `cluster_id` setting of the nodes.
    pub(super) cluster_id: u64,
    /// The random id that the cluster drew when it was bootstrapped, in hexadecimal.
    pub(super) cluster_uid: String,
    /// The version of the program that wrote the backup.
    pub(super) version: String,
    /// Whether the groups were read from data directories instead of their leaders, so that they may lack writes.
    pub(super) without_majority: bool,
    /// The groups that are empty in the backup, because no data directory had a replica of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing_groups: Vec<usize>,
    /// The groups that may lack entries because a log was corrupt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) truncated_groups: Vec<usize>,
    /// The first and last slot of each further range that is empty, because a resharding had moved it to a lost replica.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing_slots: Vec<(u16, u16)>,
}

impl Origin {
    pub(super) fn now(cluster_id: u64, uid: u64) -> Origin {
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time)).expect("writing to a string cannot fail");
        let (cluster_uid, version) = (format!("{uid:016x}"), env!("CARGO_PKG_VERSION").to_owned());
        Origin { time, cluster_id, cluster_uid, version, ..Origin::default() }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [time, uid, version] = [&self.time, &self.cluster_uid, &self.version].map(|text| text.escape_debug());
        let source = if self.without_majority { "survivors of cluster" } else { "cluster" };
        write!(f, "taken at {time} from {source} {} (uid {uid}) by version {version}", self.cluster_id)
    }
}

/// Detects corruption and mixed-up files. It is not a cryptographic signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileChecksum {
    pub(super) bytes: u64,
    pub(super) sha1: String,
}

pub(super) fn file_name(group_index: usize) -> String {
    format!("group-{group_index}.state")
}

/// The inverse of [`file_name`].
pub(super) fn index_of(name: &str) -> Option<usize> {
    name.strip_prefix("group-")?.strip_suffix(".state")?.parse().ok()
}

/// The location in a data directory where a backup is staged until the node's first start.
pub(super) fn staged(data_dir: &Path) -> PathBuf {
    data_dir.join("restore.tmp")
}

/// Copies everything to each of `to`.
pub(super) fn copy(from: &mut dyn Read, to: &mut [impl Write]) -> io::Result<FileChecksum> {
    let (mut buffer, mut sha1, mut bytes) = (vec![0; 256 << 10], Sha1::new(), 0);
    loop {
        let length = from.read(&mut buffer)?;
        if length == 0 {
            return Ok(FileChecksum { bytes, sha1: sha1.digest().to_string() });
        }
        sha1.update(&buffer[..length]);
        to.iter_mut().try_for_each(|to| to.write_all(&buffer[..length]))?;
        bytes += length as u64;
    }
}

impl BackupManifest {
    pub(super) fn new(groups: Vec<FileChecksum>, origin: Origin) -> BackupManifest {
        BackupManifest { format: FORMAT, origin: Some(origin), groups }
    }

    pub(super) fn read(from: impl Read) -> io::Result<BackupManifest> {
        let manifest: BackupManifest = serde_json::from_reader(io::BufReader::new(from.take(MANIFEST_BYTES_MAX)))?;
        match manifest.format == FORMAT && (1..=usize::from(SLOTS)).contains(&manifest.groups.len()) {
            true => Ok(manifest),
            false => Err(io::Error::other("the backup is corrupt, or was written by a newer version of Raftyard")),
        }
    }

    pub(super) fn json(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(self).expect("plain data")
    }

    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        files::replace(&directory.join(MANIFEST), &self.json())
    }

    pub(super) fn slots(&self) -> Slots {
        Slots::new(self.groups.len() as u16)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.groups.iter().map(|group| group.bytes).sum()
    }

    /// Identifies the data of this backup. It leaves out the origin, because a node of an earlier version must compute
    /// the same value.
    pub(super) fn checksum(&self) -> String {
        Sha1::from(BackupManifest { origin: None, ..self.clone() }.json()).digest().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_origin_is_optional_and_does_not_change_the_checksum() {
        let released =
            "{\n  \"format\": 1,\n  \"groups\": [\n    {\n      \"bytes\": 1,\n      \"sha1\": \"a\"\n    }\n  ]\n}";
        let old = BackupManifest::read(released.as_bytes()).expect("a valid manifest");
        let origin = Origin::now(u64::MAX, 1);
        let new =
            BackupManifest::read(&BackupManifest::new(old.groups.clone(), origin.clone()).json()[..]).expect("valid");
        assert_eq!((&old.origin, &new.origin), (&None, &Some(origin)));
        let checksum = Sha1::from(released).digest().to_string();
        assert_eq!([old.checksum(), new.checksum()], [checksum.clone(), checksum]);
    }
}
