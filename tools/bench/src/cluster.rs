//! The nodes of the cluster under test that run in this process, on real sockets and files.

use super::BenchError;
use super::cpus::NodeCpus;
use super::data_dir::DataDir;
use super::ledger::Ledger;
use super::nodes::{ELECTION_WAIT_MAX, IN_FLIGHT_MAX, LogEnd, Nodes, POLL_INTERVAL, Readiness};
use super::options::{BenchArgs, DurabilityArg, PathArg, ReadModeArg};
#[cfg(feature = "cluster")]
use super::partitions::{self, RecordingPartitions};
#[cfg(feature = "cluster")]
use super::routes::Route;
use super::storage::{RecordingEngine, RecordingStore};
#[cfg(feature = "cluster")]
use raftyard_cluster::OpenError;
#[cfg(not(feature = "cluster"))]
use raftyard_node::errors::OpenError;
use raftyard_node::errors::{CoreLost, CreateGroupError};
use raftyard_node::settings::{Durability, NodeConfig, NodeOptions};
use raftyard_node::status::Trace;
use raftyard_node::{Configuration, GroupConfig, GroupHandle, GroupId, Member, Node, NodeBuilder, NodeId, ReplicaId};
use raftyard_terminal::interrupt::Interrupt;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Where the nodes of a cluster run.
pub(super) struct Layout {
    /// The address of every node's first core.
    pub(super) addresses: Vec<SocketAddr>,
    /// The zero-based indexes of the nodes in this process.
    pub(super) local: Range<u16>,
    pub(super) pin: bool,
}

/// The nodes in this process, and a handle to each of their replicas.
pub(super) struct Cluster {
    nodes: Vec<Host>,
    layout: Layout,
    groups: u32,
    /// Indexed by node, then by group. Partitions have no handles.
    handles: Vec<GroupHandle>,
}

enum Host {
    Groups(Node),
    #[cfg(feature = "cluster")]
    Partitions(Box<raftyard_cluster::Cluster>),
}

impl Host {
    fn node(&self) -> &Node {
        match self {
            Host::Groups(node) => node,
            #[cfg(feature = "cluster")]
            Host::Partitions(cluster) => cluster.node(),
        }
    }

    fn shutdown(self) -> Result<(), CoreLost> {
        match self {
            Host::Groups(node) => node.shutdown(),
            #[cfg(feature = "cluster")]
            Host::Partitions(cluster) => cluster.shutdown(),
        }
    }
}

impl Drop for Cluster {
    /// Stops the nodes before their directories are removed, even after a failed run.
    fn drop(&mut self) {
        self.nodes.drain(..).for_each(|node| drop(node.shutdown()));
    }
}

/// The reason why the cluster cannot serve.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    /// No range of consecutive free ports was found.
    #[error("no free ports on 127.0.0.1: {0}")]
    Ports(std::io::Error),
    /// The certificates could not be created.
    #[cfg(feature = "tls")]
    #[error("--tls: {0}")]
    Certificates(#[from] raftyard_server::CertsError),
    /// The ready-made store could not be opened.
    #[cfg(feature = "lsm")]
    #[error(transparent)]
    Store(std::io::Error),
    /// A node failed to start.
    #[error("node {node} failed to start: {source}")]
    Open {
        /// The node.
        node: NodeId,
        /// The cause.
        source: OpenError,
    },
    /// A group was not created.
    #[error("cannot create group {group} on node {node}: {source}")]
    Create {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
        /// The cause.
        source: CreateGroupError,
    },
    /// Some groups did not elect a leader in time.
    #[error("{leaderless} of {groups} groups have no leader after {} s", ELECTION_WAIT_MAX.as_secs())]
    NoLeader {
        /// The number of groups without a leader.
        leaderless: usize,
        /// The total number of groups.
        groups: u32,
    },
    /// A `Cluster` did not place and measure its partitions in time.
    #[error("the partitions did not settle, and have made no progress for {} s; lower --groups", ELECTION_WAIT_MAX.as_secs())]
    Unsettled,
    /// A core stopped unexpectedly.
    #[error("node {node}: {source}")]
    CoreLost {
        /// The core's node.
        node: NodeId,
        /// The cause.
        source: CoreLost,
    },
    /// The process received a signal.
    #[error("interrupted")]
    Interrupted,
}

