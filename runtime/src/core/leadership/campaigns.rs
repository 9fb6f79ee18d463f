//! Limits how many groups of a core campaign at a time. Tens of thousands of groups can start, or lose their leaders, at once. If
//! they all requested votes together, the responses would arrive after the election timeouts, and no candidate would win.
//!
//! The limit must never permanently keep a replica from campaigning. A replica that exceeds it is queued. Recently written groups
//! go first, because callers may be waiting for them. A queued replica also tries again at its next election timeout.

use super::Leadership;
use crate::core::apply::ApplyTracker;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::{Replicas, Update};
use crate::core::transport::outbox::Outbox;
use raftyard_raft::{GroupId, Instant, Role};
use raftyard_storage::wal::BatchSeq;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

/// Maximum number of concurrent campaigns.
const CAMPAIGNS_MAX: usize = 1024;
/// An undecided campaign stops counting towards the limit after this long, because its peers may be down or may not have the
/// group yet. If this core has unread input, the responses may be in it, so the core waits for an election timeout instead.
const OUTCOME_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Campaigns {
    /// New replicas that are the preferred leader, and replicas that led when their node stopped. Each appears once.
    first: VecDeque<(Row, GroupId)>,
    /// Replicas from `first` that cannot reach a quorum yet.
    unreachable: Vec<(Row, GroupId)>,
    /// Replicas whose election timeout expired while the limit was reached, each listed once. Replicas that were queued in an
    /// earlier timeout period go first, so that none starves. Within a period, the most recently written replicas go first.
    waiting: BinaryHeap<(Reverse<u64>, BatchSeq, Row)>,
    /// The replicas that campaign, and since when. Bounded by `CAMPAIGNS_MAX`.
    running: VecDeque<(Row, Instant)>,
}

/// The state that campaigns borrow. A campaign dials the voters of its group, and a lagging replica records that it abstains.
pub(in crate::core) struct CampaignView<'a> {
    pub(in crate::core) cx: &'a mut Context,
    pub(in crate::core) replicas: &'a mut Replicas,
    pub(in crate::core) links: Outbox<'a>,
    pub(in crate::core) watch: &'a mut ApplyTracker,
    /// Whether the log has failed or makes no progress.
    pub(in crate::core) is_stalled: bool,
}

impl Leadership {
    /// Queues a replica to campaign with priority. It is either new and the preferred leader, or it voted for itself before its
    /// node stopped. After a restart of all nodes, one replica per group therefore campaigns immediately.
    pub(in crate::core) fn campaign_first(&mut self, replicas: &ReplicaTable, row: Row) {
        let group = replicas[row].raft.group();
        self.campaigns.first.push_back((row, group));
    }

    /// Retries the replicas that could not reach a quorum. Called when a connection to or from another core is established.
    pub(in crate::core) fn retry_campaigns(&mut self) {
        self.campaigns.first.extend(self.campaigns.unreachable.drain(..));
    }

    /// Starts queued campaigns, up to the limit.
    pub(in crate::core) fn begin_campaigns(&mut self, view: &mut CampaignView<'_>) {
        while !self.campaigns.first.is_empty() && self.may_start_campaign(view, view.cx.now) {
            let Some((row, group)) = self.campaigns.first.pop_front() else { return };
            if view.replicas[row].raft.group() != group {
                // Removed meanwhile.
            } else if could_win(view.replicas, &mut view.links, row) {
                self.begin_campaign(view, row);
            } else {
                self.campaigns.unreachable.push((row, group));
            }
        }
        while !self.campaigns.waiting.is_empty() && self.may_start_campaign(view, view.cx.now) {
            let Some((.., row)) = self.campaigns.waiting.pop() else { return };
            view.replicas[row].leave_campaign_queue();
            self.begin_campaign(view, row);
        }
    }

    fn begin_campaign(&mut self, view: &mut CampaignView<'_>, row: Row) {
        if self.abstains(view.cx, view.replicas, view.watch, row) {
            return;
        }
        // A learner cannot campaign, and the replica may have found a leader by now.
        if view.replicas.update(view.cx, &view.links, row, |replica, cx| {
            replica.runs() && replica.raft_mut().campaign(cx.now).is_ok()
        }) {
            self.campaigns.running.push_back((row, view.cx.now));
        }
    }

