//! A client for a running beacon. `raftyard beacon status`, `publish` and `watch` use it.

use super::config::TlsFiles;
use super::configuration::{Configuration, Stamp};
use super::handle::{causes, chain};
use super::mailbox::ReplaceError;
use super::member::{Address, AddressError};
use super::operator::WATCH_MAX;
use super::peers::endpoint;
use super::tls::{Tls, TlsError};
use super::wire::operator::operator_client::OperatorClient;
use super::wire::operator::publish_reply::Outcome;
use super::wire::operator::{
    PublishReply, PublishRequest, ReplaceRequest, Stamp as WireStamp, StatusReply, StatusRequest, WatchReply,
    WatchRequest,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::error::Error;
use std::future::Future;
use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Response, Status};

/// Timeout for connecting, and for calls that the member can complete immediately.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Timeout for a publication. It is longer than any sensible `publish_timeout`.
const PUBLISH_MAX: Duration = Duration::from_secs(30);
/// Maximum number of redirects that a publication follows.
const REDIRECTS_MAX: usize = 4;

/// A blocking client for one beacon member. Do not call its methods from an async executor.
#[derive(Debug)]
pub struct Client {
    runtime: Runtime,
    address: Address,
    tls: Option<Tls>,
    channel: OperatorClient<Channel>,
}

/// The reason why a [`Client`] call failed.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The address is invalid.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// A TLS file is unreadable or invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The client's I/O runtime could not be created.
    #[error("cannot create the I/O runtime: {0}")]
    System(#[from] io::Error),
    /// The connection could not be set up.
    #[error("{address}: {}", causes(error))]
    Connect {
        /// The address of the member.
        address: Address,
        /// The underlying error.
        error: std::io::Error,
    },
    /// The member did not reply in time.
    #[error("{address}: no reply within {waited:?}; check that a beacon is running at this address")]
    Silent {
        /// The address of the member.
        address: Address,
        /// How long the client waited.
        waited: Duration,
    },
    /// The call failed. Nothing was published.
    #[error("{address}: {message}")]
    Refused {
        /// The address of the member.
        address: Address,
        /// The reason for the failure.
        message: String,
    },
    /// Nothing was published, because the member has no known leader.
    #[error("{address} has no known leader; try again later")]
    NoLeader {
        /// The address of the member.
        address: Address,
    },
    /// The outcome is unknown: the configuration may or may not have been published.
    #[error("{address}: {message}")]
    Unknown {
        /// The address of the member.
        address: Address,
        /// The reason why the outcome is unknown.
        message: String,
    },
}

/// The status of a remote member, as returned by [`Client::status`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusReport {
    /// The member's id.
    pub id: String,
    /// `leader`, `candidate` or `follower`.
    pub role: &'static str,
    /// The highest term that the member has seen.
    pub term: i32,
    /// The leader's id, if known.
    pub leader: Option<String>,
    /// The leader's address, if known.
    pub leader_url: Option<String>,
    /// The stamp (term and version) of the member's current configuration.
    pub stamp: Stamp,
    /// The size of the member's current configuration, in bytes.
    pub configuration_bytes: u64,
    /// The problem, if any, that prevents the member from voting and from becoming leader.
    pub trouble: Option<String>,
    /// The number of rejected messages, by reason.
    pub refused: BTreeMap<String, u64>,
}

/// A configuration returned by [`Client::watch_next`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Watched {
    /// The next configuration. A newer configuration may already have replaced it.
    pub configuration: Configuration,
    /// The number of configurations that were skipped, estimated from the version numbers. The member has either
    /// discarded the skipped configurations or never received them.
    pub missed: u64,
}

/// How a call failed.
pub(super) enum Failure {
    Silent(Duration),
    Status(Status),
}

impl Failure {
    /// Returns whether the call definitely had no effect: it was never sent, or it was rejected before it was processed.
    pub(super) fn had_no_effect(&self) -> bool {
        let Failure::Status(status) = self else { return false };
        let refused = [Code::Unimplemented, Code::InvalidArgument, Code::OutOfRange, Code::Unauthenticated];
        refused.contains(&status.code()) || causes_of(status).any(|cause| cause.is::<ConnectError>())
    }

    fn is_unknown_call(&self) -> bool {
        matches!(self, Failure::Status(status) if status.code() == Code::Unimplemented)
    }
}

impl Client {
    /// Creates a client for the member at `url`, given as `host:port`. The client connects on its first call.
    ///
    /// # Errors
    /// Fails if the address is invalid, or if a TLS file is unreadable or invalid.
    pub fn new(url: &str, tls: Option<&TlsFiles>) -> Result<Client, ClientError> {
        let tls = tls.map(Tls::read).transpose()?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let address: Address = url.parse()?;
        let channel = connect(&runtime, &address, tls.as_ref())?;
        Ok(Client { runtime, address, tls, channel })
    }

