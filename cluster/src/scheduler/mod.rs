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
mod outcome;
mod overview;
mod queue;
mod rule;
mod space;
mod traffic;

pub(crate) use facts::{Facts, Host, Policy, number_zones};
pub(crate) use overview::Overview;
pub use overview::{OperationReason, OperationState, OperationStatus};

use crate::catalog::{CATALOG, Catalog, Command, Entry, Head, NodeChange, NodeState};
use crate::erased::OrderBy;
use crate::vitals::{EPOCH, Handover};
use balance::{Again, Balancer, SEARCHED_MAX};
use board::{Board, Situation};
use inventory::{is_placed, voters_of};
use leaders::Leaders;
use merges::Merges;
use needs::{Need, choose_nodes, has_leaving_voter, has_majority, need_of};
use outcome::{Outcome, can_resume, outcome_of};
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
    /// Where the search behind the blocked front of the queue continues.
    queue_cursor: Option<(Need, GroupId)>,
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
        let now = now + EPOCH;

        Scheduler {
            board: Board::new(facts, handover, now),
            queue: Queue::default(),
            queue_cursor: None,
            balancer: Balancer::new(handover),
            leaders: Leaders::default(),
            merges: Merges::new(handover, now),
            version: 0,
            unconfirmed: Vec::new(),
            unexamined: BTreeSet::new(),
            review_at: Some(now),
        }
    }

    /// Starts a round. The caller then calls [`catch_up`](Scheduler::catch_up) and [`plan`](Scheduler::plan).
    pub(crate) fn set_facts(&mut self, facts: Facts, now: Duration) {
        let old = self.board.set_facts(facts, now + EPOCH);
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
            // The source of a cancelled merge may still be moving to the target's nodes.
            let sources = replaced.iter().filter_map(|old| old.absorbs);
            self.unexamined.extend(sources.chain(source.filter(|_| self.merges.running.contains_key(&group))));
            self.review_at.get_or_insert(now + self.board.facts.policy.policy_interval);
        }
    }

    /// Ends the round. `head` must not be newer than the facts.
    pub(crate) fn plan(&mut self, head: &Head) -> Plan {
        self.examine_changed();

        let Board { facts, operations, inventory, now, .. } = &mut self.board;
        operations.recount(facts, inventory, *now);
        let has_expired = operations.ledger.observe(|node| facts.host(node), &facts.policy, *now);
        if has_expired | inventory.warm_up(&facts.policy, *now) | self.board.end_backoffs() {
            self.reconsider();
        }

        self.start_queued();
        self.board.operations.forget_handover();
        self.merges.note_version(head.version, self.board.situation());
        self.review();

        let policy = &self.board.facts.policy;
        let may_merge = !policy.is_outage && !policy.is_paused && !policy.is_restoring;
        let mut commands = self.merges.plan(may_merge, &mut self.board);
        commands.extend(self.retirements(head));
        commands.extend(head.unreviewed.filter(|_| self.is_idle()).map(Command::Reviewed));
        let assignments: Vec<_> = std::mem::take(&mut self.board.assignments).into_iter().collect();
        self.unconfirmed = assignments.iter().map(|(group, _)| *group).collect();
        Plan { assignments, commands }
    }

    pub(crate) fn overview(&self) -> Overview {
        let Board { facts, operations, now, .. } = &self.board;
        let status = |group, reason, state, targets, deadline: Option<Duration>| OperationStatus {
            group,
            reason,
            state,
            targets,
            remaining: deadline.map(|deadline| deadline.saturating_sub(*now)),
            failures: operations.failures(group, reason),
            bytes_done: 0,
            bytes: 0,
        };
        let moves =
            operations.running.iter().filter(|(_, own)| own.reason != OperationReason::Merge).map(|(group, own)| {
                let targets = if own.reason == OperationReason::Leader { &own.wanted[..1] } else { &own.added };
                let deadline = operations.deadline(*group, own, &facts.policy);
                status(*group, own.reason, OperationState::Running, targets.to_vec(), Some(deadline))
            });
        let merges = self.merges.running.iter().map(|(group, merge)| {
            status(*group, OperationReason::Merge, OperationState::Running, Vec::new(), Some(merge.deadline))
        });
        let mut listed: Vec<OperationStatus> = moves.chain(merges).collect();
        let mut counts = vec![(OperationState::Running, listed.len())];
        listed.order_by_key(|operation| operation.reason);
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
                .filter_map(|host| Some((host.id, *now - operations.advanced_at(host.id)?)))
                .collect(),
            versions: self.merges.versions.iter().map(|(version, at)| (*version, *now - *at)).collect(),
            accounts: operations.ledger.handover(*now),
            filling: self.balancer.filling.clone(),
            vacant: facts.hosts.iter().filter(is_vacant).map(|host| host.id).collect(),
        }
    }

    /// Tries the parked operations and the balance again, because something that they may have waited for has changed.
    fn reconsider(&mut self) {
        self.queue.unpark();
        self.review_at = Some(self.board.now);
    }

    fn examine_changed(&mut self) {
        let Board { facts, operations, now, .. } = &mut self.board;
        operations.note_progress(facts, *now);

        let running = operations.running.iter();
        let overdue = running.filter(|(group, own)| operations.deadline(**group, own, &facts.policy) <= *now);
        self.unexamined.extend(overdue.map(|(group, _)| *group));

        while let Some(group) = self.unexamined.pop_first() {
            self.examine(group);
        }
    }

    /// Follows a group's running operation, and queues the operation that it needs next.
    fn examine(&mut self, group: GroupId) {
        self.queue.remove(group);
        if self.board.inventory.get(group).is_none_or(|entry| self.board.inventory.is_source(entry)) {
            return self.follow_source(group);
        }
        self.leaders.note_change(group);
        if self.follow(group) {
            return;
        }
        let situation = self.board.situation();
        let entry = situation.inventory.get(group).expect("the group was just found");
        let (voters, facts) = (voters_of(entry), situation.facts);
        let need = need_of(group, &voters, facts);
        let reason = need.map_or(OperationReason::Balance, |need| need.reason);
        if !is_placed(entry) && can_resume(entry, reason, situation) {
            return self.board.resume(group, reason);
        }

        // A copy is resumed when the majority returns.
        let is_interrupted = !has_majority(entry, facts) && entry.members.configuration.learners().next().is_some();
        // A missing replica keeps its node if it can. The catalog would reject nodes that are leaving.
        let can_stay = voters.iter().all(|node| facts.state_of(*node) != NodeState::Leaving);
        let lacks_replica = voters.len() < entry.wanted.len().min(facts.copies(group));
        if !is_placed(entry) && can_stay && !lacks_replica && !is_interrupted {
            self.board.assign(group, voters);
        }
        need.into_iter().for_each(|need| self.queue.insert(group, need, OperationState::Queued));
    }

    /// Counts the move of a merge's source like any other move. Only the merge decides whether it fails.
    fn follow_source(&mut self, group: GroupId) {
        let Board { inventory, operations, now, .. } = &mut self.board;
        let entry = inventory.get(group);
        let running = operations.running.get(&group);

        if entry.zip(running).is_some_and(|(entry, running)| entry.wanted != running.wanted) {
            operations.cancel(group);
        }

        if entry.is_none_or(is_placed) {
            operations.finish(group, *now);
        } else if !operations.running.contains_key(&group) {
            self.board.resume(group, OperationReason::Merge);
        }
    }

    /// Ends a group's operation if it has succeeded, has failed or is outdated. Returns whether it continues.
    fn follow(&mut self, group: GroupId) -> bool {
        let situation = self.board.situation();
        let Situation { inventory, operations, now, .. } = situation;
        let Some((operation, entry)) = operations.running.get(&group).zip(inventory.get(group)) else { return false };

        // The group is no longer the source of a merge. Its copies may still be resumed.
        let has_lost_purpose = operation.reason == OperationReason::Merge;
        match outcome_of(operation, entry, situation).or(has_lost_purpose.then_some(Outcome::Outdated)) {
            None => return true,
            Some(Outcome::Finished) => self.board.operations.finish(group, now),
            Some(Outcome::Outdated) => self.board.operations.cancel(group),
            Some(Outcome::Failed(targets)) => self.board.fail(group, &targets),
        }
        self.review_at = Some(now);
        false
    }

    fn start_queued(&mut self) {
        let running = self.board.operations.running.len();
        let blocked_until = self.start_queued_after(None);

        // The whole front of the queue may be waiting for one node, which the groups behind it do not need.
        if blocked_until.is_some() && self.board.operations.running.len() == running {
            self.queue_cursor = self.start_queued_after(self.queue_cursor.max(blocked_until));
        }
    }

    /// Returns the last group that it has tried, unless it has reached the end of the queue.
    fn start_queued_after(&mut self, mut previous: Option<(Need, GroupId)>) -> Option<(Need, GroupId)> {
        let awaits_replacement = self.board.awaits_replacement();
        let mut skipped = 0;

        while skipped < SKIPPED_MAX {
            let (need, group) = self.queue.next_after(previous)?;
            previous = Some((need, group));

            let entry = self.board.inventory.get(group).expect("a queued group has been examined");
            let is_early = awaits_replacement
                && need.reason == OperationReason::Drain
                && group != CATALOG
                && has_leaving_voter(entry, &self.board.facts);

            match choose_nodes(entry, need, self.board.situation()) {
                Ok(nodes) if !is_early => {
                    self.queue.remove(group);
                    self.board.start(group, need.reason, nodes);
                }
                Ok(_) | Err(OperationState::Queued) => skipped += 1,
                Err(state) => self.queue.insert(group, need, state),
            }
        }
        previous
    }

    /// Balances the data and the leaders, and repeats that in the next round if it has found something to move.
    fn review(&mut self) {
        let now = self.board.now;
        let mut again = Again::Never;

        if self.review_at.is_some_and(|at| at <= now) {
            let queued = self.queue.in_state(OperationState::Queued).take(SEARCHED_MAX);
            again = self.balancer.balance(&mut self.board, &Vec::from_iter(queued.map(|(_, group)| group)));
            if !self.leaders.is_reviewing() {
                self.leaders.start_review(self.board.situation());
                self.review_at = None;
            }
        }
        if self.leaders.review(&mut self.board) || again == Again::NextRound {
            self.review_at = Some(now);
        } else if again == Again::Later || self.board.operations.moves_data() {
            self.review_at.get_or_insert(now + self.board.facts.policy.policy_interval);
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

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
