//! Hands leaderships back to the preferred leaders (`placement`). After elections one node may lead most groups, and do
//! most of the work. A node that leads a group for which another is preferred hands it over, a few at a time.
//!
//! It must never harm groups that work: no leadership goes to a node that has not been healthy for a while, nor while
//! anything else is under way in the group, and a node that failed gets none for longer. Followers do nothing here, and
//! the cost does not depend on the number of groups: those that are not on their preferred leader are on a list, of
//! which a few are checked with each heartbeat, and none once no group has anywhere to go.

use crate::core::context::Phase;
use crate::core::group::deadlines::Slot;
use crate::core::group::notes::Led;
use crate::core::host::Host;
use crate::core::leadership::Leadership;
use crate::core::liveness::heartbeats::Session;
use crate::core::placement::preferred_leaders;
use crate::group::PeerStatus;
use crate::wire::Reluctance;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, Instant, Member, NodeId, Raft, Role};
use std::collections::VecDeque;
use std::time::Duration;

/// Leadership transfers under way at a time.
const HANDOVERS_MAX: usize = 32;
/// Groups checked with one heartbeat.
const CHECKED_MAX: usize = 256;
/// In election time-outs: for how long a node must have been heard without a break before it is handed anything, and a
/// leader must have led before it hands over. What an operator or a stopping node has transferred stays that long, too.
const HEALTHY_AFTER: u32 = 5;
/// How long a busy group is waited for. After that it is handed over amid its proposals.
const BUSY_AFTER: u32 = 6 * HEALTHY_AFTER;
/// Failures that lengthen a node's back-off. They are forgotten after as many pauses without another.
const FAILURES_MAX: u32 = 10;
/// A node that is silent for so long is not waited for: the next preferred leader leads its groups meanwhile.
const GONE_AFTER: u32 = 30 * HEALTHY_AFTER;
/// Uncommitted bytes that a busy group may have when it is handed over, and entries that its machine has yet to apply:
/// with more, proposals would wait for long.
const UNCOMMITTED_BYTES_MAX: usize = 256 << 10;
const UNAPPLIED_MAX: u64 = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    /// It has sent and answered heartbeats for long, and is not in back-off.
    Healthy,
    /// It was heard lately, and may soon be healthy.
    Unhealthy,
    /// It has been silent for `GONE_AFTER`, or wants no leaderships.
    Gone,
}

/// A leadership transfer that is under way.
#[derive(Debug)]
struct Handover {
    slot: Slot,
    group: GroupId,
    to: NodeId,
}

/// A node that failed, or did not take over a leadership.
#[derive(Debug)]
struct Backoff {
    node: NodeId,
    failures: u32,
    /// It is handed no leadership before this time.
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Balancing {
    /// Groups led here, and how many of them are not on their preferred leader.
    pub(super) led: usize,
    pub(super) misplaced: usize,
    /// The groups that are not on their preferred leader, each once. Some may be by now.
    list: VecDeque<Slot>,
    /// How many of the list have yet to be checked since anything changed.
    unchecked: usize,
    /// The health of the peer of each session at the last heartbeat.
    health: Vec<Health>,
    /// Bounded by `HANDOVERS_MAX`.
    handovers: Vec<Handover>,
    /// At most one a node.
    backoffs: Vec<Backoff>,
    /// When the next leadership may be handed over.
    next: Instant,
    /// When this core started: no silence counts from before.
    began: Instant,
}

/// Whether to hand over the leadership of a group.
enum Verdict {
    /// This core leads it no more, or is its preferred leader. No witness is one.
    Done,
    /// No preferred leader is healthy. Checked again when the health of any node changes.
    NoTarget,
    /// The group can't change its leader now.
    Later,
    To(Member),
}

impl Balancing {
    pub(in crate::core) fn new(now: Instant) -> Balancing {
        Balancing { began: now, ..Balancing::default() }
    }

