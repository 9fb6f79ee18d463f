//! Asks a running beacon from outside: what `raftyard beacon status`, `publish` and `watch` do.

use super::config::TlsFiles;
use super::configuration::{Configuration, Stamp};
use super::handle::{causes, chain};
use super::mailbox::ReplaceError;
use super::member::{Address, AddressError};
use super::operator::WATCH_MAX;
use super::peers::endpoint;
use super::planted::{Bug, is_planted};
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

/// How long connecting may take, and an answer that waits for nothing.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Longer than any sensible `publish_timeout`.
const PUBLISH_MAX: Duration = Duration::from_secs(30);
/// How often a publication follows who says that another leads.
const REDIRECTS_MAX: usize = 4;

/// A connection to one beacon. Its calls block: not for code that runs on an executor.
#[derive(Debug)]
pub struct Client {
    runtime: Runtime,
    address: Address,
    tls: Option<Tls>,
    channel: OperatorClient<Channel>,
}

/// Why a beacon didn't answer as asked.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The address can't be.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// A TLS file can't be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The system gave no events.
    #[error("the system refused to start: {0}")]
    System(#[from] io::Error),
    /// The connection can't be.
    #[error("{address}: {}", causes(error))]
    Connect {
        /// Whose.
        address: Address,
        /// What the library said.
        error: std::io::Error,
    },
    /// No answer came in time.
    #[error("{address}: no answer in {waited:?}: is a beacon running there?")]
    Silent {
        /// Who was asked.
        address: Address,
        /// For how long.
        waited: Duration,
    },
    /// The call failed. Nothing was published.
    #[error("{address}: {message}")]
    Refused {
        /// Who was asked.
        address: Address,
        /// What it said.
        message: String,
    },
    /// Nothing was published: nobody leads at the moment.
    #[error("{address} knows nobody who leads: try again later")]
    NoLeader {
        /// Who was asked.
        address: Address,
    },
    /// It may have been published, or not.
    #[error("{address}: {message}")]
    Unknown {
        /// Who was asked.
        address: Address,
        /// What it said.
        message: String,
    },
}

/// What a beacon says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusReport {
    /// Who it is.
    pub id: String,
    /// `leader`, `candidate` or `follower`.
    pub role: &'static str,
    /// The highest term that it knows.
    pub term: i32,
    /// Who leads, if known.
    pub leader: Option<String>,
    /// Where the leader is reached, if known.
    pub leader_url: Option<String>,
    /// How new its configuration is.
    pub stamp: Stamp,
    /// The bytes of its configuration.
    pub configuration_bytes: u64,
    /// What keeps it from voting and leading.
    pub trouble: Option<String>,
    /// How often each kind of message was refused.
    pub refused: BTreeMap<String, u64>,
}

/// The next configuration after one that was seen.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Watched {
    /// What counts, or counted since.
    pub configuration: Configuration,
    /// How many came and went between, as far as versions tell: the beacon that was asked doesn't have them any more, or
    /// never had them.
    pub missed: u64,
}

/// How a call failed.
pub(super) enum Failure {
    Silent(Duration),
    Status(Status),
}

impl Failure {
    /// Whether the call surely did nothing: it was never sent, or refused before anybody looked at what it asks.
    pub(super) fn is_harmless(&self) -> bool {
        let Failure::Status(status) = self else { return false };
        if is_planted(Bug::BrokenIsRefused) {
            return true;
        }
        let refused = [Code::Unimplemented, Code::InvalidArgument, Code::OutOfRange, Code::Unauthenticated];
        refused.contains(&status.code()) || causes_of(status).any(|cause| cause.is::<ConnectError>())
    }

    fn is_unknown_call(&self) -> bool {
        matches!(self, Failure::Status(status) if status.code() == Code::Unimplemented)
    }
}

impl Client {
    /// Prepares a connection to the beacon at `url`, `host:port`. It is made with the first call.
    ///
    /// # Errors
    /// The address or a TLS file can't be.
    pub fn new(url: &str, tls: Option<&TlsFiles>) -> Result<Client, ClientError> {
        let tls = tls.map(Tls::read).transpose()?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let address: Address = url.parse()?;
        let channel = connect(&runtime, &address, tls.as_ref())?;
        Ok(Client { runtime, address, tls, channel })
    }

