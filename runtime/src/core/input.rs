//! Dispatches inputs to the parts of the core: requests from other threads, and frames from cores of other nodes.

use super::Core;
use super::context::Phase;
use super::group::control::ChangeReply;
use super::group::deadlines::Slot;
use super::group::machine::MachineFailed;
use super::host::Host;
use super::jobs::{Done, Outcome};
use super::log::durable::Requester;
use super::log::readers::Query;
use super::peers::handshake::{HANDSHAKE_BYTES_MAX, Identity, RECEIVED_BYTES_MAX};
use super::port::{LinkId, Notice, Output};
use super::transport::links::{Accepted, Dialled, LinkError, Speaker};
use crate::event::Event;
use crate::group::CoreStatus;
use crate::identity::GroupIdentity;
use crate::mail::{Answer, Mail, Unavailable};
use crate::wire::{
    BatchReader, Frame, FrameError, FrameKind, Hello, Introduction, Purpose, Redirect, Refusal, ReplacementAnswer,
    ReplacementRequest, SnapshotAnswer, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId, Welcome,
};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Body, GroupId, Instant, LogIndex, Member, Message, MessageError, NodeId, Sender};
use std::time::Duration;

impl Core {
    pub(super) fn handle_mail(&mut self, now: Instant, mail: Mail) {
        let Some(mail) = self.lifecycle.route_mail(&mut self.host, mail) else { return };
        match mail {
            mail @ (Mail::TransferLeadership { .. } | Mail::Compact { .. }) => {
                if let Some(mail) = self.deferred.defer(&mut self.host, mail) {
                    self.handle_deferrable(now, mail);
                }
            }
            Mail::Propose { group, data, reply } => {
                self.admission.handle_propose(&mut self.host, now, group, data, reply)
            }
            Mail::CreateGroup { config, reply } => {
                self.lifecycle.handle_create_group(&mut self.host, &config, Requester::Alone(reply))
            }
            Mail::CheckMembers { config, reply } => {
                let checked = self.lifecycle.check_members(&self.host, &config);
                self.host.cx.answer(Answer::CreateGroup(reply, checked));
            }
            Mail::CreateGroups { configs, reply } => {
                self.lifecycle.handle_create_groups(&mut self.host, configs, reply)
            }
            Mail::JoinGroup { joining, reply } => {
                self.lifecycle.handle_join(&mut self.host, joining, GroupIdentity::UNKNOWN, reply);
            }
            Mail::JoinToImport { joining, identity, reply } => self.handle_join_to_import(joining, identity, reply),
            Mail::RemoveGroup { group, anyway, reply } => self.handle_remove(group, anyway, reply),
            Mail::Read { group, mode, query, reply } => self.host.handle_read(now, group, mode, query, reply),
            Mail::ReadStale { group, staleness_max, query, reply } => {
                self.host.handle_stale_read(now, group, staleness_max, query, reply);
            }
            Mail::Entries { group, first, last, bytes_max, wait, reply } => {
                self.host.handle_entries(Query { group, first, last, bytes_max, wait, reply });
            }
            Mail::Follow { group, first, bytes_max, pin, reply } => {
                let query = Query { group, first, last: LogIndex(u64::MAX), bytes_max, wait: true, reply };
                self.following.handle_follow(&mut self.host, query, pin);
            }
            Mail::FirstIndex { group, reply } => self.host.handle_first_index(group, reply),
            Mail::LastPosition { group, reply } => self.host.handle_last_position(group, reply),
            Mail::ChangeMembership { group, changes, context, reply } => {
                self.host.handle_change(now, group, &changes, context, ChangeReply::Changed(reply));
            }
            Mail::ChangeMembershipIf { group, expected, changes, context, reply } => {
                self.host.handle_change_if(now, group, expected, &changes, context, reply);
            }
            Mail::Verify { group, timeout, reply } => self.checks.handle_verify(&mut self.host, group, timeout, reply),
            Mail::Campaign { group, reply } => self.host.handle_campaign(now, group, reply),
            Mail::Export { group, number, reply } => self.snapshots.handle_export(&mut self.host, group, number, reply),
            Mail::Import { group, number, step, reply } => {
                self.snapshots.handle_import(&mut self.host, group, number, step, reply);
            }
            Mail::ForceMembership { group, learners, reply } => self.host.handle_force(now, group, learners, reply),
            Mail::Restart { group, reply } => self.lifecycle.handle_restart(&mut self.host, group, reply),
            Mail::MoveGroup { group, to, reply } => self.lifecycle.handle_move(&mut self.host, group, to, reply),
            Mail::Core(message) => {
                self.lifecycle.handle_core_message(&mut self.host, message);
                self.go_on_moving();
            }
            // The driver takes it, if it has an executor.
            Mail::Spawn(task) => drop(task),
            Mail::Done(done) => self.handle_done(done),
            Mail::Missed { group, replica } => self.lifecycle.seek_missing_replica(&mut self.host, group, replica),
            Mail::Met { node, lineage } => self.host.learn_start(node, *lineage),
            Mail::Named { node } => {
                self.host.meet(node);
            }
            Mail::Retire { node } => self.retire(now, node),
            Mail::Drain { draining } => {
                self.leadership.draining.requested = draining;
                self.leadership.update_draining(&mut self.host);
            }
            Mail::LimitSnapshots { bytes_per_second } => {
                self.host.cx.config.snapshot_bytes_per_second = bytes_per_second;
            }
            Mail::Status { group, reply } => {
                let slot = self.host.groups.index.get(&group).ok_or(Unavailable::NoSuchGroup);
                let status = slot.map(|&slot| Box::new(self.host.status_of(slot)));
                self.host.cx.answer(Answer::Status(reply, status));
            }
            Mail::ApplyStatus { group, reply } => self.host.handle_apply_status(group, reply),
            Mail::Locate { group, reply } => {
                let location = self.host.locate(group);
                self.host.cx.answer(Answer::Locate(reply, Ok(location)));
            }
            Mail::Load { reply } => {
                let status = vec![self.core_status()];
                self.host.cx.answer(Answer::Load(reply, Ok(status)));
            }
            Mail::Health { reply } => {
                let load = self.core_status();
                self.queries.handle_health(&mut self.host, load, reply);
            }
            Mail::StatusQuery { only, reply } => self.queries.handle(&mut self.host, only, reply),
            Mail::StatusQueryOf { group, only, reply } => self.host.handle_status_query_of(group, only, reply),
            Mail::Shutdown { reply } => {
                if self.host.cx.phase == Phase::Running {
                    self.host.cx.phase = Phase::Stopping;
                }
                self.shutdowns.push(reply);
            }
        }
    }

