//! Creates, restarts and removes this node's replicas.

use super::Visit;
use super::action::{Action, next_action};
use super::leading::GroupLeader;
use crate::catalog::CATALOG;
use crate::context::NodeContext;
use crate::controller::client::CatalogClient;
use crate::controller::faults::ReplicaFaults;
use crate::controller::integrity::Auditor;
use crate::controller::mismatches;
use crate::controller::reporter::Reporter;
use crate::controller::view::Placement;
use crate::controller::work::Work;
use crate::local::{LocalGroups, Storage};
use crate::partition::{INITIAL_POSITION, Members, Phase};
use crate::reconcile::{Listing, Mismatch, Standing};
use crate::router::{Network, NodeViews};
use crate::steps::{has_only_voter, has_only_voters_on};
use raftyard_node::entries::{LogIndex, LogPosition};
use raftyard_node::errors::{ControlError, CreateGroupError, Unavailable};
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{Configuration, GroupConfig, GroupId, Node, ReadMode, ReplicaId};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The number of poll intervals for which a node waits to apply a split itself, before it joins the child with an empty
/// replica.
const JOIN_AFTER: u32 = 8;
/// The number of poll intervals after which an empty replica is removed if the catalog does not list its group.
const UNLISTED_AFTER: u32 = 40;
/// The number of poll intervals in which a leader finds the position of a reopened replica.
const PROBED_AFTER: u32 = 8;
/// How long the preferred leader of a new group repeats its campaign. After that, the election timeouts take over.
const CAMPAIGN_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two restarts doubles at most this many times.
const RESTART_BACKOFF_MAX: u32 = 6;

pub(in crate::controller) struct Replicas {
    context: NodeContext,
    node: Arc<Node>,
    network: Arc<Network>,
    local: LocalGroups,
    storage: Storage,
    auditor: Arc<Auditor>,
    leader: GroupLeader,
    /// `None` on a node without a catalog.
    cluster: Option<Reporting>,
    /// When the repeated campaigns for the groups of a new cluster end. They share one deadline, because each of them
    /// delays the creation of further replicas.
    first_campaigns_end: OnceLock<Duration>,
}

/// What a node needs to compare its replicas with the catalog, and to report the differences.
pub(in crate::controller) struct Reporting {
    catalog: Arc<CatalogClient>,
    reporter: Arc<Reporter>,
    faults: Arc<ReplicaFaults>,
}

impl Reporting {
    pub(in crate::controller) fn new(
        catalog: &Arc<CatalogClient>,
        reporter: &Arc<Reporter>,
        faults: &Arc<ReplicaFaults>,
    ) -> Reporting {
        Reporting { catalog: Arc::clone(catalog), reporter: Arc::clone(reporter), faults: Arc::clone(faults) }
    }
}

impl Replicas {
    pub(in crate::controller) fn new(
        views: &NodeViews,
        auditor: &Arc<Auditor>,
        leader: GroupLeader,
        cluster: Option<Reporting>,
    ) -> Replicas {
        Replicas {
            context: views.context.clone(),
            node: Arc::clone(&views.node),
            network: Arc::clone(&views.network),
            local: views.local.clone(),
            storage: views.storage.clone(),
            auditor: Arc::clone(auditor),
            leader,
            cluster,
            first_campaigns_end: OnceLock::new(),
        }
    }

    /// Takes the next step for one group.
    pub(super) async fn visit(&self, group: GroupId, visit: &mut Visit) -> Work {
        let work = self.take_step(group, visit).await;

        // A replica that fails again soon after its restart must keep its backoff.
        let may_fail_again = visit.restarts > 0 && self.context.now() < visit.restart_at;
        if let Some(cluster) = &self.cluster {
            let keeps_failing =
                may_fail_again && visit.restarts > 1 && self.waited(visit) >= cluster.catalog.settings().down_after;
            cluster.faults.note_visit(group, keeps_failing);
        }

        if work == Work::Done {
            self.auditor.forget(group);
        }
        if may_fail_again { Work::Pending } else { work }
    }

