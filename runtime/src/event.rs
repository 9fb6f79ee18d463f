//! What happens on a node, for programs that watch it as a whole: dashboards, schedulers, tests.

use crate::core::port::CoreId;
use crate::group::Failure;
use raftyard_raft::{Configuration, GroupId, LogIndex, NodeId, ReplicaId, Term};
use std::sync::Arc;

/// Something that happened on this node, or that it learned of. Each node reports what its own replicas see.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// This node's replica follows another leader, leads itself, or knows of no leader. It is reported after the fact, so
    /// more may have changed by then. The same leader may be reported twice: after a snapshot or a restart of the group.
    #[non_exhaustive]
    LeaderChanged {
        /// The group.
        group: GroupId,
        /// The node that leads, if known.
        leader: Option<NodeId>,
        /// The term in which it leads. Without a leader it is the term of the last one.
        term: Term,
    },
    /// A change of members is complete, and applied here. Of changes in quick succession only the last may be reported.
    #[non_exhaustive]
    MembersChanged {
        /// The group.
        group: GroupId,
        /// The members from now on.
        configuration: Arc<Configuration>,
        /// Index of the entry that contains them.
        index: LogIndex,
    },
    /// This node's replica stopped: its state machine failed, or the disk lost part of its log. In the second case it is
    /// restarted by itself; if it can't be, this event follows once more. Until it is restarted it follows no leader.
    #[non_exhaustive]
    GroupFailed {
        /// The group.
        group: GroupId,
        /// Why.
        failure: Box<Failure>,
    },
    /// This node's replica runs again after it had failed, or a new one has taken its place.
    #[non_exhaustive]
    GroupRestarted {
        /// The group.
        group: GroupId,
    },
    /// A member of a group that is led here lacked entries that the log no longer has, and has the snapshot now.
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
        /// The last entry that it includes.
        index: LogIndex,
    },
    /// Messages can be sent to a core of another node. Every core has connections of its own, one to each core of the
    /// other node, and each is reported.
    #[non_exhaustive]
    PeerConnected {
        /// The other node.
        node: NodeId,
        /// This node's core that is connected.
        core: CoreId,
    },
    /// Messages no longer reach a core of another node. This node goes on trying to connect, and reports nothing more
    /// before it succeeds.
    #[non_exhaustive]
    PeerUnreachable {
        /// The other node.
        node: NodeId,
        /// This node's core that was connected.
        core: CoreId,
    },
    /// The log of a core failed. None of its groups is served on this node until it is started again.
    #[non_exhaustive]
    CoreFailed {
        /// The core.
        core: CoreId,
    },
    /// This node's replica has learned that it is no longer a member of its group. It keeps its data until
    /// `Node::remove_group` deletes it. The event is repeated after a restart.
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
    /// A group was not created, because its state machine or the factory returned an error or panicked. The caller gets
    /// `CreateGroupError::MachinePanicked`, which cannot carry the reason.
    #[non_exhaustive]
    GroupNotCreated {
        /// The group.
        group: GroupId,
        /// The error or the panic message.
        reason: String,
    },
    /// The subscriber was too slow: this many events were dropped here. Those that follow are the newest. Ask for the
    /// present state, for example with `Node::statuses`.
    #[non_exhaustive]
    Missed {
        /// How many events were dropped.
        events: u64,
    },
}
