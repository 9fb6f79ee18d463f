//! Restores a backup. `docs/internals/backups.md` explains why that is safe.
//!
//! The cluster is split like the backup, because a store can install a snapshot only into the same range. The manifest
//! keeps requests away meanwhile.

mod cancelling;
mod layout;
mod loading;
mod source;
mod steps;
mod transfer;

pub(crate) use cancelling::cancel_restore;
pub(super) use source::Archive;

use super::file::{Part, Reader};
use super::{Backup, BackupError, Blocking, Job, OpenInput};
use crate::catalog::{Amendment, Claim, Restore};
use crate::controller::{CatalogClient, Splitter};
use crate::error::Rejection;
use crate::partition::{Import, ImportStep};
use crate::recovery::generation_after;
use bytes::Bytes;
use futures_lite::FutureExt;
use futures_util::future::BoxFuture;
use source::Source;
use steps::{amend, announce, current_state, inspect, locate, persist, retry, step_import};

/// A call that has claimed the restore.
struct Restorer<'a> {
    catalog: &'a CatalogClient,
    splitter: &'a Splitter,
    job: &'a Job,
    source: Source<'a>,
    parts: Vec<Part>,
    claim: Claim,
    /// The restored partitions serve with higher generations than this.
    generation: u64,
}

pub(crate) async fn restore(
    catalog: &CatalogClient,
    splitter: &Splitter,
    job: &Job,
    open: OpenInput,
) -> Result<Backup, BackupError> {
    let reader = async {
        let input = catalog.router().unblock(move |_| open()).await?;
        Ok(Box::new(Blocking::new(Reader::new(input))) as Box<dyn Archive>)
    };
    restore_archive(catalog, splitter, job, Box::pin(reader)).await
}

pub(super) async fn restore_archive(
    catalog: &CatalogClient,
    splitter: &Splitter,
    job: &Job,
    open: BoxFuture<'_, Result<Box<dyn Archive>, BackupError>>,
) -> Result<Backup, BackupError> {
    let router = catalog.router();

    let work = async {
        let archive = open.await?;
        let before = current_state(catalog).await?;
        let (backup, contents) = archive.check(router).await?;
        job.set_totals(backup.partitions, backup.bytes);

        let id = contents.restore_id();
        let state = check_cluster(catalog, id, &backup, before).await?;
        let claim = Claim { backup: id, round: state.next_round(), nonce: router.environment().nonce() };
        amend(catalog, Amendment::BeginRestore(claim)).await?;

        let source = Source::new(catalog, &*archive);
        let generation = generation_after(contents.generation, router.environment().timestamp());
        let parts = contents.parts.into_values().collect();
        let restorer = Restorer { catalog, splitter, job, source, parts, claim, generation };
        restorer.watch_claim().or(restorer.run()).await?;
        Ok((backup, claim))
    };
    let (backup, claim) = job.unless_cancelled(work).await?;

    // From here on, only the catalog decides between the end and a cancellation.
    amend(catalog, Amendment::EndRestore(claim)).await?;
    let state = current_state(catalog).await?;
    if state != Restore::Done(claim.backup) {
        return Err(lost_claim(state));
    }

    announce(router).await;
    Ok(backup)
}

/// Checks that the cluster can take the backup, and returns its state. `before` is the state at the start of the call.
async fn check_cluster(
    catalog: &CatalogClient,
    id: u64,
    backup: &Backup,
    before: Restore,
) -> Result<Restore, BackupError> {
    let state = current_state(catalog).await?;

    let needed = backup.application_version;
    let found = catalog.router().local().manifest().map_or(0, |manifest| manifest.versions.application);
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
        Restore::Never | Restore::Cancelled(_) => check_empty(catalog).await.map(|()| state),
        Restore::InProgress(_) | Restore::Loading(_) => Ok(state),
    }
}

async fn check_empty(catalog: &CatalogClient) -> Result<(), BackupError> {
    let mut next = Some(Bytes::new());

    while let Some(key) = next {
        let partition = inspect(catalog, &key).await?;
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
        announce(self.catalog.router()).await;

        self.prepare().await?;
        layout::wait_for_placement(self.catalog).await;
        loading::load_all(self).await?;
        layout::reunite_units(self.catalog, &self.parts).await
    }

    /// Gives each range a partition that is importing, unless an earlier call has done so.
    async fn prepare(&self) -> Result<(), BackupError> {
        if self.check_claim().await? == Restore::Loading(self.claim) {
            return Ok(());
        }

        for part in &self.parts {
            retry(self.catalog, || self.begin_import(part)).await?;
        }
        self.check_unwritten().await?;

        layout::wait_for_sizes(self.catalog, &self.parts).await;
        amend(self.catalog, Amendment::LoadRestore(self.claim)).await
    }

    async fn begin_import(&self, part: &Part) -> Result<(), BackupError> {
        let record = layout::align(self.catalog, self.splitter, &part.range).await?;
        self.check_claim().await?;

        let import = record.import().unwrap_or(Import { generation: record.descriptor.generation, bytes: part.bytes });
        step_import(self.catalog, record.group(), import, ImportStep::Begin).await
    }

    /// A node accepts writes until it learns of the restore. An importing partition accepts none, and no call installs
    /// data before this check has passed, so the check finds exactly those writes.
    async fn check_unwritten(&self) -> Result<(), BackupError> {
        for part in &self.parts {
            let inspection = || persist(self.catalog, || inspect(self.catalog, &part.range.start));
            if retry(self.catalog, inspection).await?.has_data {
                return self.give_way(part).await;
            }
        }
        Ok(())
    }

    /// Ends the restore without deleting anything, because a client has written to `written`. This always fails.
    async fn give_way(&self, written: &Part) -> Result<(), BackupError> {
        if !self.catalog.router().local().has_checked_commands() {
            self.check_claim().await?;
            let problem = "a client has written through a node that had not learned of the restore; upgrade all nodes \
                           and repeat the restore to keep its writes, or cancel the restore to delete them";
            return Err(Rejection::Invalid(problem.to_owned()).into());
        }

        // The written partition comes last. Until then, its data keeps a call that takes over from loading, so a late
        // step of this call cannot end an import that has data.
        let others = self.parts.iter().filter(|part| part.range != written.range);
        for part in others.chain([written]) {
            let record = locate(self.catalog, &part.range.start).await?;
            self.check_claim().await?;

            if let Some(import) = record.import() {
                step_import(self.catalog, record.group(), import, ImportStep::Withdraw).await?;
            }
        }

        amend(self.catalog, Amendment::WithdrawRestore(self.claim)).await?;
        Err(Rejection::NotEmpty.into())
    }

    /// Call this between reading a partition's record and acting on it. A call that takes over after this check raises
    /// the generation before any client writes, so this call cannot overwrite a client's write.
    async fn check_claim(&self) -> Result<Restore, BackupError> {
        let state = current_state(self.catalog).await?;
        if state.claim() == Some(self.claim) { Ok(state) } else { Err(lost_claim(state)) }
    }

    /// Fails when this node stops, or learns of a later claim or a cancellation. Safety does not depend on it.
    async fn watch_claim(&self) -> Result<(), BackupError> {
        let router = self.catalog.router();

        loop {
            router.sleep(router.poll_interval()).await;
            if let Some(problem) = router.permanent_failure() {
                return Err(problem.into_failed().into());
            }

            let state = router.local().manifest().map_or(Restore::Never, |manifest| manifest.restore);
            if state.next_round() > self.claim.round + 1 {
                return Err(lost_claim(state));
            }
        }
    }
}
