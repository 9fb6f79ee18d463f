//! The cause and the details of a failed request.

use raftyard_node::errors::Cause;
use std::fmt;
use std::time::Duration;

/// The causes that a request can have. A label starts the text of a [`Problem`], and names its cause to other nodes.
pub(crate) const LABELS: &[(Cause, &str)] = &[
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
    (Cause::Unsupported, "unsupported"),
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

/// What went wrong with a request. Each variant of [`RequestError`](crate::RequestError) contains a problem.
///
/// Match on its [`cause`](Problem::cause). Its text is meant for people, and may change in any release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub(crate) cause: Cause,
    pub(crate) retry_after: Option<Duration>,
    pub(crate) details: String,
}

impl Problem {
    /// Creates a problem, for example to test how a program handles errors.
    #[must_use]
    pub fn new(cause: Cause, details: impl fmt::Display) -> Problem {
        Problem { cause, retry_after: None, details: details.to_string() }
    }

    /// Returns the kind of the problem.
    #[must_use]
    pub const fn cause(&self) -> Cause {
        self.cause
    }

    pub(crate) fn with_retry_after(self, retry_after: Option<Duration>) -> Problem {
        Problem { retry_after, ..self }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(label) = label_of(self.cause) else {
            return f.write_str(&self.details);
        };
        f.write_str(label)?;
        if let Some(delay) = self.retry_after.filter(|delay| !delay.is_zero()) {
            write!(f, " (retry after {} ms)", delay.as_nanos().div_ceil(1_000_000))?;
        }
        write!(f, ": {}", self.details)
    }
}

pub(crate) fn label_of(cause: Cause) -> Option<&'static str> {
    LABELS.iter().find(|(known, _)| *known == cause).map(|(_, label)| *label)
}

/// A later release may send a label that this release does not know.
pub(crate) fn cause_of(label: &str) -> Cause {
    LABELS.iter().find(|(_, known)| *known == label).map_or(Cause::Other, |(cause, _)| *cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_rounded_up_to_a_millisecond() {
        let problem = Problem::new(Cause::Overloaded, "busy").with_retry_after(Some(Duration::from_micros(1)));
        assert_eq!(problem.to_string(), "overloaded (retry after 1 ms): busy");
        assert_eq!(problem.with_retry_after(Some(Duration::ZERO)).to_string(), "overloaded: busy");
    }
}
