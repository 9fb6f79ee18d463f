//! TLS between a core and its sockets, on the core's thread. The core sees only plain text, and is notified of an
//! accepted TLS connection only after the peer has authenticated.

mod certificates;
mod stream;
mod unauthenticated;

pub(super) use certificates::dialled_core;
pub use certificates::{NodeTls, TlsMode};

use super::clock;
use super::ring::{ConnectionIndex, Ring};
use crate::core::port::{CoreId, Input, LinkId};
use crate::log_throttle::LogThrottle;
use raftyard_raft::NodeId;
use rustc_hash::FxHashMap;
use std::io;
use std::net::IpAddr;
use stream::{StreamError, TlsStream};
use unauthenticated::UnauthenticatedConnections;

/// The first byte that a TLS client sends. No frame starts with this byte.
pub(super) const HANDSHAKE_RECORD: u8 = 22;

/// The TLS connections of a core.
pub(super) struct Tls {
    certificates: NodeTls,
    cluster: u64,
    /// Invariant: a connection is absent from this map only if the mode allows it to use plain text.
    connections: FxHashMap<ConnectionIndex, Connection>,
    unauthenticated: UnauthenticatedConnections<ConnectionIndex>,
    /// Connections that have failed, or that have TLS handshake or alert records to send.
    due: Vec<ConnectionIndex>,
    /// Scratch buffers, kept to reuse their allocations.
    plain: Vec<u8>,
    encrypted: Vec<u8>,
    /// Outgoing and incoming failures are rate-limited separately, so that unauthenticated clients cannot suppress the
    /// warnings about peers.
    dial_complaints: LogThrottle,
    accept_complaints: LogThrottle,
}

struct Connection {
    peer: Peer,
    /// `None` until an accepted connection has sent something.
    stream: Option<Box<TlsStream>>,
    /// Whether the connection is being closed. Any further input is dropped.
    failed: bool,
}

#[derive(Clone, Copy)]
enum Peer {
    Dialled(NodeId),
    /// An accepted connection that has not authenticated. The core has not been notified of it yet.
    Stranger(IpAddr),
    Accepted(IpAddr),
}

impl Tls {
    pub(super) fn new(certificates: NodeTls, cluster: u64) -> Tls {
        Tls {
            certificates,
            cluster,
            connections: FxHashMap::default(),
            unauthenticated: UnauthenticatedConnections::new(),
            due: Vec::new(),
            plain: Vec::new(),
            encrypted: Vec::new(),
            dial_complaints: LogThrottle::default(),
            accept_complaints: LogThrottle::default(),
        }
    }

    /// Whether the TLS layer handles this connection.
    pub(super) fn has(&self, index: ConnectionIndex) -> bool {
        self.connections.contains_key(&index)
    }

    pub(super) fn handle_dialled(&mut self, index: ConnectionIndex, node: NodeId, core: CoreId) {
        if self.certificates.mode() == TlsMode::Allow {
            return;
        }
        let connection = Connection { peer: Peer::Dialled(node), stream: None, failed: false };
        let connection = self.connections.entry(index).insert_entry(connection).into_mut();
        match self.certificates.dial(self.cluster, node, core) {
            Ok(begun) => connection.stream = Some(Box::new(TlsStream::new(begun))),
            Err(error) => self.fail(index, &error.into()),
        }
    }

    pub(super) fn handle_accepted(&mut self, index: ConnectionIndex, from: IpAddr) {
        let failed = !self.unauthenticated.admit(clock::now(), index, from);
        self.connections.insert(index, Connection { peer: Peer::Stranger(from), stream: None, failed });
        self.due.extend(failed.then_some(index));
    }

