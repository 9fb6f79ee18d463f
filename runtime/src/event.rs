//! Events for programs that observe a whole node, such as dashboards, schedulers and tests.

use crate::cause::Cause;
use crate::core::port::CoreId;
use crate::group::Failure;
use raftyard_raft::{Configuration, GroupId, LogIndex, NodeId, ReplicaId, Term};
use std::sync::Arc;

/// An event on this node. Each node reports only what its own replicas observe.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// The replica's view of the leader has changed.
    ///
    /// The event comes after the change, so the leader may already have changed again. The same leader may be reported
    /// twice after a snapshot is installed or the group restarts.
    #[non_exhaustive]
    LeaderChanged {
        /// The group.
        group: GroupId,
        /// The leader's node, if known.
        leader: Option<NodeId>,
        /// The leader's term. If no leader is known, this field contains the previous leader's term.
        term: Term,
    },
    /// A membership change has completed and has been applied on this node. If several changes happen in quick
    /// succession, the node may skip the events for all but the last change.
    #[non_exhaustive]
    MembersChanged {
        /// The group.
        group: GroupId,
        /// The new configuration.
        configuration: Arc<Configuration>,
        /// The index of the entry that contains the configuration.
        index: LogIndex,
    },
    /// This node's replica has stopped, because its state machine failed or the disk lost part of its log.
    ///
    /// If the disk lost data, the replica restarts automatically. If that restart fails, this event is sent again. A
    /// stopped replica has no known leader.
    #[non_exhaustive]
    GroupFailed {
        /// The group.
        group: GroupId,
        /// The reason for the failure.
        failure: Box<Failure>,
    },
    /// This node's replica is running again after a failure, or a new replica has replaced the old replica on this
    /// node.
    #[non_exhaustive]
    GroupRestarted {
        /// The group.
        group: GroupId,
    },
    /// This node, as the leader, has finished sending a snapshot to a member. The member needed entries that the leader
    /// had compacted.
    #[non_exhaustive]
    SnapshotSent {
        /// The group.
        group: GroupId,
        /// The member's node.
        to: NodeId,
    },
    /// A snapshot from another node replaced the state machine of this node's replica.
    #[non_exhaustive]
    SnapshotInstalled {
        /// The group.
        group: GroupId,
        /// The node that sent it.
        from: NodeId,
        /// The index of the last entry that the snapshot includes.
        index: LogIndex,
    },
    /// A local core has connected to a core of another node. Each pair of cores has its own connection, and each
    /// connection is reported separately.
    #[non_exhaustive]
    PeerConnected {
        /// The other node.
        node: NodeId,
        /// The local core.
        core: CoreId,
    },
    /// A local core has lost its connection to a core of another node. It keeps trying to reconnect, and does not
    /// report the failed attempts.
    #[non_exhaustive]
    PeerUnreachable {
        /// The other node.
        node: NodeId,
        /// The local core.
        core: CoreId,
    },
    /// A core's write-ahead log has failed. The core's groups are unavailable on this node until the node restarts.
    #[non_exhaustive]
    CoreFailed {
        /// The core.
        core: CoreId,
    },
    /// This node's replica has learned that it is no longer a member of its group. The replica keeps its data until you
    /// call `Node::remove_group`. Until then, the event is repeated after each restart.
    #[non_exhaustive]
    ReplicaRemoved {
        /// The group.
        group: GroupId,
        /// The replica.
        replica: ReplicaId,
    },
    /// `Node::remove_group` or `Node::remove_group_anyway` has durably deleted this node's replica.
    #[non_exhaustive]
    GroupRemoved {
        /// The group.
        group: GroupId,
    },
    /// A group was not created, because its state machine or the factory returned an error, panicked or did not open in time. The
    /// request to create the group fails with `CreateGroupError::MachineFailed` or `EngineTimedOut`, which cannot include the reason.
    #[non_exhaustive]
    GroupNotCreated {
        /// The group.
        group: GroupId,
        /// The error or the panic message.
        reason: String,
        /// [`Cause::MachineFailed`] or [`Cause::EngineTimedOut`].
        cause: Cause,
    },
    /// The subscriber was too slow, so the oldest events in its queue were dropped. Query the current state to
    /// resynchronise, for example with `Node::statuses`.
    #[non_exhaustive]
    Missed {
        /// The number of dropped events.
        events: u64,
    },
}
