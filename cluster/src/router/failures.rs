//! Counts the application's requests that have recently failed, so that the status shows failures of any origin.
//!
//! An overloaded node fails requests at a high rate, so counting takes no lock. The counts are approximate.

use super::{GroupClient, Router};
use crate::error::RequestError;
use crate::problem::LABELS;
use raftyard_node::errors::Cause;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The failures with one cause are forgotten after this many poll intervals without another one.
const REMEMBERED_FOR: u32 = 40;

/// The caller is responsible for the first six causes. The status reports a restore for exactly as long as it lasts.
const IGNORED: [Cause; 7] = [
    Cause::TooLarge,
    Cause::InvalidRequest,
    Cause::Unsupported,
    Cause::SessionExpired,
    Cause::CommandFailed,
    Cause::RequestIdReused,
    Cause::Restoring,
];

/// One series for each of the [`LABELS`], and a last series for all other causes.
pub(super) struct Failures([Series; LABELS.len() + 1]);

impl Default for Failures {
    fn default() -> Failures {
        Failures(std::array::from_fn(|_| Series::default()))
    }
}

#[derive(Default)]
struct Series {
    count: AtomicU64,
    expires_at_millis: AtomicU64,
}

impl Router {
    #[cold]
    pub(super) fn note_failure(&self, error: &RequestError) {
        let cause = error.root_cause();
        if IGNORED.contains(&cause) {
            return;
        }

        let index = LABELS.iter().position(|(known, _)| *known == cause).unwrap_or(LABELS.len());
        let series = &self.failures.0[index];
        let now = self.context.now();
        let expires_at = now + self.context.poll_interval() * REMEMBERED_FOR;

        if series.expires_at_millis.swap(expires_at.as_millis() as u64, Relaxed) <= now.as_millis() as u64 {
            series.count.store(1, Relaxed);
        } else {
            series.count.fetch_add(1, Relaxed);
        }
    }
}

impl GroupClient {
    /// Returns the label of each cause with recent failures, and their number.
    pub(crate) fn recent_failures(&self) -> Vec<(String, u64)> {
        let now_millis = self.context().now().as_millis() as u64;
        let labels = LABELS.iter().map(|(_, label)| *label).chain(["other"]);

        labels
            .zip(&self.router.failures.0)
            .filter(|(_, series)| now_millis < series.expires_at_millis.load(Relaxed))
            .map(|(label, series)| (label.to_owned(), series.count.load(Relaxed).max(1)))
            .collect()
    }
}
