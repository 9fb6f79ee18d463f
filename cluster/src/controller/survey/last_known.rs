//! Finds out as much as possible about the cluster while the catalog's leader is unreachable. The result may be
//! outdated, so it is only displayed, and no decision may depend on it.

use super::{Survey, take_survey};
use crate::catalog::Entry;
use crate::codec::encode;
use crate::controller::client::CatalogClient;
use crate::controller::messages::Message;
use crate::controller::view::View;
use crate::erased::concurrent::join_all;
use crate::local::LocalGroups;
use crate::range::map::RangeMap;
use crate::router::Network;
use raftyard_node::NodeId;
use std::time::Duration;

const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns a view in which the nodes that reply to this node are alive, and a survey of those nodes.
pub(crate) async fn survey_without_catalog(
    catalog: &CatalogClient,
    network: &Network,
    local: &LocalGroups,
) -> (View, Option<Survey>) {
    let mut view = last_view(catalog, local);

    let nodes: Vec<NodeId> = view.head.iter().flat_map(|head| head.nodes.keys().copied()).collect();
    let pings = nodes.into_iter().map(async |node| replies(network, node).await.then_some(node));
    view.alive = join_all(pings).await.into_iter().flatten().collect();

    let survey = take_survey(catalog, network, &view.alive, None).await;
    (view, survey)
}

fn last_view(catalog: &CatalogClient, local: &LocalGroups) -> View {
    let known = catalog.view();
    let mut view = View {
        head: known.head.clone().or_else(|| known.introduced.clone()),
        entries: known.entries.clone(),
        complete_at: known.complete_at,
        history: known.history.clone(),
        ..View::default()
    };
    view.notes.nodes = known.notes.nodes.clone();
    drop(known);
    view.history.handle_lost_contact();

    if view.complete_at.is_none() {
        // The node has not read the catalog since its start, so only its store knows any partitions.
        let replicated = local.catalog().as_ref().map(|replica| replica.entries.clone());
        view.entries = replicated.unwrap_or_else(|| hosted_entries(local));
    }
    view
}

fn hosted_entries(local: &LocalGroups) -> RangeMap<Entry> {
    let table = local.table();
    let entries = table.owners().map(|row| Entry {
        descriptor: row.record.descriptor.clone(),
        members: row.record.members.clone(),
        wanted: row.record.members.configuration.voters().map(|voter| voter.node).collect(),
        usage: None,
        absorbs: None,
        version: 0,
    });

    RangeMap::restore(entries.collect())
}

async fn replies(network: &Network, node: NodeId) -> bool {
    network.call(PING_TIMEOUT, node, encode(&Message::Ping)).await.is_ok() || node == network.context().node_id()
}
