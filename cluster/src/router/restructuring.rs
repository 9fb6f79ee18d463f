//! The requests that split and merge partitions.

use super::{GroupClient, Payload};
use crate::codec::encode;
use crate::error::{OperationError, Rejection};
use crate::partition::{Command, KEY_BYTES_MAX, Members, Phase, Query, Record};
use crate::problem::Problem;
use crate::range::Descriptor;
use crate::store::units::check_boundary;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftyard_node::errors::Cause;
use raftyard_node::{Configuration, GroupId, ReadMode};
use std::sync::Arc;
use std::time::Duration;

impl GroupClient {
    /// Reads a partition's current record from its leader.
    pub(crate) fn describe(
        &self,
        group: GroupId,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Arc<Record>, OperationError>> {
        Box::pin(async move {
            self.attempts(timeout, true)
                .send_to_group(group, &|_| Payload::Read(ReadMode::Index, encode(&Query::Describe)))
                .await
        })
    }

    /// Reads the current record of the partition that has `key`. Follows splits and merges, and waits for a record
    /// that `accepts` is true for.
    pub(crate) fn describe_key<'a>(
        &'a self,
        key: &'a [u8],
        accepts: fn(&Record) -> bool,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Arc<Record>, OperationError>> {
        Box::pin(async move {
            let query = |_| Payload::Read(ReadMode::Index, encode(&Query::Describe));
            let mut attempts = self.attempts(timeout, true);

            loop {
                let record = attempts.send_for_record(&|routes| routes.locate_key(key), &query).await?;
                if record.descriptor.range.contains(key) && record.phase != Phase::Merged && accepts(&record) {
                    return Ok(record);
                }
                attempts
                    .pause(Problem::new(Cause::PartitionChanging, "the partition is being merged or split"))
                    .await?;
            }
        })
    }

    /// Proposes a step of a merge, which is harmless to repeat. Returns the partition's record after the step.
    pub(crate) fn step<'a>(
        &'a self,
        group: GroupId,
        command: &'a Command,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Arc<Record>, OperationError>> {
        Box::pin(async move {
            self.attempts(timeout, true).send_to_group(group, &|_| Payload::Propose(encode(command))).await
        })
    }

    pub(crate) fn split<'a>(
        &'a self,
        parent: &'a Descriptor,
        key: &'a Bytes,
        child: GroupId,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<(Descriptor, Descriptor), OperationError>> {
        Box::pin(async move {
            let command = |leader| {
                Payload::Propose(encode(&Command::Split {
                    generation: parent.generation,
                    key: key.clone(),
                    child,
                    leader,
                }))
            };
            let mut attempts = self.attempts(timeout, true);
            let record = match attempts.send_to_group(parent.group, &command).await {
                Err(OperationError::Rejected(rejection)) if attempts.may_be_applied => {
                    let record = self.describe(parent.group, attempts.backoff.remaining()).await.ok();
                    match record {
                        Some(record) if record.descriptor.next == Some(child) => record,
                        // An earlier attempt may still be in flight, or the partition has changed again.
                        _ => return Err(uncertain(&rejection)),
                    }
                }
                Err(error @ OperationError::Rejected(Rejection::Stale(_))) => {
                    // This updates the route, from which the caller takes the descriptor for its next attempt.
                    let _ = self.describe(parent.group, attempts.backoff.remaining()).await;
                    return Err(error);
                }
                result => result?,
            };
            let (left, right) = parent.split(key, child);
            if record.descriptor == left {
                self.routes().learn(&right, &Members::initial(Configuration::clone(&record.members.configuration)));
            }
            Ok((left, right))
        })
    }

    /// Starts a merge, and waits until the target has committed or aborted it.
    pub(crate) fn merge<'a>(
        &'a self,
        left: &'a Descriptor,
        right: &'a Descriptor,
    ) -> BoxFuture<'a, Result<Descriptor, OperationError>> {
        Box::pin(async move {
            let timeout = self.context().request_timeout();
            let mut backoff = self.context().backoff(timeout);
            let (target, source) =
                (self.describe(left.group, timeout).await?, self.describe(right.group, timeout).await?);
            for (record, expected) in [(&target, left), (&source, right)] {
                if record.descriptor != *expected {
                    return Err(Rejection::Stale(expected.group).into());
                } else if record.phase != Phase::Serving {
                    return Err(Rejection::Conflict(expected.group).into());
                }
            }
            if target.members.nodes() != source.members.nodes() {
                return Err(Rejection::NotColocated.into());
            }
            let begin = Command::BeginMerge {
                generation: left.generation,
                source: right.group,
                source_generation: right.generation,
            };
            let mut attempts = self.attempts(timeout, true);
            let mut record = match attempts.send_to_group(left.group, &|_| Payload::Propose(encode(&begin))).await {
                // An earlier attempt may have started the merge, and even finished it.
                Err(OperationError::Rejected(rejection)) if attempts.may_be_applied => {
                    let has_started = |record: &Arc<Record>| {
                        record.absorbed == Some(right.group) || matches!(record.phase, Phase::Merging(_))
                    };
                    self.describe(left.group, timeout)
                        .await
                        .ok()
                        .filter(has_started)
                        .ok_or_else(|| uncertain(&rejection))?
                }
                result => result?,
            };
            loop {
                match record.phase {
                    _ if record.absorbed == Some(right.group) => return Ok(left.merge(right)),
                    Phase::Merging(attempt) | Phase::Aborting(attempt) if attempt.source == right.group => {}
                    _ if record.descriptor.next == Some(right.group) => return Err(Rejection::Aborted.into()),
                    _ => {
                        return Err(Problem::new(Cause::PartitionChanging, "the left partition has changed again")
                            .into_unknown()
                            .into());
                    }
                }
                if !backoff.pause().await {
                    return Err(OperationError::InProgress);
                }
                record =
                    self.describe(left.group, backoff.remaining()).await.map_err(|_| OperationError::InProgress)?;
            }
        })
    }

    /// Checks a split before anything is proposed.
    pub(crate) fn check_split(&self, parent: &Descriptor, key: &[u8]) -> Result<(), Rejection> {
        if key.len() > KEY_BYTES_MAX {
            Err(Rejection::KeyTooLong(KEY_BYTES_MAX))
        } else if !parent.range.can_split_at(key) {
            Err(Rejection::KeyOutsideRange)
        } else {
            check_boundary(self.router.local.store(), key).map_err(Rejection::Invalid)?;
            self.check_current(parent)
        }
    }

    /// Checks a merge before anything is proposed.
    pub(crate) fn check_merge(&self, left: &Descriptor, right: &Descriptor) -> Result<(), Rejection> {
        if left.range.end.as_ref() != Some(&right.range.start) {
            return Err(Rejection::NotAdjacent);
        }
        self.check_current(left).and(self.check_current(right))
    }

    fn check_current(&self, descriptor: &Descriptor) -> Result<(), Rejection> {
        let routes = self.routes();
        let has_changed =
            routes.descriptor(descriptor.group).is_some_and(|known| known.generation > descriptor.generation);
        if has_changed || routes.is_merged_away(descriptor) { Err(Rejection::Stale(descriptor.group)) } else { Ok(()) }
    }
}

/// The error for a rejection that follows an attempt without a reply. That attempt may have caused it, or may still be in flight.
pub(crate) fn uncertain(rejection: &Rejection) -> OperationError {
    let details = format!("an attempt had no reply, and the next one was rejected: {rejection}");
    Problem::new(Cause::Conflict, details).into_unknown().into()
}
