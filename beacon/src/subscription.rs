//! A stream of the configurations that a member accepts.

use super::configuration::{Configuration, Stamp};
use tokio::sync::broadcast::{self, error::RecvError};

/// Maximum number of configurations queued for one subscriber. A slower subscriber misses the oldest.
pub(super) const BACKLOG_MAX: usize = 64;

/// A stream of configurations, created by [`Beacon::subscribe`](super::Beacon::subscribe).
///
/// It yields the current configuration first, then each later configuration once, in ascending stamp order.
#[derive(Debug)]
pub struct Subscription {
    current: Option<Configuration>,
    seen: Stamp,
    newer: broadcast::Receiver<Configuration>,
    missed: u64,
}

impl Subscription {
    /// The caller must read `current` after creating `newer`, so that no configuration is missed in between.
    pub(super) fn new(current: Configuration, newer: broadcast::Receiver<Configuration>) -> Subscription {
        // Do not yield the initial placeholder, which was never sent by a leader.
        let current = Some(current).filter(|current| current.stamp > Stamp::default());
        Subscription { current, seen: Stamp::default(), newer, missed: 0 }
    }

    /// Waits for the next configuration. Returns `None` once the beacon has stopped.
    ///
    /// The future runs on any executor and is cancel safe: dropping it does not lose a configuration.
    pub async fn next(&mut self) -> Option<Configuration> {
        loop {
            let received = match self.current.take() {
                Some(current) => Ok(current),
                None => self.newer.recv().await,
            };
            if let Some(next) = self.handle_received(received) {
                return next;
            }
        }
    }

    /// The blocking form of [`next`](Subscription::next). Do not call it from an async executor.
    pub fn wait(&mut self) -> Option<Configuration> {
        loop {
            let received = match self.current.take() {
                Some(current) => Ok(current),
                None => self.newer.blocking_recv(),
            };
            if let Some(next) = self.handle_received(received) {
                return next;
            }
        }
    }

    /// Returns the number of configurations that were skipped because this subscriber fell too far behind. The newest
    /// configuration is never skipped.
    #[must_use]
    pub fn missed(&self) -> u64 {
        self.missed
    }

    /// Returns the value to yield, or `None` to keep waiting.
    fn handle_received(&mut self, received: Result<Configuration, RecvError>) -> Option<Option<Configuration>> {
        match received {
            Ok(next) if next.stamp > self.seen => {
                self.seen = next.stamp;
                Some(Some(next))
            }
            // This configuration was already yielded as the current configuration.
            Ok(_) => None,
            Err(RecvError::Lagged(missed)) => {
                self.missed += missed;
                None
            }
            Err(RecvError::Closed) => Some(None),
        }
    }
}