    async fn take_step(&self, group: GroupId, visit: &mut Visit) -> Work {
        let node = &self.node;
        let local = &self.local;

        if !local.may_run(group) {
            self.note_missing(group, true);
            return Work::Pending;
        }

        let wanted_search = local.activities().take_wanted_search(group);
        if let Some(generation) = wanted_search
            && self.auditor.has_other_copies(group).await
        {
            local.activities().note_other_copies(group, generation);
        }

        let hosted = local.hosted(group);
        if hosted.as_ref().is_some_and(|hosted| hosted.is_detached || hosted.record.phase == Phase::Merged) {
            self.note_missing(group, false);
            return self.remove_and_watch(group, visit).await;
        }

        let status = match node.group(group).status().await {
            Ok(status) => Some(status),
            Err(Unavailable::NoSuchGroup) => None,
            Err(_) => return Work::Pending,
        };

        // A recovery notes its partition before it stores the state, so the state must be read first.
        let state = local.state_of(group);
        if status.is_none() && local.activities().is_unsynced(group) {
            return Work::Pending;
        }

        let stored_replica = state.as_ref().and_then(|(_, members)| members.configuration.member_on(local.node_id()));
        let replica = status.as_ref().map(|status| status.replica).or(stored_replica.map(|member| member.replica));
        let placement =
            self.cluster.as_ref().map_or(Placement::Unknown, |cluster| cluster.catalog.view().placement(group));
        let has_data = local.activities().get(group).has_data;

        // This comes before the step, because a restart can wait for several election timeouts.
        let has_failed = status.as_ref().is_some_and(|status| status.role == RoleName::Failed);
        let is_listed = status.as_ref().is_some_and(|status| placement.lists(status.replica));
        let is_absent = (!is_listed || !has_data) && self.is_routed(group) && placement.has_voter_on(local.node_id());
        self.note_missing(group, has_failed || is_absent);

        let standing = match &placement {
            _ if hosted.is_some_and(|hosted| local.routes().is_merged_away(&hosted.record.descriptor)) => {
                Standing::Obsolete
            }
            Placement::Listed { members, wanted } => {
                let replica = replica.or(state.as_ref().map(|_| ReplicaId(0)));
                let listing = Listing::new(local.node_id(), &members.configuration, wanted);
                replica.map_or(Standing::Expected, |replica| listing.standing(replica))
            }
            // An empty replica has no range, so nothing proves that its group was merged away.
            Placement::Unlisted if state.is_none() && status.is_some() => {
                let is_due = self.waited(visit) >= self.context.poll_interval() * UNLISTED_AFTER;
                if !is_due || !self.cluster.as_ref().is_some_and(|cluster| cluster.catalog.is_current()) {
                    return Work::Pending;
                }
                Standing::Obsolete
            }
            Placement::Unlisted | Placement::Unknown => Standing::Expected,
        };

        if let (Some(status), Placement::Listed { wanted, .. }) = (&status, &placement)
            && has_only_voters_on(&status.configuration, wanted)
        {
            self.auditor.note_arrival(group);
        }

        if standing == Standing::Obsolete {
            let may_remove = local.may_remove(group) && self.auditor.has_other_copies(group).await;
            return if may_remove { self.remove_and_watch(group, visit).await } else { Work::Pending };
        }

        // Without a catalog, the application decides about all other failures.
        let may_restart = |status: &GroupStatus| self.cluster.is_some() || self.has_lost_data(status);

        let work = match next_action(status.as_ref(), state, has_data) {
            Action::Adopt((_, members)) if self.may_be_old_copy(group, &members, &placement) => Work::Pending,
            Action::Restart(status) if self.may_be_old_copy(group, &logged_members(status), &placement) => {
                Work::Pending
            }
            Action::Adopt(state) => self.adopt(group, state).await,
            Action::Join => self.join(group, &placement, visit).await,
            Action::Restart(status) if may_restart(status) => self.restart(group, visit).await,
            Action::ReopenWithData(status) => self.reopen_with_data(status).await,
            Action::ReopenEmpty => self.reopen(group).await,
            Action::Serve(status) => self.leader.lead(status, &placement, visit).await,
            Action::Restart(_) | Action::AwaitSnapshot => Work::Done,
        };

        // The partition must be in the catalog even if it has no leader, because other members may have to join it.
        let is_reported =
            self.cluster.as_ref().is_none_or(|cluster| cluster.reporter.report_if_newer(group, self.waited(visit)));
        if let (Standing::NotAdded, Some(status), Placement::Listed { members, .. }) = (standing, &status, &placement) {
            mismatches::report(&self.network, group, members, Mismatch::NotAdded(status.replica)).await;
            return Work::Pending;
        }

        let doubts = match &status {
            Some(status) => self.auditor.report(status, &mut visit.reported).await,
            None => Work::Done,
        };
        if is_reported { work.max(doubts) } else { Work::Pending }
    }

    /// Whether a partition's replica with these members could serve alone, although it may come from an old copy of
    /// the directories. Peers reject such a copy, so it cannot read the catalog. If they fail to detect the copy, the
    /// catalog still shows the voters that the partition has gained since.
    fn may_be_old_copy(&self, group: GroupId, own: &Members, placement: &Placement) -> bool {
        let is_alone = |members: &Members| has_only_voter(&members.configuration, self.local.node_id());
        if group == CATALOG || self.cluster.is_none() || !is_alone(own) {
            return false;
        }

        match placement {
            Placement::Unknown => true,
            Placement::Listed { members, .. } => members.index > own.index && !is_alone(members),
            Placement::Unlisted => false,
        }
    }

