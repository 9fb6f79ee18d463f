//! Accepts, dials, sends on and closes the connections of a core. A link's id is valid from the moment that the
//! connection is dialled or accepted until its `LinkDown`.

use super::addresses::Addresses;
use super::listener::Listener;
use super::outgoing::{Outgoing, SHARED_BYTES_MIN};
use super::ring::ConnectionIndex;
use super::state::Driver;
use super::{FIRST_CORE, clock, socket};
use crate::core::Core;
use crate::core::port::{CoreId, Input, LinkId};
use crate::log_throttle::LogThrottle;
use crate::request::Request;
use crate::wire::HEADER_BYTES;
use raftyard_raft::{Instant, NodeId};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// The links of a core, and the connections that they refer to.
#[derive(Debug, Default)]
pub(super) struct Links {
    links: FxHashMap<LinkId, Link>,
    by_index: FxHashMap<ConnectionIndex, LinkId>,
    accepted: u64,
    /// The connect deadline of each link that is being dialled, earliest first.
    dialling: VecDeque<(Instant, LinkId)>,
    /// Links that could not be dialled. The core is notified after the turn in which it asked for them.
    failed: Vec<LinkId>,
    /// The dialled links that were just welcomed, and whose stalls the core detects itself.
    watched: Vec<LinkId>,
    addresses: Addresses,
    warnings: LogThrottle,
}

#[derive(Clone, Copy, Debug)]
enum Link {
    /// The link could not be dialled.
    Failed,
    Dialling(ConnectionIndex),
    Connected {
        index: ConnectionIndex,
        /// Whether to close the connection when the send in flight completes.
        closing: bool,
    },
}

impl Links {
    /// The link of a connection, unless the core has closed it.
    pub(super) fn link(&self, index: ConnectionIndex) -> Option<LinkId> {
        self.by_index.get(&index).copied().filter(|link| self.links.contains_key(link))
    }

    /// Records that a connection is established. Returns its link, unless the core has closed the link.
    pub(super) fn connected(&mut self, index: ConnectionIndex) -> Option<LinkId> {
        let link = self.link(index)?;
        self.links.insert(link, Link::Connected { index, closing: false });
        self.dialling.retain(|(_, dialled)| *dialled != link);
        Some(link)
    }

    /// Records the address of a dialled connection, if the bytes that the core has just received were its welcome.
    #[inline]
    pub(super) fn note_welcome(&mut self, core: &Core, link: LinkId, index: ConnectionIndex) {
        if core.has_reached(link) {
            self.addresses.handle_reached(index);
            self.watched.extend(core.has_keepalives(link).then_some(link));
        }
    }

    /// Records that a connection has closed or could not be established. Returns the link to report to the core, or
    /// `None` if the core closed the link itself.
    pub(super) fn ended(&mut self, index: ConnectionIndex) -> Option<LinkId> {
        self.addresses.handle_ended(index);
        let link = self.by_index.remove(&index)?;
        self.dialling.retain(|(_, dialled)| *dialled != link);
        match self.links.remove(&link)? {
            Link::Connected { closing: true, .. } => None,
            _ => Some(link),
        }
    }

    /// The next link that could not be dialled and that the core has not closed.
    pub(super) fn failed(&mut self) -> Option<LinkId> {
        std::iter::from_fn(|| self.failed.pop()).find(|link| self.links.remove(link).is_some())
    }

    pub(super) fn is_dialling(&self) -> bool {
        !self.dialling.is_empty()
    }

    /// The next time at which the core must wake up to handle one of its links.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if !self.failed.is_empty() {
            return Some(Instant(0));
        }
        self.dialling.front().map(|(by, _)| *by)
    }
}

/// The pause after a failed accept. Errors such as too many open files would repeat at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

