//! Chooses the faster of the two durable write modes at run time. On an idle host, a write with `RWF_DSYNC` is faster.
//! When other programs compete for the CPUs, its completion can wait milliseconds for a CPU, while a write with a
//! linked fsync does not.
//!
//! This module owns only latency measurements. Both modes give the same guarantee, so a wrong choice only costs time.

use crate::io::WriteMode;
use std::time::{Duration, Instant};

const MODES: [WriteMode; 2] = [WriteMode::Dsync, WriteMode::LinkedSync];
/// The weight of a new sample in the moving average of its mode.
const WEIGHT: f64 = 1.0 / 16.0;
/// The mode is switched when the other mode's latency is below this fraction of the current latency.
const GAIN: f64 = 0.9;
/// The minimum interval between trials of the unused mode. Trials also take at most 1/`TRIAL_SHARE` of the time.
const TRIAL_PAUSE_MIN: Duration = Duration::from_millis(20);
const TRIAL_SHARE: u32 = 200;

/// The measured latencies of both modes.
#[derive(Debug)]
pub(super) struct Adaptive {
    /// The average latencies in seconds, indexed like `MODES`. `None` until the first sample.
    means: [Option<f64>; 2],
    in_use: usize,
    next_trial: Instant,
}

impl Adaptive {
    pub(super) fn new(now: Instant) -> Adaptive {
        Adaptive { means: [None; 2], in_use: 0, next_trial: now }
    }

    /// Returns the mode for the next write.
    pub(super) fn choose(&mut self, now: Instant) -> WriteMode {
        if now < self.next_trial {
            return MODES[self.in_use];
        }
        // Do not start another trial while this trial is in flight, for up to a second.
        self.next_trial = now + Duration::from_secs(1);
        MODES[1 - self.in_use]
    }

    /// Records the latency of a write in `mode`.
    pub(super) fn note(&mut self, now: Instant, mode: WriteMode, took: Duration) {
        let Some(place) = MODES.iter().position(|known| *known == mode) else { return };
        let took_s = took.as_secs_f64();
        let mean = self.means[place].get_or_insert(took_s);
        *mean += (took_s - *mean) * WEIGHT;
        if place != self.in_use {
            self.next_trial = now + TRIAL_PAUSE_MIN.max(took * TRIAL_SHARE);
        }
        if let [Some(one), Some(other)] = self.means {
            let (used, unused) = if self.in_use == 0 { (one, other) } else { (other, one) };
            if unused < used * GAIN {
                self.in_use = 1 - self.in_use;
            }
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
