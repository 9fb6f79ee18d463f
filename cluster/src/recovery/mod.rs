//! Recovers from the permanent loss of a majority. **A recovery can lose acknowledged writes.**
//!
//! If the catalog still has its majority, use [`Cluster::recover_partitions`](crate::Cluster::recover_partitions).
//! Otherwise, or to restore copies of the stores, this module builds a new cluster from the stores that are left.
//!
//! Call `run_command` from your program to give operators the whole procedure as a command. It takes these steps while
//! all nodes are stopped:
//!
//! 1. On each surviving node, call [`Survivor::inspect_with_log`] with a new node id, and collect the results in one place.
//! 2. Call [`RecoveryPlan::new`] once, and read the plan. It chooses the newest sound copy of every key.
//! 3. On each node, call [`RecoveryPlan::apply_with_log`]. This is the only step that changes anything.
//! 4. Start each node with its new id and an empty log directory. The cluster then replicates the partitions again.
//!
//! For a store whose log is gone, use [`Survivor::inspect`] and [`RecoveryPlan::apply`] instead.
//! `docs/runbooks/recovery.md` has the whole procedure and an example.

mod choice;
#[cfg(feature = "metrics")]
mod command;
mod coverage;
mod generations;
mod logs;
mod partial;
mod plan;
mod survivor;

pub use choice::Condition;
#[cfg(feature = "metrics")]
pub(crate) use command::range_to_json;
#[cfg(feature = "metrics")]
pub use command::{CommandOutput, run_command};
pub(crate) use generations::generation_after;
pub(crate) use logs::Tail;
pub use partial::PartialRecovery;
pub(crate) use partial::{Assessment, Census, LogReport, Replacement, ReplicaReport, Source, StoredCopy};
pub use plan::{RecoveredRange, RecoveryPlan};
pub use survivor::Survivor;

use crate::codec::encode_extended;
use crate::migrate::decode_recovery_file;
use bytes::Bytes;
use raftyard_node::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;

/// Why a step of a recovery has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The store returned an error, or contains invalid records. It is safe to repeat the step.
    #[error("cannot use the store: {0}")]
    Store(#[from] io::Error),
    /// A setting is invalid, or `initial_nodes` does not match the survivors.
    #[error("{0}")]
    Config(String),
    /// The old cluster has used this id.
    #[error("node id {0} was used before the recovery; give each survivor an id that the cluster has never used")]
    NodeIdUsed(NodeId),
    /// Two survivors have a store of this old node.
    #[error("two of the stores belong to the old node {0}; use only one store of each node")]
    DuplicateStore(NodeId),
    /// The store has never been used by a node.
    #[error("the store is empty; check the directory, and add empty nodes after the recovery")]
    EmptyStore,
    /// The stores of these two old nodes belong to different clusters.
    #[error(
        "the stores of nodes {0} and {1} belong to different clusters, for example because of an earlier recovery; leave one of \
         the stores out, apply that recovery's plan to all of its nodes, or start again from copies of the stores"
    )]
    DifferentClusters(NodeId, NodeId),
    /// No survivor has a partition.
    #[error("none of the stores has a partition; check that you have opened the right directories")]
    NoData,
    /// The plan does not list this new node id.
    #[error("node {0} is not part of the plan; pass the new id with which this store was inspected")]
    UnknownNode(NodeId),
    /// The store is not in the state in which it was inspected for this new node id. Nothing was changed.
    #[error(
        "this is not the store that was inspected for node {0}, or it has changed since; check the directory, use apply_with_log \
         after inspect_with_log, or inspect all stores again and make a new plan"
    )]
    StoreChanged(NodeId),
    /// The bytes were not produced by `to_bytes` of the same type.
    #[error("the {0} is corrupt or incomplete, or is another kind of file; copy it again as binary data")]
    Corrupt(&'static str),
    /// The log directory cannot be read, or does not belong to the store.
    #[error("cannot use the log: {0}; check the directory, or recover this store without its log")]
    Log(String),
}

/// Encodes a value for another host, followed by a CRC32C of its kind and its bytes.
fn seal(kind: &str, value: &impl Serialize, extensions: (&impl Serialize, &impl Serialize)) -> Bytes {
    let bytes = encode_extended(value, Some(extensions));
    [&bytes[..], &checksum(kind, &bytes).to_le_bytes()].concat().into()
}

/// Checks and decodes the result of [`seal`].
fn unseal<T, First, Second>(kind: &'static str, bytes: &[u8]) -> Result<(T, First, Second), RecoveryError>
where
    T: DeserializeOwned,
    First: DeserializeOwned + Default,
    Second: DeserializeOwned + Default,
{
    let intact = bytes.split_last_chunk().filter(|(bytes, stored)| checksum(kind, bytes).to_le_bytes() == **stored);
    let (bytes, _) = intact.ok_or(RecoveryError::Corrupt(kind))?;

    decode_recovery_file(bytes).map_err(|_| RecoveryError::Corrupt(kind))
}

fn checksum(kind: &str, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(kind.as_bytes()), bytes)
}