    /// Stops counting a group that is not led here any more, or leaves the core.
    pub(in crate::core) fn forget(&mut self, led: &mut Led) {
        self.led -= usize::from(led.since != Instant(0));
        self.misplaced -= usize::from(led.misplaced);
        *led = Led { listed: led.listed, ..Led::default() };
    }
}

impl Host {
    /// Whether a group can change its leader now: when it is idle, after a while also amid proposals.
    fn can_hand_over(&self, slot: Slot, to: Member, waited: Duration) -> bool {
        let held = &self.groups[slot];
        let raft = &held.raft;
        let timeout = self.cx.settings.election_timeout_max;
        if waited < timeout * HEALTHY_AFTER || held.departs || has_change_under_way(raft) {
            return false;
        }
        if self.watch.lagging_peer(slot, to.replica).is_some() {
            return false;
        }
        // The node may be healthy while its replica of this group is stopped.
        let answers = |peer: &PeerStatus| peer.replica == to.replica && peer.down_for.is_none();
        if !self.peers_of(slot).iter().any(answers) && !planted(Bug::HandedToFailed) {
            return false;
        }
        let seat = raft.configuration().member_index(to.replica).map_or(0, |seat| 1 << seat);
        let idle = held.next_expiry().is_none() && held.apply_lag() == 0;
        if idle && raft.caught_up() & held.commit_known() & seat != 0 {
            return true;
        }
        let keeps_up = raft.peers().any(|peer| peer.member == to && peer.matched >= raft.commit());
        let little = raft.uncommitted_bytes() <= UNCOMMITTED_BYTES_MAX && held.apply_lag() <= UNAPPLIED_MAX;
        waited >= timeout * BUSY_AFTER && keeps_up && little && !held.is_controlled()
    }
}

impl Leadership {
    /// Notes whether a group is led here, and should be. Called after everything that may change that.
    pub(in crate::core) fn note_leader(&mut self, host: &mut Host, slot: Slot) {
        let held = &mut host.groups[slot];
        let leads = held.runs() && held.raft.role() == Role::Leader;
        let members = held.raft.configuration_index();
        if leads == (held.led.since != Instant(0)) && (!leads || members == held.led.members && !held.led.stale) {
            return;
        }
        let since = if held.led.since == Instant(0) { host.cx.now.max(Instant(1)) } else { held.led.since };
        let witnesses = if members == held.led.members { held.led.witnesses } else { held.witnesses_after_change() };
        self.balancing.forget(&mut held.led);
        if !leads {
            return;
        }
        let first = preferred_leaders(held.raft.group(), held.raft.configuration()).next();
        // A witness hands over by itself.
        let misplaced = first.is_some_and(|node| node != host.cx.config.node) && !held.is_witness;
        self.balancing.led += 1;
        self.balancing.misplaced += usize::from(misplaced);
        let listed = held.led.listed;
        held.led = Led { since, misplaced, members, witnesses, stale: false, listed: listed || misplaced };
        if misplaced && !listed {
            self.balancing.list.push_front(slot);
            self.balancing.unchecked += 1;
        } else if misplaced {
            // The group is on the list since it was led here before, at an unknown place.
            self.balancing.unchecked = self.balancing.list.len();
        }
        host.hold_promotions(slot);
    }

    /// Hands over the leaderships that are due, with every heartbeat. Returns their groups.
    pub(in crate::core) fn balance(&mut self, host: &mut Host, now: Instant) -> Vec<GroupId> {
        let mut handed_over = Vec::new();
        let a_second = host.cx.config.leader_handovers_per_second;
        if a_second == 0 || host.cx.phase != Phase::Running || host.cx.behind {
            return handed_over;
        }
        self.end_handovers(host, now);
        self.update_health(host, now);
        // Transfers that were possible before the last heartbeat are not made up for.
        let earliest = Instant(now.0.saturating_sub(host.cx.config.heartbeat_interval.as_nanos() as u64));
        self.balancing.next = self.balancing.next.max(earliest);
        for _ in 0..self.balancing.unchecked.min(CHECKED_MAX) {
            if self.balancing.next > now || self.balancing.handovers.len() >= HANDOVERS_MAX {
                return handed_over;
            }
            let Some(slot) = self.balancing.list.pop_front() else { return handed_over };
            self.balancing.unchecked -= 1;
            let verdict = self.evaluate_handover(host, now, slot);
            if matches!(verdict, Verdict::Done) {
                let led = &mut host.groups[slot].led;
                self.balancing.misplaced -= usize::from(std::mem::take(&mut led.misplaced));
                led.listed = false;
                continue;
            }
            self.balancing.list.push_back(slot);
            if !matches!(verdict, Verdict::NoTarget) {
                self.balancing.unchecked = self.balancing.list.len();
            }
            if let Verdict::To(member) = verdict {
                self.balancing.next = self.balancing.next.after(Duration::from_secs(1) / a_second);
                handed_over.extend(self.begin_handover(host, now, slot, member));
            }
        }
        handed_over
    }