    /// Decrypts received bytes, and passes the resulting inputs to the core.
    pub(super) fn handle_bytes(
        &mut self,
        index: ConnectionIndex,
        link: LinkId,
        bytes: &[u8],
        mut core: impl FnMut(Input<'_>),
    ) {
        let Some(connection) = self.connections.get_mut(&index).filter(|connection| !connection.failed) else { return };
        let stream = match &mut connection.stream {
            Some(stream) => stream,
            None if bytes.first() != Some(&HANDSHAKE_RECORD) && self.certificates.mode() != TlsMode::Require => {
                self.forget(index);
                core(Input::LinkUp(link));
                return core(Input::Bytes { link, bytes });
            }
            None => match self.certificates.accept() {
                Ok(begun) => connection.stream.insert(Box::new(TlsStream::new(begun))),
                Err(error) => return self.fail(index, &error.into()),
            },
        };
        self.plain.clear();
        if let Err(error) = stream.decrypt(bytes, self.cluster, &mut self.plain) {
            return self.fail(index, &error);
        }
        self.due.extend(stream.wants_write().then_some(index));
        // Once the core knows the connection, even a part of a record shows it that a slow connection delivers.
        if let Peer::Stranger(from) = connection.peer {
            if self.plain.is_empty() {
                return;
            }
            connection.peer = Peer::Accepted(from);
            self.unauthenticated.remove(&index);
            core(Input::LinkUp(link));
        }
        core(Input::Bytes { link, bytes: &self.plain });
    }

    /// Like [`Ring::send`]. If the buffer is not returned immediately, [`resume`](Tls::resume) returns it later.
    pub(super) fn send(
        &mut self,
        ring: &mut Ring,
        index: ConnectionIndex,
        buffer: Vec<u8>,
    ) -> io::Result<Option<Vec<u8>>> {
        let Some(Connection { stream: Some(stream), failed: false, .. }) = self.connections.get_mut(&index) else {
            return Ok(None);
        };
        stream.send(buffer);
        self.resume(ring, index)
    }

    /// Sends as much as the socket accepts. Returns the core's buffer when all of it is sent. Call it again whenever
    /// the ring has completed a send.
    pub(super) fn resume(&mut self, ring: &mut Ring, index: ConnectionIndex) -> io::Result<Option<Vec<u8>>> {
        let Some(Connection { stream: Some(stream), .. }) = self.connections.get_mut(&index) else { return Ok(None) };
        while !ring.is_sending(index) {
            self.encrypted.clear();
            if let Err(error) = stream.encrypt(&mut self.encrypted) {
                self.fail(index, &error.into());
                break;
            }
            if self.encrypted.is_empty() {
                return Ok(stream.poll_sent());
            }
            let Some(sent) = ring.send(index, std::mem::take(&mut self.encrypted))? else { break };
            self.encrypted = sent;
        }
        Ok(None)
    }

    /// Sends handshake and alert records, and closes connections that have failed or timed out. Call this only after
    /// calling [`resume`](Tls::resume) for all completed sends. That order ensures that no idle socket still holds a
    /// buffer of the core, which this function would drop.
    pub(super) fn flush(&mut self, ring: &mut Ring) -> io::Result<()> {
        while let Some(index) = self.unauthenticated.poll_expired(clock::now) {
            self.close(index);
        }
        while let Some(index) = self.due.pop() {
            self.resume(ring, index)?;
            if self.connections.get(&index).is_some_and(|connection| connection.failed) {
                ring.close(index);
            }
        }
        Ok(())
    }

    /// Removes a connection that has closed or that continues in plain text.
    pub(super) fn forget(&mut self, index: ConnectionIndex) {
        self.due.retain(|due| *due != index);
        if let Some(Connection { peer: Peer::Stranger(from), stream, .. }) = self.connections.remove(&index) {
            self.unauthenticated.remove(&index);
            if stream.is_some_and(|stream| stream.has_exchanged_keys()) {
                self.unauthenticated.note_wasted(clock::now(), from);
            }
        }
    }

    fn fail(&mut self, index: ConnectionIndex, error: &StreamError) {
        let (logged, warning) = match self.close(index) {
            Some(Peer::Dialled(node)) => (&mut self.dial_complaints, format!("TLS to node {node} failed: {error}")),
            Some(Peer::Stranger(from) | Peer::Accepted(from)) => {
                (&mut self.accept_complaints, format!("TLS from {from} failed: {error}"))
            }
            None => return,
        };
        if logged.is_new(clock::now(), &warning) {
            tracing::warn!("{warning}");
        }
    }

    /// Marks a connection to be closed by the next flush. Returns its peer, unless the connection was already marked.
    fn close(&mut self, index: ConnectionIndex) -> Option<Peer> {
        let connection = self.connections.get_mut(&index).filter(|connection| !connection.failed)?;
        connection.failed = true;
        self.due.push(index);
        Some(connection.peer)
    }
}
