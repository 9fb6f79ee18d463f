//! Formats the results as a table and as JSON.

use crate::case::Case;
use crate::options::Options;
use crate::sample::{ELSEWHERE_MAX, Sample, median};
use raftyard_terminal::value::thousands;
use serde::Serialize;
use std::fmt;

const NAME_WIDTH: usize = 24;
const WIDTH: usize = 12;

/// The performance targets for Raftyard's log.
const OPS_BY_RIVAL_MIN: f64 = 2.0;
const P50_BY_BASELINE_MAX: f64 = 1.15;
const ENTRIES_PER_CPU_SECOND_BY_RIVAL_MIN: f64 = 2.0;

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) options: Options,
    pub(crate) cpus: usize,
    pub(crate) cases: Vec<CaseReport>,
}

/// One case: every side's rounds, in the order they ran.
#[derive(Debug, Serialize)]
pub(crate) struct CaseReport {
    pub(crate) name: String,
    pub(crate) case: Case,
    pub(crate) ours: Vec<Sample>,
    pub(crate) rival: Vec<Sample>,
    /// Empty for cases that do not run the queue variant.
    pub(crate) queue: Vec<Sample>,
    /// The device baseline with 4 KiB writes.
    pub(crate) floor: Vec<Sample>,
    /// The device baseline with 4 KiB writes to a new file, which has to be zero-filled like a new log.
    pub(crate) floor_of_new_file: Vec<Sample>,
    /// The device baseline with writes of this case's batch size.
    pub(crate) floor_of_batch: Vec<Sample>,
    /// The rounds that the table uses: the rounds in which the host was quiet, or all rounds if there was none.
    pub(crate) rounds: Vec<usize>,
    /// Whether the selected rounds were quiet.
    pub(crate) quiet: bool,
    pub(crate) ratios: Ratios,
}

/// Medians of the ratios within each round.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Ratios {
    /// Raftyard divided by raft-engine.
    pub(crate) ops_per_s: f64,
    pub(crate) p50: f64,
    pub(crate) p99: f64,
    pub(crate) cpu: f64,
    pub(crate) machine: f64,
    /// Raftyard divided by the device baseline, with 4 KiB writes and with batch-sized writes.
    pub(crate) p50_by_floor: f64,
    pub(crate) p50_by_floor_of_batch: f64,
}

impl CaseReport {
    pub(crate) fn new(case: Case) -> CaseReport {
        CaseReport {
            name: case.to_string(),
            case,
            ours: Vec::new(),
            rival: Vec::new(),
            queue: Vec::new(),
            floor: Vec::new(),
            floor_of_new_file: Vec::new(),
            floor_of_batch: Vec::new(),
            rounds: Vec::new(),
            quiet: true,
            ratios: Ratios::default(),
        }
    }

    pub(crate) fn finish(&mut self) {
        let quiet = |round: &usize| {
            let sides = [&self.ours, &self.rival, &self.floor];
            sides.iter().all(|side| side[*round].elsewhere < ELSEWHERE_MAX)
        };
        let all = 0..self.ours.len();
        self.rounds = all.clone().filter(quiet).collect();
        self.quiet = !self.rounds.is_empty();
        if !self.quiet {
            self.rounds = all.collect();
        }
        let ratio = |theirs: &[Sample], field: fn(&Sample) -> f64| {
            median(self.rounds.iter().map(|&round| field(&self.ours[round]) / field(&theirs[round])))
        };
        self.ratios = Ratios {
            ops_per_s: ratio(&self.rival, |s| s.ops_per_s),
            p50: ratio(&self.rival, |s| s.p50_us),
            p99: ratio(&self.rival, |s| s.p99_us),
            cpu: ratio(&self.rival, |s| s.cpu_us),
            machine: ratio(&self.rival, |s| s.machine_us),
            p50_by_floor: ratio(&self.floor, |s| s.p50_us),
            p50_by_floor_of_batch: ratio(&self.floor_of_batch, |s| s.p50_us),
        };
    }
}

