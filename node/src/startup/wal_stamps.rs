//! Detects a linked log that was restored from an older copy without the rest of the node's data.
//!
//! The data directory and each linked log contain a stamp, which is a number that every startup raises. The logs get the
//! new number before the data directory does, so a log's stamp is never lower than the data directory's, even after a
//! crash. The number is independent of the start counter, because older releases advance that counter without stamping.
//!
//! A stamp is overwritten in place, so that a node can start on a full disk. It is smaller than a sector, so a crash
//! leaves either the old or the new number.

use crate::files::{private_file, sync_parent};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::Path;

/// The name of the file that holds a directory's stamp.
pub(crate) const FILE: &str = "stamp";
const MAGIC: &[u8; 8] = b"RYSTAMP1";
const FILE_BYTES: usize = 24;

/// Returns the stamp of a directory, or `None` if the stamp is missing or corrupt.
pub(crate) fn read(dir: &Path) -> io::Result<Option<u64>> {
    let mut bytes = [0; FILE_BYTES];
    match File::open(dir.join(FILE)).and_then(|mut file| file.read_exact(&mut bytes)) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) => Ok(None),
        read => read.map(|()| decode(&bytes)),
    }
}

/// Durably sets the stamp of a directory.
pub(crate) fn write(dir: &Path, stamp: u64) -> io::Result<()> {
    let path = dir.join(FILE);
    let mut file = private_file().create(true).truncate(false).open(&path)?;
    file.write_all(&encode(stamp))?;
    file.sync_all()?;
    sync_parent(&path)
}

/// Durably removes the stamp of a directory, if it has one.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    let path = dir.join(FILE);
    match fs::remove_file(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(&path)),
    }
}

fn encode(stamp: u64) -> Vec<u8> {
    [*MAGIC, stamp.to_le_bytes(), (!stamp).to_le_bytes()].concat()
}

fn decode(bytes: &[u8; FILE_BYTES]) -> Option<u64> {
    let stamp = u64::from_le_bytes(*bytes[MAGIC.len()..].first_chunk()?);
    (encode(stamp) == bytes).then_some(stamp)
}
