//! Sends requests to the leaders of groups, and retries them while that is safe.

mod attempt;
mod clients;
mod failed_commands;
mod failures;
mod once;
mod patience;
mod queries;
mod ranges;
mod reach;
mod relay;
mod request_ids;
mod requests;
mod restructuring;
mod retries;
#[cfg(test)]
mod started_tests;
mod time_limit;
mod waiting;

pub(crate) use attempt::{Payload, unavailable_problem};
pub(crate) use relay::{Envelope, decline_request};
pub(crate) use restructuring::{check_merge, check_split, uncertain};
pub(crate) use time_limit::TimeLimit;

use crate::catalog::Manifest;
use crate::codec::buffers::Buffers;
use crate::codec::{decode, decode_tagged, take};
use crate::config::{FRESH_FOR, PartitionConfig};
use crate::environment::{Backoff, BoxFuture, Environment};
use crate::error::{Rejection, RequestError};
use crate::local::Local;
use crate::lock::Published;
use crate::partition::{FailureFields, Reply};
use crate::previous_release;
use crate::problem::Problem;
use bytes::Bytes;
use clients::Clients;
use failures::Failures;
use futures_lite::future::or;
use patience::Patience;
use raftyard_node::errors::Cause;
use raftyard_node::{Node, NodeId};
use reach::Reach;
use request_ids::KnownEpochs;
use retries::Attempts;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use waiting::WaitingRequests;

/// Maximum number of poll intervals for which a step of background work waits.
const PACED_PAUSE_INTERVALS: u32 = 2;

/// The advice for the clients of a node that cannot reach the catalog.
pub(crate) const OUT_OF_CONTACT: &str = "this node cannot reach the catalog's leader. Its status shows the catalog's \
    voters and the unreachable nodes. If another node has the catalog, check in its status that this node has been \
    added and has not been removed";

/// Requests that miss their partition cause at most this many additional polls per interval.
const REFRESHES_MAX: u32 = 25;

/// A node's means to reach groups. The public handles and the controller share it.
pub(crate) struct Router {
    node: Node,
    local: Arc<Local>,
    environment: Arc<dyn Environment>,
    config: PartitionConfig,
    /// A message makes the node poll the catalog now.
    refresh: (flume::Sender<()>, flume::Receiver<()>),
    membership: Published<Membership>,
    /// Whether the membership has ever been a permanent failure. Until then, a request need not load it.
    may_have_failed: AtomicBool,
    /// The nodes that are known to belong to this node's cluster. The set matters only below the newest format.
    confirmed: Published<BTreeSet<NodeId>>,
    clients: Clients,
    buffers: Buffers,
    reach: Reach,
    /// The longest time that an attempt takes. A detour waits this long for the peer's own attempt, which takes up to 1.25
    /// times `proposal_timeout`.
    attempt_timeout: Duration,
    patience: Patience,
    waiting: WaitingRequests,
    epochs: KnownEpochs,
    failures: Box<Failures>,
}

/// What this node knows about its own part in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Membership {
    #[default]
    Member,
    /// The node cannot reach the catalog. It may have been removed while it was down.
    OutOfContact,
    /// The node has not entered a cluster yet. The text has the reason.
    Waiting(String),
    /// The node's data, settings or version do not fit the nodes around it. The text has the reason.
    Refused(String),
    Removed,
    /// The node's background work has stopped.
    Stopped,
}

impl Router {
    pub(crate) fn new(
        node: Node,
        local: Arc<Local>,
        environment: Arc<dyn Environment>,
        config: PartitionConfig,
        proposal_timeout: Duration,
    ) -> Router {
        let nonce = environment.nonce();
        let clients = Clients::new(nonce, environment.timestamp());
        local.captures().start_ids_after(nonce);

        Router {
            node,
            local,
            environment,
            config,
            refresh: flume::bounded(1),
            membership: Published::default(),
            may_have_failed: AtomicBool::new(false),
            confirmed: Published::default(),
            clients,
            buffers: Buffers::default(),
            reach: Reach::default(),
            attempt_timeout: proposal_timeout * 3 / 2,
            patience: Patience::default(),
            waiting: WaitingRequests::default(),
            epochs: KnownEpochs::default(),
            failures: Box::default(),
        }
    }

