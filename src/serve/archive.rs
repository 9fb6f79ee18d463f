//! The files of a backup: one for each group, and `backup.json` with their checksums, which is written last.

use super::files;
use super::slots::{SLOTS, Slots};
use crate::durable::make_durably;
use serde::{Deserialize, Serialize};
use sha1_smol::Sha1;
use std::fs::{self, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub(super) const MANIFEST: &str = "backup.json";
const FORMAT: u32 = 1;
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u32,
    /// By the index of the group.
    pub(super) groups: Vec<Sum>,
}

/// Notices damage and mix-ups. It is no signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sum {
    pub(super) bytes: u64,
    pub(super) sha1: String,
}

pub(super) fn file_name(place: usize) -> String {
    format!("group-{place}.state")
}

/// The inverse of [`file_name`].
pub(super) fn place_of(name: &str) -> Option<usize> {
    name.strip_prefix("group-")?.strip_suffix(".state")?.parse().ok()
}

/// Where a backup waits in a data directory for the node's first start.
pub(super) fn staged(data_dir: &Path) -> PathBuf {
    data_dir.join("restore.tmp")
}

/// Creates a directory for user data, which only its owner may read. An existing directory keeps its permissions.
pub(super) fn make_private(path: &Path) -> io::Result<()> {
    let existed = path.is_dir();
    make_durably(path)?;
    if existed { Ok(()) } else { fs::set_permissions(path, Permissions::from_mode(0o700)) }
}

/// Copies everything to each of `to`.
pub(super) fn copy(from: &mut dyn Read, to: &mut [impl Write]) -> io::Result<Sum> {
    let (mut buffer, mut sha1, mut bytes) = (vec![0; 256 << 10], Sha1::new(), 0);
    loop {
        let length = from.read(&mut buffer)?;
        if length == 0 {
            return Ok(Sum { bytes, sha1: sha1.digest().to_string() });
        }
        sha1.update(&buffer[..length]);
        to.iter_mut().try_for_each(|to| to.write_all(&buffer[..length]))?;
        bytes += length as u64;
    }
}

impl Manifest {
    pub(super) fn new(groups: Vec<Sum>) -> Manifest {
        Manifest { format: FORMAT, groups }
    }

    pub(super) fn read(from: impl Read) -> io::Result<Manifest> {
        let manifest: Manifest = serde_json::from_reader(io::BufReader::new(from.take(MANIFEST_BYTES_MAX)))?;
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

    /// Tells this backup from all others.
    pub(super) fn checksum(&self) -> String {
        Sha1::from(self.json()).digest().to_string()
    }
}
