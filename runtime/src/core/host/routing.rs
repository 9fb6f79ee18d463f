//! Updates the routes to other cores. A coalescing agreement is tied to one core, so the heartbeats must learn of a changed route
//! first.

use super::Host;
use crate::core::ids::CoreId;
use crate::core::placement::CoreLayout;
use crate::core::transport::accepted::RemoteCore;
use crate::wire::Redirect;
use raftyard_raft::{GroupId, NodeId};

impl Host {
    /// Notes that the core which sent a group's message hosts that group.
    pub(in crate::core) fn note_hosting_core(&mut self, remote: RemoteCore, group: GroupId) {
        if remote.cores > 1 {
            self.learn_core_of(remote.from.node, group, remote.core);
        }
    }

    /// Notes which core of another node hosts a group. If this core assumed a different core, it drops its agreement with that
    /// core and sends it a revocation. The revocation is needed because the new information may be stale. The old core may then still
    /// host the group, and its replica would keep relying on heartbeats that no longer cover it.
    fn learn_core_of(&mut self, node: NodeId, group: GroupId, core: CoreId) {
        if self.links.core_hosting(node, group) == Some(core) {
            return;
        }
        if let Some(&row) = self.replicas.index.get(&group) {
            self.liveness().leave_core(row, node);
        }
        self.links.learn_core_of(node, group, core);
    }

    /// Notes the layout of a node. If the node restarted with another layout, its groups are on other cores, and the
    /// agreements with the old cores are void. The pairings end first, while the old mapping of groups to cores is still known.
    /// Returns whether the layout is new.
    pub(in crate::core) fn learn_layout(&mut self, node: NodeId, layout: CoreLayout) -> bool {
        let known = self.links.layout_of(node);
        if known.is_some_and(|known| known != layout) {
            self.liveness().end_pairings_with(node);
        }
        self.links.set_layout_of(node, layout);

        let is_new = known != Some(layout);
        if is_new && self.cx.is_multiplexer() && self.cx.layout.is_misaligned_with(layout) {
            tracing::warn!(
                %node, here = self.cx.layout.slices(), there = layout.slices(),
                "a peer places its groups for another number of cores, so each core needs connections to many of the \
                 peer's cores; give both nodes the same `cores` or the same `placement_cores`"
            );
        }
        is_new
    }

    /// Handles a redirect: a message reached a core that doesn't host its group. The leader tries the other core at
    /// once, but only once per interval: after a replica was removed, two cores may each redirect to the other.
    pub(in crate::core) fn handle_redirect(&mut self, node: NodeId, redirect: Redirect, asks: bool) {
        let Redirect { group, core } = redirect;
        let row = self.replicas.index.get(&group).copied();
        if self.links.layout_of(node).is_none() {
            return;
        }
        // A node that has lost its replica needs the group's leader to replace it.
        if row.is_some() || asks {
            self.learn_core_of(node, group, core);
        }
        let Some(row) = row else { return };
        if !self.links.may_follow_up(node, group) {
            return;
        }
        self.replicas.update(&mut self.cx, &self.links, row, |hosted, _| {
            for replica in hosted.replicas_on(node) {
                hosted.raft.handle_unreachable(replica);
                hosted.raft_mut().handle_reachable(replica);
            }
        });
    }
}
