//! The partitions and the catalog replica of this node. [`Local`] implements Raftyard's `Store` on top of the application's
//! [`PartitionStore`], and keeps a copy of the records in memory.
//!
//! The ranges of the local partitions never overlap, and the store contains no data outside of them. Every write goes through a
//! [`Transaction`], which keeps these two invariants atomically.

mod activity;
mod apply;
mod aux_state;
mod captures;
mod catalog_replica;
mod children;
mod deltas;
#[cfg(test)]
mod fixtures;
mod gate;
mod imports;
mod integrity;
mod marks;
mod metadata;
mod metered_sink;
mod monitor;
mod positions;
mod reads;
mod records;
mod samples;
#[cfg(feature = "simulation")]
pub(crate) mod simulation;
mod snapshots;
mod syncs;
mod table;
mod transaction;
mod writer;

pub(crate) use activity::Activities;
pub(crate) use captures::{Digest, Fingerprint, SnapshotHasher};
pub(crate) use imports::ImportSink;
pub(crate) use integrity::Symptom;
pub(crate) use metadata::NodeMetadata;
pub(crate) use records::{Loaded, load as load_records};
pub(crate) use samples::Samples;
pub(crate) use table::{Hosted, Table};
pub(crate) use transaction::Transaction;

use crate::catalog::{CATALOG, Catalog, Head, Manifest};
use crate::codec::encode;
use crate::error::Rejection;
use crate::events::PartitionEvent;
use crate::identity::ClusterId;
use crate::lock::lock;
use crate::names::NameTexts;
use crate::pacing::Pacer;
use crate::partition::{Command, Members, PAGE_BYTES_MAX, Phase, Reply};
use crate::routes::Routes;
use crate::store::PartitionStore;
use aux_state::AuxStates;
use bytes::Bytes;
use captures::Captures;
use catalog_replica::CatalogReplica;
use gate::{Gate, Permit, Scope};
use integrity::Integrity;
use monitor::{Monitor, Work};
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::machine::Checksum;
use raftyard_node::service::{Affiliation, ConcurrentReads, Conflict, Credentials, Gauge, Isolation};
use raftyard_node::store::{GroupBatch, Offer, Snapshot, Store};
use raftyard_node::{Configuration, GroupId, NodeId};
use raftyard_raft::Entry;
use samples::Sampler;
use snapshots::Reservations;
use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;
use syncs::Syncs;
use writer::Writer;

/// The number of entries that a recovery applies in one write.
const REPLAY_BATCH: usize = 256;

pub(crate) struct Local {
    own: NodeId,
    store: Box<dyn PartitionStore>,
    /// Whether the routes eventually include every partition.
    has_catalog: bool,
    writer: Writer,
    table: Mutex<Table>,
    catalog: CatalogReplica,
    reservations: Mutex<Reservations>,
    activities: Mutex<Activities>,
    routes: Mutex<Routes>,
    /// The newest manifest that this node has seen. The cluster has committed it, but the store may not have it yet.
    manifest: Mutex<Option<Arc<Manifest>>>,
    /// The credentials for the handshakes. Only a `Cluster` has them.
    affiliation: OnceLock<Arc<Affiliation>>,
    captures: Captures,
    integrity: Integrity,
    /// Whether the manifest shows a restore in progress. Every request checks this.
    is_restoring: AtomicBool,
    is_withdrawing: AtomicBool,
    monitor: Monitor,
    pacer: Mutex<Pacer>,
    long_writes: Gate,
    sampler: Sampler,
    syncs: Syncs,
    /// Whether a write has completed since the last fsync started.
    has_unsynced: AtomicBool,
    /// Maximum size of the pairs in a page that this node serves.
    page_bytes_max: AtomicUsize,
    this: Weak<Local>,
}

pub(crate) struct Remembered {
    /// The catalog's head as this node has last seen it.
    pub(crate) seen_head: Option<Head>,
    pub(crate) seen_names: NameTexts,
    pub(crate) metadata: NodeMetadata,
    pub(crate) is_recovered: bool,
}

