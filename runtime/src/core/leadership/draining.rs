//! Transfers all leaders away from a core whose node is draining or whose disk is full, and discourages new ones.
//!
//! Safety does not depend on this module, which only starts ordinary transfers, makes leaders step down and delays campaigns. It
//! must never leave a group that cannot hold an election without a leader. The core therefore keeps leading groups that no
//! other member can take, and campaigns if no other member wins. It also accepts leadership that a peer transfers to it, and then
//! passes it on. Rejecting the transfer would block that group's proposals for an election timeout.
//!
//! A leader with a full disk accepts no proposals, and its heartbeats keep the other members from electing a leader. If those
//! members could commit without it, it must therefore go, even if no transfer is possible. It then steps down.

use super::HandoverView;
use crate::apply::ApplyState;
use crate::core::apply::ApplyTracker;
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::placement::preferred_leaders;
use crate::core::transport::outbox::Outbox;
use crate::group::PeerStatus;
use crate::wire::{CoreHeartbeat, DrainLevel, FrameKind};
use raftyard_raft::{Body, GroupId, Instant, Member, Message, NodeId, ReplicaId, Role, Term};
use raftyard_storage::wal::Wal;
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;

/// Maximum number of concurrent transfers.
const TRANSFERS_MAX: usize = 256;
/// Maximum number of groups visited per turn.
const VISITED_MAX: Row = 4096;
/// The number of election timeouts before a member that did not take over is asked again.
const RETRY_AFTER: u32 = 5;
/// The number of election timeouts that the other members get to elect a leader. Their first attempt may fail.
const ABSTAIN_FOR: u32 = 2;

#[derive(Debug, Default)]
pub(in crate::core) struct Draining {
    /// Whether the application has requested draining.
    pub(in crate::core) requested: bool,
    /// Whether a caller waits for the handover, because the node is about to stop.
    is_awaited: bool,
    drain_level: DrainLevel,
    /// The row to visit next, during a pass over all groups.
    next: Option<Row>,
    /// Bounded by `TRANSFERS_MAX`.
    transfers: Vec<(Row, GroupId, NodeId)>,
    /// When a leader last stepped down for its successor.
    handed_over_at: Option<Instant>,
    /// Members that did not take over, and when they may be asked again.
    failed: FxHashMap<(GroupId, NodeId), Instant>,
    /// For each follower that has lost its leader: the term, and when it started to abstain.
    leaderless: FxHashMap<Row, (Term, Instant)>,
    /// For each leader whose peers could commit without this core: its group and term, and since when that has been possible.
    replaceable: FxHashMap<Row, (GroupId, Term, Instant)>,
}

impl Draining {
    /// Decides whether this core wants to lead. If not, starts a pass over its groups. Called with every heartbeat.
    pub(super) fn update(&mut self, cx: &Context, wal: &Wal, leads: bool) {
        let before = self.drain_level;
        self.drain_level = match (wal.is_full(), self.requested) {
            (true, _) => DrainLevel::DiskFull,
            (false, true) => DrainLevel::Draining,
            (false, false) => return *self = Draining::default(),
        };
        if before != self.drain_level {
            self.replaceable.clear();
        }
        self.failed.retain(|_, until| cx.now < *until);
        if leads {
            self.next.get_or_insert(0);
        }
    }

    /// Notifies the peers if this core does not want to lead. Also reports to each core with a full disk which nodes can write,
    /// because that core may be unable to reach them.
    pub(super) fn notify_peers(&self, cx: &Context, replicas: &Replicas, links: &mut Outbox<'_>) {
        let full = replicas.pairings().iter().filter(|pairing| pairing.drain_level(cx.now) == DrainLevel::DiskFull);
        let full: Vec<_> = full.map(|pairing| (pairing.node, pairing.core)).collect();
        if self.drain_level == DrainLevel::Willing && full.is_empty() {
            return;
        }
        let report = self.drain_level.encode_with_writers(replicas.writable_nodes(cx).into_iter());
        let body = CoreHeartbeat::default().encode();
        for (node, core) in links.up() {
            if self.drain_level != DrainLevel::DiskFull && full.contains(&(node, core)) {
                links.send_to_core(node, core, FrameKind::CoalesceRequest, &report, &body);
            } else if self.drain_level != DrainLevel::Willing {
                links.send_to_core(node, core, FrameKind::CoalesceRequest, &[self.drain_level as u8], &body);
            }
        }
    }

