//! The steps of a run: start a cluster, run the sweep, alternate between baseline measurements and load, and verify the
//! results.

use super::BenchError;
use super::bounded::{Findings, SharedOutcomes};
use super::cluster::{Cluster, ClusterError, Layout};
use super::data_dir::DataDir;
use super::disk::Written;
use super::hosts::{Hosts, Remote};
use super::ledger::Ledger;
use super::load::{self, Backend, Client, History, Measurement, Plan};
use super::local::Local;
use super::long_run::LongRun;
use super::meters::{LocalMeters, Meters, Readings};
use super::report::{Config, Report, Verified};
use super::sweep::{Step, Sweep};
use super::target::{Target, TargetError, Topology};
use super::{nodes, ports, verify};
use raftyard_node::status::Trace;
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::memory::resident_bytes;
use raftyard_terminal::progress::Progress;
use std::num::{NonZeroU32, NonZeroU64};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// After the load, the replicas are compared in their current state if they make no progress for this long.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum warm-up time for each step of a sweep.
const STEP_WARMUP_MAX: Duration = Duration::from_millis(200);

/// The context that all steps of a run share.
pub(super) struct Run<'a> {
    pub(super) config: &'a Config,
    pub(super) progress: &'a mut Progress,
    pub(super) interrupt: &'a Interrupt,
}

/// The measurements of the load.
#[derive(Default)]
pub(super) struct Measured {
    /// None for a closed loop.
    pub(super) rate: Option<u32>,
    pub(super) load: Measurement,
    pub(super) sweep: Option<Sweep>,
    /// The bytes that were written during the load and its warm-ups. They are unknown for running nodes.
    pub(super) written: Option<Written>,
    pub(super) long_run: Option<LongRun>,
}

/// A finished run and its report.
pub(super) struct FinishedRun {
    pub(super) report: Report,
    pub(super) findings: Findings,
    /// Set if the running nodes failed before the end of the run.
    pub(super) failure: Option<TargetError>,
}

