//! A node with two cores on one disk. Groups move between the cores during writes, and the node crashes at every
//! possible step.

use crate::rig::engines;
use crate::snapshots;
use bytes::Bytes;
use raftyard_raft::{
    Base, Body, Configuration, DiskLoss, Entry, EntryKind, GroupId, Instant, LogIndex, LogPosition, Member, Message,
    NodeId, ReplicaId, Role, Settings, Term,
};
use raftyard_runtime::core::core_of;
use raftyard_runtime::core::jobs::Job;
use raftyard_runtime::core::port::{CoreId, Input, LinkId, Output};
use raftyard_runtime::engine::{ApplyThreads, Engine, EngineSink};
use raftyard_runtime::group::{Commands, GroupConfig, Responses, SnapshotSink, StateMachine, StateMachineFactory};
use raftyard_runtime::mail::{Applied, Mail, MoveError, ProposeError, Unavailable};
use raftyard_runtime::wire::{BatchWriter, Purpose};
use raftyard_runtime::{Core, CoreConfig};
use raftyard_storage::io::{Directory, FileName, FilePath, IoError, IoId, IoOp, SegmentNumber, WalId};
use raftyard_storage::sim::SimDisk;
use raftyard_storage::wal::{Settled, Wal, WalConfig};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) const GROUP: GroupId = GroupId(1);
pub(crate) type Applies = Arc<Mutex<BTreeMap<GroupId, Vec<Bytes>>>>;
pub(crate) type Proposed = oneshot::Receiver<Result<Applied, ProposeError>>;

/// A command at which the state machine panics the first time.
pub(crate) const STUMBLE: u64 = 1_000_000;

struct Machine(GroupId, Applies);

impl StateMachine for Machine {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
        for command in commands {
            if *command.data == *STUMBLE.to_string().as_bytes() {
                let before = self.1.lock().expect("the lock is not poisoned").insert(GroupId(STUMBLE), Vec::new());
                assert!(before.is_some(), "told to");
            }
            self.1.lock().expect("the lock is not poisoned").entry(self.0).or_default().push(command.data.clone());
            responses.push(command.data.clone());
        }
    }

    fn restore(&mut self) -> Option<Box<dyn SnapshotSink>> {
        Some(Box::new(Staging(Machine(self.0, Arc::clone(&self.1)), Vec::new())))
    }
}

/// The same state machine as an engine.
impl Engine for Machine {
    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        StateMachine::apply(self, commands, responses);
        Ok(())
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(Staging(Machine(self.0, Arc::clone(&self.1)), Vec::new()))))
    }
}

/// Receives a snapshot, which becomes a single command of the new state machine.
struct Staging(Machine, Vec<u8>);

impl SnapshotSink for Staging {
    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        self.1.extend_from_slice(piece);
        Ok(())
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn StateMachine>> {
        Ok(Box::new(self.made()))
    }
}

impl EngineSink for Staging {
    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        SnapshotSink::write(self, piece)
    }

    fn finish(self: Box<Self>, _: &Base) -> io::Result<Box<dyn Engine>> {
        Ok(Box::new(self.made()))
    }
}

impl Staging {
    fn made(self) -> Machine {
        let Staging(Machine(group, applied), state) = self;
        applied.lock().expect("the lock is not poisoned").insert(group, vec![state.into()]);
        Machine(group, applied)
    }
}

/// A simulated node that can crash and restart.
pub(crate) struct Node {
    disk: SimDisk,
    initialised: bool,
    /// Maximum number of records in a batch.
    batch_groups_max: usize,
    pub(crate) cores: Vec<Core>,
    /// The disk operations in flight, each with its core and whether it is a write.
    held: VecDeque<(usize, IoId, bool)>,
    /// Whether the state machines are engines, which run outside the cores.
    engines: bool,
    /// The pending engine jobs, each with its core.
    pub(crate) jobs: VecDeque<(usize, Job)>,
    /// While this is set, no job runs.
    pub(crate) hold_jobs: bool,
    pub(crate) applied: Applies,
    pub(crate) now: Instant,
    /// The number of disk operations that may still complete before the node crashes.
    left: usize,
    /// Writes to this core's log fail from now on.
    broken: Option<usize>,
    /// The core whose disk operations complete first, if any. `delayed` counts the steps for which the other core's
    /// operations have been delayed.
    favoured: Option<usize>,
    delayed: u32,
    /// The random value that decides the fate of in-flight operations at a power failure.
    coins: u64,
}

