//! Runs a [`Store`] as the engines of a node, and tracks which positions have been fsynced.

use super::progress::{Durable, Progress, Writing};
use super::snapshot::{OfferedSink, WithHeader};
use super::{ConcurrentReads, Gauge, GroupBatch, Isolation, Store};
use crate::consistency::Checksum;
use crate::core::machine::contain;
use crate::engine::{Engine, EngineFactory, EngineSink};
use crate::group::{Commands, Responses, SnapshotSource};
use crate::sync::lock;
use bytes::Bytes;
use raftyard_raft::{Base, Configuration, EntryKind, GroupId, LogIndex, NodeId, Term};
use rustc_hash::FxHashSet;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Maximum number of apply threads that compactions may occupy: one that syncs, and one that waits for the next sync.
const COMPACTIONS_MAX: usize = 2;

/// A store, and the progress of its fsyncs.
pub(crate) struct SharedStore {
    pub(crate) gauge: Option<Arc<Gauge>>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) concurrent_reads: Option<ConcurrentReads>,
    pub(crate) isolation: Option<Isolation>,
    /// Held during a call of `Store::apply`, unless the store accepts concurrent batches.
    applying: Option<Mutex<()>>,
    /// Changes after the durable positions have advanced.
    durable_version: AtomicU32,
    /// Held during a call of `Store::sync`. Contains the error of the sync that failed.
    syncing: Mutex<Option<String>>,
    /// The groups for which a background sync is queued.
    requested: Mutex<FxHashSet<GroupId>>,
    has_failed_in_background: AtomicBool,
    progress: Progress,
    /// The number of threads that sync for a compaction, or wait to do so.
    compactions: Mutex<usize>,
    /// The placeholder for members that the store does not report.
    no_members: Arc<Configuration>,
}

impl SharedStore {
    pub(crate) fn new(store: Arc<dyn Store>) -> SharedStore {
        let no_members = Arc::new(Configuration::joining());
        SharedStore {
            gauge: store.gauge(),
            concurrent_reads: store.concurrent_reads(),
            isolation: store.isolation(),
            applying: (!store.accepts_concurrent_batches()).then(Mutex::default),
            store,
            durable_version: AtomicU32::new(0),
            syncing: Mutex::default(),
            requested: Mutex::default(),
            has_failed_in_background: AtomicBool::new(false),
            progress: Progress::default(),
            compactions: Mutex::default(),
            no_members,
        }
    }

    pub(crate) const fn accepts_concurrent_batches(&self) -> bool {
        self.applying.is_none()
    }

    #[inline]
    pub(crate) fn resident(&self) -> Option<GroupId> {
        self.isolation.as_ref()?.resident
    }

    /// Whether a forwarded response may exceed `entry_bytes_max`. The values of partitions can outgrow any command.
    pub(crate) const fn has_large_responses(&self) -> bool {
        self.isolation.is_some()
    }

    /// Returns a number that changes after any group's durable position has advanced.
    #[inline]
    pub(crate) fn durable_version(&self) -> u32 {
        self.durable_version.load(Ordering::Acquire)
    }

