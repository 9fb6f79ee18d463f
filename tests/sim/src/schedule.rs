//! Runs one schedule, from the first start to the final checks.

use crate::coverage::Hits;
use crate::drills::{self, Drill};
use crate::faults::{AFTERMATH, CALM, PEACE, STORM};
use crate::panics::{catch_panics, last_panic};
use crate::world::{Event, World};
use raftyard_raft::{GroupId, Instant, ReplicaId, Term};
use std::fmt;
use std::time::Duration;

/// One in this many seeds runs a drill after its storm.
const SEEDS_PER_DRILL: u64 = 2;

/// The result of a schedule without violations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Hash of everything that happened, in order.
    pub trace: u64,
    /// How often each fault and outcome occurred.
    pub hits: Hits,
    /// The trace, one event per line. It is empty unless it was requested.
    pub told: Vec<String>,
}

/// A violated guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The seed of the schedule.
    pub seed: u64,
    /// A description of the violation.
    pub what: String,
    /// The trace before the violation, one event per line. It is empty unless it was requested.
    pub told: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}: {}", self.seed, self.what)
    }
}

/// Runs the schedule of a seed. If `listen` is set, the result includes a readable trace, which is slower.
///
/// # Errors
///
/// Returns the first violation or panic.
pub fn run(seed: u64, listen: bool) -> Result<Report, Violation> {
    let mut world: Option<World> = None;
    // The world is kept outside the closure, so that its trace survives a panic.
    let lived = catch_panics(|| world.insert(World::new(seed, listen)?).live());
    let mut report = conclude(seed, world, lived)?;
    if seed.is_multiple_of(SEEDS_PER_DRILL) {
        let drill = run_drill(seed / SEEDS_PER_DRILL, listen).map_err(|violation| Violation { seed, ..violation })?;
        report.trace ^= drill.trace;
        report.hits.add(&drill.hits);
        report.told.extend(drill.told);
    }
    Ok(report)
}

/// Runs one drill without a storm. Drill `n` is the one that follows the storm of seed `2 * n`.
///
/// # Errors
/// The first guarantee that was violated, or a panic.
pub fn run_drill(number: u64, listen: bool) -> Result<Report, Violation> {
    let scenario = drills::scenario(number);
    let mut drill: Option<Drill> = None;
    let lived = catch_panics(|| (scenario.run)(drill.insert(Drill::new(scenario, number, listen)?)));
    conclude(number, drill.map(|drill| drill.world), lived).map_err(|violation| {
        let what = format!("drill {number} ({}): {}", scenario.name, violation.what);
        Violation { what, ..violation }
    })
}

fn conclude(
    seed: u64,
    world: Option<World>,
    lived: std::thread::Result<Result<(), String>>,
) -> Result<Report, Violation> {
    let what = match lived {
        Ok(Ok(())) => {
            let world = world.expect("it lived");
            let told = world.told.map(Vec::from).unwrap_or_default();
            return Ok(Report { trace: world.trace, hits: world.hits, told });
        }
        Ok(Err(what)) => what,
        Err(_) => format!("a panic: {}", last_panic().unwrap_or_default()),
    };
    let told = world.and_then(|world| world.told).map(Vec::from).unwrap_or_default();
    Err(Violation { seed, what, told })
}

impl World {
    /// Runs the storm, waits for the cluster to recover, checks that the leaders stay stable, and runs the final checks.
    fn live(&mut self) -> Result<(), String> {
        for client in 0..self.clients.count() {
            let pause = self.rng.micros(1_000, 300_000);
            self.after(pause, Event::Client { client });
        }
        self.start_callers();
        self.after(Duration::from_millis(300), Event::Fault);
        self.after(Duration::from_millis(400), Event::Operator);
        if self.turns_over {
            self.after(Duration::from_millis(500), Event::Turnover);
        }
        self.run(Instant(0).after(STORM))?;
        self.end_storm()?;
        self.go_on_without_one()?;
        let end = self.now.after(CALM);
        // This allows for the messages that are still in flight and for reconnection backoffs.
        self.run(self.now.after(AFTERMATH))?;
        self.aftershock = false;
        self.wait_until_right(end)?;
        self.tell(|_| "everything came right".to_owned());
        let leaders = self.leaders();
        let hosts: Vec<_> = leaders.iter().map(|(group, _)| self.leader(*group).map(|(node, _)| node)).collect();
        self.checks.take_restricted();
        self.run(self.now.after(PEACE))?;
        let (now, restricted) = (self.leaders(), self.checks.take_restricted());
        // A leader must step down if it only now detects that the storm corrupted its own log.
        let excused = |index: usize| hosts[index].is_some_and(|node| restricted.contains(&(node, leaders[index].0)));
        if now.len() != leaders.len() || (0..now.len()).any(|index| now[index] != leaders[index] && !excused(index)) {
            return Err(format!("a leader that everybody hears was disturbed: {leaders:?} became {now:?}"));
        }
        if self.came_right().is_err() {
            // A node has only now detected corruption from the storm, and is being repaired by its peers.
            self.wait_until_right(self.now.after(CALM))?;
        }
        if self.turns_over {
            self.judge_turnover()?;
        }
        self.judge()
    }

    fn leaders(&self) -> Vec<(GroupId, Option<(ReplicaId, Term)>)> {
        let groups = self.operator.groups().into_iter();
        groups.map(|group| (group, self.leader(group).map(|(_, raft)| (raft.replica(), raft.term())))).collect()
    }
}
