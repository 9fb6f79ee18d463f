//! The seeded random number generator.

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};
use std::time::Duration;

/// A pseudorandom number generator whose output depends only on its seed.
///
/// Regression tests and bug reports name simulator seeds. The output of the existing methods must therefore never change.
#[derive(Clone, Debug)]
pub struct Rng(SplitMix64);

impl Rng {
    /// Creates the generator for `seed`. Every seed is valid, including zero.
    #[must_use]
    pub fn new(seed: u64) -> Rng {
        Rng(SplitMix64::from_seed((seed ^ 0x5851_f42d_4c95_7f2d).to_le_bytes()))
    }

    /// Creates a generator that is independent of `Rng::new(seed)` and of the other streams of `seed`.
    #[must_use]
    pub fn stream(seed: u64, stream: u64) -> Rng {
        Rng::new(Rng::new(seed).next_u64() ^ stream)
    }

    /// Returns the next 64 random bits.
    #[inline]
    pub fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Returns a number in `0..bound`. Panics if `bound` is zero.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// Returns an index in `0..len`. Panics if `len` is zero.
    #[inline]
    pub fn index(&mut self, len: usize) -> usize {
        self.below(len as u64) as usize
    }

    /// Returns `true` with a probability of `percent` in 100.
    #[inline]
    pub fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// Returns `true` with a probability of 1 in `n`. Panics if `n` is zero.
    #[inline]
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns a duration of `min..=max` microseconds.
    #[inline]
    pub fn micros(&mut self, min: u64, max: u64) -> Duration {
        Duration::from_micros(min + self.below(max - min + 1))
    }

    /// Returns a random item, or `None` if there are no items. An empty slice does not advance the generator.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        if items.is_empty() { None } else { Some(items[self.index(items.len())]) }
    }

    /// Fills `bytes` with random data.
    pub fn fill(&mut self, bytes: &mut [u8]) {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.next_u64().to_le_bytes()[..chunk.len()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_for_a_seed_never_changes() {
        let mut rng = Rng::new(7);
        assert_eq!([rng.next_u64(), rng.next_u64()], [0xfae3_3298_a839_9d50, 0x61c9_4329_3fff_298c]);
        assert_eq!(rng.below(1000), 128);
        assert_eq!(Rng::stream(7, 2).next_u64(), 0x9ed9_c352_ba36_ed5f);
    }

    #[test]
    fn index_covers_exactly_its_range() {
        let mut rng = Rng::new(0);
        let mut seen = [false; 10];
        for _ in 0..1000 {
            seen[rng.index(10)] = true;
        }
        assert_eq!(seen, [true; 10]);
    }

    #[test]
    fn fill_covers_a_partial_last_word() {
        let (mut short, mut long) = ([0; 13], [0; 16]);
        Rng::new(1).fill(&mut short);
        Rng::new(1).fill(&mut long);
        assert_eq!(short, long[..13]);
        assert_ne!(short[8..], [0; 5]);
    }
}
