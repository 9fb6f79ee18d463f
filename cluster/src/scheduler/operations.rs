//! Tracks the running operations, their use of each node's budget, and the backoffs after failed operations.

use super::facts::{Facts, Host, Policy};
use super::inventory::{Inventory, bytes_of, voters_of};
use super::overview::OperationReason;
use super::space::Ledger;
use super::traffic::{Pace, Traffic};
use crate::catalog::Entry;
use crate::erased::OrderedMap;
use crate::vitals::Handover;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use std::time::Duration;

/// The number of poll intervals without progress after which an operation fails.
const PATIENCE: u32 = 240;
/// A target may report no progress for a while, so the patience also covers a whole copy at this rate.
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Other moves stop waiting for a target that has made no progress for this many poll intervals.
const AWAITED_FOR: u32 = 64;
/// The first backoffs of a partition and of a target, in poll intervals. The target's is longer, so that the retry goes elsewhere.
const GROUP_BACKOFF: u32 = 4;
const TARGET_BACKOFF: u32 = 16;
/// Deadlines and backoffs double at most this many times.
const DOUBLINGS_MAX: u32 = 6;

#[derive(Clone, Debug)]
pub(super) struct Running {
    pub(super) reason: OperationReason,
    pub(super) wanted: Vec<NodeId>,
    /// The node that is expected to send the copies.
    pub(super) sender: NodeId,
    pub(super) added: Vec<NodeId>,
    pub(super) removed: Vec<NodeId>,
    bytes: u64,
    started_at: Duration,
    /// When the operation has last advanced, or has last had to wait through no fault of its targets.
    advanced_at: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Operations {
    pub(super) running: OrderedMap<GroupId, Running>,
    pub(super) ledger: Ledger,
    /// Each round counts these totals again, because sizes change and moves are held up.
    shares: FxHashMap<NodeId, Share>,
    blamed: FxHashMap<NodeId, Backoff>,
    /// The groups whose last operation has failed, each with the reason of that operation.
    failed: FxHashMap<GroupId, (OperationReason, Backoff)>,
    /// During the first round, when the targets of the previous scheduler have last made progress.
    inherited: FxHashMap<NodeId, Duration>,
}

/// The budget and the space that the running operations use on one node.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    receiving: Traffic,
    sending: Traffic,
    /// The sizes of the replicas that the node gains and loses.
    added_bytes: u64,
    removed_bytes: u64,
    /// When a copy to the node has last started or advanced.
    advanced_at: Duration,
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
        Operations { inherited, ledger: Ledger::new(&handover.accounts, now), ..Operations::default() }
    }

    pub(super) fn forget_handover(&mut self) {
        self.inherited.clear();
    }

    pub(super) fn time_limit(&self, group: GroupId, reason: OperationReason, bytes: u64, policy: &Policy) -> Duration {
        let first = policy.poll_interval * PATIENCE + Duration::from_secs(bytes / BYTES_PER_SECOND_MIN);
        first * (1 << self.failures(group, reason).min(DOUBLINGS_MAX))
    }

    /// When an operation fails unless it makes progress.
    pub(super) fn deadline(&self, group: GroupId, operation: &Running, policy: &Policy) -> Duration {
        operation.advanced_at + self.time_limit(group, operation.reason, operation.bytes, policy)
    }

    /// Adds an operation, which occupies its nodes from the next [`recount`](Operations::recount). The time that the
    /// previous scheduler has waited for its targets counts.
    pub(super) fn insert(&mut self, group: GroupId, mut operation: Running) {
        let inherited = operation.added.iter().filter_map(|node| self.inherited.get(node)).min();
        operation.advanced_at = inherited.copied().unwrap_or(operation.advanced_at);

        assert!(self.running.insert(group, operation).is_none(), "a group has one operation at a time");
    }

    /// Occupies the nodes of a move for the rest of this round.
    pub(super) fn reserve(&mut self, entry: &Entry, operation: &Running, facts: &Facts, now: Duration) {
        operation.count(entry, facts, now, &mut self.shares);

        let hosts = operation.added.iter().chain(&operation.removed).filter_map(|node| facts.host(*node));
        hosts.for_each(|host| self.update_ledger(host, now));
    }

    pub(super) fn recount(&mut self, facts: &Facts, inventory: &Inventory, now: Duration) {
        self.shares.clear();
        for (group, operation) in self.running.iter_mut() {
            let Some(entry) = inventory.get(*group) else { continue };
            operation.bytes = bytes_of(entry);
            operation.count(entry, facts, now, &mut self.shares);
        }

        facts.hosts.iter().for_each(|host| self.update_ledger(host, now));
    }

    fn update_ledger(&mut self, host: &Host, now: Duration) {
        let share = self.share(host.id);
        self.ledger.set_in_flight(host, share.added_bytes, share.removed_bytes, now);
    }

    /// Postpones the deadlines of the copies that advance. A copy may also have to wait for other copies to its target,
    /// for earlier copies from its sender, or for a voter that has stopped.
    pub(super) fn note_progress(&mut self, facts: &Facts, now: Duration) {
        let mut sending_since = FxHashMap::<NodeId, Duration>::default();
        for (_, operation) in self.running.iter().filter(|(group, own)| own.is_advancing(**group, facts)) {
            let since = sending_since.entry(operation.sender).or_insert(now);
            *since = operation.started_at.min(*since);
        }

        let is_receiving = |host: &Host| host.advancing.iter().any(|group| self.running.contains_key(group));
        let receivers: Vec<NodeId> = facts.hosts.iter().filter(|host| is_receiving(host)).map(|host| host.id).collect();

        for (group, operation) in self.running.iter_mut().filter(|(_, own)| !own.added.is_empty()) {
            if operation.added.iter().any(|node| receivers.contains(node))
                || sending_since.get(&operation.sender).is_some_and(|since| *since <= operation.started_at)
                || operation.blockers(*group, facts).any(|node| !operation.added.contains(&node))
            {
                operation.advanced_at = now;
            }
        }
    }

    pub(super) fn finish(&mut self, group: GroupId, now: Duration) {
        self.failed.remove(&group);
        let Some(operation) = self.running.remove(&group) else { return };

        for node in operation.added {
            self.ledger.note_arrival(node, operation.bytes, now);
            self.blamed.entry(node).and_modify(|backoff| backoff.failures = 0);
        }
        operation.removed.into_iter().for_each(|node| self.ledger.note_departure(node, operation.bytes, now));
    }

    /// Ends an operation that is no longer wanted.
    pub(super) fn cancel(&mut self, group: GroupId) {
        self.running.remove(&group);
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
        self.blamed.entry(target).or_default().extend(policy.poll_interval * TARGET_BACKOFF, now)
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

    /// When a node that receives copies has last made progress.
    pub(super) fn advanced_at(&self, node: NodeId) -> Option<Duration> {
        self.is_receiving(node).then(|| self.share(node).advanced_at)
    }

    /// Whether the copies to a node advance, so that it will have capacity again.
    pub(super) fn is_worth_awaiting(&self, node: NodeId, policy: &Policy, now: Duration) -> bool {
        !self.has_failed(node) && now < self.share(node).advanced_at + policy.poll_interval * AWAITED_FOR
    }

    pub(super) fn avoids(&self, target: NodeId, now: Duration) -> bool {
        self.blamed.get(&target).is_some_and(|backoff| now < backoff.until)
    }

    /// Whether the last copy to a node has failed.
    pub(super) fn has_failed(&self, target: NodeId) -> bool {
        self.blamed.get(&target).is_some_and(|backoff| backoff.failures > 0)
    }

    pub(super) fn is_receiving(&self, node: NodeId) -> bool {
        !self.share(node).receiving.is_idle()
    }

    pub(super) fn may_receive(&self, host: &Host, pace: Pace, policy: &Policy) -> bool {
        self.share(host.id).receiving.admits(pace, host, 1, policy)
    }

    pub(super) fn may_send(&self, host: &Host, pace: Pace, policy: &Policy) -> bool {
        self.share(host.id).sending.admits(pace, host, 2, policy)
    }

    fn share(&self, node: NodeId) -> Share {
        self.shares.get(&node).copied().unwrap_or_default()
    }
}

