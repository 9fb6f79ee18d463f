//! A state machine that records the calls that it receives, and that misbehaves on request. It runs either on the core or as an
//! engine.
//!
//! | Input | Effect |
//! |---|---|
//! | The command `panic` | Panics every time. |
//! | The command [`PANIC_ONCE`] | Panics the first time, and succeeds when it is replayed. |
//! | The command or query `takes 5 ms` | Has an estimated cost of 5 ms. |
//! | The snapshot chunk `broken` | Fails the restore. |

use super::cluster::is_running_job;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, GroupId, LogIndex, LogPosition, NodeId, Term};
use raftyard_runtime::engine::{ApplyThreads, Engine, EngineSink};
use raftyard_runtime::group::{
    Commands, GroupOptions, Responses, SnapshotSink, SnapshotSource, StateMachine, StateMachineFactory,
};
use std::collections::BTreeMap;
use std::io;
use std::mem::{replace, take};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub(crate) const PANIC_ONCE: &[u8] = b"panic once";

/// Whether the tests run with engines instead of state machines that run on the core. See docs/internals/testing.md.
pub(crate) fn uses_engines() -> bool {
    std::env::var_os("RAFTYARD_TEST_ENGINES").is_some()
}

/// The test's handle to all recording state machines of a node.
#[derive(Clone, Default)]
pub(crate) struct Recorder(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The commands in each group's state machine.
    commands: BTreeMap<GroupId, Vec<Bytes>>,
    /// Whether the state machines have their own storage.
    has_storage: bool,
    /// The contents of that storage. Only a snapshot changes them.
    stored: BTreeMap<GroupId, (Base, Vec<Bytes>)>,
    omits_membership: bool,
    /// If not zero, the index that all state machines report as durable.
    claimed_index: u64,
    locks_files: bool,
    has_panicked_once: bool,
    panics_on_drop: bool,
    queries: Vec<Bytes>,
    leader_changes: Vec<(GroupId, Option<NodeId>, Term)>,
    on_open_calls: Vec<(usize, LogIndex, Term)>,
    open_machines: BTreeMap<GroupId, usize>,
    dropped_on_core: usize,
    open_snapshots: usize,
    open_snapshots_peak: usize,
}

/// Settings.
impl Recorder {
    /// Gives the state machines their own storage from now on.
    pub(crate) fn enable_storage(&self) {
        self.state().has_storage = true;
    }

    /// Makes the state machines omit the membership from their durable position.
    pub(crate) fn omit_membership(&self) {
        self.state().omits_membership = true;
    }

    /// Sets the index of the membership that a state machine has stored.
    pub(crate) fn set_configuration_index(&self, group: GroupId, index: LogIndex) {
        self.state().stored.get_mut(&group).expect("the group has stored a snapshot").0.configuration_index = index;
    }

    /// From now on, opening a state machine panics while a snapshot or another state machine of its group is open.
    pub(crate) fn lock_files(&self) {
        self.state().locks_files = true;
    }

    pub(crate) fn panic_on_next_drop(&self) {
        self.state().panics_on_drop = true;
    }

    /// Makes the state machines report this index as durable. Zero restores the normal behaviour.
    pub(crate) fn claim_index(&self, index: u64) {
        self.state().claimed_index = index;
    }
}

/// Recordings.
impl Recorder {
    pub(crate) fn commands(&self, group: GroupId) -> Vec<Bytes> {
        self.state().commands.get(&group).cloned().unwrap_or_default()
    }

    /// Returns the number of members, the starting index and the term of each `on_open` call since this method was last called.
    pub(crate) fn take_on_open_calls(&self) -> Vec<(usize, LogIndex, Term)> {
        take(&mut self.state().on_open_calls)
    }

    /// Returns the leader changes that were reported since this method was last called.
    pub(crate) fn take_leader_changes(&self) -> Vec<(GroupId, Option<NodeId>, Term)> {
        take(&mut self.state().leader_changes)
    }

    pub(crate) fn open_count(&self) -> usize {
        self.state().open_machines.values().sum()
    }

    /// Returns the queries that the engines have run.
    pub(crate) fn queries(&self) -> Vec<Bytes> {
        self.state().queries.clone()
    }

    /// Returns the number of state machines that were dropped outside a job, which blocks the core.
    pub(crate) fn dropped_on_core(&self) -> usize {
        self.state().dropped_on_core
    }

    pub(crate) fn open_snapshots_peak(&self) -> usize {
        self.state().open_snapshots_peak
    }
}

impl Recorder {
    pub(crate) fn factory(&self, engines: bool, options: GroupOptions) -> Arc<dyn StateMachineFactory> {
        let recorder = self.clone();
        if engines {
            Arc::new(ApplyThreads::new(0, move |group| Ok(recorder.open(group))).with_options(move |_| options))
        } else {
            Arc::new((move |group| recorder.open(group)).with_options(move |_| options))
        }
    }

    /// Discards the state that a power failure loses.
    pub(super) fn clear_memory(&self) {
        self.state().commands.clear();
    }

