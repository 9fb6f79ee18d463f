//! The simulator's command line.

#[cfg(any(test, raftyard_planted))]
mod planted;

use clap::{Args, Parser, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};
use raftyard_sim::{
    CLASSES, CONSISTENCY_CLASSES, CORRUPTION_CLASSES, Coverage, LOAD_CLASSES, PARTITION_CLASSES, RECOVERY_CLASSES,
    Report, STORE_CLASSES, Violation, compare_shortcuts, drill_name, run, run_corruption, run_drill, run_load,
    run_partitions, run_recovery,
};
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The schedules spend a tenth of their time in the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(
    name = "raftyard-sim",
    version,
    about = "Simulates Raftyard nodes in one thread, deterministically from a seed"
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the schedules of many seeds; stop at the first violation.
    Sim {
        /// The range of seeds, A..B, which excludes B.
        #[arg(long, value_parser = seeds, default_value = "0..5000")]
        seeds: Range<u64>,
        /// Stop after this many minutes, even if seeds are left.
        #[arg(long)]
        minutes: Option<f64>,
        /// Number of threads. The default is the number of CPUs.
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
        threads: Option<u16>,
        /// Lines of the trace to print before a violation.
        #[arg(long, default_value_t = 150)]
        lines: usize,
        /// Continue after a violation, and list all violations and their kinds at the end.
        #[arg(long)]
        all: bool,
        /// Skip the drills whose names do not contain this text, for example "saturated".
        #[arg(long, requires = "drills")]
        named: Option<String>,
        #[command(flatten)]
        kind: Kind,
        /// Enable the planted bug with this number.
        #[cfg(raftyard_planted)]
        #[arg(long)]
        plant: Option<u32>,
    },
    /// Enable each planted bug in turn, and check that the simulator finds it.
    ///
    /// This requires the build that scripts/simulator/bugs.sh makes.
    Bugs {
        /// The range of seeds to search for each bug, A..B.
        #[arg(long, value_parser = seeds, default_value = "0..2000")]
        seeds: Range<u64>,
        /// Check only the bugs with these numbers.
        #[arg(long, value_delimiter = ',')]
        only: Vec<u32>,
    },
    /// Run one seed and print its trace.
    Trace {
        /// The seed.
        #[arg(long)]
        seed: u64,
        /// Number of lines to print from the end of the trace.
        #[arg(long, default_value_t = 400)]
        lines: usize,
        #[command(flatten)]
        kind: Kind,
        /// Enable the planted bug with this number.
        #[cfg(raftyard_planted)]
        #[arg(long)]
        plant: Option<u32>,
    },
}

/// The kind of schedule. The default is a storm against plain groups, which may be followed by a drill.
#[derive(Clone, Copy, Debug, Args)]
struct Kind {
    /// Run only the drills of these numbers, without storms.
    #[arg(long, conflicts_with = "partitions")]
    drills: bool,
    /// Run each schedule again without the cores' shortcuts for steady groups, and compare the two traces.
    #[arg(long)]
    compare: bool,
    /// Run the storms against a cluster that splits, merges and moves partitions.
    #[arg(long)]
    partitions: bool,
    /// Run the storms against a cluster in which the store of one node corrupts its data.
    #[arg(long, conflicts_with_all = ["drills", "partitions"])]
    corruption: bool,
    /// Run a cluster with slow stores under load, and check that it mistakes nothing for a failure.
    #[arg(long, conflicts_with_all = ["drills", "partitions", "corruption"])]
    load: bool,
    /// Run a cluster that permanently loses two nodes, and recovers their partitions while it serves.
    #[arg(long, conflicts_with_all = ["drills", "partitions", "corruption", "load"])]
    recovery: bool,
}

impl Kind {
    /// Runs the schedule of one seed.
    fn run(self, seed: u64, tracing: bool) -> Result<Report, Violation> {
        let run = match self {
            Kind { drills: true, .. } => run_drill,
            Kind { partitions: true, .. } => run_partitions,
            Kind { corruption: true, .. } => run_corruption,
            Kind { load: true, .. } => run_load,
            Kind { recovery: true, .. } => run_recovery,
            Kind { .. } => run,
        };
        if self.compare { compare_shortcuts(run, seed, tracing) } else { run(seed, tracing) }
    }

