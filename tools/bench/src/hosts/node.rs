//! `raftyard bench node`: runs one node for one client. It never uses a path from the client's settings.

use super::HostError;
use super::bell::Bell;
use super::link::{self, Link, WAIT_MAX};
use super::messages::{Call, Event, Pong, Start, ToClient, ToNode};
use crate::cluster::{Cluster, Layout};
use crate::data_dir::DataDir;
use crate::ledger::Ledger;
use crate::load::Answer;
use crate::meters::{LocalMeters, Meters};
use crate::nodes::Nodes;
use crate::options::{BenchArgs, NodeArgs};
use crate::requests::{Request, Requests};
use crate::slots::Slots;
use crate::{BenchError, cpus, usage};
use raftyard_node::status::Trace;
use raftyard_terminal::interrupt::Interrupt;
use raftyard_terminal::print_error;
use raftyard_terminal::stdout::print;
use rustix::event::{PollFd, PollFlags};
use serde::Serialize;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

/// How long another program may occupy the port, and how long a connection to another node may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const SEQUENCE_CHUNK_BYTES: usize = 1 << 20;

/// Waits for a client, and serves its run.
pub(crate) fn serve(args: &NodeArgs) -> Result<(), BenchError> {
    let interrupt = Interrupt::listen().map_err(BenchError::Signals)?;
    let data = DataDir::make(args.data_dir.as_deref())?;
    let (mut link, start, settings) = wait_for_client(&args.listen, &interrupt)?;

    if let Err(error) = run(&mut link, &start, settings, &data, &interrupt) {
        // If the client is gone, only this process reports the error.
        link.send(&ToClient::Failed(error.to_string()), &[]);
        let _ = link.flush_all(&interrupt);
        return Err(error);
    }

    announce("the run has ended, and the client has the report")
}

fn announce(text: &str) -> Result<(), BenchError> {
    print(&format!("raftyard bench node: {text}\n")).map_err(BenchError::Stdout)
}

/// Ignores connections that start no run, so that a mistake in `--hosts` does not stop the other nodes.
fn wait_for_client(address: &str, interrupt: &Interrupt) -> Result<(Link, Start, BenchArgs), BenchError> {
    let failed = |error: io::Error| HostError::Listen { address: address.to_owned(), cause: error.to_string() };
    let listener = TcpListener::bind(address).map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    announce(&format!("waiting for `raftyard bench --hosts` on {address}"))?;

    loop {
        link::wait(&mut [PollFd::new(&listener, PollFlags::IN)], WAIT_MAX);
        BenchError::check(interrupt)?;
        let Ok((stream, client)) = listener.accept() else { continue };

        match receive_start(stream, interrupt) {
            Ok(started) => return Ok(started),
            Err(_) => print_error(&format!("raftyard bench node: {client} started no run; waiting for another client")),
        }
    }
}

fn receive_start(stream: TcpStream, interrupt: &Interrupt) -> io::Result<(Link, Start, BenchArgs)> {
    let mut link = Link::new(stream)?;
    if link.greet(CONNECT_TIMEOUT, interrupt)? != link::build() {
        return Err(link::invalid());
    }

    while !interrupt.is_set() {
        if let Some((start, json)) = link.poll_message::<Start>()? {
            let mut args: BenchArgs = serde_json::from_slice(json)?;
            args.io_driver = start.io_driver.parse().map_err(|_| link::invalid())?;

            let is_listed = start.node < args.nodes && start.hosts.len() == usize::from(args.nodes);
            return if is_listed { Ok((link, start, args)) } else { Err(link::invalid()) };
        }

        link::wait(&mut [link.poll_fd()], WAIT_MAX);
        link.read()?;
    }

    Err(io::ErrorKind::Interrupted.into())
}

fn run(
    link: &mut Link,
    start: &Start,
    args: BenchArgs,
    data: &DataDir,
    interrupt: &Interrupt,
) -> Result<(), BenchError> {
    // This build may have fewer features than the client's.
    if let Some(contradiction) = args.contradiction() {
        return Err(BenchError::Contradiction(contradiction));
    }

    let layout = lay_out(start, link.local_address().map_err(lost)?, args.cores_per_node)?;
    let pin = layout.pin;
    let ledger = Ledger::new(args.nodes, args.groups, None);
    let trace = NonZeroU32::new(args.stages).map(Trace::new);
    let cluster = Cluster::open(&args, layout, data, &ledger, trace.as_ref(), interrupt)?;

    let one_writer = BenchArgs { nodes: 1, ..args.clone() };
    let mut meters = LocalMeters::new(&one_writer, pin, data, Some((&cluster, &ledger)))?;
    announce(&format!("running as node {} of {}", start.node + 1, args.nodes))?;
    reply(link, &());

    Session { link, start, args: &args, cluster: &cluster, trace, interrupt }.serve(&mut meters)?;
    let readings = meters.finish();
    cluster.shutdown()?;

    let sequences = ledger.take().into_iter().skip(usize::from(start.node) * args.groups as usize);
    for (group, sequence) in (0..args.groups).zip(sequences) {
        for chunk in sequence.encode().chunks(SEQUENCE_CHUNK_BYTES) {
            link.send(&ToClient::Sequence { group }, chunk);
            link.flush_all(interrupt).map_err(lost)?;
        }
    }

    reply(link, &readings);
    link.flush_all(interrupt).map_err(lost)?;
    BenchError::check(interrupt)
}

