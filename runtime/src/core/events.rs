//! The events that a core reports ([`Event`]). They do not affect the core. The driver passes them to subscribers.

use super::group::replica::Told;
use super::host::Host;
use super::ids::Slot;
use crate::event::Event;
use raftyard_raft::LogIndex;
use std::sync::Arc;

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
