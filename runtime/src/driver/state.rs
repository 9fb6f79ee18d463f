//! The state of a core's driver, which stays on the core's thread.

use super::batching::Batching;
use super::link::Links;
use super::listener::Listener;
use super::pace::Pace;
use super::polling::Polling;
use super::ring::Ring;
use super::yielding::Yielding;
use super::{CoreLost, Resolver};
use crate::core::Core;
use crate::core::jobs::{Done, Job};
use crate::core::port::CoreId;
use crate::cores::Cores;
use crate::group::StateMachineFactory;
use crate::mailbox::Mailbox;
use crate::request::{Answer, Request};
use raftyard_raft::Instant;
use raftyard_storage::device::VolumeGauge;
use raftyard_storage::io::{IoId, IoOp};
use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// The driver of one core.
pub(super) struct Driver {
    /// The core's number, for log messages.
    pub(super) id: CoreId,
    /// The core itself.
    pub(super) core: Core,
    /// The ring that the core sleeps on, which also executes the operations of its log's device.
    pub(super) ring: Ring,
    /// Measures the volume of the log.
    pub(super) volume: Option<VolumeGauge>,
    /// The time from which the next review of the volume and the ports is due.
    pub(super) review_at: Instant,
    /// Requests from other threads.
    pub(super) mailbox: Arc<Mailbox>,
    /// All cores of the node.
    pub(super) cores: Arc<Cores>,
    /// The connections that are established or being dialled.
    pub(super) links: Links,
    /// The TLS state of the connections.
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Box<super::tls::Tls>>,
    /// Only the first core has the listener.
    pub(super) listener: Option<Listener>,
    /// The connections that the application or the first core has passed to this core in this turn.
    pub(super) handed_over: Vec<OwnedFd>,
    /// Finds the addresses of peers.
    pub(super) resolver: Arc<dyn Resolver>,
    /// The state machine factory. It also owns the apply threads, if the state machines are engines.
    pub(super) machines: Arc<dyn StateMachineFactory>,
    /// How long connecting to a peer may take.
    pub(super) connect_timeout: Duration,
    /// When to accept again, even if the listener has reported nothing.
    pub(super) accept_again: Option<Instant>,
    /// Requests taken in this turn; empty between turns.
    pub(super) requests: VecDeque<Request>,
    /// The jobs that this turn has created, and the results that it has taken; both empty between turns.
    pub(super) jobs: Vec<Job>,
    pub(super) results: VecDeque<Done>,
    /// How fast the core processes requests.
    pub(super) pace: Pace,
    /// Application tasks that have not been spawned yet.
    #[cfg(feature = "executor")]
    pub(super) tasks: Vec<crate::request::Task>,
    /// The executor, if engines run on this core. Otherwise the executor is created for the first task.
    #[cfg(feature = "executor")]
    pub(super) engines: Option<super::tasks::CoreEngineExecutor>,
    /// Decides when new proposals wait for the log's write in flight.
    pub(super) batching: Batching,
    pub(super) yielding: Yielding,
    /// Decides how long the core polls before it sleeps.
    pub(super) polling: Polling,
    /// Disk operations to submit after the turn's sends; empty between turns.
    pub(super) disk_operations: Vec<(IoId, IoOp)>,
    /// Replies to deliver at the end of the turn; empty between turns.
    pub(super) answers: Vec<Answer>,
    /// Replies to shutdown requests, which are delivered once the core has stopped.
    pub(super) shutdown_answers: Vec<Answer>,
    /// The shutdown deadline. The core stops at this time even if it still has work in flight.
    pub(super) stop_by: Option<Instant>,
    /// Whether the core is stopping.
    pub(super) stopping: bool,
    /// The reason why the core stopped unexpectedly, if it did.
    pub(super) lost: Option<CoreLost>,
}

impl Driver {
    /// Stops the core because it cannot continue.
    pub(super) fn lose(&mut self, why: CoreLost) {
        tracing::error!(core = self.id.0, "{why}");
        self.mailbox.close();
        self.lost = Some(why);
        self.stopping = true;
    }
}
