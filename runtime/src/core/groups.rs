//! Operations on whole groups: how a group enters this core, fails, is reopened, moves and leaves. Each operation involves
//! several components of the core. This file calls them in the required order, and each component implements its own step.

use super::group::deadlines::Slot;
use super::group::engine::EngineCell;
use super::group::life::Life;
use super::group::machine::{Contained, Gone, Machine, MachineFailed, OpenedMachine};
use super::group::replica::Replica;
use super::jobs::Lane;
use super::lifecycle::departure::{Departure, Live, MoveMessage, Next};
use super::lifecycle::opening::{OpeningId, Purpose};
use super::log::disk::{Entries, Loss};
use super::log::durable::{Creation, Requester};
use super::port::Output;
use super::snapshot::restoring::{ChunkOutcome, MachineError, Misfit, check_fit, open_machine_with};
use super::{Core, LoadSnapshot, OpenError};
use crate::event::Event;
use crate::group::Joining;
use crate::identity::GroupIdentity;
use crate::mail::{Answer, CreateGroupError, Reply, Unavailable, Unknown};
use crate::outcome::{MoveError, RemoveError, RestartError};
use crate::wire::ReplacementAnswer;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Base, Configuration, GroupId, Instant, LogIndex, NodeId, ReplicaId, RestoreError};
use raftyard_storage::wal::{BatchSeq, FetchError, FetchId, FetchedData, RecoveredGroup, WalError};
use std::sync::Arc;
use std::time::Duration;

impl Core {
    /// Opens one group from its recovered log.
    pub(super) fn open_group(
        &mut self,
        mut group: RecoveredGroup,
        load: LoadSnapshot<'_>,
        promise: Duration,
        now: Instant,
    ) -> Result<(), OpenError> {
        let id = group.group;
        // Discard the chunks of any snapshot that was incomplete when the node stopped.
        self.host.log.wal.abandon_snapshot(id);
        let machine = Machine::open(&*self.host.cx.machines, id, EngineCell::default());
        let mut lost = BatchSeq(0);
        let snapshot = match group.snapshot.map(|_| load(&self.host.log.wal, id)) {
            None => None,
            Some(Ok(bytes)) => Some(bytes),
            // The disk lost the snapshot. The replica keeps only a record of how far it may have acknowledged, and its peers
            // re-replicate everything else.
            Some(Err(WalError::Unreadable { .. })) if self.host.log.wal.has_room() => {
                tracing::error!(group = %id, "the disk lost the state machine's snapshot; the replica will be re-replicated from its peers");
                (lost, group) = self.host.log.wal.record_loss(id, group.replica, LogIndex(0));
                None
            }
            Some(Err(error)) => return Err(OpenError::Snapshot { group: id, error }),
        };
        let opened = machine.map_err(|failed| MachineError::Machine(failed.reason));
        let opened = match opened.and_then(|machine| open_machine_with(machine, &group, snapshot.as_deref())) {
            Ok(opened) => opened,
            Err(MachineError::Machine(reason)) => return self.open_stopped(group, reason, promise, now),
            // This program does not match the data directory. The error would affect every group, and no restart would fix it.
            Err(error) => return Err(OpenError::Machine { group: id, error }),
        };
        if let Err(misfit) = check_fit(&opened, &group) {
            drop(opened);
            return self.open_stopped(group, misfit.to_string(), promise, now);
        }
        if opened.members_lost {
            lost = self.host.record_unknown_members(&mut group);
        }
        let slot = self.restore(group, opened, promise, now);
        let slot = slot.map_err(|error| OpenError::Restore { group: id, error })?;
        // The loss must be durable before the replica responds to any peer.
        self.host.groups[slot].last_batch = lost;
        let raft = &self.host.groups[slot].raft;
        if raft.vote() == Some(raft.replica()) {
            self.leadership.campaign_first(&mut self.host, slot);
        }
        Ok(())
    }

