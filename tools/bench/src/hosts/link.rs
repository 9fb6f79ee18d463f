//! A non-blocking connection between the client and a node.
//!
//! Each side first sends a line that names its build. Every later frame has a length of four bytes, a message in
//! postcard's format, and a payload.

use raftyard_terminal::interrupt::Interrupt;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Serialize;
use serde::de::DeserializeOwned;
use socket2::{SockRef, TcpKeepalive};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Raise this number when a message changes within a release.
const PROTOCOL: u32 = 1;
const GREETING_PREFIX: &str = "raftyard bench ";
const GREETING_BYTES_MAX: usize = 100;
const LENGTH_BYTES: usize = size_of::<u32>();
/// This is enough for the positions of a million replicas.
const FRAME_BYTES_MAX: usize = 128 << 20;
/// Maximum number of bytes that are read at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// The kernel closes the connection if the other host acknowledges nothing for this long.
const UNREACHABLE_MAX: Duration = Duration::from_secs(20);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time between two checks for signals.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(100);

pub(super) struct Link {
    stream: TcpStream,
    input: Buffer,
    output: Buffer,
    chunk: Vec<u8>,
}

/// Describes this build. A debug build on one host would slow down the whole cluster.
pub(super) fn build() -> String {
    let profile = if cfg!(debug_assertions) { "debug" } else { "release" };
    format!("{} {profile}, protocol {PROTOCOL}", env!("CARGO_PKG_VERSION"))
}

/// Waits for an event. If the call fails, the caller's next attempt at I/O reports the reason.
pub(super) fn wait(fds: &mut [PollFd<'_>], at_most: Duration) {
    let timeout = Timespec { tv_sec: 0, tv_nsec: at_most.min(WAIT_MAX).subsec_nanos().into() };
    let _ = poll(fds, Some(&timeout));
}

pub(super) fn invalid() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "it sent an invalid message")
}

impl Link {
    pub(super) fn new(stream: TcpStream) -> io::Result<Link> {
        let socket = SockRef::from(&stream);
        socket
            .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL))?;
        socket.set_tcp_user_timeout(Some(UNREACHABLE_MAX))?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;

        Ok(Link { stream, input: Buffer::default(), output: Buffer::default(), chunk: vec![0; CHUNK_BYTES] })
    }

    pub(super) fn local_address(&self) -> io::Result<SocketAddr> {
        self.stream.local_addr()
    }

    /// Exchanges the first lines, and returns the other side's [`build`].
    pub(super) fn greet(&mut self, timeout: Duration, interrupt: &Interrupt) -> io::Result<String> {
        let started_at = Instant::now();
        writeln!(self.output.bytes, "{GREETING_PREFIX}{}", build())?;
        self.flush_all(interrupt)?;

        while started_at.elapsed() < timeout && !interrupt.is_set() && self.input.rest().len() < GREETING_BYTES_MAX {
            wait(&mut [self.poll_fd()], WAIT_MAX);
            self.read()?;

            let Some(end) = self.input.rest().iter().position(|byte| *byte == b'\n') else { continue };
            let line = String::from_utf8_lossy(self.input.take(end + 1));
            match line.trim_end().strip_prefix(GREETING_PREFIX) {
                Some(build) => return Ok(build.to_owned()),
                None => break,
            }
        }

        Err(io::Error::other("the program on that port does not respond like a waiting node"))
    }

    /// Queues a message for the next flush.
    pub(super) fn send(&mut self, message: &impl Serialize, payload: &[u8]) {
        let mut bytes = std::mem::take(&mut self.output.bytes);
        let start = bytes.len();
        bytes.extend_from_slice(&[0; LENGTH_BYTES]);
        postcard::to_extend(message, &mut bytes).expect("postcard supports all messages");
        bytes.extend_from_slice(payload);

        let length = (bytes.len() - start - LENGTH_BYTES) as u32;
        bytes[start..][..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        self.output.bytes = bytes;
    }

    /// Writes as much as the socket accepts.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if !self.output.rest().is_empty()
            && let Some(count) = unless_blocked(self.stream.write(self.output.rest()))?
        {
            self.output.take(count);
            self.output.compact();
        }
        Ok(())
    }

    /// Waits until the socket has accepted all messages.
    pub(super) fn flush_all(&mut self, interrupt: &Interrupt) -> io::Result<()> {
        self.flush()?;
        while !self.output.rest().is_empty() && !interrupt.is_set() {
            wait(&mut [PollFd::new(&self.stream, PollFlags::OUT)], WAIT_MAX);
            self.flush()?;
        }
        Ok(())
    }

    /// Reads available bytes. The caller must have handled all earlier messages, because the end of the stream is an
    /// error.
    pub(super) fn read(&mut self) -> io::Result<()> {
        let Some(count) = unless_blocked(self.stream.read(&mut self.chunk))? else { return Ok(()) };
        if count == 0 {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "it closed the connection"));
        }

        self.input.compact();
        self.input.bytes.extend_from_slice(&self.chunk[..count]);
        Ok(())
    }

    /// Returns the next message that has been read completely, and its payload.
    pub(super) fn poll_message<M: DeserializeOwned>(&mut self) -> io::Result<Option<(M, &[u8])>> {
        let Some((length, rest)) = self.input.rest().split_first_chunk() else { return Ok(None) };
        let length = u32::from_le_bytes(*length) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(invalid());
        }
        if rest.len() < length {
            return Ok(None);
        }

        self.input.take(LENGTH_BYTES);
        postcard::take_from_bytes(self.input.take(length)).map(Some).map_err(|_| invalid())
    }

    pub(super) fn poll_fd(&self) -> PollFd<'_> {
        let flags = if self.output.rest().is_empty() { PollFlags::IN } else { PollFlags::IN | PollFlags::OUT };
        PollFd::new(&self.stream, flags)
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(None),
        result => result.map(Some),
    }
}

/// A queue of bytes. The requests in flight bound its size.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    taken: usize,
}

impl Buffer {
    fn rest(&self) -> &[u8] {
        &self.bytes[self.taken..]
    }

    fn take(&mut self, count: usize) -> &[u8] {
        self.taken += count;
        &self.bytes[self.taken - count..self.taken]
    }

    /// Frees the taken bytes, unless that would move more bytes than it frees.
    fn compact(&mut self) {
        if self.taken >= self.rest().len() {
            self.bytes.drain(..std::mem::take(&mut self.taken));
        }
    }
}