impl Local {
    /// Reads the records. Also returns the node's stored information about its cluster.
    pub(crate) fn load(
        own: NodeId,
        has_catalog: bool,
        store: Box<dyn PartitionStore>,
    ) -> io::Result<(Arc<Local>, Remembered)> {
        let loaded = records::load(store.records()?)?;
        if loaded.is_replayed {
            return Err(io::Error::other("a recovery of this store was interrupted; call apply_with_log again"));
        }
        Local::new(own, has_catalog, store, loaded)
    }

    pub(crate) fn load_for_replay(own: NodeId, store: Box<dyn PartitionStore>) -> io::Result<(Arc<Local>, Remembered)> {
        let loaded = records::load(store.records()?)?;
        Local::new(own, true, store, loaded)
    }

    fn new(
        own: NodeId,
        has_catalog: bool,
        store: Box<dyn PartitionStore>,
        loaded: Loaded,
    ) -> io::Result<(Arc<Local>, Remembered)> {
        if let Some(owner) = loaded.owner.filter(|owner| *owner != own) {
            let remedy = match loaded.recovery {
                Some(_) => "after a recovery, start the node with its new id and an empty log directory",
                None => "use this node's own store, or apply the recovery plan if this is the node's new id",
            };
            return Err(io::Error::other(format!(
                "the store belongs to node {owner}, but this is node {own}; {remedy}"
            )));
        }
        let mut routes = Routes::default();
        loaded.table.values().for_each(|hosted| routes.learn_record(&hosted.record));
        let local = Arc::new_cyclic(|this| Local {
            own,
            writer: Writer::new(
                AuxStates::new(loaded.aux_states),
                loaded.deltas,
                loaded.owner.is_some(),
                store.accepts_concurrent_batches(),
            ),
            store,
            has_catalog,
            table: Mutex::new(loaded.table),
            catalog: CatalogReplica::new(loaded.catalog),
            reservations: Mutex::default(),
            activities: Mutex::default(),
            routes: Mutex::new(routes),
            manifest: Mutex::new(loaded.metadata.manifest.clone()),
            affiliation: OnceLock::new(),
            captures: Captures::default(),
            integrity: Integrity::new(loaded.marks),
            is_restoring: AtomicBool::new(loaded.metadata.manifest.as_deref().is_some_and(Manifest::is_restoring)),
            is_withdrawing: AtomicBool::new(false),
            monitor: Monitor::default(),
            pacer: Mutex::default(),
            long_writes: Gate::default(),
            sampler: Sampler::default(),
            syncs: Syncs::default(),
            has_unsynced: AtomicBool::new(false),
            page_bytes_max: AtomicUsize::new(PAGE_BYTES_MAX),
            this: Weak::clone(this),
        });
        if loaded.metadata.promised.has_integrity_format() {
            local.integrity.start_storing_copies();
        }
        if let Some(manifest) = &loaded.metadata.manifest {
            local.integrity.follow_manifest(manifest);
        }

        let is_recovered = loaded.recovery.is_some();
        Ok((
            local,
            Remembered {
                seen_head: loaded.seen_head,
                seen_names: loaded.seen_names,
                metadata: loaded.metadata,
                is_recovered,
            },
        ))
    }

    pub(crate) const fn node_id(&self) -> NodeId {
        self.own
    }

    pub(crate) fn store(&self) -> &dyn PartitionStore {
        &*self.store
    }

    pub(crate) const fn has_catalog(&self) -> bool {
        self.has_catalog
    }

    pub(crate) const fn captures(&self) -> &Captures {
        &self.captures
    }

    pub(crate) const fn integrity(&self) -> &Integrity {
        &self.integrity
    }

    pub(crate) const fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    pub(crate) const fn sampler(&self) -> &Sampler {
        &self.sampler
    }