    /// Opens a group in the failed state, because its state machine is unusable. The other groups keep serving.
    fn open_stopped(
        &mut self,
        group: RecoveredGroup,
        reason: String,
        promise: Duration,
        now: Instant,
    ) -> Result<(), OpenError> {
        let id = group.group;
        let holds = Base {
            position: group.base,
            configuration: Arc::clone(&group.configuration),
            configuration_index: group.configuration_index,
        };
        let machine = match self.host.cx.has_engines() {
            true => Machine::Engine(EngineCell::default(), Some(holds.clone())),
            false => Machine::OnCore(Contained::new(Box::new(Gone))),
        };
        let stopped = OpenedMachine { machine, holds: Some(holds), preloaded: false, members_lost: false };
        let slot = self.restore(group, stopped, promise, now);
        let slot = slot.map_err(|error| OpenError::Restore { group: id, error })?;
        self.fail_group(slot, MachineFailed { reason, at: Some(LogIndex(0)) });
        Ok(())
    }

    fn restore(
        &mut self,
        group: RecoveredGroup,
        opened: OpenedMachine,
        promised_for: Duration,
        now: Instant,
    ) -> Result<Slot, RestoreError> {
        let held = self.host.restored(group, opened, promised_for, now)?;
        let slot = self.host.groups.take_free_slot();
        self.host.groups.index.insert(held.raft.group(), slot);
        self.put(slot, held);
        Ok(slot)
    }

    /// Opens the replica of a new group, once the record of its creation is durable.
    pub(super) fn create(&mut self, now: Instant, creation: Creation) {
        let Creation { group, replica, configuration, identity, preferred, machine, replaces, requester } = creation;
        self.lifecycle.end_creation(group);
        if let Some(slot) = replaces {
            let lost = self.host.groups[slot].raft.limit() == raftyard_raft::DiskLoss::Amnesia;
            self.host.cx.counters.replicas_renewed += u64::from(lost);
            // The removal of the old replica was recorded before the creation, so it is durable too.
            self.host.groups.free.push(slot);
            // The old replica was stopped in the meantime, so subscribers see this as a restart.
            self.host.cx.report(Event::GroupRestarted { group });
        } else if matches!(requester, Requester::Core) {
            self.host.cx.counters.replicas_remembered += 1;
        }
        let configuration = self.host.log.wal.configuration(group).unwrap_or_else(|| Arc::new(configuration));
        let created = RecoveredGroup { identity, ..RecoveredGroup::created(group, replica, configuration) };
        // A replica that did not exist before can't have promised anything.
        let slot = self.restore(created, machine, Duration::ZERO, now);
        let slot = slot.expect("a fresh replica with a fresh machine fits");
        if preferred {
            let held = &mut self.host.groups[slot];
            held.raft.set_priority(held.election_priority().max(u8::from(!held.is_witness)));
            self.leadership.campaign_first(&mut self.host, slot);
        }
        let alone = self.host.groups[slot].raft.is_alone();
        if self.lifecycle.may_have_lost_replicas()
            && !alone
            && matches!(requester, Requester::Alone(_) | Requester::Call(_))
        {
            // The group was created before a peer reported that this node may have lost replicas. An earlier replica
            // may have voted, so this one counts as lost and is re-created under another id.
            self.stop_to_reopen(slot, Loss::Everything);
        }
        self.lifecycle.answer_creation(&mut self.host, requester, group, Ok(()));
    }

    /// Creates the replica for an import. If the group exists, the reply indicates whether the import may continue with that
    /// replica.
    pub(super) fn handle_join_to_import(
        &mut self,
        joining: Joining,
        identity: GroupIdentity,
        reply: Reply<Result<(), CreateGroupError>>,
    ) {
        let group = joining.group;
        let Ok(slot) = self.host.available(group) else {
            return self.lifecycle.handle_join(&mut self.host, joining, identity, reply);
        };
        let held = &self.host.groups[slot];
        let has_state = !held.raft.configuration().is_empty() || held.raft.last().index > LogIndex(0);
        let error = if held.identity == identity || has_state && !held.identity.is_known() {
            CreateGroupError::Exists(group)
        } else if has_state || held.raft.leader().is_some() {
            CreateGroupError::Machine { group, error: RestoreError::OtherHistory }
        } else if self.host.set_identity(slot, identity, true) {
            // A snapshot that is being received belongs to the previous identity.
            self.snapshots.drop_snapshots(&mut self.host, slot);
            CreateGroupError::Exists(group)
        } else {
            CreateGroupError::Overloaded
        };
        self.host.cx.answer(Answer::CreateGroup(reply, Err(error)));
    }

