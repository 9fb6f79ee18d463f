//! Encoded replies that the client has not read yet.

use crate::reply::Sink;
use bytes::{Buf, Bytes, BytesMut};
use std::collections::VecDeque;

/// A value of at least this size is shared instead of copied, so that its memory cost does not grow with the number of
/// clients that read it.
const SHARED_BYTES_MIN: usize = 16 << 10;
/// A buffer of this size is complete, and is freed when it has been sent.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(super) struct Output {
    chunks: VecDeque<Bytes>,
    /// The buffer that follows the complete chunks.
    tail: BytesMut,
    bytes: usize,
}

impl Output {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// What to send next.
    pub(super) fn first(&self) -> &[u8] {
        self.chunks.front().map_or(&self.tail, |chunk| chunk)
    }

    /// Removes bytes of [`first`](Output::first) that were sent.
    pub(super) fn advance(&mut self, sent: usize) {
        self.bytes -= sent;
        match self.chunks.front_mut() {
            Some(chunk) if sent < chunk.len() => chunk.advance(sent),
            Some(_) => drop(self.chunks.pop_front()),
            None if sent < self.tail.len() => self.tail.advance(sent),
            None => self.tail.clear(),
        }
    }
}

impl Sink for Output {
    fn put(&mut self, bytes: &[u8]) {
        if self.tail.len() >= CHUNK_BYTES {
            self.chunks.push_back(self.tail.split().freeze());
        }
        self.bytes += bytes.len();
        self.tail.extend_from_slice(bytes);
    }

    fn put_value(&mut self, value: Bytes) {
        if value.len() < SHARED_BYTES_MIN {
            return self.put(&value);
        }
        self.bytes += value.len();
        self.chunks.extend([self.tail.split().freeze(), value].into_iter().filter(|chunk| !chunk.is_empty()));
    }
}
