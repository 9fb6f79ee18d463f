//! Syncs the store at intervals, and the stores of a partition's members before a split or a merge. Safety never depends on it.
//!
//! Both operations fsync each store while writers wait, and that fsync could have to write hundreds of megabytes. An earlier fsync
//! writes them while the partition still serves.

use super::calls::Message;
use crate::codec::encode;
use crate::error::OperationError;
use crate::range::Descriptor;
use crate::router::Router;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use raftyard_node::calls::Call;
use raftyard_node::store::Store;
use raftyard_node::{GroupId, NodeId};

/// Maximum number of calls that wait for the next fsync. Further calls are dropped, so a hung store cannot hold up other calls.
pub(super) const WAITING_MAX: usize = 64;

/// Splits a partition after its members have synced. Both steps share the timeout of a request.
pub(crate) async fn sync_and_split(
    router: &Router,
    parent: &Descriptor,
    key: &Bytes,
    child: GroupId,
) -> Result<(Descriptor, Descriptor), OperationError> {
    let deadline = router.backoff(router.config.request_timeout);
    sync_members(router, parent.group).await;
    router.split(parent, key, child, deadline.remaining()).await
}

/// Asks all members to sync, and waits for the leader and a majority. A split must not depend on the slowest member.
async fn sync_members(router: &Router, parent: GroupId) {
    let Some(members) = router.local.routes().locate_group(parent) else { return };
    let timeout = router.config.merge_timeout.min(router.config.request_timeout / 2);
    let sync = |&node: &NodeId| {
        let reply = router.call(timeout, node, encode(&Message::Sync));
        async move { (node, reply.await.is_ok()) }
    };
    let mut syncs: FuturesUnordered<_> = members.nodes.iter().map(sync).collect();
    let (mut awaited_leader, mut synced) = (members.leader, 0);
    while let Some((node, has_synced)) = syncs.next().await {
        synced += usize::from(has_synced);
        awaited_leader.take_if(|leader| *leader == node);
        if awaited_leader.is_none() && synced > members.nodes.len() / 2 {
            return;
        }
    }
}

/// Serves all waiting calls with one fsync. If the fsync fails, the calls are dropped.
pub(super) async fn serve(router: &Router, waiting: flume::Receiver<Call>) {
    while let Ok(first) = waiting.recv_async().await {
        let calls: Vec<Call> = waiting.drain().chain([first]).collect();
        match router.unblock(Store::sync).await {
            Ok(()) => calls.into_iter().for_each(|call| call.reply(encode(&true))),
            Err(error) => tracing::debug!(%error, "cannot sync the store before a split or a merge"),
        }
    }
}

/// Bounds how far a snapshot of the filesystem lags behind the store. An idle store is not synced.
pub(super) async fn sync_at_intervals(router: &Router) {
    let (environment, mut pause) = (&router.environment, router.config.sync_interval);
    loop {
        environment.sleep(pause).await;
        let started = environment.now();
        if router.local.has_unsynced()
            && let Err(error) = router.unblock(Store::sync).await
        {
            return tracing::warn!(%error, "cannot sync the store");
        }
        pause = router.config.sync_interval.saturating_sub(environment.now().saturating_sub(started));
    }
}
