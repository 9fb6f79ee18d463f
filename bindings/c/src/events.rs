//! The events of a node.

use crate::codes::Code;
use crate::error::required;
use crate::membership::GroupMembership;
use crate::node::Node;
use crate::outcome::Outcome;
use crate::queue::Queue;
use crate::reply::subscribe;
use crate::values::{Arena, Text, id_or_zero};
use futures_util::{StreamExt, stream};
use raftyard_node::{GroupId, NodeId, status};

/// An event that only its `text` describes.
pub const RAFTYARD_EVENT_OTHER: u32 = 0;
/// The leader of `group` in `term` is `node`, or is unknown if that is 0.
pub const RAFTYARD_EVENT_LEADER_CHANGED: u32 = 1;
/// `group` has applied `membership`.
pub const RAFTYARD_EVENT_MEMBERS_CHANGED: u32 = 2;
/// This node's replica of `group` has stopped, for the reason in `text`.
pub const RAFTYARD_EVENT_GROUP_FAILED: u32 = 3;
/// This node's replica of `group` runs again.
pub const RAFTYARD_EVENT_GROUP_RESTARTED: u32 = 4;
/// `group` was not created, for the reason in `text`.
pub const RAFTYARD_EVENT_GROUP_NOT_CREATED: u32 = 5;
/// This node's replica, whose id is `number`, is no longer a member of `group`. Call `raftyard_group_remove` to delete
/// it.
pub const RAFTYARD_EVENT_REPLICA_REMOVED: u32 = 6;
/// This node's replica of `group` has been deleted.
pub const RAFTYARD_EVENT_GROUP_REMOVED: u32 = 7;
/// This node has sent a snapshot of `group` to `node`.
pub const RAFTYARD_EVENT_SNAPSHOT_SENT: u32 = 8;
/// This node has installed a snapshot of `group` at `index` from `node`.
pub const RAFTYARD_EVENT_SNAPSHOT_INSTALLED: u32 = 9;
/// A connection to `node` has been established.
pub const RAFTYARD_EVENT_PEER_CONNECTED: u32 = 10;
/// A connection to `node` has failed.
pub const RAFTYARD_EVENT_PEER_UNREACHABLE: u32 = 11;
/// The log of core `number` has failed. Restart the node.
pub const RAFTYARD_EVENT_CORE_FAILED: u32 = 12;
/// The subscriber was too slow, and has missed `number` events. Read the statuses again.
pub const RAFTYARD_EVENT_MISSED: u32 = 13;

/// An event of a node. Its kind names the fields that are set. Ignore kinds that you do not know. This struct can grow.
#[derive(Debug, Default)]
#[repr(C)]
pub struct Event {
    /// A `RAFTYARD_EVENT_` constant.
    kind: u32,
    group: u64,
    node: u64,
    term: u64,
    index: u64,
    number: u64,
    membership: *const GroupMembership,
    text: Text,
}

/// Subscribes to the node's future events. Each item sets `event`. A slow subscriber never delays the node.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_node_subscribe_events(node: Option<&Node>, queue: Option<&Queue>, token: u64) -> Code {
    subscribe(queue, token, || {
        let node = required("node", node)?;
        let mut events = node.if_running(|| node.requests().events())?;
        Ok(stream::poll_fn(move |context| events.poll_next(context)).map(|event| {
            Outcome::new(|fields, arena| {
                let event = Event::new(event, arena);
                fields.event = arena.one(event);
            })
        }))
    })
}

impl Event {
    fn new(event: status::Event, arena: &mut Arena) -> Event {
        use status::Event::*;
        let plain = |kind| Event { kind, ..Event::default() };
        let of_group = |kind, group: GroupId| Event { group: group.0, ..plain(kind) };
        let of_peer = |kind, node: NodeId| Event { node: node.0, ..plain(kind) };
        match event {
            LeaderChanged { group, leader, term, .. } => {
                Event { node: id_or_zero(leader), term: term.0, ..of_group(RAFTYARD_EVENT_LEADER_CHANGED, group) }
            }
            MembersChanged { group, configuration, index, .. } => Event {
                membership: GroupMembership::lend(&configuration, index, None, arena),
                ..of_group(RAFTYARD_EVENT_MEMBERS_CHANGED, group)
            },
            GroupFailed { group, failure, .. } => {
                Event { text: arena.text(failure.reason), ..of_group(RAFTYARD_EVENT_GROUP_FAILED, group) }
            }
            GroupRestarted { group, .. } => of_group(RAFTYARD_EVENT_GROUP_RESTARTED, group),
            GroupNotCreated { group, reason, .. } => {
                Event { text: arena.text(reason), ..of_group(RAFTYARD_EVENT_GROUP_NOT_CREATED, group) }
            }
            ReplicaRemoved { group, replica, .. } => {
                Event { number: replica.0, ..of_group(RAFTYARD_EVENT_REPLICA_REMOVED, group) }
            }
            GroupRemoved { group, .. } => of_group(RAFTYARD_EVENT_GROUP_REMOVED, group),
            SnapshotSent { group, to, .. } => Event { node: to.0, ..of_group(RAFTYARD_EVENT_SNAPSHOT_SENT, group) },
            SnapshotInstalled { group, from, index, .. } => {
                Event { node: from.0, index: index.0, ..of_group(RAFTYARD_EVENT_SNAPSHOT_INSTALLED, group) }
            }
            PeerConnected { node, .. } => of_peer(RAFTYARD_EVENT_PEER_CONNECTED, node),
            PeerUnreachable { node, .. } => of_peer(RAFTYARD_EVENT_PEER_UNREACHABLE, node),
            CoreFailed { core, .. } => Event { number: core.0.into(), ..plain(RAFTYARD_EVENT_CORE_FAILED) },
            Missed { events, .. } => Event { number: events, ..plain(RAFTYARD_EVENT_MISSED) },
            other => Event { text: arena.text(format!("{other:?}")), ..plain(RAFTYARD_EVENT_OTHER) },
        }
    }
}
