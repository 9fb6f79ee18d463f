//! Describes the partitions and the node ids in one store, as the input of a recovery plan.

use super::logs::{Tails, read_tails};
use super::{RecoveryError, checksum, seal, unseal};
use crate::codec::encode;
use crate::erased::OrderedMap;
use crate::identity::ClusterId;
use crate::local::{Loaded, Row, load_records};
use crate::partition::{Members, Phase};
use crate::range::Descriptor;
use crate::store::PartitionStore;
use bytes::Bytes;
use raftyard_node::entries::{LogIndex, Term};
use raftyard_node::{GroupId, NodeId, ReplicaId};
use raftyard_raft::Entry;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::SystemTime;

const KIND: &str = "description of a survivor";

/// The partitions in the store of one surviving node. It contains their first and last keys, but no other data.
#[derive(Clone, Debug)]
pub struct Survivor(pub(super) Inventory, pub(super) Details, pub(super) Vec<Evidence>);

/// What version 0.1.5 has added for each replica of an inventory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Evidence {
    /// The member that this copy represents in a majority. `None` if the node's log is known to lack entries that the
    /// member may have acknowledged.
    pub(super) member: Option<ReplicaId>,
    /// Whether the partition may have been the source of a merge, so that its later writes are in another log.
    pub(super) may_be_merged: bool,
    pub(super) is_quarantined: bool,
    /// The nodes whose replicas this node's log quarantines after the stored position, each with the entry's index.
    pub(super) quarantines: OrderedMap<NodeId, LogIndex>,
}

/// What version 0.1.4 has added to an inventory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Details {
    pub(super) identity: Option<ClusterId>,
    /// The `application_version` that the node has promised.
    pub(super) application_version: u64,
    /// The replicas on any node that are known to differ.
    pub(super) differing: BTreeSet<(GroupId, ReplicaId)>,
    pub(super) has_log: bool,
    /// One for each replica.
    pub(super) ends: Vec<LogEnd>,
    /// The time of day of the inspection in microseconds. It is encoded last, and earlier releases have omitted it.
    #[serde(skip)]
    pub(super) micros: u64,
}

