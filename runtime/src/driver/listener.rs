//! The port of a node. The first core accepts all connections, and finds out which core each of them is for.
//!
//! The listener only peeks at a connection, so that its core performs the whole handshake and owns the connection from
//! its first byte on. A connection that names no existing core stays on the first core, which rejects it.

use super::{FIRST_CORE, address_of_core, socket};
use crate::core::HANDSHAKE_BYTES_MAX;
use crate::core::port::CoreId;
use crate::wire::{Frame, FrameKind, Hello};
use raftyard_raft::Instant;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::net::RecvFlags;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;

/// Maximum number of events per turn, so that a flood of connections cannot delay other work for long.
const EVENTS_MAX: usize = 64;
/// Maximum number of connections that have not named their core. Above this limit the oldest is closed, so that idle
/// connections cannot lock out a peer.
const WAITING_MAX: usize = 256;
const WAITING_TIMEOUT: Duration = Duration::from_secs(5);
/// A TLS record of this size has space for the hello of a client that trusts hundreds of authorities.
const PEEKED_BYTES_MAX: usize = 16 << 10;
/// The events of a port have its core as their key. The keys of connections start here.
const FIRST_CONNECTION_KEY: u64 = 1 << 16;

pub(super) struct Listener {
    /// An epoll instance with the ports and the waiting connections. The core's ring polls only this descriptor.
    readiness: OwnedFd,
    cores: u16,
    /// The address of the node's port, or `None` if the application listens.
    address: Option<SocketAddr>,
    /// The other cores have ports only while a peer runs the previous release, which dials each core separately.
    ports: BTreeMap<CoreId, OwnedFd>,
    /// The oldest connection comes first.
    waiting: VecDeque<Waiting>,
    next_key: u64,
    /// The connections whose core is known.
    sorted: VecDeque<(CoreId, OwnedFd)>,
}

struct Waiting {
    key: u64,
    connection: OwnedFd,
    deadline: Instant,
}

impl Listener {
    /// Starts to listen on a bound socket, if there is one.
    pub(super) fn new(bound: Option<socket2::Socket>, cores: u16) -> io::Result<Listener> {
        let mut listener = Listener {
            readiness: epoll::create(CreateFlags::CLOEXEC)?,
            cores,
            address: None,
            ports: BTreeMap::new(),
            waiting: VecDeque::new(),
            next_key: FIRST_CONNECTION_KEY,
            sorted: VecDeque::new(),
        };

        if let Some(bound) = bound {
            listener.address = bound.local_addr()?.as_socket();
            listener.add_port(FIRST_CORE, bound)?;
        }
        Ok(listener)
    }

    pub(super) const fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Returns a descriptor that is readable while [`handle_readiness`](Listener::handle_readiness) has work.
    pub(super) fn readiness(&self) -> io::Result<OwnedFd> {
        self.readiness.try_clone()
    }

    /// Whether the node has cores that a peer of the previous release would dial on other ports.
    pub(super) const fn may_need_core_ports(&self) -> bool {
        self.cores > 1 && self.address.is_some()
    }

    /// Opens the missing ports of the other cores.
    pub(super) fn open_core_ports(&mut self) -> io::Result<()> {
        let Some(first) = self.address else { return Ok(()) };

        for core in (1..self.cores).map(CoreId) {
            if self.ports.contains_key(&core) {
                continue;
            }

            let address = address_of_core(first, core).ok_or_else(|| io::Error::other("the ports exceed 65535"))?;
            let opened = socket::bind(address).and_then(|bound| self.add_port(core, bound));
            opened.map_err(|error| io::Error::new(error.kind(), format!("{address}: {error}")))?;
        }
        Ok(())
    }

    pub(super) fn close_core_ports(&mut self) {
        for port in self.ports.split_off(&CoreId(1)).values() {
            self.unwatch(port);
        }
    }

