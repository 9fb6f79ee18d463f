//! Judges the health of the nodes from their reports. This module performs no I/O, and runs on the catalog's leader.

mod pace;
mod progress;

use crate::catalog::controls::Controls;
use crate::catalog::{Head, NodeRecord, NodeState};
use crate::config::FRESH_FOR;
use crate::erased::OrderedMap;
use crate::scheduler::{Host, number_zones};
use crate::vitals::{EPOCH, Handover, Memory, NodeCondition, Space, Verdicts, Vitals};
use pace::Stragglers;
use progress::{Advances, is_degraded};
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of poll intervals for which the complaints of other nodes must last. They are common for a moment after a restart.
const COMPLAINTS_COUNT_AFTER: u32 = 20;
/// A node in maintenance is replaced after this many times `down_after`.
pub(crate) const MAINTENANCE_FACTOR: u32 = 12;
/// A busy store excuses a replica that does not respond for at most this many times `down_after`.
const BUSY_FACTOR: u32 = 12;
/// A node must work for `down_after` divided by this number before its trouble is forgotten.
const PROBATION_DIVISOR: u32 = 5;
/// The probation of a node that keeps lagging doubles at most this many times.
const RELAPSES_MAX: u32 = 8;
/// Its relapses are forgotten after this many times `down_after` without trouble.
const RELAPSES_KEPT_FOR: u32 = 12;
/// Maximum number of cut links that the next leader inherits.
const CUTS_MAX: usize = 64;

/// A node's last poll.
#[derive(Clone, Debug)]
pub(crate) struct Poll {
    pub(crate) at: Duration,
    pub(crate) cores: u16,
    pub(crate) vitals: Vitals,
}

/// The inputs of one judgement.
#[derive(Clone, Copy)]
pub(crate) struct Evidence<'a> {
    pub(crate) head: &'a Head,
    pub(crate) controls: &'a Controls,
    pub(crate) polls: &'a OrderedMap<NodeId, Poll>,
    /// `None` until this leader's scheduler has run.
    pub(crate) handover: Option<&'a Handover>,
    pub(crate) down_after: Duration,
    pub(crate) now: Duration,
}

/// The state of the nodes at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Judgement {
    pub(crate) hosts: Vec<Host>,
    pub(crate) diagnoses: OrderedMap<NodeId, Diagnosis>,
    pub(crate) verdicts: Verdicts,
    /// The nodes whose `is_down` must change.
    pub(crate) changes: Vec<(NodeId, bool)>,
    pub(crate) is_outage: bool,
    /// Whether every node has polled this leader, or has had the time for it.
    pub(crate) is_complete: bool,
}

/// A node's health, as its operator sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Diagnosis {
    pub(crate) condition: NodeCondition,
    pub(crate) problem: Option<String>,
    pub(crate) space: Option<Space>,
}

/// The memory of one period of leadership. All of its times include [`EPOCH`].
#[derive(Debug, Default)]
pub(crate) struct Judge {
    poll_interval: Duration,
    since: Duration,
    troubles: OrderedMap<NodeId, Trouble>,
    /// How often each node was marked as down for lagging again. A node without replicas cannot lag, so only new copies show whether it
    /// has recovered. The probation therefore doubles with each relapse.
    relapses: OrderedMap<NodeId, Relapses>,
    /// When each current complaint was first seen.
    complaints: OrderedMap<Complaint, Duration>,
    advances: Advances,
    stragglers: Stragglers,
    /// The nodes that may have polled this leader or an earlier leader. No other node can have data.
    started: BTreeSet<NodeId>,
    /// Whether the cluster has never had another judge.
    is_first: bool,
    outage_until: Duration,
    inherited: Handover,
}

