//! Measures how the throughput of a store whose commits sleep grows with the number of cores. Such a store needs no CPU time, so the
//! result does not depend on the number of CPUs.

use crate::Failure;
use crate::load::median;
use clap::Args;
use raftyard::entries::LogPosition;
use raftyard::settings::NodeConfig;
use raftyard::store::{GroupBatch, Offer, Snapshot, Store};
use raftyard::{Bytes, GroupId};
use raftyard_benches::cluster::{Cluster, group_configs};
use raftyard_testkit::{Rng, TIMEOUT, free_port_ranges};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const IN_FLIGHT: usize = 2048;
const DURATION: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Rounds, each with new nodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// The number of cores that is compared with one core
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(2..=64))]
    cores: u16,
    /// How long a commit sleeps for each of its commands
    #[arg(long, value_name = "US", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=400))]
    sleep_us: u64,
}

struct Sleeping {
    per_command: Duration,
    is_concurrent: bool,
}

impl Store for Sleeping {
    fn open(&self, _: GroupId) -> io::Result<LogPosition> {
        Ok(LogPosition::default())
    }

    fn apply(&self, batch: &mut [GroupBatch<'_>]) -> io::Result<()> {
        std::thread::sleep(batch.iter().flat_map(GroupBatch::commands).map(|_| self.per_command).sum());
        Ok(())
    }

    fn accepts_concurrent_batches(&self) -> bool {
        self.is_concurrent
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self, _: GroupId) -> io::Result<Option<Snapshot>> {
        Ok(None)
    }

    fn offer(&self, _: GroupId, _: &[u8]) -> io::Result<Offer> {
        Ok(Offer::Reject)
    }

    fn destroy(&self, _: GroupId) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn run(options: &crate::Options, scaling: &Options) -> Result<(), Failure> {
    let many = format!("{} cores", scaling.cores);
    println!("{:>8}{:>12}{many:>12}{:>24}", "writes/s", "1 core", format!("{many}, concurrent"));
    let print = |name: &str, [a, b, c]: [f64; 3]| println!("{name:>8}{a:>12.0}{b:>12.0}{c:>24.0}");
    let mut rounds = Vec::new();
    for round in 1..=scaling.rounds {
        let store = |is_concurrent| Sleeping { per_command: Duration::from_micros(scaling.sleep_us), is_concurrent };
        let rates = [
            rate(options, 1, store(true))?,
            rate(options, scaling.cores, store(false))?,
            rate(options, scaling.cores, store(true))?,
        ];
        print(&round.to_string(), rates);
        rounds.push(rates);
    }
    print("median", [0, 1, 2].map(|part| median(rounds.iter().map(|rates| rates[part]).collect())));
    Ok(())
}

/// Returns the writes per second of a single node.
fn rate(options: &crate::Options, cores: u16, store: Sleeping) -> Result<f64, Failure> {
    let mut cluster = Cluster::new(&options.dir, free_port_ranges(1, cores))?;
    cluster.start(0, |args| Ok(args.builder(NodeConfig::default()).cores(cores).open_store(Arc::new(store))?))?;
    let node = cluster.node(0)?;

    node.create_groups(group_configs(1..=options.groups, [1], |_| None)?).wait()?;
    let groups: Vec<_> = (1..=options.groups).map(|id| node.group(GroupId(id))).collect();
    groups.iter().try_for_each(|group| group.wait_for_leader(TIMEOUT).map(drop))?;

    let (value, mut rng) = (Bytes::from(vec![7; options.value_bytes]), Rng::new(1));
    let mut propose = || groups[rng.index(groups.len())].propose(value.clone());
    let (started, mut applied) = (Instant::now(), 0);
    let mut in_flight: VecDeque<_> = (0..IN_FLIGHT).map(|_| propose()).collect();
    while let Some(oldest) = in_flight.pop_front() {
        oldest.wait()?;
        applied += 1;
        in_flight.extend((started.elapsed() < DURATION).then(&mut propose));
    }
    let rate = f64::from(applied) / started.elapsed().as_secs_f64();
    cluster.shutdown()?;
    Ok(rate)
}
