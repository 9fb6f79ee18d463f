//! The deadlines that a handle gives to its requests.

use crate::delivery::{DeliveryError, send_request};
use crate::settings::NodeConfig;
use crate::{GroupHandle, Pending};
use raftyard_runtime::deadline::Deadline;
use raftyard_runtime::driver::clock;
use raftyard_runtime::request::{Reply, Request};
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) enum TimeLimit {
    /// The deadline of all requests. Their results have no timer.
    Deadline(Deadline),
    /// Each request has this much time, and is cancelled when its result is dropped.
    Timeout(Duration),
}

/// # Deadlines and cancellation
impl GroupHandle {
    /// Returns a handle whose requests end `timeout` after they are sent, or **when you drop their results**.
    ///
    /// A request that has ended is no longer forwarded or appended. An entry that was appended earlier may still be
    /// applied, so the outcome of a cancelled command is unknown. The leader rejects a command as
    /// [`Overloaded`](crate::errors::NotProposed::Overloaded) if its queue is too long for the remaining time.
    ///
    /// At the deadline, the result is a `TimedOut` error, even if the core is stalled. Requests other than proposals, reads
    /// and membership changes report [`Unavailable::Overloaded`](crate::errors::Unavailable::Overloaded), and continue if
    /// the core has already accepted them. The timeout does not apply to `follow`, `verify` and exports.
    ///
    /// The node's [`proposal_timeout`](NodeConfig::proposal_timeout) also applies. Pass `Duration::MAX` if you only need
    /// to cancel requests.
    ///
    /// # Examples
    ///
    /// ```
    /// # use raftyard::*;
    /// # use raftyard_testkit::doc_examples as example;
    /// # use std::time::Duration;
    /// # let (_cluster, node) = example::leader();
    /// let group = node.group(GroupId(1)).with_timeout(Duration::from_secs(30));
    /// assert_eq!(group.propose_on_leader("increment").wait()?.response, "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> GroupHandle {
        let mut handle = self.clone();
        handle.limit = TimeLimit::Timeout(timeout.min(NodeConfig::DURATION_MAX));
        handle
    }

    /// Sets the deadline of all requests, for a caller that has its own timer. This is not part of the supported API.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn until(mut self, deadline: Deadline) -> GroupHandle {
        self.limit = TimeLimit::Deadline(deadline);
        self
    }

    /// Sends a request with this handle's time limit.
    #[inline]
    pub(crate) fn send<T, E: DeliveryError>(
        &self,
        request: impl FnOnce(Reply<Result<T, E>>) -> Request,
    ) -> Pending<Result<T, E>> {
        self.send_or(E::timed_out, request)
    }

    /// Like [`send`](GroupHandle::send), with a specific error for the timeout.
    #[inline]
    pub(crate) fn send_or<T, E: DeliveryError>(
        &self,
        timed_out: impl FnOnce() -> E,
        request: impl FnOnce(Reply<Result<T, E>>) -> Request,
    ) -> Pending<Result<T, E>> {
        let deadline = match self.limit {
            TimeLimit::Deadline(deadline) => deadline,
            TimeLimit::Timeout(timeout) => core_deadline(timeout).or_drop(),
        };
        let result = send_request(self.cores().mailbox_of(self.id()), |reply| request(reply).with_deadline(deadline));

        match self.limit {
            TimeLimit::Timeout(timeout) if timeout < NodeConfig::DURATION_MAX => {
                result.or_after(timeout, Err(timed_out()))
            }
            _ => result,
        }
    }
}

/// The deadline `timeout` from now, on the clock of the cores.
pub(crate) fn core_deadline(timeout: Duration) -> Deadline {
    Deadline::at(clock::now().after(timeout))
}
