//! The tables and warnings of one run as plain text, for use by both the terminal table and the HTML report.

use super::Report;
use crate::baseline::{Pair, Probes, TOLERANCE_PERCENT};
use crate::histogram::Latency;
use crate::options::DurabilityArg;
use crate::stages::STAGES;
use raftyard_terminal::value::{figure, thousands};

/// At this CPU steal percentage or above, the p99 may reflect the hypervisor rather than Raftyard.
const STEAL_PERCENT_MAX: f64 = 1.0;

/// The names of the measurements in [`Probes::all`].
const BASELINES: [&str; 2] = ["durable 4 KiB write", "128 B round trip"];

/// A name and its cells. The first row of a table is its header.
pub(super) type Row = (String, Vec<String>);

pub(super) fn row(name: &str, cells: impl IntoIterator<Item = impl Into<String>>) -> Row {
    (name.to_owned(), cells.into_iter().map(Into::into).collect())
}

pub(super) fn cell(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), figure)
}

impl Report {
    pub(super) fn latency_rows(&self) -> Vec<Row> {
        let (writes, reads) = (self.write_latency_us.as_ref(), self.read_latency_us.as_ref());
        let kinds = [("latency, us", Some(&self.latency_us)), ("  writes", writes), ("  reads", reads)];
        let rows = kinds.into_iter().filter_map(|(name, latency)| {
            latency.map(|it| row(name, it.percentiles().map(|value| cell((it.max > 0.0).then_some(value)))))
        });
        [row("", Latency::NAMES)].into_iter().chain(rows).collect()
    }

    pub(super) fn stage_rows(&self) -> Vec<Row> {
        let (Some(stages), Some(traced)) = (&self.stages, &self.traced) else { return Vec::new() };
        let line = |name: &str, it: &Latency, tail| {
            row(name, [Some(it.mean), tail, Some(it.p50), Some(it.p99), Some(it.max)].map(cell))
        };
        let mut rows = vec![row("stages of a write, us", ["mean", "tail mean", "p50", "p99", "max"])];
        let stages = STAGES.into_iter().filter_map(|name| Some((name, stages.get(name)?)));
        for (name, stage) in stages.chain([("total", &traced.total_us)]) {
            rows.push(line(&name.replace('_', " "), &stage.latency, Some(stage.tail_mean)));
        }
        rows.push(line("log write incl. overlap", &traced.leader_write_us, None));
        rows
    }

    pub(super) fn sweep_rows(&self) -> Vec<Row> {
        let Some(sweep) = &self.sweep else { return Vec::new() };
        let steps = sweep.steps.iter().map(|step| {
            let knee = if sweep.saturated && sweep.knee_ops_per_s == Some(step.rate) { " (knee)" } else { "" };
            let verdict = [thousands(step.unfinished), if step.sustained { "yes" } else { "no" }.to_owned()];
            let cells = [step.ops_per_s, step.p50_us, step.p99_us].map(figure).into_iter().chain(verdict);
            row(&(thousands(step.rate.into()) + knee), cells)
        });
        [row("sweep, offered/s", ["done/s", "p50, us", "p99, us", "unfinished", "sustained"])]
            .into_iter()
            .chain(steps)
            .collect()
    }

    pub(super) fn baseline_rows(&self) -> Vec<Row> {
        let (floor, writers) = (&self.floor, self.writers());
        let line = |name: &str, p99, value: &dyn Fn(&Probes) -> Option<f64>| {
            let moments = floor.moments().map(|moment| moment.and_then(value));
            row(name, [value(&floor.pooled), p99].into_iter().chain(moments).map(cell))
        };
        let mut rows = vec![row("baseline in this run", ["p50", "p99", "p50 before", "during", "after"])];
        for (kind, name) in BASELINES.iter().enumerate() {
            let names = [
                format!("{name}, us"),
                "  raw system calls".to_owned(),
                format!("  {writers}"),
                format!("  {writers}, raw"),
            ];
            for (way, name) in names.iter().enumerate() {
                let Some(pooled) = floor.pooled.all()[kind][way] else { continue };
                rows.push(line(name, Some(pooled.p99), &|probes| Some(probes.all()[kind][way]?.p50)));
            }
        }
        if let Some(paced) = &self.paced_floor {
            let cells = [paced.durable_write_us.p50, paced.durable_write_us.p99].map(figure);
            rows.push(row(&format!("write paced at {}/s", figure(paced.achieved_per_s)), cells));
            if let Some(latency) = paced.latency_us {
                rows.push(row("  from its schedule", [latency.p50, latency.p99].map(figure)));
            }
        }
        let steal = floor.moments().map(|moment| cell(moment.and_then(|probes| probes.steal_percent)));
        rows.push(row("steal, %", [String::new(), String::new()].into_iter().chain(steal)));
        rows
    }

    pub(super) fn ratio_rows(&self) -> Vec<Row> {
        let (latency, floor) = (&self.latency_us, &self.floor.pooled);
        if latency.max == 0.0 {
            return Vec::new();
        }
        let at_knee = self.sweep.as_ref().is_some_and(|sweep| sweep.saturated && sweep.knee_ops_per_s.is_some());
        let p99 = [self.p99_over_contended_floor, Some(latency.p99), floor.contended.map(Pair::p99)];
        let mut rows = vec![
            row(
                if at_knee { "at half the knee's rate" } else { "relative to the baseline" },
                ["ratio", "run, us", "base, us"],
            ),
            row("p50 / (write + RTT)", [self.p50_over_floor, Some(latency.p50), Some(floor.own.p50())].map(cell)),
            row(&format!("p99 / (same, {})", self.writers()), p99.map(cell)),
        ];
        if let Some(paced) = self.paced_floor.map(|paced| paced.latency()) {
            let writes = self.write_latency();
            rows.push(row(
                "p50 / paced write",
                [self.p50_over_paced_floor, Some(writes.p50), Some(paced.p50)].map(cell),
            ));
            rows.push(row(
                "p99 / paced write",
                [self.p99_over_paced_floor, Some(writes.p99), Some(paced.p99)].map(cell),
            ));
        }
        rows
    }

