//! Commands that are retried although an attempt may have been applied.

use super::{Payload, Router, response};
use crate::codec::encode;
use crate::error::{Rejection, RequestError};
use crate::partition::{Command, Reply, SessionId, Ticket};
use crate::problem::Problem;
use crate::settings::SharedSettings;
use bytes::Bytes;
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use xxhash_rust::xxh3::xxh3_128;

impl Router {
    pub(crate) async fn write_exactly_once(&self, key: Bytes, data: Bytes) -> Result<Bytes, RequestError> {
        // All attempts must have the same format, because each format has its own sessions.
        let settings = self.expected_charter().await.map(|charter| charter.settings);
        let mut client = self.clients.take();
        // A legacy session stays on both sides of a split, so it still rejects the client's earlier commands.
        client.is_reusable = settings.is_none();
        let (mut attempts, mut horizon) = (self.attempts(self.config.request_timeout, true), 0);
        let result = loop {
            // The time of day only spares a restarted node the rejection of its first command.
            let stamp = self.clients.next_stamp(self.environment.timestamp().max(horizon));
            let (key, data) = (key.clone(), data.clone());
            let command = encode(&match &settings {
                Some(settings) => {
                    let ticket = ticket(client.session_id(), Some((self.local.own, stamp)), settings);
                    Command::WriteOnce { key: key.clone(), data, ticket }
                }
                None => Command::Write { key: key.clone(), data, session: Some((client.id, stamp)) },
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

    pub(crate) async fn write_with_id(&self, id: &[u8], key: Bytes, data: Bytes) -> Result<Bytes, RequestError> {
        let mut attempts = self.attempts(self.config.request_timeout, true);
        let settings = loop {
            match self.local.charter() {
                Some(charter) => break charter.settings,
                None => {
                    self.permanent_failure().map_or(Ok(()), |problem| Err(problem.into_failed()))?;
                    let problem = match self.advice() {
                        Some(_) => {
                            Problem::new(Cause::CatalogUnavailable, "this node has not learned the cluster's identity")
                        }
                        None => Problem::new(Cause::Unsupported, Rejection::UpgradeIncomplete),
                    };
                    attempts.pause_without_refresh(problem).await?;
                }
            }
        };
        // An id belongs to its key, so its meaning does not depend on where the partitions are split.
        let id = xxh3_128(&encode(&(id, &key))).to_le_bytes();
        let command = encode(&Command::WriteOnce { key: key.clone(), data, ticket: ticket(id, None, &settings) });
        loop {
            match attempts.send_request(&key, || Payload::Propose(command.clone())).await? {
                Reply::SessionsFull => {
                    let details = "the partition remembers too many request ids; raise session_bytes_max, or lower session_timeout";
                    let problem = Problem::new(Cause::SessionLimit, details);
                    attempts.pause(problem.with_retry_after(Some(self.config.poll_interval))).await?;
                }
                reply => return response(reply),
            }
        }
    }
}

const fn ticket(id: SessionId, stamp: Option<(NodeId, u64)>, settings: &SharedSettings) -> Ticket {
    Ticket { id, stamp, sessions_max: settings.sessions_max, bytes_max: settings.session_bytes_max }
}
