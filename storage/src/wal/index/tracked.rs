//! The index's state for one group: its metadata, the locations of its records, and the effect of each kind of record.
//!
//! Each change also updates the live bytes of the segments ([`Live`]).

use super::live::Live;
use super::runs::{IN_ACTIVE_BATCH, Location, Run, Runs};
use crate::format::BatchSeq;
use crate::format::checkpoint::{GroupItem, Stretch};
use crate::format::echo::{Echo, EchoState};
use crate::format::record::{CHUNK_OVERHEAD_BYTES, EntryIn, GroupHead, State};
use crate::io::WalId;
use bytes::Bytes;
use raftyard_raft::{Configuration, DiskLoss, EntryKind, GroupId, HardState, LogIndex, LogPosition, ReplicaId, Term};
use std::sync::Arc;

/// One group.
#[derive(Clone, Debug)]
pub(crate) struct Tracked {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) hard_state: HardState,
    pub(crate) base: LogPosition,
    /// Position of the last entry, or the base.
    pub(crate) last: LogPosition,
    /// The members as of the base. Empty if they are unknown.
    pub(crate) configuration: Arc<Configuration>,
    pub(crate) configuration_index: LogIndex,
    /// See [`State::identity`].
    pub(crate) identity: u64,
    /// The first position of each run of entries with the same term, after the base.
    pub(crate) terms: Vec<LogPosition>,
    pub(crate) runs: Runs,
    /// How often the group moved on this node.
    pub(crate) epoch: u32,
    /// The log that the replica is being copied from. Set only until the copy has moved in.
    pub(crate) arriving: Option<WalId>,
    /// The last batch that touched this group since the log was opened.
    pub(crate) touched_in: BatchSeq,
    rare: Option<Box<Rare>>,
}

/// State that few groups have. It is boxed to keep the common case small.
#[derive(Clone, Debug, Default)]
struct Rare {
    limit: DiskLoss,
    /// The index and data of each configuration entry.
    configurations: Vec<(LogIndex, Bytes)>,
    /// The group's snapshot.
    snapshot: Option<Snapshot>,
    /// The snapshot that is being recorded.
    incoming: Option<Snapshot>,
    /// Whether the group should have a snapshot, but chunks of that snapshot are lost.
    snapshot_lost: bool,
    /// The position in the last commit record, while it is after the base. The log may have lost that entry.
    commit: Option<LogPosition>,
}

/// A state machine's snapshot in the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    pub(crate) position: LogPosition,
    pub(crate) bytes: u64,
    /// The offset in the snapshot and the location of each chunk.
    pub(crate) chunks: Vec<(u64, Location)>,
}

impl Tracked {
    pub(crate) fn new(group: GroupId, replica: ReplicaId, configuration: Arc<Configuration>) -> Tracked {
        Tracked {
            group,
            replica,
            hard_state: HardState::default(),
            base: LogPosition::default(),
            last: LogPosition::default(),
            configuration,
            configuration_index: LogIndex(0),
            identity: 0,
            terms: Vec::new(),
            runs: Runs::default(),
            epoch: 0,
            arriving: None,
            touched_in: BatchSeq(0),
            rare: None,
        }
    }

