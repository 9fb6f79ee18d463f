//! Restores a backup through the logs of the partitions, so that it works with any placement and survives any failure.
//!
//! The cluster is split like the backup, because a store can install a snapshot only into the same range. Each snapshot then travels in
//! chunks, which the replicas stage until the last command installs them. The manifest keeps requests away meanwhile.

use super::file::Reader;
use super::{Backup, BackupError, Blocking};
use crate::catalog::{Amendment, Claim, Manifest, Restore};
use crate::codec::encode;
use crate::controller::{CatalogClient, Splitter, request_merge};
use crate::error::{OperationError, Rejection};
use crate::partition::{Command, Query, Reply};
use crate::range::{Descriptor, KeyRange};
use crate::router::{Payload, Router, unexpected};
use crate::units::divided_unit;
use bytes::Bytes;
use raftyard_node::ReadMode;
use std::io::{Read, Seek};
use std::sync::atomic::{AtomicBool, Ordering};

/// A range is imported at most this many times, if splits, merges or failures keep interrupting it.
const ATTEMPTS_MAX: usize = 20;
/// The number of poll intervals in which the nodes learn that the restore has started or ended.
const ANNOUNCEMENT_POLLS: u32 = 2;

pub(crate) async fn restore<R: Read + Seek + Send + 'static>(
    catalog: &CatalogClient,
    splitter: &Splitter,
    open: impl FnOnce() -> std::io::Result<R> + Send + 'static,
) -> Result<Backup, BackupError> {
    let router = catalog.router();
    let mut reader = router.unblock(move |_| Ok(Reader::open(open()?))).await??;
    let (id, backup, ranges) = (reader.id, reader.backup.clone(), std::mem::take(&mut reader.ranges));
    // A cluster that has just been created may not have its manifest yet.
    let manifest = retry(router, || async { Ok(catalog.current_manifest().await?) }).await?;
    let claim = begin(catalog, &manifest, id, &backup).await?;
    // The nodes stop serving when they learn of the restore.
    router.sleep(router.poll_interval() * ANNOUNCEMENT_POLLS).await;
    // Splitting first lets the placement spread the partitions while they are still empty.
    for (range, _) in &ranges {
        retry(router, || align(catalog, splitter, range)).await?;
    }
    let reader = Blocking::new(reader);
    for (done, (range, offset)) in ranges.iter().enumerate() {
        let expects_empty = AtomicBool::new(claim.round == 0);
        retry(router, || import(catalog, splitter, claim, &reader, (range, *offset), &expects_empty)).await?;
        tracing::info!("restored partition {} of {}", done + 1, ranges.len());
    }

    // The backup may be older than the store's units.
    for (range, _) in &ranges {
        if let Some(unit) = divided_unit(router.local().store(), &range.start) {
            retry(router, || reunite(catalog, &unit)).await?;
        }
    }

    catalog.amend(Amendment::EndRestore(claim)).await?;
    expect_state(catalog, Restore::Done(id)).await?;
    router.sleep(router.poll_interval() * ANNOUNCEMENT_POLLS).await;
    Ok(backup)
}

/// Checks that the cluster can take the backup, and marks it as restoring.
async fn begin(
    catalog: &CatalogClient,
    manifest: &Manifest,
    id: u64,
    backup: &Backup,
) -> Result<Claim, OperationError> {
    if manifest.versions.application < backup.application_version {
        let (needed, found) = (backup.application_version, manifest.versions.application);
        let problem = format!(
            "the backup needs application_version {needed}, but the cluster has version {found}; upgrade its nodes"
        );
        return Err(Rejection::Invalid(problem).into());
    }
    if manifest.restore == Restore::Done(id) {
        return Err(Rejection::AlreadyRestored.into());
    }
    let mut next = Some(Bytes::new()).filter(|_| manifest.restore == Restore::Never);
    while let Some(key) = next {
        let (partition, has_data) = inspect(catalog.router(), &key).await?;
        next = if has_data { return Err(Rejection::NotEmpty.into()) } else { partition.range.end };
    }
    let round = if let Restore::InProgress(known) = manifest.restore { known.round + 1 } else { 0 };
    let claim = Claim { backup: id, round, nonce: catalog.router().environment().nonce() };
    catalog.amend(Amendment::BeginRestore(claim)).await?;
    Ok(claim)
}

