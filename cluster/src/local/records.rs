//! The keys of the records in the application's store, and reading the records at startup.

use super::aux_state::AuxState;
use super::command_rules::KeySet;
use super::deltas::Deltas;
use super::journal::{Journal, JournalReader};
use super::marks::Marks;
use super::positions::StoredPositions;
use super::{Hosted, NodeMetadata, Table};
use crate::addresses::names::NameTexts;
use crate::catalog::{CATALOG, Catalog, Genesis, Head};
use crate::codec::{decode, decode_extended};
use crate::erased::OrderedMap;
use crate::partition::{ClientId, Record, SessionId};
use crate::quarantine::Mark;
use bytes::Bytes;
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::io;
use std::sync::Arc;

/// The key of a record. The comments name the type of its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Key {
    /// `NodeId`. The first write to a store creates this record.
    Owner,
    /// `(Record, bool)`. The flag is `Hosted::is_detached`. A full partition extends it by `true`, in format 4.
    Partition(GroupId),
    /// `(LogIndex, Term)`. It is separate from the partition's record, because it changes with every command.
    Position(GroupId),
    /// `LastCommand`.
    LegacySession(GroupId, ClientId),
    /// `Head`, if this node has a replica of the catalog.
    CatalogHead,
    /// `Entry`.
    CatalogEntry(GroupId),
    /// `Head`. Every node stores a copy, which has the addresses that it needs after a restart. It is extended by
    /// `NameTexts` if there are any, because the node may not have stored a manifest yet.
    SeenHead,
    /// `u32`. The checksum of the recovery plan that has rewritten this store.
    Recovery,
    /// The positions of a block of partitions, as `positions.rs` describes.
    Positions(u64),
    /// `NodeMetadata`. It is the first record of format 2, so it keeps earlier releases from opening the store.
    NodeMetadata,
    /// `Manifest`, if this node has a replica of the catalog.
    Manifest,
    /// `Session`.
    Session(GroupId, SessionId),
    /// `Horizons`, unless they have their default value.
    Horizons(GroupId),
    /// `(u64, Bytes)`: the attempt and a chunk of a backup that is being restored.
    Staged(GroupId, u32),
    /// `()`. A recovery has applied entries that may not be committed, so the store must not return to its old cluster.
    Replayed,
    /// The positions that one write has changed, as `deltas.rs` describes.
    Delta(u32),
    /// `(KeyRange, Mark)`, as `marks.rs` describes. This and all later records belong to format 3.
    Mark(u64),
    /// The head of a partition's deduplication tables, as `journal.rs` describes.
    DedupHead(GroupId),
    /// `Bytes`: a page of request ids (0) or of their long responses (1).
    DedupPage(GroupId, u8, u64),
    /// `Bytes`: the exactly-once commands of one write.
    Journal(u64),
    /// `()`. A recovery has banned this node. The log records that too, but at an unknown later time.
    Banned(NodeId),
    /// `NodeId`. That node has shown that this store is an old copy. The record belongs to format 4.
    Witness,
    /// `KeyRange`. The commands for these keys are checked, although the node has no catalog. The record outlasts its
    /// partition, and keeps release 0.1.5 from opening the store.
    Checked(GroupId),
    /// `Genesis`, if this node is an initial node. The record belongs to format 4.
    Genesis,
    /// `Bytes`: like `Journal`, but with the commands of only one partition. The record belongs to format 4.
    PartitionJournal(GroupId, u64),
}

#[derive(Default)]
pub(crate) struct Loaded {
    pub(crate) owner: Option<NodeId>,
    pub(crate) table: Table,
    pub(crate) marks: Marks,
    pub(super) aux_states: OrderedMap<GroupId, AuxState>,
    pub(super) journal: Journal,
    pub(super) deltas: Deltas,
    pub(crate) catalog: Option<Catalog>,
    pub(crate) seen_head: Option<Head>,
    pub(crate) seen_names: NameTexts,
    pub(crate) recovery: Option<u32>,
    pub(super) banned: Vec<NodeId>,
    pub(super) witness: Option<NodeId>,
    pub(super) genesis: Option<Genesis>,
    pub(crate) metadata: NodeMetadata,
    pub(super) is_replayed: bool,
    pub(super) checked: KeySet,
}