impl Run<'_> {
    /// Runs against a new cluster in this process.
    pub(super) fn in_process(mut self) -> Result<FinishedRun, BenchError> {
        let args = &self.config.args;
        let settled = args.long.then(Arc::<SharedOutcomes>::default);
        let ledger = Ledger::new(args.nodes, args.groups, settled.clone());
        let trace = NonZeroU32::new(args.stages).map(Trace::new);
        let data = DataDir::make(args.data_dir.as_deref())?;
        let addresses = ports::free_runs(args.nodes, 1).map_err(ClusterError::Ports)?;
        let layout = Layout { addresses, local: 0..args.nodes, pin: self.config.pinned };
        // Open the cluster first, because a node reports unmet host requirements in one clear line.
        let cluster = Cluster::open(args, layout, &data, &ledger, trace.as_ref(), self.interrupt)?;

        let without_groups = resident_bytes();
        let routes = nodes::prepare(&cluster, args, self.progress, self.interrupt)?;
        let growth = resident_bytes().saturating_sub(without_groups);

        let leaders = routes.leaders();
        let history = settled.map_or_else(History::default, |settled| History::bounded(args.groups, settled));
        let mut client = self.start_client(Local::new(args, &cluster, routes), leaders, history, trace)?;
        let mut meters = LocalMeters::new(args, self.config.pinned, &data, Some((&cluster, &ledger)))?;
        let measured = self.measure(&mut client, &mut meters)?;
        let readings = meters.finish();
        let stale_reads = client.backend.check.stale_reads();
        let mut history = client.history;

        self.progress.phase("verifying", 1);
        nodes::wait_for_replicas(&cluster, args, CATCH_UP_TIMEOUT, self.interrupt)?;
        cluster.shutdown()?;
        let findings = match history.expected.take() {
            Some(expected) => expected.verify(&history.writes, ledger.take_folded()),
            None => verify::verify(&history.writes, &Ledger::by_group(&ledger.take(), args.groups as usize)).into(),
        };

        let verified = Verified::of(&findings, stale_reads);
        let mut report = Report::new(self.config.clone(), measured, readings, &history, verified);
        report.rss_bytes_per_replica = (!args.path.has_partitions()).then(|| growth as f64 / args.replicas() as f64);
        Ok(FinishedRun { report, findings, failure: None })
    }

    /// Runs against a new cluster whose nodes are `raftyard bench node` processes.
    pub(super) fn on_hosts(mut self) -> Result<FinishedRun, BenchError> {
        let args = &self.config.args;
        self.progress.phase("waiting for the hosts", 1);
        let hosts = Hosts::start(args, self.interrupt)?;
        let routes = nodes::prepare(&hosts, args, self.progress, self.interrupt)?;

        // This trace receives no events. It selects the same writes as the traces of the hosts.
        let trace = NonZeroU32::new(args.stages).map(Trace::new);
        let leaders = routes.leaders();
        let mut client = self.start_client(Remote::new(args, &hosts, routes), leaders, History::default(), trace)?;
        let measured = self.measure(&mut client, &mut &hosts)?;

        self.progress.phase("verifying", 1);
        nodes::wait_for_replicas(&hosts, args, CATCH_UP_TIMEOUT, self.interrupt)?;
        let (readings, sequences) = hosts.finish(args.groups)?;
        let findings =
            verify::verify(&client.history.writes, &Ledger::by_group(&sequences, args.groups as usize)).into();

        let verified = Verified::of(&findings, client.backend.check.stale_reads());
        let config = Config { pinned: readings.iter().all(|host| host.pinned), ..self.config.clone() };
        let combined = Readings::combine(&readings);
        let summaries = client.backend.summarise(&args.hosts, readings, &measured.load);
        let mut report = Report::new(config, measured, combined, &client.history, verified);
        report.hosts = summaries;
        Ok(FinishedRun { report, findings, failure: None })
    }

    /// Runs against running nodes, whose replicas cannot be inspected.
    pub(super) fn on_target(mut self, topology: &Topology) -> Result<FinishedRun, BenchError> {
        let args = &self.config.args;
        let mut client = Client::new(args, Target::new(topology, args.connections), topology.leaders.clone(), None);
        let data = DataDir::make(args.data_dir.as_deref())?;
        let mut meters = LocalMeters::new(args, false, &data, None)?;
        let measured = self.measure(&mut client, &mut meters);
        self.progress.phase("verifying", 1);
        // Run this even after an interruption, because it deletes the keys.
        let finished = client.backend.finish();
        let measured = match measured {
            Ok(measured) => measured,
            Err(error) => return Err(finished.err().map_or(error, BenchError::from)),
        };
        let mut readings = meters.finish();
        readings.environment.insert("target_version".to_owned(), topology.version.clone());
        let verified = Verified { stale_reads: Some(client.backend.stale_reads()), ..Verified::default() };
        let mut report = Report::new(self.config.clone(), measured, readings, &client.history, verified);
        report
            .notes
            .extend(client.backend.last_error.map(|error| format!("the last error returned by a node: {error:.200}")));
        report.notes.extend(finished.as_ref().err().map(ToString::to_string));
        Ok(FinishedRun { report, findings: Findings::default(), failure: finished.err() })
    }

    /// Preloads the records, if there are any, and creates the client.
    fn start_client<B: Backend>(
        &mut self,
        mut backend: B,
        leaders: Vec<u16>,
        mut history: History,
        trace: Option<Trace>,
    ) -> Result<Client<B>, BenchError> {
        let args = &self.config.args;
        load::preload(args, &mut backend, &mut history, self.progress, self.interrupt)?;

        let mut client = Client::new(args, backend, leaders, trace);
        client.history = history;
        Ok(client)
    }

    fn measure(
        &mut self,
        client: &mut Client<impl Backend>,
        meters: &mut dyn Meters<'_>,
    ) -> Result<Measured, BenchError> {
        let args = &self.config.args;

        // By default the kernel may wake the client 50 us late. If this call fails, the delay counts as latency.
        let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
        let sweep = args.sweep.as_ref().map(|rates| Sweep::run(rates, |rate| self.step(client, rate))).transpose()?;
        let rate = sweep.as_ref().map(Sweep::half_rate).or(args.rate);
        let plan = Plan { rate, warmup: args.warmup, duration: args.duration / if args.no_pause { 1 } else { 2 } };

        let mut measured = Measured { rate, sweep, ..Measured::default() };
        self.measure_baseline(meters, rate)?;
        self.probed_load("load", client, plan, meters, &mut measured)?;
        if !args.no_pause {
            self.measure_baseline(meters, rate)?;
            self.probed_load("load, second half", client, plan, meters, &mut measured)?;
        }
        self.measure_baseline(meters, rate)?;

        Ok(measured)
    }

    fn measure_baseline(&mut self, meters: &mut dyn Meters<'_>, rate: Option<u32>) -> Result<(), BenchError> {
        self.progress.phase("measuring the baseline", 1);
        meters.measure_baseline(rate, self.interrupt)
    }

    /// Runs one phase of the measured load, and records how much the nodes write during it.
    fn probed_load(
        &mut self,
        phase: &'static str,
        client: &mut Client<impl Backend>,
        plan: Plan,
        meters: &mut dyn Meters<'_>,
        into: &mut Measured,
    ) -> Result<(), BenchError> {
        // Discard the writes of the baseline and the sweep.
        meters.take_written()?;

        let acknowledged = Arc::clone(&client.acknowledged);
        if self.config.args.long
            && let Some(monitor) = meters.monitor(&acknowledged)
        {
            let (loaded, sampled) = std::thread::scope(|scope| {
                let (stop, stopped) = mpsc::channel();
                let monitor = scope.spawn(move || monitor.run(plan, &stopped));
                let loaded = self.load(phase, client, plan, &mut into.load);
                drop(stop);
                (loaded, monitor.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            });
            loaded?;
            into.long_run = Some(sampled.0);
            into.written = Some(sampled.1);
        } else {
            self.load(phase, client, plan, &mut into.load)?;
        }

        if let Some(written) = meters.take_written()? {
            *into.written.get_or_insert_default() += written;
        }
        Ok(())
    }

    fn step(&mut self, client: &mut Client<impl Backend>, rate: u32) -> Result<Step, BenchError> {
        let args = &self.config.args;
        let plan = Plan { rate: Some(rate), warmup: args.warmup.min(STEP_WARMUP_MAX), duration: args.step_duration };
        let mut measurement = Measurement::default();
        self.load("sweep", client, plan, &mut measurement)?;
        Ok(Step::of(rate, &measurement))
    }

    fn load(
        &mut self,
        phase: &'static str,
        client: &mut Client<impl Backend>,
        plan: Plan,
        into: &mut Measurement,
    ) -> Result<(), BenchError> {
        self.progress.phase(phase, (plan.warmup + plan.duration).as_millis() as u64);
        client.run(plan, into, self.progress, self.interrupt);
        BenchError::check(self.interrupt)?;
        client.backend.check_health()
    }
}
