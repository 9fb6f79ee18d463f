//! Creation and removal of groups.
//!
//! A bulk creation call gets a single response. Its groups are queued here and written to the log as batches have capacity. A
//! call is therefore never rejected for its size, and it takes only a bounded share of each turn from existing groups.

use super::opening::OpenReason;
use super::recreation::pending_member;
use super::{CreationView, Lifecycle};
use crate::cause::Cause;
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Row;
use crate::core::jobs::Lane;
use crate::core::log::Log;
use crate::core::log::durable::{Creation, Requester, Waiting};
use crate::core::machine::engine::EngineCell;
use crate::core::machine::opening::open_machine_with;
use crate::core::machine::{Machine, OpenedMachine, options_of};
use crate::core::placement::preferred_leaders;
use crate::core::transport::Links;
use crate::event::Event;
use crate::group::{GroupConfig, Joining};
use crate::identity::GroupIdentity;
use crate::outcome::ControlError;
use crate::request::{Answer, BulkCreationReply, CreateGroupError, Reply, Unavailable};
use raftyard_raft::{
    Base, Configuration, ConfigurationEntry, DiskLoss, EntryKind, GroupId, HardState, Instant, LogIndex, LogPosition,
    Member, NodeId, Paged, Raft, ReplicaId, RestoreError, Restored, Term,
};
use raftyard_storage::wal::{BatchSeq, RecoveredGroup, StateChange, Wal};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of queued bulk calls. Any further call is rejected entirely.
const CALLS_MAX: usize = 1 << 14;
/// Maximum number of state machines that bulk creation opens per turn.
const CREATED_MAX: usize = 1024;

/// A call that creates many groups.
#[derive(Debug)]
pub(in crate::core) struct BulkCall {
    number: u64,
    /// Groups whose creation has not started.
    configs: std::vec::IntoIter<GroupConfig>,
    /// The number of creations in progress.
    in_progress: usize,
    refused: Vec<(GroupId, CreateGroupError)>,
    reply: BulkCreationReply,
}

/// The pending calls, in arrival order. Bounded by `CALLS_MAX`.
#[derive(Debug, Default)]
pub(super) struct BulkCreation {
    calls: VecDeque<BulkCall>,
    numbers: u64,
}

/// A replica to be created on this node.
pub(in crate::core) struct NewReplica {
    pub(in crate::core) group: GroupId,
    pub(in crate::core) replica: ReplicaId,
    pub(in crate::core) configuration: Configuration,
    /// The identity to store ([`GroupIdentity::stored`]).
    pub(in crate::core) identity: u64,
    /// Whether this node is the preferred leader, in which case the replica campaigns immediately.
    pub(in crate::core) preferred: bool,
    /// The position of the data that the state machine must already have. Zero unless the group is adopted.
    position: LogPosition,
}

impl BulkCreation {
    pub(in crate::core) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// The index of call `number`. Calls are sorted by number.
    fn place_of(&self, number: u64) -> Option<usize> {
        self.calls.binary_search_by_key(&number, |call| call.number).ok()
    }

    /// Whether any group is waiting for its creation to start.
    pub(in crate::core) fn has_work(&self) -> bool {
        self.calls.iter().any(|call| call.configs.len() > 0)
    }
}

/// Checks that the state machine of a new group has applied no entries and contains no data.
fn check_empty(opened: OpenedMachine, group: GroupId) -> Result<OpenedMachine, CreateGroupError> {
    match &opened.holds {
        Some(holds) if holds.position.index > LogIndex(0) => {
            Err(CreateGroupError::Machine { group, applied: holds.position.index, expected: LogIndex(0) })
        }
        _ if opened.preloaded => Err(CreateGroupError::NotEmpty(group)),
        // The state machine is on disk, and empty.
        _ => Ok(OpenedMachine { holds: None, ..opened }),
    }
}