    /// Puts a replica into a slot, replacing the one that is there.
    fn put(&mut self, slot: Slot, held: Replica) {
        if slot == self.host.groups.count() {
            self.host.groups.push(held);
        } else {
            self.exchange(slot, held);
        }
        self.host.update(slot, |_, _| ());
        self.lifecycle.check_membership(&mut self.host, slot);
    }

    /// Removes a group. Requests for it fail from now on. The removal is recorded when the batch has space, and the reply is sent
    /// when the record is durable.
    pub(super) fn handle_remove(&mut self, group: GroupId, anyway: bool, reply: Reply<Result<(), RemoveError>>) {
        match self.host.removable(group, anyway) {
            Ok(slot) => {
                self.host.groups.index.remove(&group);
                let failed = !self.host.groups[slot].runs();
                let has_engine = self.host.groups[slot].engine.is_some();
                self.host.stop(slot, Life::Vacant, Unknown::GroupRemoved);
                self.leadership.note_leader(&mut self.host, slot);
                self.lifecycle.forget_failure(&mut self.host, slot);
                self.snapshots.drop_snapshots(&mut self.host, slot);
                // The group may be created again before another group takes this slot, and its new state machine may
                // need the same files.
                if has_engine {
                    return self.lifecycle.destroy_engine(&mut self.host, slot, reply);
                }
                let machines = Arc::clone(&self.host.cx.machines);
                let fresh = (failed && !self.host.groups[slot].is_witness).then_some(|| machines.open(group));
                if let Err(MachineFailed { reason, .. }) = self.host.groups[slot].destroy_machine(fresh) {
                    tracing::warn!(%group, %reason, "the removed group's state machine may not have deleted all of its data");
                }
                self.lifecycle.enqueue_removal(slot, reply);
            }
            Err(error) => self.host.cx.answer(Answer::RemoveGroup(reply, Err(error))),
        }
    }

    /// Stops one group on this node because its state machine failed.
    pub(super) fn fail_group(&mut self, slot: Slot, failed: MachineFailed) {
        self.host.fail_replica(slot, failed);
        self.clean_up_failed();
    }

    /// Drops what other parts of the core keep for groups that failed.
    pub(super) fn clean_up_failed(&mut self) {
        while let Some(slot) = self.host.groups.failed.pop() {
            self.leadership.note_leader(&mut self.host, slot);
            self.snapshots.drop_snapshots(&mut self.host, slot);
            self.lifecycle.watch_failed(&self.host, slot);
        }
    }

    /// Handles the loss of entries that this replica may have acknowledged. The replica stops, records a restriction based on the
    /// log that it used to have, and is reopened with the remaining entries. Its peers then repair it.
    pub(super) fn handle_loss(&mut self, slot: Slot, loss: Loss) {
        let held = &self.host.groups[slot];
        if !held.runs() {
            return self.lifecycle.note_loss(slot, loss);
        }
        let group = held.raft.group();
        tracing::error!(%group, ?loss, "this replica may have lost entries that it acknowledged; the replica will be repaired from its peers");
        self.stop_to_reopen(slot, loss);
    }

    /// Stops a replica until its loss is recorded. It is then reopened with the remaining entries.
    pub(super) fn stop_to_reopen(&mut self, slot: Slot, loss: Loss) {
        let raft = &self.host.groups[slot].raft;
        let (group, replica) = (raft.group(), raft.replica());
        self.host.stop(slot, Life::Reopening, Unknown::GroupFailed);
        self.snapshots.drop_snapshots(&mut self.host, slot);
        self.lifecycle.expect_restart(slot);
        self.host.log.losses.push((slot, group, replica, loss));
    }

    /// Reopens a replica from disk after a data loss or a failure. All of its records are durable by now.
    pub(super) fn reopen(&mut self, slot: Slot, now: Instant, recovered: RecoveredGroup) {
        if !self.is_reopening(slot, &recovered) {
            return;
        }
        match recovered.snapshot {
            Some(_) => self.snapshots.begin_restoring(&mut self.host, slot, recovered),
            None => self.open_again(slot, now, recovered, None),
        }
    }

    /// Whether this replica still waits to be opened again. It may have been removed or replaced in the meantime.
    pub(super) fn is_reopening(&self, slot: Slot, recovered: &RecoveredGroup) -> bool {
        self.host.groups[slot].raft.replica() == recovered.replica
            && self.host.groups.index.get(&recovered.group) == Some(&slot)
    }

