//! The inputs and outputs of a core. A driver (the real one, or the simulator) carries these values and decides nothing.

pub use super::ids::{CoreId, LinkId};

use super::jobs::Job;
use crate::event::Event;
use crate::request::{Answer, Request, Unavailable};
use crate::wire::HeartbeatPart;
use raftyard_raft::{GroupId, Instant, NodeId, Sender};
use raftyard_storage::incarnations::LogMark;
use raftyard_storage::io::{IoId, IoOp, IoResult, Volume};
use std::collections::VecDeque;

/// Data that the cores of one node exchange with every heartbeat. Losing a value has the same effect as losing a heartbeat.
#[derive(Debug)]
pub enum Aggregate {
    /// The heartbeats that a core has for cores of other nodes. The node's first core sends them.
    Submitted(Vec<HeartbeatPart>),
    /// Heartbeats from cores of another node for this core.
    Heard {
        /// The connection over which they came. Later connections have higher ids.
        link: LinkId,
        /// The node that sent them.
        from: Sender,
        /// The heartbeats, with one part for each sending core.
        parts: Vec<HeartbeatPart>,
        /// The progress of the log on the sending node's first core.
        mark: LogMark,
        /// The arrival time of the heartbeats, on the clock that all cores of a node share.
        at: Instant,
    },
    /// Reports that the node's first core is running. That core sends the heartbeats of all cores.
    Carried,
    /// Reports how many batches of another core's log became durable in the last heartbeat interval.
    Wrote(u64),
}

impl Aggregate {
    /// Whether a peer revokes groups, whose replicas then have work.
    pub(crate) fn revokes_groups(&self) -> bool {
        matches!(self, Aggregate::Heard { parts, .. } if parts.iter().any(|part| !part.beat.groups.is_empty()))
    }
}

/// An event that the driver reports to the core.
#[derive(Debug)]
pub enum Input<'a> {
    /// A request from another thread, or from another core of this node.
    Mail(Request),
    /// Heartbeat data from another core of this node.
    Aggregate(Aggregate),
    /// A dialled connection is established, or a connection was accepted.
    LinkUp(LinkId),
    /// Bytes arrived on a connection. The core copies what it keeps.
    Bytes {
        /// The connection.
        link: LinkId,
        /// Any number of bytes; frames may be split anywhere.
        bytes: &'a [u8],
    },
    /// The driver has received more bytes than it passed to the core in this turn. It passes the remaining bytes in the next
    /// turn.
    Behind,
    /// The buffer of this link's last [`Output::Send`] was passed to the kernel. This input returns the buffer to the core
    /// for reuse.
    Sent {
        /// The connection.
        link: LinkId,
        /// The buffer.
        buffer: Vec<u8>,
    },
    /// The connection was closed by either side, or could not be established. No further input names this link.
    LinkDown(LinkId),
    /// A disk operation completed. Completions may come in any order.
    IoDone {
        /// The operation.
        id: IoId,
        /// Its result.
        result: IoResult,
    },
    /// The driver has measured the volume of the core's log. Without this input, the volume does not limit the log.
    Volume(Volume),
    /// Request for another core could not be delivered: that core has stopped, or its mailbox is full.
    Undelivered {
        /// The destination core.
        core: CoreId,
        /// The request.
        mail: Request,
        /// Why it could not be delivered.
        why: Unavailable,
    },
    /// The time of [`next_deadline`](crate::Core::next_deadline) has come. Passing this too early is harmless.
    Deadline,
}

impl Input<'_> {
    /// The time at which the input is known to have arrived. Heartbeats that another core received carry their own
    /// arrival time, which may be later than `now`: the driver may have read the clock before it looked for them.
    pub(super) fn arrival_time(&self, now: Instant) -> Instant {
        match self {
            Input::Aggregate(Aggregate::Heard { at, .. }) => now.max(*at),
            _ => now,
        }
    }
}

