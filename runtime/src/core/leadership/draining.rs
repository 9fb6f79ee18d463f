//! Gives away all leaderships of a core whose node is draining or whose disk is full, and keeps new ones from it.
//!
//! No safety rests on this: it only begins ordinary transfers and delays campaigns. It must never leave a group without a
//! leader. So the core keeps what nobody else can take, campaigns when nobody else has won, and accepts a leadership that a
//! peer hands to it, to pass it on: a refusal would hold up that group's proposals for an election time-out.

use crate::core::context::Phase;
use crate::core::group::deadlines::Slot;
use crate::core::group::replica::Replica;
use crate::core::host::Host;
use crate::core::placement::preferred_leaders;
use crate::group::PeerStatus;
use crate::wire::{CoreHeartbeat, FrameKind, Reluctance};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Body, GroupId, Instant, Member, Message, NodeId, Role, Term};
use rustc_hash::FxHashMap;

/// Transfers under way at a time.
const TRANSFERS_MAX: usize = 256;
/// Groups visited in one turn.
const VISITED_MAX: Slot = 4096;
/// Committed entries that a successor may lack. Proposals wait while it catches up.
const LAG_MAX: u64 = 4096;
/// Election time-outs for which a member that did not take over is not asked again.
const RETRY_AFTER: u32 = 5;
/// Election time-outs that the others get to elect one of themselves: their first try may fail.
const ABSTAIN_FOR: u32 = 2;

#[derive(Debug, Default)]
pub(in crate::core) struct Draining {
    /// Whether the application has asked for it.
    pub(in crate::core) requested: bool,
    reluctance: Reluctance,
    /// The slot to visit next, during a pass over all groups.
    next: Option<Slot>,
    /// Bounded by `TRANSFERS_MAX`.
    transfers: Vec<(Slot, GroupId, NodeId)>,
    /// Members that did not take over, and when they may be asked again.
    failed: FxHashMap<(GroupId, NodeId), Instant>,
    /// For followers that miss their leader: in which term, and since when.
    leaderless: FxHashMap<Slot, (Term, Instant)>,
}

impl Draining {
    /// Decides whether this core wants to lead. If not, notifies its peers and begins a pass over its groups. Called with
    /// every heartbeat.
    pub(super) fn update(&mut self, host: &mut Host, leads: bool) {
        let before = self.reluctance;
        self.reluctance = match (host.log.wal.is_full(), self.requested) {
            (true, _) => Reluctance::DiskFull,
            (false, true) => Reluctance::Draining,
            (false, false) => return *self = Draining::default(),
        };
        let body = CoreHeartbeat::default().encode();
        for (node, core) in host.links.up() {
            host.links.send_to_core(node, core, FrameKind::CoalesceRequest, &[self.reluctance as u8], &body);
        }
        self.failed.retain(|_, until| host.cx.now < *until);
        if leads && (before != self.reluctance || !planted(Bug::DrainedOnce)) {
            self.next.get_or_insert(0);
        }
    }

    pub(in crate::core) fn has_work(&self) -> bool {
        self.next.is_some() || !self.transfers.is_empty()
    }

    /// Continues the pass. Returns the groups whose transfers have begun.
    pub(in crate::core) fn hand_over(&mut self, host: &mut Host) -> Vec<GroupId> {
        self.end_transfers(host);
        let mut begun = Vec::new();
        let Some(first) = self.next.take().filter(|_| host.cx.phase == Phase::Running) else { return begun };
        for slot in first..host.groups.count() {
            if slot - first == VISITED_MAX || self.transfers.len() == TRANSFERS_MAX {
                self.next = Some(slot);
                break;
            }
            let Some(to) = self.successor(host, slot) else { continue };
            if host.update(slot, |held, cx| held.raft.transfer_leadership(cx.now, to.replica).is_ok()) {
                let group = host.groups[slot].raft.group();
                self.transfers.push((slot, group, to.node));
                begun.push(group);
            }
        }
        begun
    }

    fn end_transfers(&mut self, host: &mut Host) {
        let retry_at = host.cx.now.after(host.cx.settings.election_timeout_max * RETRY_AFTER);
        self.transfers.retain(|&(slot, group, to)| {
            let held = &host.groups[slot];
            if held.raft.group() != group || !held.runs() {
                return false;
            }
            match (held.raft.role(), held.raft.transferee()) {
                (Role::Leader, Some(_)) => return true,
                // With leases, a leader whose transfer has failed campaigns for another term.
                (Role::Leader | Role::Candidate, _) => {
                    host.cx.counters.handovers_failed += 1;
                    self.failed.insert((group, to), retry_at);
                }
                _ => host.cx.counters.leaders_handed_over += 1,
            }
            false
        });
    }