    fn begin_handover(&mut self, host: &mut Host, now: Instant, slot: Slot, to: Member) -> Option<GroupId> {
        let group = host.groups[slot].raft.group();
        // What the last heartbeats reported may have ended its leadership.
        let begins = host.update(slot, |held, _| held.raft.transfer_leadership(now, to.replica).is_ok());
        if begins {
            self.balancing.handovers.push(Handover { slot, group, to: to.node });
        }
        begins.then_some(group)
    }

    /// Checks the outcome of the transfers under way.
    fn end_handovers(&mut self, host: &mut Host, now: Instant) {
        for handover in std::mem::take(&mut self.balancing.handovers) {
            let Handover { slot, group, to } = handover;
            let raft = &host.groups[slot].raft;
            if raft.group() != group {
                continue;
            }
            match (raft.role(), raft.transferee()) {
                (Role::Leader, Some(_)) => self.balancing.handovers.push(handover),
                (Role::Leader, None) => {
                    host.cx.counters.handovers_failed += 1;
                    // The group took no proposals meanwhile, so this failure counts twice.
                    self.back_off(host, now, to, 2);
                }
                // It campaigns for another term, because the other did not take over in time.
                (Role::Candidate, _) => self.balancing.handovers.push(handover),
                _ if raft.leader().is_none_or(|leader| leader.node == to) => host.cx.counters.leaders_handed_over += 1,
                _ => {}
            }
        }
    }

    /// Updates the health of all peers. When any changes, the whole list is checked again.
    fn update_health(&mut self, host: &mut Host, now: Instant) {
        for place in 0..=host.heartbeats.sessions.len() {
            // The first place is for all cores that this one never had a session with.
            let session = place.checked_sub(1).map(|place| &host.heartbeats.sessions[place]);
            let node = session.map_or(NodeId(0), |session| session.node);
            let health = self.health(host, now, session, node);
            if place == self.balancing.health.len() {
                self.balancing.health.push(Health::Unhealthy);
            }
            let before = std::mem::replace(&mut self.balancing.health[place], health);
            if before != health {
                self.balancing.unchecked = self.balancing.list.len();
            }
            if before == Health::Healthy && health != before {
                self.back_off(host, now, node, 1);
            }
        }
    }

    /// Backs off from a node that ceased to be healthy, or did not take over. The more often, the longer it is handed
    /// nothing: each time, callers that write to the groups that it leads have to wait for the next leaders.
    fn back_off(&mut self, host: &mut Host, now: Instant, node: NodeId, failures: u32) {
        let (pause, least) = (host.cx.config.handover_pause, host.cx.settings.election_timeout_max * HEALTHY_AFTER);
        let backoffs = &mut self.balancing.backoffs;
        backoffs.retain(|known| now < known.until.after(pause * FAILURES_MAX));
        let known = backoffs.iter().position(|known| known.node == node);
        // What several cores or groups notice at once counts once.
        if known.is_some_and(|known| now < backoffs[known].until) {
            return;
        }
        let failures = (failures + known.map_or(0, |known| backoffs.swap_remove(known).failures)).min(FAILURES_MAX);
        backoffs.push(Backoff { node, failures, until: now.after(least.max(pause * (failures - 1))) });
    }

    fn health(&self, host: &Host, now: Instant, session: Option<&Session>, node: NodeId) -> Health {
        let timeout = host.cx.settings.election_timeout_max;
        let heard = session.map_or(Instant(0), |session| session.heard);
        let declines = session.is_some_and(|session| session.reluctance(now) != Reluctance::Willing);
        if declines || now.since(heard.max(self.balancing.began)) >= timeout * GONE_AFTER {
            return Health::Gone;
        }
        let backs_off = self.balancing.backoffs.iter().any(|backoff| backoff.node == node && now < backoff.until);
        let lasts = session.is_some_and(|session| session.lasts_for(now, &host.cx.settings) >= timeout * HEALTHY_AFTER);
        if lasts && !backs_off { Health::Healthy } else { Health::Unhealthy }
    }

