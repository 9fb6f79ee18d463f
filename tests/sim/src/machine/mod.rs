//! The state machine of the simulated groups: a key-value store that remembers every operation that it applied.
//!
//! Depending on the seed, state machines have their own disk, sync it late, estimate their cost, return snapshots in tiny chunks,
//! have no snapshot for a while, or panic. A command consists of an operation number, a key and padding; the number is also the
//! value. A query is a key, and its response is the value and the fingerprint of the whole state.

pub(crate) mod state;
pub(crate) mod store;

use crate::checks::ledger::{Fingerprint, Ledger};
use crate::machine::state::{State, Store};
use crate::machine::store::Exclusive;
use crate::partitions::StoreDisk;
use crate::workload::single_replica::FIRST_GROUP;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, LogPosition, Term};
use raftyard_runtime::consistency::Checksum;
use raftyard_runtime::engine::{Engine, EngineSink};
use raftyard_runtime::group::{Command, Commands, Responses, SnapshotSink, SnapshotSource, StateMachine};
use raftyard_runtime::request::ReadAnswer;
use raftyard_runtime::session::Sessions;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The message of an injected state machine panic.
pub(crate) const INJECTED_PANIC: &str = "injected state machine panic";
/// The estimated cost of each command and each query of a costly state machine.
const COST: Duration = Duration::from_millis(6);
/// The estimated cost after which a core postpones further work to its next turn.
const TURN_COST_MAX: Duration = Duration::from_millis(10);
/// A key that no command writes.
const DIVERGENT_KEY: u64 = 97;
/// The prefix of the context of a conditional membership change. The expected configuration index follows.
const CONDITIONAL: &[u8] = b"expects ";

/// The behaviour of all state machines in a world.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MachineProfile {
    /// State machines of replicated groups have their own disk.
    pub(crate) durable: bool,
    /// They also store the members there.
    pub(crate) stores_members: bool,
    /// Their writes become durable only with [`MachineHost::sync`].
    pub(crate) syncs_late: bool,
    /// `destroy` deletes their data. Otherwise the operator deletes it once the removal is durable.
    pub(crate) deletes: bool,
    /// They have a cost estimator.
    pub(crate) costly: bool,
    /// Size of each chunk of a snapshot.
    pub(crate) chunk_bytes: usize,
    /// Padding at the end of each snapshot.
    pub(crate) padding_bytes: usize,
    /// They are engines, which run outside the cores.
    pub(crate) engines: bool,
    /// The engines of a node are the groups of one [store](store::MachineStore).
    pub(crate) share_store: bool,
    /// They keep only a hash of the applied operations, so that their state does not grow under a heavy load. Writing
    /// such a state is cheap, so they skip no write.
    pub(crate) omits_history: bool,
}

/// The content of a state machine's own disk.
#[derive(Clone, Debug)]
struct Stored {
    base: Base,
    state: State,
}

