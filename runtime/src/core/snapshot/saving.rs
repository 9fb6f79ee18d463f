//! Saves snapshots of in-memory state machines in the log. Both the number of concurrent saves and the bytes written per turn are
//! bounded. A snapshot takes effect with the state record that refers to it, which follows its last chunk.

use super::Snapshots;
use super::streams::EngineSource;
use super::taking::request_snapshot;
use crate::core::context::Context;
use crate::core::group::replica::Snapshot;
use crate::core::ids::Row;
use crate::core::log::durable::{CompactReply, Waiting};
use crate::core::machine::envelope::envelope;
use crate::core::machine::{Contained, MachineFailed, contain};
use crate::core::snapshot::views::{CompactionView, SnapshotView};
use crate::group::SnapshotSource;
use crate::request::{Answer, CompactError, Unavailable};
use bytes::Bytes;
use raftyard_raft::{GroupId, Instant, LogIndex, LogPosition, ReplicaId};
use raftyard_storage::wal::{Share, Wal};

/// Maximum number of snapshot bytes recorded per turn. A turn may save more if the batch has more bytes of entries.
pub(super) const TURN_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a chunk, in the log and on the wire.
pub(super) const CHUNK_BYTES_MAX: usize = 64 << 10;

/// A request to compact a log.
#[derive(Debug)]
pub(super) struct CompactionRequest {
    pub(super) row: Row,
    pub(super) group: GroupId,
    pub(super) index: LogIndex,
    pub(super) reply: CompactReply,
}

/// A snapshot that is being saved in the log.
pub(super) struct Saving {
    pub(super) row: Row,
    group: GroupId,
    replica: ReplicaId,
    /// The position of the last entry that is in the snapshot.
    position: LogPosition,
    source: Contained<dyn SnapshotSource>,
    /// Whether the source belongs to an engine, which wakes the core when it has more data.
    of_engine: bool,
    /// Whether the save is waiting for the engine to read more data.
    waits: bool,
    /// Bytes that were read from the state machine and are not recorded yet.
    rest: Bytes,
    /// Bytes recorded.
    offset: u64,
    /// When the save last recorded a chunk or waited for the log rather than for the state machine.
    progress_at: Instant,
    requests: Vec<CompactionRequest>,
}

impl Saving {
    /// Whether the next turn could record more of the snapshot.
    pub(super) const fn has_work(&self) -> bool {
        !self.waits
    }
}

impl Snapshots {
    /// Starts saving a snapshot of an in-memory state machine. `request` is completed when the snapshot is durable. Returns false
    /// if the save has to wait.
    pub(super) fn begin_saving(
        &mut self,
        view: &mut SnapshotView<'_>,
        row: Row,
        request: Option<CompactionRequest>,
    ) -> bool {
        if let Some(saving) = self.saving.iter_mut().find(|saving| saving.row == row) {
            match request {
                Some(request) if request.index > saving.position.index => self.requests.push_back(request),
                request => saving.requests.extend(request),
            }
            return true;
        }
        if self.stalls.contains(view.replicas, row) {
            reject_request(view.cx, request, CompactError::NoSnapshot);
            return false;
        }
        if self.saving.len() >= view.cx.config.snapshots_max || self.is_receiving(row) {
            self.requests.extend(request);
            return false;
        }
        let group = &mut view.replicas[row];
        let Some(base) = group.raft.base_at(group.raft.applied()) else {
            // A replica that joined may not have applied a configuration yet. It will do so later.
            reject_request(view.cx, request, CompactError::NoSnapshot);
            return true;
        };
        if group.stored.snapshot().is_some_and(|(position, _)| position == base.position) {
            reject_request(view.cx, request, CompactError::NoSnapshot);
            return true;
        }
        let id = group.raft.group();
        let (base, source, of_engine) = match request_snapshot(view.cx, view.replicas, row, base) {
            Err(failed) => {
                self.fail(view, row, failed);
                reject_request(view.cx, request, Unavailable::GroupFailed.into());
                return true;
            }
            Ok(Snapshot::Later { begins }) => {
                if begins {
                    view.replicas.poll_again(view.cx, &view.links, row);
                }
                self.requests.extend(request);
                return false;
            }
            Ok(Snapshot::None) => {
                let hosted = &mut view.replicas[row];
                hosted.stored.note_refused(hosted.raft.applied());
                reject_request(view.cx, request, CompactError::NoSnapshot);
                return true;
            }
            Ok(Snapshot::OnCore(base, source)) => (base, source, false),
            Ok(Snapshot::OfEngine(base, source))
                if view.replicas[row]
                    .stored
                    .snapshot()
                    .is_some_and(|(known, _)| known.index >= base.position.index)
                    || request.as_ref().is_some_and(|request| request.index > base.position.index) =>
            {
                // Either the log has a snapshot by now that is at least as new, or this snapshot was taken for an earlier request
                // and is too old.
                view.cx.jobs.discard(id, source);
                self.requests.extend(request);
                return false;
            }
            Ok(Snapshot::OfEngine(base, source)) => {
                let source = EngineSource::new(source, id, &view.cx.jobs);
                (base, Contained::new(Box::new(source) as Box<dyn SnapshotSource>), true)
            }
        };
        self.saving.push(Saving {
            row,
            group: id,
            replica: view.replicas[row].raft.replica(),
            position: base.position,
            source,
            of_engine,
            waits: false,
            rest: envelope(&base),
            offset: 0,
            progress_at: view.cx.now,
            requests: request.into_iter().collect(),
        });
        true
    }

