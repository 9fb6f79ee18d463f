//! Gives an empty node without a catalog its replica of the first partition.
//!
//! As in `Node::create_or_join_group`, a majority is not enough, because the member that does not reply may be the one
//! that has the partition. That member never replies to a node that it has known with another log directory.

use super::command_rules::Replies;
use crate::erased::concurrent::join_all;
use crate::local::{LocalGroups, Storage, Transaction};
use crate::partition::{INITIAL_POSITION, Record};
use crate::router::Network;
use raftyard_node::service::Presence;
use raftyard_node::{Node, NodeId};

/// The number of poll intervals after which a waiting node logs the reason, and asks less often.
const WARN_AFTER: u32 = 20;

/// What the other members have reported about the first partition.
enum Finding {
    /// No member has ever had it.
    New,
    /// A member has it with its first members, which include this node.
    Unchanged,
    /// Its members have changed, and still include this node's replica.
    Changed,
    /// It exists without this node's replica.
    Foreign,
    /// This node has not replied, or has had the partition.
    Undecided(NodeId),
}

/// Runs until the node has any partition, or until it is certain that it must not create `first`.
pub(super) async fn create_or_join(
    node: &Node,
    network: &Network,
    local: &LocalGroups,
    storage: &Storage,
    first: Record,
) {
    let context = network.context();
    let group = first.group();
    let mut backoff = context.backoff(context.poll_interval() * WARN_AFTER);
    let mut reported = None;

    while local.table().values().next().is_none() && !local.activities().is_known(group) {
        let Err(problem) = attempt(node, network, storage, &first).await else {
            return local.activities().wake(group);
        };

        if !backoff.pause().await {
            if reported.as_ref() != Some(&problem) {
                tracing::warn!(%group, "cannot create the first partition yet: {problem}");
                reported = Some(problem);
            }
            context.sleep(context.poll_interval()).await;
        }
    }
}

/// Stores the first partition, unless the store has been used meanwhile.
pub(crate) fn store_first_partition(transaction: &mut Transaction<'_>, first: Record, has_checked_commands: bool) {
    if transaction.is_store_new() {
        if has_checked_commands {
            transaction.check_commands(first.group(), &first.descriptor.range);
        }
        transaction.create(first);
    }
}

/// The error explains why the attempt must be repeated.
async fn attempt(node: &Node, network: &Network, storage: &Storage, first: &Record) -> Result<(), String> {
    let group = first.group();

    let has_checked_commands = match survey(node, first).await {
        Finding::New => {
            // The survey has asked only the logs.
            let replies = Replies::collect(network, first, None).await;
            if let Some(member) = replies.node_with_partitions() {
                return Err(format!("the store of node {member} has partitions; restore the log of that node"));
            }
            replies.silent_node().is_none()
        }
        Finding::Unchanged => Replies::collect(network, first, None).await.is_checked(),
        Finding::Changed => {
            let own = first.members.configuration.member_on(node.id()).expect("this node is a first member");
            return node.join_group(group, own.replica).await.map_err(|error| error.to_string());
        }
        Finding::Foreign => {
            tracing::warn!(%group, "the first partition exists with other members; add this node, and call join_group");
            return Ok(());
        }
        Finding::Undecided(member) => {
            return Err(format!(
                "node {member} has not confirmed that it has never had the partition; start all first members, or give \
                 this node a new id and add it as a member if it has lost its disk"
            ));
        }
    };

    let first = first.clone();
    let create = move |transaction: &mut Transaction<'_>| {
        store_first_partition(transaction, first, has_checked_commands);
        Ok(())
    };
    storage.unblock(move |store| store.write_durably(create)).await.map_err(|error| error.to_string())
}

async fn survey(node: &Node, first: &Record) -> Finding {
    let members = &first.members.configuration;
    let others = first.members.nodes().into_iter().filter(|other| *other != node.id());
    let reports = join_all(others.map(async |other| (other, node.presence_on(other, first.group()).await))).await;

    let known = reports.iter().filter_map(|(_, report)| match report {
        Ok(Presence::Hosted(known)) if !known.configuration.is_empty() => Some(known),
        _ => None,
    });
    let Some(newest) = known.max_by_key(|known| known.index) else {
        let doubtful = reports.iter().find(|(_, report)| !matches!(report, Ok(Presence::Never)));
        return doubtful.map_or(Finding::New, |(other, _)| Finding::Undecided(*other));
    };

    if newest.configuration.member_on(node.id()) != members.member_on(node.id()) {
        Finding::Foreign
    } else if newest.index > INITIAL_POSITION.index {
        Finding::Changed
    } else if newest.configuration.members() == members.members() {
        Finding::Unchanged
    } else {
        Finding::Foreign
    }
}
