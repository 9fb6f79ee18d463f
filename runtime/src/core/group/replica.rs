//! One group on its core: the replica, its state machine, and its pending requests.

mod apply;
pub(in crate::core) mod coalescing;
mod concurrent_reads;
mod engine;
mod lifecycle;
mod lists;
pub(in crate::core) mod members;
pub(in crate::core) mod proposals;
pub(in crate::core) mod retention;

use super::control::Control;
use super::prefetch::Prefetcher;
use super::protocol::Protocol;
use super::reads::Reads;
use super::state::ReplicaState;
use crate::consistency::Checksum;
use crate::core::machine::witness::Witness;
use crate::core::machine::{Contained, Machine, MachineFailed, NoMachine, contain};
use crate::core::placement::preferred_leaders;
use crate::core::throughput::{GroupThroughput, Tick};
use crate::group::{GroupOptions, GroupStatus, RoleName, SnapshotSink, SnapshotSource, StateMachine};
use crate::identity::GroupIdentity;
use crate::request::{Answer, ProposeError, Unknown};
use coalescing::Coalescing;
use engine::HostedEngine;
use lifecycle::Origin;
use members::LeaderState;
use proposals::Pending;
use raftyard_raft::{Base, DiskLoss, Instant, LogIndex, LogPosition, NodeId, Raft, ReplicaId, Role, Term};
use raftyard_storage::prefetch::prefetch_start;
use raftyard_storage::wal::{BatchSeq, GroupHint};
use retention::StoredLog;
use std::collections::VecDeque;
use std::sync::Arc;

/// One group on its core.
///
/// Other parts of the core change a replica only through its methods, or through the few fields whose types guard their own state.
///
/// A write reads nearly every field, and a core with many groups has to load them from memory first. The struct is therefore
/// limited to the size of nine cache lines. Box any state that a write does not need, as `control`, `options` and `engine` do.
/// The struct is not aligned to a line, because the system allocator would then copy the whole table whenever it grows.
pub(in crate::core) struct Replica {
    pub(in crate::core) raft: Protocol,
    /// The history that the replica belongs to.
    identity: GroupIdentity,
    origin: Origin,
    /// Whether subscribers were notified that the replica is no longer a member.
    removal_reported: bool,
    /// Whether the replica's own leader has notified it of its removal.
    removed_by_leader: bool,
    /// The state machine, if it runs on this core.
    pub(super) machine: Contained<dyn StateMachine>,
    /// The engine, if the group uses one instead. An engine runs outside the core.
    pub(super) engine: Option<Box<HostedEngine>>,
    /// Whether this node is a witness of the group. A witness has neither a state machine nor an engine.
    is_witness: bool,
    /// Invariant: indexes rise from front to back.
    pub(super) pending: VecDeque<Pending>,
    /// How fast the proposals complete while this replica leads.
    throughput: GroupThroughput,
    pub(in crate::core) reads: Reads,
    pub(super) control: Option<Box<Control>>,
    /// The leader and the term of which the state machine was last notified. A busy engine is notified later.
    pub(super) notified_leader: (Option<NodeId>, Term),
    /// The time of the row's valid entry in the core's deadlines, or the time until which its deadlines are deferred.
    /// Otherwise [`Instant::NEVER`].
    pub(super) scheduled: Instant,
    /// Whether it is on the core's list of groups to poll.
    pub(super) dirty: bool,
    /// Whether it is on the core's list of groups that wait for the budget of a later turn.
    pub(super) postponed: bool,
    /// Whether it is in the core's queue of groups that wait for space in a batch.
    pub(super) waits_for_batch: bool,
    /// Whether it is on the core's list of replicas whose apply progress is sampled.
    pub(super) watched: bool,
    /// How much of its share of this turn the group has used, in units.
    share_used: u16,
    /// Whether it is on the core's list of replicas that wait for their turn to campaign.
    pub(super) waits_to_campaign: bool,
    /// Where the log keeps its state for this group.
    pub(in crate::core) wal_hint: GroupHint,
    /// [`Raft::log_bytes`] when it was last added to the core's total.
    pub(super) log_bytes_counted: usize,
    /// The numbers of waiting reads and proposals when they were last added to the core's totals.
    pub(super) reads_counted: u32,
    pub(super) proposals_counted: u32,
    /// The units of the oldest waiting proposal at the same time.
    pub(super) first_units_counted: u32,
    /// The group's state in the on-disk log.
    pub(in crate::core) stored: StoredLog,
    /// Per-group options, if any.
    options: Option<Box<GroupOptions>>,
    /// The core's state for this replica while it leads.
    leading: LeaderState,
    /// How the group's heartbeats are coalesced.
    pub(super) coalescing: Coalescing,
    pub(super) state: ReplicaState,
    /// Whether the group is being moved to another core. It may be paused for that or still running.
    is_departing: bool,
}

