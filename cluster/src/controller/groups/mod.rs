//! Visits this node's groups, and takes the next step for each of them. A group is visited only when something about it
//! has changed, and again while work is pending, so idle partitions cost nothing.

mod action;
mod leading;
mod replicas;
mod schedule;

pub(super) use leading::{GroupLeader, Placing};
pub(super) use replicas::{Replicas, Reporting};

use super::integrity::Report;
use super::work::Work;
use crate::catalog::CATALOG;
use crate::context::NodeContext;
use crate::environment::BoxFuture;
use crate::local::LocalGroups;
use crate::router::Network;
use futures_util::future::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use raftyard_node::entries::LogIndex;
use raftyard_node::status::{Event, RoleName};
use raftyard_node::{GroupId, Node};
use schedule::Schedule;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;

/// What the controller remembers about a group between two visits, while work is pending.
#[derive(Clone, Copy, Debug, Default)]
struct Visit {
    /// When the work started.
    since: Duration,
    /// The commit index at the previous visit.
    committed: Option<LogIndex>,
    /// The number of restarts of a failed replica, and the earliest time of the next one.
    restarts: u32,
    restart_at: Duration,
    /// What a doubtful replica has last reported to its leader.
    reported: Option<Report>,
}

pub(super) async fn visit_groups(context: &NodeContext, local: &LocalGroups, replicas: &Replicas) {
    let interval = context.poll_interval();
    let mut schedule = Schedule::default();
    let mut visits = FuturesUnordered::new();
    let mut timer = None::<BoxFuture<()>>;

    let step = |task: &mut Context<'_>| {
        while let Poll::Ready(Some((group, visit))) = visits.poll_next_unpin(task) {
            schedule.finish(group, visit);
        }

        if schedule.has_pending() && timer.get_or_insert_with(|| context.sleep(interval)).poll_unpin(task).is_ready() {
            timer = None;
            schedule.retry();
            task.waker().wake_by_ref();
        }

        let mut woken = local.activities().take_woken(task.waker());
        while let Some(group) = woken.pop_first() {
            schedule.note_change(group);
        }

        while let Some((group, visit)) = schedule.start() {
            let mut visit = visit.unwrap_or_else(|| Visit { since: context.now(), ..Visit::default() });
            visits.push(async move {
                let work = replicas.visit(group, &mut visit).await;
                (group, (work == Work::Pending).then_some(visit))
            });
            task.waker().wake_by_ref();
        }
        Poll::<()>::Pending
    };

    poll_fn(step).await;
}

/// Wakes all groups at startup, and later those that fail. Also notices closed connections, and deposed leaders, of
/// which a hung or failed store is not notified.
pub(super) async fn watch_events(node: &Node, network: &Network, local: &LocalGroups) {
    let context = network.context();
    let mut events = node.events();
    let mut may_have_missed = true;

    let stored: Vec<GroupId> = local.table().values().map(|hosted| hosted.record.group()).collect();
    for group in stored.into_iter().chain([CATALOG]) {
        local.activities().wake(group);
    }

    loop {
        while may_have_missed {
            may_have_missed = make_up_for_missed_events(node, local).await.is_none();
            context.sleep(context.poll_interval()).await;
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
            Some(Event::PeerUnreachable { node, .. }) => network.reach().note_disconnection(node),
            Some(Event::Missed { .. }) => may_have_missed = true,
            Some(_) => {}
            None => return,
        }
    }
}

/// Returns `None` if the node cannot query its groups now.
async fn make_up_for_missed_events(node: &Node, local: &LocalGroups) -> Option<()> {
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
