//! Stops a replica whose state machine has failed.

use crate::core::context::Context;
use crate::core::group::FailingEntry;
use crate::core::group::replica::Replica;
use crate::core::group::state::ReplicaState;
use crate::core::ids::Slot;
use crate::core::liveness::replicas::Replicas;
use crate::core::machine::MachineFailed;
use crate::core::transport::handles::MessageSender;
use crate::request::Unknown;
use raftyard_raft::ReplicaId;

/// Stops a replica whose state machine failed, and returns whether it was running. The other components of the core drop
/// their state for it in [`Core::clean_up_failed`](crate::core::Core::clean_up_failed).
pub(in crate::core) fn fail_replica(
    cx: &mut Context,
    replicas: &mut Replicas,
    links: &mut MessageSender<'_>,
    slot: Slot,
    failed: MachineFailed,
) -> bool {
    let hosted = &mut replicas[slot];
    if !hosted.runs() {
        return false;
    }
    let (group, index) = (hosted.raft.group(), failed.at.unwrap_or(hosted.raft.applied()));
    let before = replicas.failing.get(&group).filter(|entry| entry.index == index);
    let times = before.map_or(0, |entry| entry.times) + 1;
    replicas.failing.insert(group, FailingEntry { index, times, witnesses: 0 });
    tracing::error!(%group, %index, times, reason = failed.reason, "the group failed on this node");
    replicas[slot].notify_fatal(&failed.reason, &cx.jobs);
    replicas.stop(cx, links, slot, ReplicaState::Failed(failed.reason), Unknown::GroupFailed);
    // Transfer leadership immediately to the most up-to-date voter. If that fails, the others elect a leader after an
    // election timeout.
    let lagging: Vec<ReplicaId> = replicas.lagging.replicas(slot).collect();
    let Replica { raft, identity, .. } = &mut replicas[slot];
    if let Some(outgoing) = raft.resign_preferring(cx.now, |replica| !lagging.contains(&replica)) {
        links.send(outgoing.node, *identity, &outgoing.message);
    }
    replicas.failed.push(slot);
    true
}
