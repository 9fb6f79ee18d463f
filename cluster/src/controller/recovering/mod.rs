//! Recovers the partitions that have lost their majority, while the other partitions keep serving.
//!
//! The caller's node repeats [rounds](round) until nothing is left to do. It stores no progress, so any node can
//! continue after a failure. `docs/internals/recovery.md` has the argument.

mod participant;
mod partitions;
mod round;

pub(super) use participant::Participant;

use super::client::CatalogClient;
use super::messages::Message;
use crate::catalog::{Command, NodeChange};
use crate::codec::encode;
use crate::erased::concurrent::join_all;
use crate::error::{OperationError, Rejection};
use crate::problem::Problem;
use crate::recovery::PartialRecovery;
use crate::router::{GroupClient, Network};
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use round::Round;
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of poll intervals for which a recovery waits for a replica that may soon have more writes.
const PATIENCE: u32 = 40;

/// Returns what a recovery would do now, and changes nothing.
pub(crate) async fn plan_recovery(
    catalog: &CatalogClient,
    groups: &GroupClient,
    lost: &BTreeSet<NodeId>,
) -> Result<PartialRecovery, OperationError> {
    check_request(catalog, groups.network(), lost).await?;
    let retries = Retries::new(groups);

    loop {
        let assess = async { Round::observe(catalog, groups, lost).await?.assess(retries.is_patient()).await };
        let obstacle = match assess.await {
            Ok(assessment) => {
                let mut plan = PartialRecovery::new(lost);
                plan.add(&assessment);
                return Ok(plan);
            }
            Err(obstacle) => obstacle,
        };

        check_survivors(catalog, lost)?;
        if !retries.pause().await {
            let details = format!("cannot plan the recovery, because {obstacle}; check the status, and try again");
            return Err(catalog.unavailable_or_failed(Problem::new(Cause::NotReady, details)).into());
        }
    }
}

pub(crate) async fn recover_partitions(
    catalog: &CatalogClient,
    groups: &GroupClient,
    lost: &BTreeSet<NodeId>,
) -> Result<PartialRecovery, OperationError> {
    // The ban cannot be undone, so it waits until the rest is known to be possible.
    plan_recovery(catalog, groups, lost).await?;
    catalog.command_and_wait(&Command::Node(NodeChange::Expel(lost.clone()))).await?;
    tracing::warn!(nodes = ?Vec::from_iter(lost.iter().map(|node| node.0)), "a recovery has banned the lost nodes");

    let mut recovery = Recovery {
        catalog,
        groups,
        lost,
        outcome: PartialRecovery::new(lost),
        retries: Retries::new(groups),
        have_leaders_replied: false,
    };

    loop {
        match recovery.run_round().await {
            Ok(true) => return Ok(recovery.outcome),
            Ok(false) => {}
            Err(_) if recovery.retries.pause().await => {}
            Err(obstacle) => {
                let details =
                    format!("the recovery is incomplete, because {obstacle}; check the status, and repeat it");
                return Err(Problem::new(Cause::NotReady, details).into_unknown().into());
            }
        }
    }
}

struct Recovery<'a> {
    catalog: &'a CatalogClient,
    groups: &'a GroupClient,
    lost: &'a BTreeSet<NodeId>,
    outcome: PartialRecovery,
    retries: Retries<'a>,
    /// Whether all partitions have served a read since the last change.
    have_leaders_replied: bool,
}

impl Recovery<'_> {
    /// Returns whether the recovery is complete.
    async fn run_round(&mut self) -> Result<bool, String> {
        let round = Round::begin(self.catalog, self.groups, self.lost).await?;
        let assessment = round.assess(self.retries.is_patient()).await?;

        if assessment.has_work() {
            self.have_leaders_replied = false;
            self.outcome.add(&assessment);
            round.carry_out(&assessment).await?;
            self.retries = Retries::new(self.groups);
            return Ok(false);
        }
        if self.have_leaders_replied {
            return Ok(true);
        }

        // A new leader applies the rest of its log, which may reveal a split or a merge. Another round checks for that.
        partitions::visit_all(self.groups, &assessment).await?;
        self.have_leaders_replied = true;
        Ok(false)
    }
}

/// Limits the time without progress.
struct Retries<'a> {
    groups: &'a GroupClient,
    patient_until: Duration,
}

impl Retries<'_> {
    fn new(groups: &GroupClient) -> Retries<'_> {
        let context = groups.context();
        Retries { groups, patient_until: context.now() + context.poll_interval() * PATIENCE }
    }

    fn is_patient(&self) -> bool {
        self.groups.context().now() < self.patient_until
    }

    /// Returns whether to try again. The pause is random, so that two recoveries stop interrupting each other.
    async fn pause(&self) -> bool {
        let context = self.groups.context();
        let intervals = 1 + context.environment().nonce() % 4;
        context.sleep(context.poll_interval() * intervals as u32).await;

        context.now() < self.patient_until + context.request_timeout() && self.groups.permanent_failure().is_none()
    }
}

async fn check_request(
    catalog: &CatalogClient,
    network: &Network,
    lost: &BTreeSet<NodeId>,
) -> Result<(), OperationError> {
    let reject = |text: &str| Err(Rejection::Invalid(text.to_owned()).into());
    if lost.is_empty() {
        return reject("name the nodes that are permanently lost");
    }

    let ping = async |node: &NodeId| {
        let reply = network.call(catalog.context().call_timeout(), *node, encode(&Message::Ping)).await;
        reply.is_ok().then_some(*node)
    };
    if let Some(node) = join_all(lost.iter().map(ping)).await.into_iter().flatten().next() {
        return reject(&format!("node {node} is running; name only nodes that are permanently lost, and stop them"));
    }

    // Without its majority, the catalog cannot confirm the last head that this node has seen.
    let current = catalog.with_current_view(|_, _| ()).await;
    catalog.view().head.as_ref().map(|head| head.check_expulsion(lost)).transpose()?;
    current?;

    if !catalog.is_established() {
        return Err(Rejection::UpgradeIncomplete.into());
    }
    if catalog.is_restoring() {
        return reject("the cluster has not completed its restore; restore the backup into a new cluster");
    }
    Ok(())
}

/// A silent node may have the newest copy of a range, or the vote that a partition needs.
fn check_survivors(catalog: &CatalogClient, lost: &BTreeSet<NodeId>) -> Result<(), Rejection> {
    let view = catalog.view();
    let mut survivors = view.head.iter().filter(|_| view.is_judged).flat_map(|head| head.survivors(lost));

    match survivors.find(|node| !view.alive.contains(node)) {
        Some(node) => Err(Rejection::Invalid(format!(
            "node {node} does not respond, and a recovery needs all other nodes; start it, or name it as lost too"
        ))),
        None => Ok(()),
    }
}