    /// Handles the requests that have waited long enough for a state machine.
    pub(super) fn resume_deferred(&mut self) {
        for mail in self.deferred.take_ready(&mut self.host) {
            if let Some(mail) = self.lifecycle.route_mail(&mut self.host, mail) {
                self.handle_deferrable(self.host.cx.now, mail);
            }
        }
    }

    fn handle_deferrable(&mut self, now: Instant, mail: Mail) {
        match mail {
            Mail::TransferLeadership { group, to, reply } => {
                if self.host.handle_transfer(now, group, to, reply) {
                    self.admission.hold(group, now.after(self.host.cx.settings.election_timeout_max));
                }
            }
            Mail::Compact { group, index, reply } => self.snapshots.handle_compact(&mut self.host, group, index, reply),
            _ => unreachable!("only transfers and compactions are deferred"),
        }
    }

    /// Takes what came of a job.
    fn handle_done(&mut self, Done(outcome): Done) {
        self.host.cx.jobs.note_done();
        match *outcome {
            Outcome::Fed { slot, engine, result } => {
                if self.host.takes_from(slot, &engine) {
                    match result {
                        Ok(fed) => self.host.take_fed(slot, fed),
                        Err(failed) => self.fail_engine(slot, failed),
                    }
                }
            }
            Outcome::Installed { slot, engine, result } => {
                if self.host.takes_from(slot, &engine) {
                    self.snapshots.engine_installed(&mut self.host, slot, result);
                }
            }
            Outcome::Opened { id, group, result } => self.take_opened(id, *group, result),
            Outcome::Destroyed { id, slot, result } => {
                if let Err(MachineFailed { reason, .. }) = result {
                    let group = self.host.groups[slot].raft.group();
                    tracing::warn!(%group, %reason, "the removed group's engine may have left data behind");
                }
                self.lifecycle.engine_destroyed(id, slot);
            }
            Outcome::Checksum(progress) => self.checks.take_progress(&mut self.host, progress),
            Outcome::Stirred => {}
        }
    }

