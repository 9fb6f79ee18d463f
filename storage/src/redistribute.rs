//! Changes the number of logs in a data directory, and moves every group to its log in the new layout.
//!
//! This runs during startup, before any core, with exclusive access to the directory. It has three steps:
//!
//! 1. Each group that belongs in another log is copied there. The copies have no effect yet, so a crash or a full disk
//!    leaves the directory unchanged.
//! 2. Once all copies are durable, **a single manifest update commits all moves**.
//! 3. The old logs drop the moved groups.

use crate::io::{Directory, Disk, FileName, FilePath, IoError, IoOp, IoOutput, WalId};
use crate::manifest::{Manifest, ManifestError};
use crate::marker;
use crate::wal::{Places, Recovered, RecoveredGroup, Settled, Wal, WalConfig, WalError, copy, copy_bytes, read};
use raftyard_raft::{Configuration, ConfigurationEntry, GroupId, NodeId};
use std::collections::BTreeSet;

const ENOENT: i32 = 2;

/// The set of logs that the node should have after startup.
pub struct Plan<'a> {
    /// The new number of logs.
    pub logs: u16,
    /// Returns the settings of a log, given its id and whether it already existed.
    pub config: &'a dyn Fn(WalId, bool) -> WalConfig,
    /// Returns the log that a group belongs in.
    pub home: &'a dyn Fn(GroupId) -> WalId,
    /// The seed for the segments' salts. It must be unpredictable.
    pub seed: u64,
}

/// The reason why the groups cannot be redistributed after the number of cores has changed.
#[derive(Debug, thiserror::Error)]
pub enum RedistributeError {
    /// A log cannot be read or written.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The manifest cannot be written.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// A write-ahead log contains groups, but the manifest does not list that log. The manifest may be outdated.
    #[error(
        "{}: the log contains {groups} groups but is not listed in the manifest; restore the newest copy of the \
         manifest, or move this log's directory out of the data directory", Directory::Wal(*.wal)
    )]
    Unnamed {
        /// The log.
        wal: WalId,
        /// The number of groups in the log.
        groups: usize,
    },
    /// Some groups must be copied to another write-ahead log, and the disk lacks the space for the copies. Nothing was
    /// changed.
    #[error(
        "some groups must be copied to another log, which requires {} MiB of disk space, but only {} MiB are free; \
         free some space, or start with the previous number of cores", needed.div_ceil(1 << 20), free >> 20
    )]
    NoRoom {
        /// The space required, in bytes.
        needed: u64,
        /// The free space, in bytes.
        free: u64,
    },
    /// The files of a log cannot be deleted.
    #[error("{}: {error}", Directory::Wal(*.wal))]
    Clear {
        /// The log.
        wal: WalId,
        /// The error from the operating system.
        error: IoError,
    },
}

/// Changes the number of logs in a data directory and moves each group to the log that it belongs in. This includes groups
/// that an operator had moved elsewhere. Returns the new manifest. This call blocks.
///
/// # Errors
/// Returns a [`RedistributeError`]. The call can be retried after any failure or crash. If there is not enough space
/// for the copies, nothing is changed.
pub fn redistribute(disk: &mut dyn Disk, manifest: &Manifest, plan: &Plan<'_>) -> Result<Manifest, RedistributeError> {
    clear_unlisted(disk, manifest)?;
    let mut manifest = manifest.clone();
    let mut logs = open(disk, &mut manifest, plan)?;
    check_space(disk, &logs, plan)?;
    if let Err(error) = copy_all(disk, &mut logs, plan) {
        // The copies are not authoritative. Remove the new logs to free their space again.
        let _ = clear_unlisted(disk, &Manifest { unsettled: false, ..manifest });
        return Err(error.into());
    }
    let all = logs.iter().map(|(wal, _)| wal.config().wal).collect();
    let decided = Manifest { wals: all, unsettled: true, ..manifest };
    decided.replace_copied(disk)?;
    let forgetful = decided.forgetful | reconcile(disk, &mut logs, plan, true)?;
    for (wal, _) in &mut logs {
        wal.point_home(disk, plan.home)?;
        wal.stop(disk)?;
    }
    // While the manifest is unsettled, logs that it does not list can be deleted.
    let emptied = Manifest { wals: wanted(plan).collect(), forgetful, ..decided };
    emptied.replace(disk)?;
    clear_unlisted(disk, &emptied)?;
    let done = Manifest { unsettled: false, ..emptied };
    done.replace(disk)?;
    Ok(done)
}

/// Deletes the new logs of a redistribution that was interrupted before it updated the manifest. Such logs contain only
/// copies. This call blocks. If there is nothing to delete, it lists only one directory.
///
/// # Errors
/// Returns a [`RedistributeError`], for example if an unlisted log contains groups that are not copies.
pub fn clear_copies(disk: &mut dyn Disk, manifest: &Manifest) -> Result<(), RedistributeError> {
    let past = manifest.wals.iter().map(|wal| wal.0).max().map_or(0, |last| last + 1);
    for wal in (past..).map(WalId) {
        // New logs are created with consecutive ids, so stop at the first id without a directory.
        if !clear(disk, wal, manifest.unsettled)? {
            break;
        }
    }
    Ok(())
}

