//! Imports: snapshots that a program supplies as the initial state of a new group.
//!
//! Each member of an imported group starts as a replica that has joined, knows no members, and cannot be elected. It installs the
//! state like a leader's snapshot, with the same order of writes. Until then it can only vote for other replicas, so only a
//! replica with the state can win an election. The group therefore starts with that state even if nodes crash during the import.
//! A member that imported nothing receives the state from the leader.

use super::Snapshots;
use super::saving::chunk_bytes_max;
use super::sending::INSTALL_TIMEOUTS;
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::ids::LinkId;
use crate::core::snapshot::views::SnapshotView;
use crate::request::{Answer, ControlError, ImportStep, Reply, Unavailable};
use crate::wire::{SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId, TransferState};
use raftyard_raft::{GroupId, Instant, LogPosition, ReplicaId, Sender};
use raftyard_storage::wal::{BatchSeq, Wal};
use std::collections::BTreeMap;

/// The placeholder connection of imports.
const NO_LINK: LinkId = LinkId::accepted(u64::MAX >> 1);

/// A step of an import whose caller waits for the reply.
struct Import {
    pub(super) reply: Reply<Result<bool, ControlError>>,
    /// The number of bytes that must be written before this step completes.
    wanted: u64,
    /// Whether the state is installed. The reply is sent once the installation is durable.
    installed: bool,
    /// The batch that records the installation, or a later batch.
    recorded_in: Option<BatchSeq>,
    pub(super) asked_at: Instant,
}

/// The import steps of a core that await a reply. At most one per group.
#[derive(Default)]
pub(super) struct Imports {
    steps: BTreeMap<GroupId, Import>,
}

impl Imports {
    /// Handles a transfer status that is addressed to the caller of an import.
    pub(super) fn answer(&mut self, cx: &mut Context, group: GroupId, said: TransferState) {
        let Some(import) = self.steps.get_mut(&group) else { return };
        match said {
            TransferState::Taken(bytes) if bytes < import.wanted => {}
            TransferState::Taken(_) => self.end(cx, group, Ok(false)),
            TransferState::Done => import.installed = true,
            TransferState::Busy => self.end(cx, group, Err(ControlError::TooManySnapshots)),
            TransferState::Failed => self.end(cx, group, Err(ControlError::SnapshotRejected)),
            // These reports are only sent to other nodes.
            TransferState::Queued
            | TransferState::Reserved
            | TransferState::FloorQuery { .. }
            | TransferState::Floor { .. } => {}
        }
    }

    fn end(&mut self, cx: &mut Context, group: GroupId, result: Result<bool, ControlError>) {
        if let Some(import) = self.steps.remove(&group) {
            cx.answer(Answer::Import(import.reply, result));
        }
    }

    /// Completes the imports whose initial state is durable.
    pub(super) fn finish(&mut self, cx: &mut Context, replicas: &ReplicaTable, wal: &Wal) {
        if self.steps.is_empty() {
            return;
        }
        self.expire(cx, replicas);
        let stable = wal.last_stable();
        let installed = self.steps.iter().filter(|(_, import)| import.installed).map(|(group, _)| *group);
        for group in installed.collect::<Vec<_>>() {
            match replicas.index.get(&group).map(|&row| &replicas[row]) {
                None => self.end(cx, group, Err(Unavailable::NoSuchGroup.into())),
                Some(replica) if replica.state().failure().is_some() => {
                    self.end(cx, group, Err(Unavailable::GroupFailed.into()));
                }
                Some(replica) if replica.stored.is_reset_due() => {}
                Some(replica) => {
                    // Remember the batch, because the group may keep writing and `last_batch` might then never be durable.
                    let import = self.steps.get_mut(&group).expect("it was found there");
                    if *import.recorded_in.get_or_insert(replica.stored.last_batch()) <= stable {
                        self.end(cx, group, Ok(true));
                    }
                }
            }
        }
    }

