//! The configured limits on queues, commands and logs.

use super::drill::Proposal;
use super::{Drill, GROUP, NODES, Scenario, ensure};
use crate::machine::query;
use crate::shape::Shape;
use raftyard_runtime::request::{NotProposed, ProposeError, ReadError, ReadMode, Request, Unavailable};
use raftyard_testkit::Rng;
use std::time::Duration;

/// A leader that is cut off receives more requests than it may queue. It must reject the excess at once.
pub(super) const QUEUES: Scenario = Scenario { name: "queue limits", prepare: prepare_queues, run: queues };

/// Logs must be compacted to their retention limit, even while a member is down.
pub(super) const RETENTION: Scenario = Scenario { name: "log retention", prepare: prepare_retention, run: retention };

/// A leader that is cut off receives more bytes of commands than it may keep in memory.
pub(super) const MEMORY: Scenario = Scenario { name: "memory limit", prepare: prepare_memory, run: memory };

/// The requests of each kind in the flood. Together they fit into the mailbox.
const FLOOD: usize = 24;

fn prepare_queues(shape: &mut Shape, rng: &mut Rng) {
    shape.proposals_max = 2 + rng.index(12);
    shape.reads_max = 1 + rng.index(12);
}

fn queues(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    let leader = drill.settle(GROUP, &NODES)?;
    check_command_size(drill, leader)?;

    drill.isolate(leader);
    let read = |reply| Request::Read { group: GROUP, mode: ReadMode::Index, query: query(0), reply };
    let reads: Vec<_> = (0..FLOOD).map(|_| drill.send(leader, read)).collect();
    let proposals: Vec<Proposal> = (0..FLOOD).map(|_| drill.propose(leader, GROUP, 0)).collect();
    drill.advance(Duration::from_millis(20))?;
    let (proposals_max, reads_max) = (drill.world.shape.proposals_max, drill.world.shape.reads_max);
    let responses: Vec<_> = reads.iter().filter_map(|read| read.try_recv().ok()).collect();
    let waiting = FLOOD - responses.len();
    ensure(waiting <= reads_max, || format!("{waiting} reads wait, but reads_max is {reads_max}"))?;
    if responses.iter().any(|response| matches!(response, Err(ReadError::Unavailable(Unavailable::Overloaded(_))))) {
        drill.world.coverage.record("read limit held");
    }
    let waiting = proposals.iter().filter(|proposal| proposal.is_pending()).count();
    ensure(waiting <= proposals_max, || format!("{waiting} proposals wait, but proposals_max is {proposals_max}"))?;

    drill.world.heal_network();
    for proposal in &proposals {
        if let Some(Err(ProposeError::NotProposed(NotProposed::Overloaded(_)))) = drill.outcome(proposal)? {
            drill.world.coverage.record("proposal limit held");
        }
    }
    drill.write(GROUP, 1)?;
    drill.check_converged(GROUP, &NODES)
}

/// A command of exactly `entry_bytes_max` is not too large, and one with another byte is.
fn check_command_size(drill: &mut Drill, leader: usize) -> Result<(), String> {
    let padding_max = drill.world.shape.options.entry_bytes_max - 16;
    for (padding, is_too_large) in [(padding_max, false), (padding_max + 1, true)] {
        let proposal = drill.propose(leader, GROUP, padding);
        let result = drill.outcome(&proposal)?;
        let is_rejected = matches!(result, Some(Err(ProposeError::NotProposed(NotProposed::TooLarge { .. }))));
        ensure(is_rejected == is_too_large, || format!("a command of {} bytes got {result:?}", padding + 16))?;
    }
    drill.world.coverage.record("command size limit held");
    Ok(())
}

fn prepare_memory(shape: &mut Shape, rng: &mut Rng) {
    shape.log_bytes_max = Some((16 << 10) + rng.below(32 << 10) as usize);
}

fn memory(drill: &mut Drill) -> Result<(), String> {
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    let leader = drill.settle(GROUP, &NODES)?;
    drill.isolate(leader);
    // The command that reaches the limit is still accepted.
    let shape = &drill.world.shape;
    let bytes_max = shape.log_bytes_max.expect("the scenario sets it") + shape.options.entry_bytes_max;
    let mut proposals = Vec::new();
    for _ in 0..FLOOD {
        proposals.push(drill.propose(leader, GROUP, 3_500));
        let bytes = drill.health(leader)?.iter().map(|core| core.load.log_bytes).max().unwrap_or_default();
        ensure(bytes <= bytes_max, || format!("{bytes} bytes of entries are in memory, more than {bytes_max}"))?;
    }
    drill.world.heal_network();
    for proposal in &proposals {
        if let Some(Err(ProposeError::NotProposed(NotProposed::Overloaded(_)))) = drill.outcome(proposal)? {
            drill.world.coverage.record("memory limit held");
        }
    }
    drill.write(GROUP, 1)?;
    drill.check_converged(GROUP, &NODES)
}

fn prepare_retention(shape: &mut Shape, rng: &mut Rng) {
    shape.retained = Some((1 << 20, 2 + rng.below(6)));
    // The log of a state machine in memory may also grow to the size of its snapshot.
    shape.machines.durable = true;
    shape.machines.syncs_late = true;
}

fn retention(drill: &mut Drill) -> Result<(), String> {
    let (_, retained) = drill.world.shape.retained.expect("the scenario sets it");
    drill.create(GROUP, &NODES)?;
    drill.write_under_faults(GROUP)?;
    drill.settle(GROUP, &NODES)?;
    let absent = drill.rng.index(3);
    drill.kill(absent);
    drill.write(GROUP, 3 * retained + 4)?;
    let present = super::others(absent);
    drill.settle(GROUP, &present)?;
    drill.write(GROUP, 2)?;
    drill.wait_until("the logs are compacted to twice retain_entries", |drill| {
        // An engine may still be applying commands, so one sync is not enough.
        present.iter().for_each(|node| drill.world.nodes[*node].machines.lock().sync());
        let mut replicas = drill.world.replicas(GROUP);
        replicas.all(|(_, raft)| raft.applied().0 - raft.base().position.index.0 <= 2 * retained)
    })?;
    drill.world.coverage.record("log retention held");
    drill.revive(absent)?;
    drill.write_under_faults(GROUP)?;
    drill.check_converged(GROUP, &NODES)
}
