//! Runs the comparisons of the partitions that this node leads, and publishes their results.

use super::Auditor;
use super::calls::inspect;
use super::capture::{Capture, catch_up};
use super::comparison::{Comparison, Finding, Reading};
use super::verification::Verification;
use crate::codec::encode;
use crate::controller::client::CatalogClient;
use crate::erased::OrderBy;
use crate::erased::concurrent;
use crate::erased::concurrent::join_all;
use crate::error::{OperationError, Rejection, RequestError};
use crate::local::Digest;
use crate::partition::{Command, Content, Reply};
use crate::quarantine::Ruling;
use crate::range::{Descriptor, KeyRange};
use crate::router::{GroupClient, Network, Payload, unexpected};
use futures_util::future::BoxFuture;
use futures_util::future::join;
use raftyard_node::status::RoleName;
use raftyard_node::{GroupId, Member, NodeId};
use std::time::Duration;

/// Maximum number of comparisons that a node runs at a time for moves and repairs.
const COMPARISONS_MAX: usize = 8;
/// The number of poll intervals for which the first of those comparisons waits for a replica to catch up.
const PATIENCE: u32 = 8;

fn summarise(comparison: &Comparison) -> Verification {
    let mut verification = Verification { differing: Vec::new(), unverified: Vec::new() };

    for (reading, finding) in comparison.findings() {
        match finding {
            Finding::Quarantined(_) => verification.differing.push(reading.member.node),
            Finding::Agrees if reading.checksum().is_some() => {}
            Finding::Agrees | Finding::Unknown => verification.unverified.push(reading.member.node),
        }
    }
    verification
}

/// How long a comparison waits for a replica.
#[derive(Clone, Copy)]
enum Limit {
    /// A caller waits, so the replica has this much time to catch up, and for each step.
    Fixed(Duration),
    /// The replica's times to catch up and to make progress double with each of these earlier attempts.
    AfterAttempts(u32),
}

impl Auditor {
    /// Compares a partition now. Returns `None` if this node does not lead it, or cannot commit the result.
    pub(in crate::controller) async fn verify(
        &self,
        catalog: &CatalogClient,
        group: GroupId,
        timeout: Duration,
    ) -> Option<Verification> {
        self.verify_within(Some(catalog), group, Limit::Fixed(timeout)).await
    }

    /// Like `verify`, but a replica that lags delays the result only briefly, unless there were earlier attempts.
    pub(super) async fn verify_in_background(
        &self,
        catalog: Option<&CatalogClient>,
        group: GroupId,
        attempts: u32,
    ) -> Option<Verification> {
        self.verify_within(catalog, group, Limit::AfterAttempts(attempts)).await
    }

    async fn verify_within(
        &self,
        catalog: Option<&CatalogClient>,
        group: GroupId,
        limit: Limit,
    ) -> Option<Verification> {
        let comparison = self.compare(catalog, group, limit).await?;

        // In a tie, earlier releases have listed only the followers, and a program may act on the first node.
        let mut verification = summarise(&comparison);
        verification.differing.order_by_key(|node| *node == self.context.node_id());

        self.note_comparison(group, Some(comparison));
        Some(verification)
    }

    /// Runs the requested comparisons. A comparison can take minutes, so the partition's visit must not wait for it.
    pub(in crate::controller) async fn run_comparisons(&self, catalog: Option<&CatalogClient>) {
        join(self.run_queue(catalog), self.run_inquiries(catalog)).await;
    }

    async fn run_queue(&self, catalog: Option<&CatalogClient>) {
        let run = |(group, attempts)| async move {
            let comparison = self.compare(catalog, group, Limit::AfterAttempts(attempts)).await;
            self.state().comparing.remove(&group);
            self.note_comparison(group, comparison);
        };

        concurrent::for_each(self.queue.1.stream(), COMPARISONS_MAX, run).await;
    }

    /// Returns whether a recent comparison meets a requirement. Otherwise, it requests another comparison.
    pub(super) fn require_comparison(&self, group: GroupId, is_enough: impl FnOnce(&Comparison) -> bool) -> bool {
        let now = self.context.now();
        let import = self.local.hosted(group).and_then(|hosted| hosted.record.import());
        let is_usable = |comparison: &Comparison| comparison.import == import && is_enough(comparison);
        let is_met = self.with_case(group, |case| case.recent_comparison(now).is_some_and(is_usable));

        if !is_met {
            self.request_comparison(group);
        }
        is_met
    }

    pub(super) fn request_comparison(&self, group: GroupId) {
        let now = self.context.now();
        let Some(attempts) = self.with_case(group, |case| case.next_attempt(now)) else { return };

        if self.state().comparing.insert(group) {
            self.queue.0.send((group, attempts)).expect("the auditor owns the receiver");
        }
    }

    fn note_comparison(&self, group: GroupId, comparison: Option<Comparison>) {
        let now = self.context.now();

        self.with_case(group, |case| case.note_comparison(comparison, now, self.context.poll_interval()));
        self.local.activities().wake(group);
    }

