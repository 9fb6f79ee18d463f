//! Restores a backup. `docs/internals/backups.md` explains why that is safe.
//!
//! The cluster is split like the backup, because a store can install a snapshot only into the same range. The manifest
//! keeps requests away meanwhile.

mod cancelling;
mod layout;
mod loading;
mod source;
mod space;
mod steps;
mod transfer;

pub(crate) use cancelling::cancel_restore;
pub(super) use source::Archive;

use super::file::{Part, Reader};
use super::{Backup, BackupError, Blocking, Job, OpenInput};
use crate::backup::ClusterClient;
use crate::catalog::{Amendment, Claim, Restore};
use crate::controller::Splitter;
use crate::erased::concurrent::join_all;
use crate::error::Rejection;
use crate::partition::{Import, ImportStep};
use crate::recovery::generation_after;
use bytes::Bytes;
use futures_lite::FutureExt;
use futures_util::future::{BoxFuture, try_join};
use source::Source;
use steps::{amend, announce, current_state, inspect, locate, persist, retry, step_import};

/// Maximum number of partitions that are split or inspected at once. Their steps share the writes to the log.
const PREPARATIONS_MAX: usize = 32;

/// A call that has claimed the restore.
struct Restorer<'a> {
    cluster: &'a ClusterClient,
    splitter: &'a Splitter,
    job: &'a Job,
    source: Source<'a>,
    parts: Vec<Part>,
    claim: Claim,
    /// The restored partitions serve with higher generations than this.
    generation: u64,
}

pub(crate) async fn restore(
    cluster: &ClusterClient,
    splitter: &Splitter,
    job: &Job,
    open: OpenInput,
) -> Result<Backup, BackupError> {
    let reader = async {
        let input = cluster.context.unblock(open).await?;
        Ok(Box::new(Blocking::new(Reader::new(input))) as Box<dyn Archive>)
    };
    restore_archive(cluster, splitter, job, Box::pin(reader)).await
}

pub(super) async fn restore_archive(
    cluster: &ClusterClient,
    splitter: &Splitter,
    job: &Job,
    open: BoxFuture<'_, Result<Box<dyn Archive>, BackupError>>,
) -> Result<Backup, BackupError> {
    let context = &cluster.context;

    let work = async {
        let archive = open.await?;
        let before = current_state(cluster).await?;
        let (backup, contents) = archive.check(&cluster.storage).await?;
        job.set_totals(backup.partitions, backup.bytes);

        let id = contents.restore_id();
        let state = check_cluster(cluster, id, &backup, before).await?;
        let source = Source::new(cluster, &*archive);
        let generation = generation_after(contents.generation, context.environment().timestamp());
        let parts: Vec<Part> = contents.parts.into_values().collect();

        // The stores already have some of the data of a restore that is resumed.
        if state.claim().is_none() {
            space::check_fits(cluster, &source, &parts).await?;
        }

        let claim = Claim { backup: id, round: state.next_round(), nonce: context.environment().nonce() };
        amend(cluster, Amendment::BeginRestore(claim)).await?;

        let restorer = Restorer { cluster, splitter, job, source, parts, claim, generation };
        restorer.watch_claim().or(restorer.run()).await?;
        Ok((backup, claim))
    };
    let (backup, claim) = job.unless_cancelled(work).await?;

    // From here on, only the catalog decides between the end and a cancellation.
    amend(cluster, Amendment::EndRestore(claim)).await?;
    let state = current_state(cluster).await?;
    if state != Restore::Done(claim.backup) {
        return Err(lost_claim(state));
    }

    announce(context).await;
    Ok(backup)
}

/// Checks that the cluster can take the backup, and returns its state. `before` is the state at the start of the call.
async fn check_cluster(
    cluster: &ClusterClient,
    id: u64,
    backup: &Backup,
    before: Restore,
) -> Result<Restore, BackupError> {
    let state = current_state(cluster).await?;

    let needed = backup.application_version;
    let found = cluster.catalog.manifest().map_or(0, |manifest| manifest.versions.application);
    if found < needed {
        let problem = format!(
            "the backup needs application_version {needed}, but the cluster has version {found}; upgrade its nodes"
        );
        return Err(Rejection::Invalid(problem).into());
    }

    match state {
        _ if state.is_cancelled() && state.next_round() > before.next_round() => Err(BackupError::Cancelled),
        Restore::Done(done) if done == id => Err(Rejection::AlreadyRestored.into()),
        Restore::Done(_) => Err(Rejection::NotEmpty.into()),
        Restore::Cancelling(_) => {
            let problem = "the cancellation of a restore has not completed; repeat cancel-restore or cancel_restore";
            Err(Rejection::Invalid(problem.to_owned()).into())
        }
        Restore::Never | Restore::Cancelled(_) => check_empty(cluster).await.map(|()| state),
        Restore::InProgress(_) | Restore::Loading(_) => Ok(state),
    }
}

async fn check_empty(cluster: &ClusterClient) -> Result<(), BackupError> {
    let mut next = Some(Bytes::new());

    while let Some(key) = next {
        let partition = inspect(cluster, &key).await?;
        if partition.has_data {
            return Err(Rejection::NotEmpty.into());
        }
        next = partition.record.descriptor.range.end.clone();
    }
    Ok(())
}

