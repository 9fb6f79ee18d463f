//! The common interface through which the test drives and observes replicas of both implementations.

use crate::raft_rs::packet::{Packet, Wire};
use raftyard_raft::{Entry, GroupId, HardState, Instant, LogIndex, LogPosition, Term};

pub(crate) const GROUP: GroupId = GroupId(7);

/// The minimum election timeout of both implementations. The maximum is twice as long.
pub(crate) const ELECTION_TIMEOUT_NANOS: u64 = 100;
/// The heartbeat interval.
pub(crate) const BEAT_NANOS: u64 = 30;

/// The implementation of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// This crate.
    Ours = 0,
    /// raft-rs.
    Theirs = 1,
}

/// A replica with its disk. The test completes writes in order, which releases the messages that wait for them.
pub(crate) trait Replica {
    fn kind(&self) -> Kind;
    fn is_up(&self) -> bool;
    /// The highest applied index that the state machine may report when the replica restarts from its durable state.
    fn applicable(&self) -> LogIndex;
    /// Starts from the durable state, with a state machine that has applied everything up to `applied`.
    fn start(&mut self, now: Instant, applied: LogIndex, seed: u64);
    /// Crashes. The first `kept` writes in flight reach the disk, but their completion is never reported.
    fn crash(&mut self, kept: usize);
    /// Advances the replica's clock.
    fn pass(&mut self, now: Instant);
    fn take(&mut self, now: Instant, packet: &Packet);
    fn campaign(&mut self, now: Instant);
    /// Returns whether the command was accepted.
    fn propose(&mut self, command: &[u8]) -> bool;
    fn transfer(&mut self, now: Instant, to: usize);
    /// The number of writes in flight.
    fn writes(&self) -> usize;
    /// Completes the oldest write, and returns the messages that waited for it.
    fn persisted(&mut self) -> Vec<Wire>;
    /// Ends a turn, and returns the messages to send now and the entries to apply.
    fn poll(&mut self) -> Polled;
    /// The replica's state, or `None` while it is down.
    fn view(&self) -> Option<View>;
    /// All entries in its log, durable or not. It is empty while the replica is down.
    fn log(&self) -> Vec<Entry>;
    fn disk(&self) -> &Disk;
}

#[derive(Debug, Default)]
pub(crate) struct Polled {
    pub(crate) sent: Vec<Wire>,
    pub(crate) applied: Vec<Entry>,
}

/// The observable state of a running replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct View {
    pub(crate) term: Term,
    pub(crate) leads: bool,
    pub(crate) commit: LogIndex,
    /// Where its log ends.
    pub(crate) last: LogPosition,
}

/// The durable state of a replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk {
    pub(crate) hard: HardState,
    pub(crate) entries: Vec<Entry>,
}

impl Disk {
    pub(crate) fn holds(&self, entry: &Entry) -> bool {
        self.entries.get(entry.index.0 as usize - 1) == Some(entry)
    }

    /// Completes a write. Its entries replace any entries at or after the first entry's index.
    pub(crate) fn take(&mut self, hard: Option<HardState>, entries: Vec<Entry>) {
        self.hard = hard.unwrap_or(self.hard);
        let Some(first) = entries.first() else { return };
        let before = first.index.0 as usize - 1;
        assert!(before <= self.entries.len(), "a write leaves no gap");
        self.entries.truncate(before);
        self.entries.extend(entries);
    }
}
