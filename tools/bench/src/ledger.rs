//! A record of the commands that every replica applied, kept outside the nodes, and the state machine that writes the
//! record.

use super::bounded::{Folded, SharedOutcomes};
use super::verify::{AppliedSequence, GroupReplicas};
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::machine::{Base, Command, SnapshotSink, SnapshotSource};
use raftyard_node::store::GroupBatch;
use raftyard_node::{Bytes, Commands, GroupId, NodeId, Responses, StateMachine};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The applied sequences of all replicas. Each replica has a separate, uncontended lock that its core takes once per
/// batch, so recording adds almost no overhead to the measured cores.
#[derive(Debug)]
pub(super) struct Ledger {
    groups: usize,
    /// Indexed by node, then by group.
    records: Vec<Mutex<Record>>,
    /// Present only if the ledger uses bounded memory.
    settled: Option<Arc<SharedOutcomes>>,
    snapshots: AtomicU64,
}

/// The operations that one replica has applied.
#[derive(Debug, Default)]
struct Record {
    /// Stays empty unless the ledger uses bounded memory.
    folded: Folded,
    sequence: AppliedSequence,
    /// Only a store keeps its position.
    stored: LogPosition,
}

impl Record {
    fn apply<'a>(&mut self, commands: impl Iterator<Item = (LogIndex, &'a Bytes)>, settled: Option<&SharedOutcomes>) {
        if let Some(settled) = settled {
            self.folded.fold(&mut self.sequence, settled);
        }
        for (index, data) in commands {
            self.sequence.push(index, data);
        }
    }
}

fn index_and_data(command: Command<'_>) -> (LogIndex, &Bytes) {
    (command.index, command.data)
}

impl Ledger {
    /// Creates a ledger for node and group ids that start at 1. With `settled`, the ledger keeps only the operations
    /// whose outcome the client has not published yet, and a summary of all earlier operations.
    pub(super) fn new(nodes: u16, groups: u32, settled: Option<Arc<SharedOutcomes>>) -> Arc<Ledger> {
        let groups = groups as usize;
        let records = (0..usize::from(nodes) * groups).map(|_| Mutex::default()).collect();
        Arc::new(Ledger { groups, records, settled, snapshots: AtomicU64::new(0) })
    }

    /// Creates the state machine of one replica. A reopened state machine replays its whole log, so it starts with an
    /// empty sequence.
    pub(super) fn machine(self: &Arc<Ledger>, node: NodeId, group: GroupId) -> RecordingMachine {
        *self.record(self.position(node, group)) = Record::default();
        self.replica(node, group)
    }

    /// Like [`machine`](Self::machine), but keeps the replica's sequence.
    pub(super) fn replica(self: &Arc<Ledger>, node: NodeId, group: GroupId) -> RecordingMachine {
        RecordingMachine { ledger: Arc::clone(self), position: self.position(node, group) }
    }

    /// Records one group's part of a store's batch.
    pub(super) fn apply_part(&self, node: NodeId, part: &GroupBatch<'_>) {
        let mut record = self.record(self.position(node, part.group()));
        record.apply(part.commands().map(index_and_data), self.settled.as_deref());
        record.stored = part.position();
    }

    /// Records the commands of a partition.
    #[cfg(feature = "cluster")]
    pub(super) fn apply<'a>(
        &self,
        node: NodeId,
        group: GroupId,
        commands: impl Iterator<Item = (LogIndex, &'a Bytes)>,
    ) {
        self.record(self.position(node, group)).apply(commands, self.settled.as_deref());
    }

    /// Returns the index of the last command that a replica has applied.
    #[cfg(feature = "cluster")]
    pub(super) fn last_index(&self, node: NodeId, group: GroupId) -> LogIndex {
        let record = self.record(self.position(node, group));
        record.sequence.operations.last().map_or(record.folded.last_index(), |operation| operation.index)
    }

    pub(super) fn stored_position(&self, node: NodeId, group: GroupId) -> LogPosition {
        self.record(self.position(node, group)).stored
    }

    /// Removes and returns all sequences, ordered by node and then by group.
    pub(super) fn take(&self) -> Vec<AppliedSequence> {
        (0..self.records.len()).map(|position| std::mem::take(&mut self.record(position).sequence)).collect()
    }

    /// Like [`take`](Self::take), for a ledger with bounded memory.
    pub(super) fn take_folded(&self) -> Vec<(Folded, AppliedSequence)> {
        let records = (0..self.records.len()).map(|position| std::mem::take(&mut *self.record(position)));
        records.map(|record| (record.folded, record.sequence)).collect()
    }

    /// Returns the number of snapshots that all state machines have taken.
    pub(super) fn snapshots(&self) -> u64 {
        self.snapshots.load(Ordering::Relaxed)
    }

