//! The views through which the background work reaches this node's replicas. A view must not hand out [`Local`].

use super::captures::Captures;
use super::loads::Loads;
use super::monitor::Monitor;
use super::pacing::Pacer;
use super::samples::Sampler;
use super::table::Partitions;
use super::{Activities, DataEpoch, Digest, Hosted, Local, Symptom, Table, Trails, Transaction};
use crate::catalog::{CATALOG, Catalog, Manifest};
use crate::context::NodeContext;
use crate::erased::OrderedMap;
use crate::lock::Snapshot;
use crate::partition::{Attempt, Import, Members, Phase, Record};
use crate::quarantine::{Mark, QuarantineReason, QuarantinedReplica};
use crate::range::{Descriptor, KeyRange};
use crate::routes::LockedRoutes;
use crate::store::PartitionStore;
use crate::vitals::Space;
use bytes::Bytes;
use raftyard_node::entries::LogPosition;
use raftyard_node::store::Store;
use raftyard_node::{Configuration, GroupId, NodeId};
use raftyard_raft::Entry;
use std::ops::Deref;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};
use std::{fmt, io};

/// Maximum number of poll intervals for which a step of background work waits.
const PACED_PAUSE_INTERVALS: u32 = 2;

/// The state in memory of this node's replicas: their records, their activity, and the routes. It never calls the store.
#[derive(Clone)]
pub(crate) struct LocalGroups {
    pub(super) local: Arc<Local>,
}

impl LocalGroups {
    pub(crate) fn new(local: &Arc<Local>) -> LocalGroups {
        LocalGroups { local: Arc::clone(local) }
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.local.node_id()
    }

    pub(crate) fn hosted(&self, group: GroupId) -> Option<Hosted> {
        self.local.hosted(group)
    }

    pub(crate) fn importing(&self, group: GroupId, import: Import) -> Option<Hosted> {
        self.local.importing(group, import)
    }

    pub(crate) fn state_of(&self, group: GroupId) -> Option<(LogPosition, Members)> {
        self.local.state_of(group)
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn table(&self) -> impl Deref<Target = Table> {
        self.local.table()
    }

    pub(crate) fn partitions(&self) -> Snapshot<Partitions> {
        self.local.partitions()
    }

    pub(crate) fn catalog(&self) -> MutexGuard<'_, Option<Catalog>> {
        self.local.catalog()
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn routes(&self) -> LockedRoutes<'_> {
        self.local.routes()
    }

    pub(crate) fn activities(&self) -> MutexGuard<'_, Activities> {
        self.local.activities()
    }

    pub(crate) fn loads(&self) -> &Loads {
        self.local.loads()
    }

    pub(crate) fn manifest(&self) -> Option<Arc<Manifest>> {
        self.local.manifest()
    }

    /// Whether all members of the partitions can take part in a comparison.
    pub(crate) fn can_compare(&self) -> bool {
        self.local.is_established() || !self.local.has_catalog()
    }

    pub(crate) fn is_established(&self) -> bool {
        self.local.is_established()
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.local.is_restoring()
    }

    pub(crate) fn has_checked_commands(&self) -> bool {
        self.local.has_checked_commands()
    }

    pub(crate) fn may_remove(&self, group: GroupId) -> bool {
        self.local.may_remove(group)
    }

    pub(crate) fn sampler(&self) -> &Sampler {
        &self.local.sampler
    }

    /// Whether the node may run a replica of `group` now.
    pub(crate) fn may_run(&self, group: GroupId) -> bool {
        !self.local.is_suspended() && (group == CATALOG || !self.local.is_withdrawing())
    }
}

/// The marks, the failures and the trails of this node's replicas.
#[derive(Clone)]
pub(crate) struct ReplicaIntegrity {
    pub(super) local: Arc<Local>,
}

impl ReplicaIntegrity {
    pub(crate) fn new(local: &Arc<Local>) -> ReplicaIntegrity {
        ReplicaIntegrity { local: Arc::clone(local) }
    }

    pub(crate) fn mark_of(&self, record: &Record) -> Mark {
        self.local.mark_of(record)
    }

    pub(crate) fn is_quarantined(&self, record: &Record) -> bool {
        self.local.is_quarantined(record)
    }

    pub(crate) fn quarantined_partitions(&self) -> Vec<(Descriptor, QuarantinedReplica)> {
        self.local.quarantined_partitions()
    }

    pub(crate) fn differing_nodes(&self, group: GroupId, members: &Configuration) -> Vec<NodeId> {
        self.local.differing_nodes(group, members)
    }

    pub(crate) fn quarantine(&self, range: &KeyRange, reason: QuarantineReason, error: &dyn fmt::Display) {
        self.local.quarantine(range, reason, error);
    }

    pub(crate) fn end_quarantine(&self, range: &KeyRange) {
        self.local.end_quarantine(range);
    }

    pub(crate) fn epoch(&self) -> DataEpoch {
        self.local.integrity.epoch()
    }

    /// Handles the error of a call that has started to read a partition's data in `epoch`.
    pub(crate) fn note_view_error(&self, epoch: DataEpoch, partition: &Descriptor, error: &io::Error) {
        self.local.note_view_error(epoch, partition, error, None);
    }

    pub(crate) fn has_known_damage(&self) -> io::Result<bool> {
        self.local.has_known_damage()
    }

    pub(crate) fn take_symptoms(&self) -> OrderedMap<GroupId, Symptom> {
        self.local.integrity.take_symptoms()
    }

    /// Waits until a quarantine has started or ended, so that the marks should be fsynced.
    pub(crate) async fn changed(&self) {
        self.local.integrity.changed().await;
    }

