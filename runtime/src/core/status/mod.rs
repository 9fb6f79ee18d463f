//! Collects the status of all groups of a core. The work is spread over several turns, so that a query over a hundred thousand
//! groups does not delay other requests.

mod health;

use crate::apply::ApplyState;
use crate::core::apply::ApplyTracker;
use crate::core::context::Context;
use crate::core::group::ReplicaTable;
use crate::core::group::replica::Replica;
use crate::core::group::replica::members::members_without;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::placement::preferred_leaders;
use crate::core::transport::Links;
use crate::group::{CoreStatus, GroupStatus, RoleName};
use crate::health::DiskHealth;
use crate::request::{Answer, GroupLocation, HealthReply, Limit, StatusFilter, StatusReply, Unavailable};
use health::HealthCount;
use raftyard_raft::{GroupId, Peer};
use raftyard_storage::wal::Wal;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of pending queries. Further queries are rejected.
const QUERIES_MAX: usize = 16;
/// Maximum number of groups visited per turn.
const VISITED_MAX: Row = 1024;

/// Status queries over all groups, oldest first.
#[derive(Debug, Default)]
pub(super) struct StatusQueries {
    waiting: VecDeque<StatusQuery>,
}

/// A query in progress.
#[derive(Debug)]
struct StatusQuery {
    /// The row to visit next.
    next: Row,
    found: QueryResults,
}

/// A query's results so far, and its reply channel.
#[derive(Debug)]
enum QueryResults {
    Statuses(StatusFilter, Vec<GroupStatus>, StatusReply),
    Health(Box<HealthCount>, HealthReply),
}

/// The state that status queries read. They change nothing, and borrow `cx` mutably only to respond.
pub(super) struct StatusView<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replicas: &'a Replicas,
    pub(super) links: &'a Links,
    pub(super) watch: &'a ApplyTracker,
}

impl QueryResults {
    fn add(&mut self, view: &StatusView<'_>, row: Row) {
        match self {
            QueryResults::Statuses(StatusFilter::Trailing, found, _) => {
                if has_trailing_member(&view.replicas[row]) {
                    found.push(status_of(view.cx, view.replicas, view.links, row));
                }
            }
            QueryResults::Statuses(only, found, _) => {
                let status = status_of(view.cx, view.replicas, view.links, row);
                if *only == StatusFilter::Everybody
                    || is_unhealthy(&status)
                    || has_stalled_replica(view.replicas, view.watch, row, &status)
                {
                    found.push(status);
                }
            }
            QueryResults::Health(health, _) => health.count(view, row),
        }
    }

    fn into_answer(self, outcome: Result<(), Unavailable>) -> Answer {
        match self {
            QueryResults::Statuses(_, found, reply) => Answer::StatusQuery(reply, outcome.map(|()| found)),
            QueryResults::Health(health, reply) => Answer::Health(reply, outcome.map(|()| vec![health.0])),
        }
    }
}

pub(super) fn handle_status_query_of(
    view: &mut StatusView<'_>,
    group: GroupId,
    only: StatusFilter,
    reply: StatusReply,
) {
    let mut found = QueryResults::Statuses(only, Vec::new(), reply);
    if let Some(&row) = view.replicas.index.get(&group) {
        found.add(view, row);
    }
    view.cx.answer(found.into_answer(Ok(())));
}

pub(super) fn status_of(cx: &Context, replicas: &Replicas, links: &Links, row: Row) -> GroupStatus {
    let replica = &replicas[row];
    let failure = replicas.failure_of(row);
    let mut status = GroupStatus { failure, peers: replicas.peers_of(cx, links, row), ..replica.status() };
    if replica.is_former_member() {
        status.configuration = Arc::new(members_without(&status.configuration, status.replica));
        status.preferred_leader = preferred_leaders(status.group, &status.configuration).next();
    }
    status
}

fn is_unhealthy(status: &GroupStatus) -> bool {
    let here = matches!(status.role, RoleName::Failed | RoleName::Lost) || status.leader.is_none();
    here || status.peers.iter().any(|peer| !peer.is_healthy())
}

fn has_trailing_member(replica: &Replica) -> bool {
    let raft = &replica.raft;
    let trails = |peer: Peer| peer.matched < raft.commit() || raft.configuration().is_learner(peer.member.replica);

    replica.apply_lag() > 0 || raft.peers().any(trails)
}

fn has_stalled_replica(replicas: &ReplicaTable, watch: &ApplyTracker, row: Row, status: &GroupStatus) -> bool {
    let peers = status.peers.iter().map(|peer| replicas.lagging.state(row, peer.replica));
    peers.chain([watch.state(row)]).any(|state| state == ApplyState::Stalled)
}

impl StatusQueries {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn handle(&mut self, cx: &mut Context, replicas: &ReplicaTable, only: StatusFilter, reply: StatusReply) {
        let expected = if only == StatusFilter::Everybody { replicas.index.len() } else { 0 };
        self.begin(cx, QueryResults::Statuses(only, Vec::with_capacity(expected), reply));
    }

    pub(super) fn handle_health(
        &mut self,
        view: &mut StatusView<'_>,
        load: CoreStatus,
        disk: DiskHealth,
        reply: HealthReply,
    ) {
        let health = HealthCount::begin(view, load, disk);
        self.begin(view.cx, QueryResults::Health(Box::new(health), reply));
    }

    fn begin(&mut self, cx: &mut Context, found: QueryResults) {
        if self.waiting.len() >= QUERIES_MAX {
            return cx.answer(found.into_answer(Err(Unavailable::Overloaded(cx.overload(Limit::Surveys)))));
        }
        self.waiting.push_back(StatusQuery { next: 0, found });
    }

    /// Continues the oldest query.
    pub(super) fn collect(&mut self, view: &mut StatusView<'_>) {
        let Some(mut query) = self.waiting.pop_front() else { return };
        let end = view.replicas.count().min(query.next + VISITED_MAX);
        for row in query.next..end {
            // A free row may still hold the replica of a removed group.
            if view.replicas.index.get(&view.replicas[row].raft.group()) != Some(&row) {
                continue;
            }
            query.found.add(view, row);
        }
        if end < view.replicas.count() {
            query.next = end;
            return self.waiting.push_front(query);
        }
        view.cx.answer(query.found.into_answer(Ok(())));
    }
}

/// The location of a group, as far as this core knows it.
pub(super) fn locate(cx: &Context, replicas: &ReplicaTable, wal: &Wal, group: GroupId) -> GroupLocation {
    let here = cx.config.node;
    if replicas.index.contains_key(&group) {
        return GroupLocation::Here { core: cx.config.core };
    }
    if let Some((replica, members)) = replicas.removed.get(group) {
        let nodes = members.members().iter().map(|member| member.node).filter(|node| *node != here);
        return GroupLocation::Removed { replica: *replica, nodes: nodes.collect() };
    }
    match wal.removed_replica(group) {
        Some(replica) => GroupLocation::Removed { replica, nodes: Vec::new() },
        None => GroupLocation::Unknown,
    }
}
