//! Cancels a restore, and deletes the installed data. As with a restore, a later call takes over.

use super::steps::{amend, announce, current_state, locate, retry, step_import};
use crate::backup::{BackupError, JobKind, Jobs};
use crate::catalog::{Amendment, Claim, Restore};
use crate::controller::CatalogClient;
use crate::error::Rejection;
use crate::partition::{Import, ImportStep};
use bytes::Bytes;

pub(crate) async fn cancel_restore(catalog: &CatalogClient, jobs: &Jobs) -> Result<(), BackupError> {
    current_state(catalog).await?;

    jobs.cancel(|job| job.kind == JobKind::Restore);
    let Some(claim) = begin(catalog).await? else { return Ok(()) };

    let mut next = Some(Bytes::new());
    while let Some(key) = next {
        next = retry(catalog, || clear_partition(catalog, &key, claim)).await?;
    }

    amend(catalog, Amendment::EndCancelling(claim)).await?;
    if matches!(current_state(catalog).await?, Restore::Cancelling(_)) {
        return Err(lost_claim());
    }

    announce(catalog.router()).await;
    Ok(())
}

/// Claims the cancellation. Returns `None` if there is nothing to delete.
async fn begin(catalog: &CatalogClient) -> Result<Option<Claim>, BackupError> {
    let nonce = catalog.router().environment().nonce();
    let mut state = current_state(catalog).await?;

    while !matches!(state, Restore::Done(_)) {
        let claim = Claim { backup: 0, round: state.next_round(), nonce };
        amend(catalog, Amendment::BeginCancelling(claim)).await?;

        state = current_state(catalog).await?;
        match state {
            Restore::Cancelling(current) if current == claim => return Ok(Some(claim)),
            Restore::Cancelling(_) => return Err(lost_claim()),
            Restore::Cancelled(_) => return Ok(None),
            _ => {}
        }
    }
    Err(Rejection::AlreadyRestored.into())
}

/// Deletes the data of the partition that has `key`, and returns the end of that partition.
async fn clear_partition(catalog: &CatalogClient, key: &Bytes, claim: Claim) -> Result<Option<Bytes>, BackupError> {
    let record = locate(catalog, key).await?;
    if current_state(catalog).await? != Restore::Cancelling(claim) {
        return Err(lost_claim());
    }

    // No restore knows this import, so only an abort can end it.
    let fresh = Import { generation: record.descriptor.generation, bytes: 0 };
    for step in [ImportStep::Begin, ImportStep::Abort] {
        step_import(catalog, record.group(), fresh, step).await?;
    }
    Ok(record.descriptor.range.end.clone())
}

fn lost_claim() -> BackupError {
    Rejection::Invalid("another call has taken over the cancellation; wait for that call".to_owned()).into()
}
