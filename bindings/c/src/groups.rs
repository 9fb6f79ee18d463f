//! Creates, closes and removes this node's replicas.

use crate::codes::Code;
use crate::error::{Error, guard, required};
use crate::lock;
use crate::membership::{Member, bounded, group_config};
use crate::node::Node;
use crate::reply::Reply;
use crate::values::{Position, Text, array, node_or_none};
use raftyard_node::{GroupId, NodeId, ReplicaId};

/// Creates this node's replica of a new group. Call this on every member's node with the same arguments. Each member is
/// a voter or a learner. If all replica ids are 0, the members are numbered from 1 in the order of their node ids.
/// `preferred_leader` is a node, or 0 to spread the leaders evenly.
///
/// The node reopens its groups after a restart, and this request then fails with `RAFTYARD_EXISTS`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_group_create(
    node: Option<&Node>,
    group: u64,
    members: *const Member,
    count: usize,
    preferred_leader: u64,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    let members = unsafe { array("members", members, count) };
    reply.deliver(node, |node| Ok(node.groups()?.create_group(group_config(group, members?, preferred_leader)?)))
}

/// Creates this node's replica without a replica id. Initial members and later members make the same call, with the ids
/// of all members' nodes. The node asks those nodes whether the group exists. The request succeeds at once if this node
/// has the replica. Repeat it while it fails with a retryable error.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_group_create_or_join(
    node: Option<&Node>,
    group: u64,
    nodes: *const u64,
    count: usize,
    preferred_leader: u64,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    let nodes = unsafe { array("nodes", nodes, count) };
    reply.deliver(node, |node| {
        let nodes = bounded(nodes?)?.iter().copied().map(NodeId).collect();
        Ok(node.groups()?.create_or_join_group(GroupId(group), nodes, node_or_none(preferred_leader)))
    })
}

/// Creates an empty replica of a group that exists on other nodes. `replica` must be above the group's
/// `highest_replica`. The replica stays idle until you add it with `raftyard_group_change`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_join(node: Option<&Node>, group: u64, replica: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.groups()?.join_group(GroupId(group), ReplicaId(replica))))
}

/// Creates a replica like `raftyard_group_create`, but over existing data. Every member must have the same fsynced
/// data, and must report `position` when it opens. The index and the term must be above 0. The log continues after that
/// position.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_group_adopt(
    node: Option<&Node>,
    group: u64,
    members: *const Member,
    count: usize,
    preferred_leader: u64,
    position: Position,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    let members = unsafe { array("members", members, count) };
    reply.deliver(node, |node| {
        Ok(node.groups()?.adopt_group(group_config(group, members?, preferred_leader)?, position.into()))
    })
}

/// Writes a snapshot of this node's replica to `path`, and replaces any file there. Sets `index` and `term` to the
/// snapshot's position. The file has every write that was acknowledged before the call, so the group needs a majority.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_export(node: Option<&Node>, group: u64, path: Text, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.group(group)?.export(path.path("path")?)))
}

/// Creates a replica like `raftyard_group_create`, with the data of a file from `raftyard_group_export`. Use the same
/// file on all members.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn raftyard_group_import(
    node: Option<&Node>,
    group: u64,
    members: *const Member,
    count: usize,
    preferred_leader: u64,
    path: Text,
    reply: Reply,
) -> Code {
    // SAFETY: the caller passes an array of this length.
    let members = unsafe { array("members", members, count) };
    reply.deliver(node, |node| {
        Ok(node.groups()?.import_group(group_config(group, members?, preferred_leader)?, path.path("path")?))
    })
}

/// Stops this node's replica without deleting it. Callbacks that were already queued may run after the result. The
/// replica appears as failed until `raftyard_group_restart` or the node's next start opens it.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_close(node: Option<&Node>, group: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.groups()?.close_group(GroupId(group))))
}

/// Opens a replica that has failed or is closed.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_restart(node: Option<&Node>, group: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| Ok(node.group(group)?.restart()))
}

/// Permanently deletes this node's replica and its log, and calls `destroy`. Remove the replica from the membership
/// first. To delete a whole group, pass `even_if_member` on all of its nodes.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_remove(node: Option<&Node>, group: u64, even_if_member: bool, reply: Reply) -> Code {
    reply.deliver(node, |node| {
        let (node, group) = (node.groups()?, GroupId(group));
        let removal = if even_if_member { node.remove_group_anyway(group) } else { node.remove_group(group) };
        Ok(async move { removal.await.map_err(Error::of_removal) })
    })
}

/// Sets an option like `raftyard_options_set_group`. It takes effect when the replica is next created or restarted.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_set_option(node: Option<&Node>, group: u64, name: Text, value: Text) -> Code {
    guard(|| {
        let node = required("node", node)?;
        node.groups()?;
        lock(&node.group_options).set(group, name, value)
    })
}