    pub(super) fn core_status(&self) -> CoreStatus {
        let (leads, leads_for_others) = self.leadership.counts();
        CoreStatus {
            core: self.host.cx.config.core.0,
            groups: self.host.groups.index.len(),
            leads,
            leads_for_others,
            proposals: self.host.groups.proposals + self.admission.deferred(),
            reads: self.host.groups.reads,
            log_bytes: self.host.groups.log_bytes,
            busiest: self.admission.busiest(),
        }
    }

    pub(super) fn handle_bytes(&mut self, now: Instant, link: LinkId, bytes: &[u8]) {
        // The driver may still deliver bytes of a connection that this core has closed.
        let Some(mut decoder) = self.host.links.take_decoder(link) else { return };
        self.host.links.note_received(now, link, bytes.len());
        // A peer that has not introduced itself may not make this node buffer more than a handshake.
        let up = matches!(self.host.links.accepted_state(link), Some(Accepted::Up { .. }));
        let frame_bytes_max = if up { RECEIVED_BYTES_MAX } else { HANDSHAKE_BYTES_MAX };
        let mut reader = std::mem::take(&mut self.host.links.reader);
        let fed = decoder.feed(bytes, frame_bytes_max, |frame| self.handle_frame(now, link, &frame, &mut reader));
        self.host.links.reader = reader;
        match fed {
            Ok(()) => self.host.links.put_decoder(link, decoder),
            Err(error) => self.close(now, link, error),
        }
    }

    fn handle_frame(
        &mut self,
        now: Instant,
        link: LinkId,
        frame: &Frame<'_>,
        reader: &mut BatchReader,
    ) -> Result<(), LinkError> {
        if link.is_accepted() {
            match (self.host.links.accepted_state(link), frame.kind) {
                (Some(Accepted::Silent { .. }), FrameKind::Hello) => {
                    self.handle_hello(now, link, &Hello::read(frame.body)?, Introduction::read(frame.payload)?)
                }
                (Some(Accepted::Up { from }), kind) => match self.host.links.purpose(link) {
                    Some(Purpose::Messages) => {
                        self.handle_messages(now, self.host.links.speaker(link, from), frame, reader)
                    }
                    Some(Purpose::Snapshots) => self.handle_snapshot(now, link, from, frame),
                    Some(Purpose::Heartbeats) => self.host.dispatch_heartbeats(now, link, from, frame),
                    None => Err(LinkError::OutOfPlace(kind)),
                },
                (_, kind) => Err(LinkError::OutOfPlace(kind)),
            }
        } else {
            match (self.host.links.dialled_peer(link), frame.kind) {
                (Some((node, _, Dialled::Greeting { .. })), FrameKind::Welcome) => self.handle_welcome(
                    now,
                    link,
                    node,
                    &Welcome::read(frame.body)?,
                    Introduction::read(frame.payload)?,
                ),
                (Some((node, _, Dialled::Greeting { .. })), FrameKind::Refusal) => {
                    let refusal = Refusal::read(frame.body)?;
                    match refusal {
                        Refusal::Store => self.handle_other_directory(node),
                        Refusal::Outdated(met) => self.give_up_copy(now, met),
                        _ => {}
                    }
                    Err(LinkError::RefusedBy { node, refusal })
                }
                (_, kind) => Err(LinkError::OutOfPlace(kind)),
            }
        }
    }

