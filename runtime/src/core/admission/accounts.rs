//! Load accounting for a core's busiest groups: the bytes recorded for them, and the time spent in their state machines. Only the
//! busiest groups have an account, so a hundred thousand idle groups cost nothing. This is the Space-Saving algorithm (Metwally,
//! Agrawal and El Abbadi, 2005).

use crate::group::GroupLoad;
use raftyard_raft::{GroupId, Instant};
use std::time::Duration;

/// Maximum number of groups that have an account at a time.
const ACCOUNTS_MAX: usize = 16;
/// The work of groups without an account is sampled at a rate of one in this number.
const SAMPLED: u32 = 32;
/// The length of the window after which the accounts are reset.
const WINDOW: Duration = Duration::from_secs(10);

/// The accounts of a core's busiest groups.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    /// The group and the weight of each account. The weight is in nanoseconds. A byte counts as one nanosecond, roughly the time
    /// to record it. The weight includes that of the accounts which this account replaced. These vectors are separate from
    /// `loads`, so that they can be scanned quickly.
    groups: Vec<GroupId>,
    weights: Vec<u64>,
    /// A Bloom filter with one bit for each group in `groups`. It lets most groups without an account skip the scan.
    filter: Filter,
    /// The number of accounts that were replaced.
    replaced: usize,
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
    /// Whether to count a group's next unit of work. When all accounts are in use, groups without an account are only sampled. A
    /// busy group is sampled soon, and with a thousand equally busy groups, exact accounting would cost more than it is worth.
    pub(super) fn counts(&mut self, group: GroupId) -> bool {
        if self.groups.len() < ACCOUNTS_MAX || (self.filter.may_contain(group) && self.groups.contains(&group)) {
            return true;
        }
        // Golden-ratio steps do not synchronise with any periodic pattern in the load.
        self.draw = self.draw.wrapping_add(0x9e37_79b9);
        self.draw < u32::MAX / SAMPLED
    }

    pub(in crate::core) fn add(&mut self, group: GroupId, bytes: u64, apply_time: Duration) {
        let weight = bytes + apply_time.as_nanos() as u64;
        if weight == 0 {
            return;
        }
        let index = match self.groups.iter().position(|known| *known == group) {
            Some(index) => index,
            None => self.open(group),
        };
        self.loads[index].bytes += bytes;
        self.loads[index].apply_time += apply_time;
        self.weights[index] += weight;
    }

    /// Opens an account. If all accounts are in use, the new group replaces the account with the lowest weight and inherits that
    /// weight, so a group that stays busy eventually keeps an account.
    fn open(&mut self, group: GroupId) -> usize {
        let load = GroupLoad { group, bytes: 0, apply_time: Duration::ZERO };
        if self.loads.len() < ACCOUNTS_MAX {
            self.groups.push(group);
            self.filter.insert(group);
            self.weights.push(0);
            self.loads.push(load);
            return self.loads.len() - 1;
        }
        let least = self.weights.iter().copied().min().unwrap_or_default();
        let index = self.weights.iter().position(|weight| *weight == least).unwrap_or_default();
        (self.groups[index], self.loads[index]) = (group, load);
        self.filter.insert(group);
        self.replaced += 1;
        // The bits of replaced groups only cause needless scans, so they are cleared in bulk.
        if self.replaced.is_multiple_of(ACCOUNTS_MAX) {
            self.filter = Filter::default();
            self.groups.iter().for_each(|group| self.filter.insert(*group));
        }
        index
    }

    /// Starts a new window when the current window is over.
    pub(super) fn roll_window(&mut self, now: Instant) {
        if now.since(self.began) >= WINDOW {
            self.last = Some(busiest(&self.loads));
            self.groups.clear();
            self.filter = Filter::default();
            self.weights.clear();
            self.loads.clear();
            self.began = now;
        }
    }

    pub(in crate::core) fn status(&self) -> Vec<GroupLoad> {
        self.last.clone().unwrap_or_else(|| busiest(&self.loads))
    }
}

/// A Bloom filter with one hash function and 1,024 bits.
#[derive(Debug, Default)]
struct Filter([u64; 16]);

impl Filter {
    const fn insert(&mut self, group: GroupId) {
        let bit = Filter::bit_of(group);
        self.0[bit / 64] |= 1 << (bit % 64);
    }

    const fn may_contain(&self, group: GroupId) -> bool {
        let bit = Filter::bit_of(group);
        self.0[bit / 64] >> (bit % 64) & 1 != 0
    }

    const fn bit_of(group: GroupId) -> usize {
        (group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 54) as usize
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
    fn newly_busy_group_gets_an_account_for_any_load_period() {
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
