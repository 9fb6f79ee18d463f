//! Generates proposals and counts every outcome.

use crate::testbed::Testbed;
use hdrhistogram::Histogram;
use raftyard::errors::{NotProposed, ProposeError};
use raftyard::requests::{Applied, Propose};
use raftyard::{Bytes, NodeId};
use raftyard_benches::clock::nanos;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// Upper bound of the latency histogram, far above any proposal timeout.
const LATENCY_NANOS_MAX: u64 = 60_000_000_000;

/// Delay before retrying a rejected proposal.
const PAUSE_NANOS: u64 = 500_000;

/// The outcomes of proposals.
#[derive(Debug)]
pub(crate) struct Tally {
    pub(crate) offered: u64,
    pub(crate) applied: u64,
    /// Number of rejections, by reason.
    pub(crate) rejected: BTreeMap<String, u64>,
    pub(crate) unknown: BTreeMap<String, u64>,
    /// Nanoseconds from the proposal to its application on the leader.
    pub(crate) latencies: Histogram<u64>,
}

impl Tally {
    pub(crate) fn new() -> Tally {
        let latencies = Histogram::new_with_bounds(1, LATENCY_NANOS_MAX, 3).expect("valid bounds");
        Tally { offered: 0, applied: 0, rejected: BTreeMap::new(), unknown: BTreeMap::new(), latencies }
    }

    pub(crate) fn responses(&self) -> u64 {
        self.applied + self.rejected.values().sum::<u64>() + self.unknown.values().sum::<u64>()
    }

    /// Returns a latency quantile in milliseconds.
    pub(crate) fn quantile(&self, quantile: f64) -> f64 {
        self.latencies.value_at_quantile(quantile) as f64 / 1e6
    }
}

/// A proposal in flight.
struct InFlight {
    group: usize,
    started: u64,
    response: Propose,
}

/// A rejected proposal that will be retried at `due`. Its latency counts from `started`, the time of the first attempt.
struct Retry {
    group: usize,
    started: u64,
    due: u64,
}

/// One thread's proposals.
pub(crate) struct Load<'a> {
    testbed: &'a Testbed,
    /// For each group, the presumed leader.
    leaders: Vec<usize>,
    value: Bytes,
    /// The proposals in flight on each node, oldest first.
    in_flight: Vec<VecDeque<InFlight>>,
    /// Proposals that wait for a retry. If this is `Some`, a rejected proposal is retried until it is accepted, as a client
    /// would do.
    retries: Option<VecDeque<Retry>>,
    pub(crate) tally: Tally,
}

impl<'a> Load<'a> {
    pub(crate) fn new(testbed: &'a Testbed, value_bytes: usize) -> Load<'a> {
        let in_flight = (0..testbed.len()).map(|_| VecDeque::new()).collect();
        Load {
            testbed,
            leaders: testbed.leaders.clone(),
            value: vec![7; value_bytes].into(),
            in_flight,
            retries: None,
            tally: Tally::new(),
        }
    }

    /// Creates a load that retries rejected proposals, so its latencies include the time to find the leader.
    pub(crate) fn persistent(testbed: &'a Testbed, leaders: Vec<usize>, value_bytes: usize) -> Load<'a> {
        Load { leaders, retries: Some(VecDeque::new()), ..Load::new(testbed, value_bytes) }
    }

    /// Returns the tally and the presumed leaders.
    pub(crate) fn into_parts(self) -> (Tally, Vec<usize>) {
        (self.tally, self.leaders)
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.iter().map(VecDeque::len).sum::<usize>() + self.retries.as_ref().map_or(0, VecDeque::len)
    }

    /// Proposes a command to a group. Group indexes start at 0.
    pub(crate) fn offer(&mut self, group: usize) {
        self.tally.offered += 1;
        self.propose(group, nanos());
    }

    fn propose(&mut self, group: usize, started: u64) {
        let node = self.leaders[group];
        let mut response = self.testbed.handle(group, node).propose(self.value.clone());
        match poll(&mut response) {
            Some(response) => self.count(group, started, response),
            None => self.in_flight[node].push_back(InFlight { group, started, response }),
        }
    }

    /// Sends the retries that are due, and collects each node's responses up to its first pending proposal.
    pub(crate) fn collect(&mut self) {
        let now = nanos();
        while let Some(Retry { group, started, .. }) =
            self.retries.as_mut().and_then(|retries| retries.pop_front_if(|retries| retries.due <= now))
        {
            self.propose(group, started);
        }
        for node in 0..self.in_flight.len() {
            while let Some(first) = self.in_flight[node].front_mut()
                && let Some(response) = poll(&mut first.response)
            {
                let InFlight { group, started, .. } = self.in_flight[node].pop_front().expect("the queue is not empty");
                self.count(group, started, response);
            }
        }
    }

    fn count(&mut self, group: usize, started: u64, response: Result<Applied, ProposeError>) {
        match response {
            Ok(applied) => {
                let at = u64::from_le_bytes(applied.response[..].try_into().expect("the response is a timestamp"));
                self.tally.applied += 1;
                self.tally.latencies.saturating_record(at.saturating_sub(started).max(1));
            }
            Err(ProposeError::NotProposed(reason)) => {
                if let NotProposed::NotLeader { leader: Some(NodeId(leader)) } = reason {
                    self.leaders[group] = leader as usize - 1;
                } else if self.retries.is_some() {
                    self.leaders[group] = (self.leaders[group] + 1) % self.testbed.len();
                }
                if let Some(retries) = &mut self.retries {
                    retries.push_back(Retry { group, started, due: nanos() + PAUSE_NANOS });
                }
                let reason = match reason {
                    NotProposed::Overloaded(overload) => overload.limit.to_string(),
                    other => other.to_string(),
                };
                *self.tally.rejected.entry(reason).or_default() += 1;
            }
            Err(ProposeError::Unknown(reason)) => *self.tally.unknown.entry(reason.to_string()).or_default() += 1,
        }
    }
}

fn poll(response: &mut Propose) -> Option<Result<Applied, ProposeError>> {
    match Pin::new(response).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(response) => Some(response),
        Poll::Pending => None,
    }
}

/// Returns the median.
pub(crate) fn median(mut figures: Vec<f64>) -> f64 {
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2]
}
