//! The other nodes that this core knows: when a node becomes a peer, and when it is forgotten.

use super::Links;
use super::confirmation::Process;
use crate::core::context::{Context, Phase};
use crate::core::group::ReplicaTable;
use crate::core::group::state::ReplicaState;
use crate::core::ids::CoreId;
use crate::core::placement::CoreLayout;
use crate::core::port::Output;
use crate::request::Request;
use raftyard_raft::NodeId;
use raftyard_storage::incarnations::{Incarnation, LogMark};
use raftyard_storage::wal::{BatchSeq, StoreId};

/// The number of election timeouts between two sweeps for nodes to forget.
const SWEEP_TIMEOUTS: u32 = 5;
/// The first wire version in which all cores of a node share its port.
const ONE_PORT_VERSION: u8 = 12;

/// This core's knowledge of another node.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core) struct Peer {
    /// Its cores, from its welcome.
    pub(in crate::core) layout: Option<CoreLayout>,
    /// The random name of the process that last connected.
    pub(in crate::core) boot: u64,
    /// The process that has last sent a welcome from its address.
    pub(super) reached: Option<Process>,
    /// The process that has last claimed to be this peer while another process responded at its address.
    pub(super) duplicate: Option<Process>,
    /// Its data directory, and the batch of this core's log that records it.
    pub(in crate::core) store: Option<(StoreId, BatchSeq)>,
    /// Its last known incarnation, and the batch that records that.
    pub(in crate::core) start: Option<(Incarnation, BatchSeq)>,
    /// The progress of its first core's log, according to its heartbeats. This is not persisted.
    pub(in crate::core) mark: LogMark,
    /// Whether the peer has accepted this process. If so, it knows no other data directory or later incarnation of this node.
    pub(super) has_welcomed: bool,
    /// Whether the peer runs the previous release, whose cores listen and dial on separate ports.
    pub(super) has_core_ports: bool,
}

impl Links {
    /// Notes the wire version of the process that runs at a peer's address.
    pub(in crate::core) fn note_version(&mut self, node: NodeId, version: u8) {
        self.peers.entry(node).and_modify(|peer| peer.has_core_ports = version < ONE_PORT_VERSION);
    }

    pub(in crate::core) fn has_core_ports(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.has_core_ports)
    }

    pub(in crate::core) fn has_peer_with_core_ports(&self) -> bool {
        self.peers.values().any(|peer| peer.has_core_ports)
    }

    /// Whether a node is a peer, or could be added as one.
    pub(in crate::core) fn can_reach(&self, cx: &Context, node: NodeId) -> bool {
        let can_add = cx.phase == Phase::Running && node != cx.config.node && !self.retired.contains(node);
        self.peers.contains_key(&node) || can_add && (cx.config.peers.contains(&node) || cx.config.directory.has(node))
    }

    /// Adds the nodes that groups have tried to reach as peers of all cores, if the nodes can be resolved.
    pub(in crate::core) fn resolve_pending_peers(&mut self, cx: &mut Context) {
        for node in self.unresolved.take() {
            if self.add_peer_if_known(cx, node) {
                announce_peer(cx, node);
            } else if !self.peers.contains_key(&node) {
                self.unresolved.keep(node);
            }
        }
    }

    /// Forgets the nodes that were absent in this sweep and the previous sweep, and that are not members of any group on this
    /// core. Each core decides independently. The first core adds a node again when another core has a heartbeat for
    /// that node.
    ///
    /// A configured peer is kept until it has accepted this process once. Only a peer's rejection shows a node that it runs on an
    /// empty data directory or an older copy, and the groups that contain that peer may be exactly the groups that were lost.
    pub(in crate::core) fn forget_unused_peers(&mut self, cx: &mut Context, replicas: &ReplicaTable) {
        let now = cx.now;
        if now.since(self.swept.0) < cx.settings.election_timeout_max * SWEEP_TIMEOUTS {
            return;
        }
        let absent = self.absent();
        let mut unused = &absent & &self.swept.1;
        self.swept = (now, absent);
        let has_welcomed = |node: &NodeId| self.peers.get(node).is_some_and(|peer| peer.has_welcomed);
        unused.retain(|node| !cx.config.peers.contains(node) || has_welcomed(node));
        for replica in replicas.iter().filter(|replica| !matches!(replica.state(), ReplicaState::Vacant)) {
            if unused.is_empty() {
                return;
            }
            for member in
                replica.raft.configuration().members().iter().chain(replica.raft.committed_configuration().0.members())
            {
                unused.remove(&member.node);
            }
        }
        for node in unused {
            cx.counters.nodes_forgotten += 1;
            self.forget(node, &mut cx.outputs);
        }
    }
}

/// Asks the other cores of this node to add a peer. The first core needs it too, because it carries all cores' heartbeats.
pub(in crate::core) fn announce_peer(cx: &mut Context, node: NodeId) {
    for core in (0..cx.config.cores).map(CoreId).filter(|core| *core != cx.config.core) {
        cx.outputs.push_back(Output::ToCore { core, mail: Request::Named { node } });
    }
}

impl Links {
    /// Adds a node to the peers if it can be resolved. Returns false if it cannot be resolved or is already a peer.
    pub(in crate::core) fn add_peer_if_known(&mut self, cx: &mut Context, node: NodeId) -> bool {
        let adds = !self.peers.contains_key(&node) && self.can_reach(cx, node);
        if adds {
            self.add_peer(node, cx.now, &mut cx.outputs);
        }
        adds
    }
}

