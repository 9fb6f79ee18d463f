//! The steps of a run: start a cluster, run the sweep, alternate between baseline measurements and load, and verify the
//! results.

use super::BenchError;
use super::baseline::{Baseline, BaselineMeter};
use super::bounded::{Findings, SharedOutcomes};
use super::cluster::Cluster;
use super::data_dir::DataDir;
use super::disk::{DiskMeter, Written};
use super::environment::{self, Environment};
use super::ledger::Ledger;
use super::load::{Backend, Client, History, Measurement, Plan};
use super::local::Local;
use super::long_run::{LongRun, Monitor};
use super::paced_baseline::{PacedBaseline, PacedMeter};
use super::report::{Config, Report, Verified};
use super::sweep::{Step, Sweep};
use super::target::{Target, TargetError, Topology};
use super::verify;
use raftyard_node::floor::{FloorError, Via};
use raftyard_node::settings::IoDriver;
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
    pub(super) data: &'a DataDir,
    pub(super) progress: &'a mut Progress,
    pub(super) interrupt: &'a Interrupt,
}

/// The measurements from an in-process cluster or from running nodes.
#[derive(Default)]
pub(super) struct Measured {
    /// None for a closed loop.
    pub(super) rate: Option<u32>,
    pub(super) load: Measurement,
    pub(super) sweep: Option<Sweep>,
    pub(super) floor: Baseline,
    pub(super) environment: Environment,
    pub(super) rss_bytes: u64,
    /// None for a closed loop.
    pub(super) paced_floor: Option<PacedBaseline>,
    /// The bytes that were written during the load and its warm-ups. They are unknown for running nodes.
    pub(super) written: Option<Written>,
    pub(super) long_run: Option<LongRun>,
}

