//! Reads the snapshots of a backup, in chunks that fit into a message.

use crate::backup::file::{Contents, Cursor, Reader, Window};
use crate::backup::{Backup, BackupError, Blocking, ClusterClient, Input};
use crate::local::Storage;
use bytes::Bytes;
use futures_util::future::BoxFuture;

/// A backup on this host or on the operator's host.
pub(in crate::backup) trait Archive: Send + Sync {
    /// Fails unless the whole backup is intact.
    fn check<'a>(&'a self, storage: &'a Storage) -> BoxFuture<'a, Result<(Backup, Contents), BackupError>>;

    /// See [`Reader::read_window`].
    fn read<'a>(
        &'a self,
        storage: &'a Storage,
        cursor: Cursor,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<Window, BackupError>>;
}

pub(super) struct Source<'a> {
    cluster: &'a ClusterClient,
    archive: &'a dyn Archive,
}

impl<'a> Source<'a> {
    pub(super) const fn new(cluster: &'a ClusterClient, archive: &'a dyn Archive) -> Source<'a> {
        Source { cluster, archive }
    }

    /// Returns about one window of chunks. The list is empty at the end of the snapshot.
    pub(super) async fn read(&self, cursor: &mut Cursor) -> Result<Vec<Bytes>, BackupError> {
        let window = self.archive.read(&self.cluster.storage, *cursor, self.cluster.catalog.message_bytes()).await?;
        *cursor = window.next;
        Ok(window.chunks)
    }
}

impl Archive for Blocking<Reader<Box<dyn Input>>> {
    fn check<'a>(&'a self, storage: &'a Storage) -> BoxFuture<'a, Result<(Backup, Contents), BackupError>> {
        Box::pin(async {
            let (result, contents) = self.scan(storage).await;
            Ok((result?, contents))
        })
    }

    fn read<'a>(
        &'a self,
        storage: &'a Storage,
        cursor: Cursor,
        bytes_max: usize,
    ) -> BoxFuture<'a, Result<Window, BackupError>> {
        Box::pin(self.run(storage.context(), move |reader| reader.read_window(cursor, bytes_max)))
    }
}
