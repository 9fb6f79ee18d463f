//! Decides which operations the cluster performs, and in which order. This module performs no I/O, and runs on the catalog's leader.
//!
//! An operation changes a group's wanted nodes in the catalog, and the group's leader then takes the steps. The
//! scheduler stores nothing else, so a new leader of the catalog resumes the copies that have started, and plans
//! everything else from the members. A round takes time in proportion to what has changed, and not to the number of
//! partitions.

mod balance;
mod board;
mod facts;
mod inventory;
mod leaders;
mod merges;
#[cfg(feature = "simulation")]
pub(crate) mod model;
mod needs;
mod operations;
mod overview;
mod queue;

pub(crate) use facts::{Facts, Host, Policy, number_zones};
pub(crate) use overview::Overview;
pub use overview::{OperationReason, OperationState, OperationStatus};

use crate::catalog::{CATALOG, Catalog, Command, Entry, Head, NodeChange, NodeState};
use crate::vitals::{EPOCH, Handover};
use balance::Balancer;
use board::{Board, Situation};
use inventory::{is_placed, voters_of};
use leaders::Leaders;
use merges::Merges;
use needs::{choose_nodes, has_majority, need_of};
use queue::Queue;
use raftyard_node::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of entries that are copied while the catalog is locked.
const PAGE_MAX: usize = 4096;
/// A round stops going through the queue when this many groups have had to wait for busy nodes.
const SKIPPED_MAX: usize = 512;
/// Maximum number of operations per state in an overview.
const LISTED_MAX: usize = 100;

#[derive(Debug)]
pub(crate) struct Scheduler {
    board: Board,
    queue: Queue,
    balancer: Balancer,
    leaders: Leaders,
    merges: Merges,
    /// The inventory has all changes of the catalog up to this version.
    version: u64,
    /// The groups whose assignments the catalog may not have received or accepted.
    unconfirmed: Vec<GroupId>,
    /// The groups whose needs may have changed.
    unexamined: BTreeSet<GroupId>,
    /// When the balance is reviewed next, if anything has changed since the last review.
    review_at: Option<Duration>,
}

/// The decisions of one round.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) assignments: Vec<(GroupId, Vec<NodeId>)>,
    pub(crate) commands: Vec<Command>,
}

/// Changes of the catalog that the scheduler has not seen.
pub(crate) struct Page {
    head: Head,
    entries: Vec<Entry>,
    /// The page has all changes up to this version.
    version: u64,
}

impl Scheduler {
    pub(crate) fn new(facts: Facts, handover: &Handover, now: Duration) -> Scheduler {
        let (queue, balancer, leaders, unconfirmed, unexamined) = Default::default();
        let (board, merges) = (Board::new(facts, handover, now + EPOCH), Merges::new(handover, now + EPOCH));
        let review_at = Some(board.now);
        Scheduler { board, queue, balancer, leaders, merges, version: 0, unconfirmed, unexamined, review_at }
    }

    /// Starts a round. The caller then calls [`catch_up`](Scheduler::catch_up) and [`plan`](Scheduler::plan).
    pub(crate) fn set_facts(&mut self, facts: Facts, now: Duration) {
        let old = std::mem::replace(&mut self.board.facts, facts);
        self.board.now = now + EPOCH;
        let Board { facts, inventory, .. } = &mut self.board;
        facts.hosts.iter().for_each(|host| inventory.set_cores(host.id, host.cores));
        let placement_rules =
            |facts: &Facts| (facts.copies(CATALOG), facts.copies(GroupId(0)), facts.open_zones.clone());
        if placement_rules(facts) != placement_rules(&old) {
            self.unexamined.extend(inventory.entries.values().map(|entry| entry.descriptor.group));
        }
        let changed = facts.hosts.iter().filter(|host| old.host(host.id).is_none_or(|old| host.differs_from(old)));
        changed.for_each(|host| self.unexamined.extend(inventory.groups_on(host.id)));
        if (facts.policy.settings, &facts.policy.kept) != (old.policy.settings, &old.policy.kept) {
            let situation = self.board.situation();
            situation.inventory.entries.values().for_each(|entry| self.merges.consider(entry, situation));
        }
        if self.board.facts.differ_from(&old) {
            self.unexamined.insert(CATALOG);
            self.reconsider();
        }
    }

