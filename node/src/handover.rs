//! Waits for a draining node to hand over its leaders. The cores make the transfers, and decide when they are complete.

use crate::blocking::block_on;
use crate::shutdown::{record_await, record_blocking_wait};
use crate::{CoreLost, Node, NodeConfig, Pending};
use futures_timer::Delay;
use raftyard_runtime::request::Request;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

const LOG_TARGET: &str = "raftyard::node";

/// How long the shutdown of a draining node waits for the handover, unless the caller has chosen a timeout.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of [`Node::hand_over`], which is false if the timeout has expired. Await it on any executor, or call
/// [`wait`](Handover::wait).
#[must_use = "await this, or call `wait`, before you stop the node"]
pub struct Handover {
    completed: Pin<Box<dyn Future<Output = ()> + Send>>,
    expired: Delay,
}

/// # Stopping without elections
impl Node {
    /// [Hands over](Node::hand_over) this node's leaders, waits for that for at most `timeout`, and then
    /// [shuts the node down](Node::shutdown). Call this when your process is asked to terminate.
    ///
    /// If the timeout expires, the node logs a warning, and the remaining groups elect new leaders.
    ///
    /// # Errors
    /// Returns the errors of [`shutdown`](Node::shutdown).
    ///
    /// # Examples
    ///
    /// ```
    /// # let (_cluster, node) = raftyard_testkit::doc_examples::leader();
    /// node.shutdown_gracefully(std::time::Duration::from_secs(5))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn shutdown_gracefully(mut self, timeout: Duration) -> Result<(), CoreLost> {
        let handover = self.hand_over(timeout);
        self.stop_after(Some(handover)).wait()
    }

    /// Starts [draining](Node::set_draining). The result resolves when other nodes lead this node's groups, or after
    /// `timeout`. The node keeps serving and draining, and a later shutdown does not wait again.
    ///
    /// The node does not wait for a group that has no majority without it, or that no other voter can lead. Stopping a
    /// single node or a whole cluster is therefore quick.
    ///
    /// On an async executor, await this and then [`begin_shutdown`](Node::begin_shutdown).
    pub fn hand_over(&self, timeout: Duration) -> Handover {
        let node = self.detached();
        node.renew_drain();

        let completed = async move {
            while node.is_handing_over().await {
                Delay::new(POLL_INTERVAL).await;
                // A cluster's controller may have ended a drain that it had started for another reason.
                node.renew_drain();
            }
        };

        Handover { completed: Box::pin(completed), expired: Delay::new(timeout.min(NodeConfig::DURATION_MAX)) }
    }

    /// Starts the handover that a shutdown must wait for, if any. This is not part of the supported API.
    #[doc(hidden)]
    #[must_use]
    pub fn due_handover(&self) -> Option<Handover> {
        self.router().is_handover_due().then(|| self.hand_over(TIMEOUT_DEFAULT))
    }

    /// One poll of [`hand_over`](Node::hand_over), for a simulated clock. This is not part of the supported API.
    #[doc(hidden)]
    pub async fn is_handing_over(&self) -> bool {
        for mailbox in self.mailboxes() {
            // A posted request passes a full mailbox. A core that has stopped drops it, and leads nothing.
            let (reply, receiver) = oneshot::channel();
            drop(mailbox.post(Request::IsHandingOver { reply }));

            if Pending::sent(receiver, || false).await {
                return true;
            }
        }

        false
    }

    fn renew_drain(&self) {
        self.router().set_handover_due(false);
        self.notify_cores(|| Request::Drain { draining: true });
    }
}

impl Handover {
    /// Blocks this thread until the result is known. Do not call this on an async executor or on a core's thread.
    pub fn wait(self) -> bool {
        let is_complete = block_on(self);
        record_blocking_wait();
        is_complete
    }
}

impl Future for Handover {
    type Output = bool;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<bool> {
        record_await();
        if self.completed.as_mut().poll(context).is_ready() {
            return Poll::Ready(true);
        }

        ready!(Pin::new(&mut self.expired).poll(context));
        tracing::warn!(
            target: LOG_TARGET,
            "the timeout expired before all leadership transfers finished; the remaining groups will elect new leaders \
             when this node stops"
        );
        Poll::Ready(false)
    }
}

impl fmt::Debug for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handover").finish_non_exhaustive()
    }
}