fn config(core: u16) -> CoreConfig {
    CoreConfig {
        core: CoreId(core),
        cores: 2,
        peers: vec![NodeId(2)],
        raft: Settings {
            election_timeout_min: Duration::from_millis(100),
            election_timeout_max: Duration::from_millis(200),
            ..Settings::default()
        },
        entry_bytes_max: 4096,
        ..CoreConfig::default()
    }
}

/// Makes an operation id unique across the cores, which number their operations independently.
fn global(core: usize, id: IoId) -> IoId {
    IoId(id.0 << 1 | core as u64)
}

impl Node {
    pub(crate) fn new() -> Node {
        Node::with_batches(4096)
    }

    pub(crate) fn with_engines() -> Node {
        Node::of(4096, true)
    }

    fn with_batches(batch_groups_max: usize) -> Node {
        Node::of(batch_groups_max, engines())
    }

    fn of(batch_groups_max: usize, engines: bool) -> Node {
        let mut node = Node {
            disk: SimDisk::new(),
            initialised: false,
            batch_groups_max,
            cores: Vec::new(),
            held: VecDeque::new(),
            engines,
            jobs: VecDeque::new(),
            hold_jobs: false,
            applied: Applies::default(),
            now: Instant(0),
            left: usize::MAX,
            broken: None,
            favoured: None,
            delayed: 0,
            coins: 0,
        };
        node.start();
        node
    }

    /// Starts the node, and returns the groups that the disk has lost.
    fn start(&mut self) -> Vec<GroupId> {
        self.applied = Applies::default();
        let mut opened = Vec::new();
        for core in 0..2 {
            let config = WalConfig::new(WalId(core)).with_segment_bytes(1 << 20);
            let (initialised, batch_groups_max) = (self.initialised, self.batch_groups_max);
            let config = WalConfig { initialised, batch_groups_max, ..config };
            opened.push(Wal::open(&mut self.disk, config, 7).expect("a disk without faults opens"));
        }
        self.initialised = true;
        let settled = Settled::compare(&opened.iter().map(|(wal, _)| wal.places()).collect::<Vec<_>>());
        self.cores.clear();
        let mut missed = Vec::new();
        for (core, (mut wal, mut recovered)) in opened.into_iter().enumerate() {
            let lost = wal
                .settle_moves(&mut self.disk, &mut recovered, &settled, &|group| WalId(core_of(group, 2).0))
                .expect("the disk has no faults");
            missed.extend(lost);
            let applied = Arc::clone(&self.applied);
            let machine = move |group| Machine(group, Arc::clone(&applied));
            let machines: Arc<dyn StateMachineFactory> = match self.engines {
                true => Arc::new(ApplyThreads::new(0, move |group| Ok(machine(group)))),
                false => Arc::new(machine),
            };
            let disk = &mut self.disk;
            let mut load = |wal: &Wal, group| wal.load_snapshot(disk, group);
            let config = config(core as u16);
            let core = Core::open(config, wal, recovered, machines, &mut load, self.now, 11);
            self.cores.push(core.expect("the stored data is readable"));
        }
        missed
    }

    /// Simulates a power failure and restarts the node.
    pub(crate) fn restart(&mut self) {
        self.crash();
        assert_eq!(self.start(), []);
    }

    fn crash(&mut self) {
        self.disk.crash(&mut || self.coins);
        self.held.clear();
        self.jobs.clear();
        (self.left, self.broken) = (usize::MAX, None);
    }

    pub(crate) fn mail(&mut self, core: usize, mail: Mail) {
        self.cores[core].handle(self.now, Input::Mail(mail));
    }

    pub(crate) fn create(&mut self) {
        self.create_on(&[1]);
    }

    /// Creates the group with a voter on each of these nodes.
    fn create_on(&mut self, nodes: &[u64]) {
        self.create_group(GROUP, nodes);
    }

