//! Per-replica state that belongs to other components of the core.

use raftyard_raft::{Configuration, Instant, LogIndex, LogPosition, Term};
use std::sync::Arc;

/// The state of a group in the on-disk log.
#[derive(Debug, Default)]
pub(in crate::core) struct Kept {
    /// The index that precedes the first entry of the log.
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
    /// Whether the log is due for compaction because it has entries that the core's budget no longer covers.
    pub(in crate::core) has_expired: bool,
    /// The applied index at which the state machine last declined to produce a snapshot, or zero if it produced one. It is asked
    /// again once the log has grown by the number of entries that are retained for lagging peers.
    pub(in crate::core) refused_at: LogIndex,
}

/// The core's state for a group that it leads.
#[derive(Debug, Default)]
pub(in crate::core) struct Led {
    /// When this replica became the leader; zero if it does not lead.
    pub(in crate::core) since: Instant,
    /// Whether another node is the preferred leader, according to the configuration at index `members`.
    pub(in crate::core) misplaced: bool,
    pub(in crate::core) members: LogIndex,
    /// The members that have identified themselves as witnesses, as bits by member index in the configuration at `members`.
    pub(in crate::core) witnesses: u32,
    /// Set when a member may no longer be a witness, so `misplaced` must be recomputed.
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
    /// Leader: the members that were asked to coalesce and may consider themselves coalesced (`asked`), and the members that have
    /// agreed (`seats`).
    pub(in crate::core) asked: u32,
    pub(in crate::core) seats: u32,
    /// Leader: the members that know that everything up to `last` is committed.
    pub(in crate::core) commit_known: u32,
    pub(in crate::core) last: LogIndex,
    /// Leader: only responses to heartbeats sent after this time count as acknowledgements.
    pub(in crate::core) since: Instant,
    /// Leader: only agreements to requests with a higher number than this count.
    pub(in crate::core) after: u64,
    /// Follower: the heartbeats of the leader's core count for this group.
    pub(in crate::core) follows: bool,
    /// Follower: the session with the leader's core, and the number of the request that was agreed to.
    pub(in crate::core) session: usize,
    pub(in crate::core) number: u64,
    /// The value of `Heartbeats::news` when heartbeats were last applied to the replica.
    pub(in crate::core) told: u64,
    pub(in crate::core) listed: Listed,
}
