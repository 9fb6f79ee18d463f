//! Replaces a stopped node with a new node at the same address.
//!
//! The catalog rejects a duplicate address, and cannot remove the old node before the new node exists. The old node
//! therefore keeps its address only as a name. Both ids are then dialled there, and the handshake decides which node
//! is present. No step cuts a node off, so an interrupted or mistaken call loses nothing.

use super::Naming;
use crate::addresses::names::stand_in;
use crate::catalog::{Command, Head, NodeChange, NodeState};
use crate::config::{FRESH_FOR, NodeSpec};
use crate::controller::client::CatalogClient;
use crate::controller::view::View;
use crate::error::{OperationError, Rejection};
use crate::problem::Problem;
use raftyard_node::NodeId;
use raftyard_node::errors::Cause;
use raftyard_node::settings::HostPort;

/// The catalog's leader lists a name's address again if it finds that address free between two steps.
const ATTEMPTS_MAX: usize = 5;

/// A repeated call completes an interrupted call. `check_addition` runs if the request is otherwise valid.
pub(crate) async fn replace_node(
    catalog: &CatalogClient,
    naming: &Naming,
    old: NodeId,
    new: NodeId,
    check_addition: impl Future<Output = Result<(), OperationError>>,
) -> Result<(), OperationError> {
    let head = current_head(catalog).await?;
    if head.removed.contains(&old) && head.is_staying(new) {
        return Ok(());
    } else if head.removed.contains(&old) {
        let problem = format!("node {old} was already removed, and its address is free; add node {new} instead");
        return Err(Rejection::Invalid(problem).into());
    }

    let address = host_port(naming, &head, old)?;
    let spec = NodeSpec::at(new, address).in_zone(&head.nodes[&old].spec.zone);

    let nodes = 1 + head.nodes.keys().filter(|node| **node != old && head.is_staying(**node)).count();
    if nodes < head.replicas {
        return Err(Rejection::TooFewNodes { nodes, replicas: head.replicas }.into());
    }

    check_addition.await?;
    add_successor(catalog, naming, old, spec).await?;
    catalog.command_and_wait(&Command::Node(NodeChange::SetState(old, NodeState::Leaving))).await
}

/// Adds a node at the address of the stopped node `old`.
pub(crate) async fn add_successor(
    catalog: &CatalogClient,
    naming: &Naming,
    old: NodeId,
    spec: NodeSpec,
) -> Result<(), OperationError> {
    let head = current_head(catalog).await?;
    let new = spec.id;

    let is_added = head.nodes.get(&new).is_some_and(|listed| {
        let has_address = listed.spec.address == spec.address || naming.name(new) == Some(spec.host_port());
        has_address && listed.state != NodeState::Leaving
    });
    if new == old || new.0 == 0 || head.knows(new) && !is_added {
        return Err(Rejection::NodeExists(new).into());
    }

    if !is_added {
        wait_until_silent(catalog, old).await?;
        take_address(catalog, old, &host_port(naming, &head, old)?, &spec).await?;
    }

    match spec.name.filter(|_| naming.name(new).is_none()) {
        Some(name) => catalog.command_and_wait(&Command::SetAddress(new, spec.address, Some(name.to_string()))).await,
        None => Ok(()),
    }
}

async fn current_head(catalog: &CatalogClient) -> Result<Head, OperationError> {
    catalog.current_manifest().await?;
    Ok(catalog.with_current_view(|_, head| head.clone()).await?)
}

fn host_port(naming: &Naming, head: &Head, node: NodeId) -> Result<HostPort, Rejection> {
    let listed = head.nodes.get(&node).ok_or(Rejection::UnknownNode(node))?;
    Ok(naming.name(node).unwrap_or(listed.spec.address.into()))
}

/// A node that has just stopped still counts as alive, and a new leader of the catalog counts no node as alive.
/// The silence must therefore last for a while.
async fn wait_until_silent(catalog: &CatalogClient, node: NodeId) -> Result<(), OperationError> {
    let context = catalog.context();
    let period = context.poll_interval() * FRESH_FOR;
    let started = context.now();

    let mut seen_at = started;
    let mut leader = None;
    let is_running = |view: &View| {
        let is_alive = view.alive.contains(&node);
        if node == context.node_id() || is_alive && view.complete_at > Some(started + period * 3) {
            return Some(true);
        }

        if is_alive || view.catalog_leader != leader {
            seen_at = context.now();
            leader = view.catalog_leader;
        }
        (view.complete_at > Some(seen_at + period / 2)).then_some(false)
    };

    match catalog.wait_for(context.request_timeout() + period * 3, is_running).await {
        Some(false) => Ok(()),
        Some(true) => {
            let problem = format!("node {node} is running at that address; stop it first, or use another address");
            Err(Rejection::Invalid(problem).into())
        }
        None => {
            let problem = Problem::new(Cause::CatalogUnavailable, "the catalog has no stable leader; try again");
            Err(catalog.unavailable_or_failed(problem).into())
        }
    }
}

async fn take_address(
    catalog: &CatalogClient,
    old: NodeId,
    name: &HostPort,
    spec: &NodeSpec,
) -> Result<(), OperationError> {
    // The stand-in of the name itself belongs to the new node.
    let unique = format!("replaced-{old}.invalid:{}", name.port().max(1)).parse().expect("the name is valid");
    let release = Command::SetAddress(old, stand_in(&unique), Some(name.to_string()));
    let add = Command::Node(NodeChange::Add(spec.clone().without_name()));

    for _ in 0..ATTEMPTS_MAX {
        catalog.command_and_wait(&release).await?;

        match catalog.command_and_wait(&add).await {
            Err(OperationError::Rejected(Rejection::AddressInUse(holder))) if holder == old => {}
            result => return result,
        }
    }
    Err(Rejection::AddressInUse(old).into())
}
