//! The clients that scan and delete ranges.
//!
//! A scan counts as a read of every key that it has covered, including the keys that it has not returned. The other
//! checks rely on values that only grow, so deletions have separate keys above [`KEYS`].

use super::KEYS;
use super::workload::Task;
use crate::world::World;
use bytes::Bytes;
use raftyard_cluster::{Direction, KeyRange, RequestError};
use raftyard_raft::NodeId;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

const LAST_KEY: u8 = KEYS + 4;
pub(super) const DELETABLE_KEYS: RangeInclusive<u8> = KEYS + 1..=LAST_KEY;
const ALL_KEYS: RangeInclusive<u8> = 1..=LAST_KEY;

/// One in this many seeds has these clients.
const SEEDS_PER_SCHEDULE: u64 = 5;
/// Those seeds start their storm this much later, because few requests get through several partitions during a storm.
const STORM_DELAY: Duration = Duration::from_secs(2);

pub(super) const fn has_range_requests(seed: u64) -> bool {
    seed % SEEDS_PER_SCHEDULE == SEEDS_PER_SCHEDULE - 1
}

impl World {
    /// Runs the clients on a fast network, if the schedule has requests over a range. Returns the time that this took.
    pub(super) fn delay_storm(&mut self) -> Result<Duration, String> {
        if !has_range_requests(self.partitions.seed) {
            return Ok(Duration::ZERO);
        }

        self.net.is_steady = true;
        self.run(self.now.after(STORM_DELAY))?;
        self.net.is_steady = false;

        Ok(STORM_DELAY)
    }

    pub(super) fn reset_between(&mut self, nodes: [NodeId; 2]) {
        for connection in self.net.open() {
            if self.net.connections[connection].ends.iter().all(|end| nodes.contains(&self.nodes[end.node].id)) {
                self.reset(connection);
            }
        }
    }
}

impl Task {
    pub(super) async fn scan_ranges(mut self) {
        while self.pause_until_restored(80_000).await {
            let range = if self.rng.chance(30) { KeyRange::default() } else { self.range_in(ALL_KEYS) };
            let limit = if self.rng.chance(30) { self.rng.index(5) } else { usize::MAX };
            self.scan(&range, limit).await;
        }
    }

    pub(super) async fn delete_ranges(mut self) {
        while self.pause_until_restored(80_000).await {
            // Concurrent deletions hide each other's mistakes, so most clients wait.
            if self.shared.borrow().latest_deletion.upgrade().is_none() || self.rng.chance(2) {
                let running = Rc::new(());
                self.shared.borrow_mut().latest_deletion = Rc::downgrade(&running);
                self.delete_range().await;
            }
        }
    }

    pub(super) async fn refill_deletable_keys(mut self) {
        while self.pause_until_restored(60_000).await {
            let key = self.key_in(DELETABLE_KEYS);
            let write = self.shared.borrow_mut().history.start(key, true).write.expect("the request is a write");
            let started = self.shared.borrow_mut().deletions.tick();

            if let Ok(value) = self.cluster.propose_exactly_once(vec![key], write).await {
                self.record("partition written", format!("key {key} has {value:?} after tick {started}"));
                let checked = self.shared.borrow_mut().deletions.observe(key, started, &value);
                self.check(checked);
            }
        }
    }

    pub(super) async fn repartition_deletable_keys(mut self) {
        while self.pause_until_restored(800_000).await {
            let key = self.key_in(DELETABLE_KEYS);
            let Some((left, right)) = self.cluster.route(&[key - 1]).zip(self.cluster.route(&[key])) else { continue };

            if left == right {
                let _ = self.cluster.split(&left, vec![key]).await;
            } else {
                let _ = self.cluster.merge(&left, &right).await;
            }
        }
    }

