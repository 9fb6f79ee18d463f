//! Sends one snapshot to the members of its partition. All members take each step together, so the file is read once.

use crate::backup::ClusterClient;
use crate::codec::{decode, encode};
use crate::controller::{ImportCall, ImportReply, ImportTarget, Lease, Message, WINDOW_CHUNKS};
use crate::partition::{Import, Record};
use crate::router::Network;
use bytes::Bytes;
use futures_lite::FutureExt;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use raftyard_node::{Member, NodeId, ReplicaId};
use std::time::Duration;

/// The number of poll intervals for which a call is repeated if it fails, or if the replica has not begun the import.
const RETRY_POLLS: u32 = 16;

pub(super) struct Transfer<'a> {
    cluster: &'a ClusterClient,
    record: &'a Record,
    id: u64,
    /// The members that have taken all steps so far.
    receivers: Vec<Member>,
    chunks: u64,
    /// The replicas that have installed and fsynced the data.
    pub(super) confirmed: Vec<ReplicaId>,
    pub(super) last_failure: String,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        cluster: &'a ClusterClient,
        record: &'a Record,
        receivers: Vec<Member>,
        confirmed: Vec<ReplicaId>,
    ) -> Transfer<'a> {
        let id = cluster.context.environment().nonce();
        Transfer { cluster, record, id, receivers, chunks: 0, confirmed, last_failure: String::new() }
    }

    /// The receivers keep their sinks for as long as this lease lasts.
    pub(super) fn lease(&self) -> Lease<'a> {
        let nodes = self.receivers.iter().map(|member| member.node).collect();
        Lease::new(&self.cluster.network, nodes, self.encode(ImportCall::Keep), self.encode(ImportCall::Close))
    }

    pub(super) const fn has_receivers(&self) -> bool {
        !self.receivers.is_empty()
    }

    pub(super) async fn open(&mut self, import: Import, round: u32) {
        let group = self.record.group();
        let open = |replica| self.encode(ImportCall::Open(ImportTarget { group, replica, import, round }));
        let calls = self.receivers.iter().map(|member| vec![open(member.replica)]).collect();

        self.take_step(calls, Duration::MAX).await;
    }

    pub(super) async fn write(&mut self, chunks: &[Bytes]) {
        let numbered = (self.chunks..).zip(chunks.iter().cloned());
        let calls = numbered.map(|(number, chunk)| self.encode(ImportCall::Write { number, chunk })).collect();
        self.chunks += chunks.len() as u64;

        self.take_step(vec![calls; self.receivers.len()], self.cluster.context.request_timeout()).await;
    }

    pub(super) async fn finish(&mut self) {
        let calls = vec![self.encode(ImportCall::Finish { chunks: self.chunks })];
        self.take_step(vec![calls; self.receivers.len()], Duration::MAX).await;
    }

    fn encode(&self, call: ImportCall) -> Bytes {
        encode(&Message::Import(self.id, call))
    }

    /// Makes the calls of each receiver. A majority leaves the other members behind if their nodes do not work, or if
    /// they need `lag_max` longer.
    async fn take_step(&mut self, calls: Vec<Vec<Bytes>>, lag_max: Duration) {
        let ClusterClient { context, network, .. } = self.cluster;
        let mut pending = std::mem::take(&mut self.receivers);
        let mut replied_at = context.now();

        let send = |(member, calls): (Member, _)| async move { (member, call_all(network, member.node, calls).await) };
        let mut replies: FuturesUnordered<_> = pending.iter().copied().zip(calls).map(send).collect();

        while !pending.is_empty() {
            let tick = async {
                context.sleep(context.call_timeout()).await;
                None
            };

            if let Some((member, reply)) = replies.next().or(tick).await {
                replied_at = context.now();
                pending.retain(|other| *other != member);
                self.handle_reply(member, reply);
            } else if self.has_majority() && (self.are_troubled(&pending) || context.now() - replied_at > lag_max) {
                return;
            }
        }
    }

    fn handle_reply(&mut self, member: Member, reply: ImportReply) {
        let node = member.node;

        match reply {
            ImportReply::Accepted => return self.receivers.push(member),
            ImportReply::Installed => return self.confirmed.push(member.replica),
            ImportReply::Failed(error) => self.last_failure = format!("node {node} has failed: {error}"),
            ImportReply::Absent | ImportReply::Pending => self.last_failure = format!("node {node} is not ready"),
        }
        tracing::warn!(group = %self.record.group(), "cannot restore a replica, because {}", self.last_failure);
    }

    fn has_majority(&self) -> bool {
        let mut replicas = self.confirmed.clone();
        replicas.extend(self.receivers.iter().map(|member| member.replica));
        self.record.has_majority_in(&replicas)
    }

    fn are_troubled(&self, members: &[Member]) -> bool {
        let view = self.cluster.catalog.view();
        members.iter().all(|member| view.is_troubled(member.node))
    }
}

/// Makes concurrent calls, and returns the first reply that is not `Accepted`.
async fn call_all(network: &Network, node: NodeId, calls: Vec<Bytes>) -> ImportReply {
    let mut replies = stream::iter(calls).map(|data| call(network, node, data)).buffered(WINDOW_CHUNKS as usize);

    while let Some(reply) = replies.next().await {
        if reply != ImportReply::Accepted {
            return reply;
        }
    }
    ImportReply::Accepted
}

/// Repeats a call for as long as its receiver works on it.
async fn call(network: &Network, node: NodeId, data: Bytes) -> ImportReply {
    let context = network.context();
    let patience = context.poll_interval() * RETRY_POLLS;
    let mut backoff = context.backoff(patience);

    loop {
        let result = network.call(context.request_timeout(), node, data.clone()).await;
        let failure = match result.map_err(std::io::Error::other).and_then(|reply| decode(&reply)) {
            Ok(ImportReply::Pending) => {
                backoff = context.backoff(patience);
                continue;
            }
            Ok(ImportReply::Absent) => ImportReply::Absent,
            Ok(reply) => return reply,
            Err(error) => ImportReply::Failed(error.to_string()),
        };

        if !backoff.pause_at_least(context.poll_interval() / 4).await {
            return failure;
        }
    }
}