/// The part of a node's state machines that the simulator observes and controls.
#[derive(Debug, Default)]
pub(crate) struct MachineHost {
    profile: MachineProfile,
    ledger: Ledger,
    /// Data that survives the node's process.
    stored: BTreeMap<GroupId, Stored>,
    /// The data of the partitions, if the node runs a `Cluster`.
    pub(crate) store: StoreDisk,
    /// Data that is written but not synced.
    unsynced: BTreeMap<GroupId, Stored>,
    /// Older data that a store is syncing.
    syncing: BTreeMap<GroupId, Stored>,
    /// What the calls of a store that are in progress need for themselves.
    in_use: BTreeSet<Exclusive>,
    /// The number of open state machines of each group.
    open: BTreeMap<GroupId, u32>,
    /// The estimated cost of the commands applied in the current turn.
    turn_cost: Duration,
    /// A guarantee to state machines that the runtime violated.
    pub(crate) violation: Option<String>,
    /// This many of the next requests for a snapshot return none.
    pub(crate) snapshots_to_reject: u32,
    /// The term that is reported with a stored index instead of the real term.
    pub(crate) reported_term: Option<Term>,
    /// The number of snapshots that were taken.
    pub(crate) snapshots_taken: usize,
    /// The snapshots that were restored since the world last collected them, each with its last index.
    pub(crate) restored: Vec<(GroupId, LogIndex)>,
    /// Groups whose state machine panics when it is next dropped.
    pub(crate) panics_on_drop: BTreeSet<GroupId>,
    /// Fault classes that were hit since the world last collected them.
    pub(crate) covered: Vec<&'static str>,
    /// The operations that each group's state machine applied, in order.
    pub(crate) applied: BTreeMap<GroupId, Vec<u64>>,
    /// The total size of the applied commands.
    pub(crate) applied_bytes: u64,
    /// Groups whose state machine panics at its next command.
    pub(crate) panics_on_apply: BTreeSet<GroupId>,
    /// Groups whose state machine panicked.
    pub(crate) panicked: BTreeSet<GroupId>,
    /// Groups whose state machine makes a change at its next command that no other replica makes.
    pub(crate) diverging: BTreeSet<GroupId>,
    /// Groups that the node was asked to remove.
    pub(crate) removing: BTreeSet<GroupId>,
    /// Groups whose state machine was destroyed.
    pub(crate) destroyed: BTreeSet<GroupId>,
}

/// The state machines of one incarnation of a node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Machines(Arc<Mutex<MachineHost>>);

pub(crate) struct Machine {
    group: GroupId,
    store: Store,
    sessions: Sessions,
    /// The position of the last applied command.
    position: LogPosition,
    /// The members, and the index of their entry.
    members: (Configuration, LogIndex),
    machines: Machines,
}

impl Machines {
    pub(crate) fn lock(&self) -> MutexGuard<'_, MachineHost> {
        self.0.lock().expect("no thread panics while it holds the lock")
    }

    /// The state machines of the node's next incarnation.
    pub(crate) fn next_incarnation(&self, profile: MachineProfile, ledger: Ledger) -> Machines {
        let stored = std::mem::take(&mut self.lock().stored);
        let store = self.lock().store.clone();
        store.cancel_failure();
        Machines(Arc::new(Mutex::new(MachineHost { profile, ledger, stored, store, ..MachineHost::default() })))
    }

    /// A copy of their disk.
    pub(crate) fn copy(&self) -> Machines {
        let stored = self.lock().stored.clone();
        let store = self.lock().store.copy();
        Machines(Arc::new(Mutex::new(MachineHost { stored, store, ..MachineHost::default() })))
    }

    /// Deletes a group's data from their disk.
    pub(crate) fn delete(&self, group: GroupId) {
        let mut host = self.lock();
        host.stored.remove(&group);
        host.syncing.remove(&group);
        host.unsynced.remove(&group);
    }

    fn destroy(&self, group: GroupId) {
        let mut host = self.lock();
        if !host.removing.contains(&group) {
            host.violation = Some(format!("the state machine of group {group} is destroyed without a removal"));
        }
        host.destroyed.insert(group);
        host.covered.push("state machine destroyed");
        let deletes = host.profile.deletes;
        drop(host);
        if deletes {
            self.delete(group);
        }
    }

    pub(crate) fn open(&self, group: GroupId) -> Machine {
        let mut host = self.lock();
        if host.open.get(&group).is_some_and(|open| *open > 0) {
            host.violation = Some(format!("a state machine of group {group} is opened while another is open"));
        }
        // Without a disk, the state machine starts empty and the log is replayed.
        let (base, state) = host.stored.get(&group).cloned().map(|stored| (stored.base, stored.state)).unzip();
        drop(host);
        self.machine(group, state.unwrap_or_default(), base.as_ref())
    }

    fn machine(&self, group: GroupId, state: State, base: Option<&Base>) -> Machine {
        let State { applied, store, sessions } = state;
        let mut host = self.lock();
        *host.open.entry(group).or_default() += 1;
        host.applied.insert(group, applied);
        host.unsynced.remove(&group);
        let position = base.map(|base| base.position).unwrap_or_default();
        let members = base.map_or((Configuration::joining(), LogIndex(0)), |base| {
            (Configuration::clone(&base.configuration), base.configuration_index)
        });
        Machine { group, store, sessions, position, members, machines: self.clone() }
    }
}