const _: () = assert!(size_of::<Replica>() <= 9 * 64, "box the fields that a write does not need");

impl Replica {
    pub(in crate::core) fn new(raft: Raft, machine: Machine) -> Replica {
        let is_witness = matches!(machine, Machine::None);
        let (machine, engine) = match machine {
            Machine::None => (Contained::new(Box::new(Witness) as Box<dyn StateMachine>), None),
            Machine::OnCore(machine) => (machine, None),
            Machine::Engine(cell, durable) => {
                let engine = HostedEngine::new(cell, durable, raft.applied());
                (Contained::new(Box::new(NoMachine) as Box<dyn StateMachine>), Some(Box::new(engine)))
            }
        };
        Replica {
            raft: Protocol::new(raft),
            identity: GroupIdentity::UNKNOWN,
            origin: Origin::Ordinary,
            removal_reported: false,
            removed_by_leader: false,
            machine,
            engine,
            is_witness,
            pending: VecDeque::new(),
            throughput: GroupThroughput::default(),
            reads: Reads::default(),
            control: None,
            notified_leader: (None, Term(0)),
            scheduled: Instant::NEVER,
            dirty: false,
            postponed: false,
            waits_for_batch: false,
            watched: false,
            share_used: 0,
            waits_to_campaign: false,
            wal_hint: GroupHint::default(),
            log_bytes_counted: 0,
            reads_counted: 0,
            proposals_counted: 0,
            first_units_counted: 0,
            stored: StoredLog::default(),
            options: None,
            leading: LeaderState::default(),
            coalescing: Coalescing::default(),
            state: ReplicaState::Running,
            is_departing: false,
        }
    }

    /// The replica's election priority in the protocol. Priority 1 is reserved for the first leader of a new group.
    pub(in crate::core) fn election_priority(&self) -> u8 {
        let given = self.options.as_ref().map_or(0, |options| options.election_priority);
        if given == 0 { 0 } else { given.saturating_add(1) }
    }

    /// Prefetches the replica's heap allocations into the CPU caches. See [`Raft::visit_allocations`].
    #[inline]
    pub(in crate::core) fn prefetch_parts(&self) {
        self.raft.visit_allocations(&Prefetcher);
        prefetch_start(&*self.machine);
        self.options.as_deref().into_iter().for_each(prefetch_start);
        if self.pending.capacity() > 0 {
            prefetch_start(self.pending.as_slices().0);
        }
    }

    /// Prefetches the allocations that the result of an engine's job needs.
    #[inline]
    pub(in crate::core) fn prefetch_for_result(&self) {
        self.engine.iter().for_each(|engine| prefetch_start(&**engine));
        self.pending.front().into_iter().for_each(prefetch_start);
    }

    /// Whether all of the replica's state is durable. `stable` is the newest durable batch of the log.
    pub(in crate::core) fn is_durable(&self, stable: BatchSeq) -> bool {
        self.stored.last_batch() <= stable && !self.raft.has_to_persist()
    }

    /// Whether polling the replica may have an effect: it has output, or reads or an operator's request wait.
    #[inline(always)]
    pub(in crate::core) fn has_output(&self) -> bool {
        self.raft.has_output() || self.reads.len() > 0 || self.control.is_some()
    }

    /// Fails the pending proposals of a leader that stepped down without a successor. No other leader exists to commit or
    /// overwrite their entries, so the callers should turn to the next leader instead of waiting.
    #[inline]
    pub(in crate::core) fn check_leadership(&mut self, answers: &mut impl Extend<Answer>) {
        if !self.raft.has_leader() && self.leading.since != Instant(0) && self.raft.term() == self.notified_leader.1 {
            self.fail_proposals(Unknown::LeaderChanged, answers);
        }
    }

