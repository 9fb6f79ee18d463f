//! Gives ids to the empty nodes that wait for one.
//!
//! Such a node runs under a [`Ticket`], and takes part in no cluster. The exchange uses only rejected handshakes, so it
//! needs no address of the caller. The caller dials a placeholder, and the rejection names the node's id or ticket. It
//! then dials the ticket's offer, from which the waiting node learns its id.
//!
//! The catalog lists an id before that id is offered, and only the process with the ticket takes the offer. Two nodes
//! therefore never get the same id from the cluster, and a node that has lost its volume never gets its old id.

use super::client::CatalogClient;
use super::conflicts::Conflicts;
use super::messages::Message;
use super::naming::{Naming, replacing};
use crate::addresses::Addresses;
use crate::codec::encode;
use crate::config::NodeSpec;
use crate::context::NodeContext;
use crate::erased::concurrent::join_all;
use crate::error::{OperationError, Rejection, RequestError};
use crate::problem::Problem;
use crate::router::{HOW_TO_REJOIN, MembershipTracker, Network, NodeViews};
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use raftyard_node::service::{Conflict, Refusal, Ticket};
use raftyard_node::settings::HostPort;
use std::sync::Arc;
use std::time::Duration;

pub(crate) struct Enrollment {
    context: NodeContext,
    network: Arc<Network>,
    membership: Arc<MembershipTracker>,
    catalog: Arc<CatalogClient>,
    addresses: Arc<Addresses>,
    conflicts: Arc<Conflicts>,
    naming: Naming,
}

/// Lets the transport dial a placeholder until this is dropped.
struct Dialling<'a> {
    addresses: &'a Addresses,
    placeholder: NodeId,
}

impl Enrollment {
    pub(super) fn new(
        views: &NodeViews,
        catalog: &Arc<CatalogClient>,
        addresses: &Arc<Addresses>,
        conflicts: &Arc<Conflicts>,
        naming: &Naming,
    ) -> Enrollment {
        Enrollment {
            context: views.context.clone(),
            network: Arc::clone(&views.network),
            membership: Arc::clone(&views.membership),
            catalog: Arc::clone(catalog),
            addresses: Arc::clone(addresses),
            conflicts: Arc::clone(conflicts),
            naming: naming.clone(),
        }
    }

    /// Adds the node that runs at an address, and returns its id. `check` runs before each addition.
    pub(crate) async fn add<F: Future<Output = Result<(), OperationError>>>(
        &self,
        address: HostPort,
        zone: &str,
        check: impl Fn(NodeId) -> F,
    ) -> Result<NodeId, OperationError> {
        if Ticket::of(self.context.node_id()).is_some() {
            let problem = "this node is empty and is not a member; send the command to a member of the cluster";
            return Err(Rejection::Invalid(problem.to_owned()).into());
        }

        self.catalog.current_manifest().await?;
        let found = self.ask(&address, self.context.request_timeout()).await?;
        let ticket = Ticket::of(found);

        // Each further round follows the addition of another node, and their number is limited.
        loop {
            let head = self.catalog.with_current_view(|_, head| head.clone()).await?;
            if head.is_staying(found) && self.addresses.is_at(found, &address) {
                // The id is no proof of the volume, if the node has once had that id in its settings.
                let is_alive = self.catalog.view().alive.contains(&found);
                let conflict = self.conflicts.explain_other_directory(found).filter(|_| !is_alive);
                return conflict.map_or(Ok(found), |problem| Err(Rejection::Invalid(problem).into()));
            } else if head.removed.contains(&found) {
                let problem =
                    format!("the node at {address} has the data of the removed node {found}. {HOW_TO_REJOIN}");
                return Err(Rejection::Invalid(problem).into());
            }

            let unused = (1..).map(NodeId).find(|id| !head.knows(*id)).expect("the catalog is finite");
            let id = if ticket.is_some() { unused } else { found };

            check(id).await?;
            match (self.list(NodeSpec::at(id, address.clone()).in_zone(zone)).await, ticket) {
                (Err(OperationError::Rejected(Rejection::NodeExists(_))), Some(_)) => {}
                (Ok(()), Some(ticket)) => return self.offer(ticket, id, &address).await.map(|()| id),
                (result, _) => return result.map(|()| id),
            }
        }
    }

    /// A host with a new volume keeps its address, so the node may take the address of a member that has stopped.
    async fn list(&self, spec: NodeSpec) -> Result<(), OperationError> {
        match self.naming.add_node(spec.clone()).await {
            Err(OperationError::Rejected(Rejection::AddressInUse(old))) => {
                replacing::add_successor(&self.catalog, &self.naming, old, spec).await
            }
            result => result,
        }
    }

    /// Offers the id of a node that the operator has just added, if a node waits at its address. That node need not
    /// run yet. An id with replicas is never offered, because it belongs to another volume.
    pub(crate) async fn offer_if_waiting(&self, id: NodeId, address: &HostPort) -> Result<(), OperationError> {
        let found = self.ask(address, self.context.call_timeout() * 2).await;
        let Some(ticket) = found.ok().and_then(Ticket::of) else { return Ok(()) };

        let has_replicas = self.catalog.with_current_view(|view, head| {
            let mut groups = view.entries.values().map(|entry| &entry.members).chain([&head.members]);
            groups.any(|members| members.configuration.member_on(id).is_some())
        });
        if has_replicas.await? {
            return Err(Rejection::NodeExists(id).into());
        }
        self.offer(ticket, id, address).await
    }

