//! Measures the latency of lightly loaded groups with engines, alternately with and without a group that blocks or sends a
//! snapshot.

use crate::Failure;
use crate::load::{Load, Tally, median};
use crate::testbed::Testbed;
use clap::Args;
use raftyard::entries::{LogIndex, LogPosition};
use raftyard::machine::{ApplyThreads, Base, Engine, EngineSink, SnapshotSource};
use raftyard::settings::NodeConfig;
use raftyard::{
    Bytes, Commands, Configuration, GroupConfig, GroupId, Member, Node, NodeId, ReplicaId, Responses, StateMachine,
};
use raftyard_benches::clock::Clock;
use raftyard_testkit::Rng;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Args)]
struct Light {
    /// Rounds, each with and without the other group
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Total operations per second of all light groups
    #[arg(long, value_name = "N", default_value_t = 500.0)]
    rate: f64,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Blocking {
    #[command(flatten)]
    light: Light,
    /// How long each call of the engine blocks, on every node
    #[arg(long, value_name = "MS", default_value_t = 500, value_parser = clap::value_parser!(u64).range(1..=4000))]
    block_ms: u64,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct Snapshot {
    #[command(flatten)]
    light: Light,
    /// Size of the snapshot
    #[arg(long, value_name = "MIB", default_value_t = 1024)]
    mib: u32,
    /// The nodes' snapshot bandwidth limit, if it differs from the default
    #[arg(long, value_name = "MIB")]
    mib_per_second: Option<u32>,
    /// Write and fsync the received snapshot on the logs' disk, instead of only counting its bytes
    #[arg(long)]
    to_disk: bool,
}

/// Responds with the current time. It claims to have durable storage, so that its snapshots are not written to the log.
#[derive(Clone, Default)]
struct Neighbour {
    applied: LogPosition,
    blocks: Duration,
    snapshot_bytes: usize,
    dir: Option<PathBuf>,
    /// The received snapshot. It is kept until the end, because deleting a large file would stall the disk.
    _file: Option<Arc<File>>,
}

impl Engine for Neighbour {
    fn durable(&self) -> io::Result<Option<Base>> {
        Ok(Some(Base { position: self.applied, ..Base::initial(Arc::new(Configuration::joining())) }))
    }

    fn apply(&mut self, commands: Commands<'_>, responses: &mut Responses) -> io::Result<()> {
        if let Some(last) = commands.clone().last() {
            std::thread::sleep(self.blocks);
            self.applied = LogPosition { index: last.index, term: last.term };
        }
        Clock.apply(commands, responses);
        Ok(())
    }

    fn snapshot(&mut self) -> io::Result<Option<Box<dyn SnapshotSource + Send>>> {
        Ok(Some(Box::new(OutgoingSnapshot(self.snapshot_bytes))))
    }

    fn restore(&mut self) -> io::Result<Option<Box<dyn EngineSink>>> {
        let file = self.dir.as_ref().map(tempfile::tempfile_in).transpose()?;
        Ok(Some(Box::new(IncomingSnapshot { engine: self.clone(), file, bytes: 0 })))
    }
}

struct OutgoingSnapshot(usize);

impl SnapshotSource for OutgoingSnapshot {
    fn next(&mut self, bytes_max: usize) -> io::Result<Option<Bytes>> {
        let bytes = self.0.min(bytes_max);
        self.0 -= bytes;
        Ok((bytes > 0).then(|| vec![7; bytes].into()))
    }
}

struct IncomingSnapshot {
    engine: Neighbour,
    file: Option<File>,
    bytes: usize,
}

impl EngineSink for IncomingSnapshot {
    fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        /// Sync in small steps, because one large fsync at the end would stall the logs on the same disk.
        const SYNC_BYTES: usize = 256 << 10;
        self.bytes += chunk.len();
        let Some(file) = &mut self.file else { return Ok(()) };
        file.write_all(chunk)?;
        if self.bytes % SYNC_BYTES < chunk.len() { file.sync_data() } else { Ok(()) }
    }

    fn finish(self: Box<Self>, base: &Base) -> io::Result<Box<dyn Engine>> {
        assert_eq!(self.bytes, self.engine.snapshot_bytes, "the snapshot must be complete");
        self.file.iter().try_for_each(File::sync_data)?;
        Ok(Box::new(Neighbour { applied: base.position, _file: self.file.map(Arc::new), ..self.engine }))
    }
}

pub(crate) fn blocking(options: &crate::Options, blocking: &Blocking) -> Result<(), Failure> {
    let other = Neighbour { blocks: Duration::from_millis(blocking.block_ms), ..Neighbour::default() };
    compare(options, &blocking.light, other, |nodes, group| {
        let config = led_by_first(group, nodes.len())?;
        nodes.iter().try_for_each(|node| node.create_group(config.clone()).wait())?;
        nodes[0].group(group).wait_for_leader(TIMEOUT)?;
        for _ in 0..3000_u64.div_ceil(blocking.block_ms) {
            nodes[0].group(group).propose("x").wait()?;
        }
        Ok(())
    })
}

pub(crate) fn snapshot(options: &crate::Options, snapshot: &Snapshot) -> Result<(), Failure> {
    let dir = snapshot.to_disk.then(|| options.dir.clone());
    let other = Neighbour { snapshot_bytes: (snapshot.mib as usize) << 20, dir, ..Neighbour::default() };
    compare(options, &snapshot.light, other, |nodes, group| {
        let [sender, receiver, ..] = nodes else {
            return Err("--nodes: a snapshot transfer needs at least 2 nodes".into());
        };
        if let Some(mib) = snapshot.mib_per_second {
            nodes.iter().for_each(|node| node.limit_snapshots(u64::from(mib) << 20));
        }
        let (config, leader) = (led_by_first(group, 2)?, sender.group(group));
        sender.create_group(config.clone()).wait()?;
        leader.wait_for_leader(TIMEOUT)?;
        leader.compact(leader.propose("x").wait()?.index).wait()?;
        receiver.create_group(config).wait()?;
        let started = Instant::now();
        while receiver.group(group).status().wait()?.applied_index == LogIndex(0) {
            if started.elapsed() > TIMEOUT {
                return Err("timed out waiting for the snapshot".into());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    })
}

/// Configures a group on the first `nodes` nodes. Node 1 is the only voter, and the rest are learners.
fn led_by_first(group: GroupId, nodes: usize) -> Result<GroupConfig, Failure> {
    let member = |id| Member { replica: ReplicaId(id), node: NodeId(id) };
    let configuration = Configuration::with_learners(vec![member(1)], (2..=nodes as u64).map(member).collect())?;
    Ok(GroupConfig { group, configuration, preferred_leader: None })
}

/// Each round runs `disturb` on a new group whose engines are `other`, and then measures an undisturbed period of equal length.
fn compare(
    options: &crate::Options,
    light: &Light,
    other: Neighbour,
    disturb: impl Fn(&[&Node], GroupId) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let groups = options.groups;
    let engine = move |group: GroupId| Ok(if group.0 > groups { other.clone() } else { Neighbour::default() });
    let config = NodeConfig { leader_handovers_per_second: 0, ..NodeConfig::default() };
    let testbed =
        Testbed::open_with(options, &config, |builder, _| Ok(builder.open(ApplyThreads::new(2, engine.clone()))?))?;
    let nodes: Vec<&Node> = testbed.nodes().collect();
    let terms = || {
        nodes[0]
            .statuses()
            .wait()
            .map(|all| all.iter().filter(|of| of.group.0 <= groups).map(|of| of.term.0).sum::<u64>())
    };
    under_load(&testbed, options, light, || std::thread::sleep(Duration::from_secs(3)));
    let (terms_before, mut ratios) = (terms()?, Vec::new());
    println!(
        "{:>8}{:>10}{:>12}{:>12}{:>12}{:>12}{:>9}{:>9}",
        "round", "seconds", "p50 ms", "p99 ms", "p50 with", "p99 with", "ratio", "failed"
    );
    for round in 1..=light.rounds {
        let started = Instant::now();
        let (with, done) = under_load(&testbed, options, light, || disturb(&nodes, GroupId(groups + round)));
        done?;
        let took = started.elapsed();
        let (without, ()) = under_load(&testbed, options, light, || std::thread::sleep(took));
        let [p50, p99, p50_with, p99_with] =
            [without.quantile(0.5), without.quantile(0.99), with.quantile(0.5), with.quantile(0.99)];
        let (seconds, ratio, failed) = (took.as_secs_f64(), p99_with / p99, with.offered - with.applied);
        println!(
            "{round:>8}{seconds:>10.1}{p50:>12.3}{p99:>12.3}{p50_with:>12.3}{p99_with:>12.3}{ratio:>9.2}{failed:>9}"
        );
        ratios.push(ratio);
    }
    let (ratio, elections) = (median(ratios), terms()? - terms_before);
    println!(
        "median: the light groups' p99 is {ratio:.2} times their p99 without the other group; {elections} elections"
    );
    testbed.shutdown()
}

/// Measures the light groups while `work` runs.
fn under_load<T>(testbed: &Testbed, options: &crate::Options, light: &Light, work: impl FnOnce() -> T) -> (Tally, T) {
    let (keep_running, stop_signal) = std::sync::mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let load = scope.spawn(move || {
            let (mut load, mut rng, started) = (Load::new(testbed, options.value_bytes), Rng::new(3), Instant::now());
            while stop_signal.recv_timeout(Duration::from_micros(400))
                == Err(std::sync::mpsc::RecvTimeoutError::Timeout)
            {
                for _ in load.tally.offered..(light.rate * started.elapsed().as_secs_f64()) as u64 {
                    load.offer(rng.below(options.groups) as usize);
                }
                load.collect();
            }
            while load.in_flight() > 0 {
                std::thread::yield_now();
                load.collect();
            }
            load.tally
        });
        let done = work();
        drop(keep_running);
        (load.join().expect("the load does not panic"), done)
    })
}