impl fmt::Display for CaseReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // If a write has several entries, report rates and CPU time per entry.
        let (entries, unit) = (self.case.entries as f64, if self.case.entries == 1 { "op" } else { "entry" });
        let heads = [
            format!("{}/s", if self.case.entries == 1 { "op" } else { "entries" }),
            "p50 us".to_owned(),
            "p99 us".to_owned(),
            "p99.9 us".to_owned(),
            format!("CPU/{unit}"),
            "machine".to_owned(),
            "elsewhere".to_owned(),
            "written".to_owned(),
            "write B".to_owned(),
        ];
        writeln!(f, "{}", "-".repeat(NAME_WIDTH + heads.len() * WIDTH))?;
        match self.quiet {
            true => writeln!(f, "{} ({} of {} rounds)", self.name, self.rounds.len(), self.ours.len())?,
            false => writeln!(f, "{} ({} rounds, NONE ON A QUIET MACHINE)", self.name, self.rounds.len())?,
        }
        row(f, "", &heads)?;
        let logs = [("raftyard", &self.ours), ("raft-engine", &self.rival), ("raftyard, via a queue", &self.queue)];
        for (name, samples) in logs.iter().filter(|(_, samples)| !samples.is_empty()) {
            let s = self.medians(samples);
            let mut cells = cells(&s, entries).to_vec();
            cells.push(format!("{:.2}", s.written));
            cells.extend((s.write_bytes > 0.0).then(|| thousands(s.write_bytes.round() as u64)));
            row(f, name, &cells)?;
        }
        let baselines = [
            ("device, 4 KiB", &self.floor),
            ("device, 4 KiB, new file", &self.floor_of_new_file),
            ("device, a batch", &self.floor_of_batch),
        ];
        for (name, samples) in baselines {
            let s = self.medians(samples);
            let mut cells = cells(&s, 1.0).to_vec();
            cells.extend([String::new(), thousands(s.write_bytes.round() as u64)]);
            row(f, name, &cells)?;
        }
        self.rows_of_ratios(f)
    }
}

impl CaseReport {
    fn medians(&self, samples: &[Sample]) -> Sample {
        let chosen = self.rounds.iter().map(|&round| samples[round].clone()).collect::<Vec<_>>();
        Sample::medians(&chosen)
    }

    fn rows_of_ratios(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let r = &self.ratios;
        let by = |ratio: f64| format!("{ratio:.2}");
        let blank = String::new;
        let cells = [by(r.ops_per_s), by(r.p50), by(r.p99), blank(), by(r.cpu), by(r.machine)];
        row(f, "ours / raft-engine", &cells)?;
        row(f, "ours / device, 4 KiB", &[blank(), by(r.p50_by_floor)])?;
        row(f, "ours / device, a batch", &[blank(), by(r.p50_by_floor_of_batch)])?;
        let met = |met: bool| if met { "met" } else { "NOT MET" };
        match (self.case.entries, self.case.writers) {
            (1, 1) => {
                let reached = met(r.p50_by_floor <= P50_BY_BASELINE_MAX);
                writeln!(f, "target: p50 at most {P50_BY_BASELINE_MAX} x the device's: {reached}")
            }
            (1, _) => {
                let reached = met(r.ops_per_s >= OPS_BY_RIVAL_MIN && r.p99 < 1.0);
                writeln!(f, "target: {OPS_BY_RIVAL_MIN} x raft-engine's operations at a lower p99: {reached}")
            }
            _ => {
                let reached = met(1.0 / r.cpu >= ENTRIES_PER_CPU_SECOND_BY_RIVAL_MIN);
                let wanted = ENTRIES_PER_CPU_SECOND_BY_RIVAL_MIN;
                writeln!(f, "target: {wanted} x raft-engine's entries per CPU second: {reached} ({:.2} x)", 1.0 / r.cpu)
            }
        }
    }
}

/// Formats a sample. Its rate and CPU time are per write, and are converted for `parts` entries per write.
fn cells(s: &Sample, parts: f64) -> [String; 7] {
    [
        thousands((s.ops_per_s * parts).round() as u64),
        format!("{:.1}", s.p50_us),
        format!("{:.1}", s.p99_us),
        format!("{:.1}", s.p999_us),
        format!("{:.2}", s.cpu_us / parts),
        format!("{:.2}", s.machine_us / parts),
        format!("{:.0} %", s.elsewhere * 100.0),
    ]
}

fn row(f: &mut fmt::Formatter<'_>, name: &str, cells: &[String]) -> fmt::Result {
    write!(f, "{name:NAME_WIDTH$}")?;
    for cell in cells {
        write!(f, "{cell:>WIDTH$}")?;
    }
    writeln!(f)
}
