//! The requests of a cluster.

use crate::cluster_status::Partition;
use crate::codes::*;
use crate::error::{Error, Result};
use crate::node::{Node, parse};
use crate::outcome::Outcome;
use crate::queue::Results;
use crate::reply::Reply;
use crate::sender::Sender;
use crate::settings;
use crate::status::Comparison;
use crate::values::{Slice, Text, id_or_zero};
use futures_util::{FutureExt, TryFutureExt};
use raftyard_cluster::admin::{Admin, HttpRequest};
use raftyard_cluster::{Cluster, ClusterId, Descriptor, NodeSpec, Operation, RequestError};
use raftyard_node::settings::table::host_port;
use raftyard_node::{Bytes, NodeId};

/// The node gets its share of the replicas and the leaders.
pub const RAFTYARD_NODE_ACTIVE: u32 = 0;
/// The node leads no partitions, and hosts only the replicas that no other node can take.
pub const RAFTYARD_NODE_DRAINED: u32 = 1;
/// The node is removed as soon as it hosts no replica. Its id can never be used again.
pub const RAFTYARD_NODE_LEAVING: u32 = 2;

/// Creates a cluster of running nodes that were started with the option `join` and with empty stores. `nodes` is
/// written like the option `initial_nodes`. Call this once, on any of them. A repeated call fails with
/// `RAFTYARD_EXISTS`. Sets `number` to the cluster's identity.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_create(node: Option<&Node>, nodes: Text, reply: Reply) -> Code {
    reply.deliver(node, |node| {
        let nodes = parse("nodes", nodes, NodeSpec::parse_list)?;
        node.with_admin_handle(|cluster| Ok(cluster.create(nodes).map_ok(ClusterId::get)))
    })
}

/// Applies a command at most once, in the partition that has `key`. Any node accepts the request, and retries it for up
/// to `request_timeout` while that is safe. Sets `data` to the response.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_propose(node: Option<&Node>, key: Slice, command: Slice, reply: Reply) -> Code {
    deliver_routed(node, reply, |node, cluster| {
        let key = key.read("key")?;
        let command = command.read("command")?;

        Ok(match node.timed_requests(cluster) {
            Some(requests) => requests.propose_borrowed(key, command),
            None => cluster.propose_borrowed(key, command),
        })
    })
}

/// Like `raftyard_cluster_propose`, but also retries after a leader has failed, without applying the command twice.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_propose_exactly_once(
    node: Option<&Node>,
    key: Slice,
    command: Slice,
    reply: Reply,
) -> Code {
    deliver_routed(node, reply, |node, cluster| {
        let key = node.copy("key", key)?;
        let command = node.copy("command", command)?;

        Ok(match node.timed_requests(cluster) {
            Some(requests) => requests.propose_exactly_once(key, command),
            None => cluster.propose_exactly_once(key, command),
        })
    })
}

/// Applies a command once, however often it is proposed with the same `id` and `key` through any node within
/// `session_timeout`. A repetition returns the first response. Use this if your own clients retry.
/// If `session_bytes_max` has evicted that response, the outcome is unknown, and the command is not applied again.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_propose_with_id(
    node: Option<&Node>,
    id: Slice,
    key: Slice,
    command: Slice,
    reply: Reply,
) -> Code {
    deliver_routed(node, reply, |node, cluster| {
        let id = node.copy("id", id)?;
        let key = node.copy("key", key)?;
        let command = node.copy("command", command)?;

        Ok(match node.timed_requests(cluster) {
            Some(requests) => requests.propose_with_id(id, key, command),
            None => cluster.propose_with_id(id, key, command),
        })
    })
}

/// Performs a linearizable read in the partition that has `key`. Sets `data` to the response.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_read(node: Option<&Node>, key: Slice, query: Slice, reply: Reply) -> Code {
    deliver_routed(node, reply, |node, cluster| {
        let key = node.copy("key", key)?;
        let query = node.copy("query", query)?;

        Ok(match node.timed_requests(cluster) {
            Some(requests) => requests.read(key, query),
            None => cluster.read(key, query),
        })
    })
}

