//! Transfers leadership back to preferred leaders (`placement`). After elections, one node may lead most groups and do most of
//! the work. A node that leads groups whose preferred leader is another node transfers them, a few at a time.
//!
//! Balancing must never harm healthy groups. Leadership goes only to a node that has been healthy for a while, and only if no
//! other change is in progress in the group. A node that has failed must wait longer. Followers do nothing here.
//!
//! The cost does not depend on the number of groups. Groups that are not on their preferred leader are kept on a list, and a few
//! of them are checked with each heartbeat. The checks stop once no listed group has a target.

use super::Leadership;
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::group::replica::members::LeaderState;
use crate::core::ids::Row;
use crate::core::liveness::heartbeats::HeartbeatPairing;
use crate::core::liveness::replicas::Replicas;
use crate::core::placement::preferred_leaders;
use crate::core::transport::Links;
use crate::group::PeerStatus;
use crate::wire::DrainLevel;
use raftyard_raft::{GroupId, Instant, Member, NodeId, Raft, Role};
use std::collections::VecDeque;
use std::time::Duration;

/// Maximum number of concurrent leadership transfers.
const HANDOVERS_MAX: usize = 32;
/// Maximum number of groups checked per heartbeat.
const CHECKED_MAX: usize = 256;
/// The number of election timeouts for which a node must be in uninterrupted contact before it receives leadership, and for which
/// a leader must lead before it hands over. A transfer by an operator or a stopping node therefore also lasts at least this long.
const HEALTHY_AFTER: u32 = 5;
/// The number of election timeouts to wait for a busy group to become idle. After that it is transferred with proposals in
/// flight.
const BUSY_AFTER: u32 = 6 * HEALTHY_AFTER;
/// Maximum number of failures that lengthen a node's backoff. The failures are forgotten after this many pauses without a new
/// one.
const FAILURES_MAX: u32 = 10;
/// The number of election timeouts after which a silent node is skipped. The next preferred leader leads its groups meanwhile.
const GONE_AFTER: u32 = 30 * HEALTHY_AFTER;
/// Maximum uncommitted bytes and unapplied entries that a busy group may have when it is transferred. With more, proposals would
/// wait too long.
const UNCOMMITTED_BYTES_MAX: usize = 256 << 10;
const UNAPPLIED_MAX: u64 = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Health {
    /// The node has sent and acknowledged heartbeats for long enough, and is not in backoff.
    Healthy,
    /// The node was in contact recently, and may become healthy soon.
    Unhealthy,
    /// The node has been silent for `GONE_AFTER`, or declines to lead.
    Gone,
}

/// A leadership transfer in progress.
#[derive(Debug)]
struct Handover {
    row: Row,
    group: GroupId,
    to: NodeId,
}

/// A node that failed, or did not take over a leadership.
#[derive(Debug)]
struct Backoff {
    node: NodeId,
    failures: u32,
    /// The node receives no leadership before this time.
    until: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Balancing {
    /// Groups led here, and how many of them are not on their preferred leader.
    pub(super) led: usize,
    pub(super) misplaced: usize,
    /// The groups that are not on their preferred leader, each listed once. Some entries may be stale.
    list: VecDeque<Row>,
    /// The number of listed groups that have not been checked since the last change.
    unchecked: usize,
    /// The health of the peer of each pairing at the last heartbeat.
    health: Vec<Health>,
    /// Bounded by `HANDOVERS_MAX`.
    handovers: Vec<Handover>,
    /// At most one per node.
    backoffs: Vec<Backoff>,
    /// When the next leadership may be handed over.
    next: Instant,
    /// When this core started. A peer's silence is counted from this time at the earliest.
    began: Instant,
}

/// Whether to hand over the leadership of a group.
enum Verdict {
    /// This core no longer leads the group, or is its preferred leader. Witnesses are never preferred.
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

