//! Chooses operations: their key, whether they read or write, and their value.

use crate::options::{BenchArgs, VALUE_BYTES_MIN};
use crate::random::Random;
use crate::verify::OperationId;

/// Values are copied from this many offsets in a pool of random bytes, which is cheaper than generating each value.
const POOL_OFFSETS: u64 = 4093;

/// The stream of operations that a seed generates.
pub(super) struct Workload {
    random: Random,
    keys: u32,
    /// For each key, the weight of all keys up to it. Empty if all are equally popular.
    cumulative: Vec<f64>,
    reads_percent: u32,
    value_bytes_min: u32,
    value_sizes: u32,
    pool: Vec<u8>,
}

impl Workload {
    pub(super) fn new(args: &BenchArgs) -> Workload {
        let mut random = Random::new(args.seed);
        let value_bytes_max = args.value_bytes_max.unwrap_or(args.value_bytes);
        let mut pool = vec![0; value_bytes_max as usize + POOL_OFFSETS as usize];
        random.fill(&mut pool);
        let (ranks, exponent) = args.skew().map_or((0, 0.0), |exponent| (args.keys(), exponent));
        let cumulative = (1..=ranks).scan(0.0, |sum, rank| {
            *sum += f64::from(rank).powf(-exponent);
            Some(*sum)
        });
        Workload {
            random,
            keys: args.keys(),
            cumulative: cumulative.collect(),
            reads_percent: args.reads,
            value_bytes_min: args.value_bytes,
            value_sizes: value_bytes_max - args.value_bytes + 1,
            pool,
        }
    }

    pub(super) fn next_key(&mut self) -> u32 {
        let Some((all, others)) = self.cumulative.split_last() else { return self.random.below(self.keys) };
        let drawn = fraction(&mut self.random) * all;
        others.partition_point(|sum| *sum <= drawn) as u32
    }

    pub(super) fn next_is_read(&mut self) -> bool {
        self.reads_percent > 0 && self.random.below(100) < self.reads_percent
    }

    pub(super) fn next_value_bytes(&mut self) -> u32 {
        self.value_bytes_min + self.random.below(self.value_sizes)
    }

    /// Returns the value of a write, which is the same for every attempt.
    pub(super) fn value(&self, id: OperationId, bytes: u32) -> Vec<u8> {
        let mut value = self.pool[(id.0 % POOL_OFFSETS) as usize..][..bytes as usize].to_vec();
        value[..VALUE_BYTES_MIN].copy_from_slice(&id.0.to_le_bytes());
        value
    }
}

/// Returns a uniformly distributed number that is at least 0 and less than 1.
pub(super) fn fraction(random: &mut Random) -> f64 {
    (random.next() >> 11) as f64 / (1_u64 << 53) as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Popularity;

    #[test]
    fn zipfian_popularity_is_inversely_proportional_to_rank() {
        let args =
            BenchArgs { groups: 4, popularity: Popularity::Zipfian, zipf_exponent: Some(1.0), ..BenchArgs::default() };
        let (mut workload, mut counts) = (Workload::new(&args), [0_u32; 4]);
        (0..25_000).for_each(|_| counts[workload.next_key() as usize] += 1);
        assert!(counts.iter().zip([12_000, 6000, 4000, 3000]).all(|(a, b)| a.abs_diff(b) < 250), "{counts:?}");
    }

    #[test]
    fn the_workload_follows_the_read_percentage_and_the_value_size_range() {
        let args = BenchArgs { reads: 30, value_bytes: 8, value_bytes_max: Some(10), ..BenchArgs::default() };
        let mut workload = Workload::new(&args);
        assert!((0..10_000).filter(|_| workload.next_is_read()).count().abs_diff(3000) < 150);
        let sizes = (0..100).map(|_| workload.next_value_bytes()).collect::<std::collections::BTreeSet<_>>();
        assert_eq!(sizes, [8, 9, 10].into());
    }
}
