//! Running `raftyard serve` nodes as a backend of the load: `SET` and `GET` over the Redis Cluster protocol.
//!
//! The benchmark uses one key per group, with a name that is unique to the run, and deletes the keys at the end.

mod access;
mod connection;
mod registers;
mod resp;
#[cfg(feature = "tls")]
mod tls;
mod topology;

pub(super) use topology::Topology;

use super::load::{Answer, Backend, Retry};
use connection::Connection;
use raftyard_node::entries::LogIndex;
use registers::Registers;
use resp::Reply;
use rustix::event::{Timespec, poll};
use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

/// How long the final reads and deletions are retried. This is long enough for an election.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);
const FINISH_BACK_OFF: Duration = Duration::from_millis(20);
/// Maximum number of bytes that are read from a socket at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// Why running nodes can't be measured.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TargetError {
    #[error(
        "--target {seed}: {source}; specify the client port of a `raftyard serve` node, and add --password-file if \
         the node requires a password and --tls-ca if it uses TLS"
    )]
    Ask { seed: String, source: std::io::Error },
    #[error("--target: no group has a leader; start a majority of the nodes and wait a few seconds")]
    NoLeaders,
    #[error("{0}")]
    Password(String),
    #[cfg(feature = "tls")]
    #[error("--tls-ca: {0}")]
    Tls(#[from] raftyard_terminal::tls::FileError),
    #[error(
        "--target: {groups} groups stopped responding, so the benchmark's keys ({prefix}*) may be left behind; check \
         the nodes and run again"
    )]
    Unavailable { groups: usize, prefix: String },
}

/// The connections to all nodes.
pub(super) struct Target {
    topology: Topology,
    prefix: String,
    /// Indexed by group.
    keys: Vec<String>,
    /// Grouped by node, with the same number of connections for each node.
    connections: Vec<Connection<(usize, Request)>>,
    connections_per_node: usize,
    registers: Registers,
    answers: VecDeque<(usize, Answer)>,
    chunk: Vec<u8>,
    /// The last error that a node returned, other than a redirection.
    pub(super) last_error: Option<String>,
}

#[derive(Clone, Copy)]
enum Request {
    Set { id: u64 },
    Get { group: u32, newest: Option<u64> },
    Delete,
}

impl Target {
    pub(super) fn new(topology: &Topology, connections_per_node: u16) -> Target {
        let prefix = format!("raftyard-bench:{:x}:", SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos());
        Target {
            topology: topology.clone(),
            keys: topology.keys(&prefix),
            prefix,
            connections: Vec::new(),
            connections_per_node: connections_per_node.into(),
            registers: Registers::new(topology.leaders.len()),
            answers: VecDeque::new(),
            chunk: vec![0; CHUNK_BYTES],
            last_error: None,
        }
    }

    /// Reads every key once more and deletes it, in all groups that respond.
    pub(super) fn finish(&mut self) -> Result<(), TargetError> {
        self.process_all_replies();
        let read = self.for_all_groups(|target, node, group| target.submit(group as usize, node, group, None));
        self.for_all_groups(|target, node, group| target.send(group as usize, node, group, Request::Delete, &[]))
            .and(read)
    }

    pub(super) fn stale_reads(&self) -> u64 {
        self.registers.stale_reads
    }

    /// Retries a request on each node in turn until it has succeeded in every group. The group's index is used as the
    /// request's slot.
    fn for_all_groups(&mut self, request: impl Fn(&mut Self, u16, u32)) -> Result<(), TargetError> {
        let (started_at, mut round) = (Instant::now(), 0);
        let mut groups = (0..self.keys.len()).collect::<Vec<_>>();
        while started_at.elapsed() < FINISH_TIMEOUT || round < self.topology.nodes.len() {
            for group in groups {
                let node = (usize::from(self.topology.leaders[group]) + round) % self.topology.nodes.len();
                request(self, node as u16, group as u32);
            }
            let failed =
                self.process_all_replies().into_iter().filter(|(_, answer)| !matches!(answer, Answer::Done(_)));
            groups = failed.map(|(group, _)| group).collect();
            if groups.is_empty() {
                return Ok(());
            }
            round += 1;
            std::thread::sleep(FINISH_BACK_OFF);
        }
        Err(TargetError::Unavailable { groups: groups.len(), prefix: self.prefix.clone() })
    }