    async fn delete_range(&mut self) {
        let range = self.range_in(DELETABLE_KEYS);
        let started = self.shared.borrow_mut().deletions.start(range.clone());

        let deletion = self.cluster.delete_range(range.clone()).start();
        if self.rng.chance(40) {
            self.lose_response(&range.start).await;
        }
        let result = deletion.await;

        let line = format!("the deletion of {range} from tick {started} returns {result:?}");
        match result {
            Ok(()) => self.record("range deleted", line),
            Err(RequestError::Unknown(_)) => self.record("deletion outcome unknown", line),
            Err(_) => {}
        }

        let checked = self.shared.borrow_mut().deletions.finish(started, &result);
        self.check(checked);
        self.scan(&range, usize::MAX).await;
    }

    /// Breaks the connections to a key's leader while an attempt is in flight, and delays the retry.
    async fn lose_response(&mut self, key: &[u8]) {
        let Some(leader) = self.cluster.leader_of(key) else { return };

        if self.pause(1_000, 5_000).await {
            self.shared.borrow_mut().resets_due.push([self.cluster.node().id(), leader]);
            self.pause(1_000, 200_000).await;
        }
    }

    async fn scan(&mut self, range: &KeyRange, limit: usize) {
        let direction = if self.rng.chance(50) { Direction::Forward } else { Direction::Backward };

        let checked = self.check_scan(range, direction, limit).await;
        self.check(checked.map_err(|problem| format!("a scan is wrong: {problem} ({direction:?} in {range})")));
    }

    async fn check_scan(&self, range: &KeyRange, direction: Direction, limit: usize) -> Result<(), String> {
        let started = self.shared.borrow_mut().deletions.tick();
        let keys = ALL_KEYS.filter(|key| range.contains(&[*key]));
        let mut reads: Vec<_> = keys.map(|key| self.shared.borrow_mut().history.start(key, false)).collect();
        if direction == Direction::Backward {
            reads.reverse();
        }

        let mut scan = self.cluster.scan(range.clone(), direction).limit(limit);
        let mut results = Vec::new();
        while let Some(result) = scan.next_async().await {
            results.push(result);
        }

        let rest = scan.rest();
        let may_end_early = results.len() == limit || results.last().is_some_and(Result::is_err);
        let summary = format!("{} results with a limit of {limit} leave {rest:?}", results.len());
        if results.len() > limit || rest.is_some() && !may_end_early {
            return Err(summary);
        }

        let class = match direction {
            _ if rest.is_some() => "scan ended early",
            Direction::Forward => "range scanned forwards",
            Direction::Backward => "range scanned backwards",
        };
        self.record(class, format!("scan of {range} from tick {started}: {summary}"));

        let mut shared = self.shared.borrow_mut();
        let mut pairs = results.into_iter().flatten().peekable();
        for read in reads.into_iter().filter(|read| rest.as_ref().is_none_or(|rest| !rest.contains(&[read.key]))) {
            let (_, value) = pairs.next_if(|(key, _)| **key == [read.key]).unwrap_or_default();
            if DELETABLE_KEYS.contains(&read.key) {
                shared.deletions.observe(read.key, started, &value)?;
            } else {
                shared.history.finish(read, &value)?;
            }
        }

        pairs.next().map_or(Ok(()), |(key, _)| Err(format!("key {key:?} is repeated, out of order or out of range")))
    }

    /// Returns a range that may be empty or have no end.
    fn range_in(&mut self, keys: RangeInclusive<u8>) -> KeyRange {
        let mut bounds = [self.bound_in(keys.clone()), self.bound_in(keys)];
        bounds.sort();

        let [start, end] = bounds;
        KeyRange { start, end: self.rng.chance(50).then_some(end) }
    }

    /// Returns a key, or a bound between that key and the next key.
    fn bound_in(&mut self, keys: RangeInclusive<u8>) -> Bytes {
        let mut bound = vec![self.key_in(keys)];
        if self.rng.chance(30) {
            bound.push(self.key_in(0..=1));
        }

        bound.into()
    }

    fn key_in(&mut self, keys: RangeInclusive<u8>) -> u8 {
        keys.start() + self.rng.index(keys.len()) as u8
    }

    /// Pauses at least once. Returns whether the storm continues.
    async fn pause_until_restored(&mut self, max_micros: u64) -> bool {
        while self.pause(1_000, max_micros).await {
            if self.shared.borrow().backup.is_none() {
                return true;
            }
        }

        false
    }
}
