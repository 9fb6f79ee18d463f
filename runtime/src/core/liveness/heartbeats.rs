//! Coalesced heartbeats. In each interval, a core sends one heartbeat to each peer core on behalf of all its groups, and each
//! heartbeat acknowledges the peer's last one. This file owns the pairings in which cores exchange heartbeats. `coalescing`
//! decides which groups they cover. See docs/internals/heartbeats.md for the safety argument.
//!
//! A pairing spans the message connections between this core and a peer's core, and the connections over which the two nodes
//! exchange heartbeats (`multiplexing`). Each side chooses its own id for the pairing, and picks a new id whenever it ends the
//! pairing. Frames with other ids are ignored. Ids and sequence numbers only increase, so late frames can be recognised.

use super::coalescing::FollowerLag;
use super::digests::Digests;
use super::idling::IDLE_BATCH;
use super::notices::Notices;
use super::{Heartbeats, Liveness};
use crate::core::group::prefetch::PREFETCH_MAX;
use crate::core::ids::{CoreId, LinkId, Row};
use crate::core::transport::accepted::{Received, RemoteCore};
use crate::core::transport::error::LinkError;
use crate::request::Unknown;
use crate::wire::{Bucket, CoalescedGroup, CoreHeartbeat, DrainLevel, Frame, FrameKind, HeartbeatPart, NoticeHead};
use raftyard_raft::{GroupId, Instant, Member, NodeId, Role, Sender, Settings};
use std::time::Duration;

/// Maximum number of revocations that a peer has not acknowledged. Above it the pairing ends, which revokes all its groups. The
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
/// Up to this number of pairings, comparing each of them is faster than hashing.
const COMPARED_PAIRINGS_MAX: usize = 4;

/// The state of the heartbeat pairing with one peer core.
#[derive(Debug)]
pub(in crate::core) struct HeartbeatPairing {
    pub(in crate::core) node: NodeId,
    pub(in crate::core) core: CoreId,
    /// This core's id for the pairing.
    own: u64,
    /// The peer's id for the pairing, and the connection on which that id arrived.
    peer: u64,
    link: Option<LinkId>,
    /// The peer has confirmed `own`, so requests that are sent now belong to this pairing.
    pub(super) up: bool,
    /// Whether coalescing was requested or accepted for any group during this pairing.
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
    /// Whether the pairing is in [`Heartbeats::unanswered`].
    is_unanswered: bool,
    pub(super) digests: Digests,
    pub(super) notices: Notices,
    /// The peer process that the pairing is with.
    boot: u64,
    /// The peer core's reason for avoiding leadership, and when that information expires.
    drain_level: (DrainLevel, Instant),
    /// The nodes that can write, according to the same report. The peer lists them only while this core's disk is full.
    writers: Vec<NodeId>,
}

impl Heartbeats {
    #[inline]
    pub(super) fn find(&self, node: NodeId, core: CoreId) -> Option<usize> {
        if self.pairings.len() > COMPARED_PAIRINGS_MAX {
            return self.find_by_hash(node, core);
        }

        self.pairings.iter().position(|pairing| pairing.node == node && pairing.core == core)
    }

    #[inline(never)]
    fn find_by_hash(&self, node: NodeId, core: CoreId) -> Option<usize> {
        self.by_core.get(&(node, core)).copied()
    }

    /// Makes the end of this turn visit a pairing.
    fn queue_response(&mut self, pairing_index: usize) {
        if !std::mem::replace(&mut self.pairings[pairing_index].is_unanswered, true) {
            self.unanswered.push(pairing_index);
        }
    }

    fn find_or_begin(&mut self, now: Instant, node: NodeId, core: CoreId) -> usize {
        self.find(node, core).unwrap_or_else(|| {
            let own = self.next_number();
            self.by_core.insert((node, core), self.pairings.len());
            self.pairings.push(HeartbeatPairing {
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
                is_unanswered: false,
                digests: Digests::default(),
                notices: Notices::default(),
                boot: 0,
                drain_level: Default::default(),
                writers: Vec::new(),
            });
            self.pairings.len() - 1
        })
    }
}

