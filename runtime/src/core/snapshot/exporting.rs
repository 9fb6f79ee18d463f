//! Exports: snapshots that a program reads from a group.

use super::Snapshots;
use super::saving::chunk_bytes_max;
use super::sending::INSTALL_TIMEOUTS;
use super::streams::EngineSource;
use super::taking::request_snapshot;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Snapshot;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::machine::{Contained, FailureKind, contain};
use crate::core::snapshot::views::SnapshotView;
use crate::core::transport::Links;
use crate::group::SnapshotSource;
use crate::request::{Answer, ControlError, Exported, Reply, Unavailable};
use raftyard_raft::{GroupId, Instant, LogIndex, LogPosition, ReadState, ReadTicket};

type ExportReply = Reply<Result<Exported, ControlError>>;

/// An export number stores the core id above this many bits, so that it cannot match an export on a core that the group moves to.
const CORE_SHIFT: u32 = 47;

/// A snapshot that a program reads.
pub(super) struct Export {
    number: u64,
    row: Row,
    group: GroupId,
    target: Target,
    /// `None` until the state machine has returned the snapshot.
    source: Option<(LogPosition, Contained<dyn SnapshotSource>)>,
    /// Moves wait until this export has ended.
    restarted: bool,
    /// When the state machine was first asked for the snapshot.
    asked_at: Option<Instant>,
    /// The engine has needed more than `snapshot_timeout` for the snapshot. The export occupies no berth meanwhile.
    overdue: bool,
    reply: Option<ExportReply>,
    /// The applied index at the last check. An export that waits for a backlog makes progress while this index grows.
    applied: LogIndex,
    progress_at: Instant,
}

/// The index that the snapshot of an export must include.
#[derive(Clone, Copy)]
enum Target {
    /// The replica has not obtained a read ticket, for example because it knows no leader.
    Unknown,
    /// The replica waits until a majority has confirmed the leader's commit index.
    Confirming(ReadTicket),
    Index(LogIndex),
}

impl Export {
    /// Whether a move of the replica in `row` has to wait for this export.
    pub(super) const fn pins(&self, row: Row) -> bool {
        self.row == row && (self.restarted || self.source.is_none())
    }

    /// Whether the replica still lacks the target index or its entries, so that a delay is no fault of the engine.
    fn awaits_leader(&self, replicas: &Replicas) -> bool {
        !matches!(self.target, Target::Index(index) if index <= replicas[self.row].raft.commit())
    }

    /// Returns the index that the snapshot must include, once it is known. The index is that of a linearizable read, so
    /// it covers every write that was acknowledged before the export started.
    fn target(&mut self, cx: &mut Context, replicas: &mut Replicas, links: &Links) -> Option<LogIndex> {
        self.target = match self.target {
            Target::Index(index) => return Some(index),
            Target::Unknown => {
                let ticket = replicas.update(cx, links, self.row, |replica, cx| replica.raft_mut().read_index(cx.now));
                Target::Confirming(ticket.ok()?)
            }
            Target::Confirming(ticket) => {
                // The confirmation may have arrived with a coalesced heartbeat.
                replicas.update(cx, links, self.row, |_, _| false);
                match replicas[self.row].raft.read_state(&ticket) {
                    ReadState::Waiting => return None,
                    ReadState::Ready(index) => Target::Index(index),
                    ReadState::Lost => Target::Unknown,
                }
            }
        };
        self.target(cx, replicas, links)
    }
}

impl Snapshots {
    /// Handles a request for the first or the next chunk of an export.
    pub(in crate::core) fn handle_export(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        group: GroupId,
        number: u64,
        reply: ExportReply,
    ) {
        let row = match replicas.available(cx, group) {
            Ok(row) => row,
            Err(error) => return cx.answer(Answer::Export(reply, Err(error.into()))),
        };
        let now = cx.now;
        if number != 0 && number != Exported::RESTART {
            return match self.exports.iter_mut().find(|export| export.number == number && export.group == group) {
                Some(export) => (export.reply, export.progress_at) = (Some(reply), now),
                None => cx.answer(Answer::Export(reply, Err(ControlError::SnapshotInterrupted))),
            };
        }
        if replicas[row].is_witness() || replicas[row].raft.configuration().is_empty() {
            return cx.answer(Answer::Export(reply, Err(ControlError::NoSnapshot)));
        }
        if self.exports.iter().filter(|export| !export.overdue).count() >= cx.config.snapshots_max {
            return cx.answer(Answer::Export(reply, Err(ControlError::TooManySnapshots)));
        }
        self.export_number += 1;
        let raft = &replicas[row].raft;
        self.exports.push(Export {
            number: u64::from(cx.config.core.0) << CORE_SHIFT | self.export_number,
            row,
            group,
            target: Target::Unknown,
            source: None,
            restarted: number == Exported::RESTART,
            asked_at: None,
            overdue: false,
            reply: Some(reply),
            applied: raft.applied(),
            progress_at: now,
        });
    }