    /// Learns all changes of the catalog. `read` locks the catalog for a call of `next_page`, or returns `None` if it is gone.
    pub(crate) fn catch_up(&mut self, read: impl Fn(&mut Scheduler) -> Option<Page>) -> Option<()> {
        loop {
            let page = read(self)?;
            let is_last = page.version == page.head.version;
            self.learn(page);
            if is_last {
                return Some(());
            }
        }
    }

    /// Copies the next changes. This is the only step that needs the catalog.
    pub(crate) fn next_page(&mut self, catalog: &Catalog) -> Page {
        let mut entries: Vec<Entry> = catalog.changed_after(self.version).take(PAGE_MAX).cloned().collect();
        let last = entries.get(PAGE_MAX - 1).map_or(catalog.head.version, |last| last.version);
        entries.extend(self.unconfirmed.drain(..).filter_map(|group| catalog.entries.get(group).cloned()));
        Page { head: catalog.head.clone(), entries, version: last }
    }

    fn learn(&mut self, Page { head, entries, version }: Page) {
        let now = self.board.now;
        self.version = version;
        self.unexamined.extend(self.board.inventory.learn_head(&head).then_some(CATALOG));
        for entry in entries {
            let (group, source) = (entry.descriptor.group, entry.descriptor.next);
            let replaced = self.board.inventory.learn(entry, &self.board.facts.policy, now);
            self.merges.note_entry(group, &replaced, self.board.situation());
            self.unexamined.extend(replaced.iter().map(|old| old.descriptor.group).chain([group]));
            // The source of a cancelled merge may be on its way to the target's nodes.
            let sources = replaced.iter().filter_map(|old| old.absorbs);
            self.unexamined.extend(sources.chain(source.filter(|_| self.merges.running.contains_key(&group))));
            self.review_at.get_or_insert(now + self.board.facts.policy.policy_interval);
        }
    }

    /// Ends the round. `head` must not be newer than the facts.
    pub(crate) fn plan(&mut self, head: &Head) -> Plan {
        let Board { facts, operations, inventory, now, .. } = &mut self.board;
        if (operations.expire_size_changes(*now) | inventory.warm_up(&facts.policy, *now)) | self.board.end_backoffs() {
            self.reconsider();
        }
        let now = self.board.now;
        let overdue = self.board.operations.running.iter().filter(|(_, operation)| operation.deadline <= now);
        self.unexamined.extend(overdue.map(|(group, _)| *group));
        while let Some(group) = self.unexamined.pop_first() {
            self.examine(group);
        }
        self.start_queued();
        self.board.operations.forget_handover();
        self.merges.note_version(head.version, self.board.situation());
        let is_urgent = |reason| reason <= OperationReason::Drain;
        let has_urgent_work = self.queue.len_of(OperationState::Queued) > 0
            || self.board.operations.running.values().any(|operation| is_urgent(operation.reason));
        let is_calm = !has_urgent_work && !self.board.facts.is_unsettled();
        self.review(is_calm);
        let policy = &self.board.facts.policy;
        let may_merge = is_calm && !policy.is_paused && !policy.is_restoring;
        let mut commands = self.merges.plan(may_merge, &mut self.board);
        commands.extend(self.retirements(head));
        commands.extend(head.unreviewed.filter(|_| self.is_idle()).map(Command::Reviewed));
        let assignments: Vec<_> = std::mem::take(&mut self.board.assignments).into_iter().collect();
        self.unconfirmed = assignments.iter().map(|(group, _)| *group).collect();
        Plan { assignments, commands }
    }

