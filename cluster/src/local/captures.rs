//! The views of partitions that backups and comparisons are reading from this node.

use super::{DataEpoch, Local, Symptom, Transaction};
use crate::erased::OrderedMap;
use crate::lock::lock;
use crate::partition::{Content, Phase, Record, Reply, capture_id};
use crate::quarantine::Mark;
use crate::range::KeyRange;
use crate::store::error::StoreErrorKind;
use bytes::Bytes;
use raftyard_node::machine::{Checksum, SnapshotSource};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use xxhash_rust::xxh3::Xxh3;

/// Maximum numbers of open snapshots and checksums. Another view replaces the view that was used least recently.
const SNAPSHOTS_MAX: usize = 16;
const CHECKSUMS_MAX: usize = 256;
/// The limit for a store with cheap snapshots. A backup from one moment has a snapshot of every partition open, and
/// briefly several.
const CHEAP_SNAPSHOTS_MAX: usize = 1 << 17;
/// The numbers of replies and of closed views that the node remembers.
const REMEMBERED_MAX: usize = 64;
/// The number of steps of a checksum that one call of [`Captures::hash`] runs. The pacer pauses only between calls, so
/// a call should be about as short as a client's write.
const STEPS_PER_CALL: usize = 4;
/// One step hashes this much of a snapshot.
const STEP_BYTES: usize = 256 << 10;

/// The result of hashing a replica's view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Digest {
    /// The checksum of the store.
    Value(u64),
    Snapshot(Fingerprint),
    /// The store has no checksums, or the replica still waits for the data of an import.
    Unsupported,
    /// The store has returned this error, without naming its kind.
    Failed(String),
    /// The replica has no result for any other reason.
    Missing,
}

/// The XXH3 hash and the length of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    pub(crate) hash: u64,
    pub(crate) bytes: u64,
}

/// Computes a [`Fingerprint`], whatever the snapshot's chunks are.
#[derive(Default)]
pub(crate) struct SnapshotHasher {
    state: Box<Xxh3>,
    bytes: u64,
}

#[derive(Default)]
pub(crate) struct Captures(Mutex<State>);

#[derive(Default)]
struct State {
    snapshots: OrderedMap<u64, Capture>,
    checksums: OrderedMap<u64, Capture>,
    /// How often a view was opened or read.
    uses: u64,
    last_id: u64,
    /// The value of `uses` when all views were last closed. A view that was in use at that time is not kept.
    all_closed_at: u64,
    /// The replies to the latest requests that have taken a view, with the nonces of those requests.
    replies: VecDeque<(u64, Reply)>,
    /// A view may be in use when it is closed, or a lagging replica may not have opened it yet.
    closed: VecDeque<u64>,
}

struct Capture {
    id: u64,
    record: Arc<Record>,
    content: Content,
    view: io::Result<View>,
    epoch: DataEpoch,
    /// The replica's mark when the view was taken, or its quarantine since then. The view may outlive a repair.
    mark: Mark,
    last_use: u64,
    is_recently_used: bool,
}

enum View {
    Snapshot(Chunks),
    Checksum(Option<Checksum>),
}

struct Chunks {
    source: Box<dyn SnapshotSource + Send>,
    /// The remainder of a chunk that was larger than requested.
    rest: Bytes,
    /// The last chunk, whose reply may have been lost.
    last: Option<Bytes>,
    next_number: u64,
    hasher: SnapshotHasher,
}

impl Captures {
    /// Sets the first id. It must be random, so that a reader does not continue with a snapshot of the next process.
    pub(crate) fn start_ids_after(&self, nonce: u64) {
        lock(&self.0).last_id = nonce >> 1;
    }

    /// Returns an id for a capture that only this replica takes.
    pub(super) fn next_id(&self) -> u64 {
        let mut state = lock(&self.0);
        state.last_id += 1;
        state.last_id
    }

    /// Returns the first reply to a repeated request, and renews its view. A store that is slow to take its view would
    /// otherwise take another view after each timeout.
    pub(super) fn repeat_reply(&self, nonce: u64) -> Option<Reply> {
        let (_, reply) = lock(&self.0).replies.iter().find(|(known, _)| *known == nonce).cloned()?;

        match &reply {
            Reply::Captured(record, index) => self.renew(capture_id(record.group(), *index)),
            Reply::Export { export, .. } => self.renew(*export),
            _ => {}
        }
        Some(reply)
    }

    pub(super) fn note_reply(&self, nonce: u64, reply: &Reply) {
        remember(&mut lock(&self.0).replies, (nonce, reply.clone()));
    }

