//! State that all parts of a core share: its configuration, the time, its counters and outputs.

use super::call_cost::CallCost;
use super::config::CoreConfig;
use super::counters::Counters;
use super::ids::MULTIPLEXER;
use super::jobs::Jobs;
use super::placement::CoreLayout;
use super::port::Output;
use super::throughput::{CoreThroughput, Targets};
use super::tracer::Tracer;
use crate::configurations::Configurations;
use crate::event::Event;
use crate::group::StateMachineFactory;
use crate::health::WriteLatency;
use crate::log_throttle::LogThrottle;
use crate::pace::{Smoothed, retry_after};
use crate::request::{Answer, Limit, Overload, Unavailable};
use raftyard_raft::{Instant, Settings};
use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The default stall timeout, unless the election timeout is longer.
const STALL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(3);

/// The lifecycle phase of a core, which determines the work that it still accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    /// The core rejects new proposals, and completes the proposals in flight.
    Stopping,
    /// The core no longer sends or records anything, and is closing its log.
    Closing,
    /// The log failed. The core no longer sends anything to its peers, except that the node's first core still sends the
    /// heartbeats of the other cores.
    Failed,
}

/// The histograms that a core's health reports.
#[derive(Default)]
pub(super) struct Latencies {
    pub(super) proposals: WriteLatency,
    pub(super) applies: WriteLatency,
}

/// A core's configuration, its clock reading, its counters, and its outputs.
pub(super) struct Context {
    pub(super) config: CoreConfig,
    pub(super) layout: CoreLayout,
    pub(super) machines: Arc<dyn StateMachineFactory>,
    /// The only source of randomness.
    pub(super) seed: u64,
    /// Settings of every group's protocol.
    pub(super) settings: Arc<Settings>,
    pub(super) configurations: RefCell<Configurations>,
    pub(super) phase: Phase,
    /// Whether the log failed while it was being closed. The core has already dropped its peers in that case.
    pub(super) failed_closing: bool,
    /// When the last input arrived.
    pub(super) now: Instant,
    /// Some of the received bytes have not been handed to the core yet; they follow in the next turn.
    pub(super) behind: bool,
    /// The smoothed latency from accepting a proposal to responding to it.
    pub(super) response_time: Smoothed,
    /// A service's limit for snapshots in bytes per second, in addition to the limit in the settings.
    pub(super) snapshot_pace: u64,
    /// Whether a test has turned off the commit notices and the read checks that this core sends.
    pub(super) forces_fallbacks: bool,
    pub(super) throughput: CoreThroughput,
    /// The number of proposals that the leaders may have in flight, given what the store's commands write.
    pub(super) store_window: usize,
    /// The proposals in flight that do not count against that window, because they do not commit.
    pub(super) stuck_proposals: usize,
    /// The calls of a store, which all groups share.
    pub(super) store_cost: CallCost,
    pub(super) targets: Targets,
    /// `proposal_timeout` in nanoseconds, which every proposal needs twice.
    proposal_nanos: u64,
    pub(super) latencies: Box<Latencies>,
    pub(super) counters: Counters,
    /// Recent reasons for closing connections, used to suppress repeated log messages.
    pub(super) close_reasons: LogThrottle,
    /// Recent handshake refusals. Separate from `close_reasons`, so that garbage from unknown hosts cannot crowd them out.
    pub(super) refusals: LogThrottle,
    pub(super) outputs: VecDeque<Output>,
    pub(super) jobs: Jobs,
    pub(super) tracer: Option<Box<Tracer>>,
}