    /// Replies to the callers that wait for a chunk, and ends the exports that make no progress.
    pub(super) fn export_snapshots(&mut self, view: &mut SnapshotView<'_>) {
        let (now, timeout) = (view.cx.now, view.cx.config.snapshot_timeout);
        for mut export in std::mem::take(&mut self.exports) {
            let Some(reply) = export.reply.take() else {
                // A caller that does not ask for the next chunk has gone away.
                if now < export.progress_at.after(timeout) {
                    self.exports.push(export);
                }
                continue;
            };
            match self.next_chunk(view, &mut export).transpose() {
                None if export.progress_at.after(timeout) <= now && export.awaits_leader(view.replicas) => {
                    view.cx.answer(Answer::Export(reply, Err(ControlError::NoMajority)));
                }
                None if export.progress_at.after(timeout) <= now => {
                    tracing::warn!(group = %export.group, "an export made no progress within snapshot_timeout");
                    self.stalls.insert(view.cx, view.replicas, export.row);
                    view.cx.answer(Answer::Export(reply, Err(ControlError::SnapshotInterrupted)));
                }
                None => self.exports.push(Export { reply: Some(reply), ..export }),
                Some(result) => {
                    if result.as_ref().is_ok_and(|exported| exported.piece.is_some()) {
                        self.exports.push(Export { progress_at: now, ..export });
                    }
                    view.cx.answer(Answer::Export(reply, result));
                }
            }
        }
    }

    /// Returns `None` if the export has to wait.
    fn next_chunk(
        &mut self,
        view: &mut SnapshotView<'_>,
        export: &mut Export,
    ) -> Result<Option<Exported>, ControlError> {
        let Export { row, group, number, .. } = *export;
        if view.replicas.index.get(&group) != Some(&row) || view.replicas[row].state().failure().is_some() {
            return Err(Unavailable::GroupFailed.into());
        }
        if export.source.is_none() {
            self.open_export(view, export)?;
        }
        let Some((position, source)) = &mut export.source else { return Ok(None) };
        let (position, chunk_bytes_max) = (*position, chunk_bytes_max(view.cx));
        match contain(|| source.next(chunk_bytes_max)) {
            Ok(Some(piece)) if piece.is_empty() => Ok(None),
            Ok(piece) => Ok(Some(Exported { number, position, piece })),
            Err(failed) if failed.kind == FailureKind::Withdrawn => Err(ControlError::SnapshotInterrupted),
            Err(failed) => {
                self.fail(view, row, failed);
                Err(Unavailable::GroupFailed.into())
            }
        }
    }

    /// Asks the state machine for the snapshot of an export, once the target index is applied.
    fn open_export(&mut self, view: &mut SnapshotView<'_>, export: &mut Export) -> Result<(), ControlError> {
        let Export { row, group, .. } = *export;
        if self.stalls.contains(view.replicas, row) {
            // The engine may be slow rather than hung, so an export that has already asked it waits without its berth.
            let wait_max = view.cx.config.snapshot_timeout * INSTALL_TIMEOUTS;
            if export.asked_at.is_none_or(|asked_at| asked_at.after(wait_max) <= view.cx.now) {
                return Err(ControlError::SnapshotInterrupted);
            }
            (export.overdue, export.progress_at) = (true, view.cx.now);
            return Ok(());
        }
        export.overdue = false;
        let Some(target) = export.target(view.cx, view.replicas, &view.links) else { return Ok(()) };
        let raft = &view.replicas[row].raft;
        if raft.applied() < target {
            if std::mem::replace(&mut export.applied, raft.applied()) < raft.applied() {
                export.progress_at = view.cx.now;
            }
            return Ok(());
        }
        // From here on, `Stalls` bounds the wait for the engine.
        export.progress_at = view.cx.now;
        export.asked_at.get_or_insert(view.cx.now);
        // A replica that has applied nothing has no state that a group could start with.
        let base = raft.base_at(raft.applied()).filter(|base| base.position != LogPosition::default());
        match request_snapshot(view.cx, view.replicas, row, base.ok_or(ControlError::NoSnapshot)?) {
            Ok(Snapshot::OnCore(base, source)) => export.source = Some((base.position, source)),
            // The engine took this snapshot earlier, for a caller that never claimed it.
            Ok(Snapshot::OfEngine(base, source)) if base.position.index < target => view.cx.jobs.discard(group, source),
            Ok(Snapshot::OfEngine(base, source)) => {
                let source = EngineSource::new(source, group, &view.cx.jobs);
                export.source = Some((base.position, Contained::new(Box::new(source) as Box<dyn SnapshotSource>)));
            }
            Ok(Snapshot::Later { begins: true }) => view.replicas.poll_again(view.cx, &view.links, row),
            Ok(Snapshot::Later { begins: false }) => {}
            Ok(Snapshot::None) => return Err(ControlError::NoSnapshot),
            Err(failed) => {
                self.fail(view, row, failed);
                return Err(Unavailable::GroupFailed.into());
            }
        }
        Ok(())
    }

    pub(super) fn end_exports(&mut self, cx: &mut Context, why: ControlError, of: impl Fn(Row) -> bool) {
        for export in self.exports.extract_if(.., |export| of(export.row)) {
            if let Some(reply) = export.reply {
                cx.answer(Answer::Export(reply, Err(why)));
            }
        }
    }
}
