//! The application's plain commands and queries.
//!
//! Almost every request succeeds with its first attempt, at the leader that this node knows. Thousands of requests may be in flight, and
//! each byte of their futures costs cache misses, so the state for retries is allocated only after that attempt has failed.

use super::attempt::Miss;
use super::patience::Awaited;
use super::queries::query_response;
use super::retries::Attempted;
use super::{Payload, Router, TimeLimit, response};
use crate::environment::Operation;
use crate::error::RequestError;
use crate::partition::{Command, Query, Reply, key_of_request};
use bytes::Bytes;
use raftyard_node::{GroupId, NodeId, ReadMode};
use std::sync::Arc;

impl Router {
    pub(crate) fn write(
        self: Arc<Self>,
        key: &[u8],
        data: &[u8],
        limit: Option<TimeLimit>,
    ) -> Operation<Result<Bytes, RequestError>> {
        let encoded = Command::encode_plain_write(&self.buffers, key, data);
        Operation::new(self.request(None, encoded, limit))
    }

    pub(crate) fn read(
        self: Arc<Self>,
        key: &[u8],
        data: &[u8],
        limit: Option<TimeLimit>,
    ) -> Operation<Result<Bytes, RequestError>> {
        let (mode, encoded) = (self.config.read_mode, Query::encode_read(&self.buffers, key, data));
        Operation::new(self.request(Some(mode), encoded, limit))
    }

    /// Sends a query if `mode` is set, and otherwise a command.
    #[expect(clippy::manual_async_fn, reason = "an async fn would store its arguments twice")]
    fn request(
        self: Arc<Self>,
        mode: Option<ReadMode>,
        encoded: Bytes,
        limit: Option<TimeLimit>,
    ) -> impl Future<Output = Result<Bytes, RequestError>> {
        async move {
            let now = self.instant();
            let limit = self.limit_or_default(limit, now);
            let awaited = mode.is_none().then(|| Awaited::new(&self, limit.started));

            let mut first = None;
            if let Some((group, node)) = self
                .known_leader(key_of_request(&encoded))
                .filter(|_| mode != Some(ReadMode::Follower) && now < limit.deadline)
            {
                let attempt = self.attempt_limit(limit, now, mode.is_none());
                let result = match mode {
                    None => self.attempt_proposal(group, node, encoded.clone(), attempt).await,
                    Some(mode) => self.attempt_read(group, node, mode, encoded.clone(), attempt).await,
                };
                let result: Result<Bytes, Miss> = match result.map(Reply::into_response) {
                    Ok(Ok(response)) => {
                        awaited.into_iter().for_each(Awaited::complete);
                        return Ok(response);
                    }
                    Ok(Err(reply)) => Ok(reply),
                    Err(miss) => Err(miss),
                };
                first = Some(Box::new(Attempted { group, hint: Some(node), node, election: None, result }));
            }

            let result = Box::pin(self.retry(mode, &encoded, limit, first)).await;
            awaited.into_iter().for_each(Awaited::complete);
            result
        }
    }

    /// Returns the partition of a request and its leader, if the request can go there at once.
    pub(super) fn known_leader(&self, key: &[u8]) -> Option<(GroupId, NodeId)> {
        if self.local.is_restoring() || self.permanent_failure().is_some() {
            return None;
        }
        let (group, leader) = self.local.leader_of(key)?;
        (self.is_confirmed(leader) && !self.reach.is_avoided(leader)).then_some((group, leader))
    }

    async fn retry(
        &self,
        mode: Option<ReadMode>,
        encoded: &Bytes,
        limit: TimeLimit,
        first: Option<Box<Attempted>>,
    ) -> Result<Bytes, RequestError> {
        let mut attempts = self.request_attempts(limit, encoded.len(), mode.is_some());
        attempts.unhandled = first;
        let key = key_of_request(encoded);
        let Some(mode) = mode else {
            return response(attempts.send_request(key, || Payload::Propose(encoded.clone())).await?);
        };
        query_response(attempts.query(key, mode, encoded).await?)
    }
}
