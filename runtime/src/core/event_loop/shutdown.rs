//! Stops a core, either on request or because its log has failed.

use super::Core;
use crate::core::context::Phase;
use crate::core::lifecycle::commits::record_all_commits;
use crate::core::log::durable::Waiting;
use crate::core::machine::Machine;
use crate::core::operations::engines::{close_engines, close_remaining_engines};
use crate::core::port::{Notice, Output};
use crate::event::Event;
use crate::request::{Answer, ControlError, CreateGroupError, Unavailable, Unknown};
use raftyard_raft::Instant;

impl Core {
    /// Handles a log failure. Nothing can be acknowledged from now on, so every leader steps down, the connections to peers are
    /// closed, and all pending requests fail.
    pub(super) fn fail_log(&mut self, now: Instant, notice: Notice) {
        self.host.cx.failed_closing |= self.host.cx.phase == Phase::Closing;
        self.host.cx.phase = Phase::Failed;
        self.host.cx.outputs.push_back(Output::Notice(notice));
        self.host.cx.report(Event::CoreFailed { core: self.host.cx.config.core });
        if self.host.cx.has_stopped() {
            self.host.links.close_all(&mut self.host.cx.outputs);
        } else {
            self.host.links.close_all_except_heartbeats(&mut self.host.cx.outputs);
        }
        for group in self.host.replicas.iter_mut() {
            group.raft.step_down(now);
            group.fail_pending(Unknown::WalFailed, &mut self.host.cx.outputs);
        }
        for row in self.host.replicas.rows() {
            self.host.replicas.count_waiting(row);
            self.note_leader(row);
        }
        self.host.readers.fail_all(&mut self.host.cx);
        self.calls.fail_all(&mut self.host.cx, Unavailable::WalFailed);
        self.snapshots.drop_all_snapshots(&mut self.host.cx, &mut self.host.log.wal, Unavailable::WalFailed);
        self.lifecycle.fail_restarts(&mut self.host.cx, Unavailable::WalFailed);
        self.fail_unrecorded(Unavailable::WalFailed, CreateGroupError::WalFailed);
        self.lifecycle.fail_openings(&mut self.host.cx);
        self.lifecycle.fail_bulk_creation(&mut self.host.cx);
        self.lifecycle.fail_moves(&mut self.host.cx, &mut self.host.replicas);
        if !self.shutdowns.is_empty() {
            close_engines(&self.host.cx, &self.host.replicas);
        }
    }

    /// Fails the requests whose records will never become durable, whether or not those records are in a batch yet.
    fn fail_unrecorded(&mut self, reason: Unavailable, not_created: CreateGroupError) {
        let unrecorded = self.lifecycle.take_unrecorded().chain(self.host.links.retired.take_unrecorded());
        let waiting: Vec<Waiting> = unrecorded.chain(self.host.log.durable.drain()).collect();
        for waiting in waiting {
            match waiting {
                Waiting::Creation(creation) => {
                    if let Machine::Engine(cell, _) = &creation.machine.machine {
                        self.host.cx.jobs.close_engine(creation.group, cell.clone());
                    }
                    let (requester, group) = (creation.requester, creation.group);
                    self.lifecycle.respond_to_creation(&mut self.host.cx, requester, group, Err(not_created));
                }
                Waiting::Removal(_, reply) => {
                    let error = ControlError::Unavailable(reason);
                    self.host.cx.outputs.extend([Answer::RemoveGroup(reply, Err(error))]);
                }
                Waiting::Retirement(reply) => self.host.cx.outputs.extend([Answer::CloseGroup(reply, Err(reason))]),
                Waiting::Compacted(reply) => {
                    self.host.cx.outputs.extend([Answer::Compact(reply, Err(reason.into()))]);
                }
                Waiting::Receipt(..)
                | Waiting::Message(..)
                | Waiting::Acceptance(..)
                | Waiting::Reopening(..)
                | Waiting::Peer(_) => {}
                Waiting::Arrival(_) | Waiting::MovedIn(_) | Waiting::MovedOut(_) => {}
            }
        }
    }

    /// Completes a shutdown once every caller has a response, that is, once the proposals in flight are applied or have expired.
    /// Appends from other leaders may still be in flight. They were not acknowledged, so those leaders send them again.
    ///
    /// A shutdown does not wait for space on a full disk. Operations in progress then end as they would in a crash. A
    /// hurried shutdown does not wait for other nodes.
    pub(super) fn end_shutdown(&mut self) {
        let cramped = self.host.log.wal.is_confined();
        let is_hurried = self.is_hurried;
        if (cramped || is_hurried) && self.host.cx.phase == Phase::Stopping {
            for group in self.host.replicas.iter_mut().filter(|group| is_hurried || group.raft.has_to_persist()) {
                group.fail_pending(Unknown::Stopped, &mut self.host.cx.outputs);
            }
        }
        let created = self.lifecycle.is_idle(&self.host.replicas) || cramped;
        let finished = || created && self.host.replicas.iter().all(|group| group.next_expiry().is_none());
        self.is_flushing = self.host.cx.phase == Phase::Stopping
            && (cramped || is_hurried || !self.calls.is_forwarding(self.host.cx.now))
            && finished();
        if self.is_flushing && self.host.cx.config.replay_on_open {
            record_all_commits(&self.host.replicas, &mut self.host.log);
            self.host.log.wal.submit();
            self.host.log.poll_io(&mut self.host.cx);
        }
        if self.is_flushing && (self.host.log.wal.is_idle() || self.host.log.wal.awaits_room()) {
            self.host.cx.phase = Phase::Closing;
            self.snapshots.drop_all_snapshots(&mut self.host.cx, &mut self.host.log.wal, Unavailable::Stopped);
            self.lifecycle.fail_restarts(&mut self.host.cx, Unavailable::Stopped);
            self.calls.fail_all(&mut self.host.cx, Unavailable::Stopped);
            self.host.links.close_all(&mut self.host.cx.outputs);
            close_engines(&self.host.cx, &self.host.replicas);
            self.host.log.wal.close();
            self.host.log.wal.submit();
            self.host.log.poll_io(&mut self.host.cx);
        }
        if self.host.log.wal.is_closed() && self.host.cx.jobs.is_idle() && !self.shutdowns.is_empty() {
            // On a full disk the shutdown has not waited for creations and restarts, so their engines may be open.
            close_remaining_engines(&self.host.cx, &self.host.replicas);
            self.fail_unrecorded(Unavailable::Stopped, CreateGroupError::Stopped);
            if self.host.cx.jobs.is_idle() {
                self.host.cx.outputs.extend(self.shutdowns.drain(..).map(Answer::Shutdown));
            }
        }
    }
}