    pub(crate) fn trails(&self) -> &Trails {
        &self.local.trails
    }
}

/// Calls the store on other threads, and shows how the store performs.
#[derive(Clone)]
pub(crate) struct Storage {
    local: Arc<Local>,
    context: NodeContext,
}

impl Storage {
    pub(crate) fn new(local: &Arc<Local>, context: &NodeContext) -> Storage {
        Storage { local: Arc::clone(local), context: context.clone() }
    }

    pub(crate) const fn context(&self) -> &NodeContext {
        &self.context
    }

    /// Calls the store on a thread that may block.
    pub(crate) fn unblock<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BlockingStore) -> io::Result<T> + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        let store = BlockingStore { local: Arc::clone(&self.local) };
        self.context.unblock(move || work(&store))
    }

    /// Runs one short step of background work, such as reading a chunk of a backup, when the pacer allows it.
    pub(crate) async fn unblock_paced<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BlockingStore) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let context = &self.context;
        let pause = self.pacer().pause(context.now());
        if !pause.is_zero() {
            context.sleep(pause).await;
        }

        let environment = Arc::clone(context.environment());
        let pause_max = context.poll_interval() * PACED_PAUSE_INTERVALS;
        let step = move |store: &BlockingStore| {
            let started = environment.now();
            let result = work(store);
            store.local.pacer().note_step(started, environment.now(), pause_max);
            result
        };
        self.unblock(step).await
    }

    /// Only for the methods of the store that do not block.
    pub(crate) fn store(&self) -> &dyn PartitionStore {
        self.local.store()
    }

    pub(crate) fn pacer(&self) -> MutexGuard<'_, Pacer> {
        self.local.pacer()
    }

    pub(crate) fn captures(&self) -> &Captures {
        self.local.captures()
    }

    pub(crate) fn monitor(&self) -> &Monitor {
        &self.local.monitor
    }

    pub(crate) fn has_unsynced(&self) -> bool {
        self.local.has_unsynced.load(Ordering::SeqCst)
    }

    /// Waits until the catalog's replica has applied commands, which [`store_catalog`](BlockingStore::store_catalog) must
    /// write.
    pub(crate) async fn catalog_applied(&self) {
        self.local.catalog.applied().await;
    }
}

/// The calls that wait for the store. Only [`Storage`] creates this, on a thread that may block.
pub(crate) struct BlockingStore {
    pub(super) local: Arc<Local>,
}

impl BlockingStore {
    pub(crate) fn store(&self) -> &dyn PartitionStore {
        self.local.store()
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.local.sync()
    }

    pub(crate) fn sync_with_marks(&self) -> io::Result<()> {
        self.local.sync_with_marks()
    }

    pub(crate) fn quarantine_known_damage(&self) -> io::Result<()> {
        self.local.quarantine_known_damage()
    }

    pub(crate) fn probe(&self) -> io::Result<()> {
        self.local.probe()
    }

    pub(crate) fn store_catalog(&self) -> io::Result<()> {
        self.local.store_catalog()
    }

    pub(crate) fn trim_journal(&self) -> io::Result<()> {
        self.local.trim_journal()
    }

    pub(crate) fn session_epochs(&self) -> Vec<(GroupId, u64)> {
        self.local.session_epochs()
    }

    pub(crate) fn forget(&self, group: GroupId) -> io::Result<()> {
        self.local.forget(group)
    }

    pub(crate) fn replay_ended(&self, group: GroupId, entries: &[Entry]) -> io::Result<()> {
        self.local.replay_ended(group, entries)
    }

    pub(crate) fn create_successors(&self, source: Option<&Descriptor>, successors: &[Record]) -> io::Result<()> {
        self.local.create_successors(source, successors)
    }

    pub(crate) fn monitor(&self) -> &Monitor {
        &self.local.monitor
    }

    pub(crate) fn write_durably(&self, change: impl FnOnce(&mut Transaction<'_>) -> io::Result<()>) -> io::Result<()> {
        self.local.write_durably(change)
    }

    /// Waits for the writes to a group that are in progress.
    pub(crate) fn wait_for_writes(&self, group: GroupId) -> io::Result<()> {
        self.local.write_group(group, |_| Ok(()))
    }

    /// Fsyncs the store if the source of a merge is frozen and pinned here. Returns whether it is.
    pub(crate) fn sync_frozen_source(&self, attempt: Attempt) -> io::Result<bool> {
        let local = &*self.local;
        let is_frozen =
            || local.hosted(attempt.source).is_some_and(|source| source.record.phase == Phase::Frozen(attempt));

        // The transaction waits for a deletion that has checked the pin before it existed.
        let is_pinned =
            local.write_group(attempt.source, |_| Ok(is_frozen() && local.table().is_pinned(attempt.source)))?;
        if is_pinned { local.sync().map(|()| true) } else { Ok(false) }
    }

    pub(crate) fn space(&self) -> io::Result<Option<Space>> {
        self.local.space()
    }

    /// Closes all snapshots and checksums of the store, and returns their number.
    pub(crate) fn close_views(&self) -> usize {
        self.local.monitor.time_bulk(|| self.local.outgoing.close_all() + self.local.captures.close_all())
    }

    /// See [`Captures::read`].
    pub(crate) fn read_capture(&self, id: u64, number: u64, bytes_max: usize) -> io::Result<Option<Bytes>> {
        self.local.captures.read(&self.local, id, number, bytes_max)
    }

    /// See [`Captures::hash`].
    pub(crate) fn hash_capture(&self, id: u64, is_probe: bool) -> Option<Digest> {
        self.local.captures.hash(&self.local, id, is_probe)
    }

    pub(crate) fn captures(&self) -> &Captures {
        self.local.captures()
    }
}
