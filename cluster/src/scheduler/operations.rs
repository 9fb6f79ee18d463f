//! The operations that run, the share of each node that they occupy, and the memory of those that have failed.

use super::facts::{Host, Policy};
use super::overview::OperationReason;
use crate::vitals::Handover;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A node receives this many empty replicas at a time, or about an eighth as many of full size. It sends twice as many.
const COPIES_MAX: u64 = 32;
/// The number of poll intervals that an operation may take in addition to the time for its data.
const DEADLINE: u32 = 240;
/// The lowest rate at which a first attempt copies its data in time. Each failure doubles the time.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// The first backoffs of a partition and of a target, in poll intervals. The target's is longer, so that the retry goes elsewhere.
const GROUP_BACKOFF: u32 = 4;
const TARGET_BACKOFF: u32 = 16;
/// Deadlines and backoffs double at most this many times.
const DOUBLINGS_MAX: u32 = 6;
/// The number of policy intervals after which a node's free space is trusted to show a finished move.
const SPACE_LAG: u32 = 12;

#[derive(Clone, Debug)]
pub(super) struct Running {
    pub(super) reason: OperationReason,
    pub(super) wanted: Vec<NodeId>,
    /// The node that is expected to send the copies.
    pub(super) sender: NodeId,
    pub(super) added: Vec<NodeId>,
    pub(super) removed: Vec<NodeId>,
    pub(super) bytes: u64,
    /// What each copy occupies of its two nodes' budgets.
    pub(super) weight: u64,
    pub(super) deadline: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Operations {
    pub(super) running: BTreeMap<GroupId, Running>,
    nodes: FxHashMap<NodeId, Traffic>,
    /// The groups whose last operation has failed, each with the reason of that operation.
    failed: FxHashMap<GroupId, (OperationReason, Backoff)>,
    /// During the first round, when the targets of the previous scheduler have last completed a copy.
    inherited: FxHashMap<NodeId, Duration>,
    /// The changes in size that finished operations have caused, each with the time until which it is counted.
    recent: VecDeque<(Duration, NodeId, i64)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    incoming: u64,
    outgoing: u64,
    /// The bytes that have arrived or will arrive, minus those that leave, as far as the node's free space may not show them.
    unreported: i64,
    backoff: Backoff,
    /// When the node has started to receive copies, or has last completed one.
    receiving_since: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    failures: u32,
    until: Duration,
}

impl Backoff {
    /// Operations that fail together count once.
    fn extend(&mut self, first: Duration, now: Duration) -> Duration {
        if now >= self.until {
            self.until = now + first * (1 << self.failures.min(DOUBLINGS_MAX));
            self.failures += 1;
        }
        self.until
    }
}

impl Operations {
    pub(super) fn new(handover: &Handover, now: Duration) -> Operations {
        let inherited = handover.receiving.iter().map(|(node, time)| (*node, now.saturating_sub(*time))).collect();
        Operations { inherited, ..Operations::default() }
    }

    pub(super) fn forget_handover(&mut self) {
        self.inherited.clear();
    }

    pub(super) fn time_limit(&self, group: GroupId, reason: OperationReason, bytes: u64, policy: &Policy) -> Duration {
        let first = policy.poll_interval * DEADLINE + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        first * (1 << self.failures(group, reason).min(DOUBLINGS_MAX))
    }

    /// The deadline moves forward by the time that the previous scheduler has already waited for a target.
    pub(super) fn start(&mut self, group: GroupId, mut operation: Running, now: Duration) {
        let since =
            operation.added.iter().filter_map(|node| self.inherited.get(node)).min().map_or(now, |since| *since);
        operation.deadline = operation.deadline.saturating_sub(now - since);
        for (node, bytes) in operation.size_changes() {
            self.nodes.entry(node).or_default().unreported += bytes;
        }
        for node in &operation.added {
            let target = self.nodes.entry(*node).or_default();
            target.receiving_since = if target.incoming == 0 { since } else { target.receiving_since };
            target.incoming += operation.weight;
            self.nodes.entry(operation.sender).or_default().outgoing += operation.weight;
        }
        assert!(self.running.insert(group, operation).is_none(), "a group has one operation at a time");
    }

    pub(super) fn finish(&mut self, group: GroupId, policy: &Policy, now: Duration) {
        let Some(operation) = self.release(group) else { return };
        let until = now + policy.policy_interval * SPACE_LAG;
        self.recent.extend(operation.size_changes().map(|(node, bytes)| (until, node, bytes)));
        for node in &operation.added {
            let target = self.nodes.entry(*node).or_default();
            (target.backoff.failures, target.receiving_since) = (0, now);
        }
        self.failed.remove(&group);
    }

