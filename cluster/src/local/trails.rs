//! Remembers the effects of the recently applied commands, so that the replicas of a partition can compare them.
//!
//! A partition's *trail* has a hash for each recent entry. Trails are only in memory, and are only evidence. A
//! difference starts a comparison of the data, and a missing hash has no consequence except that it is not compared.

use crate::erased::OrderedMap;
use crate::lock::{Sharded, lock};
use raftyard_node::entries::LogIndex;
use raftyard_node::{GroupId, NodeId};
use rustc_hash::FxHashMap;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};

/// The older half of all trails is dropped whenever this many hashes have been added. A shard holds no more either.
const HASHES_MAX: usize = 1 << 19;
/// A trail starts again if more than this many entries are missing in it, as they are after a snapshot.
const GAP_MAX: u64 = 1 << 16;
/// An upper bound of the bytes that an encoded [`Run`] has.
const RUN_BYTES_MAX: usize = 24;
/// The capacity of a new trail, which spares a quiet partition any reallocation.
const INITIAL_CAPACITY: usize = 16;
/// A batch with at most this many commands collects its effects without an allocation.
const INLINE_EFFECTS_MAX: usize = 32;

/// A hash of a command's outcome and writes.
pub(super) type Effect = [u8; 4];

/// The entry is not a checked command, or this process has not applied it.
const UNKNOWN: Effect = [0; 4];
pub(super) const FAILED: Effect = [2, 0, 0, 0];

/// Returns the effect of a command that has succeeded. The lowest bit keeps it apart from the two constants.
#[inline]
pub(super) const fn effect_of_writes(hash: u64) -> Effect {
    (((hash ^ hash >> 32) as u32).rotate_left(1) | 1).to_le_bytes()
}

/// Consecutive entries of one partition. A report has many runs, so they are sent without the names of their fields.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(from = "(GroupId, u64, usize)", into = "(GroupId, u64, usize)")]
struct Run {
    group: GroupId,
    first: u64,
    length: usize,
}

impl Run {
    const fn end(self) -> u64 {
        self.first.saturating_add(self.length as u64)
    }
}

impl From<(GroupId, u64, usize)> for Run {
    fn from((group, first, length): (GroupId, u64, usize)) -> Run {
        Run { group, first, length }
    }
}

impl From<Run> for (GroupId, u64, usize) {
    fn from(run: Run) -> (GroupId, u64, usize) {
        (run.group, run.first, run.length)
    }
}

/// The effect of one entry.
#[derive(Clone, Copy)]
pub(super) struct EntryEffect {
    pub(super) group: GroupId,
    pub(super) index: LogIndex,
    pub(super) effect: Effect,
}

/// The effects of one batch.
pub(super) type Effects = SmallVec<EntryEffect, INLINE_EFFECTS_MAX>;

/// The parts of trails that a follower sends to a leader. The hashes of all runs share one buffer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Excerpts {
    runs: Vec<Run>,
    hashes: bytes::Bytes,
}

impl Excerpts {
    pub(crate) fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.runs.iter().map(|run| run.group)
    }
}

/// The first entry whose effect on a follower is known to differ from its effect on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    pub(crate) index: LogIndex,
    pub(crate) node: NodeId,
}

pub(crate) struct Trails {
    /// The effects that are not in `state` yet. Applying a batch locks only its own shard.
    fresh: Sharded<Mutex<Vec<EntryEffect>>>,
    state: Mutex<State>,
    /// A message means that a shard is no longer empty.
    added: (flume::Sender<()>, flume::Receiver<()>),
}

#[derive(Default)]
struct State {
    trails: FxHashMap<GroupId, Trail>,
    /// Empty buffers, which replace those that are taken from the shards.
    spare: Vec<Vec<EntryEffect>>,
    differences: OrderedMap<GroupId, Difference>,
    /// The first difference of each partition that its running comparison may not cover.
    later_differences: OrderedMap<GroupId, Difference>,
    /// The number of hashes since the trails were last shortened.
    added: usize,
}