    /// The voter that should take over a group that is led here: the least reluctant, then one whose state machine is
    /// current, then one that has all committed entries, then the most preferred.
    fn successor(&self, host: &Host, slot: Slot) -> Option<Member> {
        let held = &host.groups[slot];
        let (raft, group) = (&held.raft, held.raft.group());
        if !held.runs() || raft.role() != Role::Leader || raft.transferee().is_some() || held.departs {
            return None;
        }
        let configuration = raft.configuration();
        let live = host.live_peers(slot);
        // A new leader answers no read before it has committed an entry. Without room for that, this one serves better.
        let members = live.iter().map(|(peer, reluctance)| (peer.replica, *reluctance));
        let writers = members.chain([(raft.replica(), self.reluctance)]).filter(|(_, of)| *of < Reluctance::DiskFull);
        let writers = writers.filter_map(|(replica, _)| configuration.member_index(replica));
        if !configuration.is_quorum(writers.map(|index| 1 << index).sum()) {
            return None;
        }
        let can_lead = |peer: &PeerStatus| {
            let is_ready = held.could_hand_over_to(peer) && !host.watch.is_unfit_to_lead(slot, peer.replica);
            is_ready && !self.failed.contains_key(&(group, peer.node))
        };
        preferred_leaders(group, configuration)
            .filter_map(|node| live.iter().find(|(peer, _)| peer.node == node))
            .filter(|(peer, reluctance)| *reluctance < self.reluctance && can_lead(peer))
            .min_by_key(|(peer, reluctance)| {
                (*reluctance, host.watch.peer_state(slot, peer.replica), peer.match_index < raft.commit())
            })
            .map(|(peer, _)| Member { replica: peer.replica, node: peer.node })
    }

    /// For a pre-vote to a core that doesn't want to lead, or to a replica whose state machine lags: the same with the highest
    /// priority. A replica that refused it for being the better leader, and then abstained, would hold up the election.
    #[inline]
    pub(in crate::core) fn favour_candidate<'a>(
        &self,
        host: &mut Host,
        slot: Slot,
        message: &Message<'a>,
    ) -> Option<Message<'a>> {
        let Body::PreVote { last, .. } = message.body else { return None };
        let body = Body::PreVote { last, priority: u8::MAX };
        (host.yields_to_candidate(slot, last) || self.reluctance != Reluctance::Willing)
            .then_some(Message { body, ..*message })
    }

    /// Ends the abstention of a draining replica that refuses a pre-vote for its longer log: it may be the only one that can win.
    #[inline]
    pub(in crate::core) fn note_candidate(&mut self, host: &Host, slot: Slot, message: &Message<'_>) {
        let (Body::PreVote { last, .. }, Reluctance::Draining) = (&message.body, self.reluctance) else { return };
        let raft = &host.groups[slot].raft;
        if (last.term, last.index) < (raft.last().term, raft.last().index) {
            self.leaderless.insert(slot, (raft.term(), Instant(0)));
        }
    }

    /// Whether a replica that would campaign now leaves the election to the others. It does for `ABSTAIN_FOR`.
    pub(super) fn abstains(&mut self, host: &Host, slot: Slot) -> bool {
        let (raft, now) = (&host.groups[slot].raft, host.cx.now);
        if self.reluctance == Reluctance::Willing || raft.role() != Role::Follower || raft.is_alone() {
            return false;
        }
        let (term, since) = self.leaderless.entry(slot).or_insert((raft.term(), now));
        if *term != raft.term() {
            (*term, *since) = (raft.term(), now);
        }
        now.since(*since) < host.cx.settings.election_timeout_max * ABSTAIN_FOR || planted(Bug::DrainingNeverLeads)
    }
}

impl Replica {
    /// Whether a follower is a voter with data whose log is close enough to this leader's log for a transfer.
    pub(in crate::core) fn could_hand_over_to(&self, peer: &PeerStatus) -> bool {
        let keeps_up = peer.match_index.0 > 0 && peer.match_index.0 + LAG_MAX >= self.raft.commit().0;
        keeps_up && self.raft.configuration().keeps_vote(peer.replica) && !self.knows_as_witness(peer.replica)
    }
}

impl Host {
    /// The other members of a group that answer its leader and need no snapshot, and how reluctant their cores are.
    pub(in crate::core) fn live_peers(&self, slot: Slot) -> Vec<(PeerStatus, Reluctance)> {
        let live = self.peers_of(slot).into_iter().filter_map(|peer| {
            let session = &self.heartbeats.sessions[self.session_with(peer.node, slot)?];
            let is_heard = !session.lasts_for(self.cx.now, &self.cx.settings).is_zero();
            let answers = is_heard && peer.is_healthy();
            answers.then(|| (peer, session.reluctance(self.cx.now)))
        });
        live.collect()
    }
}
