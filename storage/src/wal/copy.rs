//! Copies groups from one log to another before any core runs on them, in the order that [`moves`](crate::wal::moves) requires.
//! This is needed when a node starts with a different number of cores. All calls block. Copies are not authoritative
//! until they move in, so copying can be repeated after a crash at any point.

use crate::io::Disk;
use crate::wal::batch::StateChange;
use crate::wal::error::WalError;
use crate::wal::index::Run;
use crate::wal::load::{Loaded, load_runs};
use crate::wal::log::Wal;
use raftyard_raft::GroupId;
use std::collections::BTreeSet;

/// The approximate number of bytes of entries that are held in memory at once. A larger group is copied in several
/// steps.
const BYTES_MAX: u64 = 16 << 20;
/// The maximum size of a snapshot chunk.
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// The approximate size of a copy excluding entries and snapshot: record headers, members and the checkpoint item.
const GROUP_BYTES: u64 = 1024;

/// Moves groups from one log to another log of the same node. Groups that are not in `from` are skipped. This call
/// blocks, and the move is durable when it returns.
///
/// # Errors
/// Fails if the disk fails or an entry cannot be read. Each group is then complete in one of the two logs. At the next
/// startup, [`Wal::settle_moves`] determines which of the two has the group.
pub fn move_groups(
    disk: &mut dyn Disk,
    from: &mut Wal,
    to: &mut Wal,
    groups: &BTreeSet<GroupId>,
) -> Result<(), WalError> {
    copy(disk, from, to, groups)?;
    let here = groups.iter().filter_map(|group| Some((*group, from.index().group(*group)?.replica)));
    let here: Vec<_> = here.collect();
    for (group, replica) in &here {
        to.ensure_space(disk)?;
        to.record_moved_in(*group, *replica);
    }
    to.flush(disk)?;
    for (group, replica) in here {
        from.ensure_space(disk)?;
        from.record_moved_out(group, replica, to.epoch(group), to.config().wal);
    }
    from.flush(disk)?;
    to.flush(disk)
}

/// Copies groups from one log to another. The copies are not authoritative until a moved-in record is written. This
/// call blocks, and the copies are durable when it returns.
pub(crate) fn copy(disk: &mut dyn Disk, from: &Wal, to: &mut Wal, groups: &BTreeSet<GroupId>) -> Result<(), WalError> {
    let (mut runs, mut bytes) = (Vec::new(), 0);
    for group in groups {
        let Some(tracked) = from.index().group(*group) else { continue };
        begin(disk, from, to, *group)?;
        for run in tracked.runs.iter() {
            bytes += u64::from(run.location.len);
            runs.push((*run, *group));
            if bytes >= BYTES_MAX {
                copy_entries(disk, from, to, std::mem::take(&mut runs))?;
                bytes = 0;
            }
        }
    }
    copy_entries(disk, from, to, runs)?;
    to.flush(disk)
}

/// Records everything of a group except its entries.
fn begin(disk: &mut dyn Disk, from: &Wal, to: &mut Wal, group: GroupId) -> Result<(), WalError> {
    let known = from.describe(group).expect("the source log holds the group");
    to.ensure_space(disk)?;
    to.record_arrival(group, known.replica, from.epoch(group), from.config().wal);
    if let Some((position, _)) = known.snapshot {
        let bytes = from.load_snapshot(disk, group)?;
        let chunk_bytes_max = CHUNK_BYTES_MAX.min(to.config().entry_bytes_max);
        for (at, chunk) in bytes.chunks(chunk_bytes_max).enumerate() {
            to.ensure_space(disk)?;
            to.record_chunk(group, known.replica, position, (at * chunk_bytes_max) as u64, chunk);
        }
    }
    to.ensure_space(disk)?;
    to.record_state(group, known.replica, StateChange::full(&known));
    if let Some(position) = known.commit {
        to.ensure_space(disk)?;
        to.record_commit(group, known.replica, position);
    }
    Ok(())
}

fn copy_entries(disk: &mut dyn Disk, from: &Wal, to: &mut Wal, runs: Vec<(Run, GroupId)>) -> Result<(), WalError> {
    let mut loaded = Loaded::new();
    load_runs(disk, from.config().wal, runs, &mut loaded)?;
    for (group, entries) in loaded {
        let replica = to.index().group(group).expect("the group's arrival was recorded").replica;
        let mut rest = &entries[..];
        while !rest.is_empty() {
            to.ensure_space(disk)?;
            let (now, later) = rest.split_at(to.entries_that_fit(rest));
            to.record_group(group, replica, None, (now, &[]));
            rest = later;
        }
    }
    Ok(())
}

/// Returns the approximate number of bytes that a copy of a group takes in another log.
pub(crate) fn copy_bytes(from: &Wal, group: GroupId) -> u64 {
    let Some(tracked) = from.index().group(group) else { return 0 };
    GROUP_BYTES + from.entry_bytes(group) + tracked.snapshot().map_or(0, |snapshot| snapshot.bytes)
}