/// What a replica's log adds to its stored state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct LogEnd {
    /// The term of the last entry that can be replayed.
    pub(super) term: Term,
    /// The number of later commands.
    pub(super) skipped: u64,
    /// The log's last entry.
    pub(super) last: (Term, LogIndex),
    /// The log's last members, if the store lacks them.
    pub(super) members: Option<Members>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Inventory {
    pub(super) new_id: NodeId,
    pub(super) old_id: NodeId,
    /// All node ids that the store mentions.
    pub(super) used_ids: BTreeSet<NodeId>,
    /// In the order of their keys.
    pub(super) replicas: Vec<StoredReplica>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StoredReplica {
    pub(super) descriptor: Descriptor,
    pub(super) members: Members,
    pub(super) applied: LogIndex,
}

impl Survivor {
    /// Reads the store of a stopped node, which will have the id `new_id` in the recovered cluster. The old cluster must never have
    /// used that id. The store may lack the writes of its last `sync_interval`, so prefer [`inspect_with_log`](Survivor::inspect_with_log).
    ///
    /// # Errors
    /// Returns an error if the store fails, is empty, or has invalid records.
    pub fn inspect(new_id: NodeId, store: &impl PartitionStore) -> Result<Survivor, RecoveryError> {
        Survivor::read(new_id, store, None).map(|(survivor, _)| survivor)
    }

    /// Reads a store like [`inspect`](Survivor::inspect), and also counts the writes that only the node's log has. `log_dir` is the
    /// data directory that the node's builder had. Nothing is changed.
    ///
    /// # Errors
    /// Also returns an error if the log cannot be read, or belongs to another store.
    pub fn inspect_with_log(
        new_id: NodeId,
        store: &impl PartitionStore,
        log_dir: impl AsRef<Path>,
    ) -> Result<Survivor, RecoveryError> {
        Survivor::read(new_id, store, Some(log_dir.as_ref())).map(|(survivor, _)| survivor)
    }

    pub(super) fn read(
        new_id: NodeId,
        store: &dyn PartitionStore,
        log_dir: Option<&Path>,
    ) -> Result<(Survivor, Tails), RecoveryError> {
        // A killed process may have left unsynced writes behind, and the plan must not rely on data that can still be lost.
        store.sync()?;
        let loaded = load_records(store.records()?)?;
        // An empty node that started before the plan was applied would bootstrap yet another cluster.
        let mut inventory = Inventory::new(new_id, &loaded).ok_or(RecoveryError::EmptyStore)?;
        let tails = log_dir.map(|log_dir| read_tails(log_dir, &loaded)).transpose()?.unwrap_or_default();
        let mut details = Details {
            identity: loaded.metadata.identity(),
            application_version: loaded.metadata.promised.application,
            differing: loaded.metadata.manifest.as_ref().map(|manifest| manifest.differing.clone()).unwrap_or_default(),
            has_log: log_dir.is_some(),
            ends: Vec::new(),
            micros: time_of_day(),
        };

        let mut evidence = Vec::new();
        for (replica, hosted) in inventory.replicas.iter_mut().zip(loaded.table.owners()) {
            let tail = tails.get(&hosted.record.group());
            let end = tail.and_then(|tail| tail.replayable.last()).map_or(hosted.position(), Entry::position);
            replica.applied = end.index;
            details.ends.push(LogEnd {
                term: end.term,
                skipped: tail.map_or(0, |tail| tail.skipped),
                last: tail.and_then(|tail| tail.last).unwrap_or((end.term, end.index)),
                members: tail.and_then(|tail| tail.members.clone()),
            });

            let member = match log_dir {
                Some(_) => tail.and_then(|tail| tail.intact_replica),
                None => replica.id_on(inventory.old_id),
            };
            let may_be_merged = matches!(hosted.record.phase, Phase::Frozen(_));
            let quarantines = tail.map(|tail| tail.quarantines.clone()).unwrap_or_default();
            let is_marked = loaded.marks.of(&replica.descriptor.range).is_quarantined();
            // Another replica at the same position may have installed the data of an import.
            let lacks_import = matches!(hosted.record.phase, Phase::Importing(_));
            let is_quarantined = is_marked || lacks_import || quarantines.contains_key(&inventory.old_id);
            evidence.push(Evidence { member, may_be_merged, is_quarantined, quarantines });
        }

        Ok((Survivor(inventory, details, evidence), tails))
    }

    /// Encodes the description, so that you can copy it to the host that makes the plan.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        seal(KIND, &self.0, (&self.1, &(&self.2, self.1.micros)))
    }

    /// Decodes the result of [`to_bytes`](Survivor::to_bytes).
    ///
    /// # Errors
    /// Returns [`RecoveryError::Corrupt`] if the bytes have changed.
    pub fn from_bytes(bytes: &[u8]) -> Result<Survivor, RecoveryError> {
        let (inventory, details, evidence) = unseal(KIND, bytes)?;
        let timed = unseal::<Inventory, Details, (Vec<Evidence>, u64)>(KIND, bytes);
        let micros = timed.map(|(_, _, (_, micros))| micros).ok().filter(|micros| *micros > 0);

        Ok(Survivor(inventory, Details { micros: micros.unwrap_or_else(time_of_day), ..details }, evidence))
    }

    /// Replaces the time of the inspection, so that a simulation does not depend on the host's clock.
    #[cfg(feature = "simulation")]
    #[doc(hidden)]
    #[must_use]
    pub const fn inspected_at(mut self, micros: u64) -> Survivor {
        self.1.micros = micros;
        self
    }
}

fn time_of_day() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_micros() as u64)
}

impl StoredReplica {
    pub(super) fn id_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.members.configuration.member_on(node).map(|member| member.replica)
    }
}

impl Inventory {
    /// Returns `None` if the store is empty.
    pub(super) fn new(new_id: NodeId, loaded: &Loaded) -> Option<Inventory> {
        let describe = |row @ Row { record, .. }: &Row| StoredReplica {
            descriptor: record.descriptor.clone(),
            members: record.members.clone(),
            applied: row.position().index,
        };
        let replicas: Vec<StoredReplica> = loaded.table.owners().map(describe).collect();
        let heads = loaded.seen_head.iter().chain(loaded.catalog.as_ref().map(|catalog| &catalog.head));
        let listed = heads.flat_map(|head| head.nodes.keys().chain(&head.removed)).copied();
        let members = replicas.iter().flat_map(|replica| replica.members.nodes());
        let used_ids = listed.chain(members).chain(loaded.owner).collect();
        Some(Inventory { new_id, old_id: loaded.owner?, used_ids, replicas })
    }

    /// Changes with every write to a partition.
    pub(super) fn checksum(&self) -> u32 {
        checksum(KIND, &encode(self))
    }
}