impl Cluster {
    /// Opens the local nodes of a fresh cluster, one after the other.
    pub(super) fn open(
        args: &BenchArgs,
        layout: Layout,
        data: &DataDir,
        ledger: &Arc<Ledger>,
        trace: Option<&Trace>,
        interrupt: &Interrupt,
    ) -> Result<Cluster, ClusterError> {
        let pin = layout.pin;
        let addresses = (1..).map(NodeId).zip(layout.addresses.iter().copied()).collect::<BTreeMap<_, _>>();
        let mut options = NodeOptions::default();
        options.trace = trace.cloned();
        options.retain_bytes_per_core = args.retain_bytes_per_core();
        options.busy_poll = Duration::from_micros(args.busy_poll_us.into());
        options.io_driver = args.io_driver;
        #[cfg(feature = "tls")]
        if args.tls {
            options.tls = Some(raftyard_server::ephemeral_node_tls(args.seed)?);
        }
        let mut nodes = Vec::with_capacity(addresses.len());
        for (&node, &listen) in addresses.iter().skip(layout.local.start.into()).take(layout.local.len()) {
            if interrupt.is_set() {
                return Err(ClusterError::Interrupted);
            }
            let config = NodeConfig {
                node,
                cluster: args.seed,
                data_dir: data.of_node(node.0),
                listen,
                peers: addresses.iter().filter(|(peer, _)| **peer != node).map(|(p, a)| (*p, *a)).collect(),
                cores: args.cores_per_node,
                pin,
                leases: args.read_mode == ReadModeArg::Lease || NodeConfig::default().leases,
                retain_bytes: args.retain_bytes.unwrap_or(NodeConfig::default().retain_bytes),
                durability: match args.durability {
                    DurabilityArg::Sync | DurabilityArg::Unknown => Durability::Sync,
                    DurabilityArg::None => Durability::None,
                },
                ..NodeConfig::default()
            };
            let cpus = pin.then(|| NodeCpus::of(args, nodes.len()));
            let builder = NodeBuilder::from_settings(config, options.clone());
            let ledger = Arc::clone(ledger);

            #[cfg(feature = "lsm")]
            if args.store == super::options::StoreArg::Lsm {
                let store =
                    super::lsm::RecordedLsm::open(&data.of_store(node.0), ledger, node).map_err(ClusterError::Store)?;
                nodes.push(open_pinned(node, cpus, || open_partitions(builder, args, store))?);
                continue;
            }

            nodes.push(open_pinned(node, cpus, || open_node(builder, args, ledger))?);
        }
        let groups = (1..=if args.path.has_partitions() { 0 } else { args.groups.into() }).map(GroupId);
        let handles = nodes.iter().flat_map(|host| groups.clone().map(|group| host.node().group(group))).collect();
        Ok(Cluster { nodes, layout, groups: args.groups, handles })
    }

    fn finish_creation(
        &self,
        group: u32,
        node: u16,
        creation: raftyard_node::requests::CreateGroup,
    ) -> Result<(), ClusterError> {
        let mut result = creation.wait();
        while matches!(result, Err(CreateGroupError::Overloaded | CreateGroupError::EngineTimedOut { .. })) {
            std::thread::sleep(POLL_INTERVAL);
            result = self.host(node).node().create_group(self.config_of(group)).wait();
        }
        let group = GroupId(u64::from(group) + 1);
        let node = NodeId(u64::from(node) + 1);
        result.map_err(|source| ClusterError::Create { group, node, source })
    }

    fn preferred(&self, group: u32) -> u16 {
        (group as usize % self.layout.addresses.len()) as u16
    }

    fn config_of(&self, group: u32) -> GroupConfig {
        let member = |n| Member { replica: ReplicaId(n), node: NodeId(n) };
        let voters = (1..=self.layout.addresses.len() as u64).map(member).collect();
        GroupConfig {
            group: GroupId(u64::from(group) + 1),
            configuration: Configuration::new(voters).expect("distinct nodes, fewer than a group may have"),
            preferred_leader: Some(NodeId(u64::from(self.preferred(group)) + 1)),
        }
    }

    fn host(&self, node: u16) -> &Host {
        &self.nodes[usize::from(node - self.layout.local.start)]
    }

    /// Asks a node for the current leader of a partition. All indexes are zero-based.
    #[cfg_attr(not(feature = "cluster"), expect(unused_variables))]
    pub(super) fn leader_of(&self, node: u16, partition: u32) -> Option<u16> {
        match self.host(node) {
            Host::Groups(_) => None,
            #[cfg(feature = "cluster")]
            Host::Partitions(cluster) => cluster.leader_of(&partitions::key_of(partition)).map(index_of),
        }
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().map(Host::node)
    }

