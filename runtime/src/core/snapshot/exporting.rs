//! Exports and imports: snapshots that a program reads from a group, or supplies as the initial state of a new group.
//!
//! Each member of an imported group starts as a replica that has joined, knows no members, and cannot be elected. It
//! installs the state like a leader's snapshot, with the same order of writes. Until then it can only vote for other
//! replicas, so only a replica with the state can win an election. The group therefore starts with that state even if
//! nodes crash during the import. A member that imported nothing receives the state from the leader.

use super::Snapshots;
use super::sending::INSTALL_TIMEOUTS;
use super::streams::EngineSource;
use crate::core::context::Phase;
use crate::core::group::replica::Snapshot;
use crate::core::host::Host;
use crate::core::ids::{LinkId, Slot};
use crate::core::machine::{Contained, contain};
use crate::group::SnapshotSource;
use crate::mail::{Answer, Exported, ImportStep, Reply, SnapshotError, Unavailable};
use crate::wire::{Said, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId};
use raftyard_raft::{GroupId, Instant, LogIndex, LogPosition, ReadState, ReadTicket, ReplicaId, Role, Sender};
use raftyard_storage::wal::BatchSeq;
use std::collections::BTreeMap;

/// The placeholder connection of imports.
const NO_LINK: LinkId = LinkId::accepted(u64::MAX >> 1);

type ExportReply = Reply<Result<Exported, SnapshotError>>;

/// An export number stores the core id above this many bits, so that it cannot match an export on a core that the group moves to.
const CORE_SHIFT: u32 = 47;

impl Exported {
    /// Pass this as the `number` of [`Mail::Export`](crate::mail::Mail::Export) to start an export again after it was
    /// [interrupted](SnapshotError::Interrupted). A move between cores interrupts an ordinary export, but waits for an
    /// export that was started with this number.
    pub const RESTART: u64 = u64::MAX;
}

/// A snapshot that a program reads.
pub(super) struct Export {
    number: u64,
    slot: Slot,
    group: GroupId,
    target: Target,
    /// `None` until the state machine has returned the snapshot.
    source: Option<(LogPosition, Contained<dyn SnapshotSource>)>,
    /// Moves wait until this export has ended.
    restarted: bool,
    /// When the state machine was first asked for the snapshot.
    asked_at: Option<Instant>,
    /// The engine has needed more than `snapshot_timeout` for the snapshot. The export occupies no slot meanwhile.
    overdue: bool,
    reply: Option<ExportReply>,
    /// The applied index at the last check. An export that waits for a backlog makes progress while this index grows.
    applied: LogIndex,
    progress_at: Instant,
}

/// The index that the snapshot of an export must include.
#[derive(Clone, Copy)]
enum Target {
    /// The replica leads, but has not yet committed an entry of its term. It may not know all committed entries.
    Unknown,
    /// The replica leads, and waits until a majority has confirmed that.
    Confirming(ReadTicket),
    Index(LogIndex),
}

impl Export {
    /// Whether a move of the replica in `slot` has to wait for this export.
    pub(super) const fn pins(&self, slot: Slot) -> bool {
        self.slot == slot && (self.restarted || self.source.is_none())
    }

    /// Returns the index that the snapshot must include, once it is known. A leader determines the index as it does for
    /// a linearizable read. If it loses the leadership first, it exports the entries that it knows to be committed.
    fn target(&mut self, host: &mut Host) -> Option<LogIndex> {
        let raft = &host.groups[self.slot].raft;
        let (leads, commit) = (raft.role() == Role::Leader, raft.commit());
        self.target = match self.target {
            Target::Index(index) => return Some(index),
            Target::Unknown if !leads => Target::Index(commit),
            Target::Unknown if raft.entry_term(commit) != Some(raft.term()) => return None,
            Target::Unknown => match host.update(self.slot, |replica, cx| replica.raft.read_index(cx.now)) {
                Ok(ticket) => Target::Confirming(ticket),
                Err(_) => return None,
            },
            Target::Confirming(ticket) => {
                // The confirmation may have arrived with a coalesced heartbeat.
                host.update(self.slot, |_, _| false);
                match host.groups[self.slot].raft.read_state(&ticket) {
                    ReadState::Waiting => return None,
                    ReadState::Ready(index) => Target::Index(index),
                    ReadState::Lost => Target::Unknown,
                }
            }
        };
        self.target(host)
    }
}

