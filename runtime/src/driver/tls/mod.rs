//! TLS between a core and its sockets, on the core's own thread. The core sees plain bytes, and learns of an accepted
//! connection only when the peer has proved who it is.

mod certificates;
mod session;
mod strangers;

pub use certificates::{CertificateError, NodeTls, TlsMode};

use super::clock;
use super::ring::{ConnectionIndex, Ring};
use crate::core::port::{Input, LinkId};
use crate::repeats::Repeats;
use raftyard_raft::NodeId;
use rustc_hash::FxHashMap;
use session::{Session, SessionError};
use std::io;
use std::net::IpAddr;
use strangers::Strangers;

/// The first byte that a TLS client sends. No frame begins with it.
const HANDSHAKE_RECORD: u8 = 22;

/// The TLS connections of a core.
pub(super) struct Tls {
    certificates: NodeTls,
    cluster: u64,
    /// Invariant: only connections that the mode allows to be in plain text are missing here.
    connections: FxHashMap<ConnectionIndex, Connection>,
    strangers: Strangers<ConnectionIndex>,
    /// Connections that have something of their own to send, or have failed.
    due: Vec<ConnectionIndex>,
    /// Kept to reuse their memory.
    plain: Vec<u8>,
    encrypted: Vec<u8>,
    /// Kept apart, so that strangers can't crowd out what is logged about peers.
    dial_complaints: Repeats,
    accept_complaints: Repeats,
}

struct Connection {
    peer: Peer,
    /// `None` until an accepted connection has sent something.
    session: Option<Box<Session>>,
    /// It is being closed, and what it still receives is dropped.
    failed: bool,
}

#[derive(Clone, Copy)]
enum Peer {
    Dialled(NodeId),
    /// The core doesn't know of it yet.
    Stranger(IpAddr),
    Accepted(IpAddr),
}

impl Tls {
    pub(super) fn new(certificates: NodeTls, cluster: u64) -> Tls {
        Tls {
            certificates,
            cluster,
            connections: FxHashMap::default(),
            strangers: Strangers::new(),
            due: Vec::new(),
            plain: Vec::new(),
            encrypted: Vec::new(),
            dial_complaints: Repeats::default(),
            accept_complaints: Repeats::default(),
        }
    }

    /// Whether the bytes of a connection pass through here.
    pub(super) fn has(&self, place: ConnectionIndex) -> bool {
        self.connections.contains_key(&place)
    }

    pub(super) fn handle_dialled(&mut self, place: ConnectionIndex, node: NodeId) {
        if self.certificates.mode() == TlsMode::Allow {
            return;
        }
        let connection = Connection { peer: Peer::Dialled(node), session: None, failed: false };
        let connection = self.connections.entry(place).insert_entry(connection).into_mut();
        match self.certificates.dial(self.cluster, node) {
            Ok(begun) => connection.session = Some(Box::new(Session::new(begun))),
            Err(error) => self.fail(place, &error.into()),
        }
    }

    pub(super) fn handle_accepted(&mut self, place: ConnectionIndex, from: IpAddr) {
        let failed = !self.strangers.admit(clock::now(), place, from);
        self.connections.insert(place, Connection { peer: Peer::Stranger(from), session: None, failed });
        self.due.extend(failed.then_some(place));
    }

