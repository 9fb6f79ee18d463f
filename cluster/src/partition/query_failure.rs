//! The replies of a replica that cannot serve a query.
//!
//! Routers of earlier releases must understand these replies, so each is a rejection that those releases know. The text
//! of the rejection starts with a fixed label, which this module writes and reads.

use super::Reply;
use crate::error::Rejection;
use crate::store_error::StoreErrorKind;
use raftyard_node::{GroupId, NodeId};
use std::io;

/// Version 0.1.4 uses this label for every error.
const UNEXPLAINED: &str = "the store of node";
const BAD_QUERY: &str = "the store has rejected the query";
const CANNOT_SCAN: &str = "scan_pairs is not implemented by the store of node";
const NO_SPACE: &str = "the query needs more free space on node";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryFailure {
    Quarantined,
    BadQuery,
    CannotScan,
    NoSpace,
    /// The query or the replica may be at fault.
    Unexplained,
}

impl Reply {
    pub(crate) const fn quarantined(group: GroupId) -> Reply {
        Reply::Rejected(Rejection::Conflict(group))
    }

    pub(crate) fn failed_query(node: NodeId, error: &io::Error) -> Reply {
        Reply::Rejected(Rejection::Invalid(match StoreErrorKind::of(error) {
            Some(StoreErrorKind::BadQuery) => format!("{BAD_QUERY}: {error}"),
            Some(StoreErrorKind::NoSpace) => format!("{NO_SPACE} {node}: {error}"),
            _ => format!("{UNEXPLAINED} {node} failed on the query: {error}"),
        }))
    }

    pub(crate) fn cannot_scan(node: NodeId) -> Reply {
        Reply::Rejected(Rejection::Invalid(format!("{CANNOT_SCAN} {node}")))
    }

    /// Classifies the reply to a query.
    pub(crate) fn query_failure(&self) -> Option<QueryFailure> {
        let Reply::Rejected(rejection) = self else { return None };

        match rejection {
            Rejection::Conflict(_) => Some(QueryFailure::Quarantined),
            Rejection::Invalid(text) if text.starts_with(BAD_QUERY) => Some(QueryFailure::BadQuery),
            Rejection::Invalid(text) if text.starts_with(CANNOT_SCAN) => Some(QueryFailure::CannotScan),
            Rejection::Invalid(text) if text.starts_with(NO_SPACE) => Some(QueryFailure::NoSpace),
            Rejection::Invalid(text) if text.starts_with(UNEXPLAINED) => Some(QueryFailure::Unexplained),
            _ => None,
        }
    }
}