/// Places the node after the port on which the client has reached this node, and on no other interface.
fn lay_out(start: &Start, own: SocketAddr, cores: u16) -> Result<Layout, HostError> {
    let listed = start.hosts[usize::from(start.node)];
    if listed.ip().to_canonical() != own.ip().to_canonical() || listed.port() != own.port() {
        return Err(HostError::Translated { listed, own });
    }

    // Nodes that share a host would all be pinned to its first CPUs.
    let neighbours = start.hosts.iter().filter(|host| host.ip() == listed.ip() || host.ip().is_loopback());
    let pin = neighbours.count() == 1 && usize::from(cores) <= cpus::available();

    let addresses = start.hosts.iter().map(|host| replication_address(*host)).collect();
    Ok(Layout { addresses, local: start.node..start.node + 1, pin })
}

fn replication_address(mut host: SocketAddr) -> SocketAddr {
    host.set_port(host.port().saturating_add(1));
    host
}

fn reply(link: &mut Link, result: &impl Serialize) {
    link.send(&ToClient::Return, &serde_json::to_vec(result).expect("JSON supports all results"));
}

fn lost(error: io::Error) -> BenchError {
    HostError::ClientLost(error.to_string()).into()
}

/// A running node and its client.
struct Session<'a> {
    link: &'a mut Link,
    start: &'a Start,
    args: &'a BenchArgs,
    cluster: &'a Cluster,
    trace: Option<Trace>,
    interrupt: &'a Interrupt,
}

impl Session<'_> {
    /// Returns when the client finishes the run.
    fn serve(mut self, meters: &mut LocalMeters<'_>) -> Result<(), BenchError> {
        let bell = Bell::new().map_err(lost)?;
        let mut slots = Slots::with_waker(self.args.slots(), Arc::clone(&bell).into());
        let requests = Requests::new(self.args, self.cluster);
        let mut first_request = Some("the load has started");

        loop {
            while let Some((message, payload)) = self.link.poll_message().map_err(lost)? {
                match message {
                    ToNode::Request { slot, key } if slots.is_free(slot) && key < self.args.keys() => {
                        first_request.take().map(announce).transpose()?;
                        let value = (!payload.is_empty()).then(|| payload.to_vec());
                        slots.put(slot, requests.start(self.start.node, key, value));
                    }
                    ToNode::Request { .. } => return Err(lost(link::invalid())),
                    ToNode::FindLeader { partition } => self.send_leader(partition),
                    ToNode::Ping => self.send_pong(),
                    ToNode::Call(call) => self.handle_call(call, meters)?,
                    ToNode::Finish => return Ok(()),
                }
            }

            self.send_replies(&mut slots);
            self.link.flush().map_err(lost)?;

            let is_ready = bell.wait(self.link.poll_fd());
            BenchError::check(self.interrupt)?;
            if is_ready {
                self.link.read().map_err(lost)?;
            }
        }
    }

    fn send_replies(&mut self, slots: &mut Slots<Request>) {
        while let Some((slot, answer)) = slots.poll_completed() {
            let message = match answer {
                Answer::Done(index) => ToClient::Done { slot, index: index.0 },
                Answer::Unknown(kind) => ToClient::NotDone { slot, kind: kind.to_owned(), retry: None },
                Answer::Refused(kind, retry) => ToClient::NotDone { slot, kind: kind.to_owned(), retry: Some(retry) },
            };
            self.link.send(&message, &[]);
        }
    }

    fn send_leader(&mut self, partition: u32) {
        if let Some(node) = self.cluster.leader_of(self.start.node, partition) {
            self.link.send(&ToClient::Leader { partition, node }, &[]);
        }
    }

    fn send_pong(&mut self) {
        let clock_nanos = Trace::now_nanos();
        let cpu_nanos = usage::cpu_time().as_nanos() as u64;
        let events = std::iter::from_fn(|| self.trace.as_ref()?.poll_event()).take(Trace::EVENTS_MAX);
        let events = events.filter_map(|event| Event::encode(event, self.start.hosts.len())).collect();

        self.link.send(&ToClient::Pong(Pong { clock_nanos, cpu_nanos, events }), &[]);
    }

    fn handle_call(&mut self, call: Call, meters: &mut LocalMeters<'_>) -> Result<(), BenchError> {
        match call {
            Call::CheckPeers => reply(self.link, &check_peers(self.start)?),
            Call::CreateReplicas { groups, leaders } => {
                reply(self.link, &self.cluster.create_replicas(groups, leaders)?)
            }
            Call::Leaders(groups) => reply(self.link, &self.cluster.leaders(&groups)?),
            Call::Readiness => reply(self.link, &self.cluster.readiness()?),
            Call::LogEnds => reply(self.link, &self.cluster.log_ends()?),
            Call::MeasureBaseline { rate } => reply(self.link, &meters.measure_baseline(rate, self.interrupt)?),
            Call::TakeWritten => reply(self.link, &meters.take_written()?),
        }
        Ok(())
    }
}

/// Without this check, a firewall would show only as a missing leader or as a failed verification.
fn check_peers(start: &Start) -> Result<(), HostError> {
    let others = start.hosts.iter().filter(|host| **host != start.hosts[usize::from(start.node)]);

    for peer in others.copied().map(replication_address) {
        TcpStream::connect_timeout(&peer, CONNECT_TIMEOUT)
            .map_err(|error| HostError::Peer { peer, cause: error.to_string() })?;
    }
    Ok(())
}
