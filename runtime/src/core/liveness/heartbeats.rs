//! Coalesced heartbeats. In each interval, a core sends one heartbeat to each peer core on behalf of all its groups, and each
//! heartbeat acknowledges the peer's last one. This file owns the sessions in which cores exchange heartbeats. `coalescing`
//! decides which groups they cover. See docs/internals/heartbeats.md for the safety argument.
//!
//! A session spans the message connections between this core and a peer's core, and the connections over which the two nodes
//! exchange heartbeats (`multiplexing`). Each side chooses its own id for the session, and picks a new id whenever it ends the
//! session. Frames with other ids are ignored. Ids and sequence numbers only increase, so late frames can be recognised.

use super::coalescing::FollowerLag;
use super::digests::Digests;
use super::idling::IDLE_BATCH;
use super::notices::Notices;
use super::{Heartbeats, Liveness};
use crate::core::group::prefetch::PREFETCH_MAX;
use crate::core::ids::{CoreId, LinkId, Slot};
use crate::core::transport::accepted::{Received, RemoteCore};
use crate::core::transport::error::LinkError;
use crate::request::Unknown;
use crate::wire::{
    Bucket, CoalescedGroup, CoreHeartbeat, DrainLevel, Frame, FrameKind, HeartbeatPart, NOTICES_VERSION, NoticeHead,
};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, Instant, Member, NodeId, Role, Sender, Settings};
use std::time::Duration;

/// Maximum number of revocations that a peer has not acknowledged. Above it the session ends, which revokes all its groups. The
/// limit is high enough that a few thousand simultaneous leader changes do not reach it.
const REVOCATIONS_MAX: usize = 1 << 16;
/// Maximum number of coalescing requests that are queued for, or from, one peer core.
const REQUESTS_MAX: usize = 1 << 14;
/// Maximum number of groups that get individual heartbeats per interval. Groups that have waited for [`Liveness::patience`] are
/// exempt. After a restart or a failure, sending heartbeats for all groups at once would delay the coalesced heartbeats until
/// peers consider this core dead.
const INDIVIDUAL_MAX: usize = 4096;
/// A group whose appends wait for a bulk connection sends individual heartbeats in only one of this many intervals.
const BULK_INTERVALS: u64 = 10;

/// The state of the heartbeat session with one peer core.
#[derive(Debug)]
pub(in crate::core) struct HeartbeatSession {
    pub(in crate::core) node: NodeId,
    pub(in crate::core) core: CoreId,
    /// This core's id for the session.
    own: u64,
    /// The peer's id for the session, and the connection on which that id arrived.
    peer: u64,
    link: Option<LinkId>,
    /// The peer has confirmed `own`, so requests that are sent now belong to this session.
    pub(super) up: bool,
    /// Whether coalescing was requested or accepted for any group during this session.
    pub(super) used: bool,
    pub(super) keeps_promises: bool,
    pub(super) began: Instant,
    /// When the last heartbeat was sent, and when the last acknowledged one was.
    sent: Instant,
    pub(super) acked: Instant,
    /// When the peer's last heartbeat was received, and when it was sent by the peer's clock.
    pub(in crate::core) heard: Instant,
    peer_sent: Instant,
    /// When the heartbeat before that was received.
    heard_before: Instant,
    /// How many bytes of the peer's messages were in flight when messages were last received. If more are missing and
    /// none arrive, the connection for messages is blocked.
    missing: Option<u64>,
    /// The time since which more than `missing` bytes have been outstanding.
    stuck: Option<Instant>,
    /// The highest number of a revocation that was received from the peer.
    pub(super) taken: u64,
    /// Groups that this core has revoked, until the peer acknowledges that.
    pub(super) revocations: Vec<CoalescedGroup>,
    /// Coalescing requests to be sent with the next check for idle groups.
    pub(super) requests_to_send: Vec<CoalescedGroup>,
    /// Coalescing requests that were received in this turn.
    requests_received: Vec<CoalescedGroup>,
    pub(super) digests: Digests,
    pub(super) notices: Notices,
    /// The peer process that the session is with.
    boot: u64,
    /// The peer core's reason for avoiding leadership, and when that information expires.
    drain_level: (DrainLevel, Instant),
    /// The nodes that can write, according to the same report. The peer lists them only while this core's disk is full.
    writers: Vec<NodeId>,
}