    fn evaluate_handover(&self, host: &Host, now: Instant, slot: Slot) -> Verdict {
        let held = &host.groups[slot];
        if !held.led.misplaced {
            return Verdict::Done;
        }
        let (group, configuration) = (held.raft.group(), held.raft.configuration());
        let is_witness =
            |node| configuration.member_on(node).is_some_and(|member| held.knows_as_witness(member.replica));
        let rather = preferred_leaders(group, configuration).take_while(|node| *node != host.cx.config.node);
        let yields_to = |node| held.election_priority() == 0 || configuration.preferred_leader() == Some(node);
        let mut rather = rather.filter(|node| !is_witness(*node) && yields_to(*node)).peekable();
        if rather.peek().is_none() {
            return Verdict::Done;
        }
        for node in rather {
            let session = host.session_with(node, slot).map(|place| &host.heartbeats.sessions[place]);
            match (self.health(host, now, session, node), configuration.member_on(node), session) {
                (Health::Healthy, Some(member), Some(session)) => {
                    let waited = now.since(held.led.since).min(session.lasts_for(now, &host.cx.settings));
                    let can = host.can_hand_over(slot, member, waited);
                    return if can { Verdict::To(member) } else { Verdict::Later };
                }
                (Health::Gone, ..) => {}
                _ => return Verdict::NoTarget,
            }
        }
        Verdict::NoTarget
    }
}

/// Whether something is under way that another leader would have to begin anew, or that an operator waits for.
fn has_change_under_way(raft: &Raft) -> bool {
    let configuration = raft.configuration();
    configuration.is_joint()
        || configuration.promoting().next().is_some()
        || raft.configuration_index() > raft.commit()
        || raft.transferee().is_some()
        || raft.peers().any(|peer| peer.needs_snapshot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use raftyard_raft::{Configuration, ReplicaId};

    /// Two nodes have heard each other for long. The first leads so many groups, since now, that the second should lead.
    fn misplaced(groups: u64) -> (Leadership, TestHost, TestHost) {
        let (mut leader, mut other) = TestHost::pair();
        for _ in 0..150 {
            leader.beat_with(&mut other);
        }
        let mut leadership = Leadership::new(leader.cx.now);
        let members = [1, 2].map(|n| Member { replica: ReplicaId(n), node: NodeId(n) });
        let members = Configuration::new(members.into()).expect("distinct nodes").preferring(NodeId(2));
        for group in 1..=groups {
            let slot = leader.add_replica(group, members.clone());
            leader.elect(slot);
            leadership.note_leader(&mut leader, slot);
            other.add_replica(group, members.clone());
        }
        (leadership, leader, other)
    }

    /// Seconds until something is handed over, and how many groups are in the second after that.
    fn handed_over(leadership: &mut Leadership, leader: &mut TestHost, other: &mut TestHost) -> (usize, usize) {
        let mut beat = || {
            leader.beat_with(other);
            let now = leader.cx.now;
            leadership.balance(leader, now).len()
        };
        let beats = (1..=2000).find(|_| beat() > 0).unwrap_or(2000);
        (beats / 10, (0..10).map(|_| beat()).sum())
    }

    #[test]
    fn leaderships_go_to_who_should_have_them_after_a_while_of_peace_and_one_by_one() {
        let (mut leadership, mut leader, mut other) = misplaced(20);
        leader.cx.config.leader_handovers_per_second = 5;
        assert_eq!((leadership.balancing.led, leadership.balancing.misplaced), (20, 20));
        let well_after = leader.cx.settings.election_timeout_max * HEALTHY_AFTER;
        let (seconds, groups) = handed_over(&mut leadership, &mut leader, &mut other);
        assert_eq!((seconds, groups), (well_after.as_secs() as usize, 5));
    }

    #[test]
    fn a_node_that_is_lost_again_and_again_is_left_alone_for_longer() {
        let (mut leadership, mut leader, mut other) = misplaced(0);
        let times = [(); 3].map(|()| {
            // All is well for long, then the other node is silent.
            for _ in 0..1500 {
                leader.beat_with(&mut other);
                let now = leader.cx.now;
                leadership.balance(&mut leader, now);
            }
            let silence = leader.cx.settings.election_timeout_max;
            let now = leader.pass(silence);
            other.pass(silence);
            leadership.balance(&mut leader, now);
            let trouble = leadership.balancing.backoffs.iter().find(|trouble| trouble.node == NodeId(2));
            trouble.expect("it was lost").until.since(now).as_secs()
        });
        assert_eq!(times, [10, 60, 120]);
    }

    #[test]
    fn nothing_is_handed_over_where_an_operator_wants_it_to_stay() {
        let (mut leadership, mut leader, mut other) = misplaced(1);
        leader.cx.config.leader_handovers_per_second = 0;
        assert_eq!(handed_over(&mut leadership, &mut leader, &mut other), (200, 0));
    }
}
