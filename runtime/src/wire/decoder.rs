//! Splits a byte stream into frames. A frame that arrives in a single read is parsed in place. Only a frame that spans
//! several reads is copied. If such a frame holds large entries, they take over its buffer and are not copied again.

use super::batch::LARGE_APPEND_BYTES;
use super::frame::{Frame, FrameError, HEADER_BYTES};
use bytes::Bytes;

/// The receiving end of one connection.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The first part of a frame that has not arrived completely.
    ///
    /// Invariant: shorter than `bytes_max`, because a header that announces more is rejected.
    partial: Vec<u8>,
    /// The CRC32C of the payload in `partial`, if the frame has large entries.
    payload_checksum: u32,
}

/// The buffer in which a frame with large entries was assembled.
pub(crate) struct FrameBuffer {
    pub(crate) bytes: Bytes,
    /// The CRC32C of the frame's payload alone.
    pub(crate) payload_checksum: u32,
}

/// The buffer of a frame that has not arrived completely. The built-in driver receives the rest of the frame directly into it.
/// The type is public only for the simulator.
#[doc(hidden)]
#[derive(Debug)]
pub struct PartialFrame {
    /// Invariant: starts with a valid header, has the capacity for the whole frame, and is not longer than the frame.
    pub(crate) bytes: Vec<u8>,
    /// The number of bytes that the decoder has seen.
    seen: usize,
}

impl PartialFrame {
    /// Returns the number of bytes that the frame lacks.
    #[must_use]
    pub fn missing(&self) -> usize {
        frame_len(&self.bytes) - self.bytes.len()
    }

    /// Appends the next bytes of the stream, and returns the bytes that belong to later frames.
    pub fn fill<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let (part, rest) = bytes.split_at(self.missing().min(bytes.len()));
        self.bytes.extend_from_slice(part);
        rest
    }

    /// Returns the number of bytes that were appended since the decoder has lent the buffer.
    pub(crate) const fn added(&self) -> usize {
        self.bytes.len() - self.seen
    }
}