struct Trail {
    first: u64,
    effects: Vec<Effect>,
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
    pub(super) fn add(&self, effects: &[EntryEffect]) {
        if effects.is_empty() {
            return;
        }

        let mut shard = lock(self.fresh.own());
        if shard.is_empty() {
            // If the channel is full, the receiver is about to run.
            let _ = self.added.0.try_send(());
        }
        if shard.len() < HASHES_MAX {
            shard.extend_from_slice(effects);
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
        effect == Some(FAILED)
    }

    /// Returns the partitions with entries that no other replica has compared.
    pub(crate) fn uncompared(&self) -> Vec<GroupId> {
        let state = self.current();
        state.trails.iter().filter(|(_, trail)| !trail.uncompared().is_empty()).map(|(group, _)| *group).collect()
    }

    /// Returns about `bytes_max` of the uncompared hashes of `groups`, and removes the groups that it has covered.
    pub(crate) fn excerpts(&self, groups: &mut VecDeque<GroupId>, bytes_max: usize) -> Excerpts {
        let state = lock(&self.state);
        let mut runs = Vec::with_capacity(groups.len());
        let mut hashes = Vec::new();
        let mut bytes = 0;

        while bytes < bytes_max
            && let Some(group) = groups.pop_front()
        {
            let Some(trail) = state.trails.get(&group) else { continue };
            let indexes = trail.uncompared();
            let effects = trail.slice(indexes.clone());

            let length = effects.len().min((bytes_max - bytes).div_ceil(size_of::<Effect>()));
            if length < effects.len() {
                groups.push_front(group);
            }

            runs.push(Run { group, first: indexes.start, length });
            hashes.extend_from_slice(&effects[..length]);
            bytes += length * size_of::<Effect>() + RUN_BYTES_MAX;
        }
        Excerpts { runs, hashes: hashes.into_flattened().into() }
    }

    /// Compares the excerpts from `node` with the entries that this node has applied. `applied` has an index for each
    /// group of the excerpts, which the caller has read before this call. Returns the index before which each group
    /// was compared, and the groups that have a new difference.
    pub(crate) fn compare(
        &self,
        node: NodeId,
        excerpts: &Excerpts,
        applied: &[LogIndex],
    ) -> (Vec<LogIndex>, Vec<GroupId>) {
        let mut state = self.current();
        let mut remaining: &[Effect] = excerpts.hashes.as_chunks().0;
        let mut ends = Vec::with_capacity(applied.len());
        let mut differing = Vec::new();

        for (run, applied) in excerpts.runs.iter().zip(applied) {
            let Some(hashes) = remaining.split_off(..run.length) else { break };
            let end = run.end().min(applied.0 + 1);
            ends.push(LogIndex(end));

            let Some(trail) = state.trails.get_mut(&run.group) else { continue };
            if run.first <= trail.uncompared().start {
                trail.compared_until = trail.compared_until.max(end);
            }

            if let Some(index) = trail.first_contradiction(run.first..end, hashes)
                && state.note_difference(run.group, Difference { index, node })
            {
                differing.push(run.group);
            }
        }
        (ends, differing)
    }

    /// Notes the leader's reply to excerpts. Returns whether the leader has compared all of them completely.
    pub(crate) fn note_compared(&self, excerpts: &Excerpts, ends: &[LogIndex]) -> bool {
        let mut state = lock(&self.state);
        let mut is_complete = excerpts.runs.len() == ends.len();

        for (run, end) in excerpts.runs.iter().zip(ends) {
            is_complete &= end.0 == run.end();

            // A new leader or a replay may have made earlier entries uncompared meanwhile.
            if let Some(trail) = state.trails.get_mut(&run.group).filter(|trail| run.first <= trail.uncompared().start)
            {
                trail.compared_until = trail.compared_until.max(end.0);
            }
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

    pub(crate) fn differences(&self) -> OrderedMap<GroupId, Difference> {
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
        if let Some(trail) = lock(&self.state).trails.get_mut(&group) {
            trail.compared_until = 0;
        }
    }

    /// Drops the trail of a replica whose data a snapshot replaces.
    pub(super) fn forget(&self, group: GroupId) {
        self.current().trails.remove(&group);
    }

    /// Locks the state, and adds the fresh effects to it.
    fn current(&self) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);

        // All shards are taken at one instant, so that no batch is seen before an earlier batch of its partition.
        let mut shards = self.fresh.lock_all();
        let used = shards.iter_mut().filter(|shard| !shard.is_empty());
        let mut fresh: Vec<Vec<EntryEffect>> =
            used.map(|shard| std::mem::replace(&mut **shard, state.spare.pop().unwrap_or_default())).collect();
        drop(shards);

        fresh.iter_mut().for_each(|effects| state.take(effects));
        state.spare.append(&mut fresh);

        if state.added > HASHES_MAX {
            state.shorten();
        }
        state
    }
}

impl State {
    /// Moves effects into the trails.
    fn take(&mut self, effects: &mut Vec<EntryEffect>) {
        for &EntryEffect { group, index, effect } in effects.iter() {
            match self.trails.get_mut(&group) {
                Some(trail) if index.0 == trail.end() => trail.effects.push(effect),
                _ => self.insert(group, index.0, effect),
            }
        }

        self.added += effects.len();
        effects.clear();
    }

