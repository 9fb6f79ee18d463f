//! Storage that discards all commands, so that only Raftyard's own work is counted.

use bytes::Bytes;
use raftyard_cluster::{KeyRange, PartitionSink, PartitionStore, RecordChange, Request, Size, WriteBatch};
use raftyard_raft::{GroupId, LogPosition};
use raftyard_runtime::group::SnapshotSource;
use raftyard_runtime::store::{GroupBatch, Offer, Snapshot, Store};
use std::io;

/// It also discards Raftyard's records, which are read only when a node starts.
pub(crate) struct Nothing;

impl Store for Nothing {
    fn open(&self, _: GroupId) -> io::Result<LogPosition> {
        Ok(LogPosition::default())
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        for group in batch {
            for _ in group.commands() {
                group.respond(Bytes::new());
            }
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self, _: GroupId) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }

    fn offer(&self, _: GroupId, _: &[u8]) -> io::Result<Offer> {
        Ok(Offer::Later)
    }

    fn destroy(&self, _: GroupId) -> io::Result<()> {
        Ok(())
    }
}

impl PartitionStore for Nothing {
    fn records(&self) -> io::Result<Vec<(Bytes, Bytes)>> {
        Ok(Vec::new())
    }

    fn begin(&self) -> io::Result<Box<dyn WriteBatch + '_>> {
        Ok(Box::new(Nothing))
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn read(&self, _: Request<'_>) -> io::Result<Bytes> {
        Ok(Bytes::new())
    }

    fn snapshot(&self, _: &KeyRange) -> io::Result<Box<dyn SnapshotSource + Send>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn restore(&self, _: &KeyRange) -> io::Result<Box<dyn PartitionSink>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn measure(&self, _: &KeyRange) -> io::Result<Size> {
        Ok(Size::default())
    }
}

impl WriteBatch for Nothing {
    fn apply(&mut self, _: Request<'_>) -> io::Result<Bytes> {
        Ok(Bytes::new())
    }

    fn clear(&mut self, _: &KeyRange) -> io::Result<()> {
        Ok(())
    }

    fn commit(self: Box<Self>, _: &[RecordChange]) -> io::Result<()> {
        Ok(())
    }
}
