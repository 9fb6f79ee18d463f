//! CRC32C (Castagnoli), with little overhead per call.
//!
//! The results are the same as those of the `crc32c` crate, which is the fallback on processors without the necessary
//! instructions. That crate is tuned for long inputs. Most records are short, and its setup would cost more than their
//! checksums.

/// The CRC32C polynomial without its leading term. In this module, the highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The polynomial 1.
const ONE: u32 = 1 << 31;

/// Returns the CRC32C of `bytes`.
///
/// # Examples
/// ```
/// assert_eq!(raftyard_storage::checksum::crc32c(b"123456789"), 0xe306_9283);
/// ```
#[inline]
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// Returns the CRC32C of some earlier bytes followed by `bytes`. `checksum` is the CRC32C of the earlier bytes.
#[inline]
#[must_use]
pub fn crc32c_append(checksum: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if is_x86_feature_detected!("sse4.2") && is_x86_feature_detected!("pclmulqdq") {
        #[expect(unsafe_code, reason = "there is no safe way to select instructions at run time")]
        // SAFETY: the condition above has checked that the processor has both features that the function enables.
        return !unsafe { x86::update(!checksum, bytes) };
    }
    crc32c::crc32c_append(checksum, bytes)
}

/// Returns `crc32c_append(checksum, bytes)` without reading the `len` bytes again, if the result of appending the same
/// bytes to another checksum is known. `before` is that other checksum, and `after` is the result.
pub(crate) fn append_known(checksum: u32, len: usize, before: u32, after: u32) -> u32 {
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

/// The functions of this module work on the CRC's register, which is the complement of the checksum.
#[cfg(target_arch = "x86_64")]
mod x86 {
    use super::power_of_x;
    use std::arch::x86_64::{
        _mm_clmulepi64_si128, _mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64, _mm_cvtsi64_si128, _mm_cvtsi128_si64,
    };

    /// The `crc32` instruction takes three cycles, but a new one can start in every cycle. Long inputs are therefore
    /// processed as three independent lanes of one of these lengths.
    const LONG_LANE_BYTES: usize = 2048;
    const SHORT_LANE_BYTES: usize = 256;
    /// The number of bytes per iteration of a loop.
    const STEP_BYTES: usize = 64;

    #[target_feature(enable = "sse4.2,pclmulqdq")]
    pub(super) fn update(register: u32, bytes: &[u8]) -> u32 {
        if bytes.len() < 3 * SHORT_LANE_BYTES {
            update_short(register.into(), bytes)
        } else {
            update_long(register.into(), bytes)
        }
    }

    #[inline]
    #[target_feature(enable = "sse4.2")]
    fn update_short(mut register: u64, bytes: &[u8]) -> u32 {
        let (steps, mut rest) = bytes.as_chunks::<STEP_BYTES>();
        for step in steps {
            register = update_words(register, step);
        }
        while let Some((word, after)) = rest.split_first_chunk::<8>() {
            (register, rest) = (update_words(register, word), after);
        }
        let mut register = register as u32;
        if let Some((half, after)) = rest.split_first_chunk::<4>() {
            (register, rest) = (_mm_crc32_u32(register, u32::from_le_bytes(*half)), after);
        }
        for byte in rest {
            register = _mm_crc32_u8(register, *byte);
        }
        register
    }

    #[inline(never)]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn update_long(register: u64, bytes: &[u8]) -> u32 {
        let (register, rest) = update_lanes::<LONG_LANE_BYTES>(register, bytes);
        let (register, rest) = update_lanes::<SHORT_LANE_BYTES>(register, rest);
        update_short(register, rest)
    }

    /// Processes as many sets of three lanes as `bytes` holds. Returns the register and the remaining bytes.
    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn update_lanes<const LANE_BYTES: usize>(mut register: u64, bytes: &[u8]) -> (u64, &[u8]) {
        let (sets, _) = bytes.as_chunks::<LANE_BYTES>().0.as_chunks::<3>();
        for lanes in sets {
            let steps = |lane: usize| lanes[lane].as_chunks::<STEP_BYTES>().0;
            let (first, second, third) = (steps(0), steps(1), steps(2));
            let mut registers = [register, 0, 0];
            for step in 0..LANE_BYTES / STEP_BYTES {
                registers[0] = update_words(registers[0], &first[step]);
                registers[1] = update_words(registers[1], &second[step]);
                registers[2] = update_words(registers[2], &third[step]);
            }
            register = multiply(registers[0], const { factor(2 * LANE_BYTES) })
                ^ multiply(registers[1], const { factor(LANE_BYTES) })
                ^ registers[2];
        }
        (register, &bytes[size_of_val(sets)..])
    }

    /// `BYTES` must be a multiple of 8.
    #[inline]
    #[target_feature(enable = "sse4.2")]
    fn update_words<const BYTES: usize>(mut register: u64, bytes: &[u8; BYTES]) -> u64 {
        for word in bytes.as_chunks::<8>().0 {
            register = _mm_crc32_u64(register, u64::from_le_bytes(*word));
        }
        register
    }

    /// Returns the factor with which [`multiply`] advances a register over `bytes` zero bytes.
    const fn factor(bytes: usize) -> u32 {
        power_of_x(8 * bytes - 33)
    }

    /// Returns the product of `register`, `factor` and x^33, modulo the polynomial.
    #[inline]
    #[target_feature(enable = "sse4.2,pclmulqdq")]
    fn multiply(register: u64, factor: u32) -> u64 {
        let product =
            _mm_clmulepi64_si128::<0>(_mm_cvtsi64_si128(register.cast_signed()), _mm_cvtsi64_si128(factor.into()));
        _mm_crc32_u64(0, _mm_cvtsi128_si64(product).cast_unsigned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn noise(len: usize) -> Vec<u8> {
        (0..len as u32).map(|at| (at.wrapping_mul(0x9e37_79b9).rotate_left(at % 31) >> 13) as u8).collect()
    }

    #[test]
    fn checksum_matches_the_reference_for_all_lengths_and_alignments() {
        let bytes = noise(40_000);
        for len in (0..1600).chain((1600..20_000).step_by(61)).chain([6143, 6144, 6145, 39_000]) {
            let (part, seed) = (&bytes[len % 17..][..len], (len as u32).wrapping_mul(0x0101_7f31));
            assert_eq!(crc32c_append(seed, part), crc32c::crc32c_append(seed, part), "{len} bytes");
        }
    }

    #[test]
    fn known_bytes_are_appended_without_reading_them() {
        for len in [0, 1, 7, 4096, 65_535, 300_001] {
            let bytes = noise(len);
            let after = crc32c_append(77, &bytes);
            assert_eq!(append_known(0xdead_beef, len, 77, after), crc32c_append(0xdead_beef, &bytes), "{len} bytes");
        }
    }
}
