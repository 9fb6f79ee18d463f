//! Commands that are retried although an attempt may have been applied.

use super::patience::Awaited;
use super::{Payload, Router, TimeLimit, response};
use crate::codec::encode;
use crate::environment::Operation;
use crate::error::RequestError;
use crate::partition::{Command, Reply, SessionId, Ticket};
use crate::problem::Problem;
use crate::range::KeyRange;
use crate::settings::SharedSettings;
use bytes::Bytes;
use futures_lite::FutureExt;
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use std::sync::Arc;

/// What a command does at its key.
#[derive(Clone)]
pub(super) enum Change {
    /// Applies this command of the application.
    Write(Bytes),
    /// Deletes the range that starts at the key and has this end. This needs a manifest.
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

impl Router {
    /// Applies a command once. Without an `id`, only the attempts of this call are recognised as repetitions.
    pub(crate) fn write_once(
        self: Arc<Self>,
        id: Option<Bytes>,
        key: Bytes,
        data: Bytes,
        limit: Option<TimeLimit>,
    ) -> Operation<Result<Bytes, RequestError>> {
        Operation::new(async move {
            let limit = self.limit_or_default(limit, self.instant());
            let awaited = Awaited::new(&self, limit.started);

            let result = match id {
                None => self.send_exactly_once(key, Change::Write(data), limit).await,
                Some(id) if self.local.has_catalog() => self.send_with_id(&id, key, data, limit).await,
                Some(_) => Err(Problem::new(Cause::InvalidRequest, "request ids need a Cluster").into_failed()),
            };

            awaited.complete();
            result
        })
    }

    pub(super) async fn send_exactly_once(
        &self,
        key: Bytes,
        change: Change,
        limit: TimeLimit,
    ) -> Result<Bytes, RequestError> {
        let half_time = async {
            self.environment.sleep(limit.deadline.since(self.instant()) / 2).await;
            None
        };
        // All attempts must have the same format, because each format has its own sessions.
        let settings = self.expected_manifest().or(half_time).await.map(|manifest| manifest.settings);

        let mut client = self.clients.take();
        // A legacy session stays on both sides of a split, so it still rejects the client's earlier commands.
        client.is_reusable = settings.is_none();
        let mut attempts = self.request_attempts(limit, change.bytes(), true);
        let mut horizon = 0;
        let result = loop {
            // The time of day only spares a restarted node the rejection of its first command.
            let stamp = self.clients.next_stamp(self.environment.timestamp().max(horizon));
            let command = encode(&{
                let key = key.clone();
                let ticket = |settings| ticket(client.session_id(), Some((self.local.node_id(), stamp)), settings);

                match (change.clone(), settings.as_ref().map(ticket)) {
                    (Change::Write(data), Some(ticket)) => Command::WriteOnce { key, data, ticket },
                    (Change::Write(data), None) => Command::Write { key, data, session: Some((client.id, stamp)) },
                    (Change::DeleteUpTo(end), ticket) => {
                        let ticket = ticket.expect("the caller has waited for the manifest");
                        Command::DeleteRange { range: KeyRange { start: key, end }, ticket }
                    }
                }
            });

            match attempts.send_request(&key, || Payload::Propose(command.clone())).await {
                Ok(Reply::Expired(_)) if attempts.may_be_applied => {
                    let remedy = match settings {
                        Some(_) => "; raise sessions_max, session_bytes_max or session_timeout with change_settings",
                        None => " because more than sessions_max clients use it",
                    };
                    let details = format!("the partition has evicted the session{remedy}");
                    break Err(Problem::new(Cause::SessionLimit, details).into_unknown());
                }
                // No attempt has been applied, so the command can get a new stamp.
                Ok(Reply::Expired(expired)) => {
                    let problem = Problem::new(Cause::SessionLimit, "too many sessions are in use");
                    match attempts.pause_without_refresh(problem).await {
                        Ok(()) => horizon = expired,
                        Err(error) => break Err(error),
                    }
                }
                result => break result.and_then(response),
            }
        };
        client.is_reusable |= !attempts.may_be_applied;
        result
    }
}

pub(super) const fn ticket(id: SessionId, stamp: Option<(NodeId, u64)>, settings: &SharedSettings) -> Ticket {
    Ticket { id, stamp, sessions_max: settings.sessions_max, bytes_max: settings.session_bytes_max }
}