    /// Dispatches completed log reads to their requesters, and handles the losses that the log found.
    pub(super) fn take_fetched(&mut self) {
        while let Some(fetched) = self.host.log.wal.poll_fetched() {
            match self.host.take_entries(fetched) {
                Entries::Taken => {}
                Entries::Lost(slot, first) => self.handle_loss(slot, Loss::From(first)),
                Entries::Others(id, result) => self.take_fetched_for_others(id, result),
            }
        }
        while let Some((group, first)) = self.host.log.wal.poll_lost() {
            if let Some(&slot) = self.host.groups.index.get(&group) {
                self.handle_loss(slot, Loss::From(first));
            }
        }
    }

    /// Handles data that no replica requested: it is for a group that moves to another core, or for a state machine
    /// that is being restored.
    fn take_fetched_for_others(&mut self, id: FetchId, result: Result<FetchedData, FetchError>) {
        let result = self.lifecycle.take_to_move(&mut self.host, id, result);
        self.go_on_moving();
        let Some(result) = result else { return };
        match self.snapshots.take_chunk(&mut self.host, id, result) {
            ChunkOutcome::Taken => {}
            ChunkOutcome::Last(slot, recovered, bytes) => {
                self.open_again(slot, self.host.cx.now, *recovered, Some(bytes))
            }
            ChunkOutcome::Refused(slot) => {
                self.lifecycle.finish_restart(&mut self.host, slot, Err(RestartError::NotOpened));
            }
        }
    }

    /// Reopens a replica. `snapshot` is the state machine's snapshot from the log, if there is one.
    pub(super) fn open_again(
        &mut self,
        slot: Slot,
        now: Instant,
        recovered: RecoveredGroup,
        snapshot: Option<Vec<u8>>,
    ) {
        if self.host.cx.has_engines() {
            let cell = self.host.groups[slot].engine.as_ref().map(|engine| engine.cell.clone()).unwrap_or_default();
            return self.lifecycle.open_engine(&self.host, Purpose::Reopen(slot), cell, recovered, snapshot);
        }
        self.host.groups[slot].discard_machine();
        let machine = Machine::open(&*self.host.cx.machines, recovered.group, EngineCell::default());
        let opened = machine.map_err(|failed| format!("its state machine can't be opened again: {}", failed.reason));
        let opened = opened.and_then(|machine| {
            open_machine_with(machine, &recovered, snapshot.as_deref()).map_err(|error| error.to_string())
        });
        self.opened_again(slot, now, recovered, opened);
    }

    /// Continues a restart with the result of reopening the state machine.
    pub(super) fn opened_again(
        &mut self,
        slot: Slot,
        now: Instant,
        recovered: RecoveredGroup,
        opened: Result<OpenedMachine, String>,
    ) {
        let group = recovered.group;
        let promised = if self.host.cx.config.raft.leases {
            self.host.cx.config.raft.promise_after_restart()
        } else {
            Duration::ZERO
        };
        let fits = opened.as_ref().map_or(Ok(()), |opened| check_fit(opened, &recovered));
        if fits.is_ok() && opened.as_ref().is_ok_and(|opened| opened.members_lost) {
            return self.host.log.losses.push((slot, group, recovered.replica, Loss::Everything));
        }
        let raft = &self.host.groups[slot].raft;
        // If the only voter's log is dropped while it adds a second voter, no other replica may have the entries that it
        // acknowledged.
        let others = raft.committed_configuration().0.voters().any(|member| member.replica != raft.replica());
        // A replica that knows no members has joined, and never led.
        let refilled = others && !raft.is_alone() || raft.configuration().is_empty();
        if let Err(Misfit::Behind { applied, .. }) = fits
            && refilled
        {
            return self.lifecycle.refill(&mut self.host, slot, applied);
        }
        let opened = opened.and_then(|opened| fits.map(|()| opened).map_err(|misfit| misfit.to_string()));
        let reopened = opened
            .and_then(|opened| self.host.restored(recovered, opened, promised, now).map_err(|error| error.to_string()));
        match reopened {
            Ok(reopened) => {
                self.put(slot, reopened);
                self.lifecycle.finish_restart(&mut self.host, slot, Ok(()));
                if let Some(loss) = self.lifecycle.take_loss(slot) {
                    // The log found this loss after the replica's remaining state had been read.
                    self.handle_loss(slot, loss);
                }
            }
            Err(reason) => {
                tracing::error!(%group, %reason, "the group can't be opened again on this node");
                self.host.groups[slot].life = Life::Failed(reason);
                self.lifecycle.finish_restart(&mut self.host, slot, Err(RestartError::NotOpened));
            }
        }
    }

