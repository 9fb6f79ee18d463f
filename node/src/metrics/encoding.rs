//! Encodes metrics whose values were read before.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::fmt;
use std::time::Duration;

/// The names and the values of a series' labels.
pub type Labels = Vec<(&'static str, String)>;

/// The series of one metric.
#[derive(Clone, Debug)]
pub struct Family {
    name: &'static str,
    help: &'static str,
    series: Vec<(Labels, Value)>,
}

/// The value of one series.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Value {
    /// A value that may go down.
    Gauge(u64),
    /// A value that only grows. Its name gets the suffix `_total`.
    Counter(u64),
    /// A distribution of durations, which is encoded in seconds.
    Histogram {
        /// The number of durations in each bucket. The last bucket has no bound.
        counts: Vec<u64>,
        /// The upper bounds of the other buckets, in microseconds.
        bounds_micros: &'static [u64],
        /// The sum of all durations.
        sum: Duration,
    },
}

impl Family {
    /// Describes a metric. Its name gets the prefix `raftyard_`, and all of its values must be of the same kind. A metric without
    /// series is omitted.
    pub fn new(name: &'static str, help: &'static str, series: impl IntoIterator<Item = (Labels, Value)>) -> Family {
        Family { name, help, series: series.into_iter().collect() }
    }

    /// Describes a metric with one series that has no labels.
    #[must_use]
    pub fn single(name: &'static str, help: &'static str, value: Value) -> Family {
        Family::new(name, help, [(Labels::new(), value)])
    }
}

/// Returns the metrics in the text format of OpenMetrics.
#[must_use]
pub fn encode(families: Vec<Family>) -> String {
    let (mut registry, mut out) = (Registry::with_prefix("raftyard"), String::new());
    registry.register_collector(Box::new(Families(families)));
    text::encode(&mut out, &registry).expect("writing to a string cannot fail");
    out
}

#[derive(Debug)]
struct Families(Vec<Family>);

impl Collector for Families {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Family { name, help, series } in &self.0 {
            let Some((_, first)) = series.first() else { continue };
            let mut encoder = encoder.encode_descriptor(name, help, None, first.metric_type())?;
            match &series[..] {
                [(labels, value)] if labels.is_empty() => value.encode(encoder)?,
                _ => series.iter().try_for_each(|(labels, value)| value.encode(encoder.encode_family(labels)?))?,
            }
        }
        Ok(())
    }
}

impl Value {
    const fn metric_type(&self) -> MetricType {
        match self {
            Value::Gauge(_) => MetricType::Gauge,
            Value::Counter(_) => MetricType::Counter,
            Value::Histogram { .. } => MetricType::Histogram,
        }
    }

    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        match self {
            // The encoder rejects larger values, and a filesystem may report any size.
            Value::Gauge(value) => encoder.encode_gauge(&i64::try_from(*value).unwrap_or(i64::MAX)),
            Value::Counter(value) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
            Value::Histogram { counts, bounds_micros, sum } => {
                let bounds = bounds_micros.iter().map(|&bound| bound as f64 / 1e6).chain([f64::INFINITY]);
                let buckets: Vec<_> = bounds.zip(counts.iter().copied()).collect();
                encoder.encode_histogram::<NoLabelSet>(sum.as_secs_f64(), counts.iter().sum(), &buckets, None)
            }
        }
    }
}