/// The measurements that are possible only if the nodes run in this process.
struct Probe<'a> {
    disk: DiskMeter<'a>,
    ledger: &'a Ledger,
    io_driver: Option<IoDriver>,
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
        // Open the cluster first, because a node reports unmet host requirements in one clear line.
        let cluster = Cluster::open(args, self.config.pinned, self.data, &ledger, trace.as_ref(), self.interrupt)?;
        let mut backend = Local::new(args, &cluster);

        let without_groups = resident_bytes();
        let leaders = backend.prepare(self.progress, self.interrupt)?;
        let growth = resident_bytes().saturating_sub(without_groups);

        let mut client = Client::new(args, backend, leaders, trace);
        if let Some(settled) = settled {
            client.history = History::bounded(args.groups, settled);
        }
        let disk = DiskMeter::new(cluster.nodes(), (1..=args.nodes).map(|node| self.data.of_node(node.into())));
        // If locked memory is scarce, only some nodes may have fallen back.
        let drivers = cluster.nodes().filter_map(|node| node.io_driver());
        let io_driver = drivers.min_by_key(|driver| *driver == IoDriver::IoUring);
        let measured = self.measure(&mut client, Some(Probe { disk, ledger: &ledger, io_driver }))?;
        let (mut history, stale_reads) = (client.history, client.backend.stale_reads());

        self.progress.phase("verifying", 1);
        cluster.wait_for_replicas(CATCH_UP_TIMEOUT, self.interrupt);
        cluster.shutdown()?;
        let findings = match history.expected.take() {
            Some(expected) => expected.verify(&history.writes, ledger.take_folded()),
            None => verify::verify(&history.writes, &ledger.by_group(&ledger.take())).into(),
        };
        let verified = Verified {
            replicas_equal: Some(findings.replicas_equal()),
            acknowledged_applied_once: Some(findings.acknowledged_applied_once()),
            stale_reads,
        };
        let mut report = Report::new(self.config.clone(), measured, &history, verified);
        report.rss_bytes_per_replica = (!args.path.has_partitions()).then(|| growth as f64 / args.replicas() as f64);
        Ok(FinishedRun { report, findings, failure: None })
    }

    /// Runs against running nodes, whose replicas cannot be inspected.
    pub(super) fn on_target(mut self, topology: &Topology) -> Result<FinishedRun, BenchError> {
        let args = &self.config.args;
        let mut client = Client::new(args, Target::new(topology, args.connections), topology.leaders.clone(), None);
        let measured = self.measure(&mut client, None);
        self.progress.phase("verifying", 1);
        // Run this even after an interruption, because it deletes the keys.
        let finished = client.backend.finish();
        let mut measured = match measured {
            Ok(measured) => measured,
            Err(error) => return Err(finished.err().map_or(error, BenchError::from)),
        };
        measured.environment.insert("target_version".to_owned(), topology.version.clone());
        let verified = Verified { stale_reads: Some(client.backend.stale_reads()), ..Verified::default() };
        let mut report = Report::new(self.config.clone(), measured, &client.history, verified);
        report
            .notes
            .extend(client.backend.last_error.map(|error| format!("the last error returned by a node: {error:.200}")));
        report.notes.extend(finished.as_ref().err().map(ToString::to_string));
        Ok(FinishedRun { report, findings: Findings::default(), failure: finished.err() })
    }

    fn measure(
        &mut self,
        client: &mut Client<impl Backend>,
        mut probe: Option<Probe<'_>>,
    ) -> Result<Measured, BenchError> {
        let args = &self.config.args;
        let directory = self.data.make_for_baseline()?;
        let io_driver = probe.as_ref().and_then(|probe| probe.io_driver);
        let mut environment = environment::describe(&directory);
        environment.extend(io_driver.map(|driver| ("io_driver".to_owned(), driver.to_string())));

        // By default the kernel may wake the client 50 us late. If this call fails, the delay counts as latency.
        let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
        let sweep = args.sweep.as_ref().map(|rates| Sweep::run(rates, |rate| self.step(client, rate))).transpose()?;
        let rate = sweep.as_ref().map(Sweep::half_rate).or(args.rate);
        let plan = Plan { rate, warmup: args.warmup, duration: args.duration / if args.no_pause { 1 } else { 2 } };

        let paced = rate.map(|rate| PacedMeter::new(&directory, args, self.config.pinned, rate));
        let mut paced = paced.transpose().map_err(FloorError::from)?.flatten();
        let own = match io_driver {
            Some(IoDriver::IoUring) => Via::IoUring,
            Some(IoDriver::Epoll) => Via::Epoll,
            Some(IoDriver::EpollBuffered) => Via::EpollBuffered,
            _ => Via::Runtime,
        };
        let mut meter = BaselineMeter::new(directory, own, args.nodes, args.duration);
        let mut floor = |run: &mut Self| {
            run.progress.phase("measuring the baseline", 1);
            let probes = meter.measure(run.interrupt)?;
            paced.as_mut().map(PacedMeter::measure).transpose().map_err(FloorError::from)?;
            Ok::<_, BenchError>(probes)
        };
        let (mut measured, mut amid) = (Measured { rate, sweep, environment, ..Measured::default() }, None);
        let before = floor(self)?;
        self.probed_load("load", client, plan, probe.as_mut(), &mut measured)?;
        if !args.no_pause {
            amid = Some(floor(self)?);
            self.probed_load("load, second half", client, plan, probe.as_mut(), &mut measured)?;
        }
        measured.rss_bytes = resident_bytes();
        let after = floor(self)?;
        Ok(Measured {
            floor: meter.finish(before, amid, after),
            paced_floor: paced.map(PacedMeter::finish),
            ..measured
        })
    }

    /// Runs one phase of the measured load, and records how much the nodes write during it.
    fn probed_load(
        &mut self,
        phase: &'static str,
        client: &mut Client<impl Backend>,
        plan: Plan,
        probe: Option<&mut Probe<'_>>,
        into: &mut Measured,
    ) -> Result<(), BenchError> {
        let Some(Probe { disk, ledger, .. }) = probe else { return self.load(phase, client, plan, &mut into.load) };
        // Discard the writes of the baseline and the sweep.
        disk.take();
        let written = into.written.get_or_insert_default();
        if self.config.args.long {
            let acknowledged = Arc::clone(&client.acknowledged);
            let monitor = Monitor { disk, ledger, acknowledged: &acknowledged };
            let (loaded, sampled) = std::thread::scope(|scope| {
                let (stop, stopped) = mpsc::channel();
                let monitor = scope.spawn(move || monitor.run(plan, &stopped));
                let loaded = self.load(phase, client, plan, &mut into.load);
                drop(stop);
                (loaded, monitor.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            });
            loaded?;
            (into.long_run, *written) = (Some(sampled.0), sampled.1);
        } else {
            self.load(phase, client, plan, &mut into.load)?;
        }
        *written += disk.take();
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
        BenchError::check(self.interrupt)
    }
}
