//! The operator's requests to compare, replace and trust replicas, and the periodic comparison.

use super::Auditor;
use super::comparing::{explain_missing_voter, publish, rule_by_comparison_with};
use super::observations::observe_partition;
use super::repairing::check_discard;
use super::verification::Verification;
use crate::catalog::{CATALOG, Entry};
use crate::codec::{decode, encode};
use crate::context::NodeContext;
use crate::controller::client::CatalogClient;
use crate::controller::messages::Message;
use crate::controller::view::{Placement, View};
use crate::error::{OperationError, Rejection};
use crate::local::LocalGroups;
use crate::partition::Record;
use crate::problem::Problem;
use crate::quarantine::{Mark, Observation, Origin, Ruling, is_beyond_checking};
use crate::range::Descriptor;
use crate::router::{GroupClient, Network, NodeViews};
use bytes::Bytes;
use futures_lite::FutureExt;
use raftyard_node::errors::Cause;
use raftyard_node::requests::MemberChange;
use raftyard_node::status::RoleName;
use raftyard_node::{GroupId, Node, NodeId, ReplicaId};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

/// The first comparison starts at most this long after the node, so that frequent restarts do not prevent it.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// How often a node checks whether a comparison is due.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The time that the replicas get for each step of a comparison in the background.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout of a call to a leader that keeps replying to pings.
const CALL_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// A partition counts as at least this large, which limits the number of comparisons per second.
const PARTITION_BYTES_MIN: u64 = 256 << 10;

pub(crate) struct Verifier {
    context: NodeContext,
    node: Arc<Node>,
    groups: GroupClient,
    local: LocalGroups,
    catalog: Arc<CatalogClient>,
    auditor: Arc<Auditor>,
}

