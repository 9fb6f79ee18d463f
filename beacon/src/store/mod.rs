//! The files in a beacon's data directory:
//!
//! | file | contents |
//! |---|---|
//! | `state` | the complete current state ([`format`]) |
//! | `state.new` | the next state while it is being written; ignored at startup |
//! | `lock` | empty; locked by the process that uses the directory |
//! | `older/TERM-VERSION` | the last [`OLDER_MAX`] replaced configurations, exactly as they were published |
//!
//! To save a state, the store writes and fsyncs a new file, renames it, and fsyncs the directory. A crash therefore leaves
//! either the old or the new state. A corrupt state is never repaired or recreated, because it contained a vote.

mod format;

use super::configuration::Configuration;
use super::member::MemberId;
use super::protocol::{Durable, Store, StoreId};
use raftyard_node::errors::OpenError;
use raftyard_node::files::{DataDirLock, create_dir_durably, create_private_dir, lock_data_dir, private_file};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

pub use format::StateCorruption;

const STATE: &str = "state";
const STATE_NEW: &str = "state.new";
const OLDER: &str = "older";

/// Number of replaced configurations to retain.
const OLDER_MAX: usize = 4;

/// The reason why a beacon cannot use its data directory.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The directory cannot be created or locked.
    #[error(transparent)]
    Directory(#[from] OpenError),
    /// A file in the directory cannot be read or written.
    #[error("{}: {error}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The error from the operating system.
        error: io::Error,
    },
    /// The state file is corrupt.
    #[error(
        "{}: {damage}. The file cannot be recreated safely, because it held this member's vote. Remove the member, \
         then add a member with a new id and an empty data directory. The most recent configurations are in {}",
        path.display(), path.with_file_name(OLDER).display()
    )]
    Damaged {
        /// The path of the state file.
        path: PathBuf,
        /// The kind of corruption.
        damage: StateCorruption,
    },
    /// A newer version of Raftyard wrote the state file.
    #[error("{}: the file has format version {found}, which this version of Raftyard cannot read; run the newer version \
         that wrote it", path.display())]
    Newer {
        /// The path of the state file.
        path: PathBuf,
        /// The format version in the file.
        found: u32,
    },
    /// The directory belongs to a different member.
    #[error("data_dir = {}: the directory belongs to member {found}, but this is member {expected}; correct this \
        member's id or the setting `data_dir`", path.display())]
    OtherMember {
        /// The path of the directory.
        path: PathBuf,
        /// The member id that is stored in the directory.
        found: String,
        /// The id of the member that tried to open the directory.
        expected: MemberId,
    },
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub(crate) struct Disk {
    directory: PathBuf,
    member: MemberId,
    /// The configuration in `state`, used to detect when it is replaced.
    kept: Option<Configuration>,
    _lock: DataDirLock,
}

impl Disk {
    /// Locks a directory and reads its state. A new directory gets the id `store`.
    pub(crate) fn open(directory: &Path, member: &MemberId, store: StoreId) -> Result<(Disk, Durable), StoreError> {
        let lock = lock_data_dir(directory)?;
        create_private_dir(directory, |name| name == OLDER)
            .map_err(|error| StoreError::File { path: directory.to_owned(), error })?;

        let path = directory.join(STATE);
        let mut disk = Disk { directory: directory.to_owned(), member: member.clone(), kept: None, _lock: lock };
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // Persist the directory id before any other member sees it. Otherwise a crash could lose an id that they
                // recorded.
                let fresh = Durable::fresh(store);
                disk.save(&fresh)?;
                return Ok((disk, fresh));
            }
            Err(error) => return Err(StoreError::File { path, error }),
        };
        let (found, state) = format::decode(&bytes).map_err(|damage| match damage {
            StateCorruption::Version { found } => StoreError::Newer { path, found },
            damage => StoreError::Damaged { path, damage },
        })?;
        if found != *member {
            let (path, found) = (directory.to_owned(), found.to_string());
            return Err(StoreError::OtherMember { path, found, expected: member.clone() });
        }
        disk.kept = Some(state.configuration.clone());
        Ok((disk, state))
    }

    fn write(&self, name: &Path, bytes: &[u8]) -> Result<(), StoreError> {
        let path = self.directory.join(name);
        let write = || {
            let mut file = private_file().create(true).truncate(true).open(&path)?;
            file.write_all(bytes)?;
            file.sync_all()
        };
        write().map_err(|error| StoreError::File { path: path.clone(), error })
    }

    /// Archives a configuration that is about to be replaced, and removes the oldest archived configurations.
    fn archive(&self, older: &Configuration) -> Result<(), StoreError> {
        let directory = self.directory.join(OLDER);
        let failed = |error| StoreError::File { path: directory.clone(), error };
        create_dir_durably(&directory).map_err(failed)?;
        // Zero-padding makes the file names sort by age.
        let name = format!("{:010}-{:010}", older.stamp.term, older.stamp.version);
        self.write(&Path::new(OLDER).join(name), &older.bytes)?;
        let mut kept: Vec<PathBuf> = fs::read_dir(&directory)
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
            .map_err(failed)?;
        kept.sort();
        for oldest in &kept[..kept.len().saturating_sub(OLDER_MAX)] {
            fs::remove_file(oldest).map_err(failed)?;
        }
        File::open(&directory).and_then(|directory| directory.sync_all()).map_err(failed)
    }
}

