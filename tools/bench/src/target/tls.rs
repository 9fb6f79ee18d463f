//! TLS to a running node. The rustls stream type does not read while a write is blocked, and a node stops accepting
//! commands while its replies are unread. To avoid that deadlock, this stream keeps the two directions independent.

use super::access::Stream;
use raftyard_terminal::tls::server_name;
use rustls::{ClientConfig, ClientConnection};
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

pub(super) struct TlsStream {
    socket: TcpStream,
    tls: ClientConnection,
}

impl TlsStream {
    /// Performs the handshake with the node named `HOST:PORT`, on a blocking socket.
    pub(super) fn open(mut socket: TcpStream, name: &str, config: &Arc<ClientConfig>) -> io::Result<TlsStream> {
        let host = name.rsplit_once(':').map_or(name, |(host, _)| host);
        let mut tls = ClientConnection::new(Arc::clone(config), server_name(host)?).map_err(io::Error::other)?;
        while tls.is_handshaking() {
            tls.complete_io(&mut socket)
                .map_err(|error| io::Error::other(format!("the TLS handshake failed: {error}")))?;
        }
        Ok(TlsStream { socket, tls })
    }
}

impl Stream for TlsStream {
    fn socket(&self) -> &TcpStream {
        &self.socket
    }
}

impl Read for TlsStream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.tls.reader().read(bytes) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.tls.read_tls(&mut self.socket)?,
                read => return read,
            };
            self.tls.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.tls.writer().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}
