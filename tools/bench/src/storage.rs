//! The engine and the store of `--path`. They record commands in the [ledger](super::ledger) as the state machine does, but run on the
//! apply threads, where a real one could block.

use super::ledger::{Ledger, RecordingMachine, Staging};
use raftyard_node::entries::LogPosition;
use raftyard_node::machine::{Base, Engine, EngineSink, SnapshotSink, SnapshotSource};
use raftyard_node::store::{GroupBatch, Offer, Snapshot, Store, StoreSink};
use raftyard_node::{Commands, GroupId, NodeId, Responses};
use std::io;
use std::sync::Arc;

/// An in-memory engine.
pub(super) struct RecordingEngine(pub(super) RecordingMachine);

impl Engine for RecordingEngine {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        raftyard_node::StateMachine::apply(&mut self.0, commands, responses);
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(self.0.capture())))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(Sink(self.0.stage()))))
    }
}

/// A store that claims to be durable, so that its snapshots are not written to the log.
pub(super) struct RecordingStore {
    pub(super) ledger: Arc<Ledger>,
    pub(super) node: NodeId,
}

impl Store for RecordingStore {
    fn open(&self, group: GroupId) -> io::Result<LogPosition> {
        Ok(self.ledger.stored_position(self.node, group))
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        batch.iter().for_each(|part| self.ledger.apply_part(self.node, part));
        Ok(())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        true
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self, group: GroupId) -> io::Result<Option<Snapshot>> {
        Ok(Some(Snapshot::new(self.ledger.replica(self.node, group).capture())))
    }

    fn offer(&self, group: GroupId, _: &[u8]) -> io::Result<Offer> {
        Ok(Offer::Accept(Box::new(Sink(self.ledger.replica(self.node, group).stage()))))
    }

    fn destroy(&self, group: GroupId) -> io::Result<()> {
        drop(self.ledger.machine(self.node, group));
        Ok(())
    }
}

struct Sink(Staging);

impl EngineSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.0.write(chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        Ok(Box::new(RecordingEngine(self.0.install(base.position)?)))
    }
}

impl StoreSink for Sink {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.0.write(chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<()> {
        self.0.install(base.position).map(drop)
    }
}