    async fn compare(&self, catalog: Option<&CatalogClient>, group: GroupId, limit: Limit) -> Option<Comparison> {
        self.status_of(group).await.filter(|status| status.role == RoleName::Leader)?;

        let start = self.local.hosted(group)?.record.descriptor.range.start.clone();
        let range = KeyRange { start, end: None };
        let timeout = self.context.request_timeout();
        let mut capture = Capture::take(catalog, &self.groups, &range, Content::Checksum, timeout).await.ok()?;
        if capture.record.group() != group {
            return None;
        }

        capture.step_timeout = match limit {
            Limit::Fixed(timeout) => timeout,
            Limit::AfterAttempts(attempts) => timeout.saturating_mul(1 << attempts),
        };

        let listed = self.integrity.differing_nodes(group, &capture.record.members.configuration);
        let members = capture.record.members.configuration.members();
        let readings =
            join_all(members.iter().map(|member| read(catalog, &self.network, &capture, *member, limit))).await;
        let mut comparison = Comparison::new(capture.version(), readings);
        comparison.import = capture.record.import();

        let differing = summarise(&comparison).differing;
        if !differing.is_empty() {
            tracing::error!(%group, ?differing, "a partition has quarantined replicas; see the cluster's status");
        }

        publish(&self.groups, &capture.record.descriptor.range, &comparison.rulings(&listed)).await.ok()?;

        // After a failure, a listed replica stays disputed, which causes another comparison.
        let judged: Vec<_> = comparison.marks().map(|(member, _)| member.replica).collect();
        if let Some(catalog) = catalog {
            let _ = catalog.unlist(group, &judged).await;
        }

        Some(comparison)
    }
}

/// Returns the rulings for the operator's choice of a replica in a partition that still serves. The replicas that equal
/// it are not quarantined even briefly, because a move may remove the chosen replica before they are compared again.
pub(in crate::controller) async fn rule_by_comparison_with(
    catalog: &CatalogClient,
    groups: &GroupClient,
    partition: &Descriptor,
    chosen: NodeId,
) -> Result<Vec<(NodeId, Ruling)>, OperationError> {
    let timeout = catalog.context().request_timeout();
    let capture = Capture::take(Some(catalog), groups, &partition.range, Content::Checksum, timeout).await?;
    if capture.record.descriptor.range != partition.range {
        return Err(Rejection::Stale(partition.group).into());
    }

    let members = &capture.record.members.configuration;
    let read_member = |member: &Member| read(Some(catalog), groups.network(), &capture, *member, Limit::Fixed(timeout));
    let readings = join_all(members.members().iter().map(read_member)).await;

    let reading_of = |node| readings.iter().find(|reading| reading.member.node == node);
    let Some(reference) = reading_of(chosen).filter(|reading| reading.digest != Digest::Missing) else {
        return Err(Rejection::Invalid(explain_missing_voter(partition.group, chosen)).into());
    };

    let mut rulings = Ruling::in_favour_of(chosen, members);
    for (node, ruling) in rulings.iter_mut().filter(|(node, _)| *node != chosen) {
        let checksum = reading_of(*node).and_then(Reading::checksum);
        if checksum.is_some() && checksum == reference.checksum() {
            *ruling = Ruling::Release(capture.version());
        }
    }
    Ok(rulings)
}

pub(in crate::controller) fn explain_missing_voter(group: GroupId, node: NodeId) -> String {
    format!("partition {group} has no running voter on node {node}; see the cluster's status")
}

async fn read(
    catalog: Option<&CatalogClient>,
    network: &Network,
    capture: &Capture<'_>,
    member: Member,
    limit: Limit,
) -> Reading {
    let is_voter = capture.record.members.possible_leaders().contains(&member.node);
    let mut reading = Reading { member, is_voter, mark: None, digest: Digest::Missing };

    // The repair of a failed node's partitions must not wait long for that node each time.
    let is_troubled = catalog.is_some_and(|catalog| catalog.view().is_troubled(member.node));
    let intervals = if is_troubled { 1 } else { PATIENCE };
    let patience = match limit {
        Limit::Fixed(timeout) => timeout,
        Limit::AfterAttempts(attempts) => network.context().poll_interval() * (intervals << attempts),
    };

    let Some(condition) = capture.wait_for(member, patience).await else { return reading };
    let has_view = capture.is_reached_by(&condition);
    reading.mark = Some(condition.mark);
    if !has_view {
        return reading;
    }

    // The store may have reported corruption meanwhile.
    reading.digest = capture.digest(member.node, false).await;
    if let Some(latest) = inspect(network, capture.record.group(), member, patience).await {
        reading.mark = reading.mark.take().map(|mark| mark.combine(&latest.mark));
    }
    reading
}

/// Commits rulings in the log of each partition that has keys of `range` by now. A replica applies its ruling before it
/// serves any later read, even if it is down at the moment.
pub(in crate::controller) fn publish<'a>(
    groups: &'a GroupClient,
    range: &'a KeyRange,
    rulings: &'a [(NodeId, Ruling)],
) -> BoxFuture<'a, Result<(), RequestError>> {
    Box::pin(async move {
        let mut next = (!rulings.is_empty()).then(|| range.start.clone());

        while let Some(start) = next.filter(|start| range.contains(start)) {
            let rest = KeyRange { start: start.clone(), end: range.end.clone() };
            let command = encode(&Command::Judge { range: rest, rulings: rulings.to_vec() });

            let mut attempts = groups.attempts(groups.context().request_timeout(), true);
            attempts.is_urgent = true;
            let record = match attempts.send_to_key(&start, &|| Payload::Propose(command.clone())).await? {
                Reply::Record(record) => record,
                other => return Err(unexpected(&other)),
            };

            // A status that follows should show the result.
            let timeout = groups.context().poll_interval() * PATIENCE;
            join_all(rulings.iter().map(|(node, _)| catch_up(groups, &record, *node, timeout))).await;
            next = record.descriptor.range.end.clone();
        }
        Ok(())
    })
}