impl Running {
    pub(super) fn new(
        entry: &Entry,
        reason: OperationReason,
        wanted: Vec<NodeId>,
        facts: &Facts,
        now: Duration,
    ) -> Running {
        let voters = voters_of(entry);
        let mut senders = wanted.iter().filter(|node| voters.contains(node)).chain(&voters);

        Running {
            reason,
            sender: *senders.find(|node| facts.is_working(**node, entry.descriptor.group)).unwrap_or(&voters[0]),
            added: wanted.iter().copied().filter(|node| !voters.contains(node)).collect(),
            removed: voters.iter().copied().filter(|node| !wanted.contains(node)).collect(),
            wanted,
            bytes: bytes_of(entry),
            started_at: now,
            advanced_at: now,
        }
    }

    /// The nodes that hold up the move. A group's leader removes a working voter only if all wanted nodes work.
    pub(super) fn blockers(&self, group: GroupId, facts: &Facts) -> impl Iterator<Item = NodeId> {
        let drops_working = self.removed.iter().any(|node| facts.is_working(*node, group));
        self.wanted.iter().copied().filter(move |node| drops_working && !facts.is_working(*node, group))
    }

    fn is_advancing(&self, group: GroupId, facts: &Facts) -> bool {
        self.added.iter().filter_map(|node| facts.host(*node)).any(|host| host.advancing.contains(&group))
    }

    /// A move that only waits for a stopped node keeps its space, but lets other copies run. A copy that has
    /// stalled occupies only its target.
    fn count(&self, entry: &Entry, facts: &Facts, now: Duration, shares: &mut FxHashMap<NodeId, Share>) {
        let group = entry.descriptor.group;
        self.added.iter().for_each(|node| shares.entry(*node).or_default().added_bytes += self.bytes);
        self.removed.iter().for_each(|node| shares.entry(*node).or_default().removed_bytes += self.bytes);

        if self.blockers(group, facts).next().is_some() && !self.is_advancing(group, facts) {
            return;
        }

        for node in &self.added {
            let pace = Pace::of(entry, self.reason, facts);
            if now < self.advanced_at + facts.policy.poll_interval * AWAITED_FOR {
                shares.entry(self.sender).or_default().sending.add(pace, self.bytes, &facts.policy);
            }

            let target = shares.entry(*node).or_default();
            target.receiving.add(pace, self.bytes, &facts.policy);
            target.advanced_at = target.advanced_at.max(self.advanced_at);
        }
    }
}