    /// What the beacon says of itself.
    ///
    /// # Errors
    /// It doesn't answer.
    pub fn status(&mut self) -> Result<StatusReport, ClientError> {
        let mut channel = self.channel.clone();
        let status = self.call(ANSWER_MAX, async move { channel.status(StatusRequest {}).await });
        report(status.map_err(|failure| self.error(&failure))?).ok_or_else(|| self.refused(IMPOSSIBLE))
    }

    /// Publishes a configuration, at the leader, wherever this beacon says that is.
    ///
    /// # Errors
    /// It was not published, or may not have been.
    pub fn publish(&mut self, configuration: impl Into<Bytes>) -> Result<Stamp, ClientError> {
        self.submit(configuration.into(), None).map_err(|error| match error {
            ReplaceError::Publish(error) => error,
            // Who was asked for no comparison answers with none.
            _ => self.unknown(IMPOSSIBLE),
        })
    }

    /// As [`publish`](Client::publish), and only if the configuration with the stamp `replaces` still counts at the leader: so
    /// nobody undoes what they didn't see.
    ///
    /// # Errors
    /// Another configuration counts; or it was not published for another reason, or may not have been.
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
                    self.pass_over()?;
                    continue;
                }
                Err(failure) if failure.is_harmless() => return Err(self.error(&failure).into()),
                Err(Failure::Silent(waited)) => return Err(self.unknown(&format!("no answer in {waited:?}")).into()),
                Err(Failure::Status(status)) => return Err(self.unknown(&in_words(&status)).into()),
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
                    self.turn_to(&leader.leader_url)?;
                }
                Some(Outcome::NotLeader(_)) => return Err(ClientError::NoLeader { address }.into()),
                Some(Outcome::Unknown(message)) => return Err(ClientError::Unknown { address, message }.into()),
                Some(Outcome::Refused(message)) => return Err(ClientError::Refused { address, message }.into()),
                None => return Err(self.unknown(IMPOSSIBLE).into()),
            }
        }
        Err(ClientError::NoLeader { address: self.address.clone() }.into())
    }

    /// A member of an earlier version doesn't know how to replace, and so can't say who leads. Its status does.
    fn pass_over(&mut self) -> Result<(), ReplaceError<ClientError>> {
        let asked = self.address.clone();
        let leader = self.status()?.leader_url.ok_or_else(|| ClientError::NoLeader { address: asked.clone() })?;
        self.turn_to(&leader)?;
        if self.address == asked { Err(ReplaceError::Unsupported) } else { Ok(()) }
    }

    fn turn_to(&mut self, leader: &str) -> Result<(), ClientError> {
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

    /// Waits for a configuration that is newer than `seen`, and returns the newest. `None`: there is none yet, ask again.
    ///
    /// # Errors
    /// The beacon doesn't answer.
    pub fn watch(&mut self, seen: Stamp) -> Result<Option<Configuration>, ClientError> {
        self.wait_for_newer(seen, false)
    }

    /// Waits for the next configuration after `seen`: the oldest one that the beacon still has. `None`: there is none yet, ask
    /// again. After the default stamp comes the one that counts now.
    ///
    /// # Errors
    /// The beacon doesn't answer.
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
            Failure::Status(status) => self.refused(&in_words(status)),
        }
    }

    fn refused(&self, message: &str) -> ClientError {
        ClientError::Refused { address: self.address.clone(), message: message.to_owned() }
    }

    /// Something was sent to be published, and nobody said what became of it.
    fn unknown(&self, why: &str) -> ClientError {
        let message =
            format!("{why}: it may have been published, or may still be; look what counts before trying again");
        ClientError::Unknown { address: self.address.clone(), message }
    }
}

const IMPOSSIBLE: &str = "its answer can't be";

fn in_words(status: &Status) -> String {
    // A connection that failed has its reason at the bottom.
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
