//! Decides whether a snapshot that a sender announces is received.

use super::{Incoming, LogProgress, has, notify_protocol};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::{LinkId, Row};
use crate::core::machine::envelope::envelope;
use crate::core::permits::Permit;
use crate::core::snapshot::Snapshots;
use crate::core::snapshot::budget::Share;
use crate::core::snapshot::saving::end_saving;
use crate::core::snapshot::streams::Sink;
use crate::core::snapshot::views::SnapshotView;
use crate::wire::{SnapshotBegin, TransferState};
use raftyard_raft::{DiskLoss, Instant, LogIndex, Sender};
use raftyard_storage::wal::Wal;
use std::collections::VecDeque;

impl Snapshots {
    pub(in crate::core) fn handle_snapshot_begin(
        &mut self,
        view: &mut SnapshotView<'_>,
        now: Instant,
        link: LinkId,
        sender: Sender,
        begin: SnapshotBegin,
    ) {
        let same = |incoming: &Incoming| {
            (incoming.sender.node, incoming.begin.transfer, incoming.begin.group)
                == (sender.node, begin.transfer, begin.group)
        };
        let resumed = self.receiving.incoming.iter().position(same);
        if begin.is_request() {
            if resumed.is_none() {
                self.handle_berth_request(view, link, sender.node, &begin);
            }
            return;
        }
        if let Some(index) = resumed {
            // The transfer resumes on a new connection. The last acknowledgement may have been lost.
            let incoming = &mut self.receiving.incoming[index];
            (incoming.link, incoming.sender, incoming.progress_at) = (Some(link), sender, now);
            let taken = incoming.acknowledged;
            return self.send_status(view.cx, &mut view.links, index, TransferState::Taken(taken));
        }
        match self.begin_receiving(view, now, link, sender, &begin) {
            Ok(incoming) => self.receiving.incoming.push(incoming),
            Err(said) => self.send_final_response(view.cx, &mut view.links, sender, begin, said),
        }
    }

    pub(in crate::core::snapshot) fn begin_receiving(
        &mut self,
        view: &mut SnapshotView<'_>,
        now: Instant,
        link: LinkId,
        sender: Sender,
        begin: &SnapshotBegin,
    ) -> Result<Incoming, TransferState> {
        // An import has no leader. Its term is the term of its last entry.
        let imported = sender.node == view.cx.config.node;
        let reserved = self.receiving.reservations.redeem(sender.node, begin);
        let row = self.check_begin(view, now, sender, begin, imported)?;
        let permit = self.take_berth(view, row, sender, reserved)?;
        let (in_memory, sink) = self.open_sink(view, row)?;
        if let Some(index) = self.saving.iter().position(|saving| saving.row == row) {
            // The log accepts one snapshot per group at a time, and the received snapshot is newer.
            let saving = self.saving.swap_remove(index);
            end_saving(view.cx, view.wal, saving, crate::request::CompactError::Overtaken);
        }
        let head = envelope(&begin.base);
        let envelope_bytes = head.len() as u64;
        let log = in_memory.then(|| LogProgress { waiting: VecDeque::from([head]), recorded: 0, envelope_bytes });
        let (link, begin, members_in) = (Some(link), begin.clone(), None);
        let without_data = view.replicas[row].is_witness() && !imported;
        let (received, acknowledged, checksum, complete, progress_at) = (0, 0, 0, without_data, now);
        Ok(Incoming {
            row,
            link,
            sender,
            share: Share::of(&begin, now),
            begin,
            sink,
            _permit: permit,
            received,
            acknowledged,
            checksum,
            log,
            members_in,
            complete,
            without_data,
            progress_at,
        })
    }

