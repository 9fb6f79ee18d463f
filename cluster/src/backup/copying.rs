//! Copies the partitions of a range into a backup.
//!
//! All voters take a snapshot at one log index. One of them is the *source*, and sends its snapshot. The snapshots of
//! the others serve to check the copy.

use super::checking::{Check, Checker, patience};
use super::file::Writer;
use super::job::Tally;
use super::moment::Moment;
use super::slots::Slots;
use super::{BackupError, Blocking, ClusterClient, Consistency, Job, Output};
use crate::codec::{decode, encode, encode_extended};
use crate::controller::{Capture, Lease, Message, explain_stop};
use crate::error::RequestError;
use crate::local::{Fingerprint, SnapshotHasher};
use crate::partition::{Content, Query, Reply};
use crate::problem::Problem;
use crate::range::{Direction, KeyRange};
use crate::router::unexpected;
use bytes::Bytes;
use futures_util::future::{Either, join, select};
use raftyard_node::errors::Cause;
use raftyard_node::{NodeId, ReadMode};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};

/// A range is copied at most this many times, if its sources keep failing.
const ATTEMPTS_MAX: usize = 10;
/// A chunk is requested at most this many times.
const CALLS_MAX: usize = 3;

pub(super) struct Copier<'a> {
    cluster: &'a ClusterClient,
    job: &'a Job,
    writer: &'a Blocking<Writer<Output>>,
    moment: &'a Moment<'a>,
    checker: Checker<'a>,
    slots: Slots,
    /// A capture needs space in the log. A backup must work without that space too, and is then unchecked.
    is_log_full: AtomicBool,
}

/// The attempts to copy the first partition of a range.
struct Task<'a> {
    range: &'a KeyRange,
    slot: u8,
    tally: Tally<'a>,
    /// The sources of the attempts so far.
    tried: Vec<NodeId>,
}

struct Copied {
    end: Option<Bytes>,
    bytes: u64,
    is_checked: bool,
}

/// The inner error is the reason why the range must be copied again.
type Attempted<T> = Result<Result<T, String>, BackupError>;