    /// Returns the member's status.
    ///
    /// # Errors
    /// Fails if the member is unreachable or does not reply in time.
    pub fn status(&mut self) -> Result<StatusReport, ClientError> {
        let mut channel = self.channel.clone();
        let status = self.call(ANSWER_MAX, async move { channel.status(StatusRequest {}).await });
        report(status.map_err(|failure| self.error(&failure))?).ok_or_else(|| self.refused(IMPOSSIBLE))
    }

    /// Publishes a configuration. If the member that this client is connected to is not the leader, the client sends
    /// the request to the leader.
    ///
    /// # Errors
    /// After [`ClientError::Unknown`], the configuration may or may not have been published. After any other error, the
    /// configuration was not published.
    pub fn publish(&mut self, configuration: impl Into<Bytes>) -> Result<Stamp, ClientError> {
        self.submit(configuration.into(), None).map_err(|error| match error {
            ReplaceError::Publish(error) => error,
            // An unconditional publication cannot fail a comparison, so the reply is invalid.
            _ => self.unknown(IMPOSSIBLE),
        })
    }

    /// Publishes a configuration only if `replaces` is still the stamp (term and version) of the leader's current
    /// configuration.
    ///
    /// Use this compare-and-swap instead of [`publish`](Client::publish) to avoid overwriting a concurrent change.
    ///
    /// # Errors
    /// Returns [`ReplaceError::Outdated`] if the current configuration has a different stamp. The errors of `publish`
    /// also apply.
    pub fn replace(
        &mut self,
        replaces: Stamp,
        configuration: impl Into<Bytes>,
    ) -> Result<Stamp, ReplaceError<ClientError>> {
        self.submit(configuration.into(), Some(replaces))
    }

    fn submit(&mut self, config: Bytes, replaces: Option<Stamp>) -> Result<Stamp, ReplaceError<ClientError>> {
        for _ in 0..=REDIRECTS_MAX {
            let reply = match self.send(config.clone(), replaces) {
                Ok(reply) => reply,
                Err(failure) if replaces.is_some() && failure.is_unknown_call() => {
                    self.switch_to_leader()?;
                    continue;
                }
                Err(failure) if failure.had_no_effect() => return Err(self.error(&failure).into()),
                Err(Failure::Silent(waited)) => {
                    return Err(self.unknown(&format!("no reply within {waited:?}")).into());
                }
                Err(Failure::Status(status)) => return Err(self.unknown(&self.explain(&status)).into()),
            };
            let address = self.address.clone();
            let stamp =
                |stamp: WireStamp| Stamp::new(stamp.term, stamp.version).ok_or_else(|| self.unknown(IMPOSSIBLE));
            match reply.outcome {
                Some(Outcome::Published(published)) => return Ok(stamp(published)?),
                Some(Outcome::Outdated(current)) => {
                    return Err(ReplaceError::Outdated { current: stamp(current)? });
                }
                Some(Outcome::NotLeader(leader)) if !leader.leader_url.is_empty() => {
                    self.switch_to(&leader.leader_url)?;
                }
                Some(Outcome::NotLeader(_)) => return Err(ClientError::NoLeader { address }.into()),
                Some(Outcome::Unknown(message)) => return Err(ClientError::Unknown { address, message }.into()),
                Some(Outcome::Refused(message)) => return Err(ClientError::Refused { address, message }.into()),
                None => return Err(self.unknown(IMPOSSIBLE).into()),
            }
        }
        Err(ClientError::NoLeader { address: self.address.clone() }.into())
    }

    /// Finds the leader through the status call. A member of an earlier release does not implement `Replace`, so it cannot
    /// redirect that call.
    fn switch_to_leader(&mut self) -> Result<(), ReplaceError<ClientError>> {
        let asked = self.address.clone();
        let leader = self.status()?.leader_url.ok_or_else(|| ClientError::NoLeader { address: asked.clone() })?;
        self.switch_to(&leader)?;
        if self.address == asked { Err(ReplaceError::Unsupported) } else { Ok(()) }
    }

    fn switch_to(&mut self, leader: &str) -> Result<(), ClientError> {
        self.address = leader.parse()?;
        self.channel = connect(&self.runtime, &self.address, self.tls.as_ref())?;
        Ok(())
    }

    fn send(&self, config: Bytes, replaces: Option<Stamp>) -> Result<PublishReply, Failure> {
        let mut channel = self.channel.clone();
        let replaces = replaces.map(WireStamp::from);
        self.call(PUBLISH_MAX, async move {
            match replaces {
                None => channel.publish(PublishRequest { config }).await,
                replaces => channel.replace(ReplaceRequest { config, replaces }).await,
            }
        })
    }

    /// Waits for a configuration that is newer than `seen`, and returns the newest configuration.
    ///
    /// Returns `None` if no newer configuration arrived before the request expired. Call the method again to keep
    /// waiting.
    ///
    /// # Errors
    /// Fails if the member is unreachable or does not reply in time.
    pub fn watch(&mut self, seen: Stamp) -> Result<Option<Configuration>, ClientError> {
        self.wait_for_newer(seen, false)
    }