    fn writers(&self) -> String {
        match self.floor.writers.unwrap_or(self.config.args.nodes) {
            1 => "1 writer".to_owned(),
            writers => format!("{writers} writers"),
        }
    }

    /// The outcomes of the operations, as a table without a header.
    pub(super) fn outcome_rows(&self) -> Vec<Row> {
        let counts = [
            ("offered", self.open_loop.map(|open| open.offered)),
            ("unfinished", self.open_loop.map(|open| open.unfinished)),
            ("acknowledged", Some(self.acknowledged)),
            ("including warm-up", Some(self.acknowledged_in_all)),
            ("unknown", Some(self.unknown)),
            ("stale reads", self.verified.stale_reads),
        ];
        let counts = counts.into_iter().filter_map(|(name, count)| Some(row(name, [thousands(count?)])));
        let errors = self.errors.iter().map(|(kind, count)| row(&format!("error {kind}"), [thousands(*count)]));
        let check =
            |name, held: Option<bool>| row(name, [held.map_or("unchecked", |held| if held { "yes" } else { "NO" })]);
        let checks = [
            check("replicas equal", self.verified.replicas_equal),
            check("acknowledged applied once", self.verified.acknowledged_applied_once),
        ];
        counts.chain(errors).chain(checks).collect()
    }

    pub(super) fn facts(&self) -> Vec<(String, String)> {
        let own = [
            ("durability", self.config.args.durability.description().to_owned()),
            ("version", self.raftyard_version.clone()),
            (if self.hosts.is_empty() { "host CPUs" } else { "client CPUs" }, self.config.machine_cores.to_string()),
        ];
        let others = self.environment.iter().map(|(name, fact)| (name.as_str(), fact.clone()));
        own.into_iter().chain(others).map(|(name, fact)| (name.replace('_', " "), fact)).collect()
    }

    /// The caveats that a reader must know before trusting the figures.
    pub(super) fn warnings(&self) -> Vec<String> {
        let (args, verified, sweep) = (&self.config.args, &self.verified, self.sweep.as_ref());
        let broken = [verified.replicas_equal, verified.acknowledged_applied_once].contains(&Some(false));
        let (drift, steal) = (self.floor.drift_percent(), self.steal_percent.unwrap_or(0.0));
        let unfinished = self.open_loop.map_or(0, |open| open.unfinished);
        let incomplete = self.traced.as_ref().map_or(0, |traced| traced.incomplete);
        let omitted = self.omitted_max_us.unwrap_or(0.0);
        let warnings: [(bool, &str); _] = [
            (broken || verified.stale_reads > Some(0), "NOT VERIFIED: the cluster violated a consistency guarantee"),
            (
                args.durability == DurabilityArg::None,
                "the benchmark's writes were not fsynced, but the writes that measured the hardware baseline were \
                 fsynced",
            ),
            (
                self.environment.get("build").is_some_and(|it| it == "debug"),
                "this is a debug build; build with --release for meaningful results",
            ),
            (
                !args.target.is_empty(),
                "the hardware baseline, steal time, CPU usage and environment describe the client's host, not the \
                 target nodes",
            ),
            (
                !self.hosts.is_empty(),
                "latencies include the round trip from the client to a node; the baseline and the environment are those \
                 of the host with the median disk, and the baseline's round trip uses its loopback interface",
            ),
            (
                unfinished > 0,
                &format!("{} operations did not finish, so the latencies are lower bounds", thousands(unfinished)),
            ),
            (
                omitted > self.latency_us.max,
                &format!(
                    "an operation took {} ms, and either failed or finished after the measurement ended; the \
                     percentiles exclude that operation, so the reported maximum is too low",
                    figure(omitted / 1e3)
                ),
            ),
            (
                incomplete > 0,
                &format!(
                    "the per-stage latencies exclude {} sampled writes, because the leader changed or trace events \
                     were dropped",
                    thousands(incomplete)
                ),
            ),
            (
                drift > TOLERANCE_PERCENT.into(),
                &format!("the hardware baseline changed by {drift:.0} % during the run"),
            ),
            (
                steal >= STEAL_PERCENT_MAX,
                &format!("the hypervisor stole {steal:.1} % of the CPU time, which may have inflated the tail latency"),
            ),
            (
                self.paced_floor.is_some_and(|it| it.has_missed_its_pace()),
                "the paced writes did not reach the rate of the load, so each of them stands for several operations",
            ),
            (
                self.paced_floor.is_some_and(|it| it.has_few_samples()),
                "there were fewer than 100 paced writes, so their p99 is only the slowest write",
            ),
            (
                sweep.is_some_and(|it| !it.saturated),
                "no knee (saturation point) was found: even the highest rate was sustained; pass higher rates to \
                 --sweep",
            ),
            (
                sweep.is_some_and(|it| it.knee_ops_per_s.is_none()),
                "no knee (saturation point) was found: no rate was sustained; pass lower rates to --sweep",
            ),
            (
                self.long_run.as_ref().is_some_and(|it| it.snapshots == 0),
                "no log was compacted during this long run; raise --duration or lower --retain-bytes",
            ),
        ];
        warnings
            .into_iter()
            .filter(|(holds, _)| *holds)
            .map(|(_, warning)| warning.to_owned())
            .chain(self.notes.clone())
            .collect()
    }
}
