//! A client that proposes the commands of a session and retries them safely.

use crate::delivery::blocking::block_on;
use crate::errors::{
    Cause, ForwardError, Limit, NoReply, NotHandled, NotProposed, Overload, ProposeError, SessionError, Unknown,
};
use crate::group::time_limit::core_deadline;
use crate::node::shutdown::record_blocking_wait;
use crate::requests::Applied;
use crate::sessions::Session;
use crate::settings::NodeConfig;
use crate::{Bytes, GroupHandle, NodeId};
use futures_timer::Delay;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

/// The pause after every replica has been tried. It doubles after each round, up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long to wait for one replica if there are others to try. It doubles after each timeout, so that a slow group succeeds.
const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Proposes commands and retries them until a deadline. Each command takes effect at most once.
///
/// The client opens a [`Session`] on first use, and opens another when that session expires. The client retries after
/// leader changes, overload and unknown outcomes. The group's state machine must pass its commands through
/// [`Sessions`](crate::sessions::Sessions).
///
/// A client has one command in flight at a time. For concurrent commands, keep a pool of clients. Reuse the clients,
/// because each new client costs one log entry and one row in the session table.
///
/// A client from [`forwarding`](SessionClient::forwarding) sends its commands to the leader's node. A client from
/// [`new`](SessionClient::new) uses only its own handles, and returns an error that names the leader if it has no handle
/// from that node.
///
/// # Examples
///
/// ```
/// use raftyard::sessions::{SessionClient, Sessions};
/// use raftyard::testing::TestCluster;
/// use raftyard::{Commands, GroupId, NodeId, Responses, StateMachine};
/// use std::time::Duration;
///
/// struct Counter {
///     count: u64,
///     sessions: Sessions,
/// }
///
/// impl StateMachine for Counter {
///     fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) {
///         for command in commands {
///             responses.push(self.sessions.apply(command, |_| {
///                 self.count += 1;
///                 self.count.to_string().into()
///             }));
///         }
///     }
/// }
///
/// let cluster = TestCluster::new(3);
/// let nodes = [1, 2, 3].map(|id| cluster.open(NodeId(id), |_| Counter { count: 0, sessions: Sessions::new(1000) }));
/// for node in &nodes {
///     node.create_group(cluster.group_of_all(GroupId(1))).wait()?;
/// }
///
/// let mut client = SessionClient::new(nodes.iter().map(|node| node.group(GroupId(1))));
/// // In async code, write `.await` instead of `.wait()`.
/// let applied = client.propose(Duration::from_secs(30), "increment").wait()?;
/// assert_eq!(applied.response, "1");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct SessionClient {
    replicas: Vec<GroupHandle>,
    /// The position in `replicas` to try next. After a success it is the leader's position.
    next: usize,
    session: Option<Session>,
    /// Whether the replicas forward the commands to their leader.
    forwards: bool,
}

/// The reason why a [`SessionClient`] cannot return the state machine's response to a command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SessionProposeError {
    /// Every attempt was rejected, so the command will never be applied. This variant holds the reason for the last
    /// rejection.
    ///
    /// [`NotProposed::NotLeader`] means here that the client did not reach a leader.
    #[error("not proposed: {}", match _0 {
        NotProposed::NotLeader { leader: Some(node) } => format!("node {node} leads, and this client cannot reach it"),
        NotProposed::NotLeader { leader: None } => "no leader is known or reachable".to_owned(),
        other => other.to_string(),
    })]
    NotProposed(NotProposed),
    /// The client could not open a session before the deadline. The command will never be applied.
    #[error("not proposed: no session could be opened")]
    NotOpened,
    /// The command may have been applied, or may be applied later. Pass `command` to [`SessionClient::resume`] to get the
    /// outcome. Do not pass the original data to [`SessionClient::propose`] again, because that could apply it twice.
    #[error("outcome unknown: the command may have been applied; resume it on the leader to get its response")]
    #[non_exhaustive]
    Unknown {
        /// The command, including its session header.
        command: Bytes,
        /// The leader, if the error of the last attempt named one.
        leader: Option<NodeId>,
        /// The error of the last attempt. It describes only that attempt, and not the outcome of the command.
        last_attempt: ProposeError,
        /// The cause of the last attempt's failure. For a forwarded attempt, `last_attempt` is only the closest local error.
        cause: Cause,
    },
    /// The session expired while the outcome was unknown. The command may have been applied, but it will not be applied
    /// in the future. To find out whether it was applied, read the application's state.
    #[error("outcome unknown: the session expired, and the command may have been applied before that")]
    Expired,
    /// The response did not come from [`Sessions::apply`](crate::sessions::Sessions::apply), so the state machine does
    /// not support sessions. Note that the state machine has already received at least one command with a session
    /// header that it does not understand.
    #[error("the state machine does not support sessions; it must pass commands to Sessions::apply")]
    NoSession,
    /// The command **was applied**, but the leader cannot forward its response.
    #[error(
        "the command was applied, but its response has {bytes} bytes, and at most {bytes_max} can be forwarded (entry_bytes_max)"
    )]
    #[non_exhaustive]
    ResponseTooLarge {
        /// The size of the response in bytes.
        bytes: usize,
        /// The leader's limit.
        bytes_max: usize,
    },
}

