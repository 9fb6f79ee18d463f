//! Finds out whether all members of a partition support checked commands, on a node without a catalog.
//!
//! Release 0.1.5 drops the call, so a member that does not reply may run that release.

use super::messages::{Message, RulesCall, RulesReply};
use crate::codec::{Tagged, decode, encode};
use crate::erased::concurrent::join_all;
use crate::local::{LocalGroups, Storage};
use crate::partition::{Query, Record, Reply};
use crate::range::KeyRange;
use crate::router::{GroupClient, Network, Payload};
use bytes::Bytes;
use futures_util::future::join;
use raftyard_node::{GroupId, NodeId, ReadMode};
use std::sync::Arc;

/// Maximum number of partitions about which a node decides at a time for waiting commands.
const DECISIONS_MAX: usize = 16;
/// The number of poll intervals between two checks of the local partitions whose commands are not checked.
const CHECK_AGAIN_AFTER: u32 = 8;

/// The replies of a partition's other members.
pub(super) struct Replies(Vec<(NodeId, Option<RulesReply>)>);

impl Replies {
    pub(super) async fn collect(network: &Network, record: &Record, decided: Option<GroupId>) -> Replies {
        let context = network.context();
        let call = encode(&Message::Rules(Tagged(RulesCall { range: record.descriptor.range.clone(), decided })));

        let ask = async |node| {
            let reply = network.call(context.call_timeout(), node, call.clone()).await.ok();
            (node, reply.and_then(|reply| decode(&reply).ok()).map(|Tagged(reply)| reply))
        };
        let others = record.members.nodes().into_iter().filter(|node| *node != context.node_id());
        Replies(join_all(others.map(ask)).await)
    }

    pub(super) fn silent_node(&self) -> Option<NodeId> {
        self.0.iter().find(|(_, reply)| reply.is_none()).map(|(node, _)| *node)
    }

    pub(super) fn node_with_partitions(&self) -> Option<NodeId> {
        self.0.iter().find(|(_, reply)| reply.is_some_and(|reply| reply.has_partitions)).map(|(node, _)| *node)
    }

    /// Whether a member has stored that the commands are checked.
    pub(super) fn is_checked(&self) -> bool {
        self.0.iter().any(|(_, reply)| reply.is_some_and(|reply| reply.is_checked))
    }
}

/// Returns the reply to a call, unless the store fails.
pub(super) async fn serve(local: &LocalGroups, storage: &Storage, call: RulesCall) -> Option<Bytes> {
    if let Some(group) = call.decided {
        store_decision(storage, group, call.range.clone()).await?;
    }

    let is_checked = local.command_rules().checks_all_of(&call.range);
    let has_partitions = local.table().values().next().is_some();
    Some(encode(&Tagged(RulesReply { is_checked, has_partitions })))
}

pub(super) async fn run(groups: &GroupClient, local: &LocalGroups, storage: &Storage) {
    let workers = (0..DECISIONS_MAX).map(|_| decide_for_commands(groups, local, storage));
    join(join_all(workers), check_local_partitions(groups, local, storage)).await;
}

async fn decide_for_commands(groups: &GroupClient, local: &LocalGroups, storage: &Storage) {
    let rules = local.command_rules();

    while let Ok(key) = rules.wanted().recv_async().await {
        if !rules.is_decided(&key) {
            decide(groups, local, storage, &key).await;
        }
    }
}

/// Decides without waiting for a command, because a member may be down by then.
async fn check_local_partitions(groups: &GroupClient, local: &LocalGroups, storage: &Storage) {
    let context = groups.context();
    let rules = local.command_rules();

    loop {
        let is_open = |record: &Arc<Record>| !rules.checks_all_of(&record.descriptor.range);
        let open: Vec<_> = local.table().owners().map(|hosted| Arc::clone(&hosted.record)).filter(is_open).collect();
        rules.retain_unchecked(open.iter().map(|record| &record.descriptor.range));

        // One attempt is enough to learn that a node does not reply.
        let mut silent: Vec<NodeId> = Vec::new();
        for record in open {
            if silent.iter().all(|node| record.members.configuration.member_on(*node).is_none()) {
                silent.extend(decide(groups, local, storage, &record.descriptor.range.start).await);
            }
        }

        context.sleep(context.poll_interval() * CHECK_AGAIN_AFTER).await;
    }
}

/// Decides about the partition that has `key`, if it has a leader. Returns the member that prevents checked commands.
async fn decide(groups: &GroupClient, local: &LocalGroups, storage: &Storage, key: &[u8]) -> Option<NodeId> {
    // This node's record may lack a member that was added recently.
    let record = current_record(groups, key).await?;
    let (group, range) = (record.group(), &record.descriptor.range);

    let replies = Replies::collect(groups.network(), &record, None).await;
    if !replies.is_checked() && !local.command_rules().checks_any_of(range) {
        if let Some(node) = replies.silent_node() {
            local.command_rules().note_unchecked(range);
            return Some(node);
        }

        // From now on, no member may return to release 0.1.5, or send a snapshot to that release.
        Replies::collect(groups.network(), &record, Some(group)).await;
    }

    store_decision(storage, group, range.clone()).await;
    None
}

async fn current_record(groups: &GroupClient, key: &[u8]) -> Option<Arc<Record>> {
    let mut attempts = groups.attempts(groups.context().call_timeout(), true);
    let query = encode(&Query::Describe);

    let reply = attempts.send_to_key(key, &|| Payload::Read(ReadMode::Index, query.clone())).await;
    let Ok(Reply::Record(record)) = reply else { return None };

    groups.routes().learn_record(&record);
    record.is_serving().then_some(record)
}

async fn store_decision(storage: &Storage, group: GroupId, range: KeyRange) -> Option<()> {
    let stored = storage.unblock(move |store| store.check_commands(group, &range)).await;
    stored.inspect_err(|error| tracing::debug!(%group, %error, "cannot store the rules for commands yet")).ok()
}
