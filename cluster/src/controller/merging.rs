//! Drives a merge from the target's leader. The target's log decides the outcome, so a new leader simply starts over.

use super::messages::{Confirmation, Message};
use super::work::Work;
use crate::codec::{decode, encode};
use crate::local::Local;
use crate::partition::{Attempt, Command, Phase};
use crate::router::Router;
use futures_util::future::join_all;
use raftyard_node::store::Store;
use raftyard_node::{GroupId, NodeId};
use std::time::Duration;

/// Freezes the source and commits the merge. Aborts it if a replica does not respond in time.
pub(super) async fn complete_merge(router: &Router, attempt: Attempt) -> Work {
    let timeout = router.config().merge_timeout;
    let Some(target) = router.local().hosted(attempt.target) else { return Work::Done };
    let nodes: Vec<NodeId> = target.record.members.nodes().into_iter().collect();
    let prepared = Message::Confirm(attempt, Confirmation::Prepared);
    let frozen = Message::Confirm(attempt, Confirmation::Frozen);

    // The first two rounds find a slow replica, and do most of the work of its fsync, while the source still serves.
    let mut is_ready = confirm_all(router, &nodes, &prepared, attempt.target).await;
    is_ready = is_ready && confirm_all(router, &nodes, &Message::Sync, attempt.target).await;
    is_ready = is_ready && router.step(attempt.source, &Command::Freeze(attempt), timeout).await.is_ok();
    is_ready = is_ready && confirm_all(router, &nodes, &frozen, attempt.source).await;

    let command = if is_ready { Command::CommitMerge(attempt) } else { Command::AbortMerge(attempt) };
    let result = router.step(attempt.target, &command, timeout).await;
    let Attempt { target, source, .. } = attempt;
    tracing::info!(%target, %source, commits = is_ready, is_done = result.is_ok(), "ending a merge");
    Work::Pending
}

/// Unfreezes the source of an aborted merge. The target starts nothing else until the source has acknowledged this.
pub(super) async fn release_source(router: &Router, attempt: Attempt) {
    let timeout = router.config().merge_timeout;
    if router.step(attempt.source, &Command::Unfreeze(attempt), timeout).await.is_ok() {
        let _ = router.step(attempt.target, &Command::EndMerge(attempt), timeout).await;
    }
}

/// Repeats a call until every node has replied with `true`. A node may first have to apply the latest entry of `group`.
async fn confirm_all(router: &Router, nodes: &[NodeId], message: &Message, group: GroupId) -> bool {
    let confirm = async |node: &NodeId| {
        let message = encode(message);
        let mut backoff = router.backoff(router.config().merge_timeout);

        loop {
            let reply = router.call(backoff.remaining().max(Duration::from_millis(1)), *node, message.clone()).await;
            if reply.is_ok_and(|reply| decode(&reply).unwrap_or(false)) && router.is_confirmed(*node) {
                return true;
            }

            // Followers learn of a commit with their leader's next message, and a linearizable read sends one now.
            let _ = router.describe(group, backoff.remaining()).await;
            if !backoff.pause().await {
                return false;
            }
        }
    };

    join_all(nodes.iter().map(confirm)).await.into_iter().all(|is_confirmed| is_confirmed)
}

/// Whether this node has reached a stage of a merge. After it has confirmed `Frozen`, it keeps the source's data for as
/// long as its replica of the target may commit the merge, even across a power failure.
pub(super) async fn confirm(router: &Router, attempt: Attempt, confirmation: Confirmation) -> bool {
    let local = router.local();
    let phase = |group| local.hosted(group).filter(|hosted| !hosted.is_detached).map(|hosted| hosted.record.phase);

    match confirmation {
        Confirmation::Prepared => {
            phase(attempt.target) == Some(Phase::Merging(attempt)) && phase(attempt.source).is_some()
        }
        Confirmation::Frozen => {
            // The transaction waits for a deletion that has checked the pin before it existed.
            let is_pinned = move |local: &Local| {
                let is_frozen =
                    || local.hosted(attempt.source).is_some_and(|source| source.record.phase == Phase::Frozen(attempt));
                let is_pinned = local
                    .write_group(attempt.source, |_| Ok(is_frozen() && local.table().is_pinned(attempt.source)))?;
                if is_pinned { local.sync().map(|()| true) } else { Ok(false) }
            };

            phase(attempt.source) == Some(Phase::Frozen(attempt)) && router.unblock(is_pinned).await.unwrap_or(false)
        }
    }
}
