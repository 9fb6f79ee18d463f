//! The cores of a node. A core is a thread with its own write-ahead log and sockets, and each group lives on one core.
//!
//! [`Node::core_of`](crate::Node::core_of) returns a group's core, and [`Node::move_group`](crate::Node::move_group)
//! changes it.

use crate::GroupId;

#[cfg(feature = "executor")]
pub use raftyard_runtime::block_on;
pub use raftyard_runtime::core::port::CoreId;

/// Returns the core that hosts `group` on any node with `cores` cores, unless the group was moved or the node has
/// set [`placement_cores`](crate::NodeBuilder::placement_cores).
///
/// The result depends only on the arguments, so a program can use it to plan the placement of groups on other nodes.
/// [`Node::core_of`](crate::Node::core_of) returns the current core of a group on a running node.
///
/// # Examples
///
/// ```
/// use raftyard::cores::{CoreId, default_core_of};
/// use raftyard::GroupId;
///
/// assert_eq!(default_core_of(GroupId(7), 1), CoreId(0));
/// assert!(default_core_of(GroupId(7), 4).0 < 4);
/// ```
///
/// # Panics
/// Panics if `cores` is 0.
#[must_use]
pub fn default_core_of(group: GroupId, cores: u16) -> CoreId {
    raftyard_runtime::core::core_of(group, cores)
}
