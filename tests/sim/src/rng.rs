//! The only source of randomness in a simulation.

use std::time::Duration;

/// A generator whose output depends only on its seed.
#[derive(Debug)]
pub(crate) struct Rng(u64);

/// The parts of a schedule that have their own random stream.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Stream {
    Features = 1,
    Drill = 2,
}

impl Rng {
    /// A generator that is independent of `Rng::new(seed)`.
    pub(crate) fn stream(seed: u64, stream: Stream) -> Rng {
        Rng::new(Rng::new(seed).next() ^ stream as u64)
    }

    pub(crate) fn new(seed: u64) -> Rng {
        Rng(seed ^ 0x5851_f42d_4c95_7f2d)
    }

    /// splitmix64.
    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Uniform in `0..bound`.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    pub(crate) fn micros(&mut self, min: u64, max: u64) -> Duration {
        Duration::from_micros(min + self.below(max - min + 1))
    }

    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        if items.is_empty() { None } else { Some(items[self.below(items.len() as u64) as usize]) }
    }
}
