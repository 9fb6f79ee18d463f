//! The status of groups, and the metrics of a node.

use crate::codes::Code;
use crate::error::Result;
use crate::membership::GroupMembership;
use crate::node::Node;
use crate::outcome::Outcome;
use crate::reply::Reply;
use crate::values::{Arena, Slice, Text, id_or_zero, microseconds};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use raftyard_cluster::admin::HttpRequest;
use raftyard_node::status::{self, RoleName};
use raftyard_node::{GroupId, NodeId, metrics};
use std::time::Duration;

/// The replica follows a leader, or waits for an election.
pub const RAFTYARD_ROLE_FOLLOWER: u32 = 0;
/// The replica asks whether it could win an election.
pub const RAFTYARD_ROLE_PRE_CANDIDATE: u32 = 1;
/// The replica asks for votes.
pub const RAFTYARD_ROLE_CANDIDATE: u32 = 2;
/// The replica leads its group.
pub const RAFTYARD_ROLE_LEADER: u32 = 3;
/// This node's disk has lost the replica, and the leader replaces it.
pub const RAFTYARD_ROLE_LOST: u32 = 4;
/// The replica has failed, or is closed.
pub const RAFTYARD_ROLE_FAILED: u32 = 5;

/// The status of a group, as its replica on this node sees it. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct GroupStatus {
    group: u64,
    replica: u64,
    term: u64,
    /// The leader's node, or 0.
    leader: u64,
    /// The node that should lead whenever it is available, or 0.
    preferred_leader: u64,
    last_index: u64,
    /// The highest index that has been fsynced to this node's log.
    durable_index: u64,
    commit_index: u64,
    applied_index: u64,
    /// The newest membership in the log, which may be uncommitted.
    membership: *const GroupMembership,
    /// The other members. Only the leader lists them.
    peers: *const *const PeerStatus,
    peer_count: usize,
    /// The reason why the replica has stopped, or an empty string.
    failure: Text,
    /// A `RAFTYARD_ROLE_` constant.
    role: u32,
}

/// Another member, as the leader sees it. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct PeerStatus {
    node: u64,
    replica: u64,
    /// The member has durably stored every entry up to this index.
    match_index: u64,
    /// The microseconds since the member last responded, or 0 if that is less than `election_timeout_max`.
    down_for_us: u64,
    /// Whether this node is connected to the member.
    is_reachable: bool,
    needs_snapshot: bool,
}

/// The result of comparing the checksums of replicas. They are all equal if both lists of nodes are empty. This struct
/// can grow.
#[derive(Debug)]
#[repr(C)]
pub struct Comparison {
    differing: *const u64,
    differing_count: usize,
    /// The nodes that have returned no checksum.
    unverified: *const u64,
    unverified_count: usize,
}

/// Sets `groups` to the status of this one group.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_status(node: Option<&Node>, group: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| {
        Ok(node.requests().group(GroupId(group)).status().map_ok(|status| statuses(vec![status])))
    })
}

/// Compares the checksums of all replicas at one log position, and waits for up to `timeout_us` microseconds for them.
/// This node must be the leader. Sets `comparison`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_group_verify(node: Option<&Node>, group: u64, timeout_us: u64, reply: Reply) -> Code {
    reply.deliver(node, |node| {
        Ok(node.group(group)?.verify(Duration::from_micros(timeout_us)).map_ok(|report| {
            let differing: Vec<_> = report.differing().map(|replica| replica.node).collect();
            Comparison::outcome(&differing, &report.unverified().map(|replica| replica.node).collect::<Vec<_>>())
        }))
    })
}

/// Sets `groups` and `count` to the status of all groups on this node, or only of those that need attention.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_statuses(node: Option<&Node>, only_unhealthy: bool, reply: Reply) -> Code {
    reply.deliver(node, |node| {
        Ok(if only_unhealthy { node.requests().unhealthy_groups() } else { node.requests().statuses() }
            .map_ok(statuses))
    })
}

/// Sets `data` to the metrics of the node and of its cluster, as OpenMetrics text.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_metrics(node: Option<&Node>, reply: Reply) -> Code {
    reply.deliver(node, |node| {
        Ok(respond(node, "GET", "/metrics", "", &[])?.map(|(status, _, body)| match status {
            200 => Ok(body),
            _ => Err(crate::error::Error::new(crate::codes::RAFTYARD_NOT_READY, body.trim_end())),
        }))
    })
}