    /// Records more of each snapshot, until their share of the batch or `budget` bytes are used up. Returns whether a save has ended.
    pub(super) fn save_snapshots(&mut self, view: &mut CompactionView<'_>, budget: &mut usize) -> bool {
        let (count, selected) = (self.saving.len(), view.wal.select_share(Share::SavedSnapshots));
        for mut saving in std::mem::take(&mut self.saving) {
            match record_chunks(view.cx, view.wal, &mut saving, budget) {
                Ok(false) if saving.progress_at.after(view.cx.config.snapshot_timeout) <= view.cx.now => {
                    tracing::warn!(group = %saving.group, "the state machine returned no snapshot data within snapshot_timeout");
                    self.stalls.insert(view.cx, view.replicas, saving.row);
                    let replica = &mut view.replicas[saving.row];
                    replica.stored.note_refused(replica.raft.applied());
                    end_saving(view.cx, view.wal, saving, CompactError::NoSnapshot);
                }
                Ok(false) => self.saving.push(saving),
                Ok(true) => self.commit_snapshot(view, saving),
                Err(failed) => {
                    let row = saving.row;
                    end_saving(view.cx, view.wal, saving, Unavailable::GroupFailed.into());
                    self.fail(&mut view.narrow(), row, failed);
                }
            }
        }
        view.wal.select_share(selected);
        self.saving.len() < count
    }

    /// Called when all chunks are recorded. Writes the record that makes the snapshot current and advances the log's base.
    fn commit_snapshot(&mut self, view: &mut CompactionView<'_>, saving: Saving) {
        let Saving { row, position, offset, requests, .. } = saving;
        let at_least = requests.iter().map(|request| request.index).max().unwrap_or_default();
        let seq = self.compact_entries(view, row, position.index, Some((position, offset)), at_least);
        let seq = seq.expect("a record with a snapshot is always written");
        for request in requests {
            view.durable.push(seq, Waiting::Compacted(request.reply));
        }
    }
}

fn reject_request(cx: &mut Context, request: Option<CompactionRequest>, error: CompactError) {
    if let Some(request) = request {
        cx.answer(Answer::Compact(request.reply, Err(error)));
    }
}

/// Records the next chunks. Returns true if all chunks are recorded and the batch has space for the record that makes them
/// current.
fn record_chunks(cx: &Context, wal: &mut Wal, saving: &mut Saving, budget: &mut usize) -> Result<bool, MachineFailed> {
    let chunk_bytes_max = chunk_bytes_max(cx);
    saving.waits = false;
    while wal.has_room_for(chunk_bytes_max) && *budget > 0 {
        if saving.rest.is_empty() {
            match contain(|| saving.source.next(chunk_bytes_max))? {
                None => return Ok(true),
                Some(chunk) if chunk.is_empty() => {
                    saving.waits = saving.of_engine;
                    return Ok(false);
                }
                Some(chunk) => saving.rest = chunk,
            }
        }
        let chunk = saving.rest.split_to(saving.rest.len().min(chunk_bytes_max));
        wal.record_chunk(saving.group, saving.replica, saving.position, saving.offset, &chunk);
        (saving.offset, saving.progress_at) = (saving.offset + chunk.len() as u64, cx.now);
        *budget = budget.saturating_sub(chunk.len());
    }
    saving.progress_at = cx.now;
    Ok(false)
}