/// Discards the state of every replica whose group has members on other nodes, by marking the replica's log as unknown. Call
/// this when the directory is an outdated copy ([`Incarnations::outdated`](crate::incarnations::Incarnations)). Those groups then give the
/// node new replicas. A group whose members are all on this node is unchanged. Returns the new manifest. This call blocks.
///
/// # Errors
/// Returns a [`RedistributeError`]. The call can be retried after any failure or crash.
pub fn forget(disk: &mut dyn Disk, manifest: &Manifest, plan: &Plan<'_>) -> Result<Manifest, RedistributeError> {
    let mut manifest = manifest.clone();
    let mut logs = open(disk, &mut manifest, plan)?;
    let forgotten = Manifest { forgetful: true, ..manifest };
    forgotten.replace(disk)?;
    for (wal, recovered) in &mut logs {
        for group in recovered.groups.iter().filter(|group| is_shared(group, forgotten.node)) {
            wal.ensure_space(disk)?;
            wal.record_amnesia(group.group, group.replica);
        }
        wal.stop(disk)?;
    }
    Ok(forgotten)
}

/// Returns whether the group has or had a replica on another node, or its members are not known yet.
fn is_shared(group: &RecoveredGroup, node: NodeId) -> bool {
    let alone =
        |members: &Configuration| !members.is_empty() && members.members().iter().all(|member| member.node == node);
    let later = group.configurations.iter().map(|(_, data)| ConfigurationEntry::decode(data));
    !alone(&group.configuration) || !later.into_iter().all(|entry| entry.is_ok_and(|entry| alone(&entry.configuration)))
}

type Logs = Vec<(Wal, Recovered)>;

fn wanted(plan: &Plan<'_>) -> impl Iterator<Item = WalId> + use<> {
    (0..plan.logs).map(WalId)
}

/// Opens and reconciles all existing logs, and then opens the new logs. Interrupted moves are completed or rolled back.
/// If a log has lost data, the manifest records that before any group is copied, because a later startup could
/// otherwise miss the loss.
fn open(disk: &mut dyn Disk, manifest: &mut Manifest, plan: &Plan<'_>) -> Result<Logs, RedistributeError> {
    let copied = Manifest::has_committed_copies(disk)?;
    let mut logs = Vec::with_capacity(manifest.wals.len());
    for wal in &manifest.wals {
        logs.push(Wal::open(disk, (plan.config)(*wal, true), plan.seed)?);
    }
    let lost = logs.iter().any(|(_, recovered)| recovered.damage.iter().any(|damage| !damage.explained));
    let lost = reconcile(disk, &mut logs, plan, copied)? || lost;
    if copied || (lost && !manifest.forgetful) {
        manifest.forgetful |= lost;
        manifest.replace(disk)?;
    }
    logs.iter_mut().for_each(|(wal, _)| wal.note_loss());
    for wal in wanted(plan).filter(|wal| !manifest.wals.contains(wal)) {
        logs.push(Wal::open(disk, (plan.config)(wal, false), plan.seed)?);
    }
    Ok(logs)
}

/// Reconciles all logs, so that each group is in one of them. Returns whether a log has lost groups.
fn reconcile(disk: &mut dyn Disk, logs: &mut Logs, plan: &Plan<'_>, copied: bool) -> Result<bool, WalError> {
    let mut places: Vec<_> = logs.iter().map(|(wal, _)| wal.places()).collect();
    if copied {
        places.iter_mut().for_each(Places::commit_copies);
    }
    let settled = Settled::compare(&places);
    let mut lost = false;
    for (wal, recovered) in logs {
        lost |= !wal.settle_moves(disk, recovered, &settled, plan.home)?.is_empty();
    }
    Ok(lost)
}

/// The groups of one log that belong in another.
fn groups_to_move(recovered: &Recovered, to: WalId, plan: &Plan<'_>) -> BTreeSet<GroupId> {
    recovered.groups.iter().map(|group| group.group).filter(|group| (plan.home)(*group) == to).collect()
}

/// Checks that the disk has space for all copies, if its free space is known.
fn check_space(disk: &mut dyn Disk, logs: &Logs, plan: &Plan<'_>) -> Result<(), RedistributeError> {
    let Some(free) = disk.free_bytes() else { return Ok(()) };
    let mut needed = 0;
    for wal in wanted(plan) {
        let sources = logs.iter().filter(|(source, _)| source.config().wal != wal);
        let bytes: u64 = sources
            .flat_map(|(source, recovered)| {
                groups_to_move(recovered, wal, plan).into_iter().map(|group| copy_bytes(source, group))
            })
            .sum();
        let config = (plan.config)(wal, true);
        // Allow for the overhead between records, and for the segment that is prepared while another segment fills.
        let segments = (bytes + bytes / 8).div_ceil(config.segment_bytes) + 1;
        needed += segments * config.segment_bytes;
    }
    if needed > free { Err(RedistributeError::NoRoom { needed, free }) } else { Ok(()) }
}

