//! Runs one schedule, from the first start to the final checks.

use crate::coverage::Coverage;
use crate::drills::{self, Drill};
use crate::faults::{AFTERMATH, CALM, STABLE_PERIOD, STORM};
use crate::panics::{catch_panics, last_panic};
use crate::world::{Event, World};
use raftyard_raft::{GroupId, Instant, ReplicaId, Term};
use std::fmt;
use std::time::Duration;

/// One in this many seeds runs a drill after its storm.
const SEEDS_PER_DRILL: u64 = 2;
/// One in this many seeds runs a drill that creates and opens replicas.
const SEEDS_PER_OPENING_DRILL: u64 = 4;
/// One in this many seeds runs a drill with connections that fail silently.
const SEEDS_PER_LINK_DRILL: u64 = 16;

/// The result of a schedule without violations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Hash of everything that happened, in order.
    pub trace_hash: u64,
    /// How often each fault and outcome occurred.
    pub coverage: Coverage,
    /// The trace, one event per line. It is empty unless it was requested.
    pub trace_lines: Vec<String>,
}

/// A violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The seed of the schedule.
    pub seed: u64,
    /// A description of the violation.
    pub description: String,
    /// The trace before the violation, one event per line. It is empty unless it was requested.
    pub trace_lines: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}", self.seed, self.description)
    }
}

/// Runs the schedule of a seed. If `tracing` is set, the result includes a readable trace, which is slower.
///
/// # Errors
///
/// Returns the first violation or panic.
pub fn run(seed: u64, tracing: bool) -> Result<Report, Violation> {
    let mut world: Option<World> = None;
    // The world is kept outside the closure, so that its trace survives a panic.
    let outcome = catch_panics(seed, || world.insert(World::new(seed, tracing)?).run_phases());
    let mut report = conclude(seed, world, outcome)?;
    if let Some(number) = drill_after(seed) {
        let drill = run_drill(number, tracing).map_err(|violation| Violation { seed, ..violation })?;
        report.trace_hash ^= drill.trace_hash;
        report.coverage.add(&drill.coverage);
        report.trace_lines.extend(drill.trace_lines);
    }
    Ok(report)
}

/// The number of the drill that follows the storm of a seed.
fn drill_after(seed: u64) -> Option<u64> {
    let opening =
        (seed % SEEDS_PER_OPENING_DRILL == 1).then_some(drills::FIRST_OPENING_DRILL + seed / SEEDS_PER_OPENING_DRILL);
    let link = (seed % SEEDS_PER_LINK_DRILL == 3).then_some(drills::FIRST_LINK_DRILL + seed / SEEDS_PER_LINK_DRILL);
    opening.or(link).or(seed.is_multiple_of(SEEDS_PER_DRILL).then_some(seed / SEEDS_PER_DRILL))
}

/// Runs one drill without a storm. Drill `n` is the one that follows the storm of seed `2 * n`, and drill `1_000_000_000 + n`
/// follows seed `4 * n + 1`. Drill `2_000_000_000 + n` follows seed `16 * n + 3`.
///
/// # Errors
/// The first guarantee that was violated, or a panic.
pub fn run_drill(number: u64, tracing: bool) -> Result<Report, Violation> {
    let scenario = drills::scenario(number);
    let mut drill: Option<Drill> = None;
    let outcome = catch_panics(number, || (scenario.run)(drill.insert(Drill::new(scenario, number, tracing)?)));
    conclude(number, drill.map(|drill| drill.world), outcome).map_err(|violation| {
        let description = format!("drill {number} ({}): {}", scenario.name, violation.description);
        Violation { description, ..violation }
    })
}

/// Runs the storm of a seed against nodes that run a `Cluster`, which splits, merges and moves its partitions meanwhile.
///
/// # Errors
/// Returns the first violation or panic.
pub fn run_partitions(seed: u64, tracing: bool) -> Result<Report, Violation> {
    let mut world: Option<World> = None;
    let outcome =
        catch_panics(seed, || world.insert(World::with_partitions(seed, false, tracing)?).run_partition_phases());
    conclude(seed, world, outcome)
}

/// Runs a storm against a `Cluster` in which the store of one node corrupts its data.
///
/// # Errors
/// Returns the first violation or panic.
pub fn run_corruption(seed: u64, tracing: bool) -> Result<Report, Violation> {
    let mut world: Option<World> = None;
    let run = || world.insert(World::with_partitions(seed, true, tracing)?).run_corruption_phases();

    let outcome = catch_panics(seed, run);
    conclude(seed, world, outcome)
}

