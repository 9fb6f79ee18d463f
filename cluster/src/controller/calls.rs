//! The calls between the controllers of two nodes.

use super::{Controller, presync};
use crate::catalog::{Entry, Head};
use crate::codec::{decode, encode};
use crate::partition::Attempt;
use crate::reconcile::Mismatch;
use futures_util::future::join;
use futures_util::stream::{self, StreamExt};
use raftyard_node::calls::Call;
use raftyard_node::{GroupId, NodeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// Maximum number of calls that are served concurrently.
const CALLS_MAX: usize = 256;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// The reply is a `bool`.
    Confirm(Attempt, Confirmation),
    /// Asks the catalog's leader for the changes after `version`, and shows that the sender is alive. The reply is a [`PollReply`].
    Poll { version: u64, cores: u16, replicas_missing: usize },
    /// Asks the leader of a group to resolve a mismatch with the sender. The reply is empty.
    Mismatch(GroupId, Mismatch),
    /// Asks a node to fsync its store. The reply is `true`, and the call is dropped if the fsync fails.
    Sync,
}

/// A stage of a merge that every member of the target must reach.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Confirmation {
    /// The node has applied the start of the merge, and has the source.
    Prepared,
    /// The node has also applied the freeze, and has fsynced both.
    Frozen,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum PollReply {
    Changes(Box<Changes>),
    /// The leader may have been added after the sender has last seen the nodes, so its address is included.
    NotLeader(Option<(NodeId, SocketAddr)>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Changes {
    /// `None` if nothing has changed.
    pub(super) head: Option<Head>,
    pub(super) entries: Vec<Entry>,
    /// The version up to which `entries` is complete. If it is below the head's version, more changes follow.
    pub(super) version: u64,
    /// The nodes that have polled recently.
    pub(super) alive: Vec<NodeId>,
    /// The number of missing replicas, for each of these nodes that has any.
    pub(super) replicas_missing: BTreeMap<NodeId, usize>,
}

impl Controller {
    pub(super) async fn serve_calls(&self) {
        let calls = stream::unfold(self.router.node.calls(), async |calls| Some((calls.next().await?, calls)));
        let (syncs, waiting) = flume::bounded(presync::WAITING_MAX);
        let dispatch = async move { calls.for_each_concurrent(CALLS_MAX, |call| self.serve(call, &syncs)).await };
        join(dispatch, presync::serve(&self.router, waiting)).await;
    }

    /// A call that this release does not understand is dropped, which its sender sees as an error.
    async fn serve(&self, call: Call, syncs: &flume::Sender<Call>) {
        match (decode(call.data()), &self.cluster) {
            (Ok(Message::Confirm(attempt, confirmation)), _) => {
                call.reply(encode(&self.confirm(attempt, confirmation).await))
            }
            (Ok(Message::Poll { version, cores, replicas_missing }), Some(cluster)) => {
                let reply = cluster.serve_poll(call.sender(), version, cores, replicas_missing).await;
                call.reply(encode(&reply));
            }
            (Ok(Message::Mismatch(group, mismatch)), Some(_)) => {
                self.handle_mismatch(group, call.sender(), mismatch).await;
                call.reply(encode(&()));
            }
            (Ok(Message::Sync), _) => drop(syncs.try_send(call)),
            _ => {}
        }
    }
}
