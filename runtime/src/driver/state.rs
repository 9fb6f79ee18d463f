//! The state of a core's driver, which stays on the core's thread.

use super::link::Links;
use super::pace::Pace;
use super::ring::Ring;
use super::{CoreLost, Resolver};
use crate::core::Core;
use crate::core::port::CoreId;
use crate::cores::Cores;
use crate::group::StateMachineFactory;
use crate::mail::{Answer, Mail};
use crate::mailbox::Mailbox;
use raftyard_raft::Instant;
use raftyard_storage::device::UringDisk;
use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

/// What drives one core.
pub(super) struct Driver {
    /// The core's number, for log messages.
    pub(super) id: CoreId,
    /// The core itself.
    pub(super) core: Core,
    /// Its log's device.
    pub(super) disk: UringDisk,
    /// The ring that the core sleeps on.
    pub(super) ring: Ring,
    /// Requests from other threads.
    pub(super) mailbox: Arc<Mailbox>,
    /// All cores of the node.
    pub(super) cores: Arc<Cores>,
    /// The connections that are established or being dialled.
    pub(super) links: Links,
    /// Their encryption.
    #[cfg(feature = "tls")]
    pub(super) tls: Option<Box<super::tls::Tls>>,
    /// The listening socket; none when the core is ending.
    pub(super) listener: Option<OwnedFd>,
    /// Finds the addresses of peers.
    pub(super) resolver: Arc<dyn Resolver>,
    /// The factory of the state machines, which has threads if these need any.
    pub(super) machines: Arc<dyn StateMachineFactory>,
    /// How long connecting to a peer may take.
    pub(super) connect_timeout: Duration,
    /// When to accept again, after accepting has failed.
    pub(super) accept_again: Option<Instant>,
    /// Requests taken in this turn; empty between turns.
    pub(super) mails: VecDeque<Mail>,
    /// How fast the core processes requests.
    pub(super) pace: Pace,
    /// Tasks of the application that have not begun.
    #[cfg(feature = "executor")]
    pub(super) tasks: Vec<crate::mail::Task>,
    /// The executor, if engines are on this core. Without these it comes with the first task.
    #[cfg(feature = "executor")]
    pub(super) engines: Option<super::tasks::EnginesHere>,
    /// Answers to deliver at the end of the turn; empty between turns.
    pub(super) answers: Vec<Answer>,
    /// Answers to shutdown requests, delivered when the core has ended.
    pub(super) shutdown_answers: Vec<Answer>,
    /// When the core ends at the latest, whether or not it has completed what was under way.
    pub(super) end_by: Option<Instant>,
    /// The core is ending.
    pub(super) ending: bool,
    /// Why the core was lost, if it was.
    pub(super) lost: Option<CoreLost>,
}

impl Driver {
    /// Ends the core because it can't continue.
    pub(super) fn lose(&mut self, why: CoreLost) {
        tracing::error!(core = self.id.0, "{why}");
        self.mailbox.close();
        self.lost = Some(why);
        self.ending = true;
    }
}
