//! The state machine of a group of slots, which keeps keys and values in memory. Its results depend only on the log.

pub(super) mod background;
pub(super) mod calls;
pub(super) mod clock;
pub(super) mod command;
mod cost;
pub(super) mod glob;
pub(super) mod keys;
mod map;
pub(super) mod number;
mod operations;
pub(super) mod ownership;
pub(super) mod piece;
pub(super) mod regroup;
pub(super) mod resources;
pub(super) mod scan;
pub(super) mod script;
mod size;
pub(super) mod slot_sizes;
mod snapshot;
#[cfg(test)]
pub(super) mod tests;

pub(super) use clock::Clocks;

use crate::layout::Boundary;
use crate::reply::answer::{late, not_served, refused};
use bytes::Bytes;
use clock::{Clock, SharedClock};
use command::{Command, Operation};
use keys::{Keys, Time};
use ownership::Ownership;
use raftyard_node::entries::Term;
use raftyard_node::machine::{Checksum, SnapshotSink, SnapshotSource};
use raftyard_node::{Commands, GroupId, NodeId, Responses, StateMachine};
use snapshot::{SnapshotReader, SnapshotWriter};
use std::sync::Arc;
use std::time::Duration;

/// The keys of one group.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    keys: Keys,
    ownership: Ownership,
    clock: Option<SharedClock>,
}

impl Machine {
    /// Creates a state machine that serves all slots and has no clock. The caller supplies all timestamps.
    pub(super) fn new() -> Machine {
        Machine { keys: Keys::new(), ownership: Ownership::of_all_slots(), clock: None }
    }

    /// Creates the state machine of a group. It keeps the group's clock and the node's boundary up to date, if they are
    /// given.
    pub(super) fn of_group(group: GroupId, clock: Option<SharedClock>, boundary: Option<Arc<Boundary>>) -> Machine {
        let machine = Machine { keys: Keys::new(), ownership: Ownership::new(group, boundary), clock };
        machine.publish_ownership();
        machine
    }

    /// Applies the command at an index of the log.
    pub(super) fn change(&mut self, command: &[u8], index: u64) -> Bytes {
        let command = Command::decode(command).expect("the log holds a command of a later version: upgrade this node");
        self.keys.advance(command.now);
        let generation = self.ownership.generation();
        let outcome = match command.operation {
            Operation::Give => self.ownership.give(&mut self.keys, command),
            Operation::Import => self.ownership.import(&mut self.keys, command),
            Operation::Freeze => self.ownership.freeze(&mut self.keys, command),
            Operation::ImportPiece => self.ownership.import_piece(&mut self.keys, command),
            _ if !self.ownership.serves(command) => Ok(not_served(generation)),
            // A client may still hold a token from the key's previous group, whose log has the same indexes.
            _ => operations::run(&mut self.keys, command, index | u64::from(generation) << 48),
        };
        if matches!(command.operation, Operation::Give | Operation::Import | Operation::Freeze | Operation::ImportPiece)
        {
            self.publish_ownership();
        }
        outcome.unwrap_or_else(refused)
    }

    fn answer(&mut self, query: Command<'_>, now: Time) -> Bytes {
        let ownership = &self.ownership;
        let read = |keys: &mut Keys| match query.operation {
            Operation::Export | Operation::ExportPiece => ownership.export(keys, query).unwrap_or_else(refused),
            Operation::Fitting => ownership.fitting(keys, query),
            _ if !ownership.serves(query) => not_served(ownership.generation()),
            _ => operations::run(keys, query, 0).unwrap_or_else(refused),
        };
        match self.keys.read_at(now, read) {
            (answer, true) => late(&answer),
            (answer, false) => answer,
        }
    }

    fn publish_ownership(&self) {
        self.notify(|clock| {
            (clock.awaited, clock.retained) = (self.ownership.awaited(), self.ownership.stored(&self.keys))
        });
        self.ownership.publish();
    }

    /// The time at which a query is evaluated. A lagging replica may have timestamped the query with a clock that the
    /// log has since set back.
    fn time_of(&self, query: Command<'_>) -> Time {
        let matters = query.operation != Operation::Get || query.now >= self.keys.next_expiry();
        let clock = self.clock.as_ref().filter(|_| matters).map(SharedClock::lock);
        clock.filter(|clock| clock.is_marked()).map_or(query.now, |clock| clock.now().min(query.now))
    }

    fn notify(&self, change: impl FnOnce(&mut Clock)) {
        if let Some(clock) = &self.clock {
            change(&mut clock.lock());
        }
    }
}

impl StateMachine for Machine {
    /// # Panics
    /// Panics if a later version wrote the command, because this replica can neither apply nor skip it. The group stops
    /// on this node and resumes after the node is upgraded.
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        let (mut term, mut peak_bytes) = (None, 0);
        for command in commands {
            responses.push(self.change(command.data, command.index.0));
            term = Some(command.term);
            peak_bytes = peak_bytes.max(self.keys.size() as u64);
        }
        if term.is_some() {
            self.notify(|clock| {
                clock.handle_applied(&self.keys, term);
                clock.memory.peak_bytes = clock.memory.peak_bytes.max(peak_bytes);
            });
        }
    }

    /// If a key has expired according to the query's timestamp but not according to the log, the answer is marked as
    /// late. The next leader's clock may be behind, and a key that one read found missing must not reappear in a later
    /// read.
    fn read(&mut self, query: &Bytes) -> Bytes {
        let command = Command::decode(query).expect("written by this node's front");
        let now = self.time_of(command);
        // Only a state machine with a clock serves clients.
        if self.clock.is_none() || !cost::is_long_query(&self.keys, command) {
            return self.answer(command, now);
        }
        let mut view = Machine { keys: self.keys.view(), ownership: self.ownership.clone(), clock: None };
        let query = query.clone();
        background::defer(move || view.answer(Command::decode(&query).expect("it was decoded before"), now))
    }

    fn cost_estimator(&self) -> Option<fn(&[u8]) -> Duration> {
        Some(cost::fixed)
    }

    fn estimate_cost(&self, command: &[u8]) -> Duration {
        cost::total(&self.keys, command)
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>, term: Term) {
        self.notify(|clock| clock.handle_leader(leader, term));
    }

    fn on_fatal(&mut self, _: &str) {
        self.notify(Clock::reset);
    }

    fn destroy(self: Box<Self>) -> std::io::Result<()> {
        self.notify(Clock::reset);
        Ok(())
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(SnapshotReader::of(self)))
    }

    fn checksum(&mut self) -> Option<Checksum> {
        Some(snapshot::checksum(self))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(SnapshotWriter::replacing(self)))
    }
}
