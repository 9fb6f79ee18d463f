//! `raftyard backup --data-dir`: backs up stopped nodes whose groups have lost their majority.
//!
//! A replica without a leader cannot determine which of its entries are committed. It does not apply the end of its
//! log, and after a restart it applies nothing, so its state machine lacks acknowledged writes. This module therefore
//! performs a recovery on a temporary copy of the data directory, and exports the result. It never writes to the
//! original, and the node that it opens has no peers. If a resharding was in progress, the old groups are then
//! [reassembled](crate::machine::regroup) from the exports of all generations.

use super::{OperatorError, recover};
use crate::archive::{self, BackupManifest, Origin, state_file};
use crate::files;
use crate::layout::Layout;
use crate::machine::Machine;
use crate::machine::regroup::{Assembler, GroupCopy};
use crate::membership::DataDir;
use crate::membership::recovery::has_state;
use crate::slots::Slots;
use crate::text::list;
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::files::{create_dir_durably, create_private_dir};
use raftyard_node::offline::StoppedNode;
use raftyard_node::settings::NodeConfig;
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{GroupHandle, GroupId, Node, NodeBuilder};
use raftyard_terminal::progress::Progress;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long a group may apply no entry. A replica first waits until the leases that it granted have expired.
const STALL_MAX: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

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
    /// The groups of the backup.
    slots: Slots,
    /// Holds the copy of a data directory, and the exported groups.
    scratch: PathBuf,
    /// The last entry of each group that has been exported.
    exported: BTreeMap<GroupId, Position>,
    /// For each group that a corrupt log affects, the last entry that the log may have held before the corruption.
    lost: BTreeMap<GroupId, Position>,
    progress: Progress,
}

/// Writes the newest replica of each group to `directory`. The manifest lists the groups that are incomplete.
pub(super) fn run(data_dirs: &[PathBuf], directory: &Path) -> Result<BackupManifest, OperatorError> {
    let survivors = data_dirs.iter().map(|path| Survivor::open(path)).collect::<Result<Vec<_>, _>>()?;
    let first = survivors.iter().max_by_key(|survivor| survivor.layout.current.generation()).expect("a directory");
    let slots = first.layout.current;
    // Clusters that were bootstrapped at feature level 1 all have the uid zero at first.
    let cluster = |Survivor { uid, layout, .. }: &Survivor| (*uid, layout.group(layout.groups()));
    if let Some(other) = survivors.iter().find(|other| cluster(other) != cluster(first)) {
        let (first, other) = (first.path.display(), other.path.display());
        return Err(OperatorError::Refused(format!("{first} and {other} belong to different clusters")));
    }
    let mut origin = Origin { without_majority: true, ..Origin::now(first.stopped.cluster(), first.uid) };
    let scratch = directory.join("scratch.tmp");
    let (exported, lost) = (BTreeMap::new(), BTreeMap::new());
    let mut salvage = Salvage { directory, slots, scratch, exported, lost, progress: Progress::new() };
    create_private_dir(directory, |_| false)
        .and_then(|()| create_dir_durably(&salvage.scratch))
        .map_err(OperatorError::file(directory))?;
    let read = survivors.iter().try_for_each(|survivor| salvage.read(survivor));
    let written = read.and_then(|()| salvage.write(&mut origin).map_err(OperatorError::file(directory)));
    salvage.progress.clear();
    let cleaned = fs::remove_dir_all(&salvage.scratch).map_err(OperatorError::file(&salvage.scratch));
    written.and(cleaned)?;
    let sum = |group_index| {
        archive::copy(&mut File::open(directory.join(archive::file_name(group_index)))?, &mut [io::sink()])
    };
    let sums = (0..usize::from(slots.groups())).map(sum).collect::<io::Result<_>>();
    Ok(BackupManifest::new(sums.map_err(OperatorError::file(directory))?, origin))
}

