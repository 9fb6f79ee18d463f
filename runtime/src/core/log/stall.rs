//! Detects a log that makes no progress, or that has no space for a record.

use super::Log;
use crate::core::context::{Context, Phase};

impl Log {
    /// Records that the log makes progress or has nothing to write. Runs before the end of a turn adds new writes.
    pub(in crate::core) fn note_progress(&mut self, cx: &Context) {
        let stable = self.wal.last_stable();
        // A full disk does not count as a stall. Leaders that no replica can replace keep serving requests that need no write.
        // That also holds if a retry hangs. The core is still draining then, so it gives up the groups that its peers can serve.
        if self.durable.is_empty() || stable != self.progress.0 || self.wal.awaits_room() {
            self.progress = (stable, cx.now);
        }
    }

    /// Whether this core's log has made no progress for so long that other nodes should lead its groups, or has failed.
    pub(in crate::core) fn is_stalled(&self, cx: &Context) -> bool {
        let waits = !self.durable.is_empty() && self.wal.last_stable() == self.progress.0;
        let stalled = waits && cx.now.since(self.progress.1) >= cx.settings.election_timeout_min;
        stalled || !matches!(cx.phase, Phase::Running | Phase::Stopping)
    }

    /// Whether a record with `entry_bytes` bytes of entries cannot become durable until the disk has more space. A disk that is
    /// merely full still takes small records, such as votes.
    pub(in crate::core) fn is_out_of_space_for(&self, entry_bytes: usize) -> bool {
        self.wal.awaits_room() || (self.wal.is_confined() && !self.wal.has_room_for(entry_bytes))
    }
}
