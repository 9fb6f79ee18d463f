//! The replies of a replica that cannot serve a query.
//!
//! A failure travels as a rejection with its text, followed by its kind as a tagged field. Release 0.1.5 ignores that
//! field, and classifies the text by its first words.

use super::Reply;
use crate::codec::{Tagged, encode};
use crate::error::Rejection;
use crate::store::error::StoreErrorKind;
use bytes::Bytes;
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::io;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum QueryFailure {
    Quarantined,
    BadQuery,
    CannotScan,
    NoSpace,
    /// The query or the replica may be at fault. This also stands for the kinds of later releases.
    #[default]
    #[serde(other)]
    Unexplained,
}

/// The tagged fields of a failed query.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FailureFields {
    pub(crate) kind: QueryFailure,
}

impl Reply {
    pub(crate) const fn quarantined(group: GroupId) -> Reply {
        Reply::Rejected(Rejection::Conflict(group))
    }

    pub(crate) fn failed_query(node: NodeId, error: &io::Error) -> Reply {
        let (kind, text) = match StoreErrorKind::of(error) {
            Some(StoreErrorKind::BadQuery) => (QueryFailure::BadQuery, "the store has rejected the query".to_owned()),
            Some(StoreErrorKind::NoSpace) => {
                (QueryFailure::NoSpace, format!("the query needs more free space on node {node}"))
            }
            _ => (QueryFailure::Unexplained, format!("the store of node {node} failed on the query")),
        };

        Reply::QueryFailed(kind, format!("{text}: {error}"))
    }

    pub(crate) fn cannot_scan(node: NodeId) -> Reply {
        let text = format!("scan_pairs is not implemented by the store of node {node}");
        Reply::QueryFailed(QueryFailure::CannotScan, text)
    }

    /// Classifies the reply to a query.
    pub(crate) const fn query_failure(&self) -> Option<QueryFailure> {
        match self {
            Reply::Rejected(Rejection::Conflict(_)) => Some(QueryFailure::Quarantined),
            Reply::QueryFailed(kind, _) => Some(*kind),
            _ => None,
        }
    }
}

pub(super) fn encode_failure(kind: QueryFailure, text: &str) -> Bytes {
    encode(&(Reply::Rejected(Rejection::Invalid(text.to_owned())), Tagged(FailureFields { kind })))
}