    /// Waits for the next configuration after `seen`. The member keeps only its recent configurations. If the member
    /// does not have the next configuration, this method returns the oldest configuration after `seen` that the member
    /// has. If `seen` is `Stamp::default()`, this method returns the current configuration.
    ///
    /// Returns `None` if no newer configuration arrived before the request expired. Call the method again to keep
    /// waiting.
    ///
    /// # Errors
    /// Fails if the member is unreachable or does not reply in time.
    pub fn watch_next(&mut self, seen: Stamp) -> Result<Option<Watched>, ClientError> {
        let next = self.wait_for_newer(seen, true)?;
        Ok(next.map(|configuration| {
            let versions = configuration.stamp.version.get() - seen.version.get();
            let is_first = seen == Stamp::default();
            Watched { missed: if is_first { 0 } else { u64::try_from(versions - 1).unwrap_or(0) }, configuration }
        }))
    }

    fn wait_for_newer(&self, seen: Stamp, each: bool) -> Result<Option<Configuration>, ClientError> {
        let mut channel = self.channel.clone();
        let request = WatchRequest { term: seen.term.get(), version: seen.version.get(), each };
        let reply = self.call(WATCH_MAX + ANSWER_MAX, async move { channel.watch(request).await });
        let WatchReply { term, version, config: bytes } = reply.map_err(|failure| self.error(&failure))?;
        let stamp = Stamp::new(term, version).ok_or_else(|| self.refused(IMPOSSIBLE))?;
        Ok((stamp > seen).then_some(Configuration { stamp, bytes }))
    }

    fn call<T>(&self, waited: Duration, call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Failure> {
        match self.runtime.block_on(async { tokio::time::timeout(waited, call).await }) {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => Err(Failure::Status(status)),
            Err(_) => Err(Failure::Silent(waited)),
        }
    }

    fn error(&self, failure: &Failure) -> ClientError {
        match failure {
            Failure::Silent(waited) => ClientError::Silent { address: self.address.clone(), waited: *waited },
            Failure::Status(status) => self.refused(&self.explain(status)),
        }
    }

    /// Describes a failed call. A member that requires TLS sends an alert to a plaintext client and closes the
    /// connection. The client sees this as an invalid HTTP/2 frame or as a broken connection.
    fn explain(&self, status: &Status) -> String {
        let is_transport_failure = causes_of(status).next().is_some();
        let was_connected = !causes_of(status).any(|cause| cause.is::<ConnectError>());
        let reason = describe_status(status);
        if self.tls.is_none() && is_transport_failure && was_connected {
            format!("the plaintext connection failed ({TLS_ADVICE}): {reason}")
        } else {
            reason
        }
    }

    fn refused(&self, message: &str) -> ClientError {
        ClientError::Refused { address: self.address.clone(), message: message.to_owned() }
    }

    /// Builds the error for a publication that was sent but whose outcome is unknown.
    fn unknown(&self, why: &str) -> ClientError {
        let message = format!(
            "{why}: the configuration may have been published, or may still be published; check the current \
                 configuration before you retry"
        );
        ClientError::Unknown { address: self.address.clone(), message }
    }
}

const TLS_ADVICE: &str = "if the member uses TLS, set RAFTYARD_BEACON_TLS_CERTIFICATE, \
                          RAFTYARD_BEACON_TLS_KEY and RAFTYARD_BEACON_TLS_AUTHORITY";
const IMPOSSIBLE: &str = "the reply is invalid";

fn describe_status(status: &Status) -> String {
    // For a connection failure, the useful reason is the last error in the chain.
    let reason = causes_of(status).last().map(|reason| format!(": {reason}")).unwrap_or_default();
    format!("{}{reason}", status.message())
}

fn causes_of(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    chain(status).skip(1)
}

fn connect(runtime: &Runtime, address: &Address, tls: Option<&Tls>) -> Result<OperatorClient<Channel>, ClientError> {
    let _on_runtime = runtime.enter();
    let endpoint = endpoint(address, tls, ANSWER_MAX);
    let endpoint = endpoint
        .map_err(|error| ClientError::Connect { address: address.clone(), error: std::io::Error::other(error) })?;
    Ok(OperatorClient::new(endpoint.connect_lazy()))
}

fn report(status: StatusReply) -> Option<StatusReport> {
    let some = |text: String| Some(text).filter(|text| !text.is_empty());
    Some(StatusReport {
        id: status.id,
        role: ["leader", "candidate", "follower"].get(usize::try_from(status.role).ok()?)?,
        term: status.term,
        leader: some(status.leader_id),
        leader_url: some(status.leader_url),
        stamp: Stamp::new(status.configuration_term, status.configuration_version)?,
        configuration_bytes: status.configuration_bytes,
        trouble: some(status.trouble),
        refused: status.refused,
    })
}