    /// Creates a group on its default core.
    pub(crate) fn create_group(&mut self, group: GroupId, nodes: &[u64]) {
        let members = nodes.iter().map(|&n| Member { replica: ReplicaId(n), node: NodeId(n) });
        let configuration = Configuration::new(members.collect()).expect("distinct");
        let config = GroupConfig { group, configuration, preferred_leader: None };
        let (reply, answer) = oneshot::channel();
        self.mail(usize::from(core_of(group, 2).0), Mail::CreateGroup { config, reply });
        self.settle();
        answer.try_recv().expect("answered").expect("created");
    }

    pub(crate) fn propose(&mut self, core: usize, data: u64) -> Proposed {
        let (reply, answer) = oneshot::channel();
        self.mail(core, Mail::Propose { group: GROUP, data: Bytes::from(data.to_string()), reply });
        answer
    }

    pub(crate) fn move_group(&mut self, core: usize, to: usize) -> oneshot::Receiver<Result<(), MoveError>> {
        let (reply, answer) = oneshot::channel();
        self.mail(core, Mail::MoveGroup { group: GROUP, to: CoreId(to as u16), reply });
        answer
    }

    fn hosts(&self, core: usize) -> bool {
        self.cores[core].replica(GROUP).is_some()
    }

    pub(crate) fn pass(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        while self.now < end {
            self.now = self.now.after(Duration::from_millis(10));
            for core in 0..2 {
                self.cores[core].handle(self.now, Input::Deadline);
            }
            self.settle();
        }
    }

    /// Runs one turn of a core. Returns false if the core had nothing to do.
    pub(crate) fn turn(&mut self, core: usize) -> bool {
        let mut busy = self.end_jobs(core);
        self.cores[core].end_turn();
        while let Some(output) = self.cores[core].poll_output() {
            busy = true;
            match output {
                Output::Io { id, op } => {
                    let writes = matches!(op, IoOp::Write { .. });
                    self.disk.submit(global(core, id), op);
                    self.held.push_back((core, id, writes));
                }
                Output::ToCore { core: to, mail } => self.mail(usize::from(to.0), mail),
                Output::Answer(answer) => answer.deliver(),
                Output::Job(job) => self.jobs.push_back((core, job)),
                _ => {}
            }
        }
        busy
    }

    /// Runs the jobs of a core. Returns false if there were none.
    fn end_jobs(&mut self, core: usize) -> bool {
        let mut any = false;
        while let Some(place) = self.jobs.iter().position(|(of, _)| *of == core && !self.hold_jobs) {
            let (_, job) = self.jobs.remove(place).expect("it was found");
            self.mail(core, Mail::Done(job.run()));
            any = true;
        }
        any
    }

    /// Completes the first disk operation of a core. Returns false if there is none.
    pub(crate) fn end_io(&mut self, core: usize) -> bool {
        let Some(place) = self.held.iter().position(|held| held.0 == core) else { return false };
        let (_, id, _) = self.held.remove(place).expect("it was found");
        let result = self.disk.complete(global(core, id));
        self.cores[core].handle(self.now, Input::IoDone { id, result });
        true
    }

    /// Runs one turn of each core and completes one disk operation. Returns false if the node is idle or has crashed.
    fn step(&mut self) -> bool {
        let mut quiet = !(self.turn(0) | self.turn(1));
        let first = self.held.iter().position(|(core, ..)| Some(*core) == self.favoured);
        if first.is_none() && self.favoured.is_some() && !self.held.is_empty() && self.delayed < 6 {
            self.delayed += 1;
            return true;
        }
        self.delayed = 0;
        if let Some((core, id, writes)) = self.held.remove(first.unwrap_or(0)) {
            if self.left == 0 {
                return false;
            }
            self.left -= 1;
            quiet = false;
            let mut result = self.disk.complete(global(core, id));
            if self.broken == Some(core) && writes {
                result = Err(IoError { operation: "a broken disk", errno: 5 });
            }
            self.cores[core].handle(self.now, Input::IoDone { id, result });
        }
        !quiet
    }

    pub(crate) fn settle(&mut self) {
        while self.step() {}
    }

    pub(crate) fn applied(&self) -> Vec<u64> {
        let applied = self.applied.lock().expect("the lock is not poisoned");
        let numbers = applied.get(&GROUP).into_iter().flatten().map(|data| std::str::from_utf8(data));
        numbers.map(|data| data.expect("digits").parse().expect("a number")).collect()
    }
}

