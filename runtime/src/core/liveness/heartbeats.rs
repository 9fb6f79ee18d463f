//! Coalesced heartbeats: in each interval a core sends one heartbeat to each peer core, for all its groups at once, and
//! each heartbeat acknowledges the peer's last one. This file owns the sessions in which cores exchange them;
//! `coalescing` decides which groups they stand for. The argument, rule by rule: docs/internals/heartbeats.md.
//!
//! A session consists of the connections for messages between this core and a peer's core, and of those over which the
//! two nodes exchange heartbeats (`multiplexing`). Each side identifies it by an id of its own, and takes a new id
//! whenever it ends the session. Frames that carry other ids are ignored. Ids and numbers only rise, so a late frame is
//! recognised as late.

use super::coalescing::Behind;
use super::digests::Digests;
use crate::core::context::Phase;
use crate::core::group::deadlines::Slot;
use crate::core::group::notes::Listed;
use crate::core::host::Host;
use crate::core::peers::LogGrowth;
use crate::core::port::{CoreId, LinkId};
use crate::core::transport::links::{LinkError, Received, Speaker};
use crate::mail::Unknown;
use crate::wire::{Bucket, CoalescedGroup, CoreHeartbeat, Frame, FrameKind, HeartbeatPart, Reluctance};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, Instant, NodeId, Role, Sender, Settings};
use raftyard_storage::wal::BatchSeq;
use rustc_hash::FxHashSet;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Released groups that a peer has not acknowledged. With more of them the session ends, which releases all its groups.
/// The limit is so high that a few thousand groups that change their leaders at once don't cause that.
const RELEASES_MAX: usize = 1 << 16;
/// Coalescing requests that a peer is sent in one interval.
const REQUESTS_MAX: usize = 1 << 14;
/// How often per interval the core checks for groups that may have become idle.
const IDLE_CHECKS: u32 = 8;
/// Groups that get individual heartbeats in one interval, unless a group has waited for [`Host::patience`]. Heartbeats
/// for all groups at once, after a start or a failure, would delay the cores' own heartbeats until peers take this core
/// for dead.
const INDIVIDUAL_MAX: usize = 4096;

/// What two cores know of each other.
#[derive(Debug)]
pub(in crate::core) struct Session {
    pub(in crate::core) node: NodeId,
    pub(super) core: CoreId,
    /// This core's id for the session.
    own: u64,
    /// The peer's id for it, and the connection over which that came.
    peer: u64,
    link: Option<LinkId>,
    /// The peer has confirmed `own`, so requests that are sent now belong to this session.
    pub(super) up: bool,
    /// Coalescing was requested or agreed for some group since the session began.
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
    /// Since when more than that are missing.
    stuck: Option<Instant>,
    /// The highest number of a release that was received from the peer.
    pub(super) taken: u64,
    /// Groups that this core has released, until the peer acknowledges that.
    pub(super) releases: Vec<CoalescedGroup>,
    /// Coalescing requests to be sent with the next check for idle groups.
    pub(super) requests_to_send: Vec<CoalescedGroup>,
    /// Coalescing requests that were received in this turn.
    requests_received: Vec<CoalescedGroup>,
    pub(super) digests: Digests,
    /// The peer process that the session is with.
    boot: u64,
    /// Why the peer's core would rather not lead, and until when that is believed.
    reluctance: (Reluctance, Instant),
}