#[cfg(test)]
mod tests {
    use crate::core::config::{CoreConfig, Directory};
    use crate::core::ids::{CoreId, LinkId};
    use crate::core::port::Output;
    use crate::core::testing::TestHost;
    use crate::core::transport::Links;
    use crate::core::transport::handshake::PeerCheck;
    use crate::request::Request;
    use crate::wire::Refusal;
    use raftyard_raft::{GroupId, NodeId};
    use raftyard_storage::wal::StoreId;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    fn group_member_is_dialled_once_it_can_be_resolved() {
        let found = Arc::new(AtomicBool::new(false));
        let is_found = Arc::clone(&found);
        let has = move |node| node == NodeId(9) && is_found.load(Ordering::Relaxed);
        let mut host = TestHost::with(|config| {
            config.cores = 2;
            config.directory = Directory(Some(Arc::new(has)));
        });
        host.deliver();
        host.links.connect(NodeId(9), GroupId(1));
        host.parts.links.resolve_pending_peers(&mut host.parts.cx);
        assert!(host.deliver().is_empty() && !host.links.unresolved.has_new());
        found.store(true, Ordering::Relaxed);
        host.parts.links.resolve_pending_peers(&mut host.parts.cx);
        let told = host.deliver().into_iter().map(|output| match output {
            Output::Dial { node, .. } => (node, None),
            Output::ToCore { core, mail: Request::Named { node } } => (node, Some(core)),
            other => panic!("{other:?}"),
        });
        // One connection is for messages, the other for heartbeats.
        assert!(told.eq([(NodeId(9), None), (NodeId(9), None), (NodeId(9), Some(CoreId(1)))]));
    }

    #[test]
    fn first_core_dials_a_forgotten_node_for_which_another_core_has_heartbeats() {
        let mut host = TestHost::new();
        let parts = &mut host.parts;
        parts.links.forget(NodeId(2), &mut parts.cx.outputs);

        parts.links.send_heartbeats_to(NodeId(2), Default::default(), &[]);
        parts.links.resolve_pending_peers(&mut parts.cx);
        assert!(parts.links.knows(NodeId(2), CoreId(0)));
    }

    #[test]
    fn absent_node_that_is_in_no_group_is_no_longer_dialled() {
        let mut host = TestHost::with(|config| config.directory = Directory(Some(Arc::new(|_| true))));
        assert!([7, 8, 9].into_iter().all(|node| host.parts.links.add_peer_if_known(&mut host.parts.cx, NodeId(node))));
        host.parts.links.identify(
            &mut host.parts.cx,
            &mut host.parts.log,
            NodeId(9),
            StoreId(5),
            None,
            LinkId::accepted(1),
        );
        host.add_group(1, &[1, 8], &[]);
        host.connect(7);
        // Nodes 2 and 3 are configured peers. Node 2 accepted a handshake before it went down.
        host.links.set_cores(NodeId(2), 1);
        let mut dialled = Vec::new();
        for round in 0..6 {
            let now = host.pass(std::time::Duration::from_secs(10));
            host.parts.links.forget_unused_peers(&mut host.parts.cx, &host.parts.replicas);
            let mut outputs = std::collections::VecDeque::new();
            host.links.handle_deadline(now, &mut outputs);
            dialled.extend(outputs.into_iter().filter_map(|output| match output {
                Output::Dial { node, .. } if round > 1 => Some(node.0),
                _ => None,
            }));
        }
        assert!(dialled.contains(&8) && !dialled.contains(&9), "{dialled:?}");
        assert!(host.links.peers.keys().map(|node| node.0).eq([3, 7, 8]));
        assert!(host.parts.links.add_peer_if_known(&mut host.parts.cx, NodeId(9)));
        assert!(matches!(
            host.parts.links.identify(
                &mut host.parts.cx,
                &mut host.parts.log,
                NodeId(9),
                StoreId(6),
                None,
                LinkId::accepted(2)
            ),
            PeerCheck::Refused(Refusal::Store)
        ));
    }

    #[test]
    fn former_peer_is_still_checked_against_its_recorded_store_id() {
        let has = |node| node == NodeId(9);
        let config = CoreConfig { directory: Directory(Some(Arc::new(has))), ..CoreConfig::default() };
        let mut host = TestHost::new();
        host.links = Links::new(&config, &[(NodeId(9), StoreId(5))], Default::default());
        host.cx.config.directory = config.directory;
        assert!(
            host.parts.links.add_peer_if_known(&mut host.parts.cx, NodeId(9))
                && !host.parts.links.add_peer_if_known(&mut host.parts.cx, NodeId(8))
        );
        assert!(matches!(
            host.parts.links.identify(
                &mut host.parts.cx,
                &mut host.parts.log,
                NodeId(9),
                StoreId(6),
                None,
                LinkId::accepted(1)
            ),
            PeerCheck::Refused(Refusal::Store)
        ));
        assert!(matches!(
            host.parts.links.identify(
                &mut host.parts.cx,
                &mut host.parts.log,
                NodeId(9),
                StoreId(5),
                None,
                LinkId::accepted(2)
            ),
            PeerCheck::Known
        ));
    }
}