/// Checks that the state machine of an adopted group is at `position`. The replica then starts like any replica whose state
/// machine is ahead of its log.
fn check_adoptable(
    mut opened: OpenedMachine,
    group: GroupId,
    position: LogPosition,
    members: &Configuration,
) -> Result<OpenedMachine, CreateGroupError> {
    if let (Machine::None, Some(holds)) = (&opened.machine, &mut opened.holds) {
        // A witness has no data.
        holds.position = position;
    }
    match &opened.holds {
        // The members that a state machine has stored would take precedence over those of the new group.
        Some(holds) if holds.position == position && *holds.configuration != *members => {
            Err(CreateGroupError::OtherHistory(group))
        }
        Some(holds) if holds.position == position && holds.is_valid(Term::MAX) && position.term > Term(0) => Ok(opened),
        holds => {
            let applied = holds.as_ref().map_or(LogIndex(0), |holds| holds.position.index);
            Err(CreateGroupError::Machine { group, applied, expected: position.index })
        }
    }
}

/// [`Context::check_running`](crate::core::context::Context::check_running), with the errors of a creation.
fn check_running(cx: &Context) -> Result<(), CreateGroupError> {
    cx.check_running().map_err(|why| match why {
        Unavailable::WalFailed => CreateGroupError::WalFailed,
        _ => CreateGroupError::Stopped,
    })
}

/// The id under which a new group lists this node, if it lists this node at all.
fn listed_as(cx: &Context, members: &Configuration) -> NodeId {
    let node = cx.config.node;
    if members.member_on(node).is_some() { node } else { node.placeholder() }
}

impl Lifecycle {
    pub(in crate::core) fn handle_create_groups(
        &mut self,
        cx: &mut Context,
        configs: Vec<GroupConfig>,
        reply: BulkCreationReply,
    ) {
        let crowded = self.bulk.calls.len() >= CALLS_MAX;
        let room = if crowded { Err(CreateGroupError::Overloaded) } else { Ok(()) };
        if let Err(error) = check_running(cx).and(room) {
            return cx.answer(Answer::CreateGroups(reply, Err(error)));
        }
        self.bulk.numbers += 1;
        let number = self.bulk.numbers;
        let configs = configs.into_iter();
        self.bulk.calls.push_back(BulkCall { number, configs, in_progress: 0, refused: Vec::new(), reply });
        self.finish_bulk(cx, number);
    }

    /// Starts a bounded number of queued creations per turn.
    pub(in crate::core) fn create_in_bulk(&mut self, view: &mut CreationView<'_>) {
        let waiting_max = view.cx.config.creations_max.min(CREATED_MAX);
        // A stopping core rejects every creation, which is cheap, so it needs no bound.
        let share = if view.cx.phase == Phase::Running { CREATED_MAX } else { usize::MAX };
        for _ in 0..share {
            if self.creations.len() + self.openings.len() >= waiting_max {
                return;
            }
            let next = self.bulk.calls.iter_mut().find_map(|call| Some((call.configs.next()?, call)));
            let Some((config, call)) = next else { return };
            call.in_progress += 1;
            let requester = Requester::Bulk(call.number);
            self.handle_create_group(view, &config, requester);
        }
    }

    /// Reports the outcome of one creation to its caller.
    pub(in crate::core) fn respond_to_creation(
        &mut self,
        cx: &mut Context,
        requester: Requester,
        group: GroupId,
        result: Result<(), CreateGroupError>,
    ) {
        match requester {
            Requester::Core => {}
            Requester::Single(reply) => cx.answer(Answer::CreateGroup(reply, result)),
            Requester::Bulk(number) => {
                let index = self.bulk.place_of(number).expect("a call ends after its last group");
                let call = &mut self.bulk.calls[index];
                call.in_progress -= 1;
                call.refused.extend(result.err().map(|error| (group, error)));
                self.finish_bulk(cx, number);
            }
        }
    }

    /// Responds to a call once all of its groups have an outcome.
    fn finish_bulk(&mut self, cx: &mut Context, number: u64) {
        let done = |call: &BulkCall| call.in_progress == 0 && call.configs.len() == 0;
        if let Some(index) = self.bulk.place_of(number).filter(|&index| done(&self.bulk.calls[index])) {
            let call = self.bulk.calls.remove(index).expect("found above");
            cx.answer(Answer::CreateGroups(call.reply, Ok(call.refused)));
        }
    }

    /// Rejects the creations that had not started when the log failed. Creations in progress have already been failed.
    pub(in crate::core) fn fail_bulk_creation(&mut self, cx: &mut Context) {
        for call in std::mem::take(&mut self.bulk.calls) {
            let error = CreateGroupError::WalFailed;
            let rest = call.configs.map(|config| (config.group, error));
            let refused = call.refused.into_iter().chain(rest).collect();
            cx.answer(Answer::CreateGroups(call.reply, Ok(refused)));
        }
    }

