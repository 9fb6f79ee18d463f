//! Syncs the stores of a partition's members before a split or a merge.
//!
//! Both operations fsync each store while writers wait. A store is otherwise synced only when a log needs space, so that fsync could
//! have to write hundreds of megabytes. An earlier fsync writes them while the partition still serves. Safety never depends on it.

use super::calls::Message;
use crate::codec::encode;
use crate::router::Router;
use futures_util::stream::{FuturesUnordered, StreamExt};
use raftyard_node::{GroupId, NodeId};
use std::time::Duration;

/// Maximum time for which an operation waits for the early fsyncs.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Waits for the leader and a majority, which are all that the child of a split needs to start.
pub(crate) async fn before_split(router: &Router, parent: GroupId) {
    let Some(members) = router.local.routes().locate_group(parent) else { return };
    let (mut syncs, mut awaited_leader, mut synced) = (start(router, &members.nodes), members.leader, 0);
    while let Some((node, has_synced)) = syncs.next().await {
        synced += usize::from(has_synced);
        awaited_leader.take_if(|leader| *leader == node);
        if awaited_leader.is_none() && synced > members.nodes.len() / 2 {
            return;
        }
    }
}

/// Waits for all members, because the source stays frozen until each of them has synced again.
pub(super) async fn before_freeze(router: &Router, nodes: &[NodeId]) {
    start(router, nodes).count().await;
}

/// Asks each node to sync its store. Each future returns its node, and whether that node has synced in time.
fn start(router: &Router, nodes: &[NodeId]) -> FuturesUnordered<impl Future<Output = (NodeId, bool)> + use<>> {
    let timeout = WAIT_MAX.min(router.config.request_timeout / 4);
    let sync = |&node: &NodeId| {
        let reply = router.node.call_within(timeout, node, encode(&Message::Sync));
        async move { (node, reply.await.is_ok()) }
    };
    nodes.iter().map(sync).collect()
}
