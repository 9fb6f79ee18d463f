//! Helpers for fixed-width little-endian fields: bounds-checked reads, and writes at a given offset.

use crc32c::crc32c_append;

/// Reads fields from the front of a slice. Each method returns `None` if too few bytes remain.
#[derive(Clone, Debug)]
pub(crate) struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Fields<'a> {
        Fields { rest: bytes }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the remaining bytes without consuming them.
    pub(crate) fn peek(&self) -> &'a [u8] {
        self.rest
    }

    /// Consumes the remaining bytes.
    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.rest)
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(head)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.rest.split_first_chunk::<N>()?;
        self.rest = rest;
        Some(*head)
    }

    /// Consumes `N` reserved bytes, which must be zero.
    pub(crate) fn zeroes<const N: usize>(&mut self) -> Option<()> {
        (self.array::<N>()? == [0; N]).then_some(())
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_le_bytes)
    }
}

/// Writes `value` at `at`; the field must lie within `bytes`.
#[inline]
pub(crate) fn put<const N: usize>(bytes: &mut [u8], at: usize, value: [u8; N]) {
    bytes[at..at + N].copy_from_slice(&value);
}

/// Returns the CRC32C of `bytes`, treating the four-byte checksum field at `at` as zero.
pub(crate) fn checksum_around(seed: u32, bytes: &[u8], at: usize) -> u32 {
    let crc = crc32c_append(seed, &bytes[..at]);
    let crc = crc32c_append(crc, &[0; 4]);
    crc32c_append(crc, &bytes[at + 4..])
}

/// Returns whether all bytes are zero. It checks many bytes at a time, because recovery calls it on large ranges.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(256).all(|run| run.iter().fold(0, |any, byte| any | byte) == 0)
}