/// Copies every group to its log, with the promises and removals that this log needs.
fn copy_all(disk: &mut dyn Disk, logs: &mut Logs, plan: &Plan<'_>) -> Result<(), WalError> {
    // A replica's promise applies in whichever log the replica is. Peers need no handling here, because each log
    // inherits them when it is settled, before any log is removed.
    let promise = logs.iter().map(|(wal, _)| wal.promise()).max().unwrap_or_default();
    let removed: Vec<_> = logs.iter().flat_map(|(wal, _)| wal.tombstones()).collect();
    for (wal, _) in logs.iter_mut() {
        wal.raise_promise(disk, promise)?;
        let here = wal.config().wal;
        let home = |group: GroupId| (plan.home)(group) == here;
        for (group, replica) in removed.iter().filter(|(group, _)| home(*group)) {
            wal.inherit_tombstone(disk, *group, *replica)?;
        }
    }
    for from in 0..logs.len() {
        for to in (0..logs.len()).filter(|to| *to != from) {
            let wal = logs[to].0.config().wal;
            let groups = groups_to_move(&logs[from].1, wal, plan);
            if groups.is_empty() {
                continue;
            }
            tracing::info!(
                groups = groups.len(),
                from = logs[from].0.config().wal.0,
                to = wal.0,
                "moving groups to another log"
            );
            let [(source, _), (target, _)] = logs.get_disjoint_mut([from, to]).expect("two logs of the node");
            copy(disk, source, target, &groups)?;
        }
    }
    // Once the manifest has committed the moves, each log must be able to record them, even on a full disk.
    logs.iter_mut().try_for_each(|(wal, _)| wal.flush_and_prepare_segment(disk))
}

/// Removes the files of all logs that the manifest does not list. Fails for a log with groups, unless this module has
/// moved those groups.
fn clear_unlisted(disk: &mut dyn Disk, manifest: &Manifest) -> Result<(), RedistributeError> {
    let most = u16::try_from(Manifest::WALS_MAX).expect("ids are two bytes");
    let mut unnamed = (0..most).map(WalId).filter(|wal| !manifest.wals.contains(wal));
    unnamed.try_for_each(|wal| clear(disk, wal, manifest.unsettled).map(drop))
}

/// Removes the files of one log. Returns whether its directory exists.
fn clear(disk: &mut dyn Disk, wal: WalId, emptied: bool) -> Result<bool, RedistributeError> {
    let directory = Directory::Wal(wal);
    let failed = |error| RedistributeError::Clear { wal, error };
    let mut names = match disk.execute(IoOp::List(directory)) {
        Ok(IoOutput::Names(names)) => names,
        Ok(_) => panic!("a listing must return names"),
        Err(error) if error.errno == ENOENT => return Ok(false),
        Err(error) => return Err(failed(error)),
    };
    if names.is_empty() {
        // An earlier startup may have removed the files in any order without making the removals durable.
        let settled = if emptied { disk.execute(IoOp::SyncDirectory(directory)).map(drop) } else { Ok(()) };
        return settled.map(|()| true).map_err(failed);
    }
    if !emptied && names.iter().any(|(name, _)| name.segment().is_some()) {
        let groups = read(disk, wal)?.recovered.groups.len();
        if groups > 0 {
            return Err(RedistributeError::Unnamed { wal, groups });
        }
        reset_marker(disk, wal, &mut names).map_err(failed)?;
    }
    // Remove the newest segment first and the marker last, and make each removal durable. After a crash, the remaining
    // files then still form a log that can be read and removed.
    for (name, _) in names.iter().rev() {
        disk.execute(IoOp::Remove(FilePath { directory, name: *name })).map_err(failed)?;
        if !emptied && name.segment().is_some() {
            disk.execute(IoOp::SyncDirectory(directory)).map_err(failed)?;
        }
    }
    disk.execute(IoOp::SyncDirectory(directory)).map(|_| true).map_err(failed)
}

/// Durably makes a log's marker name no segment, and updates `names`, the listing of the log's directory.
fn reset_marker(disk: &mut dyn Disk, wal: WalId, names: &mut Vec<(FileName, u64)>) -> Result<(), IoError> {
    let Some(marked) = marker::find(names) else { return Ok(()) };

    if marked != marker::NO_SEGMENT {
        disk.execute(marker::rename(wal, marked, marker::NO_SEGMENT))?;
        names.retain(|(name, _)| ![marked, marker::NO_SEGMENT].map(FileName::Marker).contains(name));
        names.insert(0, (FileName::Marker(marker::NO_SEGMENT), 0));
    }
    disk.execute(IoOp::SyncDirectory(Directory::Wal(wal))).map(drop)
}
