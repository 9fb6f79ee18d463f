//! The requests of a restore. Each of them is harmless to repeat.

use crate::backup::{BackupError, ClusterClient};
use crate::catalog::{Amendment, Restore};
use crate::codec::{encode, encode_extended};
use crate::context::NodeContext;
use crate::error::{OperationError, RequestError};
use crate::partition::{Attempt, Command, Import, ImportStep, Query, Record, Reply};
use crate::problem::Problem;
use crate::router::{GroupClient, Payload, unexpected};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftyard_node::entries::LogIndex;
use raftyard_node::errors::Cause;
use raftyard_node::{GroupId, ReadMode};
use std::sync::Arc;

/// A step is taken at most this many times, if splits, merges or failures keep interrupting it.
const ATTEMPTS_MAX: usize = 20;
/// The number of poll intervals in which the nodes learn that the restore has started or ended.
const ANNOUNCEMENT_POLLS: u32 = 2;

pub(super) struct Inspection {
    pub(super) record: Arc<Record>,
    pub(super) has_data: bool,
}

/// Repeats a step that reads a partition's record, if that partition changes meanwhile.
pub(super) async fn retry<T, F: Future<Output = Result<T, BackupError>>>(
    cluster: &ClusterClient,
    step: impl Fn() -> F,
) -> Result<T, BackupError> {
    for _ in 1..ATTEMPTS_MAX {
        match step().await {
            Err(error) if is_conflict(&error) => cluster.context.sleep(cluster.context.poll_interval()).await,
            result => return result,
        }
    }
    step().await
}

pub(super) const fn is_conflict(error: &BackupError) -> bool {
    matches!(error, BackupError::Cluster(OperationError::Rejected(rejection)) if rejection.is_retryable())
}

/// Repeats a request until it has a result. The request may wait for a store that installs or deletes a large
/// partition, so a timeout counts as a failure only while some node does not work.
pub(super) async fn persist<T, F: Future<Output = Result<T, OperationError>>>(
    cluster: &ClusterClient,
    request: impl Fn() -> F,
) -> Result<T, BackupError> {
    let mut failures = 0;

    loop {
        let result = request().await;
        let is_excused = match &result {
            _ if failures == ATTEMPTS_MAX || cluster.groups.permanent_failure().is_some() => return Ok(result?),
            Err(OperationError::InProgress) => cluster.catalog.all_nodes_work(),
            Err(OperationError::Request(error)) if error.may_be_slowness() => cluster.catalog.all_nodes_work(),
            Err(OperationError::Request(RequestError::Unknown(_))) => false,
            _ => return Ok(result?),
        };

        failures += usize::from(!is_excused);
        cluster.context.sleep(cluster.context.poll_interval()).await;
    }
}

/// A cluster that has just been created may not have its manifest yet.
pub(super) async fn current_state(cluster: &ClusterClient) -> Result<Restore, BackupError> {
    retry(cluster, || async { Ok(cluster.catalog.current_manifest().await?.restore) }).await
}

pub(super) async fn amend(cluster: &ClusterClient, amendment: Amendment) -> Result<(), BackupError> {
    persist(cluster, || cluster.catalog.amend(amendment.clone())).await
}

pub(super) async fn announce(context: &NodeContext) {
    context.sleep(context.poll_interval() * ANNOUNCEMENT_POLLS).await;
}

async fn propose(cluster: &ClusterClient, group: GroupId, command: Command) -> Result<(), BackupError> {
    persist(cluster, || cluster.groups.step(group, &command, cluster.context.request_timeout())).await.map(drop)
}

pub(super) async fn describe(cluster: &ClusterClient, group: GroupId) -> Result<Arc<Record>, BackupError> {
    persist(cluster, || cluster.groups.describe(group, cluster.context.request_timeout())).await
}

pub(super) async fn step_import(
    cluster: &ClusterClient,
    group: GroupId,
    import: Import,
    step: ImportStep,
) -> Result<(), BackupError> {
    propose(cluster, group, Command::StepImport(import, step)).await
}

/// Gives an importing partition a higher generation than `floor`. That is the only effect of ending a merge in which
/// the partition takes no part, and the replicas of all releases know this command.
pub(super) async fn raise_generation(cluster: &ClusterClient, group: GroupId, floor: u64) -> Result<(), BackupError> {
    let attempt = Attempt { target: group, index: LogIndex(0), source: group, generation: floor };
    propose(cluster, group, Command::Unfreeze(attempt)).await
}

/// Reads the record of the partition that has `key`. This does not call the store.
pub(super) async fn locate(cluster: &ClusterClient, key: &[u8]) -> Result<Arc<Record>, BackupError> {
    persist(cluster, || locate_once(&cluster.groups, key)).await
}

pub(super) fn locate_once<'a>(
    groups: &'a GroupClient,
    key: &'a [u8],
) -> BoxFuture<'a, Result<Arc<Record>, OperationError>> {
    Box::pin(async move {
        let query = encode(&Query::Describe);
        let mut attempts = groups.attempts(groups.context().request_timeout(), true);

        loop {
            let reply = attempts.send_to_key(key, &|| Payload::Read(ReadMode::Index, query.clone())).await?;
            let Reply::Record(record) = reply else { return Err(unexpected(&reply).into()) };

            groups.routes().learn_record(&record);
            if record.owns(key) {
                return Ok(record);
            }
            attempts.pause(Problem::new(Cause::PartitionChanging, "the partition is being split or merged")).await?;
        }
    })
}

/// Checks whether the partition of `key` has data.
pub(super) fn inspect<'a>(
    cluster: &'a ClusterClient,
    key: &'a Bytes,
) -> BoxFuture<'a, Result<Inspection, OperationError>> {
    Box::pin(async move {
        let query = encode_extended(&Query::Inspect { key: key.clone() }, Some(cluster.context.environment().nonce()));

        let request = || async {
            let mut attempts = cluster.groups.attempts(cluster.context.request_timeout(), true);
            attempts.send_to_key(key, &|| Payload::Read(ReadMode::Index, query.clone())).await
        };
        match cluster.catalog.repeat_while_slow(key, request).await? {
            Reply::Inspected(record, has_data) => {
                cluster.groups.routes().learn_record(&record);
                Ok(Inspection { record, has_data })
            }
            Reply::Rejected(rejection) => Err(rejection.into()),
            other => Err(unexpected(&other).into()),
        }
    })
}
