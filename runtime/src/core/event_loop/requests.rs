//! Dispatches requests from other threads.

use super::Core;
use crate::core::admission::proposals::ProposeReply;
use crate::core::context::Phase;
use crate::core::log::durable::Requester;
use crate::core::log::reader::WalReader;
use crate::core::operations::engines::close_engines;
use crate::core::readers::Query;
use crate::core::status::{handle_status_query_of, locate, status_of};
use crate::deadline::Deadline;
use crate::group::CoreStatus;
use crate::identity::GroupIdentity;
use crate::request::{Answer, Limit, Request, Unavailable};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, LogIndex};

impl Core {
    #[inline(never)]
    pub(super) fn handle_proposal(&mut self, now: Instant, group: GroupId, data: Bytes, reply: ProposeReply) {
        self.admission.handle_propose(&mut self.host.admission_view(), now, group, data, None, reply);
    }

    #[inline(never)]
    pub(super) fn handle_proposal_until(
        &mut self,
        now: Instant,
        group: GroupId,
        data: Bytes,
        deadline: Deadline,
        reply: ProposeReply,
    ) {
        self.admission.handle_propose(&mut self.host.admission_view(), now, group, data, Some(deadline), reply);
    }

    pub(super) fn handle_request(&mut self, now: Instant, request: Request) {
        let Some(request) =
            self.lifecycle.route_request(&mut self.host.cx, &self.host.replicas, &self.host.log.wal, request)
        else {
            return;
        };
        match request {
            request @ (Request::TransferLeadership { .. } | Request::Compact { .. }) => {
                if let Some(request) = self.deferred.defer(
                    &mut self.host.cx,
                    &mut self.host.replicas,
                    &self.host.links,
                    &self.host.watch,
                    request,
                ) {
                    self.handle_deferrable(now, request);
                }
            }
            Request::Propose { group, data, reply } => self.handle_proposal(now, group, data, reply),
            Request::ProposeUntil { group, data, deadline, reply } => {
                self.handle_proposal_until(now, group, data, deadline, reply)
            }
            Request::Until(deadline, request) => self.handle_request_until(now, deadline, *request),
            Request::Cancel { call, .. } => self.admission.cancel(call),
            Request::Call(call) => self.calls.handle_call(&mut self.host.call_view(), *call),
            Request::Served(call) => self.calls.handle_served(&mut self.host.call_view(), *call),
            // A driver that has an executor intercepts this request.
            Request::Spawn(task) => drop(task),
            // A driver that has sockets intercepts this request.
            Request::Accept(connection) => drop(connection),
            Request::Done(done) => self.handle_single_result(done),
            Request::CreateGroup { .. }
            | Request::AdoptGroup { .. }
            | Request::CloseGroup { .. }
            | Request::Presence { .. }
            | Request::CheckMembers { .. }
            | Request::CreateGroups { .. }
            | Request::JoinGroup { .. }
            | Request::JoinToImport { .. }
            | Request::RemoveGroup { .. }
            | Request::Restart { .. }
            | Request::MoveGroup { .. }
            | Request::Core(_)
            | Request::Missed { .. } => self.handle_lifecycle_request(request),
            Request::Read { .. }
            | Request::ReadBarrier { .. }
            | Request::ReadStale { .. }
            | Request::Entries { .. }
            | Request::Follow { .. }
            | Request::LogTail { .. }
            | Request::FirstIndex { .. }
            | Request::Lease { .. }
            | Request::LastPosition { .. } => self.handle_read_request(now, None, request),
            Request::ChangeMembership { .. }
            | Request::ChangeMembershipIf { .. }
            | Request::ForceMembership { .. }
            | Request::BindMember { .. }
            | Request::Campaign { .. }
            | Request::Verify { .. }
            | Request::Export { .. }
            | Request::Import { .. } => self.handle_operator_request(now, request),
            Request::Met { .. }
            | Request::Named { .. }
            | Request::Retire { .. }
            | Request::Drain { .. }
            | Request::LimitSnapshots { .. }
            | Request::PaceSnapshots { .. }
            | Request::HurryShutdown
            | Request::Shutdown { .. } => self.handle_node_request(now, request),
            Request::Status { .. }
            | Request::ApplyStatus { .. }
            | Request::Locate { .. }
            | Request::Load { .. }
            | Request::HasRemovals { .. }
            | Request::IsHandingOver { .. }
            | Request::Health { .. }
            | Request::StatusQuery { .. }
            | Request::StatusQueryOf { .. } => self.handle_status_request(request),
        }
    }

