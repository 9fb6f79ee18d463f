//! The typed forms of an operator's commands. They ask for no confirmation.

use crate::cluster::{deliver, route};
use crate::codes::{Code, RAFTYARD_CONFLICT};
use crate::error::{Error, Result};
use crate::node::Node;
use crate::reply::Reply;
use crate::values::{Slice, Text, array};
use raftyard_cluster::{Cluster, Descriptor, OperationError};
use raftyard_node::NodeId;

/// Starts or ends the maintenance of the node `id`, for a restart or an upgrade. The node hands over its leaders, and
/// keeps its data even if it is down for up to 12 times `down_after`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_set_maintenance(
    node: Option<&Node>,
    id: u64,
    is_in_maintenance: bool,
    reply: Reply,
) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.set_maintenance(NodeId(id), is_in_maintenance)))
}

/// Succeeds if the node `id` may be stopped now. Fails with `RAFTYARD_CONFLICT` if a partition or the catalog might
/// have no caught-up majority without it. Nodes in maintenance count as stopped. The node may still have leaders, so
/// stop it with `raftyard_node_shutdown_gracefully`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_may_stop(node: Option<&Node>, id: u64, reply: Reply) -> Code {
    deliver(node, reply, |cluster| {
        let status = cluster.status();
        Ok(async move { status.await?.may_stop(NodeId(id)).map_err(OperationError::from) })
    })
}

/// Adds the node `new_id` with the address and the zone of the stopped node `old_id`, and starts to remove the old
/// node. Start the new node with the option `join` and an empty store, before or after this call.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_replace_node(node: Option<&Node>, old_id: u64, new_id: u64, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.replace_node(NodeId(old_id), NodeId(new_id))))
}

/// Changes the `HOST:PORT` at which the other nodes connect to the node `id`, before or after it restarts there.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_set_node_address(node: Option<&Node>, id: u64, address: Text, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.set_node_address(NodeId(id), address.read("address")?)))
}

/// Changes the number of replicas of each partition, to a number from 1 to 16. A LOWER NUMBER DELETES COPIES.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_set_replicas(node: Option<&Node>, replicas: usize, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.set_replicas(replicas)))
}

/// Pauses or resumes automatic merges, and the moves that only improve the balance. The cluster still repairs, drains
/// and splits.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_pause_balancing(node: Option<&Node>, is_paused: bool, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.pause_balancing(is_paused)))
}

/// Sets whether automatic merges keep the boundaries at these keys. Fails with `RAFTYARD_CONFLICT`, and changes
/// nothing, unless a partition starts at each key.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_cluster_keep_boundaries(
    node: Option<&Node>,
    keys: *const Slice,
    count: usize,
    keeps: bool,
    reply: Reply,
) -> Code {
    deliver(node, reply, |cluster| {
        // SAFETY: the caller passes an array of this length.
        let keys = unsafe { array("keys", keys, count) }?;
        let partitions: Result<Vec<_>> = keys.iter().map(|key| starting_at(cluster, key.read("a key")?)).collect();

        Ok(cluster.keep_boundaries(&partitions?, keeps))
    })
}

fn starting_at(cluster: &Cluster, key: &[u8]) -> Result<Descriptor> {
    let partition = route(cluster, key)?;
    if partition.range().start != key {
        let problem =
            format!("this node knows no partition that starts at \"{}\"; split there first", key.escape_ascii());
        return Err(Error::new(RAFTYARD_CONFLICT, problem));
    }
    Ok(partition)
}