impl SessionProposeError {
    /// Returns the cause of the error.
    #[must_use]
    pub fn root_cause(&self) -> Cause {
        match self {
            Self::NotProposed(NotProposed::NotLeader { leader: None }) => Cause::NoLeader,
            Self::NotProposed(reason) => reason.root_cause(),
            Self::NotOpened => Cause::TimedOut,
            Self::Unknown { cause, .. } => *cause,
            Self::Expired => Cause::SessionExpired,
            Self::NoSession => Cause::Unsupported,
            Self::ResponseTooLarge { .. } => Cause::TooLarge,
        }
    }

    /// Returns whether it is both safe and useful to pass the same data to [`SessionClient::propose`] again.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            // The client names a leader only if it cannot reach that leader.
            SessionProposeError::NotProposed(reason) => reason.is_retryable() && reason.leader().is_none(),
            other => *other == SessionProposeError::NotOpened,
        }
    }

    /// Returns the suggested delay before a retry, if the command was rejected because of overload.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        if let SessionProposeError::NotProposed(reason) = self { reason.retry_after() } else { None }
    }

    /// Returns the leader's node, if the error names it.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match self {
            SessionProposeError::NotProposed(reason) => reason.leader(),
            SessionProposeError::Unknown { leader, .. } => *leader,
            _ => None,
        }
    }
}

/// The result of [`SessionClient::propose`] or [`SessionClient::resume`]. Await it on any executor, or call
/// [`wait`](SessionPropose::wait) on a thread that may block.
///
/// Nothing is sent until you await the result or call `wait`. If you drop the future after polling it, retries stop and
/// the outcome is unknown. The client remains usable. If the command was already appended, it may still take effect. It
/// can no longer do so once the client's next command in the same session has been applied.
#[must_use = "the command is not proposed until you await this or call `wait`"]
pub struct SessionPropose<'a>(Pin<Box<dyn Future<Output = Result<Applied, SessionProposeError>> + Send + 'a>>);

/// The result of all attempts to propose one command.
struct Attempts {
    last: Result<Applied, FailedAttempt>,
    /// Whether any attempt had an unknown outcome.
    in_doubt: bool,
}

impl SessionClient {
    /// Creates a client that proposes through `replicas`, which must all be handles of the same group.
    ///
    /// If your process runs one node, pass one handle. If it runs several nodes, as a test does, you can pass a handle
    /// from each node. The client then finds the leader among those nodes.
    ///
    /// # Panics
    /// Panics if `replicas` is empty, or if the handles belong to different groups.
    #[must_use]
    pub fn new(replicas: impl IntoIterator<Item = GroupHandle>) -> SessionClient {
        let replicas: Vec<GroupHandle> = replicas.into_iter().collect();
        let group = replicas.first().expect("a session client needs at least one group handle").id();
        assert!(replicas.iter().all(|replica| replica.id() == group), "all handles must belong to the same group");
        SessionClient { replicas, next: 0, session: None, forwards: false }
    }

    /// Creates a client that proposes through [`GroupHandle::propose_on_leader`], so it works on every node that has a
    /// replica of the group.
    ///
    /// If the leader runs a release without forwarding, the client fails with [`NotProposed::NotLeader`], which names the
    /// leader.
    #[must_use]
    pub fn forwarding(group: GroupHandle) -> SessionClient {
        SessionClient { forwards: true, ..SessionClient::new([group]) }
    }

