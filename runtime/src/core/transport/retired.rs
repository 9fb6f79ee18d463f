//! Nodes that have permanently left the cluster. They are neither dialled nor accepted, even if a group or the resolver lists
//! them.
//!
//! The log records the retirement in place of the node's store id. Merely forgetting the store id would be unsafe. After this
//! node restarts, the retired node could return with an empty disk and vote a second time in a group that still contains it.

use crate::core::context::Context;
use crate::core::log::Log;
use crate::core::log::durable::Waiting;
use crate::request::{Answer, Limit, Reply, Unavailable};
use raftyard_raft::NodeId;
use raftyard_storage::wal::{BatchSeq, StoreId};
use std::collections::BTreeSet;

/// Maximum number of requests that wait for space in the log.
const REPLIES_MAX: usize = 1 << 16;

pub(in crate::core) type RetireReply = Reply<Result<(), Unavailable>>;

#[derive(Debug)]
pub(in crate::core) struct Retired {
    nodes: BTreeSet<NodeId>,
    /// Retirements that wait for space in the log.
    unrecorded: Vec<NodeId>,
    /// The requests that wait until `unrecorded` is empty.
    replies: Vec<RetireReply>,
    /// The batch that holds the latest retirement.
    last_batch: BatchSeq,
}

impl Retired {
    /// Builds the set from the peer records in the log.
    pub(in crate::core) fn new(known: &[(NodeId, StoreId)]) -> Retired {
        let nodes = known.iter().filter(|(_, store)| *store == StoreId::RETIRED).map(|(node, _)| *node).collect();
        Retired { nodes, unrecorded: Vec::new(), replies: Vec::new(), last_batch: BatchSeq(0) }
    }

    pub(in crate::core) fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// Returns false if the node was already retired.
    pub(in crate::core) fn insert(&mut self, node: NodeId) -> bool {
        let is_new = self.nodes.insert(node);
        if is_new {
            self.unrecorded.push(node);
        }
        is_new
    }

    /// Replies once all retirements so far are durable.
    pub(in crate::core) fn reply_when_durable(&mut self, cx: &mut Context, reply: RetireReply) {
        if self.replies.len() < REPLIES_MAX {
            return self.replies.push(reply);
        }

        let overload = Unavailable::Overloaded(cx.overload(Limit::Mailbox));
        cx.answer(Answer::CloseGroup(reply, Err(overload)));
    }

    /// Records new retirements until the batch is full.
    #[inline]
    pub(in crate::core) fn record(&mut self, cx: &mut Context, log: &mut Log) {
        while let Some(node) = self.unrecorded.pop_if(|_| log.wal.has_room_for(0)) {
            self.last_batch = log.wal.record_peer(node, StoreId::RETIRED);
        }

        while let Some(reply) = self.replies.pop_if(|_| self.unrecorded.is_empty()) {
            if self.last_batch <= log.wal.last_stable() {
                cx.answer(Answer::CloseGroup(reply, Ok(())));
            } else {
                log.durable.push(self.last_batch, Waiting::Retirement(reply));
            }
        }
    }

    /// Removes the requests whose retirements are in no batch yet.
    pub(in crate::core) fn take_unrecorded(&mut self) -> impl Iterator<Item = Waiting> {
        self.replies.drain(..).map(Waiting::Retirement)
    }
}