    /// Stops counting a group whose leadership has changed, or that leaves the core.
    pub(super) fn uncount(&mut self, led: &LeaderState) {
        self.led -= usize::from(led.since != Instant(0));
        self.misplaced -= usize::from(led.misplaced);
    }
}

/// Whether a group can change its leader now. An idle group can do so after `HEALTHY_AFTER`, and a busy group after
/// `BUSY_AFTER`.
fn can_hand_over(cx: &Context, replicas: &Replicas, links: &Links, row: Row, to: Member, waited: Duration) -> bool {
    let replica = &replicas[row];
    let raft = &replica.raft;
    let timeout = cx.settings.election_timeout_max;
    if waited < timeout * HEALTHY_AFTER || replica.is_departing() || has_change_in_progress(raft) {
        return false;
    }
    // A new leader would have to restart a snapshot. A peer without a store may be silent because it installs one.
    let may_install = !cx.jobs.has_store() && raft.peers().any(|peer| peer.needs_snapshot);
    if may_install || replicas.has_snapshot_receiver(cx, row) {
        return false;
    }
    if replicas.lagging.report(row, to.replica).is_some() {
        return false;
    }
    // The node may be healthy while its replica of this group is stopped.
    let answers = |peer: &PeerStatus| peer.replica == to.replica && peer.down_for.is_none();
    if !replicas.peers_of(cx, links, row).iter().any(answers) {
        return false;
    }
    let member_index = raft.configuration().member_index(to.replica).map_or(0, |member_index| 1 << member_index);
    let idle = replica.next_expiry().is_none() && replica.apply_lag() == 0;
    if idle && raft.caught_up() & replica.commit_known() & member_index != 0 {
        return true;
    }
    let keeps_up = raft.peers().any(|peer| peer.member == to && peer.matched >= raft.commit());
    let little = raft.uncommitted_bytes() <= UNCOMMITTED_BYTES_MAX && replica.apply_lag() <= UNAPPLIED_MAX;
    waited >= timeout * BUSY_AFTER && keeps_up && little && !replica.is_controlled()
}

impl Leadership {
    /// Updates whether a group is led here, and whether it should be. Called after every event that may change either.
    /// Returns true if the replica has become the leader, or leads a new configuration.
    #[inline(always)]
    pub(in crate::core) fn note_leader(&mut self, cx: &Context, replicas: &mut ReplicaTable, row: Row) -> bool {
        let replica = &replicas[row];
        if !replica.has_leadership_changed() {
            return false;
        }
        let leads = replica.leads();
        self.note_change(cx, replicas, row, leads);
        leads
    }

    #[cold]
    fn note_change(&mut self, cx: &Context, replicas: &mut ReplicaTable, row: Row, leads: bool) {
        let replica = &mut replicas[row];
        self.balancing.uncount(replica.leading());
        if !leads {
            replica.forget_leadership();
            replica.forget_throughput();
            return;
        }
        let first = preferred_leaders(replica.raft.group(), replica.raft.configuration()).next();
        // A witness transfers its leadership separately, in `hand_over_as_witness`.
        let misplaced = first.is_some_and(|node| node != cx.config.node) && !replica.is_witness();
        self.balancing.led += 1;
        self.balancing.misplaced += usize::from(misplaced);
        if replica.note_leadership(cx.now, misplaced) {
            self.balancing.list.push_front(row);
            self.balancing.unchecked += 1;
        } else if misplaced {
            // The group is still on the list from an earlier period of leadership, at an unknown position.
            self.balancing.unchecked = self.balancing.list.len();
        }
    }

    /// Starts the leadership transfers that are due, and returns their groups. Called with every heartbeat.
    pub(in crate::core) fn balance(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        links: &Links,
        now: Instant,
    ) -> Vec<GroupId> {
        let mut handed_over = Vec::new();
        let per_second = cx.config.leader_handovers_per_second;
        if per_second == 0 || cx.phase != Phase::Running || cx.behind {
            return handed_over;
        }
        self.end_handovers(cx, replicas, now);
        self.update_health(cx, replicas, now);
        // Unused transfer budget from before the last heartbeat does not accumulate.
        let earliest = Instant(now.0.saturating_sub(cx.config.heartbeat_interval.as_nanos() as u64));
        self.balancing.next = self.balancing.next.max(earliest);
        for _ in 0..self.balancing.unchecked.min(CHECKED_MAX) {
            if self.balancing.next > now || self.balancing.handovers.len() >= HANDOVERS_MAX {
                return handed_over;
            }
            let Some(row) = self.balancing.list.pop_front() else { return handed_over };
            self.balancing.unchecked -= 1;
            let verdict = self.evaluate_handover(cx, replicas, links, now, row);
            if matches!(verdict, Verdict::Done) {
                self.balancing.misplaced -= usize::from(replicas[row].leave_misplaced_list());
                continue;
            }
            self.balancing.list.push_back(row);
            if !matches!(verdict, Verdict::NoTarget) {
                self.balancing.unchecked = self.balancing.list.len();
            }
            if let Verdict::To(member) = verdict {
                self.balancing.next = self.balancing.next.after(Duration::from_secs(1) / per_second);
                handed_over.extend(self.begin_handover(cx, replicas, links, now, row, member));
            }
        }
        handed_over
    }

