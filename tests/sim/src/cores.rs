//! The cores of a simulated node, which share its disk and its machines. Most of the simulator sees one node, wherever in it a
//! group is.

use raftyard_raft::{GroupId, Instant, Raft};
use raftyard_runtime::Core;
use raftyard_runtime::core::Counters;
use raftyard_runtime::core::port::{Aggregate, CoreId, Input};
use raftyard_runtime::cores::Cores;
use raftyard_runtime::mail::Mail;
use raftyard_runtime::mailbox::{Mailbox, SendError};
use raftyard_storage::io::IoId;
use std::sync::Arc;

/// Bits of an operation's number that tell whose it is.
const CORE_BITS: u32 = 4;

/// A node's cores in one of its lives.
pub(crate) struct NodeCores {
    pub(crate) cores: Vec<Core>,
    mailboxes: Cores,
}

impl NodeCores {
    pub(crate) fn new(cores: Vec<Core>, mailbox_max: usize, mailbox_bytes_max: usize) -> NodeCores {
        let mailbox = |_| Arc::new(Mailbox::new(mailbox_max, mailbox_bytes_max, || ()));
        let mailboxes = cores.iter().map(mailbox).collect();
        NodeCores { cores, mailboxes: Cores::new(mailboxes) }
    }

    /// The replicas of the node.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Raft> {
        self.cores.iter().flat_map(Core::replicas)
    }

    pub(crate) fn replica(&self, group: GroupId) -> Option<&Raft> {
        self.cores.iter().find_map(|core| core.replica(group))
    }

    /// A group that two cores have.
    pub(crate) fn twice(&self) -> Option<GroupId> {
        let (first, others) = self.cores.split_first()?;
        let twice = first.replicas().find(|raft| others.iter().any(|core| core.replica(raft.group()).is_some()));
        twice.map(Raft::group)
    }

    /// What all cores together have counted.
    pub(crate) fn counters(&self) -> Counters {
        self.cores.iter().map(Core::counters).fold(Counters::default(), |sum, of| sum + of)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.cores.iter().filter_map(Core::next_deadline).min()
    }

    /// Mail from a client or the operator.
    pub(crate) fn send(&self, mail: Mail) -> Result<(), SendError> {
        match mail.group() {
            Some(group) => self.mailboxes.mailbox_of(group).send(mail),
            None => self.mailboxes.mailbox(CoreId(0)).send(mail),
        }
    }

    /// Hands a core what waits for it.
    pub(crate) fn receive(&mut self, core: usize, now: Instant) {
        while let Some(aggregate) = self.mailboxes.mailbox(id(core)).aggregate() {
            self.cores[core].handle(now, Input::Aggregate(aggregate));
        }
        while let Some(mail) = self.mailboxes.mailbox(id(core)).receive() {
            self.cores[core].handle(now, Input::Mail(mail));
        }
    }

    /// What one core says for all its groups, to another.
    pub(crate) fn leave(&self, to: CoreId, aggregate: Aggregate) {
        self.mailboxes.mailbox(to).leave(aggregate);
    }

    /// What came of a core's job.
    pub(crate) fn post(&self, core: usize, mail: Mail) {
        drop(self.mailboxes.mailbox(id(core)).post(mail));
    }

    /// Mail from one core to another.
    pub(crate) fn deliver(&mut self, now: Instant, from: usize, to: CoreId, mail: Mail) {
        if let Err((mail, why)) = self.mailboxes.deliver(to, mail) {
            self.cores[from].handle(now, Input::Undelivered { core: to, mail, why });
        }
    }

    pub(crate) fn place(&self, group: GroupId, core: usize) {
        self.mailboxes.place(group, id(core));
    }

    /// The core that a group is on, or would be.
    pub(crate) fn core_of(&self, group: GroupId) -> CoreId {
        self.mailboxes.core_of(group)
    }

    pub(crate) fn close_mailbox(&self, core: usize) {
        self.mailboxes.mailbox(id(core)).close();
    }

    /// Whoever waits in a mailbox is told that the node is gone.
    pub(crate) fn close(&self) {
        (0..self.cores.len()).for_each(|core| self.mailboxes.mailbox(id(core)).close());
    }
}

fn id(core: usize) -> CoreId {
    CoreId(u16::try_from(core).expect("few cores"))
}

/// The number of a core's operation on the disk that all share.
pub(crate) fn on_disk(core: usize, id: IoId) -> IoId {
    IoId(id.0 << CORE_BITS | core as u64)
}

/// Whose operation it is, and its number there.
pub(crate) fn of_core(id: IoId) -> (usize, IoId) {
    ((id.0 & ((1 << CORE_BITS) - 1)) as usize, IoId(id.0 >> CORE_BITS))
}