impl MachineHost {
    /// Cancels all pending faults.
    pub(crate) fn cancel_faults(&mut self) {
        self.panics_on_apply.clear();
        self.panics_on_drop.clear();
        self.snapshots_to_reject = 0;
        self.store.cancel_failure();
    }

    /// Makes everything durable that was written. The runtime is not notified.
    pub(crate) fn sync(&mut self) {
        if !self.unsynced.is_empty() {
            self.covered.push("state machine synced late");
        }
        self.stored.append(&mut self.syncing);
        self.stored.append(&mut self.unsynced);
    }

    /// Whether a group has data on the state machines' disk.
    pub(crate) fn has_data(&self, group: GroupId) -> bool {
        self.stored.contains_key(&group)
    }

    /// Whether any state machine is open.
    pub(crate) fn any_open(&self) -> bool {
        self.open.values().any(|open| *open > 0)
    }

    /// Checks that the turn that has just ended stayed within its budget. The command that exhausts the budget may exceed it.
    pub(crate) fn end_turn(&mut self) {
        let cost = std::mem::take(&mut self.turn_cost);
        if cost >= TURN_COST_MAX + COST {
            self.violation = Some(format!("one turn applied commands with an estimated cost of {cost:?}"));
        } else if cost >= TURN_COST_MAX {
            self.covered.push("turn budget exhausted");
        }
    }

    /// Whether the state machine of a group has its own disk. Those of single-replica groups have none, because the operator
    /// could not delete their data before the group is created again.
    fn has_disk(&self, group: GroupId) -> bool {
        self.profile.durable && group.0 < FIRST_GROUP
    }

    fn reported(&self, position: LogPosition) -> LogPosition {
        let term = self.reported_term.filter(|_| position.index > LogIndex(0));
        LogPosition { term: term.unwrap_or(position.term), ..position }
    }

    /// The position of a group's data on the state machines' disk.
    pub(crate) fn stored_position(&self, group: GroupId) -> LogPosition {
        self.stored.get(&group).map(|stored| stored.base.position).unwrap_or_default()
    }

    /// Stores an initial state at `position`, for a group that is then adopted.
    pub(crate) fn preload(&mut self, group: GroupId, position: LogPosition) {
        self.stored.insert(group, Stored { base: Base::at(position), state: State::default() });
    }

    fn to_stored(&self, mut base: Base, state: State) -> Stored {
        if !self.profile.stores_members {
            (base.configuration, base.configuration_index) = (Arc::new(Configuration::joining()), LogIndex(0));
        }
        Stored { base, state }
    }

    /// Applies a command to the state of a group, and compares the result with the group's reference history.
    fn apply(&mut self, group: GroupId, store: &mut Store, sessions: &mut Sessions, command: Command<'_>) -> Bytes {
        let response = sessions.apply(command, |command| {
            self.applied_bytes += command.data.len() as u64;
            if !self.profile.omits_history {
                self.applied.entry(group).or_default().push(operation(command.data));
            }
            store.set(number(command.data, 8), operation(command.data));
            command.data.slice(..8)
        });
        if self.diverging.remove(&group) {
            store.set(DIVERGENT_KEY, 1);
        }
        if self.profile.costly {
            self.turn_cost += COST;
        }
        // A single-replica group starts a new history each time it is created.
        if group.0 < FIRST_GROUP {
            let checked = self.ledger.lock().record_command(group, command.index, store.fingerprint());
            self.report(checked);
        }
        response
    }