    fn begin_handover(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        links: &Links,
        now: Instant,
        row: Row,
        to: Member,
    ) -> Option<GroupId> {
        let group = replicas[row].raft.group();
        // Applying the latest heartbeats may make the replica step down, in which case the transfer fails.
        let begins = replicas
            .update(cx, links, row, |replica, _| replica.raft_mut().transfer_leadership(now, to.replica).is_ok());
        if begins {
            self.balancing.handovers.push(Handover { row, group, to: to.node });
        }
        begins.then_some(group)
    }

    /// Checks the outcome of the transfers in progress.
    fn end_handovers(&mut self, cx: &mut Context, replicas: &ReplicaTable, now: Instant) {
        for handover in std::mem::take(&mut self.balancing.handovers) {
            let Handover { row, group, to } = handover;
            let raft = &replicas[row].raft;
            if raft.group() != group {
                continue;
            }
            match (raft.role(), raft.transferee()) {
                (Role::Leader, Some(_)) => self.balancing.handovers.push(handover),
                (Role::Leader, None) => {
                    cx.counters.handovers_failed += 1;
                    // The group took no proposals meanwhile, so this failure counts twice.
                    self.back_off(cx, now, to, 2);
                }
                // The replica campaigns for a new term, because the target did not take over in time.
                (Role::Candidate, _) => self.balancing.handovers.push(handover),
                _ if raft.leader().is_none_or(|leader| leader.node == to) => cx.counters.leaders_handed_over += 1,
                _ => {}
            }
        }
    }

    /// Updates the health of all peers. When any changes, the whole list is checked again.
    fn update_health(&mut self, cx: &Context, replicas: &Replicas, now: Instant) {
        for index in 0..=replicas.pairings().len() {
            // Index 0 stands for all cores with which this core has never had a pairing.
            let pairing = index.checked_sub(1).map(|index| &replicas.pairings()[index]);
            let node = pairing.map_or(NodeId(0), |pairing| pairing.node);
            let health = self.health(cx, now, pairing, node);
            if index == self.balancing.health.len() {
                self.balancing.health.push(Health::Unhealthy);
            }
            let before = std::mem::replace(&mut self.balancing.health[index], health);
            if before != health {
                self.balancing.unchecked = self.balancing.list.len();
            }
            if before == Health::Healthy && health != before {
                self.back_off(cx, now, node, 1);
            }
        }
    }

    /// Backs off from a node that became unhealthy or did not take over. The backoff grows with each failure, because each
    /// failure makes the writers of that node's groups wait for new leaders.
    fn back_off(&mut self, cx: &Context, now: Instant, node: NodeId, failures: u32) {
        let (pause, least) = (cx.config.handover_pause, cx.settings.election_timeout_max * HEALTHY_AFTER);
        let backoffs = &mut self.balancing.backoffs;
        backoffs.retain(|known| now < known.until.after(pause * FAILURES_MAX));
        let known = backoffs.iter().position(|known| known.node == node);
        // A failure that several cores or groups notice at the same time counts once.
        if known.is_some_and(|known| now < backoffs[known].until) {
            return;
        }
        let failures = (failures + known.map_or(0, |known| backoffs.swap_remove(known).failures)).min(FAILURES_MAX);
        let backoff = least.max(pause * (failures - 1));
        backoffs.push(Backoff { node, failures, until: now.after(backoff) });
        if failures > 1 {
            tracing::info!(
                %node, core = cx.config.core.0, seconds = backoff.as_secs(),
                "pausing automatic leadership transfers to a node that failed repeatedly or did not take over a leadership"
            );
        }
    }

    fn health(&self, cx: &Context, now: Instant, pairing: Option<&HeartbeatPairing>, node: NodeId) -> Health {
        let timeout = cx.settings.election_timeout_max;
        let heard = pairing.map_or(Instant(0), |pairing| pairing.heard);
        let declines = pairing.is_some_and(|pairing| pairing.drain_level(now) != DrainLevel::Willing);
        if declines || now.since(heard.max(self.balancing.began)) >= timeout * GONE_AFTER {
            return Health::Gone;
        }
        let backs_off = self.balancing.backoffs.iter().any(|backoff| backoff.node == node && now < backoff.until);
        let lasts =
            pairing.is_some_and(|pairing| pairing.uninterrupted_duration(now, &cx.settings) >= timeout * HEALTHY_AFTER);
        if lasts && !backs_off { Health::Healthy } else { Health::Unhealthy }
    }

