//! Exports of groups that a backup is reading. Each export is an unlinked file in the data directory.

use super::protocol::{Exported, Failure};
use super::{ServerMembership, blocking, coordinator, lock, random};
use crate::archive;
use raftyard_node::GroupId;
use raftyard_node::errors::BackupError;
use raftyard_node::files::create_dir_durably;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const EXPORTS_MAX: usize = 16;
/// An export is dropped if it is not read for this long.
const IDLE_MAX: Duration = Duration::from_secs(120);
const PIECE_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub(super) struct Exports {
    /// The directory that holds exports while they are written, before they are unlinked.
    directory: PathBuf,
    open: Mutex<BTreeMap<u64, Export>>,
}

#[derive(Clone, Debug)]
struct Export {
    file: Arc<File>,
    bytes: u64,
    used: Instant,
}

impl Exports {
    /// Deletes any files that a killed process has left behind.
    pub(super) fn new(data_dir: &Path) -> Exports {
        let directory = data_dir.join("exports.tmp");
        drop(fs::remove_dir_all(&directory));
        Exports { directory, open: Mutex::default() }
    }

    pub(super) fn expire(&self) {
        lock(&self.open).retain(|_, export| export.used.elapsed() < IDLE_MAX);
    }

    /// Returns the next chunk. Reading the last chunk closes the export.
    pub(super) async fn read(&self, number: u64, offset: u64) -> Result<Vec<u8>, Failure> {
        let export = lock(&self.open)
            .remove(&number)
            .ok_or_else(|| Failure::later("the group's export has expired; run the backup again"))?;
        let left = export.bytes.saturating_sub(offset);
        if left > PIECE_BYTES {
            lock(&self.open).insert(number, Export { used: Instant::now(), ..export.clone() });
        }
        let mut piece = vec![0; left.min(PIECE_BYTES) as usize];
        blocking(move || export.file.read_exact_at(&mut piece, offset).map(|()| piece)).await.map_err(Failure::refused)
    }
}

impl ServerMembership {
    /// Exports a group, including every write that was acknowledged before this call.
    pub(super) async fn export_group(&self, id: GroupId) -> Result<Option<Exported>, Failure> {
        let Some(group_index) = self.running()?.1.layout().index_of(id) else { return Ok(None) };
        let group = self.led(group_index)?;
        if group.id() != id {
            return Err(Failure::later("the groups have just changed"));
        }
        if lock(&self.exports.open).len() >= EXPORTS_MAX {
            return Err(Failure::Later(format!("{EXPORTS_MAX} backups are already in progress")));
        }
        // This read fails on a leader that has been deposed without noticing.
        coordinator::get(&group, "").await?;
        let export = random();
        let path = self.exports.directory.join(export.to_string());
        create_dir_durably(&self.exports.directory).map_err(Failure::refused)?;
        group.export(&path).await.map_err(|error| match error {
            BackupError::File { .. } => Failure::refused(error),
            _ => Failure::later(error),
        })?;
        let open = move || {
            let file = File::open(&path);
            fs::remove_file(&path)?;
            let mut file = file?;
            io::Result::Ok((archive::copy(&mut file, &mut [io::sink()])?, Arc::new(file)))
        };
        let (archive::FileChecksum { bytes, sha1 }, file) = blocking(open).await.map_err(Failure::refused)?;
        lock(&self.exports.open).insert(export, Export { file, bytes, used: Instant::now() });
        Ok(Some(Exported { export, bytes, sha1 }))
    }
}