impl<'a> Copier<'a> {
    pub(super) fn new(
        cluster: &'a ClusterClient,
        job: &'a Job,
        writer: &'a Blocking<Writer<Output>>,
        moment: &'a Moment<'a>,
    ) -> Copier<'a> {
        let checker = Checker::new(cluster);
        Copier { cluster, job, writer, moment, checker, slots: Slots::default(), is_log_full: false.into() }
    }

    /// Each snapshot starts where the previous one has ended, so splits and merges leave no gap.
    pub(super) async fn copy_range(&self, range: KeyRange) -> Result<(), BackupError> {
        let mut rest = Some(range);

        while let Some(range) = rest {
            let end = self.copy_partition(&range).await?;
            rest = end.and_then(|end| range.after_boundary(end, Direction::Forward));
        }
        Ok(())
    }

    /// Copies the keys that the first partition of `range` has in that range, and returns their end.
    async fn copy_partition(&self, range: &KeyRange) -> Result<Option<Bytes>, BackupError> {
        let slot = self.slots.acquire(&self.cluster.groups, &range.start).await;

        let mut task = Task { range, slot: slot.number, tally: self.job.tally(), tried: Vec::new() };
        let mut last_failure = String::new();

        for _ in 0..ATTEMPTS_MAX {
            let result = match self.capture(range).await? {
                Some(capture) => capture.lease.keep_during(self.copy_checked(&capture, &mut task)).await?,
                None => self.copy_unchecked(&mut task).await?,
            };

            match result {
                Ok(Copied { end, bytes, is_checked }) => {
                    let slot = task.slot;
                    self.writer.run(&self.cluster.context, move |writer| writer.end_range(slot, is_checked)).await?;
                    task.tally.complete(bytes);
                    return Ok(end);
                }
                Err(reason) => last_failure = reason,
            }
        }

        let key = range.start.escape_ascii();
        let details = format!("cannot copy the partition of the key \"{key}\": {last_failure}");
        Err(self.cluster.groups.unavailable_or_failed(Problem::new(Cause::Interrupted, details)).into())
    }

    /// Returns `None` if the range can only be copied without a check.
    async fn capture(&self, range: &KeyRange) -> Result<Option<Capture<'a>>, RequestError> {
        if let Some(capture) = self.moment.take(range) {
            return Ok(Some(capture));
        }
        self.moment.give_up(Consistency::CapturedAgain);

        if self.is_log_full.load(Ordering::Relaxed) || self.cluster.catalog.is_restoring() {
            return Ok(None);
        }

        let ClusterClient { catalog, groups, .. } = self.cluster;
        match Capture::take(Some(catalog), groups, range, Content::Snapshot, patience(groups.context())).await {
            Err(error @ RequestError::Failed(_)) if error.root_cause() == Cause::MachineFailed => Err(error),
            Err(error) if error.root_cause() == Cause::DiskFull => {
                self.is_log_full.store(true, Ordering::Relaxed);
                Ok(None)
            }
            result => Ok(result.ok()),
        }
    }

    async fn copy_checked(&self, capture: &Capture<'_>, task: &mut Task<'_>) -> Attempted<Copied> {
        let range = task.range.intersection(&capture.record.descriptor.range).expect("the partition has the first key");
        let Some(mut check) = Check::new(&self.checker, capture, &range, &task.tried).await else {
            if capture.is_of_moment {
                return Ok(Err("no sound replica has kept its snapshot".to_owned()));
            }
            return self.copy_unchecked(task).await;
        };

        let copy = self.copy(check.source(), capture.id(), range.clone(), task);
        let copied = match select(pin!(copy), pin!(check.start())).await {
            Either::Left((Ok(Ok(copied)), hashing)) => {
                hashing.await;
                Ok(copied)
            }
            Either::Left((failure, _)) => failure?,
            Either::Right(((), copy)) => copy.await?,
        };
        let copied = match copied {
            Ok(copied) => copied,
            Err(reason) => return Ok(Err(reason)),
        };

        let result = check.finish(copied).await;
        Ok(result.map(|is_checked| Copied { end: range.end, bytes: copied.bytes, is_checked }))
    }

    /// Copies a snapshot that one replica takes after a linearizable read.
    async fn copy_unchecked(&self, task: &mut Task<'_>) -> Attempted<Copied> {
        let context = &self.cluster.context;
        let start = &task.range.start;
        let query = match task.range.end {
            Some(_) => Query::ExportRange(task.range.clone()),
            None => Query::Export { start: start.clone() },
        };
        let query = encode_extended(&query, Some(context.environment().nonce()));

        let request = || async {
            let mut attempts = self.cluster.groups.attempts(context.request_timeout(), true);
            explain_stop(&self.cluster.groups, start, attempts.query(start, ReadMode::Index, &query).await).await
        };
        match self.cluster.catalog.repeat_while_slow(start, request).await? {
            Reply::Export { node, export, range } => {
                let end = range.end.clone();
                let lease = Lease::of_views(&self.cluster.network, [node].into(), export);

                let result = lease.keep_during(self.copy(node, export, range, task)).await?;
                Ok(result.map(|copied| Copied { end, bytes: copied.bytes, is_checked: false }))
            }
            other => Err(unexpected(&other).into()),
        }
    }

    /// Writes a snapshot to the file, and returns its hash.
    async fn copy(&self, node: NodeId, export: u64, range: KeyRange, task: &mut Task<'_>) -> Attempted<Fingerprint> {
        let context = &self.cluster.context;
        let slot = task.slot;
        task.tried.push(node);
        self.writer.run(context, move |writer| writer.begin_range(slot, &range)).await?;

        let mut hasher = SnapshotHasher::default();
        let mut number = 0;
        let mut fetched = self.fetch_chunk(node, export, number).await;

        while let Ok(Some(chunk)) = fetched {
            number += 1;
            hasher.update(&chunk);
            task.tally.set(hasher.bytes());

            let write = self.writer.run(context, move |writer| writer.write_chunk(slot, &chunk));
            let (written, next) = join(write, self.fetch_chunk(node, export, number)).await;
            written?;
            fetched = next;
        }
        Ok(fetched.map(|_| hasher.finish()))
    }

    async fn fetch_chunk(&self, node: NodeId, export: u64, number: u64) -> Result<Option<Bytes>, String> {
        let context = &self.cluster.context;
        let call = encode(&Message::Chunk { export, number, bytes_max: self.cluster.catalog.message_bytes() });
        let mut calls = 0;

        loop {
            calls += 1;
            match self.cluster.network.call(context.request_timeout(), node, call.clone()).await {
                Ok(reply) => return decode(&reply).map_err(|error| error.to_string())?,
                Err(error) if calls == CALLS_MAX || error.root_cause() == Cause::TimedOut => {
                    return Err(error.to_string());
                }
                Err(_) => context.sleep(context.poll_interval()).await,
            }
        }
    }
}
