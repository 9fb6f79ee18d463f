//! Exports and imports many groups through a directory that has one file per group.

use super::file::file_error;
use super::{BackupError, export, import, retry_while_busy, run_on_thread};
use crate::errors::ControlError;
use crate::files::create_dir_durably;
use crate::{GroupConfig, GroupHandle, GroupId, Node, Pending};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The result of [`Node::export_groups`] and [`Node::import_groups`].
pub type BackupGroups = Pending<Result<(), BackupError>>;

impl Node {
    /// [Exports](crate::GroupHandle::export) groups to a directory, which is created if it does not exist.
    ///
    /// Each group gets its own file. For example, group 7 is written to `group-7.state`. Each file is consistent.
    /// However, the groups are exported one after another, so the files are not from the same point in time. If the
    /// directory already contains files for other groups, those files are left in place. Several nodes can therefore
    /// export to the same directory, each writing the groups that it leads.
    ///
    /// # Errors
    /// If the operation fails for one group, it continues with the other groups. [`BackupError::Groups`] lists
    /// the groups that failed. After one group has waited in vain for a majority, groups without a leader fail at once.
    pub fn export_groups(&self, groups: Vec<GroupId>, directory: impl Into<PathBuf>) -> BackupGroups {
        let (cores, directory) = (Arc::clone(self.router()), directory.into());
        run_on_thread(move || {
            create_dir_durably(&directory).map_err(file_error(&directory))?;

            // A node that is cut off would otherwise wait for a timeout per group.
            let mut has_timed_out = false;
            let mut export = |group| {
                let status = || GroupHandle::new(group, Arc::clone(&cores)).status().wait();
                if has_timed_out && status().is_ok_and(|status| status.leader.is_none()) {
                    return Err(ControlError::NoMajority.into());
                }

                let result = retry_while_busy(|| export(group, &cores, &group_file(&directory, group)));
                has_timed_out |= matches!(result, Err(BackupError::Snapshot(ControlError::NoMajority)));
                result.map(drop)
            };

            outcome(groups.into_iter().map(|group| (group, export(group))))
        })
    }

    /// [Imports](Node::import_group) groups, one after another, from a directory that
    /// [`export_groups`](Node::export_groups) wrote.
    ///
    /// [`exported_groups`] lists the groups in the directory. The new groups may have different members than the
    /// exported groups had.
    ///
    /// # Errors
    /// If the operation fails for one group, it continues with the other groups. [`BackupError::Groups`] lists
    /// the groups that failed.
    pub fn import_groups(&self, configs: Vec<GroupConfig>, directory: impl Into<PathBuf>) -> BackupGroups {
        let (node, cores, directory) = (self.id(), Arc::clone(self.router()), directory.into());
        run_on_thread(move || {
            directory.read_dir().map_err(file_error(&directory))?;
            let import =
                |config: &GroupConfig| import(node, &cores, config, &group_file(&directory, config.group), None);
            outcome(configs.iter().map(|config| (config.group, import(config))))
        })
    }
}

/// Lists the groups that [`Node::export_groups`] has written to a directory, in ascending order. Other files are ignored.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn exported_groups(directory: impl AsRef<Path>) -> Result<Vec<GroupId>, BackupError> {
    let (directory, mut groups) = (directory.as_ref(), Vec::new());
    for entry in directory.read_dir().map_err(file_error(directory))? {
        let path = entry.map_err(file_error(directory))?.path();
        let id = path.file_stem().and_then(|stem| stem.to_str()?.strip_prefix("group-")?.parse().ok());
        groups.extend(id.map(GroupId).filter(|group| group_file(directory, *group) == path));
    }
    groups.sort_unstable();
    Ok(groups)
}

fn group_file(directory: &Path, group: GroupId) -> PathBuf {
    directory.join(format!("group-{group}.state"))
}

fn outcome(results: impl Iterator<Item = (GroupId, Result<(), BackupError>)>) -> Result<(), BackupError> {
    let failed: Vec<_> = results.filter_map(|(group, result)| Some((group, result.err()?))).collect();
    if failed.is_empty() { Ok(()) } else { Err(BackupError::Groups(failed)) }
}
