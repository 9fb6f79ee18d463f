//! Keeps a snapshot or a sink open on other nodes. They close it after `request_timeout` without a call.

use super::messages::{IntegrityCall, Message};
use crate::codec::encode;
use crate::erased::concurrent::join_all;
use crate::router::Network;
use bytes::Bytes;
use futures_lite::FutureExt;
use futures_util::future::join;
use raftyard_node::NodeId;
use std::collections::BTreeSet;

pub(crate) const RENEWALS_PER_TIMEOUT: u32 = 4;

/// Dropping this value ends the lease.
pub(crate) struct Lease<'a> {
    network: &'a Network,
    nodes: BTreeSet<NodeId>,
    /// The encoded calls.
    keep: Bytes,
    close: Bytes,
}

impl<'a> Lease<'a> {
    pub(crate) const fn new(network: &'a Network, nodes: BTreeSet<NodeId>, keep: Bytes, close: Bytes) -> Lease<'a> {
        Lease { network, nodes, keep, close }
    }

    /// The lease of the views that a capture or an export has opened.
    pub(crate) fn of_views(network: &'a Network, nodes: BTreeSet<NodeId>, id: u64) -> Lease<'a> {
        let keep = encode(&Message::Integrity(IntegrityCall::Keep(id)));
        let close = encode(&Message::Integrity(IntegrityCall::Close(id)));
        Lease::new(network, nodes, keep, close)
    }

    /// Renews the lease while `work` runs, which may wait for a slow file or for other nodes.
    pub(crate) fn keep_during<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        let context = self.network.context();
        let interval = context.request_timeout() / RENEWALS_PER_TIMEOUT;

        let renew = async move {
            context.sleep(interval).await;
            loop {
                let calls =
                    join_all(self.nodes.iter().map(|node| self.network.call(interval, *node, self.keep.clone())));
                join(calls, context.sleep(interval)).await;
            }
        };
        Box::pin(work).or(renew)
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        for node in &self.nodes {
            drop(self.network.begin_call(self.network.context().call_timeout(), *node, self.close.clone()));
        }
    }
}
