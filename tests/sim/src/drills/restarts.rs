//! A rolling restart, with orderly shutdowns.

use super::drill::Proposal;
use super::{Drill, GROUP, NODES, Scenario, ensure};
use crate::callers::shutdowns::Shutdown;
use crate::shape::PROPOSAL_TIMEOUT;
use std::time::Duration;

/// Each node shuts down with writes in flight and must respond to all of them. The group serves at every stage.
pub(super) const ROLLING: Scenario = Scenario { name: "rolling restart", prepare: |_, _| (), run: rolling };

fn rolling(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    let first = drill.rng.index(3);
    for node in NODES.map(|node| (node + first) % NODES.len()) {
        drill.settle(GROUP, &NODES)?;
        shut_down_under_load(drill, node)?;
        drill.kill(node);
        drill.write(GROUP, 6)?;
        drill.revive(node)?;
    }
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &NODES)?;
    drill.expect_healthy(&NODES)?;
    drill.world.coverage.record("rolling restart");
    Ok(())
}

fn shut_down_under_load(drill: &mut Drill, node: usize) -> Result<(), String> {
    let proposals: Vec<Proposal> = (0..3).map(|_| drill.propose(node, GROUP, 0)).collect();
    // The node takes the proposals from its mailbox in this time.
    let delay = drill.rng.micros(2_000, 3_000);
    drill.advance(delay)?;
    let mut shutdown = Shutdown::start(&mut drill.world, node).ok_or("the node is down")?;
    let timeout = PROPOSAL_TIMEOUT + Duration::from_secs(1);
    drill.retry("the node shuts down", timeout, |drill| Ok(shutdown.poll(&mut drill.world)?.then_some(())))?;
    for proposal in &proposals {
        ensure(drill.outcome(proposal)?.is_some(), || "a shutdown left a proposal without a response".to_owned())?;
    }
    Ok(())
}