    /// Returns the `Cluster` of a node, whose index is zero-based.
    #[cfg(feature = "cluster")]
    pub(super) fn partitions(&self, node: u16) -> &raftyard_cluster::Cluster {
        match self.host(node) {
            Host::Partitions(cluster) => cluster,
            Host::Groups(_) => unreachable!("only the paths with partitions send requests by key"),
        }
    }

    /// Returns the handle of a group's replica on a node. Both indexes are zero-based.
    pub(super) fn handle(&self, node: u16, group: u32) -> &GroupHandle {
        &self.handles[usize::from(node - self.layout.local.start) * self.groups as usize + group as usize]
    }

    /// Shuts down all nodes in order. No proposal is in flight at this point.
    pub(super) fn shutdown(mut self) -> Result<(), ClusterError> {
        while !self.nodes.is_empty() {
            let node = self.nodes.remove(0);
            let id = node.node().id();
            node.shutdown().map_err(|source| ClusterError::CoreLost { node: id, source })?;
        }
        Ok(())
    }
}

impl Nodes for Cluster {
    fn create_replicas(&self, groups: Range<u32>, leaders: bool) -> Result<(), BenchError> {
        let replicas = groups.flat_map(|group| self.layout.local.clone().map(move |node| (group, node)));
        let in_flight = replicas
            .filter(|&(group, node)| (self.preferred(group) == node) == leaders)
            .map(|(group, node)| (group, node, self.host(node).node().create_group(self.config_of(group))))
            .collect::<Vec<_>>();
        in_flight.into_iter().try_for_each(|(group, node, creation)| self.finish_creation(group, node, creation))?;
        Ok(())
    }

    fn leaders(&self, groups: &[u32]) -> Result<Vec<(u32, u16)>, BenchError> {
        let mut leaders = Vec::new();

        for groups in groups.chunks(IN_FLIGHT_MAX) {
            let local = groups.iter().filter(|group| self.layout.local.contains(&self.preferred(**group)));
            let asked = local.map(|&group| (group, self.handle(self.preferred(group), group).status()));

            for (group, status) in asked.collect::<Vec<_>>() {
                let leader = status.wait().ok().and_then(|status| status.leader);
                leaders.extend(leader.map(|leader| (group, index_of(leader))));
            }
        }

        Ok(leaders)
    }

    fn readiness(&self) -> Result<Readiness, BenchError> {
        #[cfg(feature = "cluster")]
        if let Host::Partitions(cluster) = &self.nodes[0]
            && let Ok(status) = cluster.status().wait()
        {
            let measured = status.partitions.iter().filter(|partition| partition.usage.is_some()).count() as u32;
            if !status.is_settled || status.identity.is_none() || measured != self.groups {
                return Ok(Readiness::Measured(measured));
            }

            let routes = status.partitions.iter().map(|partition| Route {
                group: partition.descriptor.group().0,
                leader: partition.wanted.first().copied().map_or(0, index_of),
            });
            return Ok(Readiness::Settled(routes.collect()));
        }

        Ok(Readiness::Measured(0))
    }

    fn log_ends(&self) -> Result<Vec<Vec<LogEnd>>, BenchError> {
        let statuses = self.nodes().map(|node| node.statuses().wait().unwrap_or_default());
        Ok(statuses.map(|replicas| replicas.iter().map(LogEnd::of).collect()).collect())
    }
}

fn index_of(node: NodeId) -> u16 {
    (node.0 - 1) as u16
}

