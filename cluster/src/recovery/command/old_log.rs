//! Sets the log of a recovered node aside. It deletes nothing, and moves only the files that `storage/FORMAT.md` lists,
//! because the log directory may be a mount point or may contain the store.

use super::files::SurvivingNode;
use raftyard_node::errors::OpenError;
use raftyard_node::files::{create_dir_durably, lock_data_dir, sync_parent};
use raftyard_node::offline::StoppedNode;
use std::path::{Path, PathBuf};
use std::{fs, io};

const MANIFEST: &str = "manifest";

pub(super) fn check_stopped(log_dir: &Path) -> Result<(), String> {
    if log_dir.is_dir() && matches!(lock_data_dir(log_dir), Err(OpenError::InUse { .. })) {
        return Err(format!("{} is in use, so its node is running; stop the node first", log_dir.display()));
    }
    Ok(())
}

/// Returns the subdirectory that has the old log, or `None` if there was no old log to move.
pub(super) fn set_aside(log_dir: &Path, node: &SurvivingNode) -> Result<Option<PathBuf>, String> {
    let failed = |cause: &dyn std::fmt::Display| {
        let directory = log_dir.display();
        format!(
            "the store was recovered, but {directory} cannot be set aside: {cause}; give the node an empty directory"
        )
    };
    if !log_dir.is_dir() {
        return Ok(None);
    }

    match StoppedNode::open(log_dir).map_err(|error| failed(&error))?.map(|stopped| stopped.node()) {
        Some(owner) if owner == node.old_id => {}
        Some(owner) if owner != node.new_id => return Err(failed(&format_args!("it belongs to node {owner}"))),
        _ => return Ok(None),
    }

    let subdirectory = format!("old-node-{}", node.old_id);
    move_log(log_dir, &subdirectory).map_err(|error| failed(&error))?;
    Ok(Some(log_dir.join(subdirectory)))
}

/// The manifest moves last. Until then, the new node cannot start, and a repeated call continues the work.
fn move_log(log_dir: &Path, subdirectory: &str) -> io::Result<()> {
    for entry in fs::read_dir(log_dir)?.collect::<io::Result<Vec<_>>>()? {
        if !entry.file_name().to_str().is_some_and(is_part_of_log) {
            continue;
        }

        // A log in `wal_dirs` would keep the new node from starting. It stays on its drive.
        let path = entry.path();
        if path.is_symlink() && path.is_dir() {
            move_into(&fs::canonicalize(&path)?, subdirectory)?;
        }
        move_into(&path, subdirectory)?;
    }

    move_into(&log_dir.join(MANIFEST), subdirectory)
}

fn is_part_of_log(name: &str) -> bool {
    let is_wal = name.strip_prefix("wal-").is_some_and(|id| id.parse::<u64>().is_ok());
    is_wal || ["starts", "stamp", "cluster-identity"].contains(&name)
}

/// Durably moves a file into a subdirectory of the directory that contains it.
fn move_into(path: &Path, subdirectory: &str) -> io::Result<()> {
    let directory = path.with_file_name(subdirectory);
    create_dir_durably(&directory)?;

    let moved = directory.join(path.file_name().unwrap_or_default());
    fs::rename(path, &moved)?;
    sync_parent(&moved)?;
    sync_parent(path)
}
