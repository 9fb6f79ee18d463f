//! Calls the controllers of other nodes, and knows which of those nodes are reachable and belong to this cluster.

use super::reach::{Reach, may_be_unreachable};
use super::relay::Envelope;
use crate::context::NodeContext;
use crate::identity::ClusterId;
use crate::local::Local;
use crate::lock::Published;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use raftyard_node::errors::CallError;
use raftyard_node::requests::CallReply;
use raftyard_node::{Node, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct Network {
    pub(super) context: NodeContext,
    node: Node,
    pub(super) local: Arc<Local>,
    pub(super) reach: Reach,
    /// The nodes that are known to belong to this node's cluster. The set matters only below the newest format.
    confirmed: Published<BTreeSet<NodeId>>,
    /// The identity in the greeting that has made this node join. Its detours carry it until a poll succeeds.
    introduced: Published<Option<ClusterId>>,
}

impl Network {
    pub(super) fn new(context: &NodeContext, node: &Node, local: &Arc<Local>) -> Network {
        Network {
            context: context.clone(),
            node: node.detached(),
            local: Arc::clone(local),
            reach: Reach::default(),
            confirmed: Published::default(),
            introduced: Published::default(),
        }
    }

    pub(crate) const fn context(&self) -> &NodeContext {
        &self.context
    }

    pub(crate) const fn reach(&self) -> &Reach {
        &self.reach
    }

    /// Calls the controller of a node, through a peer if that node is unreachable.
    pub(crate) fn call(&self, timeout: Duration, node: NodeId, data: Bytes) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async move {
            let needs_peer = self.reach.is_unreachable(node) && self.may_forward(node);
            let Some(peer) = needs_peer.then(|| self.reach.choose_peer(node)).flatten() else {
                return self.call_directly(timeout, node, data).await;
            };
            let result =
                self.call_directly(timeout, peer, self.seal(Envelope::Forward { to: node, timeout, data })).await;
            result.inspect_err(|_| self.reach.try_another_peer())
        })
    }

    /// Casts doubt on the node if the call fails.
    pub(super) async fn call_directly(&self, timeout: Duration, node: NodeId, data: Bytes) -> Result<Bytes, CallError> {
        let result = self.begin_call(timeout, node, data).await;
        result.inspect_err(|error| self.reach.doubt(may_be_unreachable(error).then_some(node)))
    }

    /// Sends a call now, and never through a peer. The result has no effect on the node's reachability.
    pub(crate) fn begin_call(&self, timeout: Duration, node: NodeId, data: Bytes) -> CallReply {
        self.node.call_within(timeout, node, data)
    }

    /// Selects the calls that a peer may send before this node knows its address.
    pub(crate) fn accept_greetings(&self, is_greeting: fn(&[u8]) -> bool) {
        if let Some(affiliation) = self.local.affiliation() {
            affiliation.accept_greetings(is_greeting);
        }
    }

    /// Whether a peer would accept this node's detours. That must not depend on the manifest, because the poll that
    /// fetches the manifest may need a detour itself.
    pub(super) fn may_relay(&self) -> bool {
        self.local.identity().is_some()
    }

    /// Whether a call for `node` may take a detour. An added node needs one for its first poll, but must not evade a
    /// node that rejects it, for example because another directory has had its id.
    pub(super) fn may_forward(&self, node: NodeId) -> bool {
        let has_conflict = || self.local.affiliation().is_some_and(|own| own.conflicts().contains_key(&node));
        self.may_relay() || (self.introduced.load().is_some() && !has_conflict())
    }

    pub(super) fn detour_identity(&self) -> Option<ClusterId> {
        self.local.identity().or_else(|| **self.introduced.load())
    }

    /// Lets a node that has not seen a catalog send calls through the `members` that a greeting has listed.
    pub(crate) fn introduce(&self, identity: Option<ClusterId>, members: impl Iterator<Item = NodeId>) {
        self.introduced.store(identity);
        self.reach.set_peers(members.filter(|node| *node != self.local.node_id()).collect());
    }

    /// Whether requests may be sent to a voter. An initial node is a voter even if it has never started, so it may run
    /// a foreign store whose groups have the same ids. That is impossible in the newest format: all initial nodes of a
    /// new cluster have agreed to its genesis, and an older cluster gets that format only when all of its nodes have
    /// accepted its catalog.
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
}