    /// Applies the entries of several groups. A membership change ends a group's part of a batch, so the entries after it go into
    /// another batch.
    pub(crate) fn apply(&self, remaining: &mut [GroupBatch<'_>]) {
        let is_resident = matches!(remaining, [only] if self.resident() == Some(only.group));
        let _applying = self.applying.as_ref().filter(|_| !is_resident).map(lock);
        let apply =
            |batch: &mut [GroupBatch<'_>]| if is_resident { self.store.apply(batch) } else { self.apply_batch(batch) };

        while remaining.iter().any(|rest| !rest.entries.is_empty()) {
            let mut batch = Vec::with_capacity(remaining.len());
            for rest in &mut *remaining {
                let change = rest.entries.iter().position(|entry| entry.kind == EntryKind::Configuration);
                let entries;
                (entries, rest.entries) = rest.entries.split_at(change.map_or(rest.entries.len(), |index| index + 1));
                let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command).count();
                if rest.result.is_ok() && (commands > 0 || change.is_some()) {
                    rest.responses_due += if rest.needs_responses { commands } else { 0 };
                    batch.push(GroupBatch { entries, result: &mut *rest.result, ..*rest });
                }
            }
            if !batch.is_empty()
                && let Err(failed) = contain(|| apply(&mut batch))
            {
                batch.iter_mut().for_each(|part| part.fail(io::Error::other(failed.reason.clone())));
            }
            for part in batch {
                part.result.iter_mut().for_each(|responses| responses.fill_up(part.responses_due));
            }
        }
    }

    fn apply_batch(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        let writing = self.begin_write();
        self.store.apply(batch)?;
        let positions = batch.iter().filter(|part| part.result.is_ok()).map(|part| (part.group, part.position()));
        writing.note_applied(positions);
        Ok(())
    }

    pub(super) fn begin_write(&self) -> Writing<'_> {
        self.progress.begin_write()
    }

    /// Syncs so that a group's log can be compacted. Many logs become due together, and one sync serves all of them. If the sync is
    /// skipped because others are waiting, the core asks again later.
    pub(crate) fn sync_for(&self, group: GroupId) -> io::Result<()> {
        let mut compactions = lock(&self.compactions);
        if *compactions >= COMPACTIONS_MAX {
            return Ok(());
        }
        *compactions += 1;
        drop(compactions);

        let result = self.sync_if_needed([group]);
        *lock(&self.compactions) -= 1;
        result
    }

    /// Whether automatic compactions sync outside of their lanes. Only a sync in a lane can report a failure.
    pub(crate) fn syncs_in_background(&self) -> bool {
        self.isolation.is_some() && !self.has_failed_in_background.load(Ordering::Relaxed)
    }

    /// Returns whether the caller must submit a job for [`sync_requested`](SharedStore::sync_requested).
    pub(crate) fn request_sync(&self, group: GroupId) -> bool {
        let mut requested = lock(&self.requested);
        requested.insert(group) && requested.len() == 1
    }

    pub(crate) fn sync_requested(&self) {
        let groups = std::mem::take(&mut *lock(&self.requested));
        if contain(|| self.sync_if_needed(groups)).is_err() {
            self.has_failed_in_background.store(true, Ordering::Relaxed);
        }
    }

    fn sync_if_needed(&self, groups: impl IntoIterator<Item = GroupId>) -> io::Result<()> {
        let failure = self.begin_sync();
        let unsynced = self.progress.unsynced();
        let is_needed = failure.is_some() || groups.into_iter().any(|group| unsynced.positions.contains_key(&group));
        drop(unsynced);

        if is_needed { self.sync_with(failure) } else { Ok(()) }
    }

    /// Makes everything durable that the store has written so far.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.sync_with(self.begin_sync())
    }

    /// Waits for the sync in progress, and notes how far the store has written its resident group.
    fn begin_sync(&self) -> MutexGuard<'_, Option<String>> {
        let failure = lock(&self.syncing);

        if let Some((group, position)) = self.resident().zip(self.store.resident_position())
            && self.progress.durable(group) != Some(position)
        {
            let mut unsynced = self.progress.unsynced();
            unsynced.positions.insert(group, position);
            unsynced.is_clean = false;
        }
        failure
    }

    fn sync_with(&self, mut failure: MutexGuard<'_, Option<String>>) -> io::Result<()> {
        if let Some(error) = &*failure {
            return Err(io::Error::other(format!("an fsync of the store has failed, so restart the node: {error}")));
        }

        let mut unsynced = self.progress.unsynced();
        if std::mem::replace(&mut unsynced.is_clean, true) {
            return Ok(());
        }
        let covered = std::mem::take(&mut unsynced.positions);
        drop(unsynced);

        *failure = Some("the store panicked".to_owned());
        let result = self.store.sync();
        *failure = result.as_ref().err().map(io::Error::to_string);
        result?;
        self.progress.set_durable(covered);
        self.durable_version.fetch_add(1, Ordering::Release);
        Ok(())
    }

    /// Deletes a group's data durably.
    pub(crate) fn destroy(&self, group: GroupId) -> io::Result<()> {
        let writing = self.begin_write();
        // The group may be created again, and must not inherit a position.
        self.progress.unsynced().positions.remove(&group);
        let destroyed = self.store.destroy(group);
        drop(writing);
        let synced = self.sync();
        self.progress.forget_durable(group);
        destroyed.and(synced)
    }

    /// Returns the engine of a group whose data is durable up to `base`. No earlier position of the group may await a sync.
    pub(super) fn engine(self: &Arc<Self>, group: GroupId, base: Base) -> Box<dyn Engine> {
        let durable = self.progress.open(group, base.position);
        Box::new(StoreEngine { shared: Arc::clone(self), group, opened: base, durable })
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
            shared.sync()?;
        } else if shared.progress.durable(group).is_some() {
            // The group has lost its data while it was closed. A later sync must not report its old position as durable.
            shared.sync()?;
        }
        Ok(shared.engine(group, base))
    }
}

