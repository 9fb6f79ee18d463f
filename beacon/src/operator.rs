//! The server side of the operator service, which the command-line tools call.

use super::callers::Origin;
use super::configuration::Stamp;
use super::directory::is_announcement;
use super::history::History;
use super::mailbox::{Mailbox, PublishError, ReplaceError};
use super::publishers::NOT_ALLOWED;
use super::wire::operator::operator_server::Operator;
use super::wire::operator::publish_reply::Outcome;
use super::wire::operator::{
    NotLeader, PublishReply, PublishRequest, ReplaceRequest, Stamp as WireStamp, StatusReply, StatusRequest,
    WatchReply, WatchRequest,
};
use bytes::Bytes;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// Maximum duration of a watch call. The client then calls again.
pub(super) const WATCH_MAX: Duration = Duration::from_secs(20);

/// Identifies the configuration that a watch response must carry. [`service`](super::service) adds its bytes to the response.
#[derive(Clone, Debug)]
pub(super) struct WatchedStamp(pub(super) History, pub(super) Stamp);

/// Implements the operator service.
#[derive(Clone, Debug)]
pub(super) struct OperatorEndpoint(pub(super) Mailbox);

impl OperatorEndpoint {
    /// Rejects a binary configuration if nodes discover each other through this beacon, because it cannot hold their addresses.
    fn reject(&self, config: &[u8]) -> Option<Response<PublishReply>> {
        let is_refused = self.0.requires_text.load(Ordering::Relaxed) && std::str::from_utf8(config).is_err();
        let why = "the configuration must be text (UTF-8), because nodes announce their addresses in it";
        is_refused.then(|| refusal(why))
    }

    /// Rejects a replacement from a caller that may not publish, unless a member's host announces a node's address.
    async fn reject_remote(
        &self,
        source: Option<IpAddr>,
        replaces: Stamp,
        config: &[u8],
    ) -> Option<Response<PublishReply>> {
        if self.0.publishers.may_publish(source) {
            return None;
        }
        if !self.0.publishers.may_announce(source).await {
            return Some(refusal(NOT_ALLOWED));
        }

        let current = self.0.status.borrow().configuration.clone();
        if current.stamp != replaces {
            return Some(reply(Err(ReplaceError::Outdated { current: current.stamp })));
        }
        (!is_announcement(&current.bytes, config)).then(|| refusal(NOT_ALLOWED))
    }
}

/// The caller's address, on the beacon's own port or in the application's tonic server.
fn source<T>(request: &Request<T>) -> Option<IpAddr> {
    let on_own_port = request.extensions().get::<Origin>().map(|origin| origin.source);
    on_own_port.or_else(|| Some(request.remote_addr()?.ip()))
}

fn refusal(why: &str) -> Response<PublishReply> {
    Response::new(PublishReply { outcome: Some(Outcome::Refused(why.to_owned())) })
}

#[tonic::async_trait]
impl Operator for OperatorEndpoint {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusReply>, Status> {
        let status = self.0.status.borrow().clone();
        let Stamp { term, version } = status.configuration.stamp;
        Ok(Response::new(StatusReply {
            id: status.id.to_string(),
            role: status.role as i32,
            term: status.term.get(),
            leader_id: status.leader.map(|leader| leader.to_string()).unwrap_or_default(),
            leader_url: status.leader_url.unwrap_or_default(),
            configuration_term: term.get(),
            configuration_version: version.get(),
            configuration_bytes: status.configuration.bytes.len() as u64,
            trouble: status.trouble.map(|trouble| trouble.to_string()).unwrap_or_default(),
            refused: status.refused,
        }))
    }

    async fn publish(&self, request: Request<PublishRequest>) -> Result<Response<PublishReply>, Status> {
        if !self.0.publishers.may_publish(source(&request)) {
            return Ok(refusal(NOT_ALLOWED));
        }

        let config = request.into_inner().config;
        if let Some(rejection) = self.reject(&config) {
            return Ok(rejection);
        }
        Ok(reply(self.0.publish(config).await.map_err(ReplaceError::from)))
    }

    async fn replace(&self, request: Request<ReplaceRequest>) -> Result<Response<PublishReply>, Status> {
        let source = source(&request);
        let ReplaceRequest { config, replaces } = request.into_inner();
        let replaces = replaces.and_then(|stamp| Stamp::new(stamp.term, stamp.version));
        let replaces = replaces.ok_or_else(|| Status::invalid_argument("the term or version is out of range"))?;

        if let Some(rejection) = self.reject_remote(source, replaces, &config).await.or_else(|| self.reject(&config)) {
            return Ok(rejection);
        }
        Ok(reply(self.0.replace(replaces, config).await))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<WatchReply>, Status> {
        let WatchRequest { term, version, each } = request.into_inner();
        let seen =
            Stamp::new(term, version).ok_or_else(|| Status::invalid_argument("the term or version is out of range"))?;
        let mut status = self.0.status.clone();
        let newer = status.wait_for(|status| status.configuration.stamp > seen);
        let newest = match tokio::time::timeout(WATCH_MAX, newer).await {
            Ok(Ok(status)) => status.configuration.stamp,
            Ok(Err(_)) => return Err(Status::unavailable("the beacon has stopped")),
            Err(_) => self.0.status.borrow().configuration.stamp,
        };
        let next = if each { self.0.history.next(seen) } else { None };
        let stamp = next.map_or(newest, |next| next.stamp);
        let Stamp { term, version } = stamp;
        let mut answer = Response::new(WatchReply { term: term.get(), version: version.get(), config: Bytes::new() });
        // Omit the bytes if the client has already seen this configuration.
        if stamp > seen || seen == Stamp::default() {
            answer.extensions_mut().insert(WatchedStamp(self.0.history.clone(), stamp));
        }
        Ok(answer)
    }
}

impl From<Stamp> for WireStamp {
    fn from(Stamp { term, version }: Stamp) -> WireStamp {
        WireStamp { term: term.get(), version: version.get() }
    }
}

fn reply(published: Result<Stamp, ReplaceError>) -> Response<PublishReply> {
    let outcome = match published {
        Ok(published) => Outcome::Published(published.into()),
        Err(ReplaceError::Outdated { current }) => Outcome::Outdated(current.into()),
        Err(ReplaceError::Publish(PublishError::NotLeader { leader_url })) => {
            Outcome::NotLeader(NotLeader { leader_url: leader_url.unwrap_or_default() })
        }
        Err(error @ ReplaceError::Publish(PublishError::Unknown { .. } | PublishError::Lost)) => {
            Outcome::Unknown(error.to_string())
        }
        Err(error) => Outcome::Refused(error.to_string()),
    };
    Response::new(PublishReply { outcome: Some(outcome) })
}
