//! Tracks which core of another node hosts a group, and finds the connection to that core.
//! The group id determines the core, unless the group was moved.

use super::{DialState, Links, Traffic};
use crate::core::ids::CoreId;
use crate::core::placement::CoreLayout;
use raftyard_raft::{GroupId, Instant, NodeId};

/// The number of nodes whose routes are cached. Nodes that share a row replace each other.
const ROUTE_ROWS: usize = 256;

/// The cached routes: for each row a node, its layout, and the connection to each of that node's cores.
pub(super) type Routes = Box<[(NodeId, CoreLayout, Vec<Option<usize>>); ROUTE_ROWS]>;

impl Links {
    /// The core of another node that hosts a group, as far as this core knows.
    #[inline]
    pub(in crate::core) fn core_hosting(&self, node: NodeId, group: GroupId) -> Option<CoreId> {
        let layout = match &self.routes[route_row(node)] {
            (known, layout, by_core) if *known == node && !by_core.is_empty() => *layout,
            _ => self.layout_of(node)?,
        };
        Some(self.core_among(node, group, layout))
    }

    #[inline]
    fn core_among(&self, node: NodeId, group: GroupId, layout: CoreLayout) -> CoreId {
        let moved = if self.moved.is_empty() { None } else { self.moved.get(&(node, group)).copied() };
        moved.unwrap_or_else(|| layout.core_of(group))
    }

    /// The core of another node that hosts a group, if messages can be sent to it now. Otherwise that core is dialled.
    pub(in crate::core) fn connected_core(&mut self, node: NodeId, group: GroupId) -> Option<CoreId> {
        let index = self.route(node, group, Traffic::Messages)?;
        matches!(self.out[index].state, DialState::Up { .. }).then_some(self.out[index].core)
    }

    /// The connection for a group's messages to a node.
    #[inline(always)]
    pub(super) fn message_route(&mut self, node: NodeId, group: GroupId) -> Option<usize> {
        let (known, _, by_core) = &self.routes[route_row(node)];
        let cached = match **by_core {
            _ if *known != node => None,
            [only] => only,
            _ => self.cached_route(node, group),
        };
        cached.or_else(|| self.cache_route(node, group))
    }

    fn cached_route(&self, node: NodeId, group: GroupId) -> Option<usize> {
        let (_, layout, by_core) = &self.routes[route_row(node)];
        *by_core.get(usize::from(self.core_among(node, group, *layout).0))?
    }

    /// The connection for messages to a core, if it is cached.
    #[inline]
    pub(super) fn cached_link(&self, node: NodeId, core: CoreId) -> Option<usize> {
        let (known, _, by_core) = &self.routes[route_row(node)];
        *by_core.get(usize::from(core.0)).filter(|_| *known == node)?
    }

    /// Forgets the cached routes to a node.
    pub(super) fn forget_routes(&mut self, node: NodeId) {
        self.routes[route_row(node)] = Default::default();
    }

    #[cold]
    fn cache_route(&mut self, node: NodeId, group: GroupId) -> Option<usize> {
        let index = self.route(node, group, Traffic::Messages)?;
        let layout = self.layout_of(node)?;
        let cores = layout.cores();

        let (known, cached_layout, by_core) = &mut self.routes[route_row(node)];
        *cached_layout = layout;
        if std::mem::replace(known, node) != node || by_core.len() != usize::from(cores) {
            // The list keeps its memory, because two nodes that share a row replace each other frequently.
            by_core.clear();
            by_core.resize(cores.into(), None);
        }
        if let Some(cached) = by_core.get_mut(usize::from(self.out[index].core.0)) {
            *cached = Some(index);
        }
        Some(index)
    }

    pub(super) fn route(&mut self, node: NodeId, group: GroupId, traffic: Traffic) -> Option<usize> {
        let Some(core) = self.core_hosting(node, group) else {
            if node != self.hello.node && !self.peers.contains_key(&node) {
                self.unresolved.add(node);
            }
            return None;
        };
        Some(self.link_to(node, core, traffic))
    }

    pub(super) fn link_to(&mut self, node: NodeId, core: CoreId, traffic: Traffic) -> usize {
        match self.out_by_place.get(&(node, core, traffic)) {
            Some(&index) => index,
            None => {
                // The new connection is dialled at the next deadline, which is due at once.
                self.deadline = Instant(0);
                self.out_link(node, core, traffic)
            }
        }
    }

    /// Notes which core of another node hosts a group.
    pub(in crate::core) fn learn_core_of(&mut self, node: NodeId, group: GroupId, core: CoreId) {
        let Some(layout) = self.layout_of(node) else { return };
        if layout.core_of(group) == core {
            if !self.moved.is_empty() {
                self.moved.remove(&(node, group));
            }
        } else if core.0 < layout.cores() {
            self.moved.insert((node, group), core);
        }
    }

    #[cfg(test)]
    pub(in crate::core) fn set_cores(&mut self, node: NodeId, cores: u16) {
        self.set_layout_of(node, CoreLayout::new(cores, None));
    }

    /// Notes the layout from a node's `Welcome` frame. If it has changed, the node's groups are on other cores now.
    pub(in crate::core) fn set_layout_of(&mut self, node: NodeId, layout: CoreLayout) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.has_welcomed = true;
        if peer.layout.replace(layout) != Some(layout) {
            self.moved.retain(|(of, _), _| *of != node);
            self.forget_routes(node);

            let dialled = self.out.iter().filter(|out| out.node == node);
            self.disconnected.extend(dialled.map(|out| (node, out.core)));
        }
    }
}

#[inline]
const fn route_row(node: NodeId) -> usize {
    // With Fibonacci hashing, more than a hundred consecutive ids get distinct rows.
    (node.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - ROUTE_ROWS.ilog2())) as usize
}