/// Runs a `Cluster` whose stores take time, under load and without unexpected faults.
///
/// # Errors
/// Returns the first violation or panic.
pub fn run_load(seed: u64, tracing: bool) -> Result<Report, Violation> {
    let mut world: Option<World> = None;
    let run = || {
        let (started, plan) = World::with_load(seed, tracing)?;
        world.insert(started).run_load_phases(plan).map_err(|problem| format!("{problem}: {plan:?}"))
    };

    let outcome = catch_panics(seed, run);
    conclude(seed, world, outcome)
}

/// Runs a `Cluster` that permanently loses two of its five nodes, and recovers their partitions while it serves.
///
/// # Errors
/// Returns the first violation or panic.
pub fn run_recovery(seed: u64, tracing: bool) -> Result<Report, Violation> {
    let mut world: Option<World> = None;
    let run = || world.insert(World::with_lost_majority(seed, tracing)?).run_recovery_phases();

    let outcome = catch_panics(seed, run);
    conclude(seed, world, outcome)
}

fn conclude(
    seed: u64,
    world: Option<World>,
    outcome: std::thread::Result<Result<(), String>>,
) -> Result<Report, Violation> {
    // A node contains a panic in the code of a store or a state machine, and fails only a replica.
    let check_panics = |()| last_panic().map_or(Ok(()), |panic| Err(format!("a contained panic: {panic}")));
    let description = match outcome.map(|result| result.and_then(check_panics)) {
        Ok(Ok(())) => {
            let world = world.expect("the schedule has run");
            let trace_lines = world.trace_lines.map(Vec::from).unwrap_or_default();
            return Ok(Report { trace_hash: world.trace_hash, coverage: world.coverage, trace_lines });
        }
        Ok(Err(description)) => description,
        Err(_) => format!("a panic: {}", last_panic().unwrap_or_default()),
    };
    let trace_lines = world.and_then(|world| world.trace_lines).map(Vec::from).unwrap_or_default();
    Err(Violation { seed, description, trace_lines })
}

impl World {
    /// Runs the storm, waits for the cluster to recover, checks that the leaders stay stable, and runs the final checks.
    fn run_phases(&mut self) -> Result<(), String> {
        for client in 0..self.clients.count() {
            let pause = self.rng.micros(1_000, 300_000);
            self.after(pause, Event::Client { client });
        }
        self.start_callers();
        self.after(Duration::from_millis(300), Event::Fault);
        self.after(Duration::from_millis(400), Event::Operator);
        if self.has_turnover {
            self.after(Duration::from_millis(500), Event::Turnover);
        }
        self.run(Instant(0).after(STORM))?;
        self.end_storm()?;
        self.check_progress_without_one_node()?;
        let end = self.now.after(CALM);
        // This allows for the messages that are still in flight and for reconnection backoffs.
        self.run(self.now.after(AFTERMATH))?;
        self.may_lose_snapshot = false;
        self.wait_for_recovery(end)?;
        self.log(|_| "the cluster has recovered".to_owned());
        let leaders = self.leaders();
        let hosts: Vec<_> = leaders.iter().map(|(group, _)| self.leader(*group).map(|(node, _)| node)).collect();
        self.checks.take_restricted();
        self.run(self.now.after(STABLE_PERIOD))?;
        let (now, restricted) = (self.leaders(), self.checks.take_restricted());
        // A leader must step down if it only now detects that the storm corrupted its own log.
        let excused = |index: usize| hosts[index].is_some_and(|node| restricted.contains(&(node, leaders[index].0)));
        if now.len() != leaders.len() || (0..now.len()).any(|index| now[index] != leaders[index] && !excused(index)) {
            return Err(format!("a leader changed although all nodes are connected: {leaders:?} became {now:?}"));
        }
        if self.check_recovered().is_err() {
            // A node has only now detected corruption from the storm, and is being repaired by its peers.
            self.wait_for_recovery(self.now.after(CALM))?;
        }
        if self.has_turnover {
            self.check_turnover()?;
        }
        self.check_final_state()
    }

    fn leaders(&self) -> Vec<(GroupId, Option<(ReplicaId, Term)>)> {
        let groups = self.operator.groups().into_iter();
        groups.map(|group| (group, self.leader(group).map(|(_, raft)| (raft.replica(), raft.term())))).collect()
    }
}
