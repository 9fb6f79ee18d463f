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
mod command_rules;
mod deltas;
#[cfg(test)]
mod fixtures;
mod gate;
mod imports;
mod integrity;
mod journal;
mod loads;
mod manifest;
mod marks;
mod metadata;
mod metered_sink;
mod monitor;
mod node_store;
mod outgoing;
mod owners;
pub(crate) mod pacing;
mod positions;
mod reads;
mod records;
mod reservations;
mod samples;
#[cfg(feature = "simulation")]
pub(crate) mod simulation;
mod snapshots;
mod standing;
mod succession;
mod syncs;
mod table;
mod trails;
mod transaction;
mod views;
mod writer;
mod writes;

pub(crate) use activity::Activities;
pub(crate) use captures::{Digest, Fingerprint, SnapshotHasher};
pub(crate) use imports::ImportSink;
pub(crate) use integrity::{DataEpoch, Symptom};
pub(crate) use metadata::NodeMetadata;
pub(crate) use monitor::StoreTotals;
pub(crate) use reads::ShortQuery;
pub(crate) use records::{Key as RecordKey, Loaded, load as load_records, stored_owner};
pub(crate) use samples::Samples;
pub(crate) use table::{Hosted, Row, Table};
pub(crate) use trails::{Excerpts, Trails};
pub(crate) use transaction::Transaction;
pub(crate) use views::{BlockingStore, LocalGroups, ReplicaIntegrity, Storage};

use crate::addresses::names::NameTexts;
use crate::catalog::{CATALOG, Catalog, Genesis, Head, Manifest};
use crate::context::catch_panic;
use crate::error::Rejection;
use crate::local::pacing::Pacer;
use crate::lock::{Published, Snapshot, lock};
use crate::partition::{Members, PAGE_BYTES_MAX, Reply};
use crate::routes::{LockedRoutes, Route, Routes, SharedRoutes};
use crate::store::PartitionStore;
use crate::vitals::Space;
use aux_state::AuxStates;
use captures::Captures;
use catalog_replica::CatalogReplica;
use command_rules::CommandRules;
use gate::Gate;
use integrity::Integrity;
use loads::Loads;
use monitor::Monitor;
use outgoing::OutgoingSnapshots;
use raftyard_node::entries::LogPosition;
use raftyard_node::service::Affiliation;
use raftyard_node::{GroupId, NodeId};
use reservations::Reservations;
use samples::Sampler;
use std::io;
use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use syncs::Syncs;
use table::{Partitions, SharedTable};
use writer::Writer;

