//! Sends requests to the leaders of groups, and retries them while that is safe.

mod clients;
mod once;

use crate::catalog::Charter;
use crate::codec::{decode, encode};
use crate::config::PartitionConfig;
use crate::controller::FRESH_FOR;
use crate::environment::{Backoff, Environment};
use crate::error::{OperationError, Rejection, RequestError};
use crate::local::Local;
use crate::lock;
use crate::partition::{Command, KEY_BYTES_MAX, Members, Phase, Query, Record, Reply};
use crate::range::Descriptor;
use crate::routes::{Destination, Routes};
use bytes::Bytes;
use clients::Clients;
use futures_lite::FutureExt;
use raftyard_node::errors::{ForwardError, NoReply, NotHandled, NotProposed, ProposeError, ReadError, Unavailable};
use raftyard_node::{Configuration, GroupId, Node, NodeId, ReadMode};
use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The advice for the clients of a node that cannot reach the catalog.
pub(crate) const OUT_OF_CONTACT: &str = "this node cannot reach the catalog's leader. Try another node, and check in its status that this \
                                         node has been added and has not been removed";

/// A node's means to reach groups. The public handles and the controller share it.
pub(crate) struct Router {
    pub(crate) node: Node,
    pub(crate) local: Arc<Local>,
    pub(crate) environment: Arc<dyn Environment>,
    pub(crate) config: PartitionConfig,
    /// A message makes the node poll the catalog now.
    pub(crate) refresh: (flume::Sender<()>, flume::Receiver<()>),
    pub(crate) membership: Mutex<Membership>,
    pub(crate) charter_expected_until: Mutex<Duration>,
    /// The nodes that are known to belong to this node's cluster. The set matters only until the cluster has an identity.
    confirmed: Mutex<BTreeSet<NodeId>>,
    clients: Clients,
}

/// What this node knows about its own part in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Membership {
    #[default]
    Member,
    /// The node cannot reach the catalog. A node that was removed while it was down never learns more than this.
    OutOfContact,
    /// The node has not entered a cluster yet. The text has the reason.
    Waiting(String),
    /// The node's data, settings or version do not fit the nodes around it. The text has the reason.
    Refused(String),
    Removed,
    /// The node's background work has stopped.
    Stopped,
}

/// What an attempt sends.
pub(crate) enum Payload {
    Propose(Bytes),
    Read(ReadMode, Bytes),
}

/// The attempts of one request.
pub(crate) struct Attempts<'a> {
    router: &'a Router,
    backoff: Backoff<'a>,
    /// Whether the request may be sent again although an earlier attempt may have been applied.
    is_repeatable: bool,
    pub(crate) may_be_applied: bool,
    /// Whether an overloaded group is tried again sooner than it suggests. The rare steps of splits and merges would otherwise
    /// get only a few attempts against the load.
    is_urgent: bool,
    /// If this is false, any replica can serve the request, and the first attempt goes to this node's replica.
    needs_leader: bool,
    /// Selects the node to try if no leader is known.
    turn: usize,
}

/// Why an attempt has no response.
struct Miss {
    kind: MissKind,
    cause: String,
    leader: Option<NodeId>,
    retry_after: Option<Duration>,
}

enum MissKind {
    Temporary,
    Permanent,
    Unknown,
    /// The command was applied, but its response is too large to forward. A retry would have the same result.
    ResponseTooLarge,
}

impl Router {
    pub(crate) fn new(
        node: Node,
        local: Arc<Local>,
        environment: Arc<dyn Environment>,
        config: PartitionConfig,
    ) -> Router {
        let nonce = environment.nonce();
        let clients = Clients::new(nonce);
        local.exports.start_ids_after(nonce);
        let (refresh, membership, charter_expected_until) = (flume::bounded(1), Mutex::default(), Mutex::default());
        let confirmed = Mutex::default();
        Router { node, local, environment, config, refresh, membership, charter_expected_until, confirmed, clients }
    }

