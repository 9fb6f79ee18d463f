//! The cores of a simulated node, which share its disk and its state machines. Most of the simulator treats them as one node,
//! regardless of which core hosts a group.

use raftyard_raft::{GroupId, Instant, Raft};
use raftyard_runtime::Core;
use raftyard_runtime::call::Calls;
use raftyard_runtime::core::port::{Aggregate, CoreId, Input};
use raftyard_runtime::core::{CoreLayout, Counters};
use raftyard_runtime::cores::Cores;
use raftyard_runtime::mailbox::{Mailbox, SendError};
use raftyard_runtime::request::Request;
use raftyard_storage::io::IoId;
use std::sync::Arc;

/// Number of bits of an I/O id that identify the core.
const CORE_BITS: u32 = 4;

/// Some of a node's cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CoreSet(u16);

impl CoreSet {
    const ALL: CoreSet = CoreSet(u16::MAX);

    pub(crate) const fn contains(self, core: usize) -> bool {
        self.0 & 1 << core != 0
    }

    pub(crate) const fn insert(&mut self, core: usize) {
        self.0 |= 1 << core;
    }
}

/// The cores of one incarnation of a node.
pub(crate) struct NodeCores {
    pub(crate) cores: Vec<Core>,
    pub(crate) startup_rank: u16,
    mailboxes: Arc<Cores>,
    /// The cores that must take a turn, because they have handled an input or have deferred a write.
    woken: CoreSet,
}

impl NodeCores {
    pub(crate) fn new(cores: Vec<Core>, layout: CoreLayout, mailbox_max: usize, mailbox_bytes_max: usize) -> NodeCores {
        let mailbox = |_| Arc::new(Mailbox::new(mailbox_max, mailbox_bytes_max, || ()));
        let mailboxes = cores.iter().map(mailbox).collect();
        let mailboxes = Arc::new(Cores::new(mailboxes).with_layout(layout));

        NodeCores { cores, startup_rank: 0, mailboxes, woken: CoreSet::ALL }
    }

    pub(crate) fn mailboxes(&self) -> Arc<Cores> {
        Arc::clone(&self.mailboxes)
    }

    /// The replicas of the node.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Raft> {
        self.cores.iter().flat_map(Core::replicas)
    }

    pub(crate) fn replica(&self, group: GroupId) -> Option<&Raft> {
        self.cores.iter().find_map(|core| core.replica(group))
    }

    /// Returns a group that two cores host, which is a bug.
    pub(crate) fn duplicate_replica(&self) -> Option<GroupId> {
        (1..self.cores.len()).find_map(|split| {
            let hosted_later = |group: &GroupId| self.cores[split..].iter().any(|core| core.replica(*group).is_some());
            self.cores[split - 1].replicas().map(Raft::group).find(hosted_later)
        })
    }

    /// The sum of the counters of all cores.
    pub(crate) fn counters(&self) -> Counters {
        self.cores.iter().map(Core::counters).fold(Counters::default(), |sum, of| sum + of)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.cores.iter().filter_map(Core::next_deadline).min()
    }

    /// Queues a request from a client or the operator.
    pub(crate) fn send(&self, request: Request) -> Result<(), SendError> {
        match request.group() {
            Some(group) => self.mailboxes.mailbox_of(group).send(request),
            None => self.mailboxes.mailbox(CoreId(0)).send(request),
        }
    }

    /// Makes a core take part in the node's next turn.
    pub(crate) const fn wake(&mut self, core: usize) {
        self.woken.insert(core);
    }

    /// Whether a real driver would run a turn of this core instead of sleeping.
    pub(crate) fn needs_turn(&self, core: usize) -> bool {
        self.woken.contains(core) || !self.mailboxes.mailbox(id(core)).may_sleep() || self.cores[core].has_work()
    }

    /// Starts a core's turn, and delivers the contents of its mailbox.
    pub(crate) fn receive(&mut self, core: usize, now: Instant, mut observe: impl FnMut(&Request)) {
        self.woken.0 &= !(1 << core);
        while let Some(call) = self.cores[core].poll_call() {
            self.mailboxes.serve(id(core), call);
        }
        self.take_aggregates(core, now);
        while let Some(request) = self.mailboxes.mailbox(id(core)).receive() {
            observe(&request);
            self.cores[core].handle(now, Input::Mail(request));
        }
    }

    /// Delivers the heartbeat data that has arrived while a core slept.
    pub(crate) fn take_aggregates(&mut self, core: usize, now: Instant) {
        while let Some(aggregate) = self.mailboxes.mailbox(id(core)).aggregate() {
            self.cores[core].handle(now, Input::Aggregate(aggregate));
        }
    }

    /// The receiver of the calls to the node's application.
    pub(crate) fn calls(&self) -> Calls {
        self.mailboxes.calls()
    }

    /// Whether a request waits in the mailbox of one of the selected cores.
    pub(crate) fn has_requests(&self, selects: impl Fn(usize) -> bool) -> bool {
        (0..self.cores.len()).any(|core| selects(core) && !self.mailboxes.mailbox(id(core)).may_sleep())
    }

    /// Queues one core's aggregate for all its groups at another core.
    pub(crate) fn post_aggregate(&self, to: CoreId, aggregate: Aggregate) {
        self.mailboxes.mailbox(to).leave(aggregate);
    }

    /// Posts a message, such as the result of a job, to a specific core.
    pub(crate) fn post(&self, core: usize, request: Request) {
        drop(self.mailboxes.mailbox(id(core)).post(request));
    }

    /// Delivers a message from one core to another.
    pub(crate) fn deliver(&mut self, now: Instant, from: usize, to: CoreId, request: Request) {
        if let Err((request, reason)) = self.mailboxes.deliver(to, request) {
            self.cores[from].handle(now, Input::Undelivered { core: to, mail: request, why: reason });
            self.wake(from);
        }
    }

    pub(crate) fn set_host_core(&self, group: GroupId, core: usize) {
        self.mailboxes.place(group, id(core));
    }

    /// The core that hosts a group, or would host it.
    pub(crate) fn core_of(&self, group: GroupId) -> CoreId {
        self.mailboxes.core_of(group)
    }

    pub(crate) fn close_mailbox(&self, core: usize) {
        self.mailboxes.mailbox(id(core)).close();
    }

    /// Closes all mailboxes, which fails the requests that wait in them.
    pub(crate) fn close(&self) {
        (0..self.cores.len()).for_each(|core| self.mailboxes.mailbox(id(core)).close());
    }
}

fn id(core: usize) -> CoreId {
    CoreId(u16::try_from(core).expect("few cores"))
}

/// Maps a core's I/O id to an id on the shared disk.
pub(crate) fn on_disk(core: usize, id: IoId) -> IoId {
    IoId(id.0 << CORE_BITS | core as u64)
}

/// Maps an id on the shared disk back to the core and its I/O id.
pub(crate) fn of_core(id: IoId) -> (usize, IoId) {
    ((id.0 & ((1 << CORE_BITS) - 1)) as usize, IoId(id.0 >> CORE_BITS))
}
