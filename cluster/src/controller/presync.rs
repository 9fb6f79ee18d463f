//! Syncs the store at intervals, and the stores of a partition's members before a split or a merge. Safety never depends on it.
//!
//! Both operations fsync each store while writers wait, and that fsync could have to write hundreds of megabytes. An earlier fsync
//! writes them while the partition still serves.

use super::messages::Message;
use crate::codec::{decode_extended, encode, encode_extended};
use crate::error::{OperationError, RequestError};
use crate::local::{BlockingStore, Storage};
use crate::problem::Problem;
use crate::range::Descriptor;
use crate::router::GroupClient;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use raftyard_node::calls::Call;
use raftyard_node::errors::Cause;
use raftyard_node::{GroupId, Node, NodeId};

/// Maximum number of calls that wait for the next fsync. Further calls are dropped, so a hung store cannot hold up other calls.
pub(super) const WAITING_MAX: usize = 64;

/// Splits a partition after its members have synced. Both steps share the timeout of a request.
pub(crate) async fn sync_and_split(
    groups: &GroupClient,
    parent: &Descriptor,
    key: &Bytes,
    child: GroupId,
) -> Result<(Descriptor, Descriptor), OperationError> {
    let deadline = groups.context().backoff(groups.context().request_timeout());
    sync_members(groups, parent.group).await?;
    groups.split(parent, key, child, deadline.remaining()).await
}

/// Asks all members to sync, and waits for the leader and a majority. A split must not depend on the slowest member.
///
/// A node that has lost log records cannot create the child's replica, so it does not count. If the child then has no majority, this fails.
async fn sync_members(groups: &GroupClient, parent: GroupId) -> Result<(), RequestError> {
    let Some(members) = groups.routes().locate_group(parent) else { return Ok(()) };
    let timeout = groups.context().config().merge_timeout.min(groups.context().request_timeout() / 2);
    let sync = |&node: &NodeId| {
        let reply = groups.network().call(timeout, node, encode(&Message::Sync));
        async move { (node, reply.await.ok().and_then(|reply| decode_extended::<bool, bool>(&reply).ok())) }
    };
    let mut syncs: FuturesUnordered<_> = members.nodes.iter().map(sync).collect();

    let mut awaited_leader = members.leader;
    let mut synced = 0;
    let mut unable = None;
    while let Some((node, reply)) = syncs.next().await {
        match reply {
            Some((_, Some(true))) => unable = Some(node),
            reply => synced += usize::from(reply.is_some()),
        }

        awaited_leader.take_if(|leader| *leader == node);
        if awaited_leader.is_none() && synced > members.nodes.len() / 2 {
            return Ok(());
        }
    }

    let Some(node) = unable.filter(|_| synced <= members.nodes.len() / 2) else { return Ok(()) };
    let details = format!(
        "node {node} has lost log records, so a new partition would have no majority; bring the other members back, or replace node {node}"
    );
    Err(groups.unavailable_or_failed(Problem::new(Cause::DataLost, details)))
}

/// Serves all waiting calls with one fsync. The calls are dropped if the fsync fails, or if the store could not apply a split. A store
/// may still complete its fsyncs while its writes fail or hang.
pub(super) async fn serve(node: &Node, storage: &Storage, waiting: flume::Receiver<Call>) {
    let reply = encode_extended(&true, node.has_lost_records().then_some(true));

    while let Ok(first) = waiting.recv_async().await {
        let calls: Vec<Call> = waiting.drain().chain([first]).collect();
        match storage.unblock(BlockingStore::sync).await {
            Ok(()) if !storage.monitor().completes_writes_within(storage.context().config().merge_timeout / 2) => {}
            Ok(()) => calls.into_iter().for_each(|call| call.reply(reply.clone())),
            Err(error) => tracing::debug!(%error, "cannot sync the store before a split or a merge"),
        }
    }
}

/// Bounds how far a snapshot of the filesystem lags behind the store. An idle store is not synced.
pub(super) async fn sync_at_intervals(storage: &Storage) {
    let mut pause = storage.context().config().sync_interval;

    loop {
        storage.context().sleep(pause).await;

        let started = storage.context().now();
        if storage.has_unsynced()
            && let Err(error) = storage.unblock(BlockingStore::sync).await
        {
            return tracing::warn!(%error, "cannot sync the store");
        }
        pause =
            storage.context().config().sync_interval.saturating_sub(storage.context().now().saturating_sub(started));
    }
}
