//! Describes the partitions and the node ids in one store, as the input of a recovery plan.

use super::{RecoveryError, checksum, seal, unseal};
use crate::codec::encode;
use crate::local::{Hosted, Loaded, load_records};
use crate::partition::Members;
use crate::range::Descriptor;
use crate::store::PartitionStore;
use bytes::Bytes;
use raftyard_node::NodeId;
use raftyard_node::entries::LogIndex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

const KIND: &str = "description of a survivor";

/// The partitions in the store of one surviving node. It contains their first and last keys, but no other data.
#[derive(Clone, Debug)]
pub struct Survivor(pub(super) Inventory);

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
    /// used that id.
    ///
    /// # Errors
    /// Returns an error if the store fails, is empty, or has invalid records.
    pub fn inspect(new_id: NodeId, store: &impl PartitionStore) -> Result<Survivor, RecoveryError> {
        // A killed process may have left unsynced writes behind, and the plan must not rely on data that can still be lost.
        store.sync()?;
        // An empty node that started before the plan was applied would bootstrap yet another cluster.
        Inventory::new(new_id, &load_records(store.records()?)?).map(Survivor).ok_or(RecoveryError::EmptyStore)
    }

    /// Encodes the description, so that you can copy it to the host that makes the plan.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        seal(KIND, &self.0)
    }

    /// Decodes the result of [`to_bytes`](Survivor::to_bytes).
    ///
    /// # Errors
    /// Returns [`RecoveryError::Corrupt`] if the bytes have changed.
    pub fn from_bytes(bytes: &[u8]) -> Result<Survivor, RecoveryError> {
        unseal(KIND, bytes).map(Survivor)
    }
}

impl Inventory {
    /// Returns `None` if the store is empty.
    pub(super) fn new(new_id: NodeId, loaded: &Loaded) -> Option<Inventory> {
        let describe = |Hosted { record, position, .. }: &Hosted| StoredReplica {
            descriptor: record.descriptor.clone(),
            members: record.members.clone(),
            applied: position.index,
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
