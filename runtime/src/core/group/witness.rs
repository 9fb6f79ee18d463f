//! The state machine of a witness: none. Its replica votes and keeps the log like any other, so the group goes on when one of two
//! members with data is away, and nothing that was acknowledged is missing afterwards.

use crate::group::{Commands, Responses, SnapshotSink, StateMachine};
use raftyard_raft::Base;
use std::io;

pub(super) struct Witness;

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
