//! The steps of a visit that concern doubtful replicas. A follower reports itself, a quarantined leader hands over, and
//! a sound leader removes faulty members. The usual moves then add new replicas, which are checked here too.

use super::Auditor;
use super::calls::{ask, inspect};
use super::case::Rank;
use super::unblocking::waits_for_snapshot;
use crate::controller::client::CatalogClient;
use crate::controller::messages::IntegrityCall;
use crate::controller::work::Work;
use crate::erased::OrderBy;
use crate::erased::concurrent::join_all;
use crate::quarantine::{Mark, QuarantineReason};
use crate::steps::{Step, is_healthy};
use raftyard_node::requests::MemberChange;
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{GroupId, Member, NodeId, ReplicaId};
use std::time::Duration;

/// The number of poll intervals after which a replica repeats an unchanged report.
const REPORT_AGAIN_AFTER: u32 = 4;

/// The last report of a replica.
#[derive(Clone, Copy, Debug)]
pub(in crate::controller) struct Report {
    leader: Option<NodeId>,
    reason: Option<QuarantineReason>,
    repeat_at: Duration,
}

impl Auditor {
    /// Acts on what this node has observed about its replica, in any role.
    pub(in crate::controller) async fn report(&self, status: &GroupStatus, last: &mut Option<Report>) -> Work {
        self.note_failure(status);
        self.report_to_leader(status, last).await.max(self.follow_difference(status))
    }

    /// Keeps the leader informed while this node's replica is doubtful.
    async fn report_to_leader(&self, status: &GroupStatus, last: &mut Option<Report>) -> Work {
        let context = &self.context;
        if status.role == RoleName::Leader {
            *last = None;
            return Work::Done;
        }
        self.state().cases.remove(&status.group);

        // A learner is checked when it is promoted.
        let Some(condition) = self.condition(status) else { return Work::Done };
        let awaits_check = condition.mark.is_unchecked_copy
            && status.configuration.is_voter(status.replica)
            && self.local.is_established();
        let is_doubtful = awaits_check || condition.mark.is_quarantined() || condition.failed_copies > 0;
        if !is_doubtful && last.take().is_none() {
            return Work::Done;
        }

        let now = context.now();
        let leader = status.leader.filter(|_| condition.is_running);
        let reason = condition.mark.reason;
        if last.is_some_and(|last| last.leader == leader && last.reason == reason && now < last.repeat_at) {
            return Work::Pending;
        }

        let repeat_at = now + context.poll_interval() * REPORT_AGAIN_AFTER;
        *last = is_doubtful.then_some(Report { leader, reason, repeat_at });

        let voters = status.configuration.voters().map(|voter| voter.node);
        let receivers =
            voters.filter(|node| leader.is_none_or(|leader| leader == *node) && self.network.is_confirmed(*node));
        let call = IntegrityCall::Report(status.group, condition);
        join_all(receivers.map(|node| ask::<()>(&self.network, node, call.clone(), context.poll_interval()))).await;
        Work::Pending
    }

    /// Notes that a partition has all of its wanted voters, so that it no longer needs a source for copies.
    pub(in crate::controller) fn note_arrival(&self, group: GroupId) {
        let mut state = self.state();

        state.failed_copies.remove(&group);
        if let Some(case) = state.cases.get_mut(&group) {
            case.forget_failed_copies();
        }
    }

    /// Updates a leader's knowledge at the start of its visit, and compares the replicas if one of them is undecided.
    pub(in crate::controller) fn review(&self, status: &GroupStatus) -> Work {
        let Some(own) = self.condition(status) else { return Work::Done };
        let members = status.configuration.members().iter().map(|member| member.replica);
        let available: Vec<ReplicaId> = members.filter(|replica| is_healthy(status, *replica)).collect();

        let (has_quarantined, has_undecided) = self.with_case(status.group, |case| {
            case.note_visit(self.context.now(), self.context.poll_interval());
            case.note(self.local.node_id(), &own);
            case.note_members(&status.configuration, &available);
            case.expire_futility(&status.configuration, self.context.now(), self.context.poll_interval());
            (case.quarantined().next().is_some(), case.has_undecided_voter(&status.configuration))
        });

        let needs_comparison = has_undecided && self.local.can_compare();
        if needs_comparison {
            self.request_comparison(status.group);
        }
        if has_quarantined || needs_comparison { Work::Pending } else { Work::Done }
    }