    pub(in crate::core) fn record_creations(&mut self, replicas: &ReplicaTable, log: &mut Log) {
        while log.wal.has_room() {
            let Some(creation) = self.creations.pop_front() else { return };
            if let Some(row) = creation.replaces {
                // In the same batch, so that after a crash the node has a record of one of the two replicas.
                record_removal_of(replicas, log, row);
            }
            let seq = log.wal.record_creation(creation.group, creation.replica, &creation.configuration);
            if creation.identity != 0 {
                let mut change = StateChange { identity: Some(creation.identity), ..StateChange::default() };

                // After a crash, only the base shows that the group needs its adopted data, and supplies a missing term.
                let needs_base = !creation.configuration.is_empty() || creation.machine.lacks_term;
                let data = creation.machine.holds.as_ref().filter(|holds| holds.position.index > LogIndex(0));
                if let Some(adopted) = data.filter(|_| needs_base) {
                    change.base = Some((adopted.position, creation.configuration.clone(), adopted.configuration_index));
                    (change.reset, change.hard_state) =
                        (true, Some(HardState { term: adopted.position.term, vote: None }));
                }
                log.wal.record_state(creation.group, creation.replica, change);
            }
            log.durable.push(seq, Waiting::Creation(creation));
        }
    }

    pub(in crate::core) fn handle_create_group(
        &mut self,
        view: &mut CreationView<'_>,
        config: &GroupConfig,
        requester: Requester,
    ) {
        self.handle_adopt(view, config, LogPosition::default(), requester);
    }

    /// Creates an initial member of a group whose log starts after `position`.
    pub(in crate::core) fn handle_adopt(
        &mut self,
        view: &mut CreationView<'_>,
        config: &GroupConfig,
        position: LogPosition,
        requester: Requester,
    ) {
        let group = config.group;
        let node = listed_as(view.cx, &config.configuration);
        let configuration = config.configuration.clone();
        let configuration = match config.preferred_leader {
            Some(named) => configuration.preferring(named),
            None => configuration,
        };
        let preferred = preferred_leaders(group, &configuration).next() == Some(node);
        let replica = configuration.member_on(node).map(|member| member.replica).unwrap_or_default();
        let checked = self.check_members(view.cx, view.links, config);
        let identity = GroupIdentity::imported(&configuration, position, 0).stored(false);
        self.handle_creation(
            view.cx,
            view.replicas,
            view.wal,
            checked,
            NewReplica { group, replica, configuration, identity, preferred, position },
            requester,
        );
    }

    /// Creates a replica with no known members. If `identity` is known, the replica is the target of an import.
    pub(in crate::core) fn handle_join(
        &mut self,
        view: &mut CreationView<'_>,
        Joining { group, replica }: Joining,
        identity: GroupIdentity,
        reply: Reply<Result<(), CreateGroupError>>,
    ) {
        let checked = self.check_joining(group, replica);
        let (configuration, identity) = (Configuration::joining(), identity.stored(identity.is_known()));
        let new_replica =
            NewReplica { group, replica, configuration, identity, preferred: false, position: LogPosition::default() };
        self.handle_creation(view.cx, view.replicas, view.wal, checked, new_replica, Requester::Single(reply));
    }

    /// Checks that a group may be created on this node with these members.
    pub(in crate::core) fn check_members(
        &self,
        cx: &Context,
        links: &Links,
        config: &GroupConfig,
    ) -> Result<(), CreateGroupError> {
        let (group, configuration, node) = (config.group, &config.configuration, cx.config.node);
        configuration.member_on(listed_as(cx, configuration)).ok_or(CreateGroupError::NotMember { group, node })?;
        // No replica of this group could ever connect to an unknown node. A retired node is allowed, because the other members
        // may have created the group before the retirement and need this replica for their quorum.
        let known = |member: &&Member| {
            member.node == node
                || member.node.is_placeholder()
                || links.retired.contains(member.node)
                || links.can_reach(cx, member.node)
        };
        let unknown = configuration.members().iter().find(|member| !known(member));
        let unknown = unknown.map(|member| CreateGroupError::UnknownNode { group, node: member.node });
        match configuration.is_joint() {
            true => Err(CreateGroupError::Joint),
            false if self.may_have_lost_replicas => Err(CreateGroupError::Forgetful { group }),
            false => unknown.map_or(Ok(()), Err),
        }
    }

