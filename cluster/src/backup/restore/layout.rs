//! Gives the cluster the ranges of a backup, and lets the scheduler spread them while they are empty.

use super::steps::{locate_once, persist, retry};
use crate::backup::file::Part;
use crate::backup::{BackupError, ClusterClient};
use crate::catalog::Catalog;
use crate::controller::{Splitter, View, request_merge};
use crate::error::OperationError;
use crate::partition::Record;
use crate::range::{Descriptor, KeyRange};
use crate::store::units::divided_unit;
use std::sync::Arc;

/// The restore stops waiting for the placement when the catalog has not changed for this many poll intervals.
const QUIET_POLLS: u32 = 40;
/// It also stops after this many changes per partition, because moves may keep failing.
const CHANGES_MAX: usize = 32;

/// Splits and merges partitions until one of them has exactly `range`.
pub(super) async fn align(
    cluster: &ClusterClient,
    splitter: &Splitter,
    range: &KeyRange,
) -> Result<Arc<Record>, BackupError> {
    let attempt = || async {
        loop {
            let record = unite(cluster, range).await?;
            let partition = &record.descriptor;

            let mut bounds = [&range.start].into_iter().chain(&range.end);
            let Some(key) = bounds.find(|key| partition.range.can_split_at(key)) else { return Ok(record) };
            splitter.split(partition, key).await?;
        }
    };
    persist(cluster, attempt).await
}

/// Removes the boundaries that divide a unit. The backup may be older than the store's units.
pub(super) async fn reunite_units(cluster: &ClusterClient, parts: &[Part]) -> Result<(), BackupError> {
    for part in parts {
        if let Some(unit) = divided_unit(cluster.storage.store(), &part.range.start) {
            retry(cluster, || persist(cluster, || unite(cluster, &unit))).await?;
        }
    }
    Ok(())
}

/// Merges partitions until one of them has all keys of `range`.
async fn unite(cluster: &ClusterClient, range: &KeyRange) -> Result<Arc<Record>, OperationError> {
    loop {
        let left = locate_once(&cluster.groups, &range.start).await?;
        let Some(end) = left.descriptor.range.end.as_ref().filter(|end| range.contains(end)) else { return Ok(left) };

        // The merge of an earlier attempt may complete between the two reads.
        let right = locate_once(&cluster.groups, end).await?;
        if right.descriptor.range.start == end {
            cancel_conflicts(cluster, &left.descriptor, &right.descriptor).await;
            request_merge(&cluster.catalog, &cluster.groups, &left.descriptor, &right.descriptor).await?;
        }
    }
}

/// A merge that was requested before the restore would block this merge, and can never start if its source is
/// importing. If a cancellation fails, this merge is rejected and is tried again.
async fn cancel_conflicts(cluster: &ClusterClient, left: &Descriptor, right: &Descriptor) {
    let commands = Catalog::cancel_conflicts(&cluster.catalog.view().entries, left, right);

    for command in commands {
        let _ = cluster.catalog.command(&command, cluster.context.call_timeout()).await;
    }
}

/// Waits until the leaders have reported the sizes that their partitions are going to have.
pub(super) async fn wait_for_sizes(cluster: &ClusterClient, parts: &[Part]) {
    let has_sizes = |view: &View| {
        let reported = view.entries.values().map(|entry| entry.usage.map(|usage| usage.bytes));
        reported.eq(parts.iter().map(|part| Some(part.bytes)))
    };
    wait_while_changing(cluster, has_sizes).await;
}

pub(super) async fn wait_for_placement(cluster: &ClusterClient) {
    wait_while_changing(cluster, |view| view.head.as_ref().is_some_and(|head| head.unreviewed.is_none())).await;
}

/// A placement that is not complete only costs additional copies later.
async fn wait_while_changing(cluster: &ClusterClient, is_done: impl Fn(&View) -> bool) {
    let timeout = cluster.context.poll_interval() * QUIET_POLLS;
    let changes_max = CHANGES_MAX * cluster.catalog.view().entries.len();
    if cluster.catalog.view().head.as_ref().is_some_and(|head| head.nodes.len() <= head.replicas) {
        return;
    }

    for _ in 0..changes_max {
        let version = cluster.catalog.view().version;
        let has_changed = |view: &View| (view.version != version).then_some(());

        if is_done(&cluster.catalog.view()) || cluster.catalog.wait_for(timeout, has_changed).await.is_none() {
            return;
        }
    }
}