    /// Moves the nodes that should not lead to the end of the list.
    pub(in crate::controller) fn sort_leaders(&self, group: GroupId, nodes: &mut [NodeId]) {
        self.with_case(group, |case| nodes.order_by_key(|node| case.rank(*node)));
    }

    /// Returns the next step that moves the leadership away, if this replica is quarantined or its copies have failed,
    /// and if another voter is better.
    pub(in crate::controller) async fn hand_over(&self, status: &GroupStatus) -> Option<Step> {
        let group = status.group;
        let own_rank = self.with_case(group, |case| case.rank(self.local.node_id()));
        if own_rank == Rank::default() {
            return None;
        }

        // No better source is needed while a copy waits for its comparison. That source may have to leave the group,
        // and would then return the leadership at once.
        let has_copy = status.configuration.learners().any(|learner| is_healthy(status, learner.replica));
        if has_copy && !own_rank.is_quarantined {
            return None;
        }

        // Without asking first, quarantined replicas would pass the leadership around until their reports arrive.
        let rank = |voter: &Member| self.with_case(group, |case| case.rank(voter.node));
        let is_preferred = |voter: &Member| status.preferred_leader == Some(voter.node);
        let (successor, is_draining) = self
            .voters_except(status, Mark::is_quarantined)
            .await
            .into_iter()
            .filter(|(voter, is_draining)| rank(voter) < own_rank && (own_rank.is_quarantined || !is_draining))
            .min_by_key(|(voter, is_draining)| (*is_draining, rank(voter), !is_preferred(voter)))?;

        if is_draining {
            self.state().led_by_draining.insert(group);
        }

        // The library would return the leadership to the preferred leader, but changing that leader needs a majority.
        Some(match is_preferred(&successor) || waits_for_snapshot(status) {
            true => Step::Transfer(successor.node),
            false => Step::Change(vec![MemberChange::PreferLeader(successor.replica)]),
        })
    }

    /// Whether this node must drain too. A draining leader would otherwise return the leadership to a quarantined
    /// replica on this node.
    pub(in crate::controller) fn needs_draining(&self) -> bool {
        let groups = &mut self.state().led_by_draining;

        groups.retain(|group| {
            self.local.hosted(*group).is_some_and(|hosted| self.integrity.is_quarantined(&hosted.record))
        });
        !groups.is_empty()
    }

    pub(in crate::controller) fn note_draining(&self, is_draining: bool) {
        self.state().is_draining = is_draining;
    }

    /// Asks the healthy voters of a partition that this node leads. Returns those whose mark is not excluded, each with
    /// whether its node is draining.
    pub(in crate::controller) async fn voters_except(
        &self,
        status: &GroupStatus,
        is_excluded: fn(&Mark) -> bool,
    ) -> Vec<(Member, bool)> {
        let check = async |voter: Member| {
            let condition = inspect(&self.network, status.group, voter, self.context.call_timeout()).await?;

            self.with_case(status.group, |case| case.note(voter.node, &condition));
            (!is_excluded(&condition.mark)).then_some((voter, condition.is_draining))
        };

        let healthy = status.configuration.voters().filter(|voter| is_healthy(status, voter.replica));
        join_all(healthy.map(check)).await.into_iter().flatten().collect()
    }

