//! Compares the throughput of the example's storage engine in interleaved rounds: standalone with and without an fsync before
//! each response, on one node, and replicated.

use crate::Failure;
use crate::load::median;
use crate::testbed::Testbed;
use clap::Args;
use raftyard::entries::{LogIndex, Term};
use raftyard::machine::{ApplyThreads, Command};
use raftyard::settings::NodeConfig;
use raftyard::{Bytes, GroupId};
use raftyard_redb_engine::{Partition, open_store};
use raftyard_testkit::Rng;
use std::collections::VecDeque;
use std::io;
use std::time::{Duration, Instant};

/// Number of keys per partition.
const KEYS: u64 = 100;

#[derive(Clone, Debug, Args)]
pub(crate) struct Options {
    /// Rounds, each with new databases
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Duration of each part of a round in seconds
    #[arg(long, value_name = "S", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Writes in flight; without Raftyard, this many writes share an fsync
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=4096))]
    writers: u64,
}

pub(crate) fn run(options: &crate::Options, engine: &Options) -> Result<(), Failure> {
    println!("{:>8}{:>16}{:>16}{:>16}{:>16}", "writes/s", "bare, no fsync", "bare, fsync", "one node", "replicated");
    let print = |name: &str, [a, b, c, d]: [f64; 4]| println!("{name:>8}{a:>16.0}{b:>16.0}{c:>16.0}{d:>16.0}");
    let (one, mut rounds) = (crate::Options { nodes: 1, ..options.clone() }, Vec::new());
    for round in 1..=engine.rounds {
        let rates = [
            standalone(options, engine, false)?,
            standalone(options, engine, true)?,
            hosted(&one, engine)?,
            hosted(options, engine)?,
        ];
        print(&round.to_string(), rates);
        rounds.push(rates);
    }
    print("median", [0, 1, 2, 3].map(|part| median(rounds.iter().map(|rates| rates[part]).collect())));
    Ok(())
}

fn standalone(options: &crate::Options, engine: &Options, synced: bool) -> Result<f64, Failure> {
    let dir = tempfile::tempdir_in(&options.dir)?;
    let store = open_store(&dir.path().join("alone.redb"))?;
    let mut partitions = (1..=options.groups).map(|id| Partition::open(&store, id)).collect::<Result<Vec<_>, _>>()?;
    rate(options, engine, |number, partition, data| {
        partitions[partition].set([Command { index: LogIndex(number), term: Term(1), data: &data }].into_iter())?;
        if synced && number.is_multiple_of(engine.writers) {
            store.sync()?;
        }
        Ok(1)
    })
}

fn hosted(options: &crate::Options, engine: &Options) -> Result<f64, Failure> {
    let testbed = Testbed::open_with(
        options,
        &NodeConfig { leader_handovers_per_second: 0, ..NodeConfig::default() },
        |builder, data_dir| {
            let store = open_store(&data_dir.with_extension("redb"))?;
            let partitions = move |group: GroupId| Partition::open(&store, group.0).map_err(io::Error::other);
            // Use one thread, because the database allows only one writer at a time.
            Ok(builder.open(ApplyThreads::new(1, partitions))?)
        },
    )?;
    let mut in_flight = VecDeque::new();
    let rate = rate(options, engine, |_, partition, data| {
        in_flight.push_back(testbed.handle(partition, testbed.leaders[partition]).propose(data));
        let full = in_flight.len() as u64 == engine.writers;
        Ok(in_flight.pop_front_if(|_| full).map(raftyard::requests::Propose::wait).transpose()?.is_some().into())
    });
    testbed.shutdown()?;
    rate
}

/// Measures writes per second. `write` receives the number, partition and command of the next write, and returns how many
/// writes it completed.
fn rate(
    options: &crate::Options,
    engine: &Options,
    mut write: impl FnMut(u64, usize, Bytes) -> Result<u64, Failure>,
) -> Result<f64, Failure> {
    let (mut rng, mut done, started) = (Rng::new(5), 0, Instant::now());
    for number in (1..).take_while(|_| started.elapsed() < Duration::from_secs(engine.seconds)) {
        let mut command = format!("{}=", rng.below(KEYS)).into_bytes();
        command.resize(options.value_bytes.max(command.len()), b'v');
        done += write(number, rng.below(options.groups) as usize, command.into())?;
    }
    Ok(done as f64 / started.elapsed().as_secs_f64())
}
