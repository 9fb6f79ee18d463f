//! Removal of a replica, and deletion of its state machine's data.

use super::drill::{TIMEOUT, member};
use super::{Drill, GROUP, NODES, Scenario, ensure, others};
use raftyard_raft::{MemberChange, ReplicaId};
use raftyard_runtime::health::GroupProblem;
use raftyard_runtime::request::{ControlError, Request, Unavailable};
use std::time::Duration;

/// A node loses power while it removes a replica. Once the removal is repeated, no data may be left, and the node must be able
/// to join the group again.
pub(super) const INTERRUPTED: Scenario =
    Scenario { name: "interrupted removal", prepare: |shape, _| shape.machines.durable = true, run: interrupted };

/// A replica is removed from the members, possibly while its node is cut off or down. It must learn of the removal, report it
/// in health, reject reads at once, and accept `remove_group`.
pub(super) const NOTIFIED: Scenario = Scenario { name: "removed replica", prepare: |_, _| {}, run: notified };

fn notified(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;
    let node = drill.rng.index(3);
    let replica = ReplicaId(node as u64 + 1);
    match drill.rng.below(3) {
        0 => drill.isolate(node),
        1 => drill.kill(node),
        _ => {}
    }
    drill.change(GROUP, MemberChange::Remove(replica), |members| members.node_of(replica).is_none())?;
    drill.write(GROUP, 2)?;
    drill.world.heal_network();
    drill.revive(node)?;
    drill.expect_problem(&[node], GroupProblem::Removed, TIMEOUT)?;

    let asked_at = drill.world.now;
    let is_rejected = drill.read(node, GROUP)?.is_none() && drill.world.now.since(asked_at) < Duration::from_millis(50);
    ensure(is_rejected, || "a removed replica does not reject a read immediately".to_owned())?;
    drill.world.expect_removal(node, GROUP);
    let removed = drill.call(node, |reply| Request::RemoveGroup { group: GROUP, anyway: false, reply })?;
    ensure(removed == Some(Ok(())), || format!("remove_group of a removed replica returned {removed:?}"))?;
    drill.world.check_destroyed(node, GROUP)?;
    drill.world.coverage.record("health: replica removed");
    drill.check_converged(GROUP, &others(node))?;
    drill.expect_healthy(&NODES)
}

fn interrupted(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;
    let node = drill.rng.index(3);
    let replica = ReplicaId(node as u64 + 1);
    drill.change(GROUP, MemberChange::Remove(replica), |members| members.node_of(replica).is_none())?;

    // The replica may come back from the crash without its data, which the checks of a restart would report.
    drill.world.checks.failed(node, GROUP);
    drill.world.expect_removal(node, GROUP);
    let remove = |reply| Request::RemoveGroup { group: GROUP, anyway: true, reply };
    let first = drill.send(node, remove);
    let delay = drill.rng.micros(50, 1_500);
    drill.advance(delay)?;
    let confirmed = matches!(first.try_recv(), Ok(Ok(())));
    drill.world.crash(node, true);
    drill.revive(node)?;

    drill.world.expect_removal(node, GROUP);
    match drill.retry("the removal is repeated", TIMEOUT, |drill| drill.call(node, remove))? {
        Err(ControlError::Unavailable(Unavailable::NoSuchGroup)) => {}
        Ok(()) if !confirmed => drill.world.coverage.record("removal interrupted"),
        other => return Err(format!("the first removal was confirmed: {confirmed}; the second returned {other:?}")),
    }
    let has_data = drill.world.nodes[node].machines.lock().has_data(GROUP);
    ensure(!has_data, || "the replica is removed, but its state machine's data is still there".to_owned())?;
    drill.world.checks.removed(node, GROUP, replica);

    drill.check_converged(GROUP, &others(node))?;
    drill.replace(GROUP, replica, member(node, 4))?;
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &NODES)
}
