//! Proposals with a per-call deadline.

use crate::{Applied, Bytes, GroupHandle, NodeConfig, Propose, ProposeError, Unknown};
use futures_timer::Delay;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

const TIMED_OUT: ProposeError = ProposeError::Unknown(Unknown::TimedOut);

/// The result of [`GroupHandle::propose_within`]. Await it on any executor, or call [`wait`](ProposeWithin::wait) on a
/// thread that may block.
#[must_use = "the result reports whether the request succeeded"]
#[derive(Debug)]
pub struct ProposeWithin {
    reply: Propose,
    deadline: Instant,
    /// Created when the future is first polled before the reply has arrived.
    timer: Option<Delay>,
}

impl GroupHandle {
    /// Proposes a command like [`propose`](GroupHandle::propose), but waits at most `timeout` from this call.
    ///
    /// When the timeout expires, the result is [`Unknown::TimedOut`], even if the core is stalled. The command may
    /// still be applied later. The node's [`proposal_timeout`](NodeConfig::proposal_timeout) also applies, so this
    /// method can only shorten the wait. All futures that this method returns share one timer thread.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # use std::time::Duration;
    /// # let (_cluster, node) = example::leader();
    /// # let group = node.group(GroupId(1));
    /// let applied = group.propose_within(Duration::from_secs(30), "increment").wait()?;
    /// assert_eq!(applied.response, "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn propose_within(&self, timeout: Duration, command: impl Into<Bytes>) -> ProposeWithin {
        let deadline = Instant::now() + timeout.min(NodeConfig::DURATION_MAX);
        ProposeWithin { reply: self.propose(command), deadline, timer: None }
    }
}

impl ProposeWithin {
    /// Blocks this thread until the result arrives or the deadline passes. Do not call this on an async executor or on
    /// a core's thread.
    ///
    /// # Errors
    /// Returns an error if the command was rejected or its outcome is unknown.
    pub fn wait(self) -> Result<Applied, ProposeError> {
        self.reply.wait_timeout(self.deadline.saturating_duration_since(Instant::now())).unwrap_or(Err(TIMED_OUT))
    }
}

impl Future for ProposeWithin {
    type Output = Result<Applied, ProposeError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ProposeWithin { reply, deadline, timer } = self.get_mut();
        if let Poll::Ready(reply) = Pin::new(reply).poll(context) {
            return Poll::Ready(reply);
        }
        let timer = timer.get_or_insert_with(|| Delay::new(deadline.saturating_duration_since(Instant::now())));
        Pin::new(timer).poll(context).map(|()| Err(TIMED_OUT))
    }
}