/// Sets `partitions` to the one partition that has `key`, and `node` to its leader or 0, as far as this node knows.
/// This request and the next two never wait.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_route(node: Option<&Node>, key: Slice, reply: Reply) -> Code {
    reply.deliver_now(node, |node| {
        node.with_cluster(|cluster| {
            let key = key.read("key")?;
            Ok(partitions([route(cluster, key)?]).with(|fields, _| fields.node = id_or_zero(cluster.leader_of(key))))
        })
    })
}

/// Sets `partitions` and `count` to the partitions whose data is on this node, in the order of their keys.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_local_partitions(node: Option<&Node>, reply: Reply) -> Code {
    reply.deliver_now(node, |node| node.with_cluster(|cluster| Ok(partitions(cluster.local_partitions()))))
}

/// Sets `number` to the highest `application_version` that every node supports, or to 0 until this node has learned it.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_application_version(node: Option<&Node>, reply: Reply) -> Code {
    reply.deliver_now(node, |node| node.with_cluster(|cluster| Ok(cluster.application_version())))
}

/// Sets `cluster`. The request asks every node about the partitions that it leads.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_status(node: Option<&Node>, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.status()))
}

/// Like `raftyard_cluster_status`, for displays and health checks. After four seconds without the catalog, it sets
/// `cluster` to this node's last known state, with the nodes and the leaders that it can reach now.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_last_known_status(node: Option<&Node>, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.last_known_status().map(Result::Ok)))
}

/// Splits the partition that has `key`, so that a new partition starts at `key`. Fails with `RAFTYARD_EXISTS` if one
/// already does. Sets `partitions` to both parts.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_split(node: Option<&Node>, key: Slice, reply: Reply) -> Code {
    deliver(node, reply, |cluster| {
        let key = key.copy("key")?;
        let partition = route(cluster, &key)?;
        if partition.range().start == key {
            return Err(Error::new(RAFTYARD_EXISTS, "a partition already starts at this key"));
        }
        Ok(cluster.split(&partition, key).map_ok(|(left, right)| partitions([left, right])))
    })
}

/// Merges the partition that has `key` with its right neighbour, and sets `partitions` to the result. After
/// `RAFTYARD_IN_PROGRESS`, the merge continues in the background.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_merge(node: Option<&Node>, key: Slice, reply: Reply) -> Code {
    deliver(node, reply, |cluster| {
        let left = route(cluster, key.read("key")?)?;
        let is_last =
            || Error::new(RAFTYARD_CONFLICT, "the key is in the last partition; pass a key of the left partition");
        let right = route(cluster, left.range().end.as_ref().ok_or_else(is_last)?)?;
        Ok(cluster.merge(&left, &right).map_ok(|merged| partitions([merged])))
    })
}

/// Compares the checksums of the replicas of the partition that has `key`. Sets `comparison`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_verify(node: Option<&Node>, key: Slice, reply: Reply) -> Code {
    deliver(node, reply, |cluster| {
        let compared = cluster.verify(&route(cluster, key.read("key")?)?);
        Ok(compared.map_ok(|found| Comparison::outcome(&found.differing, &found.unverified)))
    })
}

/// Discards the replica on the node `id` of the partition that has `key`. The cluster then copies the partition again.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_replace_replica(node: Option<&Node>, key: Slice, id: u64, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.replace_replica(&route(cluster, key.read("key")?)?, NodeId(id))))
}

/// Declares that the quarantined replica on the node `id` has the correct data of the partition that has `key`. THE
/// OTHER COPIES ARE THEN REPLACED WITH ITS DATA. The call is rejected unless the partition `has_no_sound_copy`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_trust_replica(node: Option<&Node>, key: Slice, id: u64, reply: Reply) -> Code {
    deliver(node, reply, |cluster| Ok(cluster.trust_replica(&route(cluster, key.read("key")?)?, NodeId(id))))
}

