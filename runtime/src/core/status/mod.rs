//! Collects the status of all groups of a core. The work is spread over several turns, so that a query over a hundred thousand
//! groups does not delay other requests. This file also reports a leader's view of its peers.

mod health;

use crate::apply::ApplyState;
use crate::core::group::replica::members::members_without;
use crate::core::host::Host;
use crate::core::ids::Slot;
use crate::core::placement::preferred_leaders;
use crate::group::{CoreStatus, Failure, GroupStatus, PeerStatus, RoleName};
use crate::health::CoreHealth;
use crate::mail::{Answer, HealthReply, Limit, Only, StatusReply, Unavailable};
use raftyard_raft::GroupId;
use std::collections::VecDeque;
use std::sync::Arc;

/// Maximum number of pending queries. Further queries are rejected.
const QUERIES_MAX: usize = 16;
/// Maximum number of groups visited per turn.
const VISITED_MAX: Slot = 1024;

/// Status queries over all groups, oldest first.
#[derive(Debug, Default)]
pub(super) struct StatusQueries {
    waiting: VecDeque<StatusQuery>,
}

/// A query in progress.
#[derive(Debug)]
struct StatusQuery {
    /// The slot to visit next.
    next: Slot,
    found: Found,
}

/// A query's results so far, and its reply channel.
#[derive(Debug)]
enum Found {
    Statuses(Only, Vec<GroupStatus>, StatusReply),
    Health(Box<CoreHealth>, HealthReply),
}

impl Found {
    fn add(&mut self, host: &Host, slot: Slot) {
        match self {
            Found::Statuses(only, found, _) => {
                let status = host.status_of(slot);
                if *only == Only::Everybody || is_unhealthy(&status) || has_stalled_replica(host, slot, &status) {
                    found.push(status);
                }
            }
            Found::Health(health, _) => health.count(host, slot),
        }
    }

    fn into_answer(self, outcome: Result<(), Unavailable>) -> Answer {
        match self {
            Found::Statuses(_, found, reply) => Answer::StatusQuery(reply, outcome.map(|()| found)),
            Found::Health(health, reply) => Answer::Health(reply, outcome.map(|()| vec![*health])),
        }
    }
}

impl Host {
    pub(super) fn handle_status_query_of(&mut self, group: GroupId, only: Only, reply: StatusReply) {
        let mut found = Found::Statuses(only, Vec::new(), reply);
        if let Some(&slot) = self.groups.index.get(&group) {
            found.add(self, slot);
        }
        self.cx.answer(found.into_answer(Ok(())));
    }

    pub(super) fn status_of(&self, slot: Slot) -> GroupStatus {
        let held = &self.groups[slot];
        let failure = held.life.failure().map(|reason| {
            let entry = self.groups.failing.get(&held.raft.group()).copied().unwrap_or_default();
            Box::new(Failure { reason: reason.into_owned(), index: entry.index, times: entry.times })
        });
        let mut status = GroupStatus { failure, peers: self.peers_of(slot), ..held.status() };
        if held.is_former_member() {
            status.configuration = Arc::new(members_without(&status.configuration, status.replica));
            status.preferred_leader = preferred_leaders(status.group, &status.configuration).next();
        }
        status
    }

    /// The status of a group's other members, as far as its leader knows it.
    pub(super) fn peers_of(&self, slot: Slot) -> Vec<PeerStatus> {
        let held = &self.groups[slot];
        let peers = held.raft.peers().map(|peer| {
            // A new leader has received nothing yet from some members. It counts their silence from its election,
            // because it does not know of contacts before that.
            let since = if held.led.since.0 == 0 { self.cx.now } else { held.led.since };
            // Coalesced heartbeats are applied to an idle replica lazily, so the session's last contact counts too.
            let last_contact = peer.acked.max(self.heard_by_heartbeats(slot, peer.member));
            let silent_for = self.cx.now.since(since.max(last_contact));
            PeerStatus {
                replica: peer.member.replica,
                node: peer.member.node,
                match_index: peer.matched,
                down_for: (silent_for > self.cx.settings.election_timeout_max).then_some(silent_for),
                reachable: self.links.reaches(peer.member.node, held.raft.group()),
                pending: peer.needs_snapshot,
            }
        });
        peers.collect()
    }
}

fn is_unhealthy(status: &GroupStatus) -> bool {
    let here = matches!(status.role, RoleName::Failed | RoleName::Lost) || status.leader.is_none();
    here || status.peers.iter().any(|peer| !peer.is_healthy())
}

fn has_stalled_replica(host: &Host, slot: Slot, status: &GroupStatus) -> bool {
    let peers = status.peers.iter().map(|peer| host.watch.peer_state(slot, peer.replica));
    peers.chain([host.watch.state(slot)]).any(|state| state == ApplyState::Stalled)
}

impl StatusQueries {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn handle(&mut self, host: &mut Host, only: Only, reply: StatusReply) {
        let expected = if only == Only::Everybody { host.groups.index.len() } else { 0 };
        self.begin(host, Found::Statuses(only, Vec::with_capacity(expected), reply));
    }

    pub(super) fn handle_health(&mut self, host: &mut Host, load: CoreStatus, reply: HealthReply) {
        self.begin(host, Found::Health(Box::new(CoreHealth::begin(host, load)), reply));
    }

    fn begin(&mut self, host: &mut Host, found: Found) {
        if self.waiting.len() >= QUERIES_MAX {
            return host.cx.answer(found.into_answer(Err(Unavailable::Overloaded(host.overload(Limit::Surveys)))));
        }
        self.waiting.push_back(StatusQuery { next: 0, found });
    }

    /// Continues the oldest query.
    pub(super) fn collect(&mut self, host: &mut Host) {
        let Some(mut query) = self.waiting.pop_front() else { return };
        let end = host.groups.count().min(query.next + VISITED_MAX);
        for slot in query.next..end {
            // A free slot may still hold the replica of a removed group.
            if host.groups.index.get(&host.groups[slot].raft.group()) != Some(&slot) {
                continue;
            }
            query.found.add(host, slot);
        }
        if end < host.groups.count() {
            query.next = end;
            return self.waiting.push_front(query);
        }
        host.cx.answer(query.found.into_answer(Ok(())));
    }
}