    /// The operators' requests to this group. Created on first use, because most groups have none.
    pub(in crate::core) fn control(&mut self) -> &mut Control {
        self.control.get_or_insert_default()
    }

    /// Whether an operator is waiting for a membership change or a leadership transfer.
    pub(in crate::core) fn is_controlled(&self) -> bool {
        self.control.is_some()
    }

    /// The number of waiting reads.
    pub(in crate::core) fn reads_waiting(&self) -> usize {
        self.reads.len() + self.engine.as_ref().map_or(0, |engine| engine.reads())
    }

    /// When the next waiting request expires.
    #[inline]
    pub(in crate::core) fn next_expiry(&self) -> Option<Instant> {
        let proposal = self.next_proposal_expiry();
        if self.control.is_none() && self.engine.is_none() && self.reads.len() == 0 {
            return proposal;
        }
        self.next_expiry_of_any(proposal)
    }

    #[inline(always)]
    pub(super) fn next_proposal_expiry(&self) -> Option<Instant> {
        self.pending.front().map(|pending| pending.expires)
    }

    #[inline(never)]
    fn next_expiry_of_any(&self, proposal: Option<Instant>) -> Option<Instant> {
        let control = self.control.as_ref().and_then(|control| control.next_expiry());
        let engine = self.engine.as_ref().and_then(|engine| engine.next_expiry());
        proposal.into_iter().chain(self.reads.next_expiry()).chain(control).chain(engine).min()
    }

    /// Fails the requests that have expired.
    pub(in crate::core) fn expire(&mut self, now: Instant, answers: &mut impl Extend<Answer>) {
        while let Some(late) = self.pending.pop_front_if(|front| front.expires <= now) {
            answers.extend([Answer::Propose(late.reply, Err(ProposeError::Unknown(Unknown::TimedOut)))]);
            self.throughput.note_timeout(Tick::of(now));
        }
        self.reads.expire(now, answers);
        if let Some(engine) = &mut self.engine {
            engine.expire(now, answers);
        }
        if let Some(control) = &mut self.control {
            control.expire(now, answers);
        }
    }

    /// Fails all pending requests, because this replica will not learn their outcome.
    pub(in crate::core) fn fail_pending(&mut self, why: Unknown, answers: &mut impl Extend<Answer>) {
        self.fail_proposals(why, answers);
        self.reads.fail_pending(why.into(), answers);
        if let Some(engine) = &mut self.engine {
            engine.fail_pending(why.into(), answers);
        }
        if let Some(mut control) = self.control.take() {
            control.fail_pending(why, answers);
        }
    }

    /// Fails the pending proposals, because this replica will not learn their outcome soon.
    #[cold]
    pub(in crate::core) fn fail_proposals(&mut self, why: Unknown, answers: &mut impl Extend<Answer>) {
        answers.extend(self.pending.drain(..).map(|lost| Answer::Propose(lost.reply, Err(ProposeError::Unknown(why)))));
    }

    /// Drops the state machine before another one is opened, because both may use the same files.
    pub(in crate::core) fn discard_machine(&mut self) {
        self.machine = Contained::new(Box::new(NoMachine));
    }

    /// Makes the state machine delete its data, because the replica is being removed. If the state machine has failed and is
    /// unusable, `fresh` opens another instance for the deletion.
    pub(in crate::core) fn destroy_machine(
        &mut self,
        fresh: Option<impl FnOnce() -> Box<dyn StateMachine>>,
    ) -> Result<(), MachineFailed> {
        let machine = std::mem::replace(&mut self.machine, Contained::new(Box::new(NoMachine)));
        let machine = match fresh {
            None => machine,
            Some(open) => {
                drop(machine);
                Contained::new(contain(|| Ok(open()))?)
            }
        };
        contain(|| machine.into_inner().destroy())
    }

    /// The durable position that the state machine last reported, or `None` if it is in memory.
    pub(in crate::core) fn durable(&self) -> Result<Option<Base>, MachineFailed> {
        if self.is_witness {
            // A witness has no state to lose, so every applied entry counts as durable.
            return Ok(Some(self.raft.base_at(self.raft.applied()).unwrap_or_else(|| self.raft.base())));
        }
        match &self.engine {
            None => contain(|| Ok(self.machine.durable())),
            Some(engine) => Ok(engine.durable.clone()),
        }
    }