    /// Whether requests may be sent to a voter. An initial node is a voter even if it has never started, so it may run a foreign store
    /// whose groups have the same ids. A cluster gets its identity only when all of its nodes have accepted its catalog.
    pub(crate) fn is_confirmed(&self, node: NodeId) -> bool {
        node == self.local.own
            || !self.local.has_catalog
            || self.local.identity().is_some()
            || lock(&self.confirmed).contains(&node)
    }

    /// Notes that nodes belong to this cluster, according to their own catalog or to a node that is already confirmed.
    pub(crate) fn confirm(&self, nodes: impl IntoIterator<Item = NodeId>) {
        lock(&self.confirmed).extend(nodes);
    }

    pub(crate) fn attempts(&self, timeout: Duration, is_repeatable: bool) -> Attempts<'_> {
        Attempts {
            router: self,
            backoff: self.backoff(timeout),
            is_repeatable,
            may_be_applied: false,
            is_urgent: false,
            needs_leader: true,
            turn: 0,
        }
    }

    pub(crate) fn backoff(&self, timeout: Duration) -> Backoff<'_> {
        Backoff::new(&*self.environment, timeout)
    }

    pub(crate) fn request_refresh(&self) {
        // If the channel is full, a refresh is already due.
        let _ = self.refresh.0.try_send(());
    }

    /// Returns the reason why no request can succeed, if this node has stopped or knows that it was removed.
    pub(crate) fn permanent_failure(&self) -> Option<String> {
        let own = self.local.own;
        match &*lock(&self.membership) {
            Membership::Member | Membership::OutOfContact | Membership::Waiting(_) => None,
            Membership::Refused(reason) => Some(reason.clone()),
            Membership::Removed => Some(format!(
                "node {own} was removed from the cluster; send requests to another node, and stop this node"
            )),
            Membership::Stopped => Some(format!("node {own} has stopped; send requests to another node")),
        }
    }

    /// Records a state, unless the node is in a state that ends only with a restart or with [`withdraw_refusal`](Router::withdraw_refusal).
    pub(crate) fn note_membership(&self, new: Membership) {
        let mut membership = lock(&self.membership);
        match (&*membership, &new) {
            (Membership::Removed | Membership::Stopped, _) => {}
            (Membership::Refused(_), Membership::Member | Membership::OutOfContact | Membership::Waiting(_)) => {}
            _ => *membership = new,
        }
    }

    pub(crate) fn withdraw_refusal(&self) {
        let mut membership = lock(&self.membership);
        if matches!(*membership, Membership::Refused(_)) {
            *membership = Membership::OutOfContact;
        }
    }

    /// Returns what the operator can do if this node has no contact with a catalog.
    pub(crate) fn advice(&self) -> Option<String> {
        match &*lock(&self.membership) {
            Membership::OutOfContact => Some(OUT_OF_CONTACT.to_owned()),
            Membership::Waiting(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Notes that the cluster will probably get its charter within a few polls.
    pub(crate) fn expect_charter(&self) {
        *lock(&self.charter_expected_until) = self.environment.now() + self.config.poll_interval * FRESH_FOR;
    }

    /// Returns the charter. If the cluster is about to get one, waits for that.
    pub(crate) async fn expected_charter(&self) -> Option<Arc<Charter>> {
        loop {
            let charter = self.local.charter();
            if charter.is_some() || self.environment.now() >= *lock(&self.charter_expected_until) {
                return charter;
            }
            self.environment.sleep(self.config.poll_interval / 25).await;
        }
    }

    /// Returns the error for an operation that has changed nothing. It is retryable unless the node has stopped or was removed.
    pub(crate) fn unavailable_or_failed(&self, cause: &str) -> RequestError {
        self.permanent_failure().map_or_else(|| RequestError::Unavailable(cause.to_owned()), RequestError::Failed)
    }

    /// Calls the store on a thread that may block.
    pub(crate) async fn unblock<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Local) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (local, (sender, receiver)) = (Arc::clone(&self.local), flume::bounded(1));
        self.environment.unblock(Box::new(move || drop(sender.send(local.catch_panic(work))))).await;
        receiver.try_recv().map_err(io::Error::other)?
    }

    pub(crate) async fn write(&self, key: Bytes, data: Bytes) -> Result<Bytes, RequestError> {
        let command = encode(&Command::Write { key: key.clone(), data, session: None });
        let mut attempts = self.attempts(self.config.request_timeout, false);
        response(attempts.send_request(&key, || Payload::Propose(command.clone())).await?)
    }

    pub(crate) async fn read(&self, key: Bytes, data: Bytes) -> Result<Bytes, RequestError> {
        let query = encode(&Query::Read { key: key.clone(), data });
        let mut attempts = self.attempts(self.config.request_timeout, true);
        let mode = self.config.read_mode;
        attempts.needs_leader = mode != ReadMode::Follower;
        match attempts.send_request(&key, || Payload::Read(mode, query.clone())).await? {
            // The follower is known to differ from the other replicas.
            Reply::Rejected(Rejection::Conflict(_)) => {
                attempts.needs_leader = true;
                response(attempts.send_request(&key, || Payload::Read(ReadMode::Index, query.clone())).await?)
            }
            reply => response(reply),
        }
    }

    /// Reads a partition's current record from its leader.
    pub(crate) async fn describe(&self, group: GroupId, timeout: Duration) -> Result<Arc<Record>, OperationError> {
        self.attempts(timeout, true)
            .send_to_group(group, |_| Payload::Read(ReadMode::Index, encode(&Query::Describe)))
            .await
    }

    /// Proposes a step of a merge, which is harmless to repeat. Returns the partition's record after the step.
    pub(crate) async fn step(
        &self,
        group: GroupId,
        command: &Command,
        timeout: Duration,
    ) -> Result<Arc<Record>, OperationError> {
        self.attempts(timeout, true).send_to_group(group, |_| Payload::Propose(encode(command))).await
    }

    pub(crate) async fn split(
        &self,
        parent: &Descriptor,
        key: &Bytes,
        child: GroupId,
        timeout: Duration,
    ) -> Result<(Descriptor, Descriptor), OperationError> {
        let command = |leader| {
            Payload::Propose(encode(&Command::Split { generation: parent.generation, key: key.clone(), child, leader }))
        };
        let mut attempts = self.attempts(timeout, true);
        let record = match attempts.send_to_group(parent.group, command).await {
            Err(OperationError::Rejected(rejection)) if attempts.may_be_applied => {
                let record = self.describe(parent.group, attempts.backoff.remaining()).await.ok();
                match record {
                    Some(record) if record.descriptor.next == Some(child) => record,
                    // An earlier attempt may still be in flight, or the partition has changed again.
                    _ => return Err(uncertain(&rejection)),
                }
            }
            Err(error @ OperationError::Rejected(Rejection::Stale(_))) => {
                // This updates the route, from which the caller takes the descriptor for its next attempt.
                let _ = self.describe(parent.group, attempts.backoff.remaining()).await;
                return Err(error);
            }
            result => result?,
        };
        let (left, right) = parent.split(key, child);
        if record.descriptor == left {
            self.local.routes().learn(&right, &Members::initial(Configuration::clone(&record.members.configuration)));
        }
        Ok((left, right))
    }

    /// Starts a merge, and waits until the target has committed or aborted it.
    pub(crate) async fn merge(&self, left: &Descriptor, right: &Descriptor) -> Result<Descriptor, OperationError> {
        let (mut backoff, timeout) = (self.backoff(self.config.request_timeout), self.config.request_timeout);
        let (target, source) = (self.describe(left.group, timeout).await?, self.describe(right.group, timeout).await?);
        for (record, expected) in [(&target, left), (&source, right)] {
            if record.descriptor != *expected {
                return Err(Rejection::Stale(expected.group).into());
            } else if record.phase != Phase::Serving {
                return Err(Rejection::Conflict(expected.group).into());
            }
        }
        if target.members.nodes() != source.members.nodes() {
            return Err(Rejection::NotColocated.into());
        }
        let begin = Command::BeginMerge {
            generation: left.generation,
            source: right.group,
            source_generation: right.generation,
        };
        let mut attempts = self.attempts(timeout, true);
        let mut record = match attempts.send_to_group(left.group, |_| Payload::Propose(encode(&begin))).await {
            // An earlier attempt may have started the merge, and even finished it.
            Err(OperationError::Rejected(rejection)) if attempts.may_be_applied => {
                let has_started = |record: &Arc<Record>| {
                    record.absorbed == Some(right.group) || matches!(record.phase, Phase::Merging(_))
                };
                self.describe(left.group, timeout)
                    .await
                    .ok()
                    .filter(has_started)
                    .ok_or_else(|| uncertain(&rejection))?
            }
            result => result?,
        };
        loop {
            match record.phase {
                _ if record.absorbed == Some(right.group) => return Ok(left.merge(right)),
                Phase::Merging(attempt) | Phase::Aborting(attempt) if attempt.source == right.group => {}
                _ if record.descriptor.next == Some(right.group) => return Err(Rejection::Aborted.into()),
                _ => return Err(RequestError::Unknown("the left partition has changed again".to_owned()).into()),
            }
            if !backoff.pause().await {
                return Err(OperationError::InProgress);
            }
            record = self.describe(left.group, backoff.remaining()).await.map_err(|_| OperationError::InProgress)?;
        }
    }

    async fn attempt(&self, group: GroupId, node: NodeId, payload: Payload) -> Result<Bytes, Miss> {
        let handle = self.node.group(group);
        let failed_here = |error| ForwardError::Failed { node, error };
        match payload {
            Payload::Propose(command) if node == self.node.id() => handle
                .propose(command)
                .await
                .map(|applied| applied.response)
                .map_err(|error| self.proposal_missed(failed_here(error))),
            Payload::Propose(command) => handle
                .propose_on(node, command)
                .await
                .map(|applied| applied.response)
                .map_err(|error| self.proposal_missed(error)),
            Payload::Read(mode, query) if node == self.node.id() => {
                let read = handle.read(mode, query).await;
                read.map(|answer| answer.response)
                    .map_err(|error| self.read_missed(ForwardError::Failed { node, error }))
            }
            Payload::Read(mode, query) => handle
                .read_on(node, mode, query)
                .await
                .map(|answer| answer.response)
                .map_err(|error| self.read_missed(error)),
        }
    }

    fn proposal_missed(&self, error: ForwardError<ProposeError>) -> Miss {
        let kind = match error {
            ForwardError::NoReply(NoReply::TooLarge { .. }) => MissKind::ResponseTooLarge,
            ForwardError::NoReply(_) | ForwardError::Failed { error: ProposeError::Unknown(_), .. } => {
                MissKind::Unknown
            }
            ForwardError::NotHandled(reason) if is_permanent(reason) => MissKind::Permanent,
            ForwardError::Failed { node, error: ProposeError::NotProposed(reason) } => match reason {
                NotProposed::TooLarge { .. } => MissKind::Permanent,
                NotProposed::ShuttingDown if node == self.node.id() => MissKind::Permanent,
                _ => MissKind::Temporary,
            },
            ForwardError::NotHandled(_) => MissKind::Temporary,
        };
        Miss { kind, cause: error.to_string(), leader: error.leader(), retry_after: error.retry_after() }
    }

    fn read_missed(&self, error: ForwardError<ReadError>) -> Miss {
        let is_permanent = match error {
            ForwardError::NotHandled(reason) => is_permanent(reason),
            ForwardError::NoReply(reason) => matches!(reason, NoReply::TooLarge { .. } | NoReply::Stopped),
            ForwardError::Failed { node, error } => {
                error == ReadError::LeasesOff || error == Unavailable::Stopped.into() && node == self.node.id()
            }
        };
        let kind = if is_permanent { MissKind::Permanent } else { MissKind::Temporary };
        Miss { kind, cause: error.to_string(), leader: error.leader(), retry_after: error.retry_after() }
    }
}

