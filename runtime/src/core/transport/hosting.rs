//! Tracks which core of another node hosts a group, and finds the connection to that core.
//! The group id determines the core, unless the group was moved.

use super::{DialState, Links, Traffic};
use crate::core::ids::CoreId;
use crate::core::placement::core_of;
use raftyard_raft::{GroupId, Instant, NodeId};

/// The number of nodes whose routes are cached. Nodes that share a row replace each other.
const ROUTE_ROWS: usize = 256;

/// The cached routes: for each row a node, and the connection to each of that node's cores.
pub(super) type Routes = Box<[(NodeId, Vec<Option<usize>>); ROUTE_ROWS]>;

impl Links {
    /// The core of another node that hosts a group, as far as this core knows.
    #[inline]
    pub(in crate::core) fn core_hosting(&self, node: NodeId, group: GroupId) -> Option<CoreId> {
        let cores = match &self.routes[route_row(node)] {
            (known, by_core) if *known == node && !by_core.is_empty() => by_core.len() as u16,
            _ => self.peers.get(&node)?.cores?,
        };
        Some(self.core_among(node, group, cores))
    }

    #[inline]
    fn core_among(&self, node: NodeId, group: GroupId, cores: u16) -> CoreId {
        let moved = if self.moved.is_empty() { None } else { self.moved.get(&(node, group)).copied() };
        moved.unwrap_or_else(|| core_of(group, cores))
    }

    /// The core of another node that hosts a group, if messages can be sent to it now. Otherwise that core is dialled.
    pub(in crate::core) fn connected_core(&mut self, node: NodeId, group: GroupId) -> Option<CoreId> {
        let index = self.route(node, group, Traffic::Messages)?;
        matches!(self.out[index].state, DialState::Up { .. }).then_some(self.out[index].core)
    }

    /// The connection for a group's messages to a node.
    #[inline(always)]
    pub(super) fn message_route(&mut self, node: NodeId, group: GroupId) -> Option<usize> {
        let (known, by_core) = &self.routes[route_row(node)];
        let cached = match **by_core {
            _ if *known != node => None,
            [only] => only,
            _ => self.cached_route(node, group, by_core),
        };
        cached.or_else(|| self.cache_route(node, group))
    }

    fn cached_route(&self, node: NodeId, group: GroupId, by_core: &[Option<usize>]) -> Option<usize> {
        let cores = u16::try_from(by_core.len()).ok().filter(|cores| *cores > 0)?;
        *by_core.get(usize::from(self.core_among(node, group, cores).0))?
    }

    /// The connection for messages to a core, if it is cached.
    #[inline]
    pub(super) fn cached_link(&self, node: NodeId, core: CoreId) -> Option<usize> {
        let (known, by_core) = &self.routes[route_row(node)];
        *by_core.get(usize::from(core.0)).filter(|_| *known == node)?
    }

    /// Forgets the cached routes to a node.
    pub(super) fn forget_routes(&mut self, node: NodeId) {
        self.routes[route_row(node)] = Default::default();
    }

    #[cold]
    fn cache_route(&mut self, node: NodeId, group: GroupId) -> Option<usize> {
        let index = self.route(node, group, Traffic::Messages)?;
        let cores = self.peers.get(&node)?.cores?;
        let (known, by_core) = &mut self.routes[route_row(node)];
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
