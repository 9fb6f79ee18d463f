//! Schedules operations. An open loop's schedule is fixed in advance, regardless of how the cluster responds.

use super::workload::fraction;
use crate::options::Arrivals;
use crate::random::Random;
use std::time::Duration;

/// One uninterrupted phase of load.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    /// Operations per second, or `None` for a closed loop.
    pub(crate) rate: Option<u32>,
    pub(crate) warmup: Duration,
    pub(crate) duration: Duration,
}

/// The scheduled start times of an open loop, in nanoseconds. A backlog uses no memory, because start times are
/// generated as they are taken.
pub(crate) struct Schedule {
    arrivals: Arrivals,
    random: Random,
    gap_nanos: f64,
    /// The next start, in mean gaps from the first, so that rounding doesn't accumulate.
    gaps: f64,
    first: u64,
    end: u64,
}

impl Schedule {
    pub(crate) fn new(arrivals: Arrivals, rate: u32, seed: u64, first: u64, end: u64) -> Schedule {
        Schedule { arrivals, random: Random::new(seed), gap_nanos: 1e9 / f64::from(rate), gaps: 0.0, first, end }
    }

    pub(super) fn peek(&self) -> Option<u64> {
        Some(self.first + (self.gaps * self.gap_nanos).round() as u64).filter(|next| *next < self.end)
    }

    pub(crate) fn pop_due(&mut self, now: u64) -> Option<u64> {
        let due = self.peek().filter(|next| *next <= now)?;
        self.gaps += match self.arrivals {
            Arrivals::Fixed => 1.0,
            Arrivals::Poisson => -(1.0 - fraction(&mut self.random)).ln(),
        };
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gaps(arrivals: Arrivals) -> Vec<u64> {
        let mut schedule = Schedule::new(arrivals, 10_000, 1, 0, 1_000_000_000);
        let starts = std::iter::from_fn(|| schedule.pop_due(u64::MAX)).collect::<Vec<_>>();
        starts.windows(2).map(|pair| pair[1] - pair[0]).collect()
    }

    #[test]
    fn fixed_gaps_are_equal_and_poisson_gaps_exponential() {
        assert_eq!(gaps(Arrivals::Fixed), [100_000; 9999]);
        let gaps = gaps(Arrivals::Poisson);
        assert!(gaps.len().abs_diff(10_000) < 300);
        let long = gaps.iter().filter(|gap| **gap > 200_000).count();
        assert!(long.abs_diff(1353) < 120, "e^-2 of them are above twice the mean: {long}");
    }
}