impl Loaded {
    fn aux_state(&mut self, group: GroupId) -> &mut AuxState {
        self.aux_states.entry(group).or_default()
    }
}

/// Returns the node that has written these records.
pub(crate) fn stored_owner(records: &[(Bytes, Bytes)]) -> io::Result<Option<NodeId>> {
    let owner = records.iter().find(|(key, _)| matches!(decode(key), Ok(Key::Owner)));
    owner.map(|(_, value)| decode(value)).transpose()
}

pub(crate) fn load(records: Vec<(Bytes, Bytes)>) -> io::Result<Loaded> {
    let (mut loaded, mut positions) = (Loaded::default(), StoredPositions::default());
    let (mut partitions, mut head, mut entries, mut manifest) = (Vec::new(), None, Vec::new(), None);
    let mut journal = JournalReader::default();
    for (key, value) in records {
        match decode(&key)? {
            Key::Owner => loaded.owner = Some(decode(&value)?),
            Key::Partition(_) => {
                let ((record, is_detached), is_full) = decode_extended::<(Record, bool), bool>(&value)?;
                partitions.push((Arc::new(Record { is_full: is_full == Some(true), ..record }), is_detached));
            }
            Key::Position(group) => positions.read_position(group, &value)?,
            Key::Positions(block) => positions.read_block(block, &value)?,
            Key::LegacySession(group, client) => _ = loaded.aux_state(group).legacy.insert(client, decode(&value)?),
            Key::Session(group, id) => loaded.aux_state(group).sessions.insert(id, decode(&value)?),
            Key::Horizons(group) => loaded.aux_state(group).sessions.set_horizons(decode(&value)?),
            Key::Staged(group, number) => _ = loaded.aux_state(group).staged.insert(number, decode(&value)?),
            Key::DedupHead(group) => journal.heads.push((group, value)),
            Key::DedupPage(group, kind, number) => _ = journal.pages.insert((group, kind, number), value),
            Key::Journal(number) => _ = journal.records.insert((number, None), value),
            Key::PartitionJournal(group, number) => _ = journal.records.insert((number, Some(group)), value),
            Key::CatalogHead => head = Some(decode(&value)?),
            Key::CatalogEntry(_) => entries.push(decode(&value)?),
            Key::SeenHead => {
                let (head, names) = decode_extended(&value)?;
                loaded.seen_head = Some(head);
                loaded.seen_names = names.unwrap_or_default();
            }
            Key::Banned(node) => loaded.banned.push(node),
            Key::Witness => loaded.witness = Some(decode(&value)?),
            Key::Checked(_) => loaded.checked.insert(decode(&value)?),
            Key::Genesis => loaded.genesis = Some(decode(&value)?),
            Key::Replayed => loaded.is_replayed = true,
            Key::NodeMetadata => {
                loaded.metadata = decode(&value)?;
                loaded.deltas.allow();
            }
            Key::Delta(number) => positions.add_delta(loaded.deltas.read(number, &value)?),
            Key::Mark(id) => loaded.marks.read_record(id, &value)?,
            Key::Manifest => manifest = Some(decode(&value)?),
            Key::Recovery => loaded.recovery = Some(decode(&value)?),
        }
    }
    loaded.aux_states.values_mut().for_each(|aux_state| drop(aux_state.sessions.take_changes()));
    loaded.journal = journal.finish(&mut loaded.aux_states)?;
    for (record, is_detached) in partitions {
        let group = record.group();
        loaded.table.set(group, Some(Hosted { record, position: positions.get(group)?, is_detached }));
    }
    if let Some(head) = head {
        loaded.catalog = Some(Catalog::new(positions.get(CATALOG)?, head, entries).with_manifest(manifest));
    }

    // A crash may have followed the deletion of marked data.
    for range in loaded.marks.ranges() {
        if loaded.table.overlapping(&range).next().is_none() {
            loaded.marks.set(&range, Mark::default());
        }
    }
    Ok(loaded)
}