    /// Arranges the result of [`take`](Self::take) by group.
    pub(super) fn by_group(taken: &[AppliedSequence], groups: usize) -> Vec<GroupReplicas<'_>> {
        let replicas_of = |group: usize| {
            let positions = (group..taken.len()).step_by(groups);
            (1..).map(NodeId).zip(positions.map(|position| &taken[position])).collect()
        };
        (0..groups)
            .map(|group| GroupReplicas { group: GroupId(group as u64 + 1), replicas: replicas_of(group) })
            .collect()
    }

    fn position(&self, node: NodeId, group: GroupId) -> usize {
        let (node, group) = (node.0 as usize - 1, group.0 as usize - 1);
        assert!(group < self.groups, "the benchmark creates its groups from 1 on");
        node * self.groups + group
    }

    fn record(&self, position: usize) -> MutexGuard<'_, Record> {
        // If a core panicked while recording, its sequence fails the comparison, which is the correct result.
        self.records[position].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A state machine that only records the commands that it applies.
#[derive(Debug)]
pub(super) struct RecordingMachine {
    ledger: Arc<Ledger>,
    position: usize,
}

impl StateMachine for RecordingMachine {
    fn apply(&mut self, commands: Commands<'_>, _responses: &mut Responses) {
        self.ledger.record(self.position).apply(commands.map(index_and_data), self.ledger.settled.as_deref());
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(self.capture()))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(self.stage()))
    }
}

impl RecordingMachine {
    pub(super) fn capture(&self) -> SequenceSnapshot {
        self.ledger.snapshots.fetch_add(1, Ordering::Relaxed);
        let record = self.ledger.record(self.position);
        let mut bytes = record.folded.encode();
        bytes.append(&mut record.sequence.encode());
        SequenceSnapshot(bytes.into())
    }

    pub(super) fn stage(&self) -> Staging {
        let (ledger, position) = (Arc::clone(&self.ledger), self.position);
        Staging { machine: RecordingMachine { ledger, position }, bytes: Vec::new() }
    }
}

/// A snapshot of a replica's sequence.
pub(super) struct SequenceSnapshot(Bytes);

impl SnapshotSource for SequenceSnapshot {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let len = self.0.len().min(bytes_max);
        Ok((len > 0).then(|| self.0.split_to(len)))
    }
}

/// Buffers another replica's sequence while its snapshot is received.
pub(super) struct Staging {
    machine: RecordingMachine,
    bytes: Vec<u8>,
}

impl SnapshotSink for Staging {
    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(piece);
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(Box::new(self.install(base.position)?))
    }
}

impl Staging {
    pub(super) fn install(self, stored: LogPosition) -> io::Result<RecordingMachine> {
        let (folded, rest) = Folded::decode(&self.bytes).ok_or(io::ErrorKind::InvalidData)?;
        let sequence = AppliedSequence::decode(rest).ok_or(io::ErrorKind::InvalidData)?;
        *self.machine.ledger.record(self.machine.position) = Record { folded, sequence, stored };
        Ok(self.machine)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_found_by_group_and_node() {
        let ledger = Ledger::new(3, 2, None);
        let machine = ledger.machine(NodeId(2), GroupId(2));
        ledger.record(machine.position).sequence.push(LogIndex(5), b"operation");
        let taken = ledger.take();
        let groups = Ledger::by_group(&taken, 2);
        let counts =
            |group: usize| groups[group].replicas.iter().map(|(n, s)| (n.0, s.operations.len())).collect::<Vec<_>>();
        assert_eq!(counts(0), [(1, 0), (2, 0), (3, 0)]);
        assert_eq!(counts(1), [(1, 0), (2, 1), (3, 0)]);
    }

    #[test]
    fn a_snapshot_restores_the_same_sequence_on_another_node() {
        let ledger = Ledger::new(2, 1, None);
        let mut machine = ledger.machine(NodeId(1), GroupId(1));
        ledger.record(machine.position).sequence.push(LogIndex(3), b"operation and more");
        let mut source = machine.snapshot().expect("the state machine returns a snapshot");
        let mut sink = ledger.machine(NodeId(2), GroupId(1)).restore().expect("the state machine accepts a snapshot");
        while let Some(piece) = source.next(5).expect("in memory") {
            sink.write(&piece).expect("in memory");
        }
        let base = Base::initial(Arc::new(raftyard_node::Configuration::joining()));
        sink.finish(&base).expect("whole");
        let taken = ledger.take();
        assert_eq!((&taken[0].operations, taken[0].digest), (&taken[1].operations, taken[1].digest));
        assert_eq!(taken[1].operations.len(), 1);
    }

    #[test]
    fn a_reopened_state_machine_starts_with_an_empty_sequence() {
        let ledger = Ledger::new(1, 1, None);
        let machine = ledger.machine(NodeId(1), GroupId(1));
        ledger.record(machine.position).sequence.push(LogIndex(1), b"operation");
        ledger.machine(NodeId(1), GroupId(1));
        assert!(ledger.take()[0].operations.is_empty());
    }
}
