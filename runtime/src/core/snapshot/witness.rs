//! Retains a witness's log for lagging voters that store data.
//!
//! A witness has no snapshot to give. If it is the only node left with the newest entries, a lagging voter can catch up
//! only from the witness's log. A witness therefore compacts only up to the *floor*: the index that every voter with
//! data has in its own log. Only the leader knows the floor, so a witness asks for it when its log is due for
//! compaction. Only an explicit `compact` overrides the floor. A full disk does not, because the entries above the
//! floor may be the last copy of acknowledged writes.

use super::Snapshots;
use super::receiving::send_snapshot_report;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::snapshot::views::SnapshotView;
use crate::core::transport::outbox::Outbox;
use crate::wire::{SnapshotAnswer, TransferId, TransferState};
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId, Role};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval at which held logs are checked again, so that the log of an idle group is compacted too.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of logs that one sweep checks.
const SWEPT_MAX: usize = 1024;

/// The floors of the groups that this core is a witness of.
#[derive(Default)]
pub(super) struct Floors {
    /// At most one entry per group, and only while its log is due for compaction.
    known: BTreeMap<Row, Floor>,
    sweep_at: Instant,
    /// The row at which the next sweep starts.
    cursor: Row,
}

#[derive(Default)]
struct Floor {
    /// The leader's last report.
    index: LogIndex,
    /// The leader is not asked again before this time.
    ask_at: Instant,
}

impl Floors {
    pub(super) fn forget(&mut self, row: Row) {
        self.known.remove(&row);
    }
}

impl Snapshots {
    /// The index up to which a replica may compact its log automatically. `None` means that there is no such limit.
    pub(super) fn witness_floor(&self, cx: &Context, replicas: &ReplicaTable, row: Row) -> Option<LogIndex> {
        let (replica, own) = (&replicas[row], cx.config.node);
        if !replica.is_witness() {
            return None;
        }
        if replica.raft.role() == Role::Leader {
            return Some(self.floor_as_leader(replicas, row, own, replica.stored.base()));
        }

        Some(self.floors.known.get(&row).map_or(LogIndex(0), |floor| floor.index))
    }

    /// Asks the leader for the floor, at most once per heartbeat interval.
    pub(super) fn ask_for_floor(&mut self, cx: &Context, replicas: &ReplicaTable, links: &mut Outbox<'_>, row: Row) {
        let (replica, floor) = (&replicas[row], self.floors.known.entry(row).or_default());
        if let Some(leader) = replica.raft.leader().filter(|leader| leader.node != cx.config.node)
            && floor.ask_at <= cx.now
        {
            floor.ask_at = cx.now.after(cx.config.heartbeat_interval);
            let group = replica.raft.group();
            let said = TransferState::FloorQuery { group, base: replica.stored.base() };
            send_snapshot_report(links, leader.node, group, &SnapshotAnswer { transfer: TransferId(0), said });
        }
    }

    /// Replies to a witness whose log starts after `base`.
    pub(super) fn handle_floor_query(
        &self,
        replicas: &ReplicaTable,
        links: &mut Outbox<'_>,
        witness: NodeId,
        group: GroupId,
        base: LogIndex,
    ) {
        let Some(&row) = replicas.index.get(&group) else { return };
        if replicas[row].runs() && replicas[row].raft.role() == Role::Leader {
            let said = TransferState::Floor { group, index: self.floor_as_leader(replicas, row, witness, base) };
            send_snapshot_report(links, witness, group, &SnapshotAnswer { transfer: TransferId(0), said });
        }
    }

    /// Handles the leader's reply.
    pub(super) fn handle_floor(&mut self, view: &mut SnapshotView<'_>, from: NodeId, group: GroupId, index: LogIndex) {
        let Some(&row) = view.replicas.index.get(&group) else { return };
        let from_leader = view.replicas[row].raft.leader().is_some_and(|leader| leader.node == from);
        if let Some(floor) = self.floors.known.get_mut(&row).filter(|_| from_leader) {
            floor.index = index;
            self.check_log_length(view.cx, view.replicas, view.wal, &mut view.links, row);
        }
    }

    fn floor_as_leader(&self, replicas: &ReplicaTable, row: Row, witness: NodeId, base: LogIndex) -> LogIndex {
        let replica = &replicas[row];
        let raft = &replica.raft;
        let served = raft.peers().filter(|peer| {
            let id = peer.member.replica;
            let has_data = peer.member.node != witness && !replica.knows_as_witness(id);
            // A voter that lags behind the start of the witness's log gains nothing from that log until it is sent a
            // snapshot. Zero means that this leader does not know the voter's position.
            let out_of_reach = (LogIndex(1)..base).contains(&peer.matched) && !self.sending.serves(row, id);
            has_data && raft.configuration().is_voter(id) && !out_of_reach
        });
        // Any later snapshot of the leader includes the applied index.
        served.map(|peer| peer.matched).fold(raft.applied().min(raft.durable()), LogIndex::min)
    }

    /// Checks the held logs again, and forgets the floors of the logs that are no longer due for compaction.
    pub(super) fn sweep_floors(&mut self, view: &mut SnapshotView<'_>) {
        if self.floors.known.is_empty() || view.cx.now < self.floors.sweep_at {
            return;
        }
        let rows: Vec<Row> =
            self.floors.known.range(self.floors.cursor..).map(|(row, _)| *row).take(SWEPT_MAX).collect();
        self.floors.cursor = rows.last().filter(|_| rows.len() == SWEPT_MAX).map_or(0, |last| last + 1);
        self.floors.sweep_at = view.cx.now.after(SWEEP_INTERVAL);
        for row in rows {
            if view.replicas[row].runs() && view.replicas[row].is_long(&view.cx.config, view.wal.is_full()) {
                self.check_log_length(view.cx, view.replicas, view.wal, &mut view.links, row);
            } else {
                self.floors.forget(row);
            }
        }
    }
}
