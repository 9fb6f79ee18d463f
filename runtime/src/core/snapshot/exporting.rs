//! Snapshots that a program reads from a group, or gives to a new one: for backups and copies.
//!
//! A new group may begin with a state instead of an empty one. Each member is a replica that has joined, knows nobody, and can't be
//! elected; it takes the state as it would take a leader's snapshot, with the same order of what is durable when. Until then it
//! votes for others only, and those who have the state win. So the group begins with it however many of its nodes end amid
//! that, and a member that was given none gets it from the leader.

use super::streams::EngineSource;
use crate::core::context::Phase;
use crate::core::group::deadlines::Slot;
use crate::core::group::machine::{Contained, contain};
use crate::core::group::replica::Snapshot;
use crate::core::host::Host;
use crate::core::port::LinkId;
use crate::core::snapshot::Snapshots;
use crate::group::SnapshotSource;
use crate::mail::{Answer, Exported, ImportStep, Reply, SnapshotError, Unavailable};
use crate::wire::{Said, SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId};
use raftyard_raft::{GroupId, Instant, LogIndex, LogPosition, ReplicaId, Sender};
use raftyard_storage::wal::BatchSeq;
use std::collections::BTreeMap;

/// What is imported comes over no connection.
const NO_LINK: LinkId = LinkId::accepted(u64::MAX >> 1);

type ExportReply = Reply<Result<Exported, SnapshotError>>;

/// A snapshot that a program reads.
pub(super) struct Export {
    number: u64,
    slot: Slot,
    group: GroupId,
    /// What was applied when it was asked for. An engine may have an older snapshot, made for somebody who did not come back.
    applied: LogIndex,
    /// `None`: the state machine is still making it.
    source: Option<(LogPosition, Contained<dyn SnapshotSource>)>,
    reply: Option<ExportReply>,
    asked_at: Instant,
}

/// Somebody gives a group its first state, and waits for an answer.
pub(in crate::core) struct Import {
    reply: Reply<Result<bool, SnapshotError>>,
    /// How many bytes have to be taken for it.
    wanted: u64,
    /// The state is in its place. The answer comes when that is durable.
    installed: bool,
    /// The batch with the record of that, or a later one.
    recorded_in: Option<BatchSeq>,
}

/// The imports of a core that wait for an answer, at most one a group.
pub(in crate::core) type Imports = BTreeMap<GroupId, Import>;

impl Snapshots {
    /// Somebody asks for the first or the next piece of a snapshot.
    pub(in crate::core) fn handle_export(&mut self, host: &mut Host, group: GroupId, number: u64, reply: ExportReply) {
        let slot = match host.available(group) {
            Ok(slot) => slot,
            Err(error) => return host.cx.answer(Answer::Export(reply, Err(error.into()))),
        };
        let asked_at = host.cx.now;
        if number == 0 {
            if self.exports.len() >= host.cx.config.snapshots_max {
                return host.cx.answer(Answer::Export(reply, Err(SnapshotError::Busy)));
            }
            self.export_number += 1;
            let (number, reply) = (self.export_number, Some(reply));
            let applied = host.groups[slot].raft.applied();
            return self.exports.push(Export { number, slot, group, applied, source: None, reply, asked_at });
        }
        match self.exports.iter_mut().find(|export| export.number == number && export.group == group) {
            Some(export) => (export.reply, export.asked_at) = (Some(reply), asked_at),
            None => host.cx.answer(Answer::Export(reply, Err(SnapshotError::Interrupted))),
        }
    }

    /// Serves those who wait for a piece.
    pub(super) fn export_snapshots(&mut self, host: &mut Host) {
        let timeout = host.cx.config.snapshot_timeout;
        for mut export in std::mem::take(&mut self.exports) {
            if let Some(reply) = export.reply.take() {
                match self.next_piece(host, &mut export) {
                    Ok(None) => export.reply = Some(reply),
                    Ok(Some(exported)) => {
                        let ends = exported.piece.is_none();
                        host.cx.answer(Answer::Export(reply, Ok(exported)));
                        if ends {
                            continue;
                        }
                    }
                    Err(error) => {
                        host.cx.answer(Answer::Export(reply, Err(error)));
                        continue;
                    }
                }
            } else if export.asked_at.after(timeout) <= host.cx.now {
                // Whoever read it has gone.
                continue;
            }
            self.exports.push(export);
        }
    }