impl HeartbeatPairing {
    /// This core's id for the pairing, and the peer's id.
    pub(super) const fn ids(&self) -> (u64, u64) {
        (self.own, self.peer)
    }

    /// Builds the body of a frame. A heartbeat has to list all revoked groups, because it acknowledges the peer's
    /// heartbeats for all others.
    fn compose(&self, spoken: u64, groups: Vec<CoalescedGroup>, buckets: Vec<Bucket>) -> CoreHeartbeat {
        let HeartbeatPairing { own, peer: heard, sent, peer_sent: answered, taken, .. } = *self;
        CoreHeartbeat { own, heard, sent, answered, taken, spoken, same: self.digests.same, groups, buckets }
    }

    /// How long the pairing has lasted without interruption. Zero unless heartbeats arrive in both directions.
    pub(in crate::core) fn uninterrupted_duration(&self, now: Instant, settings: &Settings) -> Duration {
        let heard = now.since(self.heard.min(self.acked)) < settings.election_timeout_min;
        if self.up && heard { now.since(self.began) } else { Duration::ZERO }
    }

    /// The peer core's reason for avoiding leadership, if it reported one recently.
    pub(in crate::core) fn drain_level(&self, now: Instant) -> DrainLevel {
        let (drain_level, until) = self.drain_level;
        if now < until { drain_level } else { DrainLevel::Willing }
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
    /// Sends individual heartbeats for active groups, and builds a coalesced heartbeat for each pairing. Returns the coalesced
    /// heartbeats for [`submit_heartbeats`](Liveness::submit_heartbeats). Returns `None` if this core cannot write to its log, in
    /// which case its leaders have resigned.
    pub(in crate::core) fn begin_interval(&mut self, now: Instant) -> Option<Vec<HeartbeatPart>> {
        self.heartbeats.unmultiplexed += 1;
        self.heartbeats.intervals += 1;
        self.schedule_overdue();
        let submitted = self.is_multiplexed();
        for pairing_index in 0..self.heartbeats.pairings.len() {
            let pairing = &self.heartbeats.pairings[pairing_index];
            if pairing.is_silent(now, &self.cx.settings) || (pairing.used && !submitted) {
                self.end_pairing(pairing_index);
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
            let pairing_index = self.heartbeats.find_or_begin(now, node, core);
            if self.heartbeats.pairings[pairing_index].revocations.len() > REVOCATIONS_MAX {
                self.end_pairing(pairing_index);
            }
            let sent_bytes = self.links.sent_to(node, core);
            let compared = self.audit(now, pairing_index);
            let pairing = &mut self.heartbeats.pairings[pairing_index];
            pairing.sent = now;
            let heartbeat = pairing.compose(sent_bytes, pairing.revocations.clone(), compared.into_iter().collect());
            parts.push(HeartbeatPart { node, from: self.cx.config.core, to: core, beat: heartbeat });
        }
        Some(parts)
    }

    /// Sends individual heartbeats for the groups that need them.
    fn heartbeat_active(&mut self, now: Instant, submitted: bool) {
        let (mut sent, patience) = (0, self.patience());
        let individual_max = if submitted && self.expects_recoalescing(now) { 0 } else { INDIVIDUAL_MAX };
        for _ in 0..self.heartbeats.active.len() {
            let late = |(since, _): &mut (Instant, Row)| sent < individual_max || now.since(*since) >= patience;
            let Some((_, row)) = self.heartbeats.active.pop_front_if(late) else { break };
            sent += usize::from(self.heartbeat_group(now, row));
        }
    }

    /// Sends the coalescing requests that are queued in a pairing.
    pub(super) fn send_requests(&mut self, pairing_index: usize) {
        let queued = &mut self.heartbeats.pairings[pairing_index].requests_to_send;
        if !queued.is_empty() {
            // The next check probably needs as many requests, so this saves growing the list in steps.
            let requests = std::mem::replace(queued, Vec::with_capacity(queued.len().min(2 * IDLE_BATCH)));
            self.send_in_pairing(pairing_index, FrameKind::CoalesceRequest, requests, Vec::new(), &[]);
        }
    }

    /// Sends a coalescing request or response, in order with Raft messages. A response also lists the groups for which this node
    /// is a witness.
    pub(super) fn send_in_pairing(
        &mut self,
        pairing_index: usize,
        kind: FrameKind,
        groups: Vec<CoalescedGroup>,
        buckets: Vec<Bucket>,
        witnessed: &[GroupId],
    ) {
        let pairing = &self.heartbeats.pairings[pairing_index];
        let (node, core) = (pairing.node, pairing.core);
        let witnessed: Vec<u8> = witnessed.iter().flat_map(|group| group.0.to_le_bytes()).collect();
        let body = pairing.compose(self.links.sent_to(node, core), groups, buckets).encode();
        self.links.send_to_core(node, core, kind, &witnessed, &body);
    }

    /// The longest time that a leader may wait between heartbeats to followers that are not coalesced.
    fn patience(&self) -> Duration {
        self.cx.settings.election_timeout_min / 4
    }

    /// Returns whether the group needed an individual heartbeat.
    pub(super) fn heartbeat_group(&mut self, now: Instant, row: Row) -> bool {
        self.unlist(row);
        let replica = &self.replicas[row];
        if !replica.runs() {
            return false;
        }
        let (leads, waits) = (replica.raft.role() == Role::Leader, replica.raft.is_waiting());
        let mut behind = if leads && !self.announce_commit(row) { self.behind(row) } else { FollowerLag::Nothing };
        if behind == FollowerLag::Entries {
            // An acknowledged heartbeat may complete the operation that made the group active, such as a read.
            self.heartbeats.sync_heartbeats(self.cx, self.replicas, &self.links, row);
            behind = if self.announce_commit(row) { FollowerLag::Nothing } else { self.behind(row) };
        }
        if behind != FollowerLag::Nothing {
            self.request_coalescing(row);
        }
        let replica = &self.replicas[row];
        // A new leader's voters already know it, and a follower treats a coalescing request as a heartbeat. But the leader needs
        // responses to individual heartbeats to confirm that it has a quorum.
        let silent = now.since(replica.raft.round().max(replica.leading().since)) >= self.patience();
        let needs_heartbeat = match behind {
            FollowerLag::Entries => !replica.raft.waits_for_bulk() || self.is_due_on_slow_link(row, silent),
            FollowerLag::Coalescing => silent,
            FollowerLag::Nothing | FollowerLag::CommitIndex => false,
        };
        if needs_heartbeat {
            self.replicas[row].raft.unlock(self.heartbeats.key).send_heartbeats(now);
        }
        if needs_heartbeat || (waits && self.replicas[row].raft.unlock(self.heartbeats.key).repeat_requests()) {
            self.heartbeats.mark_dirty(self.cx, self.replicas, &self.links, row);
        } else if waits || behind != FollowerLag::Nothing {
            self.heartbeats.queue_for_heartbeat(self.cx, self.replicas, row);
        } else {
            self.note_idle(row);
        }
        needs_heartbeat
    }

    /// Whether a leader whose appends wait for a bulk connection sends individual heartbeats in this interval. The heartbeats of a
    /// thousand such groups would take much of a slow link, and coalesced followers need them only to detect a lost append.
    fn is_due_on_slow_link(&self, row: Row, is_silent: bool) -> bool {
        let replica = &self.replicas[row];
        let is_uncovered = |(index, member): (usize, &Member)| {
            replica.coalescing().agreed & 1 << index == 0
                && member.replica != replica.raft.replica()
                && self.links.reaches(member.node, replica.raft.group())
        };
        (self.heartbeats.intervals + u64::from(row)).is_multiple_of(BULK_INTERVALS)
            || is_silent && replica.raft.configuration().members().iter().enumerate().any(is_uncovered)
    }

    /// Whether a pairing is up and can queue another coalescing request.
    pub(super) fn may_request(&self, pairing_index: usize) -> bool {
        let pairing = &self.heartbeats.pairings[pairing_index];
        pairing.up && pairing.requests_to_send.len() < REQUESTS_MAX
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
            let pairing_index = self.heartbeats.find_or_begin(now, from.node, core);
            if self.is_current(pairing_index, link, from, heartbeat.own)
                && heartbeat.heard == self.heartbeats.pairings[pairing_index].own
            {
                let pairing = &mut self.heartbeats.pairings[pairing_index];
                if !std::mem::replace(&mut pairing.up, true) {
                    pairing.notices.is_enabled = !self.cx.forces_fallbacks;
                }
                self.apply_heartbeat(now, pairing_index, heartbeat);
                self.heartbeats.queue_response(pairing_index);
            }
        }
    }

    /// Handles a coalescing request or response. Frames from an earlier pairing are ignored.
    pub(in crate::core) fn handle_coalescing(
        &mut self,
        now: Instant,
        remote: RemoteCore,
        frame: &Frame<'_>,
    ) -> Result<(), LinkError> {
        if let Some(head) = NoticeHead::read(frame) {
            return self.handle_notices(remote, head, frame);
        }
        let CoreHeartbeat { own, heard, groups, buckets, .. } = CoreHeartbeat::read(frame.body)?;
        if frame.kind == FrameKind::CoalesceAnswer {
            self.note_witnessed(remote.from.node, frame.payload);
        }
        let Some(pairing_index) = self.heartbeats.find(remote.from.node, remote.core) else { return Ok(()) };
        let pairing = &mut self.heartbeats.pairings[pairing_index];
        if let (FrameKind::CoalesceRequest, Some(drain_level)) = (frame.kind, DrainLevel::read(frame.payload)) {
            pairing.drain_level = (drain_level, now.after(self.cx.settings.election_timeout_min));
            pairing.writers = DrainLevel::read_writers(frame.payload).collect();
        }
        if (own, heard) != (pairing.peer, pairing.own) {
            return Ok(());
        }
        if frame.kind == FrameKind::CoalesceRequest {
            // The response is sent at the end of the turn, after all inputs. The peer repeats any requests that are dropped here.
            let room = REQUESTS_MAX.saturating_sub(pairing.requests_received.len());
            let heard = pairing.requests_received.len();
            pairing.requests_received.extend(groups.into_iter().take(room));
            pairing.digests.receive_buckets(buckets);
            self.heartbeats.queue_response(pairing_index);
            for at in heard..self.heartbeats.pairings[pairing_index].requests_received.len() {
                if (at - heard).is_multiple_of(PREFETCH_MAX) {
                    self.replicas.prefetch_groups(
                        self.heartbeats.pairings[pairing_index].requests_received[at..]
                            .iter()
                            .map(|request| request.group),
                    );
                }
                let request = self.heartbeats.pairings[pairing_index].requests_received[at];
                self.receive_request(pairing_index, &request);
            }
        } else {
            for some in groups.chunks(PREFETCH_MAX) {
                self.replicas.prefetch_inline_state(some.iter().map(|answer| answer.group));
                some.iter().for_each(|answer| self.handle_coalesced(now, pairing_index, answer));
            }
            self.handle_buckets(now, pairing_index, buckets);
        }
        Ok(())
    }

    /// Whether a heartbeat belongs to the peer's current pairing. A heartbeat of a later pairing ends the current one.
    fn is_current(&mut self, pairing_index: usize, link: LinkId, from: Sender, peer: u64) -> bool {
        let pairing = &self.heartbeats.pairings[pairing_index];
        if pairing.link.is_some_and(|known| link < known) || (pairing.link == Some(link) && peer < pairing.peer) {
            return false;
        }
        if pairing.link == Some(link) && pairing.peer == peer {
            return true;
        }
        // The peer has ended the pairing on its side. If it uses a new connection, it may have restarted or missed frames on the
        // old connection. In that case this side picks a new id too.
        let (again, own) = (pairing.link == Some(link), pairing.own);
        let boot = self.links.peers.get(&from.node).map_or(0, |peer| peer.boot);
        self.end_pairing(pairing_index);
        let pairing = &mut self.heartbeats.pairings[pairing_index];
        if again {
            pairing.own = own;
        }
        (pairing.link, pairing.peer, pairing.keeps_promises) = (Some(link), peer, from.keeps_promises);
        if std::mem::replace(&mut pairing.boot, boot) != boot {
            pairing.digests.cancel_recoalescing();
        }
        (pairing.taken, pairing.peer_sent, pairing.missing) = (0, Instant(0), None);
        true
    }

    fn apply_heartbeat(&mut self, now: Instant, pairing_index: usize, heartbeat: CoreHeartbeat) {
        // Revocations first: the acknowledgement in this heartbeat doesn't count for revoked groups.
        for revocation in &heartbeat.groups {
            if revocation.number > self.heartbeats.pairings[pairing_index].taken {
                self.handle_revocation(pairing_index, revocation);
            }
        }
        let pairing = &mut self.heartbeats.pairings[pairing_index];
        let highest = heartbeat.groups.iter().map(|revocation| revocation.number).max().unwrap_or_default();
        pairing.taken = pairing.taken.max(highest);
        pairing.revocations.retain(|revocation| revocation.number > heartbeat.taken);
        if heartbeat.sent > pairing.peer_sent {
            if let Some(received) = self.links.received_from(pairing.node, pairing.core) {
                pairing.note_received(now, heartbeat.spoken, received);
            }
            pairing.heard_before = pairing.heard;
            (pairing.peer_sent, pairing.heard) = (heartbeat.sent, now);
            pairing.digests.apply_heartbeat(&heartbeat);
            self.heartbeats.generation += 1;
        }
        if heartbeat.answered > pairing.acked && heartbeat.answered <= pairing.sent {
            pairing.acked = heartbeat.answered;
            self.heartbeats.generation += 1;
        }
    }

    /// Responds to this turn's coalescing requests. Runs at the end of the turn, when the state of all replicas is known.
    pub(in crate::core) fn respond_to_requests(&mut self) {
        let stalled = self.is_stalled;
        while let Some(pairing_index) = self.heartbeats.unanswered.pop() {
            self.heartbeats.pairings[pairing_index].is_unanswered = false;

            let mut agreed = std::mem::take(&mut self.heartbeats.pairings[pairing_index].requests_received);
            let mut witnessed = Vec::new();
            agreed.retain(|request| {
                let row = if stalled { None } else { self.accept_request(pairing_index, request) };
                witnessed.extend(row.filter(|row| self.replicas[*row].is_witness()).map(|_| request.group));
                row.is_some()
            });
            if !agreed.is_empty() {
                self.send_in_pairing(pairing_index, FrameKind::CoalesceAnswer, agreed, Vec::new(), &witnessed);
            }
            self.exchange_digests(pairing_index, stalled);
        }
        self.send_witnessed();
    }

    /// Ends a pairing on this side and revokes all its groups. The peer notices by the new pairing id.
    pub(super) fn end_pairing(&mut self, pairing_index: usize) {
        self.end_pairings(self.heartbeats.pairings[pairing_index].node, Some(pairing_index));
    }

    /// Ends all pairings with a node, because messages to it may be lost.
    pub(in crate::core) fn end_pairings_with(&mut self, node: NodeId) {
        self.end_pairings(node, None);
    }

    /// Ends the pairing `only`, or all pairings with `node`. When a peer process exits, one connection per peer core closes, and
    /// this core sends no heartbeats while it handles those events. To keep that short, it scans its groups once for all
    /// pairings, and only if a pairing had coalesced groups.
    fn end_pairings(&mut self, node: NodeId, only: Option<usize>) {
        let ends = |pairing_index: usize, pairing: &HeartbeatPairing| {
            pairing.node == node && only.is_none_or(|only| only == pairing_index)
        };
        let pairings = self.heartbeats.pairings.iter().enumerate();
        let ending: Vec<usize> = pairings
            .filter(|(pairing_index, pairing)| ends(*pairing_index, pairing))
            .map(|(pairing_index, _)| pairing_index)
            .collect();
        if ending.iter().any(|&pairing_index| self.heartbeats.pairings[pairing_index].used) {
            for row in self.replicas.rows() {
                self.leave_pairings(row, node, only);
            }
        }
        for pairing_index in ending {
            let (own, now) = (self.heartbeats.next_number(), self.cx.now);
            let pairing = &mut self.heartbeats.pairings[pairing_index];
            self.cx.counters.sessions_ended += u64::from(pairing.used);
            pairing.digests.end(pairing.used);
            (pairing.own, pairing.began, pairing.up, pairing.used) = (own, now, false, false);
            (pairing.missing, pairing.stuck) = (None, None);
            pairing.notices = Notices::default();
            pairing.revocations.clear();
            pairing.requests_to_send.clear();
            pairing.requests_received.clear();
        }
    }

    /// Handles a closed connection. If the connection carried a peer's messages, the pairing with that peer ends.
    pub(in crate::core) fn handle_link_down(&mut self, link: LinkId) {
        let sender = self.links.message_sender(link);
        if let Some(pairing_index) = sender.and_then(|(node, core)| self.heartbeats.find(node, core)) {
            self.end_pairing(pairing_index);
        }
    }

    /// Makes all leaders on this core resign. Stopping heartbeats is not enough: every append, and every heartbeat round for a
    /// read, shows the followers that their leader is alive. A busy group would keep a leader that cannot commit.
    fn resign_all(&mut self) {
        for row in self.replicas.rows() {
            let raft = &self.replicas[row].raft;
            // A replica that forms a quorum alone has no follower that could take over.
            if !self.replicas[row].leads() || raft.is_alone() {
                continue;
            }
            self.heartbeats.sync_heartbeats(self.cx, self.replicas, &self.links, row);
            let replica = &mut self.replicas[row];
            if let Some(outgoing) = replica.raft.unlock(self.heartbeats.key).resign(self.cx.now) {
                self.links.send(outgoing.node, replica.identity(), &outgoing.message);
            }
            // The other replicas may still commit the pending proposals, but this replica cannot find out until its disk
            // recovers.
            replica.fail_proposals(Unknown::LeaderChanged, &mut self.cx.outputs);
            self.replicas.count_waiting(row);
            self.cx.counters.leaders_resigned += 1;
            self.heartbeats.mark_dirty(self.cx, self.replicas, &self.links, row);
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
        let pairing_index = heartbeats.find_or_begin(Instant(0), NodeId(2), CoreId(0));
        let pairing = &mut heartbeats.pairings[pairing_index];
        let mut receive = |at, sent_bytes, bytes, last_at| {
            pairing.heard_before = Instant(at - 1);
            pairing.note_received(Instant(at), sent_bytes, Received { bytes, at: Instant(last_at) });
            pairing.stuck
        };
        assert_eq!(receive(10, 40_000_000, 0, 10), None, "all of it is in flight");
        assert_eq!(receive(20, 40_001_000, 40_000_500, 20), None, "it arrives");
        assert_eq!(receive(30, 40_009_000, 40_000_500, 20), Some(Instant(30)), "the rest doesn't");
        assert_eq!(receive(40, 40_009_000, 40_000_500, 20), Some(Instant(30)));
        assert_eq!(receive(50, 40_010_000, 40_010_000, 50), None);
    }
}
