//! Commands that are retried although an attempt may have been applied.
//!
//! As with [plain requests](super::requests), the state for retries is allocated only after the first attempt has
//! failed.

use super::clients::Client;
use super::patience::Awaited;
use super::retries::Attempted;
use super::{Payload, Router, TimeLimit, response};
use crate::catalog::Manifest;
use crate::codec::encode;
use crate::environment::Operation;
use crate::error::RequestError;
use crate::partition::{Command, Reply, Stamp, Token, Write};
use crate::problem::Problem;
use crate::range::KeyRange;
use bytes::Bytes;
use futures_util::future::{Either, FutureExt};
use raftyard_node::errors::Cause;
use raftyard_raft::Instant;
use std::sync::Arc;

/// What a command does at its key.
pub(super) enum Change {
    /// Applies this command of the application.
    Write(Bytes),
    /// Deletes the range that starts at the key and has this end.
    DeleteUpTo(Option<Bytes>),
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Change::Write(data) => data.len(),
            Change::DeleteUpTo(end) => end.as_ref().map_or(0, Bytes::len),
        }
    }
}

/// The limits on a partition's sessions, which travel with each command.
#[derive(Clone, Copy)]
struct SessionLimits {
    sessions_max: u32,
    bytes_max: u64,
}

impl SessionLimits {
    const fn of(manifest: &Manifest) -> SessionLimits {
        SessionLimits { sessions_max: manifest.settings.sessions_max, bytes_max: manifest.settings.session_bytes_max }
    }
}

impl Router {
    /// Applies a command once. Without an `id`, only the attempts of this call are recognised as repetitions.
    pub(crate) fn write_once(
        self: Arc<Self>,
        id: Option<Bytes>,
        key: Bytes,
        data: Bytes,
        limit: Option<TimeLimit>,
    ) -> Operation<Result<Bytes, RequestError>> {
        if let Some(id) = id {
            return self.write_with_id(&id, key, data, limit);
        }

        let change = Change::Write(data);
        Operation::new(async move {
            let now = self.instant();
            let limit = self.limit_or_default(limit, now);
            let awaited = Awaited::new(&self, limit.started);

            let result = match self.session_limits(&key) {
                None => Box::pin(self.send_exactly_once(key, change, limit)).await,
                Some(limits) => {
                    let mut client = self.clients.take();
                    let command = self.encode_change(&key, &change, &client, limits);

                    match self.first_proposal(&key, command, limit, now).await {
                        Ok(response) => {
                            client.is_reusable = true;
                            Ok(response)
                        }
                        Err(first) => Box::pin(self.send_as(client, limits, &key, &change, limit, first)).await,
                    }
                }
            };

            awaited.complete();
            result
        })
    }

    /// Sends a command to the known leader, and returns the application's response. The error has any other result.
    pub(super) fn first_proposal(
        &self,
        key: &[u8],
        command: Bytes,
        limit: TimeLimit,
        now: Instant,
    ) -> impl Future<Output = Result<Bytes, Option<Box<Attempted>>>> {
        let Some((group, node)) = self.known_leader(key).filter(|_| now < limit.deadline) else {
            return Either::Left(std::future::ready(Err(None)));
        };

        let attempt = self.attempt_proposal(group, node, command, self.attempt_limit(limit, now, true));
        Either::Right(attempt.map(move |result| Attempted::first(group, node, result).map_err(Some)))
    }

    pub(super) async fn send_exactly_once(
        &self,
        key: Bytes,
        change: Change,
        limit: TimeLimit,
    ) -> Result<Bytes, RequestError> {
        let limits = match self.session_limits(&key) {
            Some(limits) => limits,
            None if self.local.has_catalog() => {
                SessionLimits::of(&*self.wait_until_served(change.bytes(), limit).await?)
            }
            None => {
                self.wait_for_command_rules(&key, change.bytes(), limit).await?;
                self.configured_limits()
            }
        };

        self.send_as(self.clients.take(), limits, &key, &change, limit, None).await
    }

    /// Returns `None` until this node knows how to encode a command for `key`.
    #[inline]
    fn session_limits(&self, key: &[u8]) -> Option<SessionLimits> {
        if self.local.is_established() {
            self.local.with_manifest(|manifest| manifest.map(SessionLimits::of))
        } else if self.local.has_catalog() {
            None
        } else {
            self.local.command_rules().is_decided(key).then(|| self.configured_limits())
        }
    }

    /// The limits of a node without a catalog.
    fn configured_limits(&self) -> SessionLimits {
        SessionLimits { sessions_max: self.context.config().sessions_max, bytes_max: u64::MAX }
    }

    async fn send_as(
        &self,
        mut client: Client<'_>,
        limits: SessionLimits,
        key: &Bytes,
        change: &Change,
        limit: TimeLimit,
        first: Option<Box<Attempted>>,
    ) -> Result<Bytes, RequestError> {
        let mut attempts = self.request_attempts(limit, change.bytes(), true);
        attempts.unhandled = first;

        let result = loop {
            let command = self.encode_change(key, change, &client, limits);

            match attempts.send_request(key, &|| Payload::Propose(command.clone())).await {
                Ok(Reply::Expired(_)) if attempts.may_be_applied => {
                    let remedy = match self.local.has_catalog() {
                        true => "; raise sessions_max, session_bytes_max or session_timeout with the command `set`",
                        false => " because more than sessions_max clients use it",
                    };
                    let details = format!("the partition has evicted the session{remedy}");
                    break Err(Problem::new(Cause::SessionLimit, details).into_unknown());
                }
                // No attempt has been applied, so the command can get a new stamp.
                Ok(Reply::Expired(expired)) => {
                    let problem = Problem::new(Cause::SessionLimit, "too many sessions are in use");
                    match attempts.pause_without_refresh(problem).await {
                        Ok(()) => self.clients.renew(&mut client, expired),
                        Err(error) => break Err(error),
                    }
                }
                result => break result.and_then(response),
            }
        };
        client.is_reusable |= !attempts.may_be_applied;
        result.inspect_err(|error| self.note_failure(error))
    }

    fn encode_change(&self, key: &Bytes, change: &Change, client: &Client<'_>, limits: SessionLimits) -> Bytes {
        let token = self.token_of(client, limits);

        match change {
            Change::Write(data) => {
                let is_checked = self.local.checks_commands_of(key);
                Write { key, data, token: Some(token), is_checked }.encode(&self.buffers)
            }
            Change::DeleteUpTo(end) => {
                encode(&Command::DeleteRange { range: KeyRange { start: key.clone(), end: end.clone() }, token })
            }
        }
    }

    fn token_of(&self, client: &Client<'_>, limits: SessionLimits) -> Token {
        Token::Client(Stamp {
            node: self.context.node_id(),
            client: (client.id.0.to_le_bytes(), client.id.1),
            number: client.stamp,
            window: client.stamp.saturating_sub(self.clients.finished_below()),
            sessions_max: limits.sessions_max,
            bytes_max: limits.bytes_max,
        })
    }
}
