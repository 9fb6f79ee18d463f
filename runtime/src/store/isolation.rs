//! How a store keeps the long calls of one group from delaying other groups. This is not part of the supported API.

use raftyard_raft::GroupId;

/// Selects the jobs that stay out of a store's batches.
///
/// A *long* job does not count against the number of apply threads. Apart from the selected commands and queries, the
/// long jobs are those that open, destroy, sync, hash, take, transfer or install a group's data. The functions run on
/// a core, so they must not block or panic.
#[derive(Clone, Copy, Debug)]
pub struct Isolation {
    /// It is used only with concurrent batches. A membership change then counts as long too, because it may have to
    /// wait for work on its group that the store has started itself.
    pub is_long_command: fn(&[u8]) -> bool,
    /// It is used only for the queries that run in their group's lane.
    pub is_long_query: fn(&[u8]) -> bool,
    /// Whether a group's snapshots are read concurrently with all other calls for that group, unless the group is
    /// resident. A source that hangs then stalls no command, so the store itself must detect the hang.
    pub has_concurrent_sources: bool,
    /// The group that the store applies in memory. It has a dedicated thread, and its batches contain no other group
    /// and may overlap with any batch. A sync covers it up to [`resident_position`](super::Store::resident_position).
    pub resident: Option<GroupId>,
}