impl Driver {
    /// Takes the new connections, and then polls the listener again.
    pub(super) fn accept(&mut self) -> io::Result<()> {
        let now = clock::now();

        while let Some(connection) = self.handed_over.pop() {
            if let Err(error) = self.take_handed_over(now, connection) {
                self.warn_once(&format!("a connection can't be used: {error}"));
            }
        }

        let Some(listener) = &mut self.listener else { return Ok(()) };
        let result = listener.handle_readiness(now);
        listener.close_expired(now);
        self.accept_again = listener.next_deadline();

        while let Some((core, connection)) = self.listener.as_mut().and_then(Listener::poll_connection) {
            if core == self.id {
                self.take_accepted(connection);
            } else {
                // If that core has stopped, the connection is closed.
                drop(self.cores.mailbox(core).post(Request::Accept(connection)));
            }
        }

        if let Err(error) = result {
            self.warn_once(&format!("accepting a connection failed: {error}"));
            self.accept_again = Some(now.after(ACCEPT_PAUSE));
            return Ok(());
        }
        self.ring.poll_listener()
    }

    fn take_handed_over(&mut self, now: Instant, connection: OwnedFd) -> io::Result<()> {
        socket::ready(&connection)?;

        match &mut self.listener {
            Some(listener) => listener.handle_connection(now, connection)?,
            None => self.take_accepted(connection),
        }
        Ok(())
    }

    /// Keeps one port per core open while a peer runs the previous release.
    pub(super) fn review_ports(&mut self) {
        let Some(listener) = self.listener.as_mut().filter(|listener| listener.may_need_core_ports()) else { return };

        if !self.core.has_peer_with_core_ports() {
            listener.close_core_ports();
        } else if let Err(error) = listener.open_core_ports() {
            self.warn_once(&format!(
                "a peer runs release 0.1.5, which needs one consecutive port per core, but this node can't listen at \
                 {error}; free that port, set `cores` to 1, or upgrade the peer"
            ));
        }
    }

    /// Logs a warning, unless the same warning was logged recently.
    pub(super) fn warn_once(&mut self, warning: &str) {
        if self.links.warnings.is_new(clock::now(), warning) {
            tracing::warn!(core = self.id.0, "{warning}");
        }
    }

    fn take_accepted(&mut self, socket: OwnedFd) {
        #[cfg(feature = "tls")]
        let from = socket::peer_ip(&socket);
        match self.ring.open(socket) {
            Ok(index) => {
                self.links.accepted += 1;
                let link = LinkId::accepted(self.links.accepted);
                self.links.add(link, Link::Connected { index, closing: false }, index);
                #[cfg(feature = "tls")]
                if let Some(tls) = &mut self.tls {
                    return tls.handle_accepted(index, from);
                }
                self.core.handle(clock::now(), Input::LinkUp(link));
            }
            Err(error) => tracing::warn!(core = self.id.0, "a connection can't be used: {error}"),
        }
    }

    /// Dials a core of another node.
    pub(super) fn dial(&mut self, link: LinkId, node: NodeId, core: CoreId) {
        let now = clock::now();
        let port_core = if self.core.has_core_ports(node) { core } else { FIRST_CORE };
        let addresses = self.resolver.addresses(node, port_core);

        let connect = |address| {
            let socket = socket::connect(address).inspect(|socket| {
                if self.core.carries_bulk_data(link) {
                    socket::prefer_bbr(socket);
                }
            });
            let begun = socket.and_then(|socket| self.ring.connect(socket));
            begun.inspect_err(|error| tracing::debug!(%link, %node, %address, "connecting failed: {error}")).ok()
        };
        let Some(index) = self.links.addresses.dial((node, port_core), addresses, connect) else {
            self.links.links.insert(link, Link::Failed);
            return self.links.failed.push(link);
        };
        self.links.add(link, Link::Dialling(index), index);
        self.links.dialling.push_back((now.after(self.connect_timeout), link));
        #[cfg(feature = "tls")]
        if let Some(tls) = &mut self.tls {
            tls.handle_dialled(index, node, core);
        }
    }

    /// Turns off TCP's timeout for the links that the core now watches.
    pub(super) fn lift_stall_limits(&mut self) {
        while let Some(link) = self.links.watched.pop() {
            if let Some(&Link::Connected { index, closing: false }) = self.links.links.get(&link) {
                self.ring.limit_stalls(index, false);
            }
        }
    }

