//! Installs the data of an import. This happens outside of the log, while the partition serves nothing.

use super::{BlockingStore, Hosted, Local};
use crate::partition::{Import, Phase};
use crate::store::PartitionSink;
use raftyard_node::GroupId;
use std::io;
use std::sync::Arc;

/// Receives the snapshot of an import. All methods block, and so may dropping it.
pub(crate) struct ImportSink {
    group: GroupId,
    import: Import,
    data: Box<dyn PartitionSink>,
    bytes: u64,
}

impl ImportSink {
    /// Returns `None` if the replica has already installed the data.
    pub(crate) fn open(store: &BlockingStore, group: GroupId, import: Import) -> io::Result<Option<ImportSink>> {
        let local = &*store.local;
        let Hosted { record, .. } = local.importing(group, import).ok_or_else(has_ended)?;
        if record.has_uncommitted_data() {
            return Ok(None);
        }

        let data =
            local.monitor.watch_snapshot(local.monitor.time_bulk(|| local.store.restore(&record.descriptor.range)))?;
        Ok(Some(ImportSink { group, import, data, bytes: 0 }))
    }

    pub(crate) fn write(&mut self, store: &BlockingStore, chunk: &[u8]) -> io::Result<()> {
        let local = &*store.local;
        self.bytes += chunk.len() as u64;
        local.monitor.watch_snapshot(local.monitor.time_chunk(|| self.data.write(chunk)))
    }

    /// Replaces the partition's data, and records that in the same write.
    pub(crate) fn finish(self, store: &BlockingStore) -> io::Result<()> {
        let local = &*store.local;
        let ImportSink { group, import, data, bytes } = self;
        local.monitor.note_received(bytes);

        let is_installed = local.write_group(group, |transaction| {
            let Some(hosted) = local.importing(group, import) else { return Ok(false) };
            if hosted.record.has_uncommitted_data() {
                return Ok(true);
            }

            let range = hosted.record.descriptor.range.clone();
            let record = Arc::new(hosted.record.with_phase(Phase::Imported(import)));
            transaction.put(Hosted { record, ..hosted });
            transaction.timer.set_bulk();
            transaction.commit_with(|records| local.monitor.watch_snapshot(data.finish(&range, records)))?;

            local.integrity.note_replaced(&range);
            local.monitor.note_installed_snapshot();
            Ok(true)
        })?;

        if is_installed { Ok(()) } else { Err(has_ended()) }
    }
}

impl Local {
    /// Returns a partition while this import is in progress.
    pub(crate) fn importing(&self, group: GroupId, import: Import) -> Option<Hosted> {
        self.hosted(group).filter(|hosted| hosted.record.import() == Some(import))
    }
}

fn has_ended() -> io::Error {
    io::Error::other("the import has ended, or the replica was removed")
}