    /// Returns the step that removes a faulty member, if that is due and safe. Its node stays wanted.
    pub(in crate::controller) fn discard_faulty(
        &self,
        catalog: &CatalogClient,
        status: &GroupStatus,
        wanted: &[NodeId],
    ) -> Option<Step> {
        let group = status.group;
        let manifest = self.local.manifest().filter(|manifest| manifest.is_established())?;

        // A replica keeps its vote for as long as its node could not take a new copy.
        let is_learner = |member: &Member| status.configuration.is_learner(member.replica);
        let is_replaceable = |member: &Member| {
            catalog.view().alive.contains(&member.node)
                && !manifest.controls.maintenance.contains(&member.node)
                && check_discard(status, member.replica, wanted).is_ok()
        };
        let faulty: Vec<Member> = self.with_case(group, |case| case.faulty().collect());
        let next = faulty.iter().copied().find(is_learner).or_else(|| faulty.into_iter().find(is_replaceable));

        let now = self.context.now();
        let replica = next.map(|member| member.replica);
        let is_due = self.with_case(group, |case| case.is_replacement_due(replica, now, self.context.poll_interval()));
        let member = next.filter(|_| is_due)?;

        if is_learner(&member) {
            // The snapshots of this replica may be at fault, so another voter should send the next one.
            *self.state().failed_copies.entry(group).or_default() += 1;
        } else if !self.require_comparison(group, |comparison| comparison.allows_discarding(member.replica)) {
            return None;
        }

        tracing::warn!(%group, node = %member.node, "replacing a quarantined replica");
        Some(Step::Change(vec![MemberChange::Remove(member.replica)]))
    }

    /// Whether a step may be taken. A step that promotes a learner or removes a voter needs a recent comparison.
    pub(in crate::controller) fn allows(&self, catalog: &CatalogClient, status: &GroupStatus, step: &Step) -> bool {
        let changes = match step {
            Step::Add(_) => return true,
            Step::Transfer(node) => return !self.with_case(status.group, |case| case.rank(*node).is_quarantined),
            Step::Change(changes) => changes,
        };

        let mut promoted = Vec::new();
        let mut removed = Vec::new();
        for change in changes {
            match *change {
                MemberChange::Promote(replica) => promoted.push(replica),
                MemberChange::Remove(replica) if status.configuration.is_voter(replica) => removed.push(replica),
                _ => {}
            }
        }

        let can_compare = self.local.is_established() && self.local.hosted(status.group).is_some();
        if !can_compare || promoted.is_empty() && removed.is_empty() {
            return true;
        }

        let is_lost = |voter: Member| {
            catalog.view().is_lost(voter.node) || is_down_for(status, voter, catalog.settings().down_after)
        };
        self.require_comparison(status.group, |comparison| {
            // An entry that is not applied yet may commit the import, and its majority may need the removed voters.
            let may_be_outdated = comparison.import.is_some() && status.applied_index < status.last_index;
            !may_be_outdated && comparison.allows_exchange(&promoted, &removed, is_lost)
        })
    }
}

/// Checks that a partition can spare a voter until its replacement has caught up. `status` is that of the leader.
pub(in crate::controller) fn check_discard(
    status: &GroupStatus,
    replica: ReplicaId,
    wanted: &[NodeId],
) -> Result<(), String> {
    let group = status.group;
    let others = || status.configuration.voters().filter(|voter| voter.replica != replica);

    if others().filter(|voter| is_healthy(status, voter.replica)).count() <= others().count() / 2 {
        Err(format!(
            "partition {group} would have no healthy majority without this replica; bring its other replicas back first"
        ))
    } else if status.configuration.voters().count() < wanted.len() {
        Err(format!("partition {group} already lacks a replica; wait until the status is settled"))
    } else {
        Ok(())
    }
}

fn is_down_for(status: &GroupStatus, member: Member, time: Duration) -> bool {
    status.peers.iter().any(|peer| peer.replica == member.replica && peer.down_for >= Some(time))
}
