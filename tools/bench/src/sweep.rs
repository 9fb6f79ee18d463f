//! Searches for the knee: the highest rate that the cluster sustains before its latency rises sharply.

use super::load::Measurement;
use super::options::RATE_MAX;
use serde::{Deserialize, Serialize};

/// The search doubles the rate from here.
const FIRST_RATE: u32 = 1000;
/// After the doubling, bisection locates the knee to within a sixteenth of the last sustained rate.
const BISECTIONS: usize = 4;
/// A sustained step acknowledges at least this share of the operations that were due, within its window.
const ACKNOWLEDGED_SHARE_MIN: f64 = 0.95;
/// The median of a sustained step is at most this multiple of the sweep's lowest median. Using the tail instead would
/// turn every brief stall of the host into a knee.
const MEDIAN_GROWTH_MAX: f64 = 10.0;

/// The steps of a sweep, by rate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Sweep {
    /// The highest rate that was sustained, if any was.
    pub(super) knee_ops_per_s: Option<u32>,
    /// Whether a higher rate was tried. If not, the knee is only a lower bound.
    pub(super) saturated: bool,
    pub(super) steps: Vec<Step>,
}

/// An open loop at one rate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) rate: u32,
    pub(super) ops_per_s: f64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    pub(super) offered: u64,
    pub(super) acknowledged: u64,
    pub(super) unfinished: u64,
    pub(super) sustained: bool,
}

impl Sweep {
    /// Measures the given rates, or searches if there are none.
    pub(super) fn run<E>(rates: &[u32], mut measure: impl FnMut(u32) -> Result<Step, E>) -> Result<Sweep, E> {
        let (mut steps, mut median_min) = (Vec::new(), f64::INFINITY);
        let mut sustains = |rate| {
            let mut step = measure(rate)?.evaluate(&mut median_min);
            if !step.sustained {
                // One stall of the host must not end the search.
                step = measure(rate)?.evaluate(&mut median_min);
            }
            let sustained = step.sustained;
            steps.push(step);
            Ok(sustained)
        };
        if rates.is_empty() {
            search(&mut sustains)?;
        }
        for rate in std::collections::BTreeSet::from_iter(rates) {
            sustains(*rate)?;
        }
        steps.sort_by_key(|step| step.rate);
        let knee_ops_per_s = steps.iter().rfind(|step| step.sustained).map(|step| step.rate);
        Ok(Sweep { knee_ops_per_s, saturated: steps.last().is_some_and(|step| !step.sustained), steps })
    }

    /// The rate for the main run: half the knee, or half the lowest rate if no rate was sustained.
    pub(super) fn half_rate(&self) -> u32 {
        self.knee_ops_per_s.or(self.steps.first().map(|step| step.rate)).unwrap_or(FIRST_RATE).div_ceil(2)
    }
}

fn search<E>(sustains: &mut impl FnMut(u32) -> Result<bool, E>) -> Result<(), E> {
    let (mut low, mut high) = (0, FIRST_RATE);
    while sustains(high)? {
        if high == RATE_MAX {
            return Ok(());
        }
        (low, high) = (high, RATE_MAX.min(high * 2));
    }
    for _ in 0..BISECTIONS {
        let middle = u32::midpoint(low, high);
        (low, high) = if sustains(middle)? { (middle, high) } else { (low, middle) };
    }
    Ok(())
}

impl Step {
    pub(super) fn of(rate: u32, measurement: &Measurement) -> Step {
        let latencies = measurement.latencies();
        Step {
            rate,
            ops_per_s: measurement.throughput(),
            p50_us: latencies.micros_at(0.5),
            p99_us: latencies.micros_at(0.99),
            offered: latencies.count(),
            acknowledged: measurement.acknowledged(),
            unfinished: measurement.unfinished.count(),
            sustained: false,
        }
    }

    fn evaluate(self, median_min: &mut f64) -> Step {
        let keeps_up = self.offered > 0 && self.acknowledged as f64 >= self.offered as f64 * ACKNOWLEDGED_SHARE_MIN;
        if keeps_up {
            *median_min = median_min.min(self.p50_us);
        }
        Step { sustained: keeps_up && self.p50_us <= *median_min * MEDIAN_GROWTH_MAX, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn knee(rates: &[u32], capacity: u32, mut median: impl FnMut(u32) -> f64) -> (Option<u32>, bool, u32) {
        let sweep = Sweep::run(rates, |rate| {
            let (offered, acknowledged) = (rate.into(), rate.min(capacity).into());
            Ok::<_, ()>(Step { rate, offered, acknowledged, p50_us: median(rate), ..Step::default() })
        });
        sweep.map(|sweep| (sweep.knee_ops_per_s, sweep.saturated, sweep.half_rate())).expect("no step fails")
    }

    #[test]
    fn the_knee_is_where_throughput_saturates_or_latency_rises() {
        assert_eq!(knee(&[], 48_000, |_| 1.0), (Some(50_000), true, 25_000));
        assert_eq!(knee(&[], 48_000, f64::from), (Some(10_000), true, 5000));
        assert_eq!(knee(&[], 250, |_| 1.0), (Some(250), true, 125));
    }

    #[test]
    fn a_single_stall_is_not_a_knee() {
        let mut stall = Some(1e6);
        assert_eq!(knee(&[], 48_000, |rate| stall.take_if(|_| rate == 4000).unwrap_or(1.0)).0, Some(50_000));
    }

    #[test]
    fn given_rates_may_miss_the_knee_on_either_side() {
        assert_eq!(knee(&[200, 100], 1000, |_| 1.0), (Some(200), false, 100));
        assert_eq!(knee(&[200, 100], 10, |_| 1.0), (None, true, 50));
    }
}
