//! Runs a [`Store`] as the engines of a node, and tracks which positions have been fsynced.

use super::snapshot::{OfferedSink, WithHeader};
use super::{GroupBatch, Store};
use crate::consistency::Checksum;
use crate::engine::{Engine, EngineFactory, EngineSink};
use crate::group::{Commands, Responses, SnapshotSource};
use bytes::Bytes;
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{Base, Configuration, Entry, EntryKind, GroupId, LogIndex, LogPosition, NodeId, Term};
use rustc_hash::FxHashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A store, and the progress of its fsyncs.
pub(crate) struct SharedStore {
    pub(super) store: Arc<dyn Store>,
    /// Held during a call of `Store::apply`.
    applying: Mutex<()>,
    /// Held during a call of `Store::sync`. Contains the error of the sync that failed.
    syncing: Mutex<Option<String>>,
    progress: Mutex<Progress>,
    /// The placeholder for members that the store does not report.
    no_members: Arc<Configuration>,
}

#[derive(Default)]
struct Progress {
    durable: FxHashMap<GroupId, LogPosition>,
    /// The positions that were applied since the last sync started.
    unsynced: FxHashMap<GroupId, LogPosition>,
    /// Whether no write has finished since the last sync started. This is false at first, because a killed process may have left
    /// unsynced writes behind.
    is_clean: bool,
    /// Whether a batch is being applied. Its writes may already be visible.
    is_applying: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SharedStore {
    pub(crate) fn new(store: Arc<dyn Store>) -> SharedStore {
        let no_members = Arc::new(Configuration::joining());
        SharedStore {
            store,
            applying: Mutex::default(),
            syncing: Mutex::default(),
            progress: Mutex::default(),
            no_members,
        }
    }

    /// Applies the entries of several groups, and returns the responses of each. A membership change ends a group's part of a
    /// batch, so the entries after it go into another batch.
    pub(crate) fn apply(&self, mut remaining: Vec<(GroupId, &[Entry])>) -> io::Result<Vec<Responses>> {
        let mut responses: Vec<Responses> = remaining.iter().map(|_| Responses::default()).collect();
        let _applying = lock(&self.applying);
        while remaining.iter().any(|(_, entries)| !entries.is_empty()) {
            let (mut batch, mut counts) = (Vec::with_capacity(remaining.len()), Vec::with_capacity(remaining.len()));
            for ((group, rest), responses) in remaining.iter_mut().zip(&mut responses) {
                let change = rest.iter().position(|entry| entry.kind == EntryKind::Configuration);
                let entries;
                (entries, *rest) = rest.split_at(change.map_or(rest.len(), |index| index + 1));
                let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command).count();
                if commands > 0 || change.is_some() {
                    counts.push(responses.len() + commands);
                    batch.push(GroupBatch { group: *group, entries, responses });
                }
            }
            if !batch.is_empty() {
                self.apply_batch(&mut batch)?;
            }
            batch.into_iter().zip(counts).for_each(|(part, count)| part.responses.fill_up(count));
        }
        Ok(responses)
    }

    fn apply_batch(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        // If the store fails or panics, the flag stays set until the next batch, so that no sync is skipped.
        lock(&self.progress).is_applying = true;
        self.store.apply(batch)?;
        let mut progress = lock(&self.progress);
        (progress.is_applying, progress.is_clean) = (false, false);
        let Progress { durable, unsynced, .. } = &mut *progress;
        let positions = if planted(Bug::UnsyncedCompacted) { durable } else { unsynced };
        positions.extend(batch.iter().map(|part| (part.group, part.position())));
        Ok(())
    }

    /// Makes everything durable that the store has written so far.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let mut failure = lock(&self.syncing);
        if let Some(error) = &*failure {
            return Err(io::Error::other(format!("an fsync of the store has failed, so restart the node: {error}")));
        }
        let mut progress = lock(&self.progress);
        if std::mem::replace(&mut progress.is_clean, true) && !progress.is_applying {
            return Ok(());
        }
        let covered = std::mem::take(&mut progress.unsynced);
        drop(progress);
        *failure = Some("the store panicked".to_owned());
        let result = self.store.sync();
        *failure = result.as_ref().err().map(io::Error::to_string);
        result?;
        lock(&self.progress).durable.extend(covered);
        Ok(())
    }

    /// Syncs a write that was not part of a batch.
    pub(super) fn sync_write(&self) -> io::Result<()> {
        lock(&self.progress).is_clean = false;
        self.sync()
    }

    /// Returns the engine of a group whose data is durable up to `base`. No earlier position of the group may await a sync.
    pub(super) fn engine(self: &Arc<Self>, group: GroupId, base: Base) -> Box<dyn Engine> {
        lock(&self.progress).durable.insert(group, base.position);
        Box::new(StoreEngine { shared: Arc::clone(self), group, opened: base })
    }
}

/// Opens the groups of a store.
pub(crate) struct StoreEngines(pub(crate) Arc<SharedStore>);

impl EngineFactory for StoreEngines {
    fn open(&self, group: GroupId) -> io::Result<Box<dyn Engine>> {
        let shared = &self.0;
        let position = shared.store.open(group)?;
        let mut base = Base { position, ..Base::initial(Arc::clone(&shared.no_members)) };
        if position.index > LogIndex(0) {
            if let Some((members, index)) = shared.store.members(group)? {
                (base.configuration, base.configuration_index) = (Arc::new(members), index);
            }
            if !planted(Bug::ChildBeforeSync) {
                shared.sync()?;
            }
        }
        Ok(shared.engine(group, base))
    }
}

/// One group of a store.
struct StoreEngine {
    shared: Arc<SharedStore>,
    group: GroupId,
    opened: Base,
}

impl Engine for StoreEngine {
    fn durable(&self) -> io::Result<Option<Base>> {
        let position = lock(&self.shared.progress).durable.get(&self.group).copied();
        // The members are needed only when the replica opens.
        Ok(Some(match position.filter(|position| *position != self.opened.position) {
            Some(position) => Base { position, ..Base::initial(Arc::clone(&self.shared.no_members)) },
            None => self.opened.clone(),
        }))
    }

    fn apply(&mut self, _: Commands<'_>, _: &mut Responses) -> io::Result<()> {
        unreachable!("the jobs of a store pass their entries to SharedStore::apply")
    }

    fn read(&mut self, query: &Bytes) -> io::Result<Bytes> {
        self.shared.store.read(self.group, query)
    }

    fn on_leader_change(&mut self, leader: Option<NodeId>, _: Term) {
        self.shared.store.on_leader_change(self.group, leader);
    }

    fn destroy(self: Box<Self>) -> io::Result<()> {
        self.shared.store.destroy(self.group)?;
        self.shared.sync_write()?;
        lock(&self.shared.progress).durable.remove(&self.group);
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        let Some(snapshot) = self.shared.store.snapshot(self.group)? else { return Ok(None) };
        Ok(Some(Box::new(WithHeader::new(snapshot)?)))
    }

    fn checksum(&mut self) -> io::Result<Option<Checksum>> {
        self.shared.store.checksum(self.group)
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        Ok(Some(Box::new(OfferedSink::new(Arc::clone(&self.shared), self.group))))
    }
}
