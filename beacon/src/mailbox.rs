//! Sends requests to a beacon's thread from any thread or runtime.

use super::configuration::{Stamp, Term};
use super::history::History;
use super::member::MemberId;
use super::protocol::HeartbeatError;
use super::publishers::Publishers;
use super::status::BeaconStatus;
use super::wire::raft::{HBeat, HBeatReturn, ReqVote, ReqVoteReturn};
use asyncband::oneshot;
use bytes::Bytes;
use raftyard_node::Pending;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::{mpsc, watch};

/// Capacity of the queue to the beacon's thread. When it is full, messages from members wait, and publications are rejected.
pub(super) const INPUTS_MAX: usize = 256;

/// A request to the beacon's thread.
#[derive(Debug)]
pub(super) enum Input {
    Heartbeat(HBeat, tokio::sync::oneshot::Sender<Result<HBeatReturn, HeartbeatError>>),
    Vote(ReqVote, tokio::sync::oneshot::Sender<ReqVoteReturn>),
    Publish(Bytes, Publisher),
    Answered(MemberId, MemberAnswer),
}

/// The reply channel of a publication.
#[derive(Debug)]
pub(super) enum Publisher {
    /// An unconditional publication.
    Any(oneshot::Sender<Result<Stamp, PublishError>>),
    /// A publication that may replace only the configuration with this stamp.
    Of(Stamp, oneshot::Sender<Result<Stamp, ReplaceError>>),
}

/// A response from another member.
#[derive(Debug)]
pub(super) enum MemberAnswer {
    Probe(HBeatReturn),
    Heartbeat(Stamp, HBeatReturn),
    Vote(Term, ReqVoteReturn),
}

/// The reason why a publication failed.
///
/// After [`Unknown`](Self::Unknown) and [`Lost`](Self::Lost), the configuration may or may not have been published.
/// After any other error, it was not published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PublishError {
    /// This member is not the leader.
    #[error("{}", not_leader(leader_url.as_deref()))]
    NotLeader {
        /// The leader's address, if known.
        leader_url: Option<String>,
    },
    /// The configuration is empty, which is not allowed. In the protocol, empty bytes mean "no configuration". A member
    /// that runs the Go package `aberic/raft` would discard its current configuration if it received empty bytes.
    #[error("the configuration is empty, which is not allowed: to clear the configuration, publish the text `{{}}`")]
    Empty,
    /// The configuration is larger than `configuration_bytes_max`.
    #[error("the configuration has {bytes} bytes, but the maximum is {max} (configuration_bytes_max)")]
    TooLarge {
        /// The size of the configuration, in bytes.
        bytes: usize,
        /// The maximum size, in bytes.
        max: usize,
    },
    /// The publication queue is full, or the publication timed out while it was queued.
    #[error("too many configurations are waiting to be published; try again later")]
    Overloaded,
    /// The version number has reached its maximum.
    #[error("the version number has reached its maximum, so no more configurations can be published")]
    Exhausted,
    /// The leader timed out while it waited for a majority to confirm the configuration. The configuration may have
    /// been published, or may still be published. Check the current configuration with
    /// [`status`](super::Beacon::status) before you publish again.
    #[error(
        "the configuration with {stamp} was not confirmed by a majority in time; it may still take effect, so check \
         the current configuration before you retry"
    )]
    Unknown {
        /// The stamp (term and version) that the configuration will have if it takes effect.
        stamp: Stamp,
    },
    /// The beacon had already stopped.
    #[error("the beacon has stopped")]
    Ended,
    /// The beacon stopped while the publication was in progress. The configuration may have been published.
    #[error("the beacon stopped during the publication; the configuration may or may not have been published")]
    Lost,
}

/// The reason why a conditional publication failed. `E` is the error type of an unconditional publication.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplaceError<E = PublishError> {
    /// Nothing was published, because the current configuration does not have the expected stamp (term and version).
    /// Read the current configuration and try again.
    #[error(
        "the current configuration is {current}, which differs from the term and version that you asked to replace; \
         read the current configuration and publish again"
    )]
    Outdated {
        /// The stamp of the leader's current configuration.
        current: Stamp,
    },
    /// Nothing was published, because the leader runs an older Raftyard version that does not support conditional
    /// publication (compare-and-swap).
    #[error(
        "the leader runs an earlier version that does not support conditional publication; upgrade the leader, or \
         publish unconditionally"
    )]
    Unsupported,
    /// An error that any publication can return.
    #[error(transparent)]
    Publish(#[from] E),
}

fn not_leader(leader_url: Option<&str>) -> String {
    match leader_url {
        Some(url) => format!("this member is not the leader; publish at {url}"),
        None => "this member is not the leader and has no known leader; try again later".to_owned(),
    }
}

/// The pending result of [`Beacon::publish`](super::Beacon::publish). Await it on any executor, or call `wait` to
/// block.
pub type Publish = Pending<Result<Stamp, PublishError>>;

/// The pending result of [`Beacon::replace`](super::Beacon::replace). Await it on any executor, or call `wait` to
/// block.
pub type Replace = Pending<Result<Stamp, ReplaceError>>;

/// Sends requests to the beacon's thread, and reads the beacon's status.
#[derive(Clone, Debug)]
pub(super) struct Mailbox {
    pub(super) input: mpsc::Sender<Input>,
    pub(super) status: watch::Receiver<BeaconStatus>,
    /// Invariant: a configuration is added here before it appears in `status`.
    pub(super) history: History,
    /// Whether nodes announce their addresses in the configuration.
    pub(super) requires_text: Arc<AtomicBool>,
    pub(super) publishers: Arc<Publishers>,
}

impl Mailbox {
    /// Returns `None` if the beacon has stopped.
    pub(super) async fn heartbeat(&self, beat: HBeat) -> Option<Result<HBeatReturn, HeartbeatError>> {
        let (reply, answer) = tokio::sync::oneshot::channel();
        self.input.send(Input::Heartbeat(beat, reply)).await.ok()?;
        answer.await.ok()
    }

    /// Returns `None` if the beacon has stopped.
    pub(super) async fn vote(&self, request: ReqVote) -> Option<ReqVoteReturn> {
        let (reply, answer) = tokio::sync::oneshot::channel();
        self.input.send(Input::Vote(request, reply)).await.ok()?;
        answer.await.ok()
    }

    pub(super) fn publish(&self, bytes: Bytes) -> Publish {
        let (reply, answer) = oneshot::channel();
        match self.submit(bytes, Publisher::Any(reply)) {
            Ok(()) => Pending::sent(answer, || Err(PublishError::Lost)),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    pub(super) fn replace(&self, replaces: Stamp, bytes: Bytes) -> Replace {
        let (reply, answer) = oneshot::channel();
        match self.submit(bytes, Publisher::Of(replaces, reply)) {
            Ok(()) => Pending::sent(answer, || Err(PublishError::Lost.into())),
            Err(error) => Pending::ready(Err(error.into())),
        }
    }

    fn submit(&self, bytes: Bytes, publisher: Publisher) -> Result<(), PublishError> {
        self.input.try_send(Input::Publish(bytes, publisher)).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => PublishError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => PublishError::Ended,
        })
    }
}
