//! Scans and deletions of ranges.
//!
//! Each step goes to one partition, which reports how far it has covered the range. The next step starts there. It must
//! never start where this node's route ends, because that route may be outdated.

use super::once::Change;
use super::queries::query_response;
use super::{Router, TimeLimit, decode_reply};
use crate::codec::encode;
use crate::environment::Operation;
use crate::error::RequestError;
use crate::partition::{KEY_BYTES_MAX, Page, PageQuery, Query};
use crate::problem::Problem;
use crate::range::{Direction, KeyRange};
use bytes::Bytes;
use raftyard_node::errors::Cause;
use std::sync::Arc;

impl Router {
    pub(crate) fn scan_page(
        self: Arc<Self>,
        range: KeyRange,
        direction: Direction,
        pairs_max: usize,
        limit: Option<TimeLimit>,
    ) -> Operation<Result<Page, RequestError>> {
        Operation::new(async move {
            if range.is_empty() || pairs_max == 0 {
                return Ok(Page { pairs: Vec::new(), rest: range.non_empty() });
            }

            let limit = self.limit_or_default(limit, self.instant());
            self.check_range_support()?;

            let mut query = PageQuery { range, direction, pairs_max: pairs_max as u64 };
            loop {
                match self.read_page(&query, limit).await {
                    // A peer of 0.1.5 on a detour may have a lower `entry_bytes_max` than the node that fills the page.
                    Err(error) if error.root_cause() == Cause::TooLarge && query.pairs_max > 1 => query.pairs_max = 1,
                    result => return result,
                }
            }
        })
    }

    /// Deletes one partition's keys at a time, so that other writes run between the steps. Without a `limit`, each step
    /// has the default timeout.
    pub(crate) fn delete_range(
        self: Arc<Self>,
        range: KeyRange,
        limit: Option<TimeLimit>,
    ) -> Operation<Result<(), RequestError>> {
        Operation::new(async move {
            check_bounds(&range)?;

            let mut rest = range.non_empty();
            let mut has_deleted = false;
            while let Some(range) = rest {
                let step = self.delete_first_part(&range, self.limit_or_default(limit, self.instant())).await;
                rest = step.map_err(|error| if has_deleted { partly_deleted(error, &range.start) } else { error })?;
                has_deleted = true;
            }

            Ok(())
        })
    }

    async fn read_page(&self, query: &PageQuery, limit: TimeLimit) -> Result<Page, RequestError> {
        let key = query.routing_key();
        let encoded = encode(&Query::Page(query.clone()));

        let mut attempts = self.request_attempts(limit, encoded.len(), true);
        let reply = attempts.query(&key, self.context.config().read_mode, &encoded).await;
        let response = reply.and_then(query_response).inspect_err(|error| self.note_failure(error))?;

        query.decode_page(&response).map_err(|error| Problem::new(Cause::Unsupported, error).into_failed())
    }

    /// Deletes the keys that are in the same partition as the start of `range`, and returns the remaining range.
    async fn delete_first_part(&self, range: &KeyRange, limit: TimeLimit) -> Result<Option<KeyRange>, RequestError> {
        self.check_range_support()?;

        let change = Change::DeleteUpTo(range.end.clone());
        let response = self.send_exactly_once(range.start.clone(), change, limit).await?;

        let end: Option<Bytes> = decode_reply(&response)?;
        Ok(end.and_then(|end| range.after_boundary(end, Direction::Forward)))
    }

    fn check_range_support(&self) -> Result<(), RequestError> {
        if self.local.has_catalog() {
            return Ok(());
        }

        Err(Problem::new(Cause::InvalidRequest, "requests over a range need a Cluster").into_failed())
    }
}

/// A store that cannot clear up to a longer key would fail on every replica, and again after every restart.
fn check_bounds(range: &KeyRange) -> Result<(), RequestError> {
    let bytes = range.start.len().max(range.end.as_ref().map_or(0, Bytes::len));
    if bytes <= KEY_BYTES_MAX {
        return Ok(());
    }

    let details = format!("a bound of the range has {bytes} bytes, but a deletion allows at most {KEY_BYTES_MAX}");
    Err(Problem::new(Cause::TooLarge, details).into_failed())
}

/// Converts the error of a later step, because all other variants promise that the request has had no effect.
fn partly_deleted(error: RequestError, next: &[u8]) -> RequestError {
    let Problem { cause, details, .. } = error.problem();

    Problem::new(*cause, format_args!("{details}; the keys before \"{}\" are deleted", next.escape_ascii()))
        .into_unknown()
}
