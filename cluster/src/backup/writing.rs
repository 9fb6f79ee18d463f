//! Divides the keys that a backup lacks among concurrent copies.

use super::copying::Copier;
use super::file::{Contents, Header, Reader, Writer};
use super::moment::Moment;
use super::slots::CANDIDATES_MAX;
use super::{Backup, BackupError, Blocking, ClusterClient, Consistency, Input, Job, Output};
use crate::local::Storage;
use crate::range::{Descriptor, Direction, KeyRange};
use crate::router::GroupClient;
use futures_util::stream::{self, TryStreamExt};

/// Writes a new backup.
pub(crate) async fn write(cluster: &ClusterClient, job: &Job, output: Output) -> Result<Backup, BackupError> {
    job.unless_cancelled(async { complete(cluster, job, new_contents(&cluster.groups).await?, output).await }).await
}

pub(super) async fn new_contents(groups: &GroupClient) -> Result<Contents, BackupError> {
    let identity = Some(groups.established_manifest().await?.identity);
    Ok(Contents::new(Header { id: groups.context().environment().nonce(), identity, is_interleaved: true }))
}

/// Returns the intact snapshots in the output of an earlier call. That output may be empty, and may end anywhere.
pub(super) async fn salvage(
    groups: &GroupClient,
    storage: &Storage,
    earlier: impl Input,
) -> Result<Contents, BackupError> {
    let new = new_contents(groups).await?;
    let (result, found) = Blocking::new(Reader::new(Box::new(earlier) as Box<dyn Input>)).scan(storage).await;

    match result {
        Err(error @ BackupError::File(_)) => Err(error),
        _ => choose_contents(found, new),
    }
}

/// Decides whether a backup continues with the snapshots that an earlier call has written.
pub(super) fn choose_contents(found: Contents, new: Contents) -> Result<Contents, BackupError> {
    // Without an identity, nothing shows that the snapshots are from this cluster.
    if found.parts.is_empty() || found.header.identity.is_none() {
        Ok(new)
    } else if found.header.identity == new.header.identity {
        Ok(found)
    } else {
        Err(BackupError::Invalid("its partial file is from another cluster".to_owned()))
    }
}

/// Appends the snapshots that `contents` lacks, and the trailer.
pub(super) async fn complete(
    cluster: &ClusterClient,
    job: &Job,
    contents: Contents,
    output: Output,
) -> Result<Backup, BackupError> {
    let bytes = cluster.catalog.view().entries.values().filter_map(|entry| entry.usage).map(|usage| usage.bytes).sum();
    job.set_totals(cluster.catalog.view().entries.len(), bytes);
    for part in contents.parts.values() {
        job.tally().complete(part.bytes);
    }

    let is_resumed = !contents.parts.is_empty();
    let is_interleaved = contents.header.is_interleaved;
    let gaps = contents.gaps();

    let writer = Blocking::new(Writer::new(output, contents));
    let moment = Moment::new(cluster);
    let copier = Copier::new(cluster, job, &writer, &moment);

    let copy = async {
        let captured = if is_resumed { Err(Consistency::Resumed) } else { moment.capture().await };

        // A file of version 1 lacks only its last keys, which are then copied from left to right.
        let follows_routes = captured.is_err() && is_interleaved;
        let mut gaps = captured.inspect_err(|reason| moment.give_up(*reason)).unwrap_or(gaps);
        gaps.reverse();

        let next = || if follows_routes { take_range(&cluster.groups, &mut gaps) } else { gaps.pop() };
        let ranges = stream::iter(std::iter::from_fn(next).map(Ok));
        ranges.try_for_each_concurrent(CANDIDATES_MAX, |range| copier.copy_range(range)).await
    };
    moment.keep_during(copy).await?;

    // A version that was raised during the backup may have changed the data. The catalog need not be available, though.
    let version = cluster.catalog.manifest().map_or(0, |manifest| manifest.versions.application);
    let generation = highest_generation(&cluster.groups);
    let consistency = moment.consistency();
    let backup = writer.run(&cluster.context, move |writer| writer.finish(version, generation, consistency)).await?;

    if !backup.is_from_one_moment() {
        tracing::warn!("the backup is {consistency}");
    }
    if !backup.is_checked() {
        let unchecked = backup.partitions - backup.checked_partitions;
        tracing::warn!(unchecked, "some partitions of the backup were not checked against a second replica");
    }
    Ok(backup)
}

/// The backup has just used the routes of all keys, so they are recent even without the catalog.
fn highest_generation(groups: &GroupClient) -> u64 {
    let routes = groups.routes();
    let next = |partition: &&Descriptor| routes.descriptor_of(partition.range.end.as_ref()?);

    std::iter::successors(routes.descriptor_of(&[]), next).map(|partition| partition.generation).max().unwrap_or(0)
}

/// Takes the keys of one partition from the last gap. An outdated route only costs concurrency, or adds a boundary.
pub(super) fn take_range(groups: &GroupClient, gaps: &mut Vec<KeyRange>) -> Option<KeyRange> {
    let gap = gaps.pop()?;
    let end = groups.routes().descriptor_of(&gap.start).and_then(|partition| partition.range.end.clone());
    let Some(rest) = end.and_then(|end| gap.after_boundary(end, Direction::Forward)) else { return Some(gap) };

    let range = KeyRange::new(gap.start, rest.start.clone());
    gaps.push(rest);
    Some(range)
}
