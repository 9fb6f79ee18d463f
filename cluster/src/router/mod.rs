//! Sends requests to the leaders of groups, and retries them while that is safe.

mod attempt;
mod clients;
mod failed_commands;
mod failures;
mod membership;
mod network;
mod once;
mod patience;
mod pause;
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
mod views;
mod waiting;

pub(crate) use attempt::{Payload, unavailable_problem};
pub(crate) use membership::{HOW_TO_REJOIN, Membership, MembershipTracker, OUT_OF_CONTACT};
pub(crate) use network::Network;
pub(crate) use relay::{Envelope, decline_request};
pub(crate) use restructuring::uncertain;
pub(crate) use time_limit::TimeLimit;
pub(crate) use views::{GroupClient, NodeViews};

use crate::catalog::Manifest;
use crate::codec::buffers::Buffers;
use crate::codec::{Tagged, decode};
use crate::config::PartitionConfig;
use crate::context::NodeContext;
use crate::environment::Environment;
use crate::error::{Rejection, RequestError};
use crate::local::{Local, Storage};
use crate::partition::{FailureFields, Reply};
use crate::previous_release;
use crate::problem::Problem;
use bytes::Bytes;
use clients::Clients;
use failures::Failures;
use patience::Patience;
use pause::WritePause;
use raftyard_node::Node;
use raftyard_node::errors::Cause;
use request_ids::KnownEpochs;
use retries::Attempts;
use serde::de::DeserializeOwned;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use waiting::WaitingRequests;

/// A node's means to reach groups. The public handles use it directly, and the background work through [`NodeViews`].
pub(crate) struct Router {
    node: Node,
    local: Arc<Local>,
    context: NodeContext,
    network: Arc<Network>,
    membership: Arc<MembershipTracker>,
    clients: Clients,
    buffers: Buffers,
    /// The longest time that an attempt takes. A detour waits this long for the peer's own attempt, which takes up to 1.25
    /// times `proposal_timeout`.
    attempt_timeout: Duration,
    patience: Patience,
    pause: WritePause,
    waiting: WaitingRequests,
    epochs: KnownEpochs,
    failures: Box<Failures>,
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
        let clients = Clients::new(nonce, node.startup_rank(), environment.timestamp());
        local.captures().start_ids_after(nonce);

        let context = NodeContext::new(local.node_id(), environment, config);

        Router {
            network: Arc::new(Network::new(&context, &node, &local)),
            membership: Arc::new(MembershipTracker::new(&context, &local)),
            node,
            local,
            context,
            clients,
            buffers: Buffers::default(),
            attempt_timeout: proposal_timeout * 3 / 2,
            patience: Patience::default(),
            pause: WritePause::default(),
            waiting: WaitingRequests::default(),
            epochs: KnownEpochs::default(),
            failures: Box::default(),
        }
    }

    pub(crate) const fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) const fn local(&self) -> &Arc<Local> {
        &self.local
    }

    pub(crate) const fn context(&self) -> &NodeContext {
        &self.context
    }

    pub(crate) fn membership(&self) -> &MembershipTracker {
        &self.membership
    }

    pub(crate) fn storage(&self) -> Storage {
        Storage::new(&self.local, &self.context)
    }

    /// Whether this node may send the application's requests. In a cluster, they wait until it is established.
    #[inline]
    fn may_serve(&self) -> bool {
        self.local.is_established() || !self.local.has_catalog()
    }

    async fn wait_for_manifest(&self, attempts: &mut Attempts<'_>) -> Result<Arc<Manifest>, RequestError> {
        loop {
            if self.local.is_established()
                && let Some(manifest) = self.local.manifest()
            {
                return Ok(manifest);
            }
            if let Some(problem) = self.membership.permanent_failure() {
                return Err(problem.into_failed());
            }

            let problem = match self.membership.advice() {
                Some(_) => Problem::new(Cause::CatalogUnavailable, "this node has not learned the cluster's identity"),
                None => Problem::new(Cause::NotReady, Rejection::UpgradeIncomplete),
            };
            attempts.pause(problem).await?;
        }
    }
}

pub(crate) fn decode_reply<T: DeserializeOwned>(response: &[u8]) -> Result<T, RequestError> {
    decode(response).map_err(undecodable)
}

/// Decodes a reply that may be a [`Reply::QueryFailed`].
fn decode_partition_reply(response: &[u8]) -> Result<Reply, RequestError> {
    let reply = decode_reply(response)?;
    let Reply::Rejected(Rejection::Invalid(text)) = reply else { return Ok(reply) };

    let (_, Tagged(fields)): (Reply, _) = decode_reply(response)?;
    Ok(match fields {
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