impl Context {
    pub(super) fn new(config: CoreConfig, machines: Arc<dyn StateMachineFactory>, seed: u64, now: Instant) -> Context {
        Context {
            layout: config.layout(),
            settings: Arc::new(config.raft.clone()),
            jobs: Jobs::new(config.core, machines.apply_threads().and_then(|threads| threads.store())),
            throughput: CoreThroughput::default(),
            store_window: usize::MAX,
            stuck_proposals: 0,
            store_cost: CallCost::default(),
            targets: Targets::new(&config),
            proposal_nanos: Instant(0).after(config.proposal_timeout).0,
            config,
            machines,
            seed,
            configurations: RefCell::default(),
            phase: Phase::Running,
            failed_closing: false,
            now,
            behind: false,
            response_time: Smoothed::default(),
            snapshot_pace: u64::MAX,
            forces_fallbacks: false,
            latencies: Box::default(),
            counters: Counters::default(),
            close_reasons: LogThrottle::default(),
            refusals: LogThrottle::default(),
            outputs: VecDeque::new(),
            tracer: None,
        }
    }

    /// Whether groups use engines, which run outside the core.
    pub(super) fn has_engines(&self) -> bool {
        self.machines.apply_threads().is_some()
    }

    /// How long work may wait for a state machine before its replica counts as stalled.
    pub(super) fn stall_timeout(&self) -> Duration {
        self.config.engine_stall_timeout.unwrap_or(STALL_TIMEOUT_DEFAULT.max(self.settings.election_timeout_max))
    }

    pub(super) fn answer(&mut self, answer: Answer) {
        self.outputs.push_back(Output::Answer(answer));
    }

    /// Whether the core accepts new requests.
    pub(super) fn check_running(&self) -> Result<(), Unavailable> {
        match self.phase {
            Phase::Running => Ok(()),
            Phase::Stopping | Phase::Closing => Err(Unavailable::Stopped),
            Phase::Failed => Err(Unavailable::WalFailed),
        }
    }

    pub(super) fn report(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }

    /// The error for a limit that was reached. It suggests retrying after the current proposal latency, because by then the core
    /// will have processed about as much work as is queued now.
    pub(super) fn overload(&self, limit: Limit) -> Overload {
        Overload { limit, retry_after: retry_after(self.response_time.mean()) }
    }

    /// The deadline of a proposal that arrives at `now`.
    #[inline(always)]
    pub(super) const fn proposal_deadline(&self, now: Instant) -> Instant {
        Instant(now.0.saturating_add(self.proposal_nanos))
    }

    /// Whether a caller gives up so long before `expires`, the end of `proposal_timeout`, that the limits for that timeout
    /// do not protect its request.
    #[inline(always)]
    pub(super) const fn is_early(&self, deadline: Instant, expires: Instant) -> bool {
        deadline.0 < expires.0.saturating_sub(self.proposal_nanos / 4)
    }

    /// Records the latency of completed proposals. `expires` is the deadline of the oldest of them.
    pub(super) fn note_response_time(&mut self, expires: Instant) {
        let nanos = self.now.0.saturating_sub(expires.0.saturating_sub(self.proposal_nanos));
        self.response_time.add_nanos(nanos);
        self.latencies.proposals.record_nanos(nanos);
    }

    pub(super) fn is_multiplexer(&self) -> bool {
        self.config.core == MULTIPLEXER
    }

    /// Whether this core has stopped permanently. After its log fails, the first core still multiplexes for the other cores.
    pub(super) fn has_stopped(&self) -> bool {
        match self.phase {
            Phase::Running | Phase::Stopping => false,
            Phase::Failed => self.failed_closing || !(self.is_multiplexer() && self.config.cores > 1),
            Phase::Closing => true,
        }
    }

    /// When the next heartbeat is due: on all cores of a node at the same moment, and on the first core a little later,
    /// when the others have submitted theirs.
    pub(super) fn heartbeat_after(&self, now: Instant) -> Instant {
        let interval = u64::try_from(self.config.heartbeat_interval.as_nanos()).unwrap_or(u64::MAX).max(1);
        let late = if self.is_multiplexer() && self.config.cores > 1 { interval / 16 } else { 0 };
        Instant((now.0.saturating_sub(late) / interval + 1).saturating_mul(interval).saturating_add(late))
    }
}