/// A step of an import whose caller waits for the reply.
pub(in crate::core) struct Import {
    reply: Reply<Result<bool, SnapshotError>>,
    /// The number of bytes that must be written before this step completes.
    wanted: u64,
    /// Whether the state is installed. The reply is sent once the installation is durable.
    installed: bool,
    /// The batch that records the installation, or a later batch.
    recorded_in: Option<BatchSeq>,
    asked_at: Instant,
}

/// The import steps of a core that await a reply. At most one per group.
pub(in crate::core) type Imports = BTreeMap<GroupId, Import>;

impl Snapshots {
    /// Handles a request for the first or the next chunk of an export.
    pub(in crate::core) fn handle_export(&mut self, host: &mut Host, group: GroupId, number: u64, reply: ExportReply) {
        let slot = match host.available(group) {
            Ok(slot) => slot,
            Err(error) => return host.cx.answer(Answer::Export(reply, Err(error.into()))),
        };
        let now = host.cx.now;
        if number != 0 && number != Exported::RESTART {
            return match self.exports.iter_mut().find(|export| export.number == number && export.group == group) {
                Some(export) => (export.reply, export.progress_at) = (Some(reply), now),
                None => host.cx.answer(Answer::Export(reply, Err(SnapshotError::Interrupted))),
            };
        }
        if self.exports.iter().filter(|export| !export.overdue).count() >= host.cx.config.snapshots_max {
            return host.cx.answer(Answer::Export(reply, Err(SnapshotError::Busy)));
        }
        self.export_number += 1;
        let raft = &host.groups[slot].raft;
        self.exports.push(Export {
            number: u64::from(host.cx.config.core.0) << CORE_SHIFT | self.export_number,
            slot,
            group,
            target: if raft.role() == Role::Leader { Target::Unknown } else { Target::Index(raft.applied()) },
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
    pub(super) fn export_snapshots(&mut self, host: &mut Host) {
        let (now, timeout) = (host.cx.now, host.cx.config.snapshot_timeout);
        for mut export in std::mem::take(&mut self.exports) {
            let Some(reply) = export.reply.take() else {
                // A caller that does not ask for the next chunk has gone away.
                if now < export.progress_at.after(timeout) {
                    self.exports.push(export);
                }
                continue;
            };
            match self.next_piece(host, &mut export).transpose() {
                None if export.progress_at.after(timeout) <= now => {
                    tracing::warn!(group = %export.group, "an export made no progress within snapshot_timeout");
                    self.stalls.insert(host, export.slot);
                    host.cx.answer(Answer::Export(reply, Err(SnapshotError::Interrupted)));
                }
                None => self.exports.push(Export { reply: Some(reply), ..export }),
                Some(result) => {
                    if result.as_ref().is_ok_and(|exported| exported.piece.is_some()) {
                        self.exports.push(Export { progress_at: now, ..export });
                    }
                    host.cx.answer(Answer::Export(reply, result));
                }
            }
        }
    }

    /// Returns `None` if the export has to wait.
    fn next_piece(&mut self, host: &mut Host, export: &mut Export) -> Result<Option<Exported>, SnapshotError> {
        let Export { slot, group, number, .. } = *export;
        if host.groups.index.get(&group) != Some(&slot) || host.groups[slot].life.failure().is_some() {
            return Err(Unavailable::GroupFailed.into());
        }
        if export.source.is_none() {
            self.open_export(host, export)?;
        }
        let Some((position, source)) = &mut export.source else { return Ok(None) };
        let (position, chunk_bytes_max) = (*position, host.chunk_bytes_max());
        match contain(|| source.next(chunk_bytes_max)) {
            Ok(Some(piece)) if piece.is_empty() => Ok(None),
            Ok(piece) => Ok(Some(Exported { number, position, piece })),
            Err(failed) => {
                self.fail(host, slot, failed);
                Err(Unavailable::GroupFailed.into())
            }
        }
    }

    /// Asks the state machine for the snapshot of an export, once the target index is applied.
    fn open_export(&mut self, host: &mut Host, export: &mut Export) -> Result<(), SnapshotError> {
        let Export { slot, group, .. } = *export;
        if self.stalls.contains(host, slot) {
            // The engine may be slow rather than hung, so an export that has already asked it waits without its slot.
            let wait_max = host.cx.config.snapshot_timeout * INSTALL_TIMEOUTS;
            if export.asked_at.is_none_or(|asked_at| asked_at.after(wait_max) <= host.cx.now) {
                return Err(SnapshotError::Interrupted);
            }
            (export.overdue, export.progress_at) = (true, host.cx.now);
            return Ok(());
        }
        export.overdue = false;
        let Some(target) = export.target(host) else { return Ok(()) };
        let raft = &host.groups[slot].raft;
        if raft.applied() < target {
            if std::mem::replace(&mut export.applied, raft.applied()) < raft.applied() {
                export.progress_at = host.cx.now;
            }
            return Ok(());
        }
        // From here on, `Stalls` bounds the wait for the engine.
        export.progress_at = host.cx.now;
        export.asked_at.get_or_insert(host.cx.now);
        // A replica that has applied nothing has no state that a group could start with.
        let base = raft.base_at(raft.applied()).filter(|base| base.position != LogPosition::default());
        match host.snapshot_of(slot, base.ok_or(SnapshotError::None)?) {
            Ok(Snapshot::OnCore(base, source)) => export.source = Some((base.position, source)),
            // The engine took this snapshot earlier, for a caller that never claimed it.
            Ok(Snapshot::OfEngine(base, source)) if base.position.index < target => host.cx.jobs.discard(group, source),
            Ok(Snapshot::OfEngine(base, source)) => {
                let source = EngineSource::new(source, group, &host.cx.jobs);
                export.source = Some((base.position, Contained::new(Box::new(source) as Box<dyn SnapshotSource>)));
            }
            Ok(Snapshot::Later { begins: true }) => host.poll_again(slot),
            Ok(Snapshot::Later { begins: false }) => {}
            Ok(Snapshot::None) => return Err(SnapshotError::None),
            Err(failed) => {
                self.fail(host, slot, failed);
                return Err(Unavailable::GroupFailed.into());
            }
        }
        Ok(())
    }

    pub(super) fn end_exports(&mut self, host: &mut Host, why: SnapshotError, of: impl Fn(Slot) -> bool) {
        for export in self.exports.extract_if(.., |export| of(export.slot)) {
            if let Some(reply) = export.reply {
                host.cx.answer(Answer::Export(reply, Err(why)));
            }
        }
    }

    /// Handles one step of an import.
    pub(in crate::core) fn handle_import(
        &mut self,
        host: &mut Host,
        group: GroupId,
        number: u64,
        step: ImportStep,
        reply: Reply<Result<bool, SnapshotError>>,
    ) {
        let (now, transfer) = (host.cx.now, TransferId(number));
        let sender = Sender { node: host.cx.config.node, keeps_promises: false };
        let slot = match host.available(group) {
            Ok(slot) => slot,
            Err(error) => return host.cx.answer(Answer::Import(reply, Err(error.into()))),
        };
        let raft = &host.groups[slot].raft;
        let is_new = raft.configuration().is_empty() && raft.last() == LogPosition::default();
        if let ImportStep::Begin(base) = &step {
            if is_new {
                // Abort any earlier attempt.
                self.end_receiving_of(host, slot);
            } else if raft.base().position != base.position {
                return host.cx.answer(Answer::Import(reply, Err(SnapshotError::HasState)));
            }
        }
        let received = self.receiving.received(NO_LINK, transfer);
        let wanted = match (&step, received) {
            (ImportStep::Piece(piece), Some((bytes, _))) => bytes + piece.len() as u64,
            (ImportStep::Begin(_), _) | (ImportStep::End, Some(_)) => u64::MAX,
            // Leave `imports` alone: another caller may have restarted the import and be waiting for a reply.
            (_, None) => return host.cx.answer(Answer::Import(reply, Err(SnapshotError::Interrupted))),
        };
        if let Some(before) =
            host.cx.imports.insert(group, Import { reply, wanted, installed: false, recorded_in: None, asked_at: now })
        {
            host.cx.answer(Answer::Import(before.reply, Err(SnapshotError::Interrupted)));
        }
        let (bytes, checksum) = received.unwrap_or_default();
        match step {
            ImportStep::Begin(base) => {
                let (to, term) = (host.groups[slot].raft.replica(), base.position.term);
                let begin = SnapshotBegin { transfer, group, from: ReplicaId(0), to, term, base };
                if !is_new {
                    // The state was already imported, but may not be durable yet.
                    return host.answer_import(group, Said::Done);
                }
                match self.begin_receiving(host, now, NO_LINK, sender, &begin) {
                    Ok(incoming) => {
                        self.receiving.push(incoming);
                        host.end_import(group, Ok(false));
                    }
                    Err(said) => host.answer_import(group, said),
                }
            }
            ImportStep::Piece(mut piece) => {
                let (chunk_bytes_max, mut offset) = (host.chunk_bytes_max(), bytes);
                while !piece.is_empty() {
                    let chunk = piece.split_to(piece.len().min(chunk_bytes_max));
                    self.handle_snapshot_chunk(host, now, NO_LINK, SnapshotChunk { transfer, offset }, &chunk);
                    offset += chunk.len() as u64;
                }
            }
            ImportStep::End => {
                self.handle_snapshot_end(host, now, NO_LINK, &SnapshotEnd { transfer, bytes, checksum });
            }
        }
    }
}

impl Host {
    /// Handles a transfer status that is addressed to the caller of an import.
    pub(super) fn answer_import(&mut self, group: GroupId, said: Said) {
        let Some(import) = self.cx.imports.get_mut(&group) else { return };
        match said {
            Said::Taken(bytes) if bytes < import.wanted => {}
            Said::Taken(_) => self.end_import(group, Ok(false)),
            Said::Done => import.installed = true,
            Said::Busy => self.end_import(group, Err(SnapshotError::Busy)),
            Said::Failed => self.end_import(group, Err(SnapshotError::Refused)),
            // These reports are only sent to other nodes.
            Said::Queued | Said::Reserved | Said::FloorQuery { .. } | Said::Floor { .. } => {}
        }
    }

    fn end_import(&mut self, group: GroupId, result: Result<bool, SnapshotError>) {
        if let Some(import) = self.cx.imports.remove(&group) {
            self.cx.answer(Answer::Import(import.reply, result));
        }
    }

    /// Completes the imports whose initial state is durable.
    pub(super) fn finish_imports(&mut self) {
        if self.cx.imports.is_empty() {
            return;
        }
        self.expire_imports();
        let released = self.log.wal.released();
        let installed = self.cx.imports.iter().filter(|(_, import)| import.installed).map(|(group, _)| *group);
        for group in installed.collect::<Vec<_>>() {
            match self.groups.index.get(&group).map(|&slot| &self.groups[slot]) {
                None => self.end_import(group, Err(Unavailable::NoSuchGroup.into())),
                Some(held) if held.life.failure().is_some() => {
                    self.end_import(group, Err(Unavailable::GroupFailed.into()));
                }
                Some(held) if held.kept.reset_due => {}
                Some(held) => {
                    // Remember the batch, because the group may keep writing and `last_batch` might then never be durable.
                    let import = self.cx.imports.get_mut(&group).expect("it was found there");
                    if *import.recorded_in.get_or_insert(held.last_batch) <= released {
                        self.end_import(group, Ok(true));
                    }
                }
            }
        }
    }

    /// Fails the imports whose engines take too long to install the state. The installation itself continues.
    fn expire_imports(&mut self) {
        let (now, wait_max) = (self.cx.now, self.cx.config.snapshot_timeout * INSTALL_TIMEOUTS);
        let installs = |group| {
            let engine = self.groups.index.get(group).and_then(|&slot| self.groups[slot].engine.as_ref());
            engine.is_some_and(|engine| engine.installing)
        };
        let imports = self.cx.imports.iter();
        let late = imports.filter(|(group, import)| import.asked_at.after(wait_max) <= now && installs(group));
        for group in late.map(|(group, _)| *group).collect::<Vec<_>>() {
            tracing::warn!(%group, "the engine has not finished installing the imported state");
            self.end_import(group, Err(SnapshotError::Interrupted));
        }
    }

    /// Fails all pending imports, because the core is stopping or its log failed.
    pub(super) fn end_imports(&mut self, why: Unavailable) {
        debug_assert!(self.cx.phase != Phase::Running, "a running core ends its imports individually");
        for group in self.cx.imports.keys().copied().collect::<Vec<_>>() {
            self.end_import(group, Err(why.into()));
        }
    }
}
