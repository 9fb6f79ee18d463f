//! Waits for a draining node to hand over its leaders. The cores make the transfers, and decide when they are complete.

use crate::Node;
use crate::delivery::blocking::block_on;
use crate::errors::CoreLost;
use crate::node::shutdown::{record_await, record_blocking_wait};
use crate::settings::NodeConfig;
use futures_timer::Delay;
use raftyard_runtime::request::Request;
use raftyard_runtime::sync::lock;
use std::fmt;
use std::pin::Pin;
use std::sync::MutexGuard;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

const LOG_TARGET: &str = "raftyard::node";

/// How long the shutdown of a draining node waits for the handover, unless the caller has chosen a timeout.
pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The result of [`Node::hand_over`], which is false if the timeout has expired. Await it on any executor, or call
/// [`wait`](Handover::wait).
#[must_use = "await this, or call `wait`, before you stop the node"]
pub struct Handover {
    completed: Pin<Box<dyn Future<Output = ()> + Send>>,
    expired: Delay,
}

/// Why a node is draining.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Drain {
    #[default]
    Off,
    /// The node's service has asked for it, for example during maintenance.
    Service,
    /// The application has called [`Node::set_draining`].
    Application,
    /// The application has called [`Node::hand_over`]. A shutdown does not wait beyond the deadline.
    Handover { deadline: Instant },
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
    /// `timeout`. The node keeps serving and draining, and a later shutdown does not wait beyond `timeout`.
    ///
    /// The node does not wait for a group that has no majority without it, or that no other voter can lead. Stopping a
    /// single node or a whole cluster is therefore quick.
    ///
    /// On an async executor, await this and then [`begin_shutdown`](Node::begin_shutdown).
    pub fn hand_over(&self, timeout: Duration) -> Handover {
        let timeout = timeout.min(NodeConfig::DURATION_MAX);
        let now = Instant::now();
        let deadline = now + timeout;

        // Of concurrent handovers, the first to expire limits the shutdown.
        self.update_drain(|drain| match drain {
            Drain::Handover { deadline: other } if (now..deadline).contains(&other) => drain,
            _ => Drain::Handover { deadline },
        });

        let node = self.detached();
        let completed = async move {
            while node.is_handing_over().await {
                Delay::new(POLL_INTERVAL).await;

                // Another thread may have called `set_draining`.
                node.update_drain(|drain| match drain {
                    Drain::Handover { .. } => drain,
                    _ => Drain::Handover { deadline },
                });
            }
        };

        Handover { completed: Box::pin(completed), expired: Delay::new(timeout) }
    }

    /// Notifies the cores under the lock, so that they all see concurrent changes in the same order.
    pub(crate) fn update_drain(&self, update: impl FnOnce(Drain) -> Drain) {
        let mut drain = self.lock_drain();
        *drain = update(*drain);

        let draining = !matches!(*drain, Drain::Off);
        self.notify_cores(|| Request::Drain { draining });
    }

    pub(crate) fn lock_drain(&self) -> MutexGuard<'_, Drain> {
        lock(&self.drain)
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
