//! The steps of a move between cores that involve several components: pausing a group, and letting it leave or enter this core.

use super::Core;
use crate::core::group::handoff::{LiveReplica, MoveMessage};
use crate::core::group::replica::Replica;
use crate::core::ids::Row;
use crate::core::jobs::Lane;
use crate::core::lifecycle::creation::restore_replica;
use crate::core::lifecycle::departure::{Departure, PendingStep, send_to_core_of_node};
use crate::core::machine::{Contained, Machine, NoMachine, OpenedMachine};
use crate::core::operations::engines::resume_engine;
use crate::core::operations::reads::confirm_by_heartbeats;
use crate::core::port::Output;
use crate::outcome::ControlError;
use crate::request::{Answer, Unknown};
use raftyard_raft::{Configuration, GroupId, ReplicaId};
use raftyard_storage::wal::RecoveredGroup;
use std::sync::Arc;
use std::time::Duration;

impl Core {
    /// Advances all groups that are moving between cores.
    pub(super) fn advance_moves(&mut self) {
        for group in self.lifecycle.departures() {
            self.lifecycle.advance_departure(&mut self.host.departure_view(), group);
            self.run_move_steps();
        }
        for group in self.lifecycle.arrivals() {
            while self.host.log.wal.has_room()
                && self.lifecycle.record_arriving(&mut self.host.cx, &mut self.host.log, group)
            {
                self.run_move_steps();
            }
        }
    }

    /// Carries out the steps of moves that involve other parts of the core.
    pub(super) fn run_move_steps(&mut self) {
        while let Some(next) = self.lifecycle.next_step() {
            match next {
                PendingStep::Stop(group) => self.stop_to_move(group),
                PendingStep::Leave(Departure { id, row, to, reply, requests, .. }) => {
                    let (replica, reply) = (self.leave(row), reply.expect("the destination core sends the reply"));
                    let requests = requests.into_iter().map(|(_, request)| request);
                    let requests = requests.chain(self.host.readers.take_requests(replica.raft.group())).collect();
                    let live = MoveMessage::LiveReplica(Box::new(LiveReplica { replica, requests, reply }));
                    send_to_core_of_node(&mut self.host.cx, to, id, live);
                }
                PendingStep::Enter(live, waited_here) => {
                    let LiveReplica { replica, requests, reply } = *live;
                    self.enter(replica);
                    self.host.cx.answer(Answer::MoveGroup(reply, Ok(())));
                    let now = self.host.cx.now;
                    requests.into_iter().chain(waited_here).for_each(|request| self.handle_request(now, request));
                }
                PendingStep::Stranded(group) => {
                    self.host.readers.fail_group(&mut self.host.cx, group, Unknown::GroupFailed)
                }
                PendingStep::Lost(row, loss) => self.handle_loss(row, loss),
                PendingStep::Request(request) => self.handle_request(self.host.cx.now, request),
            }
        }
    }

    /// Pauses a group for the rest of its move. The pause is delayed while one of the group's snapshots is being saved, received
    /// or exported, or is installed but not yet recorded. Those operations must finish first, so that the copy includes their
    /// results.
    fn stop_to_move(&mut self, group: GroupId) {
        let row = self.lifecycle.departing(group);
        let installed = self.host.replicas[row].stored.is_reset_due();
        let (now, stall_timeout) = (self.host.cx.now, self.host.cx.stall_timeout());
        if installed || self.snapshots.is_busy_with(row) {
            resume_engine(&mut self.host.cx, &mut self.host.replicas, &self.host.links, row);
            if self.host.watch.waiting_for(row) >= stall_timeout {
                self.lifecycle.abort_move(
                    &mut self.host.cx,
                    &mut self.host.replicas,
                    &self.host.links,
                    group,
                    ControlError::Restless,
                );
            }
            return;
        }
        // The replica keeps running while its engine finishes, because the group may need it for a majority.
        if let Some(quiesced_for) = self.host.replicas[row].quiesce_engine(now) {
            if quiesced_for >= stall_timeout {
                self.lifecycle.abort_move(
                    &mut self.host.cx,
                    &mut self.host.replicas,
                    &self.host.links,
                    group,
                    ControlError::Restless,
                );
            }
            return;
        }
        // A paused replica ignores the answers to its read checks.
        confirm_by_heartbeats(&mut self.host.cx, &mut self.host.replicas, &self.host.links, row);
        let requests = self.snapshots.take_requests(row).into_iter();
        let waiting = requests.chain(self.admission.take(group)).collect();
        self.lifecycle.pause_to_move(&mut self.host.departure_view(), group, waiting);
    }

    /// **The only way for a group to move away from this core.** Everything else that the core keeps for the group must
    /// end here.
    fn leave(&mut self, row: Row) -> Replica {
        let raft = &self.host.replicas[row].raft;
        let (group, replica): (GroupId, ReplicaId) = (raft.group(), raft.replica());
        self.host.replicas.index.remove(&group);
        self.snapshots.forget(&mut self.host.snapshot_view(), row);
        self.lifecycle.forget_failure(&mut self.host.cx, &mut self.host.replicas, row);
        self.lifecycle.forget_request(group);
        self.host.log.losses.retain(|(lost, ..)| *lost != row);
        let vacant = RecoveredGroup::created(group, replica, Arc::new(Configuration::joining()));
        let no_machine = OpenedMachine::new(Machine::OnCore(Contained::new(Box::new(NoMachine))), None);
        let mut vacant =
            restore_replica(&self.host.cx, &self.host.log.wal, vacant, no_machine, Duration::ZERO, self.host.cx.now)
                .expect("a fresh replica can be made");
        vacant.vacate();
        let held = self.exchange(row, vacant);
        self.host.cx.jobs.leave(Lane::of(group));
        self.host.replicas.free.push(row);
        held
    }

    /// **The only way for a group to move to this core** after another core had opened it.
    fn enter(&mut self, mut hosted: Replica) {
        let group = hosted.raft.group();
        hosted.arrive();
        if let Some(engine) = hosted.engine() {
            self.host.cx.jobs.enter(Lane::of(group), engine.core);
        }
        // The requester of the snapshot stayed on the other core.
        hosted.drop_engine_snapshot(&self.host.cx.jobs);
        let row = self.host.replicas.take_free_row();
        if hosted.reads.len() > 0 {
            hosted.reads.restart_checks(self.host.replicas.next_read_round.number);
            self.host.replicas.next_read_round.rows.push(row);
        }
        self.host.replicas.index.insert(group, row);
        self.put(row, hosted);
        self.host.replicas.update(&mut self.host.cx, &self.host.links, row, |replica, _| {
            let members = Arc::clone(replica.raft.configuration());
            for peer in members.members().iter().map(|member| member.replica) {
                // Messages between the old core and this peer may be lost.
                replica.raft_mut().handle_snapshot_failed(peer);
                replica.raft.handle_unreachable(peer);
                replica.raft_mut().handle_reachable(peer);
                // The queue of the old core's link cannot resume the appends.
                replica.raft.resume_appends(peer);
            }
        });
        self.host.cx.outputs.push_back(Output::Placed(group));
    }
}
