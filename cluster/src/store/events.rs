//! The changes of partitions of which a store is notified.

use crate::range::Descriptor;
use raftyard_node::entries::LogPosition;
use raftyard_node::{GroupId, NodeId};

/// A change of a partition on this node. See [`PartitionStore::on_event`](crate::PartitionStore::on_event).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PartitionEvent {
    /// A partition was split. The right part is a new partition, whose log starts again at a low index.
    #[non_exhaustive]
    Split {
        /// The partition that keeps its group and its log.
        left: Descriptor,
        /// The new partition.
        right: Descriptor,
        /// The position of the split in the left partition's log.
        position: LogPosition,
    },
    /// A partition has absorbed its right neighbour.
    #[non_exhaustive]
    Merged {
        /// The partition with its new range.
        partition: Descriptor,
        /// The partition that no longer exists.
        absorbed: GroupId,
        /// The position of the merge in the log of `partition`, or of the snapshot that contains the merge.
        position: LogPosition,
    },
    /// A snapshot or a backup has replaced a partition's data. This node has not applied the commands, splits and merges that the
    /// snapshot contains. This event also follows a write that has taken effect although the store has returned an error.
    #[non_exhaustive]
    Replaced {
        /// The partition after the replacement.
        partition: Descriptor,
        /// The position of the data.
        position: LogPosition,
    },
    /// This node's copy of a partition was deleted.
    #[non_exhaustive]
    Removed {
        /// The partition as this node has last stored it.
        partition: Descriptor,
    },
    /// This node's replica has learned of a leader, or has lost its leader. The event may repeat the previous leader, and is not sent
    /// when the replica stops. Use the leader only as a hint, because it may have changed again.
    #[non_exhaustive]
    LeaderChanged {
        /// The partition's group.
        partition: GroupId,
        /// The leader's node, if the replica knows a leader.
        leader: Option<NodeId>,
    },
}