    pub(crate) const fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.local.node_id()
    }

    pub(crate) const fn local(&self) -> &Arc<Local> {
        &self.local
    }

    pub(crate) const fn environment(&self) -> &Arc<dyn Environment> {
        &self.environment
    }

    pub(crate) const fn reach(&self) -> &Reach {
        &self.reach
    }

    pub(crate) const fn config(&self) -> &PartitionConfig {
        &self.config
    }

    pub(crate) const fn poll_interval(&self) -> Duration {
        self.config.poll_interval
    }

    pub(crate) const fn request_timeout(&self) -> Duration {
        self.config.request_timeout
    }

    pub(crate) fn now(&self) -> Duration {
        self.environment.now()
    }

    pub(crate) fn sleep(&self, duration: Duration) -> BoxFuture<()> {
        self.environment.sleep(duration)
    }

    /// Whether requests may be sent to a voter. An initial node is a voter even if it has never started, so it may run
    /// a foreign store whose groups have the same ids. A majority can give a cluster its identity, but the cluster gets
    /// the newest format only when all of its nodes have accepted its catalog.
    pub(crate) fn is_confirmed(&self, node: NodeId) -> bool {
        self.local.has_checked_commands()
            || node == self.local.node_id()
            || !self.local.has_catalog()
            || self.confirmed.load().contains(&node)
    }

    /// Notes that nodes belong to this cluster, according to their own catalog or to a node that is already confirmed.
    pub(crate) fn confirm(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let new: Vec<NodeId> = nodes.into_iter().filter(|node| !self.is_confirmed(*node)).collect();
        if !new.is_empty() {
            self.confirmed.update(|confirmed| confirmed.extend(new));
        }
    }

    pub(crate) fn backoff(&self, timeout: Duration) -> Backoff<'_> {
        Backoff::new(&*self.environment, timeout)
    }

    /// The timeout of a call that the receiver serves without waiting for its store.
    pub(crate) fn call_timeout(&self) -> Duration {
        self.config.poll_interval * FRESH_FOR / 2
    }

    pub(crate) fn request_refresh(&self) {
        // If the channel is full, a refresh is already due.
        let _ = self.refresh.0.try_send(());
    }

    /// Pauses, but continues early if a refresh is requested.
    pub(crate) async fn pause_between_polls(&self, pause: Duration) {
        self.sleep(pause / REFRESHES_MAX).await;

        let requested = async { self.refresh.1.recv_async().await.unwrap_or_default() };
        or(self.sleep(pause), requested).await;
    }

    pub(crate) fn membership(&self) -> Membership {
        Membership::clone(&self.membership.load())
    }

    /// Records that the node was removed or has stopped, whatever its state was.
    pub(crate) fn end_membership(&self, last: Membership) {
        self.change_membership(|_| Some(last));
    }

    /// Returns the reason why no request can succeed, if this node has stopped or knows that it was removed.
    pub(crate) fn permanent_failure(&self) -> Option<Problem> {
        if !self.may_have_failed.load(Ordering::Acquire) {
            return None;
        }

        let own = self.local.node_id();
        match &**self.membership.load() {
            Membership::Member | Membership::OutOfContact | Membership::Waiting(_) => None,
            Membership::Refused(reason) => Some(Problem::new(Cause::WrongData, reason)),
            Membership::Removed => Some(Problem::new(
                Cause::NodeRemoved,
                format_args!(
                    "node {own} was removed from the cluster; send requests to another node, and stop this node"
                ),
            )),
            Membership::Stopped => Some(Problem::new(
                Cause::Stopped,
                format_args!("node {own} has stopped; send requests to another node"),
            )),
        }
    }

    /// Records a state, unless the node is in a state that ends only with a restart or with [`withdraw_refusal`](Router::withdraw_refusal).
    pub(crate) fn note_membership(&self, new: Membership) {
        self.change_membership(|old| match (old, &new) {
            (Membership::Removed | Membership::Stopped, _) => None,
            (Membership::Refused(_), Membership::Member | Membership::OutOfContact | Membership::Waiting(_)) => None,
            _ => Some(new),
        });
    }

    pub(crate) fn withdraw_refusal(&self) {
        self.change_membership(|old| matches!(old, Membership::Refused(_)).then_some(Membership::OutOfContact));
    }

    fn change_membership(&self, next: impl FnOnce(&Membership) -> Option<Membership>) {
        self.membership.update(|membership| {
            let Some(new) = next(membership) else { return };

            if !matches!(new, Membership::Member | Membership::OutOfContact | Membership::Waiting(_)) {
                self.may_have_failed.store(true, Ordering::Release);
            }
            *membership = new;
        });
    }

    /// Returns what the operator can do if this node has no contact with a catalog.
    pub(crate) fn advice(&self) -> Option<String> {
        match &**self.membership.load() {
            Membership::OutOfContact => Some(OUT_OF_CONTACT.to_owned()),
            Membership::Waiting(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Whether this node may send the application's requests. In a cluster, they wait until it is established.
    #[inline]
    fn may_serve(&self) -> bool {
        self.local.is_established() || !self.local.has_catalog()
    }

    /// Returns the last manifest that this node has seen. Waits until the cluster is established.
    pub(crate) async fn established_manifest(&self) -> Result<Arc<Manifest>, RequestError> {
        self.wait_for_manifest(&mut self.attempts(self.request_timeout(), true)).await
    }

    async fn wait_for_manifest(&self, attempts: &mut Attempts<'_>) -> Result<Arc<Manifest>, RequestError> {
        loop {
            if self.local.is_established()
                && let Some(manifest) = self.local.manifest()
            {
                return Ok(manifest);
            }
            if let Some(problem) = self.permanent_failure() {
                return Err(problem.into_failed());
            }

            let problem = match self.advice() {
                Some(_) => Problem::new(Cause::CatalogUnavailable, "this node has not learned the cluster's identity"),
                None => Problem::new(Cause::NotReady, Rejection::UpgradeIncomplete),
            };
            attempts.pause(problem).await?;
        }
    }

    /// Returns the error for an operation that has changed nothing. It is retryable unless the node has stopped or was removed.
    pub(crate) fn unavailable_or_failed(&self, problem: Problem) -> RequestError {
        self.permanent_failure().map_or_else(|| problem.into_unavailable(), Problem::into_failed)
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

    /// Runs one short step of background work, such as reading a chunk of a backup, when the pacer allows it.
    pub(crate) async fn unblock_paced<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Local) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let pause = self.local.pacer().pause(self.now());
        if !pause.is_zero() {
            self.sleep(pause).await;
        }

        let environment = Arc::clone(&self.environment);
        let pause_max = self.poll_interval() * PACED_PAUSE_INTERVALS;
        let step = move |local: &Local| {
            let started = environment.now();
            let result = work(local);
            local.pacer().note_step(started, environment.now(), pause_max);
            result
        };
        self.unblock(step).await
    }
}

pub(crate) fn decode_reply<T: DeserializeOwned>(response: &[u8]) -> Result<T, RequestError> {
    decode(response).map_err(undecodable)
}

/// Decodes a reply that may be a [`Reply::QueryFailed`].
fn decode_partition_reply(response: &[u8]) -> Result<Reply, RequestError> {
    let (reply, rest) = take(response).map_err(undecodable)?;
    let Reply::Rejected(Rejection::Invalid(text)) = reply else { return Ok(reply) };

    Ok(match decode_tagged(rest).map_err(undecodable)? {
        Some(FailureFields { kind }) => Reply::QueryFailed(kind, text),
        None => previous_release::read_rejection(text),
    })
}

fn undecodable(error: io::Error) -> RequestError {
    Problem::new(Cause::Unsupported, error).into_unknown()
}

fn response(reply: Reply) -> Result<Bytes, RequestError> {
    match reply {
        Reply::Response(response) => Ok(response),
        Reply::Rejected(rejection) => Err(Problem::new(Cause::InvalidRequest, rejection).into_failed()),
        other => Err(unexpected(&other)),
    }
}

pub(crate) fn unexpected(reply: &Reply) -> RequestError {
    Problem::new(Cause::Other, format_args!("the leader sent an unexpected reply: {reply:?}")).into_unknown()
}

#[cfg(test)]
mod tests;