impl Verifier {
    pub(in crate::controller) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        auditor: &Arc<Auditor>,
    ) -> Verifier {
        Verifier {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            groups: views.groups.clone(),
            local: views.local.clone(),
            catalog: Arc::clone(catalog),
            auditor: Arc::clone(auditor),
        }
    }

    pub(crate) async fn replace_replica(&self, partition: &Descriptor, node: NodeId) -> Result<(), OperationError> {
        let group = partition.group;
        let record = current_record(&self.groups, partition, self.context.request_timeout()).await?;

        let absent = || Rejection::Invalid(format!("partition {group} has no replica on node {node}"));
        let replica = record.members.configuration.member_on(node).ok_or_else(absent)?.replica;
        ask_leader::<()>(&self.groups, partition, &Message::Discard(group, replica)).await?;

        // The status would otherwise still be settled.
        let is_listed = |entry: &Entry| entry.members.configuration.node_of(replica).is_some();
        let is_gone = |view: &View| (!view.entries.get(group).is_some_and(is_listed)).then_some(());
        self.catalog.wait_for(self.context.request_timeout(), is_gone).await.ok_or(OperationError::InProgress)
    }

    /// Ends the quarantine of one voter, and marks all other members as differing from it.
    pub(crate) async fn trust_replica(&self, partition: &Descriptor, node: NodeId) -> Result<(), OperationError> {
        let context = &self.context;
        self.groups.established_manifest().await?;

        // The leader of a blocked partition resigns from time to time, so a single attempt might not find it.
        let mut backoff = context.backoff(context.request_timeout());
        let mut was_blocked = false;
        let record = loop {
            was_blocked = was_blocked || self.auditor.unblock(partition, node).await;
            if was_blocked && let Some(replica) = self.listed_replica(partition.group, node) {
                self.catalog.unlist(partition.group, &[replica]).await?;
            }

            match current_record(&self.groups, partition, context.call_timeout()).await {
                Err(OperationError::Request(error)) if error.is_retryable() && backoff.pause().await => {}
                Err(OperationError::Request(_)) if was_blocked => {
                    let details = "the other voters are still receiving the trusted data; repeat the request";
                    return Err(Problem::new(Cause::TimedOut, details).into_unknown().into());
                }
                result => break result?,
            }
        };
        let was_serving = !was_blocked && self.check_decision(&record, node).await.map_err(Rejection::Invalid)?;

        let rulings = if was_serving {
            rule_by_comparison_with(&self.catalog, &self.groups, partition, node).await?
        } else {
            Ruling::in_favour_of(node, &record.members.configuration)
        };
        publish(&self.groups, &partition.range, &rulings).await?;

        // The leader reports a difference as unconfirmed until its own comparison has covered it.
        if was_serving {
            let _ = verify(&self.groups, partition).await;
        }
        Ok(())
    }

    /// The replica that this node's copy of the catalog lists on `node`.
    fn listed_replica(&self, group: GroupId, node: NodeId) -> Option<ReplicaId> {
        let view = self.catalog.view();
        let member = view.entries.get(group)?.members.configuration.member_on(node)?;
        Some(member.replica)
    }

    /// Checks that a partition needs a decision, and that the voter on `chosen` could serve. Returns whether no voter
    /// is quarantined, as in an unchecked partition.
    async fn check_decision(&self, partition: &Record, chosen: NodeId) -> Result<bool, String> {
        let group = partition.group();
        let marks = self.auditor.marks_of_voters(partition).await;

        // An earlier call may have ended the quarantine without committing its decision.
        let may_be_repeated = marks.iter().all(|(node, mark)| match *node == chosen {
            true => !mark.is_quarantined(),
            false => !mark.is_trusted(),
        });

        // A quarantined replica must not replace a serving replica just because that replica is unchecked.
        let mark_of = |node| marks.get(&node).cloned().unwrap_or_default();
        let voters = partition.members.configuration.voters().map(|voter| mark_of(voter.node));
        let origins: Vec<Origin> = voters.map(|mark| Origin::new(mark.is_unchecked_copy, mark.reason)).collect();
        let is_unchecked = is_beyond_checking(&origins) && !mark_of(chosen).is_quarantined();

        let observations = observe_partition(&self.groups, group).await;
        let is_unconfirmed = observations.iter().filter_map(Observation::divergence).any(|own| own.is_unconfirmed);

        let is_needed = may_be_repeated || is_unchecked || is_unconfirmed;
        if let Some((sound, _)) = marks.iter().find(|(_, mark)| !mark.is_quarantined() && !is_needed) {
            return Err(format!("partition {group} has a sound replica on node {sound}, so it needs no decision"));
        }
        if !marks.contains_key(&chosen) {
            return Err(explain_missing_voter(group, chosen));
        }
        Ok(!marks.values().any(Mark::is_quarantined))
    }

    /// Compares the replicas, and quarantines those that differ. Returns `None` unless this node leads the partition.
    pub(in crate::controller) async fn compare(
        &self,
        group: GroupId,
        timeout: Duration,
    ) -> Option<Result<Verification, Rejection>> {
        if !self.catalog.is_established() {
            return None;
        }

        self.auditor.verify(&self.catalog, group, timeout).await.map(Ok)
    }

    /// Removes a member. Its node is still wanted, so the leader then adds a new replica there. Returns `None` unless
    /// this node leads the partition and can change its members.
    pub(in crate::controller) async fn discard(
        &self,
        group: GroupId,
        replica: ReplicaId,
    ) -> Option<Result<(), Rejection>> {
        let handle = self.node.group(group);
        let status = handle.status().await.ok().filter(|status| status.role == RoleName::Leader)?;
        if status.configuration.node_of(replica).is_none() {
            return (status.configuration_index <= status.commit_index).then_some(Ok(()));
        }

        let placement = self.catalog.view().placement(group);
        let wanted = if let Placement::Listed { wanted, .. } = placement { wanted } else { Vec::new() };
        if let Err(problem) = check_discard(&status, replica, &wanted) {
            return Some(Err(Rejection::Invalid(problem)));
        }

        let sound = self.auditor.voters_except(&status, Mark::is_faulty).await;
        if sound.iter().all(|(voter, _)| voter.replica == replica) {
            let problem =
                format!("partition {group} has no other sound replica; if all are quarantined, trust one of them");
            return Some(Err(Rejection::Invalid(problem)));
        }

        let changes = vec![MemberChange::Remove(replica)];
        handle.change_membership_if(status.configuration_index, changes, "").await.ok().map(|_| Ok(()))
    }

    /// Compares the partitions that this node leads, one at a time, once per `verify_interval`.
    pub(in crate::controller) async fn run(&self) {
        let context = &self.context;
        let mut round_started = context.now();
        let mut pause_max = FIRST_PAUSE_MAX;

        loop {
            let interval = self.catalog.settings().verify_interval;
            let pause = if interval.is_zero() { CHECK_INTERVAL_MAX } else { interval.min(CHECK_INTERVAL_MAX) };
            context.sleep(pause).await;

            if !interval.is_zero() && context.now() - round_started >= interval.min(pause_max) {
                round_started = context.now();
                pause_max = Duration::MAX;
                self.compare_led_partitions().await;
            }
        }
    }

    async fn compare_led_partitions(&self) {
        let led = self.local.activities().led();

        for group in led {
            if group == CATALOG || self.catalog.settings().verify_interval.is_zero() {
                continue;
            }
            self.compare(group, BACKGROUND_TIMEOUT).await;

            let usage = self.catalog.view().entries.get(group).and_then(|entry| entry.usage).unwrap_or_default();
            let bytes = usage.bytes.max(PARTITION_BYTES_MIN);
            let seconds = bytes as f64 / self.catalog.settings().verify_bytes_per_second as f64;
            self.context.sleep(Duration::from_secs_f64(seconds.min(FIRST_PAUSE_MAX.as_secs_f64()))).await;
        }
    }
}