    pub(in crate::core) fn has_work(&self) -> bool {
        self.next.is_some() || !self.transfers.is_empty()
    }

    /// Whether stopping this core now would cause an election that waiting can avoid. Groups that have no majority
    /// without this node do not count, and neither do groups whose other voters are all draining.
    pub(in crate::core) fn is_handing_over(&mut self, view: &HandoverView<'_>) -> bool {
        self.is_awaited = true;
        if view.cx.phase != Phase::Running {
            return false;
        }

        let connected: BTreeSet<NodeId> = view.links.up().into_iter().map(|(node, _)| node).collect();
        let has_handed_over_within = |period| self.handed_over_at.is_some_and(|at| view.cx.now.since(at) < period);

        // Requests keep arriving until the other nodes know the new leaders. Closing their connections would make the
        // outcomes of those requests unknown.
        let is_redirecting = has_handed_over_within(view.cx.config.heartbeat_interval);
        if is_redirecting || self.transfers.iter().any(|(_, _, to)| connected.contains(to)) {
            return true;
        }

        // A leader steps down before its successor is elected, and the successor may need this node's vote.
        let awaits_elections = has_handed_over_within(view.cx.settings.election_timeout_max);

        view.replicas.rows().any(|row| {
            let replica = &view.replicas[row];
            if replica.leads() {
                return can_pass_on(view, row);
            }

            let members = replica.raft.configuration();
            let is_connected =
                |id| connected.iter().filter_map(|node| members.member_on(*node)).any(|member| member.replica == id);
            awaits_elections && replica.runs() && replica.raft.leader().is_none() && members.has_quorum(is_connected)
        })
    }

    /// Continues the pass. Returns the groups for which a transfer was started.
    pub(in crate::core) fn hand_over(&mut self, view: &mut HandoverView<'_>) -> Vec<GroupId> {
        self.end_transfers(view.cx, view.replicas);
        let mut begun = Vec::new();
        let Some(first) = self.next.take().filter(|_| view.cx.phase == Phase::Running) else { return begun };
        for row in first..view.replicas.count() {
            if row - first == VISITED_MAX || self.transfers.len() == TRANSFERS_MAX {
                self.next = Some(row);
                break;
            }
            if !view.replicas[row].leads() || self.waits_for_snapshot(view, row) {
                continue;
            }
            let has_quorum = self.has_writable_quorum(view, row);
            if self.drain_level == DrainLevel::DiskFull && self.is_overdue(view, row, has_quorum) {
                view.replicas.update(view.cx, view.links, row, |replica, cx| replica.raft_mut().step_down(cx.now));
                view.cx.counters.leaders_resigned += 1;
                continue;
            }
            let Some(to) = has_quorum.then(|| self.successor(view, row)).flatten() else { continue };
            if view.replicas.update(view.cx, view.links, row, |replica, cx| {
                replica.raft_mut().transfer_leadership(cx.now, to.replica).is_ok()
            }) {
                let group = view.replicas[row].raft.group();
                self.transfers.push((row, group, to.node));
                begun.push(group);
            }
        }
        begun
    }

    fn end_transfers(&mut self, cx: &mut Context, replicas: &ReplicaTable) {
        let retry_at = cx.now.after(cx.settings.election_timeout_max * RETRY_AFTER);
        self.transfers.retain(|&(row, group, to)| {
            let replica = &replicas[row];
            if replica.raft.group() != group || !replica.runs() {
                return false;
            }
            match (replica.raft.role(), replica.raft.transferee()) {
                (Role::Leader, Some(_)) => return true,
                // With leases, a leader whose transfer has failed campaigns for another term.
                (Role::Leader | Role::Candidate, _) => {
                    cx.counters.handovers_failed += 1;
                    self.failed.insert((group, to), retry_at);
                }
                _ => {
                    cx.counters.leaders_handed_over += 1;
                    self.handed_over_at = Some(cx.now);
                }
            }
            false
        });
    }