/// One group of a store.
struct StoreEngine {
    shared: Arc<SharedStore>,
    group: GroupId,
    opened: Base,
    durable: Durable,
}

impl Engine for StoreEngine {
    fn durable(&self) -> io::Result<Option<Base>> {
        let position = *lock(&self.durable);
        if position == self.opened.position {
            return Ok(Some(self.opened.clone()));
        }

        // The members are needed only when the replica opens.
        Ok(Some(Base { position, ..Base::initial(Arc::clone(&self.shared.no_members)) }))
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
        self.shared.destroy(self.group)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Offer, Snapshot};
    use raftyard_raft::{Entry, LogPosition};

    /// Sorts its batch by group, and responds to each command with its data.
    struct Sorting;

    impl Store for Sorting {
        fn open(&self, _: GroupId) -> io::Result<LogPosition> {
            Ok(LogPosition::default())
        }

        fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
            batch.sort_by_key(GroupBatch::group);
            for part in batch {
                for command in part.commands() {
                    assert_ne!(command.data, "panic");
                    if command.data == "fail" {
                        return Err(io::Error::other("the disk has failed"));
                    }
                    part.respond(command.data.clone());
                }
            }
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }

        fn snapshot(&self, _: GroupId) -> io::Result<Option<Snapshot>> {
            Ok(None)
        }

        fn offer(&self, _: GroupId, _: &[u8]) -> io::Result<Offer> {
            Ok(Offer::Reject)
        }

        fn destroy(&self, _: GroupId) -> io::Result<()> {
            Ok(())
        }
    }

    /// Applies a command to group 2, and two entries to group 1. Returns each group's number of responses, unless it has failed.
    fn apply(first: EntryKind, second: &'static str) -> Vec<Option<usize>> {
        let entry =
            |index, kind, data: &'static str| Entry { term: Term(1), index: LogIndex(index), kind, data: data.into() };
        let (short, long) =
            ([entry(1, EntryKind::Command, "")], [entry(1, first, ""), entry(2, EntryKind::Command, second)]);
        let mut results = [(); 2].map(|()| Ok(Responses::default()));
        let [two, one] = &mut results;
        let mut parts = [GroupBatch::new(GroupId(2), &short, true, two), GroupBatch::new(GroupId(1), &long, true, one)];
        SharedStore::new(Arc::new(Sorting)).apply(&mut parts);
        results.iter().map(|result| result.as_ref().ok().map(Responses::len)).collect()
    }

    #[test]
    fn a_store_may_reorder_its_batch() {
        assert_eq!(apply(EntryKind::Command, ""), [Some(1), Some(2)]);
    }

    #[test]
    fn a_failure_stops_only_the_groups_of_its_call() {
        for command in ["fail", "panic"] {
            assert_eq!(apply(EntryKind::Configuration, command), [Some(1), None]);
            assert_eq!(apply(EntryKind::Command, command), [None, None]);
        }
    }
}
