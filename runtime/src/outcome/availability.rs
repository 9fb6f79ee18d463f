//! The reasons why a group cannot process a request of any kind.

use std::fmt;
use std::time::Duration;

/// The reason why a group cannot process a request on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unavailable {
    /// A queue is full. Try again after the suggested delay.
    #[error("{0}")]
    Overloaded(Overload),
    /// The group is not on this node. `GroupHandle::locate` may be able to tell you which nodes host the group.
    #[error("no such group on this node")]
    NoSuchGroup,
    /// This node's replica has failed, was closed, or is being restarted or repaired. The group's status contains the
    /// reason.
    #[error("the group's replica on this node has failed, was closed, or is being repaired; see the group's status")]
    GroupFailed,
    /// The core's write-ahead log has failed, so the core no longer serves requests.
    #[error("this core's write-ahead log failed; see the node's log messages")]
    WalFailed,
    /// The node is shutting down, or the group's core has stopped.
    #[error("the node is shutting down, or the group's core has stopped")]
    Stopped,
}

/// The details of an error's variant `Overloaded`. A limit was reached, so the request was rejected and had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Overload {
    /// The limit that was reached.
    pub limit: Limit,
    /// The suggested delay before a retry, estimated from the core's current throughput. An earlier retry will probably
    /// be rejected again.
    pub retry_after: Duration,
}

impl fmt::Display for Overload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "overloaded: {} is full; try again in {:?}", self.limit, self.retry_after)
    }
}

/// A limit that can cause a request to be rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    /// `mailbox_max`: requests in the core's mailbox. A group that is paused for a move to another core also reports this limit
    /// if too many requests wait for it.
    #[error("the core's mailbox (mailbox_max) or the queue of a group that is being moved")]
    Mailbox,
    /// `mailbox_bytes_max`: bytes of the requests in the core's mailbox.
    #[error("the core's mailbox (mailbox_bytes_max)")]
    MailboxBytes,
    /// `proposals_max`: proposals in flight on the core. A leader also reports this limit if the proposals in flight would keep
    /// another proposal from completing within `proposal_timeout`.
    #[error("the core's queue of proposals (proposals_max, or as many as can complete within proposal_timeout)")]
    Proposals,
    /// `log_bytes_max`: bytes of entries in the core's memory.
    #[error("the core's log memory (log_bytes_max)")]
    LogMemory,
    /// `reads_max`: reads that wait for confirmation. Requests for log entries also report this limit, but their queue has a fixed
    /// size.
    #[error("the core's queue of reads (reads_max) or of requests for log entries")]
    Reads,
    /// The core's queue of pending compaction requests.
    #[error("the core's queue of compaction requests")]
    Compactions,
    /// The number of groups that are moving to another core.
    #[error("the core's queue of group moves")]
    Moves,
    /// The core's queue of status queries or of consistency checks.
    #[error("the core's queue of status queries or of consistency checks")]
    Surveys,
    /// `uncommitted_bytes_max`: bytes of a group's uncommitted entries.
    #[error("the group's uncommitted entries (uncommitted_bytes_max)")]
    Uncommitted,
}
