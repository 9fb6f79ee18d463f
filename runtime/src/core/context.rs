//! State that all parts of a core share: its configuration, the time, its counters and outputs.

use super::config::CoreConfig;
use super::counters::Counters;
use super::jobs::Jobs;
use super::port::Output;
use super::snapshot::exporting::Imports;
use super::tracer::Tracer;
use crate::group::StateMachineFactory;
use crate::mail::{Answer, Unavailable};
use crate::pace::Smoothed;
use crate::repeats::Repeats;
use raftyard_raft::{Instant, Settings};
use std::collections::VecDeque;
use std::sync::Arc;

/// What a core still accepts and does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    /// Takes no proposals, and completes those under way.
    Stopping,
    /// Sends and records nothing more; its log is being closed.
    Closing,
    /// Its log failed: it sends nothing more to its peers, except that the node's first core still sends the heartbeats
    /// of the other cores.
    Failed,
}

/// A core's configuration, its clock reading, its counters, and its outputs.
pub(super) struct Context {
    pub(super) config: CoreConfig,
    pub(super) machines: Arc<dyn StateMachineFactory>,
    /// The only source of randomness.
    pub(super) seed: u64,
    /// Settings of every group's protocol.
    pub(super) settings: Arc<Settings>,
    pub(super) phase: Phase,
    /// When the last input arrived.
    pub(super) now: Instant,
    /// Some of the received bytes have not been handed to the core yet; they follow in the next turn.
    pub(super) behind: bool,
    /// Smoothed time from taking a proposal to answering it.
    pub(super) answer_time: Smoothed,
    pub(super) counters: Counters,
    /// Why connections were closed lately.
    pub(super) complaints: Repeats,
    /// Kept apart, so that garbage from strangers can't crowd them out.
    pub(super) refusals: Repeats,
    pub(super) outputs: VecDeque<Output>,
    pub(super) jobs: Jobs,
    pub(super) imports: Imports,
    pub(super) tracer: Option<Box<Tracer>>,
}

impl Context {
    pub(super) fn new(config: CoreConfig, machines: Arc<dyn StateMachineFactory>, seed: u64, now: Instant) -> Context {
        Context {
            settings: Arc::new(config.raft.clone()),
            jobs: Jobs::new(config.core),
            config,
            machines,
            seed,
            phase: Phase::Running,
            now,
            behind: false,
            answer_time: Smoothed::default(),
            counters: Counters::default(),
            complaints: Repeats::default(),
            refusals: Repeats::default(),
            outputs: VecDeque::new(),
            imports: Imports::default(),
            tracer: None,
        }
    }

    /// Whether groups have engines, which run elsewhere.
    pub(super) fn has_engines(&self) -> bool {
        self.machines.apply_threads().is_some()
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
}
