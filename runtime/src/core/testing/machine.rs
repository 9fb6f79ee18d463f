//! A state machine for tests.

use crate::group::{Commands, Responses, SnapshotSink, SnapshotSource, StateMachine};
use bytes::Bytes;
use raftyard_raft::Base;
use std::io;

/// An in-memory state machine that concatenates its commands. It echoes each command, and a read returns the concatenation.
#[derive(Clone, Default)]
pub(in crate::core) struct Memory(pub(in crate::core) Vec<u8>);

impl StateMachine for Memory {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for command in commands {
            self.0.extend_from_slice(command.data);
            responses.push(command.data.clone());
        }
    }

    fn read(&mut self, _: &Bytes) -> Bytes {
        self.0.clone().into()
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(self.clone()))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Memory::default()))
    }
}

impl SnapshotSource for Memory {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let piece: Bytes = self.0.drain(..self.0.len().min(bytes_max)).collect();
        Ok((!piece.is_empty()).then_some(piece))
    }
}

impl SnapshotSink for Memory {
    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        self.0.extend_from_slice(piece);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(self)
    }
}

/// A state machine that accepts a snapshot's data but fails to install it.
pub(in crate::core) struct Forgetful;

impl StateMachine for Forgetful {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Forgetful))
    }
}

impl SnapshotSink for Forgetful {
    fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        Err(io::ErrorKind::StorageFull.into())
    }
}