    fn handle_messages(
        &mut self,
        now: Instant,
        speaker: Speaker,
        frame: &Frame<'_>,
        reader: &mut BatchReader,
    ) -> Result<(), LinkError> {
        let from = speaker.from;
        match frame.kind {
            FrameKind::Messages => {
                let mut batch = reader.open(frame)?;
                for received in 0.. {
                    if received % Self::PREFETCH_MAX == 0 {
                        self.host.prefetch_groups(batch.groups());
                    }
                    let identity = batch.identity();
                    let Some(message) = batch.read()? else { break };
                    self.handle_message(now, speaker, identity, &message);
                }
                Ok(())
            }
            FrameKind::SnapshotAnswer => {
                self.snapshots.handle_snapshot_answer(
                    &mut self.host,
                    now,
                    from.node,
                    &SnapshotAnswer::read(frame.body)?,
                );
                Ok(())
            }
            FrameKind::ReplacementRequest => {
                let request = ReplacementRequest::read(frame.body)?;
                // Learn which core of the sender the group is on, because the reply is routed there.
                match self.host.groups.index.contains_key(&request.group) {
                    true => self.host.learn_from(speaker, request.group),
                    false => self.host.redirect(speaker, request.group),
                }
                let own = self.host.groups.index.get(&request.group).map(|&slot| self.host.groups[slot].identity);
                if !own.is_some_and(|own| own.conflicts_with(GroupIdentity::read(frame.payload))) {
                    self.lifecycle.handle_replacement_request(&mut self.host, now, from.node, &request);
                }
                Ok(())
            }
            FrameKind::ApplyReports => self.host.handle_apply_reports(speaker, frame.body),
            FrameKind::Redirect => {
                let redirect = Redirect::read(frame.body)?;
                let asks = self.lifecycle.has_request_for(redirect.group);
                self.host.handle_redirect(from.node, redirect, asks);
                Ok(())
            }
            FrameKind::ReplacementAnswer => {
                self.handle_replacement_answer(&ReplacementAnswer::read(frame.body)?);
                Ok(())
            }
            FrameKind::ChecksumRequest | FrameKind::ChecksumReply => {
                Ok(self.checks.handle_frame(&mut self.host, speaker, frame)?)
            }
            FrameKind::CoalesceRequest | FrameKind::CoalesceAnswer => self.host.handle_coalescing(now, speaker, frame),
            kind => Err(LinkError::OutOfPlace(kind)),
        }
    }

    fn handle_welcome(
        &mut self,
        now: Instant,
        link: LinkId,
        node: NodeId,
        welcome: &Welcome,
        introduction: Introduction,
    ) -> Result<(), LinkError> {
        if welcome.node != node {
            return Err(LinkError::Refused { node, refusal: Refusal::Node(welcome.node) });
        }
        let known = match self.host.check_peer(node, welcome.store, welcome.boot, introduction, link) {
            Identity::Known => true,
            Identity::Recording => false,
            Identity::Busy => return Err(LinkError::Busy { node }),
            Identity::Foreign => return Err(LinkError::Refused { node, refusal: Refusal::Store }),
            Identity::Outdated(_) => return Err(LinkError::Outdated { node }),
        };
        self.host.learn_cores(node, welcome.cores);
        if known {
            self.dialled_up(now, link, node);
        }
        Ok(())
    }

    /// The connection to a node's core is up. For a connection that carries messages, leaders send its replicas missing
    /// entries at once.
    fn dialled_up(&mut self, now: Instant, link: LinkId, node: NodeId) {
        self.host.links.dialled_up(now, link);
        self.leadership.retry_campaigns();
        if self.host.links.purpose(link) != Some(Purpose::Messages) {
            return;
        }
        self.host.cx.report(Event::PeerConnected { node, core: self.host.cx.config.core });
        let core = self.host.links.dialled_peer(link).map(|(_, core, _)| core);
        self.snapshots.answer_again(&mut self.host, now, node, core);
        for slot in self.host.groups.slots() {
            let group = self.host.groups[slot].raft.group();
            let hosting = self.host.links.core_hosting(node, group);
            if hosting != core && hosting.is_some_and(|hosting| self.host.links.knows(node, hosting)) {
                // The group is on another core of that node, which has a connection of its own. Groups on a core
                // without one are included: that core is connected when their leaders first send something.
                continue;
            }
            self.host.update_reachable(slot, node);
        }
    }