/// The coalesced heartbeats of a core.
#[derive(Debug, Default)]
pub(in crate::core) struct Heartbeats {
    pub(in crate::core) sessions: Vec<Session>,
    /// When the next ones are due.
    pub(in crate::core) next: Instant,
    /// On the first core: the heartbeats that the node's next frames will carry. Each core submits one list an
    /// interval.
    pub(super) submitted: Vec<HeartbeatPart>,
    /// The last session id or number that was given out.
    pub(super) number: u64,
    /// Rises with every heartbeat and acknowledgement that is received. A replica that was synced at a lower value is
    /// out of date.
    pub(super) news: u64,
    /// Groups to check with the next heartbeat, each at most once, and since when they wait.
    pub(super) active: VecDeque<(Instant, Slot)>,
    /// Coalesced groups to check once they may be idle, each at most once. A group that moves to `active` leaves a
    /// stale entry here.
    pub(super) idling: VecDeque<(Instant, Slot)>,
    /// When these are checked next, if there is a turn then.
    idle_at: Instant,
    /// The last batch that the log released, and when the log last made progress or had nothing to write.
    progress: (BatchSeq, Instant),
    /// Intervals since the first core, which sends this core's heartbeats, last showed that it is alive.
    pub(super) unmultiplexed: u32,
    pub(in crate::core) growth: LogGrowth,
    /// Replicas to which a redirect was followed since the last heartbeat. At most `FOLLOWED_UP_MAX`.
    pub(in crate::core) followed_up: FxHashSet<(NodeId, GroupId)>,
    /// Groups of which this node is a witness, by the leader's core that is to learn that. Emptied in each turn.
    pub(super) witnessed: BTreeMap<(NodeId, CoreId), Vec<GroupId>>,
}

impl Heartbeats {
    /// Starts numbering at a random point, so that nothing sent by an earlier process of this node matches.
    pub(in crate::core) fn new(boot: u64, now: Instant) -> Heartbeats {
        Heartbeats { next: now, number: boot >> 1, ..Heartbeats::default() }
    }

    pub(super) fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    pub(in crate::core) fn find(&self, node: NodeId, core: CoreId) -> Option<usize> {
        self.sessions.iter().position(|session| session.node == node && session.core == core)
    }

    fn find_or_begin(&mut self, now: Instant, node: NodeId, core: CoreId) -> usize {
        self.find(node, core).unwrap_or_else(|| {
            let own = self.next_number();
            self.sessions.push(Session {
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
                releases: Vec::new(),
                requests_to_send: Vec::new(),
                requests_received: Vec::new(),
                digests: Digests::default(),
                boot: 0,
                reluctance: Default::default(),
            });
            self.sessions.len() - 1
        })
    }
}

impl Session {
    /// Builds the body of a frame. A heartbeat has to list all released groups, because it acknowledges the peer's
    /// heartbeats for all others.
    fn compose(&self, spoken: u64, groups: Vec<CoalescedGroup>, buckets: Vec<Bucket>) -> CoreHeartbeat {
        let Session { own, peer: heard, sent, peer_sent: answered, taken, .. } = *self;
        CoreHeartbeat { own, heard, sent, answered, taken, spoken, same: self.digests.same, groups, buckets }
    }

    /// For how long the session has lasted without a break. Zero unless heartbeats arrive in both directions.
    pub(in crate::core) fn lasts_for(&self, now: Instant, settings: &Settings) -> Duration {
        let heard = now.since(self.heard.min(self.acked)) < settings.election_timeout_min;
        if self.up && heard { now.since(self.began) } else { Duration::ZERO }
    }

