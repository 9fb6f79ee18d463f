//! Asks state machines again for their durable position, so that a log is compacted after a late fsync even if its group
//! receives no further request.
//!
//! A state machine is asked only when the result could free space: its log is due for compaction, or the disk is full. Idle
//! groups with short logs cost nothing.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::transport::Links;
use raftyard_raft::Instant;
use raftyard_storage::wal::Wal;
use rustc_hash::FxHashSet;
use std::collections::VecDeque;

/// The number of heartbeat intervals between two checks of a log that is due for compaction.
const RECHECK_AFTER: u32 = 10;
/// Maximum number of replicas that are checked with one heartbeat, for each of the two reasons.
const RECHECKED_MAX: u32 = 256;

#[derive(Default)]
pub(in crate::core) struct DurabilityChecks {
    /// The replicas whose logs were due for compaction, and when that was noted. Each row appears at most once.
    due: VecDeque<(Instant, Row)>,
    listed: FxHashSet<Row>,
    /// The row that was checked last because the disk is full.
    cursor: Row,
}

impl DurabilityChecks {
    /// Notes that a replica's log is due for compaction. The check polls the replica, which calls this again if the log is
    /// still too long.
    #[cold]
    pub(in crate::core) fn note_long_log(&mut self, now: Instant, row: Row) {
        if self.listed.insert(row) {
            self.due.push_back((now, row));
        }
    }

    /// If the log `is_over_budget` for its volume, the checks that are waiting run immediately.
    pub(in crate::core) fn handle_heartbeat(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        wal: &Wal,
        links: &Links,
        is_over_budget: bool,
    ) {
        let now = cx.now;
        let interval = cx.config.heartbeat_interval * if is_over_budget { 0 } else { RECHECK_AFTER };

        for _ in 0..RECHECKED_MAX {
            let Some((_, row)) = self.due.pop_front_if(|(since, _)| now.since(*since) >= interval) else { break };
            self.listed.remove(&row);
            if replicas[row].runs() {
                ask_engine(cx, replicas, row);
                replicas.poll_again(cx, links, row);
            }
        }
        // On a full disk, compaction visits every group anyway, but it sees only the position that an engine last reported.
        if wal.is_full() && cx.has_engines() {
            for _ in 0..replicas.count().min(RECHECKED_MAX) {
                self.cursor = (self.cursor + 1) % replicas.count();
                if replicas[self.cursor].runs() && ask_engine(cx, replicas, self.cursor) {
                    replicas.poll_again(cx, links, self.cursor);
                }
            }
        }
    }
}

/// Asks an engine that has applied more than it last reported as durable. Returns whether it was asked. A busy engine reports
/// its position anyway, but a store syncs only when it is asked.
fn ask_engine(cx: &Context, replicas: &mut ReplicaTable, row: Row) -> bool {
    let Some(engine) = replicas[row].engine() else { return false };
    let is_unsynced = engine.durable.as_ref().is_some_and(|durable| durable.position.index < engine.applied);
    let asks = is_unsynced && (engine.is_idle() || cx.jobs.has_store());
    if asks && cx.jobs.sync_in_background(replicas[row].raft.group()) {
        // This reports the result of the previous sync, in case the group has had no job since.
        replicas[row].ask_engine();
    } else if asks {
        replicas[row].ask_engine_to_sync();
    }
    asks
}
