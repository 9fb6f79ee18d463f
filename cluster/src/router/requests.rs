//! The application's plain commands and queries.
//!
//! Almost every request succeeds with its first attempt, at the leader that this node knows. Thousands of requests may be in flight, and
//! each byte of their futures costs cache misses, so the state for retries is allocated only after that attempt has failed.

use super::patience::Awaited;
use super::queries::query_response;
use super::retries::Attempted;
use super::{Payload, Router, TimeLimit, response};
use crate::catalog::Manifest;
use crate::environment::Operation;
use crate::error::RequestError;
use crate::local::ShortQuery;
use crate::partition::{Query, Reply, Write, key_of_request};
use crate::problem::Problem;
use bytes::Bytes;
use raftyard_node::errors::Cause;
use raftyard_node::{GroupId, NodeId, ReadMode};
use std::sync::Arc;

impl Router {
    pub(crate) fn write(
        self: Arc<Self>,
        key: &[u8],
        data: &[u8],
        limit: Option<TimeLimit>,
    ) -> Operation<Result<Bytes, RequestError>> {
        let is_checked = self.local.checks_commands_of(key);
        let encoded = Write { key, data, token: None, is_checked }.encode(&self.buffers);

        if is_checked {
            Operation::new(self.request(None, encoded, limit))
        } else {
            Operation::new(self.write_in_known_format(encoded, limit))
        }
    }

    /// Sends an unchecked command, or its checked form if its partition turns out to support that.
    async fn write_in_known_format(
        self: Arc<Self>,
        mut encoded: Bytes,
        limit: Option<TimeLimit>,
    ) -> Result<Bytes, RequestError> {
        let limit = self.limit_or_default(limit, self.instant());
        let key = key_of_request(&encoded);
        if !self.may_serve() {
            Box::pin(self.wait_until_served(encoded.len(), limit)).await?;
        } else if !self.local.has_catalog() && !self.local.command_rules().is_decided(key) {
            Box::pin(self.wait_for_command_rules(key, encoded.len(), limit)).await?;
        }

        if self.local.checks_commands_of(key) {
            let unchecked = Write::decode(&encoded).expect("this node has encoded the command");
            encoded = Write { is_checked: true, ..unchecked }.encode(&self.buffers);
        }
        self.request(None, encoded, Some(limit)).await
    }

    /// Waits until the cluster is established, because its format decides how a command of `bytes` bytes is encoded.
    pub(super) async fn wait_until_served(
        &self,
        bytes: usize,
        limit: TimeLimit,
    ) -> Result<Arc<Manifest>, RequestError> {
        let manifest = self.wait_for_manifest(&mut self.request_attempts(limit, bytes, false)).await;
        manifest.inspect_err(|error| self.note_failure(error))
    }

    /// Waits until a node without a catalog knows whether the commands for `key` are checked.
    pub(super) async fn wait_for_command_rules(
        &self,
        key: &[u8],
        bytes: usize,
        limit: TimeLimit,
    ) -> Result<(), RequestError> {
        let rules = self.local.command_rules();
        let mut attempts = self.request_attempts(limit, bytes, false);

        while !rules.is_decided(key) {
            if let Some(problem) = self.membership.permanent_failure() {
                return Err(problem.into_failed());
            }
            rules.request_decision(key);

            let details = "this node has not reached the partition's leader; the first partition is created only when \
                           all of its members run";
            attempts.pause_without_refresh(Problem::new(Cause::NotReady, details)).await?;
        }
        Ok(())
    }

    pub(crate) fn read(
        self: Arc<Self>,
        key: &[u8],
        data: &[u8],
        limit: Option<TimeLimit>,
    ) -> Operation<Result<Bytes, RequestError>> {
        let encoded = Query::encode_read(&self.buffers, key, data);
        let mode = self.context.config().read_mode;
        let store = self.local.store();

        if store.is_short_query(key, data) && store.accepts_concurrent_reads() {
            Operation::new(self.short_read(mode, encoded, limit))
        } else {
            Operation::new(self.request(Some(mode), encoded, limit))
        }
    }