    /// Handles a peer that knows this node by another data directory. That directory's replicas and votes are unknown here. The
    /// node therefore stops creating groups, and treats the replicas that it created before this discovery as lost, unless they
    /// contain commands. Their leaders then assign new replicas to this node.
    pub(super) fn handle_other_directory(&mut self, peer: NodeId) {
        self.lifecycle.note_lost_replicas();
        let suspects: Vec<Slot> =
            self.host.groups.slots().filter(|slot| self.host.may_be_elsewhere(*slot, peer)).collect();
        suspects.into_iter().for_each(|slot| self.handle_loss(slot, Loss::Everything));
    }

    /// Handles a leader's report of the highest replica id in use.
    pub(super) fn handle_replacement_answer(&mut self, answer: &ReplacementAnswer) {
        if let Some((slot, replica)) = self.lifecycle.next_replica(&self.host, answer) {
            self.replace(answer.group, slot, replica);
        }
    }

    /// Creates a new replica that replaces the one in `slot`, if there is one.
    fn replace(&mut self, group: GroupId, slot: Option<Slot>, replica: ReplicaId) {
        let created = RecoveredGroup::created(group, replica, Arc::new(Configuration::joining()));
        if let Some(slot) = slot.filter(|_| !planted(Bug::OpenedTwice)) {
            self.snapshots.drop_snapshots(&mut self.host, slot);
            self.host.groups[slot].discard_machine();
        }
        if self.host.cx.has_engines() {
            if self.lifecycle.is_opening(group) {
                return;
            }
            let engine = slot.and_then(|slot| self.host.groups[slot].engine.as_ref());
            let cell = engine.map(|engine| engine.cell.clone()).unwrap_or_default();
            if let Some(slot) = slot {
                // The next engine opens in the same cell, so the current engine must receive no further work.
                self.host.stop(slot, Life::Reopening, Unknown::GroupFailed);
                self.lifecycle.expect_restart(slot);
            }
            return self.lifecycle.open_engine(&self.host, Purpose::Replace(slot, replica), cell, created, None);
        }
        let machine = Machine::open(&*self.host.cx.machines, group, EngineCell::default());
        let opened = machine
            .map_err(|failed| failed.reason)
            .and_then(|machine| open_machine_with(machine, &created, None).map_err(|error| error.to_string()));
        self.take_replacement(group, slot, replica, opened);
    }

    /// Continues a replacement with the result of opening the state machine for the replica that replaces the one in `slot`. A
    /// state machine with its own durable storage has lost nothing, so the new replica continues from its state.
    pub(super) fn take_replacement(
        &mut self,
        group: GroupId,
        slot: Option<Slot>,
        replica: ReplicaId,
        opened: Result<OpenedMachine, String>,
    ) {
        let configuration = Configuration::joining();
        let created = RecoveredGroup::created(group, replica, Arc::new(configuration.clone()));
        let machine = opened
            .and_then(|opened| check_fit(&opened, &created).map(|()| opened).map_err(|misfit| misfit.to_string()));
        let machine = match machine {
            Ok(machine) => machine,
            Err(reason) => {
                tracing::error!(%group, %reason, "cannot replace the replica that the disk lost");
                // The old state machine is gone already. Restarting the group tries again.
                match slot {
                    Some(slot) if self.host.groups[slot].runs() => {
                        self.fail_group(slot, MachineFailed { reason, at: None });
                    }
                    Some(slot) => {
                        self.host.groups[slot].life = Life::Failed(reason);
                        self.lifecycle.finish_restart(&mut self.host, slot, Err(RestartError::NotOpened));
                    }
                    None => {}
                }
                return;
            }
        };
        tracing::warn!(%group, %replica, "the disk lost this node's replica; replacing it with a new replica");
        if slot.is_none() && machine.holds.as_ref().is_some_and(|holds| holds.position.index > LogIndex(0)) {
            tracing::warn!(
                %group,
                "the state machine has existing data, but the log has no record of this group. The node therefore \
                 cannot check that the data belongs to the group. If the group was re-created while this node was \
                 down, check the group's consistency with GroupHandle::verify"
            );
        }
        self.lifecycle.forget_request(group);
        if let Some(slot) = slot {
            self.host.groups.index.remove(&group);
            self.host.stop(slot, Life::Vacant, Unknown::GroupRemoved);
            self.lifecycle.forget_failure(&mut self.host, slot);
            self.snapshots.drop_snapshots(&mut self.host, slot);
        }
        let (preferred, requester) = (false, Requester::Core);
        // The new replica may continue with the state machine of the old one, so it belongs to the same history.
        let identity = slot.map_or(0, |slot| self.host.groups[slot].identity.stored(false));
        let creation =
            Creation { group, replica, configuration, identity, preferred, machine, replaces: slot, requester };
        self.lifecycle.enqueue_creation(creation);
    }

