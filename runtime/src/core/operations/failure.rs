//! Stops a replica whose state machine has failed, or that the application closes.

use crate::core::context::Context;
use crate::core::group::FailingEntry;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Row;
use crate::core::liveness::replicas::Replicas;
use crate::core::machine::{FailureKind, MachineFailed};
use crate::core::transport::outbox::Outbox;
use crate::request::Unknown;
use raftyard_raft::{LogIndex, ReplicaId};

/// The reason of a replica that the application has closed.
pub(in crate::core) const CLOSED_BY_APPLICATION: &str =
    "the replica was closed with close_group; restart the group to reopen it";

/// Stops a replica whose state machine failed, and returns whether it was running. The other components of the core drop
/// their state for it in [`Core::clean_up_failed`](crate::core::Core::clean_up_failed).
pub(in crate::core) fn fail_replica(
    cx: &mut Context,
    replicas: &mut Replicas,
    links: &mut Outbox<'_>,
    row: Row,
    failed: MachineFailed,
) -> bool {
    let hosted = &mut replicas[row];
    if !hosted.runs() {
        return false;
    }
    let (group, index) = (hosted.raft.group(), failed.at.unwrap_or(hosted.raft.applied()));
    let before = replicas.failing.get(&group).filter(|entry| entry.index == index);
    let times = before.map_or(0, |entry| entry.times) + 1;
    replicas.failing.insert(group, FailingEntry { index, times, witnesses: 0 });

    if failed.kind == FailureKind::Closing {
        tracing::info!(%group, %index, reason = failed.reason, "the group stopped on this node, because its engine is closing");
    } else {
        tracing::error!(%group, %index, times, reason = failed.reason, "the group failed on this node");
    }

    replicas[row].notify_fatal(&failed.reason, &cx.jobs);
    stop_and_resign(cx, replicas, links, row, failed.reason);
    true
}

/// Stops a running replica at the request of the application or its store. Its status is that of a failed replica.
pub(in crate::core) fn close_replica(
    cx: &mut Context,
    replicas: &mut Replicas,
    links: &mut Outbox<'_>,
    row: Row,
    reason: &str,
) {
    let group = replicas[row].raft.group();
    replicas.failing.insert(group, FailingEntry { index: LogIndex(0), times: 1, witnesses: 0 });
    stop_and_resign(cx, replicas, links, row, reason.to_owned());
}

fn stop_and_resign(cx: &mut Context, replicas: &mut Replicas, links: &mut Outbox<'_>, row: Row, reason: String) {
    replicas.stop(cx, links, row, ReplicaState::Failed(Box::new(reason)), Unknown::GroupFailed);
    // Transfer leadership immediately to the most up-to-date voter. If that fails, the others elect a leader after an
    // election timeout.
    let lagging: Vec<ReplicaId> = replicas.lagging.replicas(row).collect();
    let (identity, raft) = (replicas[row].identity(), &mut replicas[row].raft);
    if let Some(outgoing) = raft.resign_preferring(cx.now, |replica| !lagging.contains(&replica)) {
        links.send(outgoing.node, identity, &outgoing.message);
    }
    replicas.failed.push(row);
}
