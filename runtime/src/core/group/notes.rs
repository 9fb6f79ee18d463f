//! What the other parts of the core keep for each replica.

use raftyard_raft::{Configuration, Instant, LogIndex, LogPosition, Term};
use std::sync::Arc;

/// What the log holds of a group.
#[derive(Debug, Default)]
pub(in crate::core) struct Kept {
    /// The index after which its log begins.
    pub(in crate::core) base: LogIndex,
    /// Approximate bytes of its entries in the log.
    pub(in crate::core) entry_bytes: u64,
    /// Position and size in bytes of the current snapshot of its state machine. Only in-memory state machines have a
    /// snapshot in the log.
    pub(in crate::core) snapshot: Option<(LogPosition, u64)>,
    /// The state machine holds a snapshot that replaces the log, and this is not recorded yet. Until it is, the log
    /// must not be compacted.
    pub(in crate::core) reset_due: bool,
    /// Whether the group is on the list of logs to compact.
    pub(in crate::core) queued: bool,
    /// The applied index when its state machine last had no snapshot to give; zero if it had one. It is asked again
    /// when the log has grown by as much as is kept for peers that lag.
    pub(in crate::core) refused_at: LogIndex,
}

/// What the core keeps for a group that it leads.
#[derive(Debug, Default)]
pub(in crate::core) struct Led {
    /// When this replica became the leader; zero if it does not lead.
    pub(in crate::core) since: Instant,
    /// Whether another node is the preferred leader, by the configuration whose entry has the index `members`.
    pub(in crate::core) misplaced: bool,
    pub(in crate::core) members: LogIndex,
    /// The members that have said that they are witnesses, as bits by member index in that configuration.
    pub(in crate::core) witnesses: u32,
    /// A witness may be one no more, so `misplaced` has to be decided again.
    pub(in crate::core) stale: bool,
    /// Whether the group is on the list of misplaced leaders. It may be led by the right node by now.
    pub(in crate::core) listed: bool,
}

/// Whether a group is on one of the lists that the core checks with its heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::core) enum Listed {
    #[default]
    No,
    /// On the list of coalesced groups. The group is checked when it has not changed for one heartbeat interval.
    Later,
    /// On the list of active groups, which are checked with the next heartbeat.
    Next,
}

/// How the heartbeats of a group are coalesced. Some fields are for a leader, the others for a follower.
#[derive(Debug, Default)]
pub(in crate::core) struct Coalescing {
    /// The term in which the group was coalesced.
    pub(in crate::core) term: Term,
    /// Leader: the configuration that the bits below refer to, by member index.
    pub(in crate::core) members: Option<Arc<Configuration>>,
    /// Leader: the members that were asked to coalesce and may believe that they are (`asked`), and those that have
    /// agreed (`seats`).
    pub(in crate::core) asked: u32,
    pub(in crate::core) seats: u32,
    /// Leader: the members that know that everything up to `last` is committed.
    pub(in crate::core) commit_known: u32,
    pub(in crate::core) last: LogIndex,
    /// Leader: only answers to heartbeats sent after this time count as acknowledgements.
    pub(in crate::core) since: Instant,
    /// Leader: only agreements to requests with a higher number than this count.
    pub(in crate::core) after: u64,
    /// Follower: the heartbeats of the leader's core count for this group.
    pub(in crate::core) follows: bool,
    /// Follower: the session with the leader's core, and the number of the request that was agreed to.
    pub(in crate::core) session: usize,
    pub(in crate::core) number: u64,
    /// The state of the sessions that the replica was last brought up to date with (`Heartbeats::news`).
    pub(in crate::core) told: u64,
    pub(in crate::core) listed: Listed,
}
