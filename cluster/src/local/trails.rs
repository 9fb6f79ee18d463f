//! Remembers the effects of the recently applied commands, so that the replicas of a partition can compare them.
//!
//! A partition's *trail* has a hash for each recent entry. Trails are only in memory, and are only evidence. A
//! difference starts a comparison of the data, and a missing hash has no consequence except that it is not compared.

use crate::lock::{Sharded, lock};
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Mutex, MutexGuard};

/// The older half of all trails is dropped whenever this many hashes have been added. A shard holds no more either.
const HASHES_MAX: usize = 1 << 19;
/// A trail starts again if more than this many entries are missing in it, as they are after a snapshot.
const GAP_MAX: u64 = 1 << 16;
/// An upper bound of the bytes that an encoded [`Excerpt`] has in addition to its hashes.
const EXCERPT_OVERHEAD_BYTES: usize = 24;

/// A hash of a command's outcome and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Effect([u8; 4]);

impl Effect {
    /// The entry is not a checked command, or this process has not applied it.
    const UNKNOWN: Effect = Effect([0; 4]);
    pub(super) const FAILED: Effect = Effect([2, 0, 0, 0]);

    /// The lowest bit keeps the result apart from the two constants.
    #[inline]
    pub(super) const fn of_writes(hash: u64) -> Effect {
        Effect((((hash ^ hash >> 32) as u32).rotate_left(1) | 1).to_le_bytes())
    }

    fn contradicts(self, other: Effect) -> bool {
        self != other && self != Effect::UNKNOWN && other != Effect::UNKNOWN
    }
}

/// The effects of some commands of several partitions.
#[derive(Default)]
pub(super) struct Effects {
    /// The group, the first index and the length of each run of consecutive entries.
    runs: Vec<(GroupId, u64, usize)>,
    values: Vec<Effect>,
}

impl Effects {
    pub(super) fn with_capacity(partitions: usize, commands: usize) -> Effects {
        Effects { runs: Vec::with_capacity(partitions), values: Vec::with_capacity(commands) }
    }

    #[inline]
    pub(super) fn push(&mut self, group: GroupId, index: LogIndex, effect: Effect) {
        match self.runs.last_mut() {
            Some((last, first, length)) if *last == group && *first + *length as u64 == index.0 => *length += 1,
            _ => self.runs.push((group, index.0, 1)),
        }
        self.values.push(effect);
    }
}

/// The part of a trail that a follower sends to its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Excerpt {
    pub(crate) group: GroupId,
    first: LogIndex,
    hashes: bytes::Bytes,
}

/// The first entry whose effect on a follower is known to differ from its effect on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) index: LogIndex,
    pub(crate) node: NodeId,
}

pub(crate) struct Trails {
    /// The effects that are not in `state` yet. Applying a batch locks only its own shard.
    fresh: Sharded<Mutex<Effects>>,
    state: Mutex<State>,
    /// A message means that a shard is no longer empty.
    added: (flume::Sender<()>, flume::Receiver<()>),
}

#[derive(Default)]
struct State {
    trails: FxHashMap<GroupId, Trail>,
    /// The partitions with entries that no other replica has compared.
    uncompared: BTreeSet<GroupId>,
    differences: BTreeMap<GroupId, Difference>,
    /// The first difference of each partition that its running comparison may not cover.
    later_differences: BTreeMap<GroupId, Difference>,
    /// The number of hashes since the trails were last shortened.
    added: usize,
}

#[derive(Default)]
struct Trail {
    first: u64,
    effects: VecDeque<Effect>,
    /// Another replica has compared the entries before this index.
    compared_until: u64,
    /// The next shortening drops the entries before this index.
    old_until: u64,
}

impl Default for Trails {
    fn default() -> Trails {
        Trails { fresh: Sharded::default(), state: Mutex::default(), added: flume::bounded(1) }
    }
}

impl Trails {
    pub(super) fn add(&self, effects: &Effects) {
        if effects.values.is_empty() {
            return;
        }

        let mut shard = lock(self.fresh.own());
        if shard.values.is_empty() {
            // If the channel is full, the receiver is about to run.
            let _ = self.added.0.try_send(());
        }
        if shard.values.len() < HASHES_MAX {
            shard.runs.extend_from_slice(&effects.runs);
            shard.values.extend_from_slice(&effects.values);
        }
    }

    /// Waits until any partition has a trail.
    pub(crate) async fn wait_until_used(&self) {
        while self.current().trails.is_empty() {
            self.added.1.recv_async().await.unwrap_or_default();
        }
    }