impl Heartbeats {
    pub(super) fn find(&self, node: NodeId, core: CoreId) -> Option<usize> {
        self.sessions.iter().position(|session| session.node == node && session.core == core)
    }

    fn find_or_begin(&mut self, now: Instant, node: NodeId, core: CoreId) -> usize {
        self.find(node, core).unwrap_or_else(|| {
            let own = self.next_number();
            self.sessions.push(HeartbeatSession {
                node,
                core,
                own,
                peer: 0,
                link: None,
                up: false,
                used: false,
                keeps_promises: false,
                began: now,
                sent: Instant(0),
                acked: Instant(0),
                heard: Instant(0),
                peer_sent: Instant(0),
                heard_before: Instant(0),
                missing: None,
                stuck: None,
                taken: 0,
                revocations: Vec::new(),
                requests_to_send: Vec::new(),
                requests_received: Vec::new(),
                digests: Digests::default(),
                notices: Notices::default(),
                boot: 0,
                drain_level: Default::default(),
                writers: Vec::new(),
            });
            self.sessions.len() - 1
        })
    }
}

impl HeartbeatSession {
    /// This core's id for the session, and the peer's id.
    pub(super) const fn ids(&self) -> (u64, u64) {
        (self.own, self.peer)
    }

    /// Builds the body of a frame. A heartbeat has to list all revoked groups, because it acknowledges the peer's
    /// heartbeats for all others.
    fn compose(&self, spoken: u64, groups: Vec<CoalescedGroup>, buckets: Vec<Bucket>) -> CoreHeartbeat {
        let HeartbeatSession { own, peer: heard, sent, peer_sent: answered, taken, .. } = *self;
        CoreHeartbeat { own, heard, sent, answered, taken, spoken, same: self.digests.same, groups, buckets }
    }

    /// How long the session has lasted without interruption. Zero unless heartbeats arrive in both directions.
    pub(in crate::core) fn uninterrupted_duration(&self, now: Instant, settings: &Settings) -> Duration {
        let heard = now.since(self.heard.min(self.acked)) < settings.election_timeout_min;
        if self.up && heard { now.since(self.began) } else { Duration::ZERO }
    }

    /// The peer core's reason for avoiding leadership, if it reported one recently.
    pub(in crate::core) fn drain_level(&self, now: Instant) -> DrainLevel {
        let (drain_level, until) = self.drain_level;
        if now < until && !planted(Bug::HandedToDraining) { drain_level } else { DrainLevel::Willing }
    }

    /// Whether the peer core has recently reported that it is in contact with `node`, and that `node` can write.
    pub(super) fn reports_writer(&self, now: Instant, node: NodeId) -> bool {
        now < self.drain_level.1 && self.writers.contains(&node)
    }

    /// Whether groups rely on a peer that has been silent for so long that followers may elect another leader, or a
    /// leader has to check whether it still has a quorum.
    fn is_silent(&self, now: Instant, settings: &Settings) -> bool {
        let unheard = now.since(self.heard.max(self.began)) >= settings.election_timeout_min;
        let unanswered = now.since(self.acked.max(self.began)) >= settings.election_timeout_max;
        // Heartbeats and messages use different connections, so heartbeats may arrive while messages don't.
        let stuck = self.stuck.is_some_and(|since| now.since(since) >= settings.election_timeout_min);
        self.used && (unheard || unanswered || stuck)
    }

    /// Checks whether the messages that the peer has sent are arriving.
    fn note_received(&mut self, now: Instant, sent_bytes: u64, received: Received) {
        let missing = sent_bytes.saturating_sub(received.bytes);
        let known = self.missing.get_or_insert(missing);
        // Messages that left together with the previous heartbeat are counted only in this one, but may have arrived
        // before it.
        if received.at >= self.heard_before {
            *known = missing;
        }
        self.stuck = (missing > *known).then(|| self.stuck.unwrap_or(now));
    }
}

