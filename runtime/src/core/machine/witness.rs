//! The no-op state machine of a witness. A witness votes and stores the log like any other replica. The group therefore stays
//! available when one of its two data-bearing members is down, and loses no acknowledged entry.

use crate::group::{Commands, Responses, SnapshotSink, StateMachine};
use raftyard_raft::Base;
use std::io;

pub(in crate::core) struct Witness;

impl StateMachine for Witness {
    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Witness))
    }
}

impl SnapshotSink for Witness {
    fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(self)
    }
}