impl Attempts<'_> {
    /// Sends a request until a leader responds.
    pub(crate) async fn send(
        &mut self,
        locate: impl Fn(&Routes) -> Option<Destination>,
        payload: impl Fn(NodeId) -> Payload,
    ) -> Result<Bytes, RequestError> {
        let (router, mut was_redirected) = (self.router, false);
        loop {
            if let Some(cause) = router.permanent_failure() {
                return Err(if self.may_be_applied {
                    RequestError::Unknown(cause)
                } else {
                    RequestError::Failed(cause)
                });
            }
            let destination = locate(&router.local.routes());
            let chosen = destination.and_then(|to| Some((to.group, to.leader, self.choose_node(&to)?)));
            let Some((group, hint, node)) = chosen else {
                self.pause("this node does not know the partition or its nodes yet", None).await?;
                continue;
            };
            // An election may end during the attempt. A first attempt almost always finds its leader, so it saves this lock.
            let election = (self.turn > 0).then(|| router.local.activities().watch_election(group)).flatten();
            let miss = match router.attempt(group, node, payload(node)).await {
                Ok(response) => {
                    // A follower that has served a read is a better guess than none, because the other voters may be down.
                    if self.turn > 0 && (self.needs_leader || hint.is_none() && node != router.node.id()) {
                        router.local.routes().set_leader(group, Some(node));
                    }
                    return Ok(response);
                }
                Err(miss) => miss,
            };
            self.may_be_applied |= matches!(miss.kind, MissKind::Unknown | MissKind::ResponseTooLarge);
            router.confirm(miss.leader);
            if miss.retry_after.is_none() {
                // A follower's failure to serve a read says nothing about the leader.
                let was_leader_tried = self.needs_leader || hint.is_none_or(|leader| leader == node);
                if was_leader_tried && !election.as_ref().is_some_and(flume::Receiver::is_disconnected) {
                    router.local.routes().correct_leader(group, hint, miss.leader);
                }
                self.turn += 1;
            }
            match miss.kind {
                MissKind::Permanent if !self.may_be_applied => return Err(RequestError::Failed(miss.cause)),
                MissKind::Permanent | MissKind::ResponseTooLarge => return Err(RequestError::Unknown(miss.cause)),
                MissKind::Unknown if !self.is_repeatable => return Err(RequestError::Unknown(miss.cause)),
                _ if miss.leader.is_some() && !std::mem::replace(&mut was_redirected, true) => {}
                _ if miss.retry_after.is_none() => {
                    let election = election.or_else(|| router.local.activities().watch_election(group));
                    self.pause_until_elected(election, &miss.cause).await?;
                }
                _ => self.pause(&miss.cause, miss.retry_after).await?,
            }
        }
    }

    /// Sends a request that must not see a partly restored cluster.
    pub(crate) async fn send_request(
        &mut self,
        key: &[u8],
        payload: impl Fn() -> Payload,
    ) -> Result<Reply, RequestError> {
        while self.router.local.is_restoring() && self.router.permanent_failure().is_none() {
            self.pause("the cluster is restoring a backup; if that was interrupted, call restore again", None).await?;
        }
        self.send_to_key(key, payload).await
    }

    /// Sends a request until the partition that serves `key` responds.
    pub(crate) async fn send_to_key(
        &mut self,
        key: &[u8],
        payload: impl Fn() -> Payload,
    ) -> Result<Reply, RequestError> {
        let mut last = None;
        loop {
            let response = self.send(|routes| routes.locate_key(key), |_| payload()).await?;
            let record = match decode_reply(&response)? {
                Reply::Elsewhere(record) => record,
                reply => return Ok(reply),
            };
            self.router.local.routes().learn_record(&record);
            if last.replace(record.group()) == Some(record.group())
                || !record.is_serving()
                || self.backoff.remaining().is_zero()
            {
                self.pause("the partition is being merged, or this node's route is outdated", None).await?;
            }
        }
    }

    async fn send_to_group(
        &mut self,
        group: GroupId,
        payload: impl Fn(NodeId) -> Payload,
    ) -> Result<Arc<Record>, OperationError> {
        self.is_urgent = true;
        let response = self.send(|routes| routes.locate_group(group), payload).await?;
        match decode_reply(&response)? {
            Reply::Record(record) => {
                self.router.local.routes().learn_record(&record);
                Ok(record)
            }
            Reply::Rejected(rejection) => Err(rejection.into()),
            other => Err(unexpected(&other).into()),
        }
    }

    fn choose_node(&self, to: &Destination) -> Option<NodeId> {
        let own = to.nodes.iter().position(|node| *node == self.router.node.id());
        if own.is_some()
            && !self.needs_leader
            && self.turn == 0
            && self.router.local.activities().get(to.group).has_data
        {
            return Some(self.router.node.id());
        }
        let first = own.unwrap_or(0);
        let in_turn = to.nodes.iter().copied().cycle().skip((first + self.turn) % to.nodes.len().max(1));
        to.leader.into_iter().chain(in_turn.take(to.nodes.len())).find(|node| self.router.is_confirmed(*node))
    }

    pub(crate) async fn pause(&mut self, cause: &str, retry_after: Option<Duration>) -> Result<(), RequestError> {
        if retry_after.is_none() {
            self.router.request_refresh();
        }
        let continues = self.backoff.pause_at_least(retry_after.filter(|_| !self.is_urgent).unwrap_or_default()).await;
        if continues { Ok(()) } else { Err(self.give_up(cause.to_owned())) }
    }

    /// Pauses, but continues as soon as the channel of the election closes.
    async fn pause_until_elected(
        &mut self,
        election: Option<flume::Receiver<()>>,
        cause: &str,
    ) -> Result<(), RequestError> {
        let Some(election) = election else { return self.pause(cause, None).await };
        let elected = async {
            election.recv_async().await.unwrap_or_default();
            Ok(())
        };
        self.pause(cause, None).or(elected).await
    }

    fn give_up(&self, mut cause: String) -> RequestError {
        if let Some(advice) = self.router.advice() {
            cause = format!("{cause}. Also, {advice}");
        }
        if self.may_be_applied { RequestError::Unknown(cause) } else { RequestError::Unavailable(cause) }
    }
}

