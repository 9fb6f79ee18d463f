//! The status of groups and cores, events, consistency reports and traces.
//!
//! | Type | Source |
//! |---|---|
//! | [`GroupStatus`] | [`GroupHandle::status`](crate::GroupHandle::status), [`Node::statuses`](crate::Node::statuses) |
//! | [`ApplyStatus`] | [`GroupHandle::apply_status`](crate::GroupHandle::apply_status) |
//! | [`CoreStatus`] | [`Node::load`](crate::Node::load) |
//! | [`Event`] | [`Node::events`](crate::Node::events) |
//! | [`ConsistencyReport`] | [`GroupHandle::verify`](crate::GroupHandle::verify) |
//! | [`TraceEvent`] | The [`Trace`] that you pass to [`NodeBuilder::trace`](crate::NodeBuilder::trace) |
//!
//! The [`health`](crate::health) module summarizes a whole node.

pub use raftyard_runtime::apply::{ApplyState, ApplyStatus, PeerApplyStatus};
pub use raftyard_runtime::consistency::{ChecksumOutcome, ConsistencyReport, ReplicaChecksum};
pub use raftyard_runtime::event::Event;
pub use raftyard_runtime::group::{CoreStatus, Failure, GroupLoad, GroupStatus, PeerStatus, RoleName};
pub use raftyard_runtime::subscription::Events;
pub use raftyard_runtime::trace::{Trace, TraceEvent, TracePoint};
