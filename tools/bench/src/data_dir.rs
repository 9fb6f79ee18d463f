//! The benchmark's data directory. It is created at the start and removed however the run ends. A directory that
//! contains data is never used.

use std::io;
use std::path::{Path, PathBuf};

/// A directory that is removed with everything in it when this value is dropped, even after an error or a panic.
#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    /// Whether the directory already existed. In that case it is emptied instead of removed.
    existed: bool,
    /// Dropped after the directory itself has been removed.
    _parents: CreatedParents,
}

/// The parent directories that were created, outermost first. On drop, they are removed if they are empty.
#[derive(Debug)]
struct CreatedParents(Vec<PathBuf>);

/// The reason why the data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataDirError {
    /// The directory is not empty.
    #[error("--data-dir {}: the directory is not empty; specify a new directory, because the benchmark deletes it \
         afterwards", .0.display())]
    NotEmpty(PathBuf),
    /// A filesystem operation failed.
    #[error("--data-dir {}: {source}", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
}

impl DataDir {
    /// Uses `wanted`, or creates a new directory in the working directory. The working directory is usually on a real
    /// disk, whereas the system's temporary directory is often in memory.
    pub(super) fn make(wanted: Option<&Path>) -> Result<DataDir, DataDirError> {
        let path = match wanted {
            Some(path) => path.to_owned(),
            None => PathBuf::from(format!("raftyard-bench-{}", std::process::id())),
        };
        let failed = |source| DataDirError::Io { path: path.clone(), source };
        let parents = CreatedParents::make(&path).map_err(failed)?;
        match std::fs::create_dir(&path) {
            Ok(()) => Ok(DataDir { path, existed: false, _parents: parents }),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                match std::fs::read_dir(&path).map_err(failed)?.next() {
                    None => Ok(DataDir { path, existed: true, _parents: parents }),
                    Some(_) => Err(DataDirError::NotEmpty(path)),
                }
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// The data directory of one node.
    pub(super) fn of_node(&self, node: u64) -> PathBuf {
        self.path.join(format!("node-{node}"))
    }

    /// The directory of one node's store.
    #[cfg(feature = "lsm")]
    pub(super) fn of_store(&self, node: u64) -> PathBuf {
        self.path.join(format!("store-{node}"))
    }

    /// Creates a directory next to the nodes' directories, for measuring the disk baseline.
    pub(super) fn make_for_baseline(&self) -> Result<PathBuf, DataDirError> {
        let path = self.path.join("floor");
        match std::fs::create_dir(&path) {
            Ok(()) => Ok(path),
            Err(source) => Err(DataDirError::Io { path, source }),
        }
    }

    fn remove(&self) -> io::Result<()> {
        if !self.existed {
            return std::fs::remove_dir_all(&self.path);
        }
        for entry in std::fs::read_dir(&self.path)? {
            std::fs::remove_dir_all(entry?.path())?;
        }
        Ok(())
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            eprintln!("raftyard bench: {} could not be removed: {error}", self.path.display());
        }
    }
}

impl CreatedParents {
    /// Creates the missing ancestors of `path`, and removes them again if that fails partway.
    fn make(path: &Path) -> io::Result<CreatedParents> {
        let above = path.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty());
        let missing = above.take_while(|above| !above.exists()).collect::<Vec<_>>();
        let mut made = CreatedParents(Vec::new());
        for parent in missing.into_iter().rev() {
            match std::fs::create_dir(parent) {
                Ok(()) => made.0.push(parent.to_owned()),
                // Another process created it, or the path has a component such as `new/..`.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        Ok(made)
    }
}

impl Drop for CreatedParents {
    fn drop(&mut self) {
        for parent in self.0.iter().rev() {
            // A parent that is no longer empty is in use, so keep it and its ancestors.
            if std::fs::remove_dir(parent).is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_directory_is_removed_and_an_existing_directory_is_emptied() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let (new, empty) = (root.path().join("a/b/c"), root.path().join("empty"));
        std::fs::create_dir(&empty).expect("mkdir");
        for path in [&new, &empty] {
            let made = DataDir::make(Some(path)).expect("make");
            std::fs::create_dir(made.of_node(1)).expect("mkdir");
        }
        assert!(!root.path().join("a").exists(), "the parents that were created are removed too");
        assert_eq!(std::fs::read_dir(&empty).expect("still there").count(), 0);
    }

    #[test]
    fn parents_that_contain_other_files_are_kept() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let made = DataDir::make(Some(&root.path().join("a/b/c"))).expect("make");
        std::fs::write(root.path().join("a/theirs"), b"data").expect("write");
        drop(made);
        assert!(root.path().join("a/theirs").exists() && !root.path().join("a/b").exists());
        let detour = root.path().join("x/../y");
        drop(DataDir::make(Some(&detour)).expect("make"));
        assert!(!root.path().join("x").exists() && !root.path().join("y").exists());
    }

    #[test]
    fn a_non_empty_directory_is_rejected_and_kept() {
        let root = tempfile::tempdir().expect("a temporary directory");
        std::fs::write(root.path().join("precious"), b"data").expect("write");
        let refused = DataDir::make(Some(root.path()));
        assert!(matches!(refused, Err(DataDirError::NotEmpty(_))));
        assert!(root.path().join("precious").exists());
    }

    #[test]
    fn a_path_to_a_file_is_rejected() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let file = root.path().join("file");
        std::fs::write(&file, b"data").expect("write");
        assert!(matches!(DataDir::make(Some(&file)), Err(DataDirError::Io { .. })));
        assert!(file.exists());
    }
}
