//! Tracks which core of another node hosts a group. The group id determines the core, unless the group was moved. In that case a
//! message to the wrong core triggers a redirect, and any message from the group reveals its location.
//!
//! This knowledge may be out of date. It only decides where messages and coalescing requests are sent; the core that
//! receives them knows whether it hosts the group.

use super::accepted::Speaker;
use crate::core::host::Host;
use crate::core::ids::CoreId;
use crate::core::placement::core_of;
use crate::wire::{FrameKind, Redirect};
use raftyard_raft::planted::{Bug, planted};
use raftyard_raft::{GroupId, NodeId};

/// Maximum number of redirects per interval that are retried immediately. Other replicas are reached by their leaders' next
/// heartbeats.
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

    /// Notes that the core which sent a group's message hosts that group.
    pub(in crate::core) fn learn_from(&mut self, speaker: Speaker, group: GroupId) {
        if speaker.cores > 1 {
            self.learn_core_of(speaker.from.node, speaker.cores, group, speaker.core);
        }
    }

    /// Notes which core of another node hosts a group. If this core assumed a different core, it drops its agreement with that
    /// core and sends it a release. The release is needed because the new information may be stale. The old core may then still
    /// host the group, and its replica would keep relying on heartbeats that no longer cover it.
    fn learn_core_of(&mut self, node: NodeId, cores: u16, group: GroupId, core: CoreId) {
        if self.links.core_hosting(node, group) == Some(core) {
            return;
        }
        if let Some(&slot) = self.groups.index.get(&group) {
            self.leave_core(slot, node);
        }
        self.links.learn_core_of(node, cores, group, core);
    }

    /// Notes how many cores a node has. If the node restarted with a different number, its groups are on other cores, and the
    /// agreements with the old cores are void. The sessions end first, while the old mapping of groups to cores is still known.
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

    /// A group whose id maps to the second core of a two-core node.
    fn on_second_core() -> GroupId {
        (1..).map(GroupId).find(|group| core_of(*group, 2) == CoreId(1)).expect("half of them")
    }

    #[test]
    fn message_to_the_wrong_core_is_redirected() {
        let mut host = TestHost::with(|config| config.cores = 2);
        host.connect(2);
        let group = on_second_core();
        let from = Sender { node: NodeId(2), keeps_promises: true };
        host.redirect(Speaker { from, core: CoreId(0), cores: 1 }, group);
        let sent = host.sent();
        assert_eq!(sent.len(), 1);
        assert_eq!((sent[0].to, sent[0].kind), (NodeId(2), FrameKind::Redirect));
        let told = Redirect::read(&sent[0].body).expect("the frame is well-formed");
        assert_eq!((told.group, told.core), (group, CoreId(1)));
    }

    #[test]
    fn redirect_loop_is_followed_only_once_per_heartbeat() {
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