    /// Continues the handshake on `link`: the peer's identity is durable now.
    pub(super) fn peer_recorded(&mut self, now: Instant, link: LinkId) {
        if link.is_accepted() {
            if let Some(Accepted::Recording { from }) = self.host.links.accepted_state(link) {
                self.welcome(now, link, from);
            }
        } else if let Some((node, _, Dialled::Greeting { .. })) = self.host.links.dialled_peer(link) {
            self.dialled_up(now, link, node);
        }
    }

    /// A peer has seen a later start of this node than this one, so the data directory is an older copy. Nothing in it
    /// can be relied on, and the node must send nothing more.
    pub(super) fn give_up_copy(&mut self, now: Instant, met: u64) {
        if self.host.cx.config.start > 0 && self.host.cx.config.start <= met && self.host.cx.phase != Phase::Failed {
            self.fail_log(now, Notice::Outdated { core: self.host.cx.config.core, met });
        }
    }

    pub(super) fn handle_hello(
        &mut self,
        now: Instant,
        link: LinkId,
        hello: &Hello,
        introduction: Introduction,
    ) -> Result<(), LinkError> {
        if let Err(refusal) = self.host.check_hello(hello) {
            self.host.reply(link, FrameKind::Refusal, |body| refusal.write(body));
            return Err(LinkError::Refused { node: hello.node, refusal });
        }
        if self.host.meet(hello.node) {
            self.host.introduce(hello.node);
        }
        if self.host.cx.phase == Phase::Failed && hello.purpose != Purpose::Heartbeats {
            return Err(LinkError::LogFailed { node: hello.node });
        }
        if !self.host.links.has_place_for(hello.node, hello.cores) {
            return Err(LinkError::Crowded { node: hello.node });
        }
        // No lease may rest on a promise that is shorter than this node's own election time-out.
        let promise = Duration::from_nanos(hello.promise_nanos);
        let keeps_promises = promise >= self.host.cx.settings.election_timeout_min;
        let from = Sender { node: hello.node, keeps_promises };
        self.host.links.introduce(link, hello.core, hello.purpose);
        let identity = self.host.check_peer(hello.node, hello.store, hello.boot, introduction, link);
        if matches!(identity, Identity::Known | Identity::Recording)
            && let Some(peer) = self.host.links.peers.get_mut(&hello.node)
        {
            peer.boot = hello.boot;
        }
        match identity {
            Identity::Known => {
                self.welcome(now, link, from);
                Ok(())
            }
            Identity::Recording => {
                self.host.links.set_accepted_state(link, Accepted::Recording { from });
                Ok(())
            }
            Identity::Busy => Err(LinkError::Busy { node: hello.node }),
            Identity::Foreign => {
                self.host.reply(link, FrameKind::Refusal, |body| Refusal::Store.write(body));
                Err(LinkError::Refused { node: hello.node, refusal: Refusal::Store })
            }
            Identity::Outdated(met) => {
                self.host.reply(link, FrameKind::Refusal, |body| Refusal::Outdated(met).write(body));
                Err(LinkError::Outdated { node: hello.node })
            }
        }
    }

    pub(super) fn welcome(&mut self, now: Instant, link: LinkId, from: Sender) {
        self.host.links.reset_backoff(now, from.node);
        let config = &self.host.cx.config;
        let welcome = Welcome {
            node: config.node,
            core: config.core,
            cores: config.cores,
            store: config.store,
            boot: config.boot,
        };
        self.host.reply(link, FrameKind::Welcome, |body| welcome.write(body));
        self.host.links.set_accepted_state(link, Accepted::Up { from });
        self.host.links.connect_back(link);
        self.leadership.retry_campaigns();
    }