    fn flags(self) -> String {
        let flags = [
            (self.drills, " --drills"),
            (self.partitions, " --partitions"),
            (self.corruption, " --corruption"),
            (self.load, " --load"),
            (self.recovery, " --recovery"),
            (self.compare, " --compare"),
        ];
        flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).collect()
    }

    /// The classes that a long campaign must hit.
    fn required_classes(self) -> Vec<&'static str> {
        match self {
            Kind { drills: true, .. } => Vec::new(),
            Kind { partitions: true, .. } => [PARTITION_CLASSES, STORE_CLASSES].concat(),
            Kind { corruption: true, .. } => CORRUPTION_CLASSES.to_vec(),
            Kind { load: true, .. } => LOAD_CLASSES.to_vec(),
            Kind { recovery: true, .. } => RECOVERY_CLASSES.to_vec(),
            Kind { .. } => [CLASSES, STORE_CLASSES].concat(),
        }
    }
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| text.parse::<u64>().map_err(|_| format!("{text:?} is not a number; expected A..B"));
    let (first, end) = text.split_once("..").ok_or("expected A..B")?;
    let range = number(first)?..number(end)?;
    if range.is_empty() { Err("no seeds: A must be below B".to_owned()) } else { Ok(range) }
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Sim {
            seeds,
            minutes,
            threads,
            lines,
            all,
            named,
            kind,
            #[cfg(raftyard_planted)]
            plant,
        } => {
            #[cfg(raftyard_planted)]
            plant_by_number(plant);
            let is_selected = |seed: &u64| named.as_ref().is_none_or(|text| drill_name(*seed).contains(text));
            let threads = threads.map_or_else(cpus, usize::from);
            let count = if named.is_some() {
                seeds.clone().filter(is_selected).count() as u64
            } else {
                seeds.end - seeds.start
            };
            simulate(kind, seeds.filter(is_selected), count, minutes, threads, if all { None } else { Some(lines) })
        }
        Command::Bugs { seeds, only } => bugs(&seeds, &only),
        #[cfg(not(raftyard_planted))]
        Command::Trace { seed, lines, kind } => trace(kind, seed, lines),
        #[cfg(raftyard_planted)]
        Command::Trace { seed, lines, kind, plant } => {
            plant_by_number(plant);
            trace(kind, seed, lines)
        }
    }
}

#[cfg(raftyard_planted)]
fn plant_by_number(number: Option<u32>) {
    let entry = planted::REGISTRY.iter().find(|entry| entry.is_simulated && Some(entry.bug as u32) == number);
    raftyard_raft::planted::plant(entry.map(|entry| entry.bug));
}

#[cfg(not(raftyard_planted))]
fn bugs(_: &Range<u64>, _: &[u32]) -> ExitCode {
    eprintln!("this build has no planted bugs; run scripts/simulator/bugs.sh");
    ExitCode::from(2)
}

