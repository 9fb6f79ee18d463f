//! The work of a group's leader: moving the group to its nodes, and splitting or merging it.

use super::view::{ClusterLink, Placement};
use super::{Controller, Visit, Work};
use crate::catalog::Catalog;
use crate::partition::{Command, Phase, Record};
use crate::steps::{Group, Step};
use raftyard_node::requests::MemberChange;
use raftyard_node::status::{GroupStatus, PeerStatus, RoleName};
use raftyard_node::{Configuration, Member, NodeId, ReplicaId};
use raftyard_raft::planted::{Bug, planted};
use std::sync::Arc;

/// Maximum number of groups for which a node fills new replicas at a time, if the catalog's leader has no scheduler.
const FILLS_MAX: usize = 8;

impl Controller {
    pub(super) async fn lead(&self, status: &GroupStatus, placement: &Placement, visit: &mut Visit) -> Work {
        let (group, cluster) = (status.group, self.cluster.as_ref());
        if status.role != RoleName::Leader {
            return Work::Done;
        }
        let record = self.router.local().hosted(group).map(|hosted| hosted.record);
        match record.as_ref().map(|record| record.phase) {
            Some(Phase::Merging(_) | Phase::Aborting(_)) if planted(Bug::MergeNotResumed) && status.term.0 > 3 => {
                return Work::Done;
            }
            Some(Phase::Merging(attempt)) => return self.complete_merge(attempt).await,
            // The source may be unreachable for a long time, and meanwhile this group may need repairs.
            Some(Phase::Aborting(attempt)) => self.release_source(attempt).await,
            Some(Phase::Frozen(_) | Phase::Merged) => return Work::Done,
            Some(Phase::Serving) | None => {}
        }
        let is_aborting = record.as_ref().is_some_and(|record| record.phase != Phase::Serving);

        let doubts = self.auditor.review(status);
        if let Some(step) = self.auditor.hand_over(status).await {
            return self.perform(status, step).await;
        }
        if record.as_ref().is_some_and(|record| self.router.local().is_quarantined(record)) {
            // This replica can neither send a copy nor choose a split key.
            return Work::Pending;
        }

        let work = match (cluster, placement) {
            (None, _) => Work::Done,
            (Some(cluster), Placement::Listed { wanted, .. }) if cluster.is_current() => {
                // A merge waits too, because it would combine the faulty replicas of both partitions.
                let moves = self.move_replicas(cluster, status, wanted, visit).await.max(doubts);
                match record.filter(|_| !is_aborting) {
                    Some(record) => self.apply_policy(cluster, status, record, moves).await.max(moves),
                    None => moves,
                }
            }
            (Some(_), _) => Work::Pending,
        };
        if is_aborting { Work::Pending } else { work }
    }

    /// Takes one step towards the wanted nodes.
    async fn move_replicas(
        &self,
        cluster: &ClusterLink,
        status: &GroupStatus,
        wanted: &[NodeId],
        visit: &mut Visit,
    ) -> Work {
        let (configuration, index) = (&status.configuration, status.configuration_index);
        if configuration.is_joint() || index > status.commit_index {
            return Work::Pending;
        }
        if let Some(step) = self.auditor.discard_faulty(cluster, status, wanted) {
            return self.perform(status, step).await;
        }

        let differing = self.router.local().differing_nodes(status.group, configuration);
        let mut wanted = wanted.to_vec();
        self.auditor.sort_leaders(status.group, &mut wanted);
        wanted.sort_by_key(|node| differing.contains(node));

        let committed = visit.committed.replace(status.commit_index).unwrap_or(status.commit_index);
        let step = {
            let mut view = cluster.view();
            let alive = view.alive.clone();
            let group = Group { status, wanted: &wanted, agreeing: &alive, committed, may_share: true };
            let step = group.next_step(view.has_scheduler || view.filling.len() < FILLS_MAX);
            visit.is_filling =
                !view.has_scheduler && (group.has_learner_catching_up() || matches!(step, Some(Step::Add(_))));
            view.filling.extend(visit.is_filling.then_some(status.group));
            step
        };

        let has_arrived =
            has_only_voters_on(configuration, &wanted) && status.preferred_leader == wanted.first().copied();
        match step {
            Some(step) if self.auditor.allows(cluster, status, &step) => self.perform(status, step).await,
            None if has_arrived => Work::Done,
            _ => Work::Pending,
        }
    }

    /// Takes a step. The next visit checks its result.
    async fn perform(&self, status: &GroupStatus, step: Step) -> Work {
        let handle = self.router.node().group(status.group);
        let changes = match step {
            Step::Transfer(to) => {
                let _ = handle.transfer_leadership(to).await;
                return Work::Pending;
            }
            Step::Change(changes) => changes,
            Step::Add(node) => {
                let replica = ReplicaId(status.configuration.highest_replica().0 + 1);
                vec![MemberChange::AddLearner(Member { replica, node })]
            }
        };

        let result = handle.change_membership_if(status.configuration_index, changes.clone(), "").await;
        tracing::debug!(group = %status.group, ?changes, ?result, "changing the members");
        Work::Pending
    }

    /// Splits the partition if it is too large or too busy, and otherwise starts a requested merge.
    async fn apply_policy(
        &self,
        cluster: &ClusterLink,
        status: &GroupStatus,
        record: Arc<Record>,
        moves: Work,
    ) -> Work {
        let (router, group) = (&self.router, record.group());
        let listed = {
            let view = cluster.view();
            let entry = view.entries.get(group).filter(|entry| entry.descriptor.range == record.descriptor.range);
            entry.map(|entry| (entry.usage, entry.absorbs, Catalog::is_merging(&view.entries, entry)))
        };
        let Some((usage, absorbs, is_merging)) = listed else { return Work::Pending };
        let work = cluster.measure_and_split(&record, usage, is_merging).await;
        let Some(source) = absorbs.filter(|_| work == Work::Done) else { return work };
        let is_ready =
            |source: &Arc<Record>| source.phase == Phase::Serving && source.members.nodes() == record.members.nodes();
        if let Some(source) = router.local().hosted(source).map(|source| source.record).filter(is_ready)
            && !router.local().is_quarantined(&source)
            && moves == Work::Done
            && status.peers.iter().all(PeerStatus::is_healthy)
        {
            let (generation, source_generation) = (record.descriptor.generation, source.descriptor.generation);
            let begin = Command::BeginMerge { generation, source: source.group(), source_generation };
            let _ = router.step(group, &begin, router.config().merge_timeout).await;
        }
        Work::Pending
    }
}

/// Whether a group has a voter on each of these nodes, and no other member.
pub(super) fn has_only_voters_on(members: &Configuration, nodes: &[NodeId]) -> bool {
    members.members().len() == nodes.len()
        && members.voters().filter(|voter| nodes.contains(&voter.node)).count() == nodes.len()
}
