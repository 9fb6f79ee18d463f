//! The data that is recorded during the measured windows of a load. Nothing is summarised while the load runs, because
//! that would stall the client and distort the latencies.

use crate::histogram::Recorder;
use crate::stages::StageRecorders;
use crate::usage::Usage;
use std::time::Duration;

/// The records of one or more windows.
#[derive(Default)]
pub(crate) struct Measurement {
    pub(crate) writes: Recorder,
    pub(crate) reads: Recorder,
    /// Open loop: operations that were due and never acknowledged, with the time until they were abandoned.
    pub(crate) unfinished: Recorder,
    /// Closed loop: the longest wait of an operation that was in flight during a window, but was not acknowledged in
    /// that window.
    pub(crate) omitted_nanos_max: u64,
    pub(crate) stages: Option<StageRecorders>,
    pub(crate) intervals: Vec<Interval>,
    pub(crate) usage: Usage,
}

/// A slice of a window.
pub(crate) struct Interval {
    pub(crate) length: Duration,
    /// The latencies of the operations that were acknowledged in this interval.
    pub(crate) latencies: Recorder,
    /// CPUs that the nodes and the client kept busy.
    pub(crate) cpus: f64,
}

impl Measurement {
    /// Operations acknowledged within the windows.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.intervals.iter().map(|interval| interval.latencies.count()).sum()
    }

    /// Acknowledged operations per second.
    pub(crate) fn throughput(&self) -> f64 {
        self.acknowledged() as f64 / self.intervals.iter().map(|it| it.length).sum::<Duration>().as_secs_f64()
    }

    /// All latencies. Unfinished operations are included, because omitting them would hide the worst latencies of an
    /// overloaded cluster.
    pub(crate) fn latencies(&self) -> Recorder {
        Recorder::merged([&self.writes, &self.reads, &self.unfinished])
    }
}

/// Minimum length of an interval, if a window has several intervals.
const INTERVAL_NANOS_MIN: u64 = 100_000_000;
/// Maximum number of intervals in a window.
const INTERVALS_MAX: u64 = 150;

/// One window that is being recorded; times are nanoseconds of the backend's clock.
pub(super) struct Window<'a> {
    pub(super) measurement: &'a mut Measurement,
    span: std::ops::Range<u64>,
    interval_nanos: u64,
    /// Index of the window's first interval in the measurement.
    first: usize,
    /// Index of the first interval that has not ended.
    current: usize,
    pub(super) next_tick: u64,
    /// The usage when the window started.
    started_at: Option<Usage>,
    /// The time and the process's CPU time at the last tick.
    ticked: (u64, Duration),
}

impl<'a> Window<'a> {
    /// Allocates the intervals, and only then asks for the window's `start`.
    pub(super) fn new(measurement: &'a mut Measurement, length: Duration, start: impl FnOnce() -> u64) -> Window<'a> {
        let nanos = length.as_nanos() as u64;
        let count = (nanos / INTERVAL_NANOS_MIN).clamp(1, INTERVALS_MAX);
        let (first, interval_nanos) = (measurement.intervals.len(), nanos / count);
        let length = Duration::from_nanos(interval_nanos);
        measurement.intervals.extend((0..count).map(|_| Interval { length, latencies: Recorder::coarse(), cpus: 0.0 }));
        let start = start();
        let (span, ticked) = (start..start + interval_nanos * count, (start, Duration::ZERO));
        Window { measurement, span, interval_nanos, first, current: first, next_tick: start, started_at: None, ticked }
    }

    pub(super) fn end(&self) -> u64 {
        self.span.end
    }

    pub(super) fn contains(&self, time: u64) -> bool {
        self.span.contains(&time)
    }

    /// Reads the CPU time if the window has started or an interval has ended.
    #[inline]
    pub(super) fn advance(&mut self, now: u64) {
        if now >= self.next_tick {
            self.tick(now);
        }
    }

    #[cold]
    fn tick(&mut self, now: u64) {
        let started_at = *self.started_at.get_or_insert_with(Usage::now);
        let cpu = crate::usage::cpu_time().saturating_sub(started_at.process);
        let (then, cpu_then) = std::mem::replace(&mut self.ticked, (now, cpu));
        let ended = (now.min(self.span.end) - self.span.start) / self.interval_nanos;
        let before = std::mem::replace(&mut self.current, self.first + ended as usize);
        for interval in &mut self.measurement.intervals[before..self.current] {
            interval.cpus = cpu.saturating_sub(cpu_then).as_nanos() as f64 / (now - then) as f64;
        }
        self.next_tick = self.span.start + (ended + 1) * self.interval_nanos;
        if now >= self.span.end {
            self.next_tick = u64::MAX;
            self.measurement.usage.add_since(started_at);
        }
    }

    /// Adds the CPU time of other processes, which `used_in` returns for each interval.
    pub(super) fn add_cpu(&mut self, mut used_in: impl FnMut(std::ops::Range<u64>) -> Duration) {
        let starts = self.span.clone().step_by(self.interval_nanos as usize);

        for (interval, start) in self.measurement.intervals[self.first..].iter_mut().zip(starts) {
            let used = used_in(start..start + self.interval_nanos);
            interval.cpus += used.div_duration_f64(interval.length);
            self.measurement.usage.process += used;
        }
    }

    /// Counts an operation for throughput and the timeline.
    pub(super) fn note_acknowledged(&mut self, due: u64, now: u64) {
        self.advance(now);
        if self.contains(now) {
            self.measurement.intervals[self.current].latencies.record(now - due);
        }
    }

    pub(super) fn note_omitted(&mut self, due: u64, now: u64) {
        if now >= self.span.start {
            self.measurement.omitted_nanos_max = self.measurement.omitted_nanos_max.max(now - due);
        }
    }

    pub(super) fn note_unfinished(&mut self, due: u64, now: u64) {
        if self.contains(due) {
            self.measurement.unfinished.record(now - due);
        }
    }
}
