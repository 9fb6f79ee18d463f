//! The progress of backups and restores, and their cancellation.

use crate::codes::Code;
use crate::node::Node;
use crate::outcome::Outcome;
use crate::reply::Reply;
use crate::values::Arena;
use raftyard_cluster::{JobKind, JobStatus};

/// The progress of a backup or a restore, including the work of the calls that it has resumed. This struct can grow.
#[derive(Debug)]
#[repr(C)]
pub struct JobInfo {
    /// Identifies the job on its node. A later job has a higher id.
    id: u64,
    is_restore: bool,
    partitions_done: usize,
    /// A backup estimates this number and `bytes`. Both are 0 while a job checks its file.
    partitions: usize,
    bytes_done: u64,
    bytes: u64,
}

/// Sets `jobs` and `count` to the backups and restores that run on this node. This request and the next one never wait.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_jobs(node: Option<&Node>, reply: Reply) -> Code {
    reply.deliver_now(node, |node| {
        let jobs = node.with_cluster(|cluster| Ok(cluster.jobs()))?;
        Ok(Outcome::new(|fields, arena| (fields.jobs, fields.count) = arena.list(&jobs, JobInfo::new)))
    })
}

/// Cancels a backup, whose request then deletes its partial file and fails with `RAFTYARD_INTERRUPTED`. Sets `number`
/// to 1 if a backup with this id runs on this node, and otherwise to 0.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_cancel_backup(node: Option<&Node>, job: u64, reply: Reply) -> Code {
    reply
        .deliver_now(node, |node| node.with_cluster(|cluster| Ok(Outcome::from(u64::from(cluster.cancel_backup(job))))))
}

/// Cancels a restore that runs on any node or was interrupted, and deletes all data of the cluster. It deletes nothing
/// if no restore has started, and fails if the restore has completed. Repeat the call if it is interrupted.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_cluster_cancel_restore(node: Option<&Node>, reply: Reply) -> Code {
    reply.deliver(node, |node| node.with_cluster(|cluster| Ok(cluster.cancel_restore())))
}

impl JobInfo {
    pub(crate) fn new(job: &JobStatus, _: &mut Arena) -> JobInfo {
        let JobStatus { id, kind, partitions_done, partitions, bytes_done, bytes, .. } = *job;
        JobInfo { id, is_restore: kind == JobKind::Restore, partitions_done, partitions, bytes_done, bytes }
    }
}