/// A period in which a node has not worked, except for short moments.
#[derive(Clone, Copy, Debug, Default)]
struct Trouble {
    since: Duration,
    /// When the node has started to work again. It is then on probation.
    works_since: Option<Duration>,
    /// Whether the node was marked as down for lagging in this period.
    is_counted: bool,
    /// Since when the node has been silent or unreachable without interruption, outside of maintenance.
    silent_since: Option<Duration>,
    is_in_maintenance: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Relapses {
    count: u32,
    troubled_at: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Complaint {
    /// The second node cannot reach the first one.
    Cut(NodeId, NodeId),
    Lag(NodeId),
    /// A replica does not respond, whether or not it has an excuse.
    Awaited(NodeId, GroupId),
    Unresponsive(NodeId, GroupId),
}

/// The vitals of the nodes that are alive.
type Fresh<'a> = OrderedMap<NodeId, &'a Vitals>;

impl Judge {
    pub(crate) fn new(poll_interval: Duration, is_first: bool, now: Duration) -> Judge {
        Judge { poll_interval, is_first, since: now + EPOCH, ..Judge::default() }
    }

    pub(crate) fn judge(&mut self, evidence: Evidence<'_>) -> Judgement {
        let evidence = Evidence { now: evidence.now + EPOCH, ..evidence };
        let (Evidence { head, polls, now, .. }, fresh_for) = (evidence, self.poll_interval * FRESH_FOR);
        let is_fresh = |poll: &&Poll| poll.at + EPOCH >= self.since.max(now - fresh_for);
        let fresh = head.nodes.keys().filter_map(|node| Some((*node, &polls.get(node).filter(is_fresh)?.vitals)));
        let (fresh, is_new): (Fresh<'_>, _) = (fresh.collect(), now < self.since + fresh_for);

        if self.started.is_empty() && !self.is_first {
            self.started.extend(head.nodes.keys());
        }
        self.started.extend(fresh.keys());

        self.advances.update(&fresh, self.poll_interval, now);
        self.stragglers.update(&fresh, &self.advances, is_new, self.poll_interval, now);
        self.collect_complaints(&fresh, evidence);

        let memories = || fresh.values().filter(|_| is_new).map(|vitals| &vitals.remembered);
        memories().for_each(|memory| self.inherit_accusations(memory, evidence));
        let diagnoses: OrderedMap<_, _> =
            head.nodes.keys().map(|node| (*node, self.diagnose(*node, &fresh, evidence))).collect();
        self.time_troubles(&diagnoses, is_new, evidence);
        memories().for_each(|memory| self.inherit(memory, evidence));

        let (is_complete, handover) =
            (fresh.len() == head.nodes.len() || !is_new, evidence.handover.unwrap_or(&self.inherited).clone());

        // A node without data says nothing about an outage.
        let counted: Vec<NodeId> = head
            .nodes
            .keys()
            .copied()
            .filter(|node| head.is_staying(*node) && self.started.contains(node) && !handover.vacant.contains(node))
            .collect();
        let is_large_share = |count: usize| count > 1 && count * 2 >= counted.len();

        let silences: Vec<Duration> = counted.iter().filter_map(|node| self.troubles.get(node)?.silent_since).collect();
        let lasting = silences.iter().filter(|since| now >= **since + self.outage_after(evidence.down_after));
        if silences.is_empty() {
            self.outage_until = Duration::ZERO;
        } else if is_complete && is_large_share(lasting.count()) {
            // The nodes return one by one, and the last of them should not be replaced.
            self.outage_until = now + evidence.down_after;
        }

        // If most nodes are slow, the cluster is overloaded, and the others would be no better leaders.
        let slow: Vec<NodeId> =
            counted.iter().copied().filter(|node| diagnoses[node].condition == NodeCondition::Slow).collect();
        let suspected: BTreeSet<NodeId> = fresh.values().flat_map(|vitals| &vitals.unreachable).copied().collect();
        let memory = Memory {
            troubled: self.troubled(now),
            cuts: head
                .nodes
                .keys()
                .flat_map(|node| self.lasting_cuts(*node, now).map(|other| (*node, other)))
                .take(CUTS_MAX)
                .collect(),
            outage_for: self.outage_until.saturating_sub(now),
            handover,
            unstarted: head.nodes.keys().copied().filter(|node| !self.started.contains(node)).collect(),
        };
        let verdicts = Verdicts {
            memory,
            suspected: suspected.into_iter().filter(|node| fresh.contains_key(node)).collect(),
            slow: if is_large_share(slow.len()) { Vec::new() } else { slow },
        };
        let changes = if is_complete { self.changes(evidence) } else { Vec::new() };
        self.count_relapses(&changes, &diagnoses, evidence);
        Judgement {
            hosts: self.hosts(&diagnoses, &fresh, &verdicts, evidence),
            changes,
            is_outage: now < self.outage_until,
            diagnoses,
            verdicts,
            is_complete,
        }
    }

    /// How long a silence must last to count towards an outage. The outage must start before the nodes are replaced.
    fn outage_after(&self, down_after: Duration) -> Duration {
        (self.poll_interval * COMPLAINTS_COUNT_AFTER).clamp(down_after / PROBATION_DIVISOR, down_after / 4 * 3)
    }

    /// See [`Memory::troubled`].
    fn troubled(&self, now: Duration) -> Vec<(NodeId, Duration)> {
        let all = self.troubles.iter().map(|(node, trouble)| (*node, now - trouble.since));
        let in_maintenance = self.troubles.iter().filter(|(_, trouble)| trouble.is_in_maintenance);

        all.chain(in_maintenance.map(|(node, _)| (*node, Duration::ZERO))).collect()
    }

    fn count_relapses(
        &mut self,
        changes: &[(NodeId, bool)],
        diagnoses: &OrderedMap<NodeId, Diagnosis>,
        Evidence { down_after, now, .. }: Evidence<'_>,
    ) {
        self.relapses.retain(|node, Relapses { troubled_at, .. }| {
            *troubled_at = if self.troubles.contains_key(node) { now } else { *troubled_at };
            // A node that was restarted may have been repaired.
            diagnoses.get(node).is_some_and(|own| own.condition != NodeCondition::Silent)
                && now < *troubled_at + down_after * RELAPSES_KEPT_FOR
        });
        for (node, _) in changes.iter().filter(|(node, _)| diagnoses[node].condition == NodeCondition::Lagging) {
            // A change is repeated until the catalog has applied it.
            if self.troubles.get_mut(node).is_some_and(|trouble| !std::mem::replace(&mut trouble.is_counted, true)) {
                self.relapses.entry(*node).and_modify(|own| own.count = RELAPSES_MAX.min(own.count + 1)).or_default();
            }
        }
    }

    fn works(&self, node: NodeId) -> bool {
        self.troubles.get(&node).is_none_or(|trouble| trouble.works_since.is_some())
    }

    fn is_busy(&self, node: NodeId, fresh: &Fresh<'_>) -> bool {
        fresh.get(&node).is_some_and(|vitals| vitals.progress.is_busy || self.advances.is_catching_up(node))
    }

    /// A replica that was given up gets no excuse, because the work on its node may be its own replacement.
    fn is_given_up(&self, node: NodeId, group: GroupId, now: Duration) -> bool {
        self.complaints.get(&Complaint::Unresponsive(node, group)).is_some_and(|since| self.has_lasted(*since, now))
    }

    /// The replica of a new partition exists only after a busy store has applied the split and has opened the replica.
    fn may_wait_for_store(&self, node: NodeId, group: GroupId, fresh: &Fresh<'_>, evidence: Evidence<'_>) -> bool {
        let since = self.complaints.get(&Complaint::Awaited(node, group)).copied().unwrap_or(evidence.now);
        let has_backlog = fresh[&node].progress.is_busy || self.stragglers.is_behind(node);
        has_backlog && evidence.now < since + evidence.down_after * BUSY_FACTOR
    }

    /// Whether a replica that waits for a snapshot cannot get it, because outdated data fills its node. Such a replica
    /// still responds to its leader. A node counts as full only for a while after each attempt.
    fn is_crowded_out(&self, node: NodeId, group: GroupId, fresh: &Fresh<'_>, now: Duration) -> bool {
        fresh.get(&node).is_some_and(|vitals| {
            let is_rejected = vitals.storage == NodeCondition::Full || self.is_given_up(node, group, now);
            is_rejected && vitals.outdated_bytes > 0
        })
    }

    fn collect_complaints(&mut self, fresh: &Fresh<'_>, evidence: Evidence<'_>) {
        let now = evidence.now;
        let (mut current, mut behind) = (Vec::new(), OrderedMap::<NodeId, u64>::new());
        for (reporter, vitals) in fresh {
            let unreachable = vitals.unreachable.iter().filter(|node| fresh.contains_key(node));
            current.extend(unreachable.map(|node| Complaint::Cut(*node, *reporter)));
            // A failing leader blames all of its peers.
            let is_witness = |node: &NodeId| fresh.contains_key(node) && vitals.storage.is_working();
            // A cut link says nothing about the node as a whole. A single replica is useless if its leader cannot move away from the cut.
            for (node, count) in
                vitals.behind.iter().filter(|(node, _)| is_witness(node) && !vitals.unreachable.contains(node))
            {
                *behind.entry(*node).or_default() += count;
            }
            for &(node, group) in vitals.unresponsive.iter().filter(|(node, _)| is_witness(node)) {
                let is_excused = self.advances.contains(node, group)
                    || !vitals.unreachable.contains(&node) && self.may_wait_for_store(node, group, fresh, evidence);

                current.push(Complaint::Awaited(node, group));
                if !is_excused || self.is_given_up(node, group, now) {
                    current.push(Complaint::Unresponsive(node, group));
                }
            }

            for &(node, group) in &vitals.progress.filling {
                if is_witness(&node) && self.is_crowded_out(node, group, fresh, now) {
                    current.push(Complaint::Unresponsive(node, group));
                }
            }
        }

        // The copies of other nodes are no excuse, or the repair of a lagging node would clear that node.
        behind.retain(|node, _| !(self.is_busy(*node, fresh) && self.advances.has_own_progress(*node)));
        let lags = |(node, count): &(NodeId, u64)| count.saturating_mul(2) > fresh[node].followers.max(1);
        current.extend(behind.into_iter().filter(lags).map(|(node, _)| Complaint::Lag(node)));
        let first_seen = |complaint| (complaint, self.complaints.get(&complaint).copied().unwrap_or(now));
        self.complaints = current.into_iter().map(first_seen).collect();
    }

    fn has_lasted(&self, since: Duration, now: Duration) -> bool {
        now >= since + self.poll_interval * COMPLAINTS_COUNT_AFTER
    }

    /// The nodes that cannot reach `node`, each with the time since which it has complained.
    fn cut_from(&self, node: NodeId) -> impl Iterator<Item = (NodeId, Duration)> {
        let cuts = self.complaints.range(Complaint::Cut(node, NodeId(0))..=Complaint::Cut(node, NodeId(u64::MAX)));
        cuts.filter_map(|(complaint, since)| match complaint {
            Complaint::Cut(_, reporter) => Some((*reporter, *since)),
            _ => None,
        })
    }

    fn diagnose(&self, node: NodeId, fresh: &Fresh<'_>, Evidence { head, now, .. }: Evidence<'_>) -> Diagnosis {
        let Some(vitals) = fresh.get(&node) else {
            return Diagnosis { condition: NodeCondition::Silent, ..Diagnosis::default() };
        };
        // Even a new complaint keeps a node from being cleared.
        let counts = |since| self.has_lasted(since, now) || !self.works(node);
        let cut: Vec<String> =
            self.cut_from(node).filter(|(_, since)| counts(*since)).map(|(other, _)| other.to_string()).collect();
        let cut_problem =
            format!("these nodes cannot connect to it: {}; check its address and the network", cut.join(", "));

        // The leaders still complain for a moment after a restart. That keeps a node down, but is no new verdict.
        let stays_down = head.nodes[&node].is_down && !self.works(node);
        let lags =
            self.complaints.get(&Complaint::Lag(node)).is_some_and(|since| stays_down || self.has_lasted(*since, now));

        let working = if self.advances.is_catching_up(node) {
            NodeCondition::CatchingUp
        } else if vitals.progress.is_busy {
            NodeCondition::Busy
        } else {
            NodeCondition::Healthy
        };

        let (condition, problem) = match vitals.storage {
            NodeCondition::Failing => (vitals.storage, format!("its storage fails: {}", vitals.error)),
            NodeCondition::Hung => (vitals.storage, "a call to its store does not return".to_owned()),
            _ if cut.len() * 2 > fresh.len() - 1 => (NodeCondition::Unreachable, cut_problem),
            _ if lags => (NodeCondition::Lagging, "most of its replicas do not keep up with their leaders".to_owned()),
            NodeCondition::Full => (vitals.storage, format!("its store rejects snapshots: {}", vitals.error)),
            NodeCondition::Slow => (vitals.storage, "its store takes too long to write or to fsync".to_owned()),
            _ if is_degraded(node, fresh) => {
                (NodeCondition::Slow, "its store is far slower than all others".to_owned())
            }
            _ if self.stragglers.is_slow(node) => {
                (NodeCondition::Slow, "it cannot keep up with writes that the other nodes handle".to_owned())
            }
            _ if !cut.is_empty() => (working, cut_problem),
            _ => (working, String::new()),
        };
        Diagnosis { condition, problem: Some(problem).filter(|text| !text.is_empty()), space: vitals.space }
    }

    fn lasting_cuts(&self, node: NodeId, now: Duration) -> impl Iterator<Item = NodeId> {
        self.cut_from(node).filter(move |(_, since)| self.has_lasted(*since, now)).map(|(other, _)| other)
    }

    /// The time keeps running while a node is on probation, so that a node that crashes repeatedly is replaced.
    fn time_troubles(&mut self, diagnoses: &OrderedMap<NodeId, Diagnosis>, is_new: bool, evidence: Evidence<'_>) {
        let (Evidence { head, polls, now, .. }, probation) = (evidence, evidence.down_after / PROBATION_DIVISOR);
        for (node, Diagnosis { condition, .. }) in diagnoses {
            let last_poll = polls.get(node).map(|poll| poll.at + EPOCH).filter(|at| *at >= self.since);
            let since = last_poll.filter(|_| *condition == NodeCondition::Silent).unwrap_or(now);
            if !condition.is_working() {
                self.troubles.entry(*node).or_insert(Trouble { since, ..Trouble::default() }).works_since = None;
            } else if is_new && head.nodes[node].is_down {
                self.troubles
                    .entry(*node)
                    .or_insert(Trouble { since, ..Trouble::default() })
                    .works_since
                    .get_or_insert(now);
            } else if is_new && self.was_only_awaited(*node) {
                self.troubles.remove(node);
            } else if let Some(trouble) = self.troubles.get_mut(node) {
                trouble.works_since.get_or_insert(now);
            }

            if let Some(trouble) = self.troubles.get_mut(node) {
                trouble.note_maintenance(evidence.controls.maintenance.contains(node), now);
                trouble.note_silence(*condition, since);
            }
        }
        self.troubles.retain(|node, trouble| {
            let probation =
                probation * (1 << self.relapses.get(node).filter(|_| trouble.is_counted).map_or(0, |own| own.count));
            let may_lag = self.complaints.contains_key(&Complaint::Lag(*node));
            diagnoses.contains_key(node) && (may_lag || trouble.works_since.is_none_or(|since| now < since + probation))
        });
    }

    /// Whether a node's only trouble is that it had not polled this new leader yet. Such a node needs no probation.
    fn was_only_awaited(&self, node: NodeId) -> bool {
        self.troubles.get(&node).is_some_and(|trouble| trouble.silent_since.is_some() && trouble.since >= self.since)
    }

    /// Continues the troubles of the nodes that are still accused. This precedes the diagnosis, which decides whether
    /// such a node works.
    fn inherit_accusations(&mut self, memory: &Memory, evidence: Evidence<'_>) {
        for (node, since) in inherited_troubles(memory, evidence) {
            self.troubles.entry(node).and_modify(|trouble| trouble.backdate(since));

            if self.cut_from(node).next().is_some() || self.complaints.contains_key(&Complaint::Lag(node)) {
                self.troubles.entry(node).or_insert(Trouble { since, ..Trouble::default() });
            }
        }
    }

    /// Continues the times of the previous leader, as far as this leader's own evidence agrees.
    fn inherit(&mut self, memory: &Memory, evidence: Evidence<'_>) {
        let Evidence { polls, now, .. } = evidence;
        self.started.retain(|node| polls.contains_key(node) || !memory.unstarted.contains(node));

        for (node, since) in inherited_troubles(memory, evidence) {
            self.troubles.entry(node).and_modify(|trouble| trouble.backdate(since));
        }
        for (node, other) in &memory.cuts {
            self.complaints.entry(Complaint::Cut(*node, *other)).and_modify(|since| *since = Duration::ZERO);
        }
        if self.outage_until.is_zero() && !memory.outage_for.is_zero() {
            self.outage_until = now + memory.outage_for;
        }
        if self.inherited == Handover::default() {
            self.inherited = memory.handover.clone();
        }
    }

    fn changes(&self, Evidence { head, controls, down_after, now, .. }: Evidence<'_>) -> Vec<(NodeId, bool)> {
        let is_down = |node: &NodeId, was_down: bool| {
            let factor = if controls.maintenance.contains(node) { MAINTENANCE_FACTOR } else { 1 };
            let is_overdue =
                |trouble: &Trouble| trouble.works_since.is_none() && now > trouble.since + down_after * factor;
            self.troubles.get(node).is_some_and(|trouble| was_down || is_overdue(trouble))
        };
        let changed = head.nodes.iter().filter(|(node, record)| is_down(node, record.is_down) != record.is_down);
        changed.map(|(node, record)| (*node, !record.is_down)).collect()
    }

    fn hosts(
        &self,
        diagnoses: &OrderedMap<NodeId, Diagnosis>,
        fresh: &Fresh<'_>,
        verdicts: &Verdicts,
        Evidence { head, controls, polls, now, .. }: Evidence<'_>,
    ) -> Vec<Host> {
        let zone_of = number_zones(head);
        let host = |(&id, record): (&NodeId, &NodeRecord)| {
            let (works, is_in_maintenance) = (self.works(id), controls.maintenance.contains(&id));
            let complaints = Complaint::Unresponsive(id, GroupId(0))..=Complaint::Unresponsive(id, GroupId(u64::MAX));
            let unresponsive = self.complaints.range(complaints).filter_map(|(complaint, since)| match complaint {
                Complaint::Unresponsive(_, group) if works && !is_in_maintenance && self.has_lasted(*since, now) => {
                    Some(group)
                }
                _ => None,
            });
            Host {
                cores: polls.get(&id).map_or(1, |poll| poll.cores),
                state: record.state,
                is_working: works,
                // A node on probation keeps the replicas that it still has, but gets no others if that can be avoided.
                is_down: record.is_down && !works,
                is_slow: verdicts.slow.contains(&id) || record.is_down,
                is_busy: works && self.is_busy(id, fresh),
                advancing: self.advances.groups_on(id).filter(|_| works).collect(),
                is_full: diagnoses[&id].condition == NodeCondition::Full,
                is_in_maintenance: is_in_maintenance && record.state != NodeState::Leaving,
                cut_from: self.lasting_cuts(id, now).filter(|other| works && self.works(*other)).collect(),
                broken: fresh
                    .get(&id)
                    .into_iter()
                    .flat_map(|vitals| &vitals.broken)
                    .chain(unresponsive)
                    .copied()
                    .collect(),
                space: diagnoses[&id].space,
                outdated_bytes: fresh.get(&id).map_or(0, |vitals| vitals.outdated_bytes),
                ..Host::new(id, zone_of(&record.spec.zone))
            }
        };
        head.nodes.iter().map(host).collect()
    }
}

/// The nodes that the previous leader has found in trouble, each with the start of its trouble.
fn inherited_troubles(memory: &Memory, Evidence { controls, now, .. }: Evidence<'_>) -> Vec<(NodeId, Duration)> {
    let has_left_maintenance =
        |node: &NodeId| !controls.maintenance.contains(node) && memory.troubled.contains(&(*node, Duration::ZERO));

    let lasting = memory.troubled.iter().filter(|(node, _)| !has_left_maintenance(node));
    lasting.map(|(node, lasted)| (*node, now.saturating_sub(*lasted))).collect()
}

impl Trouble {
    /// The time in maintenance does not count towards `down_after`.
    const fn note_maintenance(&mut self, is_in_maintenance: bool, now: Duration) {
        if self.is_in_maintenance && !is_in_maintenance {
            self.since = now;
        }
        self.is_in_maintenance = is_in_maintenance;
    }

    fn note_silence(&mut self, condition: NodeCondition, since: Duration) {
        if matches!(condition, NodeCondition::Silent | NodeCondition::Unreachable) && !self.is_in_maintenance {
            self.silent_since.get_or_insert(since.max(self.since));
        } else {
            self.silent_since = None;
        }
    }

    /// Adopts the start that the previous leader has seen.
    fn backdate(&mut self, since: Duration) {
        self.since = self.since.min(since);
        self.silent_since = self.silent_since.map(|own| own.min(since));
    }
}

#[cfg(feature = "simulation")]
pub(crate) mod simulation;
#[cfg(test)]
mod tests;
