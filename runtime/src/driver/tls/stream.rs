//! One TLS connection, without I/O. The core must never act on data from an accepted connection until the peer's
//! certificate is known to match the node in its `Hello`.

use super::certificates::is_for;
use crate::core::HANDSHAKE_BYTES_MAX;
use crate::wire::{Frame, FrameError, Hello};
use raftyard_raft::NodeId;
use rustls::{AlertDescription, Connection, InvalidMessage};
use std::io::{self, BufRead, Write};

/// Maximum number of bytes that are encrypted at a time. The next chunk is encrypted once the socket has accepted the
/// previous chunk.
const PIECE_BYTES_MAX: usize = 256 << 10;

/// Why a connection is closed.
#[derive(Debug, thiserror::Error)]
pub(super) enum StreamError {
    #[error("the other end doesn't speak TLS: configure certificates on that node and enable TLS")]
    PlainText,
    #[error("the two nodes do not trust a common certificate authority")]
    OtherAuthority,
    #[error("the peer claims to be node {node} of cluster {cluster}, but its certificate is not for that node")]
    OtherNode { cluster: u64, node: NodeId },
    #[error(transparent)]
    Tls(rustls::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<rustls::Error> for StreamError {
    fn from(error: rustls::Error) -> StreamError {
        match error {
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => StreamError::PlainText,
            // The server has withheld its certificate.
            rustls::Error::AlertReceived(AlertDescription::AccessDenied) => StreamError::OtherAuthority,
            // Omit the current time from the error, because it would defeat the deduplication of warnings.
            rustls::Error::InvalidCertificate(rustls::CertificateError::ExpiredContext { .. }) => {
                StreamError::Tls(rustls::CertificateError::Expired.into())
            }
            rustls::Error::InvalidCertificate(rustls::CertificateError::NotValidYetContext { .. }) => {
                StreamError::Tls(rustls::CertificateError::NotValidYet.into())
            }
            error => StreamError::Tls(error),
        }
    }
}

pub(super) struct TlsStream {
    connection: Connection,
    /// Buffers the `Hello` of an accepted connection until the `Hello` has been checked.
    hello: Option<Vec<u8>>,
    /// The core's buffer, and how much of it is encrypted.
    sending: Option<(Vec<u8>, usize)>,
}

impl TlsStream {
    pub(super) fn new(mut connection: Connection) -> TlsStream {
        // `PIECE_BYTES_MAX` already limits how much is buffered.
        connection.set_buffer_limit(None);
        TlsStream { hello: matches!(connection, Connection::Server(_)).then(Vec::new), connection, sending: None }
    }

    /// Whether the handshake has come far enough to cost a key exchange and a signature.
    pub(super) fn has_exchanged_keys(&self) -> bool {
        self.connection.negotiated_key_exchange_group().is_some()
    }

    pub(super) fn wants_write(&self) -> bool {
        self.connection.wants_write()
    }

    /// Decrypts bytes from the socket, and appends the plain text that the core may see to `plain`.
    pub(super) fn decrypt(&mut self, mut bytes: &[u8], cluster: u64, plain: &mut Vec<u8>) -> Result<(), StreamError> {
        while !bytes.is_empty() && self.connection.read_tls(&mut bytes)? > 0 {
            self.connection.process_new_packets().map_err(|error| self.classify(error))?;
            let mut reader = self.connection.reader();
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                let len = chunk.len();
                self.hello.as_mut().unwrap_or(plain).extend_from_slice(chunk);
                reader.consume(len);
            }
        }
        let Some(hello) = &self.hello else { return Ok(()) };
        match Frame::parse(hello, HANDSHAKE_BYTES_MAX) {
            Ok(None) => return Ok(()),
            Ok(Some((frame, _))) => self.check_peer(cluster, Hello::read(frame.body)?.node)?,
            // Pass the bytes on. The core detects the same mismatch, replies with its own version and closes the
            // connection.
            Err(FrameError::Version { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        plain.extend(self.hello.take().unwrap_or_default());
        Ok(())
    }

    fn classify(&self, error: rustls::Error) -> StreamError {
        // rustls has no variant for a server that withholds its certificate. That is a server's only general error before the key
        // exchange.
        let is_choosing_certificate = matches!(self.connection, Connection::Server(_)) && !self.has_exchanged_keys();

        match error {
            rustls::Error::General(_) if is_choosing_certificate => StreamError::OtherAuthority,
            error => error.into(),
        }
    }

    fn check_peer(&self, cluster: u64, node: NodeId) -> Result<(), StreamError> {
        match self.connection.peer_certificates() {
            Some([certificate, ..]) if is_for(certificate, cluster, node) => Ok(()),
            _ => Err(StreamError::OtherNode { cluster, node }),
        }
    }

    /// Queues a buffer from the core. None of its data is sent before the peer's certificate is verified.
    pub(super) fn send(&mut self, buffer: Vec<u8>) {
        let before = self.sending.replace((buffer, 0));
        assert!(before.is_none(), "a connection has at most one send in flight");
    }

    /// Appends the next bytes for the socket, if there are any.
    pub(super) fn encrypt(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        if let Some((buffer, done)) = &mut self.sending {
            let end = buffer.len().min(*done + PIECE_BYTES_MAX);
            self.connection.writer().write_all(&buffer[*done..end])?;
            *done = end;
        }
        while self.connection.wants_write() {
            self.connection.write_tls(out)?;
        }
        Ok(())
    }

    /// The core's buffer, once all of it is encrypted.
    pub(super) fn poll_sent(&mut self) -> Option<Vec<u8>> {
        self.sending.take_if(|(buffer, done)| *done == buffer.len()).map(|(buffer, _)| buffer)
    }
}