pub(crate) fn home() -> usize {
    usize::from(core_of(GROUP, 2).0)
}

#[test]
fn a_move_preserves_leadership_and_pending_proposals() {
    let mut node = Node::new();
    node.create();
    let (home, away) = (home(), 1 - home());
    let term = node.cores[home].replica(GROUP).expect("it is here").term();
    let before: Vec<Proposed> = (0..50).map(|n| node.propose(home, n)).collect();
    let moved = node.move_group(home, away);
    let mut during = Vec::new();
    // Most proposals go to the old core, and some go to the new core.
    for n in 50..200 {
        during.push(node.propose(if n % 10 == 0 { away } else { home }, n));
        if !node.step() {
            break;
        }
    }
    node.settle();
    moved.try_recv().expect("answered").expect("moved");
    assert!(node.hosts(away) && !node.hosts(home));
    let raft = node.cores[away].replica(GROUP).expect("it is there");
    assert_eq!((raft.role(), raft.term()), (Role::Leader, term), "the move needs no election");
    for answer in before.into_iter().chain(during) {
        // The new core does not know the group until the move reaches it.
        match answer.try_recv().expect("every proposal gets a reply") {
            Ok(_) => {}
            Err(error) => assert_eq!(error, ProposeError::NotProposed(Unavailable::NoSuchGroup.into())),
        }
    }
    let applied = node.applied();
    let in_order: Vec<u64> = applied.iter().copied().filter(|n| *n < 50 || n % 10 != 0).collect();
    assert!(in_order.len() > 50 && in_order.is_sorted(), "{applied:?}");
    // The group stays on the new core after a restart, and can move back.
    node.restart();
    assert!(node.hosts(away) && !node.hosts(home));
    node.pass(Duration::from_millis(400));
    assert_eq!(node.applied(), applied);
    let back = node.move_group(home, home);
    node.settle();
    back.try_recv().expect("the request is forwarded and gets a reply").expect("moved");
    assert!(node.hosts(home) && !node.hosts(away));
}

#[test]
fn a_crash_at_any_step_of_a_move_leaves_exactly_one_replica() {
    let mut places = [0; 2];
    for end in 0.. {
        let mut node = Node::new();
        node.create();
        let (home, away) = (home(), 1 - home());
        let mut told: Vec<(u64, Proposed)> = (0..20).map(|n| (n, node.propose(home, n))).collect();
        node.settle();
        node.left = end;
        let moved = node.move_group(home, away);
        for n in 20..40 {
            told.push((n, node.propose(home, n)));
            node.step();
        }
        node.settle();
        let ended = node.left > 0;
        assert!(!ended || moved.try_recv().expect("answered").is_ok());
        let acknowledged = told.iter().filter(|(_, answer)| matches!(answer.try_recv(), Ok(Ok(_))));
        let acknowledged: Vec<u64> = acknowledged.map(|(n, _)| *n).collect();
        node.restart();
        node.pass(Duration::from_millis(400));
        assert!(node.hosts(home) != node.hosts(away), "end {end}: on both cores, or on none");
        places[usize::from(node.hosts(away))] += 1;
        let applied = node.applied();
        assert!(acknowledged.iter().all(|n| applied.contains(n)), "end {end}: {acknowledged:?}, {applied:?}");
        assert!(applied.is_sorted(), "end {end}: {applied:?}");
        let again = node.propose(home, 100);
        node.settle();
        assert!(matches!(again.try_recv(), Ok(Ok(_))), "end {end}: the group keeps serving");
        if ended {
            break;
        }
    }
    assert!(places[0] > 3 && places[1] > 3, "{places:?}");
}

