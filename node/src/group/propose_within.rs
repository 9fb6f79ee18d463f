//! Proposals with a per-call deadline.

use crate::errors::{ProposeError, Unknown};
use crate::group::time_limit::{TimeLimit, core_deadline};
use crate::requests::{Applied, Propose};
use crate::settings::NodeConfig;
use crate::{Bytes, GroupHandle};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

const TIMED_OUT: ProposeError = ProposeError::Unknown(Unknown::TimedOut);

/// The result of [`GroupHandle::propose_within`]. Await it on any executor, or call [`wait`](ProposeWithin::wait) on a
/// thread that may block.
#[must_use = "the result reports whether the request succeeded"]
#[derive(Debug)]
pub struct ProposeWithin {
    reply: Propose,
}

impl GroupHandle {
    /// Proposes a command like [`propose`](GroupHandle::propose), but waits at most `timeout` from this call.
    ///
    /// When the timeout expires, the result is [`Unknown::TimedOut`], even if the core is stalled. The command is not
    /// appended after that time, but an entry that was appended earlier may still be applied. The timeout works like that
    /// of [`with_timeout`](GroupHandle::with_timeout), except that it does not make a drop cancel the proposal.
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
        let timeout = timeout.min(NodeConfig::DURATION_MAX);
        let reply = match self.limit {
            TimeLimit::Timeout(own) => self.with_timeout(timeout.min(own)).propose(command),
            TimeLimit::Deadline(_) => {
                self.clone().until(core_deadline(timeout)).propose(command).or_after(timeout, Err(TIMED_OUT))
            }
        };

        ProposeWithin { reply }
    }
}

impl ProposeWithin {
    /// Blocks this thread until the result arrives or the deadline passes. Do not call this on an async executor or on
    /// a core's thread.
    ///
    /// # Errors
    /// Returns an error if the command was rejected or its outcome is unknown.
    pub fn wait(self) -> Result<Applied, ProposeError> {
        self.reply.wait()
    }
}

impl Future for ProposeWithin {
    type Output = Result<Applied, ProposeError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.get_mut().reply).poll(context)
    }
}