pub(crate) struct Local {
    own: NodeId,
    store: Box<dyn PartitionStore>,
    /// Whether the routes eventually include every partition.
    has_catalog: bool,
    writer: Writer,
    table: SharedTable,
    catalog: CatalogReplica,
    reservations: Mutex<Reservations>,
    activities: Mutex<Activities>,
    loads: Arc<Loads>,
    /// How often a replica of a partition has started to open. A short query that overlaps an opening is discarded.
    openings: AtomicU64,
    routes: SharedRoutes,
    /// The newest manifest that this node has seen. The cluster has committed it, but the store may not have it yet.
    manifest: Published<Option<Arc<Manifest>>>,
    /// The credentials for the handshakes. Only a `Cluster` has them.
    affiliation: OnceLock<Arc<Affiliation>>,
    captures: Captures,
    outgoing: OutgoingSnapshots,
    integrity: Integrity,
    trails: Trails,
    /// A copy from the manifest. Every request checks this.
    is_established: AtomicBool,
    /// A copy from the manifest. Every command checks this.
    has_checked_commands: AtomicBool,
    command_rules: CommandRules,
    /// Whether the manifest shows a restore in progress. Every request checks this.
    is_restoring: AtomicBool,
    is_withdrawing: AtomicBool,
    is_suspended: AtomicBool,
    /// Whether the stored head has listed other nodes at startup.
    had_peers: bool,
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
    /// The node that has shown that the store is an old copy.
    pub(crate) witness: Option<NodeId>,
    pub(crate) genesis: Option<Genesis>,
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
            return Err(io::Error::other("a recovery of this store was interrupted; apply the same plan again"));
        }
        Local::new(own, has_catalog, store, loaded)
    }

    pub(crate) fn load_for_replay(own: NodeId, store: Box<dyn PartitionStore>) -> io::Result<(Arc<Local>, Remembered)> {
        let loaded = records::load(store.records()?)?;
        let (local, remembered) = Local::new(own, true, store, loaded)?;

        // Only a reload converts the records of a store that has changed its kind.
        if local.writer.commits_separately() {
            local.writer.invalidate();
        }
        Ok((local, remembered))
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
        let loads = Arc::<Loads>::default();
        let commits_separately = store.commits_partitions_separately();
        let local = Arc::new_cyclic(|this| Local {
            own,
            writer: Writer::new(
                AuxStates::new(loaded.aux_states, loaded.journal.per_partition(commits_separately)),
                loaded.deltas,
                loaded.owner.is_some(),
                store.accepts_concurrent_batches(),
                commits_separately,
            ),
            store,
            has_catalog,
            table: SharedTable::new(loaded.table),
            catalog: CatalogReplica::new(loaded.catalog),
            reservations: Mutex::default(),
            activities: Mutex::new(Activities::new(Arc::clone(&loads))),
            loads,
            openings: AtomicU64::new(0),
            routes: SharedRoutes::new(routes),
            manifest: Published::new(loaded.metadata.manifest.clone()),
            affiliation: OnceLock::new(),
            captures: Captures::default(),
            outgoing: OutgoingSnapshots::default(),
            integrity: Integrity::new(loaded.marks),
            trails: Trails::default(),
            is_established: loaded.metadata.manifest.as_deref().is_some_and(Manifest::is_established).into(),
            has_checked_commands: loaded
                .metadata
                .manifest
                .as_deref()
                .is_some_and(Manifest::has_checked_commands)
                .into(),
            command_rules: CommandRules::new(loaded.checked),
            is_restoring: AtomicBool::new(loaded.metadata.manifest.as_deref().is_some_and(Manifest::is_restoring)),
            is_withdrawing: AtomicBool::new(false),
            is_suspended: AtomicBool::new(false),
            had_peers: loaded.seen_head.as_ref().is_some_and(|head| head.nodes.len() > 1),
            monitor: Monitor::default(),
            pacer: Mutex::default(),
            long_writes: Gate::default(),
            sampler: Sampler::default(),
            syncs: Syncs::default(),
            has_unsynced: AtomicBool::new(false),
            page_bytes_max: AtomicUsize::new(PAGE_BYTES_MAX),
            this: Weak::clone(this),
        });
        if let Some(manifest) = &loaded.metadata.manifest {
            local.integrity.follow_manifest(manifest);
        }

        if !loaded.banned.is_empty() {
            local.affiliation.get_or_init(Arc::default).ban(loaded.banned);
        }

        let is_recovered = loaded.recovery.is_some();
        Ok((
            local,
            Remembered {
                seen_head: loaded.seen_head,
                seen_names: loaded.seen_names,
                metadata: loaded.metadata,
                is_recovered,
                witness: loaded.witness,
                genesis: loaded.genesis,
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

    /// A capacity of zero counts as unknown.
    fn space(&self) -> io::Result<Option<Space>> {
        Ok(self.store.space()?.filter(|space| space.capacity > 0))
    }

    pub(crate) const fn captures(&self) -> &Captures {
        &self.captures
    }

    pub(crate) fn loads(&self) -> &Loads {
        &self.loads
    }

    pub(crate) fn pacer(&self) -> MutexGuard<'_, Pacer> {
        lock(&self.pacer)
    }

    /// Locks the table. A steady request uses [`partitions`](Local::partitions) instead.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn table(&self) -> impl Deref<Target = Table> {
        self.table.locked()
    }

    /// Returns the local partitions, without taking a lock.
    #[inline]
    pub(crate) fn partitions(&self) -> Snapshot<Partitions> {
        self.table.partitions()
    }

    pub(crate) fn catalog(&self) -> MutexGuard<'_, Option<Catalog>> {
        self.catalog.state()
    }

    pub(crate) fn activities(&self) -> MutexGuard<'_, Activities> {
        lock(&self.activities)
    }

    /// Locks the routes. A steady request uses [`with_route`](Local::with_route) instead.
    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn routes(&self) -> LockedRoutes<'_> {
        self.routes.locked()
    }

    pub(crate) const fn shared_routes(&self) -> &SharedRoutes {
        &self.routes
    }

    /// Reads the route of the partition that has `key`, without taking a lock.
    #[inline]
    pub(crate) fn with_route<T>(&self, key: &[u8], read: impl FnOnce(&Route) -> T) -> Option<T> {
        self.routes.with_route(key, read)
    }

    /// The partition that has `key` and its leader, if both are known.
    #[inline]
    pub(crate) fn leader_of(&self, key: &[u8]) -> Option<(GroupId, NodeId)> {
        self.with_route(key, |route| Some((route.descriptor.group, route.leader()?)))?
    }

    /// Keeps the pages of scans small enough to forward them. Half of a reply is left for a boundary and the headers.
    pub(crate) fn limit_pages(&self, entry_bytes_max: usize) {
        self.page_bytes_max.fetch_min(entry_bytes_max / 2, Ordering::Relaxed);
    }

    pub(crate) fn is_store_new(&self) -> bool {
        self.writer.is_store_new()
    }

    pub(crate) fn hosted(&self, group: GroupId) -> Option<Hosted> {
        self.partitions().get(group).map(Row::to_hosted)
    }

    /// The position and the members of a partition or of the catalog, if this node has its data.
    pub(crate) fn state_of(&self, group: GroupId) -> Option<(LogPosition, Members)> {
        if group == CATALOG {
            return self.catalog().as_ref().map(|catalog| (catalog.position, catalog.head.members.clone()));
        }
        self.partitions().get(group).map(|row| (row.position(), row.record.members.clone()))
    }

    /// Runs `work` outside of the apply threads, and turns a panic of the store into an error.
    pub(crate) fn catch_panic<T>(&self, work: impl FnOnce(&Local) -> io::Result<T>) -> io::Result<T> {
        catch_panic(|| work(self))
    }

    /// Returns the serving partitions that have sessions, each with its current epoch.
    ///
    /// No other partition can end an epoch, and the attempt would make a whole batch wait for an import's installation.
    pub(crate) fn session_epochs(&self) -> Vec<(GroupId, u64)> {
        let mut epochs = self.writer.aux_states().epochs();
        epochs.retain(|(group, _)| self.hosted(*group).is_some_and(|hosted| hosted.record.is_serving()));
        epochs
    }

    /// Returns the epoch of a local replica's sessions. This takes no lock.
    pub(crate) fn session_epoch(&self, group: GroupId) -> Option<u64> {
        self.writer.aux_states().epoch(group)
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