    fn record_membership(&mut self, group: GroupId, index: LogIndex, configuration: &Configuration, context: &Bytes) {
        let expected = context.strip_prefix(CONDITIONAL).map(|index| LogIndex(number(index, 0)));
        let checked = self.ledger.lock().record_configuration(group, index, configuration, expected);
        self.report(checked);
    }

    fn take_snapshot(&mut self, state: &State) -> Option<Snapshot> {
        if self.snapshots_to_reject > 0 {
            self.snapshots_to_reject -= 1;
            self.covered.push("snapshot unavailable");
            return None;
        }
        self.snapshots_taken += 1;
        Some(Snapshot { bytes: state.encode(self.profile.padding_bytes).into(), chunk_bytes: self.profile.chunk_bytes })
    }

    fn report(&mut self, checked: Result<(), String>) {
        self.violation = self.violation.take().or(checked.err());
    }
}

impl Machine {
    fn state(&self, host: &MachineHost) -> State {
        let applied = host.applied.get(&self.group).cloned().unwrap_or_default();
        State { applied, store: self.store.clone(), sessions: self.sessions.clone() }
    }

    /// Writes the state to the state machine's own disk, if it has one. One that syncs at once skips most writes.
    fn write(&self, index: LogIndex) {
        let mut host = self.machines.lock();
        // Under a steady load, the batches may all end between two multiples of three.
        let is_due = host.profile.syncs_late || host.profile.omits_history || index.0.is_multiple_of(3);
        if host.has_disk(self.group) && is_due {
            let (configuration, configuration_index) = (Arc::new(self.members.0.clone()), self.members.1);
            let base = Base { position: self.position, configuration, configuration_index };
            let stored = host.to_stored(base, self.state(&host));
            let disk = if host.profile.syncs_late { &mut host.unsynced } else { &mut host.stored };
            disk.insert(self.group, stored);
        }
    }

    fn take_snapshot(&self) -> Option<Snapshot> {
        let mut host = self.machines.lock();
        let state = self.state(&host);
        host.take_snapshot(&state)
    }

    fn start_restore(&self) -> Restore {
        Restore { group: self.group, machines: self.machines.clone(), bytes: Vec::new() }
    }
}

impl Engine for Machine {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(StateMachine::durable(self))
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        StateMachine::apply(self, commands, responses);
        Ok(())
    }

    fn apply_membership(&mut self, index: LogIndex, configuration: &Configuration, context: &Bytes) -> io::Result<()> {
        StateMachine::apply_membership(self, index, configuration, context);
        Ok(())
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        StateMachine::destroy(self)
    }

    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        Ok(StateMachine::checksum(self))
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(self.take_snapshot().map(|snapshot| Box::new(snapshot) as Box<dyn SnapshotSource + Send>))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(self.start_restore())))
    }

    fn read(&mut self, query: &Bytes) -> io::Result<Bytes> {
        Ok(StateMachine::read(self, query))
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let must_panic = {
            let mut host = self.machines.lock();
            *host.open.entry(self.group).or_default() -= 1;
            let must_panic = !std::thread::panicking() && host.panics_on_drop.remove(&self.group);
            if must_panic {
                host.covered.push("state machine drop panicked");
            }
            must_panic
        };
        assert!(!must_panic, "{INJECTED_PANIC}");
    }
}

impl StateMachine for Machine {
    fn durable(&self) -> Option<Base> {
        let host = self.machines.lock();
        let none = || Base::initial(Arc::new(Configuration::joining()));
        let reported = |Stored { base, .. }: &Stored| Base { position: host.reported(base.position), ..base.clone() };
        host.has_disk(self.group).then(|| host.stored.get(&self.group).map_or_else(none, reported))
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        let group = self.group;
        for command in commands {
            let mut host = self.machines.lock();
            if host.panics_on_apply.remove(&group) {
                host.panicked.insert(group);
                drop(host);
                panic!("{INJECTED_PANIC}");
            }
            responses.push(host.apply(group, &mut self.store, &mut self.sessions, command));
            self.position = LogPosition { index: command.index, term: command.term };
        }
        self.write(self.position.index);
    }

