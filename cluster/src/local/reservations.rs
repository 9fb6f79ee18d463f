//! The keys and the disk space of the snapshots that this node is receiving. This module performs no I/O.
//!
//! A store keeps a replica's old data until the snapshot is complete, so the whole snapshot needs free space. It may
//! take a part of the reserve, because its installation frees the old data.

use crate::erased::OrderedMap;
use crate::range::KeyRange;
use crate::store::error::StoreErrorKind;
use crate::vitals::Space;
use raftyard_node::GroupId;
use raftyard_node::notation::size;
use std::io;

/// A group may have two reservations while an aborted transfer is being dropped.
#[derive(Debug, Default)]
pub(super) struct Reservations {
    transfers: OrderedMap<ReservationId, Transfer>,
    last_id: ReservationId,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReservationId(u64);

#[derive(Debug)]
struct Transfer {
    group: GroupId,
    range: KeyRange,
    /// The sender's estimate, or zero.
    expected_bytes: u64,
    received_bytes: u64,
}

impl Reservations {
    pub(super) fn add(&mut self, group: GroupId, range: KeyRange, expected_bytes: u64) -> ReservationId {
        self.last_id.0 += 1;
        self.transfers.insert(self.last_id, Transfer { group, range, expected_bytes, received_bytes: 0 });
        self.last_id
    }

    pub(super) fn remove(&mut self, id: ReservationId) {
        self.transfers.remove(&id);
    }

    /// Adds a chunk to a transfer, and returns the bytes that have arrived so far.
    pub(super) fn note_chunk(&mut self, id: ReservationId, bytes: u64) -> u64 {
        let transfer = self.transfers.get_mut(&id).expect("a sink keeps its reservation");
        transfer.received_bytes += bytes;
        transfer.received_bytes
    }

    pub(super) fn has_group(&self, group: GroupId) -> bool {
        self.transfers.values().any(|transfer| transfer.group == group)
    }

    pub(super) fn has_other_groups(&self, group: GroupId) -> bool {
        self.of_other_groups(group).next().is_some()
    }

    pub(super) fn overlaps_other_groups(&self, group: GroupId, range: &KeyRange) -> bool {
        self.of_other_groups(group).any(|transfer| transfer.range.overlaps(range))
    }

    /// Whether a snapshot still fits after the snapshots of the other groups have arrived.
    pub(super) fn leaves_space_for(&self, group: GroupId, bytes: u64, space: Space) -> bool {
        let missing = |transfer: &Transfer| transfer.expected_bytes.saturating_sub(transfer.received_bytes);
        let awaited = self.of_other_groups(group).map(missing).fold(0, u64::saturating_add);

        space.free.saturating_sub(awaited) >= needed_bytes(bytes, space)
    }

    pub(super) fn received_bytes(&self) -> OrderedMap<GroupId, u64> {
        let started = self.transfers.values().filter(|transfer| transfer.received_bytes > 0);
        started.map(|transfer| (transfer.group, transfer.received_bytes)).collect()
    }

    fn of_other_groups(&self, group: GroupId) -> impl Iterator<Item = &Transfer> {
        self.transfers.values().filter(move |transfer| transfer.group != group)
    }
}

/// Fails unless a snapshot of this size may start.
pub(super) fn check_space_to_start(bytes: u64, space: Space) -> io::Result<()> {
    let needed = needed_bytes(bytes, space);
    if space.free < needed { Err(lack_of_space(needed, space)) } else { Ok(()) }
}

/// Fails if a snapshot must stop after `received_bytes`. Its size may have been unknown or outdated.
pub(super) fn check_space_to_continue(received_bytes: u64, space: Space) -> io::Result<()> {
    let spared = received_bytes.min(space.reserve()) / 2;
    if space.free < spared { Err(lack_of_space(spared, space)) } else { Ok(()) }
}

/// A snapshot must leave its own size or the reserve free, because a compaction may rewrite it before the store frees
/// the old data.
fn needed_bytes(bytes: u64, space: Space) -> u64 {
    bytes.saturating_add(bytes.min(space.reserve()))
}

fn lack_of_space(needed: u64, space: Space) -> io::Error {
    StoreErrorKind::NoSpace.error(format_args!(
        "a snapshot needs {} of free space, but the volume has {}; delete data, or enlarge the volume",
        size(needed),
        size(space.free)
    ))
}
