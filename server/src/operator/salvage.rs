//! `raftyard backup --data-dir`: backs up stopped nodes whose groups have lost their majority.
//!
//! A replica without a leader cannot determine which of its entries are committed. It does not apply the end of its
//! log, and after a restart it applies nothing, so its state machine lacks acknowledged writes. This module therefore
//! performs a recovery on a temporary copy of the data directory, and exports the result. It never writes to the
//! original, and the node that it opens has no peers.

use super::{OperatorError, recover};
use crate::archive::{self, Manifest, Origin};
use crate::layout::Layout;
use crate::machine::Machine;
use crate::membership::DataDir;
use crate::membership::recovery::has_state;
use crate::slots::Slots;
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::files::create_dir_durably;
use raftyard_node::offline::StoppedNode;
use raftyard_node::settings::NodeConfig;
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{GroupHandle, Node, NodeBuilder, StateMachine};
use raftyard_terminal::progress::Progress;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long a group may apply no entry. A replica first waits until the leases that it granted have expired.
const STALL_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const STOPPED_IN_RESHARDING: &str = "the node stopped during a resharding: keep a copy of the directory, then start the \
                                     node and run `raftyard cluster recover`";

/// The term and the index of a log entry.
type Position = (u64, u64);

/// The data directory of a stopped member. It is locked, so that the node cannot start during the backup.
struct Survivor {
    path: PathBuf,
    _locked: DataDir,
    stopped: StoppedNode,
    uid: u64,
    layout: Layout,
}

/// The state of a survivor's replica on disk.
struct Replica {
    /// The last entry up to which the log is known to be intact.
    last: Position,
    /// If the log is corrupt, the last entry that it may have held before.
    lost: Option<Position>,
}

struct Salvage<'a> {
    directory: &'a Path,
    /// Holds the copy of a data directory.
    scratch: PathBuf,
    /// The last entry of each group that has been exported.
    exported: BTreeMap<usize, Position>,
    /// For each group that a corrupt log affects, the last entry that the log may have held before the corruption.
    lost: BTreeMap<usize, Position>,
    progress: Progress,
}

/// Writes the newest replica of each group to `directory`. The manifest lists the groups that are incomplete.
pub(super) fn run(data_dirs: &[PathBuf], directory: &Path) -> Result<Manifest, OperatorError> {
    let survivors = data_dirs.iter().map(|path| Survivor::open(path)).collect::<Result<Vec<_>, _>>()?;
    let (first, slots) = (&survivors[0], survivors[0].layout.current);
    if let Some(other) = survivors.iter().find(|other| (other.uid, other.layout.current) != (first.uid, slots)) {
        let (first, other) = (first.path.display(), other.path.display());
        return Err(OperatorError::Refused(format!(
            "{first} and {other} belong to different clusters, or one of them has missed a resharding"
        )));
    }
    let mut origin = Origin { without_majority: true, ..Origin::now(first.stopped.cluster(), first.uid) };
    let scratch = directory.join("scratch.tmp");
    let (exported, lost) = (BTreeMap::new(), BTreeMap::new());
    let mut salvage = Salvage { directory, scratch, exported, lost, progress: Progress::new() };
    create_dir_durably(directory)
        .and_then(|()| create_dir_durably(&salvage.scratch))
        .map_err(OperatorError::file(directory))?;
    let missing = survivors.iter().try_for_each(|survivor| salvage.read(survivor));
    let missing = missing.and_then(|()| salvage.write_missing(slots));
    salvage.progress.clear();
    let cleaned = fs::remove_dir_all(&salvage.scratch).map_err(OperatorError::file(&salvage.scratch));
    origin.missing_groups = missing.and_then(|missing| cleaned.map(|()| missing))?;
    origin.truncated_groups = salvage.truncated();
    let sum = |group_index| {
        archive::copy(&mut File::open(directory.join(archive::file_name(group_index)))?, &mut [io::sink()])
    };
    let sums = (0..usize::from(slots.groups())).map(sum).collect::<io::Result<_>>();
    Ok(Manifest::new(sums.map_err(OperatorError::file(directory))?, origin))
}

