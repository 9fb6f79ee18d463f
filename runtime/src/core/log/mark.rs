//! The mark that heartbeats carry, which reports how far the first core's log is durable. Peers use the mark to detect a copy of
//! a running node (`transport/incarnations.rs`).

use super::Log;
use crate::core::context::{Context, Phase};
use crate::core::ids::MULTIPLEXER;
use crate::core::port::{Aggregate, Output};
use raftyard_storage::incarnations::LogMark;
use raftyard_storage::io::WriteMode;
use raftyard_storage::wal::{BatchSeq, WalConfig};

/// The number of batches by which a mark lags behind the durable position. Corruption of the newest batches looks like a torn
/// write, and must not cost a node all its replicas.
pub(in crate::core) const MARK_LAG: u64 = WalConfig::DEPTH_MAX as u64 + 1;

/// How the logs of a node have grown since the last heartbeat.
#[derive(Debug, Default)]
pub(in crate::core) struct LogGrowth {
    /// The durable position of this core's log at the last heartbeat.
    pub(in crate::core) stable: Option<BatchSeq>,
    /// On the first core only: the number of batches in other logs that the first core's log has not yet matched.
    behind: u64,
}

impl Log {
    pub(in crate::core) fn note_other_log(&mut self, batches: u64) {
        let growth = &mut self.growth;
        growth.behind = (growth.behind + batches).min(MARK_LAG + 1);
    }

    /// Keeps the first core's log growing while any log of the node grows. Runs with each heartbeat.
    pub(in crate::core) fn advance_mark(&mut self, cx: &mut Context) {
        let (wal, growth) = (&mut self.wal, &mut self.growth);
        let grown = growth.stable.replace(wal.last_stable()).map_or(0, |before| wal.last_stable().0 - before.0);
        if cx.config.core != MULTIPLEXER && grown > 0 {
            cx.outputs.push_back(Output::Aggregate { core: MULTIPLEXER, aggregate: Aggregate::Wrote(grown) });
        }
        growth.behind = growth.behind.saturating_sub(grown);
        if growth.behind > 0 && cx.phase == Phase::Running && !wal.is_confined() && wal.has_room_for(0) {
            wal.record_noop();
        }
    }

    /// The mark that the first core sends with its node's heartbeats.
    pub(in crate::core) fn mark(&self, cx: &Context) -> LogMark {
        let wal = &self.wal;
        let durable = if wal.config().mode == WriteMode::Volatile { 0 } else { wal.last_stable().0 };
        LogMark { start: cx.config.start, batch: BatchSeq(durable.saturating_sub(MARK_LAG)) }
    }
}
