//! Derives one CRC32C from another, so that the bytes of a long record are checksummed only once. The `crc32c` crate
//! can combine checksums too, but it builds matrices for each call, which takes longer than reading the bytes again.

mod cache;

pub use cache::ChecksumCache;

/// The CRC32C polynomial without its leading term. In this module, the highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The polynomial 1.
const ONE: u32 = 1 << 31;

/// Returns `crc32c_append(checksum, bytes)` without reading the `len` bytes again, if the result of appending the same
/// bytes to another checksum is known. `before` is that other checksum, and `after` is the result.
#[must_use]
pub fn append_known(checksum: u32, len: usize, before: u32, after: u32) -> u32 {
    /// For each `n`, the factor by which 2^n appended bytes multiply a checksum.
    const FACTORS: [u32; usize::BITS as usize] = {
        let mut factors = [power_of_x(8); usize::BITS as usize];
        let mut n = 1;
        while n < factors.len() {
            factors[n] = multiply(factors[n - 1], factors[n - 1]);
            n += 1;
        }
        factors
    };
    // A CRC is linear, so the difference between the two results depends only on the difference between the two
    // initial values and on the length.
    let factors = FACTORS.iter().enumerate().filter(|(n, _)| len >> n & 1 == 1);
    factors.fold(checksum ^ before, |difference, (_, factor)| multiply(difference, *factor)) ^ after
}

/// Multiplies two polynomials modulo [`POLYNOMIAL`].
const fn multiply(mut left: u32, mut right: u32) -> u32 {
    let mut product = 0;
    while left != 0 {
        product ^= right * (left >> 31);
        right = (right >> 1) ^ (POLYNOMIAL * (right & 1));
        left <<= 1;
    }
    product
}

/// Returns x^`exponent` modulo [`POLYNOMIAL`].
const fn power_of_x(mut exponent: usize) -> u32 {
    let (mut power, mut square) = (ONE, ONE >> 1);
    while exponent != 0 {
        if exponent & 1 == 1 {
            power = multiply(power, square);
        }
        square = multiply(square, square);
        exponent >>= 1;
    }
    power
}

#[cfg(test)]
mod tests {
    use super::*;
    use crc32c::crc32c_append;

    pub(super) fn noise(len: usize) -> Vec<u8> {
        (0..len as u32).map(|at| (at.wrapping_mul(0x9e37_79b9).rotate_left(at % 31) >> 13) as u8).collect()
    }

    #[test]
    fn checksums_are_combined_without_reading_the_bytes() {
        for len in [0, 1, 7, 4096, 65_535, 300_001] {
            let bytes = noise(len);
            let after = crc32c_append(77, &bytes);
            assert_eq!(append_known(0xdead_beef, len, 77, after), crc32c_append(0xdead_beef, &bytes), "{len} bytes");
        }
    }
}