    /// Takes a snapshot that includes every entry applied so far. `base` is the last of those entries. An engine produces its
    /// snapshot asynchronously, so the caller must call again after each turn until it is ready.
    pub(in crate::core) fn snapshot(&mut self, base: Base) -> Result<Snapshot, MachineFailed> {
        let Some(engine) = &mut self.engine else {
            let source = contain(|| Ok(self.machine.snapshot().map(Contained::new)))?;
            return Ok(source.map_or(Snapshot::None, |source| Snapshot::OnCore(base, source)));
        };
        Ok(match engine.take_snapshot() {
            Err(begins) => Snapshot::Later { begins },
            Ok((_, None)) => Snapshot::None,
            Ok((base, Some(source))) => Snapshot::OfEngine(base, source),
        })
    }

    /// The checksum of a state machine that runs on this core.
    pub(in crate::core) fn checksum(&mut self) -> Result<Option<Checksum>, MachineFailed> {
        contain(|| Ok(self.machine.checksum()))
    }

    /// A sink that assembles a snapshot for this group.
    pub(in crate::core) fn restore(&mut self) -> Result<Option<Contained<dyn SnapshotSink>>, MachineFailed> {
        contain(|| Ok(self.machine.restore().map(Contained::new)))
    }

    /// Replaces the state machine with one that holds a complete snapshot. The entries of pending proposals up to the snapshot's
    /// position were either committed or overwritten. The snapshot does not show which, so their outcome is unknown.
    pub(in crate::core) fn install(
        &mut self,
        sink: Contained<dyn SnapshotSink>,
        base: &Base,
        answers: &mut impl Extend<Answer>,
    ) -> Result<(), MachineFailed> {
        self.machine = Contained::new(contain(|| sink.into_inner().finish(base))?);
        self.note_snapshot_installed(base, answers);
        Ok(())
    }

    /// Updates pending requests and leader notifications after a snapshot has replaced the log up to `base`.
    pub(in crate::core) fn note_snapshot_installed(&mut self, base: &Base, answers: &mut impl Extend<Answer>) {
        self.notified_leader = (None, Term(0));
        if let Some(engine) = &mut self.engine {
            engine.forget_leader();
        }
        while let Some(lost) = self.pending.pop_front_if(|front| front.position.index <= base.position.index) {
            let result = Err(ProposeError::Unknown(Unknown::LeaderChanged));
            answers.extend([Answer::Propose(lost.reply, result)]);
        }
        if let Some(control) = &mut self.control {
            control.forget_change(answers);
        }
    }

    /// The group's replicas on `node`. There can be two while one replaces the other.
    pub(in crate::core) fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = ReplicaId> + use<> {
        let mut found = [None; 2];
        let on_node = self.raft.configuration().members().iter().filter(|member| member.node == node);
        for (element, member) in found.iter_mut().zip(on_node) {
            *element = Some(member.replica);
        }
        found.into_iter().flatten()
    }

    pub(in crate::core) fn status(&self) -> GroupStatus {
        let raft = &self.raft;
        GroupStatus {
            group: raft.group(),
            replica: raft.replica(),
            role: match raft.role() {
                _ if self.state.failure().is_some() => RoleName::Failed,
                _ if raft.limit() == DiskLoss::Amnesia => RoleName::Lost,
                Role::Follower => RoleName::Follower,
                Role::PreCandidate => RoleName::PreCandidate,
                Role::Candidate => RoleName::Candidate,
                Role::Leader => RoleName::Leader,
            },
            term: raft.term(),
            leader: raft.leader().map(|leader| leader.node),
            preferred_leader: preferred_leaders(raft.group(), raft.configuration()).next(),
            configuration: Arc::clone(raft.configuration()),
            configuration_index: raft.configuration_index(),
            last_index: raft.last().index,
            durable_index: raft.durable(),
            commit_index: raft.commit(),
            applied_index: self.applied_index(),
            peers: Vec::new(),
            failure: None,
        }
    }

    /// Whether the replica was created with an empty state, and has neither an entry nor a leader.
    pub(in crate::core) fn has_no_history(&self) -> bool {
        let raft = &self.raft;
        let is_empty = raft.last() == LogPosition::default() && raft.limit() == DiskLoss::None;
        is_empty && !raft.configuration().is_empty() && raft.leader().is_none()
    }