    /// Takes a view of a partition's keys in `range`. The transaction must have the partition's scope. An error of the
    /// store is kept for the reader, because it need not stop the replica.
    pub(super) fn open(
        &self,
        transaction: &Transaction<'_>,
        id: u64,
        record: &Arc<Record>,
        range: &KeyRange,
        content: Content,
    ) {
        let local = transaction.local;
        transaction.timer.set_bulk();

        let Some(range) = range.intersection(&record.descriptor.range) else { return };
        let view = local.catch_panic(|local| match content {
            Content::Checksum if matches!(record.phase, Phase::Importing(_)) => Ok(View::Checksum(None)),
            Content::Checksum => local.store.checksum(&range).map(View::Checksum),
            Content::Snapshot => local.store.snapshot(&range).map(Chunks::new).map(View::Snapshot),
        });

        if let Err(error) = &view {
            local.note_store_error(&record.descriptor, error, None);
        }
        drop(self.take(id));

        let epoch = local.integrity.epoch();
        let mark = local.mark_of(record);
        let record = Arc::clone(record);
        let last_use = u64::MAX;
        self.keep(local, Capture { id, record, content, view, epoch, mark, last_use, is_recently_used: true });
    }

    /// Returns the next chunk of a snapshot, or `None` after the last chunk. This blocks.
    pub(crate) fn read(&self, local: &Local, id: u64, number: u64, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let gone = || io::Error::other("the node no longer has the snapshot");
        let capture = self.take(id).ok_or_else(gone)?;
        let note = |error: &_| {
            local.note_view_error(capture.epoch, &capture.record.descriptor, error, Some(Symptom::Snapshot));
        };

        let mut chunks = match capture.view.inspect_err(note)? {
            View::Snapshot(chunks) if matches!(chunks.next_number.checked_sub(number), Some(0 | 1)) => chunks,
            _ => return Err(gone()),
        };
        let chunk =
            local.catch_panic(|_| local.monitor.time_chunk(|| chunks.read(number, bytes_max))).inspect_err(note)?;
        if capture.mark.is_quarantined() || local.is_quarantined(&capture.record) {
            return Err(io::Error::other(format!("the replica on node {} is quarantined", local.own)));
        }

        if chunk.is_some() {
            self.keep(local, Capture { view: Ok(View::Snapshot(chunks)), ..capture });
        }
        Ok(chunk)
    }

    /// Continues to hash a view, and returns the result if it is complete. This blocks. A failure counts as a symptom
    /// unless the call `is_probe` of an investigation, because two failing replicas would keep alerting each other.
    pub(crate) fn hash(&self, local: &Local, id: u64, is_probe: bool) -> Option<Digest> {
        let Some(capture) = self.take(id) else { return Some(Digest::Missing) };
        let failed = |error: io::Error| {
            let symptom = if capture.content == Content::Snapshot { Symptom::Snapshot } else { Symptom::Checksum };
            let symptom = (!is_probe).then_some(symptom);
            let is_attached = local.note_view_error(capture.epoch, &capture.record.descriptor, &error, symptom);

            let is_suspect = is_attached && StoreErrorKind::of(&error).is_none();
            Some(if is_suspect { Digest::Failed(error.to_string()) } else { Digest::Missing })
        };

        let mut view = match capture.view {
            Ok(view) => view,
            Err(error) => return failed(error),
        };
        for _ in 0..STEPS_PER_CALL {
            match local.catch_panic(|_| local.monitor.time_chunk(|| view.hash_step())) {
                Ok(None) => {}
                Ok(digest) => return digest,
                Err(error) => return failed(error),
            }
        }

        self.keep(local, Capture { view: Ok(view), ..capture });
        None
    }

    /// Notes that the reader still needs a view.
    pub(crate) fn renew(&self, id: u64) {
        if let Some(capture) = lock(&self.0).tables().into_iter().find_map(|open| open.get_mut(&id)) {
            capture.is_recently_used = true;
        }
    }

    /// Returns the mark of a snapshot's data, if the snapshot is open and is not being read.
    pub(crate) fn mark_of(&self, id: u64) -> Option<Mark> {
        lock(&self.0).snapshots.get(&id).filter(|capture| capture.view.is_ok()).map(|capture| capture.mark.clone())
    }