    /// The caller must release the lock before an injected panic, so that the lock is not poisoned.
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }

    fn open(&self, group: GroupId) -> Machine {
        let state = self.state();
        let users = state.open_machines.get(&group).copied().unwrap_or_default() + state.open_snapshots;
        let is_locked = state.locks_files && users > 0;
        let commands = state.stored.get(&group).map(|(_, commands)| commands.clone()).unwrap_or_default();
        drop(state);
        assert!(!is_locked, "another state machine has locked the files");
        self.machine(group, commands)
    }

    fn machine(&self, group: GroupId, commands: Vec<Bytes>) -> Machine {
        let mut state = self.state();
        state.commands.insert(group, commands);
        *state.open_machines.entry(group).or_default() += 1;
        Machine { group, recorder: self.clone() }
    }
}

struct Machine {
    group: GroupId,
    recorder: Recorder,
}

impl Machine {
    fn take_snapshot(&self) -> Snapshot {
        let mut state = self.recorder.state();
        state.open_snapshots += 1;
        state.open_snapshots_peak = state.open_snapshots_peak.max(state.open_snapshots);
        let bytes = state.commands.get(&self.group).map(|commands| commands.join(&b'\n')).unwrap_or_default();
        Snapshot { remaining: bytes.into(), recorder: self.recorder.clone() }
    }

    fn start_restore(&self) -> Restore {
        Restore { group: self.group, recorder: self.recorder.clone(), received: Vec::new() }
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let mut state = self.recorder.state();
        *state.open_machines.entry(self.group).or_default() -= 1;
        state.dropped_on_core += usize::from(!is_running_job());
        let must_panic = take(&mut state.panics_on_drop);
        drop(state);
        assert!(!must_panic, "injected panic in drop");
    }
}

impl StateMachine for Machine {
    fn cost_estimator(&self) -> Option<fn(&[u8]) -> Duration> {
        Some(|command| Duration::from_millis(if command == b"takes 5 ms" { 5 } else { 0 }))
    }

    fn durable(&self) -> Option<Base> {
        let (state, empty) = (self.recorder.state(), Base::initial(Arc::new(Configuration::joining())));
        if state.claimed_index != 0 {
            return Some(Base {
                position: LogPosition { index: LogIndex(state.claimed_index), term: Term(1) },
                ..empty
            });
        }
        state.has_storage.then(|| match state.stored.get(&self.group) {
            Some((base, _)) if state.omits_membership => Base { position: base.position, ..empty },
            Some((base, _)) => base.clone(),
            None => empty,
        })
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for command in commands {
            let panics_once =
                command.data == PANIC_ONCE && !replace(&mut self.recorder.state().has_panicked_once, true);
            assert!(!panics_once && command.data != "panic", "injected panic in apply");
            self.recorder.state().commands.entry(self.group).or_default().push(command.data.clone());
            responses.push(command.data.clone());
        }
    }

    fn on_open(&mut self, base: &Base, term: Term) {
        self.recorder.state().on_open_calls.push((base.configuration.members().len(), base.position.index, term));
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>, term: Term) {
        self.recorder.state().leader_changes.push((self.group, leader, term));
    }

    fn snapshot(&mut self) -> Option<Box<dyn SnapshotSource>> {
        Some(Box::new(self.take_snapshot()))
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(self.start_restore()))
    }
}

impl Engine for Machine {
    fn read(&mut self, query: &Bytes) -> io::Result<Bytes> {
        self.recorder.state().queries.push(query.clone());
        Ok(Bytes::new())
    }

    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(StateMachine::durable(self))
    }

    fn on_open(&mut self, base: &Base, term: Term) -> io::Result<()> {
        StateMachine::on_open(self, base, term);
        Ok(())
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        StateMachine::apply(self, commands, responses);
        Ok(())
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>, term: Term) {
        StateMachine::on_leader_change(self, leader, term);
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(self.take_snapshot())))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(self.start_restore())))
    }
}

/// The commands of a state machine, separated by newlines. A snapshot uses its state machine's files until it is dropped.
struct Snapshot {
    remaining: Bytes,
    recorder: Recorder,
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.recorder.state().open_snapshots -= 1;
    }
}

impl SnapshotSource for Snapshot {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let len = self.remaining.len().min(bytes_max);
        Ok((len > 0).then(|| self.remaining.split_to(len)))
    }
}

/// Receives a snapshot.
struct Restore {
    group: GroupId,
    recorder: Recorder,
    received: Vec<u8>,
}

impl Restore {
    fn into_machine(self, base: &Base) -> Machine {
        let commands: Vec<Bytes> = self.received.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice).collect();
        if self.recorder.state().has_storage {
            self.recorder.state().stored.insert(self.group, (base.clone(), commands.clone()));
        }
        self.recorder.machine(self.group, commands)
    }
}

impl SnapshotSink for Restore {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        if chunk == b"broken" {
            return Err(io::Error::other("injected error in a restore"));
        }
        self.received.extend_from_slice(chunk);
        Ok(())
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(Box::new(self.into_machine(base)))
    }
}

impl EngineSink for Restore {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        SnapshotSink::write(self, chunk)
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        Ok(Box::new(self.into_machine(base)))
    }
}
