//! Sends the frames of one transfer, as far as its window and the budget allow.

use super::{Outgoing, WINDOW_CHUNKS};
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::LinkId;
use crate::core::machine::{MachineFailed, contain};
use crate::core::operations::identity::identity_payload;
use crate::core::snapshot::budget::Budget;
use crate::core::snapshot::saving::chunk_bytes_max;
use crate::core::transport::outbox::Outbox;
use crate::wire::{SnapshotBegin, SnapshotChunk, SnapshotEnd, TransferId};
use bytes::Bytes;

pub(super) fn begin_transfer(replicas: &ReplicaTable, links: &mut Outbox<'_>, link: LinkId, begin: &SnapshotBegin) {
    let mut body = Vec::new();
    begin.write(&mut body);
    let identity = identity_payload(replicas, begin.group);
    links.send_begin(link, &identity, &body);
}

/// Resumes a transfer on a new connection, if there is one, and sends all unacknowledged frames again.
pub(super) fn resume_transfer(
    cx: &mut Context,
    replicas: &ReplicaTable,
    links: &mut Outbox<'_>,
    out: &mut Outgoing,
    budget: &mut Budget,
) {
    if out.link.is_some() {
        return;
    }
    let Some(link) = links.snapshot_link(out.receiver.node, out.begin.group) else { return };
    out.link = Some(link);
    cx.counters.snapshots_resumed += 1;
    begin_transfer(replicas, links, link, &out.begin);
    let mut offset = out.unacked_at;
    for chunk in &out.unacked {
        send_chunk(links, link, out.begin.transfer, offset, chunk);
        offset += chunk.len() as u64;
    }
    budget.charge(cx, offset - out.unacked_at);
    if out.ended {
        end_transfer(links, link, &out.end());
    }
}

fn send_chunk(links: &mut Outbox<'_>, link: LinkId, transfer: TransferId, offset: u64, chunk: &Bytes) {
    let mut body = Vec::new();
    SnapshotChunk { transfer, offset }.write(&mut body);
    links.send_chunk(link, chunk, &body);
}

fn end_transfer(links: &mut Outbox<'_>, link: LinkId, end: &SnapshotEnd) {
    let mut body = Vec::new();
    end.write(&mut body);
    links.send_end(link, &body);
}

/// Sends as many chunks as the window and the transfer's share of the rate limit allow.
pub(super) fn send_chunks(
    cx: &Context,
    links: &mut Outbox<'_>,
    out: &mut Outgoing,
    budget: &mut Budget,
) -> Result<(), MachineFailed> {
    let chunk_bytes_max = chunk_bytes_max(cx);
    let Some(link) = out.link else { return Ok(()) };
    while !out.ended && out.sent < out.taken + WINDOW_CHUNKS * chunk_bytes_max as u64 {
        if out.header_bytes.is_some_and(|header| out.sent >= header) {
            break;
        }
        if out.rest.is_empty() {
            if out.source.is_preparing() && !budget.take_step(cx, &mut out.share) {
                break;
            }

            match contain(|| out.source.next(chunk_bytes_max))? {
                None => {
                    out.ended = true;
                    end_transfer(links, link, &out.end());
                    break;
                }
                // The state machine has no chunk ready yet.
                Some(chunk) if chunk.is_empty() => break,
                Some(chunk) => out.rest = chunk,
            }
        }
        let allowed = budget.take(cx, &mut out.share, out.rest.len().min(chunk_bytes_max) as u64);
        if allowed == 0 {
            break;
        }
        let chunk = out.rest.split_to(allowed as usize);
        send_chunk(links, link, out.begin.transfer, out.sent, &chunk);
        out.sent += chunk.len() as u64;
        out.checksum = crc32c::crc32c_append(out.checksum, &chunk);
        out.unacked.push_back(chunk);
    }
    Ok(())
}

/// Notifies the peer that no more chunks will follow.
pub(super) fn abort_transfer(links: &mut Outbox<'_>, out: &Outgoing) {
    if let Some(link) = out.link {
        send_abort(links, link, out.begin.transfer);
    }
}

pub(super) fn send_abort(links: &mut Outbox<'_>, link: LinkId, transfer: TransferId) {
    let mut body = Vec::new();
    transfer.write(&mut body);
    links.send_abort(link, &body);
}