    /// Ends an operation that is no longer wanted.
    pub(super) fn cancel(&mut self, group: GroupId) {
        for (node, bytes) in self.release(group).iter().flat_map(Running::size_changes) {
            self.nodes.entry(node).or_default().unreported -= bytes;
        }
    }

    /// Returns the time at which the group may be tried again.
    pub(super) fn note_failure(
        &mut self,
        group: GroupId,
        reason: OperationReason,
        policy: &Policy,
        now: Duration,
    ) -> Duration {
        let mut backoff = self.backoff(group, reason);
        let until = backoff.extend(policy.poll_interval * GROUP_BACKOFF, now);
        self.failed.insert(group, (reason, backoff));
        until
    }

    /// Returns the time at which the node may be a target again.
    pub(super) fn blame(&mut self, target: NodeId, policy: &Policy, now: Duration) -> Duration {
        self.nodes.entry(target).or_default().backoff.extend(policy.poll_interval * TARGET_BACKOFF, now)
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.cancel(group);
        self.failed.remove(&group);
    }

    /// Returns whether the expected size of a node has changed.
    pub(super) fn expire_size_changes(&mut self, now: Duration) -> bool {
        let before = self.recent.len();
        while let Some((_, node, bytes)) = self.recent.pop_front_if(|(until, ..)| *until <= now) {
            self.nodes.entry(node).or_default().unreported -= bytes;
        }
        self.recent.len() < before
    }

    pub(super) fn moves_data(&self) -> bool {
        self.running.values().any(|operation| operation.reason != OperationReason::Leader)
    }

    pub(super) fn failures(&self, group: GroupId, reason: OperationReason) -> u32 {
        self.backoff(group, reason).failures
    }

    pub(super) fn is_backing_off(&self, group: GroupId, reason: OperationReason, now: Duration) -> bool {
        now < self.backoff(group, reason).until
    }

    /// The failures of a less urgent operation do not count against a more urgent one.
    fn backoff(&self, group: GroupId, reason: OperationReason) -> Backoff {
        self.failed.get(&group).filter(|(failed, _)| *failed <= reason).map(|(_, backoff)| *backoff).unwrap_or_default()
    }

    pub(super) fn receiving_since(&self, node: NodeId) -> Option<Duration> {
        self.is_receiving(node).then(|| self.traffic(node).receiving_since)
    }

    pub(super) fn avoids(&self, target: NodeId, now: Duration) -> bool {
        now < self.traffic(target).backoff.until
    }

    pub(super) fn is_receiving(&self, node: NodeId) -> bool {
        self.traffic(node).incoming > 0
    }

    pub(super) fn may_receive(&self, node: NodeId, policy: &Policy) -> bool {
        self.traffic(node).incoming < COPIES_MAX * policy.base_weight()
    }

    pub(super) fn may_send(&self, node: NodeId, policy: &Policy) -> bool {
        self.traffic(node).outgoing < 2 * COPIES_MAX * policy.base_weight()
    }

    /// Whether a node uses at most `percent` of its capacity if it also gets `bytes`. A node that reports no capacity always does.
    pub(super) fn fits(&self, host: &Host, bytes: u64, percent: u64) -> bool {
        host.space.is_none_or(|space| {
            let used = i128::from(space.used()) + i128::from(self.traffic(host.id).unreported) + i128::from(bytes);
            used * 100 <= i128::from(space.capacity) * i128::from(percent)
        })
    }

    fn traffic(&self, node: NodeId) -> Traffic {
        self.nodes.get(&node).copied().unwrap_or_default()
    }

    fn release(&mut self, group: GroupId) -> Option<Running> {
        let operation = self.running.remove(&group)?;
        for node in &operation.added {
            self.nodes.entry(*node).or_default().incoming -= operation.weight;
            self.nodes.entry(operation.sender).or_default().outgoing -= operation.weight;
        }
        Some(operation)
    }
}

impl Running {
    fn size_changes(&self) -> impl Iterator<Item = (NodeId, i64)> {
        let bytes = self.bytes as i64;
        let changes = self.added.iter().map(move |node| (*node, bytes));
        changes.chain(self.removed.iter().map(move |node| (*node, -bytes))).filter(|(_, bytes)| *bytes != 0)
    }
}
