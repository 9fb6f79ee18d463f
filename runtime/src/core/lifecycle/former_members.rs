//! How a replica learns that it is no longer a member of its group.
//!
//! A leader stops replicating to a member as soon as it appends the change, so the member usually never sees the entry
//! that removes it. The leader therefore notifies it when the change is committed. If that notice is lost, a running
//! replica finds out when it campaigns. A failed replica does not campaign, so this file asks on its behalf.

use super::Lifecycle;
use crate::core::group::life::Life;
use crate::core::host::Host;
use crate::core::ids::Slot;
use crate::event::Event;
use raftyard_raft::{
    Body, DiskLoss, GroupId, Instant, LogIndex, LogPosition, Member, Message, NodeId, ReplicaId, Role, Term,
};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// Maximum number of failed replicas that query their membership per heartbeat.
const QUESTIONS_MAX: usize = 256;

/// The groups whose replica on this core has failed.
#[derive(Debug, Default)]
pub(super) struct FailedReplicas {
    /// When each replica stopped sending messages.
    since: FxHashMap<GroupId, Instant>,
    /// When each of these groups is checked next, in ascending order.
    due: VecDeque<(Instant, GroupId)>,
}

impl FailedReplicas {
    pub(super) fn since(&self, group: GroupId) -> Option<Instant> {
        self.since.get(&group).copied()
    }
}

impl Lifecycle {
    /// Notes that a replica has just failed.
    pub(in crate::core) fn watch_failed(&mut self, host: &Host, slot: Slot) {
        let (group, now) = (host.groups[slot].raft.group(), host.cx.now);
        if self.failed.since.insert(group, now).is_none() {
            self.failed.due.push_back((now.after(host.cx.settings.election_timeout_max), group));
        }
    }

    /// Asks the voters of failed replicas whether these replicas are still members, once per election timeout.
    pub(in crate::core) fn ask_for_failed(&mut self, host: &mut Host, now: Instant) {
        for _ in 0..QUESTIONS_MAX {
            let Some((_, group)) = self.failed.due.pop_front_if(|(due, _)| *due <= now) else { return };
            let slot = host.groups.index.get(&group).copied();
            match slot.filter(|&slot| matches!(host.groups[slot].life, Life::Failed(_))) {
                Some(slot) => {
                    host.ask_for_membership(slot);
                    self.failed.due.push_back((now.after(host.cx.settings.election_timeout_max), group));
                }
                None => drop(self.failed.since.remove(&group)),
            }
        }
    }
}

impl Host {
    /// Sends a pre-vote for an empty log. It changes no state, and every released version responds with `NotMember` if the sender
    /// was removed.
    fn ask_for_membership(&mut self, slot: Slot) {
        let raft = &self.groups[slot].raft;
        if raft.is_removed() || raft.limit() == DiskLoss::Amnesia || raft.term() == Term::MAX {
            return;
        }
        let (term, members) = (raft.term().next(), raft.configuration());
        let others = members.members().iter().filter(|member| member.replica != raft.replica());
        for voter in others.filter(|member| members.is_voter(member.replica)).copied().collect::<Vec<_>>() {
            self.send_for(slot, voter, term, Body::PreVote { last: LogPosition::default(), priority: 0 });
        }
    }

    /// Handles a removal notice for a running replica, before the protocol does.
    #[cold]
    pub(in crate::core) fn note_removal(&mut self, slot: Slot, message: &Message<'_>, index: LogIndex) {
        let held = &mut self.groups[slot];
        if held.raft.limit() == DiskLoss::Amnesia && (message.to == ReplicaId(0) || message.to == held.raft.replica()) {
            // The protocol ignores all messages for a lost replica.
            return self.take_removal_of_failed(slot, index);
        }
        held.removed_by_leader |= message.to == held.raft.replica() && held.raft.is_led_by(message.from);
    }

    /// Notifies a node that has lost its replica that it is not a member of the group. The lost replica's id is not known here.
    pub(super) fn notify_lost_replica(&mut self, slot: Slot, node: NodeId) {
        let raft = &self.groups[slot].raft;
        if self.links.supports(node, 7) {
            let (term, index) = (raft.term(), raft.configuration_index());
            self.send_for(slot, Member { replica: ReplicaId(0), node }, term, Body::NotMember { index });
        }
    }

    /// Handles a notice to a failed or lost replica that the configuration at `index` does not contain it.
    pub(in crate::core) fn take_removal_of_failed(&mut self, slot: Slot, index: LogIndex) {
        self.groups[slot].raft.handle_removal(index);
        self.report_former_member(slot);
    }

    /// Notifies the replicas that the committed configuration at `index` has removed, if this replica leads.
    pub(in crate::core) fn notify_former_members(&mut self, slot: Slot, index: LogIndex) {
        let raft = &self.groups[slot].raft;
        let Some(before) = raft.base_at(index.previous()).filter(|_| raft.role() == Role::Leader) else { return };
        for member in before.configuration.members() {
            self.notify_if_removed(slot, *member);
        }
    }

    /// Notifies a replica if its removal from the group is committed. Returns whether the removal is committed.
    pub(in crate::core) fn notify_if_removed(&mut self, slot: Slot, peer: Member) -> bool {
        let raft = &self.groups[slot].raft;
        let (members, index) = raft.committed_configuration();
        let is_removed = members.member_index(peer.replica).is_none() && peer.replica <= members.highest_replica();
        if is_removed && peer.replica != raft.replica() {
            self.send_for(slot, peer, raft.term(), Body::NotMember { index });
        }
        is_removed
    }

    /// Whether a removed replica is trying to become this replica's leader, in which case the message must be dropped.
    ///
    /// After a forced membership, the replicas that were left out may still form a majority of the old configuration.
    /// Their log is another history with the same identity. Dropping messages is always safe, and once a removal is
    /// committed the remaining members can elect a leader among themselves. The current leader may finish its own removal.
    #[inline]
    pub(in crate::core) fn is_from_former_member(&mut self, slot: Slot, node: NodeId, message: &Message<'_>) -> bool {
        let would_lead = matches!(
            message.body,
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot { .. } | Body::Vote { .. }
        );
        would_lead
            && !self.groups[slot].raft.is_led_by(message.from)
            && self.notify_if_removed(slot, Member { replica: message.from, node })
    }

    /// Sends a message on behalf of a replica. The message must not depend on anything being durable.
    pub(in crate::core) fn send_for(&mut self, slot: Slot, to: Member, term: Term, body: Body<'_>) {
        let held = &self.groups[slot];
        let message = Message { group: held.raft.group(), from: held.raft.replica(), to: to.replica, term, body };
        self.links.send(to.node, held.identity, &message);
    }

    /// Reports, once, that a replica has learned of its removal.
    #[inline]
    pub(in crate::core) fn report_former_member(&mut self, slot: Slot) {
        if self.groups[slot].is_former_member() {
            self.report_removal(slot);
        }
    }

    #[cold]
    fn report_removal(&mut self, slot: Slot) {
        let held = &mut self.groups[slot];
        if !std::mem::replace(&mut held.removal_reported, true) {
            let (group, replica) = (held.raft.group(), held.raft.replica());
            self.cx.report(Event::ReplicaRemoved { group, replica });
        }
    }
}