/// The error for a rejection that follows an attempt without a reply. That attempt may have caused it, or may still be in flight.
pub(crate) fn uncertain(rejection: &Rejection) -> OperationError {
    RequestError::Unknown(format!("an attempt had no reply, and the next one was rejected: {rejection}")).into()
}

/// Checks a split before anything is proposed.
pub(crate) fn check_split(local: &Local, parent: &Descriptor, key: &[u8]) -> Result<(), Rejection> {
    if key.len() > KEY_BYTES_MAX {
        Err(Rejection::KeyTooLong(KEY_BYTES_MAX))
    } else if !parent.range.can_split_at(key) {
        Err(Rejection::KeyOutsideRange)
    } else {
        check_current(local, parent)
    }
}

/// Checks a merge before anything is proposed.
pub(crate) fn check_merge(local: &Local, left: &Descriptor, right: &Descriptor) -> Result<(), Rejection> {
    if left.range.end.as_ref() != Some(&right.range.start) {
        return Err(Rejection::NotAdjacent);
    }
    check_current(local, left).and(check_current(local, right))
}

fn check_current(local: &Local, descriptor: &Descriptor) -> Result<(), Rejection> {
    let routes = local.routes();
    let has_changed = routes.descriptor(descriptor.group).is_some_and(|known| known.generation > descriptor.generation);
    if has_changed || routes.is_merged_away(descriptor) { Err(Rejection::Stale(descriptor.group)) } else { Ok(()) }
}

const fn is_permanent(reason: NotHandled) -> bool {
    matches!(reason, NotHandled::TooLarge { .. } | NotHandled::Unavailable(Unavailable::Stopped))
}

fn decode_reply(response: &[u8]) -> Result<Reply, RequestError> {
    decode(response).map_err(|error| RequestError::Unknown(error.to_string()))
}

fn response(reply: Reply) -> Result<Bytes, RequestError> {
    match reply {
        Reply::Response(response) => Ok(response),
        Reply::Rejected(rejection) => Err(RequestError::Failed(rejection.to_string())),
        other => Err(unexpected(&other)),
    }
}

pub(crate) fn unexpected(reply: &Reply) -> RequestError {
    RequestError::Unknown(format!("the leader sent an unexpected reply: {reply:?}"))
}

#[cfg(test)]
mod tests;