    #[cold]
    fn insert(&mut self, group: GroupId, index: u64, effect: Effect) {
        let trail = self.trails.entry(group).or_insert_with(|| Trail::starting_at(index));
        self.added += trail.insert(index, effect);
    }

    /// Returns whether the partition had no difference before.
    fn note_difference(&mut self, group: GroupId, new: Difference) -> bool {
        let known = self.differences.get(&group).copied();

        self.differences.insert(group, known.filter(|known| known.index <= new.index).unwrap_or(new));
        self.later_differences.entry(group).or_insert(new);
        known.is_none()
    }

    fn shorten(&mut self) {
        self.trails.retain(|_, trail| trail.drop_old());
        self.spare.clear();
        self.added = 0;
    }
}

impl Trail {
    fn starting_at(first: u64) -> Trail {
        Trail { first, effects: Vec::with_capacity(INITIAL_CAPACITY), compared_until: 0, old_until: 0 }
    }

    const fn end(&self) -> u64 {
        self.first + self.effects.len() as u64
    }

    fn uncompared(&self) -> Range<u64> {
        self.compared_until.clamp(self.first, self.end())..self.end()
    }

    fn get(&self, index: u64) -> Option<Effect> {
        self.effects.get(index.checked_sub(self.first)? as usize).copied()
    }

    /// The indexes must be in the trail.
    fn slice(&self, indexes: Range<u64>) -> &[Effect] {
        &self.effects[(indexes.start - self.first) as usize..(indexes.end - self.first) as usize]
    }

    /// Adds an effect that does not continue the trail, and returns by how much the trail has grown. Some entries are
    /// not commands, a restarted replica applies entries again, and the shards may deliver batches in any order.
    fn insert(&mut self, index: u64, effect: Effect) -> usize {
        if index > self.end() + GAP_MAX || index + GAP_MAX < self.first {
            *self = Trail::starting_at(index);
        }
        let old_length = self.effects.len();

        let missing = self.first.saturating_sub(index);
        self.effects.splice(..0, (0..missing).map(|_| UNKNOWN));
        self.first -= missing;

        let offset = (index - self.first) as usize;
        self.effects.resize(self.effects.len().max(offset + 1), UNKNOWN);
        self.effects[offset] = effect;

        self.compared_until = self.compared_until.min(index);
        self.effects.len() - old_length
    }

    /// `hashes` starts at the start of `indexes`.
    fn first_contradiction(&self, indexes: Range<u64>, hashes: &[Effect]) -> Option<LogIndex> {
        let start = indexes.start.max(self.first);
        let end = indexes.end.min(self.end());
        if start >= end {
            return None;
        }

        let own = self.slice(start..end);
        let others = &hashes[(start - indexes.start) as usize..];
        if others.as_flattened().starts_with(own.as_flattened()) {
            return None;
        }

        let mut pairs = own.iter().zip(others);
        let offset = pairs.position(|(own, other)| own != other && *own != UNKNOWN && *other != UNKNOWN)?;
        Some(LogIndex(start + offset as u64))
    }

    /// Returns whether any hashes remain.
    fn drop_old(&mut self) -> bool {
        let first = self.old_until.clamp(self.first, self.end());
        self.effects.drain(..(first - self.first) as usize);
        self.effects.shrink_to(INITIAL_CAPACITY.max(2 * self.effects.len()));

        self.first = first;
        self.old_until = self.end();
        !self.effects.is_empty()
    }
}

#[cfg(test)]
mod tests;
