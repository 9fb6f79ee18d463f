//! Requests that wait a bounded time for information from a state machine: the apply status of a group, a leadership transfer to
//! a lagging follower, and a compaction beyond the last durable position that the engine reported.

use super::ApplyTracker;
use super::backlog::PendingWork;
use crate::apply::{ApplyStatus, PeerApplyStatus};
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::transport::Links;
use crate::core::transport::outbox::Outbox;
use crate::request::{Answer, ControlError, Limit, Reply, Request, Unavailable};
use crate::wire::ApplyReport;
use raftyard_raft::{GroupId, Instant, LogIndex, NodeId, ReplicaId, Role};

/// Maximum number of status requests that wait for peers. Further requests are rejected.
const STATUS_REQUESTS_MAX: usize = 1024;
/// Maximum number of deferred transfers and compactions. Further requests are decided immediately.
const DEFERRED_MAX: usize = 1024;

type StatusReply = Reply<Result<ApplyStatus, Unavailable>>;

/// A request for the apply status of a group that waits for reports.
pub(super) struct StatusRequest {
    status: ApplyStatus,
    /// The members that were asked and have not replied.
    awaited: Vec<ReplicaId>,
    expires: Instant,
    reply: StatusReply,
}

impl StatusRequest {
    pub(super) fn handle_report(&mut self, report: ApplyReport) {
        if report.group != self.status.group {
            return;
        }
        self.awaited.retain(|replica| *replica != report.replica);
        let lag_entries = self.status.commit_index.0.saturating_sub(report.applied.0);
        if let Some(peer) = self.status.peers.iter_mut().find(|peer| peer.replica == report.replica) {
            (peer.applied_index, peer.lag_entries) = (Some(report.applied), Some(lag_entries));
            peer.state = Some(report.state);
        }
    }
}

impl ApplyTracker {
    pub(in crate::core) fn handle_apply_status(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        links: &mut Outbox<'_>,
        group: GroupId,
        reply: StatusReply,
    ) {
        let row = match replicas.available(cx, group) {
            Ok(row) if self.status_requests.len() < STATUS_REQUESTS_MAX => row,
            Ok(_) => {
                let overloaded = Unavailable::Overloaded(cx.overload(Limit::Surveys));
                return cx.answer(Answer::ApplyStatus(reply, Err(overloaded)));
            }
            Err(error) => return cx.answer(Answer::ApplyStatus(reply, Err(error))),
        };
        let status = self.local_apply_status(replicas, row);
        let asked =
            status.peers.iter().filter(|peer| self.send_report(replicas, links, row, status.state, peer.node, true));
        let awaited = asked.map(|peer| peer.replica).collect();
        self.flush_reports(links);
        let expires = cx.now.after(cx.settings.election_timeout_min);
        self.status_requests.push(StatusRequest { status, awaited, expires, reply });
    }

    fn local_apply_status(&self, replicas: &ReplicaTable, row: Row) -> ApplyStatus {
        let hosted = &replicas[row];
        let peers = hosted.raft.peers().map(|peer| PeerApplyStatus {
            replica: peer.member.replica,
            node: peer.member.node,
            applied_index: None,
            lag_entries: None,
            state: None,
        });
        ApplyStatus {
            group: hosted.raft.group(),
            commit_index: hosted.raft.commit(),
            applied_index: hosted.applied_index(),
            lag_entries: hosted.apply_lag(),
            state: self.state(row),
            waiting_for: self.waiting_for(row),
            peers: peers.collect(),
        }
    }

    /// When the oldest status request stops waiting for reports.
    #[inline]
    pub(in crate::core) fn next_status_expiry(&self) -> Option<Instant> {
        self.status_requests.first().map(|request| request.expires)
    }

    /// Responds to the status requests that are complete or have expired. Called in each turn.
    #[inline]
    pub(in crate::core) fn respond_to_status_requests(&mut self, cx: &mut Context) {
        if self.status_requests.is_empty() {
            return;
        }
        let (now, stops) = (cx.now, cx.phase != Phase::Running);
        let is_due = |request: &mut StatusRequest| stops || request.awaited.is_empty() || now >= request.expires;
        for StatusRequest { status, reply, .. } in self.status_requests.extract_if(.., is_due) {
            cx.answer(Answer::ApplyStatus(reply, Ok(Box::new(status))));
        }
    }