/// Handles a request that your own HTTP server has received. "/" is a status page, and "/metrics" has the metrics. A
/// cluster also serves "/node", "/command" for `raftyard partitions`, and the probes "/livez" and "/readyz", which
/// need no token. `path` includes the query, and `body` can have 512 KiB. `authorization` is the value of that header,
/// or null. Sets `number` to the status code, `message` to the content type, and `data` to the body.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_http(
    node: Option<&Node>,
    method: Text,
    path: Text,
    authorization: Text,
    body: Slice,
    reply: Reply,
) -> Code {
    reply.deliver(node, |node| {
        let (method, path) = (method.read("method")?, path.read("path")?);
        let response = respond(node, method, path, authorization.read_optional("authorization")?, body.read("body")?)?;
        Ok(response.map(|(status, content_type, body)| {
            Result::Ok(
                Outcome::from(body)
                    .with(|fields, arena| (fields.number, fields.message) = (status.into(), arena.text(content_type))),
            )
        }))
    })
}

/// The status code, the content type and the body.
type HttpResponse = (u16, &'static str, String);

fn respond(
    node: &Node,
    method: &str,
    path: &str,
    authorization: &str,
    body: &[u8],
) -> Result<BoxFuture<'static, HttpResponse>> {
    if node.is_cluster {
        let request = HttpRequest::new(method, path, body).with_authorization(authorization);
        let response = node.with_admin_handle(|cluster| Ok(node.admin.respond(cluster, request)))?;
        return Ok(response.map(|response| (response.status, response.content_type, response.body)).boxed());
    }
    node.if_running(|| ())?;
    let (id, path, is_get) = (node.requests().id(), path.to_owned(), matches!(method, "GET" | "HEAD"));
    let text = |status, text: &str| (status, "text/plain; charset=utf-8", format!("{text}\n"));
    let document = node.requests().health().map_ok(move |health| metrics::respond(id, &health, &path));
    let response = document.map(move |document| match document {
        Ok(Some(document)) if is_get => (200, document.content_type, document.body),
        Ok(Some(_)) => text(405, "use GET for this path"),
        Ok(None) => text(404, "the paths are / and /metrics"),
        Err(error) => text(503, &error.to_string()),
    });
    Ok(response.boxed())
}

fn statuses(statuses: Vec<status::GroupStatus>) -> Outcome {
    Outcome::new(|fields, arena| (fields.groups, fields.count) = arena.list(statuses, GroupStatus::new))
}

impl GroupStatus {
    fn new(status: status::GroupStatus, arena: &mut Arena) -> GroupStatus {
        let (peers, peer_count) = arena.list(status.peers, |peer, _| PeerStatus {
            node: peer.node.0,
            replica: peer.replica.0,
            match_index: peer.match_index.0,
            down_for_us: microseconds(peer.down_for),
            is_reachable: peer.reachable,
            needs_snapshot: peer.pending,
        });
        GroupStatus {
            group: status.group.0,
            replica: status.replica.0,
            term: status.term.0,
            leader: id_or_zero(status.leader),
            preferred_leader: id_or_zero(status.preferred_leader),
            last_index: status.last_index.0,
            durable_index: status.durable_index.0,
            commit_index: status.commit_index.0,
            applied_index: status.applied_index.0,
            membership: GroupMembership::lend(&status.configuration, status.configuration_index, None, arena),
            peers,
            peer_count,
            failure: status.failure.map(|failure| arena.text(failure.reason)).unwrap_or_default(),
            role: match status.role {
                RoleName::Follower => RAFTYARD_ROLE_FOLLOWER,
                RoleName::PreCandidate => RAFTYARD_ROLE_PRE_CANDIDATE,
                RoleName::Candidate => RAFTYARD_ROLE_CANDIDATE,
                RoleName::Leader => RAFTYARD_ROLE_LEADER,
                RoleName::Lost => RAFTYARD_ROLE_LOST,
                RoleName::Failed => RAFTYARD_ROLE_FAILED,
            },
        }
    }
}

impl Comparison {
    pub(crate) fn outcome(differing: &[NodeId], unverified: &[NodeId]) -> Outcome {
        Outcome::new(|fields, arena| {
            let ((differing, differing_count), (unverified, unverified_count)) =
                (arena.nodes(differing), arena.nodes(unverified));
            fields.comparison = arena.one(Comparison { differing, differing_count, unverified, unverified_count });
        })
    }
}
