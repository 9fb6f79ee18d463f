//! The hardware baseline of an open loop: bare durable writes at the pace of the load.
//!
//! A disk and a CPU that are idle between writes respond more slowly than they do to back-to-back writes. A baseline of
//! back-to-back writes would attribute that delay to Raftyard. The same holds for the CPU: a write is faster on the CPU that
//! handles the disk's interrupts, so each writer is pinned like its node.

use super::baseline::Quantiles;
use super::cpus::NodeCpus;
use super::load::Schedule;
use super::options::{Arrivals, BenchArgs};
use super::random::Random;
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::io::BLOCK_BYTES;
use rustix::fs::OFlags;
use rustix::io::{ReadWriteFlags, pwritev2};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

/// The size of each writer's file. The writer overwrites the file cyclically.
const FILE_BYTES: usize = 4 << 20;
/// The limits for the duration of one measurement.
const TIME_MIN: Duration = Duration::from_millis(10);
const TIME_MAX: Duration = Duration::from_secs(2);

/// The paced baseline in the report.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct PacedBaseline {
    /// The number of concurrent writers, which is one per node.
    pub(super) writers: u16,
    /// The rate at which each writer's writes were scheduled.
    pub(super) offered_per_s: u32,
    /// The rate that each writer reached. It is lower if the disk cannot keep up without batching.
    pub(super) achieved_per_s: f64,
    /// The duration of one write, without any wait for the previous write.
    pub(super) durable_write_us: Quantiles,
}

impl PacedBaseline {
    /// Whether the writers fell so far behind their schedule that their writes were not paced. Random arrivals vary a
    /// little from the offered rate too.
    pub(super) fn has_missed_its_pace(&self) -> bool {
        self.achieved_per_s < 0.8 * f64::from(self.offered_per_s)
    }

    /// Whether there are too few samples for a 99th percentile.
    pub(super) const fn has_few_samples(&self) -> bool {
        self.durable_write_us.count < 100
    }
}

/// Measures the paced baseline at several moments, and pools the samples.
pub(super) struct PacedMeter {
    writers: Vec<(File, Option<NodeCpus>)>,
    rate: u32,
    arrivals: Arrivals,
    random: Random,
    time: Duration,
    measured_for: Duration,
    samples: Vec<Duration>,
}

impl PacedMeter {
    /// Prepares one file per node for a load of `rate` operations per second. Returns `None` if the load has no writes.
    pub(super) fn new(directory: &Path, args: &BenchArgs, pin: bool, rate: u32) -> io::Result<Option<PacedMeter>> {
        let rate = (rate * (100 - args.reads)).div_ceil(100);
        if rate == 0 {
            return Ok(None);
        }
        let writers = (0..args.nodes.into()).map(|node| {
            Ok((prepare(&directory.join(format!("paced-{node}")))?, pin.then(|| NodeCpus::of(args, node))))
        });
        // The first write is due immediately, so a measurement must last a whole number of intervals to show the rate.
        let wanted = (args.duration / 8).clamp(TIME_MIN, TIME_MAX);
        let writes = (wanted.as_nanos() * u128::from(rate)).div_ceil(1_000_000_000) as u64;
        Ok(Some(PacedMeter {
            writers: writers.collect::<io::Result<_>>()?,
            rate,
            arrivals: args.arrivals,
            random: Random::new(args.seed),
            time: Duration::from_secs(writes) / rate,
            measured_for: Duration::ZERO,
            samples: Vec::new(),
        }))
    }

    /// Call this only while no load is running. All writers follow the same schedule, as the replicas of a group do.
    pub(super) fn measure(&mut self) -> io::Result<()> {
        let (started_at, seed, time) = (Instant::now(), self.random.next(), self.time);
        let samples = std::thread::scope(|scope| {
            let writers = self.writers.iter().map(|(file, cpus)| {
                let schedule = Schedule::new(self.arrivals, self.rate, seed, 0, time.as_nanos() as u64);
                std::thread::Builder::new().spawn_scoped(scope, move || {
                    cpus.iter().for_each(NodeCpus::pin_this_thread);
                    write(file, schedule, started_at, time)
                })
            });
            let writers = writers.collect::<io::Result<Vec<_>>>()?.into_iter();
            let joined = writers.map(|writer| writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            joined.collect::<io::Result<Vec<_>>>()
        })?;
        self.samples.extend(samples.into_iter().flatten());
        self.measured_for += time;
        Ok(())
    }

    pub(super) fn finish(self) -> PacedBaseline {
        let writers = self.writers.len() as u16;
        let achieved_per_s = self.samples.len() as f64 / f64::from(writers) / self.measured_for.as_secs_f64();
        PacedBaseline {
            writers,
            offered_per_s: self.rate,
            achieved_per_s,
            durable_write_us: Quantiles::of(self.samples),
        }
    }
}

/// Creates a file whose blocks have all been written, so that later writes change no metadata.
fn prepare(path: &Path) -> io::Result<File> {
    let flags = OFlags::DIRECT.bits().cast_signed();
    let file = File::options().write(true).create_new(true).custom_flags(flags).open(path)?;
    file.write_all_at(&AlignedBuf::zeroed(FILE_BYTES), 0)?;
    file.sync_all()?;
    Ok(file)
}

/// Writes at least once. A writer that falls behind the schedule writes back to back until `time` has elapsed.
fn write(file: &File, mut schedule: Schedule, started_at: Instant, time: Duration) -> io::Result<Vec<Duration>> {
    let (mut block, mut samples) = (AlignedBuf::zeroed(BLOCK_BYTES), Vec::new());
    while let Some(due) = schedule.pop_due(u64::MAX)
        && (samples.is_empty() || started_at.elapsed() < time)
    {
        block.fill((samples.len() % 251) as u8 + 1);
        std::thread::sleep(Duration::from_nanos(due).saturating_sub(started_at.elapsed()));
        let (offset, start) = ((samples.len() * BLOCK_BYTES % FILE_BYTES) as u64, Instant::now());
        pwritev2(file, &[IoSlice::new(&block)], offset, ReadWriteFlags::DSYNC)?;
        samples.push(start.elapsed());
    }
    Ok(samples)
}
