//! The bytes of a simulated file. Blocks of zeroes are stored sparsely, because logs zero-fill their segments.

use std::cell::OnceCell;
use std::ops::Range;

const CHUNK_BYTES: usize = 4096;

/// The contents of a file.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    len: usize,
    /// A `None` chunk is all zeroes, and so is everything after the last chunk.
    chunks: Vec<Option<Box<[u8; CHUNK_BYTES]>>>,
    /// A contiguous copy of the contents, built on demand and discarded on every change.
    flat: OnceCell<Vec<u8>>,
}

impl Image {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn flat(&self) -> &[u8] {
        self.flat.get_or_init(|| {
            let mut bytes = vec![0; self.len];
            self.read(0, &mut bytes);
            bytes
        })
    }

    pub(super) fn change(&mut self, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.flat().to_vec();
        change(&mut bytes);
        *self = Image::default();
        self.write(0, &bytes);
    }

    /// Fills `buffer`. The whole range must lie within the file.
    pub(super) fn read(&self, offset: usize, buffer: &mut [u8]) {
        let mut rest = buffer;
        for (chunk, part) in parts(offset..offset + rest.len()) {
            let (bytes, behind) = rest.split_at_mut(part.len());
            match self.chunks.get(chunk) {
                Some(Some(chunk)) => bytes.copy_from_slice(&chunk[part]),
                _ => bytes.fill(0),
            }
            rest = behind;
        }
    }

    pub(super) fn write(&mut self, offset: usize, bytes: &[u8]) {
        self.lengthen(offset + bytes.len());
        let mut rest = bytes;
        for (place, part) in parts(offset..offset + bytes.len()) {
            let (bytes, behind) = rest.split_at(part.len());
            if self.chunks.len() <= place {
                self.chunks.resize_with(place + 1, || None);
            }
            let chunk = self.chunks[place].get_or_insert_with(|| Box::new([0; CHUNK_BYTES]));
            chunk[part].copy_from_slice(bytes);
            rest = behind;
        }
    }

    pub(super) fn write_zeroes(&mut self, range: Range<usize>) {
        self.lengthen(range.end);
        for (place, part) in parts(range) {
            match self.chunks.get_mut(place) {
                Some(chunk) if part.len() == CHUNK_BYTES => *chunk = None,
                Some(Some(chunk)) => chunk[part].fill(0),
                _ => {}
            }
        }
    }

    /// Copies the length of `other`, and its contents in `range`.
    pub(super) fn restore(&mut self, range: Range<usize>, other: &Image) {
        if other.len < self.len {
            self.write_zeroes(other.len..self.len);
        }
        (self.len, self.flat) = (other.len, OnceCell::new());
        for (place, part) in parts(range.start..range.end.min(other.len)) {
            match other.chunks.get(place) {
                Some(Some(chunk)) => self.write(place * CHUNK_BYTES + part.start, &chunk[part]),
                _ => self.write_zeroes(place * CHUNK_BYTES + part.start..place * CHUNK_BYTES + part.end),
            }
        }
    }

    fn lengthen(&mut self, len: usize) {
        (self.len, self.flat) = (self.len.max(len), OnceCell::new());
    }
}

/// Returns each chunk that a range overlaps, with the overlapping range within that chunk.
fn parts(range: Range<usize>) -> impl Iterator<Item = (usize, Range<usize>)> {
    let end = if range.is_empty() { 0 } else { range.end.div_ceil(CHUNK_BYTES) };
    (range.start / CHUNK_BYTES..end).map(move |chunk| {
        let start = chunk * CHUNK_BYTES;
        (chunk, range.start.max(start) - start..range.end.min(start + CHUNK_BYTES) - start)
    })
}