    /// Whether this node is known to have undone the command at `index`.
    pub(super) fn has_failed(&self, group: GroupId, index: LogIndex) -> bool {
        let state = self.current();
        let effect = state.trails.get(&group).and_then(|trail| trail.get(index.0));
        effect == Some(Effect::FAILED)
    }

    /// Returns the partitions with entries that no other replica has compared, in ascending order.
    pub(crate) fn uncompared(&self) -> Vec<GroupId> {
        self.current().uncompared.iter().copied().collect()
    }

    /// Returns about `bytes_max` of the uncompared hashes of `groups`, and removes the groups that it has covered.
    pub(crate) fn excerpts(&self, groups: &mut VecDeque<GroupId>, bytes_max: usize) -> Vec<Excerpt> {
        let state = lock(&self.state);
        let mut excerpts = Vec::new();
        let mut bytes = 0;

        while bytes < bytes_max
            && let Some(&group) = groups.front()
        {
            let count_max = (bytes_max - bytes).div_ceil(size_of::<Effect>());
            let (first, hashes) = state.trails.get(&group).map(|trail| trail.uncompared(count_max)).unwrap_or_default();
            if hashes.len() < count_max {
                groups.pop_front();
            }

            bytes += hashes.as_flattened().len() + EXCERPT_OVERHEAD_BYTES;
            excerpts.push(Excerpt { group, first: LogIndex(first), hashes: hashes.into_flattened().into() });
        }
        excerpts
    }

    /// Compares the excerpts from `node` with the entries that this node has applied. Each excerpt comes with the
    /// applied index of its partition, which the caller has read before this call. Returns the index before which each
    /// excerpt was compared, and the partitions that have a new difference.
    pub(crate) fn compare(&self, node: NodeId, excerpts: &[(Excerpt, LogIndex)]) -> (Vec<LogIndex>, Vec<GroupId>) {
        let mut state = self.current();
        let mut ends = Vec::with_capacity(excerpts.len());
        let mut differing = Vec::new();

        for (Excerpt { group, first, hashes }, applied) in excerpts {
            let hashes = hashes.as_chunks().0;
            let end = first.0.saturating_add(hashes.len() as u64).min(applied.0 + 1);
            ends.push(LogIndex(end));

            let Some(trail) = state.trails.get(group) else { continue };
            let is_contiguous = first.0 <= trail.compared_until.max(trail.first);

            if let Some(index) = trail.first_contradiction(first.0..end, hashes) {
                let new = Difference { index, node };
                let known = state.differences.entry(*group).or_insert_with(|| {
                    differing.push(*group);
                    new
                });
                if index < known.index {
                    *known = new;
                }
                state.later_differences.entry(*group).or_insert(new);
            }
            if is_contiguous {
                state.note_compared(*group, end);
            }
        }
        (ends, differing)
    }

    /// Notes the leader's reply to excerpts. Returns whether the leader has compared all of them completely.
    pub(crate) fn note_compared(&self, excerpts: &[Excerpt], ends: &[LogIndex]) -> bool {
        let mut state = lock(&self.state);
        let mut is_complete = excerpts.len() == ends.len();

        for (Excerpt { group, first, hashes }, end) in excerpts.iter().zip(ends) {
            is_complete &= end.0 == first.0 + (hashes.len() / size_of::<Effect>()) as u64;
            state.note_compared(*group, end.0);
        }
        is_complete
    }

    /// Drops the hashes that were added before the previous call.
    pub(crate) fn shorten(&self) {
        lock(&self.state).shorten();
    }

    pub(crate) fn difference(&self, group: GroupId) -> Option<Difference> {
        lock(&self.state).differences.get(&group).copied()
    }

    pub(crate) fn differences(&self) -> BTreeMap<GroupId, Difference> {
        lock(&self.state).differences.clone()
    }

    pub(crate) fn clear_difference(&self, group: GroupId) {
        let mut state = lock(&self.state);
        state.differences.remove(&group);
        state.later_differences.remove(&group);
    }

    /// Notes that a comparison of the data starts, which covers all differences so far.
    pub(crate) fn note_data_comparison(&self, group: GroupId) {
        lock(&self.state).later_differences.remove(&group);
    }

    /// Drops the differences that a comparison has covered, because the data was equal.
    pub(crate) fn note_equal_data(&self, group: GroupId) {
        let mut state = lock(&self.state);

        match state.later_differences.remove(&group) {
            Some(later) => state.differences.insert(group, later),
            None => state.differences.remove(&group),
        };
    }

