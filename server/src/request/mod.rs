//! Parses requests: arrays of strings (RESP), or a line of words as a person types it.
//!
//! The decoder of `redis-protocol` is meant for replies from a trusted server: it recurses as deep as its input
//! demands, and starts over with each chunk that arrives. Requests are flat, so this parser reads each byte once.

mod inline;

use bytes::{Buf, BytesMut};
use std::ops::Range;

/// Maximum length of a line, either an inline request or a length header.
const LINE_BYTES_MAX: usize = 16 << 10;
const LENGTH_LINE_BYTES_MAX: usize = 32;
/// Maximum number of arguments in a request. A core is blocked while it processes their keys.
const ARGUMENTS_MAX: usize = 65_536;
/// Capacity for arguments that is kept for the next request.
const ARGUMENTS_KEPT: usize = 1024;
/// A buffer above this size is freed together with its request.
const BUFFER_BYTES_KEPT: usize = 64 << 10;

/// Received bytes, and how far the first request in them is parsed.
#[derive(Debug)]
pub(super) struct Incoming {
    pub(super) bytes: BytesMut,
    request_bytes_max: usize,
    /// Everything before this position is parsed.
    position: usize,
    /// The number of missing arguments, or `None` if no request has started.
    missing: Option<usize>,
    /// Length of the argument that is being read, in bytes.
    length: Option<usize>,
    arguments: Vec<Range<usize>>,
}

/// A complete request. It is never empty.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request<'a> {
    bytes: &'a [u8],
    arguments: &'a [Range<usize>],
}

/// Why a connection is closed: the input is invalid, so the start of the next request cannot be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Malformed {
    #[error("ERR Protocol error: invalid multibulk length")]
    Count,
    #[error("ERR Protocol error: invalid multibulk length: a request has at most {ARGUMENTS_MAX} arguments")]
    TooMany,
    #[error("ERR Protocol error: invalid bulk length")]
    Length,
    #[error("ERR Protocol error: expected '$', got '{}'", char::from(*.0).escape_default())]
    NoString(u8),
    #[error("ERR Protocol error: a bulk string is not terminated by CRLF")]
    NoTerminator,
    #[error("ERR Protocol error: too big inline request")]
    Line,
    #[error("ERR Protocol error: unbalanced quotes in request")]
    Quotes,
    #[error("ERR Protocol error: a request can have at most {0} bytes (request_bytes_max)")]
    TooLarge(usize),
}

impl Incoming {
    pub(super) fn new(request_bytes_max: usize) -> Incoming {
        Incoming {
            bytes: BytesMut::new(),
            request_bytes_max,
            position: 0,
            missing: None,
            length: None,
            arguments: Vec::new(),
        }
    }

    /// The first request, if it is complete. [`done`](Incoming::done) removes it so that the next request can be
    /// parsed.
    pub(super) fn request(&mut self) -> Result<Option<Request<'_>>, Malformed> {
        if !self.read()? {
            return Ok(None);
        }
        Ok(Some(Request { bytes: &self.bytes[..self.position], arguments: &self.arguments }))
    }

    /// The minimum size of the first request in bytes, as far as it is known.
    pub(super) fn expected(&self) -> usize {
        self.position + self.length.map_or(0, |length| length + 2)
    }

    /// How many of those bytes have arrived.
    pub(super) fn arrived(&self) -> usize {
        self.expected().min(self.bytes.len())
    }

    /// Removes the first request, and returns its size in bytes.
    pub(super) fn done(&mut self) -> usize {
        let bytes = std::mem::take(&mut self.position);
        self.bytes.advance(bytes);
        if bytes > BUFFER_BYTES_KEPT {
            self.bytes = BytesMut::from(&self.bytes[..]);
        }
        self.missing = None;
        self.arguments.clear();
        self.arguments.shrink_to(ARGUMENTS_KEPT);
        bytes
    }

    fn read(&mut self) -> Result<bool, Malformed> {
        while self.missing.is_none() {
            let Some(&first) = self.bytes.get(self.position) else { return Ok(false) };
            if first != b'*' {
                if !self.read_words()? {
                    return Ok(false);
                }
                continue;
            }
            let Some(count) = self.read_number(Malformed::Count)? else { return Ok(false) };
            if count > ARGUMENTS_MAX as i64 {
                return Err(Malformed::TooMany);
            }
            match usize::try_from(count) {
                Ok(count) if count > 0 => self.missing = Some(count),
                // Servers of this protocol ignore empty requests.
                _ => {
                    self.done();
                }
            }
        }
        while self.missing > Some(0) {
            if !self.read_argument()? {
                return Ok(false);
            }
            self.missing = self.missing.map(|missing| missing - 1);
        }
        Ok(true)
    }

    /// Reads the next string. False if it is not complete yet.
    fn read_argument(&mut self) -> Result<bool, Malformed> {
        let length = match self.length {
            Some(length) => length,
            None => {
                match self.bytes.get(self.position) {
                    None => return Ok(false),
                    Some(b'$') => {}
                    Some(&other) => return Err(Malformed::NoString(other)),
                }
                let Some(length) = self.read_number(Malformed::Length)? else { return Ok(false) };
                let length = usize::try_from(length).map_err(|_| Malformed::Length)?;
                if length.saturating_add(self.position + 2) > self.request_bytes_max {
                    return Err(Malformed::TooLarge(self.request_bytes_max));
                }
                self.length = Some(length);
                length
            }
        };
        let end = self.position + length;
        let Some(terminator) = self.bytes.get(end..end + 2) else { return Ok(false) };
        if terminator != b"\r\n" {
            return Err(Malformed::NoTerminator);
        }
        self.arguments.push(self.position..end);
        self.position = end + 2;
        self.length = None;
        Ok(true)
    }

    /// Reads the number on a line, after the first byte. `None` if the line is not complete yet.
    fn read_number(&mut self, malformed: Malformed) -> Result<Option<i64>, Malformed> {
        let line = &self.bytes[self.position + 1..];
        let line = &line[..line.len().min(LENGTH_LINE_BYTES_MAX)];
        let Some(end) = line.windows(2).position(|end| end == b"\r\n") else {
            return if line.len() < LENGTH_LINE_BYTES_MAX { Ok(None) } else { Err(malformed) };
        };
        let number = std::str::from_utf8(&line[..end]).ok().and_then(|number| number.parse().ok());
        self.position += 1 + end + 2;
        number.map(Some).ok_or(malformed)
    }

    /// Reads a line of words. False if it is not complete yet.
    fn read_words(&mut self) -> Result<bool, Malformed> {
        let line = &self.bytes;
        let Some(end) = line.iter().take(LINE_BYTES_MAX).position(|byte| *byte == b'\n') else {
            return if line.len() < LINE_BYTES_MAX { Ok(false) } else { Err(Malformed::Line) };
        };
        inline::split(&mut self.bytes[..end], &mut self.arguments).ok_or(Malformed::Quotes)?;
        self.position = end + 1;
        if self.arguments.is_empty() {
            self.done();
        } else {
            self.missing = Some(0);
        }
        Ok(true)
    }
}