/// Asks a partition's leader to compare the replicas.
pub(crate) async fn verify(groups: &GroupClient, partition: &Descriptor) -> Result<Verification, OperationError> {
    groups.established_manifest().await?;
    ask_leader(groups, partition, &Message::Verify(partition.group, groups.context().request_timeout())).await
}

/// Reads a partition's record, and checks that its range is still the one that the operator has named.
async fn current_record(
    groups: &GroupClient,
    partition: &Descriptor,
    timeout: Duration,
) -> Result<Arc<Record>, OperationError> {
    let record = groups.describe(partition.group, timeout).await?;
    if record.descriptor.range != partition.range {
        return Err(Rejection::Stale(partition.group).into());
    }
    Ok(record)
}

/// Calls the members of a partition until its leader has replied.
async fn ask_leader<T: DeserializeOwned>(
    groups: &GroupClient,
    partition: &Descriptor,
    message: &Message,
) -> Result<T, OperationError> {
    let group = partition.group;
    let timeout = groups.context().request_timeout();
    let mut backoff = groups.context().backoff(timeout);

    loop {
        if groups.routes().is_merged_away(partition) {
            return Err(Rejection::Stale(group).into());
        }

        let destination = groups.routes().locate_group(group);
        let nodes: Vec<NodeId> =
            destination.iter().flat_map(|to| to.leader.iter().chain(&*to.nodes)).copied().collect();
        for node in nodes.into_iter().filter(|node| groups.network().is_confirmed(*node)) {
            let reply = call_while_responsive(groups.network(), node, message).await;
            if let Some(result) = reply.and_then(|reply| decode::<Option<Result<T, Rejection>>>(&reply).ok()?) {
                return Ok(result?);
            }
        }

        if groups.permanent_failure().is_some() || !backoff.pause().await {
            let cause = format!("partition {group} has no leader that replies");
            return Err(groups.unavailable_or_failed(Problem::new(Cause::NoLeader, cause)).into());
        }
    }
}

/// The time of a comparison depends on the partition's size, and the leader limits each of its steps.
async fn call_while_responsive(network: &Network, node: NodeId, message: &Message) -> Option<Bytes> {
    let timeout = network.context().request_timeout();
    let call = async { network.call(CALL_TIMEOUT, node, encode(message)).await.ok() };

    let watch = async {
        loop {
            network.context().sleep(timeout).await;
            network.call(timeout, node, encode(&Message::Ping)).await.ok()?;
        }
    };
    call.or(watch).await
}