    fn next_piece(&mut self, host: &mut Host, export: &mut Export) -> Result<Option<Exported>, SnapshotError> {
        let Export { slot, group, number, .. } = *export;
        if host.groups.index.get(&group) != Some(&slot) || !host.groups[slot].runs() {
            return Err(Unavailable::GroupFailed.into());
        }
        let chunk_bytes_max = host.chunk_bytes_max();
        if export.source.is_none() {
            let held = &host.groups[slot];
            // No group could begin with the state of one that has applied nothing.
            let base = held.raft.base_at(held.raft.applied()).filter(|base| base.position != LogPosition::default());
            let base = base.ok_or(SnapshotError::None)?;
            export.source = match host.snapshot_of(slot, base) {
                Ok(Snapshot::OnCore(base, source)) => Some((base.position, source)),
                Ok(Snapshot::OfEngine(base, source)) if base.position.index < export.applied => {
                    host.cx.jobs.discard(group, source);
                    return Ok(None);
                }
                Ok(Snapshot::OfEngine(base, source)) => {
                    let source = EngineSource::new(source, group, &host.cx.jobs);
                    Some((base.position, Contained::new(Box::new(source) as Box<dyn SnapshotSource>)))
                }
                Ok(Snapshot::Later { begins }) => {
                    if begins {
                        host.poll_again(slot);
                    }
                    return Ok(None);
                }
                Ok(Snapshot::None) => return Err(SnapshotError::None),
                Err(failed) => {
                    self.fail(host, slot, failed);
                    return Err(Unavailable::GroupFailed.into());
                }
            };
        }
        let Some((position, source)) = &mut export.source else { return Ok(None) };
        let position = *position;
        match contain(|| source.next(chunk_bytes_max)) {
            Ok(Some(piece)) if piece.is_empty() => Ok(None),
            Ok(piece) => Ok(Some(Exported { number, position, piece })),
            Err(failed) => {
                self.fail(host, slot, failed);
                Err(Unavailable::GroupFailed.into())
            }
        }
    }

    pub(super) fn end_exports(&mut self, host: &mut Host, why: Unavailable, of: impl Fn(Slot) -> bool) {
        for export in self.exports.extract_if(.., |export| of(export.slot)) {
            if let Some(reply) = export.reply {
                host.cx.answer(Answer::Export(reply, Err(why.into())));
            }
        }
    }

    /// Somebody gives a new group its first state, step by step.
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
                // An earlier attempt comes to nothing.
                self.end_receiving_of(host, slot);
            } else if raft.base().position != base.position {
                return host.cx.answer(Answer::Import(reply, Err(SnapshotError::HasState)));
            }
        }
        let received = self.receiving.received(NO_LINK, transfer);
        let wanted = match (&step, received) {
            (ImportStep::Piece(piece), Some((bytes, _))) => bytes + piece.len() as u64,
            (ImportStep::Begin(_), _) | (ImportStep::End, Some(_)) => u64::MAX,
            // Somebody may have begun anew, and waits for an answer.
            (_, None) => return host.cx.answer(Answer::Import(reply, Err(SnapshotError::Interrupted))),
        };
        if let Some(before) =
            host.cx.imports.insert(group, Import { reply, wanted, installed: false, recorded_in: None })
        {
            host.cx.answer(Answer::Import(before.reply, Err(SnapshotError::Interrupted)));
        }
        let (bytes, checksum) = received.unwrap_or_default();
        match step {
            ImportStep::Begin(base) => {
                let (to, term) = (host.groups[slot].raft.replica(), base.position.term);
                let begin = SnapshotBegin { transfer, group, from: ReplicaId(0), to, term, base };
                if !is_new {
                    // It was imported before, and that may not be durable yet.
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
    /// What is said to the sender of an imported snapshot.
    pub(super) fn answer_import(&mut self, group: GroupId, said: Said) {
        let Some(import) = self.cx.imports.get_mut(&group) else { return };
        match said {
            Said::Taken(bytes) if bytes < import.wanted => {}
            Said::Taken(_) => self.end_import(group, Ok(false)),
            Said::Done => import.installed = true,
            Said::Busy => self.end_import(group, Err(SnapshotError::Busy)),
            Said::Failed => self.end_import(group, Err(SnapshotError::Refused)),
        }
    }

    fn end_import(&mut self, group: GroupId, result: Result<bool, SnapshotError>) {
        if let Some(import) = self.cx.imports.remove(&group) {
            self.cx.answer(Answer::Import(import.reply, result));
        }
    }

    /// Answers those whose group holds its first state durably.
    pub(super) fn finish_imports(&mut self) {
        if self.cx.imports.is_empty() {
            return;
        }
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
                    // The group may go on recording all the time.
                    let import = self.cx.imports.get_mut(&group).expect("it was found there");
                    if *import.recorded_in.get_or_insert(held.last_batch) <= released {
                        self.end_import(group, Ok(true));
                    }
                }
            }
        }
    }

    /// Answers all who give groups a state, because the core stops or its log failed.
    pub(super) fn end_imports(&mut self, why: Unavailable) {
        debug_assert!(self.cx.phase != Phase::Running, "others end one by one");
        for group in self.cx.imports.keys().copied().collect::<Vec<_>>() {
            self.end_import(group, Err(why.into()));
        }
    }
}
