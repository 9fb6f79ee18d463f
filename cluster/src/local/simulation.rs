//! Decodes a node's records, for the simulator's checks.

use super::Row;
use super::aux_state::AuxState;
use super::records::{Key, load};
use crate::catalog::{FORMAT, Head, Manifest};
use crate::codec::{decode, encode};
use crate::partition::{Dedup, Phase};
use crate::quarantine::QuarantineReason;
use crate::range::Descriptor;
use bytes::Bytes;
use raftyard_node::entries::LogPosition;
use raftyard_node::{Configuration, GroupId};
use std::io;
use std::sync::Arc;

/// A partition as the simulator sees it in a node's records.
#[derive(Clone, Debug)]
pub struct StoredPartition {
    /// The descriptor.
    pub descriptor: Descriptor,
    /// The right neighbour.
    pub next: Option<GroupId>,
    /// The members.
    pub members: Arc<Configuration>,
    /// The position of the data.
    pub position: LogPosition,
    /// Whether the partition has not been absorbed on this node.
    pub owns_keys: bool,
    /// Whether its log says that it is full.
    pub is_full: bool,
    /// Whether it is a frozen source.
    pub is_frozen: bool,
    /// Whether it takes no part in a merge or a restore.
    pub is_idle: bool,
    /// Whether it has begun an import, and has not ended it.
    pub is_importing: bool,
    /// Whether this replica has installed the data of that import.
    pub has_uncommitted_data: bool,
    /// Why the data is quarantined, if it is.
    pub quarantine: Option<QuarantineReason>,
    /// Whether the data has come from a snapshot, and has not passed a comparison.
    pub is_unchecked_copy: bool,
    /// The exactly-once commands that it remembers.
    pub dedup: DedupTables,
    /// Whether some of those commands are only in the journal.
    pub uses_journal: bool,
}

/// Tables that must be equal on all replicas at one position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DedupTables(Arc<Dedup>);

/// The application versions in a node's records.
#[derive(Clone, Copy, Debug)]
pub struct ApplicationVersions {
    /// The version that the node has promised.
    pub promised: u64,
    /// The cluster's version, as the node has last seen it.
    pub seen: u64,
}

/// Decodes the application versions in a node's records.
pub fn stored_application_versions(records: Vec<(Bytes, Bytes)>) -> io::Result<ApplicationVersions> {
    let metadata = load(records)?.metadata;
    let seen = metadata.manifest.map_or(0, |manifest| manifest.versions.application);

    Ok(ApplicationVersions { promised: metadata.promised.application, seen })
}

/// Returns the members of the catalog, if a node's records contain a replica of it.
pub fn stored_catalog_members(records: &[(Bytes, Bytes)]) -> io::Result<Option<Arc<Configuration>>> {
    let head_key = encode(&Key::CatalogHead);
    let head = records.iter().find(|(key, _)| *key == head_key).map(|(_, value)| decode::<Head>(value));
    Ok(head.transpose()?.map(|head| head.members.configuration))
}

/// Returns whether a node's replica of the catalog has the newest format.
#[must_use]
pub fn uses_newest_format(records: &[(Bytes, Bytes)]) -> bool {
    let manifest_key = encode(&Key::Manifest);
    let manifest = records.iter().find(|(key, _)| *key == manifest_key);

    manifest.is_some_and(|(_, value)| decode::<Manifest>(value).is_ok_and(|own| own.versions.format == FORMAT))
}

/// Decodes the partitions in a node's records.
pub fn stored_partitions(records: Vec<(Bytes, Bytes)>) -> io::Result<Vec<StoredPartition>> {
    let mut loaded = load(records)?;
    let take_tables = |mut state: AuxState| DedupTables(Arc::new(std::mem::take(state.dedup.rewrite())));
    let describe = |row @ Row { record, .. }: &Row| StoredPartition {
        descriptor: record.descriptor.clone(),
        next: record.descriptor.next,
        members: Arc::clone(&record.members.configuration),
        position: row.position(),
        owns_keys: record.phase != Phase::Merged,
        is_full: record.is_full,
        is_frozen: matches!(record.phase, Phase::Frozen(_)),
        is_idle: record.phase == Phase::Serving,
        is_importing: record.import().is_some(),
        has_uncommitted_data: record.has_uncommitted_data(),
        quarantine: loaded.marks.of(&record.descriptor.range).reason,
        is_unchecked_copy: loaded.marks.of(&record.descriptor.range).is_unchecked_copy,
        uses_journal: loaded.aux_states.get(&record.group()).is_some_and(|state| state.dedup.uses_journal()),
        dedup: take_tables(loaded.aux_states.remove(&record.group()).unwrap_or_default()),
    };
    Ok(loaded.table.values().map(describe).collect())
}
