//! The backups and restores that run on this node, with their progress.

use super::BackupError;
use crate::erased::OrderedMap;
use crate::job_status::{JobKind, JobStatus, ListJobs};
use crate::lock::lock;
use futures_lite::FutureExt;
use std::sync::{Arc, Mutex};

#[derive(Clone, Default)]
pub(crate) struct Jobs(Arc<Mutex<Listing>>);

#[derive(Default)]
struct Listing {
    last_id: u64,
    /// Dropping a sender cancels its job.
    running: OrderedMap<u64, (JobStatus, Option<flume::Sender<()>>)>,
}

/// A job is listed until this value is dropped.
pub(crate) struct Job {
    jobs: Jobs,
    pub(crate) id: u64,
    cancelled: flume::Receiver<()>,
}

/// Counts the bytes of an unfinished copy as done, until it is dropped.
pub(super) struct Tally<'a> {
    job: &'a Job,
    bytes: u64,
}

impl Jobs {
    pub(crate) fn start(&self, kind: JobKind) -> Job {
        let mut listing = lock(&self.0);
        listing.last_id += 1;

        let id = listing.last_id;
        let status = JobStatus { id, kind, partitions_done: 0, partitions: 0, bytes_done: 0, bytes: 0 };
        let (sender, cancelled) = flume::bounded(0);
        listing.running.insert(id, (status, Some(sender)));

        Job { jobs: self.clone(), id, cancelled }
    }

    pub(crate) fn list(&self) -> Vec<JobStatus> {
        let correct = |job: JobStatus| JobStatus {
            partitions: job.partitions.max(job.partitions_done),
            bytes: job.bytes.max(job.bytes_done),
            ..job
        };
        lock(&self.0).running.values().map(|(job, _)| correct(*job)).collect()
    }

    pub(crate) fn lister(&self) -> ListJobs {
        let jobs = self.clone();
        Box::new(move || jobs.list())
    }

    /// Returns whether any job was selected.
    pub(crate) fn cancel(&self, selects: impl Fn(&JobStatus) -> bool) -> bool {
        let mut listing = lock(&self.0);
        let selected = listing.running.values_mut().filter(|(job, _)| selects(job));
        let senders: Vec<_> = selected.map(|(_, sender)| sender.take()).collect();

        drop(listing);
        !senders.is_empty()
    }
}

impl Job {
    pub(super) fn is_cancelled(&self) -> bool {
        self.cancelled.is_disconnected()
    }

    pub(super) fn unless_cancelled<T>(
        &self,
        work: impl Future<Output = Result<T, BackupError>>,
    ) -> impl Future<Output = Result<T, BackupError>> {
        let cancelled = async {
            self.cancelled.recv_async().await.unwrap_or_default();
            Err(BackupError::Cancelled)
        };
        cancelled.or(Box::pin(work))
    }

    pub(super) fn set_totals(&self, partitions: usize, bytes: u64) {
        self.update(|status| {
            status.partitions = partitions;
            status.bytes = bytes;
        });
    }

    pub(super) const fn tally(&self) -> Tally<'_> {
        Tally { job: self, bytes: 0 }
    }

    pub(super) fn partitions_done(&self) -> usize {
        self.update(|status| status.partitions_done)
    }

    fn update<T>(&self, change: impl FnOnce(&mut JobStatus) -> T) -> T {
        let mut listing = lock(&self.jobs.0);
        let (status, _) = listing.running.get_mut(&self.id).expect("a job is listed until it is dropped");
        change(status)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        lock(&self.jobs.0).running.remove(&self.id);
    }
}

impl Tally<'_> {
    pub(super) fn set(&mut self, bytes: u64) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.job.update(|status| status.bytes_done = status.bytes_done - before + bytes);
    }

    /// Counts a complete partition of this size.
    pub(super) fn complete(mut self, bytes: u64) {
        self.set(bytes);
        self.bytes = 0;
        self.job.update(|status| status.partitions_done += 1);
    }
}

impl Drop for Tally<'_> {
    fn drop(&mut self) {
        self.set(0);
    }
}
