//! A state machine that reports when it applied each command.

use raftyard::machine::{Base, SnapshotSink, SnapshotSource};
use raftyard::{Bytes, Commands, Responses, StateMachine};
use std::io;
use std::sync::OnceLock;
use std::time::Instant;

/// Nanoseconds since the first call in this process.
#[must_use]
pub fn nanos() -> u64 {
    static EPOCH: OnceLock<Instant> = OnceLock::new();
    u64::try_from(EPOCH.get_or_init(Instant::now).elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Responds to each command with the time at which it was applied. The latency therefore measures the cluster, and not how soon
/// a busy load generator polls for the response.
#[derive(Debug)]
pub struct Clock;

impl StateMachine for Clock {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        let now = Bytes::copy_from_slice(&nanos().to_le_bytes());
        commands.for_each(|_| responses.push(now.clone()));
    }

    // There is no state, but supporting snapshots allows the log to be compacted.
    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(EmptySnapshot))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(EmptySnapshot))
    }
}

struct EmptySnapshot;

impl SnapshotSource for EmptySnapshot {
    fn next(&mut self, _: usize) -> io::Result<Option<Bytes>> {
        Ok(None)
    }
}

impl SnapshotSink for EmptySnapshot {
    fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(Box::new(Clock))
    }
}
