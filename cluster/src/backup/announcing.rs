//! Adds the end of each backup to the events of the status. The events of a restore follow from the catalog.

use super::{Backup, BackupError, ClusterClient, Job};
use raftyard_node::notation::size;

/// A backup that is dropped, for example because its client has left, ends too.
struct Announcement<'a> {
    cluster: &'a ClusterClient,
    job: u64,
    is_warning: bool,
    outcome: String,
}

/// Runs a backup. The event has no text of an error, which may name a file or quote stored data.
pub(crate) async fn announced(
    cluster: &ClusterClient,
    job: &Job,
    work: impl Future<Output = Result<Backup, BackupError>>,
) -> Result<Backup, BackupError> {
    let mut announcement = Announcement { cluster, job: job.id, is_warning: true, outcome: "was cancelled".to_owned() };
    let result = work.await;

    match &result {
        Ok(backup) => {
            announcement.is_warning = false;
            announcement.outcome = format!("has completed, with {}", size(backup.bytes));
        }
        Err(BackupError::Cancelled) => {}
        Err(_) => "has failed, and that node's log has the error".clone_into(&mut announcement.outcome),
    }
    drop(announcement);
    result
}

impl Drop for Announcement<'_> {
    fn drop(&mut self) {
        let text = format!("Backup {} on node {} {}.", self.job, self.cluster.context.node_id(), self.outcome);
        self.cluster.catalog.handle_backup_end(self.is_warning, text);
    }
}
