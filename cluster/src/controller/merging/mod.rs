//! Drives a merge from the target's leader. The target's log decides the outcome, so a new leader simply starts over.

mod requested;

#[cfg(test)]
pub(crate) use requested::merge_outcome;
pub(crate) use requested::request_merge;

use super::messages::{Confirmation, Message};
use super::work::Work;
use crate::codec::{decode, encode};
use crate::erased::concurrent::join_all;
use crate::local::{BlockingStore, LocalGroups, Storage};
use crate::partition::{Attempt, Command, Phase};
use crate::router::GroupClient;
use raftyard_node::{GroupId, NodeId};
use std::time::Duration;

/// Freezes the source and commits the merge. Aborts it if a replica does not respond in time.
pub(super) async fn complete_merge(groups: &GroupClient, local: &LocalGroups, attempt: Attempt) -> Work {
    let timeout = groups.context().config().merge_timeout;
    let Some(target) = local.hosted(attempt.target) else { return Work::Done };
    let nodes: Vec<NodeId> = target.record.members.nodes().into_iter().collect();
    let prepared = Message::Confirm(attempt, Confirmation::Prepared);
    let frozen = Message::Confirm(attempt, Confirmation::Frozen);

    // The first two rounds find a slow replica, and do most of the work of its fsync, while the source still serves.
    let mut is_ready = confirm_all(groups, &nodes, &prepared, attempt.target).await;
    is_ready = is_ready && confirm_all(groups, &nodes, &Message::Sync, attempt.target).await;
    is_ready = is_ready && groups.step(attempt.source, &Command::Freeze(attempt), timeout).await.is_ok();
    is_ready = is_ready && confirm_all(groups, &nodes, &frozen, attempt.source).await;

    let command = if is_ready { Command::CommitMerge(attempt) } else { Command::AbortMerge(attempt) };
    let result = groups.step(attempt.target, &command, timeout).await;
    let Attempt { target, source, .. } = attempt;
    tracing::info!(%target, %source, commits = is_ready, is_done = result.is_ok(), "ending a merge");
    Work::Pending
}

/// Unfreezes the source of an aborted merge. The target starts nothing else until the source has acknowledged this.
pub(super) async fn release_source(groups: &GroupClient, attempt: Attempt) {
    let timeout = groups.context().config().merge_timeout;
    if groups.step(attempt.source, &Command::Unfreeze(attempt), timeout).await.is_ok() {
        let _ = groups.step(attempt.target, &Command::EndMerge(attempt), timeout).await;
    }
}

/// Repeats a call until every node has replied with `true`. A node may first have to apply the latest entry of `group`.
async fn confirm_all(groups: &GroupClient, nodes: &[NodeId], message: &Message, group: GroupId) -> bool {
    let confirm = async |node: &NodeId| {
        let message = encode(message);
        let mut backoff = groups.context().backoff(groups.context().config().merge_timeout);

        loop {
            let reply =
                groups.network().call(backoff.remaining().max(Duration::from_millis(1)), *node, message.clone()).await;
            if reply.is_ok_and(|reply| decode(&reply).unwrap_or(false)) && groups.network().is_confirmed(*node) {
                return true;
            }

            // Followers learn of a commit with their leader's next message, and a linearizable read sends one now.
            let _ = groups.describe(group, backoff.remaining()).await;
            if !backoff.pause().await {
                return false;
            }
        }
    };

    join_all(nodes.iter().map(confirm)).await.into_iter().all(|is_confirmed| is_confirmed)
}

/// Whether this node has reached a stage of a merge. After it has confirmed `Frozen`, it keeps the source's data for as
/// long as its replica of the target may commit the merge, even across a power failure.
pub(super) async fn confirm(
    local: &LocalGroups,
    storage: &Storage,
    attempt: Attempt,
    confirmation: Confirmation,
) -> bool {
    let phase = |group| local.hosted(group).filter(|hosted| !hosted.is_detached).map(|hosted| hosted.record.phase);

    match confirmation {
        Confirmation::Prepared => {
            phase(attempt.target) == Some(Phase::Merging(attempt)) && phase(attempt.source).is_some()
        }
        Confirmation::Frozen => {
            let is_pinned = move |store: &BlockingStore| store.sync_frozen_source(attempt);
            phase(attempt.source) == Some(Phase::Frozen(attempt)) && storage.unblock(is_pinned).await.unwrap_or(false)
        }
    }
}
