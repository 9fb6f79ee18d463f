//! The client's steps outside the load. Each step runs on all hosts concurrently.

use super::HostError;
use super::connections::{self, Connections};
use super::link::{self, WAIT_MAX};
use super::messages::{Call, Start, ToClient, ToNode};
use crate::BenchError;
use crate::disk::Written;
use crate::meters::{Meters, Readings};
use crate::nodes::{LogEnd, Nodes, Readiness};
use crate::options::BenchArgs;
use crate::verify::AppliedSequence;
use raftyard_terminal::interrupt::Interrupt;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::time::{Duration, Instant};

/// A node is silent during a step, so it gets this much time in addition to `--host-timeout`.
const STEP_MAX: Duration = Duration::from_secs(60);

/// The nodes on all hosts. When this value is dropped, they stop and remove their data.
pub(crate) struct Hosts {
    /// The steps and the load use the connections in turns.
    pub(super) connections: RefCell<Connections>,
    /// The messages of the load that have arrived during a step, each with its node.
    pub(super) late: RefCell<Vec<(usize, ToClient)>>,
    /// The indexes of all nodes.
    pub(super) all: Vec<usize>,
    pub(super) timeout: Duration,
    pub(super) interrupt: Interrupt,
}

impl Hosts {
    /// Connects to all hosts, and only then starts their nodes.
    pub(crate) fn start(args: &BenchArgs, interrupt: &Interrupt) -> Result<Hosts, HostError> {
        let addresses = connections::resolve(args)?;
        let mut connections = Connections::open(args, &addresses, interrupt)?;

        let settings = serde_json::to_vec(args).expect("JSON supports all settings");
        for node in 0..args.nodes {
            let start = Start { node, hosts: addresses.clone(), io_driver: args.io_driver.to_string() };
            connections.send(node.into(), &start, &settings);
        }

        let hosts = Hosts {
            connections: RefCell::new(connections),
            late: RefCell::default(),
            all: (0..addresses.len()).collect(),
            timeout: args.host_timeout,
            interrupt: interrupt.clone(),
        };
        hosts.collect::<()>(&mut [])?;
        hosts.call::<()>(Call::CheckPeers)?;
        Ok(hosts)
    }

    /// Stops the nodes. Returns their readings, and their sequences by node and then by group.
    pub(crate) fn finish(&self, groups: u32) -> Result<(Vec<Readings>, Vec<AppliedSequence>), HostError> {
        let mut encoded = vec![vec![Vec::new(); groups as usize]; self.all.len()];
        self.send_to_all(&ToNode::Finish);
        let readings = self.collect(&mut encoded)?;

        let mut sequences = Vec::new();
        for (node, groups) in encoded.into_iter().enumerate() {
            for bytes in groups {
                let sequence = AppliedSequence::decode(&bytes);
                sequences.push(sequence.ok_or_else(|| self.connections.borrow().lost(node, link::invalid()))?);
            }
        }

        Ok((readings, sequences))
    }

    pub(super) fn send_to_all(&self, message: &ToNode) {
        self.all.iter().for_each(|node| self.connections.borrow_mut().send(*node, message, &[]));
    }

    fn call<T: DeserializeOwned>(&self, call: Call) -> Result<Vec<T>, HostError> {
        self.send_to_all(&ToNode::Call(call));
        self.collect(&mut [])
    }

    /// Waits for the result of each node. Chunks are appended to `sequences`, by node and group.
    fn collect<T: DeserializeOwned>(&self, sequences: &mut [Vec<Vec<u8>>]) -> Result<Vec<T>, HostError> {
        let mut connections = self.connections.borrow_mut();
        let asked_at = Instant::now();
        let mut pending = self.all.clone();
        let mut results = BTreeMap::new();

        while !pending.is_empty() {
            connections.exchange(&pending, WAIT_MAX, |node, message, payload| -> io::Result<()> {
                match message {
                    ToClient::Return => drop(results.insert(node, serde_json::from_slice(payload)?)),
                    ToClient::Sequence { group } => {
                        let sequence = sequences.get_mut(node).and_then(|groups| groups.get_mut(group as usize));
                        sequence.ok_or_else(link::invalid)?.extend_from_slice(payload);
                    }
                    message => self.late.borrow_mut().push((node, message)),
                }
                Ok(())
            })?;

            pending.retain(|node| !results.contains_key(node));
            pending.iter().try_for_each(|node| connections.check_silence(*node, asked_at, self.timeout + STEP_MAX))?;
            if self.interrupt.is_set() {
                return Err(HostError::Interrupted);
            }
        }

        Ok(results.into_values().collect())
    }
}

impl Nodes for Hosts {
    fn create_replicas(&self, groups: Range<u32>, leaders: bool) -> Result<(), BenchError> {
        self.call::<()>(Call::CreateReplicas { groups, leaders })?;
        Ok(())
    }

    fn leaders(&self, groups: &[u32]) -> Result<Vec<(u32, u16)>, BenchError> {
        Ok(self.call::<Vec<_>>(Call::Leaders(groups.to_vec()))?.concat())
    }

    /// Asks all nodes, so that a lost host is noticed while the partitions start.
    fn readiness(&self) -> Result<Readiness, BenchError> {
        Ok(self.call(Call::Readiness)?.swap_remove(0))
    }

    fn log_ends(&self) -> Result<Vec<Vec<LogEnd>>, BenchError> {
        Ok(self.call::<Vec<_>>(Call::LogEnds)?.into_iter().flatten().collect())
    }
}

impl Meters<'_> for &Hosts {
    fn measure_baseline(&mut self, rate: Option<u32>, _: &Interrupt) -> Result<(), BenchError> {
        self.call::<()>(Call::MeasureBaseline { rate })?;
        Ok(())
    }

    fn take_written(&mut self) -> Result<Option<Written>, BenchError> {
        let mut total = Written::default();
        self.call(Call::TakeWritten)?.into_iter().for_each(|written| total += written);
        Ok(Some(total))
    }
}
