//! Restores a backup while a node may run version 0.1.4. That version receives a snapshot only through the log, and
//! keeps the chunks in memory until the last command installs them.

use super::steps::{ATTEMPTS_MAX, describe, inspect, is_conflict, propose, retry};
use super::{Restorer, layout};
use crate::backup::BackupError;
use crate::backup::file::Part;
use crate::controller::CatalogClient;
use crate::error::{OperationError, Rejection};
use crate::partition::Command;
use crate::range::Descriptor;
use bytes::Bytes;

pub(super) async fn stage_all(restorer: &Restorer<'_>) -> Result<(), BackupError> {
    let Restorer { catalog, splitter, .. } = *restorer;

    // Splitting first lets the placement spread the partitions while they are still empty.
    for part in &restorer.parts {
        retry(catalog, || layout::align(catalog, splitter, &part.range)).await?;
    }

    for part in &restorer.parts {
        let mut expects_empty = restorer.is_first_call;
        let mut attempts = 1;

        while let Err(error) = stage(restorer, part, &mut expects_empty).await {
            if attempts == ATTEMPTS_MAX || !is_conflict(&error) {
                return Err(error);
            }
            attempts += 1;
            catalog.router().sleep(catalog.router().poll_interval()).await;
        }
        restorer.job.tally().complete(part.bytes);
    }
    Ok(())
}

async fn stage(restorer: &Restorer<'_>, part: &Part, expects_empty: &mut bool) -> Result<(), BackupError> {
    let catalog = restorer.catalog;
    let record = layout::align(catalog, restorer.splitter, &part.range).await?;
    let Descriptor { group, generation, .. } = record.descriptor;
    restorer.check_claim().await?;

    let attempt = catalog.router().environment().nonce();
    let mut cursor = part.start();
    let mut number = 0;
    while cursor.remaining_bytes > 0 {
        for chunk in restorer.source.read(&mut cursor).await? {
            propose(catalog, group, Command::Stage { generation, attempt, number, chunk }).await?;
            number += 1;
        }
    }

    restorer.check_unwritten(&part.range, expects_empty).await?;
    match propose(catalog, group, Command::Import { generation, attempt, chunks: number }).await {
        Err(error)
            if is_conflict(&error) && number > 0 && was_imported(catalog, &record.descriptor, attempt).await? =>
        {
            Ok(())
        }
        result => result.map(drop),
    }
}

/// Whether a repeated `Import` was rejected because its first proposal has succeeded.
async fn was_imported(catalog: &CatalogClient, before: &Descriptor, attempt: u64) -> Result<bool, BackupError> {
    let generation = before.generation + 1;
    let expected = Descriptor { generation, ..before.clone() };

    let found = inspect(catalog, &before.range.start).await?;
    if !found.has_data || found.record.descriptor != expected {
        return Ok(false);
    }

    // An aborted merge raises the generation too, but keeps the chunks, so the partition then accepts a second chunk.
    match propose(catalog, before.group, Command::Stage { generation, attempt, number: 1, chunk: Bytes::new() }).await {
        Err(BackupError::Cluster(OperationError::Rejected(Rejection::Stale(_)))) => {
            Ok(describe(catalog, before.group).await?.descriptor == expected)
        }
        result => result.map(|_| false),
    }
}