    /// Takes this node's id from the nodes of a new cluster. No other node may have an id, because this node could
    /// otherwise be a member that has lost its volume.
    pub(crate) async fn take_initial_id(&self, nodes: &[NodeSpec]) -> Result<(), OperationError> {
        let found = self.ask_all(nodes).await?;

        if let Some(id) = found.iter().find(|id| Ticket::of(**id).is_none()) {
            let problem = format!(
                "node {id} already has an id. If it belongs to a cluster, run `add HOST:PORT` there with this node's \
                 address. Otherwise, send create to node {id}"
            );
            return Err(Rejection::Invalid(problem).into());
        }

        let own = nodes.iter().zip(found).find(|(_, id)| *id == self.context.node_id());
        let missing = || Rejection::Invalid("the new cluster must include the node on which create is called".into());
        self.membership.offer_id(own.ok_or_else(missing)?.0.id);
        Ok(())
    }

    /// Gives the nodes of a new cluster their ids, unless they have them.
    pub(crate) async fn offer_initial_ids(&self, nodes: &[NodeSpec]) -> Result<(), OperationError> {
        let found = self.ask_all(nodes).await?;

        let is_mismatch = |(node, id): &(&NodeSpec, &NodeId)| node.id != **id && Ticket::of(**id).is_none();
        if let Some((node, id)) = nodes.iter().zip(&found).find(is_mismatch) {
            let problem = format!("the node at {} has the id {id}; correct the list", node.host_port());
            return Err(Rejection::Invalid(problem).into());
        }

        for (node, id) in nodes.iter().zip(found) {
            if let Some(ticket) = Ticket::of(id) {
                self.offer(ticket, node.id, &node.host_port()).await?;
            }
        }
        Ok(())
    }

    async fn ask_all(&self, nodes: &[NodeSpec]) -> Result<Vec<NodeId>, OperationError> {
        let ask = async |node: &NodeSpec| self.ask(&node.host_port(), self.context.request_timeout()).await;
        join_all(nodes.iter().map(ask)).await.into_iter().collect()
    }

    /// Returns the id or the ticket of the node at an address. The transport remembers each rejection, so each
    /// question has another placeholder.
    async fn ask(&self, address: &HostPort, timeout: Duration) -> Result<NodeId, OperationError> {
        self.dial(Ticket::question(self.context.environment().nonce()), address, timeout).await
    }

    async fn offer(&self, ticket: Ticket, id: NodeId, address: &HostPort) -> Result<(), OperationError> {
        let offer = ticket.offer(id).ok_or_else(|| Rejection::Invalid(explain_large_id(id)))?;

        match self.dial(offer, address, self.context.request_timeout()).await {
            Ok(found) if found == id || found == ticket.node() => Ok(()),
            _ => {
                let details = format!("the node at {address} has not confirmed its id {id}; repeat the command");
                Err(RequestError::Unknown(Problem::new(Cause::Unreachable, details)).into())
            }
        }
    }

    /// Returns the id in the rejection of a placeholder.
    async fn dial(&self, placeholder: NodeId, address: &HostPort, timeout: Duration) -> Result<NodeId, OperationError> {
        let _dialling = Dialling::new(&self.addresses, placeholder, address);
        let mut backoff = self.context.backoff(timeout);

        loop {
            // The call only makes the transport dial.
            let _ =
                self.network.begin_call(self.context.poll_interval() / 4, placeholder, encode(&Message::Ping)).await;
            match self.membership.conflicts().get(&placeholder) {
                Some(Conflict::RejectedByPeer(Refusal::Node(id))) => return Ok(*id),
                Some(Conflict::Identity(_) | Conflict::RejectedByPeer(Refusal::Cluster(_))) => {
                    let problem = format!("the node at {address} belongs to another cluster; check the address");
                    return Err(Rejection::Invalid(problem).into());
                }
                _ => {}
            }

            if !backoff.pause().await {
                let details = self.conflicts.explain_seed(placeholder, address).unwrap_or_else(|| {
                    format!("no node replies at {address}; start the node first, and check the address")
                });
                return Err(self.membership.unavailable_or_failed(Problem::new(Cause::Unreachable, details)).into());
            }
        }
    }
}

pub(crate) fn explain_large_id(id: NodeId) -> String {
    format!("a node that waits for its id can only get an id up to {}, but not {id}", Ticket::ID_MAX)
}

impl<'a> Dialling<'a> {
    fn new(addresses: &'a Addresses, placeholder: NodeId, address: &HostPort) -> Dialling<'a> {
        addresses.set_asked(placeholder, Some(address.clone()));
        Dialling { addresses, placeholder }
    }
}

impl Drop for Dialling<'_> {
    fn drop(&mut self) {
        self.addresses.set_asked(self.placeholder, None);
    }
}