    /// Aborts connection attempts that have timed out. They are reported like any other closed connection.
    pub(super) fn end_dialling(&mut self, now: Instant) {
        while let Some((_, link)) = self.links.dialling.pop_front_if(|(by, _)| *by <= now) {
            if let Some(Link::Dialling(index)) = self.links.links.get(&link) {
                self.ring.close(*index);
            }
        }
    }

    /// Lets the core leave large entries out of its send buffers. With TLS, the core keeps copying them, because
    /// TLS encrypts one contiguous buffer.
    pub(super) fn share_large_entries(&mut self) {
        #[cfg(feature = "tls")]
        if self.tls.is_some() {
            return;
        }
        self.core.share_entries(SHARED_BYTES_MIN);
    }

    /// Sends a buffer, and returns the buffer if it was sent immediately. Otherwise the core gets the buffer back when
    /// the send completes. The buffer is dropped if the connection closes first.
    pub(super) fn send(&mut self, link: LinkId, buffer: Vec<u8>) -> io::Result<Option<Vec<u8>>> {
        let shared = self.core.take_shared(link);
        // The link may have closed while the core was filling the buffer. The core has been notified, or will be in
        // this turn.
        let Some(&Link::Connected { index, .. }) = self.links.links.get(&link) else { return Ok(None) };

        // The core watches an accepted connection from its welcome on. The keepalives that follow are only a header.
        if link.is_accepted() && buffer.len() > HEADER_BYTES && self.core.has_keepalives(link) {
            self.ring.limit_stalls(index, false);
        }

        #[cfg(feature = "tls")]
        if let Some(tls) = self.tls.as_mut().filter(|tls| tls.has(index)) {
            return tls.send(&mut self.ring, index, buffer);
        }
        self.ring.queue_send(index, Outgoing::new(buffer, shared))
    }

    /// Closes a link after the send in flight has completed.
    pub(super) fn close(&mut self, link: LinkId) {
        match self.links.links.get_mut(&link) {
            Some(Link::Connected { index, closing }) if self.ring.is_sending(*index) => {
                // The send may never complete, and the core no longer watches the link.
                self.ring.limit_stalls(*index, true);
                *closing = true;
            }
            Some(Link::Connected { index, .. } | Link::Dialling(index)) => {
                self.ring.close(*index);
                self.links.links.remove(&link);
            }
            Some(Link::Failed) | None => drop(self.links.links.remove(&link)),
        }
    }

    /// Handles a completed send. The core gets its buffer back, unless it has closed the link.
    pub(super) fn handle_sent(&mut self, index: ConnectionIndex, buffer: Vec<u8>) -> io::Result<()> {
        let Some(link) = self.links.link(index) else { return Ok(()) };
        let buffer = Some(buffer);
        #[cfg(feature = "tls")]
        let buffer = match self.tls.as_mut().filter(|tls| tls.has(index)) {
            Some(tls) => tls.resume(&mut self.ring, index)?,
            None => buffer,
        };
        if matches!(self.links.links.get(&link), Some(Link::Connected { closing: true, .. })) {
            self.close(link);
        } else if let Some(buffer) = buffer {
            self.core.handle(clock::now(), Input::Sent { link, buffer });
        }
        Ok(())
    }

    /// Handles a connection that has closed or could not be established.
    pub(super) fn handle_ended(&mut self, index: ConnectionIndex) {
        #[cfg(feature = "tls")]
        if let Some(tls) = &mut self.tls {
            tls.forget(index);
        }
        if let Some(link) = self.links.ended(index) {
            self.core.handle(clock::now(), Input::LinkDown(link));
        }
    }
}

impl Links {
    fn add(&mut self, link: LinkId, state: Link, index: ConnectionIndex) {
        let known = self.links.insert(link, state);
        assert!(known.is_none(), "a link is dialled once");
        let before = self.by_index.insert(index, link);
        assert!(before.is_none(), "a closed connection is removed before its row is reused");
    }
}