/// Describes the data that a backup is known to lack, if there is any.
pub(super) fn describe_gaps(manifest: &Manifest) -> Option<String> {
    let origin = manifest.origin.as_ref()?;
    let gaps = [
        (&origin.missing_groups, "have no replica in the given data directories, so they are empty in the backup"),
        (&origin.truncated_groups, "may lack acknowledged writes because a log was corrupt"),
    ];
    let describe = |(listed, gap): (&Vec<usize>, &str)| {
        // The checksums do not cover these lists, so they may name groups that do not exist.
        let group_indexes: Vec<usize> =
            listed.iter().copied().filter(|group_index| *group_index < manifest.groups.len()).collect();
        let slots = recover::slot_ranges(&group_indexes, manifest.slots());
        (!group_indexes.is_empty()).then(|| format!("{} groups {gap} (slots {slots})", group_indexes.len()))
    };
    let gaps: Vec<String> = gaps.into_iter().filter_map(describe).collect();
    (!gaps.is_empty()).then(|| format!("the backup is incomplete: {}", gaps.join("; ")))
}

impl Survivor {
    fn open(path: &Path) -> Result<Survivor, OperatorError> {
        let no_member = || failed_in(path, "this is not the data directory of a cluster member");
        if !DataDir::has_logs(path) {
            return Err(no_member());
        }
        let locked = DataDir::open(path).map_err(|error| OperatorError::Refused(error.to_string()))?;
        let (uid, layout) = locked.cluster().map_err(|error| failed_in(path, error))?.ok_or_else(no_member)?;
        if layout.next.is_some() {
            return Err(failed_in(path, STOPPED_IN_RESHARDING));
        }
        let stopped = StoppedNode::open(path).map_err(|error| failed_in(path, error))?.ok_or_else(no_member)?;
        Ok(Survivor { path: path.to_owned(), _locked: locked, stopped, uid, layout })
    }

    /// Reads all logs, and returns the replicas by the index of their group.
    fn examine(&self) -> Result<BTreeMap<usize, Replica>, OperatorError> {
        let replicas = self.stopped.replicas().map_err(|error| failed_in(&self.path, error))?;
        // A node that cannot save `cluster.json` still takes part in a resharding, and its old groups then lack the moved keys.
        if replicas.iter().any(|stored| self.layout.predates(stored.group)) {
            return Err(failed_in(&self.path, STOPPED_IN_RESHARDING));
        }
        let position = |position: LogPosition| (position.term.0, position.index.0);
        let replicas = replicas.into_iter().filter_map(|stored| {
            let replica = Replica { last: position(stored.last_intact), lost: stored.lost_up_to.map(position) };
            Some((self.layout.current.index_of(stored.group)?, replica))
        });
        Ok(replicas.collect())
    }
}