    pub(in crate::core) fn notified(&self) -> Notified {
        Notified { applied: self.applied_index(), leader: self.notified_leader() }
    }
}

/// A snapshot of a state machine, and the last entry that is in it.
pub(in crate::core) enum Snapshot {
    /// The state machine cannot provide a snapshot now.
    None,
    /// The engine is producing the snapshot. If `begins` is set, the request is new and is submitted at the next poll.
    Later {
        begins: bool,
    },
    OnCore(Base, Contained<dyn SnapshotSource>),
    OfEngine(Base, Contained<dyn SnapshotSource + Send>),
}

/// The applied index and leader that a state machine knows, captured so that later changes can be detected.
#[derive(Clone, Copy)]
pub(in crate::core) struct Notified {
    pub(in crate::core) applied: LogIndex,
    pub(in crate::core) leader: (Option<NodeId>, Term),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::machine::Memory;
    use crate::core::testing::{TestHost, is_awaited};
    use crate::request::{Applied, NotProposed};
    use asyncband::oneshot;
    use bytes::Bytes;
    use raftyard_raft::{Body, Entry, EntryKind};

    type Waits = oneshot::Receiver<Result<Applied, ProposeError>>;

    fn propose(host: &mut TestHost, data: &'static [u8]) -> Waits {
        let (reply, answer) = oneshot::channel();
        host.append_proposal(Instant(u64::MAX), 0, Bytes::from_static(data), reply);
        answer
    }

    /// Node 2 becomes leader in term 2, and overwrites the first proposal with another entry.
    fn overtake(host: &mut TestHost) {
        let entry =
            Entry { term: Term(2), index: LogIndex(2), kind: EntryKind::Command, data: Bytes::from_static(b"2") };
        let previous = LogPosition { index: LogIndex(1), term: Term(1) };
        host.receive_message(0, 2, 2, Body::Append { previous, commit: LogIndex(2), entries: (&[entry], &[]) });
        host.settle(0);
        host.deliver();
    }

    #[test]
    fn each_proposal_gets_its_own_response() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1], &[]);
        let answers = [&b"a"[..], b"b", b"c"].map(|data| (data, propose(&mut host, data)));
        host.settle(0);
        host.deliver();
        for (data, answer) in answers {
            assert_eq!(answer.try_recv().expect("answered").expect("applied").response, data);
        }
    }

    #[test]
    fn proposal_is_superseded_only_when_another_entry_commits_at_its_index() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1, 2], &[]);
        let [first, second] = [b"1", b"3"].map(|data| propose(&mut host, data));
        host.settle(0);
        overtake(&mut host);
        assert_eq!(first.try_recv(), Ok(Err(ProposeError::NotProposed(NotProposed::Superseded))));
        assert!(is_awaited(&second), "the new leader may have it yet");
    }

    #[test]
    fn leader_that_steps_down_fails_its_pending_proposals() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1, 2], &[]);
        host.replicas[0].leading.since = Instant(1);
        let answer = propose(&mut host, b"x");
        let now = host.cx.now;
        host.replicas[0].raft.step_down(now);
        host.update(0, |held, cx| held.check_leadership(&mut cx.outputs));
        host.deliver();
        assert_eq!(answer.try_recv(), Ok(Err(ProposeError::Unknown(Unknown::LeaderChanged))));
    }

    #[test]
    fn proposal_covered_by_a_snapshot_has_an_unknown_outcome() {
        let mut host = TestHost::new();
        host.lead_group(1, &[1, 2], &[]);
        let [covered, later] = [b"1", b"2"].map(|data| propose(&mut host, data));
        let configuration = Arc::clone(host.replicas[0].raft.configuration());
        let position = LogPosition { index: LogIndex(2), term: Term(1) };
        let base = Base { position, configuration, configuration_index: LogIndex(0) };
        host.update(0, |held, cx| {
            held.install(Contained::new(Box::new(Memory::default())), &base, &mut cx.outputs)
                .expect("the snapshot is valid");
        });
        host.deliver();
        assert_eq!(covered.try_recv(), Ok(Err(ProposeError::Unknown(Unknown::LeaderChanged))));
        assert!(is_awaited(&later));
    }
}