    fn handle_creation(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        checked: Result<(), CreateGroupError>,
        new_replica: NewReplica,
        requester: Requester,
    ) {
        let (group, replica) = (new_replica.group, new_replica.replica);
        let mut created = RecoveredGroup::created(group, replica, Arc::new(new_replica.configuration.clone()));
        // Adopted data is like an installed snapshot, whose term applies if the state machine reports none.
        created.snapshot = (new_replica.position.index > LogIndex(0)).then_some((new_replica.position, 0));
        if let Err(error) = self.check_creation(cx, replicas, wal, group, replica).and(checked) {
            return self.respond_to_creation(cx, requester, group, Err(error));
        }
        if cx.has_engines() {
            let open_reason = OpenReason::Create(new_replica, requester);
            return self.open_engine(cx, open_reason, Machine::open, EngineCell::default(), created, None);
        }
        let machine = Machine::open(&*cx.machines, group, EngineCell::default());
        let opened = machine.map_err(|failed| failed.reason);
        let opened =
            opened.and_then(|machine| open_machine_with(machine, &created, None).map_err(|error| error.to_string()));
        self.finish_creation(cx, new_replica, requester, opened);
    }

    /// Continues a creation with the result of opening its state machine. Nothing is written to the log before this point.
    pub(in crate::core) fn finish_creation(
        &mut self,
        cx: &mut Context,
        new_replica: NewReplica,
        requester: Requester,
        opened: Result<OpenedMachine, String>,
    ) {
        let NewReplica { group, replica, configuration, identity, preferred, position } = new_replica;
        let opened = opened.map_err(|reason| {
            tracing::error!(%group, %reason, "the state machine of a new group cannot be opened");
            cx.report(Event::GroupNotCreated { group, reason, cause: Cause::MachineFailed });
            CreateGroupError::MachineFailed { group }
        });
        let is_adopted = position != LogPosition::default();
        let check = |opened| {
            if is_adopted {
                check_adoptable(opened, group, position, &configuration)
            } else {
                check_empty(opened, group)
            }
        };
        match opened.and_then(check) {
            Ok(machine) => {
                let replaces = None;
                let creation =
                    Creation { group, replica, configuration, identity, preferred, machine, replaces, requester };
                self.enqueue_creation(creation);
            }
            Err(error) => self.respond_to_creation(cx, requester, group, Err(error)),
        }
    }

    /// Rejects a caller-chosen replica id if this node may have lost replicas, because the ids that it has used are then unknown.
    /// Once such a node is a member of the group, it joins automatically under a new id.
    fn check_joining(&self, group: GroupId, replica: ReplicaId) -> Result<(), CreateGroupError> {
        match replica {
            ReplicaId(0) => Err(CreateGroupError::ZeroReplica),
            _ if self.may_have_lost_replicas => Err(CreateGroupError::Forgetful { group }),
            _ => Ok(()),
        }
    }