impl Decoder {
    /// Takes the next bytes of the stream and passes each complete frame to `each`, in order.
    ///
    /// # Errors
    /// Returns the first error from the stream or from `each`. The decoder must not be fed again after that.
    pub fn feed<E: From<FrameError>>(
        &mut self,
        bytes: &[u8],
        bytes_max: usize,
        mut each: impl FnMut(Frame<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.feed_shared(bytes, bytes_max, |frame, _| each(frame))
    }

    /// Like [`feed`](Decoder::feed), but also passes the buffer that holds a frame with large entries. The caller may keep
    /// slices of that buffer instead of copying the entries.
    pub(crate) fn feed_shared<E: From<FrameError>>(
        &mut self,
        mut bytes: &[u8],
        bytes_max: usize,
        mut each: impl FnMut(Frame<'_>, Option<&FrameBuffer>) -> Result<(), E>,
    ) -> Result<(), E> {
        // Copy only the bytes that the partial frame lacks: first the rest of its header, then the rest of the frame.
        while !self.partial.is_empty() && !bytes.is_empty() {
            let missing = frame_len(&self.partial) - self.partial.len();
            let (part, rest) = bytes.split_at(missing.min(bytes.len()));
            self.partial.reserve(missing.min(PARTIAL_KEPT_BYTES));
            self.buffer(part);
            bytes = rest;
            self.read_partial(bytes_max, &mut each)?;
        }
        let rest = &bytes[read_frames(bytes, bytes_max, |frame| each(frame, None))?..];
        if !rest.is_empty() {
            let capacity = frame_len(rest).min(PARTIAL_KEPT_BYTES);
            if has_large_entries(rest) && self.partial.capacity() != capacity {
                // The entries will keep the whole buffer alive, so it must not be larger than the frame.
                self.partial = Vec::with_capacity(capacity);
            }
            self.partial.reserve(capacity);
            self.payload_checksum = 0;
            self.buffer(rest);
        }
        Ok(())
    }

    /// Lends the buffer of the partial frame, if the frame lacks at least `missing_min` bytes and has the memory for them. The
    /// decoder must not be fed until it has [taken the buffer back](Decoder::take_back).
    pub(crate) fn lend(&mut self, missing_min: usize) -> Option<PartialFrame> {
        let (seen, len) = (self.partial.len(), frame_len(&self.partial));
        let is_useful = seen >= HEADER_BYTES && len - seen >= missing_min && len <= self.partial.capacity();
        is_useful.then(|| PartialFrame { bytes: std::mem::take(&mut self.partial), seen })
    }

    /// Continues with a buffer that was lent, and passes its frame to `each` if it is complete.
    pub(crate) fn take_back<E: From<FrameError>>(
        &mut self,
        frame: PartialFrame,
        bytes_max: usize,
        each: &mut impl FnMut(Frame<'_>, Option<&FrameBuffer>) -> Result<(), E>,
    ) -> Result<(), E> {
        assert!(self.partial.is_empty(), "a decoder is not fed while its buffer is lent");
        self.partial = frame.bytes;
        self.checksum_from(frame.seen);
        self.read_partial(bytes_max, each)
    }

    /// Adds bytes to the partial frame.
    fn buffer(&mut self, bytes: &[u8]) {
        let start = self.partial.len();
        self.partial.extend_from_slice(bytes);
        self.checksum_from(start);
    }

    /// A large payload is checksummed as it arrives, while its bytes are in the CPU's cache.
    fn checksum_from(&mut self, start: usize) {
        if let Some((payload, _)) = part_lengths(&self.partial).filter(|_| has_large_entries(&self.partial)) {
            let [from, to] = [HEADER_BYTES, HEADER_BYTES + payload].map(|at| at.clamp(start, self.partial.len()));
            self.payload_checksum = crc32c::crc32c_append(self.payload_checksum, &self.partial[from..to]);
        }
    }

    /// Passes on the buffered frame if it is complete.
    fn read_partial<E: From<FrameError>>(
        &mut self,
        bytes_max: usize,
        each: &mut impl FnMut(Frame<'_>, Option<&FrameBuffer>) -> Result<(), E>,
    ) -> Result<(), E> {
        let len = frame_len(&self.partial);
        if self.partial.len() == len && self.partial.capacity() == len && has_large_entries(&self.partial) {
            let buffer = FrameBuffer {
                bytes: Bytes::from(std::mem::take(&mut self.partial)),
                payload_checksum: self.payload_checksum,
            };
            if let Some((frame, _)) = Frame::parse_with(&buffer.bytes, bytes_max, Some(buffer.payload_checksum))? {
                each(frame, Some(&buffer))?;
            }
            self.partial = buffer.bytes.try_into_mut().map(Vec::from).unwrap_or_default();
        } else {
            let known = has_large_entries(&self.partial).then_some(self.payload_checksum);
            let Some((frame, _)) = Frame::parse_with(&self.partial, bytes_max, known)? else { return Ok(()) };
            each(frame, None)?;
        }
        self.partial.clear();
        if self.partial.capacity() > PARTIAL_KEPT_BYTES {
            self.partial = Vec::new();
        }
        Ok(())
    }
}

/// If a large frame has grown the buffer beyond this size, the buffer is freed once it is empty. A header also reserves
/// at most this much memory for bytes that have not arrived.
const PARTIAL_KEPT_BYTES: usize = 4 << 20;

/// Returns the length of the incomplete frame that starts with `bytes`, or the length of a header if the header is
/// incomplete too. [`Frame::parse`] must have accepted the bytes.
fn frame_len(bytes: &[u8]) -> usize {
    HEADER_BYTES + part_lengths(bytes).map_or(0, |(payload, body)| payload + body)
}

/// Whether the frame that starts with `bytes` has a large payload and describes only a few entries.
fn has_large_entries(bytes: &[u8]) -> bool {
    part_lengths(bytes).is_some_and(|(payload, body)| payload >= LARGE_APPEND_BYTES && body <= payload / 16)
}

/// Returns the lengths of the payload and the body, if `bytes` contains the whole header.
fn part_lengths(bytes: &[u8]) -> Option<(usize, usize)> {
    let header = bytes.first_chunk::<HEADER_BYTES>()?;
    let len_at = |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]) as usize;
    Some((len_at(8), len_at(12)))
}

fn read_frames<E: From<FrameError>>(
    bytes: &[u8],
    bytes_max: usize,
    mut each: impl FnMut(Frame<'_>) -> Result<(), E>,
) -> Result<usize, E> {
    let mut used = 0;
    while used < bytes.len() {
        let Some((frame, len)) = Frame::parse(&bytes[used..], bytes_max)? else { break };
        each(frame)?;
        used += len;
    }
    Ok(used)
}

#[cfg(test)]
mod tests {
    use super::super::frame::{FrameKind, finish_frame, start_frame};
    use super::*;

    #[test]
    fn frames_are_decoded_for_every_read_size() {
        let mut stream = Vec::new();
        for i in 0..5u8 {
            let start = start_frame(&mut stream);
            stream.extend(std::iter::repeat_n(i, usize::from(i) * 3));
            finish_frame(&mut stream, start, FrameKind::Messages, &[i]);
        }
        for read_bytes in 1..stream.len() {
            let mut decoder = Decoder::default();
            let mut seen = Vec::new();
            for bytes in stream.chunks(read_bytes) {
                decoder
                    .feed::<FrameError>(bytes, 1024, |frame| {
                        seen.push((frame.body[0], frame.payload.len()));
                        Ok(())
                    })
                    .unwrap();
            }
            assert_eq!(seen, [(0, 0), (1, 3), (2, 6), (3, 9), (4, 12)], "reads of {read_bytes}");
        }
    }

    fn frame_of(payload_bytes: usize) -> Vec<u8> {
        let mut frame = Vec::new();
        let start = start_frame(&mut frame);
        frame.resize(HEADER_BYTES + payload_bytes, 7);
        finish_frame(&mut frame, start, FrameKind::Messages, &[1]);
        frame
    }

    #[test]
    fn only_a_frame_that_spans_reads_is_copied_and_its_buffer_is_reused() {
        let (large, small) = (frame_of(2 << 20), frame_of(10));
        let stream = [&large[..], &small, &large, &small].concat();
        let (mut decoder, mut payloads) = (Decoder::default(), Vec::new());
        for bytes in stream.chunks(100_000) {
            let note = |frame: Frame<'_>| {
                payloads.push((frame.payload.as_ptr(), stream.as_ptr_range().contains(&frame.payload.as_ptr())));
                Ok(())
            };
            decoder.feed::<FrameError>(bytes, usize::MAX, note).unwrap();
        }
        assert_eq!(payloads.iter().map(|(_, in_place)| *in_place).collect::<Vec<_>>(), [false, true, false, true]);
        assert_eq!(payloads[0], payloads[2]);
        assert_eq!(decoder.partial.capacity(), large.len());
    }

    #[test]
    fn an_oversized_frame_is_rejected_before_memory_is_reserved_for_it() {
        let frame = frame_of(100_000);
        for first in 0..HEADER_BYTES {
            let mut decoder = Decoder::default();
            decoder.feed::<FrameError>(&frame[..first], 256, |_| Ok(())).unwrap();
            let result = decoder.feed::<FrameError>(&frame[first..1000], 256, |_| Ok(()));
            assert!(matches!(result, Err(FrameError::TooLarge { .. })) && decoder.partial.capacity() <= 256);
        }
    }

    #[test]
    fn large_frame_is_verified_wherever_the_reads_divide_it() {
        let frame = frame_of(LARGE_APPEND_BYTES);
        let expected = crc32c::crc32c(&frame[HEADER_BYTES..][..LARGE_APPEND_BYTES]);
        let count_frames = |decoder: &mut Decoder, reads: [&[u8]; 2]| {
            let mut count = 0;
            for bytes in reads {
                decoder.feed_shared(bytes, usize::MAX, |_, buffer| {
                    assert!(buffer.is_none_or(|buffer| buffer.payload_checksum == expected));
                    count += 1;
                    Ok::<_, FrameError>(())
                })?;
            }
            Ok(count)
        };
        let mut decoder = Decoder::default();
        for cut in (1..HEADER_BYTES + 3).chain([1000]).chain(frame.len() - 3..frame.len()) {
            assert_eq!(count_frames(&mut decoder, frame.split_at(cut).into()), Ok(1), "cut at {cut}");
            for flipped in [HEADER_BYTES, 1000, frame.len() - 2, frame.len() - 1] {
                let mut corrupt = frame.clone();
                corrupt[flipped] ^= 1;
                let result = count_frames(&mut Decoder::default(), corrupt.split_at(cut).into());
                assert_eq!(result, Err(FrameError::Checksum), "cut at {cut}, byte {flipped} flipped");
            }
        }
    }

    #[test]
    fn a_lent_frame_is_verified_like_a_copied_frame() {
        let frame = frame_of(LARGE_APPEND_BYTES);
        let count_frames = |bytes: &[u8], cut: usize| {
            let (mut decoder, mut count) = (Decoder::default(), 0);
            decoder.feed::<FrameError>(&bytes[..cut], usize::MAX, |_| Ok(()))?;
            for part in bytes[cut..].chunks(30_000) {
                let mut lent = decoder.lend(1).unwrap();
                assert!(lent.fill(part).is_empty());
                decoder.take_back(lent, usize::MAX, &mut |_, _| {
                    count += 1;
                    Ok::<_, FrameError>(())
                })?;
            }
            Ok(count)
        };
        let mut corrupt = frame.clone();
        corrupt[40_000] ^= 1;
        for cut in [HEADER_BYTES, 1000, frame.len() - 1] {
            assert_eq!(count_frames(&frame, cut), Ok(1));
            assert_eq!(count_frames(&corrupt, cut), Err(FrameError::Checksum));
        }
    }

    #[test]
    fn a_frame_is_not_lent_without_its_header_or_its_memory() {
        for start in [&[], &frame_of(100)[..HEADER_BYTES - 1], &frame_of(PARTIAL_KEPT_BYTES)[..1000]] {
            let mut decoder = Decoder::default();
            decoder.feed::<FrameError>(start, usize::MAX, |_| Ok(())).unwrap();
            assert!(decoder.lend(1).is_none());
        }
    }
}
