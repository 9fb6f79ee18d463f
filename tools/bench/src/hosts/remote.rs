//! The nodes on other hosts as a backend of the load.

use super::link::{self, WAIT_MAX};
use super::messages::{ToClient, ToNode};
use super::rounds::Rounds;
use super::{HostError, Hosts};
use crate::BenchError;
use crate::load::{Answer, Backend, Measurement};
use crate::meters::Readings;
use crate::options::BenchArgs;
use crate::read_check::ReadCheck;
use crate::report::{HostSummary, ratio};
use crate::routes::Routes;
use crate::stages::TraceBatch;
use raftyard_node::GroupId;
use raftyard_node::entries::LogIndex;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Minimum time between the starts of two rounds of pings during the load.
const ROUND_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of kinds of errors, whose names are never freed.
const KINDS_MAX: usize = 64;

/// Sends requests over the connections to the hosts.
pub(crate) struct Remote<'a> {
    hosts: &'a Hosts,
    routes: Routes,
    pub(crate) check: ReadCheck,
    /// Whether each slot has a request in flight.
    in_flight: Vec<bool>,
    answers: VecDeque<(usize, Answer)>,
    kinds: Vec<&'static str>,
    rounds: Rounds,
    pinged_at: Instant,
    batches: VecDeque<TraceBatch>,
    /// The spans of the client's clock that count for each host's CPU time.
    measured: Vec<Range<u64>>,
    failure: Option<HostError>,
}

impl<'a> Remote<'a> {
    pub(crate) fn new(args: &BenchArgs, hosts: &'a Hosts, routes: Routes) -> Remote<'a> {
        let mut remote = Remote {
            hosts,
            routes,
            check: ReadCheck::new(args),
            in_flight: vec![false; args.slots()],
            answers: VecDeque::new(),
            kinds: Vec::new(),
            rounds: Rounds::new(hosts.all.len()),
            pinged_at: Instant::now(),
            batches: VecDeque::new(),
            measured: Vec::new(),
            failure: None,
        };

        // The round trips of idle hosts give the most exact offsets.
        remote.synchronise();
        remote
    }

    /// Describes each host. `load` is the last measurement, which may have followed those of a sweep.
    pub(crate) fn summarise(&self, names: &[String], readings: Vec<Readings>, load: &Measurement) -> Vec<HostSummary> {
        let hosts = names.iter().zip(self.rounds.hosts()).zip(readings);

        let summaries = hosts.map(|((name, clock), readings)| {
            let spans = self.measured.iter().rev().take(load.intervals.len());
            let cpu_nanos = spans.map(|span| clock.cpu_in(span)).sum::<u64>();

            HostSummary {
                address: name.clone(),
                cpu_us_per_op: ratio(cpu_nanos as f64 / 1e3, load.acknowledged() as f64),
                rtt_min_us: clock.round_trip_min as f64 / 1e3,
                clock_ahead_s: clock.offset as f64 / -1e9,
                readings,
            }
        });
        summaries.collect()
    }

    fn start_round(&mut self) {
        self.pinged_at = Instant::now();
        self.rounds.start(self.now_nanos());
        self.hosts.send_to_all(&ToNode::Ping);
    }

    fn finish_round(&mut self) {
        while !self.rounds.pending().is_empty() && self.failure.is_none() && !self.hosts.interrupt.is_set() {
            self.failure = self.exchange(WAIT_MAX).err();
        }
    }

    fn exchange(&mut self, at_most: Duration) -> Result<(), HostError> {
        let hosts = self.hosts;
        let mut connections = hosts.connections.borrow_mut();

        for (node, message) in hosts.late.take() {
            self.handle_message(node, message).map_err(|error| connections.lost(node, error))?;
        }
        connections.exchange(&hosts.all, at_most, |node, message, _| self.handle_message(node, message))?;

        self.rounds
            .pending()
            .iter()
            .try_for_each(|node| connections.check_silence(*node, self.pinged_at, hosts.timeout))
    }

    fn handle_message(&mut self, node: usize, message: ToClient) -> io::Result<()> {
        match message {
            ToClient::Done { slot, index } => self.complete(slot, Answer::Done(LogIndex(index)))?,
            ToClient::NotDone { slot, kind, retry } => {
                let kind = self.intern(kind)?;
                self.complete(slot, retry.map_or(Answer::Unknown(kind), |retry| Answer::Refused(kind, retry)))?;
            }
            ToClient::Leader { partition, node } => self.routes.set_leader(partition, node),
            ToClient::Pong(pong) => {
                let batch = self.rounds.handle_pong(node, &pong, self.now_nanos());
                self.batches.extend(batch);
            }
            ToClient::Sequence { .. } | ToClient::Return | ToClient::Failed(_) => return Err(link::invalid()),
        }
        Ok(())
    }

    fn complete(&mut self, slot: usize, answer: Answer) -> io::Result<()> {
        if !self.in_flight.get_mut(slot).is_some_and(std::mem::take) {
            return Err(link::invalid());
        }

        self.check.end(slot, answer);
        self.answers.push_back((slot, answer));
        Ok(())
    }

    fn intern(&mut self, kind: String) -> io::Result<&'static str> {
        if let Some(known) = self.kinds.iter().find(|known| **known == kind) {
            return Ok(known);
        }
        if self.kinds.len() == KINDS_MAX {
            return Err(link::invalid());
        }

        let kind = &*kind.leak();
        self.kinds.push(kind);
        Ok(kind)
    }
}

impl Backend for Remote<'_> {
    fn nodes(&self) -> u16 {
        self.routes.nodes()
    }

    fn submit(&mut self, slot: usize, node: u16, key: u32, value: Option<Vec<u8>>) {
        let node = self.routes.node_for(key, node, value.is_none()).into();
        self.check.start(slot, key);
        self.in_flight[slot] = true;

        let mut connections = self.hosts.connections.borrow_mut();
        connections.send(node, &ToNode::Request { slot, key }, &value.unwrap_or_default());
        if let Some(partition) = self.routes.poll_lookup(key) {
            connections.send(node, &ToNode::FindLeader { partition }, &[]);
        }
    }

    fn poll_reply(&mut self) -> Option<(usize, Answer)> {
        self.answers.pop_front()
    }

    fn wait(&mut self, at_most: Duration) {
        if self.rounds.pending().is_empty() && self.pinged_at.elapsed() >= ROUND_INTERVAL {
            self.start_round();
        }
        if self.failure.is_none() {
            self.failure = self.exchange(at_most).err();
        }
    }

    fn check_health(&self) -> Result<(), BenchError> {
        self.failure.clone().map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// One new round fetches the events, and a second round releases them.
    fn synchronise(&mut self) {
        self.finish_round();
        for _ in 0..2 {
            self.start_round();
            self.finish_round();
        }
    }

    fn poll_trace(&mut self) -> Option<TraceBatch> {
        self.batches.pop_front()
    }

    fn count_remote_cpu(&mut self, span: Range<u64>) -> Duration {
        let nanos = self.rounds.hosts().iter().map(|clock| clock.cpu_in(&span)).sum();
        self.measured.push(span);
        Duration::from_nanos(nanos)
    }

    fn group_id(&self, group: u32) -> GroupId {
        self.routes.group_id(group)
    }
}
