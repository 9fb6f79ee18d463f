//! Which core of another node hosts a group. The group's id determines that, unless the group was moved. Then a message
//! to the wrong core is answered with a redirect, and any message from the group shows where it is.
//!
//! This knowledge may be out of date. It only decides where messages and coalescing requests are sent; the core that
//! receives them knows whether it hosts the group.

use crate::core::host::Host;
use crate::core::placement::core_of;
use crate::core::port::CoreId;
use crate::core::transport::links::Speaker;
use crate::wire::{FrameKind, Redirect};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, NodeId};

/// Redirects that are followed at once in one interval. Further replicas are found with their leaders' next heartbeats.
const FOLLOWED_UP_MAX: usize = 1 << 14;

impl Host {
    /// Redirects a core that sent a message for a group which this core doesn't host.
    pub(in crate::core) fn redirect(&mut self, speaker: Speaker, group: GroupId) {
        let home = core_of(group, self.cx.config.cores);
        let moved = self.log.wal.moved_to(group).map(|wal| CoreId(wal.0));
        let Some(core) = moved.or((home != self.cx.config.core).then_some(home)) else { return };
        let body = Redirect { group, core }.encode();
        self.links.send_to_core(speaker.from.node, speaker.core, FrameKind::Redirect, &[], &body);
    }

    /// A replica sent a message from that core, so the core hosts it.
    pub(in crate::core) fn learn_from(&mut self, speaker: Speaker, group: GroupId) {
        if speaker.cores > 1 {
            self.learn_core_of(speaker.from.node, speaker.cores, group, speaker.core);
        }
    }

    /// Notes which core of another node hosts a group. If another core was believed to host it, what was agreed with
    /// that one is dropped, and it gets a release: if this news is out of date, it still hosts the group, and its
    /// replica would go on relying on heartbeats that no longer stand for it.
    fn learn_core_of(&mut self, node: NodeId, cores: u16, group: GroupId, core: CoreId) {
        if self.links.core_hosting(node, group) == Some(core) {
            return;
        }
        if let Some(&slot) = self.groups.index.get(&group) {
            self.leave_core(slot, node);
        }
        self.links.learn_core_of(node, cores, group, core);
    }

    /// Notes how many cores a node has. If it was restarted with another number, its groups are on other cores, and
    /// what was agreed with the old ones is void. The sessions end first, while it is still known which groups each
    /// core had.
    pub(in crate::core) fn learn_cores(&mut self, node: NodeId, cores: u16) {
        let known = self.links.peers.get(&node).and_then(|peer| peer.cores);
        if known.is_some_and(|known| known != cores) && !planted(Bug::AgreedWithOtherCores) {
            self.end_sessions_with(node);
        }
        self.links.set_cores(node, cores);
    }

    /// Handles a redirect: a message reached a core that doesn't host its group. The leader tries the other core at
    /// once, but only once per interval: after a replica was removed, two cores may each redirect to the other.
    pub(in crate::core) fn handle_redirect(&mut self, node: NodeId, redirect: Redirect, asks: bool) {
        let Redirect { group, core } = redirect;
        let slot = self.groups.index.get(&group).copied();
        let Some(cores) = self.links.peers.get(&node).and_then(|peer| peer.cores) else { return };
        // A node that has lost its replica needs the group's leader to replace it.
        if slot.is_some() || asks {
            self.learn_core_of(node, cores, group, core);
        }
        let Some(slot) = slot else { return };
        let followed_up = &mut self.heartbeats.followed_up;
        let tries = followed_up.len() < FOLLOWED_UP_MAX && followed_up.insert((node, group));
        if !tries && !planted(Bug::ToAndFro) {
            return;
        }
        self.update(slot, |held, _| {
            for replica in held.replicas_on(node) {
                held.raft.handle_unreachable(replica);
                held.raft.handle_reachable(replica);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::testing::TestHost;
    use raftyard_raft::Sender;

    /// A group whose id says that it is on the second core of a node that has two.
    fn on_second_core() -> GroupId {
        (1..).map(GroupId).find(|group| core_of(*group, 2) == CoreId(1)).expect("half of them")
    }

    #[test]
    fn whoever_asks_the_wrong_core_is_told_the_right_one() {
        let mut host = TestHost::with(|config| config.cores = 2);
        host.connect(2);
        let group = on_second_core();
        let from = Sender { node: NodeId(2), keeps_promises: true };
        host.redirect(Speaker { from, core: CoreId(0), cores: 1 }, group);
        let sent = host.sent();
        assert_eq!(sent.len(), 1);
        assert_eq!((sent[0].to, sent[0].kind), (NodeId(2), FrameKind::Redirect));
        let told = Redirect::read(&sent[0].body).expect("it can be read");
        assert_eq!((told.group, told.core), (group, CoreId(1)));
    }

    #[test]
    fn a_replica_that_two_cores_believe_to_be_on_the_other_is_followed_once_a_heartbeat() {
        let mut host = TestHost::new();
        let slot = host.lead_group(1, &[1, 2], &[]);
        host.links.set_cores(NodeId(2), 2);
        host.groups.dirty.clear();
        let mut polled = |core| {
            host.groups[slot].dirty = false;
            host.handle_redirect(NodeId(2), Redirect { group: GroupId(1), core: CoreId(core) }, false);
            assert_eq!(host.links.core_hosting(NodeId(2), GroupId(1)), Some(CoreId(core)));
            host.groups[slot].dirty
        };
        assert!(polled(0) || polled(1));
        assert!(!polled(0) && !polled(1));
    }
}
