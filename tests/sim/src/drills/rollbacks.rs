//! State machines whose own storage is rolled back to before the start of their log.

use super::drill::TIMEOUT;
use super::{Drill, GROUP, NODES, Scenario, ensure, others};
use crate::shape::Shape;
use raftyard_runtime::health::GroupProblem;
use raftyard_runtime::request::{Request, RestartError};
use raftyard_testkit::Rng;

/// `restart` must repair a minority from the other members. It must not discard the logs of a majority: either the group serves
/// afterwards, or the call fails and the group recovers once the right files are back.
pub(super) const RESTART: Scenario = Scenario { name: "rolled back state machines", prepare, run: restart };

fn prepare(shape: &mut Shape, _: &mut Rng) {
    shape.machines.durable = true;
    shape.retained = Some((1 << 20, 1));
}

fn restart(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;
    let old_end = drill.replica(0, GROUP).ok_or("the replica is gone")?.last().index;
    let old = NODES.map(|node| drill.world.nodes[node].machines.copy());
    drill.retry("the logs start after the copies", TIMEOUT, |drill| {
        drill.write(GROUP, 1)?;
        drill.settle(GROUP, &NODES)?;
        Ok(drill.world.replicas(GROUP).all(|(_, raft)| raft.base().position.index.0 > old_end.0 + 6).then_some(()))
    })?;

    // A replica that discards its log breaks the checks that its log and its commit index never shrink.
    drill.allow_forks(GROUP);
    let intact = drill.rng.index(3);
    let victims = &others(intact)[..1 + drill.rng.index(2)];
    let mut good = Vec::new();
    for &node in victims {
        drill.kill(node);
        good.push(std::mem::replace(&mut drill.world.nodes[node].machines, old[node].clone()));
        drill.world.nodes[node].corrupted = true;
    }
    for &node in victims {
        drill.revive(node)?;
        drill.expect_problem(&[node], GroupProblem::Failed, TIMEOUT)?;
    }
    for (&node, good) in victims.iter().zip(good) {
        match drill.call(node, |reply| Request::Restart { group: GROUP, reply })? {
            Some(Ok(())) => drill.world.coverage.record("rolled back replica repaired"),
            Some(Err(RestartError::NotOpened)) => {
                let is_needed = victims.len() > 1;
                ensure(is_needed, || "restart() fails although the other replicas are a majority".to_owned())?;
                drill.world.coverage.record("restart kept a needed log");
                drill.kill(node);
                drill.world.nodes[node].machines = good;
                drill.revive(node)?;
            }
            other => return Err(format!("restart() returned {other:?}")),
        }
    }
    drill.write(GROUP, 1)?;
    drill.check_converged(GROUP, &NODES)
}