    pub(super) fn close(&mut self, now: Instant, link: LinkId, error: LinkError) {
        let refused = matches!(error, LinkError::RefusedBy { .. } | LinkError::Refused { .. });
        let is_stranger = matches!(self.host.links.accepted_state(link), Some(Accepted::Silent { .. }));
        if is_stranger && matches!(error, LinkError::Frame(FrameError::Version { .. } | FrameError::Tls)) {
            // The peer may not understand the reason, but the frame's first bytes show what is spoken here.
            self.host.reply(link, FrameKind::Refusal, |body| Refusal::Format.write(body));
        }
        let complaint = match self.host.links.dialled_peer(link) {
            _ if refused => error.to_string(),
            Some((node, ..)) => format!("the connection to node {node} is closed: {error}"),
            None => format!("a connection is closed: {error}"),
        };
        let logged = if refused { &mut self.host.cx.refusals } else { &mut self.host.cx.complaints };
        if !logged.is_new(now, &complaint) {
            tracing::debug!(%link, "{complaint}");
        } else if refused && !error.is_retirement() {
            self.host.cx.outputs.push_back(Output::Notice(Notice::Refused(complaint)));
        } else {
            tracing::warn!("{complaint}");
        }
        self.disconnect(now, link, refused);
    }

    fn retire(&mut self, now: Instant, node: NodeId) {
        if node == self.host.cx.config.node
            || !self.host.links.retired.insert(node)
            || planted(Bug::RetiredStaysConnected)
        {
            return;
        }
        for link in self.host.links.with(node) {
            self.disconnect(now, link, false);
        }
        // The sessions end while it is still known which groups each core of the node has.
        self.host.end_sessions_with(node);
        self.host.links.forget(node, &mut self.host.cx.outputs);
    }

    fn disconnect(&mut self, now: Instant, link: LinkId, refused: bool) {
        self.snapshots.handle_transfers_down(link);
        self.host.end_session_over(link);
        if let Some(node) = self.host.links.close(now, link, refused, &mut self.host.cx.outputs) {
            self.handle_unreachable(node);
        }
    }

    pub(super) fn handle_snapshot(
        &mut self,
        now: Instant,
        link: LinkId,
        from: Sender,
        frame: &Frame<'_>,
    ) -> Result<(), LinkError> {
        match frame.kind {
            FrameKind::SnapshotBegin => {
                let begin = SnapshotBegin::read(frame.body)?;
                if let Some(&slot) = self.host.groups.index.get(&begin.group) {
                    if !self.admits(slot, from.node, GroupIdentity::read(frame.payload), &begin.message())
                        || self.host.is_from_former_member(slot, from.node, &begin.message())
                    {
                        return Ok(());
                    }
                    self.host.learn_from(self.host.links.speaker(link, from), begin.group);
                    self.host.reject_reads_before_snapshot(slot, &begin.message());
                }
                self.snapshots.handle_snapshot_begin(&mut self.host, now, link, from, begin);
            }
            FrameKind::SnapshotChunk => {
                self.snapshots.handle_snapshot_chunk(
                    &mut self.host,
                    now,
                    link,
                    SnapshotChunk::read(frame.body)?,
                    frame.payload,
                );
            }
            FrameKind::SnapshotEnd => {
                self.snapshots.handle_snapshot_end(&mut self.host, now, link, &SnapshotEnd::read(frame.body)?)
            }
            FrameKind::SnapshotAbort => {
                self.snapshots.handle_snapshot_abort(&mut self.host, link, TransferId::read(frame.body)?)
            }
            kind => return Err(LinkError::OutOfPlace(kind)),
        }
        Ok(())
    }

    /// Whether a replica may act on a message from a replica with this identity.
    #[inline]
    fn admits(&mut self, slot: Slot, node: NodeId, identity: GroupIdentity, message: &Message<'_>) -> bool {
        let own = self.host.groups[slot].identity;
        if identity == own {
            return true;
        }
        let admitted = self.conflicts.admit(&mut self.host, slot, (node, identity), message);
        if own.is_known() && own != self.host.groups[slot].identity {
            // A snapshot that is being received belongs to the previous identity.
            self.snapshots.drop_snapshots(&mut self.host, slot);
        }
        admitted
    }

