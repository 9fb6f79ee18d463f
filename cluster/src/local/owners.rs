//! The owners of the records, for a store that commits partitions separately.
//!
//! A record belongs to one partition or to the node. Its key alone determines its owner, so the same records suit both
//! kinds of store.

use super::aux_state::{AuxState, Changes};
use super::positions::encode_position;
use super::records::{Key, Loaded};
use crate::catalog::CATALOG;
use crate::codec::decode;
use crate::partition::{Phase, Record};
use crate::range::KeyRange;
use crate::store::RecordChange;
use bytes::Bytes;
use raftyard_node::GroupId;

impl RecordChange {
    /// Returns the partition that owns this record, or `None` if the node owns it. A record never changes its owner.
    ///
    /// Only a store that [commits partitions separately](crate::PartitionStore::commits_partitions_separately) needs
    /// this method.
    #[must_use]
    pub fn partition(&self) -> Option<GroupId> {
        decode::<Key>(&self.key).ok()?.partition()
    }

    /// Returns the keys that the record's [partition](RecordChange::partition) has after this write, if this is the one
    /// record of that partition that stores its range. The range may be unchanged. It is empty if the partition is
    /// deleted or has been absorbed.
    ///
    /// The ranges on a node never overlap after a write. A key that was in another partition's range before the write
    /// keeps its data, unless the write also clears or replaces that key.
    #[must_use]
    pub fn range(&self) -> Option<KeyRange> {
        let Key::Partition(_) = decode(&self.key).ok()? else { return None };
        let stored = self.value.as_deref().map(decode::<(Record, bool)>).transpose().ok()?;

        let range = stored.as_ref().and_then(|(record, _)| owned_range(record));
        Some(range.cloned().unwrap_or(KeyRange { start: Bytes::new(), end: Some(Bytes::new()) }))
    }
}

impl Key {
    /// Whether a write of this record is independent of the writes of all other owners.
    pub(super) fn is_separable(self) -> bool {
        // After the first write to a store, only a probe writes the owner again.
        let is_independent = matches!(
            self,
            Key::Owner | Key::CatalogHead | Key::CatalogEntry(_) | Key::Manifest | Key::Position(CATALOG)
        );
        is_independent || self.partition().is_some()
    }

    fn partition(self) -> Option<GroupId> {
        match self {
            Key::Partition(group)
            | Key::Position(group)
            | Key::LegacySession(group, _)
            | Key::Session(group, _)
            | Key::Horizons(group)
            | Key::Staged(group, _)
            | Key::DedupHead(group)
            | Key::DedupPage(group, ..)
            | Key::PartitionJournal(group, _) => (group != CATALOG).then_some(group),

            Key::Owner
            | Key::CatalogHead
            | Key::CatalogEntry(_)
            | Key::SeenHead
            | Key::Recovery
            | Key::Positions(_)
            | Key::NodeMetadata
            | Key::Manifest
            | Key::Replayed
            | Key::Delta(_)
            | Key::Mark(_)
            | Key::Journal(_)
            | Key::Banned(_)
            | Key::Witness
            | Key::Checked(_)
            | Key::Genesis => None,
        }
    }

    /// Whether the record has the positions or the sessions of several partitions.
    const fn is_packed(self) -> bool {
        matches!(self, Key::Positions(_) | Key::Delta(_) | Key::Journal(_))
    }
}

/// Returns the keys that a partition has on this node.
pub(super) fn owned_range(record: &Record) -> Option<&KeyRange> {
    (record.phase != Phase::Merged).then_some(&record.descriptor.range)
}

/// Returns the deletions of all records that describe several partitions.
pub(super) fn delete_packed(stored: &[(Bytes, Bytes)]) -> Changes {
    let keys = stored.iter().filter_map(|(key, _)| decode::<Key>(key).ok());
    keys.filter(|key| key.is_packed()).map(|key| (key, None)).collect()
}

/// Adds the position and the sessions of each partition, as records that the partition owns.
pub(super) fn store_unpacked(loaded: Loaded, records: &mut Changes) {
    for row in loaded.table.values() {
        records.insert(Key::Position(row.record.group()), Some(encode_position(row.position())));
    }

    for (group, AuxState { mut dedup, .. }) in loaded.aux_states {
        dedup.leave_journal(group, records);
    }
}

#[cfg(test)]
mod tests;
