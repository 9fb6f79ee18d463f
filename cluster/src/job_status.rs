//! The progress of backups and restores. The order of the fields and variants is part of the wire format.

use serde::{Deserialize, Serialize};

/// The kind of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum JobKind {
    /// The job writes a backup.
    Backup,
    /// The job restores a backup.
    Restore,
}

/// The progress of a backup or a restore. It includes the work of the calls that the job has resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct JobStatus {
    /// Identifies the job on its node. A later job has a higher id.
    pub id: u64,
    /// Whether the job is a backup or a restore.
    pub kind: JobKind,
    /// The number of partitions that are complete.
    pub partitions_done: usize,
    /// The number of all partitions. A backup estimates it, and it is zero while a job checks its file.
    pub partitions: usize,
    /// The size of the data that was copied. It decreases if a partition has to start again.
    pub bytes_done: u64,
    /// The size of all data, under the same conditions as `partitions`.
    pub bytes: u64,
}

/// Returns the jobs that run on this node.
pub(crate) type ListJobs = Box<dyn Fn() -> Vec<JobStatus> + Send + Sync>;