/// Plants each bug in turn, and prints a documentation page that lists how it was found and after how many seeds.
#[cfg(raftyard_planted)]
fn bugs(seeds: &Range<u64>, only: &[u32]) -> ExitCode {
    use raftyard_raft::planted::{Bug, plant};
    /// The bugs in stores and partitions.
    const OF_PARTITIONS: [std::ops::RangeInclusive<u32>; 5] = [
        Bug::UnsyncedCompacted as u32..=Bug::NeighbourForgotten as u32,
        Bug::UpgradeSkipsDownNode as u32..=Bug::BootstrapWithoutAsking as u32,
        Bug::SplitCommittedSeparately as u32..=Bug::MergeCommittedSeparately as u32,
        Bug::ReadNotRevalidated as u32..=Bug::NoDetour as u32,
        Bug::ScanFollowsRoute as u32..=Bug::ChangedCutKept as u32,
    ];
    /// The bugs that mistake load for a failure, or let a slow node set the pace.
    const OF_LOAD: std::ops::RangeInclusive<u32> = Bug::BusyNodeLags as u32..=Bug::SlowNodeLeads as u32;
    /// Maximum number of seeds for a bug that a test finds anyway. Storms reach some of these bugs very rarely.
    const SEEDS_WITH_TEST_MAX: u64 = 100;
    let mut missed = 0;
    if only.is_empty() {
        println!("{}", include_str!("planted.md"));
    }
    println!("| no. | what is wrong | seeds | found by |\n|---:|---|---:|---|");
    for entry in planted::REGISTRY.iter().filter(|entry| only.is_empty() || only.contains(&(entry.bug as u32))) {
        let (number, text) = (entry.bug as u32, entry.description);
        let test = entry.test().map(|test| format!("`{test}`"));
        if !entry.is_simulated {
            println!("| {number} | {text} |  | {} |", test.unwrap_or_default());
            continue;
        }
        plant(Some(entry.bug));
        let end =
            if test.is_some() { seeds.end.min(seeds.start.saturating_add(SEEDS_WITH_TEST_MAX)) } else { seeds.end };
        let kind = Kind {
            drills: false,
            compare: false,
            corruption: false,
            recovery: false,
            load: OF_LOAD.contains(&number),
            partitions: OF_PARTITIONS.iter().any(|range| range.contains(&number)),
        };
        let campaign = campaign(kind, seeds.start..end, None, cpus(), false, &ProgressBar::hidden());
        if let Some(violation) = campaign.found.first() {
            let what: String = violation.description.lines().next().unwrap_or_default().chars().take(120).collect();
            let found: Vec<String> = [Some(what.replace('|', "/")), test].into_iter().flatten().collect();
            println!("| {number} | {text} | {} | {} |", violation.seed - seeds.start + 1, found.join("; "));
        } else {
            missed += u32::from(test.is_none());
            let test = test.unwrap_or_else(|| "**not found**".to_owned());
            println!("| {number} | {text} | over {} | {test} |", campaign.done);
        }
    }
    plant(None);
    if missed == 0 { ExitCode::SUCCESS } else { ExitCode::from(1) }
}

fn cpus() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The combined result of many schedules.
struct Campaign {
    done: u64,
    coverage: Coverage,
    /// The violations that were found, by their seeds.
    found: Vec<Violation>,
}

/// Runs the schedules of `seeds` in order on several threads. Stops at `end` or, unless `all` is set, at the first violation.
fn campaign(
    kind: Kind,
    seeds: impl Iterator<Item = u64> + Send,
    end: Option<Instant>,
    threads: usize,
    all: bool,
    bar: &ProgressBar,
) -> Campaign {
    let continues = all;
    let seeds = Mutex::new(seeds);
    let stop = AtomicBool::new(false);
    let all = Mutex::new(Campaign { done: 0, coverage: Coverage::default(), found: Vec::new() });
    let work = || {
        let mut own = Coverage::default();
        let mut done = 0;
        while !stop.load(Ordering::Relaxed) && end.is_none_or(|end| Instant::now() < end) {
            let Some(seed) = seeds.lock().expect("no thread panics while it holds the lock").next() else { break };
            match kind.run(seed, false) {
                Ok(report) => own.add(&report.coverage),
                Err(violation) => {
                    if continues {
                        bar.suspend(|| eprintln!("seed {seed} has a violation"));
                    }
                    stop.store(!continues, Ordering::Relaxed);
                    all.lock().expect("no thread panics while it holds the lock").found.push(violation);
                }
            }
            done += 1;
            bar.inc(1);
        }
        let mut all = all.lock().expect("no thread panics while it holds the lock");
        all.coverage.add(&own);
        all.done += done;
    };
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    let mut all = all.into_inner().expect("no thread panicked");
    all.found.sort_by_key(|violation| violation.seed);
    all
}

