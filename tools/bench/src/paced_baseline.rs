//! The hardware baseline of an open loop: bare durable writes at the pace of the load.
//!
//! A disk and a CPU that are idle between writes respond more slowly than they do to back-to-back writes. A baseline of
//! back-to-back writes would attribute that delay to Raftyard. The same holds for the CPU: a write is faster on the CPU that
//! handles the disk's interrupts, so each writer is pinned like its node.
//!
//! The writers are an open loop, like the load. An operation's latency counts from its scheduled start, so a stall of the host delays
//! every operation that is due meanwhile, and not only one write.

use super::baseline::Quantiles;
use super::cpus::NodeCpus;
use super::load::Schedule;
use super::options::{Arrivals, BenchArgs};
use super::random::Random;
use raftyard_storage::aligned::AlignedBuf;
use raftyard_storage::device::write_durably;
use raftyard_storage::io::BLOCK_BYTES;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The size of each writer's file. The writer overwrites the file cyclically.
const FILE_BYTES: usize = 4 << 20;
/// The limits for the duration of one measurement.
const TIME_MIN: Duration = Duration::from_millis(10);
const TIME_MAX: Duration = Duration::from_secs(2);
/// The first operation is due after this time, in which the writers' threads start.
const START_DELAY: Duration = Duration::from_millis(2);

/// A faster load is measured at this rate, which no writer reaches without batching. This bounds the number of samples.
const RATE_MAX: u32 = 100_000;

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
    /// The time from an operation's scheduled start to the end of the first write that starts afterwards. Reports from earlier
    /// versions lack it.
    pub(super) latency_us: Option<Quantiles>,
}

/// What one or more writers have measured.
#[derive(Default)]
struct Samples {
    writes: Vec<Duration>,
    latencies: Vec<Duration>,
}

impl PacedBaseline {
    /// The latencies with which those of the load are compared.
    pub(super) fn latency(&self) -> Quantiles {
        self.latency_us.unwrap_or(self.durable_write_us)
    }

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
    samples: Samples,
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
            samples: Samples::default(),
        }))
    }

    /// Call this only while no load is running. All writers follow the same schedule, as the replicas of a group do.
    pub(super) fn measure(&mut self) -> io::Result<()> {
        let (started_at, seed, time) = (Instant::now() + START_DELAY, self.random.next(), self.time);
        let samples = std::thread::scope(|scope| {
            let writers = self.writers.iter().map(|(file, cpus)| {
                let schedule = Schedule::new(self.arrivals, self.rate.min(RATE_MAX), seed, 0, time.as_nanos() as u64);
                std::thread::Builder::new().spawn_scoped(scope, move || {
                    cpus.iter().for_each(NodeCpus::pin_this_thread);
                    // The client does the same. By default, the kernel may wake a thread 50 us late.
                    let _ = rustix::thread::set_current_timer_slack(NonZeroU64::new(1));
                    write_on_schedule(schedule, started_at, block_writer(file))
                })
            });
            let writers = writers.collect::<io::Result<Vec<_>>>()?.into_iter();
            let joined = writers.map(|writer| writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            joined.collect::<io::Result<Vec<_>>>()
        })?;
        for Samples { writes, latencies } in samples {
            self.samples.writes.extend(writes);
            self.samples.latencies.extend(latencies);
        }
        self.measured_for += time;
        Ok(())
    }

    pub(super) fn finish(self) -> PacedBaseline {
        let writers = self.writers.len() as u16;
        let achieved_per_s = self.samples.writes.len() as f64 / f64::from(writers) / self.measured_for.as_secs_f64();
        PacedBaseline {
            writers,
            offered_per_s: self.rate,
            achieved_per_s,
            durable_write_us: Quantiles::of(self.samples.writes),
            latency_us: Some(Quantiles::of(self.samples.latencies)),
        }
    }
}

/// Creates a file whose blocks have all been written, so that later writes change no metadata.
fn prepare(path: &Path) -> io::Result<File> {
    let file = raftyard_node::baseline::create_file(path)?;
    file.write_all_at(&AlignedBuf::zeroed(FILE_BYTES), 0)?;
    file.sync_all()?;
    Ok(file)
}

/// Returns a function that makes the next block of `file` durable.
fn block_writer(file: &File) -> impl FnMut() -> io::Result<()> {
    let (mut block, mut count) = (AlignedBuf::zeroed(BLOCK_BYTES), 0);
    move || {
        block.fill((count % 251) as u8 + 1);
        let offset = (count * BLOCK_BYTES % FILE_BYTES) as u64;
        count += 1;
        write_durably(file.as_fd(), &block, offset).map(drop)
    }
}

/// Each write completes all operations that are due when it starts, as a batch of a log does.
fn write_on_schedule(
    mut schedule: Schedule,
    started_at: Instant,
    mut write: impl FnMut() -> io::Result<()>,
) -> io::Result<Samples> {
    let mut samples = Samples::default();
    while let Some(first) = schedule.pop_due(u64::MAX) {
        std::thread::sleep((started_at + Duration::from_nanos(first)).saturating_duration_since(Instant::now()));
        let start = started_at.elapsed();
        write()?;
        let end = started_at.elapsed();
        samples.writes.push(end - start);
        let operations = std::iter::successors(Some(first), |_| schedule.pop_due(start.as_nanos() as u64));
        samples.latencies.extend(operations.map(|due| end.saturating_sub(Duration::from_nanos(due))));
    }
    Ok(samples)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_counts_for_every_operation_that_is_due_meanwhile() {
        let (schedule, mut stall) =
            (Schedule::new(Arrivals::Fixed, 1000, 1, 0, 50_000_000), Some(Duration::from_millis(60)));
        let write = || {
            stall.take().into_iter().for_each(std::thread::sleep);
            Ok(())
        };
        let Samples { writes, latencies } = write_on_schedule(schedule, Instant::now(), write).unwrap();
        assert!(writes.len() <= 2, "one write completes all operations that have waited");
        assert_eq!(latencies.iter().filter(|latency| **latency >= Duration::from_millis(10)).count(), 50);
    }
}