impl Store for Disk {
    type Error = StoreError;

    fn save(&mut self, state: &Durable) -> Result<(), StoreError> {
        let new = &state.configuration;
        let is_replaced = |old: &&Configuration| old.bytes != new.bytes && old.bytes != Configuration::NONE;
        if let Some(old) = self.kept.as_ref().filter(is_replaced) {
            self.archive(old)?;
        }
        self.write(Path::new(STATE_NEW), &format::encode(&self.member, state))?;
        let path = self.directory.join(STATE);
        fs::rename(self.directory.join(STATE_NEW), &path)
            .and_then(|()| File::open(&self.directory)?.sync_all())
            .map_err(|error| StoreError::File { path, error })?;
        self.kept = Some(new.clone());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::configuration::{Stamp, Term};
    use super::*;
    use bytes::Bytes;
    use std::num::NonZeroU64;

    const STORE: StoreId = StoreId(NonZeroU64::new(7).expect("not zero"));

    fn member(id: &str) -> MemberId {
        id.parse().expect("an id")
    }

    fn published(version: i32) -> Configuration {
        let stamp = Stamp::new(1, version).expect("a stamp");
        Configuration { stamp, bytes: Bytes::from(format!("a: {version}\n")) }
    }

    #[test]
    fn saved_state_survives_a_crash_during_the_next_save() {
        let home = tempfile::tempdir().expect("a directory");
        let (mut disk, fresh) = Disk::open(home.path(), &member("1"), STORE).expect("a new directory");
        let term = Term::new(1).expect("a term");
        let state = Durable { term, vote: Some(member("2")), configuration: published(3), ..fresh };
        disk.save(&state).expect("saved");
        drop(disk);
        fs::write(home.path().join(STATE_NEW), b"half of the ne").expect("written");
        let other = StoreId(NonZeroU64::MAX);
        let (_, found) = Disk::open(home.path(), &member("1"), other).expect("the same directory");
        assert_eq!(found, state, "and it keeps its own name");
    }

    #[test]
    fn the_last_configurations_are_kept_as_they_were_published() {
        let home = tempfile::tempdir().expect("a directory");
        let (mut disk, mut state) = Disk::open(home.path(), &member("1"), STORE).expect("a new directory");
        for version in 1..=9 {
            state.configuration = published(version);
            disk.save(&state).expect("saved");
            // Saving the same bytes again must not evict an archived configuration.
            disk.save(&state).expect("saved");
        }
        let mut older: Vec<_> = fs::read_dir(home.path().join(OLDER))
            .expect("listed")
            .map(|entry| fs::read_to_string(entry.expect("an entry").path()).expect("read"))
            .collect();
        older.sort();
        assert_eq!(older, ["a: 5\n", "a: 6\n", "a: 7\n", "a: 8\n"]);
    }

    #[test]
    fn corrupt_locked_or_foreign_directory_is_rejected_with_a_clear_error() {
        let home = tempfile::tempdir().expect("a directory");
        let open = |id| Disk::open(home.path(), &member(id), STORE).map(drop).map_err(|error| error.to_string());
        let used = Disk::open(home.path(), &member("1"), STORE).expect("a new directory");
        assert!(open("1").expect_err("in use").contains("in use"));
        drop(used);
        let other = open("2").expect_err("another member's");
        assert!(other.contains("belongs to member 1"), "{other}");
        let path = home.path().join(STATE);
        let mut bytes = fs::read(&path).expect("read");
        *bytes.last_mut().expect("not empty") ^= 1;
        fs::write(&path, &bytes).expect("written");
        let damaged = open("1").expect_err("damaged");
        assert!(damaged.contains("state: ") && damaged.contains("new id"), "{damaged}");
        assert_eq!(fs::read(&path).expect("read"), bytes, "nothing was changed");
    }
}