    fn cost_estimator(&self) -> Option<fn(&[u8]) -> Duration> {
        self.machines.lock().profile.costly.then_some(|_| COST)
    }

    fn apply_membership(&mut self, index: LogIndex, configuration: &Configuration, context: &Bytes) {
        self.members = (configuration.clone(), index);
        self.write(index);
        self.machines.lock().record_membership(self.group, index, configuration, context);
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        self.machines.destroy(self.group);
        Ok(())
    }

    fn checksum(&mut self) -> Option<Checksum> {
        Some(self.store.checksum(self.position.index))
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(self.take_snapshot()?))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(self.start_restore()))
    }

    fn read(&mut self, query: &Bytes) -> Bytes {
        self.store.respond(query).into()
    }
}

/// A snapshot that is being read.
struct Snapshot {
    bytes: Bytes,
    chunk_bytes: usize,
}

impl SnapshotSource for Snapshot {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        // The chunks are small, so that the sender's window fills up.
        let len = self.bytes.len().min(bytes_max).min(self.chunk_bytes);
        Ok((len > 0).then(|| self.bytes.split_to(len)))
    }
}

/// A snapshot that is being received.
struct Restore {
    group: GroupId,
    machines: Machines,
    bytes: Vec<u8>,
}

impl Restore {
    fn into_machine(self, base: &Base) -> io::Result<Machine> {
        let Restore { group, machines, bytes } = self;
        let state = State::decode(&bytes);
        let state = state.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, "the snapshot is incomplete"))?;
        let mut host = machines.lock();
        host.restored.push((group, base.position.index));
        if host.has_disk(group) {
            let stored = host.to_stored(base.clone(), state.clone());
            host.stored.insert(group, stored);
            host.covered.push("snapshot stored by a state machine");
        }
        drop(host);
        Ok(machines.machine(group, state, Some(base)))
    }
}

impl SnapshotSink for Restore {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.bytes.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(Box::new(self.into_machine(base)?))
    }
}

impl EngineSink for Restore {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        SnapshotSink::write(self, chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        Ok(Box::new(self.into_machine(base)?))
    }
}

/// The command that sets `key` to `operation`.
pub(crate) fn command(operation: u64, key: u64, padding: usize) -> Bytes {
    let mut data = operation.to_le_bytes().to_vec();
    data.extend_from_slice(&key.to_le_bytes());
    data.resize(16 + padding, operation as u8);
    data.into()
}

/// The query for the value of `key`.
pub(crate) fn query(key: u64) -> Bytes {
    Bytes::copy_from_slice(&key.to_le_bytes())
}

/// The context of a change of members that is conditional on the configuration at `expected`.
pub(crate) fn conditional_context(expected: LogIndex) -> Bytes {
    [CONDITIONAL, &expected.0.to_le_bytes()].concat().into()
}

/// The operation of a command, or the value in a response.
pub(crate) fn operation(data: &[u8]) -> u64 {
    number(data, 0)
}

/// The fingerprint in the response to a query.
pub(crate) fn fingerprint(response: &[u8]) -> Fingerprint {
    Fingerprint(number(response, 8))
}

/// The index of the state that a query has seen. A concurrent read of a store may see a later state than its answer reports.
pub(crate) fn index_seen(answer: &ReadAnswer) -> LogIndex {
    answer.index.max(LogIndex(answer.response.get(16..24).map_or(0, |index| number(index, 0))))
}

/// Whether an answer says that a store has not finished a concurrent read in time.
pub(crate) fn has_timed_out(answer: &ReadAnswer) -> bool {
    answer.response.is_empty()
}

fn number(data: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(data[at..at + 8].try_into().expect("the slice has eight bytes"))
}