    /// Transfers leadership to the groups' preferred leaders.
    pub(super) fn hand_over_leaderships(&mut self, now: Instant) {
        self.leadership.update_draining(&mut self.host);
        let begun = self.leadership.balance(&mut self.host, now);
        self.hold_proposals(now, begun);
    }

    /// Holds proposals to groups whose leadership transfers have started, until the new leaders are known.
    pub(super) fn hold_proposals(&mut self, now: Instant, groups: Vec<GroupId>) {
        let until = now.after(self.host.cx.settings.election_timeout_max);
        groups.into_iter().for_each(|group| self.admission.hold(group, until));
    }

    /// Advances all groups that are moving between cores.
    pub(super) fn advance_moves(&mut self) {
        for group in self.lifecycle.departures() {
            self.lifecycle.advance_departure(&mut self.host, group);
            self.go_on_moving();
        }
        for group in self.lifecycle.arrivals() {
            while self.host.log.wal.has_room() && self.lifecycle.record_arriving(&mut self.host, group) {
                self.go_on_moving();
            }
        }
    }

    /// Carries out the steps of moves that involve other parts of the core.
    pub(super) fn go_on_moving(&mut self) {
        while let Some(next) = self.lifecycle.next_step() {
            match next {
                Next::Stop(group) => self.stop_to_move(group),
                Next::Leave(Departure { id, slot, to, reply, mails, .. }) => {
                    let (held, reply) = (self.leave(slot), reply.expect("the destination core sends the reply"));
                    let mails = mails.into_iter().map(|(_, mail)| mail);
                    let mails = mails.chain(self.host.take_readers(held.raft.group())).collect();
                    let live = MoveMessage::Live(Box::new(Live { held, mails, reply }));
                    self.host.send_to_core_of_node(to, id, live);
                }
                Next::Enter(live, waited_here) => {
                    let Live { held, mails, reply } = *live;
                    self.enter(held);
                    self.host.cx.answer(Answer::MoveGroup(reply, Ok(())));
                    let now = self.host.cx.now;
                    mails.into_iter().chain(waited_here).for_each(|mail| self.handle_mail(now, mail));
                }
                Next::Lost(slot, loss) => self.handle_loss(slot, loss),
                Next::Mail(mail) => self.handle_mail(self.host.cx.now, mail),
            }
        }
    }

    /// Pauses a group for the rest of its move. The pause is delayed while one of the group's snapshots is being saved, received
    /// or exported, or is installed but not yet recorded. Those operations must finish first, so that the copy includes their
    /// results.
    fn stop_to_move(&mut self, group: GroupId) {
        let slot = self.lifecycle.departing(group);
        let installed = self.host.groups[slot].kept.reset_due && !planted(Bug::InstalledOvertaken);
        let (now, stall_timeout) = (self.host.cx.now, self.host.stall_timeout());
        if installed || self.snapshots.is_busy_with(slot) {
            self.host.resume_engine(slot);
            if self.host.watch.waiting_for(slot) >= stall_timeout {
                self.lifecycle.give_up_move(&mut self.host, group, MoveError::Restless);
            }
            return;
        }
        // The replica keeps running while its engine finishes, because the group may need it for a majority.
        if let Some(engine) = self.host.groups[slot].engine.as_mut().filter(|engine| !engine.is_idle()) {
            if engine.quiesce(now) >= stall_timeout {
                self.lifecycle.give_up_move(&mut self.host, group, MoveError::Restless);
            }
            return;
        }
        let requests = self.snapshots.take_requests(slot).into_iter();
        let waiting = requests.chain(self.admission.take(group)).collect();
        self.lifecycle.pause_to_move(&mut self.host, group, waiting);
    }