    /// Finds the replica that needs this snapshot, and ends an older transfer to it.
    fn check_begin(
        &mut self,
        view: &mut SnapshotView<'_>,
        now: Instant,
        sender: Sender,
        begin: &SnapshotBegin,
        imported: bool,
    ) -> Result<Row, TransferState> {
        let position = begin.base.position;
        let Some(&row) = view.replicas.index.get(&begin.group) else {
            view.cx.counters.messages_without_group += 1;
            return Err(TransferState::Failed);
        };
        // A snapshot from an earlier leader must not end a later leader's transfer.
        let terms = self.receiving.incoming.iter().filter(|other| other.row == row).map(|other| other.begin.term);
        let newest = terms.max().max(Some(view.replicas[row].raft.term()));
        if !imported && self.receiving.has_from(row, view.cx.config.node) {
            // The other members finished their imports first. After its own import, this replica needs no snapshot.
            return Err(TransferState::Busy);
        }
        let late = newest > Some(begin.term) && !imported;
        if !late {
            self.end_receiving_of(view, row);
        }
        let raft = &view.replicas[row].raft;
        if !view.replicas[row].runs() || raft.limit() == DiskLoss::Amnesia || raft.replica() != begin.to {
            return Err(TransferState::Failed);
        }
        if begin.base.configuration.is_empty() || position.index == LogIndex(0) || position.term > begin.term {
            view.cx.counters.messages_refused += 1;
            return Err(TransferState::Failed);
        }
        if has(raft, position) || begin.term < raft.term() && !imported {
            // The replica needs no snapshot, and its Raft reply informs the leader.
            return Err(notify_protocol(view.cx, view.replicas, &view.links, now, sender, row, begin));
        }
        if late { Err(TransferState::Failed) } else { Ok(row) }
    }

    /// Takes the berth that is reserved for a transfer, or a berth that no other sender waits for. An import needs none
    /// of the node's permits.
    fn take_berth(
        &mut self,
        view: &mut SnapshotView<'_>,
        row: Row,
        sender: Sender,
        reserved: Option<Permit>,
    ) -> Result<Option<Permit>, TransferState> {
        let imported = sender.node == view.cx.config.node;
        if self.is_blocked(view.replicas, view.wal, row) {
            return Err(TransferState::Busy);
        }
        if reserved.is_some() {
            return Ok(reserved.filter(|_| !imported));
        }
        self.evict_disconnected(view);
        if self.has_free_berth(view.cx) && !self.receiving.reservations.has_waiting() {
            if imported {
                return Ok(None);
            }
            if !self.receiving.budget.is_overdrawn()
                && let Some(permit) = view.cx.config.snapshots_in.take()
            {
                return Ok(Some(permit));
            }
        }
        self.receiving.reservations.expect_retry(view.cx.now, sender.node);
        Err(TransferState::Busy)
    }

    fn has_free_berth(&self, cx: &Context) -> bool {
        self.receiving.incoming.len() + self.receiving.reservations.reserved() < cx.config.snapshots_max
    }

    /// Whether a replica could not receive a snapshot now even with a berth.
    pub(super) fn is_blocked(&self, replicas: &ReplicaTable, wal: &Wal, row: Row) -> bool {
        replicas[row].stored.is_reset_due() || wal.is_full() || self.stalls.contains(replicas, row)
    }

    /// If no berth is free, ends one transfer whose connection broke. Its sender may never reconnect.
    pub(super) fn evict_disconnected(&mut self, view: &mut SnapshotView<'_>) {
        if !self.has_free_berth(view.cx)
            && let Some(index) = self.receiving.incoming.iter().position(|incoming| incoming.link.is_none())
        {
            self.fail_receiving(view, index);
        }
    }

    /// Returns whether the replica's state machine is in memory, and a sink for the snapshot.
    fn open_sink(&mut self, view: &mut SnapshotView<'_>, row: Row) -> Result<(bool, Sink), TransferState> {
        let group = &mut view.replicas[row];
        let opened = group.durable().and_then(|durable| Ok((durable.is_none(), Sink::of(group, &view.cx.jobs)?)));
        let (in_memory, sink) = match opened {
            Ok(opened) => opened,
            Err(failed) => {
                self.fail(view, row, failed);
                return Err(TransferState::Failed);
            }
        };
        let Some(sink) = sink else {
            tracing::warn!(group = %view.replicas[row].raft.group(), "this replica needs a snapshot, but its state machine's `restore` method returned None");
            return Err(TransferState::Failed);
        };
        Ok((in_memory, sink))
    }
}
