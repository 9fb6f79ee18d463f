//! The file in a data directory that names the identity of a `Cluster`. This is not part of the supported API.

use crate::files::sync_parent;
use crate::offline::StoppedNode;
use raftyard_runtime::sync::lock;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

const FILE_NAME: &str = "cluster-identity";
/// The first line of the file, which includes the format's version.
const HEADER: &str = "raftyard cluster identity 1\n";

/// What a data directory shows about its history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    /// Whether a node has ever started in the directory.
    pub is_used: bool,
    /// The identity of that node's cluster, if the node has learned it.
    pub identity: Option<u64>,
}

/// Reads and writes the label of a data directory.
#[derive(Clone, Debug)]
pub enum Label {
    /// A directory on a disk.
    Directory(PathBuf),
    /// The directory of a node that runs in memory.
    Memory(Arc<Mutex<Provenance>>),
}

impl Label {
    /// Reads the label. The directory need not exist.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read or is invalid.
    pub fn read(&self) -> io::Result<Provenance> {
        let directory = match self {
            Label::Directory(directory) => directory,
            Label::Memory(state) => return Ok(*lock(state)),
        };
        let path = directory.join(FILE_NAME);
        let identity = match fs::read_to_string(&path) {
            Ok(text) => {
                let identity = text.strip_prefix(HEADER).and_then(|rest| rest.trim_end().parse().ok());
                let problem = "is corrupt, or a newer release has written it; restore the file, or replace this node";
                Some(identity.ok_or_else(|| io::Error::other(format!("{} {problem}", path.display())))?)
            }
            // The node's startup reports what is wrong with a path that is not a directory.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => None,
            Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
        };
        // It also reports an invalid manifest.
        let is_used = directory.is_dir() && !matches!(StoppedNode::open(directory), Ok(None));
        Ok(Provenance { is_used, identity })
    }

    /// Stores the identity atomically and durably. The node must be running, so that it has locked the directory.
    ///
    /// # Errors
    /// Returns an error if the file cannot be written.
    pub fn write(&self, identity: u64) -> io::Result<()> {
        let path = match self {
            Label::Directory(directory) => directory.join(FILE_NAME),
            Label::Memory(state) => {
                lock(state).identity = Some(identity);
                return Ok(());
            }
        };
        let temporary = path.with_extension("new");
        let mut file = File::create(&temporary)?;
        file.write_all(format!("{HEADER}{identity}\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(temporary, &path)?;
        sync_parent(&path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_identity_is_read_back_and_a_truncated_file_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(Label::Directory(directory.path().join("absent")).read().unwrap(), Provenance::default());
        let label = Label::Directory(directory.path().to_owned());
        label.write(u64::MAX).unwrap();
        assert_eq!(label.read().unwrap().identity, Some(u64::MAX));
        fs::write(directory.path().join(FILE_NAME), HEADER).unwrap();
        assert!(label.read().unwrap_err().to_string().contains("is corrupt"));
    }
}
