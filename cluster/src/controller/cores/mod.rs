//! Moves busy partitions between the cores of this node, one at a time.

mod balance;

use super::client::CatalogClient;
use crate::local::LocalGroups;
use balance::{CoreBalance, CoreMove, ReplicaLoad};
use raftyard_node::{GroupId, Node};
use std::time::Duration;

/// A core is busy above this many requests per second, or above a quarter of `split_load` if that is lower.
const BUSY_LOAD: u64 = 5000;

pub(super) async fn balance_cores(catalog: &CatalogClient, node: &Node, local: &LocalGroups, interval: Duration) {
    if node.cores() == 1 {
        return;
    }

    let mut balance = CoreBalance::new(node.cores());
    loop {
        catalog.context().sleep(interval).await;
        if catalog.manifest().is_none_or(|manifest| manifest.is_balancing_paused()) {
            continue;
        }

        let loads = local.activities().recent_loads();
        let locate = |(group, load)| ReplicaLoad { group, core: node.core_of(group), load };
        let replicas: Vec<_> = loads.into_iter().map(locate).collect();

        let busy_load = BUSY_LOAD.min(catalog.settings().split_load / 4);
        let Some(CoreMove { group, to }) = balance.handle_window(&replicas, busy_load) else { continue };
        if may_need_copy(node, group).await {
            continue;
        }

        match node.move_group(group, to).await {
            Ok(()) => tracing::info!(%group, core = to.0, "moved a busy partition to another core"),
            Err(error) => tracing::debug!(%group, %error, "cannot move a busy partition to another core"),
        }
    }
}

/// A move would abort the snapshots that the replica is sending.
async fn may_need_copy(node: &Node, group: GroupId) -> bool {
    let Ok(status) = node.group(group).status().await else { return true };

    status.configuration.learners().next().is_some() || status.peers.iter().any(|peer| peer.pending)
}
