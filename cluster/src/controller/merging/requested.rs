//! Asks the catalog for a merge, and waits for its outcome.

use crate::catalog::Command;
use crate::controller::client::CatalogClient;
use crate::controller::view::View;
use crate::error::{OperationError, Rejection};
use crate::problem::Problem;
use crate::range::Descriptor;
use crate::router::GroupClient;
use raftyard_node::errors::Cause;

pub(crate) async fn request_merge(
    catalog: &CatalogClient,
    groups: &GroupClient,
    left: &Descriptor,
    right: &Descriptor,
) -> Result<Descriptor, OperationError> {
    let timeout = catalog.context().request_timeout();
    groups.check_merge(left, right)?;

    // The catalog learns of a split a moment after its caller does.
    let is_listed = |view: &View, descriptor: &Descriptor| {
        let entry = view.entries.get(descriptor.group);
        entry.is_some_and(|entry| entry.descriptor.generation >= descriptor.generation)
            || view.entries.supersedes(descriptor)
    };
    let listed =
        catalog.wait_for(timeout, |view| (is_listed(view, left) && is_listed(view, right)).then_some(())).await;
    let problem = || Problem::new(Cause::PartitionChanging, "the catalog does not list both partitions");
    listed.ok_or_else(|| catalog.unavailable_or_failed(problem()))?;

    let version = catalog.checked_command(&Command::Merge(left.clone(), right.clone())).await?;
    let outcome = |view: &View| merge_outcome(view, left, right, version);
    catalog.wait_for(timeout, outcome).await.unwrap_or(Err(OperationError::InProgress))
}

/// The result of a merge that the catalog has accepted at `version`, or `None` if the view does not show it yet.
pub(crate) fn merge_outcome(
    view: &View,
    left: &Descriptor,
    right: &Descriptor,
    version: u64,
) -> Option<Result<Descriptor, OperationError>> {
    // A partial poll may lack the request, if the target's entry has changed again since.
    let is_partial = view.head.as_ref().is_some_and(|head| head.version > view.version);
    let target = view.entries.get(left.group);
    if view.version < version || is_partial || target.is_some_and(|target| target.absorbs == Some(right.group)) {
        return None;
    }

    let merged = left.merge(right);
    match (view.entries.get(right.group), target.map(|target| &target.descriptor)) {
        (None, None) => Some(Ok(merged)),
        (None, Some(target)) if *target == merged || target.generation > merged.generation => Some(Ok(target.clone())),
        (Some(source), Some(target)) if (&target.range, &source.descriptor.range) == (&left.range, &right.range) => {
            let details =
                "the cluster has given up the merge, although its last attempt may still complete; check the status";
            view.entries.is_complete().then(|| Err(Problem::new(Cause::TimedOut, details).into_unknown().into()))
        }
        // A split has cancelled the merge, unless the partition that took the source's keys is not listed yet.
        _ => view.entries.is_complete().then(|| Err(Rejection::Conflict(right.group).into())),
    }
}