    /// Builds the state from a checkpoint item. `started_in` is the segment and byte offset of the batch in which the
    /// item starts. The item may refer to records of that batch by their offsets within the batch.
    pub(super) fn of_item(item: GroupItem, started_in: (u32, u32), live: &mut Live) -> Tracked {
        let GroupItem { state, terms, runs, configurations, chunks, incoming, epoch, arriving, commit } = item;
        let mut tracked = Tracked::new(state.group, state.replica, Arc::new(state.configuration.clone()));
        tracked.hard_state = state.hard_state;
        (tracked.base, tracked.last) = (state.base, state.last);
        tracked.configuration_index = state.configuration_index;
        tracked.identity = state.identity;
        tracked.terms = terms;
        (tracked.epoch, tracked.arriving) = (epoch, arriving);
        let mut first = state.base.index.next();
        let resolve = |Stretch { segment, offset, len, .. }| match segment {
            IN_ACTIVE_BATCH => Location { segment: started_in.0, offset: started_in.1.saturating_add(offset), len },
            _ => Location { segment, offset, len },
        };
        for run in runs {
            let location = resolve(run);
            tracked.runs.push(Run { first, count: run.count, location });
            first = LogIndex(first.0 + u64::from(run.count));
            live.add(location);
        }
        let mut pieces = |chunks: Vec<Stretch>| {
            let (mut at, mut locations) = (0, Vec::new());
            for location in chunks.into_iter().map(resolve) {
                locations.push((at, location));
                at += u64::from(location.len).saturating_sub(CHUNK_OVERHEAD_BYTES as u64);
                live.add(location);
            }
            (at, locations)
        };
        let incoming = incoming.map(|(position, chunks)| {
            let (bytes, chunks) = pieces(chunks);
            Snapshot { position, bytes, chunks }
        });
        let (at, locations) = pieces(chunks);
        let snapshot_lost = state.snapshot.is_some_and(|(_, bytes)| bytes != at);
        let snapshot = state.snapshot.filter(|_| !snapshot_lost);
        let snapshot = snapshot.map(|(position, bytes)| Snapshot { position, bytes, chunks: locations });
        let rare = Rare { limit: state.limit, configurations, snapshot, incoming, snapshot_lost, commit };
        tracked.rare = Some(Box::new(rare));
        tracked.tidy();
        tracked
    }

    #[inline]
    pub(crate) fn limit(&self) -> DiskLoss {
        self.rare.as_ref().map_or(DiskLoss::None, |rare| rare.limit)
    }