    /// Fails the imports whose engines take too long to install the state. The installation itself continues.
    fn expire(&mut self, cx: &mut Context, replicas: &ReplicaTable) {
        let (now, wait_max) = (cx.now, cx.config.snapshot_timeout * INSTALL_TIMEOUTS);
        let installs = |group| {
            let engine = replicas.index.get(group).and_then(|&row| replicas[row].engine());
            engine.is_some_and(|engine| engine.installing)
        };
        let imports = self.steps.iter();
        let late = imports.filter(|(group, import)| import.asked_at.after(wait_max) <= now && installs(group));
        for group in late.map(|(group, _)| *group).collect::<Vec<_>>() {
            tracing::warn!(%group, "the engine has not finished installing the imported state");
            self.end(cx, group, Err(ControlError::SnapshotInterrupted));
        }
    }

    /// Fails all pending imports, because the core is stopping or its log failed.
    pub(super) fn end_all(&mut self, cx: &mut Context, why: Unavailable) {
        debug_assert!(cx.phase != Phase::Running, "a running core ends its imports individually");
        for group in self.steps.keys().copied().collect::<Vec<_>>() {
            self.end(cx, group, Err(why.into()));
        }
    }
}

impl Snapshots {
    /// Handles one step of an import.
    pub(in crate::core) fn handle_import(
        &mut self,
        view: &mut SnapshotView<'_>,
        group: GroupId,
        number: u64,
        step: ImportStep,
        reply: Reply<Result<bool, ControlError>>,
    ) {
        let (now, transfer) = (view.cx.now, TransferId(number));
        let sender = Sender { node: view.cx.config.node, keeps_promises: false };
        let row = match view.replicas.available(view.cx, group) {
            Ok(row) => row,
            Err(error) => return view.cx.answer(Answer::Import(reply, Err(error.into()))),
        };
        let raft = &view.replicas[row].raft;
        let is_new = raft.configuration().is_empty() && raft.last() == LogPosition::default();
        if let ImportStep::Begin(base) = &step {
            if is_new {
                // Abort any earlier attempt.
                self.end_receiving_of(view, row);
            } else if raft.base().position != base.position {
                return view.cx.answer(Answer::Import(reply, Err(ControlError::HasState)));
            }
        }
        let received = self.receiving.received(NO_LINK, transfer);
        let wanted = match (&step, received) {
            (ImportStep::Piece(piece), Some((bytes, _))) => bytes + piece.len() as u64,
            (ImportStep::Begin(_), _) | (ImportStep::End, Some(_)) => u64::MAX,
            // Leave `imports` alone: another caller may have restarted the import and be waiting for a reply.
            (_, None) => return view.cx.answer(Answer::Import(reply, Err(ControlError::SnapshotInterrupted))),
        };
        if let Some(before) = self
            .imports
            .steps
            .insert(group, Import { reply, wanted, installed: false, recorded_in: None, asked_at: now })
        {
            view.cx.answer(Answer::Import(before.reply, Err(ControlError::SnapshotInterrupted)));
        }
        let (bytes, checksum) = received.unwrap_or_default();
        match step {
            ImportStep::Begin(base) => {
                let (to, term) = (view.replicas[row].raft.replica(), base.position.term);
                let begin = SnapshotBegin { transfer, group, from: ReplicaId(0), to, term, base };
                if !is_new {
                    // The state was already imported, but may not be durable yet.
                    return self.imports.answer(view.cx, group, TransferState::Done);
                }
                match self.begin_receiving(view, now, NO_LINK, sender, &begin) {
                    Ok(incoming) => {
                        self.receiving.push(incoming);
                        self.imports.end(view.cx, group, Ok(false));
                    }
                    Err(said) => self.imports.answer(view.cx, group, said),
                }
            }
            ImportStep::Piece(mut piece) => {
                let (chunk_bytes_max, mut offset) = (chunk_bytes_max(view.cx), bytes);
                while !piece.is_empty() {
                    let chunk = piece.split_to(piece.len().min(chunk_bytes_max));
                    self.handle_snapshot_chunk(view, now, NO_LINK, SnapshotChunk { transfer, offset }, &chunk);
                    offset += chunk.len() as u64;
                }
            }
            ImportStep::End => {
                self.handle_snapshot_end(view, now, NO_LINK, &SnapshotEnd { transfer, bytes, checksum });
            }
        }
    }
}
