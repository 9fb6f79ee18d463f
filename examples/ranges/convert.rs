//! Converts the fjall database of release 0.1.4 and earlier to the store.
//!
//! A conversion writes a complete copy beside the database, and then exchanges the two directories atomically. After a
//! crash, the database is therefore intact in one of the formats, and the other directory is garbage.

use crate::store::{encode_pair, open_unconverted};
use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use raftyard_cluster::{KeyRange, PartitionStore, RecordChange};
use raftyard_node::Bytes;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::Path;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The first byte of a key in fjall separates the application's pairs from Raftyard's records.
const DATA: u8 = 0;
const RECORD: u8 = 1;

/// Converts the database if it has the old format, and deletes the remains of an interrupted conversion.
pub(crate) fn upgrade(path: &Path) -> io::Result<()> {
    if !path.join("version").exists() {
        return Ok(());
    }

    convert(path)
        .map_err(|error| io::Error::other(format!("cannot convert the database in {}: {error}", path.display())))
}

fn is_fjall(path: &Path) -> bool {
    fs::read(path.join("version")).is_ok_and(|marker| marker.starts_with(b"FJL"))
}

fn convert(path: &Path) -> Result<()> {
    let path = path.canonicalize()?;
    let other = path.with_added_extension("converting");

    // The lock keeps a second process from deleting the copy.
    let parent = File::open(path.join(".."))?;
    parent.lock()?;

    let delete_other = || -> io::Result<()> {
        if other.exists() {
            // An exchange must be durable before the original is deleted.
            parent.sync_all()?;
            fs::remove_dir_all(&other)?;
        }
        Ok(())
    };

    delete_other()?;
    if !is_fjall(&path) {
        return Ok(());
    }

    eprintln!("converting the database in {}", path.display());
    fs::create_dir(&other)?;
    fs::set_permissions(&other, path.metadata()?.permissions())?;

    let exchange = |()| Ok(renameat_with(CWD, &path, CWD, &other, RenameFlags::EXCHANGE)?);
    let result = copy_from_fjall(&path, &other).and_then(exchange);

    delete_other()?;
    result
}

fn copy_from_fjall(source: &Path, target: &Path) -> Result<()> {
    let (_database, keyspace) = open_fjall(source)?;
    let store = open_unconverted(target)?;

    let mut sink = store.restore(&KeyRange::default())?;
    for pair in keyspace.prefix([DATA]) {
        let (key, value) = pair.into_inner()?;

        let mut encoded = Vec::new();
        encode_pair(&mut encoded, &key[1..], &value);
        sink.write(&encoded)?;
    }

    let mut records = Vec::new();
    for pair in keyspace.prefix([RECORD]) {
        let (key, value) = pair.into_inner()?;
        records.push(RecordChange { key: Bytes::copy_from_slice(&key[1..]), value: Some(value.to_vec().into()) });
    }

    sink.finish(&KeyRange::default(), &records)?;
    Ok(store.sync()?)
}

fn open_fjall(path: &Path) -> Result<(Database, Keyspace)> {
    let database = Database::builder(path).open().map_err(|error| match error {
        fjall::Error::Locked => "another process uses it; stop that process, or choose another directory".to_owned(),
        // fjall cannot tell a batch that a power failure has torn from the corruption of synced data.
        fjall::Error::JournalRecovery(error) => format!("its journal is corrupt ({error}); replace this node"),
        error => error.to_string(),
    })?;

    let keyspace = database.keyspace("ranges", KeyspaceCreateOptions::default)?;
    Ok((database, keyspace))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::open;
    use std::os::unix::fs::{FileExt, PermissionsExt};

    fn create_old(path: &Path, value: &[u8]) {
        let (_database, keyspace) = open_fjall(path).unwrap();
        keyspace.insert(b"\0key", value).unwrap();
        keyspace.insert(b"\x01record", "state").unwrap();
    }

    fn check_opens(path: &Path) {
        let store = open(path).unwrap();
        let snapshot = store.snapshot(&KeyRange::default()).unwrap().next(1 << 20).unwrap();

        assert_eq!(snapshot.unwrap(), "\x03\0\0\0key\x05\0\0\0value");
        assert_eq!(store.records().unwrap(), [("record".into(), "state".into())]);
        assert!(!path.with_added_extension("converting").exists());
    }

    #[test]
    fn a_conversion_keeps_the_data_and_the_bytes_of_snapshots() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        create_old(&path, b"value");
        check_opens(&path);
        assert!(open_fjall(&path).is_err());
    }

    #[test]
    fn a_conversion_survives_a_crash_before_and_after_the_exchange() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        let other = directory.path().join("data.converting");
        create_old(&path, b"value");

        let stale = RecordChange { key: "stale".into(), value: Some("copy".into()) };
        open_unconverted(&other).unwrap().begin().unwrap().commit(&[stale]).unwrap();
        check_opens(&path);

        create_old(&other, b"stale");
        check_opens(&path);
    }

    #[test]
    fn a_private_database_stays_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        create_old(&path, b"value");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();

        upgrade(&path).unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn the_error_for_a_torn_journal_names_a_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");

        // The journal would compress a regular value to less than one block.
        let next = |state: &u32| Some(state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223));
        let noise = std::iter::successors(Some(1), next).map(|state| state.to_be_bytes()[0]);
        create_old(&path, &Vec::from_iter(noise.take(20_000)));

        let journal = File::options().write(true).open(path.join("0.jnl")).unwrap();
        journal.write_all_at(&[0; 4096], 4096).unwrap();

        assert!(open(&path).unwrap_err().to_string().contains("replace this node"));
        assert!(is_fjall(&path));
    }
}