    pub(crate) fn configurations(&self) -> &[(LogIndex, Bytes)] {
        self.rare.as_ref().map_or(&[], |rare| &rare.configurations)
    }

    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.rare.as_ref()?.snapshot.as_ref()
    }

    pub(crate) fn incoming(&self) -> Option<&Snapshot> {
        self.rare.as_ref()?.incoming.as_ref()
    }

    /// Returns whether chunks of the group's snapshot are lost. `exists` returns whether a segment exists.
    pub(crate) fn snapshot_lost(&self, exists: impl Fn(u32) -> bool) -> bool {
        let Some(rare) = &self.rare else { return false };
        let mut chunks = rare.snapshot.iter().flat_map(|snapshot| &snapshot.chunks);
        rare.snapshot_lost || chunks.any(|(_, location)| !exists(location.segment))
    }

    /// Returns the highest index up to which the entries after the base are contiguous.
    pub(crate) fn contiguous_upto(&self) -> LogIndex {
        self.runs.contiguous_after(self.base.index)
    }

    /// The newest position that this replica may have acknowledged.
    pub(super) fn claim(&self) -> LogPosition {
        match self.limit() {
            DiskLoss::Bound(bound) if !self.last.at_least_as_new_as(bound) => bound,
            _ => self.last,
        }
    }

    pub(crate) fn set_limit(&mut self, limit: DiskLoss) {
        if limit != self.limit() {
            self.rare.get_or_insert_default().limit = limit;
            self.tidy();
        }
    }

    /// Returns the recorded commit position, if the log contains that entry.
    pub(crate) fn commit(&self) -> Option<LogPosition> {
        self.rare.as_ref()?.commit.filter(|commit| self.term(commit.index) == Some(commit.term))
    }

    pub(crate) fn set_commit(&mut self, position: LogPosition) {
        self.rare.get_or_insert_default().commit = Some(position);
    }

    fn tidy(&mut self) {
        self.rare.take_if(|rare| {
            rare.limit == DiskLoss::None
                && rare.configurations.is_empty()
                && rare.snapshot.is_none()
                && rare.incoming.is_none()
                && !rare.snapshot_lost
                && rare.commit.is_none()
        });
    }

    pub(crate) fn echo(&self) -> Echo {
        Echo {
            group: self.group,
            replica: self.replica,
            state: EchoState::of(self.limit(), self.hard_state, self.claim()),
            arriving: self.arriving.is_some(),
        }
    }

    /// Returns the echo unless the replica is restricted or is being moved. Such an echo is much cheaper to encode.
    #[inline]
    pub(super) fn usual_echo(&self) -> Option<Echo> {
        let state = EchoState::There { hard_state: self.hard_state, claim: self.last, limited: false };
        let echo = Echo { group: self.group, replica: self.replica, state, arriving: false };
        (self.limit() == DiskLoss::None && self.arriving.is_none()).then_some(echo)
    }

    #[inline]
    pub(crate) fn head(&self) -> GroupHead {
        let limited = self.limit() != DiskLoss::None;
        GroupHead { group: self.group, replica: self.replica, hard_state: self.hard_state, last: self.last, limited }
    }

    /// Everything except the entries, as a record.
    pub(crate) fn state(&self, reset: bool) -> State {
        State {
            group: self.group,
            replica: self.replica,
            hard_state: self.hard_state,
            last: self.last,
            base: self.base,
            configuration: (*self.configuration).clone(),
            configuration_index: self.configuration_index,
            limit: self.limit(),
            reset,
            snapshot: self.snapshot().map(|snapshot| (snapshot.position, snapshot.bytes)),
            identity: self.identity,
        }
    }

    pub(crate) fn item(&self) -> GroupItem {
        let chunks = self.snapshot().map(|snapshot| &snapshot.chunks[..]).unwrap_or_default();
        GroupItem {
            state: self.state(false),
            terms: self.terms.clone(),
            runs: self.runs.iter().map(Run::stretch).collect(),
            configurations: self.configurations().to_vec(),
            chunks: chunks.iter().map(|(_, location)| stretch(*location)).collect(),
            incoming: self.incoming().map(|incoming| {
                (incoming.position, incoming.chunks.iter().map(|(_, location)| stretch(*location)).collect())
            }),
            epoch: self.epoch,
            arriving: self.arriving,
            commit: self.rare.as_ref().and_then(|rare| rare.commit),
        }
    }

    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let after = self.terms.partition_point(|position| position.index <= index);
        let known = index > self.base.index && index <= self.last.index;
        known.then(|| self.terms[..after].last().map(|position| position.term)).flatten()
    }

    /// Drops the entries from `first` on.
    pub(super) fn cut(&mut self, live: &mut Live, first: LogIndex) {
        if first > self.last.index {
            return;
        }
        self.runs.cut_from(first, |location| live.kill(location));
        let kept = self.terms.partition_point(|position| position.index < first);
        self.terms.truncate(kept);
        let last = first.previous();
        let term = self.terms.last().map_or(self.base.term, |position| position.term);
        self.last = if last <= self.base.index { self.base } else { LogPosition { index: last, term } };
        if let Some(rare) = &mut self.rare {
            rare.configurations.retain(|(index, _)| *index < first);
            self.tidy();
        }
    }

    /// Drops the entries up to `base`, which becomes the new base.
    pub(super) fn compact(&mut self, live: &mut Live, base: LogPosition) {
        if base.index <= self.base.index {
            return;
        }
        self.runs.drop_to(base.index, |location| live.kill(location));
        let first = base.index.next();
        let in_flight = self.terms.partition_point(|position| position.index <= first);
        if in_flight > 0 {
            self.terms.drain(..in_flight - 1);
            self.terms[0].index = first;
        }
        if base.index >= self.last.index {
            self.terms.clear();
            self.last = base;
        }
        self.base = base;
        if let Some(rare) = &mut self.rare {
            rare.configurations.retain(|(index, _)| *index > base.index);
            rare.commit.take_if(|commit| commit.index <= base.index);
            self.tidy();
        }
    }

    /// Updates the metadata for an appended entry. The caller records the entry's location.
    #[inline]
    pub(super) fn note(&mut self, entry: &EntryIn<'_>) {
        let position = LogPosition { index: entry.index, term: entry.term };
        // The last element of `terms` always has the term of the last entry.
        if self.terms.is_empty() || self.last.term != entry.term {
            self.terms.push(position);
        }
        self.last = position;
        if entry.kind == EntryKind::Configuration {
            self.note_configuration(entry.index, entry.data);
        }
    }

    #[cold]
    fn note_configuration(&mut self, index: LogIndex, data: &[u8]) {
        self.rare.get_or_insert_default().configurations.push((index, Bytes::copy_from_slice(data)));
    }

    /// Sets the group's snapshot to the newly recorded snapshot, to the current snapshot, or to none.
    pub(super) fn set_snapshot(&mut self, live: &mut Live, snapshot: Option<(LogPosition, u64)>) {
        if snapshot.is_none() && self.rare.is_none() {
            return;
        }
        let rare = self.rare.get_or_insert_default();
        let is = |known: &Option<Snapshot>| known.as_ref().map(|known| (known.position, known.bytes)) == snapshot;
        if !is(&rare.snapshot) {
            let empty = |(position, bytes): (LogPosition, u64)| {
                (bytes == 0).then_some(Snapshot { position, bytes, chunks: Vec::new() })
            };
            let next = if is(&rare.incoming) { rare.incoming.take() } else { snapshot.and_then(empty) };
            if let Some(before) = std::mem::replace(&mut rare.snapshot, next) {
                before.chunks.iter().for_each(|(_, location)| live.kill(*location));
            }
        }
        rare.snapshot_lost = snapshot.is_some() && rare.snapshot.is_none();
        self.tidy();
    }

    /// Adds a chunk to the snapshot that is being recorded. An empty chunk starts a new snapshot.
    pub(super) fn chunk(
        &mut self,
        live: &mut Live,
        position: LogPosition,
        offset: u64,
        bytes: u64,
        location: Location,
    ) {
        let rare = self.rare.get_or_insert_default();
        // A chunk of the current snapshot was rewritten.
        if let Some(snapshot) = rare.snapshot.as_mut().filter(|snapshot| snapshot.position == position)
            && let Some(chunk) = snapshot.chunks.iter_mut().find(|(at, _)| *at == offset)
        {
            live.kill(chunk.1);
            chunk.1 = location;
            live.add(location);
            return;
        }
        if let Some(other) = rare.incoming.take_if(|incoming| incoming.position != position || bytes == 0) {
            other.chunks.iter().for_each(|(_, location)| live.kill(*location));
        }
        if bytes == 0 {
            return self.tidy();
        }
        let incoming = rare.incoming.get_or_insert_with(|| Snapshot { position, ..Snapshot::default() });
        if let Some(chunk) = incoming.chunks.iter_mut().find(|(at, _)| *at == offset) {
            live.kill(chunk.1);
            chunk.1 = location;
        } else if incoming.bytes == offset {
            incoming.chunks.push((offset, location));
            incoming.bytes += bytes;
        } else {
            // An earlier chunk is lost, so the snapshot will never be complete.
            return;
        }
        live.add(location);
    }

    /// Drops the snapshot that is being recorded.
    pub(super) fn abandon_snapshot(&mut self, live: &mut Live) {
        if let Some(rare) = &mut self.rare
            && let Some(incoming) = rare.incoming.take()
        {
            incoming.chunks.iter().for_each(|(_, location)| live.kill(*location));
            self.tidy();
        }
    }

    /// Marks all of the group's records as garbage.
    pub(super) fn kill_all(&self, live: &mut Live) {
        for run in self.runs.iter() {
            live.kill(run.location);
        }
        let snapshots = self.snapshot().into_iter().chain(self.incoming());
        for (_, location) in snapshots.flat_map(|snapshot| &snapshot.chunks) {
            live.kill(*location);
        }
    }

    /// Sets the final locations of the snapshot chunks in the active batch, which will be written at `batch_offset` of
    /// `segment`.
    pub(super) fn locate_chunks(&mut self, live: &mut Live, segment: u32, batch_offset: u32) {
        let Some(rare) = &mut self.rare else { return };
        let snapshots = rare.snapshot.iter_mut().chain(&mut rare.incoming);
        for (_, location) in snapshots.flat_map(|snapshot| &mut snapshot.chunks) {
            if location.segment == IN_ACTIVE_BATCH {
                location.segment = segment;
                location.offset += batch_offset;
                live.add(*location);
            }
        }
    }
}

fn stretch(location: Location) -> Stretch {
    Stretch { count: 0, segment: location.segment, offset: location.offset, len: location.len }
}