    fn evaluate_handover(&self, cx: &Context, replicas: &Replicas, links: &Links, now: Instant, row: Row) -> Verdict {
        let replica = &replicas[row];
        if !replica.leading().misplaced {
            return Verdict::Done;
        }
        let (group, configuration) = (replica.raft.group(), replica.raft.configuration());
        let is_witness =
            |node| configuration.member_on(node).is_some_and(|member| replica.knows_as_witness(member.replica));
        let rather = preferred_leaders(group, configuration).take_while(|node| *node != cx.config.node);
        let yields_to = |node| replica.election_priority() == 0 || configuration.preferred_leader() == Some(node);
        let mut rather = rather.filter(|node| !is_witness(*node) && yields_to(*node)).peekable();
        if rather.peek().is_none() {
            return Verdict::Done;
        }
        for node in rather {
            let pairing = replicas.pairing_for(links, node, row);
            match (self.health(cx, now, pairing, node), configuration.member_on(node), pairing) {
                (Health::Healthy, Some(member), Some(pairing)) => {
                    let waited =
                        now.since(replica.leading().since).min(pairing.uninterrupted_duration(now, &cx.settings));
                    let can = can_hand_over(cx, replicas, links, row, member, waited);
                    return if can { Verdict::To(member) } else { Verdict::Later };
                }
                (Health::Gone, ..) => {}
                _ => return Verdict::NoTarget,
            }
        }
        Verdict::NoTarget
    }
}

/// Whether an operation is in progress that a new leader would have to restart, or that an operator is waiting for.
fn has_change_in_progress(raft: &Raft) -> bool {
    let configuration = raft.configuration();
    configuration.is_joint()
        || configuration.promoting().next().is_some()
        || raft.configuration_index() > raft.commit()
        || raft.transferee().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use raftyard_raft::{Configuration, ReplicaId};

    /// Two nodes that have been in contact for a long time. The first has just become the leader of `groups` groups that prefer
    /// the second.
    fn misplaced(groups: u64) -> (Leadership, TestHost, TestHost) {
        let (mut leader, mut other) = TestHost::pair();
        for _ in 0..150 {
            leader.exchange_with(&mut other);
        }
        let mut leadership = Leadership::new(leader.cx.now);
        let members = [1, 2].map(|n| Member { replica: ReplicaId(n), node: NodeId(n) });
        let members = Configuration::new(members.into()).expect("distinct nodes").preferring(NodeId(2));
        for group in 1..=groups {
            let row = leader.add_replica(group, members.clone());
            leader.elect(row);
            leadership.note_leader(&leader.parts.cx, &mut leader.parts.replicas, row);
            other.add_replica(group, members.clone());
        }
        (leadership, leader, other)
    }

    /// Returns the seconds until the first transfer, and the number of transfers in the following second.
    fn handed_over(leadership: &mut Leadership, leader: &mut TestHost, other: &mut TestHost) -> (usize, usize) {
        let mut beat = || {
            leader.exchange_with(other);
            let now = leader.cx.now;
            leadership.balance(&mut leader.parts.cx, &mut leader.parts.replicas, &leader.parts.links, now).len()
        };
        let beats = (1..=2000).find(|_| beat() > 0).unwrap_or(2000);
        (beats / 10, (0..10).map(|_| beat()).sum())
    }

    #[test]
    fn transfers_to_the_preferred_leader_start_after_a_delay_and_are_rate_limited() {
        let (mut leadership, mut leader, mut other) = misplaced(20);
        leader.cx.config.leader_handovers_per_second = 5;
        assert_eq!((leadership.balancing.led, leadership.balancing.misplaced), (20, 20));
        let well_after = leader.cx.settings.election_timeout_max * HEALTHY_AFTER;
        let (seconds, groups) = handed_over(&mut leadership, &mut leader, &mut other);
        assert_eq!((seconds, groups), (well_after.as_secs() as usize, 5));
    }

    #[test]
    fn backoff_grows_for_a_node_that_fails_repeatedly() {
        let (mut leadership, mut leader, mut other) = misplaced(0);
        let times = [(); 3].map(|()| {
            // The other node is healthy for a long time, and then goes silent.
            for _ in 0..1500 {
                leader.exchange_with(&mut other);
                let now = leader.cx.now;
                leadership.balance(&mut leader.parts.cx, &mut leader.parts.replicas, &leader.parts.links, now);
            }
            let silence = leader.cx.settings.election_timeout_max;
            let now = leader.pass(silence);
            other.pass(silence);
            leadership.balance(&mut leader.parts.cx, &mut leader.parts.replicas, &leader.parts.links, now);
            let trouble = leadership.balancing.backoffs.iter().find(|trouble| trouble.node == NodeId(2));
            trouble.expect("it was lost").until.since(now).as_secs()
        });
        assert_eq!(times, [10, 60, 120]);
    }

    #[test]
    fn zero_rate_disables_leadership_balancing() {
        let (mut leadership, mut leader, mut other) = misplaced(1);
        leader.cx.config.leader_handovers_per_second = 0;
        assert_eq!(handed_over(&mut leadership, &mut leader, &mut other), (200, 0));
    }
}