    /// Whether the peer's core has said lately that it would rather not lead.
    pub(in crate::core) fn reluctance(&self, now: Instant) -> Reluctance {
        let (reluctance, until) = self.reluctance;
        if now < until && !planted(Bug::HandedToDraining) { reluctance } else { Reluctance::Willing }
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

    /// Checks whether the messages arrive that the peer has sent.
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

impl Host {
    /// Sends individual heartbeats for active groups, and a coalesced one in each session. Returns false if this core
    /// can't write; it has then given its leaderships away.
    pub(in crate::core) fn send_heartbeats(&mut self, now: Instant) -> bool {
        self.heartbeats.followed_up.clear();
        self.heartbeats.unmultiplexed += 1;
        let submitted = self.is_multiplexed();
        for place in 0..self.heartbeats.sessions.len() {
            let session = &self.heartbeats.sessions[place];
            if session.is_silent(now, &self.cx.settings) || (session.used && !submitted) {
                self.end_session(place);
            }
        }
        if self.is_stalled(now) {
            // A core that can't write must not lead: its groups could commit nothing.
            self.resign_all();
            return false;
        }
        self.heartbeat_active(now, submitted);
        let mut parts = Vec::new();
        for (node, core) in self.links.up() {
            let place = self.heartbeats.find_or_begin(now, node, core);
            if self.heartbeats.sessions[place].releases.len() > RELEASES_MAX {
                self.end_session(place);
            }
            let sent_bytes = self.links.sent_to(node, core);
            let compared = self.audit(now, place);
            let session = &mut self.heartbeats.sessions[place];
            session.sent = now;
            let heartbeat = session.compose(sent_bytes, session.releases.clone(), compared.into_iter().collect());
            parts.push(HeartbeatPart { node, from: self.cx.config.core, to: core, beat: heartbeat });
        }
        self.submit_heartbeats(parts);
        true
    }

    /// Sends individual heartbeats for the groups that need them.
    fn heartbeat_active(&mut self, now: Instant, submitted: bool) {
        let (mut sent, patience) = (0, self.patience());
        let most = if submitted && self.expects_recoalescing(now) { 0 } else { INDIVIDUAL_MAX };
        for _ in 0..self.heartbeats.active.len() {
            let late = |(since, _): &mut (Instant, Slot)| sent < most || now.since(*since) >= patience;
            let Some((_, slot)) = self.heartbeats.active.pop_front_if(late) else { break };
            sent += usize::from(self.heartbeat_group(now, slot));
        }
    }

    /// Checks coalesced groups that nothing has happened to for an interval, and requests coalescing for those whose
    /// followers don't know the commit index yet. Runs several times per interval, so that no turn gets long. A group
    /// that is written to all the time needs no request: its next append carries the commit index.
    pub(in crate::core) fn idle_groups(&mut self) {
        let (now, interval) = (self.cx.now, self.cx.config.heartbeat_interval);
        // To a follower a coalescing request is as good as a heartbeat, so a core that can't write must send neither.
        if now < self.heartbeats.idle_at || self.is_stalled(now) {
            return;
        }
        self.heartbeats.idle_at = now.after(interval / IDLE_CHECKS);
        let is_quiet = |since: Instant| now.since(since) >= interval;
        for looked in 0..self.heartbeats.idling.len() {
            if looked % Self::PREFETCH_MAX == 0 {
                let next = self.heartbeats.idling.iter().take_while(|(since, _)| is_quiet(*since));
                self.prefetch(next.map(|(_, slot)| *slot));
            }
            let next = self.heartbeats.idling.pop_front_if(|(since, _)| is_quiet(*since));
            let Some((_, slot)) = next else { break };
            if self.groups[slot].coalescing.listed == Listed::Later {
                self.heartbeat_group(now, slot);
            }
        }
        for place in 0..self.heartbeats.sessions.len() {
            let requests = std::mem::take(&mut self.heartbeats.sessions[place].requests_to_send);
            if !requests.is_empty() {
                self.send_in_session(place, FrameKind::CoalesceRequest, requests, Vec::new(), &[]);
            }
        }
    }

    /// Sends a coalescing request or answer, in order with the messages. An answer names the groups of which this node is a
    /// witness.
    pub(super) fn send_in_session(
        &mut self,
        place: usize,
        kind: FrameKind,
        groups: Vec<CoalescedGroup>,
        buckets: Vec<Bucket>,
        witnessed: &[GroupId],
    ) {
        let session = &self.heartbeats.sessions[place];
        let (node, core) = (session.node, session.core);
        let witnessed: Vec<u8> = witnessed.iter().flat_map(|group| group.0.to_le_bytes()).collect();
        let body = session.compose(self.links.sent_to(node, core), groups, buckets).encode();
        self.links.send_to_core(node, core, kind, &witnessed, &body);
    }

    /// How long a leader may send no heartbeat to followers that are not coalesced.
    fn patience(&self) -> Duration {
        self.cx.settings.election_timeout_min / 4
    }

    /// Returns whether the group needed an individual heartbeat.
    fn heartbeat_group(&mut self, now: Instant, slot: Slot) -> bool {
        let held = &mut self.groups[slot];
        held.coalescing.listed = Listed::No;
        if !held.runs() {
            return false;
        }
        let (leads, waits) = (held.raft.role() == Role::Leader, held.raft.is_waiting());
        let mut behind = if leads { self.behind(slot) } else { Behind::Nothing };
        if behind == Behind::Entries {
            // An acknowledged heartbeat may complete what the group was active for, such as a read.
            self.sync_heartbeats(slot);
            behind = self.behind(slot);
        }
        if behind != Behind::Nothing {
            self.request_coalescing(slot);
        }
        let held = &self.groups[slot];
        // A new leader is known to its voters, and a coalescing request counts as a heartbeat to its follower. But the
        // leader itself needs answers to its own heartbeats, to know that it has a quorum.
        let silent = now.since(held.raft.round().max(held.led.since)) >= self.patience();
        let needs_heartbeat = behind == Behind::Entries || (behind == Behind::Coalescing && silent);
        if needs_heartbeat {
            self.groups[slot].raft.send_heartbeats(now);
        }
        if needs_heartbeat || (waits && self.groups[slot].raft.remind()) {
            self.mark_dirty(slot);
        } else if waits || behind != Behind::Nothing {
            self.enlist(slot);
        } else {
            self.cx.counters.groups_settled += u64::from(leads);
        }
        needs_heartbeat
    }

    /// Whether a session has room for another coalescing request in this interval.
    pub(super) fn may_request(&self, place: usize) -> bool {
        let session = &self.heartbeats.sessions[place];
        session.up && session.requests_to_send.len() < REQUESTS_MAX
    }

    /// Handles the heartbeats of another node's cores, which this node's first core has received.
    pub(super) fn receive_heartbeats(&mut self, now: Instant, link: LinkId, from: Sender, parts: Vec<HeartbeatPart>) {
        for HeartbeatPart { from: core, beat: heartbeat, .. } in parts {
            if !self.links.receives_from(from.node, core) {
                // A core whose messages don't arrive counts as unreachable.
                continue;
            }
            let place = self.heartbeats.find_or_begin(now, from.node, core);
            if self.is_current(place, link, from, heartbeat.own)
                && heartbeat.heard == self.heartbeats.sessions[place].own
            {
                self.heartbeats.sessions[place].up = true;
                self.apply_heartbeat(now, place, heartbeat);
            }
        }
    }

    /// Handles a coalescing request or answer. One that belongs to an earlier session is ignored.
    pub(in crate::core) fn handle_coalescing(
        &mut self,
        now: Instant,
        speaker: Speaker,
        frame: &Frame<'_>,
    ) -> Result<(), LinkError> {
        let CoreHeartbeat { own, heard, groups, buckets, .. } = CoreHeartbeat::read(frame.body)?;
        if frame.kind == FrameKind::CoalesceAnswer {
            self.note_witnessed(speaker.from.node, frame.payload);
        }
        let Some(place) = self.heartbeats.find(speaker.from.node, speaker.core) else { return Ok(()) };
        let session = &mut self.heartbeats.sessions[place];
        if let (FrameKind::CoalesceRequest, Some(reluctance)) = (frame.kind, Reluctance::read(frame.payload)) {
            session.reluctance = (reluctance, now.after(self.cx.settings.election_timeout_min));
        }
        if (own, heard) != (session.peer, session.own) {
            return Ok(());
        }
        if frame.kind == FrameKind::CoalesceRequest {
            // Answered at the end of the turn, when all its inputs are handled. The peer repeats requests that are
            // dropped here.
            let room = REQUESTS_MAX.saturating_sub(session.requests_received.len());
            let heard = session.requests_received.len();
            session.requests_received.extend(groups.into_iter().take(room));
            session.digests.receive_buckets(buckets);
            for at in heard..self.heartbeats.sessions[place].requests_received.len() {
                if (at - heard).is_multiple_of(Self::PREFETCH_MAX) {
                    self.prefetch_groups(
                        self.heartbeats.sessions[place].requests_received[at..].iter().map(|request| request.group),
                    );
                }
                let request = self.heartbeats.sessions[place].requests_received[at];
                self.receive_request(place, &request);
            }
        } else {
            for some in groups.chunks(Self::PREFETCH_MAX) {
                self.prefetch_groups(some.iter().map(|answer| answer.group));
                some.iter().for_each(|answer| self.handle_coalesced(now, place, answer));
            }
            self.handle_buckets(now, place, buckets);
        }
        Ok(())
    }

    /// Whether a heartbeat belongs to the peer's current session. A heartbeat of a later session ends the current one.
    fn is_current(&mut self, place: usize, link: LinkId, from: Sender, peer: u64) -> bool {
        let session = &self.heartbeats.sessions[place];
        if session.link.is_some_and(|known| link < known) || (session.link == Some(link) && peer < session.peer) {
            return false;
        }
        if session.link == Some(link) && session.peer == peer {
            return true;
        }
        // The peer has ended the session on its side. If it uses another connection, it may be another process, or may
        // have missed what was sent over the old one: then this side takes a new id too.
        let (again, own) = (session.link == Some(link), session.own);
        let boot = self.links.peers.get(&from.node).map_or(0, |peer| peer.boot);
        self.end_session(place);
        let session = &mut self.heartbeats.sessions[place];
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

    fn apply_heartbeat(&mut self, now: Instant, place: usize, heartbeat: CoreHeartbeat) {
        // Releases first: the acknowledgement in this heartbeat doesn't count for released groups.
        for release in &heartbeat.groups {
            if release.number > self.heartbeats.sessions[place].taken {
                self.handle_release(place, release);
            }
        }
        let session = &mut self.heartbeats.sessions[place];
        let highest = heartbeat.groups.iter().map(|release| release.number).max().unwrap_or_default();
        session.taken = session.taken.max(highest);
        session.releases.retain(|release| release.number > heartbeat.taken);
        if heartbeat.sent > session.peer_sent {
            if let Some(received) = self.links.received_from(session.node, session.core) {
                session.note_received(now, heartbeat.spoken, received);
            }
            session.heard_before = session.heard;
            (session.peer_sent, session.heard) = (heartbeat.sent, now);
            session.digests.apply_heartbeat(&heartbeat);
            self.heartbeats.news += 1;
        }
        if heartbeat.answered > session.acked && heartbeat.answered <= session.sent {
            session.acked = heartbeat.answered;
            self.heartbeats.news += 1;
        }
    }

    /// Answers the coalescing requests of this turn at its end, when the state of all replicas is known.
    pub(in crate::core) fn answer_requests(&mut self) {
        let stalled = self.is_stalled(self.cx.now);
        for place in 0..self.heartbeats.sessions.len() {
            let requests = std::mem::take(&mut self.heartbeats.sessions[place].requests_received);
            let agreed: Vec<CoalescedGroup> =
                requests.into_iter().filter(|request| !stalled && self.accept_request(place, request)).collect();
            if !agreed.is_empty() {
                let is_witness =
                    |group: &GroupId| self.groups.index.get(group).is_some_and(|slot| self.groups[*slot].is_witness);
                let witnessed: Vec<_> = agreed.iter().map(|answer| answer.group).filter(is_witness).collect();
                self.send_in_session(place, FrameKind::CoalesceAnswer, agreed, Vec::new(), &witnessed);
            }
            self.exchange_digests(place, stalled);
        }
        self.send_witnessed();
    }

    /// Ends a session on this side and releases all its groups. The peer notices by the new session id.
    pub(super) fn end_session(&mut self, place: usize) {
        self.end_sessions(self.heartbeats.sessions[place].node, Some(place));
    }

    /// Ends all sessions with a node, because messages to it may be lost.
    pub(in crate::core) fn end_sessions_with(&mut self, node: NodeId) {
        self.end_sessions(node, None);
    }

    /// Ends one session with a node, or all. When a peer process ends, one connection for each of its cores ends, and
    /// this core sends no heartbeats while it handles that. So it goes through its groups once for all sessions, and
    /// only if a session had coalesced groups.
    fn end_sessions(&mut self, node: NodeId, only: Option<usize>) {
        let ends = |place: usize, session: &Session| session.node == node && only.is_none_or(|only| only == place);
        let sessions = self.heartbeats.sessions.iter().enumerate();
        let ending: Vec<usize> =
            sessions.filter(|(place, session)| ends(*place, session)).map(|(place, _)| place).collect();
        if ending.iter().any(|&place| self.heartbeats.sessions[place].used) {
            for slot in self.groups.slots() {
                self.leave_sessions(slot, node, only);
            }
        }
        for place in ending {
            let (own, now) = (self.heartbeats.next_number(), self.cx.now);
            let session = &mut self.heartbeats.sessions[place];
            self.cx.counters.sessions_ended += u64::from(session.used);
            session.digests.end(session.used);
            (session.own, session.began, session.up, session.used) = (own, now, false, false);
            (session.missing, session.stuck) = (None, None);
            session.releases.clear();
            session.requests_to_send.clear();
            session.requests_received.clear();
        }
    }

    /// A connection has ended. If it carried a peer's messages, its session ends.
    pub(in crate::core) fn end_session_over(&mut self, link: LinkId) {
        let sender = self.links.message_sender(link);
        if let Some(place) = sender.and_then(|(node, core)| self.heartbeats.find(node, core)) {
            self.end_session(place);
        }
    }

    /// Records that the log makes progress or has nothing to write. Runs before the end of a turn adds new writes.
    pub(in crate::core) fn note_progress(&mut self) {
        let released = self.log.wal.released();
        // A full disk is not a slow one: leaders that nobody can replace stay, for requests that need no write.
        if self.log.durable.is_empty() || released != self.heartbeats.progress.0 || self.log.wal.awaits_room() {
            self.heartbeats.progress = (released, self.cx.now);
        }
    }

    /// Transfers all leaderships of this core away. It is not enough to stop sending heartbeats: each append, and each
    /// round of heartbeats for a read, tells the followers that their leader is alive, so a busy group would keep a
    /// leader that can commit nothing.
    fn resign_all(&mut self) {
        for slot in self.groups.slots() {
            let raft = &self.groups[slot].raft;
            // A replica that is a majority by itself has no follower to take over.
            if !self.groups[slot].runs() || raft.role() != Role::Leader || raft.is_alone() {
                continue;
            }
            self.sync_heartbeats(slot);
            let held = &mut self.groups[slot];
            if let Some(outgoing) = held.raft.resign(self.cx.now) {
                self.links.send(outgoing.node, held.identity, &outgoing.message);
            }
            // The others may still commit what was proposed, but this replica can't tell before its disk makes
            // progress.
            held.give_up_proposals(Unknown::LeaderChanged, &mut self.cx.outputs);
            self.groups.count_waiting(slot);
            self.cx.counters.leaders_resigned += 1;
            self.mark_dirty(slot);
        }
    }

    /// Whether this core's log has made no progress for so long that other nodes should lead its groups, or has failed.
    pub(in crate::core) fn is_stalled(&self, now: Instant) -> bool {
        let waits = !self.log.durable.is_empty() && self.log.wal.released() == self.heartbeats.progress.0;
        let stalled = waits && now.since(self.heartbeats.progress.1) >= self.cx.settings.election_timeout_min;
        stalled || !matches!(self.cx.phase, Phase::Running | Phase::Stopping)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_connection_is_noticed_after_a_burst() {
        let mut heartbeats = Heartbeats::new(1, Instant(0));
        let place = heartbeats.find_or_begin(Instant(0), NodeId(2), CoreId(0));
        let session = &mut heartbeats.sessions[place];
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
