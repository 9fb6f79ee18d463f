//! Writes and reads backups without files, for the simulator's checks.

use super::file::{Contents, Header, Reader, Writer};
use super::{Backup, BackupError, ClusterClient, Consistency, Job, Output, writing};
use crate::range::KeyRange;
use crate::store::PartitionStore;
use bytes::Bytes;
use std::io::Cursor;

/// Returns a backup of a store's data. The ranges must cover all keys.
pub fn pack_backup(
    store: &impl PartitionStore,
    ranges: &[KeyRange],
    chunk_bytes: usize,
) -> Result<Vec<u8>, BackupError> {
    let mut bytes = Vec::new();
    let mut writer = Writer::new(&mut bytes, Contents::new(Header { id: 1, ..Header::default() }));
    for range in ranges {
        let mut snapshot = store.snapshot(range)?;
        writer.begin_range(0, range)?;
        while let Some(chunk) = snapshot.next(chunk_bytes)? {
            writer.write_chunk(0, &chunk)?;
        }
        writer.end_range(0, false)?;
    }
    writer.finish(0, 0, Consistency::Unrecorded)?;
    Ok(bytes)
}

/// Installs the snapshots of a backup in a store.
pub fn unpack_backup(bytes: &[u8], store: &impl PartitionStore) -> Result<(), BackupError> {
    let mut reader = Reader::new(Cursor::new(bytes));
    reader.scan()?;

    for part in std::mem::take(&mut reader.contents.parts).into_values() {
        let mut sink = store.restore(&part.range)?;
        let mut cursor = part.start();
        while let Some(chunk) = reader.read_chunk(&mut cursor)? {
            sink.write(&chunk)?;
        }
        sink.finish(&part.range, &[])?;
    }
    Ok(())
}

/// Writes a backup that starts with the usable part of an earlier output.
pub(crate) async fn resume(
    cluster: &ClusterClient,
    job: &Job,
    earlier: Bytes,
    mut output: Output,
) -> Result<Backup, BackupError> {
    let contents = writing::salvage(&cluster.groups, &cluster.storage, Cursor::new(earlier.clone())).await?;
    output.write_all(&earlier[..contents.length as usize])?;

    job.unless_cancelled(writing::complete(cluster, job, contents, output)).await
}