/// Runs a campaign. If `lines` is set, stops at the first violation and prints that many preceding trace lines.
fn simulate(
    kind: Kind,
    seeds: impl Iterator<Item = u64> + Send,
    count: u64,
    minutes: Option<f64>,
    threads: usize,
    lines: Option<usize>,
) -> ExitCode {
    let start = Instant::now();
    let end = minutes.map(|minutes| start + Duration::from_secs_f64(minutes.max(0.0) * 60.0));
    let bar = ProgressBar::new(count);
    let style = "{elapsed_precise} {wide_bar} {pos}/{len} schedules, {per_sec}, {eta} left";
    bar.set_style(ProgressStyle::with_template(style).expect("a valid template"));
    let Campaign { done, coverage, found } = campaign(kind, seeds, end, threads, lines.is_none(), &bar);
    bar.finish_and_clear();
    println!("{done} schedules in {:.1} s", start.elapsed().as_secs_f64());
    let was_hit = |class: &&str| kind.required_classes().contains(class) || coverage.count(class) > 0;
    let lists = [
        CLASSES,
        PARTITION_CLASSES,
        CONSISTENCY_CLASSES,
        STORE_CLASSES,
        CORRUPTION_CLASSES,
        LOAD_CLASSES,
        RECOVERY_CLASSES,
    ];
    let hit: Vec<&str> = lists.concat().into_iter().filter(was_hit).collect();

    for classes in hit.chunks(3) {
        let cells: Vec<String> =
            classes.iter().map(|class| format!("{:<28}{:>11}", class, coverage.count(class))).collect();
        println!("{}", cells.join("   ").trim_end());
    }
    if let (Some(violation), Some(lines)) = (found.first(), lines) {
        println!();
        return trace(kind, violation.seed, lines);
    }
    if !found.is_empty() {
        found.iter().for_each(|violation| println!("{violation}"));
        summarise(&found);
        println!("{} of {done} schedules had a violation", found.len());
        return ExitCode::from(1);
    }
    let missing: Vec<&str> = kind.required_classes().into_iter().filter(|class| coverage.count(class) == 0).collect();
    if !missing.is_empty() {
        println!("never hit: {}", missing.join(", "));
        // A small number of schedules cannot hit every class.
        return if done >= 1_000 { ExitCode::from(3) } else { ExitCode::SUCCESS };
    }
    println!("0 violations");
    ExitCode::SUCCESS
}

/// Prints the number and the first seeds of each kind of violation.
fn summarise(found: &[Violation]) {
    const SEEDS_MAX: usize = 8;

    let mut kinds = BTreeMap::<String, Vec<u64>>::new();
    for violation in found {
        // A clause of one or two words, such as "node 3", only locates the violation.
        let mut clauses = violation.description.split([':', '{', '\n']);
        let clause = clauses.find(|clause| clause.split_whitespace().count() > 2).unwrap_or_default();
        let words = clause.split_whitespace().map(|word| if word.contains(char::is_numeric) { "N" } else { word });

        kinds.entry(words.collect::<Vec<_>>().join(" ")).or_default().push(violation.seed);
    }

    for (kind, seeds) in kinds {
        println!("{:>6} x {kind}; first seeds: {:?}", seeds.len(), &seeds[..seeds.len().min(SEEDS_MAX)]);
    }
}

fn trace(kind: Kind, seed: u64, lines: usize) -> ExitCode {
    match kind.run(seed, true) {
        Ok(report) => {
            let skipped = report.trace_lines.len().saturating_sub(lines);
            report.trace_lines[skipped..].iter().for_each(|line| println!("{line}"));
            println!("seed {seed}: no violations; trace {:016x}", report.trace_hash);
            ExitCode::SUCCESS
        }
        Err(violation) => {
            let skipped = violation.trace_lines.len().saturating_sub(lines);
            for line in &violation.trace_lines[skipped..] {
                println!("{line}");
            }
            println!("{violation}");
            let flag = kind.flags();
            println!("to reproduce: cargo run -p raftyard-sim --release -- trace{flag} --seed {seed} --lines {lines}");
            ExitCode::from(1)
        }
    }
}