impl Liveness<'_> {
    /// Sends individual heartbeats for active groups, and builds a coalesced heartbeat for each session. Returns the coalesced
    /// heartbeats for [`submit_heartbeats`](Liveness::submit_heartbeats). Returns `None` if this core cannot write to its log, in
    /// which case its leaders have resigned.
    pub(in crate::core) fn begin_interval(&mut self, now: Instant) -> Option<Vec<HeartbeatPart>> {
        self.heartbeats.unmultiplexed += 1;
        self.heartbeats.intervals += 1;
        self.schedule_overdue();
        let submitted = self.is_multiplexed();
        for session_index in 0..self.heartbeats.sessions.len() {
            let session = &self.heartbeats.sessions[session_index];
            if session.is_silent(now, &self.cx.settings) || (session.used && !submitted) {
                self.end_session(session_index);
            }
        }
        if self.is_stalled {
            // A core that can't write must not lead: its groups could commit nothing.
            self.resign_all();
            return None;
        }
        self.heartbeat_active(now, submitted);
        let mut parts = Vec::new();
        for (node, core) in self.links.up() {
            let session_index = self.heartbeats.find_or_begin(now, node, core);
            if self.heartbeats.sessions[session_index].revocations.len() > REVOCATIONS_MAX {
                self.end_session(session_index);
            }
            let sent_bytes = self.links.sent_to(node, core);
            let compared = self.audit(now, session_index);
            let session = &mut self.heartbeats.sessions[session_index];
            session.sent = now;
            let heartbeat = session.compose(sent_bytes, session.revocations.clone(), compared.into_iter().collect());
            parts.push(HeartbeatPart { node, from: self.cx.config.core, to: core, beat: heartbeat });
        }
        Some(parts)
    }

    /// Sends individual heartbeats for the groups that need them.
    fn heartbeat_active(&mut self, now: Instant, submitted: bool) {
        let (mut sent, patience) = (0, self.patience());
        let individual_max = if submitted && self.expects_recoalescing(now) { 0 } else { INDIVIDUAL_MAX };
        for _ in 0..self.heartbeats.active.len() {
            let late = |(since, _): &mut (Instant, Slot)| sent < individual_max || now.since(*since) >= patience;
            let Some((_, slot)) = self.heartbeats.active.pop_front_if(late) else { break };
            sent += usize::from(self.heartbeat_group(now, slot));
        }
    }

    /// Sends the coalescing requests that are queued in a session.
    pub(super) fn send_requests(&mut self, session_index: usize) {
        let queued = &mut self.heartbeats.sessions[session_index].requests_to_send;
        if !queued.is_empty() {
            // The next check probably needs as many requests, so this saves growing the list in steps.
            let requests = std::mem::replace(queued, Vec::with_capacity(queued.len().min(2 * IDLE_BATCH)));
            self.send_in_session(session_index, FrameKind::CoalesceRequest, requests, Vec::new(), &[]);
        }
    }

    /// Sends a coalescing request or response, in order with Raft messages. A response also lists the groups for which this node
    /// is a witness.
    pub(super) fn send_in_session(
        &mut self,
        session_index: usize,
        kind: FrameKind,
        groups: Vec<CoalescedGroup>,
        buckets: Vec<Bucket>,
        witnessed: &[GroupId],
    ) {
        let session = &self.heartbeats.sessions[session_index];
        let (node, core) = (session.node, session.core);
        let witnessed: Vec<u8> = witnessed.iter().flat_map(|group| group.0.to_le_bytes()).collect();
        let body = session.compose(self.links.sent_to(node, core), groups, buckets).encode();
        self.links.send_to_core(node, core, kind, &witnessed, &body);
    }

    /// The longest time that a leader may wait between heartbeats to followers that are not coalesced.
    fn patience(&self) -> Duration {
        self.cx.settings.election_timeout_min / 4
    }

    /// Returns whether the group needed an individual heartbeat.
    pub(super) fn heartbeat_group(&mut self, now: Instant, slot: Slot) -> bool {
        self.unlist(slot);
        let replica = &self.replicas[slot];
        if !replica.runs() {
            return false;
        }
        let (leads, waits) = (replica.raft.role() == Role::Leader, replica.raft.is_waiting());
        let mut behind = if leads && !self.announce_commit(slot) { self.behind(slot) } else { FollowerLag::Nothing };
        if behind == FollowerLag::Entries {
            // An acknowledged heartbeat may complete the operation that made the group active, such as a read.
            self.heartbeats.sync_heartbeats(self.cx, self.replicas, &self.links, slot);
            behind = if self.announce_commit(slot) { FollowerLag::Nothing } else { self.behind(slot) };
        }
        if behind != FollowerLag::Nothing {
            self.request_coalescing(slot);
        }
        let replica = &self.replicas[slot];
        // A new leader's voters already know it, and a follower treats a coalescing request as a heartbeat. But the leader needs
        // responses to individual heartbeats to confirm that it has a quorum.
        let silent = now.since(replica.raft.round().max(replica.leading().since)) >= self.patience();
        let needs_heartbeat = match behind {
            FollowerLag::Entries => !replica.raft.waits_for_bulk() || self.is_due_on_slow_link(slot, silent),
            FollowerLag::Coalescing => silent,
            FollowerLag::Nothing | FollowerLag::CommitIndex => false,
        };
        if needs_heartbeat {
            self.replicas[slot].raft.unlock(self.heartbeats.key).send_heartbeats(now);
        }
        if needs_heartbeat || (waits && self.replicas[slot].raft.unlock(self.heartbeats.key).repeat_requests()) {
            self.heartbeats.mark_dirty(self.cx, self.replicas, &self.links, slot);
        } else if waits || behind != FollowerLag::Nothing {
            self.heartbeats.queue_for_heartbeat(self.cx, self.replicas, slot);
        } else {
            self.note_idle(slot);
        }
        needs_heartbeat
    }

    /// Whether a leader whose appends wait for a bulk connection sends individual heartbeats in this interval. The heartbeats of a
    /// thousand such groups would take much of a slow link, and coalesced followers need them only to detect a lost append.
    fn is_due_on_slow_link(&self, slot: Slot, is_silent: bool) -> bool {
        let replica = &self.replicas[slot];
        let is_uncovered = |(index, member): (usize, &Member)| {
            replica.coalescing().agreed & 1 << index == 0
                && member.replica != replica.raft.replica()
                && self.links.reaches(member.node, replica.raft.group())
        };
        (self.heartbeats.intervals + u64::from(slot)).is_multiple_of(BULK_INTERVALS)
            || is_silent && replica.raft.configuration().members().iter().enumerate().any(is_uncovered)
    }

    /// Whether a session is up and can queue another coalescing request.
    pub(super) fn may_request(&self, session_index: usize) -> bool {
        let session = &self.heartbeats.sessions[session_index];
        session.up && session.requests_to_send.len() < REQUESTS_MAX
    }

    /// Handles the heartbeats of another node's cores, which this node's first core has received.
    pub(in crate::core) fn receive_heartbeats(
        &mut self,
        now: Instant,
        link: LinkId,
        from: Sender,
        parts: Vec<HeartbeatPart>,
    ) {
        for HeartbeatPart { from: core, beat: heartbeat, .. } in parts {
            if !self.links.receives_from(from.node, core) {
                // A core whose messages don't arrive counts as unreachable.
                continue;
            }
            let session_index = self.heartbeats.find_or_begin(now, from.node, core);
            if self.is_current(session_index, link, from, heartbeat.own)
                && heartbeat.heard == self.heartbeats.sessions[session_index].own
            {
                let session = &mut self.heartbeats.sessions[session_index];
                if !std::mem::replace(&mut session.up, true) {
                    session.notices.is_supported = self.links.supports(from.node, NOTICES_VERSION);
                }
                self.apply_heartbeat(now, session_index, heartbeat);
            }
        }
    }

    /// Handles a coalescing request or response. Frames from an earlier session are ignored.
    pub(in crate::core) fn handle_coalescing(
        &mut self,
        now: Instant,
        remote: RemoteCore,
        frame: &Frame<'_>,
    ) -> Result<(), LinkError> {
        if let Some(head) = NoticeHead::read(frame).filter(|_| self.links.uses(NOTICES_VERSION)) {
            return self.handle_notices(remote, head, frame);
        }
        let CoreHeartbeat { own, heard, groups, buckets, .. } = CoreHeartbeat::read(frame.body)?;
        if frame.kind == FrameKind::CoalesceAnswer {
            self.note_witnessed(remote.from.node, frame.payload);
        }
        let Some(session_index) = self.heartbeats.find(remote.from.node, remote.core) else { return Ok(()) };
        let session = &mut self.heartbeats.sessions[session_index];
        if let (FrameKind::CoalesceRequest, Some(drain_level)) = (frame.kind, DrainLevel::read(frame.payload)) {
            session.drain_level = (drain_level, now.after(self.cx.settings.election_timeout_min));
            session.writers = DrainLevel::read_writers(frame.payload).collect();
        }
        if (own, heard) != (session.peer, session.own) {
            return Ok(());
        }
        if frame.kind == FrameKind::CoalesceRequest {
            // The response is sent at the end of the turn, after all inputs. The peer repeats any requests that are dropped here.
            let room = REQUESTS_MAX.saturating_sub(session.requests_received.len());
            let heard = session.requests_received.len();
            session.requests_received.extend(groups.into_iter().take(room));
            session.digests.receive_buckets(buckets);
            for at in heard..self.heartbeats.sessions[session_index].requests_received.len() {
                if (at - heard).is_multiple_of(PREFETCH_MAX) {
                    self.replicas.prefetch_groups(
                        self.heartbeats.sessions[session_index].requests_received[at..]
                            .iter()
                            .map(|request| request.group),
                    );
                }
                let request = self.heartbeats.sessions[session_index].requests_received[at];
                self.receive_request(session_index, &request);
            }
        } else {
            for some in groups.chunks(PREFETCH_MAX) {
                self.replicas.prefetch_inline_state(some.iter().map(|answer| answer.group));
                some.iter().for_each(|answer| self.handle_coalesced(now, session_index, answer));
            }
            self.handle_buckets(now, session_index, buckets);
        }
        Ok(())
    }

    /// Whether a heartbeat belongs to the peer's current session. A heartbeat of a later session ends the current one.
    fn is_current(&mut self, session_index: usize, link: LinkId, from: Sender, peer: u64) -> bool {
        let session = &self.heartbeats.sessions[session_index];
        if session.link.is_some_and(|known| link < known) || (session.link == Some(link) && peer < session.peer) {
            return false;
        }
        if session.link == Some(link) && session.peer == peer {
            return true;
        }
        // The peer has ended the session on its side. If it uses a new connection, it may have restarted or missed frames on the
        // old connection. In that case this side picks a new id too.
        let (again, own) = (session.link == Some(link), session.own);
        let boot = self.links.peers.get(&from.node).map_or(0, |peer| peer.boot);
        self.end_session(session_index);
        let session = &mut self.heartbeats.sessions[session_index];
        if again {
            session.own = own;
        }
        (session.link, session.peer, session.keeps_promises) = (Some(link), peer, from.keeps_promises);
        if std::mem::replace(&mut session.boot, boot) != boot {
            session.digests.cancel_recoalescing();
        }
        (session.taken, session.peer_sent, session.missing) = (0, Instant(0), None);
        true
    }

    fn apply_heartbeat(&mut self, now: Instant, session_index: usize, heartbeat: CoreHeartbeat) {
        // Revocations first: the acknowledgement in this heartbeat doesn't count for revoked groups.
        for revocation in &heartbeat.groups {
            if revocation.number > self.heartbeats.sessions[session_index].taken {
                self.handle_revocation(session_index, revocation);
            }
        }
        let session = &mut self.heartbeats.sessions[session_index];
        let highest = heartbeat.groups.iter().map(|revocation| revocation.number).max().unwrap_or_default();
        session.taken = session.taken.max(highest);
        session.revocations.retain(|revocation| revocation.number > heartbeat.taken);
        if heartbeat.sent > session.peer_sent {
            if let Some(received) = self.links.received_from(session.node, session.core) {
                session.note_received(now, heartbeat.spoken, received);
            }
            session.heard_before = session.heard;
            (session.peer_sent, session.heard) = (heartbeat.sent, now);
            session.digests.apply_heartbeat(&heartbeat);
            self.heartbeats.generation += 1;
        }
        if heartbeat.answered > session.acked && heartbeat.answered <= session.sent {
            session.acked = heartbeat.answered;
            self.heartbeats.generation += 1;
        }
    }

    /// Responds to this turn's coalescing requests. Runs at the end of the turn, when the state of all replicas is known.
    pub(in crate::core) fn respond_to_requests(&mut self) {
        let stalled = self.is_stalled;
        for session_index in 0..self.heartbeats.sessions.len() {
            let mut agreed = std::mem::take(&mut self.heartbeats.sessions[session_index].requests_received);
            let mut witnessed = Vec::new();
            agreed.retain(|request| {
                let slot = if stalled { None } else { self.accept_request(session_index, request) };
                witnessed.extend(slot.filter(|slot| self.replicas[*slot].is_witness()).map(|_| request.group));
                slot.is_some()
            });
            if !agreed.is_empty() {
                self.send_in_session(session_index, FrameKind::CoalesceAnswer, agreed, Vec::new(), &witnessed);
            }
            self.exchange_digests(session_index, stalled);
        }
        self.send_witnessed();
    }

    /// Ends a session on this side and revokes all its groups. The peer notices by the new session id.
    pub(super) fn end_session(&mut self, session_index: usize) {
        self.end_sessions(self.heartbeats.sessions[session_index].node, Some(session_index));
    }

    /// Ends all sessions with a node, because messages to it may be lost.
    pub(in crate::core) fn end_sessions_with(&mut self, node: NodeId) {
        self.end_sessions(node, None);
    }

    /// Ends the session `only`, or all sessions with `node`. When a peer process exits, one connection per peer core closes, and
    /// this core sends no heartbeats while it handles those events. To keep that short, it scans its groups once for all
    /// sessions, and only if a session had coalesced groups.
    fn end_sessions(&mut self, node: NodeId, only: Option<usize>) {
        let ends = |session_index: usize, session: &HeartbeatSession| {
            session.node == node && only.is_none_or(|only| only == session_index)
        };
        let sessions = self.heartbeats.sessions.iter().enumerate();
        let ending: Vec<usize> = sessions
            .filter(|(session_index, session)| ends(*session_index, session))
            .map(|(session_index, _)| session_index)
            .collect();
        if ending.iter().any(|&session_index| self.heartbeats.sessions[session_index].used) {
            for slot in self.replicas.slots() {
                self.leave_sessions(slot, node, only);
            }
        }
        for session_index in ending {
            let (own, now) = (self.heartbeats.next_number(), self.cx.now);
            let session = &mut self.heartbeats.sessions[session_index];
            self.cx.counters.sessions_ended += u64::from(session.used);
            session.digests.end(session.used);
            (session.own, session.began, session.up, session.used) = (own, now, false, false);
            (session.missing, session.stuck) = (None, None);
            session.notices = Notices::default();
            session.revocations.clear();
            session.requests_to_send.clear();
            session.requests_received.clear();
        }
    }

    /// Handles a closed connection. If the connection carried a peer's messages, the session with that peer ends.
    pub(in crate::core) fn handle_link_down(&mut self, link: LinkId) {
        let sender = self.links.message_sender(link);
        if let Some(session_index) = sender.and_then(|(node, core)| self.heartbeats.find(node, core)) {
            self.end_session(session_index);
        }
    }

    /// Makes all leaders on this core resign. Stopping heartbeats is not enough: every append, and every heartbeat round for a
    /// read, shows the followers that their leader is alive. A busy group would keep a leader that cannot commit.
    fn resign_all(&mut self) {
        for slot in self.replicas.slots() {
            let raft = &self.replicas[slot].raft;
            // A replica that forms a quorum alone has no follower that could take over.
            if !self.replicas[slot].leads() || raft.is_alone() {
                continue;
            }
            self.heartbeats.sync_heartbeats(self.cx, self.replicas, &self.links, slot);
            let replica = &mut self.replicas[slot];
            if let Some(outgoing) = replica.raft.unlock(self.heartbeats.key).resign(self.cx.now) {
                self.links.send(outgoing.node, replica.identity(), &outgoing.message);
            }
            // The other replicas may still commit the pending proposals, but this replica cannot find out until its disk
            // recovers.
            replica.fail_proposals(Unknown::LeaderChanged, &mut self.cx.outputs);
            self.replicas.count_waiting(slot);
            self.cx.counters.leaders_resigned += 1;
            self.heartbeats.mark_dirty(self.cx, self.replicas, &self.links, slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::group::ReplicaTable;

    #[test]
    fn a_blocked_connection_is_noticed_after_a_burst() {
        let mut heartbeats = Heartbeats::new(1, ReplicaTable::with_capacity(0).1);
        let session_index = heartbeats.find_or_begin(Instant(0), NodeId(2), CoreId(0));
        let session = &mut heartbeats.sessions[session_index];
        let mut receive = |at, sent_bytes, bytes, last_at| {
            session.heard_before = Instant(at - 1);
            session.note_received(Instant(at), sent_bytes, Received { bytes, at: Instant(last_at) });
            session.stuck
        };
        assert_eq!(receive(10, 40_000_000, 0, 10), None, "all of it is in flight");
        assert_eq!(receive(20, 40_001_000, 40_000_500, 20), None, "it arrives");
        assert_eq!(receive(30, 40_009_000, 40_000_500, 20), Some(Instant(30)), "the rest doesn't");
        assert_eq!(receive(40, 40_009_000, 40_000_500, 20), Some(Instant(30)));
        assert_eq!(receive(50, 40_010_000, 40_010_000, 50), None);
    }
}