impl<'a> Request<'a> {
    /// The number of arguments, including the command's name.
    pub(super) fn len(self) -> usize {
        self.arguments.len()
    }

    /// Its size as it was sent.
    pub(super) fn bytes(self) -> usize {
        self.bytes.len()
    }

    /// An argument. The command's name is the first one.
    pub(super) fn get(self, index: usize) -> Option<&'a [u8]> {
        self.arguments.get(index).map(|range| &self.bytes[range.clone()])
    }

    /// The command's name.
    pub(super) fn name(self) -> &'a [u8] {
        self.get(0).expect("a request is not empty")
    }

    /// All arguments from `index` on.
    pub(super) fn from(self, index: usize) -> impl Iterator<Item = &'a [u8]> + Clone {
        let arguments = self.arguments.get(index..).unwrap_or_default();
        arguments.iter().map(move |range| &self.bytes[range.clone()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `bytes` in chunks of the given size. Returns all requests and the final error.
    fn read(bytes: &[u8], piece: usize) -> (Vec<Vec<String>>, Option<Malformed>) {
        let (mut incoming, mut requests) = (Incoming::new(1000), Vec::new());
        for piece in bytes.chunks(piece) {
            incoming.bytes.extend_from_slice(piece);
            loop {
                match incoming.request() {
                    Err(malformed) => return (requests, Some(malformed)),
                    Ok(None) => break,
                    Ok(Some(request)) => {
                        assert_eq!(request.len(), request.from(0).count());
                        requests.push(request.from(0).map(|a| String::from_utf8_lossy(a).into_owned()).collect());
                    }
                }
                incoming.done();
            }
        }
        (requests, None)
    }

    #[test]
    fn requests_are_parsed_regardless_of_chunk_boundaries() {
        let bytes =
            b"*2\r\n$3\r\nGET\r\n$4\r\na\r\nb\r\nPING  you \r\n\r\n*0\r\n*-1\r\n*1\r\n$0\r\n\r\n*1\r\n$4\r\nPING\r\n";
        for piece in [1, 2, 3, 7, 1000] {
            let (requests, malformed) = read(bytes, piece);
            assert_eq!(requests, [vec!["GET", "a\r\nb"], vec!["PING", "you"], vec![""], vec!["PING"]], "{piece}");
            assert_eq!(malformed, None);
        }
    }

    #[test]
    fn malformed_requests_get_specific_errors() {
        for (bytes, malformed) in [
            (&b"*x\r\n"[..], Malformed::Count),
            (b"*99999999999999999999\r\n", Malformed::Count),
            (b"*65537\r\n", Malformed::TooMany),
            (&[b'*'; 40], Malformed::Count),
            (b"*1\r\n*1\r\n*1\r\n", Malformed::NoString(b'*')),
            (b"*1\r\n:5\r\n", Malformed::NoString(b':')),
            (b"*1\r\n$-1\r\n", Malformed::Length),
            (b"*1\r\n$x\r\n", Malformed::Length),
            (b"*1\r\n$1\r\nabc\r\n", Malformed::NoTerminator),
            (b"*1\r\n$999\r\n", Malformed::TooLarge(1000)),
            (b"*1\r\n$18446744073709551615\r\n", Malformed::Length),
            (b"*1\r\n$9223372036854775807\r\n", Malformed::TooLarge(1000)),
            (&[b'x'; LINE_BYTES_MAX], Malformed::Line),
        ] {
            for piece in [1, 1000] {
                assert_eq!(read(bytes, piece).1, Some(malformed), "{:?}", String::from_utf8_lossy(bytes));
            }
        }
    }

    #[test]
    fn arbitrary_bytes_yield_requests_or_an_error() {
        let (mut random, alphabet) = (raftyard_testkit::Rng::new(1), b"*$:\r\n\r\n\r\n0123 -ax\xff");
        for _ in 0..20_000 {
            let bytes: Vec<u8> = (0..40).map(|_| alphabet[random.index(alphabet.len())]).collect();
            assert_eq!(read(&bytes, 1), read(&bytes, 40), "{:?}", String::from_utf8_lossy(&bytes));
        }
    }
}