    fn check_creation(
        &self,
        cx: &Context,
        replicas: &ReplicaTable,
        wal: &Wal,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<(), CreateGroupError> {
        check_running(cx)?;
        if group.0 == 0 {
            return Err(CreateGroupError::ZeroId);
        }
        let moved = wal.moved_to(group).is_some();
        if replicas.index.contains_key(&group) || self.creating.contains(&group) || moved {
            return Err(CreateGroupError::Exists(group));
        }
        if !wal.may_create(group, replica) {
            // The log holds a replica of the group until its removal is recorded.
            let held = wal.configuration(group).is_some();
            return Err(if held {
                CreateGroupError::Exists(group)
            } else {
                CreateGroupError::Removed { group, replica }
            });
        }
        if wal.is_full() {
            return Err(CreateGroupError::DiskFull);
        }
        if self.creations.len() + self.openings.len() >= cx.config.creations_max {
            return Err(CreateGroupError::Overloaded);
        }
        Ok(())
    }

    /// Records pending removals until the batch is full.
    pub(in crate::core) fn record_removals(&mut self, replicas: &ReplicaTable, log: &mut Log) {
        while log.wal.has_room_for(0)
            && let Some((row, reply)) = self.removals.pop_front()
        {
            let seq = record_removal_of(replicas, log, row);
            log.durable.push(seq, Waiting::Removal(row, reply));
        }
    }
}

/// Whether this node may have had another replica of a group that it shares with `peer`. A replica that contains commands is
/// never discarded on a peer's claim. An adopted replica has data without any command, so any entry protects it: a wrong claim could
/// otherwise stop all idle replicas of such a group.
pub(in crate::core) fn may_have_had_other_replica(replicas: &ReplicaTable, row: Row, peer: NodeId) -> bool {
    let replica = &replicas[row];
    let (raft, base) = (&replica.raft, replica.raft.base());
    let all_in_memory = base.position.index == LogIndex(0) && raft.first_in_memory() <= LogIndex(1);
    let (left, right) = raft.entries(LogIndex(1), raft.last().index);
    let is_empty = all_in_memory && left.iter().chain(right).all(|entry| entry.kind != EntryKind::Command);
    let is_just_adopted = || {
        raft.last() == base.position
            && replica.identity() == GroupIdentity::imported(&base.configuration, base.position, 0)
    };
    matches!(replica.state(), ReplicaState::Running | ReplicaState::Failed(_))
        && raft.limit() == DiskLoss::None
        && raft.configuration().member_on(peer).is_some()
        && (is_empty || is_just_adopted())
}

pub(in crate::core) fn check_removable(
    cx: &Context,
    replicas: &ReplicaTable,
    group: GroupId,
    anyway: bool,
) -> Result<Row, ControlError> {
    cx.check_running()?;
    let row = *replicas.index.get(&group).ok_or(Unavailable::NoSuchGroup)?;
    let raft = &replicas[row].raft;
    let replica = raft.replica();
    // Until its removal is committed, the replica may still be needed.
    let member = raft.configuration().member_index(replica).is_some() || raft.configuration_index() > raft.commit();
    // The replica was created to replace a lost member, and no other replica would fill that position.
    let member =
        member || pending_member(cx, replicas, row) == Some(replica) && !raft.committed_configuration().0.is_empty();
    // A replica that missed its removal learns of it when it campaigns.
    let member = member && !raft.is_removed();
    if member && !anyway { Err(ControlError::StillMember { group, replica }) } else { Ok(row) }
}

fn record_removal_of(replicas: &ReplicaTable, log: &mut Log, row: Row) -> BatchSeq {
    log.losses.retain(|(lost, ..)| *lost != row);
    let raft = &replicas[row].raft;
    log.wal.record_removal(raft.group(), raft.replica())
}

/// Builds a replica from its recovered log and its opened state machine. Entries are read from disk on demand.
pub(in crate::core) fn restore_replica(
    cx: &Context,
    wal: &Wal,
    group: RecoveredGroup,
    opened: OpenedMachine,
    promised_for: Duration,
    now: Instant,
) -> Result<Replica, RestoreError> {
    let OpenedMachine { machine, holds, .. } = opened;
    let configurations = group.configurations.into_iter().map(|(index, data)| {
        let replica = ConfigurationEntry::decode(&data).map_err(|_| RestoreError::NoConfiguration(index))?;
        Ok((index, replica.configuration))
    });
    let restored = Restored {
        hard_state: group.hard_state,
        base: Base {
            position: group.base,
            configuration: group.configuration,
            configuration_index: group.configuration_index,
        },
        paged: Paged {
            last: group.last.index,
            terms: group.terms,
            configurations: configurations.collect::<Result<_, RestoreError>>()?,
        },
        entries: Vec::new(),
        applied: LogIndex(0),
        machine: holds,
        limit: group.limit,
        promised_for,
    };
    // Each replica has a separate seed for its election timeouts.
    let seed = cx.seed ^ group.group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ group.replica.0.rotate_left(32);
    let settings = Arc::clone(&cx.settings);
    let mut raft = Raft::new(group.group, group.replica, restored, settings, now, seed)?;
    if let Some(position) = group.commit.filter(|_| cx.config.replay_on_open) {
        raft.restore_commit(position);
    }
    raft.share_configuration(|own| cx.configurations.borrow_mut().share(own));
    let mut replica = Replica::new(raft, machine);
    replica.adopt_identity(GroupIdentity::from_bits(group.identity), GroupIdentity::marks_import(group.identity));
    replica.configure(options_of(&*cx.machines, group.group));
    replica.note_engine_core(|| cx.jobs.core_of(Lane::of(group.group)));
    replica.stored.recover(replica.raft.base().position, group.base, wal.entry_bytes(group.group), group.snapshot);
    Ok(replica)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::{TestHost, is_awaited};
    use asyncband::oneshot;

    type Waits = oneshot::Receiver<Result<Vec<(GroupId, CreateGroupError)>, CreateGroupError>>;

    fn create(lifecycle: &mut Lifecycle, host: &mut TestHost, groups: impl IntoIterator<Item = u64>) -> Waits {
        let members = vec![Member { replica: ReplicaId(1), node: NodeId(1) }];
        let configuration = Configuration::new(members).expect("one member");
        let config =
            |group| GroupConfig { group: GroupId(group), configuration: configuration.clone(), preferred_leader: None };
        let (reply, answer) = oneshot::channel();
        lifecycle.handle_create_groups(&mut host.parts.cx, groups.into_iter().map(config).collect(), reply);
        answer
    }

    /// Runs one turn and makes its batch durable.
    fn turn(lifecycle: &mut Lifecycle, host: &mut TestHost) {
        lifecycle.create_in_bulk(&mut host.creation_view());
        lifecycle.record_creations(&host.parts.replicas, &mut host.parts.log);
        host.write();
        let stable = host.log.wal.last_stable();
        while let Some(waiting) = host.log.durable.pop_stable(stable) {
            let Waiting::Creation(creation) = waiting else { panic!("{waiting:?}") };
            lifecycle.respond_to_creation(&mut host.parts.cx, creation.requester, creation.group, Ok(()));
        }
        host.deliver();
    }

    #[test]
    fn bulk_response_lists_the_groups_that_were_not_created() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::new());
        let answer = create(&mut lifecycle, &mut host, [5, 0, 6, 5]);
        host.deliver();
        assert!(is_awaited(&answer), "nothing is durable yet");
        turn(&mut lifecycle, &mut host);
        let refused = answer.try_recv().expect("answered").expect("it was not refused as a whole");
        let refused: Vec<_> = refused.into_iter().map(|(group, error)| (group.0, error)).collect();
        assert_eq!(refused, [(0, CreateGroupError::ZeroId), (5, CreateGroupError::Exists(GroupId(5)))]);
        assert!(lifecycle.bulk.is_empty());
    }

    #[test]
    fn large_bulk_call_is_spread_over_turns_instead_of_rejected() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::with(|config| config.creations_max = 100));
        let answer = create(&mut lifecycle, &mut host, 1..=250);
        let turns = std::iter::from_fn(|| {
            turn(&mut lifecycle, &mut host);
            is_awaited(&answer).then_some(())
        });
        assert_eq!(turns.count(), 2);
        assert_eq!(lifecycle.creating.len(), 250);
    }

    #[test]
    fn bulk_call_queue_is_bounded_and_an_empty_call_returns_immediately() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::new());
        let for_none = create(&mut lifecycle, &mut host, []);
        host.deliver();
        assert_eq!(for_none.try_recv(), Ok(Ok(Vec::new())));
        let waiting: Vec<_> = (1..=CALLS_MAX as u64).map(|group| create(&mut lifecycle, &mut host, [group])).collect();
        let refused = create(&mut lifecycle, &mut host, [99]);
        host.deliver();
        assert_eq!(refused.try_recv(), Ok(Err(CreateGroupError::Overloaded)));
        for _ in 0..CALLS_MAX.div_ceil(CREATED_MAX) {
            turn(&mut lifecycle, &mut host);
        }
        assert!(waiting.iter().all(|answer| answer.try_recv() == Ok(Ok(Vec::new()))));
    }

    #[test]
    fn log_failure_rejects_creations_that_have_not_started() {
        let (mut lifecycle, mut host) = (Lifecycle::default(), TestHost::new());
        let answer = create(&mut lifecycle, &mut host, [5, 6]);
        lifecycle.fail_bulk_creation(&mut host.parts.cx);
        host.deliver();
        let refused = answer.try_recv().expect("answered").expect("errors are reported per group");
        assert!(refused.len() == 2 && refused.iter().all(|(_, error)| *error == CreateGroupError::WalFailed));
    }
}
