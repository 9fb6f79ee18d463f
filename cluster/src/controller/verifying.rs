//! The operator's requests to compare, replace and trust replicas, and the periodic comparison.

use super::calls::Message;
use super::integrity::{Verification, check_discard, publish};
use super::view::{ClusterLink, Placement, View};
use crate::catalog::{Amendment, CATALOG, Entry};
use crate::codec::{decode, encode};
use crate::error::{OperationError, Rejection};
use crate::problem::Problem;
use crate::quarantine::{Mark, QuarantineReason, Ruling};
use crate::range::Descriptor;
use raftyard_node::errors::Cause;
use raftyard_node::requests::MemberChange;
use raftyard_node::status::RoleName;
use raftyard_node::{GroupId, NodeId, ReplicaId};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// The first comparison starts at most this long after the node, so that frequent restarts do not prevent it.
const FIRST_PAUSE_MAX: Duration = Duration::from_secs(3600);
/// How often a node checks whether a comparison is due.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The time that the replicas get for a comparison in the background.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(600);
/// A partition counts as at least this large, which limits the number of comparisons per second.
const PARTITION_BYTES_MIN: u64 = 256 << 10;

impl ClusterLink {
    pub(crate) async fn verify(&self, partition: &Descriptor) -> Result<Verification, OperationError> {
        self.ask_leader(partition, &Message::Verify(partition.group, self.router.request_timeout())).await
    }

    pub(crate) async fn replace_replica(&self, partition: &Descriptor, node: NodeId) -> Result<(), OperationError> {
        let group = partition.group;
        let record = self.router.describe(group, self.router.request_timeout()).await?;
        if record.descriptor.range != partition.range {
            return Err(Rejection::Stale(group).into());
        }
        let absent = || Rejection::Invalid(format!("partition {group} has no replica on node {node}"));
        let replica = record.members.configuration.member_on(node).ok_or_else(absent)?.replica;
        self.ask_leader::<()>(partition, &Message::Discard(group, replica)).await?;
        // The status would otherwise still be settled.
        let is_listed = |entry: &Entry| entry.members.configuration.node_of(replica).is_some();
        let is_gone = |view: &View| (!view.entries.get(group).is_some_and(is_listed)).then_some(());
        self.wait_for(self.router.request_timeout(), is_gone).await.ok_or(OperationError::InProgress)
    }

    /// Ends the quarantine of one voter, and marks all other members as differing from it.
    pub(crate) async fn trust_replica(&self, partition: &Descriptor, node: NodeId) -> Result<(), OperationError> {
        let group = partition.group;
        let rejected = |problem: String| Err(Rejection::Invalid(problem).into());
        self.router.expected_manifest().await;
        if !self.router.local().has_integrity_format() {
            return rejected("trusting a replica needs version 0.1.5 on all nodes; complete the upgrade".to_owned());
        }

        let record = self.router.describe(group, self.router.request_timeout()).await?;
        if record.descriptor.range != partition.range {
            return Err(Rejection::Stale(group).into());
        }

        let marks = self.auditor.marks_of_voters(&record).await;
        if let Some((sound, _)) = marks.iter().find(|(_, mark)| !mark.is_quarantined()) {
            return rejected(format!("partition {group} has a sound replica on node {sound}, so it needs no decision"));
        }
        if !marks.contains_key(&node) {
            return rejected(format!(
                "partition {group} has no running voter on node {node}; see the cluster's status"
            ));
        }

        let ruling = |other| if other == node { Ruling::Trust } else { Ruling::Quarantine(QuarantineReason::Differs) };
        let rulings: Vec<_> = record.members.nodes().into_iter().map(|other| (other, ruling(other))).collect();
        Ok(publish(&self.router, &partition.range, &rulings).await?)
    }

    /// Compares the replicas, and quarantines those that differ. Returns `None` unless this node leads the partition.
    pub(super) async fn compare(&self, group: GroupId, timeout: Duration) -> Option<Result<Verification, Rejection>> {
        self.router.expected_manifest().await;

        match self.router.local().has_integrity_format() {
            true => self.auditor.verify(self, group, timeout).await.map(Ok),
            false => self.compare_in_format_2(group, timeout).await,
        }
    }