    /// Quarantines the open snapshots of a range together with its replica.
    pub(super) fn note_quarantine(&self, range: &KeyRange, mark: &Mark) {
        for capture in lock(&self.0).snapshots.values_mut() {
            if capture.record.descriptor.range.overlaps(range) {
                capture.mark = mark.clone();
            }
        }
    }

    /// This may block.
    pub(crate) fn close(&self, id: u64) {
        remember(&mut lock(&self.0).closed, id);
        drop(self.take(id));
    }

    /// Returns the number of the views that were not in use. This may block.
    pub(super) fn close_all(&self) -> usize {
        let mut state = lock(&self.0);
        state.all_closed_at = state.uses;
        let closed = state.tables().map(std::mem::take);

        drop(state);
        closed.iter().map(OrderedMap::len).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.0).tables().iter().all(|open| open.is_empty())
    }

    /// Closes the views that were not used since the last call. This may block.
    pub(crate) fn close_abandoned(&self) {
        let mut state = lock(&self.0);
        let mut closed = Vec::new();

        for open in state.tables() {
            let abandoned =
                |capture: &mut Capture| (!std::mem::take(&mut capture.is_recently_used)).then_some(capture.id);
            let ids: Vec<u64> = open.values_mut().filter_map(abandoned).collect();
            closed.extend(ids.iter().map(|id| open.remove(id)));
        }

        drop(state);
        drop(closed);
    }

    fn take(&self, id: u64) -> Option<Capture> {
        lock(&self.0).tables().into_iter().find_map(|open| open.remove(&id))
    }

    fn keep(&self, local: &Local, capture: Capture) {
        let snapshots_max = if local.store.has_cheap_snapshots() { CHEAP_SNAPSHOTS_MAX } else { SNAPSHOTS_MAX };

        let mut state = lock(&self.0);
        if state.closed.contains(&capture.id) || capture.last_use <= state.all_closed_at {
            return;
        }

        state.uses += 1;
        let capture = Capture { last_use: state.uses, is_recently_used: true, ..capture };
        let (open, limit) = match capture.content {
            Content::Snapshot => (&mut state.snapshots, snapshots_max),
            Content::Checksum => (&mut state.checksums, CHECKSUMS_MAX),
        };

        let oldest = || open.values().min_by_key(|other| other.last_use).map(|other| other.id);
        let evicted = (open.len() >= limit).then(oldest).flatten().and_then(|id| open.remove(&id));
        let replaced = open.insert(capture.id, capture);

        drop(state);
        drop((evicted, replaced));
    }
}

impl State {
    const fn tables(&mut self) -> [&mut OrderedMap<u64, Capture>; 2] {
        [&mut self.snapshots, &mut self.checksums]
    }
}

fn remember<T>(latest: &mut VecDeque<T>, value: T) {
    latest.push_front(value);
    latest.truncate(REMEMBERED_MAX);
}

impl SnapshotHasher {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn update(&mut self, chunk: &[u8]) {
        self.state.update(chunk);
        self.bytes += chunk.len() as u64;
    }

    pub(crate) fn finish(&self) -> Fingerprint {
        Fingerprint { hash: self.state.digest(), bytes: self.bytes }
    }
}

impl View {
    /// Returns the result after the last step.
    fn hash_step(&mut self) -> io::Result<Option<Digest>> {
        match self {
            View::Checksum(None) => Ok(Some(Digest::Unsupported)),
            View::Checksum(Some(checksum)) => Ok(checksum.step()?.map(Digest::Value)),
            View::Snapshot(Chunks { source, hasher, .. }) => {
                let Some(chunk) = source.next(STEP_BYTES)? else { return Ok(Some(Digest::Snapshot(hasher.finish()))) };
                hasher.update(&chunk);
                Ok(None)
            }
        }
    }
}

impl Chunks {
    fn new(mut source: Box<dyn SnapshotSource + Send>) -> Chunks {
        // The reader has none of the files.
        source.on_accepted(&[]);
        Chunks { source, rest: Bytes::new(), last: None, next_number: 0, hasher: SnapshotHasher::default() }
    }

    /// Returns the next chunk, or the last chunk again.
    fn read(&mut self, number: u64, bytes_max: usize) -> io::Result<Option<Bytes>> {
        if number < self.next_number {
            return Ok(self.last.clone());
        }

        if self.rest.is_empty() {
            let Some(chunk) = self.source.next(bytes_max)? else { return Ok(None) };
            self.rest = chunk;
        }

        self.next_number += 1;
        self.last = Some(self.rest.split_to(self.rest.len().min(bytes_max)));
        Ok(self.last.clone())
    }
}
