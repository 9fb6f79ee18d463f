//! Judges the health of the nodes from their reports. This module performs no I/O, and runs on the catalog's leader.

use crate::catalog::{Head, NodeRecord, NodeState};
use crate::config::FRESH_FOR;
use crate::controls::Controls;
use crate::scheduler::{Host, number_zones};
use crate::vitals::{NodeCondition, Space, Verdicts, Vitals};
use raftyard_node::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The number of poll intervals for which the complaints of other nodes must last. They are common for a moment after a restart.
const COMPLAINTS_COUNT_AFTER: u32 = 20;
/// A node in maintenance is replaced after this many times `down_after`.
const MAINTENANCE_FACTOR: u32 = 12;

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
    pub(crate) polls: &'a BTreeMap<NodeId, Poll>,
    pub(crate) down_after: Duration,
    pub(crate) now: Duration,
}

/// The state of the nodes at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct Judgement {
    pub(crate) hosts: Vec<Host>,
    pub(crate) diagnoses: BTreeMap<NodeId, Diagnosis>,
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

/// The memory of one period of leadership.
#[derive(Debug)]
pub(crate) struct Judge {
    poll_interval: Duration,
    since: Duration,
    /// For each node that does not work, when this leader has first seen that, and how long it had lasted by then.
    troubles: BTreeMap<NodeId, (Duration, Duration)>,
    /// The nodes that have worked during this period. What earlier leaders knew about them is outdated.
    has_worked: BTreeSet<NodeId>,
    /// When each current complaint was first seen.
    complaints: BTreeMap<Complaint, Duration>,
    outage_until: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Complaint {
    /// The second node cannot reach the first one.
    Cut(NodeId, NodeId),
    Lag(NodeId),
}

impl Judge {
    pub(crate) fn new(poll_interval: Duration, now: Duration) -> Judge {
        let (troubles, has_worked, complaints) = Default::default();
        Judge { poll_interval, since: now, troubles, has_worked, complaints, outage_until: Duration::ZERO }
    }

    pub(crate) fn judge(&mut self, evidence: Evidence<'_>) -> Judgement {
        let (Evidence { head, polls, now, .. }, fresh_for) = (evidence, self.poll_interval * FRESH_FOR);
        let is_fresh = |poll: &&Poll| poll.at >= self.since && now.saturating_sub(poll.at) <= fresh_for;
        let fresh = head.nodes.keys().filter_map(|node| Some((*node, &polls.get(node).filter(is_fresh)?.vitals)));
        let fresh: BTreeMap<NodeId, &Vitals> = fresh.collect();
        self.collect_complaints(&fresh, now);
        let diagnoses: BTreeMap<_, _> =
            head.nodes.keys().map(|node| (*node, self.diagnose(*node, &fresh, now))).collect();
        let is_complete = fresh.len() == head.nodes.len() || now >= self.since + fresh_for;
        self.time_troubles(&diagnoses, &fresh, evidence);

        let staying = || head.nodes.keys().filter(|node| head.is_staying(**node));
        let is_large_share = |count: usize| count > 1 && count * 2 >= staying().count();
        if is_complete && is_large_share(staying().filter(|node| self.troubles.contains_key(node)).count()) {
            // The nodes return one by one, and the last of them should not be replaced.
            self.outage_until = now + evidence.down_after;
        } else if staying().all(|node| !self.troubles.contains_key(node)) {
            self.outage_until = Duration::ZERO;
        }
        // If most nodes are slow, the cluster is overloaded, and the others would be no better leaders.
        let is_slow = |node: &NodeId| diagnoses[node].condition == NodeCondition::Slow;
        let mut slow: Vec<NodeId> = staying().copied().filter(is_slow).collect();
        slow.truncate(if is_large_share(slow.len()) { 0 } else { usize::MAX });
        let suspected: BTreeSet<NodeId> = fresh.values().flat_map(|vitals| &vitals.unreachable).copied().collect();
        let verdicts = Verdicts {
            troubled: self.troubles.keys().map(|node| (*node, self.troubled_for(*node, now))).collect(),
            suspected: suspected.into_iter().filter(|node| fresh.contains_key(node)).collect(),
            slow,
        };
        Judgement {
            hosts: self.hosts(&diagnoses, &fresh, &verdicts, evidence),
            changes: self.changes(&verdicts, is_complete, evidence),
            is_outage: now < self.outage_until,
            diagnoses,
            verdicts,
            is_complete,
        }
    }

