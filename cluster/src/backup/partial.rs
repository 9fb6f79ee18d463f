//! Writes a backup to a file on this host. The file has another name until it is complete, and stores the progress.

use super::{Backup, BackupError, ClusterClient, Job, name_path, writing};
use crate::context::NodeContext;
use crate::router::GroupClient;
use raftyard_node::files::{private_file, sync_parent};
use rustix::fs::{Advice, fadvise};
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const SUFFIX: &str = ".raftyard.partial";
/// The file is fsynced after this many bytes. One large fsync would delay the log if both are on the same disk.
const UNSYNCED_BYTES_MAX: usize = 4 << 20;

/// How a call treats the partial file of an earlier call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Earlier {
    Replace,
    Resume,
}

/// The locked file of a backup in progress. Dropping it deletes the file, unless the file is kept.
pub(super) struct PartialFile {
    path: PathBuf,
    pub(super) file: Arc<File>,
    is_kept: AtomicBool,
}

/// Decides whether an unfinished file stays, when its call ends or is dropped.
struct Cleanup<'a> {
    partial: &'a PartialFile,
    groups: &'a GroupClient,
    job: &'a Job,
}

pub(super) struct SyncedOutput {
    file: Arc<File>,
    unsynced_bytes: usize,
}

pub(crate) async fn write_file(
    cluster: &ClusterClient,
    job: &Job,
    target: PathBuf,
    earlier: Earlier,
) -> Result<Backup, BackupError> {
    let partial = open_when_unlocked(&cluster.context, &target, earlier).await?;

    let cleanup = Cleanup { partial: &partial, groups: &cluster.groups, job };
    let result = job.unless_cancelled(fill(cluster, job, &partial.file)).await;
    drop(cleanup);

    // Deleting a large file blocks too.
    let end = move || match result {
        Ok(_) => partial.publish(&target).map(|()| result),
        Err(_) => Ok(result),
    };
    cluster.context.unblock(end).await?
}

/// A call that was dropped keeps its lock until its last write has returned.
async fn open_when_unlocked(context: &NodeContext, target: &Path, earlier: Earlier) -> io::Result<PartialFile> {
    let mut backoff = context.backoff(context.call_timeout());

    loop {
        let target = target.to_owned();
        match context.unblock(move || PartialFile::open(&target, earlier)).await {
            Err(error) if error.kind() == ErrorKind::ResourceBusy && backoff.pause().await => {}
            result => return result,
        }
    }
}

async fn fill(cluster: &ClusterClient, job: &Job, file: &Arc<File>) -> Result<Backup, BackupError> {
    let contents = writing::salvage(&cluster.groups, &cluster.storage, Arc::clone(file)).await?;
    let length = contents.length;

    let file = Arc::clone(file);
    let output = cluster.context.unblock(move || SyncedOutput::truncate(file, length)).await?;

    writing::complete(cluster, job, contents, Box::new(output)).await
}

impl PartialFile {
    pub(super) fn open(target: &Path, earlier: Earlier) -> io::Result<PartialFile> {
        let mut path = target.to_owned();
        path.as_mut_os_string().push(SUFFIX);

        // Another call may give the file its final name until this call has the lock.
        let exists = path.symlink_metadata().is_ok_and(|found| found.is_file());
        let mut existing = exists.then(|| open_locked(&path, false)).transpose()?;
        if target.symlink_metadata().is_ok() {
            let problem = format!("{} exists; choose a new name", target.display());
            return Err(io::Error::new(ErrorKind::AlreadyExists, problem));
        }

        if exists && earlier == Earlier::Replace {
            fs::remove_file(&path)?;
            existing = None;
        }
        let file = existing.map_or_else(|| open_locked(&path, true), Ok)?;

        let partial = PartialFile { path, file: Arc::new(file), is_kept: (earlier == Earlier::Resume).into() };
        sync_parent(&partial.path)?;
        Ok(partial)
    }

    pub(super) fn keep(&self) {
        self.is_kept.store(true, Ordering::Relaxed);
    }

    pub(super) fn publish(self, target: &Path) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.path, target)?;

        self.keep();
        sync_parent(target)
    }
}

fn open_locked(path: &Path, is_new: bool) -> io::Result<File> {
    let opened = private_file().read(true).write(true).create_new(is_new).open(path);
    let file = opened.map_err(|error| name_path(path, &error))?;

    // Some filesystems have no locks.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) {
        let problem = format!("another call is writing {}; wait for that call, or cancel it", path.display());
        return Err(io::Error::new(ErrorKind::ResourceBusy, problem));
    }
    Ok(file)
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !*self.is_kept.get_mut() {
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        if self.job.is_cancelled() {
            self.partial.is_kept.store(false, Ordering::Relaxed);
        } else if self.groups.permanent_failure().is_some() && self.job.partitions_done() > 0 {
            // A shutdown loses no more progress than a crash.
            self.partial.keep();
        }
    }
}

impl SyncedOutput {
    pub(super) fn truncate(mut file: Arc<File>, length: u64) -> io::Result<SyncedOutput> {
        // Without the fsync, a power failure could mix new frames with the frames that were cut off.
        file.set_len(length)?;
        file.sync_all()?;

        file.seek(SeekFrom::Start(length))?;
        Ok(SyncedOutput { file, unsynced_bytes: 0 })
    }
}

impl Write for SyncedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;

            // The backup would otherwise displace the store's data from the page cache. A failure is harmless.
            let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        }

        self.file.write(bytes).inspect(|written| self.unsynced_bytes += written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    fn bytes_read_from_disk() -> usize {
        let counters = fs::read_to_string("/proc/thread-self/io").expect("the kernel has I/O accounting");
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")).unwrap().parse().unwrap()
    }

    #[test]
    fn a_backup_does_not_stay_in_the_page_cache() {
        // The usual temporary directory may be in memory.
        let program = std::env::current_exe().unwrap();
        let file = Arc::new(tempfile::tempfile_in(program.parent().unwrap()).unwrap());
        let backup = vec![7; 4 * UNSYNCED_BYTES_MAX];

        let mut output = SyncedOutput::truncate(Arc::clone(&file), 0).unwrap();
        backup.chunks(256 << 10).for_each(|chunk| output.write_all(chunk).unwrap());

        let before = bytes_read_from_disk();
        let mut stored = Vec::new();
        (&*file).rewind().unwrap();
        (&*file).read_to_end(&mut stored).unwrap();
        let uncached_bytes = bytes_read_from_disk() - before;

        assert!(stored == backup);
        assert!(uncached_bytes >= backup.len() / 2, "only {uncached_bytes} bytes came from the disk");
    }
}
