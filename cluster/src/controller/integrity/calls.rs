//! The calls with which nodes learn about each other's replicas.

use super::Auditor;
use super::observations::Observations;
use crate::codec::{Tagged, decode, encode};
use crate::controller::messages::{Condition, IntegrityCall, ListFields, Message, take_message};
use crate::erased::OrderedMap;
use crate::erased::concurrent::join_all;
use crate::local::{BlockingStore, Digest};
use crate::partition::{Query, Record};
use crate::quarantine::{Mark, QuarantinedReplica};
use crate::router::Network;
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use raftyard_node::errors::{Cause, Unavailable};
use raftyard_node::status::{GroupStatus, RoleName};
use raftyard_node::{GroupId, Member, NodeId};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Some quarantined replicas, in the order of their groups and nodes. An empty page is the last one.
type Page = Vec<(GroupId, QuarantinedReplica)>;

/// What one node knows against any replicas.
#[derive(Default)]
pub(in crate::controller) struct Doubts {
    /// Its quarantined replicas, and those of the partitions that it leads.
    pub(in crate::controller) quarantined: Page,
    pub(in crate::controller) observations: Observations,
}

pub(super) async fn ask<T: DeserializeOwned>(
    network: &Network,
    node: NodeId,
    request: IntegrityCall,
    timeout: Duration,
) -> Option<T> {
    decode(&call(network, node, request, timeout).await?).ok()
}

/// Makes a call, and repeats it only while a node is overloaded.
async fn call(network: &Network, node: NodeId, request: IntegrityCall, timeout: Duration) -> Option<Bytes> {
    let message = encode(&Message::Integrity(request));
    let mut backoff = network.context().backoff(timeout);

    loop {
        match network.call(timeout, node, message.clone()).await {
            Ok(reply) => return Some(reply),
            Err(error) if error.root_cause() == Cause::Overloaded && backoff.pause().await => {}
            Err(_) => return None,
        }
    }
}

/// Returns a member's condition, if that member replies and has the partition's data.
pub(super) async fn inspect(network: &Network, group: GroupId, member: Member, timeout: Duration) -> Option<Condition> {
    let condition: Option<Condition> = ask(network, member.node, IntegrityCall::Inspect(group), timeout).await?;
    condition.filter(|condition| condition.replica == member.replica)
}

/// Returns `None` if a call fails.
pub(in crate::controller) async fn list_doubts(network: &Network, node: NodeId, bytes_max: usize) -> Option<Doubts> {
    let mut doubts = Doubts::default();

    loop {
        let after = doubts.quarantined.last().map(|(group, replica)| (*group, replica.node));
        let reply =
            call(network, node, IntegrityCall::List { after, bytes_max }, network.context().call_timeout()).await?;

        let (page, Tagged(ListFields { observations })): (Page, _) = decode(&reply).ok()?;
        doubts.observations.extend(observations);
        if page.is_empty() {
            return Some(doubts);
        }
        doubts.quarantined.extend(page);
    }
}

impl Auditor {
    pub(in crate::controller) async fn serve(&self, sender: NodeId, call: IntegrityCall) -> Bytes {
        match call {
            IntegrityCall::Inspect(group) => {
                let status = self.status_of(group).await;
                encode(&status.and_then(|status| self.condition(&status)))
            }
            IntegrityCall::Report(group, condition) => {
                let leads = self.local.activities().get(group).leads;

                // A repeated report needs a visit too, because the sender may have been unavailable at the last visit.
                if leads {
                    self.with_case(group, |case| case.note(sender, &condition));
                    self.local.activities().wake(group);
                }
                encode(&())
            }
            IntegrityCall::Hash { capture, is_probe } => {
                let digest = self.storage.unblock_paced(move |store| Ok(store.hash_capture(capture, is_probe))).await;
                encode(&digest.unwrap_or(Some(Digest::Missing)))
            }
            IntegrityCall::Keep(capture) => {
                self.storage.captures().renew(capture);
                encode(&())
            }
            IntegrityCall::Close(capture) => {
                let close = move |store: &BlockingStore| {
                    store.captures().close(capture);
                    Ok(())
                };
                let _ = self.storage.unblock(close).await;
                encode(&())
            }
            IntegrityCall::List { after, bytes_max } => {
                let page = self.list(after, bytes_max);
                let observations = if after.is_none() { self.observations(bytes_max) } else { Vec::new() };
                encode(&(page, Tagged(ListFields { observations })))
            }
            IntegrityCall::Unblock(partition, node) => {
                encode(&self.unblock_as_leader(&partition, node).await.is_some())
            }
            IntegrityCall::EndQuarantine(range) => {
                self.integrity.end_quarantine(&range);
                encode(&())
            }
        }
    }