    pub(crate) fn pacer(&self) -> MutexGuard<'_, Pacer> {
        lock(&self.pacer)
    }

    /// Returns the result of a call, and the time that it has taken.
    fn timed<T>(&self, call: impl FnOnce() -> T) -> (T, Duration) {
        let started = self.monitor.now();
        let result = call();
        (result, self.monitor.now().saturating_sub(started))
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, Table> {
        lock(&self.table)
    }

    pub(crate) fn catalog(&self) -> MutexGuard<'_, Option<Catalog>> {
        self.catalog.state()
    }

    pub(crate) fn activities(&self) -> MutexGuard<'_, Activities> {
        lock(&self.activities)
    }

    pub(crate) fn routes(&self) -> MutexGuard<'_, Routes> {
        lock(&self.routes)
    }

    pub(crate) fn manifest(&self) -> Option<Arc<Manifest>> {
        lock(&self.manifest).clone()
    }

    /// Adopts a manifest from the catalog, and rejects the nodes that it excludes from now on.
    pub(crate) fn set_manifest(&self, manifest: Arc<Manifest>) {
        if let Some(affiliation) = self.affiliation.get() {
            let (identity, version_min) = (manifest.identity.get(), manifest.versions.application);
            affiliation.set_credentials(Credentials { identity, version_min, ..affiliation.credentials() });
        }
        self.is_restoring.store(manifest.is_restoring(), Ordering::Relaxed);
        self.integrity.follow_manifest(&manifest);
        let old = lock(&self.manifest).replace(Arc::clone(&manifest));

        // The marked replicas may now have something to report.
        if old.is_none_or(|old| old.versions != manifest.versions || old.differing != manifest.differing) {
            let listed = manifest.differing.iter().map(|(group, _)| *group);
            for group in listed.chain(self.marked_partitions()) {
                self.activities().wake(group);
            }
        }
    }

    /// Whether all nodes understand the commands that compare and quarantine replicas.
    pub(crate) fn has_integrity_format(&self) -> bool {
        lock(&self.manifest).as_deref().is_some_and(Manifest::has_integrity_format)
    }

    /// Whether the node has promised a higher application version than it runs. It opens no partition meanwhile.
    pub(crate) fn is_withdrawing(&self) -> bool {
        self.is_withdrawing.load(Ordering::SeqCst)
    }

    pub(crate) fn set_withdrawing(&self, is_withdrawing: bool) {
        self.is_withdrawing.store(is_withdrawing, Ordering::SeqCst);
    }

    pub(crate) fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::Relaxed)
    }

    /// The identity from the manifest, the log directory or the settings.
    pub(crate) fn identity(&self) -> Option<ClusterId> {
        ClusterId::new(self.affiliation.get()?.credentials().identity)
    }

    /// Sets the credentials for the handshakes. Call this before the node starts.
    pub(crate) fn set_credentials(&self, credentials: Credentials) {
        self.affiliation.get_or_init(Arc::default).set_credentials(credentials);
    }

    /// Keeps the pages of scans small enough to forward them. Half of a reply is left for a boundary and the headers.
    pub(crate) fn limit_pages(&self, entry_bytes_max: usize) {
        self.page_bytes_max.fetch_min(entry_bytes_max / 2, Ordering::Relaxed);
    }

    /// The peers whose handshakes with this node have failed.
    pub(crate) fn conflicts(&self) -> BTreeMap<NodeId, Conflict> {
        self.affiliation.get().map(|affiliation| affiliation.conflicts()).unwrap_or_default()
    }

    pub(crate) fn is_store_new(&self) -> bool {
        self.writer.is_store_new()
    }

    pub(crate) fn has_unsynced(&self) -> bool {
        self.has_unsynced.load(Ordering::SeqCst)
    }

    pub(crate) fn hosted(&self, group: GroupId) -> Option<Hosted> {
        self.table().get(group).cloned()
    }

    /// The position and the members of a partition or of the catalog, if this node has its data.
    pub(crate) fn state_of(&self, group: GroupId) -> Option<(LogPosition, Members)> {
        if group == CATALOG {
            return self.catalog().as_ref().map(|catalog| (catalog.position, catalog.head.members.clone()));
        }
        self.table().get(group).map(|hosted| (hosted.position, hosted.record.members.clone()))
    }

    /// Runs `work` outside of the apply threads, and turns a panic of the store into an error.
    pub(crate) fn catch_panic<T>(&self, work: impl FnOnce(&Local) -> io::Result<T>) -> io::Result<T> {
        catch_unwind(AssertUnwindSafe(|| work(self))).unwrap_or_else(|_| Err(io::Error::other("the store panicked")))
    }

    /// Runs `change` as one atomic write that excludes all others. A healthy node that serves must not do this.
    pub(crate) fn write<T>(&self, change: impl FnOnce(&mut Transaction<'_>) -> io::Result<T>) -> io::Result<T> {
        self.write_in(&|| Scope::Node, change)
    }

    /// Runs `change` as one atomic write to a group's records and keys. The node's own records belong to [`CATALOG`].
    pub(crate) fn write_group<T>(
        &self,
        group: GroupId,
        change: impl FnOnce(&mut Transaction<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        self.write_in(&|| Scope::of(&self.table(), vec![group], None), change)
    }

    /// Takes a view of a partition while no write can change it. `take` must change nothing.
    fn view_group<T>(&self, group: GroupId, take: impl FnOnce(&mut Transaction<'_>) -> io::Result<T>) -> io::Result<T> {
        self.write_group(group, |transaction| {
            transaction.is_read_only = true;
            take(transaction)
        })
    }

    /// Runs a write that may delete a group.
    ///
    /// A full or corrupt store may accept only the batches that clear a range, and thus reject the separate write of
    /// shared records. The second attempt excludes all other writes, so that its only batch can include those records.
    fn remove_group(&self, group: GroupId, remove: impl Fn(&mut Transaction<'_>) -> io::Result<()>) -> io::Result<()> {
        let _turn = self.wait_for_long_write();

        match self.write_group(group, &remove) {
            Err(_) if self.writer.accepts_concurrent_batches() => self.write(remove),
            result => result,
        }
    }

    /// If writes cannot overlap, installations and removals take turns, so that a batch waits for only one of them.
    fn wait_for_long_write(&self) -> Option<Permit<'_>> {
        (!self.writer.accepts_concurrent_batches()).then(|| self.long_writes.enter(Scope::Node))
    }

    fn write_in<T>(
        &self,
        scope: &dyn Fn() -> Scope,
        change: impl FnOnce(&mut Transaction<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        let write = || {
            let mut transaction = Transaction::begin(self, Work::Transaction, scope)?;
            let result = change(&mut transaction)?;
            transaction.end().map(|()| result)
        };
        write().inspect_err(|error| self.monitor.note_error(error))
    }

    /// Writes a record that the store already has, to find out whether the store accepts writes again.
    pub(crate) fn probe(&self) -> io::Result<()> {
        self.write_group(CATALOG, |transaction| {
            transaction.timer.set_size(0, 0);
            transaction.rewrite_owner();
            Ok(())
        })
    }

    /// Waits until the catalog's replica has applied commands, which [`store_catalog`](Local::store_catalog) must
    /// write.
    pub(crate) async fn catalog_applied(&self) {
        self.catalog.applied().await;
    }

    /// Writes the changes of the catalog's replica to the store. This blocks.
    pub(crate) fn store_catalog(&self) -> io::Result<()> {
        if !self.catalog.has_unstored() {
            return Ok(());
        }

        self.write_group(CATALOG, |transaction| {
            transaction.store_catalog();
            Ok(())
        })
    }

    /// Makes a durable write before the node starts. The next transaction reads the records again, because it runs when the node has
    /// locked its directory. Until then, a node that is stopping in the background may still apply commands to the same store.
    pub(crate) fn prepare(&self, bootstrap: impl FnOnce(&mut Transaction<'_>)) -> io::Result<()> {
        self.write(|transaction| {
            bootstrap(transaction);
            Ok(())
        })?;
        self.writer.invalidate();
        self.sync()
    }

    /// Applies the writes among a stopped partition's entries, for a recovery.
    pub(crate) fn replay(&self, group: GroupId, entries: &[Entry]) -> io::Result<()> {
        entries
            .chunks(REPLAY_BATCH)
            .try_for_each(|batch| self.write(|transaction| apply::replay(transaction, group, batch)))
    }

    /// Returns the serving partitions that have sessions, each with its current epoch.
    ///
    /// No other partition can end an epoch, and the attempt would make a whole batch wait for an import's installation.
    pub(crate) fn session_epochs(&self) -> Vec<(GroupId, u64)> {
        let mut epochs = self.writer.aux_states().epochs();
        epochs.retain(|(group, _)| self.hosted(*group).is_some_and(|hosted| hosted.record.is_serving()));
        epochs
    }

    /// Returns the epoch of a local replica's sessions, unless a batch is using them. This never waits for the store.
    pub(crate) fn session_epoch(&self, group: GroupId) -> Option<u64> {
        self.writer.aux_states().epoch(group)
    }

    /// Changes the node's own records or makes the first write to a store, and then fsyncs the store.
    pub(crate) fn write_durably(&self, change: impl FnOnce(&mut Transaction<'_>) -> io::Result<()>) -> io::Result<()> {
        self.write_group(CATALOG, change)?;
        self.sync()
    }

    /// Deletes the data of a group whose replica does not run, unless a merge may still need it.
    pub(crate) fn forget(&self, group: GroupId) -> io::Result<()> {
        self.remove_group(group, |transaction| {
            let is_pinned = self.table().is_pinned(group);
            if is_pinned { Ok(()) } else { transaction.delete(group) }
        })?;
        self.sync()
    }

    /// The nodes whose replica has differed in a comparison before format 3.
    pub(crate) fn differing_nodes(&self, group: GroupId, members: &Configuration) -> Vec<NodeId> {
        self.manifest().map(|manifest| manifest.differing_nodes(group, members)).unwrap_or_default()
    }
}

impl Store for Local {
    fn open(&self, group: GroupId) -> io::Result<LogPosition> {
        if group != CATALOG && self.is_withdrawing() {
            return Err(io::Error::other("the node waits for the catalog to confirm its lower application_version"));
        }
        if group == CATALOG && self.catalog.has_panicked() {
            self.writer.invalidate();
        }

        // Beginning a transaction reloads the records at the start, and after a failed write.
        self.write_group(group, |transaction| {
            if group == CATALOG {
                // The caller treats the returned position as durable after its next fsync.
                transaction.store_catalog();
            }

            let position = self.state_of(group).map(|(position, _)| position);
            self.activities().note_opened(group, position.is_some());
            Ok(position.unwrap_or_default())
        })
    }

    fn members(&self, group: GroupId) -> io::Result<Option<(Configuration, LogIndex)>> {
        Ok(self.state_of(group).map(|(_, members)| (Configuration::clone(&members.configuration), members.index)))
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        apply::apply(self, batch).inspect_err(|error| self.monitor.note_error(error))
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.writer.accepts_concurrent_batches()
    }

    fn sync(&self) -> io::Result<()> {
        let result = self.syncs.run(|| {
            self.has_unsynced.store(false, Ordering::SeqCst);
            let _timer = self.monitor.time(Work::Sync);
            self.store.sync()
        });
        result.inspect_err(|_| self.syncs.failure().iter().for_each(|error| self.monitor.note_failed_sync(error)))
    }

    fn read(&self, group: GroupId, query: &Bytes) -> io::Result<Bytes> {
        reads::read(self, group, query).map(|reply| encode(&reply))
    }

    fn concurrent_reads(&self) -> Option<ConcurrentReads> {
        self.store.accepts_concurrent_reads().then(reads::concurrent_reads)
    }

    fn isolation(&self) -> Option<Isolation> {
        Some(Isolation {
            is_long_command: |command| !Command::is_write(command),
            is_long_query: reads::is_long,
            resident: self.has_catalog.then_some(CATALOG),
        })
    }

    fn resident_position(&self) -> Option<LogPosition> {
        self.catalog.stored_position()
    }

    fn snapshot(&self, group: GroupId) -> io::Result<Option<Snapshot>> {
        if group == CATALOG {
            return Ok(self.catalog().as_ref().map(snapshots::of_catalog));
        }
        self.view_group(group, |transaction| snapshots::take(transaction, group))
    }

    fn offer(&self, group: GroupId, header: &[u8]) -> io::Result<Offer> {
        snapshots::offer(&self.this.upgrade().expect("the caller holds a reference"), group, header)
    }

    fn destroy(&self, group: GroupId) -> io::Result<()> {
        self.remove_group(group, |transaction| {
            self.activities().note_destroyed(group);
            // A merged source keeps its record until the removal is durable, so that a restart repeats the removal.
            let is_merged = self.hosted(group).is_some_and(|hosted| hosted.record.phase == Phase::Merged);
            if is_merged || self.table().is_pinned(group) {
                transaction.detach(group);
                return Ok(());
            }
            transaction.delete(group)
        })
    }

    fn checksum(&self, group: GroupId) -> io::Result<Option<Checksum>> {
        if group == CATALOG {
            return Ok(None);
        }
        let local = self.this.upgrade().expect("the caller holds a reference");

        self.view_group(group, |transaction| {
            // The target of a merge may already be writing to the keys of a source that it has absorbed.
            let hosted = transaction.get(group).filter(|hosted| hosted.record.phase != Phase::Merged);
            let hosted = hosted.filter(|hosted| !hosted.record.has_uncommitted_data());
            let Some(Hosted { record, .. }) = hosted.filter(|hosted| !self.mark_of(&hosted.record).is_faulty()) else {
                return Ok(None);
            };

            let checksum = self.monitor.time_bulk(|| self.store.checksum(&record.descriptor.range));
            let note = move |error: &_| local.note_store_error(&record.descriptor, error, Some(Symptom::Checksum));
            let checksum = checksum.inspect_err(&note)?;
            Ok(checksum.map(|mut checksum| Checksum::in_steps(move || checksum.step().inspect_err(&note))))
        })
    }

    fn on_leader_change(&self, group: GroupId, leader: Option<NodeId>) {
        self.routes().set_leader(group, leader);
        self.activities().note_leader(group, leader.is_some(), leader == Some(self.own));
        self.sampler.restart(group, false);
        if group != CATALOG {
            self.store.on_event(&PartitionEvent::LeaderChanged { partition: group, leader });
        }
    }

    fn gauge(&self) -> Option<Arc<Gauge>> {
        self.has_catalog.then(|| Arc::clone(self.monitor.gauge()))
    }

    fn affiliation(&self) -> Option<Arc<Affiliation>> {
        self.affiliation.get().cloned()
    }
}

fn no_record(group: GroupId) -> io::Error {
    io::Error::other(format!(
        "group {group} is not a partition on this node, or its records are missing from the store"
    ))
}

/// Another replica may understand the command, so skipping it would make the replicas differ.
fn unknown_command(group: GroupId, position: LogPosition) -> io::Error {
    io::Error::other(format!(
        "group {group} has a command at index {} that this release cannot decode; upgrade this node",
        position.index
    ))
}

fn invalid_request() -> Reply {
    Reply::Rejected(Rejection::Invalid(
        "the request is invalid; send requests through Cluster or PartitionedNode".to_owned(),
    ))
}
