//! The background work of a node. The controller looks at a group only when something about it has changed, and again while work
//! is pending, so idle partitions cost nothing.
//!
//! It stores nothing. Each step follows from the replicated state and is safe to repeat, so any node may fail at any point.

mod calls;
mod coordinator;
mod expiring;
mod following;
mod founding;
mod greeting;
mod integrity;
mod leading;
mod merging;
mod mismatches;
mod naming;
mod presync;
mod replicas;
mod requested_merges;
mod schedule;
mod scheduling;
mod splitting;
mod survey;
mod upgrading;
mod verifying;
mod view;
mod watching;

pub(crate) use calls::Message;
pub use integrity::Verification;
pub(crate) use integrity::{Capture, publish};
pub(crate) use presync::sync_and_split;
#[cfg(test)]
pub(crate) use requested_merges::merge_outcome;
pub(crate) use survey::Survey;
pub(crate) use view::{ClusterLink, View};

use crate::catalog::CATALOG;
use crate::environment::BoxFuture;
use crate::router::Router;
use futures_util::future::{FutureExt, join, join3, join4};
use futures_util::stream::{FuturesUnordered, StreamExt};
use integrity::{Auditor, Report, investigate_symptoms};
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use raftyard_node::status::{Event, RoleName};
use schedule::Schedule;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

pub(crate) struct Controller {
    router: Arc<Router>,
    /// `None` on a node without a catalog.
    cluster: Option<Arc<ClusterLink>>,
    auditor: Arc<Auditor>,
}

/// What the controller remembers about a group between two visits, while work is pending.
#[derive(Clone, Copy, Debug, Default)]
struct Visit {
    /// When the work started.
    since: Duration,
    /// The commit index at the previous visit.
    committed: Option<LogIndex>,
    /// Whether a learner is catching up, so that the group counts towards the limit on moves.
    is_filling: bool,
    /// The number of restarts of a failed replica, and the earliest time of the next one.
    restarts: u32,
    restart_at: Duration,
    /// What a doubtful replica has last reported to its leader.
    reported: Option<Report>,
}

/// Whether a group needs another visit even if nothing changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Done,
    Pending,
}

impl Controller {
    pub(crate) fn new(router: Arc<Router>, cluster: Option<Arc<ClusterLink>>) -> Controller {
        let auditor = match &cluster {
            Some(cluster) => Arc::clone(&cluster.auditor),
            None => Arc::new(Auditor::new(Arc::clone(&router))),
        };

        Controller { router, cluster, auditor }
    }

    /// Returns the future that does all the work. It runs until it is dropped.
    pub(crate) fn run(self) -> BoxFuture<()> {
        Box::pin(async move {
            let cluster = async {
                if let Some(cluster) = &self.cluster {
                    let catalog = join3(cluster.follow_catalog(), cluster.send_reports(), cluster.coordinate());
                    join3(catalog, self.auditor.run_comparisons(cluster), investigate_symptoms(cluster)).await;
                }
            };
            let groups = join3(self.visit_groups(), self.watch_events(), self.serve_calls());
            let timers = join(presync::sync_at_intervals(&self.router), watching::ping_doubted_nodes(&self.router));
            join4(groups, timers, self.auditor.save_marks(), cluster).await;
        })
    }

    async fn visit_groups(&self) {
        let (environment, interval) = (self.router.environment(), self.router.poll_interval());
        let (mut schedule, mut visits, mut timer) =
            (Schedule::default(), FuturesUnordered::new(), None::<BoxFuture<()>>);
        let step = |context: &mut Context<'_>| {
            while let Poll::Ready(Some((group, visit))) = visits.poll_next_unpin(context) {
                schedule.finish(group, visit);
            }
            if schedule.has_pending()
                && timer.get_or_insert_with(|| environment.sleep(interval)).poll_unpin(context).is_ready()
            {
                timer = None;
                schedule.retry();
                context.waker().wake_by_ref();
            }
            let mut woken = self.router.local().activities().take_woken(context.waker());
            while let Some(group) = woken.pop_first() {
                schedule.note_change(group);
            }
            while let Some((group, visit)) = schedule.start() {
                let mut visit = visit.unwrap_or_else(|| Visit { since: environment.now(), ..Visit::default() });
                visits.push(
                    async move { (group, (self.visit(group, &mut visit).await == Work::Pending).then_some(visit)) },
                );
                context.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        };
        poll_fn(step).await;
    }

    /// Wakes all groups at startup, and later those that fail. Also notices deposed leaders, of which a hung or failed store is not notified.
    async fn watch_events(&self) {
        let node = self.router.node();
        let local = self.router.local();
        let environment = self.router.environment();
        let config = self.router.config();
        let (mut events, mut may_have_missed) = (node.events(), true);
        let stored: Vec<GroupId> = local.table().values().map(|hosted| hosted.record.group()).collect();
        stored.into_iter().chain([CATALOG]).for_each(|group| local.activities().wake(group));
        loop {
            while may_have_missed {
                may_have_missed = self.make_up_for_missed_events().await.is_none();
                environment.sleep(config.poll_interval).await;
            }
            match events.next().await {
                Some(Event::GroupFailed { group, .. } | Event::GroupRemoved { group, .. }) => {
                    let mut activities = local.activities();
                    activities.note_role(group, false);
                    activities.wake(group);
                }
                Some(Event::LeaderChanged { group, leader, .. }) => {
                    local.activities().note_role(group, leader == Some(local.node_id()))
                }
                Some(Event::Missed { .. }) => may_have_missed = true,
                Some(_) => {}
                None => return,
            }
        }
    }

    /// Returns `None` if the node cannot query its groups now.
    async fn make_up_for_missed_events(&self) -> Option<()> {
        let node = self.router.node();
        let local = self.router.local();
        let statuses = node.unhealthy_groups().await.ok()?;
        let mut activities = local.activities();
        activities.forget_roles();
        for status in statuses {
            if status.failure.is_some() {
                activities.wake(status.group);
            }
            if status.role != RoleName::Leader && activities.get(status.group).leads {
                activities.note_role(status.group, false);
            }
        }
        Some(())
    }

    fn waited(&self, visit: &Visit) -> Duration {
        self.router.now().saturating_sub(visit.since)
    }
}
