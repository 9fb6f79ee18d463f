//! Passes the chunks of a snapshot to its sink and the log, and acknowledges them.

use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::{LinkId, Row};
use crate::core::snapshot::Snapshots;
use crate::core::snapshot::saving::{CHUNK_BYTES_MAX, TURN_BYTES_MAX, chunk_bytes_max};
use crate::core::snapshot::sending::WINDOW_CHUNKS;
use crate::core::snapshot::views::SnapshotView;
use crate::store::Declined;
use crate::wire::{SnapshotChunk, SnapshotEnd, TransferId, TransferState};
use bytes::Bytes;
use raftyard_raft::Instant;
use raftyard_storage::wal::Wal;

impl Snapshots {
    pub(in crate::core) fn handle_snapshot_chunk(
        &mut self,
        view: &mut SnapshotView<'_>,
        now: Instant,
        link: LinkId,
        chunk: SnapshotChunk,
        data: &[u8],
    ) {
        let Some(index) = self.receiving.find(link, chunk.transfer) else { return };
        let incoming = &mut self.receiving.incoming[index];
        if chunk.offset < incoming.received || incoming.without_data {
            return;
        }
        let bytes_max = WINDOW_CHUNKS * CHUNK_BYTES_MAX as u64;
        let ahead = incoming.received - incoming.taken().unwrap_or(incoming.received);
        // An import has no window. It sends any amount of data at once, and waits until all of it is acknowledged.
        let in_window = ahead < bytes_max || incoming.sender.node == view.cx.config.node;
        let fits = (1..=CHUNK_BYTES_MAX).contains(&data.len()) && in_window;
        if chunk.offset > incoming.received || incoming.complete || !fits {
            return self.fail_receiving(view, index);
        }
        if let Err(failed) = incoming.sink.write(data) {
            let row = incoming.row;
            self.fail_receiving(view, index);
            self.fail(view, row, failed);
            return;
        }
        let incoming = &mut self.receiving.incoming[index];
        incoming.received += data.len() as u64;
        incoming.checksum = crc32c::crc32c_append(incoming.checksum, data);
        incoming.progress_at = now;
        if let Some(log) = &mut incoming.log {
            // The sender's chunks may be larger than this log accepts.
            log.waiting.extend(data.chunks(chunk_bytes_max(view.cx)).map(Bytes::copy_from_slice));
        }
    }

    pub(in crate::core) fn handle_snapshot_end(
        &mut self,
        view: &mut SnapshotView<'_>,
        now: Instant,
        link: LinkId,
        end: &SnapshotEnd,
    ) {
        let Some(index) = self.receiving.find(link, end.transfer) else { return };
        let incoming = &mut self.receiving.incoming[index];
        if incoming.without_data {
            return;
        }
        if (end.bytes, end.checksum) != (incoming.received, incoming.checksum) {
            return self.fail_receiving(view, index);
        }
        (incoming.complete, incoming.progress_at) = (true, now);
    }

    pub(in crate::core) fn handle_snapshot_abort(
        &mut self,
        cx: &Context,
        replicas: &ReplicaTable,
        wal: &mut Wal,
        link: LinkId,
        transfer: TransferId,
    ) {
        self.receiving.reservations.cancel(link, Some(transfer));
        if let Some(index) = self.receiving.find(link, transfer) {
            self.end_receiving(cx, replicas, wal, index);
        }
    }

    /// Records chunks until the batch is full, and installs the snapshots that are complete. Returns the replicas whose
    /// state machines have been replaced.
    pub(in crate::core) fn receive_snapshots(&mut self, view: &mut SnapshotView<'_>) -> Vec<Row> {
        self.stalls.update(view.cx, view.replicas);
        let mut budget = TURN_BYTES_MAX;
        for incoming in &mut self.receiving.incoming {
            let Some(log) = &mut incoming.log else { continue };
            let replica = incoming.begin.to;
            let (group, position) = (incoming.begin.group, incoming.begin.base.position);
            while view.wal.has_room()
                && budget > 0
                && let Some(chunk) = log.waiting.pop_front()
            {
                view.wal.record_chunk(group, replica, position, log.recorded, &chunk);
                log.recorded += chunk.len() as u64;
                budget = budget.saturating_sub(chunk.len());
            }
        }
        self.acknowledge_written(view);
        self.record_members(view.replicas, view.wal);
        self.imports.finish(view.cx, view.replicas, view.wal);
        let (stable, mut installed) = (view.wal.last_stable(), Vec::new());
        while let Some(index) = self.receiving.incoming.iter().position(|incoming| incoming.is_ready(stable)) {
            let incoming = self.receiving.incoming.swap_remove(index);
            let row = incoming.row;
            installed.extend(self.install(view, incoming).then_some(row));
        }
        self.grant_reservations(view.cx, view.wal, &mut view.links);
        installed
    }

    /// Acknowledges the bytes that have been written, as far as the rate limit allows.
    fn acknowledge_written(&mut self, view: &mut SnapshotView<'_>) {
        let shares = self.receiving.incoming.iter_mut().map(|incoming| &mut incoming.share);
        self.receiving.budget.distribute(view.cx, shares);
        let mut index = 0;
        while let Some(incoming) = self.receiving.incoming.get_mut(index) {
            if let Some(declined) = incoming.sink.declined() {
                if declined == Declined::Rejected {
                    tracing::warn!(group = %incoming.begin.group, "this replica needs a snapshot, but its engine's `restore` method returned None, or its store rejected the offer");
                }
                let said = if declined == Declined::Later { TransferState::Busy } else { TransferState::Failed };
                self.abort_receiving(view, index, said);
                continue;
            }
            match incoming.taken() {
                Err(failed) => {
                    let row = incoming.row;
                    self.fail_receiving(view, index);
                    self.fail(view, row, failed);
                    continue;
                }
                Ok(taken) if taken > incoming.acknowledged => {
                    // The receiver limits the rate by delaying acknowledgements, which keeps the sender's window closed.
                    let allowed =
                        self.receiving.budget.take(view.cx, &mut incoming.share, taken - incoming.acknowledged);
                    (incoming.acknowledged, incoming.progress_at) = (incoming.acknowledged + allowed, view.cx.now);
                    if allowed > 0 {
                        // If this report is lost, the next one includes it, or the transfer times out.
                        let said = TransferState::Taken(incoming.acknowledged);
                        self.send_status(view.cx, &mut view.links, index, said);
                    }
                }
                Ok(_) => {}
            }
            index += 1;
        }
    }
}
