//! The commands for backups and restores.

use super::reply::Reply;
use super::report::{Table, job_progress};
use crate::audit::logged;
use crate::backup::{Backup, ClusterClient, JobKind, JobStatus, announced, remote};
use crate::cluster::Cluster;
use crate::tasks::{Progress, Task};
use futures_lite::FutureExt;
use raftyard_node::notation::size;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a job whose file is at the client of `task`.
pub(super) async fn transfer(cluster: &Cluster, task: &Arc<Task>, kind: JobKind) -> Result<Reply, Reply> {
    let job = cluster.jobs.start(kind);
    let id = job.id;
    let access = ClusterClient::new(&cluster.parts);
    let splitter = Arc::clone(&cluster.parts.splitter);
    let client = Arc::clone(task);

    let work = logged(format!("stream a {}", name(kind)), async move {
        match kind {
            JobKind::Backup => announced(&access, &job, remote::write(&access, &job, client)).await,
            JobKind::Restore => remote::restore(&access, &splitter, &job, client).await,
        }
    });
    let reporting = async {
        loop {
            task.set_progress(cluster.jobs().iter().find(|job| job.id == id).map(progress).unwrap_or_default());
            cluster.router.context().sleep(PROGRESS_INTERVAL).await;
        }
    };

    let backup = work.or(reporting).await?;
    Ok(describe(&format!("The {} is complete.", name(kind)), &backup))
}

pub(super) fn describe(headline: &str, backup: &Backup) -> Reply {
    let Backup { identity, application_version, partitions, bytes, checked_partitions, consistency } = *backup;
    let identity = identity.map(|identity| identity.to_string());

    let mut text = format!(
        "{headline} Partitions: {partitions}, data: {}, from the cluster: {}, application version: {application_version}.",
        size(bytes),
        identity.as_deref().unwrap_or("unknown"),
    );
    text += &format!("\nThe backup is {consistency}.");
    if !backup.is_checked() {
        let unchecked = partitions.saturating_sub(checked_partitions);
        text += &format!("\nPartitions that no second replica has confirmed: {unchecked}. Keep an older backup too.");
    }

    Reply::ok(text)
        .with("identity", identity)
        .with("application_version", application_version)
        .with("partitions", partitions)
        .with("bytes", bytes)
        .with("checked_partitions", checked_partitions)
        .with("is_from_one_moment", backup.is_from_one_moment())
        .with("consistency", consistency.to_string())
}

pub(super) fn list(jobs: &[JobStatus]) -> Reply {
    let rows = jobs.iter().map(|job| [job.id.to_string(), name(job.kind).to_owned(), job_progress(job)]);
    let object = |job: &JobStatus| {
        json!({
            "id": job.id,
            "kind": name(job.kind),
            "partitions_done": job.partitions_done,
            "partitions": job.partitions,
            "bytes_done": job.bytes_done,
            "bytes": job.bytes,
        })
    };

    let reply = match jobs {
        [] => Reply::ok("no backup or restore runs on this node"),
        _ => Reply::ok(Table::new(["Job", "Kind", "Progress"], rows)),
    };
    reply.with("jobs", jobs.iter().map(object).collect::<Vec<_>>())
}

pub(super) fn cancel(cluster: &Cluster, job: u64) -> Reply {
    if cluster.cancel_backup(job) {
        Reply::ok(format_args!("backup {job} was cancelled"))
    } else {
        Reply::new(409, format_args!("backup {job} does not run on this node; run the command jobs on each node"))
    }
}

fn progress(job: &JobStatus) -> Progress {
    Progress { done: job.bytes_done, total: job.bytes, text: job_progress(job) }
}

const fn name(kind: JobKind) -> &'static str {
    match kind {
        JobKind::Backup => "backup",
        JobKind::Restore => "restore",
    }
}
