//! Updates the routes to other cores. A coalescing agreement is tied to one core, so the heartbeats must learn of a changed route
//! first.

use super::Host;
use crate::core::ids::CoreId;
use crate::core::transport::accepted::RemoteCore;
use crate::wire::Redirect;
use raftyard_raft::{GroupId, NodeId};

impl Host {
    /// Notes that the core which sent a group's message hosts that group.
    pub(in crate::core) fn note_hosting_core(&mut self, remote: RemoteCore, group: GroupId) {
        if remote.cores > 1 {
            self.learn_core_of(remote.from.node, remote.cores, group, remote.core);
        }
    }

    /// Notes which core of another node hosts a group. If this core assumed a different core, it drops its agreement with that
    /// core and sends it a revocation. The revocation is needed because the new information may be stale. The old core may then still
    /// host the group, and its replica would keep relying on heartbeats that no longer cover it.
    fn learn_core_of(&mut self, node: NodeId, cores: u16, group: GroupId, core: CoreId) {
        if self.links.core_hosting(node, group) == Some(core) {
            return;
        }
        if let Some(&row) = self.replicas.index.get(&group) {
            self.liveness().leave_core(row, node);
        }
        self.links.learn_core_of(node, cores, group, core);
    }

    /// Notes how many cores a node has. If the node restarted with a different number, its groups are on other cores, and the
    /// agreements with the old cores are void. The pairings end first, while the old mapping of groups to cores is still known.
    pub(in crate::core) fn learn_cores(&mut self, node: NodeId, cores: u16) {
        let known = self.links.cores_of(node);
        if known.is_some_and(|known| known != cores) {
            self.liveness().end_pairings_with(node);
        }
        self.links.set_cores(node, cores);
    }

    /// Handles a redirect: a message reached a core that doesn't host its group. The leader tries the other core at
    /// once, but only once per interval: after a replica was removed, two cores may each redirect to the other.
    pub(in crate::core) fn handle_redirect(&mut self, node: NodeId, redirect: Redirect, asks: bool) {
        let Redirect { group, core } = redirect;
        let row = self.replicas.index.get(&group).copied();
        let Some(cores) = self.links.cores_of(node) else { return };
        // A node that has lost its replica needs the group's leader to replace it.
        if row.is_some() || asks {
            self.learn_core_of(node, cores, group, core);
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
