//! Accounts of the groups that a core works for most: the bytes recorded for them, and the time spent in their state
//! machines. Only the busiest have an account, so a hundred thousand idle groups cost nothing (space-saving: Metwally,
//! Agrawal, El Abbadi, 2005).

use crate::group::GroupLoad;
use raftyard_raft::{GroupId, Instant};
use std::time::Duration;

/// Most groups that have an account at a time.
const ACCOUNTS_MAX: usize = 16;
/// Of the work of other groups one piece in so many is counted.
const SAMPLED: u32 = 8;
/// How long the accounts add up before they begin again.
const WINDOW: Duration = Duration::from_secs(10);

/// The accounts of a core's busiest groups.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    /// The group and the weight of each account. The weight is in nanoseconds; a byte counts as one, which is roughly
    /// what it takes to record it. It includes the weight of the accounts whose place this one took. Kept apart from
    /// `loads`, because all of them are searched for most proposals.
    groups: Vec<GroupId>,
    weights: Vec<u64>,
    loads: Vec<GroupLoad>,
    began: Instant,
    /// Decides which work of groups without an account is counted.
    draw: u32,
    /// The busiest groups of the last complete window.
    last: Option<Vec<GroupLoad>>,
    /// The clock that measures state machines. None in a simulation, where nothing is measured.
    pub(super) clock: Option<fn() -> Instant>,
}

impl Accounts {
    /// Whether the next piece of a group's work is counted. When all accounts are taken, a group without one is looked at only
    /// now and then: a busy one gets its turn soon, and for a thousand equal ones the accounts would cost more than they tell.
    pub(super) fn counts(&mut self, group: GroupId) -> bool {
        if self.groups.len() < ACCOUNTS_MAX || self.groups.contains(&group) {
            return true;
        }
        // Steps of the golden ratio fall in with no rhythm of the load.
        self.draw = self.draw.wrapping_add(0x9e37_79b9);
        self.draw < u32::MAX / SAMPLED
    }

    pub(in crate::core) fn add(&mut self, group: GroupId, bytes: u64, apply_time: Duration) {
        let weight = bytes + apply_time.as_nanos() as u64;
        if weight == 0 {
            return;
        }
        let place = match self.groups.iter().position(|known| *known == group) {
            Some(place) => place,
            None => self.open(group),
        };
        self.loads[place].bytes += bytes;
        self.loads[place].apply_time += apply_time;
        self.weights[place] += weight;
    }

    /// Opens an account. If all are taken, the new group replaces the one with the least weight and inherits that
    /// weight, so a group that stays busy ends up among them.
    fn open(&mut self, group: GroupId) -> usize {
        let load = GroupLoad { group, bytes: 0, apply_time: Duration::ZERO };
        if self.loads.len() < ACCOUNTS_MAX {
            self.groups.push(group);
            self.weights.push(0);
            self.loads.push(load);
            return self.loads.len() - 1;
        }
        let least = self.weights.iter().copied().min().unwrap_or_default();
        let place = self.weights.iter().position(|weight| *weight == least).unwrap_or_default();
        (self.groups[place], self.loads[place]) = (group, load);
        place
    }

    /// Begins a new window when the current one is over.
    pub(super) fn roll_window(&mut self, now: Instant) {
        if now.since(self.began) >= WINDOW {
            self.last = Some(busiest(&self.loads));
            self.groups.clear();
            self.weights.clear();
            self.loads.clear();
            self.began = now;
        }
    }

    pub(in crate::core) fn status(&self) -> Vec<GroupLoad> {
        self.last.clone().unwrap_or_else(|| busiest(&self.loads))
    }
}

fn busiest(loads: &[GroupLoad]) -> Vec<GroupLoad> {
    let mut loads = loads.to_vec();
    loads.sort_by_key(|load| std::cmp::Reverse(u128::from(load.bytes) + load.apply_time.as_nanos()));
    loads
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_becomes_busy_when_all_accounts_are_taken_gets_one_whatever_its_rhythm() {
        for rhythm in 2..=12 {
            let mut accounts = Accounts::default();
            for round in 0..2_000 {
                let group = GroupId(if round > 100 && round % rhythm == 0 { 7 } else { 1_000 + round });
                if accounts.counts(group) {
                    accounts.add(group, 100, Duration::ZERO);
                }
            }
            assert_eq!(accounts.status()[0].group, GroupId(7), "every {rhythm}");
        }
    }

    #[test]
    fn a_busy_group_is_found_among_very_many() {
        let mut accounts = Accounts::default();
        for round in 0..10_000 {
            accounts.add(GroupId(7), 300, Duration::ZERO);
            accounts.add(GroupId(8), 0, Duration::from_nanos(200));
            accounts.add(GroupId(1_000 + round), 100, Duration::ZERO);
        }
        accounts.roll_window(Instant(WINDOW.as_nanos() as u64));
        let busiest = accounts.status();
        assert!(busiest.len() <= ACCOUNTS_MAX);
        assert_eq!(busiest[0], GroupLoad { group: GroupId(7), bytes: 3_000_000, apply_time: Duration::ZERO });
        assert_eq!((busiest[1].group, busiest[1].apply_time), (GroupId(8), Duration::from_millis(2)));
        assert!(accounts.loads.is_empty(), "a new window has begun");
    }
}