    fn note_missing(&self, group: GroupId, is_missing: bool) {
        if let Some(cluster) = &self.cluster {
            cluster.faults.set_missing(group, is_missing);
        }
    }

    fn waited(&self, visit: &Visit) -> Duration {
        self.context.now().saturating_sub(visit.since)
    }

    /// Creates an initial replica over the data that a split or the bootstrap has stored.
    async fn adopt(&self, group: GroupId, (position, members): (LogPosition, Members)) -> Work {
        if position != INITIAL_POSITION {
            // The log has lost this replica. The node replaces it when the group's leader contacts it.
            return Work::Pending;
        }

        let node = &self.node;
        let local = &self.local;

        let is_preferred = members.configuration.preferred_leader() == Some(local.node_id());
        let led_parent = local.activities().get(group).parent.filter(|_| is_preferred);
        if let Some(parent) = led_parent {
            self.announce_commit(parent);
        }

        let config =
            GroupConfig { group, configuration: Configuration::clone(&members.configuration), preferred_leader: None };
        match node.adopt_group(config, position).await {
            Ok(()) => {}
            Err(CreateGroupError::Removed { .. }) => return self.remove(group).await,
            Err(error) => {
                tracing::debug!(%group, %error, "cannot create the replica of a partition yet");
                return Work::Pending;
            }
        }

        local.activities().note_adopted(group);
        if let Some(parent) = led_parent {
            self.campaign(Some(parent), group, CAMPAIGN_TIMEOUT).await;
            // A follower learns of a commit only after it has acknowledged the entry, so the slowest follower may not
            // know yet.
            self.announce_commit(parent);
        } else if is_preferred && self.is_initial(group) {
            let now = self.context.now();
            let end = self.first_campaigns_end.get_or_init(|| now + CAMPAIGN_TIMEOUT);
            self.campaign(None, group, end.saturating_sub(now)).await;
        }
        Work::Pending
    }

    /// Whether a group comes from the bootstrap of a `Cluster`.
    fn is_initial(&self, group: GroupId) -> bool {
        let has_first_generation = self.local.hosted(group).is_some_and(|own| own.record.descriptor.generation == 1);
        self.cluster.is_some() && (group == CATALOG || has_first_generation)
    }

    /// The preferred leader campaigns when it is created, but the other members may not have applied the split, or
    /// have bootstrapped, by then.
    async fn campaign(&self, parent: Option<GroupId>, group: GroupId, timeout: Duration) {
        let handle = self.node.group(group);
        let mut backoff = self.context.backoff(timeout);

        while backoff.pause().await {
            match handle.status().await.map(|status| (status.role, status.term <= INITIAL_POSITION.term)) {
                // A repeated campaign may have replaced an election that had just started, so a pre-vote can be in a
                // later term.
                Ok((RoleName::PreCandidate, _) | (RoleName::Follower, true)) => {
                    parent.into_iter().for_each(|parent| self.announce_commit(parent));
                    let _ = handle.campaign().await;
                }
                Ok((RoleName::Candidate, _)) | Err(Unavailable::Overloaded(_)) => {}
                _ => return,
            }
        }
    }

    /// Followers learn of a commit with the next message, which may be two heartbeat intervals away. A barrier sends
    /// one now.
    fn announce_commit(&self, group: GroupId) {
        drop(self.node.group(group).read_barrier(ReadMode::Index));
    }

    /// Creates an empty replica if the catalog lists this node as a member.
    async fn join(&self, group: GroupId, placement: &Placement, visit: &Visit) -> Work {
        let local = &self.local;
        let member = match placement {
            Placement::Listed { members, .. } => members.configuration.member_on(local.node_id()).zip(Some(members)),
            Placement::Unlisted | Placement::Unknown => None,
        };
        let Some((member, members)) = member else {
            // The node may be creating a replacement. It opens the store before the replica exists, and reports nothing
            // afterwards.
            let may_be_created = local.activities().is_known(group)
                && self.waited(visit) < self.context.poll_interval() * UNLISTED_AFTER;
            return if may_be_created { Work::Pending } else { Work::Done };
        };

        if members.configuration.is_learner(member.replica) && !placement.wants(member.node) {
            // The leader is about to remove this learner, and would abort its copy.
            return Work::Pending;
        }

        let range = local.routes().descriptor(group).map(|descriptor| descriptor.range.clone());
        let may_split_here = range.is_some_and(|range| local.table().overlapping(&range).next().is_some());
        if !may_split_here || self.waited(visit) >= self.context.poll_interval() * JOIN_AFTER {
            let result = self.node.join_group(group, member.replica).await;
            tracing::debug!(%group, replica = %member.replica, ?result, "joining a group");
            if matches!(result, Err(CreateGroupError::Removed { .. })) && self.is_routed(group) {
                mismatches::report(&self.network, group, members, Mismatch::Removed(member.replica)).await;
            }
        }
        Work::Pending
    }

