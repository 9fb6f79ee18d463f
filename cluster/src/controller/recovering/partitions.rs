//! A recovery's requests to the live partitions. The partitions may split and merge meanwhile, so they are found by
//! their keys, and not by the ids that a census has seen.

use crate::partition::{Command, Phase, Record};
use crate::range::{Descriptor, KeyRange};
use crate::recovery::Assessment;
use crate::router::GroupClient;
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use raftyard_node::GroupId;
use std::ops::Bound;
use std::sync::Arc;

/// Maximum number of partitions on which a round works concurrently.
const STEPS_MAX: usize = 32;

/// Checks that every key of the range serves a linearizable read. A frozen partition proves nothing, because a lost
/// neighbour may have absorbed it. Both censuses may have missed a partition, so its record is checked here.
pub(super) async fn check_serves(
    groups: &GroupClient,
    assessment: &Assessment,
    range: &KeyRange,
) -> Result<(), String> {
    let mut next = Some(range.start.clone());

    while let Some(key) = next.filter(|key| range.contains(key)) {
        let record = read(groups, &key, Record::is_serving).await?;
        if assessment.conflicts_with(&record) {
            return Err(format!("partition {} is still changing", record.group()));
        }
        next = record.descriptor.range.end.clone();
    }
    Ok(())
}

/// Checks that every partition with a sound copy serves a linearizable read, and gives the left neighbour of each
/// replaced partition its new neighbour.
pub(super) async fn visit_all(groups: &GroupClient, assessment: &Assessment) -> Result<(), String> {
    let stride = assessment.live.len().div_ceil(STEPS_MAX).max(1);
    let mut starts = vec![Bytes::new()];
    starts.extend(assessment.live.keys().step_by(stride).skip(1).cloned());

    let visit = |(index, start)| visit_from(groups, assessment, start, starts.get(index + 1));
    run_all(starts.iter().enumerate().map(visit).collect()).await
}

/// Visits the partitions from `start` on, and their boundaries up to and including `last`.
async fn visit_from(
    groups: &GroupClient,
    assessment: &Assessment,
    start: &Bytes,
    last: Option<&Bytes>,
) -> Result<(), String> {
    let (mut left, _) = find(groups, assessment, start).await?;

    while let Some(boundary) = left.range.end.as_ref().filter(|end| last.is_none_or(|last| *end <= last)) {
        let (right, is_frozen) = find(groups, assessment, boundary).await?;

        if right.range.start == boundary && left.next != Some(right.group) {
            // This may be the source of a committed merge, whose successor has no route yet.
            if is_frozen {
                return Err(format!("partition {} is frozen", right.group));
            }
            step(groups, left.group, Command::Relink { generation: left.generation, next: right.group }).await?;
        }
        left = right;
    }
    Ok(())
}

/// Returns the partition of a key, and whether it is frozen. A partition without a sound copy need not reply.
async fn find(groups: &GroupClient, assessment: &Assessment, key: &[u8]) -> Result<(Descriptor, bool), String> {
    let unsound = assessment.unsound.range::<[u8]>((Bound::Unbounded, Bound::Included(key))).next_back();
    if let Some((_, partition)) = unsound.filter(|(_, partition)| partition.range.contains(key)) {
        return Ok((partition.clone(), false));
    }

    let record = read(groups, key, |_| true).await?;
    Ok((record.descriptor.clone(), matches!(record.phase, Phase::Frozen(_))))
}

async fn read(groups: &GroupClient, key: &[u8], accepts: fn(&Record) -> bool) -> Result<Arc<Record>, String> {
    let result = groups.describe_key(key, accepts, groups.context().call_timeout() * 2).await;

    result.map_err(|error| match groups.routes().locate_key(key) {
        Some(destination) => format!("partition {} does not serve ({error})", destination.group),
        None => format!("a partition does not serve ({error})"),
    })
}

pub(super) async fn step(groups: &GroupClient, group: GroupId, command: Command) -> Result<(), String> {
    let result = groups.step(group, &command, groups.context().config().merge_timeout).await;

    result.map(drop).map_err(|error| format!("partition {group} has not accepted its new neighbour ({error})"))
}

/// Runs all steps, and returns the first error.
pub(super) async fn run_all(steps: Vec<impl Future<Output = Result<(), String>>>) -> Result<(), String> {
    let results: Vec<_> = stream::iter(steps).buffer_unordered(STEPS_MAX).collect().await;
    results.into_iter().collect()
}