/// Adds the node that listens on `address`, which then receives its share of the partitions. Start it with the option
/// `join` and an empty store, before or after this call. `zone` may be null.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_add_node(
    node: Option<&Node>,
    id: u64,
    address: Text,
    zone: Text,
    reply: Reply,
) -> Code {
    reply.deliver(node, |node| {
        let spec = NodeSpec::at(NodeId(id), parse("address", address, host_port)?).in_zone(zone.read_optional("zone")?);
        node.with_cluster(|cluster| Ok(cluster.add_node(spec)))
    })
}

/// Drains, removes or reactivates a node. `state` is a `RAFTYARD_NODE_` constant. The replicas move in the background.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_set_node_state(node: Option<&Node>, id: u64, state: u32, reply: Reply) -> Code {
    deliver(node, reply, |cluster| match state {
        RAFTYARD_NODE_ACTIVE => Ok(cluster.activate_node(NodeId(id))),
        RAFTYARD_NODE_DRAINED => Ok(cluster.drain_node(NodeId(id))),
        RAFTYARD_NODE_LEAVING => Ok(cluster.remove_node(NodeId(id))),
        _ => Err(Error::argument(format!("state is {state}, but must be a RAFTYARD_NODE_ constant"))),
    })
}

/// Changes a shared setting on all nodes, such as `split_bytes`. docs/configuration.md marks those settings.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_set_option(node: Option<&Node>, name: Text, value: Text, reply: Reply) -> Code {
    deliver(node, reply, |cluster| {
        let (name, value) = (name.read("name")?.to_owned(), value.read("value")?.to_owned());
        let (sender, parsed) = flume::bounded(1);
        let change = cluster
            .change_settings(move |shared| drop(sender.send(settings::set_shared_option(shared, &name, &value))));
        Ok(change.map(move |changed| parsed.try_recv().unwrap_or(Ok(())).and(changed.map_err(Error::from))))
    })
}

/// Runs an operator's command, such as "status", "may-stop 2", "maintenance 2 on" or "replicas 5". "help" lists all
/// commands. Sets `data` to the text for the operator. If the command fails or the status shows a problem, that text is
/// in `message`. A command that asks for confirmation fails with `RAFTYARD_CONFLICT` until you add "--yes".
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_command(node: Option<&Node>, command: Text, reply: Reply) -> Code {
    deliver(node, reply, |cluster| {
        // The caller is in this process, so it authorises itself.
        let token = "a caller in this process";
        let (admin, authorization) = (Admin::with_token(token).expect("the token is valid"), format!("Bearer {token}"));
        let request =
            HttpRequest::new("POST", "command", command.read("command")?.as_bytes()).with_authorization(&authorization);
        Ok(admin.respond(cluster, request).map(|response| match response.status {
            200 => Ok(response.body),
            409 | 428 => Err(Error::new(RAFTYARD_CONFLICT, response.body.trim_end())),
            503 => Err(Error::new(RAFTYARD_NOT_READY, response.body.trim_end()).unknown_if(true)),
            _ => Err(Error::argument(response.body.trim_end())),
        }))
    })
}

pub(crate) fn deliver<T: Into<Outcome>, E: Into<Error>, F>(
    node: Option<&Node>,
    reply: Reply,
    start: impl FnOnce(&Cluster) -> Result<F>,
) -> Code
where
    F: Future<Output = std::result::Result<T, E>> + Send + 'static,
{
    reply.deliver(node, |node| node.with_cluster(start))
}

fn deliver_routed(
    node: Option<&Node>,
    reply: Reply,
    send: impl FnOnce(&Sender<'_>, &Cluster) -> Result<Operation<std::result::Result<Bytes, RequestError>>>,
) -> Code {
    reply.deliver_results(node, |node| node.with_cluster(|cluster| send(node, cluster).map(Results::Routed)))
}

pub(crate) fn route(cluster: &Cluster, key: &[u8]) -> Result<Descriptor> {
    let problem = "this node has not learned which partition has the key; try again soon";
    cluster.route(key).ok_or_else(|| Error::new(RAFTYARD_PARTITION_CHANGING, problem).retryable_if(true))
}

fn partitions(descriptors: impl AsRef<[Descriptor]>) -> Outcome {
    Outcome::new(|fields, arena| (fields.partitions, fields.count) = arena.list(descriptors.as_ref(), Partition::new))
}
