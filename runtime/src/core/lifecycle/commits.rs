//! Records how far each replica's log is committed, so that the replica can replay it without a leader (`replay_on_open`).
//!
//! Commands never wait for these records, which follow them at the next heartbeat. A membership change is applied only when its
//! record is durable. A full disk gets no records and delays nothing, because a replica must apply entries to free space.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::log::Log;
use crate::core::transport::Links;
use raftyard_raft::{Base, GroupId, LogIndex, LogPosition, ReplicaId};
use raftyard_storage::wal::{BatchSeq, Wal};
use std::collections::BTreeMap;

/// Maximum number of replicas that are visited per heartbeat.
const VISITED_MAX: Row = 4096;

#[derive(Default)]
pub(in crate::core) struct CommitRecords {
    /// The row that was visited last.
    cursor: Row,
    /// The number of rows that are still to be visited for the last heartbeat.
    visits_due: Row,
    /// The replicas that are about to apply a membership change.
    changes: BTreeMap<(GroupId, ReplicaId), Stage>,
}

/// The progress of the record for a membership change. The index is the one that the record covers.
#[derive(Clone, Copy)]
enum Stage {
    Due,
    Recorded(LogIndex, BatchSeq),
    Durable(LogIndex),
}

impl CommitRecords {
    pub(in crate::core) fn handle_heartbeat(&mut self, replicas: &ReplicaTable) {
        self.visits_due = replicas.count().min(VISITED_MAX);
    }

    /// Whether a replica must not apply entries yet. If so, [`resume`](Self::resume) polls it again later.
    #[cold]
    pub(in crate::core) fn delays_apply(&mut self, replicas: &ReplicaTable, wal: &Wal, row: Row) -> bool {
        let raft = &replicas[row].raft;
        if raft.configuration_index() <= raft.applied() || is_full(wal) {
            return false;
        }
        let base = raft.base_at(raft.commit().min(raft.durable()));
        let Some(Base { configuration_index, .. }) = base.filter(|base| base.configuration_index > raft.applied())
        else {
            return false;
        };
        let stage = self.changes.entry((raft.group(), raft.replica())).or_insert(Stage::Due);
        match *stage {
            Stage::Durable(index) if index >= configuration_index => return false,
            Stage::Durable(_) => *stage = Stage::Due,
            Stage::Due | Stage::Recorded(..) => {}
        }
        true
    }

    /// Polls the replicas whose membership changes need not wait any longer.
    #[cold]
    pub(in crate::core) fn resume(&mut self, cx: &mut Context, replicas: &mut Replicas, wal: &Wal, links: &Links) {
        self.changes.retain(|&key, stage| {
            let Some(row) = running_row(replicas, key) else { return false };
            match *stage {
                Stage::Durable(index) => return replicas[row].raft.applied() < index,
                Stage::Recorded(index, batch) if batch <= wal.last_stable() => *stage = Stage::Durable(index),
                _ if is_full(wal) => {}
                Stage::Due | Stage::Recorded(..) => return true,
            }
            replicas.poll_again(cx, links, row);
            !is_full(wal)
        });
    }

    /// Adds the records that are due, until the batch is full.
    #[cold]
    pub(in crate::core) fn record(&mut self, replicas: &ReplicaTable, log: &mut Log) {
        for (&key, stage) in self.changes.iter_mut().filter(|(_, stage)| matches!(stage, Stage::Due)) {
            if let Some(row) = running_row(replicas, key).filter(|_| has_room(&log.wal)) {
                let position = replicas[row].raft.durable_commit();
                *stage = Stage::Recorded(position.index, log.wal.record_commit(key.0, key.1, position));
            }
        }
        while self.visits_due > 0 && has_room(&log.wal) {
            (self.cursor, self.visits_due) = ((self.cursor + 1) % replicas.count(), self.visits_due - 1);
            record_commit(replicas, log, self.cursor);
        }
    }
}

/// Records the positions of all replicas for a shutdown, until the batch is full.
#[cold]
pub(in crate::core) fn record_all_commits(replicas: &ReplicaTable, log: &mut Log) {
    for row in replicas.rows() {
        if !has_room(&log.wal) {
            return;
        }
        record_commit(replicas, log, row);
    }
}

/// Records a replica's position if it has advanced, and returns whether it has. The batch must have space.
pub(super) fn record_commit(replicas: &ReplicaTable, log: &mut Log, row: Row) -> bool {
    let replica = &replicas[row];
    if !matches!(replica.state(), ReplicaState::Running | ReplicaState::Failed(_)) {
        return false;
    }
    let (group, position) = (replica.raft.group(), replica.raft.durable_commit());
    let is_before = |recorded: LogPosition| recorded.index < position.index;
    let has_advanced = position.index > replica.stored.base()
        && log.wal.commit(group).is_none_or(is_before)
        && log.wal.holds(group, position);
    if has_advanced {
        log.wal.record_commit(group, replica.raft.replica(), position);
    }
    has_advanced
}

fn running_row(replicas: &ReplicaTable, (group, replica): (GroupId, ReplicaId)) -> Option<Row> {
    replicas.index.get(&group).copied().filter(|&row| replicas[row].runs() && replicas[row].raft.replica() == replica)
}

fn is_full(wal: &Wal) -> bool {
    wal.is_full() || wal.is_confined()
}

fn has_room(wal: &Wal) -> bool {
    wal.has_room() && !is_full(wal)
}
