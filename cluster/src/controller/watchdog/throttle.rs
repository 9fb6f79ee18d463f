//! Gives the pacer the latencies of this node's clients, and applies its limit to the node's snapshots.

use crate::controller::client::CatalogClient;
use crate::local::pacing::{ClientWork, Latencies};
use crate::local::{LocalGroups, Storage};
use raftyard_node::Node;
use raftyard_node::health::{CoreHealth, WriteLatency};

pub(super) fn review_pace(
    catalog: &CatalogClient,
    node: &Node,
    local: &LocalGroups,
    storage: &Storage,
    cores: &[CoreHealth],
) {
    let (requests, written_bytes) = local.activities().totals();
    let proposals = total(cores.iter().map(|core| &core.proposal_latency));
    let batches = total(cores.iter().map(|core| &core.apply_latency));
    let queries = local.loads().query_latencies();
    let has_backlog = cores.iter().any(|core| core.apply.lag_entries_max > 0);
    let work = ClientWork { requests, written_bytes, proposals, batches, queries, has_backlog };

    let is_repairing = is_repairing(catalog);
    let limit = storage.pacer().review(catalog.context().now(), work, is_repairing);
    node.pace_snapshots_for_service(limit);
}

/// Whether the cluster is replacing the replicas of a node that does not work.
fn is_repairing(catalog: &CatalogClient) -> bool {
    let view = catalog.view();
    let Some(head) = &view.head else { return false };
    let vacant = &view.verdicts.memory.handover.vacant;

    head.nodes.iter().any(|(node, record)| {
        let is_abandoned = !head.is_staying(*node) && !view.alive.contains(node);
        (record.is_down || is_abandoned) && !vacant.contains(node)
    })
}

pub(super) fn total<'a>(histograms: impl Iterator<Item = &'a WriteLatency>) -> Latencies {
    histograms.fold(Latencies::default(), |total, histogram| Latencies {
        count: total.count + histogram.counts.iter().sum::<u64>(),
        sum: total.sum + histogram.sum,
    })
}
