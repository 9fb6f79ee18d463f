//! The client's connections to all hosts.

use super::HostError;
use super::link::{self, Link, WAIT_MAX};
use super::messages::ToClient;
use crate::options::BenchArgs;
use raftyard_terminal::interrupt::Interrupt;
use serde::Serialize;
use std::fmt::Display;
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

/// Maximum time for one attempt to connect, during which signals are not checked.
const ATTEMPT_MAX: Duration = Duration::from_secs(2);

/// The connections, by the zero-based index of their node.
pub(super) struct Connections(Vec<Connection>);

struct Connection {
    /// The host as `--hosts` lists it.
    name: String,
    link: Link,
    heard_at: Instant,
}

/// Returns the addresses of `--hosts`, unless they cannot form a cluster.
pub(super) fn resolve(args: &BenchArgs) -> Result<Vec<SocketAddr>, HostError> {
    let mut addresses = Vec::<SocketAddr>::new();

    for host in &args.hosts {
        let address = host.to_socket_addrs().and_then(|mut all| all.next().ok_or(io::ErrorKind::NotFound.into()));
        let address = address.map_err(|error| HostError::Name { host: host.clone(), cause: error.to_string() })?;

        for (other, name) in addresses.iter().zip(&args.hosts) {
            if other.ip() == address.ip() && other.port().abs_diff(address.port()) <= 1 {
                return Err(HostError::Overlap(name.clone(), host.clone()));
            }
            if other.ip().is_loopback() != address.ip().is_loopback() {
                return Err(HostError::Loopback(if other.ip().is_loopback() { name } else { host }.clone()));
            }
        }
        addresses.push(address);
    }

    Ok(addresses)
}

impl Connections {
    pub(super) fn open(
        args: &BenchArgs,
        addresses: &[SocketAddr],
        interrupt: &Interrupt,
    ) -> Result<Connections, HostError> {
        let open = |(name, address): (&String, _)| Connection::open(name, address, args.host_timeout, interrupt);
        let connections = args.hosts.iter().zip(addresses).map(open).collect::<Result<_, _>>();

        if interrupt.is_set() { Err(HostError::Interrupted) } else { connections.map(Connections) }
    }

    /// Queues a message for the next exchange.
    pub(super) fn send(&mut self, node: usize, message: &impl Serialize, payload: &[u8]) {
        self.0[node].link.send(message, payload);
    }

    /// Sends the messages that are queued for `nodes`, waits for their messages, and passes those to `handle`.
    pub(super) fn exchange(
        &mut self,
        nodes: &[usize],
        at_most: Duration,
        mut handle: impl FnMut(usize, ToClient, &[u8]) -> io::Result<()>,
    ) -> Result<(), HostError> {
        for &node in nodes {
            self.0[node].link.flush().map_err(|error| self.lost(node, error))?;
        }

        let mut fds = nodes.iter().map(|node| self.0[*node].link.poll_fd()).collect::<Vec<_>>();
        link::wait(&mut fds, at_most);
        let ready = nodes.iter().zip(fds).filter(|(_, fd)| !fd.revents().is_empty()).map(|(node, _)| *node);

        for node in ready.collect::<Vec<_>>() {
            self.0[node].receive(|message, payload| handle(node, message, payload))?;
        }
        Ok(())
    }

    /// Fails if a node has owed a response since `asked_at`, and has been silent for `timeout`.
    pub(super) fn check_silence(&self, node: usize, asked_at: Instant, timeout: Duration) -> Result<(), HostError> {
        if self.0[node].heard_at.max(asked_at).elapsed() > timeout {
            return Err(self.lost(node, format!("it has not responded for {} s", timeout.as_secs_f64())));
        }
        Ok(())
    }

    pub(super) fn lost(&self, node: usize, cause: impl Display) -> HostError {
        HostError::Lost { host: self.0[node].name.clone(), cause: cause.to_string() }
    }
}

impl Connection {
    fn open(
        name: &str,
        address: &SocketAddr,
        timeout: Duration,
        interrupt: &Interrupt,
    ) -> Result<Connection, HostError> {
        let failed = |error: io::Error| HostError::Unreachable { host: name.to_owned(), cause: error.to_string() };
        let started_at = Instant::now();

        // The commands of all hosts may start at the same time.
        let stream = loop {
            match TcpStream::connect_timeout(address, timeout.min(ATTEMPT_MAX)) {
                Err(_) if started_at.elapsed() < timeout && !interrupt.is_set() => std::thread::sleep(WAIT_MAX),
                result => break result.map_err(failed)?,
            }
        };

        let mut link = Link::new(stream).map_err(failed)?;
        let theirs = link.greet(timeout, interrupt).map_err(failed)?;
        if theirs != link::build() {
            return Err(HostError::Build { host: name.to_owned(), theirs, ours: link::build() });
        }

        Ok(Connection { name: name.to_owned(), link, heard_at: Instant::now() })
    }

    fn receive(&mut self, mut handle: impl FnMut(ToClient, &[u8]) -> io::Result<()>) -> Result<(), HostError> {
        let lost = |error: io::Error| HostError::Lost { host: self.name.clone(), cause: error.to_string() };
        self.link.read().map_err(lost)?;
        self.heard_at = Instant::now();

        while let Some((message, payload)) = self.link.poll_message().map_err(lost)? {
            match message {
                ToClient::Failed(error) => return Err(HostError::Failed { host: self.name.clone(), error }),
                message => handle(message, payload).map_err(lost)?,
            }
        }
        Ok(())
    }
}
