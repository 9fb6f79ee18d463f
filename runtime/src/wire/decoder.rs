//! Splits a byte stream into frames. A frame that arrives in a single read is parsed in place. Only a frame that spans
//! several reads is copied.

use super::frame::{Frame, FrameError};

/// The receiving end of one connection.
#[derive(Debug, Default)]
pub struct Decoder {
    /// The first part of a frame that has not arrived completely.
    ///
    /// Invariant: shorter than `frame_bytes_max` plus one read, because a header that announces more is rejected.
    partial: Vec<u8>,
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
        if self.partial.is_empty() {
            let used = read_frames(bytes, bytes_max, &mut each)?;
            self.partial.extend_from_slice(&bytes[used..]);
            return Ok(());
        }
        self.partial.extend_from_slice(bytes);
        let used = read_frames(&self.partial, bytes_max, &mut each)?;
        self.partial.drain(..used);
        if self.partial.is_empty() && self.partial.capacity() > PARTIAL_KEPT_BYTES {
            self.partial = Vec::new();
        }
        Ok(())
    }
}

/// If a large frame has grown the buffer beyond this size, the buffer is freed once it is empty.
const PARTIAL_KEPT_BYTES: usize = 1 << 20;

fn read_frames<E: From<FrameError>>(
    bytes: &[u8],
    bytes_max: usize,
    each: &mut impl FnMut(Frame<'_>) -> Result<(), E>,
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
}