    /// Offers the whole trail again, because a new leader may never have compared its own hashes.
    pub(super) fn note_new_leader(&self, group: GroupId) {
        let state = &mut *lock(&self.state);

        if let Some(trail) = state.trails.get_mut(&group) {
            trail.compared_until = 0;
            state.uncompared.insert(group);
        }
    }

    /// Drops the trail of a replica whose data a snapshot replaces.
    pub(super) fn forget(&self, group: GroupId) {
        let mut state = self.current();
        state.trails.remove(&group);
        state.uncompared.remove(&group);
    }

    /// Locks the state, and adds the fresh effects to it.
    fn current(&self) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);

        // All shards are taken at one instant, so that no batch is seen before an earlier batch of its partition.
        let fresh: Vec<Effects> = self.fresh.lock_all().iter_mut().map(|shard| std::mem::take(&mut **shard)).collect();

        for Effects { runs, values } in fresh {
            let mut rest = &values[..];
            for (group, first, length) in runs {
                state.insert(group, first, rest.split_off(..length).expect("the runs cover the values"));
            }
        }

        if state.added > HASHES_MAX {
            state.shorten();
        }
        state
    }
}

impl State {
    #[inline]
    fn insert(&mut self, group: GroupId, first: u64, effects: &[Effect]) {
        let trail = self.trails.entry(group).or_default();
        if !trail.has_uncompared() {
            self.uncompared.insert(group);
        }

        let length = trail.effects.len();
        trail.insert(first, effects);
        self.added += trail.effects.len().saturating_sub(length);
    }

    fn note_compared(&mut self, group: GroupId, end: u64) {
        let Some(trail) = self.trails.get_mut(&group) else { return };
        trail.compared_until = trail.compared_until.max(end);

        if !trail.has_uncompared() {
            self.uncompared.remove(&group);
        }
    }

    fn shorten(&mut self) {
        self.trails.retain(|_, trail| trail.drop_old());
        self.uncompared.retain(|group| self.trails.get(group).is_some_and(Trail::has_uncompared));
        self.added = 0;
    }
}

impl Trail {
    fn end(&self) -> u64 {
        self.first + self.effects.len() as u64
    }

    fn has_uncompared(&self) -> bool {
        self.compared_until.max(self.first) < self.end()
    }

    fn get(&self, index: u64) -> Option<Effect> {
        self.effects.get(index.checked_sub(self.first)? as usize).copied()
    }

    /// A restarted replica applies entries again, and the shards may deliver a partition's batches in any order.
    #[inline]
    fn insert(&mut self, first: u64, effects: &[Effect]) {
        if self.effects.is_empty() || first > self.end() + GAP_MAX || first + GAP_MAX < self.first {
            *self = Trail { first, ..Trail::default() };
        }
        self.compared_until = self.compared_until.min(first);

        if first == self.end() {
            return self.effects.extend(effects);
        }

        while self.first > first {
            self.effects.push_front(Effect::UNKNOWN);
            self.first -= 1;
        }

        let offset = (first - self.first) as usize;
        self.effects.resize(self.effects.len().max(offset + effects.len()), Effect::UNKNOWN);
        self.effects.range_mut(offset..).zip(effects).for_each(|(old, new)| *old = *new);
    }

    /// Returns the index of the first uncompared entry, and up to `count_max` hashes from there on.
    fn uncompared(&self, count_max: usize) -> (u64, Vec<[u8; 4]>) {
        let first = self.compared_until.clamp(self.first, self.end());
        let effects = self.effects.range((first - self.first) as usize..).take(count_max);

        (first, effects.map(|effect| effect.0).collect())
    }

    /// `hashes` starts at the start of `indexes`.
    fn first_contradiction(&self, indexes: std::ops::Range<u64>, hashes: &[[u8; 4]]) -> Option<LogIndex> {
        let start = indexes.start.max(self.first);
        let end = indexes.end.min(self.end());
        if start >= end {
            return None;
        }

        let own = self.effects.range((start - self.first) as usize..(end - self.first) as usize);
        let other = &hashes[(start - indexes.start) as usize..];
        let offset = own.zip(other).position(|(own, other)| own.contradicts(Effect(*other)))?;
        Some(LogIndex(start + offset as u64))
    }

    /// Returns whether any hashes remain.
    fn drop_old(&mut self) -> bool {
        let first = self.old_until.clamp(self.first, self.end());
        self.effects.drain(..(first - self.first) as usize);
        self.effects.shrink_to(2 * self.effects.len());

        self.first = first;
        self.old_until = self.end();
        !self.effects.is_empty()
    }
}

#[cfg(test)]
mod tests;
