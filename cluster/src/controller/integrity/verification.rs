//! The result of [`Cluster::verify`](crate::Cluster::verify).

use raftyard_node::NodeId;
use serde::{Deserialize, Serialize};

/// The result of comparing the replicas of a partition at one log position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Verification {
    /// The nodes whose replicas are quarantined after the comparison. If checksums disagree and none has a majority,
    /// these are all voters that have reported one. The [status](crate::PartitionStatus::quarantined) has the reasons.
    pub differing: Vec<NodeId>,
    /// The other nodes that have reported no checksum, because they are down or slow, or because their store has no
    /// checksums.
    pub unverified: Vec<NodeId>,
}

impl Verification {
    /// Returns whether all replicas have reported the same checksum.
    #[must_use]
    pub const fn is_consistent(&self) -> bool {
        self.differing.is_empty() && self.unverified.is_empty()
    }
}
