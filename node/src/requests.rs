//! The arguments and results of the requests to a [`Node`](crate::Node) or a [`GroupHandle`](crate::GroupHandle).
//!
//! Most requests return an alias of [`Pending`]. You need these names only to store a result that has not resolved yet.
//! The error types are in [`errors`](crate::errors).

use crate::delivery::pending::Pending;
use crate::entries::{LogEntry, LogIndex, LogPosition};
use crate::errors::{
    CallError, ChangeError, CompactError, ControlError, CreateGroupError, CreateOrJoinError, EntriesError,
    ForwardError, ProposeError, ReadError, RestartError, Unavailable,
};
use crate::status::GroupStatus;
use bytes::Bytes;

pub use crate::group::propose_within::ProposeWithin;
pub use crate::group::verify::Verify;
pub use crate::node::Shutdown;
pub use crate::node::create_groups::CreateGroups;
pub use crate::node::handover::Handover;
pub use crate::node::statuses::Statuses;
pub use raftyard_raft::MemberChange;
pub use raftyard_runtime::request::{Applied, Changed, GroupLocation, Lease, ReadAnswer};

/// The result of [`GroupHandle::propose`](crate::GroupHandle::propose).
pub type Propose = Pending<Result<Applied, ProposeError>>;

/// The result of [`GroupHandle::propose_on_leader`](crate::GroupHandle::propose_on_leader) and
/// [`GroupHandle::propose_on`](crate::GroupHandle::propose_on).
pub type ForwardProposal = Pending<Result<Applied, ForwardError<ProposeError>>>;

/// The result of [`GroupHandle::read_on_leader`](crate::GroupHandle::read_on_leader) and
/// [`GroupHandle::read_on`](crate::GroupHandle::read_on).
pub type ForwardRead = Pending<Result<ReadAnswer, ForwardError<ReadError>>>;

/// The result of [`Node::call`](crate::Node::call).
pub type CallReply = Pending<Result<Bytes, CallError>>;

/// The result of [`Node::bind_member`](crate::Node::bind_member).
pub type BindMember = Pending<Result<(), Unavailable>>;

/// The result of [`Node::close_group`](crate::Node::close_group).
pub type CloseGroup = Pending<Result<(), Unavailable>>;

/// The result of [`GroupHandle::entries`](crate::GroupHandle::entries).
pub type Entries = Pending<Result<Vec<LogEntry>, EntriesError>>;

/// The result of [`GroupHandle::first_index`](crate::GroupHandle::first_index).
pub type FirstIndex = Pending<Result<LogIndex, Unavailable>>;

/// The result of [`GroupHandle::last_position`](crate::GroupHandle::last_position).
pub type LastPosition = Pending<Result<LogPosition, Unavailable>>;

/// The result of [`GroupHandle::lease`](crate::GroupHandle::lease).
pub type ReadLease = Pending<Result<Lease, ReadError>>;

/// The result of [`GroupHandle::read`](crate::GroupHandle::read) and [`GroupHandle::read_stale`](crate::GroupHandle::read_stale).
pub type Read = Pending<Result<ReadAnswer, ReadError>>;

/// The result of [`GroupHandle::transfer_leadership`](crate::GroupHandle::transfer_leadership).
pub type Transfer = Pending<Result<(), ControlError>>;

/// The result of [`GroupHandle::change_membership`](crate::GroupHandle::change_membership).
pub type ChangeMembership = Pending<Result<Changed, ChangeError>>;

/// The result of [`GroupHandle::change_membership_if`](crate::GroupHandle::change_membership_if).
pub type ChangeMembershipIf = Pending<Result<Changed, ChangeError>>;

/// The result of [`GroupHandle::campaign`](crate::GroupHandle::campaign).
pub type Campaign = Pending<Result<(), ControlError>>;

/// The result of [`GroupHandle::force_membership`](crate::GroupHandle::force_membership).
pub type ForceMembership = Pending<Result<Changed, ChangeError>>;

/// The result of [`GroupHandle::compact`](crate::GroupHandle::compact).
pub type Compact = Pending<Result<(), CompactError>>;

/// The result of [`GroupHandle::restart`](crate::GroupHandle::restart).
pub type Restart = Pending<Result<(), RestartError>>;

/// The result of [`GroupHandle::status`](crate::GroupHandle::status).
pub type Status = Pending<Result<GroupStatus, Unavailable>>;

/// The result of [`GroupHandle::locate`](crate::GroupHandle::locate).
pub type Locate = Pending<Result<GroupLocation, Unavailable>>;

/// The result of [`Node::remove_group`](crate::Node::remove_group).
pub type RemoveGroup = Pending<Result<(), ControlError>>;

/// The result of [`Node::create_or_join_group`](crate::Node::create_or_join_group).
pub type CreateOrJoinGroup = Pending<Result<(), CreateOrJoinError>>;

/// The result of [`Node::move_group`](crate::Node::move_group).
pub type MoveGroup = Pending<Result<(), ControlError>>;

/// The result of [`Node::create_group`](crate::Node::create_group) and [`Node::join_group`](crate::Node::join_group).
pub type CreateGroup = Pending<Result<(), CreateGroupError>>;