    fn collect_complaints(&mut self, fresh: &BTreeMap<NodeId, &Vitals>, now: Duration) {
        let (mut current, mut behind) = (Vec::new(), BTreeMap::<NodeId, u64>::new());
        for (reporter, vitals) in fresh {
            let unreachable = vitals.unreachable.iter().filter(|node| fresh.contains_key(node));
            current.extend(unreachable.map(|node| Complaint::Cut(*node, *reporter)));
            // A cut link says nothing about the node's replicas, and a failing leader blames all of its peers.
            let is_witness = |node: &NodeId| !vitals.unreachable.contains(node) && vitals.storage.is_working();
            for (node, count) in vitals.behind.iter().filter(|(node, _)| is_witness(node)) {
                *behind.entry(*node).or_default() += count;
            }
        }
        let lags = |(node, count): &(NodeId, u64)| fresh.get(node).is_some_and(|own| count * 2 > own.followers.max(1));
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
            Complaint::Lag(_) => None,
        })
    }

    fn diagnose(&self, node: NodeId, fresh: &BTreeMap<NodeId, &Vitals>, now: Duration) -> Diagnosis {
        let Some(vitals) = fresh.get(&node) else {
            return Diagnosis { condition: NodeCondition::Silent, ..Diagnosis::default() };
        };
        // A node that has not worked before is not cleared while the complaints are still new to this leader.
        let counts = |since| self.has_lasted(since, now) || self.troubles.contains_key(&node);
        let cut: Vec<String> =
            self.cut_from(node).filter(|(_, since)| counts(*since)).map(|(other, _)| other.to_string()).collect();
        let cut_problem =
            format!("these nodes cannot connect to it: {}; check its address and the network", cut.join(", "));
        let lags = self.complaints.get(&Complaint::Lag(node)).is_some_and(|since| counts(*since));
        let (condition, problem) = match vitals.storage {
            NodeCondition::Failing => (vitals.storage, format!("its storage fails: {}", vitals.error)),
            NodeCondition::Hung => (vitals.storage, "a call to its store does not return".to_owned()),
            _ if cut.len() * 2 > fresh.len() - 1 => (NodeCondition::Unreachable, cut_problem),
            _ if lags => (NodeCondition::Lagging, "most of its replicas do not keep up with their leaders".to_owned()),
            NodeCondition::Full => (vitals.storage, format!("its store rejects snapshots: {}", vitals.error)),
            NodeCondition::Slow => (vitals.storage, "its store takes too long to write or to fsync".to_owned()),
            _ if !cut.is_empty() => (NodeCondition::Healthy, cut_problem),
            _ => (NodeCondition::Healthy, String::new()),
        };
        Diagnosis { condition, problem: Some(problem).filter(|text| !text.is_empty()), space: vitals.space }
    }

    fn time_troubles(
        &mut self,
        diagnoses: &BTreeMap<NodeId, Diagnosis>,
        fresh: &BTreeMap<NodeId, &Vitals>,
        Evidence { polls, now, .. }: Evidence<'_>,
    ) {
        // Until all reports have arrived, a node may seem to work although its peers cannot reach it.
        let is_certain = now >= self.since + self.poll_interval * FRESH_FOR;
        self.troubles.retain(|node, _| diagnoses.get(node).is_some_and(|own| !own.condition.is_working()));
        for (node, diagnosis) in diagnoses {
            if !diagnosis.condition.is_working() {
                let last_poll = polls.get(node).filter(|_| self.has_worked.contains(node) && !fresh.contains_key(node));
                self.troubles.entry(*node).or_insert((last_poll.map_or(now, |poll| poll.at), Duration::ZERO));
            } else if is_certain {
                self.has_worked.insert(*node);
            }
        }
        for (node, lasted) in fresh.values().flat_map(|vitals| &vitals.remembered).filter(|_| !is_certain) {
            if !self.has_worked.contains(node) && (self.troubles.contains_key(node) || self.is_accused(*node)) {
                let known = self.troubled_for(*node, now);
                self.troubles.insert(*node, (now, known.max(*lasted)));
            }
        }
    }

    fn is_accused(&self, node: NodeId) -> bool {
        self.cut_from(node).next().is_some() || self.complaints.contains_key(&Complaint::Lag(node))
    }

    fn troubled_for(&self, node: NodeId, now: Duration) -> Duration {
        self.troubles.get(&node).map_or(Duration::ZERO, |(seen, earlier)| *earlier + now.saturating_sub(*seen))
    }

    fn changes(&self, verdicts: &Verdicts, is_complete: bool, evidence: Evidence<'_>) -> Vec<(NodeId, bool)> {
        let Evidence { head, controls, down_after, now, .. } = evidence;
        let has_changed = |node: NodeId, is_down: bool| {
            let factor = if controls.maintenance.contains(&node) { MAINTENANCE_FACTOR } else { 1 };
            let is_cleared = !self.troubles.contains_key(&node) && !verdicts.suspected.contains(&node)
                || self.has_worked.contains(&node)
                    && !self.troubles.contains_key(&node)
                    && self.has_lasted(self.since, now);
            is_complete && if is_down { is_cleared } else { self.troubled_for(node, now) > down_after * factor }
        };
        let changed = head.nodes.iter().filter(|(node, record)| has_changed(**node, record.is_down));
        changed.map(|(node, record)| (*node, !record.is_down)).collect()
    }

    fn hosts(
        &self,
        diagnoses: &BTreeMap<NodeId, Diagnosis>,
        fresh: &BTreeMap<NodeId, &Vitals>,
        verdicts: &Verdicts,
        Evidence { head, controls, polls, now, .. }: Evidence<'_>,
    ) -> Vec<Host> {
        let (zone_of, works) = (number_zones(head), |node: &NodeId| !self.troubles.contains_key(node));
        let host = |(id, record): (&NodeId, &NodeRecord)| {
            let cuts =
                self.cut_from(*id).filter(|(other, since)| works(id) && works(other) && self.has_lasted(*since, now));
            Host {
                cores: polls.get(id).map_or(1, |poll| poll.cores),
                state: record.state,
                is_working: works(id),
                // A node that works again keeps its replicas, even before the catalog has recorded its return.
                is_down: record.is_down && !works(id),
                is_slow: verdicts.slow.contains(id),
                is_full: diagnoses[id].condition == NodeCondition::Full,
                is_in_maintenance: controls.maintenance.contains(id) && record.state != NodeState::Leaving,
                cut_from: cuts.map(|(other, _)| other).collect(),
                broken: fresh.get(id).into_iter().flat_map(|vitals| &vitals.broken).copied().collect(),
                space: diagnoses[id].space,
                ..Host::new(*id, zone_of(&record.spec.zone))
            }
        };
        head.nodes.iter().map(host).collect()
    }
}

#[cfg(test)]
mod tests;
