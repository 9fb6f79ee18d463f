//! The application's plain commands and queries.
//!
//! Almost every request succeeds with its first attempt, at the leader that this node knows. Thousands of requests may be in flight, and
//! each byte of their futures costs cache misses, so the state for retries is allocated only after that attempt has failed.

use super::attempt::Miss;
use super::queries::query_response;
use super::retries::Attempted;
use super::{Payload, Router, response};
use crate::environment::Operation;
use crate::error::RequestError;
use crate::partition::{Command, Query, Reply, key_of_request};
use bytes::Bytes;
use raftyard_node::{GroupId, NodeId, ReadMode};
use std::sync::Arc;
use std::time::Duration;

impl Router {
    pub(crate) fn write(self: Arc<Self>, key: &[u8], data: &[u8]) -> Operation<Result<Bytes, RequestError>> {
        let encoded = Command::encode_plain_write(&self.buffers, key, data);
        Operation::new(self.request(None, encoded))
    }

    pub(crate) fn read(self: Arc<Self>, key: &[u8], data: &[u8]) -> Operation<Result<Bytes, RequestError>> {
        let (mode, encoded) = (self.config.read_mode, Query::encode_read(&self.buffers, key, data));
        Operation::new(self.request(Some(mode), encoded))
    }

    /// Sends a query if `mode` is set, and otherwise a command.
    #[expect(clippy::manual_async_fn, reason = "an async fn would store its arguments twice")]
    fn request(
        self: Arc<Self>,
        mode: Option<ReadMode>,
        encoded: Bytes,
    ) -> impl Future<Output = Result<Bytes, RequestError>> {
        async move {
            let (started, mut first) = (self.environment.now(), None);
            if let Some((group, node)) = self.known_leader(mode, &encoded) {
                let result = match mode {
                    None => self.attempt_proposal(group, node, encoded.clone()).await,
                    Some(mode) => self.attempt_read(group, node, mode, encoded.clone()).await,
                };
                let result: Result<Bytes, Miss> = match result.map(Reply::into_response) {
                    Ok(Ok(response)) => return Ok(response),
                    Ok(Err(reply)) => Ok(reply),
                    Err(miss) => Err(miss),
                };
                first = Some(Box::new(Attempted { group, hint: Some(node), node, election: None, result }));
            }
            Box::pin(self.retry(mode, &encoded, started, first)).await
        }
    }

    /// Returns the partition of a request and its leader, if the request can go there at once.
    fn known_leader(&self, mode: Option<ReadMode>, encoded: &[u8]) -> Option<(GroupId, NodeId)> {
        if mode == Some(ReadMode::Follower) || self.local.is_restoring() || self.permanent_failure().is_some() {
            return None;
        }
        let (group, leader) = self.local.routes().leader_of(key_of_request(encoded))?;
        (self.is_confirmed(leader) && !self.reach.is_unreachable(leader)).then_some((group, leader))
    }

    async fn retry(
        &self,
        mode: Option<ReadMode>,
        encoded: &Bytes,
        started: Duration,
        first: Option<Box<Attempted>>,
    ) -> Result<Bytes, RequestError> {
        let elapsed = self.environment.now().saturating_sub(started);
        let mut attempts = self.attempts(self.config.request_timeout.saturating_sub(elapsed), mode.is_some());
        attempts.unhandled = first;
        let key = key_of_request(encoded);
        let Some(mode) = mode else {
            return response(attempts.send_request(key, || Payload::Propose(encoded.clone())).await?);
        };
        query_response(attempts.query(key, mode, encoded).await?)
    }
}