    pub(crate) fn overview(&self) -> Overview {
        let Board { operations, now, .. } = &self.board;
        let status = |group, reason, state, targets, deadline: Option<Duration>| OperationStatus {
            group,
            reason,
            state,
            targets,
            remaining: deadline.map(|deadline| deadline.saturating_sub(*now)),
            failures: operations.failures(group, reason),
        };
        let moves = operations.running.iter().map(|(group, own)| {
            let targets = if own.reason == OperationReason::Leader { &own.wanted[..1] } else { &own.added };
            status(*group, own.reason, OperationState::Running, targets.to_vec(), Some(own.deadline))
        });
        let merges = self.merges.running.iter().map(|(group, merge)| {
            status(*group, OperationReason::Merge, OperationState::Running, Vec::new(), Some(merge.deadline))
        });
        let mut listed: Vec<OperationStatus> = moves.chain(merges).collect();
        let mut counts = vec![(OperationState::Running, listed.len())];
        listed.sort_by_key(|operation| operation.reason);
        listed.truncate(LISTED_MAX);
        for state in OperationState::ALL.into_iter().skip(1) {
            let waiting = self.queue.in_state(state).take(LISTED_MAX);
            listed.extend(waiting.map(|(need, group)| status(group, need.reason, state, Vec::new(), None)));
            counts.push((state, self.queue.len_of(state)));
        }
        let lacks_copies = listed.iter().any(|operation| operation.reason == OperationReason::Repair);
        Overview {
            operations: listed,
            counts,
            is_settled: !self.has_copies_left() && !lacks_copies,
            handover: self.handover(),
        }
    }

    fn handover(&self) -> Handover {
        let Board { facts, inventory, operations, now, .. } = &self.board;
        let is_vacant = |host: &&Host| {
            let catalog = inventory.get(CATALOG).and_then(|catalog| catalog.members.configuration.member_on(host.id));
            !host.is_working && catalog.is_none() && inventory.groups_on(host.id).next().is_none()
        };
        Handover {
            receiving: facts
                .hosts
                .iter()
                .filter_map(|host| Some((host.id, *now - operations.receiving_since(host.id)?)))
                .collect(),
            versions: self.merges.versions.iter().map(|(version, at)| (*version, *now - *at)).collect(),
            vacant: facts.hosts.iter().filter(is_vacant).map(|host| host.id).collect(),
        }
    }

    /// Tries the parked operations and the balance again, because something that they may have waited for has changed.
    fn reconsider(&mut self) {
        self.queue.unpark();
        self.review_at = Some(self.board.now);
    }

    /// Follows a group's running operation, and queues the operation that it needs next.
    fn examine(&mut self, group: GroupId) {
        self.queue.remove(group);
        if self.board.inventory.get(group).is_none_or(|entry| self.board.inventory.is_source(entry)) {
            return self.board.operations.forget(group);
        }
        self.leaders.note_change(group);
        if self.follow(group) {
            return;
        }
        let situation = self.board.situation();
        let entry = situation.inventory.get(group).expect("the group was just found");
        let (voters, facts) = (voters_of(entry), situation.facts);
        let need = need_of(group, &voters, facts);
        if !is_placed(entry) && can_resume(entry, situation) {
            return self.board.start(
                group,
                need.map_or(OperationReason::Balance, |need| need.reason),
                entry.wanted.clone(),
            );
        }
        // A missing replica keeps its node if it can. The catalog would reject nodes that are leaving.
        let can_stay = voters.iter().all(|node| facts.state_of(*node) != NodeState::Leaving);
        let lacks_replica = voters.len() < entry.wanted.len().min(facts.copies(group));
        if !is_placed(entry) && can_stay && !lacks_replica {
            self.board.assign(group, voters);
        }
        need.into_iter().for_each(|need| self.queue.insert(group, need, OperationState::Queued));
    }

    /// Ends a group's operation if it has succeeded, has failed or is outdated. Returns whether it continues.
    fn follow(&mut self, group: GroupId) -> bool {
        let Situation { facts, inventory, operations, now } = self.board.situation();
        let Some((operation, entry)) = operations.running.get(&group).zip(inventory.get(group)) else { return false };
        let configuration = &entry.members.configuration;
        let is_voter = |node: &NodeId| configuration.voters().any(|voter| voter.node == *node);
        let pending: Vec<NodeId> = operation.added.iter().copied().filter(|node| !is_voter(node)).collect();
        let can_receive = |node: &NodeId| facts.host(*node).is_some_and(Host::can_receive);
        let failed: Vec<NodeId> = pending.iter().copied().filter(|node| !can_receive(node)).collect();
        let is_leader_move = operation.reason == OperationReason::Leader;
        // The group has lost a node that it should keep, or a node is leaving.
        let is_overtaken = need_of(group, &operation.wanted, facts)
            .is_some_and(|need| need.reason < operation.reason.min(OperationReason::Zones))
            || operation.wanted.iter().any(|node| facts.state_of(*node) == NodeState::Leaving)
            || operation.wanted.len() > facts.copies(group);
        let has_arrived =
            is_placed(entry) && (!is_leader_move || configuration.preferred_leader() == Some(entry.wanted[0]));
        if has_arrived && entry.wanted == operation.wanted {
            self.board.operations.finish(group, &self.board.facts.policy, now);
        } else if entry.wanted != operation.wanted || is_overtaken || !has_majority(entry, facts) {
            self.board.operations.cancel(group);
        } else if !failed.is_empty() {
            self.board.fail(group, &failed);
        } else if now >= operation.deadline {
            self.board.fail(group, &pending);
        } else {
            return true;
        }
        self.review_at = Some(now);
        false
    }

