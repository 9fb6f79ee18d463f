//! Why a connection is closed by this side.

use crate::wire::{FrameError, FrameKind, Refusal, WIRE_VERSION_MIN};
use raftyard_raft::NodeId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::core) enum LinkError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("a frame of kind {0:?} is not allowed on this connection")]
    OutOfPlace(FrameKind),
    #[error("node {node} refuses this node: {refusal}")]
    RefusedBy { node: NodeId, refusal: Refusal },
    #[error("node {node} is refused: {refusal}")]
    Refused { node: NodeId, refusal: Refusal },
    #[error(
        "node {node} is refused: it runs a release with wire version {version}, but this node needs version \
         {WIRE_VERSION_MIN} or later. Upgrade one release at a time, or stop all nodes and then upgrade them; see \
         docs/runbooks/upgrade.md"
    )]
    OlderRelease { node: NodeId, version: u8 },
    #[error(
        "the log has no space to record the identity of node {node}, because its current batch is full; the \
         connection will be retried"
    )]
    Busy { node: NodeId },
    #[error("this core's log has failed, so it accepts no messages from node {node}")]
    LogFailed { node: NodeId },
    #[error("this core is stopping or its log has failed, so it does not add node {node} as a peer")]
    NotRunning { node: NodeId },
    #[error(
        "node {node} runs on an older copy of its data directory; this node will report the rollback to node {node} \
         when node {node} next connects"
    )]
    Outdated { node: NodeId },
    #[error("node {node} has opened too many connections to this core")]
    Crowded { node: NodeId },
    #[error("node {node} has sent too much before its identity was confirmed; the connection will be retried")]
    HeldTooMuch { node: NodeId },
    #[error(
        "the peer has not replied for several election timeouts; if that node is running, check for a proxy or a \
         firewall that drops open connections or large packets"
    )]
    Silent,
    #[error("node {node} has asked for the id of this node")]
    AskedForId { node: NodeId },
}

impl LinkError {
    /// The error for refusing the identity in a node's hello.
    pub(in crate::core) const fn of_hello(node: NodeId, refusal: Refusal) -> LinkError {
        match refusal {
            Refusal::Outdated(_) => LinkError::Outdated { node },
            refusal => LinkError::Refused { node, refusal },
        }
    }

    /// The reason, if one side has refused the other.
    pub(in crate::core) const fn refusal(self) -> Option<Refusal> {
        match self {
            LinkError::Refused { refusal, .. } | LinkError::RefusedBy { refusal, .. } => Some(refusal),
            LinkError::OlderRelease { .. } => Some(Refusal::Format),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rejecting side logs the same reason that it sends, so the text must be correct from both points of view.
    #[test]
    fn refusal_message_is_correct_on_both_sides() {
        let (refused, refusal) = (NodeId(2), Refusal::Cluster(7));
        let reason = "the accepting node belongs to cluster 7";
        let here = LinkError::Refused { node: refused, refusal }.to_string();
        let there = LinkError::RefusedBy { node: NodeId(1), refusal }.to_string();
        assert!(here.starts_with(&format!("node 2 is refused: {reason}")), "{here}");
        assert!(there.starts_with(&format!("node 1 refuses this node: {reason}")), "{there}");
    }
}