    /// Takes a connection from the node's port or from the application.
    pub(super) fn handle_connection(&mut self, now: Instant, connection: OwnedFd) -> io::Result<()> {
        if self.cores == 1 {
            self.sorted.push_back((FIRST_CORE, connection));
            return Ok(());
        }

        // A peeked connection stays readable, so only an edge shows that more bytes have arrived.
        let key = self.next_key;
        let flags = EventFlags::IN | EventFlags::RDHUP | EventFlags::ET;
        epoll::add(&self.readiness, &connection, EventData::new_u64(key), flags)?;

        self.next_key += 1;
        self.waiting.push_back(Waiting { key, connection, deadline: now.after(WAITING_TIMEOUT) });
        Ok(())
    }

    /// Accepts new connections, and examines the connections that have received bytes.
    pub(super) fn handle_readiness(&mut self, now: Instant) -> io::Result<()> {
        for _ in 0..EVENTS_MAX {
            // An edge is reported only once, so an error must not discard any other event.
            let mut space = [MaybeUninit::uninit()];
            let (events, _) = epoll::wait(&self.readiness, &mut space, Some(&Timespec::default()))?;
            let Some(&epoll::Event { flags, data, .. }) = events.first() else { break };

            match u16::try_from(data.u64()) {
                Ok(core) => self.accept(now, CoreId(core))?,
                Err(_) => self.examine(data.u64(), flags != EventFlags::IN),
            }
        }
        Ok(())
    }

    /// Closes the connections that have waited too long.
    pub(super) fn close_expired(&mut self, now: Instant) {
        let surplus = self.waiting.len().saturating_sub(WAITING_MAX);
        let overdue = self.waiting.iter().take_while(|waiting| waiting.deadline <= now).count();

        let expired: Vec<Waiting> = self.waiting.drain(..surplus.max(overdue)).collect();
        for waiting in expired {
            self.unwatch(&waiting.connection);
        }
    }

    /// When [`close_expired`](Listener::close_expired) is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.waiting.front().map(|waiting| waiting.deadline)
    }

    /// Returns the next connection, and the core that it is for.
    pub(super) fn poll_connection(&mut self) -> Option<(CoreId, OwnedFd)> {
        self.sorted.pop_front()
    }

    fn add_port(&mut self, core: CoreId, bound: socket2::Socket) -> io::Result<()> {
        let port = socket::listen(bound)?;
        epoll::add(&self.readiness, &port, EventData::new_u64(core.0.into()), EventFlags::IN)?;

        self.ports.insert(core, port);
        Ok(())
    }

    fn accept(&mut self, now: Instant, core: CoreId) -> io::Result<()> {
        let Some(port) = self.ports.get(&core) else { return Ok(()) };
        let Some(connection) = socket::accept(port)? else { return Ok(()) };

        if core == FIRST_CORE {
            return self.handle_connection(now, connection);
        }
        self.sorted.push_back((core, connection));
        Ok(())
    }

    fn examine(&mut self, key: u64, has_ended: bool) {
        let Ok(position) = self.waiting.binary_search_by_key(&key, |waiting| waiting.key) else { return };

        let mut space = [MaybeUninit::uninit(); PEEKED_BYTES_MAX];
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        let dialled = match rustix::net::recv(&self.waiting[position].connection, &mut space, flags) {
            Ok(((peeked, _), _)) => dialled_core(peeked),
            Err(_) => None,
        };
        if dialled.is_none() && !has_ended {
            return;
        }

        let core = dialled.filter(|core| core.0 < self.cores).unwrap_or(FIRST_CORE);
        if let Some(Waiting { connection, .. }) = self.waiting.remove(position) {
            self.unwatch(&connection);
            self.sorted.push_back((core, connection));
        }
    }

    /// Closing a socket would not be enough, because the application or a child process may have a copy of it.
    fn unwatch(&self, socket: &OwnedFd) {
        epoll::delete(&self.readiness, socket).expect("the listener has added the socket");
    }
}