impl Salvage<'_> {
    fn read(&mut self, survivor: &Survivor) -> Result<(), OperatorError> {
        let replicas = survivor.examine()?;
        for (group_index, replica) in &replicas {
            let lost = self.lost.entry(*group_index).or_default();
            *lost = replica.lost.unwrap_or_default().max(*lost);
        }
        let copy = self.scratch.join("data");
        copy_logs(&survivor.path, &copy).map_err(|error| {
            failed_in(&survivor.path, format!("cannot copy the logs to {}: {error}", self.scratch.display()))
        })?;
        let (cluster, node, data_dir) = (survivor.stopped.cluster(), survivor.stopped.node(), copy.clone());
        let config = NodeConfig { cluster, node, data_dir, cores: 1, pin: false, ..NodeConfig::default() };
        let node = NodeBuilder::from_settings(config, Default::default())
            .open(|group| Machine::of_group(group, None, None))
            .map_err(|error| failed_in(&survivor.path, error))?;
        let exported = self.export_newer(&node, survivor.layout.current, &replicas);
        let closed = node.shutdown();
        exported.and_then(|()| Ok(closed?)).map_err(|error| failed_in(&survivor.path, error))?;
        fs::remove_dir_all(&copy).map_err(OperatorError::file(&copy))
    }

    /// Returns the exported groups that end before an entry that a corrupt log has lost.
    fn truncated(&self) -> Vec<usize> {
        let is_truncated =
            |(group_index, last): &(&usize, &Position)| self.lost.get(*group_index).is_some_and(|lost| lost > *last);
        self.exported.iter().filter(is_truncated).map(|(group_index, _)| *group_index).collect()
    }

    /// Exports the node's replicas, except those of which an earlier survivor had a copy that is at least as new.
    fn export_newer(
        &mut self,
        node: &Node,
        slots: Slots,
        replicas: &BTreeMap<usize, Replica>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let statuses = node.statuses().wait()?;
        self.progress.phase("recovering groups", statuses.len() as u64);
        let is_usable = |status: &GroupStatus| has_state(status) || status.role == RoleName::Failed;
        for (done, status) in (1..).zip(&statuses).filter(|(_, status)| is_usable(status)) {
            let group_index = slots.index_with_slots(status.group);
            let Some((&group_index, replica)) =
                group_index.and_then(|group_index| replicas.get_key_value(&group_index))
            else {
                continue;
            };
            let group = node.group(status.group);
            if self.exported.get(&group_index).is_none_or(|best| *best < replica.last)
                && apply_log(&group, replica.lost.is_some()).map_err(|error| format!("group {group_index}: {error}"))?
            {
                group.export(self.directory.join(archive::file_name(group_index))).wait()?;
                self.exported.insert(group_index, replica.last);
            }
            self.progress.draw(Instant::now(), done, done.to_string());
        }
        Ok(())
    }

    fn write_missing(&self, slots: Slots) -> Result<Vec<usize>, OperatorError> {
        let group_indexes = 0..usize::from(slots.groups());
        let missing: Vec<usize> =
            group_indexes.filter(|group_index| !self.exported.contains_key(group_index)).collect();
        for group_index in &missing {
            let mut empty = Machine::new().snapshot().expect("the state machine supports snapshots");
            let path = self.directory.join(archive::file_name(*group_index));
            raftyard_node::backup::export_state(&mut *empty, path).map_err(|error| failed_in(self.directory, error))?;
        }
        Ok(missing)
    }
}

/// Makes a replica the only voter of its group, and waits until it has applied its log. Returns false if the replica
/// turns out to have no usable state.
fn apply_log(group: &GroupHandle, is_corrupt: bool) -> Result<bool, Box<dyn std::error::Error>> {
    let (mut applied, mut advanced, mut refusal) = (LogIndex(0), Instant::now(), None);
    loop {
        let status = group.status().wait()?;
        if status.role == RoleName::Lost {
            return Ok(false);
        }
        // A replica that reads a corrupt entry fails, and is then reopened with the entries before that one.
        if let Some(failure) = status.failure.filter(|_| status.role == RoleName::Failed && !is_corrupt) {
            return Err(failure.reason.to_string().into());
        }
        if status.role == RoleName::Leader && status.applied_index >= status.last_index {
            return Ok(true);
        }
        if status.leader.is_none() {
            refusal = group.force_membership(Vec::new()).wait().err();
        }
        if std::mem::replace(&mut applied, status.applied_index) != applied {
            advanced = Instant::now();
        } else if advanced.elapsed() > STALL_MAX {
            return Err(refusal.map_or("the replica stopped applying its log".into(), Into::into));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Copies the files of a directory, and the log directories in it.
fn copy_logs(from: &Path, to: &Path) -> io::Result<()> {
    create_dir_durably(to)?;
    for entry in fs::read_dir(from)? {
        let (name, path) = entry.map(|entry| (entry.file_name(), entry.path()))?;
        if path.is_file() {
            fs::copy(&path, to.join(name))?;
        } else if name.as_encoded_bytes().starts_with(b"wal-") {
            copy_logs(&path, &to.join(name))?;
        }
    }
    Ok(())
}

fn failed_in(path: &Path, error: impl ToString) -> OperatorError {
    OperatorError::file(path)(io::Error::other(error.to_string()))
}