fn lost_claim(state: Restore) -> BackupError {
    let problem = "another call has taken over the restore of this backup; wait for that call";
    if state.is_cancelled() { BackupError::Cancelled } else { Rejection::Invalid(problem.to_owned()).into() }
}

impl Restorer<'_> {
    async fn run(&self) -> Result<(), BackupError> {
        announce(&self.cluster.context).await;

        self.prepare().await?;
        layout::wait_for_placement(self.cluster).await;
        loading::load_all(self).await?;
        layout::reunite_units(self.cluster, &self.parts).await
    }

    /// Gives each range a partition that is importing, unless an earlier call has done so.
    async fn prepare(&self) -> Result<(), BackupError> {
        if self.check_claim().await? == Restore::Loading(self.claim) {
            return Ok(());
        }

        self.begin_imports(&self.parts, PREPARATIONS_MAX).await?;
        self.check_unwritten().await?;

        layout::wait_for_sizes(self.cluster, &self.parts).await;
        amend(self.cluster, Amendment::LoadRestore(self.claim)).await
    }

    /// Starts with the middle range. No partition then has keys on both sides of it, so the splits and merges of the
    /// two sides cannot conflict.
    fn begin_imports<'a>(&'a self, parts: &'a [Part], concurrency: usize) -> BoxFuture<'a, Result<(), BackupError>> {
        let begin = move |part| retry(self.cluster, move || self.begin_import(part));

        Box::pin(async move {
            if concurrency > 1
                && let (left, [middle, right @ ..]) = parts.split_at(parts.len() / 2)
            {
                begin(middle).await?;
                try_join(self.begin_imports(left, concurrency / 2), self.begin_imports(right, concurrency / 2)).await?;
            } else {
                for part in parts {
                    begin(part).await?;
                }
            }
            Ok(())
        })
    }

    async fn begin_import(&self, part: &Part) -> Result<(), BackupError> {
        let record = layout::align(self.cluster, self.splitter, &part.range).await?;
        self.check_claim().await?;

        let import = record.import().unwrap_or(Import { generation: record.descriptor.generation, bytes: part.bytes });
        step_import(self.cluster, record.group(), import, ImportStep::Begin).await
    }

    /// A node accepts writes until it learns of the restore. An importing partition accepts none, and no call installs
    /// data before this check has passed, so the check finds exactly those writes.
    async fn check_unwritten(&self) -> Result<(), BackupError> {
        let cluster = self.cluster;

        for parts in self.parts.chunks(PREPARATIONS_MAX) {
            let keys = parts.iter().map(|part| &part.range.start);
            let inspections = keys.map(|key| retry(cluster, move || persist(cluster, move || inspect(cluster, key))));

            for (part, inspection) in parts.iter().zip(join_all(inspections).await) {
                if inspection?.has_data {
                    return self.give_way(part).await;
                }
            }
        }
        Ok(())
    }

    /// Ends the restore without deleting anything, because a client has written to `written`. This always fails.
    async fn give_way(&self, written: &Part) -> Result<(), BackupError> {
        if !self.cluster.local.has_checked_commands() {
            self.check_claim().await?;
            let problem = "a client has written through a node that had not learned of the restore; upgrade all nodes \
                           and repeat the restore to keep its writes, or cancel the restore to delete them";
            return Err(Rejection::Invalid(problem.to_owned()).into());
        }

        // The written partition comes last. Until then, its data keeps a call that takes over from loading, so a late
        // step of this call cannot end an import that has data.
        let others = self.parts.iter().filter(|part| part.range != written.range);
        for part in others.chain([written]) {
            let record = locate(self.cluster, &part.range.start).await?;
            self.check_claim().await?;

            if let Some(import) = record.import() {
                step_import(self.cluster, record.group(), import, ImportStep::Withdraw).await?;
            }
        }

        amend(self.cluster, Amendment::WithdrawRestore(self.claim)).await?;
        Err(Rejection::NotEmpty.into())
    }

    /// Call this between reading a partition's record and acting on it. A call that takes over after this check raises
    /// the generation before any client writes, so this call cannot overwrite a client's write.
    async fn check_claim(&self) -> Result<Restore, BackupError> {
        let state = current_state(self.cluster).await?;
        if state.claim() == Some(self.claim) { Ok(state) } else { Err(lost_claim(state)) }
    }

    /// Fails when this node stops, or learns of a later claim or a cancellation. Safety does not depend on it.
    async fn watch_claim(&self) -> Result<(), BackupError> {
        let context = &self.cluster.context;

        loop {
            context.sleep(context.poll_interval()).await;
            if let Some(problem) = self.cluster.groups.permanent_failure() {
                return Err(problem.into_failed().into());
            }

            let state = self.cluster.catalog.manifest().map_or(Restore::Never, |manifest| manifest.restore);
            if state.next_round() > self.claim.round + 1 {
                return Err(lost_claim(state));
            }
        }
    }
}