    fn handle_request_until(&mut self, now: Instant, deadline: Deadline, request: Request) {
        if deadline.is_over(now, request.is_dropped()) {
            let overload = self.host.cx.overload(Limit::Mailbox);
            self.host.cx.outputs.extend(request.expire(overload));
            return;
        }

        match request {
            Request::Read { .. } | Request::ReadBarrier { .. } | Request::ReadStale { .. } => {
                self.handle_read_request(now, Some(deadline.at), request)
            }
            request => self.handle_request(now, request),
        }
    }

    /// Handles a request that creates, moves, restarts or removes replicas.
    fn handle_lifecycle_request(&mut self, request: Request) {
        match request {
            Request::CreateGroup { config, reply } => {
                self.lifecycle.handle_create_group(&mut self.host.creation_view(), &config, Requester::Single(reply))
            }
            Request::AdoptGroup { config, position, reply } => {
                self.lifecycle.handle_adopt(&mut self.host.creation_view(), &config, position, Requester::Single(reply))
            }
            Request::CloseGroup { group, reply } => {
                let result = self.close_group(group);
                self.host.cx.answer(Answer::CloseGroup(reply, result));
            }
            Request::Presence { group, wanted, reply } => {
                let host = &mut self.host;
                let presence = self.lifecycle.handle_presence(&mut host.replicas, &host.log.wal, group, wanted);
                host.cx.answer(Answer::Presence(reply, host.cx.check_running().map(|()| presence)));
            }
            Request::CheckMembers { config, reply } => {
                let checked = self.lifecycle.check_members(&self.host.cx, &self.host.links, &config);
                self.host.cx.answer(Answer::CreateGroup(reply, checked));
            }
            Request::CreateGroups { configs, reply } => {
                self.lifecycle.handle_create_groups(&mut self.host.cx, configs, reply)
            }
            Request::JoinGroup { joining, reply } => {
                self.lifecycle.handle_join(&mut self.host.creation_view(), joining, GroupIdentity::UNKNOWN, reply);
            }
            Request::JoinToImport { joining, identity, reply } => self.handle_join_to_import(joining, identity, reply),
            Request::RemoveGroup { group, anyway, reply } => self.handle_remove(group, anyway, reply),
            Request::Restart { group, reply } => {
                self.lifecycle.handle_restart(&mut self.host.cx, &self.host.replicas, group, reply)
            }
            Request::MoveGroup { group, to, reply } => {
                self.lifecycle.handle_move(&mut self.host.cx, &mut self.host.replicas, group, to, reply)
            }
            Request::Core(message) => {
                self.lifecycle.handle_core_message(
                    &mut self.host.cx,
                    &mut self.host.replicas,
                    &self.host.links,
                    message,
                );
                self.run_move_steps();
            }
            Request::Missed { group, replica } => self.lifecycle.seek_missing_replica(
                &self.host.cx,
                &self.host.replicas,
                &self.host.log.wal,
                group,
                replica,
            ),
            _ => unreachable!("`handle_request` passes no other request"),
        }
    }