    /// Compares the replicas while a node may run version 0.1.4, which learns the result only from the manifest.
    async fn compare_in_format_2(&self, group: GroupId, timeout: Duration) -> Option<Result<Verification, Rejection>> {
        let report = self.router.node().group(group).verify(timeout).await.ok()?;
        let verified: Vec<_> = report.replicas.iter().filter(|replica| replica.checksum().is_some()).collect();
        let manifest = match self.router.local().manifest() {
            // The cluster may have its first manifest before this node has learned of it, and the result would then be lost.
            None if report.differing().next().is_some() => self.current_manifest().await.ok(),
            known => known,
        };
        let is_marked =
            |replica| manifest.as_ref().is_some_and(|manifest| manifest.differing.contains(&(group, replica)));
        let mut differing: Vec<NodeId> = report.differing().map(|replica| replica.node).collect();
        let marked: Vec<NodeId> = verified.iter().filter(|it| is_marked(it.replica)).map(|it| it.node).collect();
        if differing.len() * 2 >= verified.len() && !marked.is_empty() {
            differing = marked;
        }
        if !differing.is_empty() {
            tracing::error!(%group, index = %report.index, ?differing, "the replicas of a partition differ; call replace_replica");
        }
        let results: Vec<_> =
            verified.iter().map(|replica| (replica.replica, differing.contains(&replica.node))).collect();
        let is_news = manifest.is_some() && results.iter().any(|(replica, differs)| is_marked(*replica) != *differs);
        // A single checksum shows nothing.
        if is_news
            && results.len() > 1
            && let Err(error) = self.amend(Amendment::Compared(group, results)).await
        {
            tracing::warn!(%group, %error, "cannot record the result of a comparison");
        }
        Some(Ok(Verification { differing, unverified: report.unverified().map(|replica| replica.node).collect() }))
    }

    /// Removes a member. Its node is still wanted, so the leader then adds a new replica there. Returns `None` unless this node leads
    /// the partition and can change its members.
    pub(super) async fn discard(&self, group: GroupId, replica: ReplicaId) -> Option<Result<(), Rejection>> {
        let handle = self.router.node().group(group);
        let status = handle.status().await.ok().filter(|status| status.role == RoleName::Leader)?;
        if status.configuration.node_of(replica).is_none() {
            return (status.configuration_index <= status.commit_index).then_some(Ok(()));
        }

        let wanted = if let Placement::Listed { wanted, .. } = self.placement(group) { wanted } else { Vec::new() };
        if let Err(problem) = check_discard(&status, replica, &wanted) {
            return Some(Err(Rejection::Invalid(problem)));
        }
        if self.auditor.voters_except(&status, Mark::is_faulty).await.iter().all(|(voter, _)| voter.replica == replica)
        {
            let problem =
                format!("partition {group} has no other sound replica; if all are quarantined, trust one of them");
            return Some(Err(Rejection::Invalid(problem)));
        }

        let changes = vec![MemberChange::Remove(replica)];
        handle.change_membership_if(status.configuration_index, changes, "").await.ok().map(|_| Ok(()))
    }

    /// Compares the partitions that this node leads, one at a time, once per `verify_interval`.
    pub(super) async fn verify_in_background(&self) {
        let environment = self.router.environment();
        let (mut round_started, mut pause_max) = (environment.now(), FIRST_PAUSE_MAX);
        loop {
            let interval = self.settings().verify_interval;
            environment
                .sleep(if interval.is_zero() { CHECK_INTERVAL_MAX } else { interval.min(CHECK_INTERVAL_MAX) })
                .await;
            if interval.is_zero() || environment.now() - round_started < interval.min(pause_max) {
                continue;
            }
            (round_started, pause_max) = (environment.now(), Duration::MAX);
            let led = self.router.local().activities().led();
            for group in led.into_iter().filter(|group| *group != CATALOG && !self.settings().verify_interval.is_zero())
            {
                self.compare(group, BACKGROUND_TIMEOUT).await;
                let usage = self.view().entries.get(group).and_then(|entry| entry.usage).unwrap_or_default();
                let seconds =
                    usage.bytes.max(PARTITION_BYTES_MIN) as f64 / self.settings().verify_bytes_per_second as f64;
                environment.sleep(Duration::from_secs_f64(seconds.min(FIRST_PAUSE_MAX.as_secs_f64()))).await;
            }
        }
    }

    /// Calls the members of a partition until its leader has replied.
    async fn ask_leader<T: DeserializeOwned>(
        &self,
        partition: &Descriptor,
        message: &Message,
    ) -> Result<T, OperationError> {
        let (router, timeout, group) = (&self.router, self.router.request_timeout(), partition.group);
        let mut backoff = router.backoff(timeout);
        loop {
            if router.local().routes().is_merged_away(partition) {
                return Err(Rejection::Stale(group).into());
            }
            let destination = router.local().routes().locate_group(group);
            let nodes: Vec<NodeId> =
                destination.iter().flat_map(|to| to.leader.iter().chain(&*to.nodes)).copied().collect();
            for node in nodes.into_iter().filter(|node| router.is_confirmed(*node)) {
                // The leader may need one timeout for its work, and another one to record the result.
                let reply = router.call(timeout * 2, node, encode(message)).await;
                if let Some(result) =
                    reply.ok().and_then(|reply| decode::<Option<Result<T, Rejection>>>(&reply).ok()?)
                {
                    return Ok(result?);
                }
            }
            if router.permanent_failure().is_some() || !backoff.pause().await {
                let cause = format!("partition {group} has no leader that runs version 0.1.4 or later");
                return Err(router.unavailable_or_failed(Problem::new(Cause::NoLeader, cause)).into());
            }
        }
    }
}
