//! The typed causes of failed requests.
//!
//! Released programs match and build the variants of [`RequestError`](crate::RequestError), which contain only a text. The text
//! therefore starts with a fixed label for its cause, and this module writes and reads those labels.

use raftyard_node::errors::Cause;
use std::fmt;
use std::time::Duration;

const DELAY_PREFIX: &str = " (retry after ";
const DELAY_SUFFIX: &str = " ms)";

/// A second label of `Cause::Unsupported`, for an error that no upgrade resolves. Release 0.1.4 does not know it, so it
/// must not be sent to other nodes.
pub(crate) const UNSUPPORTED: &str = "unsupported";

/// The causes that a request can have, with their labels. A [`Problem`] has the first label of its cause.
pub(crate) const LABELS: [(Cause, &str); 32] = [
    (Cause::NotLeader, "not the leader"),
    (Cause::NoLeader, "no leader"),
    (Cause::LeaderChanged, "leader changed"),
    (Cause::NotReady, "not ready"),
    (Cause::InProgress, "change in progress"),
    (Cause::Overloaded, "overloaded"),
    (Cause::TimedOut, "timed out"),
    (Cause::Interrupted, "interrupted"),
    (Cause::Unreachable, "node unreachable"),
    (Cause::UnknownNode, "unknown node"),
    (Cause::TooLarge, "too large"),
    (Cause::InvalidRequest, "invalid request"),
    (Cause::InvalidSettings, "invalid settings"),
    (Cause::Conflict, "conflict"),
    (Cause::Unsupported, "upgrade needed"),
    (Cause::Unsupported, UNSUPPORTED),
    (Cause::ReplicaStopped, "replica stopped"),
    (Cause::MachineFailed, "store failed"),
    (Cause::DiskFull, "disk full"),
    (Cause::WalFailed, "log failed"),
    (Cause::DataLost, "data lost"),
    (Cause::WrongData, "mismatch"),
    (Cause::Stopped, "node stopped"),
    (Cause::PartitionChanging, "partition changing"),
    (Cause::SessionLimit, "session limit"),
    (Cause::SessionExpired, "request id expired"),
    (Cause::Restoring, "restoring"),
    (Cause::CatalogUnavailable, "catalog unavailable"),
    (Cause::NodeRemoved, "node removed"),
    (Cause::Corrupt, "data corrupt"),
    (Cause::CommandFailed, "command failed"),
    (Cause::RequestIdReused, "request id reused"),
];

/// A cause with its details. It is displayed as the text of a `RequestError`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) cause: Cause,
    pub(crate) retry_after: Option<Duration>,
    pub(crate) details: String,
}

impl Problem {
    pub(crate) fn new(cause: Cause, details: impl fmt::Display) -> Problem {
        Problem { cause, retry_after: None, details: details.to_string() }
    }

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
        if let Some(delay) = self.retry_after.filter(|delay| !delay.is_zero()) {
            write!(f, "{DELAY_PREFIX}{}{DELAY_SUFFIX}", delay.as_nanos().div_ceil(1_000_000))?;
        }
        write!(f, ": {}", self.details)
    }
}

/// Reads the cause and the suggested delay from the text of a [`Problem`].
pub(crate) fn read_label(text: &str) -> (Cause, Option<Duration>) {
    let head = text.split_once(": ").map_or("", |(head, _)| head);
    let (label, delay) = head.split_once(DELAY_PREFIX).unwrap_or((head, ""));
    let Some(&(cause, _)) = LABELS.iter().find(|(_, known)| *known == label) else {
        return (Cause::Other, None);
    };
    (cause, delay.strip_suffix(DELAY_SUFFIX).and_then(|millis| millis.parse().ok()).map(Duration::from_millis))
}

/// Reads a [`Problem`] from its text.
pub(crate) fn read_problem(text: &str) -> Problem {
    let (cause, retry_after) = read_label(text);
    let details = text.split_once(": ").filter(|_| cause != Cause::Other).map_or(text, |(_, details)| details);
    Problem::new(cause, details).with_retry_after(retry_after)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cause_and_the_delay_survive_any_details() {
        for (cause, _) in LABELS {
            for delay in [None, Some(Duration::from_millis(12))] {
                let text = Problem::new(cause, "disk full (retry after 5 ms): no").with_retry_after(delay).to_string();
                assert_eq!(read_label(&text), (cause, delay), "{text}");
            }
        }
    }

    #[test]
    fn a_delay_is_rounded_up_to_a_millisecond() {
        let problem = Problem::new(Cause::Overloaded, "busy").with_retry_after(Some(Duration::from_micros(1)));
        assert_eq!(problem.to_string(), "overloaded (retry after 1 ms): busy");
        assert_eq!(problem.with_retry_after(Some(Duration::ZERO)).to_string(), "overloaded: busy");
    }

    #[test]
    fn a_text_without_a_label_has_no_known_cause() {
        for text in ["", "overloaded", "the node is overloaded: yes", "x (retry after 5 ms): y"] {
            assert_eq!(read_label(text), (Cause::Other, None), "{text}");
        }
    }
}