    fn start_queued(&mut self) {
        let (mut previous, mut skipped) = (None, 0);
        while skipped < SKIPPED_MAX
            && let Some((need, group)) = self.queue.next_after(previous)
        {
            previous = Some((need, group));
            let entry = self.board.inventory.get(group).expect("a queued group has been examined");
            match choose_nodes(entry, need, self.board.situation()) {
                Ok(nodes) => {
                    self.queue.remove(group);
                    self.board.start(group, need.reason, nodes);
                }
                Err(OperationState::Queued) => skipped += 1,
                Err(state) => self.queue.insert(group, need, state),
            }
        }
    }

    /// Balances the data and the leaders, and repeats that in the next round if it has found something to move.
    fn review(&mut self, may_move_data: bool) {
        let (now, mut has_moved) = (self.board.now, false);
        if self.review_at.is_some_and(|at| at <= now) {
            has_moved = may_move_data && self.balancer.balance(&mut self.board);
            if !self.leaders.is_reviewing() {
                self.leaders.start_review(self.board.situation());
                self.review_at = None;
            }
        }
        if self.leaders.review(&mut self.board) | has_moved {
            self.review_at = Some(now);
        }
        // A parked group can get a voluntary operation. It is examined again when that operation ends.
        let started = self.board.assignments.keys().filter(|group| self.board.operations.running.contains_key(group));
        started.for_each(|group| self.queue.remove(*group));
    }

    /// Completes the removal of the leaving nodes that no group uses.
    fn retirements(&self, head: &Head) -> Vec<Command> {
        let inventory = &self.board.inventory;
        let is_unused = |node: &&NodeId| {
            !head.is_staying(**node)
                && inventory.groups_on(**node).next().is_none()
                && head.is_unused(**node, &inventory.entries)
        };
        head.nodes.keys().filter(is_unused).map(|node| Command::Node(NodeChange::Retire(*node))).collect()
    }

    fn has_copies_left(&self) -> bool {
        self.board.operations.moves_data()
            || self.queue.len_of(OperationState::Queued) + self.queue.len_of(OperationState::BackingOff) > 0
    }

    /// Whether the placement reflects the current nodes, as far as that is possible.
    fn is_idle(&self) -> bool {
        !self.has_copies_left()
            && !self.board.facts.is_unsettled()
            && !self.board.has_backoffs()
            && !self.leaders.is_reviewing()
            && self.review_at.is_none_or(|at| at > self.board.now)
    }
}

/// Whether a move that this scheduler does not know should continue, because its copies have started and can complete.
fn can_resume(entry: &Entry, Situation { facts, operations, now, .. }: Situation<'_>) -> bool {
    let (group, configuration) = (entry.descriptor.group, &entry.members.configuration);
    let can_stay = |node: &NodeId| match configuration.member_on(*node) {
        Some(member) if configuration.is_voter(member.replica) => {
            !facts.is_lost(*node, group) && facts.state_of(*node) != NodeState::Leaving
        }
        Some(_) => facts.host(*node).is_some_and(Host::can_receive) && !operations.avoids(*node, now),
        None => false,
    };
    entry.wanted.len() == facts.copies(group)
        && entry.wanted.iter().all(can_stay)
        && has_majority(entry, facts)
        && !operations.is_backing_off(group, OperationReason::Merge, now)
}

#[cfg(test)]
mod tests;
