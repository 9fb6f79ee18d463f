//! Repeats the attempts of a request while that is safe.

use super::attempt::{Miss, MissKind, Payload};
use super::time_limit::{AttemptLimit, TimeLimit};
use super::waiting::Waiter;
use super::{Router, decode_partition_reply, decode_reply, unexpected};
use crate::environment::Backoff;
use crate::error::{OperationError, RequestError};
use crate::partition::{QueryFailure, Record, Reply};
use crate::problem::Problem;
use crate::routes::{Destination, SharedRoutes};
use bytes::Bytes;
use futures_lite::FutureExt;
use futures_util::future::BoxFuture;
use raftyard_node::errors::Cause;
use raftyard_node::{GroupId, NodeId};
use std::sync::Arc;
use std::time::Duration;

/// The requests whose partition this node does not know share the queue of this id, which no group has.
const UNKNOWN_GROUP: GroupId = GroupId(0);

// These are trait objects, because each generic caller would compile its own copy of the large retry loop.
type Locate<'a> = &'a (dyn Fn(&SharedRoutes) -> Option<Destination> + Sync);
type MakePayload<'a> = &'a (dyn Fn(NodeId) -> Payload + Sync);

/// The attempts of one request.
pub(crate) struct Attempts<'a> {
    pub(super) router: &'a Router,
    pub(super) backoff: Backoff<'a>,
    /// Whether the request may be sent again although an earlier attempt may have been applied.
    is_repeatable: bool,
    pub(crate) may_be_applied: bool,
    /// Whether an overloaded group is tried again sooner than it suggests. The rare steps of splits and merges would otherwise
    /// get only a few attempts against the load.
    pub(crate) is_urgent: bool,
    /// If this is false, any replica can serve the request, and the first attempt goes to this node's replica.
    pub(super) needs_leader: bool,
    /// Whether a query has failed alike on all voters, which is no sign of a problem in the cluster.
    pub(super) is_query_at_fault: bool,
    /// Selects the node to try if no leader is known.
    turn: usize,
    /// An attempt that the caller has made itself. Its result is handled in place of the next attempt.
    pub(super) unhandled: Option<Box<Attempted>>,
    /// The replica that has sent the last reply.
    pub(super) responder: Option<(GroupId, NodeId)>,
    /// `None` for the cluster's own steps, which are few and never wait in a queue.
    limit: Option<TimeLimit>,
    bytes: usize,
    /// The group of the last attempt.
    group: GroupId,
    waiter: Option<Waiter<'a>>,
}

/// An attempt that has ended.
pub(super) struct Attempted {
    pub(super) group: GroupId,
    /// The leader that this node knew before the attempt.
    pub(super) hint: Option<NodeId>,
    pub(super) node: NodeId,
    /// Closes when an election ends that was in progress before the attempt.
    pub(super) election: Option<flume::Receiver<()>>,
    pub(super) result: Result<Bytes, Miss>,
}

impl Attempted {
    /// Returns the application's response to a first attempt. The error has any other result, for the retries.
    #[inline]
    pub(super) fn first(group: GroupId, node: NodeId, result: Result<Bytes, Miss>) -> Result<Bytes, Box<Attempted>> {
        let result = match result.map(Reply::into_response) {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(reply)) => Ok(reply),
            Err(miss) => Err(miss),
        };

        Err(Box::new(Attempted { group, hint: Some(node), node, election: None, result }))
    }
}

fn no_route() -> Problem {
    Problem::new(Cause::PartitionChanging, "this node does not know the partition or its nodes yet")
}

impl Router {
    pub(super) fn attempts(&self, timeout: Duration, is_repeatable: bool) -> Attempts<'_> {
        Attempts {
            router: self,
            backoff: self.context.backoff(timeout),
            is_repeatable,
            may_be_applied: false,
            is_urgent: false,
            needs_leader: true,
            is_query_at_fault: false,
            turn: 0,
            unhandled: None,
            responder: None,
            limit: None,
            bytes: 0,
            group: UNKNOWN_GROUP,
            waiter: None,
        }
    }

    /// The attempts of a command or a query of the application, which has `bytes` bytes.
    pub(super) fn request_attempts(&self, limit: TimeLimit, bytes: usize, is_repeatable: bool) -> Attempts<'_> {
        Attempts { limit: Some(limit), bytes, ..self.attempts(limit.deadline.since(self.instant()), is_repeatable) }
    }
}

