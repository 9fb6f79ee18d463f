//! The events that a core reports ([`Event`]). They do not affect the core. The driver passes them to subscribers.

use super::context::Context;
use super::group::deadlines::Slot;
use super::group::replica::Replica;
use super::host::Host;
use super::port::Output;
use crate::event::Event;
use raftyard_raft::{LogIndex, NodeId, Term};
use std::sync::Arc;

/// The applied index and leader that a state machine knows, captured so that later changes can be detected.
#[derive(Clone, Copy)]
pub(super) struct Told {
    applied: LogIndex,
    leader: (Option<NodeId>, Term),
}

impl Replica {
    pub(super) fn told(&self) -> Told {
        Told { applied: self.applied_index(), leader: self.notified_leader() }
    }
}

impl Context {
    pub(super) fn report(&mut self, event: Event) {
        self.outputs.push_back(Output::Event(event));
    }
}

impl Host {
    /// Reports leader and membership changes that a group's state machine has learned of since `before`.
    #[inline]
    pub(super) fn report_news(&mut self, slot: Slot, before: Told) {
        if self.groups[slot].notified_leader() != before.leader {
            self.report_leader(slot);
        }
        self.report_members(slot, before.applied);
    }

    #[cold]
    fn report_leader(&mut self, slot: Slot) {
        let held = &self.groups[slot];
        let (leader, term) = held.notified_leader();
        self.cx.report(Event::LeaderChanged { group: held.raft.group(), leader, term });
    }

    /// Reports the members of a group if they were applied after `before`.
    #[inline]
    pub(super) fn report_members(&mut self, slot: Slot, before: LogIndex) {
        if self.groups[slot].raft.configuration_index() > before {
            self.report_new_members(slot, before);
        }
    }

    #[cold]
    fn report_new_members(&mut self, slot: Slot, before: LogIndex) {
        let raft = &self.groups[slot].raft;
        let (configuration, index) = raft.committed_configuration();
        if index > before && index <= self.groups[slot].applied_index() && !configuration.is_joint() {
            let (group, configuration) = (raft.group(), Arc::clone(configuration));
            self.cx.report(Event::MembersChanged { group, configuration, index });
            self.notify_former_members(slot, index);
        }
    }

    /// Reports that a replica has stopped, if the reason is a failure.
    pub(super) fn report_failure(&mut self, slot: Slot) {
        if let Some(failure) = self.status_of(slot).failure {
            let group = self.groups[slot].raft.group();
            self.cx.report(Event::GroupFailed { group, failure });
        }
    }
}