/// Describes the data that a backup is known to lack, if there is any.
pub(super) fn describe_gaps(manifest: &BackupManifest) -> Option<String> {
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
    let mut gaps: Vec<String> = gaps.into_iter().filter_map(describe).collect();
    if !origin.missing_slots.is_empty() {
        let slots = list(origin.missing_slots.iter().map(|(first, last)| format!("{first}-{last}")));
        gaps.push(format!("no old or new group in the given data directories has slots {slots}, so they are empty"));
    }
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
        let stopped = StoppedNode::open(path).map_err(|error| failed_in(path, error))?.ok_or_else(no_member)?;
        Ok(Survivor { path: path.to_owned(), _locked: locked, stopped, uid, layout })
    }

    /// Reads all logs, and returns the replicas that hold slots, from the generation of `oldest` on. The layout may not list
    /// them all, because a node that cannot save `cluster.json` still takes part in a resharding.
    fn examine(&self, oldest: Slots) -> Result<BTreeMap<GroupId, Replica>, OperatorError> {
        let replicas = self.stopped.replicas().map_err(|error| failed_in(&self.path, error))?;
        let position = |position: LogPosition| (position.term.0, position.index.0);
        let replicas = replicas.into_iter().filter_map(|stored| {
            let replica = Replica { last: position(stored.last_intact), lost: stored.lost_up_to.map(position) };
            let slots = Slots::from_group_id(stored.group).filter(|slots| slots.generation() >= oldest.generation())?;
            slots.index_with_slots(stored.group).map(|_| (stored.group, replica))
        });
        Ok(replicas.collect())
    }
}

impl Salvage<'_> {
    fn read(&mut self, survivor: &Survivor) -> Result<(), OperatorError> {
        let replicas = survivor.examine(self.slots)?;
        for (group, replica) in &replicas {
            let lost = self.lost.entry(*group).or_default();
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
        let exported = self.export_newer(&node, &replicas);
        let closed = node.shutdown();
        exported.and_then(|()| Ok(closed?)).map_err(|error| failed_in(&survivor.path, error))?;
        fs::remove_dir_all(&copy).map_err(OperatorError::file(&copy))
    }

    /// Whether a group's export ends before an entry that a corrupt log has lost.
    fn is_truncated(&self, group: GroupId) -> bool {
        self.lost.get(&group).is_some_and(|lost| *lost > self.exported.get(&group).copied().unwrap_or_default())
    }

    fn path_of(&self, group: GroupId) -> PathBuf {
        self.scratch.join(group.0.to_string())
    }

    /// Exports the node's replicas, except those of which an earlier survivor had a copy that is at least as new.
    fn export_newer(
        &mut self,
        node: &Node,
        replicas: &BTreeMap<GroupId, Replica>,
    ) -> Result<(), Box<dyn std::error::Error>> {
        let statuses = node.statuses().wait()?;
        self.progress.phase("recovering groups", statuses.len() as u64);
        let is_usable = |status: &GroupStatus| has_state(status) || status.role == RoleName::Failed;
        for (done, status) in (1..).zip(&statuses).filter(|(_, status)| is_usable(status)) {
            let Some((&id, replica)) = replicas.get_key_value(&status.group) else { continue };
            let group = node.group(id);
            if self.exported.get(&id).is_none_or(|best| *best < replica.last)
                && apply_log(&group, replica.lost.is_some()).map_err(|error| format!("group {id}: {error}"))?
            {
                group.export(self.path_of(id)).wait()?;
                self.exported.insert(id, replica.last);
            }
            self.progress.draw(Instant::now(), done, done.to_string());
        }
        Ok(())
    }

    /// Writes the file of each group, and records the gaps in `origin`.
    fn write(&self, origin: &mut Origin) -> io::Result<()> {
        let mut generations = Vec::from_iter(self.lost.keys().copied().filter_map(Slots::from_group_id));
        generations.sort_by_key(|slots| std::cmp::Reverse(slots.generation()));
        generations.dedup();
        let load = |group| {
            let read = || GroupCopy::decode(group, &state_file::decode(&fs::read(self.path_of(group))?)?);
            self.exported.contains_key(&group).then(read).transpose()
        };
        let mut assembler = Assembler::default();
        for group_index in 0..usize::from(self.slots.groups()) {
            let slots = self.slots.half_open_range(group_index);
            let assembled = assembler.assemble(slots.clone(), &generations, load)?;
            let path = self.directory.join(archive::file_name(group_index));
            files::replace(&path, &state_file::encode(&mut assembled.snapshot())?)?;
            if assembled.missing.len() == slots.len() {
                origin.missing_groups.push(group_index);
                continue;
            }
            let runs = assembled.missing.chunk_by(|one, next| one + 1 == *next);
            origin.missing_slots.extend(runs.map(|run| (run[0], run[run.len() - 1])));
            // A corrupt log may also have lost the import of a slot, so this checks the groups that supplied no keys too.
            let groups_of = |slot| generations.iter().map(move |division| division.group(division.index_of_slot(slot)));
            if slots.flat_map(groups_of).any(|group| self.is_truncated(group)) {
                origin.truncated_groups.push(group_index);
            }
        }
        Ok(())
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
