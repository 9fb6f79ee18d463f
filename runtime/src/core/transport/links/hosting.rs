//! Tracks which core of another node hosts a group. The group id determines the core, unless the group was moved.

use crate::core::placement::core_of;
use crate::core::port::CoreId;
use crate::core::transport::links::Links;
use raftyard_raft::{GroupId, NodeId};

impl Links {
    /// The core of another node that hosts a group, as far as this core knows.
    pub(in crate::core) fn core_hosting(&self, node: NodeId, group: GroupId) -> Option<CoreId> {
        let cores = self.peers.get(&node)?.cores?;
        let moved = if self.moved.is_empty() { None } else { self.moved.get(&(node, group)).copied() };
        Some(moved.unwrap_or_else(|| core_of(group, cores)))
    }

    /// Notes which core of another node hosts a group.
    pub(in crate::core) fn learn_core_of(&mut self, node: NodeId, cores: u16, group: GroupId, core: CoreId) {
        if core_of(group, cores) == core {
            if !self.moved.is_empty() {
                self.moved.remove(&(node, group));
            }
        } else if core.0 < cores {
            self.moved.insert((node, group), core);
        }
    }

    /// Notes the number of cores from a node's `Welcome` frame. If the number has changed, the node's groups are on other cores
    /// now.
    pub(in crate::core) fn set_cores(&mut self, node: NodeId, cores: u16) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.has_welcomed = true;
        if peer.cores.replace(cores) != Some(cores) {
            self.moved.retain(|(of, _), _| *of != node);
        }
    }
}
