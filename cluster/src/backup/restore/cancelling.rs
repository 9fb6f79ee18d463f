//! Cancels a restore, and deletes the installed data. As with a restore, a later call takes over.

use super::steps::{amend, announce, current_state, locate, retry, step_import};
use crate::backup::{BackupError, ClusterClient, JobKind, Jobs};
use crate::catalog::{Amendment, Claim, Restore};
use crate::error::Rejection;
use crate::partition::{Import, ImportStep};
use bytes::Bytes;

pub(crate) async fn cancel_restore(cluster: &ClusterClient, jobs: &Jobs) -> Result<(), BackupError> {
    current_state(cluster).await?;

    jobs.cancel(|job| job.kind == JobKind::Restore);
    let Some(claim) = begin(cluster).await? else { return Ok(()) };

    let mut next = Some(Bytes::new());
    while let Some(key) = next {
        next = retry(cluster, || clear_partition(cluster, &key, claim)).await?;
    }

    amend(cluster, Amendment::EndCancelling(claim)).await?;
    if matches!(current_state(cluster).await?, Restore::Cancelling(_)) {
        return Err(lost_claim());
    }

    announce(&cluster.context).await;
    Ok(())
}

/// Claims the cancellation. Returns `None` if there is nothing to delete.
async fn begin(cluster: &ClusterClient) -> Result<Option<Claim>, BackupError> {
    let nonce = cluster.context.environment().nonce();
    let mut state = current_state(cluster).await?;

    while !matches!(state, Restore::Done(_)) {
        let claim = Claim { backup: 0, round: state.next_round(), nonce };
        amend(cluster, Amendment::BeginCancelling(claim)).await?;

        state = current_state(cluster).await?;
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
async fn clear_partition(cluster: &ClusterClient, key: &Bytes, claim: Claim) -> Result<Option<Bytes>, BackupError> {
    let record = locate(cluster, key).await?;
    if current_state(cluster).await? != Restore::Cancelling(claim) {
        return Err(lost_claim());
    }

    // No restore knows this import, so only an abort can end it.
    let fresh = Import { generation: record.descriptor.generation, bytes: 0 };
    for step in [ImportStep::Begin, ImportStep::Abort] {
        step_import(cluster, record.group(), fresh, step).await?;
    }
    Ok(record.descriptor.range.end.clone())
}

fn lost_claim() -> BackupError {
    Rejection::Invalid("another call has taken over the cancellation; wait for that call".to_owned()).into()
}