    /// Handles a request that reads a group's state or its log.
    fn handle_read_request(&mut self, now: Instant, deadline: Option<Instant>, request: Request) {
        match request {
            Request::Read { group, mode, query, reply } => {
                self.host.requests().handle_read(now, deadline, group, mode, Some(query), reply)
            }
            Request::ReadBarrier { group, mode, reply } => {
                self.host.requests().handle_read(now, deadline, group, mode, None, reply)
            }
            Request::ReadStale { group, staleness_max, query, reply } => {
                self.host.requests().handle_stale_read(now, deadline, group, staleness_max, query, reply);
            }
            Request::Entries { group, first, last, bytes_max, wait, reply } => {
                self.host.readers.handle_entries(
                    &mut self.host.cx,
                    &self.host.replicas,
                    &mut WalReader::new(&mut self.host.log.wal),
                    Query { group, first, last, bytes_max, wait, is_tail: false, reply },
                );
            }
            Request::Follow { group, first, bytes_max, pin, reply } => {
                let query =
                    Query { group, first, last: LogIndex(u64::MAX), bytes_max, wait: true, is_tail: false, reply };
                self.following.handle_follow(
                    &mut self.host.cx,
                    &self.host.replicas,
                    &mut WalReader::new(&mut self.host.log.wal),
                    &mut self.host.readers,
                    query,
                    pin,
                );
            }
            Request::LogTail { group, first, reply } => {
                self.host.readers.handle_entries(
                    &mut self.host.cx,
                    &self.host.replicas,
                    &mut WalReader::new(&mut self.host.log.wal),
                    Query::tail(group, first, reply),
                );
            }
            Request::FirstIndex { group, reply } => self.host.requests().handle_first_index(group, reply),
            Request::Lease { group, reply } => self.host.requests().handle_lease(now, group, reply),
            Request::LastPosition { group, reply } => self.host.requests().handle_last_position(group, reply),
            _ => unreachable!("`handle_request` passes no other request"),
        }
    }

    /// Handles a request for a group's members, its leadership or a copy of its state.
    fn handle_operator_request(&mut self, now: Instant, request: Request) {
        match request {
            Request::ChangeMembership { group, changes, context, reply } => {
                self.host.requests().handle_change(now, group, &changes, context, reply);
            }
            Request::ChangeMembershipIf { group, expected, changes, context, reply } => {
                self.host.requests().handle_change_if(now, group, expected, &changes, context, reply);
            }
            Request::ForceMembership { group, learners, reply } => {
                self.host.requests().handle_force(now, group, learners, reply)
            }
            Request::BindMember { group, member, reply } => {
                self.host.requests().handle_bind(group, member, reply);
                self.leadership.retry_campaigns();
            }
            Request::Campaign { group, reply } => self.host.requests().handle_campaign(now, group, reply),
            Request::Verify { group, timeout, reply } => {
                self.checks.handle_verify(&mut self.host.check_view(), group, timeout, reply)
            }
            Request::Export { group, number, reply } => {
                self.snapshots.handle_export(&mut self.host.cx, &self.host.replicas, group, number, reply)
            }
            Request::Import { group, number, step, reply } => {
                self.snapshots.handle_import(&mut self.host.snapshot_view(), group, number, step, reply);
            }
            _ => unreachable!("`handle_request` passes no other request"),
        }
    }

    /// Handles a request that concerns the whole core or its peers.
    fn handle_node_request(&mut self, now: Instant, request: Request) {
        match request {
            Request::Met { node, lineage } => {
                self.host.links.learn_incarnation(&mut self.host.cx, &mut self.host.log.wal, node, *lineage)
            }
            Request::Named { node } => {
                self.host.links.add_peer_if_known(&mut self.host.cx, node);
            }
            Request::Retire { node, reply } => self.handle_retire(now, node, reply),
            Request::Drain { draining } => {
                self.leadership.draining.requested = draining;
                self.leadership.update_draining(
                    &self.host.cx,
                    &self.host.log.wal,
                    &self.host.replicas,
                    &mut self.host.links.outbox(),
                );
            }
            Request::LimitSnapshots { bytes_per_second } => {
                self.host.cx.config.snapshot_bytes_per_second = bytes_per_second;
            }
            Request::PaceSnapshots { bytes_per_second } => self.host.cx.snapshot_pace = bytes_per_second,
            Request::HurryShutdown => self.is_hurried = true,
            Request::Shutdown { reply } => {
                if self.host.cx.phase == Phase::Running {
                    self.host.cx.phase = Phase::Stopping;
                } else if self.host.cx.phase == Phase::Failed {
                    close_engines(&self.host.cx, &self.host.replicas);
                }
                self.shutdowns.push(reply);
            }
            _ => unreachable!("`handle_request` passes no other request"),
        }
    }

