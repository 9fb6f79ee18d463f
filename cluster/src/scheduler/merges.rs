//! Requests the merges of small neighbours, and gives up merges that do not complete.

use super::facts::Host;
use super::inventory::{bytes_of, is_placed, voters_of};
use super::needs::{choose_nodes, need_of};
use super::overview::OperationReason;
use super::rule::{check_move, keeps_spread};
use super::{Board, Situation};
use crate::catalog::{Command, Entry};
use crate::erased::OrderedMap;
use crate::vitals::Handover;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum number of merges in progress in a small cluster. A large cluster has four per node.
const RUNNING_MAX: usize = 16;
/// A merge fails after this many attempts of its leader have been aborted.
const ABORTS_MAX: u64 = 3;
/// Maximum number of pairs that one round looks at.
const CHECKED_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Merges {
    /// The merges that the catalog lists, by their targets.
    pub(super) running: OrderedMap<GroupId, RunningMerge>,
    /// When each partition was first seen or last split. A merge does not restart this time, or empty partitions could only be halved
    /// once per `merge_after`.
    born: FxHashMap<GroupId, Duration>,
    /// Two earlier versions of the catalog with their times, in ascending order. A new scheduler derives the ages of
    /// the entries from these versions.
    pub(super) versions: Vec<(u64, Duration)>,
    /// The partitions that may be able to absorb their neighbours, each with the time at which that is checked.
    candidates: BTreeSet<(Duration, GroupId)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct RunningMerge {
    pub(super) deadline: Duration,
    /// Each aborted attempt raises the generation of the source.
    source_generation: u64,
}

impl Merges {
    pub(super) fn new(handover: &Handover, now: Duration) -> Merges {
        let versions = handover.versions.iter().map(|(version, age)| (*version, now.saturating_sub(*age))).collect();
        Merges { versions, ..Merges::default() }
    }

    pub(super) fn note_version(&mut self, version: u64, Situation { facts, now, .. }: Situation<'_>) {
        if self.versions.last().is_none_or(|(_, at)| now >= *at + facts.policy.settings.merge_after) {
            self.versions = self.versions.pop().into_iter().chain([(version, now)]).collect();
        }
    }

    /// Notes a new version of an entry. `replaced` has its previous version, and the partitions that it has absorbed.
    pub(super) fn note_entry(&mut self, group: GroupId, replaced: &[Entry], situation: Situation<'_>) {
        let Some(entry) = situation.inventory.get(group) else { return };
        let end = &entry.descriptor.range.end;
        let has_shrunk = |old: &Entry| end.as_ref().is_some_and(|end| old.descriptor.range.contains(end));
        let born = replaced.iter().filter_map(|old| self.born.remove(&old.descriptor.group)).max();
        let born = born.or_else(|| Some(self.versions.iter().find(|(version, _)| entry.version <= *version)?.1));
        self.born.insert(group, born.filter(|_| !replaced.iter().any(has_shrunk)).unwrap_or(situation.now));
        for old in replaced.iter().filter(|old| old.descriptor.group != group || old.absorbs != entry.absorbs) {
            self.running.remove(&old.descriptor.group);
        }
        if entry.absorbs.is_some() {
            let source = situation.inventory.right_of(entry);
            let deadline = deadline(group, source.map_or(0, bytes_of), situation);
            let source_generation = source.map_or(u64::MAX, |source| source.descriptor.generation);
            self.running.entry(group).or_insert(RunningMerge { deadline, source_generation });
        }
        situation.inventory.left_of(entry).into_iter().chain([entry]).for_each(|left| self.consider(left, situation));
    }

    /// Checks a partition when both it and its right neighbour are old enough, if they are small.
    pub(super) fn consider(&mut self, left: &Entry, situation: Situation<'_>) {
        self.candidates.extend(self.due_at(left, situation).map(|due| (due, left.descriptor.group)));
    }

    /// Cancels the merges that have failed, and requests new ones if `may_start` is set.
    pub(super) fn plan(&mut self, may_start: bool, board: &mut Board) -> Vec<Command> {
        let mut commands = self.cancel_failed(board);
        let running_max = RUNNING_MAX.max(4 * board.facts.hosts.len());
        let mut taken = BTreeSet::new();
        for _ in 0..if may_start { CHECKED_MAX } else { 0 } {
            let situation = board.situation();
            let Situation { facts, inventory, now, .. } = situation;
            let is_due = self.candidates.first().is_some_and(|(due, _)| *due <= now);
            let has_capacity = self.running.len() + commands.len() < running_max;
            let Some((_, group)) = (is_due && has_capacity).then(|| self.candidates.pop_first()).flatten() else {
                break;
            };
            let Some(left) = inventory.get(group) else { continue };
            let Some((due, right)) = self.due_at(left, situation).zip(inventory.right_of(left)) else { continue };

            // The catalog may not receive the request.
            self.candidates.insert((due.max(now + facts.policy.policy_interval), group));

            let pair = [group, right.descriptor.group];
            if due <= now && can_merge(left, right, situation) && !pair.iter().any(|group| taken.contains(group)) {
                taken.extend(pair);
                commands.push(Command::Merge(left.descriptor.clone(), right.descriptor.clone()));
                board.reserve(pair[1], OperationReason::Merge, left.wanted.clone());
            }
        }
        commands
    }

    fn cancel_failed(&mut self, board: &mut Board) -> Vec<Command> {
        let mut commands = Vec::new();
        for (group, merge) in self.running.iter_mut() {
            let situation = board.situation();
            let Some(target) = situation.inventory.get(*group) else { continue };
            let Some(source) = situation.inventory.right_of(target) else { continue };
            merge.source_generation = merge.source_generation.min(source.descriptor.generation);
            if !situation.all_work(target) {
                // The merge waits until the node returns or is replaced.
                merge.deadline = deadline(*group, bytes_of(source), situation);
            }
            let source_group = source.descriptor.group;
            let operations = situation.operations;
            for group in [*group, source_group] {
                let Some(copy) = operations.running.get(&group) else { continue };
                merge.deadline = merge.deadline.max(operations.deadline(group, copy, &situation.facts.policy));
            }

            let aborts = source.descriptor.generation - merge.source_generation;
            let has_failed =
                aborts >= ABORTS_MAX || situation.now >= merge.deadline || is_blocked(target, source, situation);
            if has_failed {
                commands.push(Command::CancelMerge(*group, source_group));
                board.back_off(*group, OperationReason::Merge);
                board.back_off(source_group, OperationReason::Merge);
            }
        }
        commands
    }

    fn due_at(&self, left: &Entry, Situation { facts, inventory, .. }: Situation<'_>) -> Option<Duration> {
        let (settings, left_usage) = (&facts.policy.settings, left.usage?);
        let right = (left_usage.bytes < settings.merge_bytes).then(|| inventory.right_of(left))??;
        let is_small = left_usage.bytes.saturating_add(right.usage?.bytes) < settings.merge_bytes
            && left_usage.load.saturating_add(right.usage?.load) <= settings.split_load / 4;
        let born = self.born.get(&left.descriptor.group)?.max(self.born.get(&right.descriptor.group)?);
        (is_small && !facts.policy.kept.contains(right.descriptor.group)).then(|| *born + settings.merge_after)
    }
}

fn deadline(group: GroupId, bytes: u64, Situation { facts, operations, now, .. }: Situation<'_>) -> Duration {
    now + operations.time_limit(group, OperationReason::Merge, bytes, &facts.policy)
}

/// Whether the source's move would fill a node or crowd a zone, or the target waits for a node while the source could
/// be repaired or drained separately.
fn is_blocked(target: &Entry, source: &Entry, situation: Situation<'_>) -> bool {
    let Situation { facts, operations, .. } = situation;
    let voters = voters_of(source);
    let need = need_of(source.descriptor.group, &voters, facts);

    // A restore cannot complete without its merges.
    let is_voluntary = !facts.policy.is_restoring && need.is_none_or(|need| need.reason != OperationReason::Repair);
    if is_voluntary && !keeps_spread(source, &target.wanted, situation) {
        return true;
    }

    let fill_percent = facts.policy.settings.fill_percent_max;
    let is_full = |host: &Host| host.is_full || !operations.ledger.fits(host, 0, fill_percent);
    let rejects_source = |node: &NodeId| !voters.contains(node) && facts.host(*node).is_some_and(is_full);
    let holds_up_source = || {
        need.is_some_and(|need| need.reason <= OperationReason::Drain && choose_nodes(source, need, situation).is_ok())
    };

    // A running operation of the target may still solve these problems.
    !operations.running.contains_key(&target.descriptor.group)
        && (target.wanted.iter().any(rejects_source) || !situation.all_work(target) && holds_up_source())
}

/// Whether both partitions are idle, and the left one's nodes can take the data of the right one.
fn can_merge(left: &Entry, right: &Entry, situation: Situation<'_>) -> bool {
    let is_idle = |entry: &Entry| {
        is_placed(entry)
            && situation.inventory.is_measured(entry.descriptor.group)
            && situation.is_free(entry)
            && situation.all_work(entry)
            && entry.wanted.len() == situation.facts.copies(entry.descriptor.group)
    };
    is_idle(left) && is_idle(right) && check_move(right, OperationReason::Merge, &left.wanted, situation).is_ok()
}