    /// Whether this core leads `group` and knows that the voter on `node` is not ready to take over.
    fn is_transfer_premature(&self, cx: &Context, replicas: &ReplicaTable, group: GroupId, node: NodeId) -> bool {
        let Ok(row) = replicas.available(cx, group) else { return false };
        let raft = &replicas[row].raft;
        let voter =
            raft.configuration().member_on(node).filter(|member| raft.configuration().keeps_vote(member.replica));
        raft.role() == Role::Leader
            && raft.transferee().is_none()
            && voter.is_some_and(|voter| self.is_unfit_to_lead(&replicas.lagging, row, voter.replica))
    }
}

/// Asks an engine for its durable position if the last one is too low for a compaction up to `index`. Returns the work
/// after which the new position is known.
fn refresh_durable(
    cx: &mut Context,
    replicas: &mut Replicas,
    links: &Links,
    group: GroupId,
    index: LogIndex,
) -> Option<PendingWork> {
    let row = replicas.available(cx, group).ok()?;
    let replica = &mut replicas[row];
    let (applied, mark) = (replica.raft.applied(), PendingWork::of(replica).with_next_job());
    let engine = replica.engine()?;
    engine.durable.as_ref().filter(|durable| durable.position.index < index && index <= applied)?;
    replica.ask_engine_to_sync();
    replicas.poll_again(cx, links, row);
    Some(mark)
}

/// The transfers and compactions that wait for a state machine.
#[derive(Default)]
pub(in crate::core) struct DeferredRequests(Vec<Deferred>);

struct Deferred {
    request: Request,
    /// For a compaction: the work that the engine must complete first.
    mark: Option<PendingWork>,
    expires: Instant,
}

impl DeferredRequests {
    pub(in crate::core) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// When the next request stops waiting.
    pub(in crate::core) fn next_expiry(&self) -> Option<Instant> {
        self.0.iter().map(|deferred| deferred.expires).min()
    }

    /// Keeps a request that has to wait, and returns any other. The group accepts proposals while a transfer waits here.
    pub(in crate::core) fn defer(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        links: &Links,
        watch: &ApplyTracker,
        request: Request,
    ) -> Option<Request> {
        let has_room = self.0.len() < DEFERRED_MAX;
        let (mark, timeout) = match request {
            Request::TransferLeadership { group, to, .. } if watch.is_transfer_premature(cx, replicas, group, to) => {
                if !has_room {
                    return fail_pending(cx, request);
                }
                (None, cx.settings.election_timeout_max)
            }
            Request::Compact { group, index, .. } if has_room => {
                match refresh_durable(cx, replicas, links, group, index) {
                    Some(mark) => (Some(mark), cx.config.proposal_timeout),
                    None => return Some(request),
                }
            }
            _ => return Some(request),
        };
        self.0.push(Deferred { request, mark, expires: cx.now.after(timeout) });
        None
    }

    /// Returns the requests that the core should handle now, without deferring them again.
    pub(in crate::core) fn take_ready(
        &mut self,
        cx: &mut Context,
        replicas: &ReplicaTable,
        watch: &ApplyTracker,
    ) -> Vec<Request> {
        let mut ready = Vec::new();
        for deferred in std::mem::take(&mut self.0) {
            let waits = match (&deferred.request, deferred.mark) {
                (Request::TransferLeadership { group, to, .. }, _) => {
                    watch.is_transfer_premature(cx, replicas, *group, *to)
                }
                (Request::Compact { group, .. }, Some(mark)) => {
                    replicas.available(cx, *group).is_ok_and(|row| !mark.is_reached(&replicas[row]))
                }
                _ => false,
            };
            if !waits {
                ready.push(deferred.request);
            } else if cx.now >= deferred.expires {
                ready.extend(fail_pending(cx, deferred.request));
            } else {
                self.0.push(deferred);
            }
        }
        ready
    }
}

/// Fails a transfer that cannot wait any longer. A compaction is returned, and is decided by the last known position.
fn fail_pending(cx: &mut Context, request: Request) -> Option<Request> {
    let Request::TransferLeadership { reply, .. } = request else { return Some(request) };
    cx.answer(Answer::Transfer(reply, Err(ControlError::TimedOut)));
    None
}
