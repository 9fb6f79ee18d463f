//! Lets the followers of a busy core pass the entries of several appends to their engines in one job.
//!
//! Each append usually commits only the entry before it, and a job costs more than a small entry. A follower therefore ignores the
//! commit index of an append for a short time after its last job. Raft does not depend on when a follower learns that index.
//! The follower needs no timer, because its leader sends a heartbeat or a commit notice when the appends stop. If the leader fails,
//! the collected entries wait for the next leader, as the last entry always does.

use crate::core::group::replica::Replica;
use crate::core::throughput::{Tick, ticks_of};
use raftyard_raft::{Body, DiskLoss, Instant, Message};
use std::time::Duration;

/// A core is busy if its log has received this many entries per second during the last heartbeat interval.
/// A single client reaches this rate, and each of its entries would wake an apply thread and the core on each follower.
const BUSY_ENTRIES_PER_SECOND: f64 = 500.0;
/// Maximum number of committed entries that a follower collects.
const ENTRIES_MAX: u64 = 12;
/// A follower that has more bytes of entries in memory does not wait for further entries.
const BYTES_MAX: usize = 16 << 10;

/// Decides whether the followers of a core collect entries.
#[derive(Debug, Default)]
pub(in crate::core) struct FollowerBatching {
    /// For how many ticks after a job a follower collects entries. It is zero unless the core is busy.
    window: u32,
    /// The number of entries that the log had received at the last heartbeat.
    appended: u64,
    is_forced: bool,
}

impl FollowerBatching {
    /// Treats the core as busy under any load.
    pub(in crate::core) const fn force(&mut self) {
        self.is_forced = true;
    }

    /// `appended` is the number of entries that the log has received since it was opened.
    pub(in crate::core) fn handle_heartbeat(&mut self, interval: Duration, appended: u64) {
        let recent = appended - std::mem::replace(&mut self.appended, appended);
        let is_busy = self.is_forced || recent as f64 >= BUSY_ENTRIES_PER_SECOND * interval.as_secs_f64();
        self.window = if is_busy { ticks_of(interval / 2) } else { 0 };
    }

    /// Returns the message that the replica should handle. `entries` is the number of entries that the message carries.
    #[inline(always)]
    pub(in crate::core) fn limit_commit<'a>(
        &self,
        now: Instant,
        replica: &Replica,
        mut message: Message<'a>,
        entries: usize,
    ) -> Message<'a> {
        if let Some(engine) = replica.engine()
            && let Body::Append { commit, .. } = &mut message.body
            && entries > 0
            && Tick::of(now).since(engine.last_submission()) < self.window
            && (1..=ENTRIES_MAX).contains(&commit.0.saturating_sub(replica.raft.commit().0))
            // A heartbeat, which a read causes, can repeat only an index that this replica has acknowledged.
            && *commit <= replica.raft.durable()
            && may_wait(replica)
        {
            *commit = replica.raft.commit();
        }
        message
    }
}

/// A read, an operator's request, a membership change and a former leader's proposal must not wait. A limited replica
/// ignores the commit index of heartbeats.
#[inline]
fn may_wait(replica: &Replica) -> bool {
    let raft = &replica.raft;
    replica.is_steady()
        && replica.proposals() == 0
        && raft.configuration_index() <= raft.applied()
        && raft.limit() == DiskLoss::None
        && raft.log_bytes() <= BYTES_MAX
}