async fn expect_state(catalog: &CatalogClient, expected: Restore) -> Result<(), OperationError> {
    let problem =
        || Rejection::Invalid("another call has taken over the restore of this backup; wait for that call".to_owned());
    if catalog.current_manifest().await?.restore == expected { Ok(()) } else { Err(problem().into()) }
}

/// Repeats a step, which is harmless, after the errors that a changing cluster causes.
async fn retry<T, F: Future<Output = Result<T, BackupError>>>(
    router: &Router,
    step: impl Fn() -> F,
) -> Result<T, BackupError> {
    for _ in 1..ATTEMPTS_MAX {
        match step().await {
            Err(BackupError::Cluster(OperationError::Rejected(rejection))) if rejection.is_retryable() => {}
            Err(BackupError::Cluster(
                OperationError::InProgress | OperationError::Request(crate::error::RequestError::Unknown(_)),
            )) => {}
            result => return result,
        }
        router.sleep(router.poll_interval()).await;
    }
    step().await
}

/// Splits and merges partitions until one of them has exactly `range`.
async fn align(catalog: &CatalogClient, splitter: &Splitter, range: &KeyRange) -> Result<Descriptor, BackupError> {
    loop {
        let partition = inspect(catalog.router(), &range.start).await?.0;
        let too_early = partition.range.end.as_ref().filter(|end| range.contains(end));
        if partition.range == *range {
            return Ok(partition);
        } else if partition.range.start != range.start {
            splitter.split(&partition, &range.start).await?;
        } else if let Some(end) = too_early {
            request_merge(catalog, &partition, &inspect(catalog.router(), end).await?.0).await?;
        } else if let Some(end) = &range.end {
            splitter.split(&partition, end).await?;
        }
    }
}

/// Merges partitions until one of them has all keys of `unit`.
async fn reunite(catalog: &CatalogClient, unit: &KeyRange) -> Result<(), BackupError> {
    loop {
        let (left, _) = inspect(catalog.router(), &unit.start).await?;
        let Some(boundary) = left.range.end.as_ref().filter(|end| unit.contains(end)) else { return Ok(()) };

        let (right, _) = inspect(catalog.router(), boundary).await?;
        request_merge(catalog, &left, &right).await?;
    }
}

/// `expects_empty` is true until an import of this range may have been applied.
async fn import<R: Read + Seek + Send + 'static>(
    catalog: &CatalogClient,
    splitter: &Splitter,
    claim: Claim,
    reader: &Blocking<Reader<R>>,
    (range, offset): (&KeyRange, u64),
    expects_empty: &AtomicBool,
) -> Result<(), BackupError> {
    let router = catalog.router();
    let Descriptor { group, generation, .. } = align(catalog, splitter, range).await?;
    // A call that takes over after this check imports the range again before any client writes. That raises the generation, so this
    // call cannot overwrite a client's write.
    expect_state(catalog, Restore::InProgress(claim)).await?;
    let (attempt, mut number) = (router.environment().nonce(), 0);
    reader.run(router, move |reader| Ok(reader.seek(offset)?)).await?;
    while let Some(mut rest) = reader.run(router, Reader::read_chunk).await? {
        while !rest.is_empty() {
            let chunk = rest.split_to(rest.len().min(catalog.message_bytes()));
            router
                .step(group, &Command::Stage { generation, attempt, number, chunk }, router.request_timeout())
                .await?;
            number += 1;
        }
    }
    if expects_empty.load(Ordering::Relaxed) && inspect(router, &range.start).await?.1 {
        let problem = format!(
            "a client has written to {range} through a node that had not learned of the restore; stop the clients, and call restore \
             again to discard their writes"
        );
        return Err(OperationError::from(Rejection::Invalid(problem)).into());
    }
    expects_empty.store(false, Ordering::Relaxed);
    router.step(group, &Command::Import { generation, attempt, chunks: number }, router.request_timeout()).await?;
    Ok(())
}

/// Returns the partition that has `key`, and whether it has data.
async fn inspect(router: &Router, key: &Bytes) -> Result<(Descriptor, bool), OperationError> {
    let (query, mut attempts) =
        (encode(&Query::Inspect { key: key.clone() }), router.attempts(router.request_timeout(), true));
    match attempts.send_to_key(key, || Payload::Read(ReadMode::Index, query.clone())).await? {
        Reply::Inspected(record, has_data) => {
            router.local().routes().learn_record(&record);
            Ok((record.descriptor.clone(), has_data))
        }
        Reply::Rejected(rejection) => Err(rejection.into()),
        other => Err(unexpected(&other).into()),
    }
}