    /// Returns the marks of the voters that reply, and that can apply the partition's latest entries.
    pub(in crate::controller) async fn marks_of_voters(&self, partition: &Record) -> OrderedMap<NodeId, Mark> {
        let read = async |voter: Member| {
            self.groups.query_replica(partition.group(), voter.node, encode(&Query::Describe)).await?;
            let condition = inspect(&self.network, partition.group(), voter, self.context.request_timeout()).await?;
            Some((voter.node, condition.mark))
        };

        join_all(partition.members.configuration.voters().map(read)).await.into_iter().flatten().collect()
    }

    /// Whether the current partitions of an obsolete replica's keys each have a sound copy on a running node. Otherwise
    /// a recovery may need this replica, however old its data is.
    pub(in crate::controller) async fn has_other_copies(&self, group: GroupId) -> bool {
        let local = &self.local;
        let Some(hosted) = local.hosted(group).filter(|_| local.is_established()) else { return true };
        let range = &hosted.record.descriptor.range;

        let mut next = Some(range.start.clone());
        while let Some(key) = next.filter(|key| range.contains(key)) {
            let Some(owner) = local.routes().descriptor_of(&key).cloned() else { return false };
            if !self.has_sound_copy(owner.group, group).await {
                return false;
            }
            next = owner.range.end;
        }
        true
    }

    /// This node's replica of `obsolete` does not count.
    async fn has_sound_copy(&self, group: GroupId, obsolete: GroupId) -> bool {
        let voters = self.local.routes().locate_group(group).map(|to| to.nodes).unwrap_or_default();
        let others = voters.iter().filter(|node| (group, **node) != (obsolete, self.context.node_id()));

        let inspect =
            |node: &NodeId| ask(&self.network, *node, IntegrityCall::Inspect(group), self.context.call_timeout());
        let mut replies: FuturesUnordered<_> = others.map(inspect).collect();
        while let Some(reply) = replies.next().await {
            if reply.flatten().is_some_and(|condition: Condition| !condition.mark.is_faulty()) {
                return true;
            }
        }
        false
    }

    /// Returns the status of a local replica. A full mailbox must not make the replica look absent.
    pub(super) async fn status_of(&self, group: GroupId) -> Option<GroupStatus> {
        let mut backoff = self.context.backoff(self.context.call_timeout());

        loop {
            match self.node.group(group).status().await {
                Err(Unavailable::Overloaded(_)) if backoff.pause().await => {}
                result => return result.ok(),
            }
        }
    }

    pub(super) fn condition(&self, status: &GroupStatus) -> Option<Condition> {
        let hosted = self.local.hosted(status.group)?;
        let mark = self.integrity.mark_of(&hosted.record);
        let state = self.state();

        Some(Condition {
            replica: status.replica,
            mark,
            applied: hosted.position.index,
            is_running: status.role != RoleName::Failed,
            is_draining: state.is_draining,
            failed_copies: state.failed_copies.get(&status.group).copied().unwrap_or(0),
        })
    }

    fn list(&self, after: Option<(GroupId, NodeId)>, bytes_max: usize) -> Page {
        let mut known = OrderedMap::new();

        for (group, case) in &self.state().cases {
            let peers = case.quarantined().filter(|replica| replica.node != self.local.node_id());
            known.extend(peers.map(|replica| ((*group, replica.node), replica)));
        }
        for (partition, own) in self.integrity.quarantined_partitions() {
            known.insert((partition.group, self.local.node_id()), own);
        }

        let mut rows = known.into_iter().filter(|(key, _)| Some(*key) > after);
        take_message(bytes_max, || rows.next().map(|((group, _), replica)| (group, replica)))
    }
}
