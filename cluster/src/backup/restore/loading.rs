//! Completes the imports of all ranges, several at a time.

use super::Restorer;
use super::steps::{describe, is_conflict, locate, raise_generation, step_import};
use super::transfer::Transfer;
use crate::backup::BackupError;
use crate::backup::file::Part;
use crate::backup::job::Tally;
use crate::backup::slots::{CANDIDATES_MAX, Slots};
use crate::codec::encode;
use crate::controller::Message;
use crate::erased::concurrent::join_all;
use crate::partition::{Import, ImportStep, Record};
use crate::problem::Problem;
use futures_util::future::join;
use futures_util::stream::{self, TryStreamExt};
use raftyard_node::errors::Cause;
use raftyard_node::{Member, ReplicaId};

/// Maximum number of transfers and commits for one range. Those that only a learner needs do not count.
const ATTEMPTS_MAX: usize = 10;
/// After this many transfers, a majority is enough even if the other members' nodes work.
const ATTEMPTS_FOR_ALL: usize = 2;

/// The import of one range.
struct Load<'a> {
    restorer: &'a Restorer<'a>,
    part: &'a Part,
    tally: Tally<'a>,
    /// The replicas that have installed and fsynced the data.
    confirmed: Vec<ReplicaId>,
    last_failure: String,
}

pub(super) async fn load_all(restorer: &Restorer<'_>) -> Result<(), BackupError> {
    let slots = &Slots::default();

    let load = |index: usize| async move {
        let part = &restorer.parts[index];
        let mut load =
            Load { restorer, part, tally: restorer.job.tally(), confirmed: Vec::new(), last_failure: String::new() };
        load.run(slots).await?;

        load.tally.complete(part.bytes);
        tracing::info!("restored partition {} of {}", restorer.job.partitions_done(), restorer.parts.len());
        Ok(())
    };
    stream::iter((0..restorer.parts.len()).map(Ok)).try_for_each_concurrent(CANDIDATES_MAX, load).await
}

impl Load<'_> {
    async fn run(&mut self, slots: &Slots) -> Result<(), BackupError> {
        let cluster = self.restorer.cluster;
        let range = &self.part.range;

        // The wait for the first slot is long, so the record is read afterwards.
        let mut first_slot = Some(slots.acquire(&cluster.groups, &range.start).await);
        let mut record = locate(cluster, &range.start).await?;

        let mut attempt = 0;
        while attempt < ATTEMPTS_MAX {
            let Some(import) = record.import() else { return Ok(()) };
            self.restorer.check_claim().await?;

            let receivers = self.receivers(&record);
            if record.may_commit_with(&self.confirmed) && (receivers.is_empty() || attempt >= ATTEMPTS_FOR_ALL) {
                match self.commit(&record, import).await {
                    Err(error) if is_conflict(&error) => self.last_failure = error.to_string(),
                    result => return result,
                }
            } else {
                cluster.context.sleep(cluster.context.poll_interval() * attempt as u32).await;

                // Only the transfer has a sink, so the next range can start while this range commits.
                let nodes = receivers.iter().map(|member| member.node).collect();
                let _slot = slots.acquire_covering(nodes, first_slot.take()).await;
                self.transfer(&record, import, receivers).await?;
            }
            record = describe(cluster, record.group()).await?;

            if attempt == 0 || !self.waits_for_learner(&record) {
                attempt += 1;
            }
        }

        let details = format!("cannot restore the partition {range}: {}", self.last_failure);
        Err(cluster.groups.unavailable_or_failed(Problem::new(Cause::Interrupted, details)).into())
    }

    /// This wait needs no limit, because the scheduler promotes or removes every learner.
    fn waits_for_learner(&self, record: &Record) -> bool {
        record.has_majority_in(&self.confirmed) && !record.may_commit_with(&self.confirmed)
    }

    /// The members that lack the data. Those on dead nodes are included only if the majority needs them.
    fn receivers(&self, record: &Record) -> Vec<Member> {
        let view = self.restorer.cluster.catalog.view();
        let members = record.members.configuration.members().iter().copied();

        let is_alive = |member: &Member| view.alive.contains(&member.node) || !view.is_troubled(member.node);
        let alive: Vec<_> = members.clone().filter(is_alive).map(|member| member.replica).collect();
        let needs_all = !record.may_commit_with(&alive);

        members.filter(|member| !self.confirmed.contains(&member.replica) && (needs_all || is_alive(member))).collect()
    }

    async fn transfer(&mut self, record: &Record, import: Import, receivers: Vec<Member>) -> Result<(), BackupError> {
        let Restorer { cluster, claim, .. } = *self.restorer;
        let mut transfer = Transfer::new(cluster, record, receivers, self.confirmed.clone());

        let lease = transfer.lease();
        let work = async {
            transfer.open(import, claim.round).await;
            self.send_snapshot(&mut transfer).await
        };
        lease.keep_during(work).await?;

        self.confirmed = transfer.confirmed;
        self.last_failure = transfer.last_failure;
        Ok(())
    }

    async fn send_snapshot(&mut self, transfer: &mut Transfer<'_>) -> Result<(), BackupError> {
        let mut cursor = self.part.start();
        let mut chunks = Vec::new();

        while transfer.has_receivers() {
            self.tally.set(self.part.bytes - cursor.remaining_bytes);
            let ((), next) = join(transfer.write(&chunks), self.restorer.source.read(&mut cursor)).await;
            chunks = next?;

            if chunks.is_empty() {
                transfer.finish().await;
                break;
            }
        }
        Ok(())
    }

    async fn commit(&self, record: &Record, import: Import) -> Result<(), BackupError> {
        let cluster = self.restorer.cluster;

        raise_generation(cluster, record.group(), self.restorer.generation).await?;
        step_import(cluster, record.group(), import, ImportStep::Commit(self.confirmed.clone())).await?;

        // A member that receives the commit without the data fails until its repair. A snapshot spares it that.
        let members = &record.members.configuration;
        let nodes: Vec<_> = self.confirmed.iter().filter_map(|replica| members.node_of(*replica)).collect();
        if nodes.len() < members.members().len() {
            let call = encode(&Message::Compact(record.group()));
            let timeout = cluster.context.call_timeout();
            join_all(nodes.into_iter().map(|node| cluster.network.call(timeout, node, call.clone()))).await;
        }
        Ok(())
    }
}