    /// Whether a quorum has disk space. A new leader serves no reads until it has committed an entry, so the current leader is
    /// more useful otherwise.
    fn has_writable_quorum(&self, view: &HandoverView<'_>, row: Row) -> bool {
        let raft = &view.replicas[row].raft;
        let is_quorum = |writers: Vec<ReplicaId>| {
            let indexes = writers.into_iter().filter_map(|replica| raft.configuration().member_index(replica));
            raft.configuration().is_quorum(indexes.map(|index| 1 << index).sum())
        };
        if self.drain_level == DrainLevel::DiskFull {
            let peers = view.replicas.writable_peers(view.cx, view.links, row);
            return is_quorum(peers.iter().map(|peer| peer.replica).collect());
        }
        // This leader can still commit, so it does not interrupt a snapshot that the quorum needs.
        let live = view.replicas.live_peers(view.cx, view.links, row);
        let peers = live.iter().filter(|(_, drain_level)| *drain_level < DrainLevel::DiskFull);
        is_quorum(peers.map(|(peer, _)| peer.replica).chain([raft.replica()]).collect())
    }

    /// Whether a leader with a full disk must step down, because its peers could commit and no transfer has succeeded within an
    /// election timeout. For example, the only member that has all entries may be a witness.
    fn is_overdue(&mut self, view: &HandoverView<'_>, row: Row, has_quorum: bool) -> bool {
        let (hosted, now) = (&view.replicas[row], view.cx.now);
        let (group, term) = (hosted.raft.group(), hosted.raft.term());
        let mut heirs = if has_quorum { view.replicas.writable_peers(view.cx, view.links, row) } else { Vec::new() };
        heirs.retain(|peer| {
            hosted.raft.configuration().keeps_vote(peer.replica)
                && !hosted.knows_as_witness(peer.replica)
                && view.replicas.lagging.state(row, peer.replica) != ApplyState::Stalled
        });
        // Stepping down would abort a snapshot. If no witness has the entries, only this replica can send that snapshot, and it
        // cannot be elected again without space for a vote.
        let receives_snapshot = |peer: &PeerStatus| {
            peer.reachable && peer.down_for.is_none() && hosted.raft.is_sending_snapshot_to(peer.replica)
        };
        if heirs.iter().all(receives_snapshot) {
            self.replaceable.remove(&row);
            return false;
        }
        let known = self.replaceable.entry(row).or_insert((group, term, now));
        if (known.0, known.1) != (group, term) {
            *known = (group, term, now);
        }
        now.since(known.2) >= view.cx.settings.election_timeout_max
    }

    /// Whether a leader has the time to finish a snapshot transfer, which its successor would have to repeat.
    fn waits_for_snapshot(&self, view: &HandoverView<'_>, row: Row) -> bool {
        let is_urgent = self.is_awaited || self.drain_level == DrainLevel::DiskFull;

        !is_urgent
            && view.cx.jobs.gauge().is_some_and(|gauge| gauge.drains_patiently())
            && view.replicas.has_snapshot_receiver(view.cx, row)
    }

