//! Tracks which core of another node hosts a group. The group id determines the core, unless the group was moved. In that case a
//! message to the wrong core triggers a redirect, and any message from the group reveals its location.
//!
//! This knowledge may be out of date. It only decides where messages and coalescing requests are sent; the core that
//! receives them knows whether it hosts the group.

use super::Links;
use super::accepted::RemoteCore;
use crate::core::context::Context;
use crate::core::ids::CoreId;
use crate::core::placement::CoreLayout;
use crate::wire::{FrameKind, Redirect};
use raftyard_raft::{GroupId, NodeId};
use raftyard_storage::wal::Wal;

/// Maximum number of redirects per interval that are retried immediately. Other replicas are reached by their leaders' next
/// heartbeats.
const FOLLOWED_UP_MAX: usize = 1 << 14;

impl Links {
    /// Redirects a core that sent a message for a group which this core doesn't host.
    pub(in crate::core) fn redirect(&mut self, cx: &Context, wal: &Wal, remote: RemoteCore, group: GroupId) {
        let home = cx.layout.core_of(group);
        let moved = wal.moved_to(group).map(|wal| CoreId(wal.0));
        let Some(core) = moved.or((home != cx.config.core).then_some(home)) else { return };
        let body = Redirect { group, core }.encode();
        self.send_to_core(remote.from.node, remote.core, FrameKind::Redirect, &[], &body);
    }

    /// How a node assigns groups to its cores, if that is known.
    pub(in crate::core) fn layout_of(&self, node: NodeId) -> Option<CoreLayout> {
        self.peers.get(&node)?.layout
    }

    /// Whether a redirect may be followed immediately. That is allowed once per replica and heartbeat interval.
    pub(in crate::core) fn may_follow_up(&mut self, node: NodeId, group: GroupId) -> bool {
        self.followed_up.len() < FOLLOWED_UP_MAX && self.followed_up.insert((node, group))
    }

    /// Called at the start of each heartbeat interval.
    pub(in crate::core) fn reset_follow_ups(&mut self) {
        self.followed_up.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::placement::core_of;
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
        host.parts.links.redirect(
            &host.parts.cx,
            &host.parts.log.wal,
            RemoteCore { from, core: CoreId(0), cores: 1 },
            group,
        );
        let sent = host.sent();
        assert_eq!(sent.len(), 1);
        assert_eq!((sent[0].to, sent[0].kind), (NodeId(2), FrameKind::Redirect));
        let told = Redirect::read(&sent[0].body).expect("the frame is well-formed");
        assert_eq!((told.group, told.core), (group, CoreId(1)));
    }

    #[test]
    fn redirect_loop_is_followed_only_once_per_heartbeat() {
        let mut host = TestHost::new();
        let row = host.lead_group(1, &[1, 2], &[]);
        host.links.set_cores(NodeId(2), 2);
        host.replicas.dirty.clear();
        let mut polled = |core| {
            host.replicas[row].leave_poll_list();
            host.handle_redirect(NodeId(2), Redirect { group: GroupId(1), core: CoreId(core) }, false);
            assert_eq!(host.links.core_hosting(NodeId(2), GroupId(1)), Some(CoreId(core)));
            host.replicas[row].is_dirty()
        };
        assert!(polled(0) || polled(1));
        assert!(!polled(0) && !polled(1));
    }
}