    /// Handles a query about the status of groups or of the core.
    fn handle_status_request(&mut self, request: Request) {
        match request {
            Request::Status { group, reply } => {
                let row = self.host.replicas.index.get(&group).ok_or(Unavailable::NoSuchGroup);
                let status =
                    row.map(|&row| Box::new(status_of(&self.host.cx, &self.host.replicas, &self.host.links, row)));
                self.host.cx.answer(Answer::Status(reply, status));
            }
            Request::ApplyStatus { group, reply } => self.host.watch.handle_apply_status(
                &mut self.host.cx,
                &self.host.replicas,
                &mut self.host.links.outbox(),
                group,
                reply,
            ),
            Request::Locate { group, reply } => {
                let location = locate(&self.host.cx, &self.host.replicas, &self.host.log.wal, group);
                self.host.cx.answer(Answer::Locate(reply, Ok(location)));
            }
            Request::Load { reply } => {
                let status = vec![self.core_status()];
                self.host.cx.answer(Answer::Load(reply, Ok(status)));
            }
            Request::HasRemovals { reply } => {
                let has_removals = self.host.log.wal.removed().next().is_some();
                self.host.cx.answer(Answer::HasRemovals(reply, Ok(vec![has_removals])));
            }
            Request::IsHandingOver { reply } => {
                let is_handing_over = self.leadership.draining.is_handing_over(&self.host.handover_view());
                self.host.cx.answer(Answer::IsHandingOver(reply, is_handing_over));
            }
            Request::Health { reply } => {
                let load = self.core_status();
                let disk = self.host.log.meter.health(&self.host.cx, &self.host.log.wal);
                self.queries.handle_health(&mut self.host.status_view(), load, disk, reply);
            }
            Request::StatusQuery { only, reply } => {
                self.queries.handle(&mut self.host.cx, &self.host.replicas, only, reply)
            }
            Request::StatusQueryOf { group, only, reply } => {
                handle_status_query_of(&mut self.host.status_view(), group, only, reply)
            }
            _ => unreachable!("`handle_request` passes no other request"),
        }
    }

    /// Handles the requests that have waited long enough for a state machine.
    pub(super) fn resume_deferred(&mut self) {
        for request in self.deferred.take_ready(&mut self.host.cx, &self.host.replicas, &self.host.watch) {
            if let Some(request) =
                self.lifecycle.route_request(&mut self.host.cx, &self.host.replicas, &self.host.log.wal, request)
            {
                self.handle_deferrable(self.host.cx.now, request);
            }
        }
    }

    fn handle_deferrable(&mut self, now: Instant, request: Request) {
        match request {
            Request::TransferLeadership { group, to, reply } => {
                if self.host.requests().handle_transfer(now, group, to, reply) {
                    self.admission.hold(group, now.after(self.host.cx.settings.election_timeout_max));
                }
            }
            Request::Compact { group, index, reply } => {
                self.snapshots.handle_compact(&mut self.host.snapshot_view(), group, index, reply)
            }
            _ => unreachable!("only transfers and compactions are deferred"),
        }
    }

    fn core_status(&self) -> CoreStatus {
        let (leads, leads_for_others) = self.leadership.counts();
        CoreStatus {
            core: self.host.cx.config.core.0,
            groups: self.host.replicas.index.len(),
            leads,
            leads_for_others,
            proposals: self.host.replicas.proposals + self.admission.deferred(),
            reads: self.host.replicas.reads,
            log_bytes: self.host.replicas.log_bytes,
            busiest: self.admission.busiest(),
        }
    }
}
