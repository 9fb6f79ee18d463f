//! A small pseudo-random number generator for election timeouts and read request ids. The seed is an input, so runs are
//! reproducible.

/// A Weyl sequence and a mixing function. The state has only four bytes, because every replica has a generator. It is not
/// cryptographically secure, and does not need to be.
#[derive(Debug)]
pub(crate) struct Random(u32);

impl Random {
    pub(crate) const fn new(seed: u64) -> Random {
        Random((seed ^ seed >> 32) as u32)
    }

    pub(crate) fn next(&mut self) -> u32 {
        self.0 = self.0.wrapping_add(0x9E37_79B9);
        let mut z = self.0;
        z = (z ^ (z >> 16)).wrapping_mul(0x21F0_AAAD);
        z = (z ^ (z >> 15)).wrapping_mul(0x735A_2D97);
        z ^ (z >> 15)
    }

    /// Uniform in `[0, max]`.
    pub(crate) fn up_to(&mut self, max: u64) -> u64 {
        // The high half of the product maps the generator's range on the span without a division.
        ((u128::from(self.next()) * (u128::from(max) + 1)) >> 32) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_values_cover_exactly_their_range() {
        let mut random = Random::new(7);
        let mut seen = [0u32; 4];
        for _ in 0..4_000 {
            seen[random.up_to(3) as usize] += 1;
        }
        assert!(seen.iter().all(|n| *n > 800), "{seen:?}");
    }
}