    /// Proposes `data` as a new command, and retries until the command is applied or `timeout` expires. The timeout
    /// starts when you call this method.
    ///
    /// The result holds the response that the state machine returned when it applied the command. After a retry, the
    /// result has the index and term of the last attempt. However, the command may have taken effect in an earlier
    /// attempt, at a lower index.
    ///
    /// The call fails before the deadline if retrying cannot help, which is true in each of these cases:
    ///
    /// - The command is too large.
    /// - None of the client's handles refers to a running replica.
    /// - Every handle reports the same leader, and the client has no handle for the leader's node.
    pub fn propose(&mut self, timeout: Duration, data: impl Into<Bytes>) -> SessionPropose<'_> {
        SessionPropose(Box::pin(self.propose_until(deadline_after(timeout), data.into())))
    }

    /// Resumes a command whose outcome is unknown, and retries it in the same way as
    /// [`propose`](SessionClient::propose).
    ///
    /// `command` comes from [`SessionProposeError::Unknown`] or from [`Session::command`]. The command's header
    /// identifies its session, so any client of the group can resume the command. To continue on another node, call
    /// this method on a [`forwarding`](SessionClient::forwarding) client, or send `command` to that node. Resume the command before its original
    /// client proposes another command. Otherwise the result is [`Expired`](SessionProposeError::Expired).
    ///
    /// This method assumes that an earlier attempt may have succeeded, so it never returns
    /// [`NotProposed`](SessionProposeError::NotProposed).
    pub fn resume(&mut self, timeout: Duration, command: Bytes) -> SessionPropose<'_> {
        let deadline = deadline_after(timeout);
        SessionPropose(Box::pin(async move {
            let attempts = self.retry(deadline, &command).await?;
            Attempts { in_doubt: true, ..attempts }.outcome(command)
        }))
    }

    async fn propose_until(&mut self, deadline: Instant, data: Bytes) -> Result<Applied, SessionProposeError> {
        loop {
            let session = match self.session.take() {
                Some(session) => session,
                None => self.open(deadline).await?,
            };
            let command = self.session.insert(session).command(&data);
            let attempts = self.retry(deadline, &command).await?;
            let in_doubt = attempts.in_doubt;
            let outcome = attempts.outcome(command);
            if !matches!(outcome, Err(SessionProposeError::Expired)) {
                return outcome;
            }
            self.session = None;
            // Without an earlier attempt in doubt, the command was certainly not applied and can move to a new session.
            if in_doubt {
                return outcome;
            }
            if Instant::now() >= deadline {
                return Err(SessionProposeError::NotOpened);
            }
        }
    }

    async fn open(&mut self, deadline: Instant) -> Result<Session, SessionProposeError> {
        match self.retry(deadline, &Session::open()).await?.last {
            Ok(applied) => Session::opened(&applied.response).map_err(|error| match error {
                SessionError::Expired => SessionProposeError::NotOpened,
                SessionError::NoSession => SessionProposeError::NoSession,
            }),
            Err((ProposeError::NotProposed(reason), _)) => Err(SessionProposeError::NotProposed(reason)),
            Err((ProposeError::Unknown(_), _)) => Err(SessionProposeError::NotOpened),
        }
    }

    /// Proposes `command` to the replicas in turn, at least once.
    async fn retry(&mut self, deadline: Instant, command: &Bytes) -> Result<Attempts, SessionProposeError> {
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let has_alternatives = self.replicas.len() > 1 || self.forwards;
        let mut attempt_timeout = if has_alternatives { FIRST_ATTEMPT_TIMEOUT } else { Duration::MAX };
        let (mut in_doubt, mut pause, mut round) = (false, PAUSE_MIN, Vec::new());
        loop {
            let timeout = attempt_timeout.min(remaining());
            let (error, cause) = match self.attempt(timeout, remaining(), command.clone()).await? {
                Ok(applied) => return Ok(Attempts { last: Ok(applied), in_doubt }),
                Err(failed) => failed,
            };
            in_doubt |= matches!(error, ProposeError::Unknown(_));
            let failed = Ok(Attempts { last: Err((error, cause)), in_doubt });
            match error {
                ProposeError::NotProposed(NotProposed::TooLarge { .. }) => return failed,
                ProposeError::Unknown(Unknown::TimedOut) => attempt_timeout = attempt_timeout.saturating_mul(2),
                _ => {}
            }
            self.next = (self.next + 1) % self.replicas.len();
            round.push(error);
            if round.len() == self.replicas.len() {
                if is_permanent_failure(&round) {
                    return failed;
                }
                let delay = round.drain(..).filter_map(|error| error.retry_after()).fold(pause, Duration::max);
                Delay::new(delay.min(remaining())).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
            if remaining().is_zero() {
                return failed;
            }
        }
    }

    /// Proposes `command` once. The outer error ends the retries.
    async fn attempt(
        &self,
        timeout: Duration,
        remaining: Duration,
        command: Bytes,
    ) -> Result<Result<Applied, FailedAttempt>, SessionProposeError> {
        // The leader gets all of the remaining time. It would otherwise reject every attempt while its queue is long.
        let replica = self.replicas[self.next].clone().until(core_deadline(remaining).or_drop());
        if !self.forwards {
            let result =
                replica.propose(command).or_after(timeout, Err(ProposeError::Unknown(Unknown::TimedOut))).await;
            return Ok(result.map_err(|error| (error, error.root_cause())));
        }

        let timed_out = ForwardError::NoReply(NoReply::TimedOut(NodeId(0)));
        match replica.propose_on_leader(command).or_after(timeout, Err(timed_out)).await {
            Err(ForwardError::NoReply(NoReply::TooLarge { bytes, bytes_max, .. })) => {
                Err(SessionProposeError::ResponseTooLarge { bytes, bytes_max })
            }
            result => Ok(result.map_err(|error| (as_local_error(error), error.root_cause()))),
        }
    }
}

