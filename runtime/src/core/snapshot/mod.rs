//! Snapshots of state machines: sent to peers, received from peers, saved in the log, exported and imported. This folder
//! also compacts logs.

mod budget;
mod compaction;
mod expiry;
mod exporting;
mod importing;
mod receiving;
mod saving;
mod sending;
mod stalls;
mod streams;
pub(super) mod taking;
pub(super) mod views;
mod witness;

use crate::core::config::CoreConfig;
use crate::core::context::Context;
use crate::core::ids::Row;
use crate::core::snapshot::views::SnapshotView;
use crate::request::{ControlError, Request};
use expiry::Expiry;
use exporting::Export;
use importing::Imports;
use raftyard_raft::Instant;
use raftyard_storage::wal::{Share, Wal};
use receiving::Receiving;
use saving::{CompactionRequest, Saving};
use sending::Sending;
use stalls::Stalls;
use std::collections::VecDeque;
use witness::Floors;

/// The snapshot transfers, saves, exports and imports in progress, and the logs to compact.
pub(super) struct Snapshots {
    sending: Sending,
    receiving: Receiving,
    /// Snapshots that are being saved in the log. Bounded by `snapshots_max`.
    saving: Vec<Saving>,
    /// Snapshots that programs read. Bounded by `snapshots_max`, plus as many for each stalled engine.
    exports: Vec<Export>,
    export_number: u64,
    stalls: Stalls,
    floors: Floors,
    expiry: Expiry,
    /// Groups whose logs are too long; each at most once.
    compactions: VecDeque<Row>,
    /// The row that was last checked because the disk is full.
    compact_cursor: Row,
    /// Pending compaction requests. Bounded by `REQUESTS_MAX`.
    requests: VecDeque<CompactionRequest>,
    imports: Imports,
}

impl Snapshots {
    pub(super) fn new(config: &CoreConfig, seed: u64) -> Snapshots {
        Snapshots {
            sending: Sending::new(seed),
            receiving: Receiving::default(),
            saving: Vec::new(),
            exports: Vec::new(),
            export_number: 0,
            stalls: Stalls::default(),
            floors: Floors::default(),
            expiry: Expiry::new(config),
            compactions: VecDeque::new(),
            compact_cursor: 0,
            requests: VecDeque::new(),
            imports: Imports::default(),
        }
    }

    /// When a transfer times out, is retried, or may continue.
    pub(super) fn next_deadline(&self, cx: &Context) -> Option<Instant> {
        let transfers = self.sending.next_deadline(cx).into_iter();
        transfers.chain(self.receiving.next_deadline(cx)).min()
    }

    /// Whether a snapshot is waiting for space in the log.
    pub(super) fn has_work(&self, wal: &Wal) -> bool {
        self.saving.iter().any(Saving::has_work) && wal.has_room_in(Share::SavedSnapshots)
            || self.receiving.needs_batch_space() && wal.has_room_in(Share::ReceivedSnapshots)
    }

    /// Whether a move of a replica has to wait for a snapshot that is being saved, received or exported.
    pub(super) fn is_busy_with(&self, row: Row) -> bool {
        self.saving.iter().any(|saving| saving.row == row)
            || self.is_receiving(row)
            || self.exports.iter().any(|export| export.pins(row))
    }

    /// Takes the waiting requests to compact a group's log.
    pub(super) fn take_requests(&mut self, row: Row) -> Vec<Request> {
        let requests = std::mem::take(&mut self.requests).into_iter();
        let (taken, others): (Vec<_>, Vec<_>) = requests.partition(|request| request.row == row);
        self.requests = others.into();
        let request = |CompactionRequest { group, index, reply, .. }| Request::Compact { group, index, reply };
        taken.into_iter().map(request).collect()
    }

    /// Drops all snapshot state of a group that leaves this core.
    pub(super) fn forget(&mut self, view: &mut SnapshotView<'_>, row: Row) {
        self.end_exports(view.cx, ControlError::SnapshotInterrupted, |of| of == row);
        self.drop_snapshots(view, row);
        self.compactions.retain(|queued| *queued != row);
    }

    /// Forgets which entries of a row's previous replica had expired.
    pub(super) fn forget_expiry(&mut self, row: Row) {
        self.expiry.forget(row);
    }
}
