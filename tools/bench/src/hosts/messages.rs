//! The messages between the client and a node. Both run the same build, so the format may change in any release.
//!
//! The indexes of nodes and groups are zero-based.

use crate::load::Retry;
use raftyard_node::entries::LogIndex;
use raftyard_node::status::{TraceEvent, TracePoint};
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::ops::Range;

/// The first message. Its payload is the JSON of the settings, and the node returns `()` when it has started.
#[derive(Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) node: u16,
    pub(super) hosts: Vec<SocketAddr>,
    /// The JSON of the settings omits the driver.
    pub(super) io_driver: String,
}

/// A later message of the client.
#[derive(Serialize, Deserialize)]
pub(super) enum ToNode {
    /// The payload is the value of a write, and is empty for a read.
    Request {
        slot: usize,
        key: u32,
    },
    FindLeader {
        partition: u32,
    },
    Ping,
    Call(Call),
    /// The node stops, sends its sequences, and returns its readings.
    Finish,
}

/// A step outside the load, during which the node serves no other message.
#[derive(Serialize, Deserialize)]
pub(super) enum Call {
    CheckPeers,
    CreateReplicas { groups: Range<u32>, leaders: bool },
    Leaders(Vec<u32>),
    Readiness,
    LogEnds,
    MeasureBaseline { rate: Option<u32> },
    TakeWritten,
}

/// A message of a node.
#[derive(Serialize, Deserialize)]
pub(super) enum ToClient {
    Done {
        slot: usize,
        index: u64,
    },
    /// Without `retry`, the outcome is unknown.
    NotDone {
        slot: usize,
        kind: String,
        retry: Option<Retry>,
    },
    Leader {
        partition: u32,
        node: u16,
    },
    Pong(Pong),
    /// The payload is the next chunk of the group's applied sequence.
    Sequence {
        group: u32,
    },
    /// The payload is the JSON of a call's result.
    Return,
    /// The node exits with this error.
    Failed(String),
}

/// The node's clock, its CPU time, and its trace events since the previous ping.
#[derive(Serialize, Deserialize)]
pub(super) struct Pong {
    pub(super) clock_nanos: u64,
    pub(super) cpu_nanos: u64,
    pub(super) events: Vec<Event>,
}

/// A [`TraceEvent`] without its node.
#[derive(Serialize, Deserialize)]
pub(super) struct Event {
    group: u64,
    index: u64,
    /// The position in [`points`].
    point: usize,
    at_nanos: u64,
}

impl Event {
    pub(super) fn encode(event: TraceEvent, nodes: usize) -> Option<Event> {
        let point = points(nodes).position(|point| point == event.point)?;
        Some(Event { group: event.group.0, index: event.index.0, point, at_nanos: event.at_nanos })
    }

    pub(super) fn decode(&self, node: NodeId, nodes: usize) -> Option<TraceEvent> {
        let point = points(nodes).nth(self.point)?;
        Some(TraceEvent {
            group: GroupId(self.group),
            index: LogIndex(self.index),
            node,
            point,
            at_nanos: self.at_nanos,
        })
    }
}

/// Lists the points that the stages use.
fn points(nodes: usize) -> impl Iterator<Item = TracePoint> {
    use TracePoint::{Acknowledged, Applied, Durable, Proposed, Received, TurnEnded};

    let acknowledgements = (1..=nodes as u64).map(NodeId).map(Acknowledged);
    [Proposed, TurnEnded, Received, Durable, Applied].into_iter().chain(acknowledgements)
}