impl Attempts<'_> {
    /// Sends a request until a leader responds.
    pub(crate) async fn send(&mut self, locate: Locate<'_>, payload: MakePayload<'_>) -> Result<Bytes, RequestError> {
        let (router, mut was_redirected, mut last_problem) = (self.router, false, None::<Problem>);
        loop {
            let Attempted { group, hint, node, election, result } = match self.unhandled.take() {
                Some(attempted) => *attempted,
                None => self.attempt(locate, payload).await?,
            };
            self.group = group;
            let mut miss = match result {
                Ok(response) => {
                    // A follower that has served a read is a better guess than none, because the other voters may be down.
                    let is_news = self.turn > 0 || self.needs_leader && hint != Some(node);
                    if is_news && (self.needs_leader || hint.is_none() && node != router.node.id()) {
                        router.local.routes().set_leader(group, Some(node));
                    }
                    self.responder = Some((group, node));
                    return Ok(response);
                }
                Err(miss) => miss,
            };
            // A follower's redirection says less than the last failure at a leader, such as a full disk.
            match &last_problem {
                Some(last) if miss.leader.is_some() && matches!(miss.kind, MissKind::Temporary) => {
                    (miss.problem.cause, miss.problem.details) = (last.cause, last.details.clone());
                }
                _ if miss.leader.is_none() => last_problem = Some(miss.problem.clone()),
                _ => {}
            }
            self.may_be_applied |= matches!(miss.kind, MissKind::Unknown | MissKind::ResponseTooLarge);
            router.network.confirm(miss.leader);
            if miss.problem.retry_after.is_none() {
                // A follower's failure to serve a read says nothing about the leader.
                let was_leader_tried = self.needs_leader || hint.is_none_or(|leader| leader == node);
                if was_leader_tried && !election.as_ref().is_some_and(flume::Receiver::is_disconnected) {
                    router.local.routes().correct_leader(group, hint, miss.leader);
                }
                self.turn += 1;
            }
            match miss.kind {
                MissKind::Permanent if !self.may_be_applied => return Err(miss.problem.into_failed()),
                MissKind::Permanent | MissKind::ResponseTooLarge => return Err(miss.problem.into_unknown()),
                MissKind::Unknown if !self.is_repeatable => return Err(miss.problem.into_unknown()),
                _ if miss.leader.is_some() && !std::mem::replace(&mut was_redirected, true) => {}
                _ if miss.problem.retry_after.is_none() => {
                    let election = election.or_else(|| router.local.activities().watch_election(group));
                    self.pause_until_elected(election, miss.problem).await?;
                }
                _ => self.pause(miss.problem).await?,
            }
        }
    }

    /// Waits until this node knows where to send the request, and then makes one attempt.
    async fn attempt(&mut self, locate: Locate<'_>, payload: MakePayload<'_>) -> Result<Attempted, RequestError> {
        let router = self.router;
        loop {
            if let Some(problem) = router.membership.permanent_failure() {
                return Err(if self.may_be_applied { problem.into_unknown() } else { problem.into_failed() });
            }
            let destination = locate(router.local.shared_routes());
            let chosen = destination.and_then(|to| Some((to.group, to.leader, self.choose_node(&to)?)));
            let Some((group, hint, (node, peer))) = chosen else {
                self.pause(no_route()).await?;
                continue;
            };
            // An election may end during the attempt. A first attempt almost always finds its leader, so it saves this lock.
            let election = (self.turn > 0).then(|| router.local.activities().watch_election(group)).flatten();
            let payload = payload(node);
            let limit = self.attempt_limit(matches!(payload, Payload::Propose(_)))?;
            let (node, result) = match peer {
                None => (node, router.attempt(group, node, payload, limit).await),
                Some(peer) => {
                    let (node, result) = Box::pin(router.attempt_through(peer, group, node, payload, limit)).await;
                    if result.is_ok() {
                        router.local.routes().set_leader(group, Some(node));
                    }
                    (node, result)
                }
            };
            return Ok(Attempted { group, hint, node, election, result });
        }
    }

    /// Returns the limit of an attempt that starts now, or fails if the deadline has passed.
    pub(super) fn attempt_limit(&self, is_command: bool) -> Result<AttemptLimit, RequestError> {
        let Some(limit) = self.limit else { return Ok(AttemptLimit::NONE) };
        let now = self.router.instant();
        if now >= limit.deadline {
            return Err(self.give_up(Problem::new(Cause::TimedOut, "the request's deadline has passed")));
        }

        Ok(self.router.attempt_limit(limit, now, is_command))
    }

    /// Sends a request that needs an established cluster, and must not see a partly restored one.
    pub(crate) async fn send_request(
        &mut self,
        key: &[u8],
        payload: &(dyn Fn() -> Payload + Sync),
    ) -> Result<Reply, RequestError> {
        let router = self.router;
        if !router.may_serve() {
            Box::pin(router.wait_for_manifest(self)).await?;
        }

        while self.unhandled.is_none()
            && self.router.local.is_restoring()
            && self.router.membership.permanent_failure().is_none()
        {
            let details = "the cluster is restoring a backup; if that was interrupted, call restore again or cancel it";
            self.pause(Problem::new(Cause::Restoring, details)).await?;
        }
        self.send_to_key(key, payload).await
    }

    /// Sends a request until the partition that serves `key` responds.
    pub(crate) async fn send_to_key(
        &mut self,
        key: &[u8],
        payload: &(dyn Fn() -> Payload + Sync),
    ) -> Result<Reply, RequestError> {
        let mut last = None;
        loop {
            let response = self.send(&|routes| routes.locate_key(key), &|_| payload()).await?;
            let record = match decode_partition_reply(&response)? {
                Reply::Elsewhere(record) => record,
                Reply::Withheld(group) => {
                    self.wait_for_sound_leader(group).await?;
                    continue;
                }
                reply if reply.query_failure() == Some(QueryFailure::Quarantined) => return Ok(reply),
                reply => {
                    if let Some(waiter) = self.waiter.take() {
                        waiter.leave_with_reply(self.router.context.now());
                    }
                    return match reply {
                        Reply::CommandFailed(failure) => Err(Box::pin(self.confirm_failure(&failure)).await),
                        reply => Ok(reply),
                    };
                }
            };
            self.router.local.routes().learn_record(&record);
            if last.replace(record.group()) == Some(record.group())
                || !record.is_serving()
                || self.backoff.remaining().is_zero()
            {
                let details = "the partition is being merged, or this node's route is outdated";
                self.pause(Problem::new(Cause::PartitionChanging, details)).await?;
            }
        }
    }

    /// Handles a command whose response a quarantined leader has withheld. With a session, the next leader has it too.
    async fn wait_for_sound_leader(&mut self, group: GroupId) -> Result<(), RequestError> {
        let details = format!("the leader of partition {group} is quarantined, and has withheld its response");
        let problem = Problem::new(Cause::Corrupt, details);

        self.may_be_applied = true;
        if !self.is_repeatable {
            return Err(problem.into_unknown());
        }

        // Each attempt adds an entry to the log.
        self.pause(problem.with_retry_after(Some(self.router.context.poll_interval()))).await
    }

    pub(super) async fn send_to_group(
        &mut self,
        group: GroupId,
        payload: MakePayload<'_>,
    ) -> Result<Arc<Record>, OperationError> {
        self.send_for_record(&|routes| routes.locked().locate_group(group), payload).await
    }

    /// Sends one of the cluster's own requests, to which a partition replies with its record.
    pub(super) async fn send_for_record(
        &mut self,
        locate: Locate<'_>,
        payload: MakePayload<'_>,
    ) -> Result<Arc<Record>, OperationError> {
        self.is_urgent = true;
        let response = self.send(locate, payload).await?;
        match decode_reply(&response)? {
            Reply::Record(record) => {
                self.router.local.routes().learn_record(&record);
                Ok(record)
            }
            Reply::Rejected(rejection) => Err(rejection.into()),
            other => Err(unexpected(&other).into()),
        }
    }

    /// Returns the node to try. If that node is unreachable, also returns the peer through which the attempt goes.
    fn choose_node(&self, to: &Destination) -> Option<(NodeId, Option<NodeId>)> {
        let (router, own) = (self.router, to.nodes.iter().position(|node| *node == self.router.local.node_id()));
        let prefers_own = !self.needs_leader && self.turn == 0 && !router.network.reach.is_behind();
        if own.is_some() && prefers_own && router.local.activities().get(to.group).has_data {
            return Some((router.local.node_id(), None));
        }
        let in_turn = to.nodes.iter().copied().cycle().skip((own.unwrap_or(0) + self.turn) % to.nodes.len().max(1));
        let voters = in_turn.take(to.nodes.len()).filter(|node| router.network.is_confirmed(*node));
        let reachable = voters.clone().filter(|node| !router.network.reach.is_unreachable(*node));
        let leader = to.leader.filter(|leader| router.network.is_confirmed(*leader));

        // The reachable voters may be cut off from their leader too, so a voter with a bridge also gets its turn.
        let has_path =
            |node: &NodeId| !router.network.reach.is_unreachable(*node) || router.network.reach.bridge(*node).is_some();
        let node = leader.or_else(|| voters.clone().find(has_path)).or(voters.clone().next())?;

        if !router.network.reach.is_unreachable(node) {
            // A node that has just shut down has handed over its leaders, and the other voters know the successor.
            let is_skipped = (self.turn == 0 || leader.is_none()) && router.network.reach.is_avoided(node);
            let connected = voters.clone().find(|voter| is_skipped && !router.network.reach.is_avoided(*voter));
            Some((connected.unwrap_or(node), None))
        } else if let Some(bridge) = router.network.reach.bridge(node) {
            Some((node, Some(bridge)))
        } else if router.network.may_relay() {
            // Another voter knows whether the leader has changed.
            let voter = reachable.clone().find(|voter| *voter != router.local.node_id());
            Some((node, voter.or_else(|| router.network.reach.choose_peer(node))))
        } else {
            Some((reachable.clone().next().unwrap_or(node), None))
        }
    }

    /// Waits before the next attempt, or fails with `problem` if the time is up. A problem without a suggested delay may come from an
    /// outdated route, so the node then polls the catalog.
    pub(crate) async fn pause(&mut self, problem: Problem) -> Result<(), RequestError> {
        if problem.retry_after.is_none() {
            self.router.membership.request_refresh();
        }
        self.pause_without_refresh(problem).await
    }

    /// Pauses because of a problem that newer routes would not solve.
    pub(super) fn pause_without_refresh(&mut self, problem: Problem) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            self.enter_queue(&problem)?;

            let minimum = problem.retry_after.filter(|_| !self.is_urgent).unwrap_or_default();
            if self.backoff.pause_at_least(minimum).await && self.wait_for_turn().await {
                return Ok(());
            }

            Err(self.give_up(problem))
        })
    }

    /// Puts an application's request into the queue of its partition, or fails if that queue is full.
    fn enter_queue(&mut self, problem: &Problem) -> Result<(), RequestError> {
        if self.limit.is_none() || self.waiter.as_ref().is_some_and(|waiter| waiter.group == self.group) {
            return Ok(());
        }

        let is_overloaded = problem.cause == Cause::Overloaded;
        self.waiter = self.router.waiting.enter(self.group, self.bytes, is_overloaded, self.router.context.now());
        if self.waiter.is_some() {
            return Ok(());
        }

        let details = format_args!("too many requests are waiting for the partition ({problem})");
        let retry_after = Some(self.router.context.poll_interval());
        Err(self.give_up(Problem::new(Cause::Overloaded, details).with_retry_after(retry_after)))
    }

    /// Waits in the partition's queue. Returns false at the deadline if there was no time for another attempt.
    async fn wait_for_turn(&mut self) -> bool {
        let router = self.router;
        let Some((waiter, limit)) = self.waiter.as_mut().zip(self.limit) else { return true };

        waiter.wait_for_turn(&**router.context.environment(), limit.last_retry().since(router.instant())).await;
        if router.instant() < limit.last_retry() {
            return true;
        }

        self.waiter = None;
        self.backoff.pause_at_least(Duration::MAX).await;
        false
    }

    fn give_up(&self, mut problem: Problem) -> RequestError {
        if let Some(advice) = self.router.membership.advice() {
            if matches!(problem.cause, Cause::PartitionChanging | Cause::NotReady) {
                problem.cause = Cause::CatalogUnavailable;
            }
            problem.details = format!("{}. Also, {advice}", problem.details);
        }
        if self.may_be_applied { problem.into_unknown() } else { problem.into_unavailable() }
    }

    /// Pauses, but continues as soon as the channel of the election closes.
    async fn pause_until_elected(
        &mut self,
        election: Option<flume::Receiver<()>>,
        problem: Problem,
    ) -> Result<(), RequestError> {
        // The probes wake the rest of their queue. Leaving the channel takes time for each of its other receivers.
        self.enter_queue(&problem)?;
        let election = election.filter(|_| self.waiter.as_ref().is_none_or(Waiter::is_probe));
        let Some(election) = election else { return self.pause(problem).await };

        let elected = async {
            election.recv_async().await.unwrap_or_default();
            Ok(())
        };
        self.pause(problem).or(elected).await
    }
}