    fn process_all_replies(&mut self) -> VecDeque<(usize, Answer)> {
        while !self.connections.iter().all(Connection::is_idle) {
            self.wait(FINISH_BACK_OFF);
        }
        std::mem::take(&mut self.answers)
    }

    fn send(&mut self, slot: usize, node: u16, group: u32, request: Request, value: &[u8]) {
        let per_node = self.connections_per_node;
        self.connections.resize_with(self.topology.nodes.len() * per_node, Connection::new);
        let connection = &mut self.connections[usize::from(node) * per_node + slot % per_node];
        let (name, addresses) = &self.topology.nodes[usize::from(node)];
        if !connection.open(&self.topology.access, name, addresses) {
            return self.answers.push_back((slot, Answer::Refused("unreachable", Retry::NextNode)));
        }
        if connection.is_full() {
            return self.answers.push_back((slot, Answer::Refused("send_buffer_full", Retry::Later)));
        }
        let key = self.keys[group as usize].as_bytes();
        match request {
            Request::Set { .. } => connection.queue(&[b"SET", key, value], (slot, request)),
            Request::Get { .. } => connection.queue(&[b"GET", key], (slot, request)),
            Request::Delete => connection.queue(&[b"DEL", key], (slot, request)),
        }
    }
}

impl Backend for Target {
    fn nodes(&self) -> u16 {
        self.topology.nodes.len() as u16
    }

    fn submit(&mut self, slot: usize, node: u16, group: u32, value: Option<Vec<u8>>) {
        let request = match &value {
            Some(value) => Request::Set { id: self.registers.start_write(group, value) },
            None => Request::Get { group, newest: self.registers.newest(group) },
        };
        self.send(slot, node, group, request, &value.unwrap_or_default());
    }

    fn poll_reply(&mut self) -> Option<(usize, Answer)> {
        self.answers.pop_front()
    }

    fn wait(&mut self, at_most: Duration) {
        let Target { topology, connections, registers, answers, chunk, last_error, .. } = self;
        let mut sockets = connections.iter_mut().filter_map(Connection::flush).collect::<Vec<_>>();
        // After a signal no socket is ready, and the caller retries.
        let _ = poll(&mut sockets, Timespec::try_from(at_most).ok().as_ref());
        let ready = sockets.iter().map(|socket| !socket.revents().is_empty()).collect::<Vec<_>>();
        for (connection, ready) in connections.iter_mut().filter(|connection| !connection.is_idle()).zip(ready) {
            connection.receive(ready, chunk, |(slot, request), reply| {
                if let Some(Reply::Error(error)) = reply
                    && !error.starts_with("MOVED")
                {
                    error.clone_into(last_error.get_or_insert_default());
                }
                answers.push_back((slot, answer(request, reply, topology, registers)));
            });
        }
    }
}

fn answer(request: Request, reply: Option<Reply<'_>>, topology: &mut Topology, registers: &mut Registers) -> Answer {
    match (request, reply) {
        (Request::Set { id }, Some(Reply::Text(b"OK"))) => registers.acknowledge(id),
        (Request::Get { group, newest }, Some(Reply::Text(value))) => registers.check_read(group, newest, Some(value)),
        (Request::Get { group, newest }, Some(Reply::Null)) => registers.check_read(group, newest, None),
        (Request::Delete, Some(Reply::Integer(_))) => {}
        (_, Some(Reply::Error(error))) => return refusal(error, topology),
        (_, Some(_)) => return Answer::Unknown("unknown_reply"),
        (Request::Set { .. }, None) => return Answer::Unknown("unknown_disconnected"),
        (_, None) => return Answer::Refused("disconnected", Retry::NextNode),
    }
    Answer::Done(LogIndex(0))
}

fn refusal(error: &str, topology: &mut Topology) -> Answer {
    let mut words = error.split(' ');
    match words.next() {
        Some("MOVED") => {
            let leader = words.nth(1).and_then(|to| topology.find_or_add(to).ok());
            Answer::Refused("not_leader", leader.map_or(Retry::NextNode, Retry::Leader))
        }
        Some("TRYAGAIN") => Answer::Refused("try_again", Retry::Later),
        Some("CLUSTERDOWN") => Answer::Refused("cluster_down", Retry::NextNode),
        Some("ERR") => Answer::Refused("error", Retry::Later),
        _ => Answer::Unknown("unknown_outcome"),
    }
}
