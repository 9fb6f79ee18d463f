//! The measurements that are taken on the nodes' hosts: the hardware baselines, memory and written bytes.

use super::baseline::{Baseline, BaselineMeter};
use super::cluster::Cluster;
use super::data_dir::DataDir;
use super::disk::{DiskMeter, Written};
use super::environment::{self, Environment};
use super::ledger::Ledger;
use super::long_run::Monitor;
use super::options::BenchArgs;
use super::paced_baseline::{PacedBaseline, PacedMeter};
use super::{BenchError, cpus};
use raftyard_node::baseline::Via;
use raftyard_node::settings::IoDriver;
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::memory::resident_bytes;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;

/// The meters of all hosts of a run. They may borrow the nodes.
pub(super) trait Meters<'nodes> {
    /// Adds one moment to the baselines. `rate` is that of an open loop. No load may be running.
    fn measure_baseline(&mut self, rate: Option<u32>, interrupt: &Interrupt) -> Result<(), BenchError>;

    /// Returns the bytes that the nodes have written since the previous call, if they are known.
    fn take_written(&mut self) -> Result<Option<Written>, BenchError>;

    /// Returns the monitor of a long run, if the nodes run in this process.
    fn monitor<'a>(&'a mut self, _acknowledged: &'a AtomicU64) -> Option<Monitor<'a, 'nodes>> {
        None
    }
}

/// The results of one host's meters.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Readings {
    pub(super) cpus: usize,
    pub(super) pinned: bool,
    /// The resident memory at the end of the load.
    pub(super) rss_bytes: u64,
    pub(super) environment: Environment,
    pub(super) floor: Baseline,
    /// None for a closed loop.
    pub(super) paced_floor: Option<PacedBaseline>,
}

impl Readings {
    /// Returns the readings of the host whose disk completes a majority, with the memory of all hosts.
    pub(super) fn combine(hosts: &[Readings]) -> Readings {
        let mut sorted = hosts.to_vec();
        sorted.sort_by(|left, right| left.durable_write_us().total_cmp(&right.durable_write_us()));

        let rss_bytes = hosts.iter().map(|host| host.rss_bytes).sum();
        Readings { rss_bytes, ..sorted.swap_remove(hosts.len() / 2) }
    }

    pub(super) fn durable_write_us(&self) -> f64 {
        self.floor.pooled.own.durable_write_us.p50
    }
}

/// The meters of this host.
pub(super) struct LocalMeters<'a> {
    args: &'a BenchArgs,
    directory: PathBuf,
    baseline: BaselineMeter,
    paced: Option<PacedMeter>,
    nodes: Option<(DiskMeter<'a>, &'a Ledger)>,
    readings: Readings,
}

impl<'a> LocalMeters<'a> {
    /// Creates meters whose baselines have `args.nodes` writers. `nodes` are the nodes in this process.
    pub(super) fn new(
        args: &'a BenchArgs,
        pinned: bool,
        data: &DataDir,
        nodes: Option<(&'a Cluster, &'a Ledger)>,
    ) -> Result<LocalMeters<'a>, BenchError> {
        // If locked memory is scarce, only some nodes may have fallen back.
        let drivers = nodes.iter().flat_map(|(cluster, _)| cluster.nodes()).filter_map(|node| node.io_driver());
        let io_driver = drivers.min_by_key(|driver| *driver == IoDriver::IoUring);
        let own = match io_driver {
            Some(IoDriver::IoUring) => Via::IoUring,
            Some(IoDriver::Epoll) => Via::Epoll,
            Some(IoDriver::EpollBuffered) => Via::EpollBuffered,
            _ => Via::Runtime,
        };

        let directory = data.make_for_baseline()?;
        let mut environment = environment::describe(&directory);
        environment.extend(io_driver.map(|driver| ("io_driver".to_owned(), driver.to_string())));

        let nodes = nodes.map(|(cluster, ledger)| {
            let directories = cluster.nodes().map(|node| data.of_node(node.id().0));
            (DiskMeter::new(cluster.nodes(), directories), ledger)
        });

        Ok(LocalMeters {
            args,
            baseline: BaselineMeter::new(directory.clone(), own, args.nodes, args.duration),
            directory,
            paced: None,
            nodes,
            readings: Readings { cpus: cpus::available(), pinned, environment, ..Readings::default() },
        })
    }

    pub(super) fn finish(self) -> Readings {
        Readings { floor: self.baseline.finish(), paced_floor: self.paced.map(PacedMeter::finish), ..self.readings }
    }
}

impl<'nodes> Meters<'nodes> for LocalMeters<'nodes> {
    fn measure_baseline(&mut self, rate: Option<u32>, interrupt: &Interrupt) -> Result<(), BenchError> {
        // The last baseline directly follows the load.
        self.readings.rss_bytes = resident_bytes();

        if let Some(rate) = rate.filter(|_| self.paced.is_none()) {
            self.paced = PacedMeter::new(&self.directory, self.args, self.readings.pinned, rate)
                .map_err(BenchError::Baseline)?;
        }

        self.baseline.measure(interrupt)?;
        self.paced.as_mut().map(PacedMeter::measure).transpose().map_err(BenchError::Baseline)?;
        Ok(())
    }

    fn take_written(&mut self) -> Result<Option<Written>, BenchError> {
        Ok(self.nodes.as_mut().map(|(disk, _)| disk.take()))
    }

    fn monitor<'a>(&'a mut self, acknowledged: &'a AtomicU64) -> Option<Monitor<'a, 'nodes>> {
        self.nodes.as_mut().map(|(disk, ledger)| Monitor { disk, ledger, acknowledged })
    }
}
