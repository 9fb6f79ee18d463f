//! A snapshot in flight from one instance to the other.

use super::instance::Sink;
use super::outcome::{Checked, Rule, blame, require};
use super::reference::compute;
use super::replica::Replica;
use bytes::Bytes;
use raftyard_node::machine::{Checksum, SnapshotSource};
use raftyard_node::store::Snapshot;
use std::ops::Range;

/// The kit's data is tiny, so a larger snapshot will never end.
const SNAPSHOT_BYTES_MAX: usize = 1 << 30;

pub(super) struct Transfer {
    pub(super) receiver: usize,
    pub(super) shards: Range<usize>,
    /// The sender's offsets at the time of the snapshot.
    pub(super) offsets: Vec<usize>,
    /// Whether the sender has changed the data since.
    pub(super) is_outdated: bool,
    /// Determines the sizes of the chunks.
    variant: usize,
    header: Bytes,
    /// `None` after the last chunk.
    source: Option<Box<dyn SnapshotSource + Send>>,
    /// The checksum of the first shard, which was started together with the snapshot.
    checksum: Option<Checksum>,
    sink: Option<Box<dyn Sink>>,
    sent_bytes: usize,
}

impl Transfer {
    pub(super) fn capture(
        sender: &Replica<'_>,
        receiver: usize,
        shards: Range<usize>,
        variant: usize,
    ) -> Checked<Option<Transfer>> {
        let captured = &sender.workload.shards[shards.clone()];
        let Some((header, source)) = sender.instance.snapshot(captured)? else { return Ok(None) };

        Ok(Some(Transfer {
            receiver,
            offsets: sender.offsets[shards.clone()].to_vec(),
            shards,
            is_outdated: false,
            variant,
            header,
            source: Some(source),
            checksum: sender.instance.checksum(&captured[0])?,
            sink: None,
            sent_bytes: 0,
        }))
    }

    pub(super) const fn overlaps(&self, shards: &Range<usize>) -> bool {
        self.shards.start < shards.end && shards.start < self.shards.end
    }

    /// Opens the sink unless it is open, and returns false if the receiver declines.
    pub(super) fn accept(&mut self, receiver: &Replica<'_>) -> Checked<bool> {
        if self.sink.is_some() {
            return Ok(true);
        }
        self.sink = receiver.instance.restore(&receiver.workload.shards[self.shards.clone()], &self.header)?;

        let reply = self.sink.as_ref().and_then(|sink| sink.reply());
        if let (Some(source), Some(reply)) = (&mut self.source, reply) {
            source.on_accepted(if reply.len() <= Snapshot::HEADER_BYTES_MAX { &reply } else { &[] });
        }
        Ok(self.sink.is_some())
    }

    /// Reads up to `chunks_max` chunks, and writes their bytes to the sink with different boundaries.
    pub(super) fn send(&mut self, chunks_max: usize) -> Checked {
        let mut data = Vec::new();

        for _ in 0..chunks_max {
            let Some(source) = &mut self.source else { break };

            // The chunks start small and grow, so that a large snapshot needs few calls.
            let bytes_max = [16, 1 << 20, 300][self.variant % 3].max(self.sent_bytes / 4);
            match source.next(bytes_max).map_err(blame(Rule::PointInTime, "the snapshot's source"))? {
                Some(chunk) => {
                    self.sent_bytes += chunk.len();
                    data.extend_from_slice(&chunk);
                }
                None => self.source = None,
            }
            require!(self.sent_bytes <= SNAPSHOT_BYTES_MAX, Rule::PointInTime, "the snapshot does not end");
        }

        let sink = self.sink.as_mut().expect("the transfer was accepted");
        let chunk_bytes = [7, 1 << 20, 1, 100][self.variant % 4].max(data.len() / 256);
        let written = data.chunks(chunk_bytes).try_for_each(|chunk| sink.write(chunk));
        written.map_err(blame(Rule::Installation, "writing the snapshot with different chunk boundaries"))
    }

    /// Installs the snapshot, which has been sent completely. The other shards of `replaced` become empty. Returns the
    /// new offsets of `replaced`.
    pub(super) fn finish(self, receiver: &Replica<'_>, replaced: Range<usize>) -> Checked<Vec<usize>> {
        let shards = &receiver.workload.shards;
        let checksum = compute(self.checksum).map_err(blame(Rule::PointInTime, "checksum"))?;
        require!(
            !receiver.reference.view(&shards[self.shards.start], self.offsets[0]).contradicts(checksum),
            Rule::PointInTime,
            "a checksum that was started together with the snapshot includes later writes"
        );

        let mut offsets = vec![0; shards.len()];
        offsets[self.shards].copy_from_slice(&self.offsets);
        let offsets = &offsets[replaced.clone()];

        self.sink.expect("the transfer was accepted").finish(&shards[replaced], offsets)?;
        Ok(offsets.to_vec())
    }
}
