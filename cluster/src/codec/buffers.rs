//! Copies the arguments of requests without an allocation for each of them.
//!
//! The caller's thread would allocate a command, and a core would free it, which is the slowest case for the system's
//! allocator. Small arguments therefore share chunks, and a chunk is reused when all of its copies have been dropped.
//! One entry in the log of a lagging group keeps a whole chunk alive, so the number of chunks is limited.

use crate::lock::{Sharded, try_lock};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;
use std::sync::Mutex;

const CHUNK_BYTES: usize = 16 << 10;
const CHUNKS_MAX: usize = 128;
/// The allocation of a larger argument costs little compared with its copies and checksums.
const SHARED_BYTES_MAX: usize = 2 << 10;

/// The chunks of each calling thread. The last chunk is being filled, and the first one was filled the longest time
/// ago. The C library uses this type too, but it is not part of the supported API.
#[derive(Debug, Default)]
pub struct Buffers(Sharded<Mutex<VecDeque<BytesMut>>>);

impl Buffers {
    /// Like [`Bytes::copy_from_slice`]. It never waits for another thread.
    pub fn copy(&self, data: &[u8]) -> Bytes {
        self.concat([data])
    }

    /// Like [`copy`](Buffers::copy), for data in several parts. Inlining spares the short parts a `memcpy`.
    #[inline(always)]
    pub(crate) fn concat<const N: usize>(&self, parts: [&[u8]; N]) -> Bytes {
        let bytes = parts.iter().map(|part| part.len()).sum();
        if (1..=SHARED_BYTES_MAX).contains(&bytes)
            && let Some(mut chunks) = try_lock(self.0.own())
            && let Some(chunk) = chunk_for(bytes, &mut chunks)
        {
            parts.iter().for_each(|part| chunk.extend_from_slice(part));
            return chunk.split().freeze();
        }
        parts.concat().into()
    }
}

fn chunk_for(bytes: usize, chunks: &mut VecDeque<BytesMut>) -> Option<&mut BytesMut> {
    let has_space = |chunks: &mut VecDeque<BytesMut>| chunks.back_mut().is_some_and(|last| last.try_reclaim(bytes));
    if !has_space(chunks) {
        chunks.rotate_left(chunks.len().min(1));
        if !has_space(chunks) {
            if chunks.len() == CHUNKS_MAX {
                return None;
            }
            chunks.push_back(BytesMut::with_capacity(CHUNK_BYTES));
        }
    }
    chunks.back_mut()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::lock;

    fn command(number: usize) -> Vec<u8> {
        number.to_le_bytes().repeat(1 + number % 40)
    }

    #[test]
    fn chunks_are_reused_but_never_while_a_copy_is_in_flight() {
        let (buffers, mut in_flight) = (Buffers::default(), VecDeque::new());
        for number in 0..100_000 {
            in_flight.push_back((number, buffers.copy(&command(number))));
            if in_flight.len() > 1000 {
                let (number, copy) = in_flight.pop_front().unwrap();
                assert_eq!(copy, command(number));
                assert!(!copy.is_unique(), "command {number} was allocated");
            }
        }
        assert!(lock(buffers.0.own()).len() < CHUNKS_MAX / 4);
    }

    #[test]
    fn copies_that_are_kept_hold_a_limited_number_of_chunks() {
        let buffers = Buffers::default();
        let copies = (0..100_000).map(|number| (number, buffers.copy(&command(number))));
        let kept: Vec<_> = copies.filter(|(number, _)| number % 20 == 0).collect();
        assert!(kept.iter().all(|(number, copy)| *copy == command(*number)));
        assert_eq!(lock(buffers.0.own()).len(), CHUNKS_MAX);
        assert!(kept.last().unwrap().1.is_unique());
        drop(kept);
        assert!(!buffers.copy(&command(7)).is_unique());
    }
}