    /// The catalog still lists the source of a merge for a moment after this node has removed it, but the routes do
    /// not.
    fn is_routed(&self, group: GroupId) -> bool {
        group == CATALOG || self.local.routes().descriptor(group).is_some()
    }

    /// Handles a replica that has joined, and whose data has then arrived through the parent's split. Reopening it
    /// keeps its term and its vote.
    async fn reopen_with_data(&self, status: &GroupStatus) -> Work {
        if status.last_index > LogIndex(0) {
            return Work::Pending;
        }

        // The leader offers snapshots until its next probe shows that the replica needs only the log.
        let defer_snapshots = || {
            let until = self.context.now() + self.context.poll_interval() * PROBED_AFTER;
            self.local.activities().defer_snapshots(status.group, until);
        };

        defer_snapshots();
        let work = self.reopen(status.group).await;
        defer_snapshots();
        work
    }

    /// Makes a running replica read its position from the store again.
    async fn reopen(&self, group: GroupId) -> Work {
        if self.node.close_group(group).await.is_ok() {
            let _ = self.node.group(group).restart().await;
        }
        Work::Pending
    }

    /// Whether a replica has failed to open because the store lacks the data that precedes its log.
    fn has_lost_data(&self, status: &GroupStatus) -> bool {
        let local = &self.local;
        let was_opened = local.activities().is_known(status.group);
        let has_failed_to_open =
            was_opened && status.failure.as_ref().is_some_and(|failure| failure.index == LogIndex(0));

        // Such a replica reports the start of its log as applied. A replayed split may have stored its data since.
        let stored = local.hosted(status.group).filter(|_| local.activities().get(status.group).has_data);
        let stored_index = stored.map_or(LogIndex(0), |hosted| hosted.position.index);

        has_failed_to_open && stored_index < status.applied_index
    }

    async fn restart(&self, group: GroupId, visit: &mut Visit) -> Work {
        let now = self.context.now();
        if now < visit.restart_at {
            return Work::Pending;
        }

        visit.restart_at = now + self.context.poll_interval() * (2 << visit.restarts.min(RESTART_BACKOFF_MAX));
        visit.restarts += 1;

        let lacks_source = self.local.activities().get(group).lacks_source;
        if lacks_source && self.has_been_overtaken(group) {
            // Without its data, the replica discards its log and receives a snapshot from after that command.
            self.forget(group).await;
        }

        let result = self.node.group(group).restart().await;
        tracing::info!(%group, ?result, "restarting a failed replica");
        Work::Pending
    }

    /// Whether another replica of a partition has a newer range than this node's replica.
    fn has_been_overtaken(&self, group: GroupId) -> bool {
        let Some(hosted) = self.local.hosted(group) else { return false };
        let own = &hosted.record.descriptor;
        self.local.routes().descriptor(group).is_some_and(|known| known.generation > own.generation)
    }

    /// A replacement may open just after the removal, so the wait for it starts again then.
    async fn remove_and_watch(&self, group: GroupId, visit: &mut Visit) -> Work {
        let work = self.remove(group).await;
        visit.since = self.context.now();
        work
    }

    /// Removes a replica and its data, as soon as no merge can need them.
    async fn remove(&self, group: GroupId) -> Work {
        if !self.local.table().is_pinned(group) {
            match self.node.remove_group_anyway(group).await {
                Ok(()) | Err(ControlError::Unavailable(Unavailable::NoSuchGroup)) => self.forget(group).await,
                Err(error) => tracing::debug!(%group, %error, "cannot remove a replica yet"),
            }
        }

        // The next visit checks the result. The node may also have been added to the group again.
        Work::Pending
    }

    async fn forget(&self, group: GroupId) {
        if self.local.state_of(group).is_some()
            && let Err(error) = self.storage.unblock(move |store| store.forget(group)).await
        {
            let what = if group == CATALOG { "the catalog" } else { "a partition" };
            tracing::warn!(%group, %error, "cannot delete the data of {what}");
        }
    }
}

/// The newest members in a replica's log.
fn logged_members(status: &GroupStatus) -> Members {
    Members { configuration: status.configuration.clone(), index: status.configuration_index }
}