/// Aborts a snapshot that is being saved in the log.
pub(super) fn end_saving(cx: &mut Context, wal: &mut Wal, saving: Saving, why: CompactError) {
    wal.abandon_snapshot(saving.group);
    for request in saving.requests {
        cx.answer(Answer::Compact(request.reply, Err(why)));
    }
}

/// Maximum size of a snapshot chunk. It does not exceed the maximum command size, so it always fits into a batch and a frame.
pub(super) fn chunk_bytes_max(cx: &Context) -> usize {
    CHUNK_BYTES_MAX.min(cx.config.entry_bytes_max)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::machine::envelope::{empty_envelope, open_envelope};
    use crate::core::testing::machine::Memory;
    use crate::core::testing::{TestHost, is_awaited};
    use crate::group::{Commands, Responses, StateMachine, StateMachineFactory};
    use asyncband::oneshot;
    use std::sync::Arc;

    type Waits = oneshot::Receiver<Result<(), CompactError>>;

    fn compact(snapshots: &mut Snapshots, host: &mut TestHost, index: u64) -> Waits {
        let (reply, answer) = oneshot::channel();
        snapshots.handle_compact(&mut host.snapshot_view(), GroupId(1), LogIndex(index), reply);
        snapshots.compact_logs(&mut host.compaction_view());
        host.deliver();
        answer
    }

    fn leader(machines: impl StateMachineFactory + 'static) -> (Snapshots, TestHost) {
        let mut host = TestHost::new();
        host.cx.machines = Arc::new(machines);
        host.lead_group(1, &[1], &[]);
        host.append_proposal(Instant(u64::MAX), 0, Bytes::from_static(b"x"), oneshot::channel().0);
        host.settle(0);
        (Snapshots::new(&host.cx.config, 1), host)
    }

    #[test]
    fn compaction_request_waits_until_its_snapshot_is_durable() {
        let (mut snapshots, mut host) = leader(|_| Memory::default());
        let answer = compact(&mut snapshots, &mut host, 2);
        assert!(is_awaited(&answer));
        let stable = host.log.wal.last_stable();
        assert!(host.log.durable.pop_stable(stable).is_none());
        host.write();
        let stable = host.log.wal.last_stable();
        assert!(matches!(host.log.durable.pop_stable(stable), Some(Waiting::Compacted(_))));
        assert!(host.log.wal.describe(GroupId(1)).is_some_and(|known| known.base.index == LogIndex(2)));
    }

    #[test]
    fn compaction_is_rejected_for_entries_that_no_snapshot_covers() {
        struct NoSnapshots;
        impl StateMachine for NoSnapshots {
            fn apply(&mut self, _: Commands<'_>, _: &mut Responses) {}
        }
        let (mut snapshots, mut host) = leader(|_| NoSnapshots);
        let not_applied = CompactError::NotApplied { index: LogIndex(3), applied: LogIndex(2) };
        assert_eq!(compact(&mut snapshots, &mut host, 3).try_recv(), Ok(Err(not_applied)));
        assert_eq!(compact(&mut snapshots, &mut host, 2).try_recv(), Ok(Err(CompactError::NoSnapshot)));
    }

    #[test]
    fn envelope_round_trips_and_a_truncated_envelope_is_rejected() {
        let (_, host) = leader(|_| Memory::default());
        let base = host.replicas[0].raft.base_at(LogIndex(2)).expect("it is applied");
        let mut bytes = envelope(&base).to_vec();
        let len = bytes.len();
        bytes.extend_from_slice(b"state");
        let (read, state) = open_envelope(base.position, &bytes).expect("the envelope is valid");
        assert_eq!((&read.configuration, state), (&base.configuration, &b"state"[..]));
        assert!((0..len).all(|cut| open_envelope(base.position, &bytes[..cut]).is_none()));
        assert!(open_envelope(base.position, &empty_envelope(&base)).is_none(), "an empty envelope has no data");
    }
}