/// The error of an attempt, in the form of a local proposal's error, and its cause.
type FailedAttempt = (ProposeError, Cause);

/// The closest error of a local proposal. It names a leader only if forwarding cannot reach that leader, which ends the retries.
fn as_local_error(error: ForwardError<ProposeError>) -> ProposeError {
    let not_leader = |leader| ProposeError::NotProposed(NotProposed::NotLeader { leader });
    match error {
        ForwardError::Failed { error, .. } if error.leader().is_some() => not_leader(None),
        ForwardError::Failed { error, .. } => error,
        ForwardError::NoReply(NoReply::TimedOut(_)) => ProposeError::Unknown(Unknown::TimedOut),
        ForwardError::NoReply(NoReply::Stopped) => ProposeError::Unknown(Unknown::Stopped),
        ForwardError::NoReply(_) => ProposeError::Unknown(Unknown::LeaderChanged),
        ForwardError::NotHandled(reason) => match reason {
            NotHandled::OlderRelease(leader) | NotHandled::UnknownNode(leader) => not_leader(Some(leader)),
            NotHandled::QueueFull { retry_after, .. } => {
                ProposeError::NotProposed(NotProposed::Overloaded(Overload { limit: Limit::Proposals, retry_after }))
            }
            NotHandled::TooLarge { bytes, bytes_max } => {
                ProposeError::NotProposed(NotProposed::TooLarge { bytes, bytes_max })
            }
            NotHandled::Unavailable(reason) => ProposeError::NotProposed(reason.into()),
            NotHandled::Removed => ProposeError::NotProposed(NotProposed::NoSuchGroup),
            _ => not_leader(None),
        },
    }
}

fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(NodeConfig::DURATION_MAX)
}

/// Whether the errors from one attempt on each replica show that none of these replicas will accept the command.
fn is_permanent_failure(round: &[ProposeError]) -> bool {
    use NotProposed::{GroupFailed, NoSuchGroup, ShuttingDown, WalFailed};
    let is_stopped = |error: &ProposeError| {
        matches!(error, ProposeError::NotProposed(GroupFailed | NoSuchGroup | ShuttingDown | WalFailed))
    };
    // A leader never refers to itself, so a leader that all replicas name is on another node.
    let leader = round.first().and_then(ProposeError::leader);
    round.iter().all(is_stopped) || (leader.is_some() && round.iter().all(|error| error.leader() == leader))
}

impl Attempts {
    fn outcome(self, command: Bytes) -> Result<Applied, SessionProposeError> {
        match self.last {
            Ok(applied) => match Session::response(&applied.response) {
                Ok(response) => Ok(Applied { response, ..applied }),
                Err(SessionError::Expired) => Err(SessionProposeError::Expired),
                Err(SessionError::NoSession) => Err(SessionProposeError::NoSession),
            },
            Err((ProposeError::NotProposed(reason), _)) if !self.in_doubt => {
                Err(SessionProposeError::NotProposed(reason))
            }
            Err((last_attempt, cause)) => {
                Err(SessionProposeError::Unknown { command, leader: last_attempt.leader(), last_attempt, cause })
            }
        }
    }
}

impl SessionPropose<'_> {
    /// Blocks this thread until the command is applied or the client stops retrying. Do not call this on an async executor or
    /// on a core's thread.
    ///
    /// # Errors
    /// The [`SessionProposeError`] states whether the command may have been applied.
    pub fn wait(mut self) -> Result<Applied, SessionProposeError> {
        let outcome = block_on(&mut self);
        record_blocking_wait();
        outcome
    }
}

impl Future for SessionPropose<'_> {
    type Output = Result<Applied, SessionProposeError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.as_mut().poll(context)
    }
}

impl fmt::Debug for SessionPropose<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionPropose").finish_non_exhaustive()
    }
}
