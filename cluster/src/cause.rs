//! The typed causes of failed requests.
//!
//! Released programs match and build the variants of [`RequestError`](crate::RequestError), which contain only a text. The text
//! therefore starts with a fixed label for its cause, and this module writes and reads those labels.

use std::fmt;
use std::time::Duration;

const DELAY_PREFIX: &str = " (retry after ";
const DELAY_SUFFIX: &str = " ms)";

/// The cause of a [`RequestError`](crate::RequestError). For a request that was repeated, it is the cause of the last attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RequestCause {
    /// The partition has no leader that can serve, or its leader has changed. An election may be in progress.
    NoLeader,
    /// The node that should handle the request cannot be reached, or the connection to it was lost.
    Unreachable,
    /// The request was accepted, but its result did not arrive in time.
    TimedOut,
    /// A node or the link to it has more work than it can complete in time.
    Overloaded,
    /// The leader's disk is full.
    DiskFull,
    /// A replica or a node's log has failed.
    StorageFailed,
    /// The request or its response exceeds `entry_bytes_max`.
    TooLarge,
    /// The store has failed on the query, or has not finished it within `proposal_timeout`.
    QueryFailed,
    /// The partition is being split or merged, or this node has not learned where it is.
    PartitionChanging,
    /// The partition has reached `sessions_max` or `session_bytes_max`.
    SessionLimit,
    /// The cluster is restoring a backup.
    Restoring,
    /// A node runs a release that lacks the feature or does not understand the reply.
    UpgradeIncomplete,
    /// This node has not entered its cluster yet, or cannot reach the catalog's leader.
    CatalogUnavailable,
    /// This node's data, settings or version do not fit its cluster, or a replica differs from the other replicas.
    Mismatch,
    /// This node has stopped.
    NodeStopped,
    /// This node was removed from the cluster.
    NodeRemoved,
    /// The request is not valid for this node.
    InvalidRequest,
    /// The error was not created by Raftyard, or has none of the other causes.
    Other,
}

/// Each cause except `Other`, with its label.
const LABELS: [(RequestCause, &str); 17] = [
    (RequestCause::NoLeader, "no leader"),
    (RequestCause::Unreachable, "node unreachable"),
    (RequestCause::TimedOut, "timed out"),
    (RequestCause::Overloaded, "overloaded"),
    (RequestCause::DiskFull, "disk full"),
    (RequestCause::StorageFailed, "storage failed"),
    (RequestCause::TooLarge, "too large"),
    (RequestCause::QueryFailed, "query failed"),
    (RequestCause::PartitionChanging, "partition changing"),
    (RequestCause::SessionLimit, "session limit"),
    (RequestCause::Restoring, "restoring"),
    (RequestCause::UpgradeIncomplete, "upgrade incomplete"),
    (RequestCause::CatalogUnavailable, "catalog unavailable"),
    (RequestCause::Mismatch, "mismatch"),
    (RequestCause::NodeStopped, "node stopped"),
    (RequestCause::NodeRemoved, "node removed"),
    (RequestCause::InvalidRequest, "invalid request"),
];

/// A cause with its details. It is displayed as the text of a `RequestError`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) cause: RequestCause,
    pub(crate) retry_after: Option<Duration>,
    pub(crate) details: String,
}

impl RequestCause {
    pub(crate) fn because(self, details: impl fmt::Display) -> Problem {
        Problem { cause: self, retry_after: None, details: details.to_string() }
    }
}

impl Problem {
    pub(crate) fn with_retry_after(self, retry_after: Option<Duration>) -> Problem {
        Problem { retry_after, ..self }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((_, label)) = LABELS.iter().find(|(cause, _)| *cause == self.cause) else {
            return f.write_str(&self.details);
        };
        f.write_str(label)?;
        if let Some(delay) = self.retry_after {
            write!(f, "{DELAY_PREFIX}{}{DELAY_SUFFIX}", delay.as_micros().div_ceil(1000).max(1))?;
        }
        write!(f, ": {}", self.details)
    }
}

/// Reads the cause and the suggested delay from the text of a [`Problem`].
pub(crate) fn read_label(text: &str) -> (RequestCause, Option<Duration>) {
    let head = text.split_once(": ").map_or("", |(head, _)| head);
    let (label, delay) = head.split_once(DELAY_PREFIX).unwrap_or((head, ""));
    let Some(&(cause, _)) = LABELS.iter().find(|(_, known)| *known == label) else {
        return (RequestCause::Other, None);
    };
    (cause, delay.strip_suffix(DELAY_SUFFIX).and_then(|millis| millis.parse().ok()).map(Duration::from_millis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_and_the_delay_survive_any_details() {
        for (cause, _) in LABELS {
            for delay in [None, Some(Duration::from_millis(12))] {
                let text = cause.because("disk full (retry after 5 ms): no").with_retry_after(delay).to_string();
                assert_eq!(read_label(&text), (cause, delay), "{text}");
            }
        }
        assert_eq!(LABELS.len(), RequestCause::Other as usize, "a cause has no label");
    }

    #[test]
    fn a_delay_is_rounded_up_to_a_millisecond() {
        let problem = RequestCause::Overloaded.because("busy").with_retry_after(Some(Duration::from_micros(1)));
        assert_eq!(problem.to_string(), "overloaded (retry after 1 ms): busy");
    }

    #[test]
    fn a_text_without_a_label_has_no_known_cause() {
        for text in ["", "overloaded", "the node is overloaded: yes", "x (retry after 5 ms): y"] {
            assert_eq!(read_label(text), (RequestCause::Other, None), "{text}");
        }
    }
}