/// One core's disk fails at each possible step. Every caller gets a reply, and no acknowledged write is lost.
#[test]
fn a_log_failure_during_a_move_loses_no_reply_and_no_acknowledged_write() {
    for broken in 0..2 {
        for end in 0..40 {
            let mut node = Node::new();
            node.create();
            let (home, away) = (home(), 1 - home());
            let mut told: Vec<(u64, Proposed)> = (0..10).map(|n| (n, node.propose(home, n))).collect();
            node.settle();
            let moved = node.move_group(home, away);
            for n in 10..10 + end {
                told.push((n, node.propose(if n % 2 == 0 { home } else { away }, n)));
                node.step();
            }
            node.broken = Some(broken);
            told.push((99, node.propose(home, 99)));
            node.settle();
            node.pass(Duration::from_secs(6));
            moved.try_recv().unwrap_or_else(|_| panic!("core {broken}, end {end}: the move is answered")).ok();
            let mut acknowledged = Vec::new();
            for (n, answer) in told {
                let answer = answer.try_recv();
                let answer = answer.unwrap_or_else(|_| panic!("core {broken}, end {end}: {n} is answered"));
                acknowledged.extend(answer.ok().map(|_| n));
            }
            node.restart();
            node.pass(Duration::from_millis(400));
            assert!(node.hosts(home) != node.hosts(away), "core {broken}, end {end}: on both cores, or on none");
            let applied = node.applied();
            let home = node.hosts(home);
            assert!(
                acknowledged.iter().all(|n| applied.contains(n)),
                "core {broken}, end {end}, at home {home}: {acknowledged:?}, {applied:?}"
            );
        }
    }
}

/// A follower receives the end of a snapshot while it is being moved. That turn's batch may have no space for the
/// record that replaces the log with the snapshot. The copy on the new core must still include that record.
#[test]
fn a_snapshot_that_completes_during_a_move_is_in_the_new_log() {
    for batch_groups_max in 1..8 {
        let mut node = Node::with_batches(batch_groups_max);
        let (home, away) = (home(), 1 - home());
        node.create_on(&[1, 2]);
        let link = LinkId::accepted(1);
        let say = |node: &mut Node, bytes: &[u8]| {
            node.cores[home].handle(node.now, Input::Bytes { link, bytes });
            node.settle();
        };
        node.cores[home].handle(node.now, Input::LinkUp(link));
        say(&mut node, &snapshots::hello(Purpose::Snapshots, CoreId(home as u16)));
        say(&mut node, &snapshots::begin(ReplicaId(1)));
        say(&mut node, &snapshots::piece(0, &[b'7'; 4000]));
        let moved = node.move_group(home, away);
        node.settle();
        assert!(moved.try_recv().is_err(), "the snapshot is waited for");
        let rest = snapshots::piece(4000, &[b'7'; 4000]);
        node.cores[home].handle(node.now, Input::Bytes { link, bytes: &rest });
        say(&mut node, &snapshots::end(8000, crc32c::crc32c(&[b'7'; 8000])));
        moved.try_recv().expect("answered").expect("moved");
        node.restart();
        node.settle();
        let raft = node.cores[away].replica(GROUP).expect("it moved");
        assert_eq!((raft.limit(), raft.applied()), (DiskLoss::None, LogIndex(70)), "batches of {batch_groups_max}");
        assert_eq!(node.applied.lock().expect("the lock is not poisoned")[&GROUP].concat().len(), 8000);
    }
}

/// Encodes an append from the leader of `term`, whose entries replace and extend the entries after `previous`.
fn append(term: u64, previous: LogPosition, count: u64) -> Vec<u8> {
    let entry = |index| Entry {
        term: Term(term),
        index: LogIndex(index),
        kind: EntryKind::Command,
        data: Bytes::from(term.to_string()),
    };
    let entries: Vec<Entry> = (previous.index.0 + 1..=previous.index.0 + count).map(entry).collect();
    let body = Body::Append { previous, commit: LogIndex(0), entries: (&entries, &[]) };
    said(&Message { group: GROUP, from: ReplicaId(2), to: ReplicaId(1), term: Term(term), body })
}

/// Encodes a message as a frame.
pub(crate) fn said(message: &Message<'_>) -> Vec<u8> {
    let (mut writer, mut bytes) = (BatchWriter::default(), Vec::new());
    writer.push(&mut bytes, message);
    writer.finish(&mut bytes);
    bytes
}

