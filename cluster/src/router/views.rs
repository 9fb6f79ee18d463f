//! The views through which the background work reaches the node. A view must not hand out the [`Router`].

use super::retries::Attempts;
use super::{MembershipTracker, Network, Router};
use crate::catalog::Manifest;
use crate::context::NodeContext;
use crate::error::RequestError;
use crate::local::{LocalGroups, ReplicaIntegrity, Storage};
use crate::problem::Problem;
use crate::routes::LockedRoutes;
use futures_util::future::BoxFuture;
use raftyard_node::Node;
use std::sync::Arc;
use std::time::Duration;

/// All views of a node. A part of the controller copies the views that it needs when it is created.
pub(crate) struct NodeViews {
    pub(crate) context: NodeContext,
    pub(crate) node: Arc<Node>,
    pub(crate) network: Arc<Network>,
    pub(crate) groups: GroupClient,
    pub(crate) membership: Arc<MembershipTracker>,
    pub(crate) local: LocalGroups,
    pub(crate) integrity: ReplicaIntegrity,
    pub(crate) storage: Storage,
}

impl NodeViews {
    pub(crate) fn new(router: &Arc<Router>) -> NodeViews {
        NodeViews {
            context: router.context.clone(),
            node: Arc::new(router.node.detached()),
            network: Arc::clone(&router.network),
            groups: GroupClient::new(router),
            membership: Arc::clone(&router.membership),
            local: LocalGroups::new(&router.local),
            integrity: ReplicaIntegrity::new(&router.local),
            storage: router.storage(),
        }
    }
}

/// Sends the cluster's own requests to groups, on whichever nodes they are. This includes calls to those nodes.
#[derive(Clone)]
pub(crate) struct GroupClient {
    pub(super) router: Arc<Router>,
}

impl GroupClient {
    pub(crate) fn new(router: &Arc<Router>) -> GroupClient {
        GroupClient { router: Arc::clone(router) }
    }

    pub(crate) fn context(&self) -> &NodeContext {
        &self.router.context
    }

    pub(crate) fn network(&self) -> &Network {
        &self.router.network
    }

    #[cfg_attr(debug_assertions, track_caller)]
    pub(crate) fn routes(&self) -> LockedRoutes<'_> {
        self.router.local.routes()
    }

    pub(crate) fn attempts(&self, timeout: Duration, is_repeatable: bool) -> Attempts<'_> {
        self.router.attempts(timeout, is_repeatable)
    }

    /// Returns the last manifest that this node has seen. Waits until the cluster is established.
    pub(crate) fn established_manifest(&self) -> BoxFuture<'_, Result<Arc<Manifest>, RequestError>> {
        Box::pin(async move {
            self.router.wait_for_manifest(&mut self.attempts(self.context().request_timeout(), true)).await
        })
    }

    pub(crate) fn permanent_failure(&self) -> Option<Problem> {
        self.router.membership.permanent_failure()
    }

    pub(crate) fn unavailable_or_failed(&self, problem: Problem) -> RequestError {
        self.router.membership.unavailable_or_failed(problem)
    }
}