    /// Runs a query on the thread that polls it, if the first attempt goes to this node's replica.
    async fn short_read(
        self: Arc<Self>,
        mode: ReadMode,
        encoded: Bytes,
        limit: Option<TimeLimit>,
    ) -> Result<Bytes, RequestError> {
        let now = self.instant();
        let limit = self.limit_or_default(limit, now);
        let target = self.first_target(Some(mode), key_of_request(&encoded));
        let Some((group, node)) = target.filter(|(_, node)| *node == self.local.node_id() && now < limit.deadline)
        else {
            return Box::pin(self.request(Some(mode), encoded, Some(limit))).await;
        };

        let query = ShortQuery::begin(&self.local);
        let barrier = self.attempt_barrier(group, mode, self.attempt_limit(limit, now, false)).await;

        // After this node has stopped, a successor may change the store.
        let is_running = || self.membership.permanent_failure().is_none();
        let run = |()| is_running().then(|| query.run(&self.local, group, &encoded))?.filter(|_| is_running());
        let result = match barrier.map(run).transpose() {
            Some(Ok(Reply::Response(response))) => return Ok(response),
            other => other.map(|result| result.map(|reply| reply.encode())),
        };

        let first = result.map(|result| Box::new(Attempted { group, hint: Some(node), node, election: None, result }));
        Box::pin(self.retry(Some(mode), &encoded, limit, first)).await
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
            if let Some((group, node)) =
                self.first_target(mode, key_of_request(&encoded)).filter(|_| now < limit.deadline)
            {
                let attempt = self.attempt_limit(limit, now, mode.is_none());
                let result = match mode {
                    None => self.attempt_proposal(group, node, encoded.clone(), attempt).await,
                    Some(mode) => self.attempt_read(group, node, mode, encoded.clone(), attempt).await,
                };

                match Attempted::first(group, node, result) {
                    Ok(response) => {
                        awaited.into_iter().for_each(Awaited::complete);
                        return Ok(response);
                    }
                    Err(attempted) => first = Some(attempted),
                }
            }

            let result = Box::pin(self.retry(mode, &encoded, limit, first)).await;
            awaited.into_iter().for_each(Awaited::complete);
            result
        }
    }

    /// Returns the partition of a request and the node for its first attempt, if the request can go there at once.
    #[inline]
    fn first_target(&self, mode: Option<ReadMode>, key: &[u8]) -> Option<(GroupId, NodeId)> {
        let (group, leader) = self.known_leader(key)?;
        let is_local = mode == Some(ReadMode::Follower) && !self.network.reach.is_behind() && self.has_voter(group);

        Some((group, if is_local { self.local.node_id() } else { leader }))
    }

    /// Whether this node has the data of one of the partition's voters.
    fn has_voter(&self, group: GroupId) -> bool {
        self.local.partitions().get(group).is_some_and(|row| {
            !row.is_detached
                && row.record.members.configuration.voters().any(|voter| voter.node == self.local.node_id())
        })
    }

    /// Returns the partition of a key and its leader, if a request can go there at once.
    pub(super) fn known_leader(&self, key: &[u8]) -> Option<(GroupId, NodeId)> {
        if !self.may_serve() || self.local.is_restoring() || self.membership.permanent_failure().is_some() {
            return None;
        }
        let (group, leader) = self.local.leader_of(key)?;
        (self.network.is_confirmed(leader) && !self.network.reach.is_avoided(leader)).then_some((group, leader))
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

        let result = match mode {
            None => attempts.send_request(key, &|| Payload::Propose(encoded.clone())).await.and_then(response),
            Some(mode) => attempts.query(key, mode, encoded).await.and_then(query_response),
        };
        if attempts.is_query_at_fault {
            return result;
        }
        result.inspect_err(|error| self.note_failure(error))
    }
}