/// Opens one node, pinned to dedicated CPUs. A node uses the first CPUs in the opening thread's affinity mask, which
/// would otherwise be the same for all nodes in this process.
fn open_pinned(
    node: NodeId,
    cpus: Option<NodeCpus>,
    open: impl FnOnce() -> Result<Host, OpenError> + Send,
) -> Result<Host, ClusterError> {
    let open = || {
        cpus.iter().for_each(NodeCpus::pin_this_thread);
        open().map_err(|source| ClusterError::Open { node, source })
    };
    std::thread::scope(|scope| scope.spawn(open).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn open_node(builder: NodeBuilder, args: &BenchArgs, ledger: Arc<Ledger>) -> Result<Host, OpenError> {
    let node = builder.config().node;
    let opened = match args.path {
        PathArg::Machine => builder.open(move |group| ledger.machine(node, group)),
        PathArg::Engine => builder.open_engines(move |group| Ok(RecordingEngine(ledger.machine(node, group)))),
        PathArg::Store => builder.open_store(Arc::new(RecordingStore { ledger, node })),
        #[cfg(feature = "cluster")]
        PathArg::Cluster | PathArg::Forwarded => {
            return open_partitions(builder, args, RecordingPartitions::new(ledger, node));
        }
        #[cfg(not(feature = "cluster"))]
        PathArg::Cluster | PathArg::Forwarded => unreachable!("this build rejects the paths with partitions"),
    };
    Ok(Host::Groups(opened?))
}

#[cfg(feature = "cluster")]
fn open_partitions(
    builder: NodeBuilder,
    args: &BenchArgs,
    store: impl raftyard_cluster::PartitionStore,
) -> Result<Host, OpenError> {
    let config = partitions::config(args, builder.config());
    raftyard_cluster::Cluster::open(builder, config, store).map(Box::new).map(Host::Partitions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{nodes, ports};
    use raftyard_node::errors::ProposeError;
    use raftyard_node::machine::StateMachineFactory;
    use raftyard_node::{Commands, Responses, StateMachine};
    use raftyard_terminal::progress::Progress;
    use std::sync::Barrier;

    const SERVES: GroupId = GroupId(1);
    const HOLDS_UP: GroupId = GroupId(2);

    /// Opens a node's state machines. On the second node, the second group's state machine stalls the core between two
    /// waits on the barrier.
    struct Machines(NodeId, Arc<Ledger>, Arc<Barrier>);

    struct BlockingMachine(Option<Arc<Barrier>>);

    impl StateMachineFactory for Machines {
        fn open(&self, group: GroupId) -> Box<dyn StateMachine> {
            match group {
                SERVES => Box::new(self.1.machine(self.0, group)),
                _ => Box::new(BlockingMachine((self.0 == NodeId(2)).then(|| Arc::clone(&self.2)))),
            }
        }
    }

    impl StateMachine for BlockingMachine {
        fn apply(&mut self, commands: Commands<'_>, _: &mut Responses) {
            for barrier in commands.flat_map(|_| [&self.0; 2]).flatten() {
                barrier.wait();
            }
        }
    }

    /// The second node stalls while its leader receives commands, until their callers have timed out.
    #[test]
    fn replicas_are_compared_only_after_applying_timed_out_commands() {
        let program = std::env::current_exe().expect("this program");
        let beside = program.parent().expect("a target folder, which is on a disk");
        let scratch = tempfile::tempdir_in(beside).expect("a directory");
        let (ledger, barrier) = (Ledger::new(2, 1, None), Arc::new(Barrier::new(2)));
        let listen = ports::free_runs(2, 1).expect("free ports");
        let peers = (1..).map(NodeId).zip(listen).collect::<BTreeMap<_, _>>();
        let open = |(&node, &listen): (&NodeId, &SocketAddr)| {
            let data_dir = scratch.path().join(node.to_string());
            let config =
                NodeConfig { node, data_dir, listen, peers: peers.clone(), pin: false, ..NodeConfig::default() };
            NodeBuilder::from_settings(config, NodeOptions::default())
                .open(Machines(node, Arc::clone(&ledger), Arc::clone(&barrier)))
                .expect("it starts")
        };
        let nodes = peers.iter().map(open).collect::<Vec<_>>();
        let handles = nodes.iter().flat_map(|node| [SERVES, HOLDS_UP].map(|group| node.group(group))).collect();
        let layout = Layout { addresses: peers.into_values().collect(), local: 0..2, pin: false };
        let args = BenchArgs { nodes: 2, groups: 2, ..BenchArgs::default() };
        let cluster = Cluster { nodes: nodes.into_iter().map(Host::Groups).collect(), layout, groups: 2, handles };
        let (mut progress, interrupt) = (Progress::new(), Interrupt::listen().expect("signals"));
        let leaders = nodes::prepare(&cluster, &args, &mut progress, &interrupt).expect("elected").leaders();

        let served_by_first = || cluster.handle(0, 0).status().wait().is_ok_and(|it| it.leader == Some(NodeId(1)));
        while !served_by_first() {
            std::thread::sleep(POLL_INTERVAL);
        }
        drop(cluster.handle(leaders[1], 1).propose("stand still"));
        barrier.wait();
        let late = [(); 10].map(|()| cluster.handle(0, 0).propose(vec![0; 8]));
        for answer in late.map(|answer| answer.wait()) {
            assert!(matches!(answer, Err(ProposeError::Unknown(_))), "{answer:?}");
        }
        barrier.wait();
        nodes::wait_for_replicas(&cluster, &args, ELECTION_WAIT_MAX, &interrupt).expect("no node was lost");
        let applied = ledger.take().iter().map(|sequence| sequence.operations.len()).collect::<Vec<_>>();
        assert_eq!(applied, [10, 10]);
        cluster.shutdown().expect("no core was lost");
    }
}