    /// Handles a replica's expired deadline. After an election timeout, the replica campaigns as soon as the limit allows.
    pub(in crate::core) fn handle_replica_deadline(
        &mut self,
        view: &mut CampaignView<'_>,
        now: Instant,
        update: &Update,
    ) {
        let row = update.row();
        if !view.replicas[row].runs() {
            return;
        }
        let raft = &view.replicas[row].raft;
        let campaigns = raft.role() != Role::Leader && raft.deadline().is_some_and(|deadline| deadline <= now);
        if campaigns && self.abstains(view.cx, view.replicas, view.watch, row) {
            return view.replicas.raft_mut(update).postpone_election(now);
        }
        // Replicas in `first` have priority, and this replica may be among them.
        let room = self.campaigns.first.is_empty() && self.may_start_campaign(view, now);
        if campaigns && !room {
            view.replicas.raft_mut(update).postpone_election(now);
            let replica = &mut view.replicas[row];
            if replica.join_campaign_queue() {
                let timeouts =
                    now.0 / u64::try_from(view.cx.settings.election_timeout_min.as_nanos()).unwrap_or(u64::MAX).max(1);
                self.campaigns.waiting.push((Reverse(timeouts), replica.stored.last_batch(), row));
            }
            return;
        }
        let raft = view.replicas.raft_mut(update);
        if raft.role() == Role::Leader && raft.commit() < raft.last().index {
            let intervals = view.cx.settings.election_timeout_max.div_duration_f64(view.cx.config.heartbeat_interval);
            let group = raft.group();
            raft.note_bulk_deliveries(|node| view.links.has_delivered_bulk(node, group, intervals.ceil() as u64));
        }
        raft.handle_deadline(now);
        if campaigns && matches!(raft.role(), Role::PreCandidate | Role::Candidate) {
            self.campaigns.running.push_back((row, now));
        }
    }

    /// Whether a replica leaves the election to the others for now. Both reasons are evaluated, so that their time limits
    /// run concurrently.
    fn abstains(&mut self, cx: &Context, replicas: &ReplicaTable, watch: &mut ApplyTracker, row: Row) -> bool {
        self.draining.abstains(cx, replicas, row) | watch.abstains_for_lag(cx, replicas, row)
    }

    fn may_start_campaign(&mut self, view: &CampaignView<'_>, now: Instant) -> bool {
        if view.is_stalled {
            // The replica's own vote would wait for the disk, and its new term would later depose another leader.
            return false;
        }
        let timeout = if view.cx.behind { view.cx.settings.election_timeout_min } else { OUTCOME_TIMEOUT };
        let running = &mut self.campaigns.running;
        while let Some(&(row, since)) = running.front() {
            let role = view.replicas[row].raft.role();
            if matches!(role, Role::PreCandidate | Role::Candidate) && now < since.after(timeout) {
                break;
            }
            running.pop_front();
        }
        running.len() < CAMPAIGNS_MAX
    }
}

/// Whether this core is connected to a quorum in both directions.
fn could_win(replicas: &ReplicaTable, links: &mut Outbox<'_>, row: Row) -> bool {
    let raft = &replicas[row].raft;
    raft.configuration().members().iter().for_each(|member| links.connect(member.node, raft.group()));
    let reachable = raft.configuration().members().iter().enumerate().filter(|(_, member)| {
        let core = links.core_hosting(member.node, raft.group());
        let hears = core.is_some_and(|core| links.receives_from(member.node, core));
        member.replica == raft.replica() || (hears && links.reaches(member.node, raft.group()))
    });
    raft.configuration().is_quorum(reachable.map(|(member_index, _)| 1 << member_index).sum())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;

    fn campaigning(host: &TestHost) -> usize {
        host.replicas.iter().filter(|replica| replica.raft.role() == Role::PreCandidate).count()
    }

    #[test]
    fn preferred_leader_campaigns_only_once_it_reaches_a_quorum() {
        let (mut leadership, mut host) = (Leadership::new(Instant(0)), TestHost::new());
        let row = host.add_group(1, &[1, 2, 3], &[]);
        leadership.campaign_first(&host.parts.replicas, row);
        leadership.begin_campaigns(&mut host.campaign_view());
        assert_eq!(campaigning(&host), 0);
        host.connect(2);
        leadership.retry_campaigns();
        leadership.begin_campaigns(&mut host.campaign_view());
        assert_eq!(campaigning(&host), 1);
    }

    #[test]
    fn campaigns_beyond_the_limit_start_after_the_outcome_timeout() {
        let (mut leadership, mut host) = (Leadership::new(Instant(0)), TestHost::new());
        let rows: Vec<_> = (1..=CAMPAIGNS_MAX as u64 + 3).map(|group| host.add_group(group, &[1, 2], &[])).collect();
        let timeout = host.cx.settings.election_timeout_max;
        let now = host.pass(timeout);
        for &row in &rows {
            let update = host.parts.replicas.begin_update(&mut host.parts.cx, &host.parts.links, row);
            leadership.handle_replica_deadline(&mut host.campaign_view(), now, &update);
            host.parts.replicas.finish_deadline(&mut host.parts.cx, &host.parts.links, update);
        }
        leadership.begin_campaigns(&mut host.campaign_view());
        assert_eq!(campaigning(&host), CAMPAIGNS_MAX);
        host.pass(OUTCOME_TIMEOUT);
        leadership.begin_campaigns(&mut host.campaign_view());
        assert_eq!(campaigning(&host), rows.len());
    }

    #[test]
    fn failed_core_does_not_campaign() {
        let (mut leadership, mut host) = (Leadership::new(Instant(0)), TestHost::new());
        let row = host.add_group(1, &[1], &[]);
        host.cx.phase = crate::core::context::Phase::Failed;
        leadership.campaign_first(&host.parts.replicas, row);
        leadership.begin_campaigns(&mut host.campaign_view());
        assert_eq!(host.replicas[row].raft.role(), Role::Follower);
    }
}
