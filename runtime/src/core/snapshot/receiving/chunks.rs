//! Passes the chunks of a snapshot to its sink and the log, and acknowledges them.

use crate::core::host::Host;
use crate::core::ids::LinkId;
use crate::core::snapshot::Snapshots;
use crate::core::snapshot::saving::{CHUNK_BYTES_MAX, TURN_BYTES_MAX};
use crate::core::snapshot::sending::WINDOW_CHUNKS;
use crate::wire::{Said, SnapshotChunk, SnapshotEnd, TransferId};
use bytes::Bytes;
use raftyard_raft::Instant;

impl Snapshots {
    pub(in crate::core) fn handle_snapshot_chunk(
        &mut self,
        host: &mut Host,
        now: Instant,
        link: LinkId,
        chunk: SnapshotChunk,
        data: &[u8],
    ) {
        let Some(place) = self.receiving.find(link, chunk.transfer) else { return };
        let incoming = &mut self.receiving.incoming[place];
        if chunk.offset < incoming.received || incoming.without_data {
            return;
        }
        let bytes_max = WINDOW_CHUNKS * CHUNK_BYTES_MAX as u64;
        let ahead = incoming.received - incoming.taken().unwrap_or(incoming.received);
        // An import has no window. It sends any amount of data at once, and waits until all of it is acknowledged.
        let in_window = ahead < bytes_max || incoming.sender.node == host.cx.config.node;
        let fits = (1..=CHUNK_BYTES_MAX).contains(&data.len()) && in_window;
        if chunk.offset > incoming.received || incoming.complete || !fits {
            return self.fail_receiving(host, place);
        }
        if let Err(failed) = incoming.sink.write(data) {
            let slot = incoming.slot;
            self.fail_receiving(host, place);
            self.fail(host, slot, failed);
            return;
        }
        let incoming = &mut self.receiving.incoming[place];
        incoming.received += data.len() as u64;
        incoming.checksum = crc32c::crc32c_append(incoming.checksum, data);
        incoming.progress_at = now;
        if let Some(log) = &mut incoming.log {
            // The sender's chunks may be larger than this log accepts.
            log.waiting.extend(data.chunks(host.chunk_bytes_max()).map(Bytes::copy_from_slice));
        }
    }

    pub(in crate::core) fn handle_snapshot_end(
        &mut self,
        host: &mut Host,
        now: Instant,
        link: LinkId,
        end: &SnapshotEnd,
    ) {
        let Some(place) = self.receiving.find(link, end.transfer) else { return };
        let incoming = &mut self.receiving.incoming[place];
        if incoming.without_data {
            return;
        }
        if (end.bytes, end.checksum) != (incoming.received, incoming.checksum) {
            return self.fail_receiving(host, place);
        }
        (incoming.complete, incoming.progress_at) = (true, now);
    }

    pub(in crate::core) fn handle_snapshot_abort(&mut self, host: &mut Host, link: LinkId, transfer: TransferId) {
        self.receiving.reservations.cancel(link, Some(transfer));
        if let Some(place) = self.receiving.find(link, transfer) {
            self.end_receiving(host, place);
        }
    }

    /// Records chunks until the batch is full, and installs the snapshots that are complete.
    pub(in crate::core) fn receive_snapshots(&mut self, host: &mut Host) {
        self.stalls.update(host);
        let mut budget = TURN_BYTES_MAX;
        for incoming in &mut self.receiving.incoming {
            let Some(log) = &mut incoming.log else { continue };
            let replica = incoming.begin.to;
            let (group, position) = (incoming.begin.group, incoming.begin.base.position);
            while host.log.wal.has_room()
                && budget > 0
                && let Some(chunk) = log.waiting.pop_front()
            {
                host.log.wal.record_chunk(group, replica, position, log.recorded, &chunk);
                log.recorded += chunk.len() as u64;
                budget = budget.saturating_sub(chunk.len());
            }
        }
        self.answer_taken(host);
        self.record_members(host);
        host.finish_imports();
        let released = host.log.wal.released();
        while let Some(place) = self.receiving.incoming.iter().position(|incoming| incoming.is_ready(released)) {
            let incoming = self.receiving.incoming.swap_remove(place);
            self.install(host, incoming);
        }
        self.grant_reservations(host);
    }

    /// Acknowledges the bytes that have been written, as far as the rate limit allows.
    fn answer_taken(&mut self, host: &mut Host) {
        let shares = self.receiving.incoming.iter_mut().map(|incoming| &mut incoming.share);
        self.receiving.budget.distribute(&host.cx, shares);
        let mut place = 0;
        while let Some(incoming) = self.receiving.incoming.get_mut(place) {
            if incoming.sink.is_refused() {
                tracing::warn!(group = %incoming.begin.group, "this replica needs a snapshot, but its engine's `restore` method returned None");
                self.fail_receiving(host, place);
                continue;
            }
            match incoming.taken() {
                Err(failed) => {
                    let slot = incoming.slot;
                    self.fail_receiving(host, place);
                    self.fail(host, slot, failed);
                    continue;
                }
                Ok(taken) if taken > incoming.told => {
                    // The receiver limits the rate by delaying acknowledgements, which keeps the sender's window closed.
                    let allowed = self.receiving.budget.take(&host.cx, &mut incoming.share, taken - incoming.told);
                    (incoming.told, incoming.progress_at) = (incoming.told + allowed, host.cx.now);
                    if allowed > 0 {
                        // If this report is lost, the next one includes it, or the transfer times out.
                        let said = Said::Taken(incoming.told);
                        self.answer_snapshot(host, place, said);
                    }
                }
                Ok(_) => {}
            }
            place += 1;
        }
    }
}