/// Something that the driver must do.
#[derive(Debug)]
pub enum Output {
    /// Submit a disk operation, and report its completion with [`Input::IoDone`].
    Io {
        /// The operation's id.
        id: IoId,
        /// The operation.
        op: IoOp,
    },
    /// Connect to a core of another node, and report the result with [`Input::LinkUp`] or [`Input::LinkDown`].
    Dial {
        /// The id of the new connection.
        link: LinkId,
        /// The node to connect to.
        node: NodeId,
        /// The core to connect to.
        core: CoreId,
    },
    /// Pass heartbeat data to another core of the node. If this would block, drop it.
    Aggregate {
        /// The core that it is for.
        core: CoreId,
        /// The data.
        aggregate: Aggregate,
    },
    /// Write the whole buffer to the connection, then report [`Input::Sent`]. A link has at most one send in flight.
    /// After [`share_entries`](crate::Core::share_entries), the buffer is complete only with the result of
    /// [`take_shared`](crate::Core::take_shared).
    Send {
        /// The connection.
        link: LinkId,
        /// The bytes to write.
        buffer: Vec<u8>,
    },
    /// Close the connection once everything sent before is written. The driver need not report this; a late
    /// [`Input::LinkDown`] is ignored.
    Close(LinkId),
    /// Run this job where blocking is allowed, after all earlier jobs of its [lane](Job::lane). Send the results to the core as
    /// [`Request::Done`], in the same order.
    Job(Job),
    /// Deliver a response to the waiting caller by calling [`Answer::deliver`].
    Answer(Answer),
    /// Deliver a request to another core of the node, in order with all earlier requests for it. If that is impossible, report
    /// [`Input::Undelivered`]. A full mailbox may reject any request except [`Request::Core`].
    ToCore {
        /// The core that it is for.
        core: CoreId,
        /// The request to deliver.
        mail: Request,
    },
    /// Deliver this group's requests to this core from now on. The core hosts the group, although
    /// [`core_of`](crate::core::core_of) assigns it to another core.
    Placed(GroupId),
    /// Pass this event to the subscribers of the node's events.
    Event(Event),
    /// Report this to the operator (in the log), and stop the node if [`Notice::is_fatal`].
    Notice(Notice),
}

/// Allows responses to be appended to the core's outputs.
impl Extend<Answer> for VecDeque<Output> {
    #[inline(always)]
    fn extend<I: IntoIterator<Item = Answer>>(&mut self, answers: I) {
        for answer in answers {
            self.push_back(Output::Answer(answer));
        }
    }
}

/// An event that an operator must know of.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Notice {
    /// The core's log failed. The core no longer acknowledges anything.
    #[error(
        "core {}: the log failed and no longer acknowledges writes: {failure}; check the disk that holds \
         data_dir, then restart this node", core.0
    )]
    WalFailed {
        /// The core.
        core: CoreId,
        /// What failed, with the name of the file.
        failure: String,
    },
    /// A peer has seen a later incarnation of this node than the data directory records, so the directory is an older copy. The
    /// driver must record this in the directory ([`Incarnations::mark_outdated`](raftyard_storage::incarnations::Incarnations::mark_outdated)). The next
    /// startup then discards the data that cannot be trusted.
    #[error(
        "core {}: data_dir is an older copy: another node has seen a later state of this node (startup number {met}), \
         so acknowledged writes are missing here. Restart this node, so that the other nodes re-replicate its groups",
        core.0
    )]
    Outdated {
        /// The core.
        core: CoreId,
        /// The number of the later incarnation.
        met: u64,
    },
    /// This node rejected a peer, or a peer rejected this node. The text describes the remedy.
    #[error("{0}")]
    Refused(String),
}

impl Notice {
    /// Returns whether the node must stop. A failed log alone is not fatal, because the core's leaders have stepped down and
    /// every response reports the failure.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        matches!(self, Notice::Outdated { .. })
    }
}
