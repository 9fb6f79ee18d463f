//! The deadlines of the application's requests, and of their attempts.

use super::Router;
use super::attempt::{Miss, MissKind};
use crate::environment::is_starting;
use crate::problem::Problem;
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use raftyard_node::service::Deadline;
use raftyard_node::settings::NodeConfig;
use raftyard_raft::Instant;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, ready};
use std::time::Duration;

/// No retry starts in the last eighth of a request's time, up to this duration. Such a retry would often be in flight at
/// the deadline, and would turn a certain failure into an unknown outcome.
const LAST_RETRY_MARGIN_MAX: Duration = Duration::from_millis(250);

/// The time that a request has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TimeLimit {
    pub(super) started: Instant,
    pub(super) deadline: Instant,
    /// Whether the caller has chosen the timeout for this request.
    is_explicit: bool,
}

/// The time that an attempt has.
#[derive(Clone, Copy, Debug)]
pub(super) struct AttemptLimit {
    pub(super) deadline: Deadline,
    /// When the router stops waiting. `None` if the node's own timeouts end the attempt early enough.
    timer: Option<Duration>,
}

impl TimeLimit {
    pub(super) fn last_retry(self) -> Instant {
        let timeout = self.deadline.since(self.started);
        self.started.after(timeout - LAST_RETRY_MARGIN_MAX.min(timeout / 8))
    }
}

impl AttemptLimit {
    /// The limit of the cluster's own steps, which finish an attempt that has started.
    pub(super) const NONE: AttemptLimit = AttemptLimit { deadline: Deadline::NONE, timer: None };

    /// The limit of an attempt that this node makes for a peer. That peer has the timer.
    pub(super) const fn relayed(deadline: Instant) -> AttemptLimit {
        AttemptLimit { deadline: Deadline::at(deadline), timer: None }
    }
}

impl Router {
    /// The time on the clock of the node's cores.
    #[inline]
    pub(super) fn instant(&self) -> Instant {
        Instant(0).after(self.context.now())
    }

    /// Starts the time of a request whose caller has chosen a timeout.
    pub(crate) fn limit_after(&self, timeout: Duration) -> TimeLimit {
        let started = self.instant();
        TimeLimit { started, deadline: started.after(timeout.min(NodeConfig::DURATION_MAX)), is_explicit: true }
    }

    /// The limit of a request that is first polled at `now`.
    #[inline]
    pub(super) fn limit_or_default(&self, limit: Option<TimeLimit>, now: Instant) -> TimeLimit {
        limit.unwrap_or(TimeLimit {
            started: now,
            deadline: now.after(self.context.request_timeout()),
            is_explicit: false,
        })
    }

    /// The limit of an attempt that starts at `now`.
    #[inline]
    pub(super) fn attempt_limit(&self, limit: TimeLimit, now: Instant, is_command: bool) -> AttemptLimit {
        // A timer costs about as much as the rest of the router's work for a request.
        let needs_timer = limit.is_explicit || limit.deadline < now.after(self.attempt_timeout);
        let timer = needs_timer.then(|| limit.deadline.since(now));

        // Released programs may start a command and never look at its result, so a rejection is never retried.
        let is_cancellable = limit.is_explicit || !is_starting();
        let deadline = match is_command {
            true if limit.is_explicit || !is_cancellable => Deadline::at(limit.deadline),
            true => Deadline::at(limit.deadline.min(self.patience.expected_drop(limit.started, now))),
            false if needs_timer => Deadline::at(limit.deadline),
            false => return AttemptLimit::NONE,
        };

        AttemptLimit { deadline: if is_cancellable { deadline.or_drop() } else { deadline }, timer }
    }

    /// Waits for an attempt at `node`. If the time runs out, the miss has the kind `if_late`.
    #[inline]
    pub(super) fn within<T>(
        &self,
        limit: AttemptLimit,
        node: NodeId,
        if_late: MissKind,
        mut attempt: impl Future<Output = Result<T, Miss>> + Unpin,
    ) -> impl Future<Output = Result<T, Miss>> {
        let mut timer = limit.timer.map(|timeout| self.context.sleep(timeout));

        poll_fn(move |context| {
            let polled = Pin::new(&mut attempt).poll(context);
            let (Poll::Pending, Some(timer)) = (&polled, &mut timer) else { return polled };

            ready!(timer.as_mut().poll(context));
            Poll::Ready(Err(self.timed_out(node, if_late)))
        })
    }

    #[cold]
    fn timed_out(&self, node: NodeId, kind: MissKind) -> Miss {
        // If all callers have short timeouts, no other error reveals a node that drops packets.
        self.network.reach.doubt((node != self.local.node_id()).then_some(node));

        let details = format_args!("node {node} did not respond before the request's deadline");
        Miss { kind, problem: Problem::new(Cause::TimedOut, details), leader: None }
    }
}
