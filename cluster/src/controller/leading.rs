//! The work of a group's leader: moving the group to its nodes, and splitting or merging it.

use super::view::{ClusterLink, Placement};
use super::{Controller, Visit, Work};
use crate::catalog::{Catalog, Usage};
use crate::partition::{Command, KEY_BYTES_MAX, Phase, Record};
use crate::router::check_split;
use crate::steps::{Group, Step};
use raftyard_node::requests::MemberChange;
use raftyard_node::status::{GroupStatus, PeerStatus, RoleName};
use raftyard_node::{Member, NodeId, ReplicaId};
use raftyard_raft::planted::{Bug, planted};
use std::sync::Arc;

impl Controller {
    pub(super) async fn lead(&self, status: &GroupStatus, placement: &Placement, visit: &mut Visit) -> Work {
        let (group, cluster) = (status.group, self.cluster.as_ref());
        if status.role != RoleName::Leader {
            return Work::Done;
        }
        let record = self.router.local.hosted(group).map(|hosted| hosted.record);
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
        let work = match (cluster, placement) {
            (None, _) => Work::Done,
            (Some(cluster), Placement::Listed { wanted, .. }) if cluster.is_current() => {
                let moves = self.move_replicas(cluster, status, wanted, visit).await;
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
        // A replica that differs must not serve reads or send snapshots, so it leads only if no other voter can.
        let differing = self.router.local.differing_nodes(status.group, configuration);
        let mut wanted = wanted.to_vec();
        wanted.sort_by_key(|node| differing.contains(node));
        let handover =
            differing.contains(&self.router.local.own).then(|| hand_over(status, &wanted, &differing)).flatten();
        let has_wanted_voters = configuration.members().len() == wanted.len()
            && configuration.voters().filter(|voter| wanted.contains(&voter.node)).count() == wanted.len();
        let (step, has_arrived) = {
            let mut view = cluster.view();
            let committed = visit.committed.replace(status.commit_index).unwrap_or(status.commit_index);
            let alive = view.alive.clone();
            let group = Group { status, wanted: &wanted, agreeing: &alive, committed, may_share: true };
            let step = handover.or_else(|| group.next_step(view.has_capacity_to_fill()));
            visit.is_filling = group.has_learner_catching_up() || matches!(step, Some(Step::Add(_)));
            if visit.is_filling {
                view.filling.insert(status.group);
            }
            (step, has_wanted_voters && status.preferred_leader == wanted.first().copied())
        };
        let handle = self.router.node.group(status.group);
        let changes = match step {
            None => return if has_arrived { Work::Done } else { Work::Pending },
            Some(Step::Transfer(to)) => {
                let _ = handle.transfer_leadership(to).await;
                return Work::Pending;
            }
            Some(Step::Change(changes)) => changes,
            Some(Step::Add(node)) => {
                let replica = ReplicaId(configuration.highest_replica().0 + 1);
                vec![MemberChange::AddLearner(Member { replica, node })]
            }
        };
        let result = handle.change_membership_if(index, changes.clone(), "").await;
        tracing::debug!(group = %status.group, ?changes, ?result, "changing the members");
        Work::Pending
    }

    /// Starts a requested merge, or measures the partition and splits it if it is too large or too busy.
    async fn apply_policy(
        &self,
        cluster: &ClusterLink,
        status: &GroupStatus,
        record: Arc<Record>,
        moves: Work,
    ) -> Work {
        let (router, group, settings) = (&self.router, record.group(), cluster.settings());
        let listed = {
            let view = cluster.view();
            let entry = view.entries.get(group).filter(|entry| entry.descriptor.range == record.descriptor.range);
            entry.map(|entry| (entry.usage, entry.absorbs, Catalog::is_merging(&view.entries, entry)))
        };
        let Some((usage, absorbs, is_merging)) = listed else { return Work::Pending };
        if let Some(source) = absorbs {
            let source = router.local.hosted(source).map(|source| source.record);
            let is_ready = |source: &Arc<Record>| {
                source.phase == Phase::Serving && source.members.nodes() == record.members.nodes()
            };
            if let Some(source) = source
                .filter(is_ready)
                .filter(|_| moves == Work::Done && status.peers.iter().all(PeerStatus::is_healthy))
            {
                let (generation, source_generation) = (record.descriptor.generation, source.descriptor.generation);
                let begin = Command::BeginMerge { generation, source: source.group(), source_generation };
                let _ = router.step(group, &begin, router.config.merge_timeout).await;
                return Work::Pending;
            }
        }
        // A partition that outgrows a merge is split, which cancels the merge.
        let unchanged = if absorbs.is_some() { Work::Pending } else { Work::Done };
        let activity = router.local.activities().get(group);
        let is_oversized = usage.is_some_and(|usage| usage.bytes > settings.split_bytes);
        if usage.is_some() && !activity.needs_measuring && (!is_oversized || is_merging) {
            // An earlier leader may have reported a load that has ended since.
            if usage.is_some_and(|usage| cluster.differ(usage, Usage { load: activity.load, ..usage })) {
                router.local.activities().note_outdated_report(group);
            }
            return unchanged;
        }
        router.local.activities().note_measured(group);
        let range = record.descriptor.range.clone();
        // The empty write waits for a batch whose commands were counted, but are not visible yet.
        let size =
            match router.unblock(move |local| local.write(|_| Ok(())).and_then(|()| local.store.measure(&range))).await
            {
                Ok(size) => size,
                Err(error) => {
                    tracing::warn!(%group, %error, "cannot measure a partition");
                    router.local.activities().note_outdated_report(group);
                    return unchanged;
                }
            };
        let measured = Usage { bytes: size.bytes, load: activity.load };
        if usage.is_none_or(|usage| cluster.differ(usage, measured)) {
            cluster.report(&record, Some(measured));
        }
        let is_due = (measured.bytes > settings.split_bytes || measured.load > settings.split_load)
            && (!is_merging || activity.needs_measuring);
        let middle = size.middle.map(|key| key.slice(..key.len().min(KEY_BYTES_MAX)));
        let Some(key) = middle.filter(|key| is_due && check_split(&router.local, &record.descriptor, key).is_ok())
        else {
            return unchanged;
        };
        let result = cluster.split(&record.descriptor, &key).await;
        tracing::info!(%group, bytes = measured.bytes, load = measured.load, is_done = result.is_ok(), "splitting a partition");
        router.local.activities().note_split_attempt(group, result.is_ok());
        Work::Pending
    }
}

/// Returns the next step that moves the leadership to a healthy voter that does not differ, if the group has such a voter.
fn hand_over(status: &GroupStatus, wanted: &[NodeId], differing: &[NodeId]) -> Option<Step> {
    let is_successor = |peer: &&PeerStatus| {
        status.configuration.is_voter(peer.replica) && peer.is_healthy() && !differing.contains(&peer.node)
    };
    let successor = status.peers.iter().filter(is_successor).max_by_key(|peer| peer.node == wanted[0])?;
    // The library would return the leadership to the preferred leader.
    Some(if status.preferred_leader.is_some_and(|node| differing.contains(&node)) {
        Step::Change(vec![MemberChange::PreferLeader(successor.replica)])
    } else {
        Step::Transfer(successor.node)
    })
}