/// Returns the core that the first bytes of a connection name, or `None` if more bytes are needed.
fn dialled_core(bytes: &[u8]) -> Option<CoreId> {
    #[cfg(feature = "tls")]
    if bytes.first() == Some(&super::tls::HANDSHAKE_RECORD) {
        return super::tls::dialled_core(bytes);
    }

    match Frame::parse(bytes, HANDSHAKE_BYTES_MAX) {
        Ok(None) => None,
        Ok(Some((frame, _))) if frame.kind == FrameKind::Hello => {
            Some(Hello::read(frame.body).map_or(FIRST_CORE, |hello| hello.to_core))
        }
        Ok(Some(_)) | Err(_) => Some(FIRST_CORE),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Purpose, finish_frame, start_frame};
    use raftyard_raft::NodeId;
    use raftyard_storage::wal::StoreId;
    use rustix::event::{PollFd, PollFlags};
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpStream};

    const NOW: Instant = Instant(0);

    fn listener(cores: u16) -> Listener {
        Listener::new(Some(socket::bind(([127, 0, 0, 1], 0).into()).unwrap()), cores).unwrap()
    }

    fn hello(to_core: u16) -> Vec<u8> {
        let hello = Hello {
            format: 0,
            cluster: 1,
            node: NodeId(2),
            core: CoreId(0),
            cores: 1,
            store: StoreId(1),
            boot: 1,
            to_node: NodeId(1),
            to_core: CoreId(to_core),
            entry_bytes_max: 1,
            frame_bytes_max: 1,
            promise_nanos: 0,
            purpose: Purpose::Messages,
        };

        let mut body = Vec::new();
        hello.write(&mut body);

        let mut bytes = Vec::new();
        let start = start_frame(&mut bytes);
        finish_frame(&mut bytes, start, FrameKind::Hello, &body);
        bytes
    }

    fn is_readable(listener: &Listener, seconds: i64) -> bool {
        let mut descriptors = [PollFd::new(&listener.readiness, PollFlags::IN)];
        rustix::event::poll(&mut descriptors, Some(&Timespec { tv_sec: seconds, tv_nsec: 0 })).unwrap() == 1
    }

    fn handle_next_event(listener: &mut Listener) {
        assert!(is_readable(listener, 30));
        listener.handle_readiness(NOW).unwrap();
    }

    fn connect(listener: &mut Listener) -> TcpStream {
        let client = TcpStream::connect(listener.address().unwrap()).unwrap();
        handle_next_event(listener);
        client
    }

    #[test]
    fn a_hello_in_any_two_parts_reaches_its_core_unread() {
        let mut listener = listener(3);
        let hello = hello(2);

        for length in 1..hello.len() {
            let mut client = connect(&mut listener);
            client.set_nodelay(true).unwrap();
            client.write_all(&hello[..length]).unwrap();
            handle_next_event(&mut listener);
            assert!(listener.poll_connection().is_none());
            assert!(!is_readable(&listener, 0), "the core would never sleep");

            client.write_all(&hello[length..]).unwrap();
            handle_next_event(&mut listener);
            let (core, connection) = listener.poll_connection().unwrap();
            assert_eq!(core, CoreId(2));

            let mut received = vec![0; hello.len()];
            TcpStream::from(connection).read_exact(&mut received).unwrap();
            assert_eq!(received, hello);
        }
    }

    #[test]
    fn the_first_core_gets_the_connections_that_name_no_other_core() {
        let mut listener = listener(3);

        for bytes in [&hello(3)[..], b"GET / HTTP/1.1\r\n\r\n", &hello(1)[..30], b""] {
            let mut client = connect(&mut listener);
            client.write_all(bytes).unwrap();
            client.shutdown(Shutdown::Write).unwrap();

            while listener.sorted.is_empty() {
                handle_next_event(&mut listener);
            }
            assert_eq!(listener.poll_connection().unwrap().0, FIRST_CORE);
        }
    }

    #[test]
    fn idle_connections_are_closed_when_they_are_too_many_or_too_old() {
        let mut listener = listener(2);
        let mut clients: Vec<TcpStream> = (0..=WAITING_MAX).map(|_| connect(&mut listener)).collect();

        listener.close_expired(NOW);
        assert_eq!(clients[0].read(&mut [0]).unwrap(), 0);
        assert_eq!(listener.waiting.len(), WAITING_MAX);

        listener.close_expired(listener.next_deadline().unwrap());
        assert_eq!(clients[WAITING_MAX].read(&mut [0]).unwrap(), 0);
        assert_eq!(listener.next_deadline(), None);
    }
}