    /// The voter that should take over a group that is led here. Voters are ranked by lowest reluctance, then by the state of
    /// their state machine, then by whether they have all committed entries, and then by preference.
    fn successor(&self, view: &HandoverView<'_>, row: Row) -> Option<Member> {
        let hosted = &view.replicas[row];
        let (raft, group) = (&hosted.raft, hosted.raft.group());
        if raft.transferee().is_some() || hosted.is_departing() {
            return None;
        }
        let configuration = raft.configuration();
        let live = view.replicas.live_peers(view.cx, view.links, row);
        let can_lead = |peer: &PeerStatus| {
            // A provisional peer could not acknowledge the entries that it lacks.
            let is_ready = hosted.could_hand_over_to(peer)
                && (!view.links.is_provisional(peer.node) || peer.match_index == raft.last().index)
                && !view.watch.is_unfit_to_lead(&view.replicas.lagging, row, peer.replica);
            is_ready && !self.failed.contains_key(&(group, peer.node))
        };
        preferred_leaders(group, configuration)
            .filter_map(|node| live.iter().find(|(peer, _)| peer.node == node))
            .filter(|(peer, drain_level)| *drain_level < self.drain_level && can_lead(peer))
            .min_by_key(|(peer, drain_level)| {
                (*drain_level, view.replicas.lagging.state(row, peer.replica), peer.match_index < raft.commit())
            })
            .map(|(peer, _)| Member { replica: peer.replica, node: peer.node })
    }

    /// Returns a copy of a pre-vote with the highest priority, if this core does not want to lead or the replica's state machine
    /// lags. Otherwise the replica could reject the candidate for its lower priority and then abstain, which would delay the
    /// election.
    #[inline]
    pub(in crate::core) fn favour_candidate<'a>(
        &self,
        cx: &Context,
        replicas: &ReplicaTable,
        watch: &mut ApplyTracker,
        row: Row,
        message: &Message<'a>,
    ) -> Option<Message<'a>> {
        let Body::PreVote { last, .. } = message.body else { return None };
        let body = Body::PreVote { last, priority: u8::MAX };
        (watch.yields_to_candidate(cx, replicas, row, last) || self.drain_level != DrainLevel::Willing)
            .then_some(Message { body, ..*message })
    }

    /// Ends the abstention of a draining replica that rejects a pre-vote because its own log is longer. It may be the only
    /// replica that can win.
    #[inline]
    pub(in crate::core) fn note_candidate(&mut self, replicas: &ReplicaTable, row: Row, message: &Message<'_>) {
        let (Body::PreVote { last, .. }, DrainLevel::Draining) = (&message.body, self.drain_level) else { return };
        let raft = &replicas[row].raft;
        if (last.term, last.index) < (raft.last().term, raft.last().index) {
            self.leaderless.insert(row, (raft.term(), Instant(0)));
        }
    }

    /// Whether a replica that would campaign now leaves the election to the others. It abstains for at most `ABSTAIN_FOR`
    /// timeouts.
    pub(super) fn abstains(&mut self, cx: &Context, replicas: &ReplicaTable, row: Row) -> bool {
        let (raft, now) = (&replicas[row].raft, cx.now);
        if self.drain_level == DrainLevel::Willing || raft.role() != Role::Follower || raft.is_alone() {
            return false;
        }
        let (term, since) = self.leaderless.entry(row).or_insert((raft.term(), now));
        if *term != raft.term() {
            (*term, *since) = (raft.term(), now);
        }
        now.since(*since) < cx.settings.election_timeout_max * ABSTAIN_FOR
    }
}

/// Whether a group that is led here has a majority without this node, and a voter that can take over. That voter may
/// first have to catch up, or to exchange heartbeats with this core.
fn can_pass_on(view: &HandoverView<'_>, row: Row) -> bool {
    let hosted = &view.replicas[row];
    let members = hosted.raft.configuration();
    let drain_level = |peer: &PeerStatus| {
        let pairing = view.replicas.pairing_for(view.links, peer.node, row);
        pairing.map_or(DrainLevel::Willing, |pairing| pairing.drain_level(view.cx.now))
    };

    let mut peers = view.replicas.peers_of(view.cx, view.links, row);
    peers.retain(|peer| peer.is_healthy() && drain_level(peer) < DrainLevel::DiskFull);

    let can_lead = |peer: &PeerStatus| {
        drain_level(peer) == DrainLevel::Willing
            && members.keeps_vote(peer.replica)
            && !hosted.knows_as_witness(peer.replica)
            && view.replicas.lagging.state(row, peer.replica) != ApplyState::Stalled
    };
    peers.iter().any(can_lead) && members.has_quorum(|id| peers.iter().any(|peer| peer.replica == id))
}
