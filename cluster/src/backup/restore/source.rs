//! Reads the snapshots of a backup, in chunks that fit into a message.

use crate::backup::file::{Cursor, Reader};
use crate::backup::{BackupError, Blocking, Input};
use crate::controller::{CatalogClient, WINDOW_CHUNKS};
use bytes::Bytes;

pub(super) struct Source<'a> {
    catalog: &'a CatalogClient,
    reader: Blocking<Reader<Box<dyn Input>>>,
}

impl<'a> Source<'a> {
    pub(super) const fn new(catalog: &'a CatalogClient, reader: Blocking<Reader<Box<dyn Input>>>) -> Source<'a> {
        Source { catalog, reader }
    }

    /// Returns about one window of chunks. The list is empty at the end of the snapshot.
    pub(super) async fn read(&self, cursor: &mut Cursor) -> Result<Vec<Bytes>, BackupError> {
        let bytes_max = self.catalog.message_bytes();
        let mut next = *cursor;

        let read = move |reader: &mut Reader<_>| {
            let mut chunks = Vec::new();
            while (chunks.len() as u64) < WINDOW_CHUNKS
                && let Some(stored) = reader.read_chunk(&mut next)?
            {
                chunks.extend(stored.chunks(bytes_max).map(|chunk| stored.slice_ref(chunk)));
            }
            Ok((chunks, next))
        };

        let (chunks, next) = self.reader.run(self.catalog.router(), read).await?;
        *cursor = next;
        Ok(chunks)
    }
}