    /// Handles a message for a group from a node that has completed the handshake.
    pub(super) fn handle_message(
        &mut self,
        now: Instant,
        speaker: Speaker,
        identity: GroupIdentity,
        message: &Message<'_>,
    ) {
        let Some(&slot) = self.host.groups.index.get(&message.group) else {
            // The group may not be created here yet. No message creates a replica: only a creation record does.
            self.host.cx.counters.messages_without_group += 1;
            self.lifecycle.handle_missing_replica(&mut self.host, message.group, message.to);
            self.host.redirect(speaker, message.group);
            return;
        };
        if !self.admits(slot, speaker.from.node, identity, message) {
            return;
        }
        if !self.host.groups[slot].runs() {
            return self.lifecycle.take_message_for_stopped(&mut self.host, slot, message);
        }
        if self.host.is_from_former_member(slot, speaker.from.node, message) {
            return;
        }
        if let Body::NotMember { index } = message.body {
            self.host.note_removal(slot, message, index);
        }
        if let Body::ReadRequest { id } = message.body
            && self.host.reject_hopeless_read(slot, Member { replica: message.from, node: speaker.from.node }, id)
        {
            return;
        }
        if matches!(message.body, Body::TimeoutNow { .. })
            // A candidate can't win while its disk is stalled, and would only depose the leader.
            && (self.host.is_stalled(now) || self.host.delay_takeover(speaker.from, slot, message))
        {
            return;
        }
        self.leadership.draining.note_candidate(&self.host, slot, message);
        let favoured = self.leadership.draining.favour_candidate(&mut self.host, slot, message);
        let message = favoured.as_ref().unwrap_or(message);
        self.host.update_with(slot, |host| host.take_message(now, speaker, slot, message));
    }
}

impl Host {
    /// Passes a message to its replica. Returns whether the replica has anything to do now. Most acknowledgements
    /// change nothing, because a majority has acknowledged the same entries already, or has yet to.
    fn take_message(&mut self, now: Instant, speaker: Speaker, slot: Slot, message: &Message<'_>) -> bool {
        if !self.takes_entries(message) {
            return false;
        }
        let group = &mut self.groups[slot];
        if let Some(tracer) = &self.cx.tracer {
            tracer.note_message(&group.raft, speaker.from.node, message);
        }
        if let Err(error) = group.raft.handle_message(now, speaker.from, *message) {
            self.cx.counters.messages_refused += 1;
            self.log_rejected(now, speaker.from.node, message.group, error);
            return false;
        }
        let quiet = matches!(message.body, Body::AppendAccepted { .. }) && !group.has_output();
        if group.is_witness {
            self.answer_as_witness(speaker, message);
        }
        self.learn_from(speaker, message.group);
        if quiet {
            self.evict_applied(slot);
            self.groups.count_log_bytes(slot);
        }
        !quiet
    }

    /// Some errors cannot occur within one history of a group, and an operator has to see them.
    #[cold]
    fn log_rejected(&mut self, now: Instant, node: NodeId, group: GroupId, error: MessageError) {
        let is_fork = matches!(error, MessageError::ContradictsCommitted { .. } | MessageError::SecondLeader { .. });
        if is_fork && self.cx.complaints.is_new(now, &format!("group {group} has forked on node {node}")) {
            tracing::error!(
                %node, %group, %error,
                "the log of another node contradicts this replica; if the membership was forced on more than one \
                 node, keep one of the replicas and remove the others"
            );
        } else {
            tracing::debug!(%node, %group, %error, "message rejected");
        }
    }

    /// Whether there is room for the entries of a message, if it has any. A refused append is not answered, so the
    /// leader's window stays full and its own limit then refuses proposals. No entry is too large: the log makes a
    /// longer segment for one that needs it.
    fn takes_entries(&mut self, message: &Message<'_>) -> bool {
        let Body::Append { entries: (left, right), .. } = message.body else { return true };
        if left.is_empty() && right.is_empty() {
            return true;
        }
        if self.log.wal.is_full() || self.groups.log_bytes > self.cx.config.follower_log_bytes_max() {
            self.cx.counters.appends_refused += 1;
            return false;
        }
        true
    }
}
