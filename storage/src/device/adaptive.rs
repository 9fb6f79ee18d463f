//! Chooses the faster of the two durable write modes at run time. On an idle host, a write with `RWF_DSYNC` is faster.
//! When other programs compete for the CPUs, its completion can wait milliseconds for a CPU, while a write with a
//! linked fsync does not.
//!
//! This module owns only latency measurements. Both modes give the same guarantee, so a wrong choice only costs time.

use crate::io::WriteMode;
use std::time::{Duration, Instant};

const MODES: [WriteMode; 2] = [WriteMode::Dsync, WriteMode::LinkedSync];
/// The weight of a new sample in the moving average of its mode.
const WEIGHT: f64 = 1.0 / 64.0;
/// The weight of a trial. Trials are rare, so with the usual weight an outdated average would last for a long time.
const TRIAL_WEIGHT: f64 = 1.0 / 4.0;
/// A sample counts as at most this many times the average. A stall of the disk would have delayed either mode, so only repeated
/// slow writes should change the choice.
const SAMPLE_FACTOR_MAX: f64 = 8.0;
/// A linked fsync needs a kernel thread and costs more CPU time, so it is used only while its latency is below a fraction of the
/// other mode's latency. The fraction is indexed by the mode in use.
const LINKED_FRACTIONS: [f64; 2] = [0.7, 0.9];
/// The minimum interval between trials of the unused mode. Trials also take at most 1/`TRIAL_SHARE` of the time.
const TRIAL_PAUSE_MIN: Duration = Duration::from_millis(20);
const TRIAL_SHARE: u32 = 200;
/// The minimum number of writes between trials. At a low rate, the slower mode would otherwise determine the p99 latency.
const WRITES_PER_TRIAL_MIN: u32 = 200;

/// The measured latencies of both modes.
#[derive(Debug)]
pub(super) struct Adaptive {
    /// The average latencies in seconds, indexed like `MODES`. `None` until the first sample.
    means: [Option<f64>; 2],
    in_use: usize,
    next_trial: Instant,
    writes_until_trial: u32,
}

impl Adaptive {
    pub(super) fn new(now: Instant) -> Adaptive {
        Adaptive { means: [None; 2], in_use: 0, next_trial: now, writes_until_trial: 0 }
    }

    /// Returns the mode for the next write.
    pub(super) fn choose(&mut self, now: Instant) -> WriteMode {
        if now < self.next_trial || self.writes_until_trial > 0 {
            self.writes_until_trial = self.writes_until_trial.saturating_sub(1);
            return MODES[self.in_use];
        }
        // Do not start another trial while this trial is in flight, for up to a second.
        self.next_trial = now + Duration::from_secs(1);
        self.writes_until_trial = WRITES_PER_TRIAL_MIN;
        MODES[1 - self.in_use]
    }

    /// Records the latency of a write in `mode`.
    pub(super) fn note(&mut self, now: Instant, mode: WriteMode, took: Duration) {
        let Some(place) = MODES.iter().position(|known| *known == mode) else { return };
        let took_s = took.max(Duration::from_micros(1)).as_secs_f64();
        let mean = self.means[place].get_or_insert(took_s);
        *mean +=
            (took_s.min(*mean * SAMPLE_FACTOR_MAX) - *mean) * if place == self.in_use { WEIGHT } else { TRIAL_WEIGHT };
        if place != self.in_use {
            self.next_trial = now + TRIAL_PAUSE_MIN.max(took * TRIAL_SHARE);
        }
        if let [Some(dsync), Some(linked)] = self.means {
            self.in_use = usize::from(linked < dsync * LINKED_FRACTIONS[self.in_use]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates ten seconds of writes. `took_us` returns the latency of each mode. Returns the fraction of linked
    /// writes.
    fn write(adaptive: &mut Adaptive, now: &mut Instant, took_us: impl Fn(WriteMode) -> u64) -> f64 {
        let (mut linked, mut all) = (0, 0);
        let end = *now + Duration::from_secs(10);
        while *now < end {
            let mode = adaptive.choose(*now);
            let took = Duration::from_micros(took_us(mode));
            *now += took;
            adaptive.note(*now, mode, took);
            (linked, all) = (linked + u64::from(mode == WriteMode::LinkedSync), all + 1);
        }
        linked as f64 / all as f64
    }

    #[test]
    fn trials_stay_below_one_percent_of_the_writes_at_a_low_rate() {
        let start = Instant::now();
        let mut adaptive = Adaptive::new(start);
        let linked = (0..5000).map(|write| start + Duration::from_millis(2 * write)).filter(|&now| {
            let mode = adaptive.choose(now);
            adaptive.note(now, mode, Duration::from_micros(if mode == WriteMode::Dsync { 300 } else { 400 }));
            mode == WriteMode::LinkedSync
        });
        let linked = linked.count();
        assert!((10..50).contains(&linked), "{linked} trials");
    }

    #[test]
    fn only_frequent_slow_writes_change_the_mode() {
        for (interval, slow_us, linked_share) in [(150, 20_000, 0.0..0.01), (10, 4000, 0.5..1.0)] {
            let (mut now, writes) = (Instant::now(), std::cell::Cell::new(0));
            let linked = write(&mut Adaptive::new(now), &mut now, |mode| match mode {
                WriteMode::Dsync if writes.replace(writes.get() + 1) % interval == interval - 1 => slow_us,
                WriteMode::Dsync => 105,
                _ => 133,
            });
            assert!(linked_share.contains(&linked), "one slow write in {interval}: {linked}");
        }
    }

    #[test]
    fn faster_mode_is_chosen_as_the_load_changes() {
        let mut now = Instant::now();
        let mut adaptive = Adaptive::new(now);
        let quiet = |mode| if mode == WriteMode::Dsync { 105 } else { 133 };
        let busy = |mode| if mode == WriteMode::Dsync { 4000 } else { 150 };
        assert!(write(&mut adaptive, &mut now, quiet) < 0.01);
        assert!(write(&mut adaptive, &mut now, busy) > 0.99);
        write(&mut adaptive, &mut now, quiet);
        assert!(write(&mut adaptive, &mut now, quiet) < 0.01);
    }
}
