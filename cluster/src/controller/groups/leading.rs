//! The work of a group's leader: moving the group to its nodes, and splitting or merging it.

use super::Visit;
use crate::catalog::{self, Catalog};
use crate::context::NodeContext;
use crate::controller::client::CatalogClient;
use crate::controller::integrity::Auditor;
use crate::controller::merging;
use crate::controller::splitter::Splitter;
use crate::controller::view::Placement;
use crate::controller::work::Work;
use crate::erased::OrderBy;
use crate::local::{LocalGroups, ReplicaIntegrity};
use crate::partition::{Command, Phase, Record};
use crate::router::{GroupClient, NodeViews};
use crate::steps::{Group, Step, Zones, has_missed_cancellation, has_only_voters_on};
use raftyard_node::requests::MemberChange;
use raftyard_node::status::{GroupStatus, PeerStatus, RoleName};
use raftyard_node::{Member, Node, NodeId, ReplicaId};
use std::sync::Arc;

pub(in crate::controller) struct GroupLeader {
    context: NodeContext,
    node: Arc<Node>,
    groups: GroupClient,
    local: LocalGroups,
    integrity: ReplicaIntegrity,
    auditor: Arc<Auditor>,
    /// `None` on a node without a catalog, where the application moves and splits the partitions.
    cluster: Option<Placing>,
}

/// What a leader needs to move and split its group as the catalog specifies.
pub(in crate::controller) struct Placing {
    catalog: Arc<CatalogClient>,
    splitter: Arc<Splitter>,
}

impl Placing {
    pub(in crate::controller) fn new(catalog: &Arc<CatalogClient>, splitter: &Arc<Splitter>) -> Placing {
        Placing { catalog: Arc::clone(catalog), splitter: Arc::clone(splitter) }
    }
}

impl GroupLeader {
    pub(in crate::controller) fn new(
        views: &NodeViews,
        auditor: &Arc<Auditor>,
        cluster: Option<Placing>,
    ) -> GroupLeader {
        GroupLeader {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            groups: views.groups.clone(),
            local: views.local.clone(),
            integrity: views.integrity.clone(),
            auditor: Arc::clone(auditor),
            cluster,
        }
    }

    /// Takes the next step, if this node leads the group.
    pub(super) async fn lead(&self, status: &GroupStatus, placement: &Placement, visit: &mut Visit) -> Work {
        let group = status.group;
        if status.role != RoleName::Leader {
            return Work::Done;
        }

        let record = self.local.hosted(group).map(|hosted| hosted.record);
        match record.as_ref().map(|record| record.phase) {
            Some(Phase::Merging(attempt)) => return merging::complete_merge(&self.groups, &self.local, attempt).await,
            // The source may be unreachable for a long time, and meanwhile this group may need repairs.
            Some(Phase::Aborting(attempt)) => merging::release_source(&self.groups, attempt).await,
            Some(Phase::Frozen(_) | Phase::Merged) => return Work::Done,
            Some(Phase::Serving | Phase::Importing(_) | Phase::Imported(_)) | None => {}
        }
        let is_aborting = record.as_ref().is_some_and(|record| matches!(record.phase, Phase::Aborting(_)));

        let doubts = self.auditor.review(status);
        if let Some(step) = self.auditor.hand_over(status).await {
            return self.perform(status, step).await;
        }
        if record.as_ref().is_some_and(|record| self.integrity.is_quarantined(record)) {
            // This replica can neither send a copy nor choose a split key.
            return Work::Pending;
        }

        let work = match (&self.cluster, placement) {
            (None, _) => Work::Done,
            (Some(cluster), Placement::Listed { members, wanted })
                if cluster.catalog.is_current()
                    && self.local.is_established()
                    && !has_missed_cancellation(&members.configuration, &status.configuration, wanted) =>
            {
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
        cluster: &Placing,
        status: &GroupStatus,
        wanted: &[NodeId],
        visit: &mut Visit,
    ) -> Work {
        let configuration = &status.configuration;
        if configuration.is_joint() || status.configuration_index > status.commit_index {
            return Work::Pending;
        }
        if let Some(step) = self.auditor.discard_faulty(&cluster.catalog, status, wanted) {
            return self.perform(status, step).await;
        }

        let differing = self.integrity.differing_nodes(status.group, configuration);
        let mut wanted = wanted.to_vec();
        self.auditor.sort_leaders(status.group, &mut wanted);
        wanted.order_by_key(|node| differing.contains(node));

        let committed = visit.committed.replace(status.commit_index).unwrap_or(status.commit_index);
        let alive = cluster.catalog.view().alive.clone();
        let group = Group { status, wanted: &wanted, agreeing: &alive, committed, may_share: true };
        let share_zone =
            |left, right| cluster.catalog.view().head.as_ref().is_some_and(|head| head.share_zone(left, right));
        let is_given_up = |node| cluster.catalog.view().head.as_ref().is_some_and(|head| head.is_given_up(node));
        let is_in_maintenance =
            |node| self.local.manifest().is_some_and(|manifest| manifest.controls.maintenance.contains(&node));
        let is_draining = |node| cluster.catalog.view().should_drain(node) || is_in_maintenance(node);

        let zones = Zones { share_zone: &share_zone, is_given_up: &is_given_up, is_draining: &is_draining };
        let step = group.next_step_in_zones(true, zones);

        let has_arrived =
            has_only_voters_on(configuration, &wanted) && status.preferred_leader == wanted.first().copied();
        match step {
            Some(step) if self.auditor.allows(&cluster.catalog, status, &step) => self.perform(status, step).await,
            None if has_arrived => Work::Done,
            _ => Work::Pending,
        }
    }

    /// Takes a step. The next visit checks its result.
    async fn perform(&self, status: &GroupStatus, step: Step) -> Work {
        let handle = self.node.group(status.group);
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
    async fn apply_policy(&self, cluster: &Placing, status: &GroupStatus, record: Arc<Record>, moves: Work) -> Work {
        let group = record.group();

        let listed = {
            let view = cluster.catalog.view();
            let entry = view.entries.get(group).filter(|entry| entry.descriptor.range == record.descriptor.range);
            entry.map(|entry| (entry.usage, entry.absorbs, Catalog::is_merging(&view.entries, entry)))
        };
        let Some((usage, absorbs, is_merging)) = listed else { return Work::Pending };

        let work = cluster.splitter.measure_and_split(&record, usage, is_merging).await;
        let Some(source) = absorbs.filter(|_| work == Work::Done) else { return work };
        if record.import().is_some() {
            // The request would keep the restore from giving the source another range.
            let cancel = catalog::Command::CancelMerge(group, source);
            let _ = cluster.catalog.command(&cancel, self.context.call_timeout()).await;
            return Work::Pending;
        }

        let is_ready =
            |source: &Arc<Record>| source.phase == Phase::Serving && source.members.nodes() == record.members.nodes();
        if let Some(source) = self.local.hosted(source).map(|source| source.record).filter(is_ready)
            && !self.integrity.is_quarantined(&source)
            && moves == Work::Done
            && status.peers.iter().all(PeerStatus::is_healthy)
        {
            let generation = record.descriptor.generation;
            let source_generation = source.descriptor.generation;
            let begin = Command::BeginMerge { generation, source: source.group(), source_generation };
            let _ = self.groups.step(group, &begin, self.context.config().merge_timeout).await;
        }
        Work::Pending
    }
}