    /// Decrypts bytes, and passes what follows from them to the core.
    pub(super) fn handle_bytes(
        &mut self,
        place: ConnectionIndex,
        link: LinkId,
        bytes: &[u8],
        mut core: impl FnMut(Input<'_>),
    ) {
        let Some(connection) = self.connections.get_mut(&place).filter(|connection| !connection.failed) else { return };
        let session = match &mut connection.session {
            Some(session) => session,
            None if bytes.first() != Some(&HANDSHAKE_RECORD) && self.certificates.mode() != TlsMode::Require => {
                self.forget(place);
                core(Input::LinkUp(link));
                return core(Input::Bytes { link, bytes });
            }
            None => match self.certificates.accept() {
                Ok(begun) => connection.session.insert(Box::new(Session::new(begun))),
                Err(error) => return self.fail(place, &error.into()),
            },
        };
        self.plain.clear();
        if let Err(error) = session.decrypt(bytes, self.cluster, &mut self.plain) {
            return self.fail(place, &error);
        }
        self.due.extend(session.wants_write().then_some(place));
        if self.plain.is_empty() {
            return;
        }
        if let Peer::Stranger(from) = connection.peer {
            connection.peer = Peer::Accepted(from);
            self.strangers.remove(&place);
            core(Input::LinkUp(link));
        }
        core(Input::Bytes { link, bytes: &self.plain });
    }

    /// Like [`Ring::send`]. A buffer that is not returned at once comes from [`resume`](Tls::resume).
    pub(super) fn send(
        &mut self,
        ring: &mut Ring,
        place: ConnectionIndex,
        buffer: Vec<u8>,
    ) -> io::Result<Option<Vec<u8>>> {
        let Some(Connection { session: Some(session), failed: false, .. }) = self.connections.get_mut(&place) else {
            return Ok(None);
        };
        session.send(buffer);
        self.resume(ring, place)
    }

    /// Sends as much as the socket takes. Returns the core's buffer when all of it is sent. Call it again whenever the ring has
    /// completed a send.
    pub(super) fn resume(&mut self, ring: &mut Ring, place: ConnectionIndex) -> io::Result<Option<Vec<u8>>> {
        let Some(Connection { session: Some(session), .. }) = self.connections.get_mut(&place) else { return Ok(None) };
        while !ring.is_sending(place) {
            self.encrypted.clear();
            if let Err(error) = session.encrypt(&mut self.encrypted) {
                self.fail(place, &error.into());
                break;
            }
            if self.encrypted.is_empty() {
                return Ok(session.poll_sent());
            }
            let Some(sent) = ring.send(place, std::mem::take(&mut self.encrypted))? else { break };
            self.encrypted = sent;
        }
        Ok(None)
    }

    /// Sends handshakes and alerts, and closes the connections that have failed or take too long. Call it after
    /// [`resume`](Tls::resume) for all completed sends: then no buffer of the core waits at an idle socket.
    pub(super) fn flush(&mut self, ring: &mut Ring) -> io::Result<()> {
        while let Some(place) = self.strangers.poll_expired(clock::now) {
            self.close(place);
        }
        while let Some(place) = self.due.pop() {
            self.resume(ring, place)?;
            if self.connections.get(&place).is_some_and(|connection| connection.failed) {
                ring.close(place);
            }
        }
        Ok(())
    }

    /// A connection has ended, or goes on in plain text.
    pub(super) fn forget(&mut self, place: ConnectionIndex) {
        self.due.retain(|due| *due != place);
        if let Some(Connection { peer: Peer::Stranger(from), session, .. }) = self.connections.remove(&place) {
            self.strangers.remove(&place);
            if session.is_some_and(|session| session.has_exchanged_keys()) {
                self.strangers.note_wasted(clock::now(), from);
            }
        }
    }

    fn fail(&mut self, place: ConnectionIndex, error: &SessionError) {
        let (logged, complaint) = match self.close(place) {
            Some(Peer::Dialled(node)) => (&mut self.dial_complaints, format!("TLS to node {node} failed: {error}")),
            Some(Peer::Stranger(from) | Peer::Accepted(from)) => {
                (&mut self.accept_complaints, format!("TLS from {from} failed: {error}"))
            }
            None => return,
        };
        if logged.is_new(clock::now(), &complaint) {
            tracing::warn!("{complaint}");
        }
    }

    /// Has a connection closed with the next flush. Returns its peer, unless that was asked for before.
    fn close(&mut self, place: ConnectionIndex) -> Option<Peer> {
        let connection = self.connections.get_mut(&place).filter(|connection| !connection.failed)?;
        connection.failed = true;
        self.due.push(place);
        Some(connection.peer)
    }
}
