//! Runs every membership operation under seeded fault schedules.
//!
//! The decisions are the real ones: placement, admission, the coordinator's checks, the leaders' steps, the epochs of
//! a resharding and the plan of a recovery. Raft, the network, time and the movement of slots are [modelled](group). Each
//! scenario runs once without faults, and then once for each of its ticks and each node, with that node dying at that
//! tick and later starting slowly. The seed chooses the delays, the lost reports and a second victim.
//!
//! Set `RAFTYARD_MEMBERSHIP_SEEDS` to run more than one seed.

mod group;
mod memory;
mod world;

use super::protocol::{Change, Failure};
use super::topology::Id;
use raftyard_testkit::Rng;
use std::collections::{BTreeSet, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use world::World;

/// A run that has not settled after this many ticks is stuck.
const TICKS_MAX: u64 = 500;
/// The ticks for which `cluster recover` waits before it checks the lost nodes again.
const SILENCE_TICKS: u64 = 8;

#[derive(Clone, Debug)]
enum Command {
    /// A change, and the node that it adds.
    Change(Change, Option<Id>),
    Recover,
    /// The operator waits for one tick.
    Pause,
    /// The operator waits until the first slots have moved.
    AwaitSlots,
    /// A node dies. It returns only if the schedule chooses it as a victim.
    Kill(Id),
    /// See [`World::create_orphans`].
    CreateOrphans(Id),
    /// See [`World::delete_members`].
    DeleteMembers(Id),
    /// The slots get keys of unequal sizes, and the nodes get these limits, in megabytes.
    Fill(&'static [u64]),
}

#[derive(Debug)]
struct Scenario {
    members: Id,
    spares: Id,
    replicas: usize,
    /// The nodes that are dead at the start. A node returns only if the schedule chooses it as a victim.
    dead: &'static [Id],
    /// The operator issues each command as soon as the cluster has accepted the previous command.
    commands: Vec<Command>,
}

/// A node that dies, and the ticks at which it dies and starts again.
struct Fault {
    node: Id,
    dies: u64,
    starts: u64,
}

impl Scenario {
    fn explore(&self) {
        let seeds = std::env::var("RAFTYARD_MEMBERSHIP_SEEDS").map_or(1, |seeds| seeds.parse().expect("a number"));
        for seed in 0..seeds {
            for tick in 0..self.run(seed, None).0 {
                (1..=self.members + self.spares).for_each(|node| drop(self.run(seed, Some((tick, node)))));
            }
        }
    }

    /// Returns the number of ticks until the cluster settled, and the history.
    fn run(&self, seed: u64, first_fault: Option<(u64, Id)>) -> (u64, Vec<String>) {
        let mut world = World::new(seed, self.members, self.spares, self.replicas);
        let faults = first_fault.map_or(Vec::new(), |(tick, node)| self.faults(seed, tick, node));
        match catch_unwind(AssertUnwindSafe(|| self.drive(&mut world, &faults))) {
            Ok(ticks) => (ticks, world.history),
            Err(_) => panic!("seed {seed}, tick and node {first_fault:?}, {self:?}:\n{}", world.history.join("\n")),
        }
    }

    fn faults(&self, seed: u64, tick: u64, node: Id) -> Vec<Fault> {
        let mut rng = Rng::new(seed << 32 | tick << 8 | node);
        let mut faults = vec![Fault { node, dies: tick, starts: tick + 1 + rng.below(12) }];
        if rng.chance(30) {
            let (node, dies) = (1 + rng.below(self.members + self.spares), tick + rng.below(8));
            faults.push(Fault { node, dies, starts: dies + 1 + rng.below(12) });
        }
        faults
    }

    fn drive(&self, world: &mut World, faults: &[Fault]) -> u64 {
        self.dead.iter().for_each(|node| world.kill(*node));
        let (mut commands, mut suspected) = (VecDeque::from(self.commands.clone()), None);
        // Finally, the operator removes the nodes that never return.
        let gone = self.dead.iter().filter(|node| faults.iter().all(|fault| fault.node != **node));
        commands.extend(gone.map(|node| remove(*node, None)));
        for tick in 0..TICKS_MAX {
            for fault in faults {
                if fault.dies == tick {
                    world.kill(fault.node);
                } else if fault.starts == tick {
                    let loading_ticks = world.rng.below(16);
                    world.start(fault.node, loading_ticks);
                }
            }
            let result = match commands.front() {
                Some(Command::Change(change, joining)) => world.change(change, *joining),
                Some(Command::Recover) => recover(world, &mut suspected, tick),
                Some(Command::AwaitSlots) if !world.has_moved_slots() => Err(Failure::later("no slot has moved")),
                Some(Command::Pause | Command::AwaitSlots) => Ok(()),
                Some(Command::Fill(limits)) => {
                    world.memory = Some(memory::Memory::new(limits));
                    Ok(())
                }
                Some(Command::Kill(node)) => {
                    world.kill(*node);
                    Ok(())
                }
                Some(Command::CreateOrphans(node)) => {
                    world.create_orphans(*node);
                    Ok(())
                }
                Some(Command::DeleteMembers(node)) => {
                    world.delete_members(*node);
                    Ok(())
                }
                None if world.is_settled() && faults.iter().all(|fault| fault.starts < tick) => return tick,
                None => Ok(()),
            };
            match result {
                Ok(()) => drop(commands.pop_front()),
                Err(Failure::Later(_)) => {}
                // The removal has finished, so it is too late to cancel it.
                Err(Failure::Refused(why)) if why.contains("was removed") => drop(commands.pop_front()),
                // The node has returned, and is the only survivor of a recovery.
                Err(Failure::Refused(why)) if why.contains("no active node") => drop(commands.pop_front()),
                // The operator repeats the command until the previous resharding has finished.
                Err(Failure::Refused(why)) if why.contains("already changing") => {}
                // The only node that has free memory is down.
                Err(Failure::Refused(why)) if why.starts_with("not enough memory") => {}
                Err(failure) => panic!("{failure}"),
            }
            world.tick();
        }
        panic!("the cluster did not settle; remaining commands: {commands:?}");
    }
}

/// Runs `cluster recover --yes` repeatedly. `suspected` holds the nodes that the first check found lost, and the tick
/// of that check.
fn recover(world: &mut World, suspected: &mut Option<(BTreeSet<Id>, u64)>, tick: u64) -> Result<(), Failure> {
    match suspected.take_if(|(_, since)| tick >= *since + SILENCE_TICKS) {
        Some((lost, _)) if !lost.is_empty() && world.lost().as_ref() == Some(&lost) => return world.recover(&lost),
        None if suspected.is_some() => {}
        // The operator does not run the command if all nodes are back.
        _ if world.is_settled() => return Ok(()),
        _ => *suspected = world.lost().map(|lost| (lost, tick)),
    }
    Err(Failure::later("the recovery has not finished"))
}

fn add(node: Id) -> Command {
    Command::Change(Change::Add { address: String::new() }, Some(node))
}

fn replace(node: Id, with: Id) -> Command {
    Command::Change(Change::Replace { node, address: None }, Some(with))
}

fn remove(node: Id, replicas: Option<usize>) -> Command {
    Command::Change(Change::Remove { node, replicas }, None)
}

fn drain(node: Id, undo: bool) -> Command {
    Command::Change(Change::Drain { node, undo }, None)
}

fn rebalance(replicas: usize) -> Command {
    Command::Change(Change::Rebalance { replicas: Some(replicas) }, None)
}

fn reshard(groups: u16) -> Command {
    Command::Change(Change::Reshard { groups }, None)
}

fn scenario(members: Id, spares: Id, dead: &'static [Id], commands: &[Command]) -> Scenario {
    Scenario { members, spares, replicas: 3, dead, commands: commands.to_vec() }
}

#[test]
fn replacing_a_node_keeps_the_failure_tolerance() {
    scenario(3, 1, &[3], &[replace(3, 4)]).explore();
    scenario(3, 1, &[], &[replace(1, 4)]).explore();
}

#[test]
fn adding_nodes_keeps_the_failure_tolerance() {
    scenario(3, 1, &[], &[add(4)]).explore();
    scenario(1, 2, &[], &[add(2), add(3)]).explore();
    scenario(3, 1, &[3], &[add(4), remove(3, None)]).explore();
}

#[test]
fn removing_a_node_keeps_the_failure_tolerance() {
    scenario(4, 0, &[], &[remove(1, None)]).explore();
    scenario(4, 0, &[2], &[remove(2, None)]).explore();
    let cancel = Command::Change(Change::CancelRemoval { node: 1, replicas: None }, None);
    scenario(4, 0, &[], &[remove(1, None), cancel]).explore();
}

#[test]
fn draining_a_node_keeps_the_failure_tolerance() {
    scenario(4, 0, &[], &[drain(1, false)]).explore();
    scenario(4, 0, &[], &[drain(1, false), drain(2, false), drain(1, true)]).explore();
    Scenario { replicas: 1, ..scenario(2, 0, &[], &[drain(1, false)]) }.explore();
}

#[test]
fn changing_the_number_of_replicas_keeps_the_lower_tolerance() {
    scenario(5, 0, &[], &[rebalance(5)]).explore();
    Scenario { replicas: 5, ..scenario(5, 0, &[], &[rebalance(3)]) }.explore();
    scenario(3, 0, &[], &[rebalance(1)]).explore();
}

#[test]
fn a_recovery_never_removes_a_running_node() {
    scenario(3, 2, &[2, 3], &[Command::Recover, add(4), add(5)]).explore();
    Scenario { replicas: 4, ..scenario(4, 2, &[3, 4], &[Command::Recover, add(5), add(6)]) }.explore();
}

#[test]
fn a_resharding_deletes_all_old_replicas_and_no_others() {
    // The second command is too late to cancel the resharding, so it starts another resharding.
    scenario(4, 0, &[], &[reshard(1), Command::AwaitSlots, reshard(3)]).explore();
}

#[test]
fn a_cancellation_deletes_all_new_replicas_and_no_others() {
    scenario(3, 0, &[], &[reshard(2), Command::Pause, reshard(3), reshard(2)]).explore();
}

#[test]
fn a_resharding_finishes_while_a_dead_node_is_replaced() {
    scenario(3, 1, &[], &[reshard(2), Command::Kill(3), replace(3, 4)]).explore();
}

#[test]
fn a_resharding_finishes_after_a_recovery() {
    let lose_majority = [reshard(2), Command::Kill(2), Command::Kill(3), Command::Recover];
    scenario(3, 0, &[], &[&lose_majority[..], &[remove(2, Some(1)), remove(3, Some(1))]].concat()).explore();
}

#[test]
fn a_replica_that_its_group_never_added_is_deleted() {
    scenario(4, 0, &[], &[Command::CreateOrphans(4)]).explore();
    scenario(4, 0, &[], &[Command::CreateOrphans(4), drain(1, false)]).explore();
    Scenario { replicas: 1, ..scenario(3, 0, &[], &[Command::CreateOrphans(3)]) }.explore();
}

#[test]
fn a_member_that_its_node_has_deleted_is_replaced() {
    scenario(3, 0, &[], &[Command::DeleteMembers(3)]).explore();
    scenario(4, 0, &[], &[Command::DeleteMembers(3), drain(1, false)]).explore();
}

#[test]
fn no_node_exceeds_its_predicted_peak_or_its_memory_limit() {
    for change in [remove(1, None), drain(1, false), add(5), reshard(2)] {
        let spares = Id::from(matches!(change, Command::Change(_, Some(_))));
        Scenario { replicas: 2, ..scenario(4, spares, &[], &[Command::Fill(&[200, 200, 200, 25, 5]), change]) }
            .explore();
    }
}

#[test]
fn a_seed_determines_the_history() {
    let scenario = scenario(3, 1, &[3], &[replace(3, 4)]);
    let history = |seed| scenario.run(seed, Some((4, 1))).1;
    assert_eq!(history(7), history(7));
    assert_ne!(history(7), history(8));
}