/// A follower with uncommitted entries starts to move. After `steps` steps, a new leader replaces some of those
/// entries, which may already have been copied.
fn replace_amid_a_move(steps: usize) {
    let mut node = Node::new();
    let (home, away) = (home(), 1 - home());
    node.create_on(&[1, 2]);
    let link = LinkId::accepted(1);
    node.cores[home].handle(node.now, Input::LinkUp(link));
    for bytes in [snapshots::hello(Purpose::Messages, CoreId(home as u16)), append(1, LogPosition::default(), 4)] {
        node.cores[home].handle(node.now, Input::Bytes { link, bytes: &bytes });
        node.settle();
    }
    let moved = node.move_group(home, away);
    for _ in 0..steps {
        node.step();
    }
    let bytes = append(2, LogPosition { index: LogIndex(2), term: Term(1) }, 3);
    node.cores[home].handle(node.now, Input::Bytes { link, bytes: &bytes });
    node.settle();
    moved.try_recv().expect("answered").expect("moved");
    let terms = |node: &Node| {
        let raft = node.cores[away].replica(GROUP).expect("it moved");
        (1..=raft.last().index.0).map(|index| raft.entry_term(LogIndex(index)).expect("it has it").0).collect()
    };
    let held: Vec<u64> = terms(&node);
    assert!([&[1, 1, 1, 1][..], &[1, 1, 2, 2, 2]].contains(&&held[..]), "after {steps} steps: {held:?}");
    node.restart();
    assert_eq!(terms(&node), held, "after {steps} steps: the contents of the new log");
}

#[test]
fn entries_that_are_replaced_during_a_move_are_not_in_the_new_log() {
    (0..40).for_each(replace_amid_a_move);
}

/// The new core's log loses its tail, including the whole move, so that this log shows no sign of the loss. The loss of
/// any write that was acknowledged there must still be detected, because the old core's log records that the group
/// moved away.
fn forget_the_move(end: usize) {
    let mut node = Node::new();
    node.coins = if end.is_multiple_of(2) { 0 } else { u64::MAX };
    node.create();
    let (home, away) = (home(), 1 - home());
    let segment = FilePath { directory: Directory::Wal(WalId(away as u16)), name: FileName::Segment(SegmentNumber(1)) };
    let mut told: Vec<(u64, Proposed)> = (0..5).map(|n| (n, node.propose(home, n))).collect();
    node.settle();
    let before = node.disk.content(segment).expect("its first segment").to_vec();
    node.favoured = Some(away);
    let _moved = node.move_group(home, away);
    for n in 5..5 + end as u64 / 2 {
        told.push((n, node.propose(home, n)));
        node.step();
    }
    let acknowledged = told.iter().filter(|(_, answer)| matches!(answer.try_recv(), Ok(Ok(_))));
    let acknowledged: Vec<u64> = acknowledged.map(|(n, _)| *n).collect();
    node.crash();
    node.disk.damage(segment, |bytes| bytes.clone_from(&before));
    let missed = node.start();
    node.pass(Duration::from_millis(400));
    let applied = node.applied();
    let has_all = acknowledged.iter().all(|n| applied.contains(n));
    assert!(
        has_all || missed == [GROUP],
        "end {end}: acknowledged {acknowledged:?}, but no loss is reported and only {applied:?} is applied"
    );
}

#[test]
fn the_loss_of_a_moved_group_is_detected_through_the_old_log() {
    (0..200).for_each(forget_the_move);
}

#[cfg(raftyard_planted)]
#[test]
fn planted_bugs_of_cores_are_found() {
    use raftyard_raft::planted::{Bug, plant};
    const BUGS: &[Bug] = &[Bug::AnsweredBeforeOut];
    for bug in BUGS {
        plant(Some(*bug));
        let found = (0..200).find(|end| std::panic::catch_unwind(|| forget_the_move(*end)).is_err());
        plant(None);
        println!("{bug:?} is found by end {}", found.unwrap_or_else(|| panic!("{bug:?} is not found")));
    }
}

#[cfg(raftyard_planted)]
#[test]
fn planted_bugs_of_cores_are_found_in_copies() {
    use raftyard_raft::planted::{Bug, plant};
    const BUGS: &[Bug] = &[Bug::InstalledOvertaken, Bug::ReplacedCopied];
    let tests: [fn(); 2] = [
        a_snapshot_that_completes_during_a_move_is_in_the_new_log,
        entries_that_are_replaced_during_a_move_are_not_in_the_new_log,
    ];
    for (bug, test) in BUGS.iter().zip(tests) {
        plant(Some(*bug));
        let found = std::panic::catch_unwind(test).is_err();
        plant(None);
        println!("{bug:?} {} found", if found { "is" } else { "is not" });
        assert!(found, "{bug:?} is not found");
    }
}
