//! The order in which the controller visits groups.

use super::Visit;
use crate::erased::OrderedMap;
use raftyard_node::GroupId;
use std::collections::{BTreeSet, VecDeque};

/// Maximum number of groups that are looked at concurrently.
const VISITS_MAX: usize = 256;
/// Maximum number of groups with pending work that are looked at again per poll interval.
const RETRIES_MAX: usize = 1024;

/// The groups that are being visited, or wait for a visit.
#[derive(Default)]
pub(super) struct Schedule {
    /// Groups that have changed. The highest id goes first, because the child of a split has a new id and writers wait
    /// for it.
    changed: BTreeSet<GroupId>,
    /// Groups that have changed during their current visit.
    changed_again: BTreeSet<GroupId>,
    visiting: BTreeSet<GroupId>,
    pending: OrderedMap<GroupId, Visit>,
    /// The pending groups whose turn has come. They are visited after the groups that have changed.
    due: VecDeque<GroupId>,
    /// The pending group that was retried last. The next round starts with it, so that every group is first at some
    /// time. With a fixed order, a full mailbox would reject the requests of the same groups in every round.
    cursor: GroupId,
}

impl Schedule {
    pub(super) fn note_change(&mut self, group: GroupId) {
        self.changed.insert(group);
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns the next group to visit, and the state of its pending work.
    pub(super) fn start(&mut self) -> Option<(GroupId, Option<Visit>)> {
        while self.visiting.len() < VISITS_MAX {
            let group = self.changed.pop_last().or_else(|| self.next_due())?;
            if self.visiting.insert(group) {
                return Some((group, self.pending.remove(&group)));
            }
            self.changed_again.insert(group);
        }
        None
    }

    /// Skips the groups that are no longer pending, because a change has caused a visit since they became due.
    fn next_due(&mut self) -> Option<GroupId> {
        std::iter::from_fn(|| self.due.pop_front()).find(|group| self.pending.contains_key(group))
    }

    pub(super) fn finish(&mut self, group: GroupId, pending: Option<Visit>) {
        self.visiting.remove(&group);
        self.pending.extend(pending.map(|visit| (group, visit)));
        if self.changed_again.remove(&group) {
            self.changed.insert(group);
        }
    }

    /// Starts a round of retries, unless groups of the last round are still waiting.
    pub(super) fn retry(&mut self) {
        if self.due.is_empty() {
            let after = self.pending.range(self.cursor..);
            let before = self.pending.range(..self.cursor);
            self.due.extend(after.chain(before).map(|(group, _)| *group).take(RETRIES_MAX));
            self.cursor = self.due.back().copied().unwrap_or(self.cursor);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Visits the groups that wait, leaves them pending, and returns their ids in the order of the visits.
    fn visit_all(schedule: &mut Schedule) -> Vec<u64> {
        let groups: Vec<GroupId> = std::iter::from_fn(|| schedule.start()).map(|(group, _)| group).collect();
        groups.iter().for_each(|group| schedule.finish(*group, Some(Visit::default())));
        groups.iter().map(|group| group.0).collect()
    }

    fn with_pending(groups: u64) -> Schedule {
        let mut schedule = Schedule::default();
        (1..=groups).for_each(|group| schedule.note_change(GroupId(group)));
        visit_all(&mut schedule);
        schedule
    }

    #[test]
    fn every_pending_group_is_first_in_some_round() {
        let mut schedule = with_pending(9);
        let first_of_round = |_| {
            schedule.retry();
            visit_all(&mut schedule)[0]
        };
        assert_eq!((0..9).map(first_of_round).collect::<BTreeSet<_>>().len(), 9);
    }

    #[test]
    fn a_changed_group_is_visited_once_and_before_the_retries() {
        let mut schedule = with_pending(3);
        schedule.retry();
        schedule.note_change(GroupId(2));
        assert_eq!(visit_all(&mut schedule), [2, 1, 3]);
    }
}