    /// **The only way for a group to move away from this core.** Everything else that the core keeps for the group must
    /// end here.
    fn leave(&mut self, slot: Slot) -> Replica {
        let raft = &self.host.groups[slot].raft;
        let (group, replica): (GroupId, ReplicaId) = (raft.group(), raft.replica());
        self.host.groups.index.remove(&group);
        self.snapshots.forget(&mut self.host, slot);
        self.lifecycle.forget_failure(&mut self.host, slot);
        self.lifecycle.forget_request(group);
        self.host.log.losses.retain(|(lost, ..)| *lost != slot);
        let vacant = RecoveredGroup::created(group, replica, Arc::new(Configuration::joining()));
        let no_machine = OpenedMachine {
            machine: Machine::OnCore(Contained::new(Box::new(Gone))),
            holds: None,
            preloaded: false,
            members_lost: false,
        };
        let mut vacant = self
            .host
            .restored(vacant, no_machine, Duration::ZERO, self.host.cx.now)
            .expect("a fresh replica can be made");
        vacant.life = Life::Vacant;
        let held = self.exchange(slot, vacant);
        self.host.cx.jobs.leave(Lane::of(group));
        self.host.groups.free.push(slot);
        held
    }

    /// **The only way for a group to move to this core** after another core had opened it.
    pub(super) fn enter(&mut self, mut held: Replica) {
        let group = held.raft.group();
        held.arrive();
        if let Some(engine) = &held.engine {
            self.host.cx.jobs.enter(Lane::of(group), engine.core);
        }
        let slot = self.host.groups.take_free_slot();
        self.host.groups.index.insert(group, slot);
        self.put(slot, held);
        self.host.update(slot, |replica, _| {
            let members = Arc::clone(replica.raft.configuration());
            for peer in members.members().iter().map(|member| member.replica) {
                // Messages between the old core and this peer may be lost.
                replica.raft.handle_snapshot_failed(peer);
                replica.raft.handle_unreachable(peer);
                replica.raft.handle_reachable(peer);
            }
        });
        self.host.cx.outputs.push_back(Output::Placed(group));
    }

    /// Passes a newly opened engine to the operation that requested it.
    pub(super) fn take_opened(
        &mut self,
        id: OpeningId,
        recovered: RecoveredGroup,
        result: Result<OpenedMachine, String>,
    ) {
        let group = recovered.group;
        let cell = match &result {
            Ok(OpenedMachine { machine: Machine::Engine(cell, _), .. }) => Some(cell.clone()),
            _ => None,
        };
        match self.lifecycle.end_opening(id) {
            Some(Purpose::Create(wanted, requester)) => {
                self.lifecycle.take_new_machine(&mut self.host, wanted, requester, result);
            }
            Some(Purpose::Reopen(slot)) if self.is_reopening(slot, &recovered) => {
                self.opened_again(slot, self.host.cx.now, recovered, result);
            }
            Some(Purpose::Replace(slot, replica)) if self.lifecycle.takes_place(&self.host, group, slot, replica) => {
                self.take_replacement(group, slot, replica, result);
            }
            // The group was removed or replaced meanwhile.
            Some(Purpose::Reopen(_) | Purpose::Replace(..)) | None => drop(result),
        }
        if let Some(cell) = cell.filter(EngineCell::is_alone) {
            // No operation took the engine. Close it in a job, because closing can be as slow as any other engine call.
            self.host.close(group, cell);
        }
    }

    /// Handles an engine failure. If the group is paused for a move to another core, the move is aborted.
    pub(super) fn fail_engine(&mut self, slot: Slot, failed: MachineFailed) {
        let group = self.host.groups[slot].raft.group();
        if !self.host.groups[slot].runs() {
            self.lifecycle.give_up_move(&mut self.host, group, Unavailable::GroupFailed.into());
        }
        self.fail_group(slot, failed);
        self.go_on_moving();
    }

    /// Puts a replica into an occupied slot and returns the previous replica, which is subtracted from the core's totals.
    fn exchange(&mut self, slot: Slot, held: Replica) -> Replica {
        let mut before = self.host.groups.exchange(slot, held);
        self.host.watch.forget(slot);
        self.leadership.exchange(&mut before.led, &mut self.host.groups[slot].led);
        before
    }
}
