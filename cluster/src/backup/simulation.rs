//! Writes and reads backups without a cluster, for the simulator's checks.

use super::BackupError;
use super::file::{Header, Reader, Writer};
use crate::range::KeyRange;
use crate::store::PartitionStore;
use std::io::{self, Cursor};

/// Returns a backup of a store's data. The ranges must cover all keys.
pub fn pack_backup(store: &impl PartitionStore, ranges: &[KeyRange]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, Header { id: 1, identity: None });
    for range in ranges {
        let mut snapshot = store.snapshot(range)?;
        writer.begin_range(range)?;
        // Small chunks give each snapshot several commands.
        while let Some(chunk) = snapshot.next(4)? {
            writer.write_chunk(&chunk)?;
        }
        writer.end_range(false)?;
    }
    writer.finish(0)?;
    Ok(bytes)
}

/// Installs the snapshots of a backup in a store.
pub fn unpack_backup(bytes: &[u8], store: &impl PartitionStore) -> Result<(), BackupError> {
    let mut reader = Reader::open(Cursor::new(bytes))?;
    for (range, offset) in std::mem::take(&mut reader.ranges) {
        let mut sink = store.restore(&range)?;
        reader.seek(offset)?;
        while let Some(chunk) = reader.read_chunk()? {
            sink.write(&chunk)?;
        }
        sink.finish(&range, &[])?;
    }
    Ok(())
}
