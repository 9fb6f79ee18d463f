//! The deadline and the canceller of one request.

use crate::canceller::Canceller;
use crate::codes::{RAFTYARD_CORRUPT, RAFTYARD_TIMED_OUT};
use crate::error::{Error, Result};
use crate::node::Node;
use crate::queue::Results;
use crate::reply::Reply;
use crate::sender::Sender;
use futures_timer::Delay;
use futures_util::{FutureExt, stream};
use std::task::Poll;
use std::time::{Duration, Instant};

/// The argument of `raftyard_within`.
#[derive(Debug)]
#[repr(C)]
pub struct Limits {
    /// The result of `raftyard_wait` or `raftyard_notify`.
    pub(crate) reply: Reply,
    /// The time from the request's call to its deadline, in microseconds. With 0, only the node's own timeouts apply,
    /// which this field can never extend. A negative value fails the request without sending it.
    timeout_us: i64,
    /// Optional.
    canceller: *const Canceller,
}

/// Gives a request a deadline, a canceller or both. Pass the result as the request's last argument. `limits` must be
/// valid until the request's function returns.
///
/// At its deadline, a request fails with `RAFTYARD_TIMED_OUT`, and is no longer retried or appended. A command that was
/// appended earlier may still be applied, so check `is_outcome_unknown`. A forwarded command carries its remaining
/// time, and a leader that cannot complete it in that time may reject it at once with `RAFTYARD_OVERLOADED`.
#[unsafe(no_mangle)]
pub extern "C" fn raftyard_within(limits: *const Limits) -> Reply {
    Reply::within(limits)
}

impl Limits {
    /// Sends a request that ends at these limits.
    pub(crate) fn send(&self, node: &Node, start: impl FnOnce(&Sender<'_>) -> Result<Results>) -> Result<Results> {
        // SAFETY: the caller of the entry point passes null or a live canceller.
        match unsafe { self.canceller.as_ref() } {
            Some(canceller) => canceller.send(|| self.send_with_deadline(node, start)),
            None => self.send_with_deadline(node, start),
        }
    }

    fn send_with_deadline(&self, node: &Node, start: impl FnOnce(&Sender<'_>) -> Result<Results>) -> Result<Results> {
        let timeout = match u64::try_from(self.timeout_us) {
            Ok(0) => return start(&Sender::new(node, Some(Duration::MAX))),
            Ok(microseconds) => Duration::from_micros(microseconds),
            Err(_) => return Err(Error::new(RAFTYARD_TIMED_OUT, "the deadline passed before the request was sent")),
        };

        let deadline = Instant::now() + timeout;
        let sender = Sender::new(node, Some(timeout));
        let results = start(&sender)?;

        Ok(if sender.is_timed() { report_timeout(results, deadline) } else { interrupt_at(results, deadline) })
    }
}

/// Gives one code to the failures at the deadline. The message keeps the cause of the last attempt. Corruption
/// keeps its code, because more time would not help.
fn report_timeout(mut results: Results, deadline: Instant) -> Results {
    let convert = move |error: Error| {
        let has_expired = (error.is_retryable || error.is_outcome_unknown) && Instant::now() >= deadline;
        if has_expired && error.code != RAFTYARD_CORRUPT { Error { code: RAFTYARD_TIMED_OUT, ..error } } else { error }
    };

    Results::of(stream::poll_fn(move |context| results.poll_next(context).map_err(convert).map(Some)))
}

/// Ends a request that does not watch its own deadline.
fn interrupt_at(mut results: Results, deadline: Instant) -> Results {
    let mut timer = Delay::new(deadline.saturating_duration_since(Instant::now()));

    Results::of(stream::poll_fn(move |context| {
        // The deadline is checked first, because polling an operation may send its next step.
        if timer.poll_unpin(context).is_ready() || Instant::now() >= deadline {
            let error = Error::new(RAFTYARD_TIMED_OUT, "the request did not complete before its deadline");
            return Poll::Ready(Some(Err(error.unknown_if(true))));
        }

        results.poll_next(context).map(Some)
    }))
}
