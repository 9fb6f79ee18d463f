//! The adapter for peers of release 0.1.5, which describe their errors only as text, and need [`Padding`] in calls.
//!
//! This is the only module that parses such a text. Delete it when peers of 0.1.5 are no longer supported, together
//! with the other places that exist for those peers. Most of them test `Manifest::has_checked_commands`.
//!
//! | Place | What it does for such peers |
//! |---|---|
//! | `router/requests.rs`, `router/once.rs`, `router/request_ids.rs` | Propose unchecked commands in format 3. |
//! | `router/network.rs` | Sends requests only to confirmed voters in format 3. Raised clusters need that too. |
//! | `router/ranges.rs` | Repeats a page with one pair if such a peer cannot relay it. |
//! | `backup/restore/mod.rs` | Does not withdraw a restore in format 3. |
//! | `backup/remote.rs`, `partition/query_failure.rs` | Accept messages without tagged fields. |
//! | `controller/conflicts.rs` | Keeps the text of an objection, which that release searches. |
//! | `migrate/raising.rs` | Raises no cluster by a majority while such a peer polls. |
//! | `startup/simulation.rs` | Imitates such a peer. |

use crate::error::Rejection;
use crate::partition::{QueryFailure, Reply};
use crate::problem::{Problem, cause_of};
use raftyard_node::errors::Cause;
use serde::{Deserialize, Deserializer, Serialize};
use std::time::Duration;

/// An unused value with which release 0.1.5 expects a call to continue. It drops a call that continues differently.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Padding<T>(T);

impl<'de, T: Default + Deserialize<'de>> Deserialize<'de> for Padding<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Padding<T>, D::Error> {
        // A call of release 0.1.5 may end before its padding.
        Ok(Padding(T::deserialize(deserializer).unwrap_or_default()))
    }
}

/// How the text of each failed query starts.
const QUERY_FAILURES: [(QueryFailure, &str); 4] = [
    (QueryFailure::BadQuery, "the store has rejected the query"),
    (QueryFailure::CannotScan, "scan_pairs is not implemented by the store of node"),
    (QueryFailure::NoSpace, "the query needs more free space on node"),
    (QueryFailure::Unexplained, "the store of node"),
];

/// Recognises a failed query among the rejections that have no tagged fields.
pub(crate) fn read_rejection(text: String) -> Reply {
    match QUERY_FAILURES.iter().find(|(_, start)| text.starts_with(start)) {
        Some(&(failure, _)) => Reply::QueryFailed(failure, text),
        None => Reply::Rejected(Rejection::Invalid(text)),
    }
}

/// Reads the problem of a relayed attempt, such as `overloaded (retry after 5 ms): the details`.
pub(crate) fn read_problem(text: &str) -> Problem {
    let (head, details) = text.split_once(": ").unwrap_or(("", text));
    let (label, delay) = head.split_once(" (retry after ").unwrap_or((head, ""));

    let cause = if label == "upgrade needed" { Cause::Unsupported } else { cause_of(label) };
    if cause == Cause::Other {
        return Problem::new(cause, text);
    }

    let millis = delay.strip_suffix(" ms)").and_then(|millis| millis.parse().ok());
    Problem::new(cause, details).with_retry_after(millis.map(Duration::from_millis))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::decode;
    use crate::problem::LABELS;
    use crate::store::error::StoreErrorKind;
    use raftyard_node::NodeId;
    use std::io;

    #[test]
    fn the_cause_and_the_delay_survive_any_details() {
        for &(cause, _) in LABELS {
            for delay in [None, Some(Duration::from_millis(12))] {
                let problem = Problem::new(cause, "disk full (retry after 5 ms): no").with_retry_after(delay);
                assert_eq!(read_problem(&problem.to_string()), problem);
            }
        }
    }

    #[test]
    fn a_text_without_a_label_has_no_known_cause() {
        for text in ["", "overloaded", "the node is overloaded: yes", "x (retry after 5 ms): y"] {
            assert_eq!(read_problem(text), Problem::new(Cause::Other, text));
        }
    }

    /// Release 0.1.5 ignores the tagged fields, and classifies the text as this module does.
    #[test]
    fn the_previous_release_recognises_every_failed_query() {
        let errors = [StoreErrorKind::BadQuery.error("a"), StoreErrorKind::NoSpace.error("b"), io::Error::other("c")];
        let failed = errors.iter().map(|error| Reply::failed_query(NodeId(1), error));

        for reply in failed.chain([Reply::cannot_scan(NodeId(1))]) {
            let Ok(Reply::Rejected(Rejection::Invalid(text))) = decode(&reply.encode()) else { panic!("{reply:?}") };
            assert_eq!(read_rejection(text).query_failure(), reply.query_failure());
        }
    }
}
